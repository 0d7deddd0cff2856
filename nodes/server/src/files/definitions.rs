//! The definitions of a flags file, and those of an environment in the same form.

use std::collections::BTreeMap;

use featureops_core::{definition, refusal};
use featureops_proto::internal::names;
use featureops_proto::v1::{Environment, Flag, Guard, Metric, PlanFileRequest, Segment};
use featureops_state::State;
use featureops_text::format::key_of;
use featureops_text::internal::everywhere::remove_audience_rule;
use tonic::Status;

use crate::services::sight::Sight;

/// Everything in a file, or in an environment, by key.
#[derive(Default)]
pub struct Definitions {
    pub environment: Option<Environment>,
    pub segments: BTreeMap<String, Segment>,
    pub metrics: BTreeMap<String, Metric>,
    pub flags: BTreeMap<String, Flag>,
    pub guardrails: BTreeMap<String, Guard>,
    /// The users of the segments whose lists a file names.
    pub lists: BTreeMap<String, Vec<String>>,
}

/// How a file's record and a plan name an entry, as in `flags.checkout`.
pub fn path_of(section: &str, key: &str) -> String {
    format!("{section}.{key}")
}

/// Takes a section out of a request, and lets `named` complete each entry. `field` is the section's name in the request.
fn section<T>(
    field: &str,
    entries: &mut BTreeMap<String, T>,
    named: impl Fn(&str, T) -> T,
) -> Result<BTreeMap<String, T>, Status> {
    let mut all = BTreeMap::new();
    for (key, entry) in std::mem::take(entries) {
        featureops_proto::check_id(&key).map_err(refusal::bad_name(field))?;
        let entry = named(&key, entry);
        all.insert(key, entry);
    }
    Ok(all)
}

impl Definitions {
    /// Takes the file's definitions out of a request. Their names come from their keys, so all are in this environment.
    pub fn take_from(request: &mut PlanFileRequest, environment: &str) -> Result<Self, Status> {
        let name = |collection: &str, key: &str| names::resource(environment, collection, key);
        let segments = section("segments", &mut request.segments, |key, segment| Segment {
            name: name("segments", key),
            ..segment
        })?;
        let metrics = section("metrics", &mut request.metrics, |key, metric| Metric {
            name: name("metrics", key),
            ..metric
        })?;
        let flags = section("flags", &mut request.flags, |key, flag| Flag {
            name: name("flags", key),
            ..definition::without_log(flag)
        })?;
        let guardrails = section("guardrails", &mut request.guardrails, |key, guard| Guard {
            name: name("guards", key),
            ..guard
        })?;

        let lists = std::mem::take(&mut request.lists);
        if let Some(key) = lists.keys().find(|key| !segments.contains_key(*key)) {
            return Err(refusal::invalid("lists", key, "is not among the segments"));
        }

        Ok(Self {
            environment: request.settings.take().map(|settings| Environment {
                name: names::environment(environment),
                ..settings
            }),
            segments,
            metrics,
            flags,
            guardrails,
            lists: lists
                .into_iter()
                .map(|(key, users)| (key, users.keys))
                .collect(),
        })
    }

    /// What a caller may see of an environment, with archived flags.
    pub fn live(state: &State, environment: &str, sight: Sight<'_>) -> Self {
        let mut live = Self {
            environment: Some(state.environment(environment)),
            ..Self::default()
        };

        for mut flag in state.flags(environment, "", usize::MAX, true) {
            if sight.sees(&flag.name) {
                // The rule ends with its experiment, so no export has it.
                remove_audience_rule(&mut flag);
                live.flags.insert(key_of(&flag.name).to_owned(), flag);
            }
        }

        for listed in state.segments(environment, "", usize::MAX) {
            let key = key_of(&listed.name);
            if let Some(segment) = state.segment_with_users(environment, key) {
                live.segments.insert(key.to_owned(), sight.segment(segment));
            }
        }

        for metric in state.metrics(environment, "", usize::MAX) {
            live.metrics.insert(key_of(&metric.name).to_owned(), metric);
        }

        for stored in state.stored_in::<Guard>(environment, "") {
            let is_served = live
                .flags
                .get(&stored.id)
                .is_some_and(|flag| !flag.archived);
            if is_served && !stored.value.rules.is_empty() {
                let guard = Guard {
                    name: names::resource(environment, "guards", &stored.id),
                    etag: stored.etag,
                    ..stored.value
                };
                live.guardrails.insert(stored.id, guard);
            }
        }

        live
    }

    /// Lets a file write the tripped flags whose kill switch it leaves serving the same value.
    pub fn ignore_trips(&mut self, file: &Self) {
        let safe = |flag: &Flag| {
            let value = flag.variants.get(flag.safe_variant()).cloned();
            (flag.safe_variant.clone(), value)
        };

        for (key, flag) in &mut self.flags {
            if file
                .flags
                .get(key)
                .is_some_and(|wanted| safe(wanted) == safe(flag))
            {
                flag.trip = None;
            }
        }
    }

    /// The etag of an entry that is no flag, by its path. It is empty if there is no such entry.
    pub fn etag(&self, path: &str) -> &str {
        let etag = match path.split_once('.') {
            Some(("segments", key)) => self.segments.get(key).map(|segment| &segment.etag),
            Some(("metrics", key)) => self.metrics.get(key).map(|metric| &metric.etag),
            Some(("guardrails", key)) => self.guardrails.get(key).map(|guard| &guard.etag),
            _ => self.environment.as_ref().map(|settings| &settings.etag),
        };
        etag.map_or("", String::as_str)
    }
}
