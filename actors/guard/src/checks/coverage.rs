//! Tells whether a guardrail has the data to judge a variant.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::{GuardCoverage, GuardRule};

use crate::Cell;
use crate::checks::situation::Situation;
use crate::data::measure::MIN_GROUPS;
use crate::data::periods::GRACE_PERIODS;
use crate::data::traffic::Side;

/// Events in the window below which a guardrail has too little data, and from which it has enough again.
const MIN_EVENTS: f64 = 5.0;
const RECOVERED_EVENTS: f64 = 10.0;
/// Groups of users without which a rate cannot be judged.
const MIN_GROUPS_FOR_RATE: usize = 4;
/// A silence counts if this many events were expected during it.
const SILENT_EVENTS: f64 = 12.0;
/// Below this share a variant may grow on few events, or a ramp could never start.
const SMALL_SHARE: f64 = 0.05;
/// A variant's odds of an event may differ from its odds in the split by this factor. Variants change how often users call.
const MAX_ODDS_FACTOR: f64 = 2.5;
/// Without user ids, a rollout's share below this one often lacks all large users, so its odds may differ more.
const TINY_SHARE: f64 = 0.03;
const MAX_ODDS_FACTOR_OF_TINY_SHARE: f64 = 10.0;
/// More events than expected also need this absolute difference, because one busy client can dominate a small variant.
const MAX_EXTRA_SHARE: f64 = 0.25;
const MIN_EXPECTED_EVENTS: f64 = 50.0;
/// A ramp is fast if it gains this many basis points during the grace periods.
const FAST_GROWTH: u32 = 1_000;
/// Over the window, these odds are enough to count as missing events.
const DEFICIT_FACTOR: f64 = 0.7;
const DEFICIT_FACTOR_WITHOUT_USERS: f64 = 0.6;
/// Events are back once the last periods have these odds.
const RECOVERED_FACTOR: f64 = 0.75;
/// The standard errors by which events must be missing, and must still be while the guard waits for them.
const DEFICIT_Z: f64 = 4.0;
const LASTING_DEFICIT_Z: f64 = 2.5;
/// Without user ids, a smaller share may simply lack the large users.
const COMPARABLE_SHARE: f64 = 0.2;

/// Why a guardrail cannot judge.
pub type Gap = (Problem, Detail);

/// The sentence about a problem.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Detail {
    pub text: String,
    pub has_fix: bool,
}

impl Detail {
    /// A sentence that names only the cause.
    pub fn cause(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            has_fix: false,
        }
    }

    /// A sentence that also says what to do.
    pub fn with_fix(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            has_fix: true,
        }
    }
}

/// The periods since a side's data stopped, if that is not by chance.
fn silence(side: &Side, situation: &Situation) -> Option<i64> {
    let recent: Vec<i64> = side.cells.keys().rev().take(10).copied().collect();
    let last = *recent.first()?;
    let first = *recent.last()?;
    let pause = recent
        .iter()
        .zip(recent.iter().skip(1))
        .map(|(later, earlier)| later - earlier - 1)
        .max()
        .unwrap_or(0);
    let silent = situation.last - last;
    // A few events may be close together by chance, so two standard errors are taken off their number.
    let sure_events = (side.events(first..).sqrt() - 1.0).max(0.0).powi(2);
    let rate = situation.part_of_share_kept_since(first) * sure_events / (last - first + 1) as f64;
    (silent >= GRACE_PERIODS.max(3 * pause) && rate * silent as f64 >= SILENT_EVENTS)
        .then_some(silent)
}

/// The number of users that a side needs, if it has fewer.
fn few_users(rule: &GuardRule, side: &Side, situation: &Situation) -> Option<usize> {
    let needed = if side.is_rate(rule) {
        MIN_GROUPS_FOR_RATE
    } else {
        MIN_GROUPS
    };
    (side.knows_users() && side.pooled(situation.first..).groups() < needed).then_some(needed)
}

/// Checks that a side has enough recent events. `name` is its subject in a sentence.
pub fn presence(rule: &GuardRule, name: &str, side: &Side, situation: &Situation) -> Option<Gap> {
    let events = side.events(situation.first..);
    let enough = if situation.was_blind {
        RECOVERED_EVENTS
    } else {
        MIN_EVENTS
    }
    .max(rule.minimum_events as f64);

    let detail = match silence(side, situation) {
        _ if events <= 0.0 => Detail::cause(format!("{name} has no events")),
        Some(periods) => Detail::cause(format!("{name} has had no events for {periods} periods")),
        None if events < enough => {
            Detail::with_fix(format!(
                "{name} has {events:.0} of the {enough:.0} events needed; raise its share or the guardrail's window"
            ))
        }
        None => few_users(rule, side, situation).map(|needed| {
            if !situation.unit_attribute.is_empty() {
                return format!("the events of {name} have fewer than {needed} values of '{}'; raise its share", situation.unit_attribute);
            }
            format!("the events of {name} come from fewer than {needed} users; raise its share or the guardrail's window, or check that each user has a targeting key of their own")
        }).map(Detail::with_fix)?,
    };

    Some((Problem::NoData, detail))
}

/// Whether the variant's share explains that it has too few events or users to be judged.
pub fn is_thin(rule: &GuardRule, sides: [&Side; 2], variant: &str, situation: &Situation) -> bool {
    let [reference, treated] = sides.map(Side::whole);
    let all = reference.pooled(situation.first..);
    let share = f64::from(situation.share(variant, situation.last)) / 1e4;
    let users = all.total()[0].powi(2) / all.concentration().max(f64::MIN_POSITIVE);
    let is_silent = |side: &Side| silence(side, situation).is_some();
    let has_events = treated.events(situation.first..) > 0.0;
    // A small share of the accounts may hold none, however many users the others have.
    let may_lack_accounts = !situation.unit_attribute.is_empty() && share <= SMALL_SHARE;

    rule.minimum_events == 0
        && all.events > 0.0
        && !(is_silent(reference) || is_silent(treated))
        && (has_events || may_lack_accounts || users * share / (1.0 - share) < SILENT_EVENTS)
}

/// Whether a variant's recent odds of an event are far below those that it had earlier in the window, for its share.
pub fn has_dropped(variant: &str, sides: [&Side; 2], situation: &Situation) -> bool {
    let odds = |periods: std::ops::Range<i64>| {
        let mut treated_events = 0.0;
        let mut expected = 0.0;
        for period in periods {
            let [reference, treated] = sides.map(|side| side.whole().events(period..=period));
            let share = f64::from(situation.share(variant, period)) / 1e4;
            treated_events += treated;
            expected += reference * share / (1.0 - share).max(1e-4);
        }
        treated_events / expected
    };
    let recent = situation.last - GRACE_PERIODS + 1;
    let earlier = situation.steady_from.max(situation.first)..recent;
    // A larger share has other users.
    situation.share(variant, earlier.start) == situation.share(variant, situation.last)
        && MAX_ODDS_FACTOR * odds(recent..situation.last + 1) < odds(earlier)
}

/// How far a variant's events fall short of its share since the flag's change.
pub struct Deficit {
    share: f64,
    expected: f64,
    /// In standard errors that allow for users of different sizes, as far as users are known.
    z: f64,
    knows_users: bool,
}

impl Deficit {
    pub fn of(
        variant: &str,
        peers: &[&str],
        sides: [&Side; 2],
        situation: &Situation,
        from: i64,
    ) -> Option<Self> {
        if !situation.checks_ratio {
            return None;
        }

        let [reference, treated] = sides.map(Side::whole);
        let first = situation.steady_from.max(situation.first).max(from);
        let mut treated_events = 0.0;
        let mut all = Cell::default();
        let mut expected = 0.0;
        let mut equal = 0;
        let mut count = 0;
        for period in first..=situation.last {
            let share = |period: i64| {
                let weight = |name: &str| f64::from(situation.share(name, period));
                weight(variant)
                    / (weight(variant) + peers.iter().map(|peer| weight(peer)).sum::<f64>())
                        .max(1.0)
            };

            let cells = [reference, treated].map(|side| side.cells.get(&period));
            let [others, events] = cells.map(|cell| cell.map_or(0.0, |cell| cell.total()[0]));
            cells.into_iter().flatten().for_each(|cell| all.add(cell));

            // Clients learn of a larger share a little later.
            expected += share(period).min(share(period - 1)) * (others + events);
            treated_events += events;
            equal += u32::from(others == events && events > 0.0);
            count += 1;
        }

        let [total, _] = all.total();
        let share = treated_events / total;
        let expected = expected / total;
        let z =
            total * (expected - share) / (expected * (1.0 - expected) * all.concentration()).sqrt();

        // A gauge has one sample per variant, whatever the shares.
        (count >= 3 && 2 * equal <= count && z.is_finite()).then_some(Self {
            share,
            expected,
            z,
            knows_users: all.clusters.len() > 1,
        })
    }

    /// Whether chance in who got the variant could explain missing events.
    pub fn may_be_chance(&self, situation: &Situation) -> bool {
        self.knows_users
            && self.z
                < if situation.was_blind {
                    LASTING_DEFICIT_Z
                } else {
                    DEFICIT_Z
                }
    }

    /// Whether it could explain too many events.
    pub fn is_chance_surplus(&self) -> bool {
        self.knows_users && self.z > -DEFICIT_Z
    }

    fn factor(&self) -> f64 {
        self.share / (1.0 - self.share) / (self.expected / (1.0 - self.expected))
    }

    pub fn lasts(&self) -> bool {
        self.factor() < RECOVERED_FACTOR
    }

    pub fn gap(&self, variant: &str, situation: &Situation) -> Option<Gap> {
        let factor = self.factor();
        let is_large = if self.knows_users {
            factor < DEFICIT_FACTOR
        } else {
            factor < DEFICIT_FACTOR_WITHOUT_USERS
                && self.expected >= COMPARABLE_SHARE
                && self.z >= DEFICIT_Z
        };
        (is_large && !self.may_be_chance(situation))
            .then(|| mismatch(variant, self.share, self.expected))
    }
}

fn mismatch(variant: &str, share: f64, expected: f64) -> Gap {
    let detail = format!(
        "variant '{variant}' has {:.1}% of the events, but {:.1}% of the split; check that every service reports every variant, unless one large account explains it",
        100.0 * share,
        100.0 * expected
    );
    (Problem::SampleMismatch, Detail::with_fix(detail))
}

/// Makes guardrails that still wait for data after two periods hold a fast ramp, which could otherwise end before the
/// data counts as missing. `shares` gives the arms' basis points at a time in milliseconds, control first.
pub fn hold_fast_ramp(
    all: &mut [GuardCoverage],
    situation: &Situation,
    shares: impl Fn(i64) -> Vec<u32>,
) {
    let is_fast = || {
        let [before, after] = [0, GRACE_PERIODS]
            .map(|periods| shares((situation.expected_from + periods) * situation.period_ms));
        before
            .iter()
            .zip(after)
            .skip(1)
            .any(|(before, after)| after >= before + FAST_GROWTH)
    };

    for coverage in all {
        let matters = coverage
            .rule
            .as_ref()
            .is_some_and(|rule| rule.on_missing() != OnMissing::Ignore);

        if coverage.problem() == Problem::Waiting
            && matters
            && situation.last > situation.expected_from
            && is_fast()
        {
            coverage.set_problem(Problem::WarmingUp);
        }
    }
}

/// Whether a variant's few events are explained by a small share of plentiful traffic.
pub fn is_starting(
    rule: &GuardRule,
    [reference, treated]: [&Side; 2],
    share: f64,
    situation: &Situation,
) -> bool {
    // The share may have grown during the window, so only the last periods tell how many events to expect.
    let expected = reference.events(situation.last - GRACE_PERIODS + 1..) * share / (1.0 - share);
    rule.minimum_events == 0
        && share < SMALL_SHARE
        && expected < SILENT_EVENTS
        && silence(treated, situation).is_none()
}

/// Compares a variant's share of recent events with its share of the split. Also says whether events are missing.
pub fn sample_ratio(
    variant: &str,
    peers: &[&str],
    sides: [&Side; 2],
    situation: &Situation,
) -> Option<(Gap, bool)> {
    if !situation.checks_ratio {
        return None;
    }

    let periods = (situation.last - GRACE_PERIODS + 1)
        .max(situation.steady_from)
        .max(situation.first)..=situation.last;
    let mut treated_events = 0.0;
    let mut all = 0.0;
    let mut expected = 0.0;
    let mut equal = 0;
    let mut count = 0;
    for period in periods {
        let [reference, treated] = sides.map(|side| side.events(period..=period));
        let weight = |name: &str| f64::from(situation.share(name, period));
        let share = weight(variant)
            / (weight(variant) + peers.iter().map(|peer| weight(peer)).sum::<f64>()).max(1.0);
        treated_events += treated;
        all += reference + treated;
        expected += share * (reference + treated);
        equal += u32::from(reference == treated);
        count += 1;
    }

    // A gauge has one sample per variant, whatever the shares.
    if count < 3 || 2 * equal > count {
        return None;
    }
    let factor =
        treated_events / (all - treated_events).max(0.5) / (expected / (all - expected).max(0.5));
    let is_small = situation.is_rollout && expected < TINY_SHARE * all;
    let tolerated = if is_small && !sides.iter().any(|side| side.knows_users()) {
        MAX_ODDS_FACTOR_OF_TINY_SHARE
    } else {
        MAX_ODDS_FACTOR
    };

    let is_missing = factor < 1.0 / tolerated && expected >= MIN_EXPECTED_EVENTS;
    let is_extra = factor > MAX_ODDS_FACTOR
        && treated_events - expected >= MAX_EXTRA_SHARE * all
        && all - expected >= MIN_EXPECTED_EVENTS;
    (is_missing || is_extra).then(|| {
        (
            mismatch(variant, treated_events / all, expected / all),
            is_missing,
        )
    })
}
