//! The decision ledger: the last 1,000 records of every flag, and which of them wait for a person.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use featureops_proto::v1::Decision;
use featureops_proto::v1::decision::Status;
use prost::Message;

use crate::State;
use crate::state::{Key, key};

/// Records kept for a flag.
pub const MAX_PER_FLAG: usize = 1_000;
/// Of those, the newest that keep the moments they were made from; older ones can be read but not replayed.
pub const MAX_WITH_INPUTS: usize = 100;

impl State {
    /// A decision by number.
    #[must_use]
    pub fn decision(&self, environment: &str, number: u64) -> Option<Decision> {
        self.decisions
            .get(number)
            .filter(|(flag, _)| flag.0 == environment)
            .map(|(_, decision)| decision.clone())
    }

    /// Decisions of an environment, newest first, below `before` (0: from the newest). An empty flag means all,
    /// an unspecified status any.
    #[must_use]
    pub fn decisions(
        &self,
        environment: &str,
        flag: &str,
        before: u64,
        limit: usize,
        status: Status,
    ) -> Vec<Decision> {
        let wanted =
            |decision: &Decision| status == Status::Unspecified || decision.status() == status;
        if flag.is_empty() {
            let all = self
                .decisions
                .newest(before)
                .filter(|(key, decision)| key.0 == environment && wanted(decision));

            return all
                .take(limit)
                .map(|(_, decision)| decision.clone())
                .collect();
        }

        let of_flag = key(environment, flag);
        let all = self
            .decisions
            .of_flag(&of_flag)
            .filter(|(number, decision)| (before == 0 || *number < before) && wanted(decision));

        all.take(limit)
            .map(|(_, decision)| decision.clone())
            .collect()
    }

    /// Borrows an environment's decisions, newest first.
    pub fn environment_decisions<'s>(
        &'s self,
        environment: &'s str,
    ) -> impl Iterator<Item = &'s Decision> {
        self.decisions
            .newest(0)
            .filter(move |(key, _)| key.0 == environment)
            .map(|(_, decision)| decision)
    }

    /// A flag's records, newest first, lent and not copied.
    pub fn flag_decisions<'s>(
        &'s self,
        environment: &str,
        flag: &str,
    ) -> impl Iterator<Item = &'s Decision> + use<'s> {
        self.decisions
            .of_flag(&key(environment, flag))
            .map(|(_, decision)| decision)
    }

    /// The newest records of all environments, lent and not copied: for who only counts.
    pub fn newest_decisions(&self, limit: usize) -> impl Iterator<Item = &Decision> {
        self.decisions
            .newest(0)
            .take(limit)
            .map(|(_, decision)| decision)
    }
}

/// Decisions by flag, oldest first, with an index by number.
#[derive(Debug, Clone, Default)]
pub struct Decisions {
    by_flag: BTreeMap<Key, VecDeque<(u64, Arc<Decision>)>>,
    flag_of: BTreeMap<u64, Key>,
    last: u64,
    /// An estimate of the memory that they take.
    bytes: u64,
}

/// Only inputs are measured, because nothing changes them until they are dropped.
fn bytes_of(decision: &Decision) -> u64 {
    let guard = decision
        .guard
        .as_ref()
        .and_then(|guard| guard.inputs.as_ref());
    let inputs = decision.inputs.as_ref().map_or(0, Message::encoded_len)
        + guard.map_or(0, Message::encoded_len);
    (size_of::<Decision>() + 2 * inputs) as u64
}

/// Drops what only a replay needs, and returns the bytes that this frees.
fn strip(decision: &mut Arc<Decision>) -> u64 {
    let before = bytes_of(decision);
    let decision = Arc::make_mut(decision);
    if let Some(inputs) = decision
        .guard
        .as_mut()
        .and_then(|guard| guard.inputs.as_mut())
    {
        inputs.series = Vec::new();
        inputs.baselines = Vec::new();
        inputs.totals = Vec::new();
    }

    if let Some(inputs) = &mut decision.inputs {
        inputs.strata.clear();
        inputs
            .optimizer
            .iter_mut()
            .for_each(|optimizer| optimizer.result = None);

        crate::experiments::policies::drop_models(decision);
    }

    before.saturating_sub(bytes_of(decision))
}

impl Decisions {
    /// The newest number given.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Number of the next decision.
    pub fn next(&self) -> u64 {
        self.last + 1
    }

    /// Adds a record under the next number.
    pub fn add(&mut self, flag: &Key, decision: Decision) -> u64 {
        self.last += 1;
        self.put(flag, self.last, decision);
        self.last
    }

    fn put(&mut self, flag: &Key, number: u64, decision: Decision) {
        let records = self.by_flag.entry(flag.clone()).or_default();
        self.bytes += bytes_of(&decision);
        records.push_back((number, Arc::new(decision)));
        if records.len() > MAX_PER_FLAG
            && let Some((gone, old)) = records.pop_front()
        {
            self.flag_of.remove(&gone);
            self.bytes = self.bytes.saturating_sub(bytes_of(&old));
        }
        if let Some(at) = records.len().checked_sub(MAX_WITH_INPUTS + 1)
            && let Some((_, old)) = records.get_mut(at)
        {
            self.bytes = self.bytes.saturating_sub(strip(old));
        }
        self.flag_of.insert(number, flag.clone());
    }

    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Drops the inputs of the oldest records until all take at most `bytes`. Each flag's newest keeps them. Returns how many lost theirs.
    pub fn drop_inputs(&mut self, bytes: u64) -> usize {
        let mut stripped = 0;
        for (number, flag) in &self.flag_of {
            if self.bytes <= bytes {
                break;
            }
            let Some(records) = self.by_flag.get_mut(flag) else {
                break;
            };
            let at = records
                .binary_search_by_key(number, |(stored_number, _)| *stored_number)
                .ok()
                .filter(|at| at + 1 < records.len());
            let old = at
                .and_then(|at| records.get_mut(at))
                .filter(|(_, old)| old.status() != Status::Proposed);
            let freed = old.map_or(0, |(_, old)| strip(old));
            self.bytes = self.bytes.saturating_sub(freed);
            stripped += usize::from(freed > 0);
        }
        stripped
    }

    /// The record of a number.
    pub fn get(&self, number: u64) -> Option<(&Key, &Decision)> {
        let flag = self.flag_of.get(&number)?;
        let records = self.by_flag.get(flag)?;
        let at = records
            .binary_search_by_key(&number, |(stored_number, _)| *stored_number)
            .ok()?;
        records
            .get(at)
            .map(|(_, decision)| (flag, decision.as_ref()))
    }

    /// The record of a number, to be changed.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut Decision> {
        let flag = self.flag_of.get(&number)?;
        let records = self.by_flag.get_mut(flag)?;
        let at = records
            .binary_search_by_key(&number, |(stored_number, _)| *stored_number)
            .ok()?;
        records
            .get_mut(at)
            .map(|(_, decision)| Arc::make_mut(decision))
    }

    /// Records of a flag, newest first.
    pub fn of_flag<'s>(
        &'s self,
        flag: &Key,
    ) -> impl Iterator<Item = (u64, &'s Decision)> + use<'s> {
        self.by_flag
            .get(flag)
            .into_iter()
            .flatten()
            .rev()
            .map(|(number, decision)| (*number, decision.as_ref()))
    }

    /// All records, newest first, below `before` (0: from the newest).
    pub fn newest(&self, before: u64) -> impl Iterator<Item = (&Key, &Decision)> {
        let end = if before == 0 { u64::MAX } else { before };
        self.flag_of
            .range(..end)
            .rev()
            .filter_map(|(number, _)| self.get(*number))
    }

    /// Numbers of a flag's decisions that wait for a person.
    pub fn proposed(&self, flag: &Key) -> Vec<u64> {
        self.of_flag(flag)
            .filter(|(_, decision)| decision.status() == Status::Proposed)
            .map(|(number, _)| number)
            .collect()
    }

    /// Every flag's records.
    pub fn all(&self) -> impl Iterator<Item = (&Key, u64, &Decision)> {
        self.by_flag.iter().flat_map(|(key, records)| {
            records
                .iter()
                .map(move |(number, decision)| (key, *number, decision.as_ref()))
        })
    }

    /// Restores one record; they come by flag, oldest first.
    pub fn restore(&mut self, flag: &Key, number: u64, decision: Decision) {
        self.bytes += bytes_of(&decision);
        self.by_flag
            .entry(flag.clone())
            .or_default()
            .push_back((number, Arc::new(decision)));
        self.flag_of.insert(number, flag.clone());
    }

    /// Restores the newest number given.
    pub fn set_last(&mut self, last: u64) {
        self.last = last;
    }

    /// The bounds of this ledger.
    pub fn check(&self) -> Result<(), String> {
        match self
            .by_flag
            .iter()
            .find(|(_, records)| records.len() > MAX_PER_FLAG)
        {
            Some((key, records)) => Err(format!(
                "decisions of flag {}/{}: {}",
                key.0,
                key.1,
                records.len()
            )),
            None => Ok(()),
        }
    }
}
