//! The writes of lists, metrics and guardrails, and whether they would change anything.
//!
//! Their handlers fill in defaults and hash a list's users, so a comparison with the stored definition cannot tell. A preview can.

use std::collections::BTreeSet;

use featureops_core::definition;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::import_flags_request::{Conflicts, ImportedSegment};
use featureops_proto::v1::{self, AskStep, ChangeRequest, Guard, Metric, Segment};
use tonic::{Code, Status};

use super::definitions::{Definitions, path_of};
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

/// The paths of the file's lists, metrics and guardrails whose write would change nothing.
pub async fn without_effect(
    caller: &Caller,
    file: &Definitions,
    live: &Definitions,
) -> Result<BTreeSet<String>, Status> {
    let mut paths = BTreeSet::new();
    for (key, users) in &file.lists {
        let Some(present) = live.segments.get(key) else {
            continue;
        };
        let write = list_write(&caller.parent(), &present.name, present, users);
        if !has_effect(caller, write).await? {
            paths.insert(path_of("lists", key));
        }
    }

    for (key, wanted) in &file.metrics {
        let Some(present) = live.metrics.get(key) else {
            continue;
        };
        let is_equal = definition::metric(present.clone()) == *wanted;
        if is_equal || !has_effect(caller, metric_write(wanted, Some(present))).await? {
            paths.insert(path_of("metrics", key));
        }
    }

    for (key, wanted) in &file.guardrails {
        let Some(present) = live.guardrails.get(key) else {
            continue;
        };
        let is_equal = definition::guard(present.clone()) == *wanted;
        if is_equal || !has_effect(caller, guard_write(file, wanted, Some(present))).await? {
            paths.insert(path_of("guardrails", key));
        }
    }

    Ok(paths)
}
