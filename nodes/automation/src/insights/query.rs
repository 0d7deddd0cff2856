//! A query of an experiment's own metrics, without options, answers with the experiment's result.

use std::sync::Arc;

use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::experiment_result::Source;
use featureops_proto::v1::{
    ExperimentResult, QueryExperimentRequest, QueryNote, QueryResult, QueryRow,
};
use featureops_proto::{Collection, Name};

use crate::Automation;
use crate::results::refresh_for_query;

/// Whether the request asks only for metrics of the current phase.
#[must_use]
pub fn is_plain(request: &QueryExperimentRequest) -> bool {
    let QueryExperimentRequest {
        name,
        metrics,
        local,
        time_zone,
        ..
    } = request;
    let plain = QueryExperimentRequest {
        name: name.clone(),
        metrics: metrics.clone(),
        local: *local,
        time_zone: time_zone.clone(),
        ..Default::default()
    };
    *request == plain
}

/// Gives the answer to a plain request the experiment's result, if that has all of its metrics.
pub async fn add_to_query(automation: &Arc<Automation>, answer: &mut QueryResult) {
    let Ok(name) = Name::parse(&answer.name, Collection::Experiments) else {
        return;
    };
    refresh_for_query(automation, name.environment, name.id).await;
    let result = automation
        .replica
        .read(|state| super::result(state, name.environment, name.id));
    let Some(result) = result.filter(|result| result.source() == Source::History) else {
        return;
    };
    let Some(rows) = answer
        .rows
        .iter()
        .map(|row| restated(row, &result))
        .collect::<Option<Vec<_>>>()
    else {
        return;
    };

    answer.rows = rows;
    answer.notes.retain(|note| {
        ![FindingId::Early.as_str(), FindingId::NoInterval.as_str()].contains(&note.id.as_str())
            || result.users == result.enrolled_users
    });

    if result.users < result.enrolled_users {
        let text = "users, means and totals are of everyone so far; lifts are the result's, which counts only users who have \
                    had time to convert";
        answer.notes.push(QueryNote {
            id: FindingId::Early.as_str().to_owned(),
            text: text.to_owned(),
        });
    }

    answer.result = Some(result);
}

fn restated(row: &QueryRow, result: &ExperimentResult) -> Option<QueryRow> {
    let metric = result.metrics.iter().find(|metric_result| {
        metric_result
            .metric
            .as_ref()
            .is_some_and(|metric| metric.metric == row.metric)
    })?;

    let cell = metric
        .cells
        .iter()
        .find(|cell| cell.variant == row.variant)?;

    Some(QueryRow {
        lift: cell.lift,
        lift_lower: cell.lift_lower,
        lift_upper: cell.lift_upper,
        p_value: cell.p_value,
        difference: cell.difference,
        difference_lower: cell.difference_lower,
        difference_upper: cell.difference_upper,
        unadjusted_lift: cell.unadjusted_lift,
        variance_reduction: cell.variance_reduction,
        ..row.clone()
    })
}
