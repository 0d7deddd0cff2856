//! Tests whether one guardrail's sums exclude gross harm.
//!
//! Gross harm must be excluded for the users who were seen. Which users a variant got is chance too, so harm of half as
//! much again, or twice as much for a rate, must also be excluded with errors that are clustered by user.

use featureops_proto::v1::gate_sums::{Series as Pair, Side};
use featureops_proto::v1::{GateCheck, GuardRule};

use super::sums::bins;
use crate::checks::exact::{excess_of_share, log_evidence, rate_bound};
use crate::data::compare::{failure_rate, sign, tolerance};
use crate::data::measure::{MIN_GROUPS, limit};
use crate::data::traffic::{Histogram, share_beyond};
use crate::{Cell, quantile_of};

/// 99%, one-sided.
pub(super) const Z: f64 = 2.326;
/// Gross harm is a failure rate five points higher, or twice the value of any other metric.
pub(super) const GROSS_RATE_INCREASE: f64 = 0.05;
pub(super) const GROSS_FACTOR: f64 = 2.0;
/// The factor that is excluded whichever users the variant got.
const CLUSTERED_FACTOR: f64 = 3.0;
/// Events of each side from which a mean is near enough to normal.
const MIN_EVENTS: f64 = 20.0;
/// A quantile further out would take too many events.
pub(super) const MIN_TAIL: f64 = 0.01;
/// A user dominates a side with more than this share of its events.
const DOMINANT_SHARE: f64 = 0.5;
const MIN_EVENTS_TO_COUNT_USERS: f64 = 50.0;
/// A route is gated from one request a period. By chance it may have fewer, within both of these bounds.
const MIN_ROUTE_REQUESTS_PER_PERIOD: f64 = 0.8;
const ROUTE_RATE_Z: f64 = 3.0;
/// A side has stopped using a route if it has less than this share of the other side's events.
const UNUSED_SHARE: f64 = 0.1;
const MIN_EVENTS_OF_USED_ROUTE: f64 = 30.0;
/// The standard errors by which a route that takes over another's requests must have grown.
const REPLACING_Z: f64 = 4.0;
/// What shows a grossly worse rate over all requests, and on one of many routes.
const HARM_LOG_EVIDENCE: f64 = 5.0;
const ROUTE_HARM_LOG_EVIDENCE: f64 = 8.0;
/// The standard errors that show another grossly worse metric, and that show it across users.
const HARM_Z: f64 = 3.5;
const WIDESPREAD_Z: f64 = 2.0;
const MIN_FAILING_USERS: usize = 3;
/// A variant is doubtful from this many events on, while it has most of the gross harm.
const MIN_DOUBTFUL_EVENTS: f64 = 80.0;
const DOUBTFUL_PART_OF_GROSS: f64 = 0.8;
/// The failures from which a raised failure rate does not pass.
const RAISED_FAILURES: f64 = 6.0;
/// By which part of a doubling the rate of all requests must be raised. A route's rate must have doubled.
const RAISED_PART_OF_DOUBLING: f64 = 0.7;
/// By how many standard errors a value must be raised: over all requests, and on a route.
const RAISED_Z: f64 = 2.0;
const ROUTE_RAISED_Z: f64 = 2.4;
/// A value beyond its limit is doubtful, and then probably harmful, from these standard errors above control. Both are for
/// a single check, and grow with the number of checks.
const DOUBTFUL_Z: f64 = 1.5;
const PROBABLE_Z: f64 = 2.3;
/// The share by which a mean must be raised.
const RAISED_MEAN: f64 = 0.5;
/// Events without squares give only the variance across users, which more events of the same users never lower.
/// From this many events on, one event's standard deviation is bounded by a multiple of the mean.
const MANY_EVENTS: f64 = 20_000.0;
const MAX_DEVIATION_IN_MEANS: f64 = 10.0;
/// The search for the events that passing takes ends at this multiple.
const MAX_GROWTH: f64 = 1e4;

#[derive(Clone)]
struct Summary {
    /// As if all had the same weight.
    events: f64,
    weight: f64,
    mean: f64,
    /// Of one event.
    variance: f64,
    cell: Cell,
}

impl Summary {
    fn of(side: &Side) -> Self {
        let cell = Cell {
            events: side.events,
            clusters: side.groups.as_chunks::<2>().0.to_vec(),
            squares: side.squares,
            ..Cell::default()
        };

        let [weight, _] = cell.total();
        let mean = cell.mean();
        let events = weight * weight / side.spread.max(f64::MIN_POSITIVE);

        // Outcomes have no squares.
        let variance = if side.squares > 0.0 {
            (side.squares / weight - mean * mean).max(0.0)
        } else {
            cell.variance() * events
        };

        Self {
            events,
            weight,
            mean,
            variance,
            cell,
        }
    }

    fn knows_users(&self) -> bool {
        self.cell.clusters.len() > 1
    }

    /// How many failures of a rate come together, as with retries: its variance across users over that of independent events.
    fn failures_together(&self) -> f64 {
        (self.cell.variance() * self.events / (self.mean * (1.0 - self.mean)).max(f64::EPSILON))
            .max(1.0)
    }

    fn has_few_failing_users(&self, rule: &GuardRule) -> bool {
        let failing =
            crate::data::compare::groups(rule, &self.cell).filter(|[_, failures]| *failures > 0.0);
        self.knows_users() && failing.count() < MIN_FAILING_USERS
    }

    /// The events without the group that worsens the mean most.
    fn without_worst_group(&self, sign: f64) -> Cell {
        let harm = |[count, sum]: &[f64; 2]| sign * (sum - self.mean * count);
        let mut rest = self.cell.clone();

        if let Some(worst) = rest
            .clusters
            .iter_mut()
            .max_by(|a, b| harm(a).total_cmp(&harm(b)))
        {
            *worst = [0.0; 2];
        }
        rest
    }

    fn dominant(&self) -> Option<usize> {
        let is_dominant = |[count, _]: &[f64; 2]| {
            self.knows_users()
                && self.cell.events >= MIN_EVENTS_TO_COUNT_USERS
                && *count > DOMINANT_SHARE * self.weight
        };
        self.cell.clusters.iter().position(is_dominant)
    }
}

/// What is tested: a share of events that must stay below a limit, or a mean.
pub(super) enum Test {
    /// The shares of the variant and of control, and the limit. Control's is exact if it has no events.
    Share {
        value: f64,
        usual: f64,
        limit: f64,
        compared: f64,
    },
    Mean {
        value: f64,
        usual: f64,
        limit: f64,
        variances: [f64; 2],
        compared: f64,
        sign: f64,
    },
}

impl Test {
    /// The bound `z` standard errors towards harm, and whether it is short of the limit, once `events` have grown by a factor.
    pub(super) fn bound(&self, events: f64, growth: f64, z: f64) -> (Option<f64>, bool) {
        let all = events.max(1.0) * growth;
        let blend = |value: f64, usual: f64| (value + (growth - 1.0) * usual) / growth;
        match *self {
            Self::Share {
                value,
                usual,
                limit,
                compared,
            } => {
                let value = blend(value, usual);
                let compared = compared * growth;
                let of_control = if compared > 0.0 {
                    rate_bound(compared, usual * compared, -z) - usual
                } else {
                    0.0
                };

                let worst = value
                    + (rate_bound(all, value * all, z) - value)
                        .hypot(of_control)
                        .copysign(z);

                (Some(worst.clamp(0.0, 1.0)), worst < limit)
            }
            Self::Mean {
                value,
                usual,
                limit,
                variances: [control, treated],
                compared,
                sign,
            } => {
                let factor = if usual == 0.0 { 1.0 } else { limit / usual };
                let compared = compared.max(1.0) * growth;
                let worst = blend(value, usual)
                    + sign
                        * z
                        * (treated.max(control) / all + factor * factor * control / compared)
                            .sqrt();

                let is_enough = all.min(compared) >= MIN_EVENTS;
                (
                    is_enough.then_some(worst),
                    is_enough && sign * (worst - limit) <= 0.0,
                )
            }
        }
    }
}

/// The value that is worse than `expected` by a factor, or by what the rule tolerates if that is more.
pub(super) fn worse_by(rule: &GuardRule, expected: f64, factor: f64) -> f64 {
    let distance = expected.abs()
        * if rule.higher_is_better() {
            1.0 - 1.0 / factor
        } else {
            factor - 1.0
        };
    expected + sign(rule) * distance.max(tolerance(rule, limit(rule), expected))
}

/// Whether one side of a route has next to none of the other's events.
fn is_unused(side: &Summary, other: &Summary) -> bool {
    other.weight >= MIN_EVENTS_OF_USED_ROUTE && side.weight < UNUSED_SHARE * other.weight
}

/// A failed check for a route whose requests have vanished under the variant, as when they crash before their span ends.
///
/// `all` is the same guardrail over all routes.
pub fn vanished<'p>(
    pair: &Pair,
    all: &Pair,
    mut routes: impl Iterator<Item = &'p Pair>,
) -> Option<GateCheck> {
    let sides = |route_pair: &Pair| {
        Some([route_pair.control.as_ref()?, route_pair.treated.as_ref()?].map(Summary::of))
    };
    let [control, treated] = sides(pair)?;
    let [all_control, all_treated] = sides(all)?;
    let rule = pair
        .rule
        .as_ref()
        .filter(|rule| !rule.route.is_empty() && !rule.hold_only)?;

    // The other routes keep their proportions, unless one of them has taken over the requests.
    let scale = all_treated.weight / (all_control.weight - control.weight).max(1.0);
    let replaces = |[before, now]: [Summary; 2]| {
        let least = control.weight / all_control.weight * all_treated.weight / 2.0;
        now.weight - scale * before.weight > least.max(REPLACING_Z * now.weight.sqrt())
    };

    let is_missing = is_unused(&treated, &control)
        && (!control.knows_users() || control.cell.groups() >= MIN_GROUPS)
        && !routes.any(|route_pair| sides(route_pair).is_some_and(replaces));
    is_missing.then(|| GateCheck {
        rule: Some(rule.clone()),
        variant: pair.variant.clone(),
        missing_events: control.weight,
        ..GateCheck::default()
    })
}

/// What all checks of one variant share.
#[derive(Clone, Copy)]
pub struct Terms {
    /// How many have been summed.
    pub periods: f64,
    /// The variant's share now, from 0 to 1.
    pub share: f64,
    pub checks: usize,
    pub splits_accounts: bool,
    /// More than 1 if failed requests are retried.
    pub failures_together: f64,
}

impl Terms {
    /// The standard errors that chance reaches in some check about as often as it reaches `z` in a single one.
    fn among_checks(&self, z: f64) -> f64 {
        (z * z + 2.0 * libm::log(self.checks.max(1) as f64)).sqrt()
    }
}

/// Checks whether the events so far rule out serious harm for one guardrail, variant and route.
///
/// `all_control` is control over all routes. The result is `None` if the gate does not wait for this pair,
/// as for a route with too few requests.
pub fn check(pair: &Pair, all_control: Option<&Side>, terms: Terms) -> Option<GateCheck> {
    let Terms { periods, share, .. } = terms;

    let rule = pair.rule.as_ref()?;
    let sides = [pair.control.as_ref()?, pair.treated.as_ref()?];
    let [mut control, treated] = sides.map(Summary::of);
    let is_route = !rule.route.is_empty();
    let requests = control.cell.events + treated.cell.events;
    if is_route && (control.cell.events <= 0.0 || is_unused(&control, &treated)) {
        // A route that only the variant calls may fail as much as all others do.
        if !pair.is_rate {
            return None;
        }
        control = Summary::of(all_control?);
    } else if (is_route && is_unused(&treated, &control)) || requests <= 0.0 {
        return None;
    }

    let mut check = GateCheck {
        rule: Some(rule.clone()),
        variant: pair.variant.clone(),
        value: treated.mean,
        expected: control.mean,
        events: treated.cell.events,
        limit: worse_by(rule, control.mean, GROSS_FACTOR),
        ..GateCheck::default()
    };

    let together = if pair.is_rate {
        terms.failures_together
    } else {
        1.0
    };

    // The variance across users already includes their retries.
    let inflation = if treated.knows_users() { 1.0 } else { together };
    let comparison = Comparison {
        rule,
        terms,
        is_rate: pair.is_rate,
        control: &control,
        treated: &treated,
        together,
        inflation,
    };
    let (test, holds_for_others) = comparison.choose_test(sides, &mut check);

    let (worst, is_excluded) = test.bound(treated.events, 1.0, Z);
    let is_proven = matches!(
        test.bound(treated.events / together, 1.0, -Z),
        (Some(_), false)
    ) && treated.cell.events >= 3.0 * together;

    let harm = Harm::of(rule, &check);

    // A few accounts say too little about how much accounts differ anyway.
    let has_few_accounts = terms.splits_accounts
        && treated.knows_users()
        && treated.cell.groups().min(control.cell.groups()) < MIN_GROUPS;
    check.harmful = harm.gross_part > 1.0
        && comparison.is_widespread(harm)
        && !has_few_accounts
        && comparison.is_shown(&test, harm);

    let is_raised = comparison.is_raised(&test, harm);
    let is_doubtful = is_raised
        || (treated.cell.events >= MIN_DOUBTFUL_EVENTS * together
            && harm.gross_part >= DOUBTFUL_PART_OF_GROSS);

    let z_beyond_limit = comparison.z_beyond_limit(&test, harm);

    let is_raised = is_raised || z_beyond_limit > terms.among_checks(DOUBTFUL_Z);
    check.doubtful = is_raised || is_doubtful || is_proven;
    check.probable_harm = !has_few_accounts && z_beyond_limit > terms.among_checks(PROBABLE_Z);
    let is_rare = requests
        < (MIN_ROUTE_REQUESTS_PER_PERIOD * periods).max(periods - ROUTE_RATE_Z * periods.sqrt());

    // A guardrail that only holds does not make every route prove itself.
    if is_route
        && (is_rare || rule.hold_only)
        && !(is_proven || is_doubtful || is_raised || check.harmful)
    {
        return None;
    }

    check.worst = match test {
        _ if quantile_of(rule).is_some() || treated.weight <= 0.0 => None,
        Test::Share { .. } => worst.map(|worst| failure_rate(rule, worst)),
        Test::Mean { .. } => worst,
    };

    if !is_route && (treated.knows_users() || control.knows_users()) {
        let sides = [(&treated, &pair.variant), (&control, &pair.reference)];
        if let Some((group, variant)) = sides
            .into_iter()
            .find_map(|(side, name)| Some((side.dominant()?, name)))
        {
            check.dominant_variant = variant.clone();
            check.dominant_group = group as u32;
        }

        let is_few = |side: &Summary| side.cell.groups() < MIN_GROUPS;
        let lacks_users = requests * share.min(1.0 - share) >= MIN_EVENTS_TO_COUNT_USERS
            && (is_few(&treated) || is_few(&control));
        check.few_users =
            lacks_users || !check.dominant_variant.is_empty() || (is_excluded && !holds_for_others);
    }

    check.passed = is_excluded && !is_raised && !check.few_users && control.events > 0.0;
    let mut growths = std::iter::successors(Some(1.0), |growth| Some(growth * 1.15))
        .take_while(|growth| *growth < MAX_GROWTH);
    let growth = growths.find(|growth| test.bound(treated.events, *growth, Z).1);
    let lacks_only_events = !check.few_users && !is_proven && !is_raised;
    let arrivals = requests / periods * share;
    check.periods_needed = match growth {
        Some(growth) if lacks_only_events && arrivals > 0.0 => {
            Some((growth * check.events.max(1.0) - check.events) / arrivals)
        }
        _ => None,
    };
    Some(check)
}

/// How much worse the variant is than control, in the metric's unit.
#[derive(Clone, Copy)]
struct Harm {
    size: f64,
    /// The size as a fraction of serious harm. Above 1, the variant looks seriously harmful.
    gross_part: f64,
    /// The size that the guardrail tolerates.
    tolerated: f64,
}

impl Harm {
    fn of(rule: &GuardRule, check: &GateCheck) -> Self {
        let size = sign(rule) * (check.value - check.expected);
        Self {
            size,
            gross_part: size / (sign(rule) * (check.limit - check.expected)),
            tolerated: tolerance(rule, limit(rule), check.expected),
        }
    }
}

/// A variant beside control, for one guardrail and route.
#[derive(Clone, Copy)]
struct Comparison<'a> {
    rule: &'a GuardRule,
    terms: Terms,
    is_rate: bool,
    control: &'a Summary,
    treated: &'a Summary,
    /// How many failures come together, as with retries.
    together: f64,
    /// The factor by which such failures raise the variance.
    inflation: f64,
}

impl Comparison<'_> {
    /// The margin of error of the difference between the variant and control, if users and not events are the draws.
    fn margin_across_users(&self) -> f64 {
        Z * (self.inflation * (self.treated.cell.variance() + self.control.cell.variance())).sqrt()
    }

    /// Chooses the test for a quantile, a rate or a mean, and writes its limit to `check`.
    ///
    /// The second value says whether the test would also pass for other users than those seen so far.
    fn choose_test(&self, sides: [&Side; 2], check: &mut GateCheck) -> (Test, bool) {
        let Self {
            rule,
            control,
            treated,
            ..
        } = *self;
        let [usual, failed] = [&control, &treated].map(|side| failure_rate(rule, side.mean));
        let compared = control.events;
        match quantile_of(rule) {
            Some(q) => {
                let tail = if rule.higher_is_better() { q } else { 1.0 - q }.max(MIN_TAIL);
                let [others, treated_bins] = sides.map(bins);
                [check.expected, check.value] = [&others, &treated_bins]
                    .map(|bins| Histogram::of(bins).quantile(failure_rate(rule, 1.0 - tail)));
                check.limit = worse_by(rule, check.expected, GROSS_FACTOR);
                let [usual, value] = [&others, &treated_bins]
                    .map(|bins| share_beyond(bins, check.limit, rule.higher_is_better()));
                (
                    Test::Share {
                        value,
                        usual,
                        limit: tail,
                        compared: 0.0,
                    },
                    true,
                )
            }
            None if self.is_rate && (usual < 0.5 || !rule.higher_is_better()) => {
                let margin = GROSS_RATE_INCREASE.max(tolerance(rule, limit(rule), control.mean));
                check.limit = failure_rate(rule, usual + margin);
                let value = if treated.weight > 0.0 { failed } else { usual };
                (
                    Test::Share {
                        value,
                        usual,
                        limit: usual + margin,
                        compared,
                    },
                    value - usual + self.margin_across_users() < 2.0 * margin,
                )
            }
            None => self.test_of_mean(check.limit),
        }
    }

    /// The test of a mean against `limit`, and whether it would also pass for other users.
    fn test_of_mean(&self, limit: f64) -> (Test, bool) {
        let Self {
            rule,
            terms,
            control,
            treated,
            inflation,
            ..
        } = *self;
        let compared = control.events;
        let usual = control.mean;
        let value = if treated.weight > 0.0 {
            treated.mean
        } else {
            control.mean
        };

        let variance = |side: &Summary| match side.cell.squares <= 0.0 && side.events >= MANY_EVENTS
        {
            true => side
                .variance
                .min((MAX_DEVIATION_IN_MEANS * side.mean).powi(2)),
            false => side.variance,
        };

        let variances = [control, treated].map(variance);
        let sign = sign(rule);
        let holds_against = |reference: &Cell| {
            let usual = reference.mean();
            let gross = worse_by(rule, usual, GROSS_FACTOR);
            let far = worse_by(rule, usual, CLUSTERED_FACTOR).max(0.0);
            let far = if sign * (far - gross) > 0.0 {
                far
            } else {
                gross
            };

            let factor = if usual == 0.0 { 1.0 } else { far / usual };
            let variance = treated.cell.variance() + factor * factor * reference.variance();
            sign * (value - far) + Z * (inflation * variance).sqrt() <= 0.0
        };

        // One slow account makes control's mean uncertain. The other accounts are then a stricter, but surer, reference.
        let holds = holds_against(&control.cell)
            || (terms.splits_accounts
                && control.knows_users()
                && holds_against(&control.without_worst_group(sign)));
        (
            Test::Mean {
                value,
                usual,
                limit,
                variances,
                compared,
                sign,
            },
            holds,
        )
    }

    /// Whether the events prove that the variant is worse than the guardrail tolerates.
    fn is_shown(&self, test: &Test, harm: Harm) -> bool {
        let Self {
            rule,
            control,
            treated,
            together,
            ..
        } = *self;
        match *test {
            Test::Share {
                value,
                usual,
                compared,
                ..
            } if compared > 0.0 => {
                let table = [
                    compared,
                    compared * usual,
                    treated.events,
                    treated.events * value,
                ];

                let together = together.max(treated.failures_together());
                log_evidence(table, |rate| rate + harm.tolerated, together)
                    >= if !rule.route.is_empty() {
                        ROUTE_HARM_LOG_EVIDENCE
                    } else {
                        HARM_LOG_EVIDENCE
                    }
            }
            _ => {
                matches!(test.bound(treated.events, 1.0, -HARM_Z), (Some(_), false))
                    && control.events >= MIN_EVENTS.max(treated.events / 2.0)
            }
        }
    }

    /// Whether many users suffer the harm, and not only one or two.
    fn is_widespread(&self, harm: Harm) -> bool {
        let Self {
            rule,
            control,
            treated,
            ..
        } = *self;
        match quantile_of(rule) {
            // One user's slow requests can be the whole tail. Those of many users also raise the mean beyond doubt.
            Some(_) => {
                treated.cell.events >= MIN_DOUBTFUL_EVENTS
                    && (!treated.knows_users()
                        || sign(rule) * (treated.mean - control.mean)
                            > self.margin_across_users() * WIDESPREAD_Z / Z)
            }
            None => {
                harm.size - harm.tolerated > self.margin_across_users() * WIDESPREAD_Z / Z
                    && !(self.is_rate && treated.has_few_failing_users(rule))
            }
        }
    }

    /// Whether the failure rate has nearly doubled or the mean has risen far, on enough events to say so.
    fn is_high(&self, test: &Test, harm: Harm) -> bool {
        let Self {
            rule,
            treated,
            together,
            ..
        } = *self;
        let part = if rule.route.is_empty() {
            RAISED_PART_OF_DOUBLING
        } else {
            1.0
        };
        match *test {
            Test::Share {
                value,
                usual,
                compared,
                ..
            } => {
                compared > 0.0
                    && harm.size > part * harm.tolerated.max(usual)
                    && value * treated.events >= RAISED_FAILURES * together
            }
            Test::Mean {
                usual, compared, ..
            } => {
                harm.size > harm.tolerated.max(RAISED_MEAN * usual.abs())
                    && treated.events.min(compared) >= MIN_DOUBTFUL_EVENTS
            }
        }
    }

    /// Whether the value is high beyond chance. Serious harm that comes in bursts shows only in this way.
    fn is_raised(&self, test: &Test, harm: Harm) -> bool {
        let z = if self.rule.route.is_empty() {
            RAISED_Z
        } else {
            ROUTE_RAISED_Z
        };
        self.is_high(test, harm) && harm.size > self.margin_across_users() * z / Z
    }

    /// By how many standard errors the variant is worse. It is 0 for a tolerated harm, and where the events cannot tell.
    fn z_beyond_limit(&self, test: &Test, harm: Harm) -> f64 {
        let Self {
            rule,
            control,
            treated,
            ..
        } = *self;
        let is_high = self.is_high(test, harm);

        // Without user ids, a few slow accounts would look like a slower variant.
        let knows_many_users = treated.cell.groups().min(control.cell.groups()) >= MIN_GROUPS;
        match *test {
            _ if harm.size <= harm.tolerated => 0.0,
            Test::Share { value, usual, .. }
                if quantile_of(rule).is_some() && harm.gross_part > 1.0 =>
            {
                excess_of_share((treated.events, value), (control.events, usual))
            }
            Test::Share { .. } if is_high => Z * harm.size / self.margin_across_users(),
            Test::Mean { .. }
                if is_high
                    || (knows_many_users && treated.events.min(control.events) >= MIN_EVENTS) =>
            {
                Z * harm.size / self.margin_across_users()
            }
            _ => 0.0,
        }
    }
}
