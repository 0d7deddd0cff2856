//! Answers questions about a set of experiments, such as "Which tests lost?", with the query that every list uses.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_api::rpc::summary_service_server::SummaryService as _;
use featureops_automation::memory;
use featureops_language::request::Step;
use featureops_language::selection::{self, Movement, Outcome};
use featureops_memory::query::{is_person, letters};
use featureops_proto::internal::cut::more_text;
use featureops_proto::v1::experiment::State;
use featureops_proto::v1::experiment_filter::{Moment, Origin};
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::find_experiments_request::Order;
use featureops_proto::v1::metric_condition::Direction;
use featureops_proto::v1::{
    ExperimentFilter, ExperimentOutcome, FindExperimentsRequest, FindExperimentsResponse,
    MetricCondition,
};
use featureops_text::format::{count_text, key_of, plural};
use featureops_text::internal::outcome::{conditions_text, listed_effect_text, order_text};
use featureops_text::internal::result::reading_text;
use prost_types::Timestamp;
use tonic::Status;

use super::reports::{MAX_ITEMS, word};
use super::{Caller, describe};
use crate::services::summary::Summaries;

const MAX_LISTED: usize = 100;
/// A shorter name is not taken for the start of another.
const MIN_STEM_LETTERS: usize = 4;

const fn reading(outcome: Outcome) -> Reading {
    match outcome {
        Outcome::Won => Reading::Better,
        Outcome::Lost => Reading::Worse,
        Outcome::Flat => Reading::Inconclusive,
        Outcome::Mixed => Reading::Mixed,
        Outcome::Early => Reading::Early,
        Outcome::Blocked => Reading::Blocked,
    }
}

const fn direction(movement: Movement) -> Direction {
    match movement {
        Movement::Improved => Direction::Improved,
        Movement::Worsened => Direction::Worsened,
        Movement::Raised => Direction::Raised,
        Movement::Lowered => Direction::Lowered,
        Movement::Changed => Direction::Changed,
    }
}

/// Without a stated order, a question about wins or losses gets the largest first.
fn order(step: &Step) -> Order {
    let selection = &step.selection;
    match (selection.order, selection.outcomes.as_slice()) {
        (Some(selection::Order::Newest), _) => Order::Newest,
        (Some(selection::Order::Oldest), _) => Order::Oldest,
        (Some(selection::Order::Best), _) | (None, [Outcome::Won]) => Order::Best,
        (Some(selection::Order::Worst), _) | (None, [Outcome::Lost]) => Order::Worst,
        (Some(selection::Order::Largest), _) => Order::Largest,
        (Some(selection::Order::Longest), _) => Order::Longest,
        (Some(selection::Order::Shortest), _) => Order::Shortest,
        (Some(selection::Order::MostUsers), _) => Order::MostUsers,
        (None, _) if !selection.changes.is_empty() => Order::Largest,
        (None, _) => Order::Unspecified,
    }
}

fn filter(step: &Step) -> ExperimentFilter {
    let Step {
        intent, selection, ..
    } = step;
    let time = |seconds| Timestamp { seconds, nanos: 0 };
    let readings = |outcomes: &[Outcome]| {
        outcomes
            .iter()
            .map(|outcome| i32::from(reading(*outcome)))
            .collect()
    };

    let changes = selection.changes.iter().map(|change| MetricCondition {
        metric: change.metric.clone(),
        direction: direction(change.movement).into(),
        negated: change.is_negated,
    });
    let measured = step
        .metrics
        .iter()
        .filter(|metric| {
            selection
                .changes
                .iter()
                .all(|change| change.metric != **metric)
        })
        .map(|metric| MetricCondition {
            metric: metric.clone(),
            ..MetricCondition::default()
        });

    let states = match selection.states.as_slice() {
        [] => vec![step.value.as_str()],
        states => states.to_vec(),
    };

    let moment = match selection.moment {
        Some(selection::Moment::Created) => Moment::Created,
        Some(selection::Moment::Started) => Moment::Started,
        Some(selection::Moment::Ended) => Moment::Ended,
        None => Moment::Unspecified,
    };
    let origin = match selection.is_imported {
        Some(true) => Origin::Imported,
        Some(false) => Origin::RanHere,
        None => Origin::Unspecified,
    };

    ExperimentFilter {
        topic: intent.query.clone(),
        flag: intent.flag.clone(),
        states: states
            .iter()
            .filter_map(|state| State::from_str_name(&state.to_uppercase()))
            .map(i32::from)
            .collect(),
        start_time: intent.since.map(time),
        end_time: intent.until.map(time),
        moment: moment.into(),
        author: intent.author.clone().unwrap_or_default(),
        ended_by: selection.ended_by.clone().unwrap_or_default(),
        metrics: changes.chain(measured).collect(),
        any_metric: selection.any_metric,
        outcomes: readings(&selection.outcomes),
        excluded_outcomes: readings(&selection.excluded_outcomes),
        shipped: selection.shipped,
        min_lift: selection.min_lift.map(|percent| percent / 100.0),
        max_lift: selection.max_lift.map(|percent| percent / 100.0),
        ready_for_decision: selection.is_ready,
        sample_ratio_mismatch: selection.is_mismatched,
        origin: origin.into(),
        among_newest: selection.among_newest.unwrap_or(0) as u32,
        started: selection.has_started,
        pattern: String::new(),
    }
}

async fn find(
    caller: &Caller,
    filter: ExperimentFilter,
    order: Order,
    limit: usize,
) -> Result<FindExperimentsResponse, Status> {
    let request = caller.request(FindExperimentsRequest {
        parent: caller.parent(),
        filter: Some(filter),
        order: order.into(),
        limit: limit as u32,
        ..FindExperimentsRequest::default()
    });

    let found = Summaries(Arc::clone(&caller.host))
        .find_experiments(request)
        .await?;
    Ok(found.into_inner())
}

/// Gives each metric the spelling that results use: "cancellations" is `cancel`, if no other metric begins alike.
async fn respell_metrics(caller: &Caller, filter: &mut ExperimentFilter) -> Result<(), Status> {
    if filter.metrics.is_empty() {
        return Ok(());
    }

    let memory = memory::current(&caller.host, &caller.environment).await?;
    let defined = caller
        .host
        .replica
        .read(|state| state.metrics(&caller.environment, "", usize::MAX));
    let mut known: BTreeSet<&str> = defined.iter().map(|metric| key_of(&metric.name)).collect();
    if caller.may_call("MemoryService/SearchMemory").is_ok() {
        let effects = memory.entries().iter().flat_map(|entry| &entry.effects);
        known.extend(effects.map(|effect| effect.metric.as_str()));
    }

    for condition in &mut filter.metrics {
        let asked = letters(&condition.metric);
        let begins_alike = |metric: &&&str| {
            let metric = letters(metric);
            let stem = asked.trim_end_matches('s');
            stem.len().min(metric.len()) >= MIN_STEM_LETTERS
                && (stem.starts_with(&metric) || metric.starts_with(stem))
        };

        let alike: Vec<&&str> = known.iter().filter(begins_alike).collect();
        if let [only] = alike.as_slice()
            && known.iter().all(|metric| letters(metric) != asked)
        {
            (**only).clone_into(&mut condition.metric);
        }
    }
    Ok(())
}

/// In "Dana's tests", the word before the noun is a person, provided that no experiment is about it.
async fn topic_as_author(caller: &Caller, filter: &mut ExperimentFilter) -> Result<(), Status> {
    if filter.topic.is_empty() || !filter.author.is_empty() {
        return Ok(());
    }

    let people = caller
        .host
        .replica
        .read(|state| state.experiment_people(&caller.environment));
    let (name, rest) = filter
        .topic
        .split_once(' ')
        .unwrap_or((filter.topic.as_str(), ""));
    if !people
        .values()
        .any(|people| is_person(name, &people.author))
    {
        return Ok(());
    }

    let about = ExperimentFilter {
        topic: name.to_owned(),
        ..ExperimentFilter::default()
    };
    if find(caller, about, Order::Unspecified, 1).await?.total == 0 {
        filter.author = name.to_owned();
        filter.topic = rest.to_owned();
    }
    Ok(())
}

fn line(caller: &Caller, outcome: &ExperimentOutcome) -> String {
    let entry = outcome.entry.clone().unwrap_or_default();
    let ago = |label: &str, time: Option<Timestamp>| {
        time.map(|time| format!("{label} {}", describe::ago(time, caller.now())))
    };
    let value_of = |variant: &str| {
        let mut effects = entry.effects.iter();
        let effect = effects.find(|effect| effect.variant == variant && effect.value.is_some());
        let value = effect.and_then(featureops_automation::memory::text::telling_value);
        value.map(|value| format!(" ({value})")).unwrap_or_default()
    };
    let shipped = Some(&entry.shipped_variant)
        .filter(|variant| !variant.is_empty())
        .map(|variant| format!("{variant}{}", value_of(variant)));

    let mut parts = Vec::new();
    if entry.source.is_empty() {
        let state = word(outcome.state().as_str_name());
        let flag = if entry.flag.is_empty() {
            String::new()
        } else {
            format!(" on {}", entry.flag)
        };
        let primary = outcome.metrics.first().map_or("", String::as_str);
        parts.push(format!("{state}{flag}, decided by {primary}"));

        // As in the filters, choosing control is no ship.
        let mut tested = outcome.variants.iter().map(|one| &one.variant);
        let is_ship =
            outcome.variants.is_empty() || tested.any(|key| *key == entry.shipped_variant);
        let verb = if is_ship { "shipped" } else { "kept" };
        parts.extend(shipped.map(|variant| format!("it {verb} {variant}")));

        parts.extend(outcome.variants.iter().map(|variant| {
            format!(
                "result of \"{}\"{}: {}",
                variant.variant,
                value_of(&variant.variant),
                reading_text(variant.reading())
            )
        }));
        parts.extend(listed_effect_text(outcome));
        parts.extend((outcome.users > 0).then(|| format!("{} users", count_text(outcome.users))));

        let by = if outcome.author.is_empty() {
            String::new()
        } else {
            format!(" by {}", outcome.author)
        };
        parts.extend(ago("started", outcome.start_time).map(|started| started + &by));
        parts.extend(ago("ended", entry.end_time));
        parts.extend(
            outcome
                .ready_for_decision
                .then(|| "ready for a decision".to_owned()),
        );
        parts.extend(
            outcome
                .sample_ratio_mismatch
                .then(|| "sample ratio mismatch".to_owned()),
        );
    } else {
        parts.extend(listed_effect_text(outcome));
        parts.extend(shipped.map(|variant| format!("it shipped {variant}")));
        parts.extend(ago("ended", entry.end_time));
        parts.push(format!("imported from {}", entry.source));
    }

    parts.extend((!entry.learned.is_empty()).then(|| format!("learned: {:.200}", entry.learned)));
    format!("  {}: {}", entry.id, parts.join("; ")).replace(char::is_control, " ")
}

/// "That is 25% of 12 ...": the matches among all that the question covers, whatever their results.
async fn share(
    caller: &Caller,
    filter: &ExperimentFilter,
    matches: u32,
) -> Result<Option<String>, Status> {
    let measured = |condition: &MetricCondition| MetricCondition {
        metric: condition.metric.clone(),
        ..MetricCondition::default()
    };
    let mut whole = ExperimentFilter {
        metrics: filter.metrics.iter().map(measured).collect(),
        outcomes: Vec::new(),
        excluded_outcomes: Vec::new(),
        min_lift: None,
        max_lift: None,
        started: true,
        ..filter.clone()
    };

    // "What share of the winners did we ship?" and "... of the shipped tests won?" differ only in their grammar.
    let is_ambiguous = filter.shipped.is_some() && !filter.outcomes.is_empty();
    let mut total = 0;
    for shipped in if filter.shipped.is_some() {
        vec![Some(true), Some(false)]
    } else {
        vec![None]
    } {
        whole.shipped = shipped;
        total += find(caller, whole.clone(), Order::Unspecified, 1)
            .await?
            .total;
    }

    whole.shipped = None;
    let percent = f64::from(matches) / f64::from(total) * 100.0;
    let scope = if is_ambiguous {
        ", whatever their result and shipping"
    } else {
        ""
    };
    Ok((total > 0).then(|| {
        format!(
            "That is {percent:.0}% of {}{}{scope}.",
            plural(total.into(), "ended experiment"),
            conditions_text(&whole)
        )
    }))
}

/// The share of all ended experiments that have a better variant.
pub async fn win_rate(caller: &Caller) -> Result<Vec<String>, Status> {
    caller.may_call("SummaryService/FindExperiments")?;
    let ended = ExperimentFilter {
        states: vec![State::Stopped.into()],
        started: true,
        ..ExperimentFilter::default()
    };
    let found = find(caller, ended, Order::Unspecified, 1).await?;
    let rate = featureops_text::internal::outcome::win_rate_text(&found);
    let none = || "No experiment has ended yet, so there is no win rate.".to_owned();
    Ok(vec![rate.unwrap_or_else(none)])
}

pub async fn listing(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    caller.may_call("SummaryService/FindExperiments")?;
    let mut filter = filter(step);
    respell_metrics(caller, &mut filter).await?;
    topic_as_author(caller, &mut filter).await?;

    let order = order(step);
    let limit = step.intent.count.unwrap_or(MAX_ITEMS).min(MAX_LISTED);
    let found = find(caller, filter.clone(), order, limit).await?;

    let states: Vec<String> = filter
        .states()
        .map(|state| word(state.as_str_name()))
        .collect();
    let noun = format!("{} experiment", states.join(" or "));
    let stated_order = step
        .selection
        .order
        .map(|_| format!(", {}", order_text(order)));
    let mut lines = vec![format!(
        "{}{}{}",
        plural(found.total.into(), noun.trim_start()),
        conditions_text(&filter),
        stated_order.unwrap_or_default()
    )];

    if step.selection.asks_share {
        lines.extend(Box::pin(share(caller, &filter, found.total)).await?);
    }
    if filter.outcomes.len() > 1 && found.won + found.lost > 0 {
        lines.push(format!(
            "Of those that have ended, {} won and {} lost.",
            found.won, found.lost
        ));
    }

    lines.extend(
        found
            .experiments
            .iter()
            .map(|outcome| line(caller, outcome)),
    );
    lines.extend(more_text(found.omitted as usize).map(|more| format!("  {more}")));
    lines.extend(
        found
            .notes
            .iter()
            .map(|note| note.replace(char::is_control, " ")),
    );
    Ok(lines)
}
