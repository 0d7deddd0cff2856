//! One series of totals: its baseline, and its check against that.
//!
//! A failure rate is compared with the baseline. Other values may follow a daily peak, so they are compared with the
//! preceding hour, and with the baseline only as far as earlier days show the peak. Nothing within the usual bursts counts.

use std::ops::RangeInclusive;

use featureops_proto::v1::rollout_baseline::Series as Stored;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{GuardEvidence, GuardReading, GuardRule, TotalsCheck};
use featureops_proto::{timestamp, unix_ms};

use super::bursts::{self, BLOCK, Bursts};
use super::reference::{Allowance, MIN_REFERENCE_EVENTS, Reference, counts_failures};
use super::tally::{self, Periods, Tally};
use super::usual::Usual;
use super::{HOUR, is_mean};
use crate::checks::exact;
use crate::data::compare::{failure_rate, sign};
use crate::data::measure::quantile_of;
use crate::data::periods::{BLIP_PERIODS, GRACE_PERIODS, HORIZON};

/// The spans of last periods that are tested. Quantiles are noisy in short ones.
const SPANS: &[i64] = &[3, 5, 8, HORIZON, 30, HOUR];
const QUANTILE_SPANS: &[i64] = &[HORIZON, HOUR];
/// Standard errors for a doubt, and for a breach. A breach must also hold without its three worst periods.
const DOUBT_Z: f64 = 2.0;
pub const BREACH_Z: f64 = 4.0;
/// A baseline grows after the start until it has enough periods and events.
const FULL_BASELINE_PERIODS: u32 = 10;
const FULL_BASELINE_EVENTS_FOR_MEAN: f64 = 500.0;
const FULL_BASELINE_EVENTS: f64 = 2_000.0;
/// A rate is as precise as its failures are many, so a route's baseline also grows until it reaches one of these.
const FULL_ROUTE_FAILURES: f64 = 30.0;
const FULL_ROUTE_EVENTS: f64 = 20_000.0;
pub const HALF_AS_MUCH_AGAIN: Allowance = Allowance {
    excluded_factor: 1.0,
    exceeded_factor: 1.5,
};
/// Against the baseline, without earlier days. A daily peak may double a latency.
pub const GROSS: Allowance = Allowance {
    excluded_factor: 2.0,
    exceeded_factor: 2.3,
};
/// A series is silent if it lacks this many more periods than its traffic explains.
const MIN_SILENT_PERIODS: f64 = 6.0;
const SILENCE_Z: f64 = 3.5;
/// The worst quarter of an hour's blocks must stand out by these standard errors.
const WORST_QUARTER_Z: f64 = 3.2;
/// A route without a baseline is harmed from this far above the usual failure rate.
pub const GROSS_RATE_INCREASE: f64 = 0.05;
/// A route's failures count from this many, apart from retries.
const MIN_ROUTE_FAILURES: f64 = 3.0;
/// A single failure does not show that an outage goes on.
const MIN_RECENT_FAILURES: f64 = 1.5;

/// How the key of a service's route begins.
const SERVICE_ROUTE: &str = "route";

pub fn is_key_of_service_route(key: &str) -> bool {
    key.starts_with(SERVICE_ROUTE)
}

/// A series' key in the record.
pub fn key(rule: &GuardRule, of_audience: bool) -> String {
    let kind = match of_audience {
        true => "1",
        false if rule.route.is_empty() => "0",
        false => SERVICE_ROUTE,
    };
    format!(
        "{kind} {} {} {}",
        rule.source,
        rule.service,
        crate::report::names::rule(rule)
    )
}

/// Whether some periods are worse beyond doubt, also without the worst of them. A mean must be worse in most of them,
/// because a few very slow requests can move it.
pub fn is_breach(
    rule: &GuardRule,
    periods: &Periods,
    reference: &Reference,
    span: RangeInclusive<i64>,
) -> bool {
    let harm = |tally: &Tally| tally.events * sign(rule) * (tally.value(rule) - reference.expected);
    let mut all: Vec<(f64, &Tally)> = periods
        .range(span.clone())
        .map(|(_, tally)| (harm(tally), tally))
        .collect();

    all.sort_by(|(a, _), (b, _)| b.total_cmp(a));
    let rest = Tally::pooled(all.iter().skip(BLIP_PERIODS).map(|(_, tally)| *tally));
    if !reference.is_rate() {
        let beyond = all
            .iter()
            .filter(|(_, tally)| reference.is_exceeded(rule, tally.value(rule)))
            .count();

        return 2 * beyond > all.len().max(HORIZON as usize)
            && reference.clarity(rule, &rest, BREACH_Z, 1.0) > 1.0;
    }

    rest.periods >= 2
        && reference.clarity(
            rule,
            &rest,
            BREACH_Z,
            dispersion_before(rule, periods, *span.start()),
        ) > 1.0
}

/// How many failures came together before a period, as with retries.
fn dispersion_before(rule: &GuardRule, periods: &Periods, end: i64) -> f64 {
    let failures = |tally: &Tally| {
        [
            tally.events,
            tally.events * failure_rate(rule, tally.mean()),
        ]
    };
    let earlier: Vec<[f64; 2]> = periods
        .range(..end)
        .map(|(_, tally)| failures(tally))
        .collect();
    exact::dispersion([earlier.as_slice()])
}

pub fn failures_together(rule: &GuardRule, periods: &Periods) -> f64 {
    let failures = |tally: &Tally| {
        [
            tally.events,
            tally.events * failure_rate(rule, tally.mean()),
        ]
    };
    if is_mean(rule) {
        1.0
    } else {
        exact::failures_together(periods.values().map(failures))
    }
}

/// Whether a route's failures may be those of one or two requests and their retries.
pub fn may_be_retries(reading: &GuardReading, all_routes: &Periods, period_ms: i64) -> bool {
    let (Some(rule), Some(onset)) = (&reading.rule, &reading.onset_time) else {
        return false;
    };
    crate::actions::course::reads_route_errors(rule)
        && reading.value * reading.events
            < MIN_ROUTE_FAILURES * dispersion_before(rule, all_routes, unix_ms(onset) / period_ms)
}

pub struct Series {
    pub key: String,
    pub rule: GuardRule,
    pub of_audience: bool,
    pub periods: Periods,
    /// What the baseline may be made of.
    pub unharmed: Periods,
    /// The variant's own events, if `periods` has those of control too.
    pub exposed: Option<Periods>,
    /// More than 1 if failed requests are retried. A route takes that of all routes.
    pub failures_together: f64,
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
    /// The last period of the stage's planned time.
    pub due: i64,
    /// The rollout is stepped back, because all traffic is worse.
    pub may_be_outage: bool,
    /// The series share one allowance of false alarms with this many, including themselves.
    pub routes: usize,
}

impl Frame {
    /// The standard errors that chance reaches in some route about as often as it reaches `z` in a single one.
    fn among_routes(&self, z: f64) -> f64 {
        (z * z + 2.0 * libm::log(self.routes.max(1) as f64)).sqrt()
    }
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
    /// Whether it covers all requests of a service, or all traffic.
    pub fn is_service_wide(&self) -> bool {
        !self.of_audience && self.rule.route.is_empty()
    }

    /// Whether it covers all requests of one route, also those that read no flag.
    pub fn is_service_route(&self) -> bool {
        !self.of_audience && !self.rule.route.is_empty()
    }

    fn pooled(&self, periods: RangeInclusive<i64>) -> Tally {
        tally::during(&self.periods, periods)
    }

    pub fn events_since(&self, period: i64) -> f64 {
        self.periods
            .range(period..)
            .map(|(_, tally)| tally.events)
            .sum()
    }

    /// Adds the periods after `until` to the stored sums. An outage just before the start is left out of the baseline.
    pub fn settle(&self, stored: &mut Stored, frame: &Frame, until: i64) {
        let mut usual = Tally::load(stored.usual.as_ref());
        let mut stage = Tally::load(stored.stage.as_ref());
        let first = if usual.events > 0.0 {
            stored.last + 1
        } else {
            frame.start - HOUR
        };

        let last = frame.settled.max(frame.last.min(frame.start - 1));
        let new = || {
            self.unharmed
                .range(first..)
                .take_while(|(period, _)| **period <= last)
        };

        let needed = if quantile_of(&self.rule).is_some() || !is_mean(&self.rule) {
            FULL_BASELINE_EVENTS
        } else {
            FULL_BASELINE_EVENTS_FOR_MEAN
        };

        let is_route_rate = !self.rule.route.is_empty() && !is_mean(&self.rule);
        let lacks_failures = |usual: &Tally| {
            usual.events * failure_rate(&self.rule, usual.mean()) < FULL_ROUTE_FAILURES
                && usual.events < FULL_ROUTE_EVENTS
        };

        let is_full = |usual: &Tally| {
            usual.periods >= FULL_BASELINE_PERIODS
                && usual.events >= needed
                && !(is_route_rate && lacks_failures(usual))
        };

        let all = (!is_full(&usual))
            .then(|| Tally::pooled(new().map(|(_, tally)| tally).chain([&usual])));
        let all = all.and_then(|all| Reference::new(&self.rule, all, HALF_AS_MUCH_AGAIN));
        for (&period, tally) in new() {
            if period >= frame.start && is_full(&usual) {
                break;
            }
            if usual.events <= 0.0 {
                stored.first = period;
            }
            if all.as_ref().is_none_or(|all| {
                all.clarity(&self.rule, tally, BREACH_Z, self.failures_together) <= 1.0
            }) {
                usual.add(tally);
            }

            stored.last = period;
        }

        stage.add(&self.pooled(until.max(frame.stage) + 1..=frame.settled));
        stored.usual = Some(usual.stored());
        stored.stage = Some(stage.stored());

        // A rare route would need hours to outweigh an outage that hit all routes.
        stored.bursts = match frame.may_be_outage && !self.rule.route.is_empty() {
            true => 0.0,
            false => self.burst_evidence(
                stored.bursts,
                &usual,
                until.max(frame.start) + 1..=frame.settled,
            ),
        };
    }

    fn burst_evidence(&self, sum: f64, usual: &Tally, periods: RangeInclusive<i64>) -> f64 {
        let rule = &self.rule;
        let is_rate = counts_failures(&self.rule, usual);
        let bursts = Bursts {
            rule,
            periods: self.exposed.as_ref().unwrap_or(&self.periods),
            usual,
            is_rate,
            failures_together: self.failures_together,
        };
        if usual.events < MIN_REFERENCE_EVENTS || (!is_rate && !is_mean(rule)) {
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

    /// The preceding hour if that is needed, and the baseline, for the periods from one on.
    fn references(
        &self,
        stored: &Stored,
        usual: Option<Usual>,
        frame: &Frame,
        from: i64,
    ) -> [Option<Reference>; 2] {
        let rule = &self.rule;
        let allowance = if usual.is_some() {
            HALF_AS_MUCH_AGAIN
        } else {
            GROSS
        };

        let frozen = Reference::new(rule, Tally::load(stored.usual.as_ref()), allowance)
            .map(|frozen| frozen.tolerating(rule, usual.map(|usual| usual.level)));
        if frozen.as_ref().is_some_and(Reference::is_rate) {
            return [None, frozen];
        }
        let first = (from - HOUR).max(if frame.first > frame.start + 1 {
            frame.first
        } else {
            i64::MIN
        });

        let past = Some(self.pooled(first..=from - 1))
            .filter(|past| i64::from(past.periods) >= GRACE_PERIODS);
        [
            past.and_then(|past| self.recent_reference(past, usual)),
            frozen,
        ]
    }

    /// A reference of nearby periods, from which the series may make its usual jumps.
    fn recent_reference(&self, nearby: Tally, usual: Option<Usual>) -> Option<Reference> {
        let reference = Reference::new(&self.rule, nearby, HALF_AS_MUCH_AGAIN)?;
        let tolerated = usual.map(|usual| {
            if reference.is_rate() {
                usual.level
            } else {
                usual.jump * reference.expected
            }
        });
        Some(reference.tolerating(&self.rule, tolerated))
    }

    fn finding(&self, from: i64, now: &Tally, reference: Reference, frame: &Frame) -> Finding {
        let doubt_z = frame.among_routes(DOUBT_Z);
        let clarity = reference.clarity(&self.rule, now, doubt_z, self.failures_together);
        let outcome = match () {
            () if clarity <= 1.0 => Outcome::Normal,
            () if from > frame.last - HOUR
                && clarity > frame.among_routes(BREACH_Z) / doubt_z
                && is_breach(&self.rule, &self.periods, &reference, from..=frame.last) =>
            {
                Outcome::Breached
            }
            () => Outcome::Doubtful,
        };

        // A breach begins with its first period beyond the limit, so that it is not put down to an earlier stage.
        let is_beyond = |(_, tally): &(&i64, &Tally)| {
            reference.is_exceeded(&self.rule, tally.value(&self.rule))
        };
        let onset = (outcome == Outcome::Breached)
            .then(|| self.periods.range(from..).find(is_beyond))
            .flatten();
        let (from, now) = match onset {
            Some((&onset, _)) => (onset, self.pooled(onset..=frame.last)),
            None => (from, now.clone()),
        };

        Finding {
            from,
            now,
            reference,
            outcome,
            clarity,
        }
    }

    fn report(&self, found: Option<Finding>, frame: &Frame) -> TotalsCheck {
        let mut check = TotalsCheck {
            of_audience: self.of_audience,
            ..TotalsCheck::default()
        };

        let reading = check.reading.insert(GuardReading {
            rule: Some(self.rule.clone()),
            evidence: GuardEvidence::Totals.into(),
            reference: if self.of_audience {
                "the rollout's users"
            } else {
                ""
            }
            .to_owned(),
            ..GuardReading::default()
        });

        if let Some(Finding {
            from,
            now,
            reference,
            outcome,
            ..
        }) = found
        {
            reading.value = now.value(&self.rule);
            reading.expected = reference.expected;
            reading.events = now.events;
            reading.onset_time = (outcome != Outcome::Normal)
                .then(|| timestamp(from.saturating_mul(frame.period_ms)));
            check.outcome = outcome.into();
            check.limit = reference.limit;
        }

        check
    }

    /// The clearest finding over the last periods and the whole stage. Without any, the longest span's reading.
    pub fn check(&self, stored: &Stored, usual: Option<Usual>, frame: &Frame) -> TotalsCheck {
        let mut now = Tally::default();
        let mut end = frame.last;
        let mut spans = Vec::new();
        for from in if quantile_of(&self.rule).is_some() {
            QUANTILE_SPANS
        } else {
            SPANS
        }
        .iter()
        .filter(|span| **span <= frame.longest)
        .map(|span| frame.first.max(frame.last - span + 1))
        {
            if from <= end {
                self.periods
                    .range(from..=end)
                    .for_each(|(_, tally)| now.add(tally));
                spans.push((from, now.clone()));
                end = from - 1;
            }
        }

        // One burst would stay in the whole stage of a latency for many hours.
        if !is_mean(&self.rule) && frame.longest >= HOUR && frame.stage < frame.last - HOUR {
            spans.push((frame.stage + 1, self.of_stage(stored, frame)));
        }
        let findings = spans
            .iter()
            .filter(|(_, now)| now.events > 0.0)
            .flat_map(|(from, now)| {
                let references = self
                    .references(stored, usual, frame, *from)
                    .into_iter()
                    .flatten();

                references.map(|reference| self.finding(*from, now, reference, frame))
            });

        let findings = findings.chain(
            frame
                .is_due
                .then(|| self.bursts(stored, usual, frame))
                .flatten(),
        );

        let rank = |finding: &Finding| {
            if finding.outcome == Outcome::Normal {
                0.0
            } else {
                finding.clarity
            }
        };

        self.report(
            findings.max_by(|a, b| a.outcome.cmp(&b.outcome).then(rank(a).total_cmp(&rank(b)))),
            frame,
        )
    }

    /// The doubt that delayed the watch in its last 15 periods. Harm near the limit would otherwise complete in its first good minute.
    pub fn recent_doubt(
        &self,
        stored: &Stored,
        usual: Option<Usual>,
        frame: &Frame,
    ) -> Option<TotalsCheck> {
        if !frame.is_due {
            return None;
        }

        let earlier = frame.due.max(frame.settled)..frame.last;
        let mut check = earlier
            .filter(|last| (last - frame.due) % BLIP_PERIODS as i64 == 0)
            .map(|last| self.check(stored, usual, &Frame { last, ..*frame }))
            .rfind(|check| check.outcome() > Outcome::Normal)?;
        check.set_outcome(Outcome::Doubtful);
        Some(check)
    }

    /// A route or a job without a baseline, as one that first runs during the watch. It may fail as often as `usual`, and
    /// only gross harm counts. `None` without that.
    pub fn check_new(&self, stored: &Stored, usual: f64, frame: &Frame) -> Option<TotalsCheck> {
        // Control's requests enter the baseline only once they have settled.
        let usual = usual.max(Tally::pooled(self.unharmed.values()).mean());
        let from = frame.first.max(frame.stage + 1);
        let limit = usual + GROSS_RATE_INCREASE;
        let now = if from > frame.stage + 1 {
            self.pooled(from..=frame.last)
        } else {
            self.of_stage(stored, frame)
        };
        let found = self.finding(
            from,
            &now,
            Reference::fixed(&self.rule, usual, limit),
            frame,
        );
        (found.outcome > Outcome::Normal).then(|| self.report(Some(found), frame))
    }

    /// The series that caused a step back, against the limit of that time. It is normal only if it is seen to be.
    pub fn recheck(&self, breach: &TotalsCheck, frame: &Frame) -> TotalsCheck {
        let expected = breach
            .reading
            .as_ref()
            .map_or(0.0, |reading| reading.expected);
        let from = frame.first.max(frame.last - HORIZON + 1);
        let now = self.pooled(from..=frame.last);
        let reference = Reference::fixed(&self.rule, expected, breach.limit);
        let is_beyond = reference.is_exceeded(&self.rule, now.value(&self.rule));
        let mut found = self.finding(from, &now, reference, frame);
        if is_beyond {
            found.outcome = found.outcome.max(Outcome::Doubtful);
        }
        self.report((now.events > 0.0).then_some(found), frame)
    }

    /// Whether the last three periods are back within a limit.
    pub fn has_recovered(&self, limit: f64, last: i64) -> bool {
        let recent = self.pooled(last - BLIP_PERIODS as i64 + 1..=last);
        recent.events >= MIN_REFERENCE_EVENTS
            && sign(&self.rule) * (recent.value(&self.rule) - limit) <= 0.0
    }

    /// Whether the last periods still have half of a rise. After an outage, chance alone often takes them beyond the limit.
    pub fn is_still_raised(&self, check: &TotalsCheck, last: i64) -> bool {
        let rule = &self.rule;
        let mut recent = self.pooled(last - BLIP_PERIODS as i64 + 1..=last);
        if recent.events < MIN_REFERENCE_EVENTS {
            recent = self.pooled(last - GRACE_PERIODS + 1..=last);
        }
        let has_events = if is_mean(rule) {
            recent.events > 0.0
        } else {
            recent.events * failure_rate(rule, recent.mean()) >= MIN_RECENT_FAILURES
        };

        has_events
            && check.reading.iter().all(|reading| {
                sign(rule) * (recent.value(rule) - reading.value.midpoint(reading.expected)) > 0.0
            })
    }

    /// Whether its events were missing in many of the periods from `first` on.
    pub fn is_silent(&self, stored: &Stored, first: i64, last: i64) -> bool {
        let first = first.max(last - HOUR + 1);
        let (present, events) = self
            .periods
            .range(first..)
            .fold((0.0, 0.0), |(periods, events), (_, tally)| {
                (periods + 1.0, events + tally.events)
            });

        let usual = stored
            .usual
            .as_ref()
            .map_or(0.0, |usual| f64::from(usual.periods))
            / (stored.last - stored.first + 1) as f64;

        // Thin traffic leaves periods empty by itself. Those with events tell its rate, of which one event is given.
        let rate = (0..8).fold(events / present, |rate: f64, _| {
            events / present * -libm::expm1(-rate)
        });
        let presence = if present > 0.0 {
            usual.min(-libm::expm1(-rate))
        } else {
            usual
        };

        let span = (last - first + 1) as f64;
        presence * span - present
            >= MIN_SILENT_PERIODS.max(SILENCE_Z * (span * presence * (1.0 - presence)).sqrt())
    }

    /// Harm that comes and goes during a watch. It is diluted in long spans, and may be absent from the short ones.
    fn bursts(&self, stored: &Stored, usual: Option<Usual>, frame: &Frame) -> Option<Finding> {
        let rule = &self.rule;
        let first = frame
            .first
            .max(frame.stage + BLIP_PERIODS as i64)
            .max(frame.last - HOUR + 1);

        let block = |start: i64| self.pooled(start..=(start + BLOCK - 1).min(frame.last));
        let mut blocks: Vec<Tally> = (first..=frame.last)
            .step_by(BLOCK as usize)
            .map(block)
            .collect();

        let hour = Tally::pooled(&blocks);
        let harm =
            |block: &Tally| block.events * sign(rule) * (block.value(rule) - hour.value(rule));
        blocks.sort_by(|a, b| harm(b).total_cmp(&harm(a)));
        let (worst, rest) = blocks.split_at(blocks.len() / 4);
        let baseline = Tally::load(stored.usual.as_ref());
        let reference = self
            .recent_reference(baseline.clone(), usual)
            .filter(Reference::is_rate);
        let reference = reference.or_else(|| self.recent_reference(Tally::pooled(rest), usual))?;
        let now = Tally::pooled(worst);

        // The sums would never let a service complete that has bursts every day.
        let has_usual_bursts = usual.is_some_and(|usual| match reference.is_rate() {
            true => sign(rule) * (usual.level - reference.expected) > GROSS_RATE_INCREASE / 2.0,
            false => usual.jump > HALF_AS_MUCH_AGAIN.exceeded_factor,
        });

        let has_sums = !has_usual_bursts && hour.events >= MIN_REFERENCE_EVENTS;
        let doubt = if rule.route.is_empty() {
            bursts::DOUBT_LOG_EVIDENCE
        } else {
            bursts::ROUTE_DOUBT_LOG_EVIDENCE
        };

        let tests = [
            Some(reference.clarity(rule, &now, WORST_QUARTER_Z, self.failures_together)),
            has_sums.then(|| {
                self.burst_evidence(stored.bursts, &baseline, frame.settled + 1..=frame.last)
                    / doubt
            }),
        ];

        let clarity = tests.into_iter().flatten().fold(0.0, f64::max);
        (worst.len() > 1 && clarity > 1.0).then_some(Finding {
            from: first,
            now,
            reference,
            outcome: Outcome::Doubtful,
            clarity,
        })
    }
}
