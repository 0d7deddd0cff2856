//! The latest sign-ins, apart from any experiment. They let a link arrive before the exposure that makes it matter.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::log::{Batch, HistoryIdentity};
use xxhash_rust::xxh3::xxh3_64;

use crate::State;
use crate::hash_table::{Packed, Recent};
use crate::replay::levels;

/// The first user of recently linked devices.
pub type Devices = Recent<u64, { 1 << 16 }>;
/// What [`Devices`] cannot tell: a user's devices, and a device's later users. From feature level 10.
pub type Partners = Recent<SignIn, { 1 << 17 }>;
/// The first user of the devices in replacing loads. A later load may correct them, so only erasures follow them.
pub type LoadedDevices = Recent<LoadedUser, { 1 << 19 }>;

/// Keeps one environment's ids apart from another's.
pub fn scoped(environment: &str, hash: u64) -> u64 {
    hash ^ xxh3_64(environment.as_bytes())
}

/// A device, and a user who signed in on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SignIn {
    pub device: u64,
    pub user: u64,
    /// The device belongs to this user. Later users only share it.
    pub is_first: bool,
}

impl SignIn {
    pub const fn other_than(self, id: u64) -> u64 {
        if self.device == id {
            self.user
        } else {
            self.device
        }
    }

    /// The id under which [`Partners`] has it.
    const fn filed_under(self) -> u64 {
        if self.is_first {
            self.user
        } else {
            self.device
        }
    }

    /// The keys of one id share their upper half.
    fn key(self, environment: &str) -> u64 {
        let id = self.filed_under();
        scoped(environment, id) >> 32 << 32 | (self.other_than(id) >> 32 ^ u64::from(self.is_first))
    }
}

impl Packed for SignIn {
    const BYTES: usize = 17;

    fn write(self, out: &mut Vec<u8>) {
        self.device.write(out);
        self.user.write(out);
        out.push(self.is_first.into());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            device: u64::read(bytes)?,
            user: u64::read(bytes.get(8..)?)?,
            is_first: *bytes.get(16)? != 0,
        })
    }
}

#[derive(Debug, Clone, Copy)]
pub struct LoadedUser {
    /// Scoped to its environment.
    user: u64,
    /// The row's time, in Unix seconds.
    second: u64,
}

impl Packed for LoadedUser {
    const BYTES: usize = 16;

    fn write(self, out: &mut Vec<u8>) {
        self.user.write(out);
        self.second.write(out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            user: u64::read(bytes)?,
            second: u64::read(bytes.get(8..)?)?,
        })
    }
}

impl State {
    /// Whether the order and the route of sign-ins, exposures and events no longer change a count.
    pub(crate) fn unifies_ids(&self) -> bool {
        self.feature_level() >= levels::UNIFIED_IDS
    }

    /// Remembers a sign-in. Returns it, unless it is a device's first one and has been applied before.
    pub(crate) fn note_sign_in(
        &mut self,
        environment: &str,
        device: u64,
        user: u64,
    ) -> Option<SignIn> {
        let first_user = self.devices.get(scoped(environment, device));
        let sign_in = SignIn {
            device,
            user,
            is_first: first_user.is_none_or(|first_user| first_user == user),
        };

        let key = sign_in.key(environment);
        let is_unfiled =
            self.unifies_ids() && (first_user.is_none() || self.partners.get(key).is_none());
        if is_unfiled {
            self.partners.insert(key, sign_in);
        }

        if first_user.is_none() {
            self.devices.insert(scoped(environment, device), user);
            self.note_identity(|| history_link(environment, device, user));
        }
        (is_unfiled || first_user != Some(user)).then_some(sign_in)
    }

    /// The remembered sign-ins in which an id is the device or the first user. A device's first user comes first.
    pub(crate) fn sign_ins_of(&self, environment: &str, id: u64) -> Vec<SignIn> {
        let key = scoped(environment, id);
        let first = self.devices.get(key).map(|user| SignIn {
            device: id,
            user,
            is_first: true,
        });

        let filed = [&self.partners.old, &self.partners.young]
            .into_iter()
            .flat_map(|table| table.with_upper_half_of(key))
            .filter(|sign_in| sign_in.filed_under() == id);
        first.into_iter().chain(filed).collect()
    }

    /// Notes whose devices a replacing load names, so that an erasure reaches them.
    pub(crate) fn note_loaded_devices(&mut self, batch: &Batch) {
        let log = batch.events.as_ref();
        let Some(log) = log.filter(|log| log.replacing_load != 0 && self.unifies_ids()) else {
            return;
        };

        for (at, (user, device)) in log.users.iter().zip(&log.anonymous).enumerate() {
            let time_ms = log.times_ms.get(at).copied().unwrap_or(0);
            let second = time_ms.max(0).cast_unsigned() / 1_000;
            self.note_loaded_device(&batch.environment, *device, *user, second);
        }

        for exposure in &batch.exposures {
            let user = Some(exposure.user_hash).filter(|user| *user != 0);
            self.note_loaded_device(
                &batch.environment,
                exposure.anonymous_hash,
                user.unwrap_or(exposure.unit_hash),
                u64::from(exposure.minute) * 60 + u64::from(exposure.second.saturating_sub(1)),
            );
        }
    }

    fn note_loaded_device(&mut self, environment: &str, device: u64, user: u64, second: u64) {
        let key = scoped(environment, device);
        if device == 0 || user == 0 || self.devices.get(key).is_some() {
            return;
        }

        let loaded = LoadedUser {
            user: scoped(environment, user),
            second,
        };
        let known = self.loaded_devices.get(key);
        let is_other_user = known.is_none_or(|known| known.user != loaded.user);

        // The earliest row decides. A row of the same time is a correction.
        let decides = known
            .is_none_or(|known| second < known.second || (second == known.second && is_other_user));
        if decides {
            self.loaded_devices.insert(key, loaded);
        }
        if decides && is_other_user {
            self.note_identity(|| HistoryIdentity {
                is_device: true,
                ..history_link(environment, device, user)
            });
        }
    }

    /// Forgets the sign-ins of these users in these environments. Returns, by environment, the devices and earlier ids that
    /// they were the first user of.
    pub(crate) fn forget_sign_ins<'e>(
        &mut self,
        users: &BTreeSet<u64>,
        environments: &[&'e str],
    ) -> BTreeMap<&'e str, BTreeSet<u64>> {
        let mut owned = BTreeMap::<&str, BTreeSet<u64>>::new();
        let mut owners = BTreeMap::new();
        for environment in environments.iter().copied() {
            let devices = owned.entry(environment).or_default();
            let mut reached = Vec::from_iter(users.iter().copied());
            while let Some(user) = reached.pop() {
                owners.insert(scoped(environment, user), environment);
                let sign_ins = self.sign_ins_of(environment, user).into_iter();
                let first = sign_ins.filter(|sign_in| sign_in.is_first && sign_in.user == user);
                reached.extend(
                    first
                        .map(|sign_in| sign_in.device)
                        .filter(|device| devices.insert(*device)),
                );
            }
        }

        for (key, loaded) in self.loaded_devices.iter() {
            if let Some(environment) = owners.get(&loaded.user) {
                let devices = owned.entry(environment).or_default();
                devices.insert(scoped(environment, key));
            }
        }

        let mut gone = BTreeSet::new();
        for (environment, devices) in &owned {
            let ids = devices.iter().chain(users);
            gone.extend(ids.map(|id| scoped(environment, *id)));
        }

        // A key's upper half tells the environment of its sign-in.
        let is_named = |id: u64| users.contains(&id) || owned.values().any(|ids| ids.contains(&id));
        self.partners.retain(|key, sign_in| {
            let is_gone_in = |environment: &&str| {
                let has = |id: u64| gone.contains(&scoped(environment, id));
                sign_in.key(environment) == key && (has(sign_in.user) || has(sign_in.device))
            };
            !((is_named(sign_in.user) || is_named(sign_in.device))
                && environments.iter().any(is_gone_in))
        });
        for key in gone {
            self.devices.remove(key);
            self.loaded_devices.remove(key);
        }

        owned
    }
}

/// A link that belongs to no experiment.
fn history_link(environment: &str, device: u64, user: u64) -> HistoryIdentity {
    HistoryIdentity {
        user_hash: user,
        unit_hash: device,
        is_link: true,
        environment: environment.to_owned(),
        ..HistoryIdentity::default()
    }
}
