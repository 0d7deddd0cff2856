//! Runs a plan on this machine.

use std::collections::BTreeMap;

use featureops_decision::result::{self, past};
use featureops_decision::sample_ratio::same_shares;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{
    ExperimentResult, HistoryGap, QueryNote, QueryResult, QueryRow, experiment_result,
};
use featureops_proto::{Collection, Name, timestamp};
use featureops_text::format::{count_text, number_text, plural};

use crate::figures::Figures;
use crate::job::{Job, Purpose};
use crate::plan::{Measure, MetricPlan, Plan};
use crate::refusal::Refusal;
use crate::scan::Tally;
use crate::selection::{ALL, Selection};
use crate::source::Source;
use crate::table::{Comparing, Table};
use crate::{Result, passes};

const MAX_ENROLLMENT_DAYS: usize = 400;
const MISMATCH_P: f64 = 0.001;

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Answer {
    pub result: QueryResult,
    /// By metric: why the ledger may have counted fewer events.
    pub ledger_causes: BTreeMap<String, Vec<String>>,
    /// The users that the history has, before any filter. Absent if the engine does not tell.
    pub enrolled: Option<u64>,
}

pub fn note(id: &str, text: impl Into<String>) -> QueryNote {
    QueryNote {
        id: id.to_owned(),
        text: text.into(),
    }
}

/// # Errors
/// The plan names an attribute that no user has, it does not fit in memory, or the query was cancelled.
pub fn run(source: &Source, plan: &Plan) -> Result<Answer> {
    Ok(run_or_refusal(source, plan)?)
}

/// # Errors
/// Those of [`run`], with their hints.
pub fn run_or_refusal(source: &Source, plan: &Plan) -> std::result::Result<Answer, Refusal> {
    let job = passes::run_one(source, Job::new(plan, Purpose::Query))?;
    Ok(answer_of(&job))
}

pub(crate) fn answer_of(job: &Job<'_>) -> Answer {
    let plan = job.plan;
    let mut answer = Answer {
        enrolled: Some(job.selection.enrolled()),
        ..Answer::default()
    };

    if job.selection.enrolled() == 0 {
        return answer;
    }
    answer
        .result
        .notes
        .extend(selection_notes(&job.selection, plan));

    for (metric, figures) in plan.metrics.iter().zip(&job.figures) {
        answer
            .result
            .notes
            .extend(metric_notes(plan, metric, figures));

        write_rows(job, metric, figures, &mut answer.result);
        answer.result.gaps.extend(
            job.link_gaps(metric)
                .map(|gap| crate::tables::coverage::in_query(metric, &gap)),
        );

        for (measure, tally) in metric.measures.iter().zip(&figures.tallies) {
            describe(measure, tally, &mut answer.result);
            answer
                .ledger_causes
                .entry(metric.key.clone())
                .or_default()
                .extend(ledger_causes(tally));
        }
    }

    answer.result.notes.extend(interval_note(&answer.result));
    answer.result.result =
        (!plan.subject.holdout.is_empty() && plan.by.is_empty()).then(|| holdout_result(job));
    answer
}

fn holdout_result(job: &Job<'_>) -> ExperimentResult {
    let subject = &job.plan.subject;
    let roles = std::iter::once(Role::Primary).chain(std::iter::repeat(Role::Secondary));
    let mut metrics = Vec::new();
    for ((metric, figures), role) in job.plan.metrics.iter().zip(&job.figures).zip(roles) {
        let mut sums = figures.sums(job, metric, 0);
        sums.metric.get_or_insert_default().set_role(role);
        metrics.push(sums);
    }
    ExperimentResult {
        name: Name::format(&subject.environment, Collection::Holdouts, &subject.holdout),
        source: experiment_result::Source::History.into(),
        data_time: Some(timestamp(subject.now_ms)),
        ..result::exploratory(&subject.variants, &metrics, subject.tuned_users())
    }
}

fn interval_note(result: &QueryResult) -> Option<QueryNote> {
    let is_unbounded = result
        .rows
        .iter()
        .any(|row| row.lift.is_some() && row.lift_lower.and(row.lift_upper).is_none());
    let text = "a lift has no interval while control's mean is too uncertain to divide by. Wait for more users, or \
                read the interval of the difference in -o json";
    is_unbounded.then(|| note(FindingId::NoInterval.as_str(), text))
}

fn metric_notes(plan: &Plan, metric: &MetricPlan, figures: &Figures) -> Vec<QueryNote> {
    let mut notes = Vec::new();
    let is_unreached = figures.left_out > 0 && !plan.complete_windows;
    if is_unreached {
        let key = metric_name(metric);
        let users = plural(figures.left_out, "user");
        notes.push(note(
            FindingId::Early.as_str(),
            format!("{key}: {users} were left out, because they have not reached its period"),
        ));
    }

    let young = if plan.complete_windows {
        figures.left_out
    } else {
        figures.young
    };

    notes.extend((young > 0).then(|| early_note(metric, plan, young)));
    let caps = metric
        .cap_quantiles()
        .into_iter()
        .zip(figures.caps)
        .zip(["total", "denominator"]);

    for (cap, part) in caps.filter_map(|((level, cap), part)| Some((level.and(cap)?, part))) {
        notes.push(note(
            "cap",
            format!(
                "{}: each user's {part} is capped at {}",
                metric_name(metric),
                number_text(cap)
            ),
        ));
    }

    notes
}

/// What a note calls a measure: its metric's display name, or else its key.
fn measure_name(measure: &Measure) -> &str {
    match measure.metric.display_name.as_str() {
        "" => &measure.key,
        name => name,
    }
}

/// A metric of several parts goes by its key.
fn metric_name(metric: &MetricPlan) -> &str {
    match metric.measures.as_slice() {
        [only] if only.key == metric.key => measure_name(only),
        _ => &metric.key,
    }
}

fn early_note(metric: &MetricPlan, plan: &Plan, young: u64) -> QueryNote {
    let key = metric_name(metric);
    let users = plural(young, "user");
    if plan.complete_windows {
        return note(
            FindingId::Early.as_str(),
            format!("{key}: {users} were left out, because their window has not ended"),
        );
    }
    let text = format!(
        "{key}: {users} were not followed for the whole window, so a variant that only makes people act sooner looks better"
    );
    note(FindingId::Early.as_str(), text)
}

fn selection_notes(selection: &Selection, plan: &Plan) -> Vec<QueryNote> {
    let Selection { kept, gone, .. } = selection;
    let mut notes = Vec::from_iter(
        plan.audience
            .dates
            .describe()
            .map(|text| note("dates", text)),
    );
    if !plan.audience.is_everyone() {
        let gone = gone.iter().sum();
        let all = selection.enrolled();
        let noun = if plan.subject.unit_attribute.is_empty() {
            "user"
        } else {
            "unit"
        };

        notes.push(note(
            "audience",
            format!(
                "{} of {} were left out",
                count_text(gone),
                plural(all, noun)
            ),
        ));
    }

    // The shares of the variants may differ between dates on purpose.
    let is_split_expected_alike =
        plan.audience.dates.is_unlimited() || plan.subject.runs.len() <= 1;
    if is_split_expected_alike
        && same_shares(kept, gone).is_some_and(|p_value| p_value < MISMATCH_P)
    {
        let event = &plan.audience.activation_event;
        let of_event = format!(
            "the variants differ in how many of their users reach '{event}', so the variant affects that and the comparison is \
             biased; choose an event from before the changed step"
        );

        let text = "the users left out are not spread over the variants as the others are, so the comparison may be biased; \
                    filter only by what the variant cannot change";
        notes.push(note(
            FindingId::SampleRatio.as_str(),
            if event.is_empty() { text } else { &of_event },
        ));
    }

    notes
}

fn describe(measure: &Measure, tally: &Tally, result: &mut QueryResult) {
    let key = measure_name(measure);
    let event = &measure.event;
    let mut say = |id: &str, count: u64, text: String| {
        result
            .notes
            .extend((count > 0).then(|| note(id, format!("{key}: {text}"))))
    };

    let events = |count: u64| plural(count, "event");
    if let Some(piled) = tally.piled() {
        say("events_before_exposure", 1, past::piled_text(piled));
    }
    if tally.events == 0 {
        say(
            "no_events",
            1,
            format!("no event is named '{event}' in this period"),
        );
    } else if tally.joined == 0 {
        say(
            "no_events",
            1,
            format!(
                "none of the {} named '{event}' belongs to one of these users within their window",
                events(tally.events)
            ),
        );
    } else if tally.counted + tally.missing_values == 0 {
        say(
            "no_events",
            1,
            format!(
                "none of these users' {} meets the filter",
                events(tally.joined)
            ),
        );
    }

    say(
        "missing_values",
        tally.missing_values,
        format!(
            "{} had no usable number and did not count",
            events(tally.missing_values)
        ),
    );

    say(
        "other_accounts",
        tally.of_other_accounts,
        format!(
            "{} named another account than their user's first, so only the figures per account can count them",
            events(tally.of_other_accounts)
        ),
    );

    say(
        "no_times",
        tally.timeless,
        format!(
            "{} had no time, so they count even if they came before the exposure",
            events(tally.timeless)
        ),
    );

    for (name, [not_kept, types @ ..]) in &tally.types {
        let seen = types
            .iter()
            .zip(["text", "a number", "a boolean", "a list or object"])
            .filter(|(count, _)| **count > 0);

        let seen: Vec<String> = seen
            .map(|(count, kind)| format!("{kind} in {}", events(*count)))
            .collect();
        say(
            "mixed_types",
            u64::from(seen.len() > 1),
            format!(
                "'{name}' is {}; check that filters on it match what you mean",
                seen.join(" and ")
            ),
        );

        let is_absent = seen.is_empty()
            && *not_kept == 0
            && tally.joined > 0
            && name != featureops_evaluation::events::VALUE;

        say(
            "unknown_property",
            is_absent.into(),
            format!("no event has the property '{name}'"),
        );

        if *not_kept > 0 {
            let text = format!(
                "{key}: the history did not keep '{name}' of {}, so they count as if they lacked it. It is kept once a metric reads it \
                 or the history is set to keep it",
                events(*not_kept)
            );

            result.gaps.push(HistoryGap {
                text,
                ..HistoryGap::default()
            });
        }
    }
}

fn ledger_causes(tally: &Tally) -> impl Iterator<Item = String> {
    let causes = [
        (tally.late, "arrived after the metric's late limit"),
        (
            tally.waited_too_long,
            "arrived too long before their exposure or link, so their wait expired",
        ),
        (
            tally.other_receipts,
            "carried another experiment's receipt, which hid them from the ledger before version 0.1.5",
        ),
    ];
    causes
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, cause)| format!("{} {cause}", plural(count, "event")))
}

/// Adds a metric's rows to the result.
fn write_rows(job: &Job<'_>, metric: &MetricPlan, figures: &Figures, result: &mut QueryResult) {
    let plan = job.plan;
    let groups = job.grouping.groups();
    let segments = &job.selection.segments;
    let comparing = Comparing {
        subject: &plan.subject,
        users: figures.total.users(),
    };

    let template = |segment: &str| QueryRow {
        metric: metric.key.clone(),
        segment: segment.to_owned(),
        ..QueryRow::default()
    };

    for (segment, label) in (0..).zip(segments) {
        let mut rows = comparing.rows(&figures.sums(job, metric, segment), &template(label));
        let first = segment as usize * plan.subject.variants.len();
        if plan.per_user {
            let members = figures.members.iter().skip(first);
            rows.iter_mut()
                .zip(members)
                .for_each(|(row, members)| row.users = *members);
        }

        result.rows.extend(rows);
    }

    let rows = |table: &Table, slice: i64, template: QueryRow| {
        comparing.rows(
            &table.sums(slice, groups, metric.describe(plan.per_user)),
            &template,
        )
    };

    for (step, table) in metric.measures.iter().zip(&figures.steps) {
        for (segment, label) in (0..).zip(segments) {
            result.steps.extend(rows(
                table,
                segment,
                QueryRow {
                    step: step.key.clone(),
                    ..template(label)
                },
            ));
        }
    }

    for day in figures.by_day.slices().take(MAX_ENROLLMENT_DAYS) {
        let template = QueryRow {
            day: crate::date(day * DAY_MS),
            ..template(ALL)
        };

        result.by_day.extend(rows(&figures.by_day, day, template));
    }

    let has_times = figures.tallies.iter().all(|tally| tally.timeless == 0);
    for day in figures.by_days_since.slices().filter(|_| has_times) {
        let template = QueryRow {
            days_since_exposure: Some(day as u32),
            ..template(ALL)
        };

        result
            .by_days_since_exposure
            .extend(rows(&figures.by_days_since, day, template));
    }
}
