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
use crate::experiments::optimizer::has_phases;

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
        kinds.push(Kind::ExperimentSwitchedOff);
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
    if has_phases(&after.record) && after.record.generations.len() > before.record.generations.len()
    {
        kinds.push(Kind::ExperimentRestarted { users });
    } else if !is_off && new.record.trip.is_none() {
        let movers = movers(before, after, named).into_iter();
        kinds.extend(movers.map(|by| Kind::EnrolledUsersMoved { by, users }));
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
        .map(|by| finding(&experiment.record, Kind::EnrolledUsersMoved { by, users }))
        .collect()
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

    if named.split && before.record.runs != after.record.runs {
        movers.push(Mover::Split);
    }
    movers.extend(after.audience.narrowed_since(&before.audience));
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
