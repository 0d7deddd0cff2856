//! The rules of one scope with the extended operators, kept flag by flag.
//!
//! ```text
//!   publication ── recompiled flags ──> export each ──> journal ──┬─> the difference from a provider's digest
//!                                                                 └─> the whole document, when one is asked for
//! ```
//!
//! The publisher recompiles a flag whenever one of its segments or prerequisites changes, so those are exported with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_core::mirror;
use featureops_core::publish::publisher::{Published, READ_MAX};
use featureops_evaluation::flagd::SyncForm;
use featureops_evaluation::flagd::extension::{self, References, shared_name};
use featureops_evaluation::internal::stale_limit;
use featureops_evaluation::{CompiledFlag, Snapshot};
use featureops_proto::v1::Flag;
use prost::Message as _;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::document::Page;
use super::journal::{InUse, Journal};
use super::provider_rules::{Rules, extended_limits, written_stale_limit};
use crate::connectors::features;
use crate::fronts::changes::heartbeat;
use crate::fronts::selector::{Scope, Selection};
use crate::host::Host;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Flag,
    Segment,
    Prerequisite,
}

/// What a difference replaces or drops.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Part {
    kind: Kind,
    name: String,
}

impl Part {
    fn flag(key: &str) -> Self {
        Self {
            kind: Kind::Flag,
            name: key.to_owned(),
        }
    }
}

/// A part as providers get it. A segment or a prerequisite has only a definition.
#[derive(Default)]
struct Entry {
    definition: Box<RawValue>,
    limits: Option<Box<RawValue>>,
    stale: Option<Box<RawValue>>,
    is_for_clients: bool,
    /// Providers do not get this.
    inputs: Inputs,
}

impl Entry {
    fn hash(&self, part: &Part) -> u64 {
        let texts = [
            part.name.as_str(),
            self.definition.get(),
            self.limits.as_deref().map_or("", RawValue::get),
            self.stale.as_deref().map_or("", RawValue::get),
        ];
        let seed = 2 * part.kind as u64 + u64::from(self.is_for_clients);
        xxh3_64_with_seed(texts.join("\0").as_bytes(), seed)
    }
}

/// What a flag's answers depend on, directly or indirectly.
#[derive(Default)]
struct Inputs {
    parts: BTreeSet<Part>,
    user_sets: BTreeSet<String>,
    stale_after_ms: Option<i64>,
    fingerprint: u64,
}

/// The publication that a catalog has reached.
struct Basis {
    revision: u64,
    snapshot: Snapshot,
    environments: Vec<String>,
}

#[derive(Default)]
pub(super) struct Catalog {
    basis: Option<Basis>,
    journal: Journal<Part, Entry>,
    shared_parts: InUse<Part>,
    user_sets: InUse<String>,
    stale_limits: InUse<i64>,
    /// The sum of the flags' fingerprints.
    fingerprints: u64,
    /// The flags that depend on an experiment. Their limits change without them, as when the first user signs in.
    assigning: BTreeSet<String>,
    rules: Arc<Rules>,
    /// Written when a provider first needs it.
    document: Option<String>,
}

impl Catalog {
    /// The catalog of this publication or a later one. A thousand streams wait for one update.
    pub(super) async fn current(
        host: &Arc<Host>,
        scope: &Scope,
        published: &Published,
    ) -> Result<OwnedMutexGuard<Self>, Status> {
        let mut catalog = host.fronts.documents.catalogs.lock(scope).await;
        let reached = catalog.basis.as_ref().map(|basis| basis.revision);
        if reached >= Some(published.registry.revision()) {
            return Ok(catalog);
        }

        let exporter = Arc::clone(host);
        let scope = scope.clone();
        let update = move || {
            catalog.update(&exporter, &scope);
            catalog
        };
        host.beside(update).await
    }

    pub(super) fn rules(&self) -> Arc<Rules> {
        Arc::clone(&self.rules)
    }

    pub(super) fn document(&mut self) -> String {
        let entries = self.journal.entries();
        let write = || text(&Document::of(entries));
        self.document.get_or_insert_with(write).clone()
    }

    /// `None` if `base` is not the digest of a recent version.
    pub(super) fn difference(&self, base: &str) -> Option<String> {
        let digest = u64::from_str_radix(base, 16).ok()?;
        let changed = self.journal.changed_since(digest)?;
        let kept = changed
            .iter()
            .filter_map(|(part, entry)| Some((*part, (*entry)?)));
        let dropped = |kind: Kind| -> Vec<&str> {
            let gone = changed
                .iter()
                .filter(|(part, entry)| part.kind == kind && entry.is_none());
            gone.map(|(part, _)| part.name.as_str()).collect()
        };

        let Document { flags, featureops } = Document::of(kept);
        let difference = Difference {
            base,
            digest: &self.rules.digest,
            flags,
            featureops,
            dropped: json!({
                "flags": dropped(Kind::Flag),
                "segments": dropped(Kind::Segment),
                "prerequisites": dropped(Kind::Prerequisite),
            }),
        };
        Some(text(&BTreeMap::from([("difference", difference)])))
    }

    fn update(&mut self, host: &Host, scope: &Scope) {
        let published = Arc::clone(&host.publisher.load());
        let selection = scope.select(&published);
        let source = Source {
            host,
            published: &published,
            store_attributes: features::store_attributes(host),
        };

        let mut by_environment = BTreeMap::<&str, Vec<&CompiledFlag>>::new();
        for key in self.outdated_keys(&source, &selection) {
            match selection.find(&key) {
                Some(flag) => by_environment
                    .entry(flag.environment())
                    .or_default()
                    .push(flag),
                None => self.remove_flag(&key),
            }
        }
        for (environment, flags) in by_environment {
            for page in flags.chunks(READ_MAX) {
                self.export(&source, environment, page);
            }
        }

        let context = super::static_context(host);
        self.journal.commit(&context.encode_to_vec());
        let digest = format!("{:016x}", self.journal.digest());
        if digest != self.rules.digest {
            self.document = None;
        }
        self.rules = Arc::new(Rules {
            context,
            answers_digest: format!("{digest}{:016x}", self.fingerprints),
            digest,
            user_sets: self.user_sets.values().cloned().collect(),
            heartbeat: heartbeat(self.stale_limits.values().next().copied()),
        });
        self.basis = Some(Basis {
            revision: published.registry.revision(),
            snapshot: published.snapshot.clone(),
            environments: selection.environments().to_vec(),
        });
    }

    /// The flags to export again, or to drop.
    fn outdated_keys(
        &mut self,
        source: &Source<'_>,
        selection: &Selection<'_>,
    ) -> BTreeSet<String> {
        // A relay replaces its whole snapshot, which then may lack a flag of the one before.
        let is_comparable = |basis: &Basis| {
            basis.environments == selection.environments() && mirror::rules(source.host).is_none()
        };
        let Some(basis) = self.basis.take().filter(is_comparable) else {
            let parts = self.journal.entries().map(|(part, _)| part);
            let held = parts.filter(|part| part.kind == Kind::Flag);
            let held = held.map(|part| part.name.as_str());
            let selected = selection.flags().into_keys();
            return held.chain(selected).map(str::to_owned).collect();
        };

        let snapshot = &source.published.snapshot;
        let mut keys = BTreeSet::new();
        for environment in selection.environments() {
            let recompiled = snapshot.changed_since(&basis.snapshot, environment);
            keys.extend(recompiled.map(|flag| flag.key().to_owned()));
        }

        let has_other_limits = |key: &&String| {
            let entry = self.journal.get(&Part::flag(key));
            let held = entry.and_then(|entry| entry.limits.as_deref());
            let latest = selection.find(key).and_then(|flag| source.limits(flag));
            held.map(RawValue::get) != latest.as_ref().map(|(limits, _)| limits.get())
        };
        keys.extend(self.assigning.iter().filter(has_other_limits).cloned());
        keys
    }

    /// Exports flags of one environment, with the segments and prerequisites that they refer to.
    fn export(&mut self, source: &Source<'_>, environment: &str, flags: &[&CompiledFlag]) {
        let keys = Vec::from_iter(flags.iter().map(|flag| flag.key()));
        let page = Page::read(source.host, environment, &keys);
        let form = SyncForm::of(&page.environment)
            .with_segments(&page.segments)
            .with_extension(environment);
        let mut shared = SharedParts {
            form: &form,
            environment,
            flags: &page.flags,
            written: BTreeMap::new(),
        };

        for flag in flags {
            let stored = page.flags.get(flag.key());
            let Some(definition) = stored.and_then(|stored| form.flag(stored, &|_| None)) else {
                self.remove_flag(flag.key());
                continue;
            };

            let stale = stale_limit(&source.published.snapshot, flag);
            let (limits, assigns) = source.limits(flag).unzip();
            let entry = Entry {
                definition: raw(&definition),
                limits,
                stale: stale.as_ref().map(|limit| raw(&written_stale_limit(limit))),
                is_for_clients: flag.is_for_clients(),
                inputs: Inputs {
                    stale_after_ms: stale.map(|limit| limit.after_ms),
                    fingerprint: flag.face(),
                    ..shared.inputs_of(definition.get("targeting").unwrap_or(&Value::Null))
                },
            };

            self.put_flag(flag.key(), entry);
            if assigns == Some(true) {
                self.assigning.insert(flag.key().to_owned());
            }
        }

        for (part, definition) in shared.written {
            let entry = Entry {
                definition: raw(&definition),
                ..Entry::default()
            };
            let hash = entry.hash(&part);
            self.journal.put(part, hash, entry);
        }
    }

    fn put_flag(&mut self, key: &str, entry: Entry) {
        let inputs = &entry.inputs;
        for part in &inputs.parts {
            self.shared_parts.add(part);
        }
        for name in &inputs.user_sets {
            self.user_sets.add(name);
        }
        if let Some(after_ms) = &inputs.stale_after_ms {
            self.stale_limits.add(after_ms);
        }
        self.fingerprints = self.fingerprints.wrapping_add(inputs.fingerprint);

        let part = Part::flag(key);
        let hash = entry.hash(&part);
        if let Some(replaced) = self.journal.put(part, hash, entry) {
            self.release(key, &replaced.inputs);
        }
    }

    fn remove_flag(&mut self, key: &str) {
        if let Some(removed) = self.journal.remove(&Part::flag(key)) {
            self.release(key, &removed.inputs);
        }
    }

    /// Drops what only this version of a flag needed.
    fn release(&mut self, key: &str, inputs: &Inputs) {
        for part in &inputs.parts {
            if self.shared_parts.release(part) {
                self.journal.remove(part);
            }
        }
        for name in &inputs.user_sets {
            self.user_sets.release(name);
        }
        if let Some(after_ms) = &inputs.stale_after_ms {
            self.stale_limits.release(after_ms);
        }
        self.fingerprints = self.fingerprints.wrapping_sub(inputs.fingerprint);
        self.assigning.remove(key);
    }
}

/// What an update reads.
struct Source<'a> {
    host: &'a Host,
    published: &'a Published,
    store_attributes: Vec<String>,
}

impl Source<'_> {
    /// The flag's limits as JSON, and whether it depends on an experiment.
    fn limits(&self, flag: &CompiledFlag) -> Option<(Box<RawValue>, bool)> {
        let limits = extended_limits(self.host, self.published, flag, &self.store_attributes)?;
        Some((raw(&limits), limits.local.assigns))
    }
}

/// Writes each segment and prerequisite once, when a rule first refers to it.
struct SharedParts<'p> {
    form: &'p SyncForm<'p>,
    environment: &'p str,
    flags: &'p BTreeMap<String, Flag>,
    written: BTreeMap<Part, Value>,
}

impl SharedParts<'_> {
    fn inputs_of(&mut self, rule: &Value) -> Inputs {
        let mut waiting = References::default();
        waiting.add(rule);

        let mut parts = BTreeSet::new();
        while let Some((kind, id)) = next_reference(&mut waiting) {
            let name = shared_name(self.environment, &id);
            let part = Part { kind, name };
            if parts.insert(part.clone()) {
                let write = || match kind {
                    Kind::Segment => extension::segment(self.form, self.environment, &id),
                    _ => extension::prerequisite(self.form, self.flags.get(&id)),
                };
                waiting.add(self.written.entry(part).or_insert_with(write));
            }
        }

        Inputs {
            parts,
            user_sets: waiting.user_sets,
            ..Inputs::default()
        }
    }
}

fn next_reference(waiting: &mut References) -> Option<(Kind, String)> {
    match waiting.prerequisites.pop_first() {
        Some(key) => Some((Kind::Prerequisite, key)),
        None => Some((Kind::Segment, waiting.segments.pop_first()?)),
    }
}

type Table<'e> = BTreeMap<&'e str, &'e RawValue>;

#[derive(Default, Serialize)]
struct Document<'e> {
    flags: Table<'e>,
    featureops: Extension<'e>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Extension<'e> {
    client_flags: Vec<&'e str>,
    limits: Table<'e>,
    prerequisites: Table<'e>,
    segments: Table<'e>,
    stale: Table<'e>,
}

#[derive(Serialize)]
struct Difference<'e> {
    base: &'e str,
    digest: &'e str,
    flags: Table<'e>,
    featureops: Extension<'e>,
    dropped: Value,
}

impl<'e> Document<'e> {
    fn of(entries: impl Iterator<Item = (&'e Part, &'e Entry)>) -> Self {
        let mut document = Self::default();
        let extension = &mut document.featureops;
        for (part, entry) in entries {
            let name = part.name.as_str();
            let definitions = match part.kind {
                Kind::Flag => &mut document.flags,
                Kind::Segment => &mut extension.segments,
                Kind::Prerequisite => &mut extension.prerequisites,
            };
            definitions.insert(name, &*entry.definition);

            let named = |value: &'e RawValue| (name, value);
            extension.limits.extend(entry.limits.as_deref().map(named));
            extension.stale.extend(entry.stale.as_deref().map(named));
            if entry.is_for_clients {
                extension.client_flags.push(name);
            }
        }
        document
    }
}

/// Writing JSON fails only for keys that are not text.
fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).unwrap_or_default()
}

fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
