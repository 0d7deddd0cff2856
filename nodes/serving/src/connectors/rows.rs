//! The warehouse's tables: turns outbox entries into Parquet files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_connectors::Result;
use featureops_connectors::warehouse::Cell::{Integer, Number, Text, Time};
use featureops_connectors::warehouse::Table;
use featureops_core::publish::registry::DECIMAL_SCALE_DEFAULT;
use featureops_core::replication::replica::Replica;
use featureops_proto::log::entry::Command;
use featureops_proto::log::outbox_entry::Kind;
use featureops_proto::log::{Batch, BatchReply, Entry, ExposureFact, Ingested, OutboxEntry};
use featureops_proto::v1::{Decision, Experiment, ExperimentSummary, Verdict};
use featureops_state::apply::linking::attribute_id;
use featureops_text::format::key_of;
use featureops_values::json::Json;
use prost::Message;
use serde_json::{Map, Value};

use crate::transport::stored_json;

pub const TABLES: [&str; 7] = [
    "accounts",
    "decisions",
    "exposures",
    "gaps",
    "outcomes",
    "sign_ins",
    "summaries",
];

/// One file for each table that the entries have rows of, with the table's name.
pub fn files(
    replica: &Replica,
    entries: &[Arc<OutboxEntry>],
) -> Result<Vec<(&'static str, Vec<u8>)>> {
    let mut export = Export {
        replica,
        tables: BTreeMap::new(),
        experiments: BTreeMap::new(),
        metrics: BTreeMap::new(),
    };
    entries.iter().try_for_each(|entry| export.add(entry))?;

    let mut files = Vec::new();
    for (name, table) in export.tables {
        files.push((name, table.encode()?));
    }
    Ok(files)
}

struct Export<'a> {
    replica: &'a Replica,
    tables: BTreeMap<&'static str, Table>,
    experiments: BTreeMap<u32, Experiment>,
    metrics: BTreeMap<u32, String>,
}

impl Export<'_> {
    fn add(&mut self, entry: &OutboxEntry) -> Result<()> {
        let time = ("time", Time(entry.time_ms));
        let sequence = ("sequence", Integer(entry.sequence));
        match entry.kind() {
            Kind::Events => self.add_events(entry)?,
            Kind::Decision => {
                let decision: Decision = decode(&entry.value)?;
                self.tables.entry("decisions").or_default().push(&[
                    time,
                    sequence,
                    ("environment", Text(environment_of(&decision.name))),
                    ("decision", Text(key_of(&decision.name))),
                    ("flag", Text(key_of(&decision.flag))),
                    ("experiment", Text(key_of(&decision.experiment))),
                    ("action", Text(decision.action().as_str_name())),
                    ("status", Text(decision.status().as_str_name())),
                    (
                        "data",
                        Text(&stored_json("Decision", &entry.value)?.to_string()),
                    ),
                ]);
            }
            Kind::Summary => {
                let summary: ExperimentSummary = decode(&entry.value)?;
                self.tables.entry("summaries").or_default().push(&[
                    time,
                    sequence,
                    ("environment", Text(environment_of(&summary.name))),
                    ("experiment", Text(key_of(&summary.name))),
                    (
                        "status",
                        Text(if summary.archived {
                            "FINAL"
                        } else {
                            "PROVISIONAL"
                        }),
                    ),
                    ("served_variant", Text(&summary.served_variant)),
                    (
                        "data",
                        Text(&stored_json("ExperimentSummary", &entry.value)?.to_string()),
                    ),
                ]);
            }
            Kind::Gap => self.tables.entry("gaps").or_default().push(&[
                time,
                ("end_time", Time(entry.end_ms)),
                ("lost", Integer(entry.lost)),
            ]),
            other => return Err(format!("cannot export a record of kind {other:?}")),
        }

        Ok(())
    }

    fn add_events(&mut self, entry: &OutboxEntry) -> Result<()> {
        let batches = match decode::<Entry>(&entry.value)?.command {
            Some(Command::Ingest(ingest)) => ingest.batches,
            Some(Command::IngestStream(stream)) => stream.batches,
            _ => return Err("the outbox holds a log entry without events".to_owned()),
        };

        let mut first_index = 0;
        let mut first_link_index = 0;
        for (batch, reply) in batches
            .iter()
            .zip(&decode::<Ingested>(&entry.reply)?.batches)
        {
            // The export only appends, so it cannot follow rows that a later load replaces.
            let is_replaceable = batch
                .events
                .as_ref()
                .is_some_and(|log| log.replacing_load != 0);

            if !reply.duplicate && reply.refusal.is_none() && !is_replaceable {
                let applied = Applied {
                    entry,
                    batch,
                    reply,
                    first_index,
                    first_link_index,
                };

                self.add_exposures(&applied);
                self.add_outcomes(&applied);
                self.add_sign_ins(&applied);
                self.add_accounts(&applied);
            }

            first_index += (batch.exposures.len() + batch.outcomes.len() + batch.door.len()) as u64;
            first_link_index += batch.links.len() as u64;
        }

        Ok(())
    }

    fn add_sign_ins(&mut self, applied: &Applied<'_>) {
        let batch = applied.batch;
        let exposures = batch
            .exposures
            .iter()
            .map(|event| (event.index, [event.unit_hash, event.user_hash]));
        let outcomes = batch
            .outcomes
            .iter()
            .map(|event| (event.index, [event.unit_hash; 2]));

        // An erased user's late event must not bring their ids back.
        let erased: BTreeSet<u64> = exposures
            .chain(outcomes)
            .filter(|(index, _)| !batch.links.is_empty() && applied.is_erased(*index))
            .flat_map(|(_, ids)| ids)
            .collect();

        for (index, link) in (0..).zip(&batch.links) {
            if erased.contains(&link.user_hash) || erased.contains(&link.anonymous_hash) {
                continue;
            }

            self.tables.entry("sign_ins").or_default().push(&[
                ("time", Time(applied.entry.time_ms)),
                ("log_position", Integer(applied.reply.position)),
                ("log_index", Integer(applied.first_link_index + index)),
                ("environment", Text(&batch.environment)),
                ("user_hash", Integer(link.user_hash)),
                ("anonymous_hash", Integer(link.anonymous_hash)),
            ]);
        }
    }

    /// Adds a row for each account that an event names. An outcome can name one for each attribute.
    fn add_accounts(&mut self, applied: &Applied<'_>) {
        let mut add = |index: u32, user: u64, attribute: u32, account: u64| {
            if applied.is_erased(index) {
                return;
            }
            self.tables.entry("accounts").or_default().push(&[
                ("time", Time(applied.entry.time_ms)),
                ("log_position", Integer(applied.reply.position)),
                ("log_index", Integer(applied.first_index + u64::from(index))),
                ("environment", Text(&applied.batch.environment)),
                ("user_hash", Integer(user)),
                ("attribute_id", Integer(u64::from(attribute))),
                ("account_hash", Integer(account)),
            ]);
        };

        for event in &applied.batch.exposures {
            let experiment = experiment(&mut self.experiments, self.replica, event.experiment);
            if !experiment.unit_attribute.is_empty() {
                let attribute = attribute_id(&experiment.unit_attribute);
                add(event.index, event.user_hash, attribute, event.unit_hash);
            }
        }

        for event in &applied.batch.outcomes {
            let groups = &applied.batch.groups;
            let first = groups.partition_point(|group| group.index < event.index);
            let later = groups.iter().skip(first);
            for group in later.take_while(|group| group.index == event.index) {
                add(event.index, event.unit_hash, group.attribute, group.hash);
            }
        }
    }

    fn add_exposures(&mut self, applied: &Applied<'_>) {
        for event in applied
            .batch
            .exposures
            .iter()
            .filter(|event| !applied.is_erased(event.index))
        {
            let experiment = experiment(&mut self.experiments, self.replica, event.experiment);
            let served = event
                .context
                .as_ref()
                .map_or(event.arm, |context| context.served);

            let propensity = f64::from(event.propensity_basis_points) / 1e4;
            self.tables.entry("exposures").or_default().push(&[
                ("time", Time(applied.entry.time_ms)),
                ("log_position", Integer(applied.reply.position)),
                (
                    "log_index",
                    Integer(applied.first_index + u64::from(event.index)),
                ),
                ("event_time", Time(applied.event_time_ms(event.minute))),
                ("environment", Text(&applied.batch.environment)),
                ("user_hash", Integer(event.unit_hash)),
                ("verdict", Text(applied.verdict(event.index))),
                ("experiment", Text(&experiment.name)),
                ("arm", Text(variant(experiment, event.arm))),
                ("variant", Text(variant(experiment, served))),
                (
                    "propensity",
                    Number((propensity > 0.0).then_some(propensity)),
                ),
                ("attributes", Text(&attributes(experiment, event))),
            ]);
        }
    }

    fn add_outcomes(&mut self, applied: &Applied<'_>) {
        for event in applied
            .batch
            .outcomes
            .iter()
            .filter(|event| !applied.is_erased(event.index))
        {
            let metric = self.metrics.entry(event.metric).or_insert_with(|| {
                self.replica.read(|state| {
                    state
                        .metric_key(event.metric)
                        .unwrap_or_default()
                        .to_owned()
                })
            });

            let (receipt_experiment, receipt_arm) = match &event.receipt {
                Some(receipt) => {
                    let experiment =
                        experiment(&mut self.experiments, self.replica, receipt.experiment);
                    (experiment.name.as_str(), variant(experiment, receipt.arm))
                }
                None => ("", ""),
            };

            let scale = applied
                .entry
                .scales
                .get(&event.metric)
                .copied()
                .unwrap_or(0);

            self.tables.entry("outcomes").or_default().push(&[
                ("time", Time(applied.entry.time_ms)),
                ("log_position", Integer(applied.reply.position)),
                (
                    "log_index",
                    Integer(applied.first_index + u64::from(event.index)),
                ),
                ("event_time", Time(applied.event_time_ms(event.minute))),
                ("environment", Text(&applied.batch.environment)),
                ("user_hash", Integer(event.unit_hash)),
                ("verdict", Text(applied.verdict(event.index))),
                ("metric", Text(metric)),
                ("value", Number(Some(unscaled(event.value, scale)))),
                ("receipt_experiment", Text(receipt_experiment)),
                ("receipt_arm", Text(receipt_arm)),
            ]);
        }
    }
}

/// A batch and the state machine's reply.
struct Applied<'a> {
    entry: &'a OutboxEntry,
    batch: &'a Batch,
    reply: &'a BatchReply,
    /// The number of events before it in the log entry.
    first_index: u64,
    /// The number of sign-ins before it in the log entry.
    first_link_index: u64,
}

impl Applied<'_> {
    fn event_time_ms(&self, minute: u32) -> i64 {
        60_000
            * if minute == 0 {
                self.entry.time_ms / 60_000
            } else {
                i64::from(minute)
            }
    }

    fn is_erased(&self, index: u32) -> bool {
        self.verdict(index) == Verdict::Erased.as_str_name()
    }

    /// The reply lists only exceptions. A bad receipt is listed in addition to the event's own verdict.
    fn verdict(&self, index: u32) -> &'static str {
        let verdicts = if self.batch.origins.is_empty() {
            &self.reply.verdicts
        } else {
            &self.reply.parts
        };
        let listed = verdicts
            .iter()
            .skip(verdicts.partition_point(|event| event.index < index));
        let mut event_verdicts = listed
            .take_while(|event| event.index == index)
            .map(|event| event.verdict());
        event_verdicts
            .find(|verdict| *verdict != Verdict::BadReceipt)
            .unwrap_or(Verdict::Counted)
            .as_str_name()
    }
}

/// The experiment, with its key as its name.
fn experiment<'a>(
    cache: &'a mut BTreeMap<u32, Experiment>,
    replica: &Replica,
    number: u32,
) -> &'a Experiment {
    cache.entry(number).or_insert_with(|| {
        let experiment = replica
            .read(|state| state.experiment_by_number(number))
            .unwrap_or_default();
        Experiment {
            name: key_of(&experiment.name).to_owned(),
            ..experiment
        }
    })
}

fn variant(experiment: &Experiment, arm: u32) -> &str {
    experiment
        .arms
        .get(arm as usize)
        .map_or("", |arm| &arm.variant)
}

/// The declared attributes as a JSON object, or empty if there are none.
fn attributes(experiment: &Experiment, event: &ExposureFact) -> String {
    let mut fields = Map::new();
    for (bandit, context) in experiment.bandit.iter().zip(&event.context) {
        let values = context
            .values
            .iter()
            .map(|value| serde_json::to_value(Json(value)).unwrap_or_default());

        fields.extend(bandit.attributes.iter().cloned().zip(values));
    }

    for (name, value) in experiment.dimensions.iter().zip(&event.dimensions) {
        if !value.is_empty() {
            fields.entry(name).or_insert_with(|| value.as_str().into());
        }
    }

    for (covariate, reported) in experiment.covariates.iter().zip(&event.covariates) {
        if let Some(value) = reported.value {
            let scale = covariate.decimal_scale.unwrap_or(DECIMAL_SCALE_DEFAULT);
            fields.insert(covariate.attribute.clone(), unscaled(value, scale).into());
        }
    }

    if fields.is_empty() {
        String::new()
    } else {
        Value::Object(fields).to_string()
    }
}

fn unscaled(value: i64, scale: u32) -> f64 {
    value as f64 / 10_u64.saturating_pow(scale) as f64
}

fn environment_of(name: &str) -> &str {
    name.split('/').nth(1).unwrap_or_default()
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M> {
    M::decode(bytes).map_err(|error| format!("the outbox holds an invalid record: {error}"))
}
