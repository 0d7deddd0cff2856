//! Chooses the flags with which an environment starts: those that it has never had, turned off.

use std::collections::BTreeMap;

use featureops_core::targeting::edit;
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::edit_flag_request::{Audience, Edit};
use featureops_proto::v1::not_copied::Kind;
use featureops_proto::v1::{Environment, Flag, Guard, NotCopied};
use featureops_proto::{Collection, id_of};
use featureops_state::{MAX_IMPORT_BYTES, State};
use prost::Message as _;

/// Leaves room in the write for shared rules, segments and longer names.
const BATCH_BYTES: usize = MAX_IMPORT_BYTES / 2;
const NAMED_MAX: usize = 20;

/// One write's share of the flags.
pub struct Batch {
    pub flags: BTreeMap<String, Flag>,
    pub remaining: usize,
    /// Of this batch and the remaining ones.
    pub not_copied: Vec<NotCopied>,
}

/// The target with the shared rules that it lacks.
pub fn with_shared_rules(mut target: Environment, source: Environment) -> Environment {
    for (name, rule) in source.evaluators {
        target.evaluators.entry(name).or_insert(rule);
    }
    target
}

/// `target` has the shared rules that the write gives to `to`.
pub fn batch(state: &State, from: &str, to: &str, target: &Environment) -> Batch {
    let mut left_out = BTreeMap::<Kind, Vec<String>>::new();
    let mut candidates = BTreeMap::new();
    for flag in state.flags(from, "", usize::MAX, false) {
        let key = id_of(&flag.name, Collection::Flags).to_owned();
        if state.flag(to, &key).is_some() {
            continue;
        }

        let copy = state
            .definition_at_rest(from, &key)
            .map(turned_off)
            .filter(|copy| super::fault(copy, target).is_none());
        if let Some(copy) = copy {
            for kind in staying(state, from, &key, &flag) {
                left_out.entry(kind).or_default().push(key.clone());
            }
            candidates.insert(key, copy);
        } else {
            left_out.entry(Kind::Flag).or_default().push(key);
        }
    }

    let is_there = |key: &str| state.flag(to, key).is_some_and(|flag| !flag.archived);
    let ordered = take_in_order(&mut candidates, is_there);
    for keys in left_out.values_mut() {
        keys.retain(|key| !candidates.contains_key(key));
    }
    left_out
        .entry(Kind::Flag)
        .or_default()
        .extend(candidates.into_keys());

    let total = ordered.len();
    let mut bytes = 0;
    let flags: BTreeMap<String, Flag> = ordered
        .into_iter()
        .take_while(|(_, flag)| {
            let is_first = bytes == 0;
            bytes += flag.encoded_len() + to.len();
            is_first || bytes <= BATCH_BYTES
        })
        .collect();

    Batch {
        remaining: total - flags.len(),
        flags,
        not_copied: left_out
            .into_iter()
            .filter(|(_, keys)| !keys.is_empty())
            .map(|(kind, keys)| not_copied(kind, keys))
            .collect(),
    }
}

/// Takes each flag after its prerequisites, and leaves those with a prerequisite that the target will lack.
fn take_in_order(
    waiting: &mut BTreeMap<String, Flag>,
    is_there: impl Fn(&str) -> bool,
) -> Vec<(String, Flag)> {
    let mut ordered = Vec::new();
    let mut taken = std::collections::BTreeSet::<String>::new();
    loop {
        let is_ready = |flag: &Flag| {
            let mut needed = flag.prerequisites.iter();
            needed.all(|needed| taken.contains(&needed.flag) || is_there(&needed.flag))
        };
        let ready: Vec<String> = waiting
            .iter()
            .filter(|(_, flag)| is_ready(flag))
            .map(|(key, _)| key.clone())
            .collect();

        if ready.is_empty() {
            return ordered;
        }
        ordered.extend(ready.iter().filter_map(|key| waiting.remove_entry(key)));
        taken.extend(ready);
    }
}

/// As `flag off` leaves it. Without a variant that means off, callers get their fallback value.
fn turned_off(flag: Flag) -> Flag {
    let off = Edit::TurnOff(Audience::default());
    match edit::apply(&flag.name, Some(&flag), &off) {
        Ok(edited) => edited,
        Err(_) => Flag {
            disabled: true,
            ..flag
        },
    }
}

/// What the flag has that belongs to its environment.
fn staying(
    state: &State,
    from: &str,
    key: &str,
    flag: &Flag,
) -> impl Iterator<Item = Kind> + use<> {
    let kinds = [
        (Kind::Experiment, flag.allocation.is_some()),
        (Kind::Rollout, flag.rollout_basis_points.is_some()),
        (
            Kind::Schedules,
            !state.pending_schedules(from, key).is_empty(),
        ),
        (Kind::Guardrails, state.stored::<Guard>(from, key).is_some()),
        (Kind::KillSwitch, flag.trip.is_some()),
        (Kind::Overrides, !flag.forced.is_empty()),
    ];
    kinds
        .into_iter()
        .filter_map(|(kind, has)| has.then_some(kind))
}

fn not_copied(kind: Kind, keys: Vec<String>) -> NotCopied {
    let keys = Cut::new(keys, NAMED_MAX);
    let flag_count = keys.total() as u32;
    NotCopied {
        kind: kind.into(),
        flags: keys.into_parts().0,
        flag_count,
    }
}
