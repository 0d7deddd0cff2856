//! The findings of the latest writes, which each node works out as it applies them.
//!
//! A follower therefore has them for a write that it forwarded, and any node for a request that is repeated.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use featureops_proto::log::ChangeRecord;
use featureops_proto::v1::principal;

use super::reach::Reach;
use super::{Findings, Watch};
use crate::State;
use crate::command::Command;

/// Findings kept of one write. An answer has no room for more.
const MAX_KEPT: usize = 12;
/// Writes with findings whose proposer may still ask for them.
const MAX_WRITES: usize = 1_024;

/// In no snapshot.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recent {
    /// By position, oldest first. Most writes have no findings, and are not listed.
    found: VecDeque<(u64, Arc<Findings>)>,
    /// The first position from which this node has applied and remembers every write.
    known_from: Option<u64>,
    requested: Arc<RequestedFlags>,
}

/// The flags that pending requests are about, so that a write of another flag need not read the stored requests.
#[derive(Debug, Clone, Default)]
struct RequestedFlags {
    /// Of the stored requests.
    revision: (usize, u64),
    by_environment: BTreeMap<String, BTreeSet<String>>,
}

impl Recent {
    pub fn note(&mut self, position: u64, findings: &Findings) {
        self.known_from.get_or_insert(position);
        if findings.is_empty() {
            return;
        }

        if self.found.len() == MAX_WRITES {
            self.known_from = self.found.pop_front().map(|(oldest, _)| oldest + 1);
        }
        self.found.push_back((position, Arc::new(findings.clone())));
    }
}

impl State {
    /// What the write at a position disturbed. For a repeated request, it is what the first one did.
    #[must_use]
    pub fn findings_at(&self, position: u64) -> Findings {
        if self.recent.known_from.is_none_or(|first| position < first) {
            return Findings::UNKNOWN;
        }

        let mut newest_first = self.recent.found.iter().rev();
        newest_first
            .find(|(found_at, _)| *found_at <= position)
            .filter(|(found_at, _)| *found_at == position)
            .map(|(_, findings)| Findings::clone(findings))
            .unwrap_or_default()
    }

    /// Watches the write of a person or an agent, unless it can disturb nothing.
    pub(crate) fn watch_write(&mut self, command: &Command) -> Option<Watch> {
        if command.principal.kind() == principal::Kind::System {
            return None;
        }

        let mut reach = Reach::of(self, std::slice::from_ref(&command.kind));
        let flags = &reach.flags;
        let is_shared = reach.is_shared;
        reach.requests.retain(|environment| {
            let requested = self.requested_flags(environment);
            requested.is_some_and(|requested| {
                (is_shared && !requested.is_empty())
                    || flags.keys().any(|(_, flag)| requested.contains(flag))
            })
        });

        (!reach.is_empty()).then(|| self.watch_within(reach))
    }

    /// As many of the findings as a node keeps of one write.
    pub(crate) fn kept_findings(&self, watch: &Watch) -> Findings {
        let mut findings = self.findings(watch);
        findings.cut(MAX_KEPT);
        findings
    }

    /// A request that is about no flag counts under the empty key. `None` if no request is stored.
    fn requested_flags(&mut self, environment: &str) -> Option<&BTreeSet<String>> {
        let revision = self.stored_revision::<ChangeRecord>();
        if revision.0 == 0 {
            return None;
        }
        if self.recent.requested.revision != revision {
            self.recent.requested = Arc::new(RequestedFlags {
                revision,
                by_environment: BTreeMap::new(),
            });
        }

        if !self
            .recent
            .requested
            .by_environment
            .contains_key(environment)
        {
            let mut flags = BTreeSet::new();
            for request in self.request_standings(environment) {
                flags.insert(request.flag().to_owned());
                flags.extend(request.flags);
            }

            // The name comes from a caller, so only environments with requests are remembered beside the latest one.
            let known = &mut Arc::make_mut(&mut self.recent.requested).by_environment;
            known.retain(|_, flags| !flags.is_empty());
            known.insert(environment.to_owned(), flags);
        }
        self.recent.requested.by_environment.get(environment)
    }
}
