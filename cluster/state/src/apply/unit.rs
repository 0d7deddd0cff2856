//! Erasure of a unit by its keyed hash: out of experiments, waiting outcomes, samples, segments' lists, overrides and conditions.
//!
//! A person asks for it. The audit tells that it happened and how much went, never of whom: neither key nor hash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_proto::internal::names;
use featureops_proto::log::{
    ChangeRecord, Done, EraseUnit, FlagRecord, Refusal, ScheduleRecord, SegmentRecord,
    StoredRecord, UnitErased,
};
use featureops_proto::v1::FlagVersionRecord;
use featureops_proto::{ErrorCode, environment_of};
use prost::Message as _;

use super::{Context, Outcome, flag_changed, invalid, not_found, refuse};
use crate::State;
use crate::effect::Effect;
use crate::events::sign_ins::scoped;
use crate::flags::Change;
use crate::flags::named_users::{NamedUsers, digest};
use crate::replay::levels;
use crate::state::{Key, key};
use crate::store::Resource as _;

/// Stands for every environment.
const EVERYWHERE: &str = names::EVERY_ENVIRONMENT;

impl State {
    pub(super) fn erase_unit(
        &mut self,
        ctx: &Context,
        c: &EraseUnit,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("erasing a unit")?;
        let only = self.erasure_scope(&c.parent)?;

        if c.unit_key_id != self.unit_key_id {
            let given = format!("{:016x}", c.unit_key_id);
            let wanted = self.unit_key_id;
            let message = format!("the cluster hashes units with the key {wanted:016x}");
            return refuse(ErrorCode::WrongUnitKey, "unit_key_id", given, message);
        }

        self.check_room_for_erasure()?;
        self.check_room_for_export_erasure()?;
        let unit = c.unit_hash;
        let covers = |environment: &str| only.as_deref().is_none_or(|only| only == environment);
        let names = self.names_of(unit, covers);
        let mut ids = names.clone();
        let mut erased = UnitErased {
            position: ctx.position,
            ..UnitErased::default()
        };

        let environments = self.environments_after("", usize::MAX);
        let (covered, others): (Vec<&str>, Vec<&str>) = environments
            .iter()
            .map(String::as_str)
            .partition(|environment| covers(environment));

        let owned = match self.unifies_ids() {
            true => self.forget_sign_ins(&names, &covered),
            false => BTreeMap::new(),
        };
        ids.extend(owned.values().flatten());
        let touched = self.erase_from_ledgers(&names, &owned, covers, &mut ids, &mut erased);

        let mut waiting = std::mem::take(&mut self.waiting);
        for id in &ids {
            erased.waiting += waiting.forget(*id, |held| {
                self.metric_keys
                    .get(&held.metric)
                    .is_none_or(|(environment, _)| covers(environment))
            });
        }

        self.waiting = waiting;
        self.erase_dropped(covers, |id| ids.contains(&id));

        // A held-out visitor is in no ledger, which would have named their devices.
        let devices = self.unfiled_devices(&names, &others);
        self.holdout_slots.erase(|environment, id| {
            let is_device = || devices.iter().any(|key| scoped(environment, *key) == id);

            (ids.contains(&id) || is_device()) && covers(environment)
        });

        for (environment, catalog) in self
            .catalogs
            .iter_mut()
            .filter(|(environment, _)| covers(environment))
        {
            ids.iter().for_each(|id| Arc::make_mut(catalog).forget(*id));
            self.devices
                .retain(|key, _| !ids.contains(&scoped(environment, key)));
        }

        devices.iter().for_each(|key| self.devices.remove(*key));
        erased.history = self.erase_from_history(only.as_deref(), unit);
        self.erase_from_export(only.as_deref(), &ids);
        let mut listed = BTreeSet::from([unit]);
        if self.feature_level() >= crate::access::teams::LEVEL {
            // A device's key does not tell its environment, so each one is tried.
            for environment in &covered {
                listed.extend(devices.iter().map(|key| scoped(environment, *key)));
            }

            listed.extend(&ids);
        }

        let listed = Vec::from_iter(listed);
        listed
            .iter()
            .try_for_each(|id| self.keep_out_of_loads(ctx, only.as_deref(), *id))?;
        erased.segments = self.take_off_lists(ctx, &listed, covers, effects)?;
        self.erase_client_hashes(&listed);
        self.erase_from_applied_files(ctx, &covered, &listed)?;
        let took_effect = erased.experiments + erased.waiting + erased.segments > 0;
        self.erasures.count += u64::from(took_effect);

        // The entry that asks for it has the hash, too, whoever it found.
        self.erasures.position = ctx.position;
        self.erasures.time_ms = ctx.now_ms;
        let is_first = c.batch_size > 1
            && self.feature_level() >= crate::access::teams::LEVEL
            && !self.is_announced(c);
        if is_first {
            self.erasures.batch = c.batch;
            self.erasures.batch_left = c.batch_size;
        }

        self.erasures.batch_left -= u32::from(self.is_announced(c));
        effects.extend(ids.into_iter().map(|unit| Effect::UnitErased { unit }));
        let detail = erasure_detail(&erased);

        let detail = if is_first {
            format!("a list of {} units; the first had {detail}", c.batch_size)
        } else {
            detail
        };

        let done = Done {
            name: c.parent.clone(),
            took_effect,
            erased: Some(erased),
            ..Done::default()
        };

        Ok(Outcome {
            done,
            detail,
            touched,
        })
    }

    /// The second command of an erasure, for a user whom overrides or conditions name.
    pub(super) fn erase_named_users(
        &mut self,
        ctx: &Context,
        c: &EraseUnit,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("erasing a unit")?;
        let only = self.erasure_scope(&c.parent)?;
        let named = self.named_users(&|environment, user| {
            only.as_deref().is_none_or(|only| only == environment)
                && c.key_digests.contains(&digest(user))
        });
        let done = Done {
            name: c.parent.clone(),
            took_effect: !named.digests.is_empty(),
            ..Done::default()
        };
        let detail = format!(
            "the key in {} flags and segments, and {} change requests",
            named.definition_count(),
            named.request_count()
        );

        // A flag's new version moves the indexes of its history, so the kept ones come first.
        self.replace_copies(&named);
        for record in named.flags {
            self.replace_flag(ctx, record, effects);
        }
        for record in named.segments {
            self.replace_segment(ctx, record, effects);
        }

        // Snapshots and entries up to this one still have the keys.
        self.erasures.position = ctx.position;
        self.erasures.time_ms = ctx.now_ms;
        Ok(Outcome {
            done,
            detail,
            touched: Vec::new(),
        })
    }

    /// Stores what no client is served now: kept versions, decisions, schedules and change requests.
    fn replace_copies(&mut self, named: &NamedUsers) {
        for version in &named.versions {
            let history = self.histories.get_mut(&version.flag).map(Arc::make_mut);
            if let Some(bytes) = history.and_then(|history| history.versions.get_mut(version.index))
            {
                *bytes = version.record.encode_to_vec().into();
            }
        }

        for before in &named.decisions {
            let decision = self.decisions.get_mut(before.decision);
            if let Some(guard) = decision.and_then(|decision| decision.guard.as_mut()) {
                guard.rules_before.clone_from(&before.rules);
            }
        }

        for record in &named.schedules {
            self.schedules.put(Arc::new(ScheduleRecord {
                version: record.version + 1,
                ..record.clone()
            }));
        }

        // A request keeps its etag, because its author has not edited it.
        for (id, request) in &named.requests {
            if let Some(stored) = self.store.get(ChangeRecord::COLLECTION, id) {
                let record = StoredRecord {
                    value: request.encode_to_vec(),
                    ..stored.clone()
                };
                self.insert_record(ChangeRecord::COLLECTION, record);
            }
        }
    }

    /// Only the erased user's variant changes, so a rollout, its guardrails and an experiment go on undisturbed.
    fn replace_flag(&mut self, ctx: &Context, erased: FlagRecord, effects: &mut Vec<Effect>) {
        let flag = key(&erased.environment, &erased.flag);
        let Some(record) = self.flag_mut(&flag) else {
            return;
        };
        let is_served = !record.archived && record.definition != erased.definition;
        *record = erased;
        if !is_served {
            return;
        }

        self.change_flag(ctx, &flag, Change::Set, "");
        let credit = FlagVersionRecord {
            description: "An erasure removed a user's key".to_owned(),
            ..FlagVersionRecord::default()
        };
        self.credit_versions(&flag, ctx.position, None, &credit);
        effects.push(flag_changed(&flag));
    }

    fn replace_segment(
        &mut self,
        ctx: &Context,
        mut erased: SegmentRecord,
        effects: &mut Vec<Effect>,
    ) {
        let id = key(&erased.environment, &erased.segment);
        erased.version += 1;
        erased.definition_version = erased.version;
        erased.update_ms = ctx.now_ms;

        let list = self.segment_units.get(&id).cloned();
        self.write_segment(&id, Some(Arc::new(erased)), list);
        effects.push(Effect::SegmentChanged {
            environment: id.0,
            segment: id.1,
        });
    }

    /// The keys of these users' devices whose environment is not known, which is all of them below feature level 10.
    fn unfiled_devices(&self, users: &BTreeSet<u64>, other_environments: &[&str]) -> Vec<u64> {
        let mut elsewhere = BTreeSet::new();
        for environment in other_environments {
            for user in users {
                let sign_ins = self.sign_ins_of(environment, *user).into_iter();
                let filed = sign_ins.filter(|sign_in| sign_in.user == *user);
                elsewhere.extend(filed.map(|sign_in| scoped(environment, sign_in.device)));
            }
        }

        self.devices
            .iter()
            .filter(|(key, user)| users.contains(user) && !elsewhere.contains(key))
            .map(|(key, _)| key)
            .collect()
    }

    /// The one environment that an erasure is limited to, or `None` for all of them.
    fn erasure_scope(&self, parent: &str) -> Result<Option<String>, Refusal> {
        let only = match parent {
            EVERYWHERE => None,
            parent => match environment_of(parent) {
                Ok(environment) => Some(environment.to_owned()),
                Err(error) => return invalid("parent", parent, error),
            },
        };

        if let Some(only) = &only
            && self
                .environments_after("", usize::MAX)
                .binary_search(only)
                .is_err()
        {
            let message = "no such environment; `environments/-` stands for all of them";
            return not_found("parent", parent, message);
        }

        Ok(only)
    }

    /// Erases a user from the ledgers of the covered environments, and returns the experiments that had them.
    /// The user's devices are erased too: those in `owned`, and those that a ledger knows, which are added to `ids`.
    fn erase_from_ledgers(
        &mut self,
        names: &BTreeSet<u64>,
        owned: &BTreeMap<&str, BTreeSet<u64>>,
        covers: impl Fn(&str) -> bool,
        ids: &mut BTreeSet<u64>,
        erased: &mut UnitErased,
    ) -> Vec<u32> {
        let mut touched = Vec::new();
        for (number, ledger) in &mut self.ledgers {
            let record = self.experiments.get(number);
            let Some(record) = record.filter(|record| covers(&record.environment)) else {
                continue;
            };

            let sums = ledger.entries;
            let mut devices = Vec::new();
            let mut found = false;
            for (unlinked_devices, had_links) in names.iter().map(|name| ledger.unlink(*name)) {
                devices.extend(unlinked_devices);
                found |= had_links;
            }

            for device in owned.get(record.environment.as_str()).into_iter().flatten() {
                let is_known = ledger.has_link(*device) || ledger.row(*device).is_some();
                if is_known && !devices.contains(device) {
                    devices.extend(ledger.unlink(*device).0);
                    devices.push(*device);
                    found = true;
                }
            }

            for id in devices.iter().chain(names).copied() {
                let gone = ledger.erase(id);
                found |= gone != crate::ledger::Erased::default();
                self.rows = self.rows.saturating_sub(u64::from(gone.stays > 0));
                erased.stays += gone.stays;
                erased.sums += gone.sums;
                erased.marks += gone.marks;
                erased.sampled += u32::from(gone.sampled);
            }

            ids.extend(devices);
            if found {
                self.entries = self.entries.saturating_sub(sums - ledger.entries);
                erased.experiments += 1;
                touched.push(*number);
            }
        }

        touched
    }

    /// Whether the audit log has the list that this unit is of.
    pub(super) fn is_announced(&self, c: &EraseUnit) -> bool {
        c.batch_size > 1 && self.erasures.batch == c.batch && self.erasures.batch_left > 0
    }

    /// The unit and, from feature level 6, the ids that it had before an alias.
    fn names_of(&self, unit: u64, covers: impl Fn(&str) -> bool) -> BTreeSet<u64> {
        let is_covered = |number: &u32| {
            self.experiments
                .get(number)
                .is_some_and(|record| covers(&record.environment))
        };
        let ledgers = self.ledgers.iter().filter(|(number, _)| {
            self.feature_level() >= levels::ERASED_ALIASES && is_covered(number)
        });
        ledgers
            .filter_map(|(_, ledger)| ledger.first_alias(unit))
            .chain([unit])
            .collect()
    }

    /// Takes ids, which are in ascending order, off every list that they are on.
    fn take_off_lists(
        &mut self,
        ctx: &Context,
        ids: &[u64],
        covers: impl Fn(&str) -> bool,
        effects: &mut Vec<Effect>,
    ) -> Result<u32, Refusal> {
        let lists = self
            .segment_units
            .iter()
            .filter(|((environment, _), _)| covers(environment));

        let changed: Vec<(Key, crate::flags::segments::Units)> = lists
            .filter_map(|(key, units)| {
                let change = units.changed(&[], ids);
                (change.removed > 0).then(|| (key.clone(), change.units))
            })
            .collect();

        let mut count = 0;
        for (key, units) in changed {
            let Some(record) = self.segments.get(&key) else {
                continue;
            };
            let mut record = Arc::clone(record);
            let written = Arc::make_mut(&mut record);
            written.version += 1;
            written.units_version = written.version;
            written.update_ms = ctx.now_ms;
            self.write_segment(&key, Some(record), Some(units));
            effects.push(Effect::SegmentChanged {
                environment: key.0,
                segment: key.1,
            });

            count += 1;
        }

        Ok(count)
    }
}

/// What the audit log says about an erasure.
fn erasure_detail(erased: &UnitErased) -> String {
    format!(
        "{} experiments, {} stays, {} sums, {} marks, {} sampled, {} waiting outcomes, {} segments",
        erased.experiments,
        erased.stays,
        erased.sums,
        erased.marks,
        erased.sampled,
        erased.waiting,
        erased.segments
    )
}
