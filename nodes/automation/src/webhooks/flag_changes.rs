//! The event `change.flag`, which follows a flag's versions and the edits of what it uses, whichever command made them.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::flag::clear_clocks;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::ChangeRecord;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::{
    AuditRecord, Flag, FlagVersionRecord, Guard, Principal, Webhook, WebhookEvent,
};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::store::{Resource as _, Stored};
use featureops_text::format::key_of;
use featureops_text::title;

use super::events::{CHANGE_CANCELLED, ROLLOUT_CANCELLED, event, of_decision};
use super::{flags_of, selects, wants_type};
use crate::learning::record_id;

/// A flag has a new version, or something that it uses has changed.
pub const CHANGE_FLAG: &str = "change.flag";
/// For one webhook and one change. A further event counts the other flags.
const MAX_EVENTS: usize = 50;

/// What a log entry has done to a flag.
enum Cause<'a> {
    /// The last version that the entry made. One that sets autonomy counts only if there is no other.
    Version(Box<FlagVersionRecord>),
    /// The record of an edit of a segment.
    Segment(&'a AuditRecord),
    /// The record of an edit of the environment's shared rules or hashing.
    Settings(&'a AuditRecord),
    /// The record of an edit or a removal of its guardrails.
    Guardrails(&'a AuditRecord),
    /// The record of an edit of a metric that its guardrails or experiments read.
    Metric(&'a AuditRecord),
}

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
            |record: &&AuditRecord| record.resource.split('/').nth(1) == Some(environment.as_str());
        let records: Vec<_> = records.iter().filter(is_here).collect();
        let Some(last) = records.last() else {
            continue;
        };

        let causes = causes(state, environment, &records);
        let entry = Entry {
            state,
            environment,
            last,
            is_edit: records.iter().copied().any(edits_flag),
            dependents: dependents(state, environment, &causes),
            causes,
        };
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

fn edits_segment(record: &AuditRecord) -> bool {
    matches!(
        AuditAction::of(record),
        Some(
            AuditAction::SegmentSet
                | AuditAction::SegmentAddUnits
                | AuditAction::SegmentRemoveUnits
                | AuditAction::SegmentUpdateUnits
        )
    )
}

/// The flags that an entry has changed. Its records name them all, among others that it only concerns.
fn causes<'a>(
    state: &State,
    environment: &str,
    records: &[&'a AuditRecord],
) -> BTreeMap<&'a str, Cause<'a>> {
    let mut causes = BTreeMap::new();
    for record in records.iter().copied() {
        for flag in &record.flags {
            if matches!(causes.get(flag.as_str()), Some(Cause::Version(_))) {
                continue;
            }
            if let Some(version) = version_made(state, environment, flag, record) {
                causes.insert(flag.as_str(), Cause::Version(Box::new(version)));
            } else if edits_segment(record) {
                causes.insert(flag.as_str(), Cause::Segment(record));
            } else if AuditAction::EnvironmentSet.is_in(record) {
                causes.insert(flag.as_str(), Cause::Settings(record));
            } else if AuditAction::MetricSet.is_in(record) {
                causes.entry(flag.as_str()).or_insert(Cause::Metric(record));
            } else if selects(Guard::AUDIT_NAME, &record.action)
                && matches!(causes.get(flag.as_str()), None | Some(Cause::Metric(_)))
            {
                causes.insert(flag.as_str(), Cause::Guardrails(record));
            }
        }
    }
    causes
}

/// The flags that an entry changes only through a prerequisite, each with that prerequisite.
fn dependents<'a>(
    state: &State,
    environment: &str,
    causes: &BTreeMap<&'a str, Cause<'a>>,
) -> BTreeMap<String, &'a str> {
    let mut dependents = BTreeMap::new();
    for (&flag, cause) in causes {
        let mut resting = state.resting_on(environment, flag);
        resting.retain(|dependent| !causes.contains_key(dependent.as_str()));
        if resting.is_empty() || matches!(cause, Cause::Guardrails(_) | Cause::Metric(_)) {
            continue;
        }
        if let Cause::Version(version) = cause
            && !state.moves_users(environment, flag, version.position)
        {
            continue;
        }
        dependents.extend(resting.into_iter().map(|dependent| (dependent, flag)));
    }
    dependents
}

fn version_made(
    state: &State,
    environment: &str,
    flag: &str,
    record: &AuditRecord,
) -> Option<FlagVersionRecord> {
    let history = state.flag_history(environment, flag)?;
    history
        .newest_first()
        .skip_while(|version| version.position > record.position)
        .take_while(|version| version.position == record.position)
        .min_by_key(|version| version.change == ChangeKind::SetAutonomy)
}

fn id_of(principal: Option<&Principal>) -> &str {
    principal.map_or("Somebody", |principal| &principal.id)
}

/// One log entry, as far as it is about one environment.
struct Entry<'a> {
    state: &'a State,
    environment: &'a str,
    /// The command's own record.
    last: &'a AuditRecord,
    /// It writes a flag's definition, so a rollout that it ends is only a side effect.
    is_edit: bool,
    causes: BTreeMap<&'a str, Cause<'a>>,
    /// For each flag that requires a changed flag, directly or indirectly, that flag.
    dependents: BTreeMap<String, &'a str>,
}

fn is_unedited(before: &Flag, after: &Flag) -> bool {
    let [before, after] = [before, after].map(|flag| {
        let mut written = flag.clone();
        clear_clocks(&mut written.rules);
        written
    });
    before == after
}

impl Entry<'_> {
    /// The events of the decisions that made the entry's versions.
    fn decision_events(&self) -> Vec<WebhookEvent> {
        let of_cause = |cause: &Cause<'_>| {
            let Cause::Version(version) = cause else {
                return None;
            };
            let number = key_of(&version.decision).parse().ok()?;
            let decision = self.state.decision(self.environment, number)?;
            (decision.status() == Status::Applied).then(|| of_decision(&decision))?
        };
        self.causes.values().filter_map(of_cause).collect()
    }

    fn events(&self, webhooks: &[Stored<Webhook>], specific: &[WebhookEvent]) -> Vec<WebhookEvent> {
        if self.causes.is_empty() {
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
                .map(|(dependent, _)| dependent.as_str());
            let mut flags = self
                .causes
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
        Some(match self.causes.get(flag)? {
            Cause::Version(version) => self.version_summary(flag, version),
            Cause::Segment(record) => format!(
                "{} edited the segment {}, which {flag} uses: {}.",
                id_of(record.principal.as_ref()),
                key_of(&record.resource),
                record.detail
            ),
            Cause::Settings(record) => format!(
                "{} changed the environment's shared rules or hashing, which {flag} uses.{}",
                id_of(record.principal.as_ref()),
                self.request_reason().unwrap_or_default()
            ),
            Cause::Guardrails(record) => format!(
                "{} changed the guardrails of {flag} ({}): {}.{}",
                id_of(record.principal.as_ref()),
                record.action,
                record.detail,
                self.request_reason().unwrap_or_default()
            ),
            Cause::Metric(record) => format!(
                "{} edited the metric {}, by which {flag} is judged.{}",
                id_of(record.principal.as_ref()),
                key_of(&record.resource),
                self.request_reason().unwrap_or_default()
            ),
        })
    }

    /// A sentence with the reason of the change request that the entry has applied.
    fn request_reason(&self) -> Option<String> {
        if !AuditAction::of(self.last)?.moves_change_request() {
            return None;
        }
        let id = key_of(&self.last.resource);
        let stored = self.state.stored::<ChangeRecord>(self.environment, id)?;
        let reason = stored.value.request?.reason;
        (!reason.is_empty()).then(|| format!(" Reason: {reason:.500}"))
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

    fn version_summary(&self, flag: &str, version: &FlagVersionRecord) -> String {
        let mut summary = format!(
            "{} changed {flag} ({}, version {}).",
            id_of(version.principal.as_ref()),
            version.change,
            version.flag_version
        );

        let edit = self.edit_title(flag, version).unwrap_or_default();
        if !edit.is_empty() {
            summary += &format!(" {edit}.");
        }
        if !version.description.is_empty() {
            summary += &format!(" Reason: {}", version.description);
        }
        summary
    }

    /// What the entry did to the flag's definition, if the history still shows that.
    fn edit_title(&self, flag: &str, version: &FlagVersionRecord) -> Option<String> {
        let after = version.definition.as_ref()?;
        let history = self.state.flag_history(self.environment, flag)?;
        let before = history
            .newest_first()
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
