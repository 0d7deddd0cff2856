//! The document of the featureops providers: flagd's, and under `featureops` what they need beside the rules.
//!
//! | Field of `featureops` | Content |
//! |---|---|
//! | `limits` | By flag: its hash version, when a provider must ask a node, and which attributes nodes look up |
//! | `stale` | By flag: the age from which the rules are too old for it |
//! | `segments`, `prerequisites` | By name: what rules refer to |
//! | `clientFlags` | The keys of the flags that are marked for clients |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use featureops_core::publish::publisher::Published;
use featureops_evaluation::internal::{LocalLimits, StaleLimit, local_limits};
use featureops_evaluation::{CompiledFlag, TARGETING_KEY_ATTRIBUTE};
use prost_types::Struct;
use serde_json::{Map, Value};
use tonic::Status;

use super::catalog::Catalog;
use crate::connectors::features;
use crate::fronts::context::Overlay;
use crate::fronts::selector::Scope;
use crate::host::Host;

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
        let mut catalog = Catalog::current(host, scope, published).await?;
        let rules = catalog.rules();
        if rules.digest == held.digest {
            return Ok((rules, None));
        }

        let base = held.takes_differences.then_some(&held.digest);
        let difference = base.and_then(|base| catalog.difference(base));
        let message = difference.unwrap_or_else(|| catalog.document());
        Ok((rules, Some(message)))
    }
}

/// A flag's entry in `limits`.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExtendedLimits<'p> {
    #[serde(flatten)]
    pub local: LocalLimits,
    /// What its rules read from the feature store. Without these attributes, a provider enrolls nobody.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    store_attributes: Vec<&'p String>,
}

pub fn extended_limits<'p>(
    host: &Host,
    published: &Published,
    flag: &CompiledFlag,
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

/// `None` for a flag whose answer does not depend on the context.
fn limits_of(host: &Host, published: &Published, flag: &CompiledFlag) -> Option<LocalLimits> {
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
