//! Flag prerequisites: validates writes, and finds the dependents to reevaluate when a flag changes.
//!
//! ```text
//!   checkout ── requires ──> new-cart serves "on" ── requires ──> payments serves "v2"
//!   Links: (environment, payments, new-cart), (environment, new-cart, checkout)
//! ```
//!
//! After every write there is no cycle, no chain has more than [`MAX_LEVELS`](crate::flags::dependency_graph::MAX_LEVELS)
//! links, and the flags and variants that a non-imported flag requires exist. Archived flags have no
//! prerequisites. The index is derived from the definitions and is not in snapshots.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::flag::serving as shown;
use featureops_proto::log::{FlagRecord, Refusal};
use featureops_proto::v1::Flag;

use crate::State;
use crate::apply::{invalid, wrong_state};
use crate::flags::dependency_graph::check_levels;
use crate::flags::segments::links_of_flag;
use crate::state::{Key, key};

/// Prerequisites of a flag.
pub const MAX_PREREQUISITES: usize = 16;
/// Maximum prerequisites followed for one flag, the same limit as in evaluation.
const MAX_FOLLOWED: usize = 256;

/// Whether a write can change what the flag serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Serves {
    /// Only its description, owner or tags may have changed.
    AsBefore,
    /// Some users may be served something else.
    Otherwise,
}

/// A live flag's prerequisite links.
pub fn links(record: &FlagRecord) -> impl Iterator<Item = (String, String, String)> + '_ {
    let live = super::unarchived_definition(record).into_iter();
    live.flat_map(|definition| &definition.prerequisites)
        .map(|prerequisite| {
            (
                record.environment.clone(),
                prerequisite.flag.clone(),
                record.flag.clone(),
            )
        })
}

/// An environment's flags as a write will leave them.
pub(crate) struct Written<'a> {
    state: &'a State,
    environment: &'a str,
    /// The written definitions; `None` means archived.
    changed: BTreeMap<&'a str, Option<&'a Flag>>,
    /// Their prerequisites, each with its dependent.
    named: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Written<'a> {
    pub(crate) fn new(
        state: &'a State,
        environment: &'a str,
        changed: impl IntoIterator<Item = (&'a str, Option<&'a Flag>)>,
    ) -> Self {
        let changed: BTreeMap<_, _> = changed.into_iter().collect();
        let links = |(flag, definition): (&&'a str, &Option<&'a Flag>)| {
            let flag = *flag;
            let prerequisites = definition.map(|definition| definition.prerequisites.iter());
            prerequisites
                .into_iter()
                .flatten()
                .map(move |prerequisite| (prerequisite.flag.as_str(), flag))
        };

        let named = changed.iter().flat_map(links).collect();
        Self {
            state,
            environment,
            changed,
            named,
        }
    }

    fn live(&self, flag: &str) -> Option<&'a Flag> {
        if let Some(changed) = self.changed.get(flag) {
            return *changed;
        }
        let record = self
            .state
            .flag_record(self.environment, flag)
            .filter(|record| !record.archived)?;
        record.definition.as_ref()
    }

    /// The flags that will depend on this one.
    pub(crate) fn dependents(&self, flag: &'a str) -> impl Iterator<Item = &'a str> {
        let held = self.state.dependents.of(self.environment, flag);
        let held = held
            .map(String::as_str)
            .filter(|dependent| !self.changed.contains_key(dependent));
        let named = self
            .named
            .range((flag, "")..)
            .take_while(move |(named, _)| *named == flag);
        held.chain(named.map(|(_, dependent)| *dependent))
    }

    /// Rejects a definition with a cycle, too many or missing prerequisites, or that removes something
    /// another flag requires.
    pub(crate) fn check(&self, flag: &'a str, definition: &'a Flag) -> Result<(), Refusal> {
        if !definition.prerequisites.is_empty() {
            self.check_named(definition)?;
            let below = |flag| {
                self.live(flag).map(|flag| {
                    flag.prerequisites
                        .iter()
                        .map(|prerequisite| prerequisite.flag.as_str())
                })
            };

            let above = |flag| self.dependents(flag);
            check_levels(flag, below, above, "prerequisites", "flag.prerequisites")?;
        }

        for dependent in self.dependents(flag) {
            let named = self
                .live(dependent)
                .into_iter()
                .filter(|definition| !definition.imported);

            let named = named
                .flat_map(|definition| &definition.prerequisites)
                .filter(|prerequisite| prerequisite.flag == flag);
            for variant in named.flat_map(|prerequisite| &prerequisite.variants) {
                if !definition.variants.contains_key(variant) {
                    let message = format!(
                        "flag {dependent} names it as a prerequisite; change that flag first"
                    );
                    return wrong_state("flag.variants", variant, message);
                }
            }
        }

        Ok(())
    }

    fn check_named(&self, definition: &Flag) -> Result<(), Refusal> {
        let count = definition.prerequisites.len();
        if count > MAX_PREREQUISITES {
            let message = format!("at most {MAX_PREREQUISITES} prerequisites");
            return invalid("flag.prerequisites", count, message);
        }

        // An imported flag is stored as is. A missing prerequisite is then never satisfied.
        if definition.imported {
            return Ok(());
        }
        for (at, prerequisite) in definition.prerequisites.iter().enumerate() {
            let Some(other) = self.live(&prerequisite.flag) else {
                let message = "no such flag in this environment; create it first, or name another";
                let field = format!("flag.prerequisites[{at}].flag");
                return invalid(&field, &prerequisite.flag, message);
            };

            for (nth, variant) in prerequisite.variants.iter().enumerate() {
                if !other.variants.contains_key(variant) {
                    let known: Vec<&str> =
                        other.variants.keys().take(8).map(String::as_str).collect();
                    let message = format!(
                        "no such variant; {} has {}",
                        prerequisite.flag,
                        known.join(", ")
                    );

                    let field = format!("flag.prerequisites[{at}].variants[{nth}]");
                    return invalid(&field, variant, message);
                }
            }
        }

        Ok(())
    }
}

impl State {
    /// Writes a definition, or archives the flag, and returns whether that affects what it serves.
    /// A share that the flag has had before gets the same users again.
    pub(crate) fn define(&mut self, key: &Key, mut definition: Option<Flag>) -> Serves {
        if let Some(new) = &mut definition {
            self.nest_shares(key, new);
        }
        self.define_with_maps(key, definition)
    }

    /// As [`Self::define`], for an undo, whose bucket maps are final.
    pub(crate) fn define_with_maps(&mut self, key: &Key, mut definition: Option<Flag>) -> Serves {
        if let Some(new) = &mut definition {
            self.carry_clocks(key, new);
            self.remember_splits(key, new);
            self.note_edit(key, new);
        }
        let live = self.flags.get(key).filter(|record| !record.archived);
        let before = live.and_then(|record| record.definition.as_ref());
        let serves = match (before, &definition) {
            (Some(before), Some(after)) if shown(before) == shown(after) => Serves::AsBefore,
            _ => Serves::Otherwise,
        };

        if let Some(record) = self.flags.get(key) {
            self.dependents.remove(links(record));
            self.segment_users.remove(links_of_flag(record));
        }

        if let Some(record) = self.flag_mut(key) {
            record.archived = definition.is_none();
            if definition.is_some() {
                record.definition = definition;
            }
        }

        if let Some(record) = self.flags.get(key) {
            self.dependents.insert(links(record));
            self.segment_users.insert(links_of_flag(record));
        }

        serves
    }

    /// Runs [`Written::check`] for a single written flag, and rejects references to missing segments.
    pub(crate) fn check_named(&self, key: &Key, definition: &Flag) -> Result<(), Refusal> {
        self.check_segments_of_flag(&key.0, definition)?;
        Written::new(self, &key.0, [(key.1.as_str(), Some(definition))]).check(&key.1, definition)
    }

    /// Refuses to remove a flag that another depends on.
    pub(crate) fn check_unnamed(&self, key: &Key, name: &str) -> Result<(), Refusal> {
        match self.dependents.of(&key.0, &key.1).next() {
            None => Ok(()),
            Some(dependent) => {
                let message = format!(
                    "flag {dependent} names it as a prerequisite; change or archive that flag first"
                );
                wrong_state("name", name, message)
            }
        }
    }

    /// The ids of the live flags that transitively depend on this one.
    #[must_use]
    pub fn resting_on(&self, environment: &str, flag: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut waiting = Vec::from_iter(self.dependents.of(environment, flag));
        while let Some(next) = waiting.pop() {
            if found.insert(next.clone()) {
                waiting.extend(self.dependents.of(environment, next));
            }
        }
        found
    }

    /// The transitive prerequisites of these flags by id, each up to the evaluation limit.
    #[must_use]
    pub fn rested_on(&self, environment: &str, flags: &[Flag]) -> BTreeMap<String, Flag> {
        let mut found = BTreeMap::new();
        for flag in flags.iter().filter(|flag| !flag.prerequisites.is_empty()) {
            let ids = |flag: &Flag| {
                flag.prerequisites
                    .iter()
                    .map(|prerequisite| prerequisite.flag.clone())
                    .collect::<Vec<_>>()
            };

            let mut waiting = ids(flag);
            let mut seen = BTreeSet::new();
            while let Some(next) = waiting.pop() {
                if seen.len() >= MAX_FOLLOWED || !seen.insert(next.clone()) {
                    continue;
                }
                let Some(record) = self.flags.get(&key(environment, &next)) else {
                    continue;
                };
                let other = found
                    .entry(next)
                    .or_insert_with(|| self.flag_message(record));
                waiting.extend(ids(other));
            }
        }

        found
    }
}
