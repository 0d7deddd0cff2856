//! Which findings a write must confirm before a node makes it.
//!
//! A destructive finding needs confirmation, unless it is what the command is for. The proposing node asks this before the
//! log, so the rule can change without a feature level.

use std::collections::BTreeSet;

use featureops_proto::log::change_campaign::Change as CampaignChange;
use featureops_proto::log::change_record::Step;
use featureops_proto::log::entry::Command;
use featureops_proto::log::review_change::Verdict;
use featureops_proto::log::{
    ChangeRecord, Entry, ImportFlags, ImportedSegment, PromotedSegment, RevertFlag,
};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{AskStep, ChangePolicy, Flag, Rule, Schedule, SegmentClause, Team};
use prost::Message as _;

use super::audience::has_others;
use super::flags::live;
use super::picture::Picture;
use super::reach::Reach;
use super::{Finding, Kind};
use crate::State;
use crate::access::changes::part;
use crate::flags::environments::generation;
use crate::flags::scheduled_result::as_scheduled;
use crate::flags::segments::Units;
use crate::standing::Subject;
use crate::state::{Key, key};
use crate::store::Resource as _;
use crate::traffic::SegmentEdit;

/// What a command is for, as far as that excuses its findings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// It stops something, takes rights away or only lowers exposure, or else its effects are what it is documented to do.
    Excused,
    /// It sets freezes and limits on autonomy. A freeze is meant to hold what is under way.
    Oversight,
    RolloutStep,
    Edit,
}

/// The rule.
const fn needs_confirmation(purpose: Purpose, kind: &Kind) -> bool {
    let is_side_effect = match purpose {
        Purpose::Excused => false,
        Purpose::Oversight => matches!(kind, Kind::GuardrailsDisarmed),
        Purpose::RolloutStep => matches!(kind, Kind::RollbackDropped { .. }),
        Purpose::Edit => true,
    };
    is_side_effect && kind.is_destructive()
}

/// What the commands of one write are for.
#[derive(Debug, Default)]
pub struct Purposes {
    /// Without those that are excused.
    of_commands: Vec<Purpose>,
    /// One of them can have findings although nothing is under way.
    starts_or_archives: bool,
    /// The keys of the flags that it turns off, whatever else it does.
    turned_off: BTreeSet<String>,
    /// The subjects whose findings the author of a change request has confirmed.
    confirmed: BTreeSet<String>,
}

impl Purposes {
    /// Call it before the command applies.
    #[must_use]
    pub fn of(state: &State, command: &Command) -> Self {
        match command {
            Command::SubmitChange(submit) => match &submit.record {
                Some(record) => Self::of_record(state, record),
                None => Self::default(),
            },
            Command::ReviewChange(review) if review.verdict() == Verdict::Approve => {
                Self::of_approval(state, &review.name)
            }
            _ => {
                let mut purposes = Self::default();
                purposes.add(state, command);
                purposes
            }
        }
    }

    /// Those of a change request with these steps, which were compiled from these operations.
    #[must_use]
    pub fn of_change(state: &State, steps: &[Step], operations: &[AskStep]) -> Self {
        let turns_off = |operation: &AskStep| matches!(&operation.request, Some(Operation::EditFlag(request)) if matches!(request.edit, Some(Edit::TurnOff(_))));
        let mut purposes = Self::default();
        if !operations.is_empty() && operations.iter().all(turns_off) {
            return purposes;
        }

        for step in steps {
            // The end of a timed change only takes that change back.
            let is_end = step.schedule.iter().any(|schedule| schedule.time.is_some());
            if !is_end && let Some(command) = command_of(step) {
                purposes.add(state, &command);
                purposes.starts_or_archives |= step.schedule.is_some();
            }
            purposes.starts_or_archives |= is_end;
        }
        purposes
    }

    fn of_record(state: &State, record: &ChangeRecord) -> Self {
        let request = record.request.as_ref();
        let operations = request.map_or(&[][..], |request| request.operations.as_slice());
        Self::of_change(state, &record.steps, operations)
    }

    /// A request was confirmed when it was submitted. Its approver confirms only what has begun since.
    fn of_approval(state: &State, name: &str) -> Self {
        let Some(stored) = state.stored::<ChangeRecord>(part(name, 1), part(name, 3)) else {
            return Self::default();
        };
        let record = &stored.value;
        let confirmed = record
            .request
            .iter()
            .flat_map(|request| &request.review)
            .flat_map(|review| &review.consequences)
            .flat_map(|consequences| &consequences.findings)
            .filter(|finding| finding.destructive)
            .map(|finding| finding.subject.clone())
            .collect();

        Self {
            confirmed,
            ..Self::of_record(state, record)
        }
    }

    fn add(&mut self, state: &State, command: &Command) {
        let purpose = purpose_of(state, command);
        if purpose == Purpose::Excused {
            if let Command::SetFlag(set) = command {
                let off = set.flag.iter().filter(|flag| flag.disabled);
                self.turned_off
                    .extend(off.map(|flag| part(&flag.name, 3).to_owned()));
            }
            return;
        }
        self.starts_or_archives |= starts_something(command) || may_archive(command);
        if !self.of_commands.contains(&purpose) {
            self.of_commands.push(purpose);
        }
    }

    /// Whether the write is refused for this finding, unless it is confirmed.
    #[must_use]
    pub fn need_confirmation(&self, finding: &Finding) -> bool {
        let mut purposes = self.of_commands.iter();
        purposes.any(|purpose| needs_confirmation(*purpose, &finding.kind))
            && !self.turned_off.contains(&finding.flag)
            && !self.confirmed.contains(&finding.subject)
    }

    /// Whether the command can have such a finding. Only then must a node try it on a copy of the state.
    #[must_use]
    pub fn may_need_confirmation(&self, state: &State, command: &Command) -> bool {
        !self.of_commands.is_empty() && (self.starts_or_archives || is_busy(state, command))
    }
}

fn command_of(step: &Step) -> Option<Command> {
    Entry::decode(step.entry.as_slice()).ok()?.command
}

/// Whether anything that a write could destroy is under way within its reach.
fn is_busy(state: &State, command: &Command) -> bool {
    let mut reach = Reach::of(state, std::slice::from_ref(command));
    reach.requests.clear();
    let picture = Picture::of(state, &reach);

    let is_guarded = picture
        .flags
        .values()
        .any(|flag| flag.is_held || !flag.proposed_rollbacks.is_empty());
    let mut subjects = picture.standings.keys().map(|(subject, _)| *subject);
    is_guarded
        || subjects.any(|subject| {
            !matches!(
                subject,
                Subject::KillSwitch | Subject::Request | Subject::Freeze
            )
        })
}

/// Whether a command can begin something, which may be unable to finish.
fn starts_something(command: &Command) -> bool {
    let has_ramp = |flag: &Flag| {
        let mut rules = flag.rules.iter();
        rules.any(|rule| matches!(rule.serve, Some(Serve::Ramp(_))))
    };
    match command {
        Command::SetFlag(set) => set.flag.iter().any(has_ramp),
        Command::ImportFlags(import) => import.flags.iter().any(has_ramp),
        Command::CreateExperiment(create) => {
            let mut created = create.experiment.iter();
            created.any(|experiment| experiment.external.is_some())
        }
        Command::RevertFlag(_)
        | Command::StartRollout(_)
        | Command::StartExperiment(_)
        | Command::ChangeCampaign(_)
        | Command::CreateSchedule(_) => true,
        _ => false,
    }
}

/// Whether a command can archive a flag. Its findings then rest on the counts of evaluations, which must be current.
#[must_use]
pub fn may_archive(command: &Command) -> bool {
    match command {
        Command::ArchiveFlag(_) => true,
        Command::ImportFlags(import) => import.prune || !import.archive.is_empty(),
        Command::CreateSchedule(create) => {
            let mut created = create.schedule.iter();
            created.any(|schedule| matches!(schedule.action, Some(Action::Archive(_))))
        }
        _ => false,
    }
}

fn purpose_of(state: &State, command: &Command) -> Purpose {
    use Command as C;
    let is_excused = match command {
        C::SetOversight(_) => return Purpose::Oversight,
        C::ChangeRollout(_) => return Purpose::RolloutStep,

        // These stop something, or take rights away.
        C::TripFlag(_)
        | C::PauseExperiment(_)
        | C::CloseEnrollment(_)
        | C::CancelSchedule(_)
        | C::EraseUnit(_)
        | C::CreateToken(_)
        | C::RevokeToken(_)
        | C::RevokeLastToken(_)
        | C::AssignTeam(_) => true,
        C::StopExperiment(stop) => stop.serve.is_none(),
        C::PutRecord(put) => is_about_rights(&put.name),
        C::DeleteRecord(delete) => is_about_rights(&delete.name),

        // These are documented to move users, or to begin a new phase.
        C::ResumeFlag(_) | C::ResolveDecision(_) | C::SetAllocation(_) | C::SetLayerShare(_) => {
            true
        }
        C::StartExperiment(start) => state
            .experiment_record(part(&start.name, 1), part(&start.name, 3))
            .is_some_and(|record| record.start_ms != 0),
        C::ChangeCampaign(change) => !matches!(change.change, Some(CampaignChange::Create(_))),

        // These may only lower exposure.
        C::SetFlag(set) => set
            .flag
            .iter()
            .all(|flag| lowers(state, &id_of(&flag.name), flag)),
        C::ImportFlags(import) => import_lowers(state, import),
        C::RevertFlag(revert) => revert_lowers(state, revert),
        C::CreateSchedule(create) => {
            let mut created = create.schedule.iter();
            created.all(|schedule| schedule_lowers(state, schedule))
        }
        C::UpdateSegmentUnits(update) => {
            let edit = SegmentEdit::of_list(!update.add.is_empty(), !update.remove.is_empty());
            segment_lowers(state, &id_of(&update.name), edit)
        }
        C::SetSegment(set) => {
            let mut written = set.segment.iter();
            written.all(|segment| {
                let edit = SegmentEdit::of_clauses(&segment.clauses);
                segment_lowers(state, &id_of(&segment.name), edit)
            })
        }
        _ => false,
    };
    if is_excused {
        Purpose::Excused
    } else {
        Purpose::Edit
    }
}

fn is_about_rights(record: &str) -> bool {
    let collection = record.rsplit('/').nth(1).unwrap_or_default();
    collection == Team::COLLECTION || collection == ChangePolicy::COLLECTION
}

fn id_of(name: &str) -> Key {
    key(part(name, 1), part(name, 3))
}

fn definition_of<'a>(state: &'a State, id: &Key) -> Option<&'a Flag> {
    live(state.flags.get(id)?)
}

/// Whether a flag's new definition changes no more than its labels, or takes users from variants other than the safe one.
fn lowers(state: &State, id: &Key, new: &Flag) -> bool {
    let Some(old) = definition_of(state, id) else {
        // A new flag that reaches nobody takes nothing, even if it brings a ramp that cannot finish while it is off.
        return new.disabled || state.flags_raised_by_write(id, new).is_empty();
    };
    let keeps_values = old
        .variants
        .iter()
        .all(|(variant, value)| new.variants.get(variant) == Some(value));
    let keeps_settings = old.safe_variant == new.safe_variant && old.for_clients == new.for_clients;

    // The users of a rule that goes can enter the flag's experiment.
    let is_kept = |rule: &Rule| {
        new.rules
            .iter()
            .any(|kept| kept.conditions == rule.conditions)
    };
    let has_experiment = state
        .flags
        .get(id)
        .is_some_and(|record| record.experiment != 0);
    let keeps_audience = !has_experiment || old.rules.iter().all(is_kept);

    keeps_values
        && keeps_settings
        && keeps_audience
        && (new.disabled || state.flags_raised_by_write(id, new).is_empty())
}

fn revert_lowers(state: &State, revert: &RevertFlag) -> bool {
    let id = id_of(&revert.name);
    let earlier = state.definition_at(&id, revert.to_version);
    earlier.is_some_and(|flag| lowers(state, &id, &flag))
}

fn schedule_lowers(state: &State, schedule: &Schedule) -> bool {
    let id = key(part(&schedule.name, 1), &schedule.flag);
    match (&schedule.action, definition_of(state, &id)) {
        (Some(Action::Change(change)), Some(present)) => {
            lowers(state, &id, &as_scheduled(present, change))
        }
        _ => false,
    }
}

/// Whether each flag and segment of an import or a promotion stays as it is, or only lowers exposure.
fn import_lowers(state: &State, import: &ImportFlags) -> bool {
    let environment = part(&import.parent, 1);
    let keeps_shared_rules = import.environment.iter().all(|given| {
        let present = state.environment(environment);
        let mut shared_rules = present.evaluators.iter();
        shared_rules.all(|(name, rule)| given.evaluators.get(name) == Some(rule))
            && given.metadata == present.metadata
            && generation(given) == generation(&present)
    });

    let flag_lowers = |given: &Flag| {
        let id = id_of(&given.name);
        let whole = state.whole_flag(import, given, definition_of(state, &id));
        lowers(state, &id, &whole)
    };
    let imported_lowers = |imported: &ImportedSegment| {
        let mut written = imported.set.iter().flat_map(|set| &set.segment);
        written.all(|segment| {
            let id = id_of(&segment.name);
            let hashes = BTreeSet::from_iter(imported.units.iter().copied());
            let list = Units::of(&Vec::from_iter(hashes));
            members_lower(state, &id, &segment.clauses, &list)
        })
    };
    let promoted_lowers = |promoted: &PromotedSegment| {
        let source = key(part(&import.promoted_from, 1), &promoted.segment);
        let id = key(environment, &promoted.segment);
        members_lower(
            state,
            &id,
            clauses_of(state, &source),
            &list_of(state, &source),
        )
    };

    keeps_shared_rules
        && !import.prune
        && import.archive.is_empty()
        && import.flags.iter().all(flag_lowers)
        && import.imported_segments.iter().all(imported_lowers)
        && import.segments.iter().all(promoted_lowers)
}

fn clauses_of<'a>(state: &'a State, id: &Key) -> &'a [SegmentClause] {
    let record = state.segments.get(id);
    let definition = record.and_then(|record| record.definition.as_ref());
    definition.map_or(&[], |segment| segment.clauses.as_slice())
}

fn list_of(state: &State, id: &Key) -> Units {
    state.segment_units.get(id).cloned().unwrap_or_default()
}

/// Whether a segment's edit raises the exposure of no flag.
fn segment_lowers(state: &State, id: &Key, edit: SegmentEdit<'_>) -> bool {
    state.flags_raised_by_segment(id, edit).is_empty()
}

/// Whether it raises the exposure of no flag to give a segment these clauses and this list.
fn members_lower(state: &State, id: &Key, clauses: &[SegmentClause], list: &Units) -> bool {
    let old = list_of(state, id);
    let edit = SegmentEdit {
        clauses: Some(clauses),
        adds_users: has_others(list, &old),
        removes_users: has_others(&old, list),
    };
    segment_lowers(state, id, edit)
}
