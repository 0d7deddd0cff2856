//! Measures a metric and the traffic for the plan of a test, among the users whom a design from a goal would use.

use std::sync::Arc;

use featureops_core::{offload, refusal};
use featureops_evaluation::BUCKETS;
use featureops_memory::design::{FROM_HISTORY, Observed};
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::v1::measured_baseline::Group;
use featureops_proto::v1::{
    AuditRecord, DesignExperimentRequest, Experiment, GoalDesign, MeasuredBaseline, SegmentBaseline,
};
use featureops_proto::{environment_of, unix_ms};
use featureops_state::State;
use featureops_text::format::share_text;
use tonic::Status;

use super::design::findings;
use crate::Automation;
use crate::insights::traffic::Traffic;

const AUDIT_PAGE: usize = 1_000;

pub(super) async fn measure(
    automation: &Arc<Automation>,
    request: DesignExperimentRequest,
) -> Result<GoalDesign, Status> {
    let environment = environment_of(&request.parent)
        .map_err(refusal::bad_name("parent"))?
        .to_owned();

    let gathered = super::design::sampled_users(automation, &environment).await;
    let run = move |automation: &Automation| {
        let state = automation.replica.copy();
        let metric = request.metric.as_str();
        if state.metric(&environment, metric).is_none() {
            return Err(refusal::not_found("metric", metric));
        }

        let found = findings(
            automation,
            &state,
            &gathered,
            &environment,
            metric,
            &request,
        );
        let mut notes = found.notes;
        let sampled_users = found.sampled_users;
        let measured = found.observed.and_then(|observed| {
            let (mean, variance) = *observed.baselines.get(metric)?;
            let mut measured = MeasuredBaseline {
                mean,
                variance,
                groups: observed.segments.iter().map(|segment| group(segment, sampled_users)).collect(),
                ..MeasuredBaseline::default()
            };

            if observed.experiment == FROM_HISTORY {
                measured.daily_users = vec![observed.users];
                notes.push("The daily users are those of the busiest recent day, for any flag. Returning users join a test only once, so it may take longer.".to_owned());
            } else {
                measured.daily_users = arrivals(&state, &environment, &observed, &mut notes);
                measured.experiment = observed.experiment;
            }
            Some(measured)
        });

        Ok(GoalDesign {
            metric: metric.to_owned(),
            measured,
            notes,
            ..GoalDesign::default()
        })
    };

    offload(automation, run).await
}

fn group(segment: &SegmentBaseline, sampled_users: Option<usize>) -> Group {
    let users = f64::from(segment.users);
    let with_attribute = users + f64::from(segment.other_users);
    Group {
        attribute: segment.attribute.clone(),
        value: segment.value.clone(),
        share: users / sampled_users.map_or(with_attribute, |all| all as f64),
        mean: segment.mean,
        variance: segment.variance,
    }
}

/// When the experiment's share was last changed after its start.
fn share_change_ms(state: &State, experiment: &Experiment) -> Option<i64> {
    if experiment.layer.is_empty() {
        return None;
    }
    let start_ms = unix_ms(experiment.start_time.as_ref()?);
    let time_ms = |record: &AuditRecord| record.time.as_ref().map_or(0, unix_ms);
    let is_change = |record: &AuditRecord| {
        record.action == AuditAction::ExperimentSetLayerShare.as_str()
            && record.resource == experiment.name
            && record.refused.is_empty()
    };

    let pages = std::iter::successors(Some(state.audit(0, AUDIT_PAGE)), |page| {
        Some(state.audit(page.last()?.number, AUDIT_PAGE))
    });
    pages
        .flatten()
        .take_while(|record| time_ms(record) > start_ms)
        .find(is_change)
        .map(|record| time_ms(&record))
}

/// The new users that the observed experiment's whole audience brought on each day of its enrollment.
fn arrivals(
    state: &State,
    environment: &str,
    observed: &Observed,
    notes: &mut Vec<String>,
) -> Vec<f64> {
    let key = &observed.experiment;
    let Some(view) = state.experiment_view(environment, key) else {
        return Vec::new();
    };
    let experiment = &view.experiment;
    let closed = experiment.enrollment_close_time.or(experiment.end_time);
    let end_ms = closed.as_ref().map_or(state.log_time_ms(), unix_ms);

    // A thinned ledger's series holds only a part of the traffic.
    let mut daily = Traffic::until(state, environment, key, &view, end_ms).daily();
    if let Some(change_ms) = share_change_ms(state, experiment) {
        // The series' days end with its last whole hour.
        let whole_days = (end_ms - end_ms % HOUR_MS - change_ms) / DAY_MS;
        let usable_days = usize::try_from(whole_days).unwrap_or(0);
        daily = daily.split_off(daily.len().saturating_sub(usable_days));
        if daily.is_empty() || view.kept < 1.0 {
            notes.push(format!(
                "The share of {key} was changed, and its traffic since then is not known by the day."
            ));
            return Vec::new();
        }
        notes.push(format!(
            "The daily users are those since the share of {key} was last changed."
        ));
    } else if daily.is_empty() || view.kept < 1.0 {
        let start_ms = experiment.start_time.as_ref().map_or(end_ms, unix_ms);
        let days = (end_ms - start_ms) as f64 / DAY_MS as f64;
        if days < 1.0 {
            notes.push(format!(
                "{key} has enrolled users for less than a day, so its users are taken for a whole day's."
            ));
        }
        daily = vec![observed.users / days.max(1.0)];
    }

    if !experiment.audience.is_empty() {
        notes.push(format!(
            "{key} took only the users of the segment {}, so these figures are theirs.",
            experiment.audience
        ));
    }

    let share = experiment.layer_share_basis_points;
    if (1..BUCKETS).contains(&share) {
        let factor = f64::from(BUCKETS) / f64::from(share);
        daily.iter_mut().for_each(|users| *users *= factor);
        notes.push(format!(
            "The daily users are scaled up from {}, the last share of {key}.",
            share_text(share)
        ));
    }

    daily
}
