//! Feature levels, which let nodes of two releases run in one cluster during an upgrade.
//!
//! A new release may add commands that an older node cannot decode, or change what a command does. Such a change takes
//! effect only when the cluster has reached the release's level.
//!
//! - A build supports all levels up to [`FEATURE_LEVEL`].
//! - The cluster's level is stored in the log. The leader raises it once every member supports the new one.
//! - Until then, [`State::can_store`] keeps out of the log what the present level would apply wrongly.
//! - A node halts, and says why, if the log raises the cluster to a level that its build does not support.
//!
//! The peer protocol has a separate level. That one governs the messages between nodes, and this one the log's content.

use featureops_proto::internal::flag::ramp_of;
use featureops_proto::log::change_campaign::Change as CampaignChange;
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{self, RaiseLevel};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::{
    Campaign, Decision, Flag, GuardAction, GuardDecision, GuardOwner, principal, schedule,
};
use featureops_proto::{Collection, Name};
use prost::Message as _;

use crate::State;
use crate::experiments::campaigns::unseen_variants;
use crate::flags::carried::has_new_definition;
use crate::members::MAX_MEMBERS;
use crate::replay::levels;
use crate::store::parse_record_name;

/// The level of this build's formats and rules.
pub const FEATURE_LEVEL: u32 = 11;
/// The lowest level at which this build can share a cluster with an earlier release.
pub const ROLLING_LEVEL: u32 = 10;

/// Whether a decision turns on the kill switch, or takes traffic from a harmful variant.
fn protects(decision: &Decision) -> bool {
    let reduces = |guard: &GuardDecision| guard.action() > GuardAction::Hold;
    decision.action() == Action::Trip || decision.guard.iter().any(reduces)
}

fn has_ramp_clock(flag: &Flag) -> bool {
    let mut ramps = flag.rules.iter().filter_map(ramp_of);
    ramps.any(|ramp| ramp.clock.is_some())
}

/// Whether a command holds something that the previous release does not know, and would drop.
fn needs_current_level(command: &C) -> bool {
    if has_new_definition(command) {
        return true;
    }

    match command {
        C::EraseUnit(erase) => !erase.key_digests.is_empty(),
        C::CreateSchedule(create) => {
            create
                .schedule
                .iter()
                .any(|schedule| match &schedule.action {
                    Some(schedule::Action::Change(change)) => {
                        change.flag.iter().chain(&change.base).any(has_ramp_clock)
                    }
                    _ => false,
                })
        }
        C::SubmitChange(submit) => submit
            .record
            .iter()
            .flat_map(|record| &record.request)
            .flat_map(|request| &request.operations)
            .any(|step| match &step.request {
                Some(Operation::UpdateExperiment(_)) => true,
                Some(Operation::SetFlag(set)) => {
                    set.base.is_some() || set.flag.iter().any(has_ramp_clock)
                }
                Some(Operation::PromoteFlags(promote)) => promote.keep_labels == Some(false),
                _ => false,
            }),
        _ => false,
    }
}

/// The level to which a command sets the cluster, or 0 if it sets none.
fn level_set_by(kind: &C) -> u32 {
    match kind {
        C::Initialize(c) => c.feature_level,
        // A raise is rejected unless it lists the members and all support the level.
        // A rejected raise sets no level, so it cannot halt this node.
        C::RaiseLevel(c) if is_said(c) && behind(c).is_none() => c.feature_level,
        _ => 0,
    }
}

/// Whether a raise lists the supported level of at least one member, and of at most `MAX_MEMBERS`.
pub fn is_said(raise: &RaiseLevel) -> bool {
    (1..=MAX_MEMBERS).contains(&raise.members.len())
}

/// The first listed member whose build does not support the new level. `None` if all of them support it.
pub fn behind(raise: &RaiseLevel) -> Option<&log::MemberLevel> {
    raise
        .members
        .iter()
        .find(|member| member.feature_level < raise.feature_level)
}

impl State {
    /// The level that the cluster is at.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.feature_level.max(levels::FIRST)
    }

    /// Whether entries still apply by the rules of an earlier release, as in an old log or before the raise.
    pub(crate) fn is_below_current_level(&self) -> bool {
        self.feature_level() < FEATURE_LEVEL
    }

    /// Whether a scheduled change is checked again when it runs, against its author's rights and the flag at that time.
    pub(crate) fn rechecks(&self) -> bool {
        self.feature_level() >= levels::RECHECKS
    }

    /// Whether turning authentication off and confirming a clock jump have their own commands.
    pub(crate) fn guards_operator_mistakes(&self) -> bool {
        self.feature_level() >= levels::OPERATOR_COMMANDS
    }

    /// Whether the cluster's first member is recorded as its founder, and not as a node that somebody admitted.
    pub(crate) fn knows_founder(&self) -> bool {
        self.feature_level() >= levels::FOUNDER
    }

    /// A state that knows levels up to `level_max` only, as an older build would.
    #[must_use]
    pub fn limited_to(level_max: u32) -> Self {
        Self {
            level_max: Some(level_max),
            ..Self::default()
        }
    }

    /// The highest level that this state can be at.
    #[must_use]
    pub fn feature_level_max(&self) -> u32 {
        self.level_max.unwrap_or(FEATURE_LEVEL).min(FEATURE_LEVEL)
    }

    /// Copies the limit of [`Self::limited_to`] from the state that this one replaces, because a snapshot does not store it.
    ///
    /// # Errors
    /// The cluster's level is above that limit.
    pub fn limit_as(&mut self, before: &Self) -> Result<(), String> {
        self.level_max = before.level_max;
        check_known(self.feature_level(), self.feature_level_max())
    }

    /// Why the state machine stopped, if it met a level that this build does not know.
    #[must_use]
    pub fn stopped_at_level(&self) -> Option<&str> {
        self.stopped_at_level.as_deref()
    }

    /// The reason to halt, if a command sets the cluster to a level that this build does not support.
    pub(crate) fn reason_to_halt(&self, kind: &C) -> Option<String> {
        check_known(level_set_by(kind), self.feature_level_max()).err()
    }

    /// Whether an entry may be proposed at the cluster's present level.
    ///
    /// No proposer adapts to levels below [`ROLLING_LEVEL`], so those take only what cannot wait for the raise.
    #[must_use]
    pub fn can_store(&self, entry: &log::Entry) -> bool {
        let must_wait =
            |command: &C| needs_current_level(command) || self.harms_before_raise(command);
        if self.is_below_current_level() && entry.command.iter().any(must_wait) {
            return false;
        }
        if self.feature_level() >= ROLLING_LEVEL || !self.initialized {
            return true;
        }

        let is_by_system = entry
            .principal
            .iter()
            .any(|author| author.kind() == principal::Kind::System);

        entry.command.iter().any(|command| {
            match command {
            C::RaiseLevel(_) | C::Initialize(_) | C::Tick(_) | C::ConfirmTime(_) => true,
            C::Ingest(_) | C::IngestStream(_) | C::AddAggregates(_) => true,
            C::NoteMembers(_) | C::NoteLiveness(_) | C::AssignOwners(_) => true,
            C::NoteBackup(_) => true,
            // The recovery of an admin token, without which nobody could remove a member that blocks the raise.
            C::CreateToken(_) => is_by_system,
            // A guard must claim its flag before it can roll back.
            C::PutRecord(put) => parse_record_name::<GuardOwner>(&put.name).is_ok(),
            C::TripFlag(_) => true,
            C::ChangeRollout(change) => {
                matches!(
                    change.action(),
                    RolloutAction::Pause | RolloutAction::Cancel
                )
            }
            // The command line and the console cancel a rollout with a change of one step.
            C::SubmitChange(submit) => submit.record.iter().any(|record| {
                matches!(record.steps.as_slice(), [step] if self.can_store_step(&step.entry))
            }),
            C::SubmitDecision(submit) => submit.decision.iter().any(protects),
            C::ResolveDecision(resolve) => {
                resolve.resolution() == Resolution::Approve && self.is_protection(&resolve.name)
            }
            _ => false,
        }
        })
    }

    /// Whether the previous release's rules would let a command dilute a result, serve a generated value unseen, or give
    /// everyone a winner that was shipped to an audience, once its rollout is cancelled.
    fn harms_before_raise(&self, command: &C) -> bool {
        match command {
            C::SetFlag(set) => set.flag.iter().any(|flag| self.takes_enrolled_users(flag)),
            C::StartRollout(start) => start.flag.iter().any(|flag| self.drops_audience_rule(flag)),
            C::SubmitChange(submit) => submit
                .record
                .iter()
                .flat_map(|record| &record.steps)
                .any(|step| !self.can_store_step(&step.entry)),
            C::ChangeCampaign(change) => {
                matches!(change.change, Some(CampaignChange::StartRound(_)))
                    && parse_record_name::<Campaign>(&change.name)
                        .ok()
                        .and_then(|(environment, id)| self.stored::<Campaign>(environment, id))
                        .is_some_and(|stored| unseen_variants(&stored.value).next().is_some())
            }
            _ => false,
        }
    }

    fn can_store_step(&self, entry: &[u8]) -> bool {
        log::Entry::decode(entry).is_ok_and(|entry| self.can_store(&entry))
    }

    fn is_protection(&self, decision: &str) -> bool {
        Name::parse(decision, Collection::Decisions)
            .ok()
            .and_then(|name| self.decision(name.environment, name.id.parse().ok()?))
            .is_some_and(|decision| protects(&decision))
    }
}

/// Refuses a level that the build does not know.
///
/// # Errors
/// `level` is above `level_max`. The message names both levels, and the fix.
pub fn check_known(level: u32, level_max: u32) -> Result<(), String> {
    if level <= level_max {
        return Ok(());
    }
    Err(format!(
        "the cluster is at feature level {level}, and this build knows levels up to {level_max}: start a release that knows \
         level {level} (featureops upgrade plan on a node that runs names the releases)"
    ))
}
