//! The operations that make an environment equal to a flags file.

use std::collections::{BTreeMap, BTreeSet};

use featureops_api::internal::unary;
use featureops_core::definition;
use featureops_evaluation::flagd::asked;
use featureops_proto::internal::flag::differing;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{self, Flag, Segment};

use super::file::Definitions;
use crate::session::Session;

#[derive(Debug, Default)]
pub struct Plan {
    pub operations: Vec<Operation>,
    /// Differences that stay, and why.
    pub notes: Vec<String>,
}

/// Why a file may not change what a flag serves now.
pub fn hold(flag: &Flag) -> Option<&'static str> {
    let holds = [
        (flag.trip.is_some(), "is tripped"),
        (flag.rollout_basis_points.is_some(), "has a rollout under way"),
        (flag.allocation.is_some(), "is in an experiment"),
    ];
    holds.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// Each after the entries that it needs. A cycle is left for the server to name.
fn in_order<'a, T>(
    all: &'a BTreeMap<String, T>,
    needs: impl Fn(&'a T) -> Vec<&'a str>,
) -> Vec<(&'a String, &'a T)> {
    let (mut waiting, mut ordered): (Vec<_>, Vec<_>) = (all.iter().collect(), Vec::new());
    while !waiting.is_empty() {
        let keys: BTreeSet<&str> = waiting.iter().map(|(key, _)| key.as_str()).collect();
        let (ready, later): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|(_, own)| needs(own).iter().all(|key| !keys.contains(key)));
        waiting = later;
        ordered.extend(if ready.is_empty() { std::mem::take(&mut waiting) } else { ready });
    }
    ordered
}

fn segments_in_order(all: &BTreeMap<String, Segment>) -> Vec<(&String, &Segment)> {
    in_order(all, |own| own.clauses.iter().flat_map(|clause| &clause.conditions).flat_map(asked).collect())
}

fn flags_in_order(all: &BTreeMap<String, Flag>) -> Vec<(&String, &Flag)> {
    in_order(all, |own| own.prerequisites.iter().map(|needed| needed.flag.as_str()).collect())
}

impl Plan {
    pub async fn new(session: &Session, file: &Definitions, live: &Definitions, prune: bool) -> Self {
        let mut plan = Self::default();
        let present = live.environment.clone().unwrap_or_default();
        if let Some(wanted) =
            file.environment.clone().filter(|own| *own != definition::environment(present.clone()))
        {
            let request = v1::SetEnvironmentRequest {
                environment: Some(wanted),
                etag: present.etag,
                ..Default::default()
            };
            plan.operations.push(Operation::SetEnvironment(request));
        }
        plan.add_segments(file, live);
        plan.add_metrics(session, file, live).await;
        plan.add_flags(&session.parent(), file, live);
        plan.add_guardrails(session, file, live).await;
        plan.add_removals(file, live, prune);
        plan
    }

    fn add_segments(&mut self, file: &Definitions, live: &Definitions) {
        for (key, wanted) in segments_in_order(&file.segments) {
            let present = live.segments.get(key).cloned().unwrap_or_default();
            if wanted.unit_count > 0 && present.unit_count == 0 {
                self.notes.push(format!("segment {key} has no list here, and the file cannot hold one; add its users with 'featureops segment add'"));
            }
            let (segment, etag) = (definition::segment(wanted.clone()), present.etag.clone());
            if segment != definition::segment(present) {
                self.operations.push(Operation::SetSegment(v1::SetSegmentRequest {
                    segment: Some(segment),
                    etag,
                    ..Default::default()
                }));
            }
        }
    }

    /// The server fills in defaults, so a dry run tells whether a definition differs. Ratios come after their parts.
    async fn add_metrics(&mut self, session: &Session, file: &Definitions, live: &Definitions) {
        for (key, wanted) in in_order(&file.metrics, |own| vec![&own.numerator, &own.denominator]) {
            let request = v1::SetMetricRequest { metric: Some(wanted.clone()), ..Default::default() };
            if let Some(present) = live.metrics.get(key).cloned().map(definition::metric) {
                let dry_run = v1::SetMetricRequest { validate_only: true, ..request.clone() };
                if present == *wanted
                    || session
                        .client
                        .read(dry_run, unary)
                        .await
                        .is_ok_and(|own| definition::metric(own) == present)
                {
                    continue;
                }
            }
            self.operations.push(Operation::SetMetric(request));
        }
    }

    fn add_flags(&mut self, parent: &str, file: &Definitions, live: &Definitions) {
        for (key, wanted) in flags_in_order(&file.flags) {
            let (present, flag) = (live.flags.get(key), wanted.clone());
            if let Some(present) = present {
                // As the server would write it. It names a fault in the split itself.
                let mut settled = flag.clone();
                let _ = featureops_state::settle_sticky_splits(&mut settled, Some(present));
                let fields = differing(present, &settled);
                if fields.is_empty() && !present.archived {
                    continue;
                }
                if let Some(reason) = hold(present) {
                    // Switching off is never held back.
                    if flag.disabled && !present.disabled && present.trip.is_none() {
                        let edit = Some(v1::edit_flag_request::Edit::TurnOff(Default::default()));
                        self.operations.push(Operation::EditFlag(v1::EditFlagRequest {
                            name: flag.name,
                            edit,
                            end_time: None,
                        }));
                        continue;
                    }
                    self.notes.push(format!(
                        "flag {key} {reason}, so its {} stay as they are; export again once that has ended",
                        fields.join(", ")
                    ));
                    continue;
                }
            }
            let etag = present.map(|own| own.etag.clone()).unwrap_or_default();
            let has_buckets = flag.rules.iter().any(
                |rule| matches!(&rule.serve, Some(v1::rule::Serve::Split(split)) if !split.runs.is_empty()),
            );
            self.operations.push(match flag.imported || (has_buckets && present.is_none()) {
                // Only an import takes a split's buckets, and what flagd accepts and `flag set` does not.
                true => Operation::ImportFlags(v1::ImportFlagsRequest {
                    parent: parent.to_owned(),
                    flags: vec![flag],
                    ..Default::default()
                }),
                false => {
                    Operation::SetFlag(v1::SetFlagRequest { flag: Some(flag), etag, ..Default::default() })
                }
            });
        }
    }

    async fn add_guardrails(&mut self, session: &Session, file: &Definitions, live: &Definitions) {
        for (key, wanted) in &file.guardrails {
            let mut guard = wanted.clone();
            // The server would take a metric that this change creates for telemetry.
            for rule in guard
                .rules
                .iter_mut()
                .filter(|rule| rule.source == 0 && file.metrics.contains_key(&rule.metric))
            {
                rule.set_source(v1::guard_rule::Source::Outcomes);
            }
            let request = v1::SetGuardRequest { guard: Some(guard), ..Default::default() };
            if let Some(present) = live.guardrails.get(key).cloned().map(definition::guard) {
                let dry_run = v1::SetGuardRequest { validate_only: true, ..request.clone() };
                if present == *wanted
                    || session
                        .client
                        .read(dry_run, unary)
                        .await
                        .is_ok_and(|own| definition::guard(own) == present)
                {
                    continue;
                }
            }
            match live.flags.get(key).and_then(hold) {
                Some(reason) => {
                    self.notes.push(format!("flag {key} {reason}, so its guardrails stay as they are"))
                }
                None => self.operations.push(Operation::SetGuard(request)),
            }
        }
    }

    fn add_removals(&mut self, file: &Definitions, live: &Definitions, prune: bool) {
        let flags = flags_in_order(&live.flags)
            .into_iter()
            .rev()
            .filter(|(key, own)| !own.archived && !file.flags.contains_key(*key));
        let mut others = Vec::new();
        for (key, flag) in flags {
            match hold(flag).filter(|_| prune) {
                Some(reason) => {
                    self.notes.push(format!("flag {key} is not in the file, but {reason} and stays"))
                }
                None if prune => {
                    let request = v1::ArchiveFlagRequest {
                        name: flag.name.clone(),
                        etag: flag.etag.clone(),
                        ..Default::default()
                    };
                    self.operations.push(Operation::ArchiveFlag(request));
                }
                None => others.push(key.as_str()),
            }
        }
        if let Some(first) = others.first() {
            let count = featureops_text::format::plural(others.len() as u64, "flag");
            self.notes.push(format!("the file lacks {count}, such as {first}; --prune archives them"));
        }
        for (_, segment) in segments_in_order(&live.segments)
            .into_iter()
            .rev()
            .filter(|(key, _)| prune && !file.segments.contains_key(*key))
        {
            let request = v1::DeleteSegmentRequest {
                name: segment.name.clone(),
                etag: segment.etag.clone(),
                ..Default::default()
            };
            if segment
                .used_by_flags
                .iter()
                .filter_map(|key| live.flags.get(key))
                .all(|flag| hold(flag).is_none())
            {
                self.operations.push(Operation::DeleteSegment(request));
            }
        }
        for key in live
            .guardrails
            .keys()
            .filter(|key| file.flags.contains_key(*key) && !file.guardrails.contains_key(*key))
        {
            self.notes.push(format!("flag {key} has guardrails that the file lacks; 'featureops guardrail delete {key}' removes them"));
        }
    }
}
