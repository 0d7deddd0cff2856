//! A draft of a flag, compiled beside the current definition so that contexts can be replayed through both.

use std::collections::BTreeSet;

use featureops_core::{Core, definition, refusal};
use featureops_evaluation::{CompiledFlag, Context, Snapshot, compile, evaluate_flag};
use featureops_proto::timestamp;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, FlagDraft, Ramp, Rule, ScheduledChange};
use prost_types::Struct;
use serde_json::Value as Json;
use tonic::Status;

/// The flag as `SetFlag` would leave it.
///
/// # Errors
/// The draft is invalid, or there is none and the flag has no obvious next variant.
pub fn apply(current: &Flag, draft: Option<FlagDraft>) -> Result<Flag, Status> {
    let Some(FlagDraft { flag, update_mask }) = draft else {
        let mut others =
            current.variants.keys().filter(|name| Some(*name) != current.default_variant.as_ref());
        return match (others.next(), others.next()) {
            (Some(other), None) => Ok(Flag { default_variant: Some(other.clone()), ..current.clone() }),
            _ => Err(refusal::invalid("draft", "", "describe the change with --default, --rule or --file")),
        };
    };
    let mut next = definition::changed(current.clone(), &ScheduledChange { base: None, flag, update_mask })?;
    featureops_state::settle_sticky_splits(&mut next, Some(current))
        .map_err(|error| refusal::refused(&error))?;
    Ok(Flag { allocation: current.allocation.clone(), trip: current.trip.clone(), ..next })
}

pub(super) fn ramps(flag: &Flag) -> impl Iterator<Item = &Ramp> {
    flag.rules.iter().filter_map(|rule| match &rule.serve {
        Some(Serve::Ramp(ramp)) => Some(ramp),
        _ => None,
    })
}

/// The rules of `flag` that `other` lacks.
pub(super) fn rules_only_in<'a>(flag: &'a Flag, other: &'a Flag) -> impl Iterator<Item = &'a Rule> {
    let same = |a: &Rule, b: &Rule| a.conditions == b.conditions && a.serve == b.serve;
    flag.rules.iter().filter(move |rule| !other.rules.iter().any(|known| same(rule, known)))
}

/// The attributes that a flag reads: directly, or through segments, shared evaluators and prerequisites.
pub(super) fn attributes(core: &Core, environment: &str, flag: &Flag) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    core.replica.read(|state| {
        let prerequisites = state.rested_on(environment, std::slice::from_ref(flag));
        let shared = state.environment(environment).evaluators;
        for flag in prerequisites.values().chain([flag]) {
            let asked = state.segments_asked(environment, [flag]);
            let clauses = asked
                .iter()
                .filter_map(|id| state.segment(environment, id))
                .flat_map(|segment| segment.clauses);
            let own = flag.rules.iter().flat_map(|rule| rule.conditions.clone());
            names.extend(
                own.chain(clauses.flat_map(|clause| clause.conditions)).map(|condition| condition.attribute),
            );
            let referenced =
                shared.iter().filter(|(name, _)| flag.targeting.contains(&format!("\"{name}\"")));
            for logic in referenced.map(|(_, logic)| logic).chain([&flag.targeting]) {
                variables(&serde_json::from_str(logic).unwrap_or_default(), &mut names);
            }
        }
    });
    names.retain(|name| !matches!(name.as_str(), "" | "targetingKey") && !name.starts_with('$'));
    names
}

fn variables(logic: &Json, names: &mut BTreeSet<String>) {
    let variable = logic.get("var").and_then(|var| var.get(0).unwrap_or(var).as_str());
    names.extend(variable.map(str::to_owned));
    match logic {
        Json::Array(items) => items.iter().for_each(|item| variables(item, names)),
        Json::Object(fields) => fields.values().for_each(|item| variables(item, names)),
        _ => {}
    }
}

/// Evaluates two definitions without counting usage or exposures.
pub struct Comparison<'a> {
    core: &'a Core,
    snapshot: Snapshot,
    flags: [CompiledFlag; 2],
}

impl<'a> Comparison<'a> {
    /// A ramp that is new in `after` is evaluated at its final share.
    ///
    /// # Errors
    /// A definition does not compile, or refers to a segment or flag that does not exist.
    pub fn new(core: &'a Core, environment: &str, before: &Flag, after: &Flag) -> Result<Self, Status> {
        let shared = core.replica.read(|state| state.environment(environment));
        let compiled = |flag: &Flag| {
            compile(flag, &shared).map_err(|error| {
                refusal::invalid(&format!("draft.flag.{}", error.path), &error.value, &error.message)
            })
        };
        let (snapshot, draft) = (core.publisher.load().snapshot.clone(), compiled(after)?);
        if let Some(missing) = draft.segments().find(|id| snapshot.segment(environment, id).is_none()) {
            return Err(refusal::not_found("segment", missing));
        }
        if let Some(missing) = draft.prerequisites().find(|key| snapshot.get(environment, key).is_none()) {
            return Err(refusal::not_found("prerequisite", missing));
        }
        let mut finished = after.clone();
        for rule in &mut finished.rules {
            if let Some(Serve::Ramp(ramp)) = &mut rule.serve
                && ramps(before).all(|known| known != ramp)
            {
                (ramp.start_time, ramp.end_time) = (Some(timestamp(1_000)), Some(timestamp(1_000_000)));
            }
        }
        Ok(Self { core, snapshot, flags: [compiled(before)?, compiled(&finished)?] })
    }

    /// The variants before and after, if the user's value changes.
    pub fn change(&self, attributes: &Struct) -> Option<[&str; 2]> {
        let mut context = Context::new(attributes);
        if let Some(key) = self.core.unit_key.get() {
            context = context.with_unit_key(key);
        }
        let now_ms = self.snapshot.log_time_ms();
        let [before, after] =
            self.flags.each_ref().map(|flag| evaluate_flag(&self.snapshot, flag, &context, now_ms));
        (before.value != after.value).then(|| [before.variant, after.variant].map(Option::unwrap_or_default))
    }
}
