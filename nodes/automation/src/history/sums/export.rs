//! One row for each user of an experiment's result. The result's own scorecard chooses the users and their windows.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_core::refusal::Hinted as _;
use featureops_decision::inputs::is_from_history;
use featureops_evaluation::UnitKey;
use featureops_history::format::Table;
use featureops_history::internal::export::{Counted, Extent, Other, UserTable, collect};
use featureops_history::plan::Subject;
use featureops_history::source::Progress;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{
    Experiment, ExperimentResult, ExportUsersRequest, MetricResult, MetricSums, ResultNote,
    SumsGroup, UserExport,
};
use featureops_proto::{Collection, Name, id_of};
use featureops_state::State;
use featureops_text::format::{count_text, number_text, plural};
use tonic::Status;

use super::{Failure, Wanted, finish, prepare};
use crate::history::question::of_experiment;
use crate::history::{History, gaps, ledger, parts, unavailable};
use crate::insights::rescanned::result_of_scan;

const MAX_OTHERS: usize = 100;

/// The experiments that ran at the same time.
struct Neighbors {
    others: Vec<Other>,
    /// When the first of their phases began.
    start_ms: i64,
    warnings: Vec<ResultNote>,
}

fn warning(id: &str, text: String) -> ResultNote {
    ResultNote {
        id: id.to_owned(),
        text,
        blocks: false,
    }
}

fn refuse(failure: Failure) -> Status {
    let (Failure::Gap(cause) | Failure::Unreadable(cause)) = failure;
    unavailable(format!(
        "the event history does not have all of this experiment, so its rows would not give its result: {cause}")).hint("see 'featureops history status'")
}

fn neighbors(state: &State, subject: &Subject, may_see: &dyn Fn(&Experiment) -> bool) -> Neighbors {
    let mut found = Neighbors {
        others: Vec::new(),
        start_ms: subject.span.opened_ms,
        warnings: Vec::new(),
    };

    let mut omitted = 0;
    for experiment in state.experiments(&subject.environment, "", usize::MAX) {
        let mut spans = state.phase_spans(experiment.number);
        spans.retain(|span| {
            let has_ended_before = (1..subject.span.opened_ms).contains(&span.generation.closed_ms);
            !has_ended_before && span.generation.opened_ms <= subject.end_ms()
        });

        let is_wanted = experiment.number != subject.number && may_see(&experiment);
        let Some(first) = spans.first().filter(|_| is_wanted) else {
            continue;
        };
        if found.others.len() >= MAX_OTHERS {
            omitted += 1;
            continue;
        }

        let key = id_of(&experiment.name, Collection::Experiments).to_owned();
        let opened_ms = first.generation.opened_ms;
        let missing = gaps(state, opened_ms, subject.end_ms());
        if let Some(gap) = missing.first().filter(|_| experiment.external.is_none()) {
            let text = format!(
                "The column experiment_{key} may be empty for users who were in that experiment, because {}.",
                gap.text
            );
            found.warnings.push(warning("other_experiment_gap", text));
        }

        found.start_ms = found.start_ms.min(opened_ms);
        found.others.push(Other {
            key,
            variants: experiment.arms.into_iter().map(|arm| arm.variant).collect(),
            phases: spans.iter().map(|span| span.id).collect(),
        });
    }

    if omitted > 0 {
        let text = format!(
            "Only {MAX_OTHERS} other experiments have a column, which leaves out {}.",
            count_text(omitted)
        );
        found.warnings.push(warning("other_experiments_cut", text));
    }

    found
}

fn sums_of<'a>(all: &'a [MetricSums], key: &str) -> Option<&'a MetricSums> {
    all.iter().find(|sums| {
        sums.metric
            .as_ref()
            .is_some_and(|metric| metric.metric == key)
    })
}

fn followed(sums: &MetricSums, minutes: u32) -> impl Iterator<Item = &SumsGroup> {
    sums.groups
        .iter()
        .filter(move |group| group.followed_minutes >= minutes)
}

/// The follow-up from which a row of the result counts users. A result always counts those who were followed longest, so
/// their number tells it. A last look counts everyone.
fn counted_minutes(row: &MetricResult, judged: &MetricSums) -> u32 {
    let counted: u64 = row.cells.iter().map(|cell| cell.users).sum();
    let users = |minutes: u32| {
        let cells = followed(judged, minutes).flat_map(|group| &group.cells);
        cells.map(|cell| cell.users).sum::<u64>()
    };

    let times = judged.groups.iter().map(|group| group.followed_minutes);
    BTreeSet::from_iter(times.chain([0, u32::MAX]))
        .into_iter()
        .find(|minutes| users(*minutes) == counted)
        .unwrap_or(0)
}

/// Says so if the rows do not add up to a metric's result, as when that was recorded before events were erased or corrected.
fn difference(row: &MetricResult, scanned: &MetricSums, counted: &Counted) -> Option<ResultNote> {
    row.cells.iter().enumerate().find_map(|(arm, shown)| {
        let cells = || followed(scanned, counted.minutes).filter_map(|group| group.cells.get(arm));
        let users: u64 = cells().map(|cell| cell.users).sum();
        let total: f64 = cells().filter_map(|cell| cell.sums.first()).sum();
        let is_close = (total - shown.total).abs() <= 1e-9 * total.abs().max(1.0);

        (users != shown.users || !is_close).then(|| {
            let text = format!(
                "{}: {} has {} and a total of {} in the rows, but {} and {} in the result. The result is final, and since it \
                 was recorded, users were erased, events arrived, or the metric or an excluded segment changed.",
                counted.metric,
                shown.variant,
                plural(users, "user"),
                number_text(total),
                count_text(shown.users),
                number_text(shown.total)
            );
            warning("differs_from_result", text)
        })
    })
}

/// The metrics that get columns. `judged` are the sums that the result rests on, and `scanned` those of the rows.
fn counted_metrics(
    result: &ExperimentResult,
    judged: &[MetricSums],
    scanned: &[MetricSums],
    warnings: &mut Vec<ResultNote>,
) -> Vec<Counted> {
    let mut all = Vec::new();
    for row in &result.metrics {
        let metric = row.metric.clone().unwrap_or_default();
        let key = &metric.metric;
        let omit =
            |cause: &str| warning("metric_omitted", format!("{key} has no column: {cause}."));
        let Some((judged, scanned)) = sums_of(judged, key).zip(sums_of(scanned, key)) else {
            warnings.push(omit("it has not been computed yet"));
            continue;
        };

        let causes = [&row.unavailable, &scanned.unavailable];
        if let Some(cause) = causes.into_iter().find(|cause| !cause.is_empty()) {
            warnings.push(omit(cause.trim_end_matches('.')));
        } else if metric.form() == Form::Quantile {
            warnings.push(omit("a quantile of events has no value for each user"));
        } else {
            let counted = Counted {
                metric: key.clone(),
                minutes: counted_minutes(row, judged),
            };
            warnings.extend(difference(row, scanned, &counted));
            all.push(counted);
        }
    }

    all
}

impl History {
    /// The users of an experiment's result. Other experiments get a column if `may_see` accepts them. It blocks.
    ///
    /// # Errors
    /// The experiment has not started, or the history does not have all of it.
    pub fn export_users(
        &self,
        state: &State,
        key: &UnitKey,
        request: &ExportUsersRequest,
        may_see: &dyn Fn(&Experiment) -> bool,
        progress: Arc<Progress>,
    ) -> Result<(UserExport, UserTable), Status> {
        self.files(state)?;
        let name = Name::parse(&request.name, Collection::Experiments)
            .map_err(featureops_core::refusal::bad_name("name"))?;
        let (current, phase) = of_experiment(state, name, 0)?;
        let wanted = Wanted {
            number: current.number,
            generation: current.phase,
            after_stop: false,
        };

        let (scorecard, asked) = prepare(state, key, wanted).map_err(refuse)?;
        if !is_from_history(&phase.inputs) {
            let cause = "its result comes from the nodes' live counts".to_owned();
            return Err(refuse(Failure::Gap(cause)));
        }

        let plan = &scorecard.plan;
        let subject = &plan.subject;
        let start_ms = subject.span.opened_ms;
        let neighbors = neighbors(state, subject, may_see);
        let mut source = self.open(state, start_ms, subject.period(), progress)?;
        if subject.lacks_ledger() {
            crate::history::add_older_sign_ins(&mut source, state, subject.period().0);
        }
        parts(state)
            .filter(|part| (neighbors.start_ms..start_ms).contains(&part.last_ms))
            .for_each(|part| source.add_stored(&part, Table::Exposures));

        let extent = Extent {
            others: neighbors.others,
            after_hash: request.after_hash,
            limit: match request.limit {
                0 => usize::MAX,
                limit => usize::try_from(limit).unwrap_or(usize::MAX),
            },
        };
        let (summed, users) = collect(&source, &scorecard, &extent).map_err(unavailable)?;
        let scanned = finish(state, subject, asked, summed).map_err(refuse)?;

        let inputs = state.result_inputs(wanted.number, wanted.generation);
        let stored = inputs.and_then(|inputs| inputs.history).unwrap_or_default();
        let (result, judged) = result_of_scan(state, name, stored, &scanned)?;

        let mut warnings = neighbors.warnings;
        let counted = counted_metrics(&result, &judged, &scanned, &mut warnings);
        warnings.extend(ledger::sample_note(subject).map(|note| warning(&note.id, note.text)));

        let table = UserTable::new(users, plan, extent.others, &counted);
        if table.omitted_attributes > 0 {
            let text = format!(
                "Only the most common attributes have a column, which leaves out at least {}.",
                count_text(table.omitted_attributes as u64)
            );
            warnings.push(warning("attributes_cut", text));
        }

        let summary = UserExport {
            name: request.name.clone(),
            columns: table.columns(),
            rows: table.rows(),
            rows_left: table.rows_left(),
            last_hash: table.last_hash(),
            result: Some(result),
            warnings,
        };
        Ok((summary, table))
    }
}
