//! Recognizes an experiment that the memory already has: in another import, or in the hypothesis of a new test.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::v1::memory_overlap::Experiments;
use featureops_proto::v1::{Experiment, MemoryEffect, MemoryEntry, MemoryOverlap};
use featureops_proto::{Collection, id_of};

use crate::direction::may_be_opposite;
use crate::prior::{is_loss, is_win};
use crate::query::letters;
use crate::text::{spaced, stems};

/// A sheet rounds a lift to a tenth of a percentage point.
const ROUNDING: f64 = 0.000_51;
/// Two downloads may be in different time zones.
const SAME_DAY_SECONDS: u64 = 86_400;
const MAX_NAMED: usize = 20;
/// Words of a hypothesis that do not say what changes.
const FILLER: &str = "add show offer use try test introduce display put raise increase improve lift boost help our new variant least \
    would should we user people";

/// `None` for a row without a name, which its import has numbered.
fn name(entry: &MemoryEntry) -> Option<String> {
    let number = entry.id.strip_prefix(&entry.source);
    let is_numbered = number
        .and_then(|number| number.strip_prefix('-'))
        .is_some_and(|number| number.parse::<u32>().is_ok());
    (!is_numbered).then(|| letters(&entry.id))
}

/// An empty name fits every other, because a later download may have gained that column.
fn agree(left: &str, right: &str) -> bool {
    left.is_empty() || right.is_empty() || letters(left) == letters(right)
}

fn same_figures(left: &MemoryEffect, right: &MemoryEffect) -> bool {
    (left.lift - right.lift).abs() <= ROUNDING
        && (left.standard_error - right.standard_error).abs() <= ROUNDING
}

/// Whether both are the result of one variant on one metric.
fn same_subject(left: &MemoryEffect, right: &MemoryEffect) -> bool {
    agree(&left.metric, &right.metric)
        && (agree(&left.variant, &right.variant) || same_figures(left, right))
}

fn any_pair(
    left: &MemoryEntry,
    right: &MemoryEntry,
    holds: impl Fn(&MemoryEffect, &MemoryEffect) -> bool,
) -> bool {
    let is_matched = |one| right.effects.iter().any(|other| holds(one, other));
    left.effects.iter().any(is_matched)
}

/// A name is not enough, because a test may be run again, and two teams may each have a "Test 1".
fn is_same(left: &MemoryEntry, right: &MemoryEntry) -> bool {
    let shares_result = any_pair(left, right, |one, other| {
        agree(&one.metric, &other.metric) && same_figures(one, other)
    });
    let same_day = left
        .end_time
        .zip(right.end_time)
        .map(|(one, other)| one.seconds.abs_diff(other.seconds) <= SAME_DAY_SECONDS);
    let same_text = spaced(&left.description) == spaced(&right.description);
    let is_described = !left.description.is_empty();

    match name(left).zip(name(right)) {
        Some((one, other)) if one == other => {
            shares_result || same_day.unwrap_or(same_text && is_described)
        }
        Some(_) if !is_described => false,
        _ => shares_result && same_text && same_day != Some(false),
    }
}

fn has_other_results(left: &MemoryEntry, right: &MemoryEntry) -> bool {
    let is_changed = |one: &MemoryEffect| {
        let others = || {
            right
                .effects
                .iter()
                .filter(|other| same_subject(one, other))
        };
        others().next().is_some() && !others().any(|other| same_figures(one, other))
    };
    left.effects.iter().any(is_changed)
}

/// What two copies of a named experiment share beside the name. Many rows may have one name, so it alone would not narrow a search.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Trait {
    /// In steps of [`ROUNDING`].
    Lift(i64),
    Day(i64),
    Text {
        text: String,
        is_dated: bool,
    },
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Name(String),
    Named(String, Trait),
    /// The description, and the first lift in millionths.
    Content(String, i64),
}

fn content_key(entry: &MemoryEntry) -> Key {
    let lift = entry.effects.first().map_or(0.0, |effect| effect.lift);
    Key::Content(spaced(&entry.description), (lift * 1e6).round() as i64)
}

/// An entry's lifts and day, and those up to `steps` away.
fn figures(entry: &MemoryEntry, steps: i64) -> Vec<Trait> {
    let around = |step: i64| step.saturating_sub(steps)..=step.saturating_add(steps);
    let lifts = entry
        .effects
        .iter()
        .flat_map(|effect| around((effect.lift / ROUNDING).floor() as i64));
    let days = entry
        .end_time
        .iter()
        .flat_map(|time| around(time.seconds.div_euclid(SAME_DAY_SECONDS as i64)));
    lifts.map(Trait::Lift).chain(days.map(Trait::Day)).collect()
}

/// The keys under which an entry is filed.
fn keys(entry: &MemoryEntry) -> Vec<Key> {
    let mut keys = vec![content_key(entry)];
    if let Some(name) = name(entry) {
        let text = Trait::Text {
            text: spaced(&entry.description),
            is_dated: entry.end_time.is_some(),
        };
        let traits = figures(entry, 0).into_iter().chain([text]);
        keys.extend(traits.map(|shared| Key::Named(name.clone(), shared)));
        keys.push(Key::Name(name));
    }
    keys
}

/// The keys of every entry of the same name for which [`is_same`] can hold.
fn namesake_keys(entry: &MemoryEntry) -> BTreeSet<Key> {
    let Some(name) = name(entry) else {
        return BTreeSet::new();
    };

    // The description decides only where one of the two has no date.
    let mut traits = figures(entry, 1);
    for is_dated in [false, true] {
        if !(entry.description.is_empty() || is_dated && entry.end_time.is_some()) {
            let text = spaced(&entry.description);
            traits.push(Trait::Text { text, is_dated });
        }
    }
    let key = |shared| Key::Named(name.clone(), shared);
    traits.into_iter().map(key).collect()
}

/// Experiments, by what another copy of them would share.
#[derive(Default)]
struct Known {
    entries: Vec<MemoryEntry>,
    positions: BTreeMap<Key, BTreeSet<usize>>,
}

impl Known {
    fn of(entries: Vec<MemoryEntry>) -> Self {
        let mut known = Self::default();
        entries.into_iter().for_each(|entry| known.push(entry));
        known
    }

    fn push(&mut self, entry: MemoryEntry) {
        self.entries.push(entry);
        self.file(self.entries.len() - 1);
    }

    /// Call it again when the entry has gained a result, a date or a description.
    fn file(&mut self, at: usize) {
        for key in self.entries.get(at).map(keys).unwrap_or_default() {
            self.positions.entry(key).or_default().insert(at);
        }
    }

    /// The place of the same experiment. Each place is given once, because the rows of one import are different experiments.
    fn claim(&self, entry: &MemoryEntry, claimed: &mut BTreeSet<usize>) -> Option<usize> {
        let is_copy = |at: &usize| {
            !claimed.contains(at)
                && self
                    .entries
                    .get(*at)
                    .is_some_and(|known| is_same(known, entry))
        };
        let first_under = |key: &Key| self.positions.get(key)?.iter().copied().find(is_copy);
        let namesake = namesake_keys(entry).iter().filter_map(first_under).min();
        let found = namesake.or_else(|| first_under(&content_key(entry)))?;
        claimed.insert(found);
        Some(found)
    }

    fn copy_of(&self, entry: &MemoryEntry, claimed: &mut BTreeSet<usize>) -> Option<&MemoryEntry> {
        self.entries.get(self.claim(entry, claimed)?)
    }
}

/// Adds what only the older copy says. An experiment that ran here takes no results from a sheet.
fn complete(kept: &mut MemoryEntry, older: MemoryEntry) {
    for (text, older_text) in [
        (&mut kept.description, older.description),
        (&mut kept.conclusion, older.conclusion),
        (&mut kept.learned, older.learned),
    ] {
        if text.is_empty() {
            *text = older_text;
        }
    }
    if kept.source.is_empty() {
        return;
    }

    kept.end_time = kept.end_time.or(older.end_time);
    let mut missing = older.effects;
    let primary = missing
        .first()
        .map(|effect| effect.metric.clone())
        .unwrap_or_default();
    missing.retain(|effect| !kept.effects.iter().any(|newer| same_subject(newer, effect)));
    if missing.is_empty() {
        return;
    }

    // A sheet that adds another metric does not change the primary one.
    missing.append(&mut kept.effects);
    missing.sort_by_key(|effect| !agree(&primary, &effect.metric));
    for effect in &mut missing {
        effect.secondary = !agree(&primary, &effect.metric);
    }
    kept.effects = missing;
}

/// Each experiment once, with `ran_here` first and in order. One that ran here wins over any import, and an earlier item of `imports` over a later one.
#[must_use]
pub fn distinct(ran_here: Vec<MemoryEntry>, imports: Vec<Vec<MemoryEntry>>) -> Vec<MemoryEntry> {
    let mut known = Known::of(ran_here);
    for import in imports {
        let mut claimed = BTreeSet::new();
        let mut new = Vec::new();
        for entry in import {
            let at = known.claim(&entry, &mut claimed);
            match at.and_then(|at| known.entries.get_mut(at)) {
                Some(kept) => complete(kept, entry),
                None => new.push(entry),
            }
            if let Some(at) = at {
                known.file(at);
            }
        }
        new.into_iter().for_each(|entry| known.push(entry));
    }

    let mut entries = known.entries;
    entries.sort_by(|a, b| a.source.cmp(&b.source));
    entries
}

fn count(list: &mut Option<Experiments>, entry: &MemoryEntry) {
    let list = list.get_or_insert_default();
    list.count += 1;
    if list.ids.len() < MAX_NAMED {
        list.ids.push(entry.id.clone());
    }
}

/// What the import `new` does to a memory that holds `others` beside the import that it replaces. Every entry has its source.
#[must_use]
pub fn overlap(
    new: &[MemoryEntry],
    replaced: Vec<MemoryEntry>,
    others: Vec<MemoryEntry>,
) -> MemoryOverlap {
    let replaced = Known::of(replaced);
    let others = Known::of(others);
    let mut overlap = MemoryOverlap {
        replaced: replaced.entries.len() as u32,
        ..MemoryOverlap::default()
    };

    let mut staying = BTreeSet::new();
    let mut claimed = BTreeSet::new();
    let mut sources = BTreeSet::new();
    for entry in new {
        if let Some(earlier) = replaced.copy_of(entry, &mut staying)
            && (has_other_results(earlier, entry) || earlier.effects.len() > entry.effects.len())
        {
            count(&mut overlap.changed, entry);
        }

        match others.copy_of(entry, &mut claimed) {
            Some(known) if known.source.is_empty() => count(&mut overlap.ran_here, entry),
            Some(known) => {
                sources.insert(known.source.clone());
                count(&mut overlap.known, entry);
                if has_other_results(known, entry) {
                    count(&mut overlap.corrected, entry);
                }
            }
            None if name(entry)
                .is_some_and(|name| others.positions.contains_key(&Key::Name(name))) =>
            {
                count(&mut overlap.namesakes, entry);
            }
            None => {}
        }
    }

    let names: BTreeSet<String> = new.iter().filter_map(name).collect();
    for (at, entry) in replaced.entries.iter().enumerate() {
        if staying.contains(&at) || others.claim(entry, &mut claimed).is_some() {
            continue;
        }
        if name(entry).is_some_and(|name| names.contains(&name)) {
            count(&mut overlap.changed, entry);
        } else {
            count(&mut overlap.removed, entry);
        }
    }

    overlap.known_sources = sources.into_iter().collect();
    overlap
}

/// The past experiment whose change a hypothesis proposes again, with its loss. `None` if that change has also won.
#[must_use]
pub fn lost_before<'a>(
    past: &'a [MemoryEntry],
    experiment: &Experiment,
) -> Option<(&'a MemoryEntry, &'a MemoryEffect)> {
    let filler = stems(&format!("{FILLER} {}", experiment.primary_metric));
    let change = |text: &str| -> BTreeSet<String> {
        let mut words = stems(text);
        words.retain(|stem| !filler.contains(stem));
        words.into_iter().collect()
    };

    let proposed = change(&experiment.hypothesis);
    let is_repeated = |text: &str| {
        let words = change(text);
        words.len() >= 2
            && words.is_subset(&proposed)
            && !may_be_opposite(&experiment.hypothesis, text)
    };

    let id = id_of(&experiment.name, Collection::Experiments);
    let is_decided =
        |effect: &MemoryEffect| !effect.secondary && (is_win(effect) || is_loss(effect));
    let results: Vec<(&MemoryEntry, &MemoryEffect)> = past
        .iter()
        .filter(|entry| entry.id != id || !entry.source.is_empty())
        .filter(|entry| entry.effects.iter().any(is_decided))
        .filter(|entry| entry.description.split("; ").any(is_repeated))
        .flat_map(|entry| entry.effects.iter().map(move |effect| (entry, effect)))
        .filter(|(_, effect)| is_decided(effect))
        .collect();

    let has_won = results.iter().any(|(_, effect)| is_win(effect));
    results.first().copied().filter(|_| !has_won)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: u32 = 600;

    /// Runs of one test, a week apart and each with another lift.
    fn reruns(source: &str) -> Vec<MemoryEntry> {
        let rerun = |number: u32| MemoryEntry {
            id: "Subject line".to_owned(),
            source: source.to_owned(),
            end_time: Some(featureops_proto::timestamp(
                i64::from(number + 1) * 604_800_000,
            )),
            effects: vec![MemoryEffect {
                lift: f64::from(number) / 500.0,
                standard_error: 0.01,
                ..MemoryEffect::default()
            }],
            ..MemoryEntry::default()
        };
        (0..ROWS).map(rerun).collect()
    }

    #[test]
    fn a_repeat_is_found_among_any_number_of_namesakes() {
        let mut rounded = reruns("second");
        for entry in &mut rounded {
            entry.end_time = None;
            entry.effects[0].lift += 0.000_5;
        }
        let mut corrected = reruns("second");
        for entry in &mut corrected {
            entry.effects[0].lift -= 5.0;
        }

        for again in [reruns("second"), rounded, corrected] {
            let found = overlap(&again, Vec::new(), reruns("first"));
            assert_eq!(found.known.unwrap().count, ROWS);
            let all = distinct(Vec::new(), vec![again, reruns("first")]);
            assert_eq!(all.len(), ROWS as usize);
        }
    }
}
