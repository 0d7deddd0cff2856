//! Creates, cancels and executes scheduled changes. The leader proposes execution once log time reaches them.
//!
//! ```text
//!   create ─> PENDING ─┬─ execute: once, not early, no increase in a hold ──┬─> DONE    with its author's permissions
//!                      │                                                    └─> FAILED  not permitted, or does not compile
//!                      └─ cancel ─> CANCELLED
//! ```
//!
//! If the flag changed after the leader read it, the schedule does not fail: the entry is rejected and the
//! leader retries.

use std::sync::Arc;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{
    ArchiveFlag, CancelSchedule, CreateSchedule, Done, ExecuteSchedule, Refusal, ScheduleRecord,
    SetFlag,
};
use featureops_proto::v1::schedule::{Action, State as Phase};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Flag, Principal, Schedule, principal};
use featureops_proto::{Collection, ErrorCode, Name, unix_ms};
use prost::Message as _;

use super::audited::About;
use super::audited::Act;
use super::flag::known_enums;
use super::{
    Context, Outcome, caller_of, check_description, flag_name, invalid, limit_reached, not_found,
    not_permitted, refuse, wrong_state,
};
use crate::State;
use crate::access::changes::{STRICT_LEVEL, change_of, is_end, part};
use crate::effect::Effect;
use crate::flags::schedules::{
    MAX_PENDING, MAX_PENDING_OF_FLAG, MAX_SCHEDULE_BYTES, MAX_SCHEDULES_BYTES, etag, flag_of,
    time_ms,
};
use crate::flags::stages::ends_a_change;
use crate::flags::{self, check_etag, environments, parse};
use crate::replay::levels;
use crate::state::{Before, Key, key};
use crate::traffic::refuse_held;

const HIDDEN_BY_RULE: &str =
    "it set the default, but a rule for everyone hides that; change or remove the rule";
const HIDDEN_BY_EXPERIMENT: &str = "it set the default, but the users of the flag's experiment still get its variants; stop the experiment to end that";
/// Fields that one schedule names.
const MAX_PATHS: usize = 64;
/// Characters of a reason that are kept.
const MAX_REASON: usize = 500;

/// 9999-12-31T23:59:59Z, the last time that RFC 3339 can express.
const LAST_SECOND: i64 = 253_402_300_799;

fn joined(first: &str, second: &str) -> String {
    let parts = [first, second].into_iter().filter(|part| !part.is_empty());
    Vec::from_iter(parts).join("; ")
}

fn is_author(record: &ScheduleRecord, who: &Principal) -> bool {
    let mut authors = record.author.iter();
    authors.any(|author| (author.kind, &author.id) == (who.kind, &who.id))
}

/// The schedule as the flag's history and the audit log describe it.
fn with_remark(record: &ScheduleRecord, remark: &str) -> ScheduleRecord {
    let mut told = record.clone();
    if let Some(definition) = &mut told.definition {
        definition.description = joined(&definition.description, remark);
    }
    told
}

impl State {
    pub(super) fn create_schedule(
        &mut self,
        ctx: &Context,
        c: &CreateSchedule,
    ) -> Result<Outcome, Refusal> {
        let Some(given) = &c.schedule else {
            return invalid("schedule", "", "missing");
        };
        let id = parse(&given.name, Collection::Schedules)?;
        let definition = self.checked_schedule(ctx, &id, given)?;
        let flag = key(&id.0, &definition.flag);
        let full = |field: &str, value: &str, message: String| limit_reached(field, value, message);
        if self.schedules.pending() >= MAX_PENDING {
            return full(
                "schedule",
                &given.name,
                format!("{MAX_PENDING} are to come; cancel some"),
            );
        }

        if self.schedules.pending_of(&flag) >= MAX_PENDING_OF_FLAG {
            let message = format!("{MAX_PENDING_OF_FLAG} are to come of this flag; cancel some");
            return full("schedule.flag", &given.flag, message);
        }

        let bytes = definition.encoded_len();
        if self.schedules.bytes().saturating_add(bytes) > MAX_SCHEDULES_BYTES {
            let message =
                format!("schedules have at most {MAX_SCHEDULES_BYTES} bytes together; cancel some");
            return full("schedule", &given.name, message);
        }

        self.schedules.put(Arc::new(ScheduleRecord {
            environment: id.0.clone(),
            schedule: id.1.clone(),
            definition: Some(definition),
            state: Phase::Pending as i32,
            author: Some(ctx.principal.clone()),
            create_ms: ctx.now_ms,
            version: 1,
            was_on: self.feature_level() >= crate::access::teams::LEVEL
                && self
                    .flag(&flag.0, &flag.1)
                    .is_some_and(|flag_definition| !flag_definition.disabled),
            ..ScheduleRecord::default()
        }));

        Ok(self.schedule_done(&id, given.name.clone(), Vec::new()))
    }

    /// Lets an approved schedule outlive its author's rights.
    pub(super) fn note_approver(&mut self, name: &str, approver: Option<&Principal>) {
        if let Ok((_, record)) = self.pending_schedule(name)
            && self.feature_level() >= crate::access::teams::LEVEL
        {
            self.schedules.put(Arc::new(ScheduleRecord {
                approver: approver.cloned(),
                ..record.as_ref().clone()
            }));
        }
    }

    /// Whether a pending schedule is meant to give users something, which it cannot while its flag is off.
    #[must_use]
    pub fn is_launch(&self, name: &str) -> bool {
        self.pending_schedule(name).is_ok_and(|(_, record)| {
            record.was_on && !is_end(name) && crate::flags::stages::is_launch(&record)
        })
    }

    /// Validates a definition and strips its output fields.
    fn checked_schedule(
        &self,
        ctx: &Context,
        id: &Key,
        given: &Schedule,
    ) -> Result<Schedule, Refusal> {
        let bad = |field: &str, value: String, message: &str| {
            invalid(&format!("schedule.{field}"), value, message)
        };
        if self.schedules.get(id).is_some() {
            return refuse(
                ErrorCode::AlreadyExists,
                "schedule.name",
                &given.name,
                "choose another id",
            );
        }

        let flag = flag_name(&key(&id.0, &given.flag));
        self.live_flag(&flag).map_err(|refusal| Refusal {
            field: "schedule.flag".to_owned(),
            ..refusal
        })?;

        let Some(time) = given.time else {
            return bad("time", String::new(), "say when, as 2026-12-01T08:00:00Z");
        };
        if !(0..1_000_000_000).contains(&time.nanos) || unix_ms(&time) <= ctx.now_ms {
            return bad(
                "time",
                time.to_string(),
                "lies in the past; write the flag instead, or choose a later time",
            );
        }

        if time.seconds > LAST_SECOND {
            return bad(
                "time",
                time.seconds.to_string(),
                "lies beyond the year 9999",
            );
        }

        match &given.action {
            Some(Action::Change(change)) => {
                let Some(flag) = &change.flag else {
                    return bad("change.flag", String::new(), "the fields that change");
                };
                if !flag.name.is_empty()
                    && parse(&flag.name, Collection::Flags)? != key(&id.0, &given.flag)
                {
                    return bad(
                        "change.flag.name",
                        flag.name.clone(),
                        "is another flag than schedule.flag",
                    );
                }

                known_enums(flag).map_err(|refusal| Refusal {
                    field: format!("schedule.change.{}", refusal.field),
                    ..refusal
                })?;

                let paths = change
                    .update_mask
                    .as_ref()
                    .map_or(0, |mask| mask.paths.len());

                if paths > MAX_PATHS {
                    return bad("change.update_mask", paths.to_string(), "at most 64 paths");
                }
            }
            Some(Action::Archive(true)) => {}
            Some(Action::Archive(false)) | None => {
                return bad("action", String::new(), "a change, or archive: true");
            }
        }

        check_description(&given.description, "schedule.description")?;
        let bytes = Schedule {
            intent: None,
            ..given.clone()
        }
        .encoded_len();

        if bytes > MAX_SCHEDULE_BYTES {
            return bad(
                "change",
                format!("{bytes} bytes"),
                "at most 524288 bytes; name fewer fields",
            );
        }

        Ok(Schedule {
            flag: given.flag.clone(),
            time: given.time,
            action: given.action.clone(),
            description: given.description.clone(),
            intent: given.intent.clone(),
            ..Schedule::default()
        })
    }

    pub(super) fn cancel_schedule(
        &mut self,
        ctx: &Context,
        c: &CancelSchedule,
    ) -> Result<Outcome, Refusal> {
        let (id, record) = self.pending_schedule(&c.name)?;
        check_etag(&c.etag, &etag(&record))?;
        if !is_author(&record, &ctx.principal) {
            ctx.require_human("cancelling what another has scheduled")?;
        }
        if !self.is_below_current_level() && !self.may_cancel_schedule(&ctx.principal, &c.name) {
            let message = "it is part of a change to several flags, and you may not edit all that it changes; ask its author";
            return not_permitted("name", &c.name, message);
        }

        let rest = self.cancelled_with(&record);
        self.end_schedule(ctx, &record, Phase::Cancelled, String::new(), 0);
        for other in &rest {
            self.end_schedule(ctx, other, Phase::Cancelled, String::new(), 0);
        }
        Ok(self.schedule_done(&id, c.name.clone(), Vec::new()))
    }

    /// Whether someone's roles let them cancel what another has requested or scheduled for these flags.
    pub(super) fn may_cancel_for(
        &self,
        who: &Principal,
        environment: &str,
        flags: &[&str],
    ) -> bool {
        [Role::Edit, Role::Operate].into_iter().any(|role| {
            flags
                .iter()
                .all(|flag| self.may(who, role, &key(environment, flag)))
        })
    }

    /// Whether someone who may edit a pending schedule's flag may cancel it, with all that this cancels of other flags.
    #[must_use]
    pub fn may_cancel_schedule(&self, who: &Principal, name: &str) -> bool {
        let Ok((_, record)) = self.pending_schedule(name) else {
            return false;
        };
        if is_author(&record, who) {
            return true;
        }

        let named_flag = flag_of(&record).1;
        let rest = self.cancelled_with(&record);
        let others: Vec<&str> = rest
            .iter()
            .filter_map(|other| other.definition.as_ref())
            .map(|other| other.flag.as_str())
            .filter(|flag| *flag != named_flag)
            .collect();
        who.kind() == principal::Kind::Human
            && self.may_cancel_for(who, &record.environment, &others)
    }

    /// The schedules that are cancelled with this one. A start takes its whole change along.
    fn cancelled_with(&self, record: &ScheduleRecord) -> Vec<Arc<ScheduleRecord>> {
        if ends_a_change(record) {
            return Vec::new();
        }
        self.rest_of_change(record)
    }

    /// The schedules that fail with this one: its whole change until that has begun, and afterwards only its companions.
    fn failing_with(&self, record: &ScheduleRecord) -> Vec<Arc<ScheduleRecord>> {
        let rest = self.rest_of_change(record);
        let has_begun = ends_a_change(record) && rest.iter().all(|other| ends_a_change(other));
        if has_begun && !self.is_below_current_level() {
            return self.companions(record);
        }
        rest
    }

    /// The other schedules that wait, apply and fail in one entry with this one: those that its change has at the same time.
    /// An end that only withdraws stands alone, so that nothing about another flag keeps its own flag on.
    pub(crate) fn companions(&self, record: &ScheduleRecord) -> Vec<Arc<ScheduleRecord>> {
        let stands_alone =
            |one: &ScheduleRecord| !self.is_below_current_level() && self.is_withdrawal(one);

        let mut others = self.rest_of_change(record);
        others.retain(|other| time_ms(other) == time_ms(record));
        if others.is_empty() || stands_alone(record) {
            return Vec::new();
        }
        others.retain(|other| !stands_alone(other));
        others
    }

    /// The other pending schedules of the change request that made this one.
    pub(crate) fn rest_of_change(&self, record: &ScheduleRecord) -> Vec<Arc<ScheduleRecord>> {
        if self.feature_level() < STRICT_LEVEL {
            return Vec::new();
        }
        let Some(change) = change_of(&record.schedule) else {
            return Vec::new();
        };
        let ids = (0..super::change::MAX_STEPS)
            .flat_map(|step| ["", "-end"].map(|end| format!("{change}{step}{end}")));
        let found = ids
            .filter(|id| *id != record.schedule)
            .filter_map(|id| self.schedules.get(&key(&record.environment, &id)));
        let is_part = |other_record: &&Arc<ScheduleRecord>| {
            (&other_record.author, other_record.create_ms) == (&record.author, record.create_ms)
        };
        found
            .filter(is_part)
            .filter(|other_record| other_record.state() == Phase::Pending)
            .cloned()
            .collect()
    }

    /// The names of the schedules that apply in one entry with this one.
    #[must_use]
    pub fn schedules_together(&self, name: &str) -> Vec<String> {
        let Ok((_, record)) = self.pending_schedule(name) else {
            return Vec::new();
        };
        let rest = self.companions(&record).into_iter();
        rest.map(|other_record| {
            Name::format(
                &other_record.environment,
                Collection::Schedules,
                &other_record.schedule,
            )
        })
        .collect()
    }

    /// Applies a schedule and its companions, or fails them all.
    pub(super) fn execute_schedules(
        &mut self,
        ctx: &Context,
        c: &ExecuteSchedule,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        if ctx.principal.kind() != principal::Kind::System {
            let message = "schedules are executed by the leader's node; write the flag instead";
            return not_permitted("principal", ctx.caller(), message);
        }

        let (_, record) = self.pending_schedule(&c.name)?;
        if !self.is_below_current_level()
            && ctx.now_ms >= time_ms(&record)
            && let Some(active) = self.schedule_holds(&record).first()
        {
            return refuse_held(active, &self.held_flag(&record, active), "name", &c.name);
        }
        if self.rest_of_change(&record).is_empty() {
            return self.execute_schedule(ctx, c, effects);
        }
        if !c
            .together
            .iter()
            .map(|execution| &execution.name)
            .eq(&self.schedules_together(&c.name))
        {
            return refuse(
                ErrorCode::EtagMismatch,
                "together",
                &c.name,
                "must be the rest of its change",
            );
        }

        let all = || std::iter::once(c).chain(&c.together);
        let mut copy = self.clone();
        for one in all() {
            if copy
                .execute_schedule(ctx, one, &mut Vec::new())?
                .done
                .took_effect
            {
                continue;
            }

            let failed = copy.schedule(part(&one.name, 1), part(&one.name, 3));
            let reason = failed
                .map(|schedule| format!("{}: {}", schedule.flag, schedule.reason))
                .unwrap_or_default();
            let rest = self.failing_with(&record);
            for failing in std::iter::once(&record).chain(&rest) {
                self.end_schedule(ctx, failing, Phase::Failed, reason.clone(), 0);
            }
            return Ok(self.schedule_done(
                &key(&record.environment, &record.schedule),
                c.name.clone(),
                Vec::new(),
            ));
        }

        let mut outcome = self.execute_schedule(ctx, c, effects)?;
        for one in &c.together {
            outcome
                .touched
                .extend(self.execute_schedule(ctx, one, effects)?.touched);
        }

        Ok(outcome)
    }

    fn execute_schedule(
        &mut self,
        ctx: &Context,
        c: &ExecuteSchedule,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let (id, record) = self.pending_schedule(&c.name)?;
        let due_ms = time_ms(&record);
        if ctx.now_ms < due_ms {
            let message = format!(
                "its time comes at {due_ms} ms of log time, it is {}",
                ctx.now_ms
            );

            return wrong_state("name", &c.name, message);
        }

        if self.is_below_current_level()
            && let Some(until) = self.schedule_frozen_until(&record)
        {
            let message = format!("a freeze window ends at {until} ms of log time");
            return refuse(ErrorCode::Frozen, "name", &c.name, message);
        }

        let author = Context {
            principal: record.author.clone().unwrap_or_default(),
            is_scheduled: self.feature_level() >= levels::LASTING_GUARDS,
            ..ctx.clone()
        };

        let (failure, remark) = self.failure_and_remark(c);
        let hindrance = self.hindrance(&record, c).unwrap_or_default();
        let written = match failure {
            "" => self.write_as(&author, &record, c, effects),
            failure => self
                .check_seen(&record, c)
                .and_then(|()| invalid("schedule", &c.name, failure)),
        };

        let flag = flag_name(&flag_of(&record));
        let action = match record
            .definition
            .as_ref()
            .and_then(|definition| definition.action.as_ref())
        {
            Some(Action::Archive(_)) => AuditAction::FlagArchive,
            _ => AuditAction::FlagSet,
        };

        match written {
            Ok(outcome) => {
                let told = with_remark(&record, remark);
                self.credit_schedule(&flag_of(&record), &c.name, &told);
                self.revise_intents(&flag_of(&record), &c.revised);
                let detail = match &record.approver {
                    _ if change_of(&record.schedule).is_none()
                        || self.feature_level() < crate::access::changes::INTENT_LEVEL =>
                    {
                        format!("by {}: {}", c.name, outcome.detail)
                    }
                    Some(approver) => {
                        format!(
                            "as scheduled, approved by {}: {}",
                            approver.id, outcome.detail
                        )
                    }
                    None => format!("as scheduled: {}", outcome.detail),
                };

                let title = told
                    .definition
                    .as_ref()
                    .map(|definition| definition.description.clone())
                    .unwrap_or_default();

                let about = About {
                    title,
                    ..About::caused_by(&c.name)
                };

                self.record_about(
                    &author,
                    Act::new(action, flag),
                    about,
                    detail,
                    String::new(),
                    effects,
                );

                self.end_schedule(
                    ctx,
                    &record,
                    Phase::Done,
                    joined(remark, hindrance),
                    outcome.done.version,
                );

                Ok(self.schedule_done(&id, c.name.clone(), outcome.touched))
            }
            // The flag or its environment changed after the leader read it, so the leader retries.
            Err(refusal) if refusal.code == ErrorCode::EtagMismatch.as_str() => Err(refusal),
            Err(refusal) => {
                let reason = match refusal.field.as_str() {
                    "" | "schedule" => refusal.message,
                    field => format!("{field}: {}", refusal.message),
                };

                let detail = format!("by {}: {reason}", c.name);
                self.record(&author, action, flag, detail, refusal.code, effects);
                let reason = reason.chars().take(MAX_REASON).collect();
                self.end_schedule(ctx, &record, Phase::Failed, reason, 0);
                Ok(self.schedule_done(&id, c.name.clone(), Vec::new()))
            }
        }
    }

    /// An end that comes with both a flag and a failure has failed only for the items that the text names, so it applies.
    fn failure_and_remark<'a>(&self, c: &'a ExecuteSchedule) -> (&'a str, &'a str) {
        if c.flag.is_some() && is_end(&c.name) && self.feature_level() >= levels::MERGED_LISTS {
            return ("", &c.failure);
        }
        (&c.failure, "")
    }

    /// What keeps users from the default that a schedule of feature level 7 sets.
    fn hindrance(&self, record: &ScheduleRecord, c: &ExecuteSchedule) -> Option<&'static str> {
        if !record.was_on {
            return None;
        }
        let schedule = record.definition.as_ref()?;
        let Some(Action::Change(change)) = &schedule.action else {
            return None;
        };
        let written = c.flag.as_ref().filter(|flag| !flag.disabled)?;
        if schedule.intent.is_none() && crate::access::changes::hides_default(change, written) {
            return Some(HIDDEN_BY_RULE);
        }
        let live = self.flags.get(&key(&record.environment, &schedule.flag))?;
        let sets_default = change
            .update_mask
            .iter()
            .any(|mask| mask.paths == ["default_variant"]);
        (sets_default && live.experiment != 0 && live.trip.is_none())
            .then_some(HIDDEN_BY_EXPERIMENT)
    }

    /// Rejects an execution based on an outdated flag or environment.
    fn check_seen(&self, record: &ScheduleRecord, c: &ExecuteSchedule) -> Result<(), Refusal> {
        if !self.rechecks() {
            return Ok(());
        }
        let present = self
            .environments
            .get(&record.environment)
            .map(AsRef::as_ref);
        check_etag(&c.environment_etag, &environments::etag(present))?;
        let flag = self
            .flags
            .get(&parse(&flag_name(&flag_of(record)), Collection::Flags)?);
        check_etag(
            &c.etag,
            &flag.map(|flag| flags::etag(flag)).unwrap_or_default(),
        )
    }

    /// Writes the flag in the author's name, exactly as the author's own command would.
    fn write_as(
        &mut self,
        author: &Context,
        record: &ScheduleRecord,
        c: &ExecuteSchedule,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let name = flag_name(&flag_of(record));
        if !self.rechecks() {
            self.check_verified(author)?;
        } else if self.lacks_rights(record) {
            let message = match author.principal.verified {
                true => {
                    "the author's token was revoked or has expired, or may not edit this flag any more"
                }
                false => {
                    "it was scheduled before this cluster had tokens: schedule it again with one"
                }
            };

            return not_permitted("principal", author.caller(), message);
        }

        // Setting an archived flag would unintentionally restore it.
        self.live_flag(&name)?;
        match record
            .definition
            .as_ref()
            .and_then(|definition| definition.action.as_ref())
        {
            Some(Action::Change(_)) => {
                let present = self
                    .environments
                    .get(&record.environment)
                    .map(AsRef::as_ref);

                check_etag(&c.environment_etag, &environments::etag(present))?;
                let Some(flag) = c.flag.as_ref().filter(|flag| flag.name == name) else {
                    return invalid("flag.name", "", "is not the schedule's flag");
                };
                // A launch that a later switch-off has passed writes the rules that the flag keeps while it is off.
                if flag.disabled
                    && self.is_launch(&c.name)
                    && (self.is_below_current_level() || !self.was_passed(record))
                {
                    let message = "the flag has been turned off since this was scheduled, so nobody would have got it; turn the flag on, and make the change again";
                    return wrong_state("", "", message);
                }

                let flag = Flag {
                    imported: false,
                    ..flag.clone()
                };

                self.delay_scheduled_ramps(record, &flag);
                self.set_flag(
                    author,
                    &SetFlag {
                        flag: Some(flag),
                        etag: c.etag.clone(),
                    },
                    effects,
                )
            }
            Some(Action::Archive(_)) => self.archive_flag(
                author,
                &ArchiveFlag {
                    name,
                    etag: c.etag.clone(),
                },
                effects,
            ),
            None => invalid("action", "", "nothing to do"),
        }
    }

    fn pending_schedule(&self, name: &str) -> Result<(Key, Arc<ScheduleRecord>), Refusal> {
        let id = parse(name, Collection::Schedules)?;
        match self.schedules.get(&id) {
            Some(record) if record.state() == Phase::Pending => Ok((id, Arc::clone(record))),
            Some(record) => {
                let state = record.state().as_str_name();
                wrong_state("name", name, format!("it is over: {state}"))
            }
            None => not_found("name", name, "no such schedule, or no longer kept"),
        }
    }

    fn end_schedule(
        &mut self,
        ctx: &Context,
        record: &Arc<ScheduleRecord>,
        state: Phase,
        reason: String,
        flag_version: u64,
    ) {
        self.before.push(Before::Schedule(Arc::clone(record)));
        self.schedules.put(Arc::new(ScheduleRecord {
            state: state as i32,
            reason,
            flag_version,
            finish_ms: ctx.now_ms,
            finish_position: ctx.position,
            version: record.version + 1,
            ..record.as_ref().clone()
        }));

        let gone = self.schedules.forget_oldest();
        self.before.extend(gone.into_iter().map(Before::Schedule));
    }

    fn schedule_done(&self, id: &Key, name: String, touched: Vec<u32>) -> Outcome {
        let Some(record) = self.schedules.get(id) else {
            return Outcome::default();
        };
        let took_effect = record.state() != Phase::Failed;
        let done = Done {
            name,
            version: record.version,
            etag: etag(record),
            took_effect,
            ..Done::default()
        };

        let state = record.state().as_str_name();
        let author = record.author.as_ref().map(caller_of).unwrap_or_default();
        let detail = match record.state() {
            Phase::Pending => format!("at {} ms of log time", time_ms(record)),
            Phase::Failed => format!("as {author}: {state}: {}", record.reason),
            _ => format!("as {author}: {state}"),
        };

        Outcome {
            done,
            detail,
            touched,
        }
    }
}
