//! Keeps what a relay may know of an environment, and works out what each relay lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use featureops_core::access::grant::Grant;
use featureops_core::publish::publisher::{Published, READ_MAX};
use featureops_evaluation::internal::{shipped_experiments, stale_limit, unpad_version_bounds};
use featureops_evaluation::{CompiledFlag, Snapshot, StickyArms as _};
use featureops_proto::internal::flag::for_relays;
use featureops_proto::log::TokenRecord;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Flag, RelayCaller, RelayRules, RulesDifference, Segment, Token};
use featureops_state::{MAX_SEGMENTS, State};
use prost::Message as _;
use tokio::sync::OwnedMutexGuard;
use tonic::Status;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::connectors::features;
use crate::fronts::changes::heartbeat;
use crate::fronts::sync::journal::{InUse, Journal};
use crate::host::Host;

/// A token with only the rights that it has at a relay, where `view` reads only the metrics. The relay's own has none, but shows that tokens are needed.
fn caller(record: &TokenRecord, environment: &str) -> Option<RelayCaller> {
    let grant = Grant::of(record).filter(|grant| grant.covers(environment))?;
    let roles = [Role::Evaluate, Role::Track, Role::Browser, Role::View]
        .into_iter()
        .filter(|role| grant.roles().contains(role));
    let token = Token {
        name: format!("tokens/{}", record.token),
        key_id: record.key_id.clone(),
        roles: roles.map(i32::from).collect(),
        environments: vec![environment.to_owned()],
        flag_prefix: grant.flag_prefix().to_owned(),
        client_flags_only: grant.client_flags_only(),
        expire_time: record.definition.as_ref()?.expire_time,
        ..Token::default()
    };

    let is_needed = !token.roles.is_empty() || grant.roles().contains(&Role::Relay);
    is_needed.then(|| RelayCaller {
        token: Some(token),
        secret_hash: record.secret_hash.clone(),
    })
}

/// What a difference replaces or drops.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// By resource name.
    Flag(String),
    Segment(String),
    /// All that is neither.
    Common,
}

enum Entry {
    Flag(Box<SentFlag>),
    Segment(Box<Segment>),
    Common(Box<RelayRules>),
}

struct SentFlag {
    flag: Flag,
    key: String,
    /// It reads attributes from the feature store.
    is_enriched: bool,
    stale_after_ms: Option<i64>,
}

/// One environment's rules, kept flag by flag so that a change costs the same with any number of flags.
#[derive(Default)]
pub(crate) struct Catalog {
    /// The revision and the snapshot that it has reached.
    basis: Option<(u64, Snapshot)>,
    journal: Journal<Part, Entry>,
    segments: BTreeSet<String>,
    stale_limits: InUse<i64>,
    /// The keys of the flags that run an experiment, or have shipped one's winner.
    with_experiments: BTreeSet<String>,
}

/// Both terms only rise, so the sum changes when either does.
pub(super) fn revision(host: &Host, published: &Published) -> u64 {
    published.registry.revision() + host.access.revision()
}

impl Catalog {
    /// The catalog of this [`revision`] or a later one.
    pub(super) async fn current(
        host: &Arc<Host>,
        environment: &str,
        wanted: u64,
    ) -> Result<OwnedMutexGuard<Self>, Status> {
        let environment = environment.to_owned();
        let mut catalog = host.fronts.documents.for_relays.lock(&environment).await;
        if catalog.basis.as_ref().map(|(reached, _)| *reached) >= Some(wanted) {
            return Ok(catalog);
        }

        let reader = Arc::clone(host);
        let update = move || {
            catalog.update(&reader, &environment);
            catalog
        };
        host.beside(update).await
    }

    pub(super) fn digest(&self) -> u64 {
        self.journal.digest()
    }

    pub(super) fn heartbeat(&self) -> Duration {
        heartbeat(self.stale_limits.values().next().copied())
    }

    pub(super) fn whole(&self) -> RelayRules {
        let all = self.journal.entries();
        let all = difference_of(all.map(|(part, entry)| (part, Some(entry))));
        RelayRules {
            flags: all.flags,
            segments: all.segments,
            enriched_flags: all.enriched_flags,
            ..all.common.unwrap_or_default()
        }
    }

    /// `None` if `base` is not the digest of a recent version.
    pub(super) fn difference(&self, base: u64) -> Option<RulesDifference> {
        let changed = self.journal.changed_since(base)?;
        Some(RulesDifference {
            base,
            ..difference_of(changed.into_iter())
        })
    }

    fn update(&mut self, host: &Host, environment: &str) {
        let published = Arc::clone(&host.publisher.load());
        let revision = revision(host, &published);
        let snapshot = &published.snapshot;
        let (_, before) = self.basis.take().unwrap_or_default();

        let segments_of = |snapshot: &Snapshot| -> Vec<usize> {
            let segments = snapshot.segments(environment);
            segments
                .map(|segment| std::ptr::from_ref(segment).addr())
                .collect()
        };
        let mut has_other_segments = segments_of(snapshot) != segments_of(&before);

        let recompiled = Vec::from_iter(snapshot.changed_since(&before, environment));
        for page in recompiled.chunks(READ_MAX) {
            let (flags, asked) = host.replica.read(|state| {
                let read = |compiled: &&CompiledFlag| state.flag(environment, compiled.key());
                let flags = Vec::from_iter(page.iter().map(read));
                let asked = state.segments_asked(environment, flags.iter().flatten());
                (flags, asked)
            });

            // The state may be ahead of the publication.
            let is_new = |id: &String| snapshot.segment(environment, id).is_none();
            has_other_segments |= asked.iter().any(is_new);
            for (compiled, flag) in page.iter().zip(flags) {
                if let Some(flag) = flag {
                    self.put_flag(host, snapshot, compiled, flag);
                }
            }
        }

        // After the flags, so that every segment that they name is there.
        if has_other_segments {
            let read = |state: &State| state.segments(environment, "", MAX_SEGMENTS);
            self.put_segments(host.replica.read(read));
        }

        let common = self.common(host, &published, environment);
        let hash = xxh3_64(&common.encode_to_vec());
        self.journal
            .put(Part::Common, hash, Entry::Common(Box::new(common)));
        self.journal.commit(&[]);
        self.basis = Some((revision, snapshot.clone()));
    }

    fn put_flag(&mut self, host: &Host, snapshot: &Snapshot, compiled: &CompiledFlag, flag: Flag) {
        let key = compiled.key().to_owned();
        let is_live = !compiled.is_archived();
        let has_shipped = shipped_experiments(compiled).next().is_some();
        if is_live && (compiled.experiment().is_some() || has_shipped) {
            self.with_experiments.insert(key.clone());
        } else {
            self.with_experiments.remove(&key);
        }

        let stale = stale_limit(snapshot, compiled).filter(|_| is_live);
        let stale_after_ms = stale.map(|limit| limit.after_ms);
        if let Some(after_ms) = &stale_after_ms {
            self.stale_limits.add(after_ms);
        }

        let is_provided = |name: &str| features::provides(host, name);
        let is_enriched = snapshot.depends_on(compiled, &is_provided, &|_| false);
        let mut flag = for_relays(flag);
        for rule in &mut flag.rules {
            unpad_version_bounds(&mut rule.conditions);
        }

        let hash = xxh3_64_with_seed(&flag.encode_to_vec(), is_enriched.into());
        let part = Part::Flag(flag.name.clone());
        let entry = Entry::Flag(Box::new(SentFlag {
            flag,
            key,
            is_enriched,
            stale_after_ms,
        }));

        if let Some(Entry::Flag(replaced)) = self.journal.put(part, hash, entry)
            && let Some(after_ms) = &replaced.stale_after_ms
        {
            self.stale_limits.release(after_ms);
        }
    }

    fn put_segments(&mut self, all: Vec<Segment>) {
        let names = all.iter().map(|segment| segment.name.clone()).collect();
        let earlier = std::mem::replace(&mut self.segments, names);
        for name in earlier.difference(&self.segments) {
            self.journal.remove(&Part::Segment(name.clone()));
        }

        for mut segment in all {
            for clause in &mut segment.clauses {
                unpad_version_bounds(&mut clause.conditions);
            }

            let part = Part::Segment(segment.name.clone());
            let hash = xxh3_64(&segment.encode_to_vec());
            self.journal
                .put(part, hash, Entry::Segment(Box::new(segment)));
        }
    }

    fn common(&self, host: &Host, published: &Published, environment: &str) -> RelayRules {
        let mut rules = RelayRules {
            context: Some(host.fronts.overlay.for_relays()),
            store_attributes: features::store_attributes(host),
            ..RelayRules::default()
        };

        host.replica.read(|state| {
            rules.environment = Some(state.environment(environment));
            rules.callers = state
                .token_secrets()
                .filter_map(|record| caller(&record, environment))
                .collect();
        });

        let registry = &published.registry;
        let exposes = |number: &u32| {
            let experiment = registry.experiment_by_number(*number);
            experiment.is_some_and(|experiment| experiment.bulk_exposes)
        };
        let is_personal = |number: &u32| registry.covers(*number) || registry.has_links(*number);

        let keys = self.with_experiments.iter();
        for flag in keys.filter_map(|key| published.snapshot.get(environment, key)) {
            let running = flag.experiment();
            let all = running.into_iter().chain(shipped_experiments(flag));
            rules.bulk_experiments.extend(all.filter(exposes));
            rules
                .personal_experiments
                .extend(running.filter(is_personal));
        }

        rules.bulk_experiments.sort_unstable();
        rules.personal_experiments.sort_unstable();
        let personal = rules.personal_experiments.iter().copied();
        rules.linked_experiments = personal
            .filter(|number| !registry.covers(*number))
            .collect();
        rules
    }
}

fn difference_of<'c>(
    entries: impl Iterator<Item = (&'c Part, Option<&'c Entry>)>,
) -> RulesDifference {
    let mut difference = RulesDifference::default();
    for (part, entry) in entries {
        match (part, entry) {
            (_, Some(Entry::Flag(sent))) => {
                difference.flags.push(sent.flag.clone());
                if sent.is_enriched {
                    difference.enriched_flags.push(sent.key.clone());
                }
            }
            (_, Some(Entry::Segment(segment))) => difference.segments.push(Segment::clone(segment)),
            (_, Some(Entry::Common(common))) => difference.common = Some(RelayRules::clone(common)),
            (Part::Segment(name), None) => difference.dropped_segments.push(name.clone()),
            // A flag is archived, and never removed.
            (Part::Flag(_) | Part::Common, None) => {}
        }
    }
    difference
}
