//! The state's snapshot format: named sections with identical bytes on every replica. A digest over them
//! compares states, and unchanged chunks need not be resent.

mod intake;
mod ledger;
mod ledger_parts;
mod restore_hold;
pub(crate) mod restored;
mod shards;
mod store;
mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::log::{
    EnvironmentRecord, ExperimentRecord, FlagHistoryRecord, FlagRecord, HeaderRecord, HeldRecord,
    HoldoutRecord, LayerRecord, LivenessRecord, MembersRecord, MetricRecord, OversightRecord,
    ProducerRecord, RequestRecord, ScheduleRecord, SegmentRecord, SegmentUnitsRecord, TokenRecord,
};
use featureops_proto::v1::{self, AuditRecord, Decision, FlagVersionRecord};
use featureops_proto::{Collection, Name};
use ledger::clusters_record;
use prost::Message;
pub use stream::{SectionDigest, SectionStream};

use crate::State;
use crate::access::audit::Audit;
use crate::clock::LogClock;
use crate::feature_levels::{FEATURE_LEVEL, check_known};
use crate::flags::prerequisites::links;
use crate::flags::segments::{Units, hashes_of, links_of_flag};
use crate::ledger::Held;
use crate::replay::levels;
use crate::state::{Key, key};

/// One named part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    /// Unique in a snapshot.
    pub name: String,
    /// Equal states have equal bytes.
    pub bytes: Vec<u8>,
}

/// Why a snapshot cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("snapshot section '{section}': {detail}")]
pub struct SnapshotError {
    /// The section.
    pub section: String,
    /// What is wrong with it.
    pub detail: String,
}

impl State {
    /// The whole state, sorted by name.
    #[must_use]
    pub fn sections(&self) -> Vec<Section> {
        let mut sections = Vec::new();
        self.each_section(|section| sections.push(section));
        sections
    }

    /// The whole state, section by section, sorted by name. Shards, which are most of it, are made one at a time.
    pub fn each_section(&self, mut each: impl FnMut(Section)) {
        let mut stream = SectionStream::of(self);
        while let Some(section) = stream.next(self) {
            each(section);
        }
    }

    /// The approximate total size of all sections, for preallocation.
    #[must_use]
    pub fn size_hint(&self) -> usize {
        usize::try_from(self.rows.saturating_mul(8).saturating_add(self.entries * 8)).unwrap_or(0)
    }

    fn sections_beside_shards(&self) -> Vec<Section> {
        let mut sections = vec![
            section("header", [&self.header()]),
            section("flags", self.flags.values().map(AsRef::as_ref)),
            section("histories", self.histories.values().map(AsRef::as_ref)),
            section("metrics", self.metrics.values().map(AsRef::as_ref)),
            section("experiments", self.experiments.values().map(AsRef::as_ref)),
            section("oversight", self.oversight.values().map(AsRef::as_ref)),
            section(
                "producers",
                self.producers.records().collect::<Vec<_>>().iter(),
            ),
            section(
                "requests",
                self.requests.records().collect::<Vec<_>>().iter(),
            ),
            section(
                "waiting",
                self.waiting
                    .held()
                    .map(held_record)
                    .collect::<Vec<_>>()
                    .iter(),
            ),
            section("audit", self.audit.records()),
            section(
                "decisions",
                self.decisions.all().map(|(_, _, decision)| decision),
            ),
        ];

        // Omitted when empty, to match the snapshots of older releases.
        if !self.environments.is_empty() {
            sections.push(section(
                "environments",
                self.environments.values().map(AsRef::as_ref),
            ));
        }

        if !self.segments.is_empty() {
            sections.push(section(
                "segments",
                self.segments.values().map(AsRef::as_ref),
            ));
        }

        for ((environment, segment), list) in &self.segment_units {
            for (at, units) in list.parts() {
                let environment = environment.clone();
                let segment = segment.clone();
                let name = format!("segments/{environment}/{segment}/{at:02x}");
                sections.push(section(
                    &name,
                    [&SegmentUnitsRecord {
                        environment,
                        segment,
                        units,
                    }],
                ));
            }
        }

        if !self.layers.is_empty() {
            sections.push(section("layers", self.layers.values().map(AsRef::as_ref)));
        }
        if !self.holdouts.is_empty() {
            sections.push(section(
                "holdouts",
                self.holdouts.values().map(AsRef::as_ref),
            ));
        }

        if !self.schedules.is_empty() {
            sections.push(section("schedules", self.schedules.all()));
        }
        if !self.tokens.is_empty() {
            sections.push(section("tokens", self.tokens.values().map(AsRef::as_ref)));
        }
        sections.extend(
            self.backup
                .as_ref()
                .map(|backup| section("backup", [backup])),
        );

        sections.extend(
            self.members_record()
                .map(|members| section("members", [members])),
        );

        if !self.liveness.is_empty() {
            sections.push(section("liveness", self.liveness.values()));
        }
        for (number, ledger) in &self.ledgers {
            sections.push(section(
                &format!("ledger/{number:010}"),
                [&self.ledger_record(*number, ledger)],
            ));

            if ledger.clusters.compacted() && !ledger.released {
                let name = format!("clusters/{number:010}");
                sections.push(section(&name, [&clusters_record(*number, ledger)]));
            }
        }

        self.ledger_parts(&mut sections);
        self.intake_sections(&mut sections);
        self.store.write_sections(&mut sections);
        sections.sort_by(|a, b| a.name.cmp(&b.name));
        sections
    }

    /// XXH3-64 over the sections.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut digest = SectionDigest::default();
        self.each_section(|section| {
            digest.section(&section.name, section.bytes.len() as u64);
            digest.bytes(&section.bytes);
        });
        digest.finish()
    }

    fn header(&self) -> HeaderRecord {
        HeaderRecord {
            position: self.position,
            clock_ms: self.clock.now_ms(),
            cluster: self.cluster.clone(),
            unit_key_id: self.unit_key_id,
            initialized: self.initialized,
            receipt_keys: self.receipt_keys.clone(),
            last_decision: self.decisions.last(),
            audit_last: self.audit.last(),
            audit_head: self.audit.head().to_vec(),
            producers_swept: self.producers.swept().to_owned(),
            budgets: self.budgets,
            // Encoded as 0, to match releases that predate feature levels.
            feature_level: if self.feature_level() == levels::FIRST {
                0
            } else {
                self.feature_level
            },
            restored: self.restored.clone(),
            upgrade: self.upgrade.clone(),
        }
    }

    /// Restores a state.
    ///
    /// # Errors
    /// [`SnapshotError`] when a section is missing, malformed, or contradicts another.
    pub fn from_sections(sections: &[Section]) -> Result<Self, SnapshotError> {
        let find = |name: &str| required(sections, name);
        let mut state = Self::new();
        let header: HeaderRecord = records(find("header")?)?
            .pop()
            .ok_or_else(|| error("header", "empty"))?;

        // Check this before decoding anything that only a newer build can read.
        check_known(header.feature_level, FEATURE_LEVEL).map_err(|why| error("header", &why))?;
        state.feature_level = header.feature_level;
        state.restored = header.restored;
        state.upgrade = header.upgrade;
        state.backup = optional::<v1::BackupRecord>(sections, "backup")?.pop();
        state.restore_definitions(sections)?;

        for schedule in optional::<ScheduleRecord>(sections, "schedules")? {
            state.schedules.put(Arc::new(schedule));
        }
        for token in optional::<TokenRecord>(sections, "tokens")? {
            state.tokens.insert(token.token.clone(), Arc::new(token));
        }
        if let Some(members) = optional::<MembersRecord>(sections, "members")?.pop() {
            state.members = members;
        }
        for record in optional::<LivenessRecord>(sections, "liveness")? {
            state.liveness.insert(record.node, record);
        }
        for producer in records::<ProducerRecord>(find("producers")?)? {
            if !state.producers.restore(producer) {
                return Err(error("producers", "a window has the wrong size"));
            }
        }

        for request in records::<RequestRecord>(find("requests")?)? {
            state.requests.remember(
                &request.request_id,
                request.content_hash,
                request.sent_hash,
                &request.reply.unwrap_or_default(),
            );
        }

        for held in records::<HeldRecord>(find("waiting")?)? {
            state.waiting.hold(Held {
                unit: held.unit,
                metric: held.metric,
                value: held.value,
                minute: held.minute,
                since_ms: held.since_ms,
                position: held.position,
                joined: held.joined,
                second: held.second as u8,
                anonymous: held.anonymous_hash,
                group: held.group_hash,
                untrusted: held.untrusted,
                accounts: crate::ledger::Accounts::of(&held.groups),
            });
        }

        let audit = records::<AuditRecord>(find("audit")?)?;
        state.audit = Audit::restore(audit, header.audit_last, header.audit_head);
        for decision in records::<Decision>(find("decisions")?)? {
            let (flag, number) =
                decision_key(&decision).ok_or_else(|| error("decisions", "a name is malformed"))?;
            state.decisions.restore(&flag, number, decision);
        }

        state.decisions.set_last(header.last_decision);
        state.position = header.position;
        state.clock = LogClock::at(header.clock_ms);
        state.cluster = header.cluster;
        state.unit_key_id = header.unit_key_id;
        state.initialized = header.initialized;
        state.receipt_keys = header.receipt_keys;
        state.producers.set_swept(&header.producers_swept);
        for section in sections
            .iter()
            .filter(|section| section.name.starts_with("ledger/"))
        {
            state.restore_ledger(section)?;
        }

        state.budgets = header.budgets;
        state.restore_clusters(sections)?;
        state.restore_ledger_parts(sections)?;
        state.restore_intake(sections)?;
        state.store = crate::store::Store::from_sections(sections)?;
        state.derive();
        Ok(state)
    }

    /// Restores what people define: environments, segments, layers, flags, metrics, experiments and oversight.
    fn restore_definitions(&mut self, sections: &[Section]) -> Result<(), SnapshotError> {
        let find = |name: &str| required(sections, name);
        for environment in optional::<EnvironmentRecord>(sections, "environments")? {
            self.environments
                .insert(environment.environment.clone(), Arc::new(environment));
        }

        self.restore_segments(sections)?;
        for layer in optional::<LayerRecord>(sections, "layers")? {
            self.layers
                .insert(key(&layer.environment, &layer.layer), Arc::new(layer));
        }

        for holdout in optional::<HoldoutRecord>(sections, "holdouts")? {
            self.holdouts.insert(
                key(&holdout.environment, &holdout.holdout),
                Arc::new(holdout),
            );
        }

        for flag in records::<FlagRecord>(find("flags")?)? {
            self.dependents.insert(links(&flag));
            self.segment_users.insert(links_of_flag(&flag));
            if crate::traffic::clocks::has_clock(&flag, 0) {
                self.clocked.insert(key(&flag.environment, &flag.flag));
            }
            self.flags
                .insert(key(&flag.environment, &flag.flag), Arc::new(flag));
        }

        for history in records::<FlagHistoryRecord>(find("histories")?)? {
            for version in &history.versions {
                FlagVersionRecord::decode(version.as_ref())
                    .map_err(|decode_error| error("histories", &decode_error.to_string()))?;
            }

            self.histories
                .insert(key(&history.environment, &history.flag), Arc::new(history));
        }

        for metric in records::<MetricRecord>(find("metrics")?)? {
            let id = key(&metric.environment, &metric.metric);
            self.metric_keys.insert(metric.number, id.clone());
            self.metrics.insert(id, Arc::new(metric));
        }

        for experiment in records::<ExperimentRecord>(find("experiments")?)? {
            let id = key(&experiment.environment, &experiment.experiment);
            if crate::experiments::is_listed(&experiment) {
                self.experiment_numbers.insert(id, experiment.number);
            }
            self.experiments
                .insert(experiment.number, Arc::new(experiment));
        }

        for oversight in records::<OversightRecord>(find("oversight")?)? {
            self.oversight
                .insert(oversight.environment.clone(), Arc::new(oversight));
        }

        Ok(())
    }

    /// A missing section means no segments.
    fn restore_segments(&mut self, sections: &[Section]) -> Result<(), SnapshotError> {
        let mut lists = BTreeMap::<Key, Vec<u64>>::new();
        for section in sections
            .iter()
            .filter(|section| section.name.starts_with("segments/"))
        {
            for part in records::<SegmentUnitsRecord>(section)? {
                let units = hashes_of(&part.units)
                    .ok_or_else(|| error(&section.name, "units are cut short"))?;
                lists
                    .entry(key(&part.environment, &part.segment))
                    .or_default()
                    .extend(units);
            }
        }

        for record in optional::<SegmentRecord>(sections, "segments")? {
            let id = key(&record.environment, &record.segment);
            let mut units = lists.remove(&id).unwrap_or_default();
            units.sort_unstable();
            if units.windows(2).any(|pair| pair.first() == pair.last()) {
                return Err(error("segments", "a unit stands on a list twice"));
            }
            self.put_segment(&id, Some(Arc::new(record)), Some(Units::of(&units)));
        }

        match lists.pop_first() {
            None => Ok(()),
            Some(((environment, segment), _)) => Err(error(
                "segments",
                &format!("a list is of {environment}/{segment}, which is none"),
            )),
        }
    }

    /// Rebuilds the derived data: layer occupancy, routes, and when ended experiments' routes close.
    fn derive(&mut self) {
        self.index_unarchived();
        let all: Vec<Arc<ExperimentRecord>> = self
            .unarchived
            .iter()
            .chain(&self.measurements)
            .filter_map(|number| self.experiments.get(number))
            .cloned()
            .collect();
        for record in all.iter().filter(|record| !record.generations.is_empty()) {
            self.occupy(record);
            self.open_routes(record);
            for (slot, until_ms) in record.slots.iter().zip(&record.counts_until_ms) {
                self.ended.insert((*until_ms, slot.metric, record.number));
            }
        }
        self.close_windows(self.clock.now_ms());
    }
}

/// A section that every snapshot has.
fn required<'a>(sections: &'a [Section], name: &str) -> Result<&'a Section, SnapshotError> {
    sections
        .iter()
        .find(|section| section.name == name)
        .ok_or_else(|| error(name, "missing"))
}

fn error(section: &str, detail: &str) -> SnapshotError {
    SnapshotError {
        section: section.to_owned(),
        detail: detail.to_owned(),
    }
}

fn section<'a, M: Message + 'a>(name: &str, records: impl IntoIterator<Item = &'a M>) -> Section {
    let records: Vec<&M> = records.into_iter().collect();
    // A section can take hundreds of MB, so it must not grow by doubling.
    let lengths = records.iter().map(|record| record.encoded_len());
    let mut bytes = Vec::with_capacity(
        lengths
            .map(|length| length + prost::length_delimiter_len(length))
            .sum(),
    );
    for record in records {
        // Writing to a Vec has no other failure than running out of memory.
        let _ = record.encode_length_delimited(&mut bytes);
    }
    Section {
        name: name.to_owned(),
        bytes,
    }
}

fn records<M: Message + Default>(section: &Section) -> Result<Vec<M>, SnapshotError> {
    let mut bytes = section.bytes.as_slice();
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let record = M::decode_length_delimited(&mut bytes)
            .map_err(|decode_error| error(&section.name, &decode_error.to_string()))?;
        all.push(record);
    }
    Ok(all)
}

/// The records of a section that is omitted when empty.
fn optional<M: Message + Default>(
    sections: &[Section],
    name: &str,
) -> Result<Vec<M>, SnapshotError> {
    sections
        .iter()
        .find(|section| section.name == name)
        .map_or(Ok(Vec::new()), records)
}

fn decision_key(decision: &Decision) -> Option<(crate::state::Key, u64)> {
    let number = Name::parse(&decision.name, Collection::Decisions)
        .ok()?
        .id
        .parse()
        .ok()?;
    let flag = Name::parse(&decision.flag, Collection::Flags).ok()?;
    Some((key(flag.environment, flag.id), number))
}

fn held_record(held: &Held) -> HeldRecord {
    HeldRecord {
        unit: held.unit,
        metric: held.metric,
        value: held.value,
        minute: held.minute,
        since_ms: held.since_ms,
        position: held.position,
        joined: held.joined,
        second: held.second.into(),
        anonymous_hash: held.anonymous,
        group_hash: held.group,
        groups: held.accounts.groups().collect(),
        untrusted: held.untrusted,
    }
}
