//! What a write does to the result of an experiment that goes on.

use std::sync::Arc;

use featureops_proto::log::{ExperimentRecord, FlagRecord};
use featureops_proto::{Collection, Name};

use super::audience::Audience;
use super::flags::{has_new_value, live};
use super::picture::{ExperimentPicture, FlagPicture, Picture};
use super::reach::Named;
use super::{Finding, Kind, Mover};
use crate::State;
use crate::apply::audience::rule_id;
use crate::experiments::enrollment_close_ms;
use crate::experiments::optimizer::{follow_up_end_ms, has_phases};

fn finding(record: &ExperimentRecord, kind: Kind) -> Finding {
    let definition = record.definition.as_ref();
    Finding {
        subject: Name::format(
            &record.environment,
            Collection::Experiments,
            &record.experiment,
        ),
        flag: definition.map_or_else(String::new, |definition| definition.flag.clone()),
        kind,
    }
}

pub(super) fn compare(old: &FlagPicture, new: &FlagPicture, named: Named) -> Vec<Finding> {
    let Some((before, after)) = old.experiment.as_ref().zip(new.experiment.as_ref()) else {
        return Vec::new();
    };
    if before.record.number != after.record.number {
        return Vec::new();
    }

    let mut kinds: Vec<Kind> = after
        .record
        .definition
        .iter()
        .flat_map(|definition| &definition.arms)
        .filter(|arm| has_new_value(&old.record, &new.record, &arm.variant))
        .map(|arm| Kind::ExperimentValueChanged {
            variant: arm.variant.clone(),
        })
        .collect();

    let [was_off, is_off] =
        [old, new].map(|picture| live(&picture.record).is_none_or(|flag| flag.disabled));
    if is_off && !was_off {
        let dilutes = goes_on_counting(after);
        kinds.push(Kind::ExperimentSwitchedOff { dilutes });
    }

    let rule = rule_id(after.record.number);
    let has_audience = |picture: &FlagPicture| {
        live(&picture.record).map(|flag| flag.rules.iter().any(|held| held.id == rule))
    };
    if has_audience(old) == Some(true) && has_audience(new) == Some(false) {
        kinds.push(Kind::ExperimentAudienceLost { rule });
    }

    // A new phase enrolls everyone anew, and one follows every kill switch.
    let users = before.users;
    let movers = movers(before, after, named);
    let is_restarted = has_new_phase(before, after);
    let is_resumed = old.record.trip.is_some();
    if is_restarted && !is_resumed && follow_up_end_ms(&before.record).is_some() {
        kinds.push(Kind::ExperimentReopened);
    } else if is_restarted && (is_resumed || movers.is_empty()) {
        kinds.push(Kind::ExperimentRestarted { users });
    } else if !is_off && new.record.trip.is_none() {
        kinds.extend(movers.into_iter().map(|by| moved(after, by, users)));
    }

    kinds
        .into_iter()
        .map(|kind| finding(&after.record, kind))
        .collect()
}

/// The ramps and rollouts of required flags that will take users from an experiment which the write has started.
pub(super) fn ramps_ahead(state: &State, old: &FlagPicture, now: &FlagPicture) -> Vec<Finding> {
    let Some(experiment) = &now.experiment else {
        return Vec::new();
    };
    if old.record.experiment == now.record.experiment {
        return Vec::new();
    }

    let end_ms = state.enrollment_end_ms(&experiment.record);
    let flags = experiment.audience.ramping_out(end_ms).into_iter();
    flags
        .map(|fading| finding(&experiment.record, fading.into_kind()))
        .collect()
}

/// Whom the flag's experiment loses once a flag that it requires has the record `required`.
pub(super) fn moved_by(
    state: &State,
    now: &FlagPicture,
    required: &Arc<FlagRecord>,
) -> Vec<Finding> {
    let is_served = live(&now.record).is_some_and(|flag| !flag.disabled);
    let Some(experiment) = &now.experiment else {
        return Vec::new();
    };
    if !is_served || now.record.trip.is_some() {
        return Vec::new();
    }

    let users = experiment.users;
    Audience::of(state, &now.record, Some(required))
        .narrowed_since(&experiment.audience)
        .into_iter()
        .map(|by| finding(&experiment.record, moved(experiment, by, users)))
        .collect()
}

/// Whether the flag's experiment begins its next phase once the flag, or one that it requires, has the record `then`.
pub(super) fn reopened_by(state: &State, now: &FlagPicture, then: &FlagRecord) -> Option<Finding> {
    let experiment = now.experiment.as_ref()?;
    let awaits_phase = experiment.follows_audience
        && follow_up_end_ms(&experiment.record).is_some()
        && enrollment_close_ms(&experiment.record).is_none();
    if !awaits_phase {
        return None;
    }

    let barrier = if then.flag == now.record.flag {
        state.barrier_with(then, None, None)
    } else {
        state.barrier_with(&now.record, None, Some(then))
    };
    barrier
        .is_none()
        .then(|| finding(&experiment.record, Kind::ExperimentReopened))
}

/// Whether users who leave the experiment still count for their variant.
fn goes_on_counting(experiment: &ExperimentPicture) -> bool {
    !experiment.follows_audience && follow_up_end_ms(&experiment.record).is_none()
}

fn moved(experiment: &ExperimentPicture, by: Mover, users: u64) -> Kind {
    let dilutes = by == Mover::Split || goes_on_counting(experiment);
    Kind::EnrolledUsersMoved { by, users, dilutes }
}

fn has_new_phase(before: &ExperimentPicture, after: &ExperimentPicture) -> bool {
    has_phases(&after.record) && after.record.generations.len() > before.record.generations.len()
}

fn movers(before: &ExperimentPicture, after: &ExperimentPicture, named: Named) -> Vec<Mover> {
    let earlier_share = |id: &str| {
        let holdout = before.holdouts.iter().find(|share| share.holdout == id);
        holdout.map_or(0, |share| share.basis_points)
    };
    let mut movers: Vec<Mover> = after
        .holdouts
        .iter()
        .filter(|share| share.basis_points > earlier_share(&share.holdout))
        .map(|share| Mover::Holdout(share.holdout.clone()))
        .collect();

    let goes_on = !has_new_phase(before, after) && follow_up_end_ms(&after.record).is_none();
    if goes_on && named.split && before.record.runs != after.record.runs {
        movers.push(Mover::Split);
    }
    movers.extend(after.audience.narrowed_since(&before.audience));

    // The phase goes on if a list has taken few of its users, or none.
    if goes_on && after.follows_audience && before.users > 0 {
        movers.retain(|mover| !matches!(mover, Mover::Segment(_)));
    }
    movers
}

/// The experiments whose present phase is judged from the history, if that was turned off.
pub(super) fn lost_history(state: &State, before: &Picture, after: &Picture) -> Vec<Finding> {
    if after.records_history || !before.records_history {
        return Vec::new();
    }

    let loss = |record: &ExperimentRecord| {
        let inputs = state
            .result_inputs(record.number, record.generations.len() as u32)
            .filter(|inputs| inputs.from_history)?;
        let metrics = inputs
            .metrics
            .into_iter()
            .filter(|metric| metric.needs_history || metric.added_later)
            .map(|metric| metric.metric)
            .collect();

        let kind = Kind::ExperimentHistoryLost {
            metrics,
            excluded_segments: inputs.excluded_segments,
        };
        Some(finding(record, kind))
    };

    state
        .unarchived_experiments()
        .filter(|record| !record.generations.is_empty() && record.end_ms == 0)
        .filter_map(loss)
        .collect()
}
