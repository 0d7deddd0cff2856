//! Turns outbox entries, and events that a caller brings, into files.

use std::collections::BTreeMap;

use bytes::Bytes;
use featureops_proto::log::event_log::Source;
use featureops_proto::log::outbox_entry::Kind;
use featureops_proto::log::{
    EventLog, HistoryEntry, HistoryIdentity, HistoryPart, OutboxEntry, history_part,
};
use featureops_proto::v1::{Experiment, Outcome};
use featureops_proto::{Collection, Name, unix_ms};
use featureops_values::json::Json;
use prost::Message as _;

use crate::Result;
use crate::format::{Columns, Groups, Key, Row, Table, encode, json_cell};

/// The variant of a user whom a holdout held, followed by the holdout's key.
pub const HELD_OUT: &str = "holdout:";
/// Kinds of links: a user id, an anonymous id that is not enrolled, and a link that belongs to no experiment.
pub(crate) const USER: &str = "user";
pub(crate) const DEVICE: &str = "device";
pub(crate) const SIGN_IN: &str = "sign-in";
/// A sign-in that a replacing load has named. A later load may correct it, so only erasures follow it.
pub(crate) const LOADED_SIGN_IN: &str = "loaded-sign-in";
/// The kind of a link from an event's id to its user.
pub(crate) const EVENT_ID: &str = "event-id";
/// The source of a caller's events.
pub(crate) const FILE: &str = "file";
/// `has_time` of an event that counts whenever its user enrolled.
pub(crate) const TIMELESS: i64 = 2;

/// The tag of loaded events.
pub(crate) const LOAD: &str = "load";
const SOURCES: [(Source, &str); 3] = [
    (Source::Api, "api"),
    (Source::Segment, "segment"),
    (Source::Kafka, "kafka"),
];

/// The files of a range of outbox entries.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Encoded {
    pub files: Vec<(Table, Bytes)>,
    /// With sizes, times and gaps.
    pub part: HistoryPart,
}

/// A part's id. It sorts by time, and is unique after a restore too.
#[must_use]
pub fn part_id(part: &HistoryPart) -> String {
    format!("{:013}-{:012}", part.first_ms, part.first_sequence)
}

/// A file's path below the part's root.
#[must_use]
pub fn path(part: &HistoryPart, table: Table) -> String {
    format!(
        "{}/date={}/{}.parquet",
        table.name(),
        crate::date(part.first_ms),
        part_id(part)
    )
}

const RESTORED: &str = "the cluster was restored from a backup, which has nothing from this period";
const OFF: &str = "the history was off";

/// Whether the history took nothing during a gap, so that no load has lost rows to it.
#[must_use]
pub fn is_pause(gap: &history_part::Gap) -> bool {
    [RESTORED, OFF].contains(&gap.cause.as_str())
}

#[must_use]
pub fn is_restore(gap: &history_part::Gap) -> bool {
    gap.cause == RESTORED
}

#[must_use]
pub fn gap_of(entry: &OutboxEntry) -> history_part::Gap {
    let cause = match entry.lost {
        // Only a restore gives a gap a value.
        0 if !entry.value.is_empty() => RESTORED,
        0 => OFF,
        _ => "its buffer was full, because files could not be written",
    };
    history_part::Gap {
        start_ms: entry.time_ms,
        end_ms: entry.end_ms,
        lost: entry.lost,
        cause: cause.to_owned(),
    }
}

struct Tables<'a> {
    groups: BTreeMap<Table, Groups>,
    part: HistoryPart,
    lookup: &'a dyn Fn(u32) -> Option<Experiment>,
    experiments: BTreeMap<u32, Experiment>,
}

/// # Errors
/// An entry cannot be decoded.
pub fn encode_entries<'e>(
    entries: impl Iterator<Item = &'e OutboxEntry>,
    lookup: &dyn Fn(u32) -> Option<Experiment>,
) -> Result<Encoded> {
    let part = HistoryPart {
        min_event_ms: i64::MAX,
        ..HistoryPart::default()
    };

    let mut tables = Tables {
        groups: BTreeMap::new(),
        part,
        lookup,
        experiments: BTreeMap::new(),
    };

    for entry in entries {
        if tables.part.first_sequence == 0 {
            tables.part.first_sequence = entry.sequence;
            tables.part.first_ms = entry.time_ms;
        }

        tables.part.last_sequence = entry.sequence;
        tables.part.last_ms = tables.part.last_ms.max(entry.time_ms).max(entry.end_ms);
        if entry.kind() == Kind::Gap {
            tables.part.gaps.push(gap_of(entry));
            continue;
        }

        let decoded = HistoryEntry::decode(entry.value.as_slice())
            .map_err(|error| format!("the buffer is damaged: {error}"))?;
        let arrival = Row::arrival(entry.time_ms, decoded.position as i64);

        for events in decoded.events {
            tables.add_events(&events.environment, events.log.unwrap_or_default(), arrival);
        }
        decoded
            .identities
            .into_iter()
            .for_each(|identity| tables.add_identity(identity, arrival));
    }

    let mut encoded = Encoded {
        files: Vec::new(),
        part: tables.part,
    };

    for (table, groups) in tables.groups {
        let bytes = encode(table, &groups)?;
        encoded
            .part
            .files
            .insert(table.name().to_owned(), bytes.len() as u64);

        encoded.files.push((table, bytes.into()));
    }

    Ok(encoded)
}

impl Tables<'_> {
    fn add_events(&mut self, environment: &str, log: EventLog, arrival: Row) {
        let source = SOURCES
            .iter()
            .find(|(source, _)| *source == log.source())
            .map_or("", |(_, name)| name);

        let replacing = (log.replacing_load != 0).then(|| crate::replaced::tag(log.replacing_load));
        let tag = replacing
            .as_deref()
            .unwrap_or(if log.is_load { LOAD } else { source });
        let groups = self.groups.entry(Table::Events).or_default();
        let properties = Bytes::from(log.properties);
        let key = |name: &str| Key {
            environment: environment.to_owned(),
            name: name.to_owned(),
            tag: tag.to_owned(),
        };

        // Taken out, so that a row needs no lookup.
        let mut columns_by_name: Vec<Option<Columns>> = log.names.iter().map(|_| None).collect();
        let mut end = 0;
        let mut ids = Vec::new();
        for (at, (name, user)) in log.name_of.iter().zip(&log.users).enumerate() {
            let start = end;
            end = properties.len().min(
                end + log
                    .property_bytes
                    .get(at)
                    .map_or(0, |bytes| *bytes as usize),
            );

            let (Some(slot), Some(name), true) = (
                columns_by_name.get_mut(*name as usize),
                log.names.get(*name as usize),
                *user != 0,
            ) else {
                continue;
            };

            let own_ms = log.times_ms.get(at).copied().filter(|ms| *ms != 0);
            let id = log.ids.get(at).filter(|id| **id != 0);
            let receipt = log.receipts.get(at).copied().unwrap_or(0);

            // The rows of both kinds of load have these, unless an early release stored them.
            let row_id = id
                .filter(|_| receipt == 0 && (log.replacing_load != 0 || !log.contents.is_empty()));
            let anonymous = log.anonymous.get(at).copied().unwrap_or(0);
            let row = arrival.event(
                own_ms.unwrap_or(arrival.time),
                *user,
                anonymous,
                own_ms.is_some().into(),
            );
            let row = match row_id {
                Some(id) => row.with_loaded_id(*id),
                None => row.with_receipt(receipt),
            };

            let columns =
                slot.get_or_insert_with(|| groups.remove(&key(&name.name)).unwrap_or_default());
            columns.push(
                row,
                log.values.get(at).copied().unwrap_or(f64::NAN),
                json_cell(properties.slice(start..end)),
            );

            if let Some(id) = id.filter(|_| log.replacing_load == 0) {
                let fingerprint = log.contents.get(at).copied().unwrap_or(0);
                ids.push(arrival.id_of_event(row.user, *id, fingerprint));
            }

            self.part.events += 1;
            self.part.min_event_ms = self.part.min_event_ms.min(row.event_time);
            self.part.max_event_ms = self.part.max_event_ms.max(row.event_time);
        }

        for (name, columns) in log
            .names
            .iter()
            .zip(columns_by_name)
            .filter_map(|(name, columns)| Some((name, columns?)))
        {
            // Two long names may have been cut to the same one.
            let Some(earlier) = groups.insert(key(&name.name), columns) else {
                continue;
            };
            groups.entry(key(&name.name)).or_default().append(&earlier);
        }

        if !ids.is_empty() {
            let key = Key {
                tag: EVENT_ID.to_owned(),
                ..key("")
            };

            let columns = self
                .groups
                .entry(Table::Links)
                .or_default()
                .entry(key)
                .or_default();

            ids.into_iter()
                .for_each(|row| columns.push(row, f64::NAN, json_cell(Bytes::new())));
        }
    }

    fn add_identity(&mut self, identity: HistoryIdentity, arrival: Row) {
        let number = identity.experiment;
        let experiment = self
            .experiments
            .entry(number)
            .or_insert_with(|| (self.lookup)(number).unwrap_or_default());

        let (environment, name) = match Name::parse(&experiment.name, Collection::Experiments) {
            Ok(name) => (name.environment.to_owned(), name.id.to_owned()),
            Err(_) => (identity.environment, String::new()),
        };

        let (table, tag) = match experiment.arms.get(identity.arm as usize) {
            _ if number == 0 && identity.is_device => (Table::Links, LOADED_SIGN_IN.to_owned()),
            _ if number == 0 => (Table::Links, SIGN_IN.to_owned()),
            _ if identity.is_link => (
                Table::Links,
                if identity.is_device { DEVICE } else { USER }.to_owned(),
            ),
            _ if !identity.holdout.is_empty() => {
                (Table::Exposures, format!("{HELD_OUT}{}", identity.holdout))
            }
            arm => (
                Table::Exposures,
                arm.map(|arm| arm.variant.clone()).unwrap_or_default(),
            ),
        };

        let event_time = if identity.is_link && identity.time_ms == 0 {
            arrival.time
        } else {
            identity.time_ms
        };
        let row = arrival
            .identity(
                event_time,
                identity.user_hash,
                identity.unit_hash,
                identity.phase.into(),
            )
            .with_allocation_version(identity.allocation_version.into());

        let columns = self
            .groups
            .entry(table)
            .or_default()
            .entry(Key {
                environment,
                name,
                tag,
            })
            .or_default();

        columns.push(row, f64::NAN, json_cell(identity.attributes.into()));
    }
}

/// A file of a caller's own events, which keeps all of their properties.
///
/// # Errors
/// It cannot be encoded.
pub fn encode_own(
    environment: &str,
    events: &[Outcome],
    hash: &dyn Fn(&Outcome) -> (u64, u64),
) -> Result<Bytes> {
    let mut groups = Groups::new();
    for event in events {
        let (user, anonymous) = hash(event);
        let time = event.event_time.as_ref().map(unix_ms);
        let kind = if time.is_some() { 1 } else { TIMELESS };
        let time = time.unwrap_or(0);
        let row = Row::arrival(time, i64::MAX - 1).event(time, user, anonymous, kind);

        let flattened = featureops_evaluation::events::with_list_fields(&event.attributes);
        let properties: BTreeMap<_, _> = flattened
            .as_ref()
            .unwrap_or(&event.attributes)
            .iter()
            .map(|(name, value)| (name, Json(value)))
            .collect();

        let json = serde_json::to_vec(&properties).map_err(|error| error.to_string())?;
        let key = Key {
            environment: environment.to_owned(),
            name: event.metric.clone(),
            tag: FILE.to_owned(),
        };

        groups.entry(key).or_default().push(
            row,
            event.value.unwrap_or(f64::NAN),
            json_cell(json.into()),
        );
    }

    encode(Table::Events, &groups).map(Bytes::from)
}
