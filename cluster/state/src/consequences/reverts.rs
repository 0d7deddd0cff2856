//! What rests on a decision that a write reverts, and the excluded variants that a write leaves out or tests again.

use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Decision, Flag, Rule};
use featureops_proto::{Collection, Name};

use super::flags::live;
use super::picture::FlagPicture;
use super::{Finding, Kind};
use crate::State;
use crate::experiments::allocation::weights_of;
use crate::experiments::exclusions;
use crate::state::{Key, key};

/// The later moves that a finding lists. It counts the others.
const MAX_MOVES: usize = 5;

/// What was built on a decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Dependent {
    /// Later decisions that moved traffic further, and whose split the revert replaces. The newest are listed.
    Moves { numbers: Vec<u64>, count: usize },
    /// A later experiment, which goes on serving the shipped variant.
    Experiment(String),
    /// A campaign's round, which ends because its control was the shipped variant.
    Round(String),
    /// A later rule, which goes on serving the shipped variant.
    Rule(String),
    /// The shipped variant has become the flag's safe variant.
    SafeVariant,
    /// Another flag, which requires the shipped variant.
    Prerequisite(String),
}

fn serves(rule: &Rule, variant: &str) -> bool {
    match &rule.serve {
        Some(Serve::Variant(served)) => served == variant,
        Some(Serve::Split(split)) => {
            let mut parts = split.variants.iter();
            parts.any(|part| part.variant == variant && part.weight_basis_points > 0)
        }
        Some(Serve::Ramp(ramp)) => ramp.variant == variant || ramp.otherwise == variant,
        None => false,
    }
}

fn variants(record: &ExperimentRecord) -> impl Iterator<Item = &String> {
    let arms = record
        .definition
        .iter()
        .flat_map(|definition| &definition.arms);
    arms.map(|arm| &arm.variant)
}

/// The findings about a decision that the write has reverted.
pub(super) fn of_revert(
    state: &State,
    number: u64,
    id: &Key,
    old: &FlagPicture,
    new: &FlagPicture,
) -> Vec<Finding> {
    let Some((_, decision)) = state
        .decisions
        .get(number)
        .filter(|(flag, decision)| *flag == id && decision.status() == Status::Reverted)
    else {
        return Vec::new();
    };

    let built = |dependent| Kind::BuiltOnDecision {
        variant: decision.variant.clone(),
        dependent,
    };
    let kinds: Vec<Kind> = match (decision.action(), &new.experiment) {
        (Action::Promote, _) => built_on_ship(state, id, decision, old, new)
            .into_iter()
            .map(built)
            .collect(),
        (Action::Reallocate, Some(experiment)) => {
            let moves = replaced_moves(state, id, decision, &experiment.record);
            let kept = kept_exclusions(decision, &experiment.record);
            moves.map(built).into_iter().chain(kept).collect()
        }
        _ => Vec::new(),
    };

    let finding = |kind| Finding {
        subject: decision.name.clone(),
        flag: id.1.clone(),
        kind,
    };
    kinds.into_iter().map(finding).collect()
}

fn built_on_ship(
    state: &State,
    id: &Key,
    ship: &Decision,
    old: &FlagPicture,
    new: &FlagPicture,
) -> Vec<Dependent> {
    let Some(present) = live(&new.record) else {
        return Vec::new();
    };
    let variant = &ship.variant;
    let mut found = Vec::new();

    match (&old.experiment, &new.experiment) {
        (_, Some(later)) if variants(&later.record).any(|tested| tested == variant) => {
            found.push(Dependent::Experiment(later.record.experiment.clone()));
        }
        (Some(round), None) => found.push(Dependent::Round(round.record.experiment.clone())),
        _ => {}
    }

    let before = state
        .definitions_around(id, ship)
        .map_or_else(Flag::default, |(before, _)| before);
    let is_older = |rule: &Rule| {
        before
            .rules
            .iter()
            .any(|old| old.id == rule.id && serves(old, variant))
    };
    let rules = present
        .rules
        .iter()
        .filter(|rule| serves(rule, variant) && !is_older(rule));
    found.extend(rules.map(|rule| Dependent::Rule(rule.id.clone())));
    if present.safe_variant() == variant && before.safe_variant() != variant {
        found.push(Dependent::SafeVariant);
    }

    let restored = present.default_variant();
    let requires_it = |dependent: &&String| {
        let flag = state
            .flags
            .get(&key(&id.0, dependent))
            .and_then(|record| live(record));
        flag.iter()
            .flat_map(|flag| &flag.prerequisites)
            .any(|required| {
                required.flag == id.1
                    && required.variants.contains(variant)
                    && required.variants.iter().all(|allowed| allowed != restored)
            })
    };
    let dependents = state.dependents.of(&id.0, &id.1).filter(requires_it);
    found.extend(dependents.cloned().map(Dependent::Prerequisite));
    found
}

/// Reverting a removal leaves later moves in force, and reverting a move leaves later removals.
fn replaced_moves(
    state: &State,
    id: &Key,
    decision: &Decision,
    record: &ExperimentRecord,
) -> Option<Dependent> {
    let is_move =
        |made: &Decision| made.guard.is_none() && exclusions::removed_by(record, made).is_empty();
    let mut numbers = state.later_moves(id, decision);
    numbers.retain(|number| {
        state
            .decisions
            .get(*number)
            .is_some_and(|(_, later)| is_move(later))
    });

    let count = numbers.len();
    numbers.truncate(MAX_MOVES);
    numbers.reverse();
    (count > 0 && is_move(decision)).then_some(Dependent::Moves { numbers, count })
}

/// The variants that had traffic before the decision, and do not get it back.
fn kept_exclusions(decision: &Decision, record: &ExperimentRecord) -> Vec<Kind> {
    let runs = decision
        .inverse
        .as_ref()
        .map_or(&[][..], |inverse| &inverse.runs);
    let weights = weights_of(runs, variants(record).count());
    let had_traffic = variants(record)
        .zip(weights)
        .filter(|(_, weight)| *weight > 0);

    had_traffic
        .filter_map(|(variant, _)| {
            record
                .exclusions
                .iter()
                .find(|exclusion| exclusion.variant == *variant)
        })
        .map(|exclusion| Kind::ExclusionKept {
            variant: exclusion.variant.clone(),
            decision: exclusion.decision.clone(),
        })
        .collect()
}

/// The variants of an experiment that has just started, which were excluded when they were last tested on the flag.
pub(super) fn of_start(
    state: &State,
    id: &Key,
    old: &FlagPicture,
    new: &FlagPicture,
) -> Vec<Finding> {
    let Some(started) = new.experiment.as_ref().map(|experiment| &experiment.record) else {
        return Vec::new();
    };
    if old.record.experiment == started.number {
        return Vec::new();
    }

    let earlier: Vec<&ExperimentRecord> = state
        .experiments
        .values()
        .map(AsRef::as_ref)
        .filter(|record| record.end_ms != 0 && record.start_ms != 0 && record.environment == id.0)
        .filter(|record| {
            record
                .definition
                .as_ref()
                .is_some_and(|definition| definition.flag == id.1)
        })
        .collect();

    let finding = |variant: &String| {
        let tests = earlier
            .iter()
            .filter(|record| variants(record).any(|tested| tested == variant));
        let last = tests.max_by_key(|record| record.start_ms)?;
        last.exclusions
            .iter()
            .find(|exclusion| exclusion.variant == *variant)?;
        Some(Finding {
            subject: Name::format(&id.0, Collection::Experiments, &started.experiment),
            flag: id.1.clone(),
            kind: Kind::ExcludedVariantTested {
                variant: variant.clone(),
                experiment: last.experiment.clone(),
            },
        })
    };
    variants(started).skip(1).filter_map(finding).collect()
}
