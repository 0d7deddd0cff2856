//! The gate: a variant grows beyond a quarter of its users only if its events since the start exclude gross harm.
//!
//! Each check is made at 99%, without a correction for their number or for repeated looks. All must pass at once.

mod check;
mod sums;

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::{GateCheck, GateSums, GuardCoverage, GuardEvidence, GuardInputs, GuardRule};

use crate::compare::sign;
use crate::observed::Observed;
use crate::periods::{GRACE_PERIODS, PAST_PERIODS};
use crate::situation::Situation;
use crate::wording;

/// The share up to which a variant may grow unjudged, and up to which it may if it lacks users.
const UNJUDGED: (u32, u32) = (2_500, 5_000);
/// Periods are stored once they are this old, when late events are unlikely, and this many at a time.
const STORED: (i64, i64) = (15, 10);

/// Sums the guardrails of one flag. Periods that are about to leave the window are kept in a record.
pub struct Gate {
    /// What the record should hold, if it is to be written.
    pub stored: Option<GateSums>,
    all: GateSums,
    /// The periods that the record lacks.
    first: i64,
}

impl Gate {
    /// `stored` is the flag's record, which counts if it is of the same start.
    #[must_use]
    pub fn new(stored: Option<GateSums>, since_ms: i64, situation: &Situation) -> Self {
        let period_ms = situation.period_ms.max(1);
        let new = GateSums { since_ms, period_ms, until: since_ms / period_ms, ..GateSums::default() };
        let mut all =
            stored.filter(|own| (own.since_ms, own.period_ms) == (since_ms, period_ms)).unwrap_or(new);
        let (first, until) = ((all.until + 1).max(situation.first - PAST_PERIODS), situation.last - STORED.0);
        let periods = |last: i64| all.periods + (last + 1 - first).max(0) as u32;
        let stored = (until + 1 - first >= STORED.1).then(|| GateSums {
            until,
            periods: periods(until),
            ..all.clone()
        });
        all.periods = periods(situation.last);
        Self { stored, all, first }
    }

    pub fn add(&mut self, observed: &Observed, situation: &Situation) {
        sums::add(&mut self.all, observed, situation, self.first..=situation.last);
        if let Some(stored) = &mut self.stored {
            sums::add(stored, observed, situation, self.first..=stored.until);
        }
    }

    /// The checks of these guardrails and their routes. Those that are furthest from passing come first.
    #[must_use]
    pub fn checks(&self, rules: &[GuardRule], situation: &Situation) -> Vec<GateCheck> {
        let whole =
            |rule: &GuardRule| GuardRule { service: String::new(), route: String::new(), ..rule.clone() };

        let (pairs, minutes) = (|| self.all.series.values(), situation.period_ms as f64 / 60_000.0);
        let check = |pair: &featureops_proto::v1::gate_sums::Series| {
            let rule = pair.rule.as_ref().map(whole).filter(|rule| rules.contains(rule))?;
            let is_split = |variant: &str| situation.randomized.iter().any(|own| own == variant);
            let pooled = pairs().find(|own| own.variant == pair.variant && own.rule.as_ref() == Some(&rule));
            let share = f64::from(situation.share(&pair.variant, i64::MAX)) / 1e4;
            check::check(
                pair,
                pooled.and_then(|own| own.control.as_ref()),
                self.all.periods.into(),
                minutes,
                share,
                situation.is_latest,
            )
            .or_else(|| {
                let routes = pairs().filter(|own| {
                    own.variant == pair.variant && own.rule.as_ref().map(whole).as_ref() == Some(&rule)
                });
                check::vanished(pair, pooled.filter(|_| situation.is_latest)?, routes)
            })
            .filter(|_| is_split(&pair.variant))
        };
        let mut checks: Vec<GateCheck> = pairs().filter_map(check).collect();
        let key = |own: &GateCheck| (own.passed, !own.harmful, !own.few_users, own.passed && is_route(own));
        let wait = |own: &GateCheck| own.periods_needed.unwrap_or(f64::MAX);
        checks.sort_by(|a, b| key(a).cmp(&key(b)).then(wait(b).total_cmp(&wait(a))));
        checks
    }
}

fn is_route(check: &GateCheck) -> bool {
    check.rule.as_ref().is_some_and(|rule| !rule.route.is_empty())
}

/// Whether the variant's value so far is grossly worse, which may still be chance.
#[must_use]
pub fn looks_gross(check: &GateCheck) -> bool {
    check.events > 0.0
        && check.rule.as_ref().is_some_and(|rule| sign(rule) * (check.value - check.limit) > 0.0)
}

fn matters(rule: Option<&GuardRule>) -> bool {
    rule.is_some_and(|rule| rule.on_missing() != OnMissing::Ignore)
}

/// Makes a rollout wait for events that name its variants. Totals cannot tell whether a small share is harmed.
pub fn require_variants(all: &mut [GuardCoverage], situation: &Situation) {
    let is_relative = |own: &GuardCoverage| {
        own.rule.as_ref().is_some_and(|rule| rule.bound.is_none()) && matters(own.rule.as_ref())
    };
    let is_untagged = |own: &GuardCoverage| own.evidence() == GuardEvidence::Totals;
    if situation.randomized.is_empty() || !all.iter().filter(|own| is_relative(own)).all(is_untagged) {
        return;
    }
    for coverage in all.iter_mut().filter(|own| is_relative(own)) {
        let is_early = situation.last < situation.expected_from + GRACE_PERIODS - 1;
        coverage.set_problem(if is_early { Problem::Waiting } else { Problem::NoData });
        coverage.detail = "no request has named the flag; deploy the code that reads it, with OpenFeature's OpenTelemetry hook".to_owned();
    }
}

/// Turns what keeps the flag from the `next` share into problems of its coverage. `None`: it does not grow by itself.
pub fn apply(inputs: &mut GuardInputs, next: Option<u32>) {
    let open =
        || inputs.gate.iter().filter(|own| !own.passed && (own.events > 0.0 || matters(own.rule.as_ref())));
    let needs_users =
        open().any(|own| own.few_users) && !open().any(|own| looks_gross(own) && !is_route(own));
    let is_failing = |own: &&GateCheck| {
        own.periods_needed.is_none()
            && !own.few_users
            && looks_gross(own)
            && own.rule.as_ref().is_some_and(|rule| rule.metric.ends_with(".error"))
    };
    let failing = open().find(is_failing);
    let unjudged = if failing.is_some() {
        0
    } else if needs_users {
        UNJUDGED.1
    } else {
        UNJUDGED.0
    };
    let is_blocked = next.is_some_and(|next| next > unjudged);
    let gated = failing.or(open().next()).filter(|_| is_blocked).map(|check| {
        let problem = match check.periods_needed {
            _ if !check.dominant_variant.is_empty() => Problem::DominantUser,
            // From `guard/4` on, more data either shows the harm or excludes it.
            None if check.few_users || (looks_gross(check) && inputs.version < 4) => Problem::Undecided,
            _ => Problem::Unproven,
        };
        GuardCoverage {
            rule: check.rule.clone().map(|rule| GuardRule { on_missing: 0, ..rule }),
            problem: problem.into(),
            detail: wording::unproven(check),
            variant: check.dominant_variant.clone(),
            user_group: check.dominant_group,
            ..GuardCoverage::default()
        }
    });
    // Too little data is normal while a variant grows into its users, or collects events for the gate.
    let has_passed = !inputs.gate.is_empty() && inputs.gate.iter().all(|own| own.passed);
    let is_collecting = gated.as_ref().is_some_and(|own| own.problem() == Problem::Unproven);
    for coverage in inputs.coverage.iter_mut().filter(|own| own.problem() == Problem::Thin) {
        if next.is_none() || (is_blocked && !is_collecting && !has_passed) {
            coverage.set_problem(Problem::NoData);
        }
    }
    inputs.coverage.splice(..0, gated);
}
