//! Converts what the levels below 11 recalled from a flag's past into what the flag stores: its draws and its audience rules.
//!
//! The raise stores the result. Until then, readers get it computed, so that no proposer asks for the level.
//! The conversion changes no definition, and evaluation reads nothing else, so it cannot move a user.

use std::collections::BTreeMap;

use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{Draw, Draws, FlagRecord};
use featureops_proto::unix_ms;
use featureops_proto::v1::{FlagVersionRecord, Rule};

use super::audience::{forget_oldest_rules, numbered_rules};
use crate::State;
use crate::flags::audiences::same_audience;
use crate::flags::draws;
use crate::flags::sticky::split_of;
use crate::state::{Key, key};

/// What the flag would store if these versions, oldest first, had been written at the current level.
fn draws_from(versions: &[FlagVersionRecord]) -> Draws {
    let mut stored = Draws::default();
    let mut present = None;
    for version in versions {
        let Some(new) = &version.definition else {
            continue;
        };
        if let Some(old) = present
            && version.change != ChangeKind::Archive.as_str()
        {
            let written_ms = version.time.as_ref().map_or(0, unix_ms);
            draws::record(&mut stored, old, new, written_ms);
        }
        present = Some(new);
    }
    stored
}

/// Gives each audience the bucket orders that level 10 remembered for it. They can be older than every kept version.
fn take_orders(stored: &mut Draws, earlier_splits: &[Rule]) {
    let is_of = |draw: &Draw, rule: &Rule| {
        let mut last = draw.last.iter();
        last.any(|last| same_audience(&last.conditions, &rule.conditions))
    };
    for rule in earlier_splits {
        if !stored.draws.iter().any(|draw| is_of(draw, rule)) {
            stored.draws.push(Draw {
                last: Some(rule.clone()),
                ..Draw::default()
            });
        }
    }

    for draw in &mut stored.draws {
        let remembered = earlier_splits.iter().filter(|rule| is_of(draw, rule));
        let orders = Vec::from_iter(remembered.filter_map(split_of).cloned());
        if !orders.is_empty() {
            draw.orders = orders;
        }
    }
}

fn converted(record: &FlagRecord, versions: &[FlagVersionRecord]) -> Draws {
    let mut stored = draws_from(versions);
    take_orders(&mut stored, &record.earlier_splits);
    stored
}

/// Those of kept versions count too, because a revert can bring them back.
fn audience_rules(record: &FlagRecord, versions: &[FlagVersionRecord]) -> BTreeMap<String, u32> {
    let earlier = versions.iter().flat_map(|version| &version.definition);
    let mut rules = earlier
        .chain(&record.definition)
        .flat_map(numbered_rules)
        .collect();
    forget_oldest_rules(&mut rules, record.definition.as_ref());
    rules
}

impl State {
    fn oldest_first(&self, record: &FlagRecord) -> Vec<FlagVersionRecord> {
        let history = self.history(&key(&record.environment, &record.flag));
        let mut versions = Vec::from_iter(history.newest_first());
        versions.reverse();
        versions
    }

    /// The draws that the raise would store for a flag now. It decodes the flag's history.
    pub(crate) fn converted_draws(&self, record: &FlagRecord) -> Draws {
        converted(record, &self.oldest_first(record))
    }

    /// The raise's first step, because its other steps write definitions.
    pub(super) fn convert_flags(&mut self) {
        let flags: Vec<Key> = self.flags.keys().cloned().collect();
        for flag in flags {
            let Some(record) = self.flags.get(&flag) else {
                continue;
            };
            let versions = self.oldest_first(record);
            let stored = converted(record, &versions);
            let rules = audience_rules(record, &versions);
            let has_draws = stored != Draws::default();
            if !has_draws && rules.is_empty() {
                continue;
            }

            if let Some(record) = self.flag_mut(&flag) {
                record.earlier_splits.clear();
                record.draws = has_draws.then_some(stored);
                record.audience_rules = rules;
            }
        }
    }
}
