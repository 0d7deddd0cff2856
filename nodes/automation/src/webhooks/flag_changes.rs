//! The event `change.flag`: which webhooks hear of a log entry's changes to flags, and in which words.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::audit::{AuditAction, environment_of_record};
use featureops_proto::internal::flag::clear_clocks;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::flag_change::{Cause, Changed};
use featureops_proto::v1::{AuditRecord, Flag, FlagChange, Principal, Webhook, WebhookEvent};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::store::Stored;
use featureops_text::format::key_of;
use featureops_text::title;

use super::events::{CHANGE_CANCELLED, ROLLOUT_CANCELLED, event, of_decision};
use super::{flags_of, wants_type};
use crate::learning::record_id;

/// A flag has a new version, or something that it uses has changed.
pub const CHANGE_FLAG: &str = "change.flag";
/// For one webhook and one change. A further event counts the other flags.
const MAX_EVENTS: usize = 50;

/// Adds `change.flag` to the events of one log entry, for the webhooks that get none of those for the same flag.
pub(super) fn add(
    state: &State,
    webhooks: &[Stored<Webhook>],
    records: &[AuditRecord],
    events: &mut Vec<WebhookEvent>,
) {
    let environments: BTreeSet<_> = webhooks
        .iter()
        .map(|webhook| &webhook.environment)
        .collect();
    for environment in environments {
        let is_here =
            |record: &&AuditRecord| environment_of_record(record) == Some(environment.as_str());
        let records: Vec<_> = records.iter().filter(is_here).collect();
        let Some(last) = records.last() else {
            continue;
        };

        let changes = state.changes_of_entry(environment, &records);
        let mut entry = Entry {
            state,
            environment,
            records: &records,
            last,
            is_edit: records.iter().copied().any(edits_flag),
            changes: BTreeMap::new(),
            dependents: BTreeMap::new(),
        };
        for change in &changes {
            entry.add(change);
        }

        events.extend(entry.decision_events());
        let added = entry.events(webhooks, events);
        events.extend(added);
    }
}

fn edits_flag(record: &AuditRecord) -> bool {
    matches!(
        AuditAction::of(record),
        Some(
            AuditAction::FlagArchive
                | AuditAction::FlagImport
                | AuditAction::FlagPromote
                | AuditAction::FlagRevert
                | AuditAction::FlagSet
        )
    )
}

fn id_of(principal: Option<&Principal>) -> &str {
    principal.map_or("Somebody", |principal| &principal.id)
}

/// One log entry, as far as it is about one environment.
struct Entry<'a> {
    state: &'a State,
    environment: &'a str,
    records: &'a [&'a AuditRecord],
    /// The command's own record.
    last: &'a AuditRecord,
    /// It writes a flag's definition, so a rollout that it ends is only a side effect.
    is_edit: bool,
    /// By the flag's key.
    changes: BTreeMap<&'a str, (&'a FlagChange, &'a Changed)>,
    /// For each flag that requires a changed flag, directly or indirectly, that flag.
    dependents: BTreeMap<&'a str, &'a str>,
}

fn is_unedited(before: &Flag, after: &Flag) -> bool {
    let [before, after] = [before, after].map(|flag| {
        let mut written = flag.clone();
        clear_clocks(&mut written.rules);
        written
    });
    before == after
}

impl<'a> Entry<'a> {
    fn add(&mut self, change: &'a FlagChange) {
        for changed in &change.flags {
            let flag = changed.flag.as_str();
            self.changes.insert(flag, (change, changed));
            for dependent in &changed.dependents {
                self.dependents.insert(dependent, flag);
            }
        }
    }

    /// The events of the decisions that made the entry's versions.
    fn decision_events(&self) -> Vec<WebhookEvent> {
        let of_change = |change: &FlagChange| {
            let number = key_of(&change.decision).parse().ok()?;
            let decision = self.state.decision(self.environment, number)?;
            (decision.status() == Status::Applied).then(|| of_decision(&decision))?
        };
        let changes = self.changes.values();
        changes
            .filter_map(|&(change, _)| of_change(change))
            .collect()
    }

    fn events(&self, webhooks: &[Stored<Webhook>], specific: &[WebhookEvent]) -> Vec<WebhookEvent> {
        if self.changes.is_empty() {
            return Vec::new();
        }

        // A cancellation says nothing of what the flag serves now.
        let told: Vec<_> = specific
            .iter()
            .filter(|event| event.r#type != CHANGE_CANCELLED)
            .filter(|event| !(self.is_edit && event.r#type == ROLLOUT_CANCELLED))
            .map(|event| (&event.r#type, flags_of(self.state, event)))
            .collect();

        let mut receivers: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let mut overflows = Vec::new();
        for webhook in webhooks.iter().filter(|webhook| self.is_for(webhook)) {
            let is_told = |flag: &str| {
                told.iter().any(|(event_type, flags)| {
                    flags.contains(flag) && wants_type(&webhook.value, event_type)
                })
            };
            // A webhook that listens to the prerequisite hears of the change there.
            let dependents = self
                .dependents
                .iter()
                .filter(|(_, prerequisite)| !self.listens_to(&webhook.value, prerequisite))
                .map(|(dependent, _)| *dependent);
            let mut flags = self
                .changes
                .keys()
                .copied()
                .chain(dependents)
                .filter(|flag| self.listens_to(&webhook.value, flag) && !is_told(flag));

            for flag in flags.by_ref().take(MAX_EVENTS) {
                receivers.entry(flag).or_default().push(webhook.id.clone());
            }
            match flags.count() {
                0 => {}
                left_out => overflows.push(self.overflow(&webhook.id, left_out)),
            }
        }

        let of_flags = receivers
            .into_iter()
            .filter_map(|(flag, webhooks)| self.of_flag(flag, webhooks));
        of_flags.chain(overflows).collect()
    }

    fn is_for(&self, webhook: &Stored<Webhook>) -> bool {
        // Until its first delivery, a webhook's position is that of its creation.
        let is_newer = webhook.value.delivery.as_ref().is_some_and(|delivery| {
            delivery.delivered + delivery.failed == 0 && delivery.position >= self.last.position
        });
        webhook.environment == self.environment
            && wants_type(&webhook.value, CHANGE_FLAG)
            && !is_newer
    }

    fn listens_to(&self, webhook: &Webhook, flag: &str) -> bool {
        let is_named = webhook.flags.is_empty() || webhook.flags.iter().any(|named| named == flag);
        let is_of_team =
            webhook.team.is_empty() || self.state.team_of(flag) == Some(webhook.team.as_str());
        is_named && is_of_team
    }

    fn summary(&self, flag: &str) -> Option<String> {
        let &(change, changed) = self.changes.get(flag)?;
        let author = id_of(change.author.as_ref());
        let source = key_of(&change.source);
        let reason = match change.reason.as_str() {
            "" => String::new(),
            reason => format!(" Reason: {reason}"),
        };

        Some(match change.cause() {
            Cause::Version => {
                let edit = self.edit_title(changed).filter(|edit| !edit.is_empty());
                let edit = edit.map(|edit| format!(" {edit}.")).unwrap_or_default();
                format!(
                    "{author} changed {flag} ({}, version {}).{edit}{reason}",
                    changed.change, changed.flag_version
                )
            }
            Cause::Segment => format!(
                "{author} edited the segment {source}, which {flag} uses: {}.",
                self.record_of(change)?.detail
            ),
            Cause::Settings => format!(
                "{author} changed the environment's shared rules or hashing, which {flag} uses.{reason}"
            ),
            Cause::Guardrails => {
                let record = self.record_of(change)?;
                let sentence = format!(
                    "{author} changed the guardrails of {flag} ({}): {}.",
                    record.action, record.detail
                );

                // A record's detail ends with its own reason, but not with that of a change request.
                let mut facts = record.facts.iter();
                if facts.any(|facts| !facts.reason.is_empty()) {
                    sentence
                } else {
                    sentence + &reason
                }
            }
            Cause::Metric => {
                format!("{author} edited the metric {source}, by which {flag} is judged.{reason}")
            }
            Cause::Unspecified => format!("{author} changed {flag}.{reason}"),
        })
    }

    fn record_of(&self, change: &FlagChange) -> Option<&'a AuditRecord> {
        let mut records = self.records.iter().copied();
        records.find(|record| record.number == change.record)
    }

    fn of_flag(&self, flag: &str, webhooks: Vec<String>) -> Option<WebhookEvent> {
        let summary = match self.dependents.get(flag) {
            Some(prerequisite) => format!(
                "{flag} requires {prerequisite}. {}",
                self.summary(prerequisite)?
            ),
            None => self.summary(flag)?,
        };

        let id = format!("flag-{}", record_id(flag, self.last.number));
        let resource = Name::format(self.environment, Collection::Flags, flag);
        Some(WebhookEvent {
            webhooks,
            ..event(id, CHANGE_FLAG, flag, &resource, summary)
        })
    }

    /// What the entry did to the flag's definition, if the history still shows that.
    fn edit_title(&self, changed: &Changed) -> Option<String> {
        let history = self.state.flag_history(self.environment, &changed.flag)?;
        let mut versions = history.newest_first();
        let version = versions.find(|version| version.flag_version == changed.flag_version)?;
        let after = version.definition.as_ref()?;
        let before = versions
            .skip_while(|earlier| earlier.position >= version.position)
            .find_map(|earlier| earlier.definition);
        match before {
            None if version.flag_version > 1 => None,
            // An archived flag keeps its definition, and so does one whose ramp stops or starts.
            Some(before) if is_unedited(&before, after) => None,
            before => Some(title::of_edit(before.as_ref(), after)),
        }
    }

    fn overflow(&self, webhook: &str, left_out: usize) -> WebhookEvent {
        let number = self.last.number;
        let summary = format!(
            "{} changed {left_out} more flags in the same change. Audit record {number} is about that change.",
            id_of(self.last.principal.as_ref())
        );
        let id = format!("flags-{}", record_id(webhook, number));
        WebhookEvent {
            webhooks: vec![webhook.to_owned()],
            ..event(id, CHANGE_FLAG, "", &self.last.resource, summary)
        }
    }
}
