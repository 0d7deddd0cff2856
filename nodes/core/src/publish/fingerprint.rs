//! A flag's fingerprint (`face`): a hash of everything that can affect evaluation, but not its owner,
//! description or version. The protocol adapters use it to tell caching clients what really changed (see
//! `fronts::changes`). It is the same on every node, and so are versions derived from it.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::{CompiledFlag, CompiledSegment, Snapshot};
use featureops_proto::internal::flag as fields;
use featureops_proto::unix_ms;
use featureops_proto::v1::{Environment, Flag, Segment, Trip};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

/// The environment's contribution to its flags' fingerprints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Shared {
    /// Log time of the environment's last change.
    update_ms: i64,
    /// A hash of source, metadata and generation, which affect all flags.
    all: u64,
    /// A hash of the shared rules, which affect the flags that reference one.
    evaluators: u64,
}

impl Shared {
    /// Hashes an environment.
    #[must_use]
    pub fn of(environment: &Environment) -> Self {
        let shown = Environment {
            source: environment.source.clone(),
            metadata: environment.metadata.clone(),
            fractional: environment.fractional,
            ..Environment::default()
        };
        let rules = Environment {
            evaluators: environment.evaluators.clone(),
            ..Environment::default()
        };
        Self {
            update_ms: environment.update_time.as_ref().map_or(0, unix_ms),
            all: xxh3_64(&shown.encode_to_vec()),
            evaluators: xxh3_64(&rules.encode_to_vec()),
        }
    }
}

impl Shared {
    /// Log time of the environment's last change.
    #[must_use]
    pub const fn update_ms(&self) -> i64 {
        self.update_ms
    }
}

/// A flag's fingerprint; 0 if clients cannot see the flag.
#[must_use]
pub fn face(flag: Flag, shared: Shared) -> u64 {
    if flag.archived {
        return 0;
    }
    let uses_safe = fields::uses_safe(&flag);
    let refers = flag.targeting.contains("$ref");
    let mut shown = Flag {
        name: flag.name.clone(),
        imported: flag.imported,
        allocation: flag.allocation.clone(),
        held_variants: flag.held_variants.clone(),
        rollout_measurement: flag.rollout_measurement.clone(),
        safe_variant: flag.safe_variant.clone().filter(|_| uses_safe),
        trip: flag.trip.as_ref().map(|_| Trip::default()),
        ..fields::serving(&flag)
    };
    for (rule, served) in shown.rules.iter_mut().zip(flag.rules) {
        // With the clock of its ramp.
        rule.serve = served.serve;
    }

    let mut bytes = shown.encode_to_vec();
    bytes.extend_from_slice(&shared.all.to_le_bytes());
    if refers {
        bytes.extend_from_slice(&shared.evaluators.to_le_bytes());
    }
    xxh3_64(&bytes).max(1)
}

/// A segment's fingerprint: its clauses and its list's version, which is the same on every node. Referenced
/// segments have their own.
#[must_use]
pub fn of_segment(segment: Segment, units_version: u64) -> u64 {
    let mut bytes = Segment {
        clauses: segment.clauses,
        ..Segment::default()
    }
    .encode_to_vec();
    bytes.extend_from_slice(&units_version.to_le_bytes());
    xxh3_64(&bytes).max(1)
}

/// A flag's fingerprint and last change time, including its dependencies.
#[derive(Debug, Clone, Copy)]
struct Settled {
    fingerprint: u64,
    update_ms: i64,
}

/// Combines a flag's values with those of all segments that it references, directly or indirectly.
fn with_segments(flag: &CompiledFlag, snapshot: &Snapshot) -> Settled {
    let mut bytes = flag.face().to_le_bytes().to_vec();
    let fingerprint = flag.face();
    let mut update_ms = flag.update_ms();
    if fingerprint == 0 || flag.segments().next().is_none() {
        return Settled {
            fingerprint,
            update_ms,
        };
    }

    let mut seen = BTreeSet::new();
    let mut waiting = flag.segments().collect::<Vec<_>>();
    while let Some(id) = waiting.pop() {
        if !seen.insert(id) {
            continue;
        }
        let segment = snapshot.segment(flag.environment(), id);
        bytes.extend_from_slice(&segment.map_or(0, CompiledSegment::face).to_le_bytes());
        update_ms = update_ms.max(segment.map_or(0, CompiledSegment::update_ms));
        waiting.extend(segment.into_iter().flat_map(CompiledSegment::segments));
    }

    Settled {
        fingerprint: xxh3_64(&bytes).max(1),
        update_ms,
    }
}

/// Mixes each flag's dependencies into its fingerprint, so that changing one changes the flag: locally
/// evaluating clients have it inlined, and others cache its result. Flags not in `flags`, and all segments,
/// are taken from `before`. The change time propagates likewise and never goes back, because removing a
/// dependency is itself a later change to the flag.
///
/// `position` is recorded for the flags whose fingerprint changed.
pub fn settle(flags: &mut [CompiledFlag], before: &Snapshot, position: u64) {
    settle_fingerprints(flags, before);
    for flag in flags {
        let held = before.get(flag.environment(), flag.key());
        flag.set_update_ms(
            flag.update_ms()
                .max(held.map_or(0, CompiledFlag::update_ms)),
        );
        let held = held.filter(|held| held.face() == flag.face());
        flag.set_face_position(held.map_or(position, CompiledFlag::face_position));
    }
}

fn settle_fingerprints(flags: &mut [CompiledFlag], before: &Snapshot) {
    for flag in flags.iter_mut() {
        let settled = with_segments(flag, before);
        flag.set_face(settled.fingerprint);
        flag.set_update_ms(settled.update_ms);
    }

    if flags
        .iter()
        .all(|flag| flag.prerequisites().next().is_none())
    {
        return;
    }

    let places = flags
        .iter()
        .enumerate()
        .map(|(at, flag)| ((flag.environment(), flag.key()), at))
        .collect();

    let all = flags.iter().map(Settled::of).collect();
    let mut settling = Settling {
        flags,
        all,
        before,
        places,
        done: vec![false; flags.len()],
    };

    for at in 0..flags.len() {
        settling.settle(at);
    }
    let all = settling.all;
    for (flag, settled) in flags.iter_mut().zip(all) {
        flag.set_face(settled.fingerprint);
        flag.set_update_ms(settled.update_ms);
    }
}

impl Settled {
    fn of(flag: &CompiledFlag) -> Self {
        Self {
            fingerprint: flag.face(),
            update_ms: flag.update_ms(),
        }
    }
}

struct Settling<'a> {
    flags: &'a [CompiledFlag],
    all: Vec<Settled>,
    before: &'a Snapshot,
    places: BTreeMap<(&'a str, &'a str), usize>,
    done: Vec<bool>,
}

impl Settling<'_> {
    /// Resolves a flag after its prerequisites. The state machine bounds the depth, and a cycle ends where it
    /// began.
    fn settle(&mut self, at: usize) -> Settled {
        let (Some(flag), Some(flag_settled)) = (self.flags.get(at), self.all.get(at).copied())
        else {
            return Settled {
                fingerprint: 0,
                update_ms: 0,
            };
        };

        if flag_settled.fingerprint == 0
            || std::mem::replace(self.done.get_mut(at).unwrap_or(&mut true), true)
        {
            return flag_settled;
        }

        let mut bytes = flag_settled.fingerprint.to_le_bytes().to_vec();
        let mut update_ms = flag_settled.update_ms;
        for other in flag.prerequisites() {
            let below = match self.places.get(&(flag.environment(), other)) {
                Some(place) => self.settle(*place),
                None => self.before.get(flag.environment(), other).map_or(
                    Settled {
                        fingerprint: 0,
                        update_ms: 0,
                    },
                    Settled::of,
                ),
            };

            bytes.extend_from_slice(&below.fingerprint.to_le_bytes());
            update_ms = update_ms.max(below.update_ms);
        }

        let fingerprint = if bytes.len() > size_of::<u64>() {
            xxh3_64(&bytes).max(1)
        } else {
            flag_settled.fingerprint
        };

        let settled = Settled {
            fingerprint,
            update_ms,
        };

        if let Some(place) = self.all.get_mut(at) {
            *place = settled;
        }
        settled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_changes_only_when_evaluation_can() {
        let flag = Flag {
            name: "environments/p/flags/f".into(),
            ..Flag::default()
        };

        let shared = Shared::of(&Environment::default());
        let first = face(flag.clone(), shared);
        let same = [
            Flag {
                flag_version: 9,
                owner: "o".into(),
                description: "d".into(),
                ..flag.clone()
            },
            Flag {
                safe_variant: Some("off".into()),
                tags: vec!["t".into()],
                ..flag.clone()
            },
        ];

        for flag in same {
            assert_eq!(face(flag, shared), first);
        }
        let others = [
            Flag {
                disabled: true,
                ..flag.clone()
            },
            Flag {
                trip: Some(Trip::default()),
                ..flag.clone()
            },
            Flag {
                targeting: "{}".into(),
                ..flag.clone()
            },
            Flag {
                archived: true,
                ..flag.clone()
            },
        ];

        for flag in others {
            assert_ne!(face(flag, shared), first);
        }
        let renamed = Shared::of(&Environment {
            source: "s".into(),
            ..Environment::default()
        });

        assert_ne!(face(flag.clone(), renamed), first);
        let rules = [("e".to_owned(), "true".to_owned())].into();
        let ruled = Shared::of(&Environment {
            evaluators: rules,
            ..Environment::default()
        });

        assert_eq!(
            face(flag.clone(), ruled),
            first,
            "a flag that refers to no shared rule"
        );

        let refers = Flag {
            targeting: r#"{"$ref":"e"}"#.into(),
            ..flag
        };

        assert_ne!(face(refers.clone(), ruled), face(refers, shared));
    }
}
