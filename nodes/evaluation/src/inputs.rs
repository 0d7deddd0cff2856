//! Which context attributes an evaluation may read, so that a caller fetches them only when they matter.

use std::collections::BTreeSet;

use featureops_proto::internal::value::string_of;

use crate::condition::{Condition, Test};
use crate::context::{Context, Path};
use crate::flag::{Serve, State};
use crate::{CompiledFlag, Snapshot};

/// Names the attributes whose lookup failed, separated by commas. They are unknown, which is not the same as missing.
pub const UNAVAILABLE_ATTRIBUTE: &str = "$unavailable";

/// Whether the flag's rules read an attribute whose lookup failed. Such an evaluation enrolls nobody.
#[inline]
#[must_use]
pub fn is_unchecked(snapshot: &Snapshot, flag: &CompiledFlag, context: &Context<'_>) -> bool {
    let Some(names) = context.attribute(UNAVAILABLE_ATTRIBUTE).and_then(string_of) else {
        return false;
    };
    let is_unavailable = |attribute: &str| names.split(',').any(|name| name == attribute);
    snapshot.depends_on(flag, &is_unavailable, &|_| false)
}

impl Snapshot {
    /// Whether the flag, its segments or its prerequisites may read a top-level attribute that `attribute` accepts, or run an
    /// experiment whose number `experiment` accepts.
    pub fn depends_on(
        &self,
        flag: &CompiledFlag,
        attribute: &dyn Fn(&str) -> bool,
        experiment: &dyn Fn(u32) -> bool,
    ) -> bool {
        let environment = flag.environment();
        Search {
            snapshot: self,
            environment,
            attribute,
            experiment,
            flags: BTreeSet::new(),
            segments: BTreeSet::new(),
        }
        .flag(flag)
    }
}

struct Search<'a> {
    snapshot: &'a Snapshot,
    environment: &'a str,
    attribute: &'a dyn Fn(&str) -> bool,
    experiment: &'a dyn Fn(u32) -> bool,
    /// Those already visited.
    flags: BTreeSet<&'a str>,
    segments: BTreeSet<&'a str>,
}

impl<'a> Search<'a> {
    fn flag(&mut self, flag: &'a CompiledFlag) -> bool {
        if flag.state != State::Serving {
            return false;
        }
        flag.targeting
            .as_ref()
            .is_some_and(|program| program.reads(self.attribute))
            || flag
                .allocation
                .as_ref()
                .is_some_and(|allocation| (self.experiment)(allocation.experiment))
            || flag.unit_attribute().is_some_and(self.attribute)
            || flag.rules.iter().any(|rule| match &rule.serve {
                Serve::Split {
                    attribute: Some(path),
                    ..
                } => path.split('.').next().is_some_and(self.attribute),
                Serve::Split {
                    hashed: Some(split),
                    ..
                } => split
                    .hashing
                    .attributes
                    .iter()
                    .filter_map(|path| path.text.split('.').next())
                    .any(self.attribute),
                _ => false,
            })
            || self.conditions(&flag.attributes, &flag.conditions)
            || flag.prerequisites.iter().any(|needed| {
                self.flags.insert(&needed.flag)
                    && self
                        .snapshot
                        .get(self.environment, &needed.flag)
                        .is_some_and(|flag| self.flag(flag))
            })
    }

    fn conditions(&mut self, paths: &[Path], conditions: &'a [Condition]) -> bool {
        paths
            .iter()
            .filter_map(|path| path.text.split('.').next())
            .any(self.attribute)
            || conditions.iter().any(|condition| match &condition.test {
                Test::InSegment(ids) | Test::NotInSegment(ids) => {
                    ids.iter().any(|id| self.segment(id))
                }
                _ => false,
            })
    }

    fn segment(&mut self, id: &'a str) -> bool {
        let segment = self.snapshot.segment(self.environment, id);
        self.segments.insert(id)
            && segment
                .is_some_and(|segment| self.conditions(&segment.attributes, &segment.conditions))
    }
}
