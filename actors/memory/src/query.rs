//! The one query over experiments and past results. It filters, counts and sorts before it cuts.

use std::collections::BTreeSet;

use featureops_proto::v1::experiment::State;
use featureops_proto::v1::experiment_filter::{Moment, Origin};
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::find_experiments_request::Order;
use featureops_proto::v1::metric_condition::Direction;
use featureops_proto::v1::{
    ExperimentFilter, ExperimentOutcome, FindExperimentsResponse, MemoryEffect, MemoryEntry,
    MetricCondition,
};
use prost_types::Timestamp;

use crate::entry;
use crate::outcome::{judgement, reading};
use crate::text::{spaced, stems};

/// A shorter word of a topic must occur whole, so that "ad" does not find "address".
const MIN_PREFIX_LETTERS: usize = 3;

/// An experiment that a query may select. The entry is borrowed, because most are never listed.
pub struct Candidate<'a> {
    pub entry: &'a MemoryEntry,
    pub outcome: ExperimentOutcome,
}

/// The experiments that met every other condition, but lack what one condition asks about.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Unjudged {
    pub date: u32,
    pub person: u32,
    pub shipping: u32,
    /// They ended too early for a verdict, or their data blocked one.
    pub ending: u32,
    pub verdict: u32,
}

/// All matches, in order.
pub struct Selected<'a> {
    pub matches: Vec<Candidate<'a>>,
    pub unjudged: Unjudged,
}

/// What the spellings of a metric's name have in common, such as "Bounce rate" and `bounce-rate`.
pub fn letters(name: &str) -> String {
    name.to_lowercase().replace([' ', '-', '_'], "")
}

/// Whether the name is the person's, or a part of it in whole words: "Dana" is `dana.lee@example.com`.
pub fn is_person(name: &str, person: &str) -> bool {
    name == person || spaced(person).contains(&spaced(name))
}

/// Whether the filter or the order reads results, which running experiments must first compute.
pub fn needs_results(filter: &ExperimentFilter, order: Order) -> bool {
    let has_direction = |condition: &MetricCondition| condition.direction != 0;

    filter.metrics.iter().any(has_direction)
        || !filter.outcomes.is_empty()
        || !filter.excluded_outcomes.is_empty()
        || filter.min_lift.or(filter.max_lift).is_some()
        || filter.ready_for_decision
        || filter.sample_ratio_mismatch
        || !filter.pattern.is_empty()
        || matches!(
            order,
            Order::Best | Order::Worst | Order::Largest | Order::MostUsers
        )
}

pub fn is_about(candidate: &Candidate, topic: &str) -> bool {
    if topic.trim().is_empty() {
        return true;
    }

    let primary = candidate.outcome.metrics.first();
    let text = spaced(&format!(
        "{} {}",
        entry::subject(candidate.entry),
        primary.map_or("", String::as_str)
    ));
    let known = std::cell::LazyCell::new(|| stems(&text));

    spaced(topic).split_whitespace().all(|word| {
        let is_prefix = word.len() >= MIN_PREFIX_LETTERS || topic.ends_with('*');
        let end = if is_prefix { "" } else { " " };

        text.contains(&format!(" {word}{end}"))
            || stems(word).iter().any(|stem| known.contains(stem))
    })
}

fn is_of(effect: &MemoryEffect, metric: &str) -> bool {
    match metric {
        "" => !effect.secondary,
        named => letters(&effect.metric) == letters(named),
    }
}

fn has_moved(effect: &MemoryEffect, direction: Direction) -> bool {
    let is_better = match reading(effect) {
        Reading::Better | Reading::Mixed => true,
        Reading::Worse => false,
        _ => return direction == Direction::Unspecified,
    };

    match direction {
        Direction::Improved => is_better,
        Direction::Worsened => !is_better,
        Direction::Raised => is_better != effect.lower_is_better,
        Direction::Lowered => is_better == effect.lower_is_better,
        Direction::Changed | Direction::Unspecified => true,
    }
}

/// The size of a result in its metric's good direction.
fn improvement(effect: &MemoryEffect) -> f64 {
    if effect.lower_is_better {
        -effect.lift
    } else {
        effect.lift
    }
}

fn is_in_bounds(effect: &MemoryEffect, filter: &ExperimentFilter) -> bool {
    let size = effect.lift.abs();
    filter.min_lift.is_none_or(|min| size >= min) && filter.max_lift.is_none_or(|max| size <= max)
}

fn seconds(time: Option<Timestamp>) -> Option<i64> {
    time.map(|time| time.seconds)
}

impl Candidate<'_> {
    pub fn is_imported(&self) -> bool {
        !self.entry.source.is_empty()
    }

    fn has_ended(&self) -> bool {
        self.outcome.state() == State::Stopped
    }

    fn has_started(&self) -> bool {
        self.is_imported() || self.outcome.start_time.is_some()
    }

    pub fn measures(&self, metric: &str) -> bool {
        let mut metrics = self.outcome.metrics.iter();
        metric.is_empty() || metrics.any(|known| letters(known) == letters(metric))
    }

    fn meets(&self, condition: &MetricCondition) -> bool {
        if condition.direction() == Direction::Unspecified {
            return self.measures(&condition.metric) != condition.negated;
        }

        let all = self.entry.effects.iter();
        let mut effects = all
            .filter(|effect| is_of(effect, &condition.metric))
            .peekable();

        effects.peek().is_some()
            && effects.any(|effect| has_moved(effect, condition.direction())) != condition.negated
    }

    /// Whether it would match "did not change signups" only because its result cannot tell yet, or cannot be trusted.
    fn lacks_verdict(&self, filter: &ExperimentFilter) -> bool {
        let is_open = |effect: &MemoryEffect| {
            let is_unsettled = |reading| matches!(reading, Reading::Early | Reading::Blocked);
            is_unsettled(reading(effect))
                || effect.variant_reading() == Reading::Blocked
                || (reading(effect) == Reading::Inconclusive
                    && !self.has_ended()
                    && filter.states.is_empty())
        };

        let conditions = filter.metrics.iter();
        conditions
            .filter(|condition| {
                condition.negated && condition.direction() != Direction::Unspecified
            })
            .any(|condition| {
                let mut effects = self.entry.effects.iter();
                effects.any(|effect| is_of(effect, &condition.metric) && is_open(effect))
            })
    }

    /// The variants' readings: on the metrics that the filter only names, or else overall.
    fn readings(&self, filter: &ExperimentFilter) -> Vec<Reading> {
        let named: Vec<&MetricCondition> = filter
            .metrics
            .iter()
            .filter(|condition| condition.direction == 0 && !condition.negated)
            .collect();

        let primary = self.outcome.metrics.first().map(|metric| letters(metric));
        let is_primary = |condition: &&MetricCondition| Some(letters(&condition.metric)) == primary;
        if named.iter().all(is_primary) {
            let variants = self.outcome.variants.iter();
            return variants.map(|variant| variant.reading()).collect();
        }

        let is_named = |effect: &&MemoryEffect| {
            let mut conditions = named.iter();
            conditions.any(|condition| is_of(effect, &condition.metric))
        };
        let effects = self.entry.effects.iter().filter(is_named);
        effects.map(judgement).collect()
    }

    pub fn has_outcome(&self, outcome: Reading, filter: &ExperimentFilter) -> bool {
        let readings = self.readings(filter);
        let is_unanimous = readings.iter().all(|reading| *reading == outcome);

        readings.contains(&outcome) && (outcome != Reading::Inconclusive || is_unanimous)
    }

    /// The results that the filter is about, within its bounds on the lift.
    fn effects(&self, filter: &ExperimentFilter) -> Vec<&MemoryEffect> {
        let mut wanted: Vec<&MetricCondition> = filter.metrics.iter().collect();
        wanted.sort_by_key(|condition| condition.negated);
        let condition = wanted.into_iter().find(|condition| self.meets(condition));

        let metric = condition.map_or("", |condition| &condition.metric);
        let direction = condition
            .filter(|condition| !condition.negated)
            .map_or(Direction::Unspecified, MetricCondition::direction);

        let has_outcome = |effect: &MemoryEffect| {
            filter.outcomes.is_empty()
                || direction != Direction::Unspecified
                || filter.outcomes.contains(&judgement(effect).into())
        };

        let all = self.entry.effects.iter();
        all.filter(|effect| {
            is_of(effect, metric)
                && has_moved(effect, direction)
                && has_outcome(effect)
                && is_in_bounds(effect, filter)
        })
        .collect()
    }

    /// The one result that stands for the experiment in a list.
    fn effect(&self, filter: &ExperimentFilter, order: Order) -> Option<&MemoryEffect> {
        let effects = self.effects(filter);
        let shipped = effects
            .iter()
            .find(|effect| filter.shipped() && effect.variant == self.entry.shipped_variant);

        let merit = |effect: &MemoryEffect| match order {
            Order::Worst => -improvement(effect),
            Order::Largest => effect.lift.abs(),
            _ => improvement(effect),
        };
        let best = || effects.iter().max_by(|a, b| merit(a).total_cmp(&merit(b)));

        shipped.or_else(best).copied()
    }

    /// `None`: it has no date of the kind that is asked for.
    fn is_in_period(&self, filter: &ExperimentFilter) -> Option<bool> {
        if filter.start_time.or(filter.end_time).is_none() {
            return Some(true);
        }
        let since = seconds(filter.start_time).unwrap_or(i64::MIN);
        let until = seconds(filter.end_time).unwrap_or(i64::MAX);
        let is_inside = |time| seconds(time).is_some_and(|time| (since..until).contains(&time));

        // An import has one date, which stands for all of its moments.
        if self.is_imported() {
            return self.entry.end_time.map(|time| is_inside(Some(time)));
        }

        Some(match (filter.moment(), seconds(self.outcome.start_time)) {
            (Moment::Started, _) => is_inside(self.outcome.start_time),
            (Moment::Ended, _) => is_inside(self.entry.end_time),
            (Moment::Created, _) | (Moment::Unspecified, None) => {
                is_inside(self.outcome.create_time)
            }
            (Moment::Unspecified, Some(start)) => {
                start < until && seconds(self.entry.end_time).is_none_or(|end| end >= since)
            }
        })
    }

    /// `None`: the person is not known. The names in `whole` stand for one person only.
    fn is_by(&self, filter: &ExperimentFilter, whole: &[&str]) -> Option<bool> {
        let is_named = |name: &str, person: &str| match (name, person) {
            ("", _) => Some(true),
            (_, "") => None,
            _ if whole.contains(&name) => Some(name.eq_ignore_ascii_case(person)),
            _ => Some(is_person(name, person)),
        };

        if !filter.ended_by.is_empty() && !self.has_ended() {
            return Some(false);
        }
        Some(
            is_named(&filter.author, &self.outcome.author)?
                && is_named(&filter.ended_by, &self.outcome.ended_by)?,
        )
    }

    /// An experiment can end with control as the flag's default, which ships nothing.
    fn has_kept_control(&self) -> bool {
        let treatments = &self.outcome.variants;
        let mut keys = treatments.iter().map(|treatment| &treatment.variant);
        !self.is_imported()
            && !treatments.is_empty()
            && keys.all(|key| *key != self.entry.shipped_variant)
    }

    /// `None`: an import does not say, and neither does an experiment that another system assigned.
    fn is_shipped_as_asked(&self, filter: &ExperimentFilter) -> Option<bool> {
        let has_shipped = !self.entry.shipped_variant.is_empty() && !self.has_kept_control();
        let ships_elsewhere = self.is_imported() || self.entry.flag.is_empty();
        match filter.shipped {
            None => Some(true),
            Some(_) if ships_elsewhere && self.has_ended() && !has_shipped => None,
            Some(wanted) => Some(self.has_ended() && self.has_started() && has_shipped == wanted),
        }
    }

    /// Whether the filter asks how it turned out, and it ended without a verdict for any variant.
    fn ended_without_verdict(&self, filter: &ExperimentFilter) -> bool {
        let is_verdict = |reading| !matches!(reading, Reading::Early | Reading::Blocked);
        let has_direction = |condition: &MetricCondition| condition.direction != 0;
        let asks_verdict =
            filter.outcomes().any(is_verdict) || filter.metrics.iter().any(has_direction);
        let mut wanted = filter.metrics.iter().filter(|condition| !condition.negated);
        let variants = &self.outcome.variants;

        asks_verdict
            && self.has_ended()
            && self.has_started()
            && wanted.all(|condition| self.measures(&condition.metric))
            && !variants.is_empty()
            && !variants.iter().any(|variant| is_verdict(variant.reading()))
    }

    /// The conditions that need no result.
    pub fn is_in_scope(&self, filter: &ExperimentFilter) -> bool {
        let is_of_origin = match filter.origin() {
            Origin::Unspecified => true,
            Origin::RanHere => !self.is_imported(),
            Origin::Imported => self.is_imported(),
        };

        is_of_origin
            && (!filter.started || self.has_started())
            && (filter.flag.is_empty() || filter.flag == self.entry.flag)
            && (filter.states.is_empty() || filter.states.contains(&self.outcome.state))
            && is_about(self, &filter.topic)
    }

    fn has_result_as_asked(&self, filter: &ExperimentFilter) -> bool {
        let mut conditions = filter.metrics.iter().map(|condition| self.meets(condition));
        let meets_metrics = if filter.any_metric && !filter.metrics.is_empty() {
            conditions.any(|is_met| is_met)
        } else {
            conditions.all(|is_met| is_met)
        };

        let has = |outcome| self.has_outcome(outcome, filter);
        let has_bounds = filter.min_lift.or(filter.max_lift).is_some();
        let pattern = entry::pattern_id(&filter.pattern);
        let mut effects = self.entry.effects.iter();

        meets_metrics
            && (filter.outcomes.is_empty() || filter.outcomes().any(has))
            && (filter.excluded_outcomes.is_empty()
                || (self.has_started() && !filter.excluded_outcomes().any(has)))
            && (!has_bounds || !self.effects(filter).is_empty())
            && (pattern.is_empty() || effects.any(|effect| effect.pattern == pattern))
            && (!filter.ready_for_decision || self.outcome.ready_for_decision)
            && (!filter.sample_ratio_mismatch || self.outcome.sample_ratio_mismatch)
    }

    /// When it ended, or else started, or else was created.
    fn moment(&self, filter: &ExperimentFilter) -> Option<f64> {
        let time = match filter.moment() {
            Moment::Started => self.outcome.start_time,
            Moment::Created => self.outcome.create_time,
            Moment::Ended | Moment::Unspecified => None,
        };

        time.or(self.entry.end_time)
            .or(self.outcome.start_time)
            .or(self.outcome.create_time)
            .map(|time| time.seconds as f64 + f64::from(time.nanos) / 1e9)
    }

    /// The highest comes first. An experiment without the figure comes last.
    fn rank(&self, filter: &ExperimentFilter, order: Order, now: i64) -> f64 {
        let length = || {
            let end = seconds(self.entry.end_time).unwrap_or(now);
            Some((end - seconds(self.outcome.start_time)?) as f64)
        };

        let rank = match order {
            Order::Unspecified if self.outcome.score > 0.0 => Some(self.outcome.score),
            Order::Unspecified if !self.has_ended() => Some(f64::INFINITY),
            Order::Unspecified | Order::Newest => self.moment(filter),
            Order::Oldest => self.moment(filter).map(|time| -time),
            Order::Best => self.effect(filter, order).map(improvement),
            Order::Worst => self
                .effect(filter, order)
                .map(|effect| -improvement(effect)),
            Order::Largest => self.effect(filter, order).map(|effect| effect.lift.abs()),
            Order::Longest => length(),
            Order::Shortest => length().map(|length| -length),
            Order::MostUsers => Some(self.outcome.users as f64),
        };

        rank.unwrap_or(f64::NEG_INFINITY)
    }

    /// The whole description, with the result that stands for it.
    fn listed(&self, filter: &ExperimentFilter, order: Order) -> ExperimentOutcome {
        let with_reading = |effect: &MemoryEffect| MemoryEffect {
            reading: reading(effect).into(),
            ..effect.clone()
        };

        ExperimentOutcome {
            effect: self.effect(filter, order).map(with_reading),
            entry: Some(self.entry.clone()),
            ..self.outcome.clone()
        }
    }
}

/// Among equals, the newest comes first.
fn sorted<'a>(
    candidates: Vec<Candidate<'a>>,
    filter: &ExperimentFilter,
    order: Order,
    now: i64,
) -> Vec<Candidate<'a>> {
    let mut ranked: Vec<(f64, f64, Candidate)> = candidates
        .into_iter()
        .map(|candidate| {
            let rank = candidate.rank(filter, order, now);
            (rank, candidate.rank(filter, Order::Newest, now), candidate)
        })
        .collect();

    ranked.sort_by(|a, b| b.0.total_cmp(&a.0).then(b.1.total_cmp(&a.1)));
    ranked
        .into_iter()
        .map(|(.., candidate)| candidate)
        .collect()
}

/// Selects and sorts. `now` is in Unix seconds, and `caller` is the name of whoever asks.
pub fn select<'a>(
    mut candidates: Vec<Candidate<'a>>,
    filter: &ExperimentFilter,
    order: Order,
    now: i64,
    caller: &str,
) -> Selected<'a> {
    // Someone's whole name does not also stand for the longer names that contain it.
    let is_whole = |name: &&str| {
        let outcomes = candidates.iter().map(|found| &found.outcome);
        let mut people = outcomes.flat_map(|outcome| [&outcome.author, &outcome.ended_by]);
        *name == caller || people.any(|person| person.eq_ignore_ascii_case(name))
    };
    let names = [filter.author.as_str(), &filter.ended_by];
    let whole: Vec<&str> = names.into_iter().filter(is_whole).collect();

    candidates.retain(|candidate| {
        candidate.is_in_scope(filter)
            && candidate.is_in_period(filter) != Some(false)
            && candidate.is_by(filter, &whole) != Some(false)
    });

    if filter.among_newest > 0 {
        // What cannot be judged is counted below, and takes none of the places.
        let mut places = filter.among_newest;
        candidates.retain(Candidate::has_started);
        candidates = sorted(candidates, filter, Order::Newest, now);
        candidates.retain(|candidate| {
            let has_place = places > 0;
            let is_judged = candidate.is_by(filter, &whole).is_some();
            places = places.saturating_sub(is_judged.into());
            has_place
        });
    }

    let mut unjudged = Unjudged::default();
    candidates.retain(|candidate| {
        let shipping = candidate.is_shipped_as_asked(filter);
        if shipping == Some(false) {
            return false;
        }
        if !candidate.has_result_as_asked(filter) {
            unjudged.ending += u32::from(candidate.ended_without_verdict(filter));
            return false;
        }

        match (
            candidate.is_in_period(filter),
            candidate.is_by(filter, &whole),
            shipping,
        ) {
            (_, None, _) => unjudged.person += 1,
            (_, _, None) => unjudged.shipping += 1,
            (None, _, _) => unjudged.date += 1,
            _ if candidate.lacks_verdict(filter) => unjudged.verdict += 1,
            _ => return true,
        }
        false
    });

    Selected {
        matches: sorted(candidates, filter, order, now),
        unjudged,
    }
}

impl Selected<'_> {
    /// Counts all matches, and lists some. The response has no notes yet.
    pub fn page(
        &self,
        filter: &ExperimentFilter,
        order: Order,
        offset: usize,
        limit: usize,
    ) -> FindExperimentsResponse {
        let count = |outcome| {
            let all = self.matches.iter();
            all.filter(|found| found.has_ended() && found.has_outcome(outcome, filter))
                .count() as u32
        };

        let listed = self.matches.iter().skip(offset).take(limit);
        FindExperimentsResponse {
            experiments: listed.map(|found| found.listed(filter, order)).collect(),
            total: self.matches.len() as u32,
            omitted: self.matches.len().saturating_sub(offset + limit) as u32,
            won: count(Reading::Better),
            lost: count(Reading::Worse),
            notes: Vec::new(),
        }
    }
}

/// The metrics that any of the candidates measures.
pub fn metrics_of<'a>(candidates: &'a [Candidate]) -> BTreeSet<&'a str> {
    let all = candidates.iter().flat_map(|found| &found.outcome.metrics);
    all.map(String::as_str)
        .filter(|metric| !metric.is_empty())
        .collect()
}
