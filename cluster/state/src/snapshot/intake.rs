//! Snapshot sections of links, message ids, client hashes, received and dropped events, and holdouts' slots. Each is left out while it is empty.

use std::sync::Arc;

use featureops_proto::log::{ClientHashesRecord, EventCatalogRecord, IdentityRecord, RecentRecord};

use super::{Section, SnapshotError, error, optional, records, section};
use crate::State;
use crate::events::catalog::Catalog;
use crate::experiments::holdout_slots::HoldoutSlots;
use crate::hash_table::{HashTable, Packed, Recent};
use crate::ledger::Identity;

const DEVICES: &str = "devices";
const PARTNERS: &str = "sign-in-partners";
const LOADED_DEVICES: &str = "loaded-devices";
const MESSAGE_IDS: &str = "message-ids";
const CLIENT_HASHES: &str = "client-hashes";
const DROPPED: &str = "dropped-events";
const HOLDOUT_SLOTS: &str = "holdout-slots";
const CATALOGS: &str = "received-events";
const IDENTITY: &str = "identity/";
const MALFORMED: &str = "a table is malformed";

fn write<V: Packed, const N: usize>(name: &str, recent: &Recent<V, N>) -> Option<Section> {
    (!recent.is_empty()).then(|| {
        section(
            name,
            [&RecentRecord {
                young: recent.young.pack(),
                old: recent.old.pack(),
            }],
        )
    })
}

fn read<V: Packed, const N: usize>(
    name: &str,
    sections: &[Section],
) -> Result<Recent<V, N>, SnapshotError> {
    let record = optional::<RecentRecord>(sections, name)?
        .pop()
        .unwrap_or_default();
    Recent::unpack(&record.young, &record.old).ok_or_else(|| error(name, MALFORMED))
}

impl State {
    pub(super) fn intake_sections(&self, sections: &mut Vec<Section>) {
        sections.extend(write(DEVICES, &self.devices));
        sections.extend(write(PARTNERS, &self.partners));
        sections.extend(write(LOADED_DEVICES, &self.loaded_devices));
        sections.extend(write(MESSAGE_IDS, &self.message_ids));
        sections.extend(write(DROPPED, &self.dropped));
        if !self.client_hashes.0.is_empty() {
            let pairs = self.client_hashes.0.pack();
            sections.push(section(CLIENT_HASHES, [&ClientHashesRecord { pairs }]));
        }
        let slots = self.holdout_slots.records();
        sections.extend((!slots.is_empty()).then(|| section(HOLDOUT_SLOTS, &slots)));
        if !self.catalogs.is_empty() {
            let all: Vec<_> = self
                .catalogs
                .iter()
                .map(|(name, catalog)| catalog.record(name))
                .collect();

            sections.push(section(CATALOGS, &all));
        }

        for (number, ledger) in &self.ledgers {
            sections.extend(
                ledger
                    .identity
                    .record()
                    .map(|record| section(&format!("{IDENTITY}{number:010}"), [&record])),
            );
        }
    }

    /// After the ledgers.
    pub(super) fn restore_intake(&mut self, sections: &[Section]) -> Result<(), SnapshotError> {
        (self.devices, self.message_ids) = (read(DEVICES, sections)?, read(MESSAGE_IDS, sections)?);
        self.partners = read(PARTNERS, sections)?;
        self.loaded_devices = read(LOADED_DEVICES, sections)?;
        self.dropped = read(DROPPED, sections)?;
        if let Some(record) = optional::<ClientHashesRecord>(sections, CLIENT_HASHES)?.first() {
            self.client_hashes.0 =
                HashTable::unpack(&record.pairs).ok_or_else(|| error(CLIENT_HASHES, MALFORMED))?;
        }
        let slots = HoldoutSlots::restore(optional(sections, HOLDOUT_SLOTS)?);
        self.holdout_slots = slots.ok_or_else(|| error(HOLDOUT_SLOTS, MALFORMED))?;
        for record in optional::<EventCatalogRecord>(sections, CATALOGS)? {
            self.catalogs.insert(
                record.environment.clone(),
                Arc::new(Catalog::restore(record)),
            );
        }

        for section in sections {
            let Some(number) = section.name.strip_prefix(IDENTITY) else {
                continue;
            };
            let ledger = number
                .parse()
                .ok()
                .and_then(|number: u32| self.ledgers.get_mut(&number));

            let ledger = ledger.ok_or_else(|| error(&section.name, "no such ledger"))?;
            let identity = records::<IdentityRecord>(section)?
                .first()
                .and_then(Identity::restore);
            ledger.identity = identity.ok_or_else(|| error(&section.name, MALFORMED))?;
        }

        Ok(())
    }
}
