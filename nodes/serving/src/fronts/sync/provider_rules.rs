//! The document of the featureops providers: flagd's, and under `featureops` what they need beside the rules.
//!
//! | Field of `featureops` | Content |
//! |---|---|
//! | `limits` | By flag: its hash version, when a provider must ask a node, and which attributes nodes look up |
//! | `stale` | By flag: the age from which the rules are too old for it |
//! | `segments`, `prerequisites` | By name: what rules refer to. Only with the extended operators |
//! | `clientFlags` | The keys of the flags that are marked for clients. Only with the extended operators |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use featureops_core::publish::publisher::Published;
use featureops_evaluation::internal::{LocalLimits, StaleLimit, local_limits, stale_limit};
use featureops_evaluation::{CompiledFlag, TARGETING_KEY_ATTRIBUTE};
use prost::Message as _;
use prost_types::Struct;
use serde_json::{Map, Value, json};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::catalog::Catalog;
use super::document::{Lists, export};
use crate::connectors::features;
use crate::fronts::changes::heartbeat;
use crate::fronts::context::Overlay;
use crate::fronts::selector::Scope;
use crate::host::Host;

/// The operators that a provider knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operators {
    /// Those of flagd, as in providers up to 0.1.3.
    Flagd,
    /// Also those of [`featureops_evaluation::flagd::extension`].
    Extended,
}

/// What a stream must know of a version of the rules.
#[derive(Default)]
pub struct Rules {
    pub context: Struct,
    /// A provider that has rules with this digest needs no others.
    pub digest: String,
    /// Also changes with a list, so a provider forgets the answers of nodes when this one changes.
    pub answers_digest: String,
    /// The names of the user sets that the rules use.
    pub user_sets: BTreeSet<String>,
    pub heartbeat: Duration,
}

/// The rules that a provider has, and the forms in which it takes others.
pub struct Held {
    pub operators: Operators,
    pub takes_differences: bool,
    /// Empty if it has none.
    pub digest: String,
}

impl Rules {
    /// The rules of this publication or a later one, and the message that brings a provider to them unless it has them.
    pub async fn get(
        host: &Arc<Host>,
        scope: &Scope,
        published: &Published,
        held: &Held,
    ) -> Result<(Arc<Self>, Option<String>), Status> {
        if held.operators == Operators::Extended {
            let mut catalog = Catalog::current(host, scope, published).await?;
            let rules = catalog.rules();
            if rules.digest == held.digest {
                return Ok((rules, None));
            }

            let base = held.takes_differences.then_some(&held.digest);
            let difference = base.and_then(|base| catalog.difference(base));
            let message = difference.unwrap_or_else(|| catalog.document());
            return Ok((rules, Some(message)));
        }

        let made = async {
            let exporter = Arc::clone(host);
            let scope = scope.clone();
            host.beside(move || Self::with_flagd_operators(&exporter, &scope))
                .await
        };

        let revision = published.registry.revision();
        let cache = &host.fronts.documents.for_providers;
        let latest = cache.get(scope, revision, made).await?;
        let (rules, document) = &*latest;
        let message = (rules.digest != held.digest).then(|| document.clone());
        Ok((Arc::clone(rules), message))
    }

    /// The rules and their whole document.
    fn with_flagd_operators(host: &Host, scope: &Scope) -> (Arc<Self>, String) {
        let published = Arc::clone(&host.publisher.load());
        let mut lists = Lists::new();
        let document = export(host, scope, &published, Some(&mut lists));
        let document = with_limits(host, scope, &published, &document, &lists);

        let context = super::static_context(host);
        let selection = scope.select(&published);
        let flags = selection.sorted();
        let faces = flags
            .iter()
            .fold(0_u64, |all, flag| all.rotate_left(1) ^ flag.face());
        let stale_limits = flags
            .iter()
            .filter_map(|flag| stale_limit(&published.snapshot, flag));

        let content = [document.as_bytes(), &context.encode_to_vec()].concat();
        let digest = format!("{:032x}", xxh3_128_with_seed(&content, faces));
        let rules = Self {
            answers_digest: digest.clone(),
            digest,
            heartbeat: heartbeat(stale_limits.map(|limit| limit.after_ms).min()),
            context,
            user_sets: BTreeSet::new(),
        };
        (Arc::new(rules), document)
    }
}

/// A flag's limits for a provider with the extended operators.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExtendedLimits<'p> {
    #[serde(flatten)]
    pub local: LocalLimits<'p>,
    /// What its rules read from the feature store. Without these attributes, a provider enrolls nobody.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    store_attributes: Vec<&'p String>,
}

pub fn extended_limits<'p>(
    host: &Host,
    published: &'p Published,
    flag: &'p CompiledFlag,
    store_attributes: &'p [String],
) -> Option<ExtendedLimits<'p>> {
    let is_read = |attribute: &&String| {
        let is_this = |name: &str| name == attribute.as_str();
        published.snapshot.depends_on(flag, &is_this, &|_| false)
    };

    Some(ExtendedLimits {
        local: limits_of(host, published, flag)?,
        store_attributes: store_attributes.iter().filter(is_read).collect(),
    })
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

    let overlay = Overlay::of(host);
    let is_added_here =
        |name: &str| overlay.takes_from_header(name) || features::provides(host, name);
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
        Some((flag.key().to_owned(), written_stale_limit(&limit)))
    };
    flags.iter().filter_map(written).collect()
}

pub fn written_stale_limit(limit: &StaleLimit<'_>) -> Value {
    let mut fields = Map::from_iter([("afterMs".to_owned(), limit.after_ms.into())]);
    if let Some((variant, _)) = limit.safe {
        fields.insert("variant".to_owned(), variant.into());
    }
    if limit.is_inherited {
        fields.insert("inherited".to_owned(), true.into());
    }
    fields.into()
}
