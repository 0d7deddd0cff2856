//! Chooses the best evidence that a guardrail has: a randomized split, tagged variants, totals, or an absolute limit.
//!
//! If control is not served, each variant is compared with the others. Telemetry tells split traffic from that of a fixed
//! rule by the attributes that the rules read, or by `feature_flag.result.reason`. Without either, under splits with
//! different shares, or under a bandit, its variants count as tagged. Tagged variants may differ anyway, so a slower one is
//! rolled back unasked only if the difference is new.

mod assembly;
mod remarks;

use std::ops::Range;

pub use self::assembly::assemble;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{GuardEvidence, GuardRule, GuardSeries, GuardTotals};

use crate::checks::coverage::{Deficit, Detail, Gap};
use crate::checks::situation::Situation;
use crate::checks::{coverage, shift};
use crate::data::compare::{at_limit, compare, excess, sign};
use crate::data::heavy;
use crate::data::measure::limit;
use crate::data::observed::{NO_CONTROL, Observed};
use crate::data::periods::{GRACE_PERIODS, HORIZON, PAST_PERIODS};
use crate::data::traffic::Side;
use crate::{ALL_TRAFFIC, Cell, Series, Traffic, quantile_of};

/// Events that a past needs to count.
const MIN_PAST_EVENTS: f64 = 30.0;
/// Added to the limit when a difference predates the flag, because it is only estimated.
const PAST_MARGIN: f64 = 0.25;
/// A failure rate that cannot serve as a baseline.
const FAILING_RATE: f64 = 0.25;
/// Where control is beyond an absolute limit too, a variant may be this much higher or lower than control.
const SHARED_BREACH_RISE_BASIS_POINTS: u32 = 10_000;
const SHARED_BREACH_FALL_BASIS_POINTS: u32 = 5_000;
const SMALL_SHARE: u32 = 500;
const NOT_RANDOMIZED: &str = "rules serve the variants to different users";
pub(crate) const OUTSIDE_ROLLOUT: &str =
    "only the users of other rules show it, and not those of the rollout";

#[derive(Clone, Copy)]
struct Assembler<'a> {
    observed: &'a Observed,
    rule: &'a GuardRule,
    situation: &'a Situation,
    first: i64,
    /// Only occurrences are reported, so they are compared per share of traffic.
    is_count: bool,
    /// The first period after the latest warm-up of any side so far.
    warm_from: &'a std::cell::Cell<i64>,
    /// The variant and group of a user who decides a reading.
    dominant: &'a std::cell::Cell<Option<(String, usize)>>,
}

impl Assembler<'_> {
    /// A counter's increases as the number of events if the variant had all traffic.
    fn counts(&self, increases: &Series, variant: &str) -> Series {
        let cell = |(&period, cell): (&i64, &Cell)| {
            let events = f64::from(self.situation.share(variant, period));
            let [_, increase] = cell.total();
            let sum = increase * 1e4;
            let squares = sum.abs() * 1e4 + sum * sum / events;
            (events > 0.0).then(|| {
                (
                    period,
                    Cell {
                        events,
                        clusters: vec![[events, sum]],
                        squares,
                        ..Cell::default()
                    },
                )
            })
        };
        increases.iter().filter_map(cell).collect()
    }

    fn side(&self, traffic: &[&Traffic], variants: &[&str]) -> Side {
        let mut side = Side::default();
        for (traffic, &variant) in traffic
            .iter()
            .flat_map(|traffic| variants.iter().map(move |name| (traffic, name)))
        {
            let mut cells = match traffic.measured.values.get(variant) {
                _ if variant == ALL_TRAFFIC => traffic.measured.series(variant, 10_000),
                Some(increases) if self.is_count && self.rule.source() != Source::Outcomes => {
                    self.counts(increases, variant)
                }
                _ => traffic
                    .measured
                    .series(variant, self.situation.share(variant, i64::MAX)),
            };

            if quantile_of(self.rule).is_some() {
                cells.retain(|period, _| {
                    traffic
                        .bins
                        .get(variant)
                        .is_some_and(|bins| bins.contains_key(period))
                });
            }

            let is_past = |period: &i64| {
                variant == ALL_TRAFFIC && self.rule.bound.is_none()
                    || *period < self.situation.first
            };

            cells.retain(|period, _| {
                !is_past(period)
                    || self
                        .situation
                        .explained
                        .iter()
                        .all(|explained_periods| !explained_periods.contains(period))
            });

            side.add(traffic, variant, cells);
        }

        side.without_heavy_users()
    }

    /// The periods in which a side warms up, if it had no events just before the flag's change.
    fn warm_up(&self, side: &Side, is_total: bool) -> Range<i64> {
        let Situation {
            change,
            first,
            period_ms,
            ..
        } = *self.situation;

        let from = change.max(first - PAST_PERIODS + GRACE_PERIODS);
        let is_cold = if is_total {
            from == change
        } else {
            side.events(from - GRACE_PERIODS..from) <= 0.0
        };

        let periods = (u64::from(self.rule.warm_up_seconds) * 1_000)
            .div_ceil(period_ms.max(1).unsigned_abs()) as i64;

        // The first period is partial, so it does not count towards the time.
        match side.cells.range(from..).next() {
            Some((&start, _)) if is_cold && periods > 0 => {
                self.warm_from
                    .set(self.warm_from.get().max(start + periods + 1));
                start..start + periods + 1
            }
            _ => 0..0,
        }
    }

    /// The first period that counts for a side.
    fn first_of(&self, side: &Side, is_total: bool) -> i64 {
        // Outcomes are weighted by the share of their time, so only a count of good ones needs steady shares.
        let is_weighted = self.rule.source() == Source::Outcomes && !self.rule.higher_is_better();
        let steady_from = if self.is_count && !is_weighted {
            self.situation.steady_from
        } else {
            i64::MIN
        };
        let warm_up = self.warm_up(side, is_total);
        self.first.max(steady_from).max(if warm_up.is_empty() {
            i64::MIN
        } else {
            warm_up.end
        })
    }

    fn series(
        &self,
        variant: &str,
        peers: &[&str],
        sides: [&Side; 2],
        margin: f64,
        evidence: GuardEvidence,
    ) -> Option<GuardSeries> {
        let [_, treated] = sides;
        let is_rate = !self.is_count && sides.iter().all(|side| side.is_rate(self.rule));
        let first = self.first_of(treated, variant == ALL_TRAFFIC);
        let mut series = compare(self.rule, sides, first, margin, is_rate)?;
        if self.is_count {
            self.count_occurrences(&mut series, variant);
            series.is_count = true;
        } else {
            heavy::add_whole(&mut series, self.rule, sides, first);
        }

        series.steady_from = self.situation.steady_since(variant);

        let reference = if peers == [self.situation.control()] {
            String::new()
        } else {
            peers.join(", ")
        };

        Some(GuardSeries {
            variant: variant.to_owned(),
            reference,
            evidence: evidence.into(),
            ..series
        })
    }

    /// The first period in which a large user's slowness counts.
    ///
    /// A user whom a traffic increase has just moved into the variant has sent it only the requests of its cold start.
    fn slow_users_from(&self) -> i64 {
        let last = self.situation.last;
        let mut periods = self.first.max(last - HORIZON)..=last;
        let last_cold = periods.rfind(|period| self.situation.may_be_cold(*period));
        last_cold.map_or(self.first, |period| period + 1)
    }

    fn check_heavy_users(&self, series: &mut GuardSeries, sides: [&Side; 2]) {
        if !self.is_count
            && let Some(group) =
                heavy::check(series, self.rule, sides, self.first, self.slow_users_from())
            && !heavy::is_harm_general(series, self.rule, sides, self.first)
        {
            self.dominant.set(Some((series.variant.clone(), group)));
        }
    }

    /// Marks a lack of data that the variant's small share explains.
    fn or_thin(&self, gap: Option<Gap>, variant: &str, sides: [&Side; 2]) -> Option<Gap> {
        let is_thin = || {
            self.situation
                .randomized
                .iter()
                .any(|randomized_variant| randomized_variant == variant)
                && coverage::is_thin(self.rule, sides, variant, self.situation)
        };

        gap.map(|(problem, detail)| {
            (
                if problem == Problem::NoData && is_thin() {
                    Problem::Thin
                } else {
                    problem
                },
                detail,
            )
        })
    }

    /// The cells of a count stand for shares of traffic, so its events are counted apart.
    fn count_occurrences(&self, series: &mut GuardSeries, variant: &str) {
        let variant_series = [&self.observed.split, &self.observed.other]
            .map(|traffic| traffic.measured.values.get(variant));
        let mut events = 0.0;
        for row in series.periods.iter_mut().rev() {
            events += variant_series
                .iter()
                .flatten()
                .filter_map(|cells| cells.get(&row.period))
                .map(|cell| cell.events)
                .sum::<f64>();
            row.events_since = events;
        }
    }

    /// How much worse than its reference a variant's users were anyway, relative to the reference. Also whether the past
    /// confirms that the difference is new.
    fn prior_difference(&self, [reference, treated]: [&Side; 2]) -> (Option<f64>, bool) {
        let rule = self.rule;
        let first = self.first;
        let change = self.situation.change;
        let relative = |value: f64, expected: f64| {
            sign(rule) * (value - expected) / expected.abs().max(f64::MIN_POSITIVE)
        };

        // A resume discards the evidence before it, which may be the very harm that stopped the flag.
        let is_resumed = first == change + 1;
        let own_past = || {
            treated
                .cells
                .keys()
                .next()
                .map_or(first, |start| first.min(*start))..first
        };

        let is_long = |periods: usize| periods >= GRACE_PERIODS as usize;
        if !is_resumed
            && is_long(treated.cells.range(own_past()).count())
            && treated.events(own_past()) >= MIN_PAST_EVENTS
            && let [Some(expected), Some(value)] =
                [reference, treated].map(|side| side.statistic(rule, own_past()))
        {
            let errors = [reference, treated].map(|side| side.pooled(own_past()).variance());
            let slack =
                2.0 * errors.iter().sum::<f64>().sqrt() / expected.abs().max(f64::MIN_POSITIVE);
            return (
                Some((relative(value, expected) + slack).clamp(0.0, 1e3)),
                true,
            );
        }

        // Before the change, the variant's users were part of the reference. If they were always worse, the total has not moved.
        let mut served = treated.cells.range(..change).map(|(period, _)| *period);
        let start = served.next().unwrap_or(change);
        let end = match served.next_back() {
            Some(last_served) if is_resumed => last_served,
            _ => change,
        };
        let unserved = || {
            reference
                .cells
                .range(..change)
                .filter(|(period, _)| **period < start || **period > end)
        };

        let before = Cell::pooled(unserved().map(|(_, cell)| cell));
        let [control, treated_cell] =
            [reference, treated].map(|side| side.pooled(first.max(change + 1)..));
        if !is_long(unserved().count())
            || before.events < MIN_PAST_EVENTS
            || treated_cell.events <= 0.0
            || control.events <= 0.0
        {
            return (None, false);
        }

        let whole = treated_cell.events / (treated_cell.events + control.events)
            * sign(rule)
            * (treated_cell.mean() - control.mean());
        let old = sign(rule) * (before.mean() - control.mean());
        let error = (before.variance() + control.variance()).sqrt();
        if whole > 0.0 && old >= (whole / 2.0).max(3.0 * error) {
            let difference =
                relative(treated_cell.mean(), control.mean()) * (old / whole).clamp(1.0, 2.0);
            return (Some(difference.min(1e3)), false);
        }

        (None, old + 3.0 * error < whole / 2.0)
    }

    fn tagged(&self, variant: &str, peers: &[&str], sides: [&Side; 2]) -> Option<GuardSeries> {
        let (prior, is_new) = self.prior_difference(sides);
        let margin = prior.map_or(limit(self.rule), |prior| {
            prior + (1.0 + prior) * limit(self.rule).max(PAST_MARGIN)
        });
        let mut series = self.series(variant, peers, sides, margin, GuardEvidence::Tagged)?;
        NOT_RANDOMIZED.clone_into(&mut series.caveat_unless_gross);
        self.check_heavy_users(&mut series, sides);
        // Some regions are simply slower, but no group of users simply fails.
        if !is_new && series.periods.iter().all(|row| row.counts.is_empty()) {
            NOT_RANDOMIZED.clone_into(&mut series.caveat);
        }
        Some(series)
    }

    /// Whether a variant's share of events is far from its share of the split, and whether some are missing.
    fn mismatch(&self, variant: &str, peers: &[&str], sides: [&Side; 2]) -> Option<(Gap, bool)> {
        if self.is_count {
            return None;
        }

        let situation = self.situation;
        let recent = coverage::sample_ratio(variant, peers, sides, situation);

        // The weights of outcomes undo their shares.
        let is_weighted = self.rule.source() == Source::Outcomes;
        let deficit = match Deficit::of(variant, peers, sides, situation, situation.first) {
            Some(deficit) if !is_weighted => deficit,
            _ => {
                // A small share may simply lack the large users, and a rollout's next stage tells.
                let is_small =
                    situation.is_rollout && situation.share(variant, i64::MAX) <= SMALL_SHARE;
                let is_excused = is_weighted && is_small;
                return if is_excused { None } else { recent };
            }
        };

        // Events may also have stopped only now, which the whole window hides.
        let has_stopped = || coverage::has_dropped(variant, sides, situation);
        let latest = || {
            Deficit::of(
                variant,
                peers,
                sides,
                situation,
                situation.last - GRACE_PERIODS + 1,
            )
        };

        let recent = recent.filter(|(_, is_missing)| match is_missing {
            true => !deficit.may_be_chance(situation) || has_stopped(),
            false => !latest().is_some_and(|latest_deficit| latest_deficit.is_chance_surplus()),
        });

        recent.or_else(|| {
            let gap = deficit.gap(variant, situation)?;
            let lasts = latest().is_none_or(|latest_deficit| latest_deficit.lasts());
            lasts.then_some((gap, true))
        })
    }

    /// Adds a variant's comparisons, and returns what is missing.
    fn judge(&self, variant: &str, found: &mut Vec<GuardSeries>) -> Option<Gap> {
        let Observed { split, other, .. } = self.observed;
        let situation = self.situation;
        let name = format!("variant '{variant}'");
        let present = |peers: &[&str], sides: [&Side; 2], share: f64| {
            let [reference, treated] = sides;
            let peers = format!("variant '{}'", peers.join("' or '"));
            let are_peers_starting =
                || coverage::is_starting(self.rule, [treated, reference], 1.0 - share, situation);
            let peers_gap = || {
                let gap = coverage::presence(self.rule, &peers, reference, situation)?;
                (!are_peers_starting()).then_some(gap)
            };

            let gap = coverage::presence(self.rule, &name, treated, situation).or_else(peers_gap);
            self.or_thin(gap, variant, sides)
        };

        let is_randomized = situation
            .randomized
            .iter()
            .any(|randomized_variant| randomized_variant == variant);

        let share =
            Some(situation.share(variant, i64::MAX)).filter(|share| is_randomized && *share > 0);
        let share = share.map_or(0.5, |share| f64::from(share) / 1e4);
        let mut gap = None;
        let is_split = is_randomized && split.has_events(self.first);
        if is_split {
            let peers = situation.peers(&situation.randomized, variant);
            let sides = [
                &self.side(&[split], &peers),
                &self.side(&[split], &[variant]),
            ];

            let mismatch = self.mismatch(variant, &peers, sides);
            let mut series = self.series(
                variant,
                &peers,
                sides,
                limit(self.rule),
                GuardEvidence::Split,
            );

            series
                .iter_mut()
                .for_each(|series| self.check_heavy_users(series, sides));
            if let (Some(series), Some((_, true))) = (&mut series, &mismatch) {
                "some of the variant's events are missing"
                    .clone_into(&mut series.caveat_unless_gross);
            }

            // Outcomes that report only failures are silent while all is well.
            let is_quiet =
                self.is_count && self.rule.source() == Source::Outcomes && series.is_some();
            found.extend(series);
            let absence = present(&peers, sides, share);
            let unexpected_absence = if is_quiet { None } else { absence };
            gap = match (unexpected_absence, mismatch) {
                (None | Some((Problem::Thin, _)), Some((gap, _))) => Some(gap),
                (gap, _) => gap,
            };

            if !other.has_events(self.first) {
                return gap;
            }
        }

        if self.is_count {
            let detail = "a count cannot be compared without a split; add per=METRIC, or report successes as 0";
            return if is_split {
                gap
            } else {
                Some((Problem::NoData, Detail::with_fix(detail)))
            };
        }

        let peers = situation.peers(&situation.served, variant);
        let variant_traffic: &[&Traffic] = if is_split { &[other] } else { &[split, other] };
        let sides = [
            &self.side(&[split, other], &peers),
            &self.side(variant_traffic, &[variant]),
        ];

        let mut series = self.tagged(variant, &peers, sides);

        // These users had the variant before the rollout. If the variant is at fault, the rollout's own split shows it.
        let is_outside_rollout = is_split && situation.is_rollout;
        if is_outside_rollout && let Some(series) = series.as_mut() {
            OUTSIDE_ROLLOUT.clone_into(&mut series.caveat);
        }

        found.extend(series.map(|series| GuardSeries {
            gross_only: is_split || situation.is_rollout,
            ..series
        }));

        let [_, treated] = sides;
        if is_split {
            gap
        } else if situation.is_rollout && is_randomized && treated.events(self.first..) > 0.0 {
            let detail = "no event shows that the rollout chose its variant, and not another rule; check that its audience has \
                          traffic, and add the attributes that the flag's rules read to the spans, or feature_flag.result.reason";
            Some((Problem::NoData, Detail::with_fix(detail)))
        } else if is_randomized
            || coverage::presence(self.rule, &name, treated, situation).is_some()
        {
            present(&peers, sides, share)
        } else {
            // A rule may keep only a few idle users on control. The totals are the evidence then.
            present(&peers, sides, share).map(|_| (Problem::Unspecified, Detail::default()))
        }
    }

    fn against_limit(
        &self,
        bound: f64,
        variant: &str,
        treated: &Side,
        reference: &Side,
    ) -> Option<GuardSeries> {
        let rule = self.rule;
        let Situation { change, last, .. } = self.situation;
        let is_rate = !self.is_count && treated.is_rate(rule);
        let sides = [&at_limit(rule, bound, treated, is_rate), treated];
        let mut series = self.series(variant, &[], sides, 0.0, GuardEvidence::Limit)?;
        let breaches =
            |value: Option<f64>| value.is_some_and(|value| excess(rule, 0.0, value, bound) > 0.0);
        // If all telemetry has stopped, control is read where the variant's evidence ends.
        let last = series.periods.last()?.period.min(*last);
        let has_control = variant != ALL_TRAFFIC && reference.events(last - GRACE_PERIODS..) > 0.0;
        if !has_control && !self.situation.is_recent() {
            NO_CONTROL.clone_into(&mut series.caveat);
        }
        series.shared_breach = if has_control {
            [last, last - GRACE_PERIODS, self.first]
                .into_iter()
                .any(|from| breaches(reference.statistic(rule, from..)))
        } else {
            breaches(reference.statistic(rule, change - GRACE_PERIODS..*change))
        };

        self.check_heavy_users(&mut series, [reference, treated]);
        Some(series)
    }

    /// The users of a rollout's last stage, now and while they were split, with all others who have its variant.
    fn audience(&self) -> Option<Side> {
        let Observed { split, other, .. } = self.observed;
        let first = split
            .measured
            .values
            .values()
            .filter_map(|cells| cells.keys().next())
            .min()?;

        let mut all = Traffic::new(self.rule);
        let control = self.situation.control();
        all.merge(split, |_| ALL_TRAFFIC);
        all.merge(other, |variant| {
            if variant == control {
                variant
            } else {
                ALL_TRAFFIC
            }
        });

        let mut side = self.side(&[&all], &[ALL_TRAFFIC]);
        side.cells.retain(|period, _| period > first);
        Some(side)
    }

    /// The totals of the flag's own traffic if that has a past, otherwise those of all traffic.
    fn totals(&self, all: &dyn Fn() -> Traffic) -> (Option<GuardTotals>, Option<Gap>) {
        let rule = self.rule;
        let situation = self.situation;
        let change = if situation.is_watched() {
            situation.change.max(situation.grown)
        } else {
            situation.change
        };

        let has_past = |side: &Side| side.cells.range(..change).count() >= shift::MIN_PAST_PERIODS;

        // A rollout that has stepped back to 0% has no audience.
        let has_audience = situation.is_watched() && situation.judged().next().is_some();
        let audience = has_audience
            .then(|| self.audience())
            .flatten()
            .filter(has_past);

        let mut side = audience.unwrap_or_else(|| {
            self.side(&[&self.observed.merged(|_| ALL_TRAFFIC)], &[ALL_TRAFFIC])
        });
        let mut is_count = self.is_count;

        // Outcomes are all attributed, and weighted by variant.
        if rule.source() == Source::Outcomes
            || !has_past(&side)
            || side.events(situation.first.max(situation.last - GRACE_PERIODS)..) <= 0.0
        {
            let all = all();
            side = self.side(&[&all], &[ALL_TRAFFIC]);
            is_count = all.measured.is_count();
        }

        let is_quiet = is_count && side.events(situation.first..) > 0.0;
        let gap = match coverage::presence(rule, "the metric", &side, situation) {
            Some(gap) if !is_quiet => Some(gap),
            _ => {
                let detail = "the metric has no data from before the flag's change; add an absolute limit with max=";

                // A metric becomes its own past, unless it has been failing for as long as it is known.
                let is_failing =
                    |cell: &Cell| !rule.higher_is_better() && cell.mean() >= FAILING_RATE;
                let early = Cell::pooled(side.cells.values().take(GRACE_PERIODS as usize));
                let never_worked = !is_count
                    && side.is_rate(rule)
                    && is_failing(&early)
                    && is_failing(&side.pooled(situation.last - GRACE_PERIODS..));

                (!has_past(&side) && (situation.last < situation.change + HORIZON || never_worked))
                    .then(|| (Problem::NoData, Detail::with_fix(detail)))
            }
        };

        let warm_up = self.warm_up(&side, true);
        side.cells.retain(|period, _| !warm_up.contains(period));
        (shift::totals(rule, &side, is_count), gap)
    }
}
