//! The document of the featureops providers: flagd's, and under `featureops` what they need beside the rules.
//!
//! | Field of `featureops` | Content |
//! |---|---|
//! | `limits` | By flag: its hash version, and when a provider must ask a node |
//! | `stale` | By flag: the age from which the rules are too old for it |
//! | `segments`, `prerequisites` | By name: what rules refer to. Only with the extended operators |
//! | `clientFlags` | The keys of the flags that are marked for clients. Only with the extended operators |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use featureops_core::publish::publisher::Published;
use featureops_evaluation::internal::{LocalLimits, local_limits, stale_limit};
use featureops_evaluation::{CompiledFlag, TARGETING_KEY_ATTRIBUTE};
use prost::Message as _;
use prost_types::Struct;
use serde_json::{Map, Value, json};
use tonic::Status;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::document::{Extended, Lists, export};
use crate::connectors::features;
use crate::fronts::changes::heartbeat;
use crate::fronts::selector::Scope;
use crate::host::Host;

/// The operators that a provider knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operators {
    /// Those of flagd, as in providers up to 0.1.3.
    Flagd,
    /// Also those of [`featureops_evaluation::flagd::extension`].
    Extended,
}

pub struct Rules {
    pub document: String,
    pub context: Struct,
    /// A provider that has rules with this digest needs no others.
    pub digest: String,
    /// Also changes with a list, so a provider forgets the answers of nodes when this one changes.
    pub answers_digest: String,
    /// The names of the user sets that the rules use.
    pub user_sets: BTreeSet<String>,
    pub heartbeat: Duration,
}

impl Rules {
    /// The rules of this publication or a later one.
    pub async fn get(
        host: &Arc<Host>,
        scope: &Scope,
        operators: Operators,
        published: &Published,
    ) -> Result<Arc<Self>, Status> {
        let made = async {
            let exporter = Arc::clone(host);
            let scope = scope.clone();
            host.beside(move || Self::make(&exporter, &scope, operators))
                .await
        };

        let key = (scope.clone(), operators);
        let cache = &host.fronts.documents.for_providers;
        cache.get(&key, published.registry.revision(), made).await
    }

    fn make(host: &Host, scope: &Scope, operators: Operators) -> Self {
        let published = Arc::clone(&host.publisher.load());
        let (document, user_sets) = match operators {
            Operators::Extended => extended_document(host, scope, &published),
            Operators::Flagd => {
                let mut lists = Lists::new();
                let document = export(host, scope, &published, Some(&mut lists));
                let document = with_limits(host, scope, &published, &document, &lists);
                (document, BTreeSet::new())
            }
        };

        let context = super::static_context(host);
        let selection = scope.select(&published);
        let flags = selection.sorted();
        let faces = flags
            .iter()
            .fold(0_u64, |all, flag| all.rotate_left(1) ^ flag.face());

        let content = [document.as_bytes(), &context.encode_to_vec()].concat();
        let answers_digest = format!("{:032x}", xxh3_128_with_seed(&content, faces));
        Self {
            digest: match operators {
                Operators::Flagd => answers_digest.clone(),
                Operators::Extended => format!("{:016x}", xxh3_64(&content)),
            },
            answers_digest,
            heartbeat: heartbeat(&published.snapshot, flags),
            document,
            context,
            user_sets,
        }
    }
}

/// The document, and the names of the user sets that it uses.
fn extended_document(
    host: &Host,
    scope: &Scope,
    published: &Published,
) -> (String, BTreeSet<String>) {
    let extended = Extended::of(host, scope, published);
    let selection = scope.select(published);
    let flags = selection.sorted();

    let limits: BTreeMap<&str, LocalLimits<'_>> = flags
        .iter()
        .filter_map(|flag| Some((flag.key(), limits_of(host, published, flag)?)))
        .collect();
    let for_clients = flags.iter().filter(|flag| flag.is_for_clients());
    let extension = json!({
        "limits": limits,
        "stale": stale_limits(published, &flags),
        "segments": extended.segments,
        "prerequisites": extended.prerequisites,
        "clientFlags": Vec::from_iter(for_clients.map(|flag| flag.key())),
    });

    (
        with_extension(&extended.document, &extension),
        extended.user_sets,
    )
}

/// Adds `featureops` for a provider that knows only flagd's operators, and gets no user sets.
pub fn with_limits(
    host: &Host,
    scope: &Scope,
    published: &Published,
    document: &str,
    lists: &Lists,
) -> String {
    let selection = scope.select(published);
    let flags = selection.sorted();
    let mut limits = BTreeMap::new();
    for flag in &flags {
        let Some(mut flag_limits) = limits_of(host, published, flag) else {
            continue;
        };
        flag_limits.needs_node |= std::mem::take(&mut flag_limits.has_links);

        let mut written = json!(flag_limits);
        if let Some((fields, lists)) = written.as_object_mut().zip(lists.get(flag.key())) {
            fields.insert("lists".to_owned(), json!(lists));
        }
        limits.insert(flag.key(), written);
    }

    let extension = json!({ "limits": limits, "stale": stale_limits(published, &flags) });
    with_extension(document, &extension)
}

fn with_extension(document: &str, extension: &Value) -> String {
    let fields = document.strip_suffix('}').unwrap_or(document);
    format!("{fields},\"featureops\":{extension}}}")
}

/// `None` for a flag whose answer does not depend on the context.
fn limits_of<'p>(
    host: &Host,
    published: &'p Published,
    flag: &'p CompiledFlag,
) -> Option<LocalLimits<'p>> {
    let snapshot = &published.snapshot;
    let mut limits = local_limits(snapshot, flag, &published.registry)?;

    let is_added_here = |name: &str| {
        let mut from_headers = host.fronts.settings.context_headers.values();
        from_headers.any(|attribute| attribute == name) || features::provides(host, name)
    };
    limits.needs_node |= is_added_here(TARGETING_KEY_ATTRIBUTE)
        || snapshot.depends_on(flag, &is_added_here, &|_| false);

    // A relay knows of users only what its node has told it.
    if let Some(rules) = featureops_core::mirror::rules(host) {
        let is_linked = |number| rules.linked_experiments.binary_search(&number).is_ok();
        let is_sticky = |number| {
            rules.personal_experiments.binary_search(&number).is_ok() && !is_linked(number)
        };
        limits.has_links |= snapshot.depends_on(flag, &|_| false, &is_linked);
        limits.needs_node |= crate::relay::is_enriched(&rules, flag)
            || snapshot.depends_on(flag, &|_| false, &is_sticky);
    }

    Some(limits)
}

/// The `--stale-after` of the flags that have one, or whose prerequisites have.
fn stale_limits(published: &Published, flags: &[&CompiledFlag]) -> Map<String, Value> {
    let written = |flag: &&CompiledFlag| {
        let limit = stale_limit(&published.snapshot, flag)?;
        let mut fields = Map::from_iter([("afterMs".to_owned(), limit.after_ms.into())]);
        if let Some((variant, _)) = limit.safe {
            fields.insert("variant".to_owned(), variant.into());
        }
        if limit.is_inherited {
            fields.insert("inherited".to_owned(), true.into());
        }
        Some((flag.key().to_owned(), fields.into()))
    };
    flags.iter().filter_map(written).collect()
}
