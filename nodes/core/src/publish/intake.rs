//! What intake must know: which metrics read an event, what the history keeps, and who is linked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use featureops_evaluation::events::{EventReader, nested};
use featureops_evaluation::{Context, segments_of};
use featureops_proto::v1::{HistorySettings, Metric};
use featureops_state::{Identities, State};
use prost_types::value::Kind;

use super::publisher::Published;
use super::registry::{ExperimentEntry, MetricEntry};
use crate::concurrent::RecentHashes;
use crate::ingest::properties::{DEFAULT_KEEP, Keep, Object, SEGMENTS};

/// A metric, as one of the readers of an event.
#[derive(Debug)]
#[non_exhaustive]
pub struct MetricReader {
    pub key: String,
    pub entry: MetricEntry,
    pub reader: EventReader,
}

/// One environment's definitions.
#[derive(Debug, Clone, Default)]
pub struct Definitions {
    by_event: BTreeMap<String, Vec<Arc<MetricReader>>>,
    /// Each metric's event.
    events: BTreeMap<String, String>,
    properties: BTreeSet<String>,
    unit_attributes: BTreeSet<String>,
}

impl Definitions {
    #[must_use]
    pub fn readers(&self, event: &str) -> &[Arc<MetricReader>] {
        self.by_event.get(event).map_or(&[], Vec::as_slice)
    }

    /// The attributes that experiments are randomized by.
    pub fn unit_attributes(&self) -> impl Iterator<Item = &str> {
        self.unit_attributes.iter().map(String::as_str)
    }

    /// Whether an event's properties matter to a metric or an experiment.
    #[must_use]
    pub fn reads_properties(&self) -> bool {
        !self.properties.is_empty() || !self.unit_attributes.is_empty()
    }
}

/// Units that this node served an arm a moment ago, and that the log may not hold yet.
struct Served(RecentHashes);

impl Default for Served {
    fn default() -> Self {
        Self(RecentHashes::new(1 << 15))
    }
}

impl fmt::Debug for Served {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Served")
    }
}

fn served_key(experiment: u32, generation: u32, unit_hash: u64) -> u64 {
    unit_hash
        ^ (u64::from(experiment) << 8 | u64::from(generation)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Clones share everything.
#[derive(Debug, Clone, Default)]
pub struct Intake {
    environments: Arc<BTreeMap<String, Arc<Definitions>>>,
    /// By experiment number.
    unit_attributes: Arc<BTreeMap<u32, Arc<str>>>,
    records_history: bool,
    keep: Arc<[String]>,
    no_keep: Arc<[String]>,
    settings_revision: (usize, u64),
    pub(super) identities: Identities,
    served: Arc<Served>,
}

impl Intake {
    #[must_use]
    pub fn records_history(&self) -> bool {
        self.records_history
    }

    #[must_use]
    pub fn definitions(&self, environment: &str) -> Option<&Definitions> {
        self.environments.get(environment).map(AsRef::as_ref)
    }

    #[must_use]
    pub fn unit_attribute(&self, experiment: u32) -> Option<&str> {
        self.unit_attributes.get(&experiment).map(AsRef::as_ref)
    }

    /// The event properties that are kept.
    #[must_use]
    pub fn keep(&self, environment: &str) -> Keep<'_> {
        Keep {
            listed: &self.keep,
            unwanted: &self.no_keep,
            read_by_metrics: self
                .definitions(environment)
                .map(|definitions| &definitions.properties),
        }
    }

    /// The enrollments and links of the running experiments.
    #[must_use]
    pub const fn identities(&self) -> &Identities {
        &self.identities
    }

    pub(super) fn note_served(&self, experiment: u32, generation: u32, unit_hash: u64) {
        self.served
            .0
            .insert(served_key(experiment, generation, unit_hash));
    }

    pub(super) fn is_enrolled(&self, experiment: u32, generation: u32, unit_hash: u64) -> bool {
        let identities = &self.identities;
        identities.is_enrolled(experiment, unit_hash)
            || identities.covers(experiment)
                && !identities.is_linked(experiment, unit_hash)
                && self
                    .served
                    .0
                    .contains(served_key(experiment, generation, unit_hash))
    }

    pub(super) fn refresh(&mut self, state: &State) {
        self.records_history = state.records_history();
        let revision = state.stored_revision::<HistorySettings>();
        if std::mem::replace(&mut self.settings_revision, revision) != revision {
            let settings = state.history_settings();
            self.keep = settings.keep.into();
            self.no_keep = settings.no_keep.into();
        }
        for (environment, attribute) in state.measured_attributes() {
            let is_known = self
                .definitions(environment)
                .is_some_and(|definitions| definitions.unit_attributes.contains(attribute));
            if !is_known {
                self.environment_mut(environment)
                    .unit_attributes
                    .insert(attribute.to_owned());
            }
        }

        self.identities.refresh(state);
    }

    fn environment_mut(&mut self, environment: &str) -> &mut Definitions {
        Arc::make_mut(
            Arc::make_mut(&mut self.environments)
                .entry(environment.to_owned())
                .or_default(),
        )
    }

    pub(super) fn put_metric(
        &mut self,
        environment: &str,
        key: &str,
        metric: &Metric,
        entry: MetricEntry,
    ) {
        let definitions = self.environment_mut(environment);
        let event = metric.event_name();
        if let Some(before) = definitions.events.insert(key.to_owned(), event.to_owned())
            && let Some(readers) = definitions.by_event.get_mut(&before)
        {
            readers.retain(|reader| reader.key != key);
        }

        match EventReader::new(metric) {
            Ok(reader) => {
                definitions
                    .properties
                    .extend(reader.names().map(str::to_owned));
                let reader = MetricReader {
                    key: key.to_owned(),
                    entry,
                    reader,
                };

                definitions
                    .by_event
                    .entry(event.to_owned())
                    .or_default()
                    .push(Arc::new(reader));
            }
            Err(error) => {
                tracing::warn!(metric = metric.name, %error, "a metric's filter does not compile; it counts nothing")
            }
        }
    }

    pub(super) fn put_unit_attribute(
        &mut self,
        environment: &str,
        experiment: u32,
        attribute: &str,
    ) {
        if !attribute.is_empty() {
            Arc::make_mut(&mut self.unit_attributes).insert(experiment, attribute.into());
            self.environment_mut(environment)
                .unit_attributes
                .insert(attribute.to_owned());
        } else if self.unit_attributes.contains_key(&experiment) {
            Arc::make_mut(&mut self.unit_attributes).remove(&experiment);
        }
    }
}

impl Published {
    /// What the history keeps of a user at their exposure, as JSON. Empty while it is off.
    #[must_use]
    pub fn history_attributes(
        &self,
        experiment: &ExperimentEntry,
        context: &Context<'_>,
    ) -> String {
        let intake = self.registry.intake();
        let mut out = String::new();
        if !intake.records_history {
            return out;
        }
        let keep = Keep {
            listed: &intake.keep,
            unwanted: &[],
            read_by_metrics: None,
        };

        let find = |name: &str| {
            context.attribute(name).or_else(|| {
                let (first, rest) = name.split_once('.')?;
                match &context.attribute(first)?.kind {
                    Some(Kind::StructValue(inner)) => nested(&inner.fields, rest),
                    _ => None,
                }
            })
        };

        let listed = intake
            .keep
            .iter()
            .map(String::as_str)
            .filter(|name| !DEFAULT_KEEP.contains(name));

        let declared: BTreeSet<&str> = experiment
            .attributes()
            .filter(|name| !keep.has(name))
            .collect();

        let mut object = Object::new(&mut out);

        // A context has far fewer names than the default list.
        let sent = context
            .sent()
            .into_iter()
            .flat_map(|sent| sent.fields.keys().map(String::as_str));

        for name in sent
            .filter(|name| DEFAULT_KEEP.binary_search(name).is_ok())
            .chain(listed)
            .chain(declared)
        {
            find(name)
                .into_iter()
                .for_each(|value| object.add(name, value));
        }

        let segments = segments_of(&self.snapshot, &experiment.environment, context, usize::MAX);
        object.add_list(SEGMENTS, segments);
        object.finish();
        out
    }
}
