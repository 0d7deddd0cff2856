//! One series of totals: its baseline, and its check against that.
//!
//! With earlier days, a service's mean is compared with the same hours, at the rule's own tolerance. Other means may follow
//! a daily peak, so they are compared with the preceding hour at 1.5 times, and with the baseline only for gross harm.

use std::ops::RangeInclusive;

use featureops_proto::timestamp;
use featureops_proto::v1::rollout_baseline::{Day, Series as Stored};
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{GuardEvidence, GuardReading, GuardRule, TotalsCheck};

use super::bursts::{self, BLOCK, Bursts};
use super::day;
use super::reference::{Allowance, Reference, counts_failures, excess_of_share};
use super::tally::{Periods, Tally};
use crate::compare::{failure_rate, sign};
use crate::exact;
use crate::measure::quantile_of;
use crate::periods::{BLIP_PERIODS, HORIZON};
use crate::traffic::share_beyond;

/// The periods of a baseline, and of the longest span that is tested.
pub const HOUR: i64 = 60;
/// The spans of last periods that are tested.
const SPANS: [i64; 8] = [3, 5, 8, 12, 20, 30, 45, HOUR];
/// Standard errors for a doubt, and for a breach. A breach must also hold without its three worst periods.
const Z: (f64, f64) = (2.0, 4.0);
/// A baseline grows after the start until it has this many periods and events, or this many for a rate or a quantile.
const FULL: (u32, f64, f64) = (10, 500.0, 2_000.0);
/// A rate is as precise as its failures are many, so a route's baseline also grows until it has this many, or this many events.
const FULL_ROUTE: (f64, f64) = (30.0, 20_000.0);
/// The preceding hour needs this many periods with events.
const MIN_PAST_PERIODS: u32 = 5;
const USUAL: Allowance = Allowance { factors: (1.0, 1.0), slack: 0.0 };
const PRECEDING_HOUR: Allowance = Allowance { factors: (1.0, 1.5), slack: 0.0 };
/// Against the baseline: without earlier days, and with those of a related series.
const GROSS: [Allowance; 2] =
    [Allowance { factors: (2.0, 2.3), slack: 0.0 }, Allowance { factors: (1.4, 1.8), slack: 0.0 }];
/// A series is silent if it lacks this many more periods than its traffic explains, and this many standard errors.
const SILENCE: (f64, f64) = (6.0, 3.5);
/// The worst quarter of an hour's blocks must stand out by these standard errors. Earlier bursts count if it has these events.
const BURSTS: (f64, f64) = (3.2, 20.0);
/// A tail has grown if this part of it lies beyond this multiple of its usual place, by these standard errors.
const GROWN_TAIL: (f64, f64, f64) = (0.3, 2.0, 2.0);
/// A route without a baseline is harmed from this many points above the usual failure rate, with this many failures.
const NEW_ROUTE: (f64, f64) = (0.05, 3.5);
const BETWEEN_BURSTS: Allowance = Allowance { factors: (1.0, 1.5), slack: 0.0 };

pub struct Series {
    pub rule: GuardRule,
    pub of_audience: bool,
    pub periods: Periods,
    /// What the baseline may be made of.
    pub unharmed: Periods,
    /// The variant's own events, if `periods` has those of control too.
    pub exposed: Option<Periods>,
}

/// Which periods a check reads.
#[derive(Debug, Clone, Copy)]
pub struct Frame {
    pub period_ms: i64,
    /// The baseline is from before this period.
    pub start: i64,
    /// Periods before the first are neither tested, nor a past to compare with unless they precede the start.
    pub first: i64,
    pub last: i64,
    /// The period in which the stage began, and the last one in the stored sums.
    pub stage: i64,
    pub settled: i64,
    pub longest: i64,
    /// The watch has lasted long enough to end.
    pub is_due: bool,
    /// The rollout is stepped back, because all traffic is worse.
    pub may_be_outage: bool,
}

/// Some last periods that are worse than a reference.
struct Finding {
    from: i64,
    now: Tally,
    reference: Reference,
    outcome: Outcome,
    clarity: f64,
}

impl Series {
    pub fn key(&self) -> String {
        let GuardRule { service, source, .. } = &self.rule;
        format!("{} {source} {service} {}", u8::from(self.of_audience), crate::names::rule(&self.rule))
    }

    fn pooled(&self, periods: RangeInclusive<i64>) -> Tally {
        Tally::pooled(
            self.periods
                .range(periods.start()..)
                .take_while(|(period, _)| *period <= periods.end())
                .map(|(_, own)| own),
        )
    }

    /// Adds the periods after `until` to the stored sums. An outage just before the start is left out of the baseline.
    pub fn settle(&self, stored: &mut Stored, frame: &Frame, until: i64) {
        let (mut usual, mut stage) = (Tally::load(stored.usual.as_ref()), Tally::load(stored.stage.as_ref()));
        let first = if usual.events > 0.0 { stored.last + 1 } else { frame.start - HOUR };
        let last = frame.settled.max(frame.last.min(frame.start - 1));
        let new = || self.unharmed.range(first..).take_while(|(period, _)| **period <= last);
        let needed =
            if quantile_of(&self.rule).is_some() || !super::is_mean(&self.rule) { FULL.2 } else { FULL.1 };
        let is_route_rate = !self.rule.route.is_empty() && !super::is_mean(&self.rule);
        let lacks_failures = |usual: &Tally| {
            usual.events * failure_rate(&self.rule, usual.mean()) < FULL_ROUTE.0
                && usual.events < FULL_ROUTE.1
        };
        let is_full = |usual: &Tally| {
            usual.periods >= FULL.0 && usual.events >= needed && !(is_route_rate && lacks_failures(usual))
        };
        let all = (!is_full(&usual)).then(|| Tally::pooled(new().map(|(_, own)| own).chain([&usual])));
        let all = all.and_then(|all| Reference::new(&self.rule, all, 1.0, PRECEDING_HOUR));
        for (&period, own) in new() {
            if period >= frame.start && is_full(&usual) {
                break;
            }
            if usual.events <= 0.0 {
                stored.first = period;
            }
            if all.as_ref().is_none_or(|all| all.clarity(&self.rule, own, Z.1, 1.0) <= 1.0) {
                usual.add(own);
            }
            stored.last = period;
        }
        stage.add(&self.pooled(until.max(frame.stage) + 1..=frame.settled));
        (stored.usual, stored.stage) = (Some(usual.stored()), Some(stage.stored()));
        // A rare route would need hours to outweigh an outage that hit all routes.
        stored.bursts = match frame.may_be_outage && !self.rule.route.is_empty() {
            true => 0.0,
            false => self.burst_evidence(stored.bursts, &usual, until.max(frame.start) + 1..=frame.settled),
        };
    }

    fn burst_evidence(&self, sum: f64, usual: &Tally, periods: RangeInclusive<i64>) -> f64 {
        let (rule, is_rate) = (&self.rule, counts_failures(&self.rule, usual));
        let bursts = Bursts { rule, periods: self.exposed.as_ref().unwrap_or(&self.periods), usual, is_rate };
        if usual.events < BURSTS.1 || (!is_rate && !super::is_mean(rule)) {
            sum
        } else {
            bursts.add(sum, periods)
        }
    }

    /// All events since the stage began.
    pub fn of_stage(&self, stored: &Stored, frame: &Frame) -> Tally {
        let mut all = Tally::load(stored.stage.as_ref());
        all.add(&self.pooled(frame.settled.max(frame.stage) + 1..=frame.last));
        all
    }

    /// Whether the series has the usual course of its own day, and not only that of a related one.
    fn owns_day(&self) -> bool {
        !self.of_audience && quantile_of(&self.rule).is_none()
    }

    /// The baseline for the periods from one on, and the preceding hour if that is needed.
    fn references(
        &self,
        stored: &Stored,
        day: Option<&Day>,
        frame: &Frame,
        from: i64,
    ) -> [Option<Reference>; 2] {
        let (rule, usual) = (&self.rule, Tally::load(stored.usual.as_ref()));
        let level = |periods: RangeInclusive<i64>| day::during(day?, &periods, frame.period_ms);
        let now = level(from..=frame.last);
        let season = |periods: RangeInclusive<i64>| Some(now? / level(periods)?);
        let frozen = match (season(stored.first..=stored.last), now.zip(day)) {
            (Some(scale), Some((now, day))) if self.owns_day() => {
                // Today may have been better or worse than the earlier days from the start. The worse of the two counts.
                let earlier = now / usual.mean();
                let scale =
                    if sign(rule) * (earlier - scale) > 0.0 && earlier.is_finite() { earlier } else { scale };
                return [
                    Reference::new(rule, usual, scale, Allowance { slack: 2.0 * day.error, ..USUAL }),
                    None,
                ];
            }
            (Some(scale), _) => Reference::new(rule, usual, scale, GROSS[1]),
            (None, _) => Reference::new(rule, usual, 1.0, GROSS[0]),
        };
        if frozen.as_ref().is_some_and(Reference::is_rate) {
            return [frozen, None];
        }
        let first = (from - HOUR).max(if frame.first > frame.start + 1 { frame.first } else { i64::MIN });
        let past = Some(self.pooled(first..=from - 1)).filter(|past| past.periods >= MIN_PAST_PERIODS);
        let scale = season(first..=from - 1).unwrap_or(1.0);
        [frozen, past.and_then(|past| Reference::new(rule, past, scale, PRECEDING_HOUR))]
    }

    /// Whether the periods from one on are worse beyond doubt, also without the worst of them.
    fn is_breach(&self, reference: &Reference, from: i64, last: i64) -> bool {
        let rule = &self.rule;
        let harm = |own: &Tally| own.events * sign(rule) * (own.value(rule) - reference.expected);
        let mut all: Vec<(f64, &Tally)> =
            self.periods.range(from..=last).map(|(_, own)| (harm(own), own)).collect();
        all.sort_by(|a, b| b.0.total_cmp(&a.0));
        let rest = Tally::pooled(all.into_iter().skip(BLIP_PERIODS).map(|(_, own)| own));
        let failures = |own: &Tally| [own.events, own.events * failure_rate(rule, own.mean())];
        let by_period: Vec<[f64; 2]> = self.periods.range(..from).map(|(_, own)| failures(own)).collect();
        let dispersion = if reference.is_rate() { exact::dispersion([by_period.as_slice()]) } else { 1.0 };
        rest.periods >= 2 && reference.clarity(rule, &rest, Z.1, dispersion) > 1.0
    }

    fn finding(&self, from: i64, now: &Tally, reference: Reference, frame: &Frame) -> Finding {
        let clarity = reference.clarity(&self.rule, now, Z.0, 1.0);
        let outcome = match () {
            () if clarity <= 1.0 => Outcome::Normal,
            () if from > frame.last - HOUR && self.is_breach(&reference, from, frame.last) => {
                Outcome::Breached
            }
            () => Outcome::Doubtful,
        };
        // A breach begins with its first period beyond the limit, so that it is not put down to an earlier stage.
        let is_beyond = |(_, own): &(&i64, &Tally)| reference.is_exceeded(&self.rule, own.value(&self.rule));
        let onset =
            (outcome == Outcome::Breached).then(|| self.periods.range(from..).find(is_beyond)).flatten();
        let (from, now) = match onset {
            Some((&onset, _)) => (onset, self.pooled(onset..=frame.last)),
            None => (from, now.clone()),
        };
        Finding { from, now, reference, outcome, clarity }
    }

    fn report(&self, found: Option<Finding>, frame: &Frame) -> TotalsCheck {
        let mut check = TotalsCheck { of_audience: self.of_audience, ..TotalsCheck::default() };
        let reading = check.reading.insert(GuardReading {
            rule: Some(self.rule.clone()),
            evidence: GuardEvidence::Totals.into(),
            reference: if self.of_audience { "the rollout's users" } else { "" }.to_owned(),
            ..GuardReading::default()
        });
        if let Some(Finding { from, now, reference, outcome, .. }) = found {
            (reading.value, reading.expected, reading.events) =
                (now.value(&self.rule), reference.expected, now.events);
            reading.onset_time =
                (outcome != Outcome::Normal).then(|| timestamp(from.saturating_mul(frame.period_ms)));
            (check.outcome, check.limit) = (outcome.into(), reference.limit);
        }
        check
    }

    /// The clearest finding over the last periods and the whole stage. Without any, the longest span's reading.
    pub fn check(&self, stored: &Stored, day: Option<&Day>, frame: &Frame) -> TotalsCheck {
        let (mut now, mut end, mut spans) = (Tally::default(), frame.last, Vec::new());
        for from in SPANS
            .iter()
            .filter(|span| **span <= frame.longest)
            .map(|span| frame.first.max(frame.last - span + 1))
        {
            if from <= end {
                self.periods.range(from..=end).for_each(|(_, own)| now.add(own));
                spans.push((from, now.clone()));
                end = from - 1;
            }
        }
        if frame.longest >= HOUR && frame.stage < frame.last - HOUR {
            spans.push((frame.stage + 1, self.of_stage(stored, frame)));
        }
        let findings = spans.iter().filter(|(_, now)| now.events > 0.0).flat_map(|(from, now)| {
            let references = self.references(stored, day, frame, *from).into_iter().rev().flatten();
            references.map(|reference| self.finding(*from, now, reference, frame))
        });
        let findings = findings.chain(frame.is_due.then(|| self.bursts(stored, frame)).flatten());
        let rank = |own: &Finding| if own.outcome == Outcome::Normal { 0.0 } else { own.clarity };
        self.report(
            findings.max_by(|a, b| a.outcome.cmp(&b.outcome).then(rank(a).total_cmp(&rank(b)))),
            frame,
        )
    }

    /// A route or a job without a baseline, as one that first runs during the watch. It may fail as often as `usual`, and
    /// only gross harm counts. `None` without that.
    pub fn check_new(&self, stored: &Stored, usual: f64, frame: &Frame) -> Option<TotalsCheck> {
        let (from, limit) = (frame.first.max(frame.stage + 1), usual + NEW_ROUTE.0);
        let now = if from > frame.stage + 1 {
            self.pooled(from..=frame.last)
        } else {
            self.of_stage(stored, frame)
        };
        let found = self.finding(from, &now, Reference::fixed(&self.rule, usual, limit), frame);
        (found.outcome > Outcome::Normal && now.events * now.mean() >= NEW_ROUTE.1)
            .then(|| self.report(Some(found), frame))
    }

    /// The series that caused a step back, against the limit of that time. It is normal only if it is seen to be.
    pub fn recheck(&self, breach: &TotalsCheck, frame: &Frame) -> TotalsCheck {
        let expected = breach.reading.as_ref().map_or(0.0, |own| own.expected);
        let from = frame.first.max(frame.last - HORIZON + 1);
        let (now, reference) =
            (self.pooled(from..=frame.last), Reference::fixed(&self.rule, expected, breach.limit));
        let is_beyond = reference.is_exceeded(&self.rule, now.value(&self.rule));
        let mut found = self.finding(from, &now, reference, frame);
        if is_beyond {
            found.outcome = found.outcome.max(Outcome::Doubtful);
        }
        self.report((now.events > 0.0).then_some(found), frame)
    }

    /// Whether its events were missing in many of the periods from `first` on.
    pub fn is_silent(&self, stored: &Stored, first: i64, last: i64) -> bool {
        let first = first.max(last - HOUR + 1);
        let (present, events) = self
            .periods
            .range(first..)
            .fold((0.0, 0.0), |(periods, events), (_, own)| (periods + 1.0, events + own.events));
        let usual = stored.usual.as_ref().map_or(0.0, |own| f64::from(own.periods))
            / (stored.last - stored.first + 1) as f64;
        // Thin traffic leaves periods empty by itself. Those with events tell its rate, of which one event is given.
        let rate = (0..8).fold(events / present, |rate: f64, _| events / present * -libm::expm1(-rate));
        let (presence, span) =
            (if present > 0.0 { usual.min(-libm::expm1(-rate)) } else { usual }, (last - first + 1) as f64);
        presence * span - present >= SILENCE.0.max(SILENCE.1 * (span * presence * (1.0 - presence)).sqrt())
    }

    /// How clearly the stage has more very slow events than the baseline, though too few to move its quantile. They are
    /// measured against the median, which a daily peak moves as much as the tail.
    fn tail_growth(&self, stored: &Stored, frame: &Frame) -> Option<f64> {
        let q = quantile_of(&self.rule).filter(|q| *q > 0.5 && !self.rule.higher_is_better())?;
        let usual = Tally::load(stored.usual.as_ref());
        let far = Reference::new(
            &self.rule,
            usual.clone(),
            1.0,
            Allowance { factors: (1.0, GROWN_TAIL.1), slack: 0.0 },
        )?
        .limit;
        let now = self.of_stage(stored, frame);
        let scale = (now.histogram.quantile(0.5) / usual.histogram.quantile(0.5)).max(1.0);
        let [share, before] = [(&now, scale), (&usual, 1.0)]
            .map(|(own, scale)| share_beyond(own.histogram.bins(), far * scale, false));
        (share >= (GROWN_TAIL.0 * (1.0 - q)).max(2.0 * before))
            .then(|| excess_of_share((now.events, share), (usual.events, before)) / GROWN_TAIL.2)
    }

    /// Harm that comes and goes during a watch. It is diluted in long spans, and may be absent from the short ones.
    fn bursts(&self, stored: &Stored, frame: &Frame) -> Option<Finding> {
        let (rule, first) = (&self.rule, frame.first.max(frame.stage + 1).max(frame.last - HOUR + 1));
        let block = |start: i64| self.pooled(start..=(start + BLOCK - 1).min(frame.last));
        let mut blocks: Vec<Tally> = (first..=frame.last).step_by(BLOCK as usize).map(block).collect();
        let all = Tally::pooled(&blocks).value(rule);
        blocks.sort_by_cached_key(|own| {
            (-1e6 * own.events * sign(rule) * (own.value(rule) - all) / all.abs().max(1e-9)) as i64
        });
        let (worst, rest) = blocks.split_at(blocks.len() / 4);
        let usual = Tally::load(stored.usual.as_ref());
        let evidence = self.burst_evidence(stored.bursts, &usual, frame.settled + 1..=frame.last);
        let doubt = if rule.route.is_empty() { bursts::DOUBT.0 } else { bursts::DOUBT.1 };
        let has_events = blocks.iter().map(|own| own.events).sum::<f64>() >= BURSTS.1;
        let usual = Reference::new(rule, usual, 1.0, USUAL).filter(Reference::is_rate);
        let (now, reference) = (
            Tally::pooled(worst),
            usual.or_else(|| Reference::new(rule, Tally::pooled(rest), 1.0, BETWEEN_BURSTS))?,
        );
        let clarity = reference
            .clarity(rule, &now, BURSTS.0, 1.0)
            .max(self.tail_growth(stored, frame).unwrap_or(0.0))
            .max(if has_events { evidence / doubt } else { 0.0 });
        (worst.len() > 1 && clarity > 1.0).then_some(Finding {
            from: first,
            now,
            reference,
            outcome: Outcome::Doubtful,
            clarity,
        })
    }
}
