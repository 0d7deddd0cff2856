//! Writes the audit log's records.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::audit::{AuditAction, MAX_REASON_CHARS, detail, kept_reason};
use featureops_proto::internal::names;
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::review_change::Verdict;
use featureops_proto::log::{
    ChangeRecord, ExecuteSchedule, FlagRecord, NoteRefusal, Refusal, entry,
};
use featureops_proto::v1::{
    AuditFacts, AuditRecord, ChangeRequest, FlagVersionRecord, principal, schedule,
};
use featureops_proto::{Collection, ErrorCode, Name, timestamp};
use prost::Message as _;

use super::{Context, Outcome, described, not_permitted};
use crate::State;
use crate::access::audit::take_full_record;
use crate::access::changes::part;
use crate::access::teams::LEVEL;
use crate::effect::Effect;
use crate::replay::levels;
use crate::state::{Before, Key, key};

pub(super) const MAX_DETAIL_CHARS: usize = 1_000;
/// What is left of a detail beside the longest reason and the words between them.
const MAX_OUTCOME_CHARS: usize = MAX_DETAIL_CHARS - MAX_REASON_CHARS - 20;
const MAX_TITLE_CHARS: usize = 300;

/// An entry's title and reason, without its command.
#[derive(prost::Message)]
pub(super) struct Words {
    #[prost(string, tag = "6")]
    pub title: String,
    #[prost(string, tag = "7")]
    pub reason: String,
}

pub(super) fn words_of(entry: &[u8]) -> Words {
    Words::decode(entry).unwrap_or_default()
}

pub(super) fn first_chars(mut text: String, count: usize) -> String {
    if let Some((end, _)) = text.char_indices().nth(count) {
        text.truncate(end);
    }
    text.shrink_to_fit();
    text
}

/// What a record says of flags, besides those of its resource.
#[derive(Default)]
pub(super) struct About {
    pub flags: BTreeSet<String>,
    pub title: String,
    pub reason: String,
    /// Without the reason, and without the changes, which the entry's end adds.
    pub facts: AuditFacts,
}

impl About {
    /// For an action that the resource with this name has brought about.
    pub fn caused_by(source: &str) -> Self {
        let facts = AuditFacts {
            source: source.to_owned(),
            ..AuditFacts::default()
        };
        Self {
            facts,
            ..Self::default()
        }
    }
}

/// What was done, and to which resource.
pub(super) struct Act {
    pub action: String,
    pub resource: String,
}

impl Act {
    pub fn new(action: AuditAction, resource: String) -> Self {
        Self {
            action: action.to_string(),
            resource,
        }
    }
}

impl State {
    /// What a command does. The write of a stored record is named after its kind, as in `webhook.set`.
    pub(super) fn act_of(&self, command: &entry::Command) -> Act {
        let (action, resource) = described(command);
        let resource = self.flag_of_decision(command).unwrap_or(resource);
        let action = self
            .record_action(command)
            .unwrap_or_else(|| action.to_string());
        Act { action, resource }
    }

    /// The full name of a submitted decision's flag. An experiment's owner gives only the key.
    fn flag_of_decision(&self, command: &entry::Command) -> Option<String> {
        let C::SubmitDecision(submit) = command else {
            return None;
        };
        let decision = submit.decision.as_ref()?;
        let experiment = Name::parse(&decision.experiment, Collection::Experiments).ok()?;
        let is_key = featureops_proto::check_id(&decision.flag).is_ok();
        (is_key && self.feature_level() >= levels::CHANGES_TOLD)
            .then(|| Name::format(experiment.environment, Collection::Flags, &decision.flag))
    }

    /// Appends to the audit chain.
    pub(crate) fn record(
        &mut self,
        ctx: &Context,
        action: AuditAction,
        resource: String,
        detail: String,
        refused: String,
        effects: &mut Vec<Effect>,
    ) {
        self.record_about(
            ctx,
            Act::new(action, resource),
            About::default(),
            detail,
            refused,
            effects,
        );
    }

    pub(super) fn record_about(
        &mut self,
        ctx: &Context,
        act: Act,
        mut about: About,
        detail: String,
        refused: String,
        effects: &mut Vec<Effect>,
    ) {
        if self.feature_level() < LEVEL {
            about = About::default();
        } else {
            about
                .flags
                .extend(self.flags_of_resource(&act.resource).unwrap_or_default());
        }

        let detail = if refused.is_empty() && self.feature_level() >= levels::CHANGES_TOLD {
            self.full_detail(&act, &detail, &about.reason)
        } else {
            detail
        };

        if refused.is_empty() && about.reason.is_empty() {
            self.explain_own_versions(ctx, &act, &about.flags, &detail);
        }

        let facts = (refused.is_empty() && !self.is_below_current_level()).then(|| {
            let mut facts = Box::new(about.facts);
            facts.reason = about.reason;
            self.add_autonomy(&act, &mut facts);
            facts
        });

        // A refused command may name anything.
        let named = about.flags.into_iter();
        let flags = named
            .filter(|flag| featureops_proto::check_id(flag).is_ok())
            .collect();

        let record = AuditRecord {
            position: ctx.position,
            time: Some(timestamp(ctx.now_ms)),
            principal: Some(ctx.principal.clone()),
            action: act.action,
            resource: act.resource,
            detail: first_chars(detail, MAX_DETAIL_CHARS),
            refused,
            title: first_chars(about.title, MAX_TITLE_CHARS),
            facts,
            ..AuditRecord::default()
        };
        self.append_with_flags(record, flags, effects);
    }

    /// Flags that do not fit into the record go into copies of it, which come first.
    fn append_with_flags(
        &mut self,
        record: AuditRecord,
        mut flags: Vec<String>,
        effects: &mut Vec<Effect>,
    ) {
        while !self.is_below_current_level()
            && let Some(first) = take_full_record(&mut flags)
        {
            let mut copy = record.clone();
            copy.flags = first;

            // A request or a decision reaches its state once, so only the last record has that.
            if let Some(facts) = &mut copy.facts {
                facts.decision.clear();
                facts.request_state.clear();
            }
            let number = self.audit.append(copy);
            effects.push(Effect::AuditAppended { number });
        }

        let number = self.audit.append(AuditRecord { flags, ..record });
        effects.push(Effect::AuditAppended { number });
    }

    /// A version that the clock, a freeze or a campaign has made takes its record's detail as its reason.
    fn explain_own_versions(
        &mut self,
        ctx: &Context,
        act: &Act,
        flags: &BTreeSet<String>,
        given: &str,
    ) {
        let is_explained = |action: &AuditAction| {
            matches!(action, AuditAction::FlagSet | AuditAction::ExperimentClose)
                || action.is_campaign_step()
        };
        if ctx.principal.kind() != principal::Kind::System
            || self.feature_level() < levels::CHANGES_TOLD
            || !detail::gives_reason(given)
            || !AuditAction::ALL
                .iter()
                .any(|action| action.as_str() == act.action && is_explained(action))
        {
            return;
        }

        let credit = FlagVersionRecord {
            description: kept_reason(given),
            ..FlagVersionRecord::default()
        };
        // A person's command may have made a version in the same entry, and has a reason of its own.
        let author = (!self.is_below_current_level()).then_some(&ctx.principal);
        for flag in flags {
            let flag = key(part(&act.resource, 1), flag);
            self.credit_versions(&flag, ctx.position, author, &credit);
        }
    }

    /// Why the decision that a command submits or approves was made.
    fn reason_of_decision(&self, command: &entry::Command) -> Option<String> {
        match command {
            C::SubmitDecision(submit) => Some(kept_reason(&submit.decision.as_ref()?.reason)),
            C::ResolveDecision(resolve) if resolve.resolution() == Resolution::Approve => {
                let (_, decision) = self.decisions.get(part(&resolve.name, 3).parse().ok()?)?;
                Some(kept_reason(&decision.reason))
            }
            _ => None,
        }
    }

    /// A command's detail with its reason, and with the variant that it shipped.
    fn full_detail(&self, act: &Act, given: &str, reason: &str) -> String {
        let stopped = (act.action == AuditAction::ExperimentStop.as_str())
            .then(|| self.experiment(part(&act.resource, 1), part(&act.resource, 3)))
            .flatten();
        let outcome = match stopped {
            Some(experiment) if !experiment.shipped_variant.is_empty() => {
                detail::with_shipped(given, &experiment.shipped_variant)
            }
            _ => given.to_owned(),
        };

        let full = detail::with_reason(&outcome, reason);
        if reason.is_empty() || full.chars().count() <= MAX_DETAIL_CHARS {
            return full;
        }

        // A long summary must not push the reason out of the record.
        let start: String = outcome.chars().take(MAX_OUTCOME_CHARS).collect();
        detail::with_reason(&format!("{start}…"), reason)
    }

    /// The reason that a command gives, before it applies.
    pub(super) fn reason_of(&self, command: &entry::Command) -> String {
        if self.feature_level() < levels::CHANGES_TOLD {
            return String::new();
        }

        let reason = match command {
            C::TripFlag(trip) => Some(trip.reason.clone()),
            C::ResumeFlag(resume) => Some(resume.reason.clone()),
            C::ChangeRollout(change) => Some(change.reason.clone()),
            C::ResolveDecision(resolve) => Some(resolve.note.clone()),
            C::SubmitChange(submit) => {
                let request = submit
                    .record
                    .as_ref()
                    .and_then(|record| record.request.as_ref());
                request.map(|request| request.reason.clone())
            }
            C::ReviewChange(review) if review.verdict() == Verdict::Approve => self
                .stored_request(&review.name)
                .map(|request| request.reason),
            // The command line saves the reason as the experiment's conclusion, and then stops it.
            C::StopExperiment(stop) => self
                .conclusion(part(&stop.name, 1), part(&stop.name, 3))
                .map(|written| written.conclusion),
            _ => None,
        };

        reason.as_deref().map_or_else(String::new, kept_reason)
    }

    pub(crate) fn stored_request(&self, name: &str) -> Option<ChangeRequest> {
        let stored = self.stored::<ChangeRecord>(part(name, 1), part(name, 3))?;
        stored.value.request
    }

    /// The context of the person whose request the command approves, or whose schedule it runs. `None` for any other command.
    /// What follows from a write is in that person's name, as the write is.
    pub(super) fn authors_context(
        &self,
        ctx: &Context,
        command: &entry::Command,
    ) -> Option<Context> {
        if self.is_below_current_level() {
            return None;
        }
        let principal = match command {
            C::ReviewChange(review) if review.verdict() == Verdict::Approve => {
                self.stored_request(&review.name)?.author?
            }
            C::ExecuteSchedule(execution) => {
                let id = key(part(&execution.name, 1), part(&execution.name, 3));
                self.schedules.get(&id)?.author.clone()?
            }
            _ => return None,
        };
        Some(Context {
            principal,
            ..ctx.clone()
        })
    }

    /// The description of the first executed schedule whose flag others require. Its own flag has been given it already.
    fn reason_for_dependents(&self, first: &ExecuteSchedule) -> Option<String> {
        let mut executions = std::iter::once(first).chain(&first.together);
        executions.find_map(|execution| {
            let environment = part(&execution.name, 1);
            let executed = self.schedule(environment, part(&execution.name, 3))?;
            let is_required = !self.resting_on(environment, &executed.flag).is_empty();
            is_required.then(|| kept_reason(&executed.description))
        })
    }

    /// Tells of everything that an accepted command has changed, whichever command it is.
    ///
    /// Its record names every flag that has a new version, and those versions get its reason. A schedule, a segment or a
    /// shared rule that it has changed without naming it gets a record of its own, and so do the flags that require a changed one.
    pub(super) fn tell_changes(
        &mut self,
        ctx: &Context,
        command: &entry::Command,
        entry_reason: &str,
        about: &mut About,
        effects: &mut Vec<Effect>,
    ) {
        if self.feature_level() < levels::CHANGES_TOLD {
            return;
        }
        if about.reason.is_empty() {
            about.reason = kept_reason(entry_reason);
        }

        // A deleted environment has no flags to tell, and a record must not say which lists held an erased user.
        if matches!(command, C::DeleteEnvironment(_) | C::EraseUnit(_)) {
            return;
        }

        // The detail of a decision's record has only its name and status, so its reason is the record's title.
        let mut description = about.reason.clone();
        if let Some(reason) = self.reason_of_decision(command) {
            if description.is_empty() {
                description.clone_from(&reason);
            }
            about.title = reason;
        }
        if let C::ExecuteSchedule(execution) = command
            && !self.is_below_current_level()
            && let Some(reason) = self.reason_for_dependents(execution)
        {
            description = reason;
        }

        let credit = FlagVersionRecord {
            description,
            approver: matches!(command, C::ReviewChange(_)).then(|| ctx.principal.clone()),
            ..FlagVersionRecord::default()
        };
        for flag in self.flags_with_new_versions() {
            if credit != FlagVersionRecord::default() {
                self.credit_versions(&flag, ctx.position, None, &credit);
            }
            about.flags.insert(flag.1);
        }
        let author = self.authors_context(ctx, command);
        self.tell_dependents(author.as_ref().unwrap_or(ctx), &credit.description, effects);
        if self.is_below_current_level() {
            self.restart_stages_behind_prerequisites(ctx);
        }
        self.tell_settings(ctx, command, &about.reason, effects);

        let own_resource = LazyCell::new(|| described(command).1);
        for (resource, (action, outcome)) in self.side_effects() {
            if resource == *own_resource || self.audit.names(ctx.position, &resource) {
                continue;
            }
            let side_effect = About {
                reason: about.reason.clone(),
                ..About::caused_by(&own_resource)
            };
            let detail = format!("{outcome}, together with {}", *own_resource);
            let act = Act::new(action, resource);
            self.record_about(ctx, act, side_effect, detail, String::new(), effects);
        }
    }

    /// Names the flags that an import reaches only through their environment's shared rules or hashing.
    fn tell_settings(
        &mut self,
        ctx: &Context,
        command: &entry::Command,
        reason: &str,
        effects: &mut Vec<Effect>,
    ) {
        let action = AuditAction::EnvironmentSet;
        if matches!(command, C::SetEnvironment(_)) || self.audit.has_action(ctx.position, action) {
            return;
        }

        let using = self.flags_using_changed_settings();
        if using.is_empty() {
            return;
        }

        let edited = self.flags_with_new_versions();
        let mut by_environment = BTreeMap::<String, BTreeSet<String>>::new();
        for (environment, flag) in using.difference(&edited).cloned() {
            by_environment.entry(environment).or_default().insert(flag);
        }

        for (environment, flags) in by_environment {
            let about = About {
                flags,
                reason: reason.to_owned(),
                ..About::default()
            };
            let act = Act::new(action, names::environment(&environment));
            let detail = "written together with the flags".to_owned();
            self.record_about(ctx, act, about, detail, String::new(), effects);
        }
    }

    /// The flags that may serve otherwise under the settings that the command in hand has written.
    pub(super) fn flags_using_changed_settings(&self) -> BTreeSet<Key> {
        let mut flags = BTreeSet::new();
        for before in &self.before {
            if let Before::Environment(environment, earlier) = before {
                let earlier = earlier
                    .as_ref()
                    .and_then(|record| record.definition.clone())
                    .unwrap_or_default();
                let using = self.flags_changed_by_settings(environment, &earlier);
                flags.extend(using.iter().map(|flag| key(environment, flag)));
            }
        }
        flags
    }

    /// The flags of which the command in hand has made a version.
    pub(crate) fn flags_with_new_versions(&self) -> BTreeSet<Key> {
        self.flags_with_higher(|record| record.flag_version)
    }

    /// The flags of which the command in hand has raised this version number.
    pub(super) fn flags_with_higher(&self, version: fn(&FlagRecord) -> u64) -> BTreeSet<Key> {
        let changed = self.before.iter().filter_map(|before| {
            let Before::Flag(flag, earlier) = before else {
                return None;
            };
            let present = self.flags.get(flag)?;
            let is_newer = version(present) > version(earlier);
            is_newer.then(|| flag.clone())
        });
        changed.collect()
    }

    /// The schedules that the command in hand has ended and the segments that it has changed, by name.
    fn side_effects(&self) -> BTreeMap<String, (AuditAction, &'static str)> {
        let changed = self.before.iter().filter_map(|before| match before {
            Before::Schedule(earlier) if earlier.state() == schedule::State::Pending => {
                let id = key(&earlier.environment, &earlier.schedule);
                let what = match self.schedules.get(&id)?.state() {
                    schedule::State::Cancelled => (AuditAction::ScheduleCancel, "cancelled"),
                    schedule::State::Failed => (AuditAction::ScheduleExecute, "failed"),
                    schedule::State::Done => (AuditAction::ScheduleExecute, "applied"),
                    _ => return None,
                };
                Some((Name::format(&id.0, Collection::Schedules, &id.1), what))
            }
            Before::Segment(id, earlier, _) => {
                let now = self.segments.get(id)?;
                let is_changed = earlier.as_ref() != Some(now);
                let name = Name::format(&id.0, Collection::Segments, &id.1);
                is_changed.then_some((name, (AuditAction::SegmentSet, "written")))
            }
            _ => None,
        });
        changed.collect()
    }

    /// Records a write that a node has refused, in its caller's name.
    pub(super) fn note_refusal(
        &mut self,
        ctx: &Context,
        c: &NoteRefusal,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        if ctx.principal.kind() != principal::Kind::System {
            return not_permitted("principal", ctx.caller(), "only a node notes a refusal");
        }
        let earlier = match c.unrecorded {
            0 => String::new(),
            count => format!("; {count} earlier refusals were not recorded"),
        };

        let caller = Context {
            principal: c.caller.clone().unwrap_or_default(),
            ..ctx.clone()
        };

        let detail = format!("{}: {}{earlier}", c.method, c.message);
        let code = ErrorCode::NotPermitted.as_str();
        let flags = c
            .other_resources
            .iter()
            .filter_map(|name| self.flags_of_resource(name))
            .flatten()
            .collect();

        let about = About {
            flags,
            ..About::default()
        };

        self.record_about(
            &caller,
            Act::new(AuditAction::RequestRefuse, c.resource.clone()),
            about,
            detail,
            code.to_owned(),
            effects,
        );

        Ok(Outcome::default())
    }
}
