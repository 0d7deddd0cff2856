//! The part of a review that looks beyond the changed definitions: how far experiments can go, their results, dependent flags
//! and the predicted impact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_api::rpc::experiment_service_server::ExperimentService as _;
use featureops_api::rpc::impact_service_server::ImpactService as _;
use featureops_core::definition;
use featureops_core::targeting::share::ALL;
use featureops_evaluation::lint;
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::flag::serving;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::experiment::{Policy, State as Phase};
use featureops_proto::v1::{self, AutonomyLevel, ChangeReview, Experiment, ExperimentReview, Flag};
use featureops_state::State;
use featureops_text::format::key_of;

use crate::caller::Caller;
use crate::services::experiment::Experiments;
use crate::services::impact::Impacts;

const MAX_IMPACTS: usize = 3;
const MAX_EXPERIMENTS: usize = 8;
const MAX_FLAGS: usize = 200;
/// Of the items that a review leaves out.
const MAX_NAMED: usize = 10;
const DEFAULT_CAP: u32 = 2_000;

/// How the warning about a review's `dependent_flags` begins.
pub const CHECK_DEPENDENTS: &str = "Check the flags that require it";

pub fn dependents_warning(names: &str) -> String {
    format!("{CHECK_DEPENDENTS}, because their users change too: {names}.")
}

/// An upper bound for each variant, from the plan alone.
fn highest(experiment: &Experiment, autonomy: AutonomyLevel) -> BTreeMap<String, u32> {
    let now = experiment
        .allocation
        .as_ref()
        .map_or(&[][..], |allocation| &allocation.weights_basis_points);

    let bound = |(at, arm): (usize, &v1::Arm)| {
        let cap = if arm.established {
            ALL
        } else {
            experiment.new_arm_cap_basis_points.unwrap_or(DEFAULT_CAP)
        };

        let steps = experiment.ramp_steps.iter().map(|step| step.basis_points);
        let reach = match experiment.policy() {
            _ if autonomy >= AutonomyLevel::A5Autopilot => ALL,
            _ if autonomy < AutonomyLevel::A4Bounded => 0,
            Policy::Fixed => 0,
            Policy::Ramp => steps.max().unwrap_or(0),
            Policy::Thompson | Policy::Unspecified => {
                cap.min(ALL.saturating_sub(experiment.control_floor_basis_points))
            }
        };

        (
            arm.variant.clone(),
            reach.max(now.get(at).copied().unwrap_or(0)),
        )
    };

    experiment
        .arms
        .iter()
        .enumerate()
        .skip(1)
        .map(bound)
        .collect()
}

fn experiment_of(environment: &str, state: &State, command: &Command) -> Option<String> {
    let of_flag = |name: &str| {
        let flag = state
            .environment_flags(environment)
            .find(|record| record.flag == key_of(name))?;
        state
            .experiment_by_number(flag.experiment)
            .map(|experiment| experiment.name)
    };
    match command {
        Command::StartExperiment(start) => Some(start.name.clone()),
        Command::StopExperiment(stop) => Some(stop.name.clone()),
        Command::SetAllocation(set_allocation) => Some(set_allocation.name.clone()),
        Command::SetLayerShare(set_share) => Some(set_share.name.clone()),
        Command::SetFlagAutonomy(set_autonomy) => of_flag(&set_autonomy.name),
        Command::ResumeFlag(resume) => of_flag(&resume.name),
        _ => None,
    }
}

/// Whether variants have other names, and every audience keeps its values.
fn is_rename(old: &Flag, new: &Flag) -> bool {
    let is_same = |part: &lint::Part| {
        let is_kept = |(name, share): (&String, &f64)| {
            part.after.iter().any(|(new_name, new_share)| {
                new_share == share && new.variants.get(new_name) == old.variants.get(name)
            })
        };
        !part.before.is_empty() && part.before.iter().all(is_kept)
    };
    old.variants.keys().ne(new.variants.keys())
        && old.prerequisites == new.prerequisites
        && lint::partition(old, new).iter().all(is_same)
}

/// Names the flags or experiments for which the review has no room for `what`.
pub(super) fn note_left_out(review: &mut ChangeReview, what: &str, keys: &[&str]) {
    if keys.is_empty() {
        return;
    }

    let keys = Cut::new(keys, MAX_NAMED).joined(", ");
    let note = format!("This review has no room for the {what} of {keys}.");
    // A stored review may have the note among its warnings.
    if !(review.notes.contains(&note) || review.warnings.contains(&note)) {
        review.notes.push(note);
    }
}

/// Adds what the state tells. Returns the definitions whose impact is to be predicted.
pub fn add(
    review: &mut ChangeReview,
    environment: &str,
    before: &State,
    after: &State,
    commands: &[Command],
    flags: &[String],
) -> Vec<Flag> {
    let names: BTreeSet<String> = commands
        .iter()
        .filter_map(|command| experiment_of(environment, after, command))
        .collect();

    let mut experiments = names.iter().filter_map(|name| {
        let key = key_of(name);
        Some((key, after.experiment(environment, key)?))
    });
    for (_, experiment) in experiments.by_ref().take(MAX_EXPERIMENTS) {
        let levels = after
            .flag(environment, &experiment.flag)
            .and_then(|flag| flag.autonomy);
        let autonomy = levels.map_or(AutonomyLevel::A2Recommend, |levels| levels.growth());
        review.experiments.push(ExperimentReview {
            highest_basis_points: if experiment.state() == Phase::Stopped {
                BTreeMap::new()
            } else {
                highest(&experiment, autonomy)
            },
            autonomy: autonomy.into(),
            experiment: Some(Experiment {
                allocation: None,
                ..experiment
            }),
            result: None,
        });
    }

    let left_out = Vec::from_iter(experiments.map(|(key, _)| key));
    note_left_out(review, "plan and result", &left_out);

    let mut drafts = Vec::new();
    let mut unassessed = Vec::new();
    let mut dependents = BTreeSet::new();
    for (key, new) in flags
        .iter()
        .take(MAX_FLAGS)
        .filter_map(|key| Some((key.as_str(), after.flag(environment, key)?)))
    {
        review
            .statuses
            .insert(key.to_owned(), lint::status(&new, after.log_time_ms()));
        let Some(old) = before.flag(environment, key) else {
            continue;
        };
        let is_edited = serving(&old) != serving(&new);
        if is_edited || (&old.trip, &old.allocation) != (&new.trip, &new.allocation) {
            dependents.extend(before.resting_on(environment, key));
        }

        // A prediction compares two definitions under today's trip and allocation.
        let is_comparable = old.trip.is_none()
            && old.allocation == new.allocation
            && !old.archived
            && !new.archived;

        // Today's users cannot be evaluated against a segment that this change creates.
        let has_segments = after
            .segments_asked(environment, [&new])
            .iter()
            .all(|segment| before.segment(environment, segment).is_some());

        let is_assessable = is_edited && is_comparable && has_segments && !is_rename(&old, &new);
        if is_assessable && drafts.len() >= MAX_IMPACTS {
            unassessed.push(key);
        } else if is_assessable {
            let end = after
                .at_rollout_end(environment, key)
                .filter(|_| old.rollout_basis_points.is_none());
            drafts.push(definition::without_log(end.unwrap_or(new)));
        }
    }

    note_left_out(review, "impact estimate", &unassessed);

    let dependents = Cut::new(dependents, MAX_FLAGS);
    let names = dependents.joined(", ");
    (review.dependent_flags, _) = dependents.into_parts();
    if !review.dependent_flags.is_empty() {
        review.warnings.push(dependents_warning(&names));
    }

    drafts
}

/// Adds results and predictions. What cannot be had is named in a warning.
pub async fn add_readings(caller: &Caller, review: &mut ChangeReview, drafts: Vec<Flag>) {
    for experiment_review in &mut review.experiments {
        let name = experiment_review
            .experiment
            .as_ref()
            .map(|experiment| experiment.name.clone())
            .unwrap_or_default();

        let is_started = |state: &State| {
            state
                .experiment(&caller.environment, key_of(&name))
                .is_some_and(|experiment| experiment.start_time.is_some())
        };

        if !caller.host.replica.read(is_started) {
            continue;
        }
        let request = caller.request(v1::GetExperimentStatusRequest { name: name.clone() });
        match Experiments(Arc::clone(&caller.host))
            .get_experiment_status(request)
            .await
        {
            Ok(status) => {
                experiment_review.result = Some(
                    featureops_text::results::fallback::of_status(status.get_ref()).into_owned(),
                )
            }
            Err(error) => review.warnings.push(format!(
                "The result of {} cannot be read: {}.",
                key_of(&name),
                error.message()
            )),
        }
    }

    for flag in drafts
        .into_iter()
        .filter(|_| caller.may_call("ImpactService/AssessImpact").is_ok())
    {
        let name = flag.name.clone();
        let draft = Some(v1::FlagDraft {
            flag: Some(flag),
            update_mask: None,
        });

        let mut request = caller.request(v1::AssessImpactRequest {
            name: name.clone(),
            draft,
            ..Default::default()
        });
        // The write waits for its review, so a node that hangs must not hold it up.
        request
            .extensions_mut()
            .insert(featureops_core::gather::Wait::Brief);

        let assessed = Impacts(Arc::clone(&caller.host))
            .assess_impact(request)
            .await;
        let unknown = |error: tonic::Status| v1::ImpactAssessment {
            notes: vec![format!("No prediction: {}", error.message())],
            ..Default::default()
        };

        let assessed = assessed.map_or_else(unknown, tonic::Response::into_inner);
        review.impacts.insert(key_of(&name).to_owned(), assessed);
    }
}
