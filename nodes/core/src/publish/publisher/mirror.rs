//! Publishes the rules that a relay has received.

use std::sync::Arc;

use featureops_evaluation::flagd::extension::list_name;
use featureops_evaluation::{Snapshot, UnitKey};
use featureops_proto::v1::RelayRules;
use featureops_proto::{Collection, Name, environment_of};

use super::{Published, Publisher, Seen};
use crate::publish::user_sets::{RelayedUsers, UserSets};
use crate::publish::{fingerprint, membership};

impl Publisher {
    /// Without `has_changed`, only the position, the time and the links move. With it, all is replaced, because a cluster
    /// that was restored from a backup has older versions.
    pub(crate) fn publish_mirror(
        &self,
        rules: &RelayRules,
        sets: &UserSets,
        has_changed: bool,
        position: u64,
        log_time_ms: i64,
    ) {
        let before = self.current.load();
        let mut registry = before.registry.clone();
        let environment = rules.environment.as_ref().map_or("", |environment| {
            environment_of(&environment.name).unwrap_or_default()
        });
        let users = RelayedUsers::new(environment, &rules.flags, sets);
        registry.relayed_users = Some(Arc::new(users));

        let snapshot = match has_changed {
            false => before.snapshot.apply([], position, log_time_ms),
            true => {
                registry.put_environment(rules.environment.clone().unwrap_or_default());
                registry.revision += 1;
                let mut seen = Seen::default();
                rules
                    .flags
                    .iter()
                    .for_each(|flag| self.take(flag.clone(), &registry, &mut seen));

                let segments = || {
                    rules.segments.iter().filter_map(|segment| {
                        let name = Name::parse(&segment.name, Collection::Segments).ok()?;

                        // The evaluator cannot read a list that was not sent, because it has another key's id.
                        let sent = sets.by_name.get(&list_name(name.environment, name.id));
                        let key_id = sent.and(sets.key.as_ref()).map_or(0, UnitKey::id);
                        let shards = sent.map(|set| Arc::clone(set.hashes())).into_iter();
                        let list = (segment.unit_count > 0)
                            .then(|| (shards.collect(), segment.segment_version));

                        let id = (name.environment.to_owned(), name.id.to_owned());
                        Some(membership::compiled(
                            (id, Some((segment.clone(), list))),
                            key_id,
                        ))
                    })
                };

                fingerprint::settle(
                    &mut seen.flags,
                    &before.snapshot.with_segments(segments()),
                    position,
                );

                Snapshot::empty()
                    .with_segments(segments())
                    .apply(seen.flags, position, log_time_ms)
            }
        };

        let revision = registry.revision;
        self.current.store(Arc::new(Published {
            snapshot,
            registry,
            ..Published::default()
        }));

        self.position.send_replace(position);
        self.announce(revision);
    }
}
