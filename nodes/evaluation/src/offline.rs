//! What a relay or a provider can tell of a flag's answer without a node, and how long it may keep an answer.

use std::collections::BTreeSet;

use featureops_proto::v1::{EvaluationError, Reason};
use prost_types::Value;

use crate::explain::Untraced;
use crate::flag::{CompiledFlag, Serve, State, find};
use crate::{Context, Evaluation, Snapshot, evaluate_flag};

/// Each further list doubles the evaluations that show whether the lists matter.
const MAX_LISTS: usize = 4;

/// What an answer depends on besides the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    Nothing,
    /// The rules leave the user to the flag's experiment, and a node's answer depends only on who they are.
    Identity,
    /// A node's answer may depend on any attribute.
    Context,
}

/// A quick test that most flags fail.
#[must_use]
pub fn may_need_node(flag: &CompiledFlag) -> bool {
    flag.state == State::Serving
        && (remembers_users(flag) || flag.asks_segments || !flag.prerequisites.is_empty())
}

fn remembers_users(flag: &CompiledFlag) -> bool {
    flag.allocation.is_some() || !flag.held_variants.is_empty()
}

/// The flags that this one requires, directly or indirectly, and that are not tripped.
fn prerequisites<'s>(snapshot: &'s Snapshot, flag: &'s CompiledFlag) -> Vec<&'s CompiledFlag> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    let mut waiting: Vec<&str> = flag.prerequisites().collect();
    while let Some(key) = waiting.pop() {
        if let Some(prerequisite) = snapshot
            .get(&flag.environment, key)
            .filter(|prerequisite| !prerequisite.is_tripped() && seen.insert(key))
        {
            waiting.extend(prerequisite.prerequisites());
            found.push(prerequisite);
        }
    }
    found
}

/// The segments with a list that these flags may ask about.
fn lists<'s>(
    snapshot: &'s Snapshot,
    environment: &str,
    flags: &[&'s CompiledFlag],
) -> Vec<&'s str> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    let mut waiting: Vec<&str> = flags.iter().flat_map(|flag| flag.segments()).collect();
    while let Some(id) = waiting.pop() {
        if let Some(segment) = snapshot.segment(environment, id)
            && seen.insert(id)
        {
            waiting.extend(segment.segments());
            found.extend(segment.has_list().then_some(id));
        }
    }
    found
}

/// Evaluates without the unit key, as for a user whom the cluster has not seen. The result is NOT_READY if a list decides.
#[must_use]
pub fn evaluate_alone<'s>(
    snapshot: &'s Snapshot,
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now_ms: i64,
) -> (Evaluation<'s>, Need) {
    let mut evaluation = evaluate_flag(snapshot, flag, context, now_ms);
    if !may_need_node(flag) || evaluation.reason == Reason::Stale {
        return (evaluation, Need::Nothing);
    }
    let mut flags = prerequisites(snapshot, flag);
    let is_entangled = !flag.held_variants.is_empty()
        || flags
            .iter()
            .any(|prerequisite| remembers_users(prerequisite));

    if evaluation.error == Some(EvaluationError::NotReady) {
        flags.push(flag);
        let lists = lists(snapshot, &flag.environment, &flags);
        let with = |chosen: usize| {
            let chosen_lists: Vec<&str> = (0..)
                .zip(&lists)
                .filter(|(at, _)| chosen >> at & 1 == 1)
                .map(|(_, id)| *id)
                .collect();

            evaluate_flag(snapshot, flag, &context.on_lists(&chosen_lists), now_ms)
        };

        let unlisted = with(0);
        let is_same = |other_evaluation: Evaluation<'_>| {
            (other_evaluation.variant, other_evaluation.assignment)
                == (unlisted.variant, unlisted.assignment)
        };

        let others = || (1..1 << lists.len()).map(with);
        if lists.len() > MAX_LISTS || !others().all(is_same) {
            return (evaluation, Need::Context);
        }

        // The value is certain, but guardrails tell a rollout's control side by its reason.
        if others().any(|other_evaluation| other_evaluation.reason != unlisted.reason) {
            return (unlisted, Need::Context);
        }
        evaluation = unlisted;
    }

    let has_reached = evaluation.assignment.is_some() || evaluation.reason == Reason::Default;
    let need = match flag.allocation.as_ref() {
        _ if is_entangled => Need::Context,
        _ if !has_reached => Need::Nothing,
        None => Need::Nothing,
        Some(allocation)
            if allocation.model.is_some()
                || !flag.prerequisites.is_empty()
                || flag.asks_segments =>
        {
            Need::Context
        }
        Some(_) => Need::Identity,
    };

    (evaluation, need)
}

/// A node's answer as an evaluation of this flag. `None` if the flag lacks the variant.
#[must_use]
pub fn with_variant<'s>(
    flag: &'s CompiledFlag,
    variant: Option<&str>,
    reason: Reason,
) -> Option<Evaluation<'s>> {
    let index = match variant {
        Some(name) => Some(find(&flag.variants, name)?),
        None => None,
    };
    Some(crate::evaluate::serve(flag, index, reason, &mut Untraced))
}

/// Who else gets the same answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum Audience {
    Everyone,
    EveryoneWithKey,
}

/// Whether the rules can only give this answer, as after a finished rollout.
#[must_use]
pub fn audience(flag: &CompiledFlag, evaluation: &Evaluation<'_>) -> Option<Audience> {
    if matches!(flag.state, State::Tripped | State::Off | State::Disabled) {
        return Some(Audience::Everyone);
    }
    let has_exceptions =
        !flag.forced.is_empty() || !flag.prerequisites.is_empty() || !flag.held_variants.is_empty();
    if has_exceptions || flag.targeting.is_some() || evaluation.reason == Reason::Stale {
        return None;
    }

    let served = find(&flag.variants, evaluation.variant?)?;
    let mut audience = Audience::Everyone;
    for rule in &flag.rules {
        match &rule.serve {
            Serve::Variant(variant) if *variant == served => {}
            Serve::Split {
                stretches,
                attribute: None,
                hashed: None,
                ..
            } if stretches.iter().all(|stretch| stretch.target == served) => {
                audience = Audience::EveryoneWithKey;
            }
            _ => return None,
        }

        if rule.conditions == 0 {
            return Some(audience);
        }
    }

    (flag.allocation.is_none() && flag.default == Some(served)).then_some(audience)
}

/// The age of the state from which a flag no longer follows its rules.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct StaleLimit<'s> {
    pub after_ms: i64,
    /// What it then serves. Absent: the code default.
    pub safe: Option<(&'s str, &'s Value)>,
    /// The limit is a prerequisite's, so what the flag then serves is not known here.
    pub is_inherited: bool,
}

#[must_use]
pub fn stale_limit<'s>(snapshot: &'s Snapshot, flag: &'s CompiledFlag) -> Option<StaleLimit<'s>> {
    if flag.is_tripped() {
        return None;
    }
    let required = if flag.state == State::Serving {
        prerequisites(snapshot, flag)
    } else {
        Vec::new()
    };

    let after_ms = required
        .iter()
        .chain([&flag])
        .filter_map(|involved_flag| involved_flag.stale_after_ms)
        .min()?;

    let is_inherited = flag.stale_after_ms != Some(after_ms);
    let safe = match flag.safe {
        Some(at) if !is_inherited => flag.variants.get(usize::from(at)),
        _ => None,
    };

    Some(StaleLimit {
        after_ms,
        safe: safe.map(|variant| (&*variant.name, &variant.value)),
        is_inherited,
    })
}
