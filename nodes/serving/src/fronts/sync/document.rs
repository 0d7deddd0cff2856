//! Writes the rules of a scope as a flagd document, from a node's state or a relay's copy.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::mirror;
use featureops_core::publish::publisher::{Published, READ_MAX};
use featureops_evaluation::flagd::{SyncForm, left_out_of};
use featureops_proto::v1::{Environment, Flag, RelayRules, Segment};
use featureops_proto::{Collection, Name};
use featureops_state::MAX_SEGMENTS;
use serde_json::Value;

use crate::fronts::selector::{Scope, Selection};
use crate::host::Host;

fn shared(host: &Host, environment: &str) -> (Environment, Vec<Segment>) {
    match mirror::rules(host) {
        Some(rules) => (
            rules.environment.clone().unwrap_or_default(),
            rules.segments.clone(),
        ),
        None => host.replica.read(|state| {
            (
                state.environment(environment),
                state.segments(environment, "", MAX_SEGMENTS),
            )
        }),
    }
}

/// Hands over the flags page by page, each page with the flags that it requires.
fn each_page(
    host: &Host,
    environment: &str,
    mut take: impl FnMut(&[Flag], &BTreeMap<String, Flag>),
) {
    if let Some(rules) = mirror::rules(host) {
        let names: BTreeSet<&str> = rules
            .flags
            .iter()
            .flat_map(|flag| &flag.prerequisites)
            .map(|prerequisite| prerequisite.flag.as_str())
            .collect();

        let required = |flag: &Flag| {
            Some((
                id(flag).filter(|id| names.contains(id))?.to_owned(),
                flag.clone(),
            ))
        };

        return take(
            &rules.flags,
            &rules.flags.iter().filter_map(required).collect(),
        );
    }

    let mut after = String::new();
    loop {
        let (page, below) = host.replica.read(|state| {
            let page = state.flags(environment, &after, READ_MAX, false);
            let below = state.rested_on(environment, &page);
            (page, below)
        });

        take(&page, &below);
        match page.last().and_then(id) {
            // The next page begins strictly later, so this ends.
            Some(last) if page.len() >= READ_MAX && last > after.as_str() => {
                after = last.to_owned()
            }
            _ => return,
        }
    }
}

/// The document for flagd's providers, which lacks the segments' lists.
pub fn export(host: &Host, scope: &Scope, published: &Published) -> String {
    let selection = scope.select(published);
    let mut document = String::from("{\"flags\":{");
    for environment in selection.environments() {
        let (shared, segments) = shared(host, environment);
        let form = SyncForm::of(&shared).with_segments(&segments);
        each_page(host, environment, |page, below| {
            let others = |id: &str| below.get(id);
            let required: Vec<Flag> = below.values().cloned().collect();
            let left_out = left_out_of(&required, &shared, &segments);
            let is_incomplete = |flag: &&Flag| {
                is_closed(flag) || !left_out(flag).is_empty() || !form.says_rules(flag)
            };

            for flag in page {
                let Some(id) = selected_id(&selection, environment, flag) else {
                    continue;
                };
                let Some(mut written) = form.flag(flag, &others) else {
                    continue;
                };
                if flag.trip.is_none() && with_prerequisites(flag, below).iter().any(is_incomplete)
                {
                    mark_incomplete(&mut written);
                }

                let comma = if document.ends_with('{') { "" } else { "," };
                document.push_str(&format!("{comma}{}:{written}", Value::from(id)));
            }
        });
    }

    document.push_str("}}");
    document
}

/// The flag's key, unless another environment's flag stands over it or the selector leaves it out.
/// A flag that the state has and the publication does not comes with the next publication.
fn selected_id<'f>(
    selection: &Selection<'_>,
    environment: &str,
    flag: &'f Flag,
) -> Option<&'f str> {
    id(flag).filter(|id| {
        selection
            .find(id)
            .is_some_and(|seen| seen.environment() == environment)
    })
}

/// Some flags of one environment, with all that their rules refer to.
pub struct Page {
    pub environment: Environment,
    /// By key, with their prerequisites.
    pub flags: BTreeMap<String, Flag>,
    pub segments: Vec<Segment>,
}

impl Page {
    pub fn read(host: &Host, environment: &str, keys: &[&str]) -> Self {
        if let Some(rules) = mirror::rules(host) {
            return Self::of_relay(&rules, keys);
        }

        host.replica.read(|state| {
            let named = Vec::from_iter(keys.iter().filter_map(|key| state.flag(environment, key)));
            let mut flags = state.rested_on(environment, &named);
            let with_key = |flag: Flag| Some((id(&flag)?.to_owned(), flag));
            flags.extend(named.into_iter().filter_map(with_key));

            let asked = state.segments_asked(environment, flags.values());
            let segments = asked.iter().filter_map(|id| state.segment(environment, id));
            Self {
                environment: state.environment(environment),
                segments: segments.collect(),
                flags,
            }
        })
    }

    fn of_relay(rules: &RelayRules, keys: &[&str]) -> Self {
        let find = |key: &str| {
            let place = rules.flags.binary_search_by_key(&Some(key), id).ok()?;
            rules.flags.get(place)
        };

        let mut flags = BTreeMap::new();
        let mut waiting = keys.to_vec();
        while let Some(key) = waiting.pop() {
            if let Some(flag) = find(key).filter(|_| !flags.contains_key(key)) {
                let required = flag.prerequisites.iter();
                waiting.extend(required.map(|prerequisite| prerequisite.flag.as_str()));
                flags.insert(key.to_owned(), flag.clone());
            }
        }

        Self {
            environment: rules.environment.clone().unwrap_or_default(),
            flags,
            segments: rules.segments.clone(),
        }
    }
}

/// The flag, and those that it depends on directly or indirectly.
fn with_prerequisites<'f>(flag: &'f Flag, others: &'f BTreeMap<String, Flag>) -> Vec<&'f Flag> {
    let mut found = Vec::new();
    let mut waiting = vec![flag];
    let mut seen = BTreeSet::new();
    while let Some(flag) = waiting.pop() {
        waiting.extend(
            flag.prerequisites
                .iter()
                .filter(|prerequisite| seen.insert(&prerequisite.flag))
                .filter_map(|prerequisite| others.get(&prerequisite.flag)),
        );
        found.push(flag);
    }
    found
}

/// Marks a flag whose exported rules lack a list, a prerequisite, or who enrolled before an experiment closed.
fn mark_incomplete(definition: &mut serde_json::Value) {
    let metadata = definition.as_object_mut().map(|fields| {
        fields
            .entry("metadata")
            .or_insert_with(|| serde_json::json!({}))
    });
    if let Some(metadata) = metadata.and_then(serde_json::Value::as_object_mut) {
        metadata.insert("featureopsIncomplete".to_owned(), true.into());
    }
}

fn is_closed(flag: &Flag) -> bool {
    flag.allocation
        .as_ref()
        .is_some_and(|allocation| allocation.enrollment_closed)
}

fn id(flag: &Flag) -> Option<&str> {
    Name::parse(&flag.name, Collection::Flags)
        .ok()
        .map(|name| name.id)
}
