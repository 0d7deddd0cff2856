//! Limits failed sign-ins by address and by name, in this node's memory.
//!
//! An attempt is counted before its password is checked, and given back if that was right. A refused attempt is not
//! counted, so nobody waits longer than one step after the guessing stops. One address cannot use up a name's attempts,
//! and many cannot keep a person from an address at which they have signed in before.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use featureops_core::access::rates::network;
use sha2::{Digest as _, Sha256};

/// The most entries of each table.
const MAX_ENTRIES: usize = 10_000;

/// Any text can be sent as a name, so only its hash is kept.
type NameHash = [u8; 32];

/// Who tries to sign in as whom.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attempt {
    name: NameHash,
    address: Option<IpAddr>,
}

impl Attempt {
    pub fn new(name: &str, address: Option<IpAddr>) -> Self {
        Self {
            name: Sha256::digest(name.to_ascii_lowercase()).into(),
            address: address.map(network),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Counter {
    NameAtAddress(Attempt),
    Name(NameHash),
    Address(Option<IpAddr>),
}

impl Counter {
    /// The failures that are allowed in a row.
    const fn burst(self) -> u64 {
        match self {
            Self::NameAtAddress(_) => 5,
            Self::Name(_) => 20,
            Self::Address(_) => 30,
        }
    }

    /// The time after which one more is allowed.
    const fn step_ms(self) -> u64 {
        match self {
            Self::NameAtAddress(_) => 60_000,
            Self::Name(_) => 30_000,
            Self::Address(_) => 10_000,
        }
    }
}

/// The counters that an attempt was charged to.
pub(super) struct Charge(Vec<Counter>);

#[derive(Default)]
pub(super) struct Attempts {
    /// When each counter is back at zero.
    clear_ms: BTreeMap<Counter, u64>,
    /// When a person last signed in at an address.
    known_ms: BTreeMap<Attempt, u64>,
}

/// Sets a time. A full table loses the entry with the earliest.
fn put<K: Ord + Copy>(table: &mut BTreeMap<K, u64>, key: K, time_ms: u64) {
    if table.len() >= MAX_ENTRIES && !table.contains_key(&key) {
        let earliest = table.iter().min_by_key(|(_, time_ms)| **time_ms);
        if let Some(earliest) = earliest.map(|(key, _)| *key) {
            table.remove(&earliest);
        }
    }
    table.insert(key, time_ms);
}

impl Attempts {
    /// Counts an attempt as failed, or returns how long it must wait.
    pub fn charge(&mut self, attempt: Attempt, now_ms: u64) -> Result<Charge, Duration> {
        let mut counters = vec![Counter::NameAtAddress(attempt)];
        if !self.known_ms.contains_key(&attempt) {
            counters.push(Counter::Name(attempt.name));
            counters.push(Counter::Address(attempt.address));
        }

        let waits = counters.iter().map(|counter| {
            let allowed_ms = (counter.burst() - 1) * counter.step_ms();
            self.owed_ms(*counter, now_ms).saturating_sub(allowed_ms)
        });
        if let Some(wait_ms @ 1..) = waits.max() {
            return Err(Duration::from_millis(wait_ms));
        }

        for counter in &counters {
            let clear_ms = now_ms + self.owed_ms(*counter, now_ms) + counter.step_ms();
            put(&mut self.clear_ms, *counter, clear_ms);
        }
        Ok(Charge(counters))
    }

    fn owed_ms(&self, counter: Counter, now_ms: u64) -> u64 {
        let clear_ms = self.clear_ms.get(&counter);
        clear_ms.map_or(0, |clear_ms| clear_ms.saturating_sub(now_ms))
    }

    /// Gives back an attempt whose password was right, or was never checked.
    pub fn refund(&mut self, charge: Charge) {
        for counter in charge.0 {
            if let Some(clear_ms) = self.clear_ms.get_mut(&counter) {
                *clear_ms = clear_ms.saturating_sub(counter.step_ms());
            }
        }
    }

    /// Notes that a person has signed in at an address.
    pub fn succeed(&mut self, attempt: Attempt, now_ms: u64) {
        self.clear_ms.remove(&Counter::NameAtAddress(attempt));
        put(&mut self.known_ms, attempt, now_ms);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn attempt(name: &str, address: u32) -> Attempt {
        Attempt::new(name, Some(Ipv4Addr::from_bits(address).into()))
    }

    #[test]
    fn one_address_never_uses_up_the_attempts_of_a_name() {
        let mut attempts = Attempts::default();
        let mut guesses = 0;
        for second in 0..3_600 {
            guesses += u32::from(attempts.charge(attempt("ada", 1), second * 1_000).is_ok());
            let charge = attempts.charge(attempt("ada", 2), second * 1_000).unwrap();
            attempts.refund(charge);
        }
        assert_eq!(guesses, 5 + 59);
    }

    #[test]
    fn many_addresses_share_a_limit_that_spares_a_known_address() {
        let mut attempts = Attempts::default();
        attempts.succeed(attempt("ada", 0), 0);
        let guesses =
            (1..100).filter(|address| attempts.charge(attempt("ADA", *address), 0).is_ok());
        assert_eq!(guesses.count(), 20);

        let wait = attempts.charge(attempt("ada", 100), 0).err();
        assert_eq!(wait, Some(Duration::from_secs(30)));
        assert!(attempts.charge(attempt("ada", 0), 0).is_ok());
        assert!(attempts.charge(attempt("ada", 100), 30_000).is_ok());
    }

    #[test]
    fn one_address_cannot_try_many_names() {
        let mut attempts = Attempts::default();
        let names = (0..100).map(|number: u32| attempt(&number.to_string(), 1));
        let guesses = names.filter(|guess| attempts.charge(*guess, 0).is_ok());
        assert_eq!(guesses.count(), 30);
    }

    #[test]
    fn a_full_table_keeps_the_longest_waits() {
        let mut table = BTreeMap::from([(0, u64::MAX)]);
        for key in 1..MAX_ENTRIES as u64 + 5 {
            put(&mut table, key, key);
        }
        assert_eq!(table.len(), MAX_ENTRIES);
        assert!(table.contains_key(&0) && !table.contains_key(&1));
    }
}
