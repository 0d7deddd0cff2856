//! Applying one entry: clock and events have their own paths; every other command is answered once, audited, and checked
//! against the invariants before it stands.

mod account;
mod added_metrics;
mod applied_file;
pub(crate) mod audience;
mod audit_facts;
mod audited;
pub(crate) mod budgets;
mod campaign;
mod campaign_round;
mod change;
mod clock;
mod comment;
mod conversion;
mod course;
mod decision;
mod decision_revert;
mod decision_review;
mod deletion;
mod described;
mod draft;
mod enrollment;
mod environment;
mod excluded_segments;
mod experiment;
mod experiment_allocation;
mod experiment_definition;
mod experiment_metrics;
mod experiment_model;
mod external;
mod flag;
mod forwarded;
mod guard;
mod guard_hold;
pub(crate) mod held;
mod identity;
mod ingest;
mod joining;
mod layer;
mod level;
pub mod linking;
mod liveness;
mod loaded;
pub mod measurement;
mod members;
mod metric;
mod metric_definition;
mod metric_direction;
mod migration;
mod oversight;
mod owner;
mod phase;
mod receipts;
mod replies;
pub(crate) mod rollout;
mod schedule;
mod segment;
mod skip;
mod stream;
mod team;
mod team_approval;
mod tick;
mod token;
mod token_name;
mod token_rotation;
mod told_dependents;
mod trip;
mod unit;

pub(crate) use self::described::described;
use featureops_proto::log::{Done, OwnerStamp, Refusal, Reply, entry, reply};
use featureops_proto::v1::{Principal, principal};
use featureops_proto::{Collection, ErrorCode, Name};
pub(crate) use identity::checked_key;

use self::audited::About;
use crate::command::{Command, MAX_REQUEST_ID_BYTES};
use crate::consequences::Findings;
use crate::effect::Effect;
use crate::invariant::{Invariant, Violation};
use crate::state::{Key, State};
use crate::traffic::clocks::may_change_holds;

/// Bytes of the description of a layer, a holdout, a schedule or an environment.
const MAX_DESCRIPTION_BYTES: usize = 4_096;

/// What a command is applied with.
#[derive(Debug, Clone)]
pub struct Context {
    /// Of the entry.
    pub position: u64,
    /// Log time.
    pub now_ms: i64,
    /// Who proposed it.
    pub principal: Principal,
    /// Present on an owner's command.
    pub owner: Option<OwnerStamp>,
    /// A schedule writes in its author's name, who did not know what guardrails would see. From feature level 10.
    /// From level 11, a decrease that its own end takes back counts as scheduled too.
    pub is_scheduled: bool,
}

impl Context {
    /// A person, not an agent and not the system.
    pub fn is_human(&self) -> bool {
        self.principal.kind() == principal::Kind::Human
    }

    /// Refuses what only a person may do.
    pub fn require_human(&self, what: &str) -> Result<(), Refusal> {
        if self.is_human() {
            return Ok(());
        }
        let message = format!("{what} takes a person; act as human:<id>");
        not_permitted("principal", self.caller(), message)
    }

    /// Who proposed it, as callers name themselves.
    pub fn caller(&self) -> String {
        caller_of(&self.principal)
    }
}

/// A principal, as callers name themselves.
fn caller_of(principal: &Principal) -> String {
    let kind = principal.kind().as_str_name().to_ascii_lowercase();
    format!(
        "{}:{}",
        kind.strip_prefix("kind_").unwrap_or(&kind),
        principal.id
    )
}

/// What a control command did: its reply, and how the audit tells it.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The reply.
    pub done: Done,
    /// More than verb and name, for the audit.
    pub detail: String,
    /// Experiments that were touched, to be checked.
    pub touched: Vec<u32>,
}

impl From<Done> for Outcome {
    fn from(done: Done) -> Self {
        Self {
            done,
            ..Self::default()
        }
    }
}

/// What took effect, as it now stands.
pub fn done(name: &str, version: u64, etag: String) -> Done {
    Done {
        name: name.to_owned(),
        version,
        etag,
        took_effect: true,
        ..Done::default()
    }
}

impl State {
    /// Applies the entry at `position`, appending what it changed to `effects`.
    ///
    /// A refusal is a reply like any other. An entry that is not answered twice: the same request id, owner sequence or
    /// producer sequence gets its first reply. An entry that is only nested too deeply is skipped and audited as refused.
    ///
    /// # Errors
    /// [`Violation`] when an entry cannot be read (nothing is changed) or an invariant would break (the flag and experiment
    /// it touched are put back, so that what is served stays good). The state machine must stop either way.
    pub fn apply(
        &mut self,
        position: u64,
        entry: &[u8],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Violation> {
        let stop = |invariant, detail| Violation {
            invariant,
            position,
            detail,
        };

        if position <= self.position {
            return Err(stop(
                Invariant::L2Entry,
                format!("position {} is applied already", self.position),
            ));
        }

        let command = match Command::decode(entry) {
            Ok(command) => command,
            Err(error) => {
                let skipped = self.skip_too_deep(position, entry, &error, effects);
                return skipped.ok_or_else(|| stop(Invariant::L2Entry, error.to_string()));
            }
        };

        if let Some(why) = self.reason_to_halt(&command.kind) {
            self.stopped_at_level = Some(why.clone());
            return Err(stop(Invariant::L2Entry, why));
        }

        let first_effect = effects.len();
        self.before.clear();
        let reply = match command.kind {
            entry::Command::Tick(tick) => {
                self.position = position;
                self.tick(&tick, effects);
                self.compact_heaviest();
                self.record_happened(effects);
                answered(Done::default())
            }
            entry::Command::Ingest(mut ingest) => {
                self.position = position;
                let ingested = self.ingest(&mut ingest);
                self.queue_events(entry, &ingest.batches, &ingested);
                self.record_events(ingest.batches, &ingested);
                self.compact_heaviest();
                self.record_happened(effects);
                Reply {
                    result: Some(reply::Result::Ingested(ingested)),
                }
            }
            entry::Command::IngestStream(mut stream) => {
                self.position = position;
                self.ingest_stream(command.principal, &mut stream)
                    .map_or_else(refused, |ingested| {
                        self.queue_events(entry, &stream.batches, &ingested);
                        self.record_events(stream.batches, &ingested);
                        self.compact_heaviest();
                        self.record_happened(effects);
                        Reply {
                            result: Some(reply::Result::Ingested(ingested)),
                        }
                    })
            }
            _ => {
                let content_hash = meant(&command);
                if let Some(answered) = self.answered(&command, content_hash) {
                    self.position = position;
                    self.recent
                        .note(position, self.requests.findings(&command.request_id));
                    return Ok(answered);
                }

                let earlier = std::mem::replace(&mut self.position, position);
                match self.control(&command, content_hash, audited::words_of(entry), effects) {
                    Ok(reply) => reply,
                    Err(violation) => {
                        self.restore_before();
                        self.position = earlier;
                        effects.truncate(first_effect);
                        return Err(violation);
                    }
                }
            }
        };

        self.store_flag_changes();
        self.queue_changes(effects.get(first_effect..).unwrap_or_default());
        self.before.clear();
        Ok(reply)
    }

    /// The refusal that an entry's request id gets because it was used for something else; `None`: it was not, or for the same.
    /// Nothing is applied: a rehearsal asks this, and then what would happen without an id.
    ///
    /// # Errors
    /// The entry cannot be read.
    pub fn used_for_other(&self, entry: &[u8]) -> Result<Option<Refusal>, Violation> {
        let stop = |error: String| Violation {
            invariant: Invariant::L2Entry,
            position: self.position,
            detail: error,
        };
        let command = Command::decode(entry).map_err(|error| stop(error.to_string()))?;
        let reply = self
            .answered(&command, meant(&command))
            .and_then(|reply| reply.result);
        let mismatch = |refusal: &Refusal| refusal.code == ErrorCode::ContentMismatch.as_str();
        Ok(match reply {
            Some(reply::Result::Refusal(refusal)) if mismatch(&refusal) => Some(refusal),
            _ => None,
        })
    }

    /// Whether the same was done before under an entry's request id.
    #[must_use]
    pub fn was_done(&self, entry: &[u8]) -> bool {
        let reply = Command::decode(entry)
            .ok()
            .and_then(|command| self.answered(&command, meant(&command)));
        matches!(
            reply.and_then(|reply| reply.result),
            Some(reply::Result::Done(_))
        )
    }

    fn answered(&self, command: &Command, content_hash: u64) -> Option<Reply> {
        if command.request_id.is_empty() {
            None
        } else {
            self.requests
                .find(&command.request_id, content_hash, command.sent_hash)
        }
    }

    fn control(
        &mut self,
        command: &Command,
        content_hash: u64,
        words: audited::Words,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Violation> {
        let ctx = Context {
            position: self.position,
            now_ms: match &command.kind {
                // The first command may come before the first tick: it brings its own time, for the audit.
                entry::Command::Initialize(c) => self.clock.now_ms().max(c.now_ms),
                _ => self.clock.now_ms(),
            },
            principal: command.principal.clone(),
            owner: command.owner,
            is_scheduled: false,
        };

        if command.request_id.len() > MAX_REQUEST_ID_BYTES {
            let length = command.request_id.len();
            let message = format!("at most {MAX_REQUEST_ID_BYTES} bytes");
            return Ok(refused(Refusal::new(
                ErrorCode::InvalidArgument,
                "request_id",
                length,
                message,
            )));
        }

        // The proposing node sends it again under the same request id, compiled against what is there by now. So this is no answer
        // to keep, and nobody's act.
        if let Some(against) = &command.compiled_against
            && let Err(refusal) = self.check_compiled(against)
        {
            return Ok(refused(refusal));
        }

        let is_audited = !self.is_unaudited(command);
        let mut about = is_audited.then(|| self.about(&ctx, &command.kind, words.title));
        let first_effect = effects.len();
        let is_announced =
            matches!(&command.kind, entry::Command::EraseUnit(erase) if self.is_announced(erase));
        let watch = self.watch_write(command);
        let result = self.dispatch(&ctx, &command.kind, effects);
        // An erased user has left every experiment, and nobody else's variant changes.
        if result.is_ok() && !matches!(command.kind, entry::Command::EraseUnit(_)) {
            let author = self.authors_context(&ctx, &command.kind);
            self.follow_audiences(author.as_ref().unwrap_or(&ctx), effects);
        }
        if result.is_ok() && !self.is_below_current_level() && may_change_holds(&command.kind) {
            self.run_clocks(effects);
        }
        let findings = match (&watch, &result) {
            (Some(watch), Ok(_)) => self.kept_findings(watch),
            _ => Findings::default(),
        };
        self.recent.note(self.position, &findings);

        let (reply, detail, code) = match result {
            Ok(outcome) => {
                for number in &outcome.touched {
                    self.check_experiment(*number)?;
                }
                if let Some(about) = &mut about {
                    let made = effects.get(first_effect..).unwrap_or_default();
                    self.add_reached_state(&command.kind, &outcome.done, made, &mut about.facts);
                }
                (answered(outcome.done), outcome.detail, String::new())
            }
            Err(refusal) => {
                let detail = format!("{}: {}", refusal.field, refusal.message);
                let code = refusal.code.clone();
                (refused(refusal), detail, code)
            }
        };

        let is_mismatch = code == ErrorCode::EtagMismatch.as_str();
        let is_announced_success = is_announced && code.is_empty();
        if !is_announced_success && let Some(mut about) = about {
            about.flags.extend(crate::access::concerns::changed_flags(
                effects.get(first_effect..).unwrap_or_default(),
            ));
            if code.is_empty() {
                self.tell_changes(&ctx, &command.kind, &words.reason, &mut about, effects);
            }
            self.record_about(
                &ctx,
                self.act_of(&command.kind),
                about,
                detail,
                code,
                effects,
            );
        }

        // Whoever read again comes with another etag under the same id: this is no answer to keep, either.
        if !is_mismatch {
            let kept = environment::kept_reply(&reply);
            self.requests
                .remember(&command.request_id, content_hash, command.sent_hash, &kept);
            self.requests
                .remember_findings(&command.request_id, findings);
        }

        Ok(reply)
    }

    fn dispatch(
        &mut self,
        ctx: &Context,
        kind: &entry::Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        use entry::Command as C;
        if !self.initialized && !matches!(kind, C::Initialize(_)) {
            return Err(Refusal::new(
                ErrorCode::NotInitialized,
                "cluster",
                "",
                "the cluster has no identity yet",
            ));
        }
        self.check_verified(ctx)?;
        self.check_level(kind)?;
        self.check_approval(ctx, kind)?;
        self.execute(ctx, kind, effects)
    }

    /// What a command's audit record will say of flags. A change request is known by its summary.
    fn about(&self, ctx: &Context, command: &entry::Command, title: String) -> About {
        if self.feature_level() < crate::access::teams::LEVEL {
            return About::default();
        }
        // A member's import may be refused, and then has no effects that would name its flags.
        let concerns = if self.is_limited(&ctx.principal) {
            self.concerns_with_imports(ctx, command)
        } else {
            self.concerns(command)
        };
        About {
            flags: concerns.flags,
            title: self.summary_of(command).unwrap_or(title),
            reason: self.reason_of(command),
            facts: self.facts_of(command),
        }
    }

    fn execute(
        &mut self,
        ctx: &Context,
        kind: &entry::Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        self.check_flag_scope(&ctx.principal, kind)?;
        self.check_teams(ctx, kind)?;
        self.execute_unchecked(ctx, kind, effects)
            .map_err(|refusal| self.hide_other_flags(&ctx.principal, kind, refusal))
    }

    pub(crate) fn execute_unchecked(
        &mut self,
        ctx: &Context,
        kind: &entry::Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        use entry::Command as C;
        match kind {
            C::SubmitChange(c) => self.submit_change(ctx, c, effects),
            C::ReviewChange(c) => self.review_change(ctx, c, effects),
            C::Initialize(c) => self.initialize(c, effects),
            C::ConfirmTime(c) => self.confirm_time(ctx, c, effects),
            C::RotateReceiptKey(c) => self.rotate_receipt_key(ctx, c, effects),
            C::SetBudgets(c) => self.set_budgets(ctx, c, effects),
            C::SetEnvironment(c) => self.set_environment(ctx, c, effects),
            C::ImportFlags(c) if !c.segments.is_empty() || !c.imported_segments.is_empty() => self
                .atomically(effects, |state, effects| {
                    state.import_segments(ctx, c, effects)?;
                    state.copy_segments(ctx, c, effects)?;
                    state.import_flags(ctx, c, effects)
                }),
            C::ImportFlags(c) => self.import_flags(ctx, c, effects),
            C::SetFlag(c) => self.set_flag(ctx, c, effects),
            C::SetSegment(c) => self.set_segment(ctx, c, effects),
            C::DeleteSegment(c) => self.delete_segment(c, effects),
            C::UpdateSegmentUnits(c) => self.update_segment_units(ctx, c, effects),
            C::ArchiveFlag(c) => self.archive_flag(ctx, c, effects),
            C::RevertFlag(c) => self.revert_flag(ctx, c, effects),
            C::SetMetric(c) => self.set_metric(ctx, c, effects),
            C::CreateExperiment(c) => self.create_experiment(ctx, c, effects),
            C::UpdateExperiment(c) => self.update_experiment(ctx, c, effects),
            C::DiscardExperiment(c) => self.discard_experiment(c),
            C::StartExperiment(c) => self.start_for_audience(ctx, c, effects),
            C::PauseExperiment(c) => self.pause_experiment(ctx, c, effects),
            C::StopExperiment(c) => self.stop_experiment(ctx, c, effects),
            C::SetAllocation(c) => self.set_allocation(ctx, c, effects),
            C::SetLayerShare(c) => self.set_layer_share(ctx, c, effects),
            C::ChangeAddedMetrics(c) => self.change_added_metrics(ctx, c, effects),
            C::CloseEnrollment(c) => self.close_enrollment(ctx, c, effects),
            C::ChangeCampaign(c) => self.change_campaign(ctx, c, effects),
            C::StartRollout(c) => self.start_rollout(ctx, c, effects),
            C::ChangeRollout(c) => self.change_rollout(ctx, c, effects),
            C::SetLayer(c) => self.set_layer(ctx, c),
            C::DeleteLayer(c) => self.delete_layer(c),
            C::SetHoldout(c) => self.set_holdout(ctx, c, effects),
            C::DeleteHoldout(c) => self.delete_holdout(ctx, c, effects),
            C::SubmitDecision(c) => self.submit_decision(ctx, c, effects),
            C::ResolveDecision(c) => self.resolve_decision(ctx, c, effects),
            C::TripFlag(c) => self.trip_command(ctx, c, effects),
            C::ResumeFlag(c) => self.resume_flag(ctx, c, effects),
            C::SetOversight(c) => self.set_oversight(ctx, c, effects),
            C::SetFlagAutonomy(c) => self.set_flag_autonomy(ctx, c, effects),
            C::AssignOwners(c) => self.assign_owners(ctx, c, effects),
            C::CreateSchedule(c) => self.create_schedule(ctx, c),
            C::CancelSchedule(c) => self.cancel_schedule(ctx, c),
            C::ExecuteSchedule(c) => self.execute_schedules(ctx, c, effects),
            C::EraseUnit(c) if c.key_digests.is_empty() => self.erase_unit(ctx, c, effects),
            C::EraseUnit(c) => self.erase_named_users(ctx, c, effects),
            C::PutRecord(c) => self.put_record(ctx, c),
            C::DeleteRecord(c) => self
                .delete_record(ctx, c)
                .inspect(|_| self.guard_removed(ctx, &c.name, effects)),
            C::PutBlobChunk(c) => self.put_blob_chunk(ctx, c),
            C::AddAggregates(c) => self.add_aggregates(ctx, c),
            C::CreateToken(c) if c.overlap_seconds.is_some() => self.rotate_token(ctx, c, effects),
            C::CreateToken(c) if self.is_token_update(c) => self.update_token(ctx, c, effects),
            C::CreateToken(c) => self.create_token(ctx, c, effects),
            C::ChangeAccount(c) => self.change_account(ctx, c, effects),
            C::RevokeToken(c) => self.revoke_token(ctx, c, false, effects),
            C::RevokeLastToken(c) => self.revoke_token(ctx, c, true, effects),
            C::AssignTeam(c) => self.assign_team(ctx, c),
            C::DeleteEnvironment(c) => self.delete_environment(ctx, c, effects),
            C::NoteRefusal(c) => self.note_refusal(ctx, c, effects),
            C::NoteMembers(c) => self.note_members(ctx, c),
            C::RaiseLevel(c) => self.raise_level(ctx, c, effects),
            C::NoteBackup(c) => self.note_backup(ctx, c),
            C::NoteLiveness(c) => self.note_liveness(ctx, c, effects),
            // These never come here: `apply` took them out.
            C::Tick(_) | C::Ingest(_) | C::IngestStream(_) => Ok(Outcome::default()),
        }
    }
}

fn answered(done: Done) -> Reply {
    Reply {
        result: Some(reply::Result::Done(done)),
    }
}

fn refused(refusal: Refusal) -> Reply {
    Reply {
        result: Some(reply::Result::Refusal(refusal)),
    }
}

/// What a request id stands for: who does what to which resource. Not the content: the proposing node completes a command (a mask
/// is merged, a seed drawn), and an honest repeat may be completed differently.
fn meant(command: &Command) -> u64 {
    let (action, resource) = described(&command.kind);
    let caller = &command.principal;
    let mut what = format!("{}\0{}\0{action}\0{resource}", caller.kind, caller.id).into_bytes();
    // Its resource is not named: another unit under a used id would be answered as erased, and be there still. Eight bits tell
    // nearly all others apart, and whoever has the key cannot tell from them that it was this one.
    if let entry::Command::EraseUnit(c) = &command.kind {
        what.push(c.unit_hash as u8);
    }
    xxhash_rust::xxh3::xxh3_64(&what)
}

/// A refusal about a field.
pub fn refuse<T>(
    code: ErrorCode,
    field: &str,
    value: impl ToString,
    message: impl ToString,
) -> Result<T, Refusal> {
    Err(Refusal::new(code, field, value, message))
}

/// Refuses a value that is not acceptable.
pub fn invalid<T>(field: &str, value: impl ToString, message: impl ToString) -> Result<T, Refusal> {
    refuse(ErrorCode::InvalidArgument, field, value, message)
}

/// Refuses what does not exist.
pub fn not_found<T>(
    field: &str,
    value: impl ToString,
    message: impl ToString,
) -> Result<T, Refusal> {
    refuse(ErrorCode::NotFound, field, value, message)
}

/// Refuses what the caller may not do.
pub fn not_permitted<T>(
    field: &str,
    value: impl ToString,
    message: impl ToString,
) -> Result<T, Refusal> {
    refuse(ErrorCode::NotPermitted, field, value, message)
}

/// Refuses what there is no room for.
pub fn limit_reached<T>(
    field: &str,
    value: impl ToString,
    message: impl ToString,
) -> Result<T, Refusal> {
    refuse(ErrorCode::LimitReached, field, value, message)
}

/// Refuses what the present state does not allow.
pub fn wrong_state<T>(
    field: &str,
    value: impl ToString,
    message: impl ToString,
) -> Result<T, Refusal> {
    refuse(ErrorCode::WrongState, field, value, message)
}

/// Refuses what a trip stands in the way of.
pub fn tripped<T>(field: &str, value: impl ToString, message: impl ToString) -> Result<T, Refusal> {
    refuse(ErrorCode::Tripped, field, value, message)
}

/// Refuses a command whose owner or inputs have changed since.
pub fn fenced<T>(field: &str, value: impl ToString, message: impl ToString) -> Result<T, Refusal> {
    refuse(ErrorCode::Fenced, field, value, message)
}

/// Refuses a description that is too long.
fn check_description(description: &str, field: &str) -> Result<(), Refusal> {
    let bytes = description.len();
    if bytes > MAX_DESCRIPTION_BYTES {
        let message = format!("at most {MAX_DESCRIPTION_BYTES} bytes");
        return invalid(field, format!("{bytes} bytes"), message);
    }
    Ok(())
}

/// The effect of a changed flag.
pub fn flag_changed(key: &Key) -> Effect {
    Effect::FlagChanged {
        environment: key.0.clone(),
        flag: key.1.clone(),
    }
}

/// The name of a flag.
pub fn flag_name(key: &Key) -> String {
    Name::format(&key.0, Collection::Flags, &key.1)
}
