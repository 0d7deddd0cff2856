//! The gate: a variant grows beyond a quarter of its users only if its events since the start exclude gross harm.
//!
//! Each check is made at 99%, without a correction for their number or for repeated looks. All must pass at once.

mod check;
pub mod outlook;
mod sums;
pub mod users;

use featureops_proto::v1::gate_sums::Series as Pair;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::{
    GateCheck, GateSums, GuardCoverage, GuardEvidence, GuardInputs, GuardRule,
};

use self::check::Terms;
use crate::checks::situation::Situation;
use crate::data::compare::{failure_rate, sign};
use crate::data::observed::Observed;
use crate::data::periods::{GRACE_PERIODS, PAST_PERIODS};
use crate::report::plain_readings;

/// The share up to which a variant may grow unjudged.
const UNJUDGED_BASIS_POINTS: u32 = 2_500;
/// The share at which evidence comes quickest. A variant that lacks users or rare events may grow to it.
pub(crate) const GATHERING_BASIS_POINTS: u32 = 5_000;
/// How long a rollout gathers evidence on its routes at one share.
const ROUTE_WAIT_PERIODS: i64 = 60;
/// How long a rollout waits at one share for more users, before it asks a person.
const USER_WAIT_PERIODS: i64 = 30;
/// Periods are stored once they are this old, when late events are unlikely.
const SETTLED_PERIODS: i64 = 15;
const PERIODS_PER_WRITE: i64 = 10;
/// Of the periods that are kept, the newest two may be incomplete, and the oldest may go at any time.
const UNSURE_PERIODS: i64 = 3;

/// How old a period must be to be stored, and how many are stored at once.
///
/// With many flags and routes, the sums by route last only a few periods. They must be in the record before they go.
fn storing_pace(situation: &Situation) -> (i64, i64) {
    let usual = SETTLED_PERIODS + PERIODS_PER_WRITE;
    let available = situation
        .route_periods
        .map_or(usual, |kept| (kept as i64 - UNSURE_PERIODS).clamp(2, usual));
    let per_write = (2 * available / 3).min(PERIODS_PER_WRITE);
    (available - per_write, per_write)
}

/// Sums the guardrails of one flag. Periods that are about to leave the window are kept in a record.
pub struct Gate {
    /// What the record should hold, if it is to be written.
    pub stored: Option<GateSums>,
    all: GateSums,
    /// The periods that the record lacks.
    first: i64,
    /// For each guardrail, from control's recent periods.
    failures_together: Vec<(GuardRule, f64)>,
    /// The guardrails with events that were left out as a possible cold start.
    cold: Vec<GuardRule>,
}

impl Gate {
    /// `stored` is the flag's record, which counts if it is of the same start.
    #[must_use]
    pub fn new(stored: Option<GateSums>, since_ms: i64, situation: &Situation) -> Self {
        let period_ms = situation.period_ms.max(1);
        let new = GateSums {
            since_ms,
            period_ms,
            until: since_ms / period_ms,
            ..GateSums::default()
        };

        let mut all = stored
            .filter(|sums| (sums.since_ms, sums.period_ms) == (since_ms, period_ms))
            .unwrap_or(new);
        let first = (all.until + 1).max(situation.first - PAST_PERIODS);
        let (settled_periods, per_write) = storing_pace(situation);
        let until = situation.last - settled_periods;
        let periods = |last: i64| all.periods + (last + 1 - first).max(0) as u32;
        let stored = (until + 1 - first >= per_write).then(|| GateSums {
            until,
            periods: periods(until),
            ..all.clone()
        });

        all.periods = periods(situation.last);
        Self {
            stored,
            all,
            first,
            failures_together: Vec::new(),
            cold: Vec::new(),
        }
    }

    pub fn add(&mut self, observed: &Observed, situation: &Situation) {
        let rule = &observed.rule;
        if rule.route.is_empty() {
            let cells = observed.split.cells(situation.control());
            let periods = cells
                .values()
                .map(|cell| [cell.events, cell.events * failure_rate(rule, cell.mean())]);
            self.failures_together.push((
                rule.clone(),
                crate::checks::exact::failures_together(periods),
            ));
            if sums::has_cold_events(observed, situation, self.first) {
                self.cold.push(rule.clone());
            }
        }

        sums::add(
            &mut self.all,
            observed,
            situation,
            self.first..=situation.last,
        );

        if let Some(stored) = &mut self.stored {
            sums::add(stored, observed, situation, self.first..=stored.until);
        }
    }

    /// The checks of these guardrails and their routes. Those that are furthest from passing come first.
    #[must_use]
    pub fn checks(&self, rules: &[GuardRule], situation: &Situation) -> Vec<GateCheck> {
        let pairs: Vec<(GuardRule, &Pair)> = self
            .all
            .series
            .values()
            .filter_map(|pair| Some((guardrail_of(pair)?, pair)))
            .collect();

        let mut checks: Vec<GateCheck> = Vec::new();
        for variant in &situation.randomized {
            let share = f64::from(situation.share(variant, i64::MAX)) / 1e4;
            for rule in rules {
                let terms = Terms {
                    periods: self.all.periods.into(),
                    share,
                    checks: pairs.len(),
                    splits_accounts: !situation.unit_attribute.is_empty(),
                    failures_together: self.failures_together_under(rule),
                };

                let guardrail_pairs: Vec<&Pair> = pairs
                    .iter()
                    .filter(|(guardrail, pair)| pair.variant == *variant && guardrail == rule)
                    .map(|(_, pair)| *pair)
                    .collect();

                checks.extend(check_guardrail(rule, &guardrail_pairs, terms));
            }
        }

        checks.sort_by(|first, second| {
            let longest_wait_first = periods_to_pass(second).total_cmp(&periods_to_pass(first));
            Urgency::of(first)
                .cmp(&Urgency::of(second))
                .then(longest_wait_first)
        });
        checks
    }

    /// How many of control's failures tend to come together, as with retries. It is 1 if they are independent.
    fn failures_together_under(&self, rule: &GuardRule) -> f64 {
        self.failures_together
            .iter()
            .find(|(guardrail, _)| guardrail == rule)
            .map_or(1.0, |(_, failures)| *failures)
    }

    /// Makes a stage that is due wait for a guardrail whose events all came during a possible cold start, so that it has no check.
    pub(crate) fn wait_for_cold_starts(&self, inputs: &mut GuardInputs) {
        let is_gated = inputs.stage.as_ref().is_some_and(|stage| {
            stage.due_ms <= inputs.log_time_ms && stage.next_basis_points > UNJUDGED_BASIS_POINTS
        });
        let lacks_check = |rule: &&GuardRule| {
            inputs
                .gate
                .iter()
                .all(|check| check.rule.as_ref() != Some(*rule))
        };

        if is_gated && let Some(rule) = self.cold.iter().find(lacks_check) {
            inputs.coverage.push(GuardCoverage {
                rule: Some(GuardRule {
                    on_missing: 0,
                    ..rule.clone()
                }),
                problem: Problem::Unproven.into(),
                detail: "its events so far may be those of a cold start".to_owned(),
                ..GuardCoverage::default()
            });
        }
    }
}

/// The guardrail that a pair of sums belongs to, without the service and route that the pair may be limited to.
fn guardrail_of(pair: &Pair) -> Option<GuardRule> {
    Some(GuardRule {
        service: String::new(),
        route: String::new(),
        ..pair.rule.clone()?
    })
}

/// Checks one variant under one guardrail. `pairs` has the sums over all requests, and those of each route.
///
/// A route that cannot be compared may still get a check, if its requests have vanished under the variant.
fn check_guardrail(rule: &GuardRule, pairs: &[&Pair], terms: Terms) -> Vec<GateCheck> {
    let all_requests = pairs.iter().find(|pair| pair.rule.as_ref() == Some(rule));
    let all_of_control = all_requests.and_then(|pair| pair.control.as_ref());
    pairs
        .iter()
        .filter_map(|pair| {
            check::check(pair, all_of_control, terms)
                .or_else(|| check::vanished(pair, all_requests?, pairs.iter().copied()))
        })
        .collect()
}

/// Orders checks so that the one that a person should see first is the smallest.
///
/// The fields are compared from top to bottom, and `false` comes before `true`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Urgency {
    has_passed: bool,
    lacks_proof_of_harm: bool,
    lacks_probable_harm: bool,
    has_enough_users: bool,
    is_passed_route: bool,
}

impl Urgency {
    fn of(check: &GateCheck) -> Self {
        Self {
            has_passed: check.passed,
            lacks_proof_of_harm: !check.harmful,
            lacks_probable_harm: !check.probable_harm,
            has_enough_users: !check.few_users,
            is_passed_route: check.passed && is_route(check),
        }
    }
}

/// The periods until a check is expected to pass. A check without an estimate counts as the longest wait.
fn periods_to_pass(check: &GateCheck) -> f64 {
    check.periods_needed.unwrap_or(f64::MAX)
}

fn is_route(check: &GateCheck) -> bool {
    check
        .rule
        .as_ref()
        .is_some_and(|rule| !rule.route.is_empty())
}

/// Whether the variant's value so far is grossly worse, which may still be chance.
#[must_use]
pub fn looks_gross(check: &GateCheck) -> bool {
    check.events > 0.0
        && check
            .rule
            .as_ref()
            .is_some_and(|rule| sign(rule) * (check.value - check.limit) > 0.0)
}

fn matters(rule: Option<&GuardRule>) -> bool {
    rule.is_some_and(|rule| rule.on_missing() != OnMissing::Ignore)
}

/// Makes a rollout wait for events that name its variants. Totals cannot tell whether a small share is harmed.
pub fn require_variants(all: &mut [GuardCoverage], situation: &Situation) {
    let is_relative = |coverage: &GuardCoverage| {
        coverage
            .rule
            .as_ref()
            .is_some_and(|rule| rule.bound.is_none())
            && matters(coverage.rule.as_ref())
    };

    let is_untagged = |coverage: &GuardCoverage| coverage.evidence() == GuardEvidence::Totals;
    if situation.randomized.is_empty()
        || !all
            .iter()
            .filter(|coverage| is_relative(coverage))
            .all(is_untagged)
    {
        return;
    }

    for coverage in all.iter_mut().filter(|coverage| is_relative(coverage)) {
        let is_early = situation.last < situation.expected_from + GRACE_PERIODS - 1;
        coverage.set_problem(if is_early {
            Problem::Waiting
        } else {
            Problem::NoData
        });

        let detail = if is_early {
            "the first requests that name the flag are still to come"
        } else {
            "no request has named the flag; deploy the code that reads it, with OpenFeature's OpenTelemetry hook"
        };
        detail.clone_into(&mut coverage.detail);
        coverage.has_fix = !is_early;
    }
}

/// For how many periods a rollout has had its share. `None` for other growth, whose wait for evidence has no limit.
fn waited_periods(inputs: &GuardInputs) -> Option<i64> {
    let course = inputs.stage.as_ref()?.course.as_ref()?;
    Some((inputs.log_time_ms - course.reached_ms) / inputs.period_ms.max(1))
}

/// Whether a rollout may take its next share although a check of rare events has not passed.
///
/// A sequential test needs about as many harmed requests at 50% as at 25%, so the evidence is gathered at 50%.
fn is_waived(check: &GateCheck, next: u32, waited_periods: i64) -> bool {
    let is_tail = check.rule.as_ref().and_then(crate::quantile_of).is_some();
    let shows_harm = check.harmful
        || check.probable_harm
        || check.missing_events > 0.0
        || (check.doubtful && looks_gross(check));
    match next {
        _ if shows_harm || check.few_users => false,
        ..=GATHERING_BASIS_POINTS => is_route(check) || is_tail,
        _ => is_route(check) && !check.doubtful && waited_periods >= ROUTE_WAIT_PERIODS,
    }
}

/// The periods that a rollout is expected to wait for a check. `None` if that cannot be told.
#[must_use]
pub fn periods_left(inputs: &GuardInputs, check: &GateCheck) -> Option<f64> {
    let may_be_waived = is_route(check) && !check.doubtful;
    let until_waived = match waited_periods(inputs) {
        Some(waited) if may_be_waived => Some((ROUTE_WAIT_PERIODS - waited).max(0) as f64),
        _ => None,
    };
    check
        .periods_needed
        .into_iter()
        .chain(until_waived)
        .reduce(f64::min)
}

fn problem(inputs: &GuardInputs, check: &GateCheck) -> Problem {
    let waited = waited_periods(inputs);
    let is_due = inputs
        .stage
        .iter()
        .all(|stage| stage.due_ms <= inputs.log_time_ms);
    match check.periods_needed {
        _ if !check.dominant_variant.is_empty() => Problem::DominantUser,
        _ if check.probable_harm && is_due => Problem::ProbableHarm,
        _ if check.missing_events > 0.0 && waited.is_some() => Problem::Undecided,
        None if check.few_users && waited.is_none_or(|waited| waited >= USER_WAIT_PERIODS) => {
            Problem::Undecided
        }
        _ => Problem::Unproven,
    }
}

/// Turns what keeps the flag from the `next` share into problems of its coverage. `None`: it does not grow by itself.
pub fn apply(inputs: &mut GuardInputs, next: Option<u32>) {
    let limited_wait = next.zip(waited_periods(inputs));
    let is_settled = |check: &GateCheck| {
        check.passed || limited_wait.is_some_and(|(next, waited)| is_waived(check, next, waited))
    };

    // The status shows the first check as the one that is awaited.
    inputs.gate.sort_by_key(is_settled);
    let open = || {
        inputs.gate.iter().filter(|check| {
            !is_settled(check) && (check.events > 0.0 || matters(check.rule.as_ref()))
        })
    };

    let needs_users = open().any(|check| check.few_users)
        && !open().any(|check| looks_gross(check) && !is_route(check));
    let is_failing = |check: &&GateCheck| {
        check.periods_needed.is_none()
            && !check.few_users
            && looks_gross(check)
            && check
                .rule
                .as_ref()
                .is_some_and(|rule| rule.metric.ends_with(".error"))
    };

    let failing = open().find(is_failing);
    let unjudged = if failing.is_some() {
        0
    } else if needs_users {
        GATHERING_BASIS_POINTS
    } else {
        UNJUDGED_BASIS_POINTS
    };

    let is_blocked = next.is_some_and(|next| next > unjudged);
    let gated = match failing.or(open().next()) {
        Some(check) if is_blocked => Some(GuardCoverage {
            rule: check.rule.clone().map(|rule| GuardRule {
                on_missing: 0,
                ..rule
            }),
            problem: problem(inputs, check).into(),
            detail: plain_readings::unproven(check),
            variant: check.dominant_variant.clone(),
            user_group: check.dominant_group,
            ..GuardCoverage::default()
        }),
        _ => None,
    };

    // Too little data is normal while a variant grows into its users, or collects events for the gate.
    let has_passed = !inputs.gate.is_empty() && inputs.gate.iter().all(is_settled);
    let is_collecting = gated
        .as_ref()
        .is_some_and(|coverage| coverage.problem() == Problem::Unproven);
    for coverage in inputs
        .coverage
        .iter_mut()
        .filter(|coverage| coverage.problem() == Problem::Thin)
    {
        if next.is_none() || (is_blocked && !is_collecting && !has_passed) {
            let is_early = limited_wait.is_some_and(|(_, waited)| waited < USER_WAIT_PERIODS);
            coverage.set_problem(if is_early {
                Problem::Waiting
            } else {
                Problem::NoData
            });
        }
    }

    inputs.coverage.splice(..0, gated);
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::GuardArm;

    use super::*;
    use crate::Cell;

    /// The variant's requests that the gate knows after an hour, on a route with two in each period.
    fn known_requests(kept: usize, route_periods: Option<usize>) -> f64 {
        let variants = ["off", "on"].map(str::to_owned);
        let arm = |variant: String| GuardArm {
            variant,
            basis_points: 5_000,
            ..GuardArm::default()
        };
        let rule = GuardRule {
            metric: "server_spans.error".to_owned(),
            route: "POST /export".to_owned(),
            ..GuardRule::default()
        };
        let cell = Cell {
            events: 2.0,
            clusters: vec![[2.0, 0.0]],
            ..Cell::default()
        };

        let mut record = None;
        let mut known = 0.0;
        for last in 1..=60 {
            let situation = Situation {
                arms: variants.clone().map(arm).into(),
                served: variants.to_vec(),
                randomized: variants.to_vec(),
                last,
                period_ms: 60_000,
                route_periods,
                ..Situation::default()
            };
            let mut observed = Observed::new(&rule);
            for variant in &variants {
                let periods = (last + 3 - kept as i64).max(1)..=last;
                let cells = periods.map(|period| (period, cell.clone())).collect();
                observed
                    .split
                    .measured
                    .values
                    .insert(variant.clone(), cells);
            }

            let mut gate = Gate::new(record.clone(), 0, &situation);
            gate.add(&observed, &situation);
            let sides = gate.all.series.values().flat_map(|pair| &pair.treated);
            known = sides.map(|side| side.events).sum();
            record = gate.stored.or(record);
        }
        known
    }

    #[test]
    fn a_rare_route_adds_up_however_briefly_its_sums_are_kept() {
        for kept in [5, 7, 12, 20, 28, 500] {
            assert_eq!(known_requests(kept, Some(kept)), 120.0, "{kept}");
        }
        assert_eq!(known_requests(7, None), 10.0);
    }
}
