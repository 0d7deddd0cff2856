//! The writes of lists, metrics and guardrails, and whether they would change anything.
//!
//! Their handlers fill in defaults and hash a list's users, so a comparison with the stored definition cannot tell. A preview can.

use std::collections::BTreeSet;

use featureops_core::definition;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::import_flags_request::{Conflicts, ImportedSegment};
use featureops_proto::v1::{self, AppliedFile, AskStep, ChangeRequest, Guard, Metric, Segment};
use tonic::{Code, Status};

use super::definitions::{Definitions, path_of};
use super::drift::{WHOLE, list_digest};
use crate::caller::Caller;
use crate::changes;

/// Replaces the list of the segment with this name, and keeps its present clauses.
pub fn list_write(parent: &str, name: &str, present: &Segment, users: &[String]) -> Operation {
    let segment = Segment {
        name: name.to_owned(),
        clauses: present.clauses.clone(),
        ..Segment::default()
    };

    Operation::ImportFlags(v1::ImportFlagsRequest {
        parent: parent.to_owned(),
        segments: vec![ImportedSegment {
            segment: Some(segment),
            units: users.to_vec(),
            inline_clauses: Vec::new(),
        }],
        conflicts: Conflicts::Overwrite.into(),
        ..Default::default()
    })
}

pub fn metric_write(wanted: &Metric, present: Option<&Metric>) -> Operation {
    Operation::SetMetric(v1::SetMetricRequest {
        metric: Some(wanted.clone()),
        etag: present
            .map(|metric| metric.etag.clone())
            .unwrap_or_default(),
        ..Default::default()
    })
}

pub fn guard_write(file: &Definitions, wanted: &Guard, present: Option<&Guard>) -> Operation {
    // A guardrail is compared with the stored one without the file's metrics, which would pass for telemetry.
    let mut guard = wanted.clone();
    for rule in &mut guard.rules {
        if rule.source == 0 && file.metrics.contains_key(&rule.metric) {
            rule.set_source(v1::guard_rule::Source::Outcomes);
        }
    }

    Operation::SetGuard(v1::SetGuardRequest {
        guard: Some(guard),
        etag: present
            .map(|live_guard| live_guard.etag.clone())
            .unwrap_or_default(),
        ..Default::default()
    })
}

async fn has_effect(caller: &Caller, operation: Operation) -> Result<bool, Status> {
    let change = ChangeRequest {
        name: caller.name("changes", "plan"),
        operations: vec![AskStep {
            description: String::new(),
            request: Some(operation),
        }],
        ..ChangeRequest::default()
    };

    match changes::prepare(caller, change).await {
        Ok(record) => {
            let review = record.request.and_then(|request| request.review);
            Ok(!review.is_some_and(|review| review.no_effect))
        }
        Err(status) => match status.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Err(status),
            // It may need what the same plan creates. If not, the whole plan is refused too.
            _ => Ok(true),
        },
    }
}

/// What is known about the writes of a file's lists, metrics and guardrails. Both fields name entries by their paths.
#[derive(Default)]
pub struct Effects {
    unchanged: BTreeSet<String>,
    to_preview: Vec<(String, Operation)>,
}

impl Effects {
    /// Compares the entries that the environment has too.
    pub fn of(
        caller: &Caller,
        file: &Definitions,
        live: &Definitions,
        applied: &AppliedFile,
    ) -> Self {
        let mut effects = Self::default();
        for (key, users) in &file.lists {
            if let Some(present) = live.segments.get(key) {
                let path = path_of("lists", key);
                let is_as_applied = applied.entries.get(&path).is_some_and(|entry| {
                    !entry.differs && entry.parts.get(WHOLE) == Some(&list_digest(users))
                });
                let write = || list_write(&caller.parent(), &present.name, present, users);
                effects.add(path, is_as_applied, write);
            }
        }

        for (key, wanted) in &file.metrics {
            if let Some(present) = live.metrics.get(key) {
                let is_equal = definition::metric(present.clone()) == *wanted;
                let write = || metric_write(wanted, Some(present));
                effects.add(path_of("metrics", key), is_equal, write);
            }
        }

        for (key, wanted) in &file.guardrails {
            if let Some(present) = live.guardrails.get(key) {
                let is_equal = definition::guard(present.clone()) == *wanted;
                let write = || guard_write(file, wanted, Some(present));
                effects.add(path_of("guardrails", key), is_equal, write);
            }
        }

        // A handler runs on the event loop, so it gets no more than a request could bring it.
        let max_bytes = caller.host.limits.request_bytes;
        effects
            .to_preview
            .retain(|(_, write)| write.encoded_len() <= max_bytes);
        effects
    }

    fn add(&mut self, path: String, is_unchanged: bool, write: impl FnOnce() -> Operation) {
        if is_unchanged {
            self.unchanged.insert(path);
        } else {
            self.to_preview.push((path, write()));
        }
    }

    /// The paths of the entries whose write would change nothing.
    pub async fn without_effect(self, caller: &Caller) -> Result<BTreeSet<String>, Status> {
        let mut paths = self.unchanged;
        for (path, write) in self.to_preview {
            if !has_effect(caller, write).await? {
                paths.insert(path);
            }
        }
        Ok(paths)
    }
}
