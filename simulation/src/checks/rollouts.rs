//! N1 to N4: rollouts, judged by their flags' versions, a person's acknowledged actions and what users were served.

use std::collections::BTreeMap;

use featureops_proto::v1::change_rollout_request::Action;
use featureops_proto::v1::rollout::State;

use super::Finding;
use crate::workload::features::Observed;
use crate::workload::rollouts::{Kind, Rollout, Step, Version};

/// The version that a person's cancellation made.
fn cancellation(rollout: &Rollout) -> Option<&Version> {
    rollout
        .versions
        .iter()
        .rfind(|version| version.by_person)
        .filter(|_| rollout.actions.contains(&Action::Cancel))
}

/// N1: the stages come one by one and in order, and only a person ends one before its time.
pub fn staged(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for rollout in &observed.rollouts {
        let flag = &rollout.flag;
        let versions = &rollout.versions;
        let stages = rollout
            .stages
            .iter()
            .map(|stage| (Step::Share(stage.basis_points), stage.seconds));

        let mut plan = stages.chain([(Step::Complete, 0)]);
        let mut share = 0;
        let mut due_ms = i64::MIN;
        let end = cancellation(rollout).map_or(u64::MAX, |version| version.number);
        for version in versions.iter().filter(|version| version.number < end) {
            match version.step {
                // After a step down, no further stage is due.
                Step::Share(lower) if lower < share && rollout.kind == Kind::Harmful => {
                    plan.by_ref().for_each(drop);
                    share = lower;
                    continue;
                }
                Step::Share(higher) => share = higher,
                Step::Complete => {}
                Step::Switch | Step::Trip | Step::Other => continue,
            }

            let next = plan.next();
            finding.case(next.is_some_and(|(step, _)| step == version.step), || {
                format!("{flag}: {version:?} is not the next stage, {next:?}: {versions:?}")
            });
            finding.case(version.by_person || version.time_ms >= due_ms, || {
                format!("{flag}: {version:?} came before {due_ms}")
            });
            due_ms = version.time_ms + next.map_or(0, |(_, seconds)| i64::from(seconds) * 1_000);
        }
    }

    finding
}

/// N2: a user who has a harmless variant keeps it at every later version, on any node, until a cancellation.
pub fn sticky(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for rollout in observed
        .rollouts
        .iter()
        .filter(|rollout| rollout.kind != Kind::Harmful)
    {
        let mut first = BTreeMap::new();
        for assignment in rollout
            .assignments
            .iter()
            .filter(|assignment| assignment.has_variant)
        {
            let since = first.entry(assignment.user).or_insert(u64::MAX);
            *since = assignment.flag_version.min(*since);
        }

        let end = cancellation(rollout).map_or(u64::MAX, |version| version.number);
        for assignment in &rollout.assignments {
            if first
                .get(&assignment.user)
                .is_some_and(|since| (*since..end).contains(&assignment.flag_version))
            {
                finding.case(assignment.has_variant, || {
                    format!("{}: a user lost the variant: {assignment:?}", rollout.flag)
                });
            }
        }
    }

    finding
}

/// N3: a harmless rollout completes and is never rolled back. A harmful one never completes. It is undone, or stopped by the
/// kill switch if it asked for that.
pub fn ends(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for rollout in &observed.rollouts {
        let Rollout {
            flag,
            state,
            versions,
            ..
        } = rollout;

        let (expected, forbidden) = match rollout.kind {
            Kind::Harmful => (State::RolledBack, Step::Complete),
            _ if rollout.actions.contains(&Action::Cancel) => (State::Cancelled, Step::Trip),
            _ => (State::Completed, Step::Trip),
        };

        let holds = *state == expected || (*state == State::Running && !rollout.had_time);
        finding.case(
            holds && versions.iter().all(|version| version.step != forbidden),
            || format!("{flag} should be {expected:?}, and is {state:?}: {versions:?}"),
        );

        if *state == State::RolledBack {
            let has = |step: Step| versions.iter().any(|version| version.step == step);
            finding.case(
                has(Step::Trip) == rollout.trips && has(Step::Share(0)) != rollout.trips,
                || format!("{flag} was rolled back in the wrong way: {versions:?}"),
            );
        }
    }

    finding
}

/// N4: each acknowledged action took effect once and in order, and nothing automatic follows a pause or a cancellation.
pub fn obeys(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for rollout in observed
        .rollouts
        .iter()
        .filter(|rollout| rollout.kind == Kind::Manual)
    {
        let Rollout {
            flag,
            actions,
            versions,
            ..
        } = rollout;

        let mut remaining = actions.iter();
        let mut is_stopped = false;
        for version in versions.iter().skip(1) {
            let holds = if version.by_person {
                let action = remaining.next();
                is_stopped = matches!(action, Some(Action::Pause | Action::Cancel));
                matches!(
                    (action, version.step),
                    (Some(Action::Pause | Action::Resume), Step::Switch)
                        | (Some(Action::Advance), Step::Share(1..) | Step::Complete)
                        | (Some(Action::Cancel), Step::Share(0))
                )
            } else {
                !is_stopped || !matches!(version.step, Step::Share(_) | Step::Complete)
            };

            finding.case(holds, || {
                format!("{flag}: {version:?} contradicts the actions {actions:?}: {versions:?}")
            });
        }

        finding.case(remaining.next().is_none(), || {
            format!("{flag}: one of {actions:?} was lost: {versions:?}")
        });
    }

    finding
}
