//! Submits, approves, rejects and cancels change requests.
//!
//! ```text
//!   submit ─┬─ PENDING ─┬─ approve ──┬─> APPLIED
//!           │           ├─> REJECTED └─> SCHEDULED: its steps became schedules
//!           │           └─> CANCELLED
//!           └─ no approval needed: as if approved
//! ```
//!
//! A change that cannot be applied is refused as a whole, and a pending one stays pending.

use featureops_proto::internal::audit::detail;
use featureops_proto::internal::flag::keep_labels;
use featureops_proto::log::UpdateSegmentUnits;
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::review_change::Verdict;
use featureops_proto::log::{
    CancelSchedule, ChangeRecord, CreateSchedule, DeleteRecord, Entry, PutRecord, Refusal,
    ReviewChange, SubmitChange, change_record,
};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_request::State as Phase;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    ChangeComments, ChangeRequest, Principal, Schedule, principal, schedule,
};
use featureops_proto::{Collection, ErrorCode, Name, timestamp, unix_ms};
use prost::Message as _;

use super::team_approval::rests_on_approval;
use super::{
    Context, Outcome, described, invalid, limit_reached, not_found, not_permitted, refuse,
    wrong_state,
};
use crate::State;
use crate::access::changes::{INTENT_LEVEL, KEPT, STRICT_LEVEL, part};
use crate::access::concerns::changed_flags;
use crate::effect::Effect;
use crate::flags::check_etag;
use crate::state::Key;
use crate::state::key;
use crate::store::{ABSENT, Resource, Stored, parse_record_name, record_name};

/// Of a timed change, and of any change below level 6.
pub(super) const MAX_STEPS: usize = 64;
const MAX_TEXT_BYTES: usize = 2_000;
/// In one environment.
const MAX_PENDING: usize = 500;
const MAX_PENDING_OF_AUTHOR: usize = 100;

fn is_same(one: &Principal, other: &Principal) -> bool {
    (one.kind, &one.id) == (other.kind, &other.id)
}

pub(super) fn decode(step: &change_record::Step, environment: &str) -> Result<Entry, Refusal> {
    let mut entry = Entry::decode(step.entry.as_slice()).unwrap_or_default();
    if let Some(command) = &mut entry.command {
        crate::flags::carried::clear_audience_rules(command);
    }
    match &entry.command {
        None | Some(C::SubmitChange(_) | C::ReviewChange(_) | C::TripFlag(_)) => {}
        Some(command) if part(&described(command).1, 1) == environment => return Ok(entry),
        Some(_) => {}
    }
    invalid(
        "change.operations",
        "",
        "must all be changes within this environment",
    )
}

fn check_text(text: &str, field: &str) -> Result<(), Refusal> {
    if text.len() > MAX_TEXT_BYTES {
        return invalid(
            field,
            "",
            format!("must have at most {MAX_TEXT_BYTES} bytes"),
        );
    }
    Ok(())
}

impl State {
    /// Refuses a command that must come as a change request.
    pub(super) fn check_approval(&self, ctx: &Context, command: &C) -> Result<(), Refusal> {
        if ctx.principal.kind() == principal::Kind::System
            || !self.needs_approval_for(&ctx.principal, command)
        {
            return Ok(());
        }
        let rule = if self.waits_in_freeze(&ctx.principal, command) {
            "is in a freeze, so an agent needs a person's approval for this change"
        } else if self.waits_for_team_reviewer(&ctx.principal, command) {
            "requires approval by a reviewer of the flag's team for this change"
        } else {
            "requires approval for this change"
        };
        let message = format!(
            "{} {rule}; request it with 'featureops change submit'",
            part(&described(command).1, 1)
        );
        not_permitted("", "", message)
    }

    /// Applies a command as a step of an approved change would. For a copy of the state, to see what a change does.
    ///
    /// # Errors
    /// The command is refused.
    pub fn rehearse_step(&mut self, author: &Principal, command: &C) -> Result<(), Refusal> {
        self.rehearse_among(author, command, "", &[])
    }

    /// As [`Self::rehearse_step`], for a command about `flag` in a change with these steps, which may take it back.
    ///
    /// # Errors
    /// The command is refused.
    pub fn rehearse_among(
        &mut self,
        author: &Principal,
        command: &C,
        flag: &str,
        steps: &[change_record::Step],
    ) -> Result<(), Refusal> {
        self.position += 1;
        let ctx = Context {
            position: self.position,
            now_ms: self.clock.now_ms(),
            principal: author.clone(),
            owner: None,
            is_scheduled: false,
        };
        let ctx = self.step_context(&ctx, steps, flag);
        self.check_level(command)?;
        if self.may_only_request(author, command) {
            return self
                .execute_unchecked(&ctx, command, &mut Vec::new())
                .map(drop);
        }
        self.execute(&ctx, command, &mut Vec::new()).map(drop)
    }

    /// Runs `work` on a copy first, so that a refusal halfway leaves nothing behind.
    pub(super) fn atomically(
        &mut self,
        effects: &mut Vec<Effect>,
        work: impl Fn(&mut Self, &mut Vec<Effect>) -> Result<Outcome, Refusal>,
    ) -> Result<Outcome, Refusal> {
        work(&mut self.clone(), &mut Vec::new())?;
        work(self, effects)
    }

    pub(super) fn submit_change(
        &mut self,
        ctx: &Context,
        c: &SubmitChange,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let mut record = c.record.clone().unwrap_or_default();
        let given = record.request.take().unwrap_or_default();
        let (environment, id) = parse_record_name::<ChangeRecord>(&given.name)?;
        check_text(&given.reason, "change.reason")?;
        check_text(&given.requested_reviewer, "change.requested_reviewer")?;
        let earlier = self.replaced_change(ctx, environment, id, &c.etag)?;
        let is_timed = record.steps.iter().any(|step| step.schedule.is_some());
        let most = if is_timed || self.feature_level() < crate::access::changes::STRICT_LEVEL {
            MAX_STEPS
        } else {
            crate::access::changes::MAX_OPERATIONS
        };

        if !(usize::from(given.file.is_none())..=most).contains(&record.steps.len()) {
            return invalid("change.operations", "", format!("must be 1 to {most}"));
        }
        let entries = record
            .steps
            .iter()
            .map(|step| decode(step, environment))
            .collect::<Result<Vec<_>, _>>()?;

        let rejected = earlier
            .iter()
            .flat_map(|record| &record.request)
            .find(|request| request.state() == Phase::Rejected);

        let needs_approval = given.request_approval
            || rejected.is_some()
            || rests_on_approval(&record)
            || given.apply_time.is_some() && self.requires_approval(environment)
            || entries
                .iter()
                .flat_map(|entry| &entry.command)
                .any(|command| self.needs_approval_for(&ctx.principal, command));

        if needs_approval && given.reason.trim().is_empty() {
            let message = format!(
                "is missing; this change needs an approval in {environment}, so tell the reviewer why"
            );
            return invalid("change.reason", "", message);
        }

        if needs_approval && (earlier.is_none() || rejected.is_some()) {
            self.check_room_to_wait(ctx, environment)?;
        }
        let request = ChangeRequest {
            state: Phase::Pending.into(),
            author: Some(ctx.principal.clone()),
            create_time: Some(timestamp(ctx.now_ms)),
            needs_approval,
            request_approval: given.request_approval || rejected.is_some(),
            awaited_teams: if rests_on_approval(&record) {
                let authored = ChangeRequest {
                    author: Some(ctx.principal.clone()),
                    ..given.clone()
                };
                self.awaited_teams(&record, &authored)
            } else {
                Vec::new()
            },
            ..given.clone()
        };

        record.schedules.clear();
        self.atomically(effects, |state, effects| {
            let mut record = record.clone();
            let mut request = request.clone();
            state.cancel_schedules(ctx, earlier.as_ref(), effects)?;
            state.make_room_for_change(ctx, environment)?;
            if let Some(rejected) = rejected {
                state.keep_rejection(ctx, (environment, id), rejected);
            }
            let touched = if needs_approval {
                Vec::new()
            } else {
                state.run_change(ctx, &mut record, &mut request, effects)?
            };

            state.store_change(ctx, record, request, touched)
        })
    }

    fn check_room_to_wait(&self, ctx: &Context, environment: &str) -> Result<(), Refusal> {
        let is_strict = self.feature_level() >= STRICT_LEVEL;
        let pending = self
            .changes_in(Phase::Pending)
            .filter(|change| !is_strict || part(&change.name, 1) == environment);
        let authors: Vec<Option<Principal>> = pending.map(|change| change.author).collect();
        let author_pending_count = authors
            .iter()
            .flatten()
            .filter(|author| is_same(author, &ctx.principal))
            .count();

        let message = if authors.len() >= MAX_PENDING {
            format!("{MAX_PENDING} changes wait for approval; approve or reject some")
        } else if is_strict && author_pending_count >= MAX_PENDING_OF_AUTHOR {
            format!(
                "{author_pending_count} of your changes wait for approval in {environment}; cancel some, or have them reviewed"
            )
        } else {
            return Ok(());
        };

        limit_reached("", "", message)
    }

    /// Makes a step apply to a flag whose labels may have changed since the review. Its pin has shown that nothing else has.
    fn over_new_labels(&self, environment: &str, step: &change_record::Step, command: &mut C) {
        match command {
            C::SetFlag(set) => {
                set.etag.clear();
                if let (Some(edited), Some(base), Some(now)) = (
                    &mut set.flag,
                    &step.base,
                    self.flag(environment, &step.flag),
                ) {
                    keep_labels(edited, base, &now);
                }
            }
            C::ArchiveFlag(archive) => archive.etag.clear(),
            C::RevertFlag(revert) => revert.etag.clear(),
            C::StartRollout(start) => start.etag.clear(),
            _ => {}
        }
    }

    fn replaced_change(
        &self,
        ctx: &Context,
        environment: &str,
        id: &str,
        etag: &str,
    ) -> Result<Option<ChangeRecord>, Refusal> {
        let Some(stored) = self.stored::<ChangeRecord>(environment, id) else {
            return check_etag(etag, ABSENT).map(|()| None);
        };
        if etag.is_empty() {
            return refuse(
                ErrorCode::AlreadyExists,
                "change.name",
                id,
                "is taken; choose another id",
            );
        }

        check_etag(etag, &stored.etag)?;
        let earlier = match stored.value.request.clone() {
            Some(request)
                if request.state() == Phase::Rejected && self.feature_level() >= INTENT_LEVEL =>
            {
                request
            }
            _ => self.open_change(&stored)?,
        };

        if !earlier
            .author
            .is_some_and(|author| is_same(&author, &ctx.principal))
        {
            return not_permitted(
                "",
                "",
                "only its author can edit a change; submit one of your own",
            );
        }

        Ok(Some(stored.value))
    }

    fn open_change(&self, stored: &Stored<ChangeRecord>) -> Result<ChangeRequest, Refusal> {
        let change = self.change_view(stored.clone());
        if matches!(change.state(), Phase::Pending | Phase::Scheduled) {
            return Ok(change);
        }
        let message = format!(
            "this change is already {}",
            change.state().as_str_name().to_lowercase()
        );
        wrong_state("", "", message)
    }

    pub(super) fn review_change(
        &mut self,
        ctx: &Context,
        c: &ReviewChange,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let (environment, id) = parse_record_name::<ChangeRecord>(&c.name)?;
        let Some(stored) = self.stored::<ChangeRecord>(environment, id) else {
            return not_found("name", &c.name, "no such change");
        };
        check_text(&c.comment, "comment")?;
        if c.verdict() == Verdict::Comment {
            return self.comment_on_change(ctx, (environment, id), c);
        }
        check_etag(&c.etag, &stored.etag)?;
        let mut request = self.open_change(&stored)?;
        let is_own = request
            .author
            .as_ref()
            .is_some_and(|author| is_same(author, &ctx.principal));
        let is_author = request
            .author
            .as_ref()
            .is_some_and(|author| self.is_same_person(author, &ctx.principal));

        let flags: Vec<&str> = request
            .flags
            .iter()
            .map(String::as_str)
            .chain(stored.value.steps.iter().map(|step| step.flag.as_str()))
            .collect();

        let asks_teams = rests_on_approval(&stored.value) && c.verdict() != Verdict::Cancel;
        let may_approve = asks_teams
            || flags
                .iter()
                .all(|flag| self.may(&ctx.principal, Role::Approve, &key(environment, flag)));
        let problem = match c.verdict() {
            Verdict::Cancel if is_own => None,
            _ if !ctx.is_human() => Some("only a person can review someone's change"),
            Verdict::Cancel => (!self.may_cancel_for(&ctx.principal, environment, &flags))
                .then_some("you may not edit what it changes"),
            _ if request.state() != Phase::Pending => {
                Some("this change is already approved; cancel it instead")
            }
            _ if is_author => Some("you cannot review your own change; ask another person"),
            _ if !may_approve && self.is_limited(&ctx.principal) => Some(
                "you need the approve role for everything that it changes, and as a member you have it only for your teams' flags",
            ),
            _ if !may_approve => Some("you need the approve role for everything that it changes"),
            Verdict::Approve if c.etag.is_empty() => {
                Some("send the etag of the version that you reviewed")
            }
            Verdict::Unspecified => Some("approve, reject or cancel it"),
            _ => None,
        };

        if let Some(problem) = problem {
            return not_permitted("", "", problem);
        }
        if asks_teams {
            self.check_speaks_for_team(&ctx.principal, &stored.value, &request)?;
        } else if !is_own {
            self.check_reviewer(ctx, environment, &stored.value, c.verdict())?;
        }

        if asks_teams && c.verdict() == Verdict::Approve {
            if request.approvals.contains(&ctx.principal)
                && !self.awaited_teams(&stored.value, &request).is_empty()
            {
                return wrong_state(
                    "",
                    "",
                    "you have approved this change already; it waits for another team",
                );
            }

            request.approvals.push(ctx.principal.clone());
            request.awaited_teams = self.awaited_teams(&stored.value, &request);
            if !request.awaited_teams.is_empty() {
                return self.store_change(ctx, stored.value, request, Vec::new());
            }
        }

        request.reviewer = Some(ctx.principal.clone());
        request.review_time = Some(timestamp(ctx.now_ms));
        request.comment.clone_from(&c.comment);
        self.atomically(effects, |state, effects| {
            let mut record = stored.value.clone();
            let mut request = request.clone();
            let mut touched = Vec::new();
            if c.verdict() == Verdict::Approve {
                touched = state.run_change(ctx, &mut record, &mut request, effects)?;
            } else {
                state.cancel_schedules(ctx, Some(&record), effects)?;
                request.set_state(if c.verdict() == Verdict::Reject {
                    Phase::Rejected
                } else {
                    Phase::Cancelled
                });
            }

            state.store_change(ctx, record, request, touched)
        })
    }

    /// Why a pending change could not be applied now. It may alter this state, which must be a copy.
    #[must_use]
    pub fn change_conflict(&mut self, mut record: ChangeRecord) -> Option<Refusal> {
        let mut request = record.request.take()?;
        self.position += 1;
        let ctx = Context {
            position: self.position,
            now_ms: self.clock.now_ms(),
            principal: Principal::default(),
            owner: None,
            is_scheduled: false,
        };
        self.run_change(&ctx, &mut record, &mut request, &mut Vec::new())
            .err()
    }

    /// Applies or schedules the steps in the author's name. Returns the experiments that were touched.
    fn run_change(
        &mut self,
        ctx: &Context,
        record: &mut ChangeRecord,
        request: &mut ChangeRequest,
        effects: &mut Vec<Effect>,
    ) -> Result<Vec<u32>, Refusal> {
        let name = request.name.clone();
        let (environment, id) = parse_record_name::<ChangeRecord>(&name)?;
        let author = Context {
            principal: request.author.clone().unwrap_or_default(),
            ..ctx.clone()
        };

        self.check_unchanged(environment, record)?;

        let time = request.apply_time.filter(|time| unix_ms(time) > ctx.now_ms);
        let mut commands: Vec<(C, String, &change_record::Step)> = Vec::new();
        for (at, step) in record.steps.iter().enumerate() {
            self.check_author_may(&author, request, step, &key(environment, &step.flag))?;

            let mut entry = decode(step, environment)?;
            if entry
                .compiled_against
                .as_ref()
                .is_some_and(|against| self.check_compiled(against).is_err())
            {
                return outdated(environment);
            }

            if let Some(C::UpdateSegmentUnits(update)) = &mut entry.command {
                self.skip_erased_users(environment, update, request);
            }

            // A step with a time of its own ends the change.
            let end = step.schedule.as_ref().and_then(|schedule| schedule.time);
            let Some(due) = end.or(time) else {
                let is_pinned = record.pins.contains_key(&Name::format(
                    environment,
                    Collection::Flags,
                    &step.flag,
                ));

                if is_pinned && let Some(command) = entry.command.as_mut() {
                    self.over_new_labels(environment, step, command);
                }
                commands.extend(entry.command.map(|command| (command, entry.title, step)));
                continue;
            };

            let id = format!(
                "change-{}-{at}{}",
                ctx.position,
                if end.is_some() { "-end" } else { "" }
            );

            let name = Name::format(environment, Collection::Schedules, id);
            record.schedules.push(name.clone());
            let mut schedule = Schedule {
                name,
                time: Some(due),
                ..step.schedule.clone().unwrap_or_default()
            };

            if let Some(intent) = schedule
                .intent
                .as_mut()
                .filter(|intent| intent.is_end && time.is_some())
            {
                intent.flag_version = 0;
            }
            self.follow_moved_end(&mut schedule, commands.iter().map(|(command, ..)| command));

            commands.push((
                C::CreateSchedule(CreateSchedule {
                    schedule: Some(schedule),
                }),
                String::new(),
                step,
            ));
        }

        let approver = request
            .reviewer
            .as_ref()
            .map(|by| format!(", approved by {}", by.id))
            .unwrap_or_default();

        let mut touched = Vec::new();
        for (command, title, step) in &commands {
            let mut about = self.about(&author, command, title.clone());

            // These edits make no version of their flags, so only this record can give them the reason.
            if matches!(
                command,
                C::SetSegment(_) | C::UpdateSegmentUnits(_) | C::SetEnvironment(_)
            ) {
                about.reason = featureops_proto::internal::audit::kept_reason(&request.reason);
            }
            let first_effect = effects.len();
            let execute = if step.rests_on_approval {
                Self::execute_unchecked
            } else {
                Self::execute
            };

            let writer = self.step_context(&author, &record.steps, &step.flag);
            let outcome = execute(self, &writer, command, effects)?;
            about.flags.extend(changed_flags(
                effects.get(first_effect..).unwrap_or_default(),
            ));
            let detail = format!("change {id}{approver}: {}", outcome.detail);
            self.record_about(
                &author,
                self.act_of(command),
                about,
                detail,
                String::new(),
                effects,
            );

            touched.extend(outcome.touched);
        }

        self.record_file(&author, request)?;
        record
            .schedules
            .iter()
            .for_each(|name| self.note_approver(name, request.reviewer.as_ref()));

        request.set_state(if time.is_some() {
            Phase::Scheduled
        } else {
            Phase::Applied
        });

        Ok(touched)
    }

    /// A moved end returns to what the end that it replaces returns to now. Other ends may have revised that since the review.
    fn follow_moved_end<'a>(&self, new: &mut Schedule, earlier: impl Iterator<Item = &'a C>) {
        let Some(intent) = new.intent.as_mut().filter(|intent| intent.is_end) else {
            return;
        };
        if self.feature_level() < crate::replay::levels::MERGED_LISTS {
            return;
        }

        let cancelled = earlier.filter_map(|command| match command {
            C::CancelSchedule(old) => self.schedule(part(&old.name, 1), part(&old.name, 3)),
            _ => None,
        });
        let present = cancelled
            .filter(|old| old.flag == new.flag && old.description == new.description)
            .filter_map(|old| old.intent)
            .find(|old| old.is_end && old.change == intent.change);
        if let Some(present) = present {
            *intent = present;
        }
    }

    /// Refuses a change if a flag or another resource has changed since its review.
    fn check_unchanged(&self, environment: &str, record: &ChangeRecord) -> Result<(), Refusal> {
        for (flag, etag) in &record.flag_etags {
            if self.flag(environment, flag).unwrap_or_default().etag != *etag {
                return outdated(flag);
            }
        }

        if let Some((name, _)) = record
            .pins
            .iter()
            .find(|(name, pin)| self.pin(name) != **pin)
        {
            return outdated(part(name, 3));
        }

        Ok(())
    }

    /// Refuses a step whose author has lost the right to it while the request waited.
    fn check_author_may(
        &self,
        author: &Context,
        request: &ChangeRequest,
        step: &change_record::Step,
        flag: &Key,
    ) -> Result<(), Refusal> {
        let may_request = |role| {
            (role == Role::Edit
                && request.needs_approval
                && self.may_request(&author.principal, flag))
                || (step.rests_on_approval && self.may_ask_own_team(&author.principal, flag))
        };

        if !step
            .roles()
            .any(|role| self.may(&author.principal, role, flag) || may_request(role))
        {
            let message = format!(
                "{} no longer has the right to make this change",
                author.principal.id
            );

            return not_permitted("", "", message);
        }

        Ok(())
    }

    /// Keeps users who were erased while the request waited off the list, and notes that in the review.
    fn skip_erased_users(
        &self,
        environment: &str,
        update: &mut UpdateSegmentUnits,
        request: &mut ChangeRequest,
    ) {
        // An erasure leaves a file's record without the user, so the file's next edit seems to add them.
        let (created_ms, when) = match request.file.is_some() && self.unifies_ids() {
            true => (Some(0), "earlier"),
            false => (
                request.create_time.as_ref().map(unix_ms),
                "since the request",
            ),
        };
        let asked = update.add.len();
        update
            .add
            .retain(|user| self.erased_ms(environment, *user) < created_ms);
        let skipped = asked - update.add.len();
        if skipped > 0
            && let Some(review) = request.review.as_mut()
        {
            review.warnings.push(format!(
                "Erased {when}, and therefore not added: {skipped} of {asked}."
            ));
        }
    }

    fn cancel_schedules(
        &mut self,
        ctx: &Context,
        record: Option<&ChangeRecord>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        for name in record.iter().flat_map(|record| &record.schedules) {
            if self
                .schedule(part(name, 1), part(name, 3))
                .is_some_and(|schedule| schedule.state() == schedule::State::Pending)
            {
                let environment = part(name, 1);
                let id = part(name, 3);
                if self.requires_approval(environment)
                    && self.drops_end_of_later_step(environment, id)
                {
                    let message = format!(
                        "a later launch relies on this change's end, and would become permanent; cancel that launch first, \
                         or request it with 'featureops change submit --reason TEXT -- schedule cancel {id}'"
                    );
                    return not_permitted("", "", message);
                }

                self.execute(
                    ctx,
                    &C::CancelSchedule(CancelSchedule {
                        name: name.clone(),
                        etag: String::new(),
                    }),
                    effects,
                )?;
            }
        }

        Ok(())
    }

    fn changes_in(&self, phase: Phase) -> impl Iterator<Item = ChangeRequest> {
        self.all_stored::<ChangeRecord>()
            .map(|stored| self.change_view(stored))
            .filter(move |change| change.state() == phase)
    }

    /// Drops the oldest finished change. From feature level 7 that is one of the same kind of environment, and among those
    /// that require approval, of the one that has the most.
    fn make_room_for_change(&mut self, ctx: &Context, environment: &str) -> Result<(), Refusal> {
        if self.stored_count::<ChangeRecord>() < KEPT {
            return Ok(());
        }
        let has_pools = self.feature_level() >= crate::access::teams::LEVEL;
        let is_protected = self.requires_approval(environment);
        let mut counts = self.store.counts_by_environment(ChangeRecord::COLLECTION);
        counts.retain(|counted_environment, _| {
            !has_pools || self.requires_approval(counted_environment) == is_protected
        });
        let is_full = counts.values().sum::<usize>() >= KEPT;
        if !is_full && self.stored_count::<ChangeRecord>() < ChangeRecord::MAX_RECORDS {
            return Ok(());
        }
        let most = if has_pools && is_protected {
            counts.values().copied().max()
        } else {
            None
        };

        let is_candidate = |record_environment: &str| match is_full {
            true => counts
                .get(record_environment)
                .is_some_and(|count| most.is_none_or(|most| *count == most)),
            // An environment's policy has changed, so the other kind has too many.
            false => !counts.contains_key(record_environment),
        };

        let table = self.store.tables.get(ChangeRecord::COLLECTION).into_iter();
        let candidates = table
            .flat_map(|table| table.oldest_first())
            .filter(|record| is_candidate(&record.environment));
        let oldest = candidates
            .filter_map(|record| self.stored::<ChangeRecord>(&record.environment, &record.id))
            .find(|stored| self.open_change(stored).is_err());
        let Some(Stored {
            environment, id, ..
        }) = oldest
        else {
            return limit_reached("", "", format!("the limit of {KEPT} changes is reached"));
        };

        if self.stored::<ChangeComments>(&environment, &id).is_some() {
            let name = record_name::<ChangeComments>(&environment, &id);
            self.delete_record(
                ctx,
                &DeleteRecord {
                    name,
                    etag: String::new(),
                },
            )?;
        }

        let name = record_name::<ChangeRecord>(&environment, &id);
        self.delete_record(
            ctx,
            &DeleteRecord {
                name,
                etag: String::new(),
            },
        )
        .map(drop)
    }

    pub(super) fn store_change(
        &mut self,
        ctx: &Context,
        mut record: ChangeRecord,
        mut request: ChangeRequest,
        touched: Vec<u32>,
    ) -> Result<Outcome, Refusal> {
        if request.state() != Phase::Pending {
            (record.steps, record.flag_etags, record.pins) = Default::default();
            request
                .file
                .iter_mut()
                .for_each(|file| file.entries.clear());
        }

        // The review records what was done, and the flag's history holds its definitions.
        let may_be_amended =
            request.state() == Phase::Rejected && self.feature_level() >= INTENT_LEVEL;
        if !(may_be_amended || matches!(request.state(), Phase::Pending | Phase::Scheduled)) {
            // A pipeline must still find a release that was never started.
            let keeps_releases = request.state() != Phase::Applied
                && self.feature_level() >= crate::guards::rollouts::RELEASE_LEVEL;
            request.operations.retain(|step| {
                keeps_releases && matches!(step.request, Some(Operation::StartRollout(_)))
            });
        }

        let summary = request
            .review
            .as_ref()
            .map_or("", |review| review.summary.as_str());

        let detail = detail::change_request(request.state(), summary, &request.reason);

        let name = request.name.clone();
        record.request = Some(ChangeRequest {
            etag: String::new(),
            version: 0,
            ..request
        });

        let outcome = self.put_record(
            ctx,
            &PutRecord {
                name,
                value: record.encode_to_vec(),
                etag: String::new(),
            },
        )?;

        Ok(Outcome {
            detail,
            touched,
            ..outcome
        })
    }
}

fn outdated<T>(what: &str) -> Result<T, Refusal> {
    let message =
        format!("{what} has changed since this change was reviewed; its author must refresh it");
    wrong_state("", "", message)
}
