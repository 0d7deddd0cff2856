//! Finds the flags and variants that a point names.

use std::cell::Cell;
use std::sync::Arc;

use featureops_state::guards::losses::Loss;
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};

use super::Session;
use crate::attributes::Attributes;
use crate::guarded::point::{Environment, Served, Tag};
use crate::hash;
use crate::labels::{IdMap, id, mix, mix_all, remember};
use crate::traces::has_flag;

const MAX_FLAGS: usize = 128;
const REASONS: [&str; 2] = [
    "feature_flag.result.reason",
    "feature_flag.evaluation.reason",
];

/// Whether a point or a trace can have one more flag. Guarded flags have their own room.
pub fn has_room_for(tags: &[Tag], new: &Served) -> bool {
    let alike = tags.iter().filter(|tag| tag.is_guarded == new.is_guarded);
    tags.len() < MAX_FLAGS || alike.count() < MAX_FLAGS
}

struct Flag {
    key: String,
    variants: Vec<String>,
    /// The attribute that it splits by, which is empty for the targeting key. `None` if no guardrail reads its requests.
    split_by: Option<String>,
}

/// Whether a split chose a variant.
#[derive(Clone, Copy)]
enum Choice {
    Known(bool),
    ByReason,
    ByAttributes,
}

struct Variant {
    flag: Arc<Flag>,
    choice: Choice,
    /// By whether a split chose it, and then by whether a reason was given.
    tags: [[Tag; 2]; 2],
}

/// What one request has looked up, by the sender's spelling. `None` for what does not exist.
#[derive(Default)]
pub struct Known {
    flags: IdMap<Option<Arc<Flag>>>,
    variants: IdMap<Option<Arc<Variant>>>,
}

impl Session<'_> {
    fn split_attribute(&mut self, environment: &str, flag: &str) -> Option<String> {
        [REQUEST_ERRORS, REQUEST_DURATION]
            .into_iter()
            .filter_map(|metric| {
                let needs = self
                    .watches(environment, metric)
                    .iter()
                    .filter_map(|watch| watch.flags.get(flag));
                let attributes = needs.map(|need| {
                    let of_test = need
                        .harmed_users
                        .as_ref()
                        .map(|test| test.attribute.as_str());
                    need.unit_attribute
                        .as_deref()
                        .or(of_test)
                        .unwrap_or_default()
                });

                attributes.max().map(str::to_owned)
            })
            .max()
    }

    fn find_flag(&mut self, environment: &str, flag: &str) -> Option<Arc<Flag>> {
        let cache_key = mix(id(environment), id(flag));
        if let Some(known) = self.flags.flags.get(&cache_key) {
            return known.clone();
        }
        let spellings = [
            flag.to_owned(),
            flag.replace('_', "-"),
            flag.replace('_', "."),
        ];
        let found = spellings.into_iter().find_map(|key| {
            Some(Arc::new(Flag {
                variants: self.scope.catalog.variants(environment, &key)?,
                split_by: self.split_attribute(environment, &key),
                key,
            }))
        });
        remember(&mut self.flags.flags, cache_key, found)
    }

    fn find_variant(&mut self, environment: &str, flag: &str, variant: &str) -> Option<Variant> {
        let flag = self.find_flag(environment, flag)?;
        flag.variants.iter().find(|known| *known == variant)?;

        let reads_attributes = Cell::new(false);
        let probe = |_: &str| -> Option<String> {
            reads_attributes.set(true);
            None
        };
        let catalog = self.scope.catalog;
        let choice = match catalog.is_split(environment, (&flag.key, variant), &probe) {
            _ if reads_attributes.get() => Choice::ByAttributes,
            Some(is_split) => Choice::Known(is_split),
            None => Choice::ByReason,
        };

        let tags = [false, true].map(|is_split| {
            let served = Served::new(&flag.key, variant, is_split);
            [false, true].map(|has_reason| {
                self.traces.shared.tag(Served {
                    has_reason,
                    is_guarded: flag.split_by.is_some(),
                    ..served.clone()
                })
            })
        });
        Some(Variant { flag, choice, tags })
    }

    /// Adds the flags that `source` names, if they and their variants exist. The first mention of a flag wins.
    pub(super) fn resolve(
        &mut self,
        environment: &Arc<Environment>,
        source: &Attributes<'_>,
        request: &Attributes<'_>,
        tags: &mut Vec<Tag>,
    ) {
        let name = &environment.name;
        let reason = source.first(&REASONS);
        let attribute = |attribute: &str| {
            if attribute == "targetingKey" {
                source.user()
            } else {
                request.get(attribute)
            }
            .map(str::to_owned)
        };

        for (flag, variant) in source.variants() {
            let key = mix_all([name.id, id(flag), id(variant)]);
            let known = self.flags.variants.get(&key).cloned().unwrap_or_else(|| {
                let found = self.find_variant(name, flag, variant).map(Arc::new);
                remember(&mut self.flags.variants, key, found)
            });
            let Some(known) = known else {
                self.note(name, "unknown_variant", 1);
                continue;
            };

            let is_split = match known.choice {
                Choice::Known(is_split) => Some(is_split),
                Choice::ByReason => None,
                Choice::ByAttributes => {
                    let catalog = self.scope.catalog;
                    catalog.is_split(name, (&known.flag.key, variant), &attribute)
                }
            };
            let is_split = is_split.unwrap_or_else(|| {
                reason.is_some_and(|reason| reason.eq_ignore_ascii_case("split"))
            });
            let [of_others, of_split] = &known.tags;
            let [without_reason, with_reason] = if is_split { of_split } else { of_others };
            let tag = reason.map_or(without_reason, |_| with_reason);

            if has_flag(tags, tag.flag.id) {
                continue;
            }
            if !has_room_for(tags, tag) {
                self.buffer
                    .lock()
                    .lose_for(environment, tag, Loss::FlagsPerRequest);
                self.note(name, "flags_over_limit", 1);
                continue;
            }

            let split_by = known.flag.split_by.as_deref();
            let group = split_by
                .filter(|attribute| !attribute.is_empty())
                .and_then(|attribute| source.get(attribute).or_else(|| request.get(attribute)));
            tags.push(match group {
                Some(group) => Arc::new(Served {
                    group: Some(hash(group)),
                    ..Served::clone(tag)
                }),
                None => Arc::clone(tag),
            });
        }
    }
}
