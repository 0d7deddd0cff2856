//! Writes the rules of a scope as a flagd document, from a node's state or a relay's copy.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::mirror;
use featureops_core::publish::publisher::{Published, READ_MAX};
use featureops_evaluation::flagd::extension::{self, References, shared_name};
use featureops_evaluation::flagd::{LIST_ATTRIBUTE_PREFIX, SyncForm, What, left_out_of};
use featureops_proto::v1::{Environment, Flag, Segment};
use featureops_proto::{Collection, Name};
use featureops_state::MAX_SEGMENTS;
use serde_json::{Map, Value};

use crate::fronts::selector::{Scope, Selection};
use crate::host::Host;

/// By flag: the attributes that stand for segment lists in its rule.
pub type Lists = BTreeMap<String, BTreeSet<String>>;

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

/// With `lists`, segment lists are written as attributes and noted there. Otherwise they are left out.
pub fn export(
    host: &Host,
    scope: &Scope,
    published: &Published,
    mut lists: Option<&mut Lists>,
) -> String {
    let selection = scope.select(published);
    let marks_lists = lists.is_some();
    let mut document = String::from("{\"flags\":{");
    for environment in selection.environments() {
        let (shared, segments) = shared(host, environment);
        let form = SyncForm::of(&shared).with_segments(&segments);
        let form = if marks_lists {
            form.with_list_attributes()
        } else {
            form
        };

        each_page(host, environment, |page, below| {
            let others = |id: &str| below.get(id);
            let required: Vec<Flag> = below.values().cloned().collect();
            let left_out = left_out_of(&required, &shared, &segments);
            let is_incomplete = |flag: &&Flag| {
                is_closed(flag)
                    || left_out(flag)
                        .iter()
                        .any(|omission| !marks_lists || omission.what != What::SegmentList)
                    || !form.says_rules(flag)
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

                if let Some((lists, rule)) = lists.as_deref_mut().zip(written.get("targeting")) {
                    find_lists(rule, &mut |name| {
                        lists
                            .entry(id.to_owned())
                            .or_default()
                            .insert(name.to_owned());
                    });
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

/// The rules of a scope with the operators of the featureops providers.
#[derive(Default)]
pub struct Extended {
    /// A flagd document.
    pub document: String,
    /// What the rules refer to, by name.
    pub segments: Map<String, Value>,
    pub prerequisites: Map<String, Value>,
    pub user_sets: BTreeSet<String>,
}

impl Extended {
    pub fn of(host: &Host, scope: &Scope, published: &Published) -> Self {
        let selection = scope.select(published);
        let mut extended = Self::default();
        let mut entries = Vec::new();
        for environment in selection.environments() {
            let (shared, segments) = shared(host, environment);
            let form = SyncForm::of(&shared)
                .with_segments(&segments)
                .with_extension(environment);

            each_page(host, environment, |page, below| {
                let mut references = References::default();
                for flag in page {
                    let id = selected_id(&selection, environment, flag);
                    let written = id.and_then(|_| form.flag(flag, &|_| None));
                    if let Some((id, written)) = id.zip(written) {
                        references.add(written.get("targeting").unwrap_or(&Value::Null));
                        entries.push(format!("{}:{written}", Value::from(id)));
                    }
                }
                extended.add_referenced(&form, environment, below, references);
            });
        }

        extended.document = format!("{{\"flags\":{{{}}}}}", entries.join(","));
        extended
    }

    /// Adds the prerequisites and segments that rules refer to, and those that these refer to.
    fn add_referenced(
        &mut self,
        form: &SyncForm<'_>,
        environment: &str,
        flags: &BTreeMap<String, Flag>,
        mut waiting: References,
    ) {
        while let Some(key) = waiting.prerequisites.pop_first() {
            let entry = self.prerequisites.entry(shared_name(environment, &key));
            entry.or_insert_with(|| {
                let written = extension::prerequisite(form, flags.get(&key));
                waiting.add(&written);
                written
            });
        }

        while let Some(id) = waiting.segments.pop_first() {
            let entry = self.segments.entry(shared_name(environment, &id));
            entry.or_insert_with(|| {
                let written = extension::segment(form, environment, &id);
                waiting.add(&written);
                written
            });
        }
        self.user_sets.append(&mut waiting.user_sets);
    }
}

fn find_lists(rule: &Value, found: &mut dyn FnMut(&str)) {
    match rule {
        Value::Object(fields) => match fields.get("var").and_then(Value::as_str) {
            Some(name) if name.starts_with(LIST_ATTRIBUTE_PREFIX) => found(name),
            _ => fields
                .values()
                .for_each(|operand| find_lists(operand, found)),
        },
        Value::Array(items) => items.iter().for_each(|operand| find_lists(operand, found)),
        _ => {}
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

/// Tells the featureops providers to evaluate the flag on a node, because its exported rules lack a list, a prerequisite,
/// or who enrolled before an experiment closed.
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
