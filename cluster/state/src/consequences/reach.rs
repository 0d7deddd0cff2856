//! What a write can reach, and what it names. What a command names is its purpose, and so no finding.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::log::entry::Command;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::review_change::Verdict;
use featureops_proto::log::{ChangeRecord, Entry, ImportFlags};
use featureops_proto::v1::{
    Campaign, ChangePolicy, ExperimentGuard, Guard, GuardSettings, HistorySettings, Team,
};
use prost::Message as _;

use crate::State;
use crate::access::changes::part;
use crate::apply::described;
use crate::flags::above;
use crate::flags::schedules::flag_of;
use crate::state::{Key, key};
use crate::store::Resource as _;

/// What the commands are meant to change about one flag.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Named {
    pub definition: bool,
    /// To pause, advance or end its rollout.
    pub rollout: bool,
    /// To pause or end its experiment.
    pub experiment: bool,
    /// To give its experiment's enrolled users a new split.
    pub split: bool,
    pub campaign: bool,
    /// To cancel schedules.
    pub schedules: bool,
    /// To create a schedule.
    pub later: bool,
    /// To approve or revert an automatic decision.
    pub decision: bool,
    /// To turn its kill switch on or off.
    pub kill_switch: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reach {
    /// The flags to compare.
    pub flags: BTreeMap<Key, Named>,
    /// The environments of which everything is compared.
    pub environments: BTreeSet<String>,
    /// The environments whose pending requests are compared.
    pub requests: BTreeSet<String>,
    /// The environments whose experiments without a flag are compared.
    pub loaded_experiments: BTreeSet<String>,
    /// It also changes what no flag owns, such as a segment. A request for any flag may rest on that.
    pub is_shared: bool,
    pub history: bool,
    /// The numbers of the decisions to revert.
    pub reverts: BTreeSet<u64>,
}

impl Reach {
    pub fn of(state: &State, commands: &[Command]) -> Self {
        let mut reach = Self::default();
        for command in commands {
            reach.add(state, command);
        }
        reach.add_dependents(state);
        reach.add_flags_scheduled_together(state);
        reach.add_busy_flags(state);
        reach
    }

    pub fn is_empty(&self) -> bool {
        self.flags.is_empty()
            && self.environments.is_empty()
            && self.requests.is_empty()
            && self.loaded_experiments.is_empty()
            && !self.history
    }

    pub fn named(&self, flag: &Key) -> Named {
        self.flags.get(flag).copied().unwrap_or_default()
    }

    /// The match is exhaustive, so that a new command must say what it reaches.
    fn add(&mut self, state: &State, command: &Command) {
        use Command as C;
        if let C::CreateExperiment(_)
        | C::UpdateExperiment(_)
        | C::ChangeAddedMetrics(_)
        | C::SetMetric(_) = command
        {
            let resource = described(command).1;
            self.loaded_experiments
                .insert(part(&resource, 1).to_owned());
        }

        match command {
            C::SetFlag(_) => self.add_flags(state, command, |named| named.definition = true),
            C::ChangeRollout(_) => self.add_flags(state, command, |named| named.rollout = true),
            C::PauseExperiment(_) | C::StopExperiment(_) => {
                self.add_flags(state, command, |named| named.experiment = true);
            }
            C::SetAllocation(set) => {
                self.add_flags(state, command, |named| named.split |= !set.new_users_only);
            }
            C::ChangeCampaign(_) => self.add_flags(state, command, |named| named.campaign = true),
            C::CancelSchedule(_) => self.add_flags(state, command, |named| named.schedules = true),
            C::CreateSchedule(_) => self.add_flags(state, command, |named| named.later = true),
            C::ResolveDecision(resolve) => {
                self.add_flags(state, command, |named| named.decision = true);
                if resolve.resolution() == Resolution::Revert {
                    self.reverts.extend(part(&resolve.name, 3).parse::<u64>());
                }
            }
            C::ResumeFlag(_) => self.add_flags(state, command, |named| named.kill_switch = true),

            // A kill switch does not wait for a search of the stored requests.
            C::TripFlag(trip) => {
                let id = key(part(&trip.name, 1), part(&trip.name, 3));
                self.flags.entry(id).or_default().kill_switch = true;
            }
            C::ArchiveFlag(_)
            | C::RevertFlag(_)
            | C::SetFlagAutonomy(_)
            | C::StartRollout(_)
            | C::CreateExperiment(_)
            | C::StartExperiment(_)
            | C::SetLayerShare(_)
            | C::CloseEnrollment(_)
            | C::ChangeAddedMetrics(_) => self.add_flags(state, command, |_| {}),
            C::SetSegment(_)
            | C::DeleteSegment(_)
            | C::UpdateSegmentUnits(_)
            | C::SetMetric(_)
            | C::UpdateExperiment(_)
            | C::DiscardExperiment(_) => {
                self.is_shared = true;
                self.add_flags(state, command, |_| {});
            }

            C::ImportFlags(import) => {
                for flag in &import.flags {
                    let id = key(part(&import.parent, 1), part(&flag.name, 3));
                    self.flags.entry(id).or_default();
                }
                self.add_pruned(state, import);
                self.add_environment(command);
            }
            C::SetEnvironment(_)
            | C::DeleteEnvironment(_)
            | C::SetOversight(_)
            | C::SetHoldout(_)
            | C::DeleteHoldout(_) => self.add_environment(command),

            // A token whose rights are replaced keeps its secret.
            C::CreateToken(create) if !create.secret_hash.is_empty() => {}
            C::CreateToken(_) | C::RevokeToken(_) | C::RevokeLastToken(_) | C::AssignTeam(_) => {
                self.environments.extend(state.environments());
            }
            C::PutRecord(put) => self.add_record(state, command, &put.name),
            C::DeleteRecord(delete) => self.add_record(state, command, &delete.name),

            C::SubmitChange(submit) => {
                submit
                    .record
                    .iter()
                    .for_each(|record| self.add_steps(state, record));

                // A change that is replaced gives up its schedules.
                if !submit.etag.is_empty() {
                    self.add_flags(state, command, |named| named.schedules = true);
                }
            }
            C::ReviewChange(review) if review.verdict() == Verdict::Approve => {
                let name = review.name.as_str();
                if let Some(stored) = state.stored::<ChangeRecord>(part(name, 1), part(name, 3)) {
                    self.add_steps(state, &stored.value);
                }
            }

            // An erasure takes only the user that it names, and a smaller budget reports whom it thins.
            C::EraseUnit(_)
            | C::SetBudgets(_)
            | C::ReviewChange(_)
            | C::SetLayer(_)
            | C::DeleteLayer(_)
            | C::Initialize(_)
            | C::Tick(_)
            | C::ConfirmTime(_)
            | C::Ingest(_)
            | C::IngestStream(_)
            | C::RotateReceiptKey(_)
            | C::SubmitDecision(_)
            | C::ExecuteSchedule(_)
            | C::AssignOwners(_)
            | C::PutBlobChunk(_)
            | C::AddAggregates(_)
            | C::RaiseLevel(_)
            | C::ChangeAccount(_)
            | C::NoteRefusal(_)
            | C::NoteMembers(_)
            | C::NoteBackup(_)
            | C::NoteLiveness(_) => {}
        }
    }

    fn add_flags(&mut self, state: &State, command: &Command, name: impl Fn(&mut Named)) {
        let resource = described(command).1;
        let environment = part(&resource, 1);
        for flag in state.flags_of_command(command) {
            name(
                self.flags
                    .entry((environment.to_owned(), flag))
                    .or_default(),
            );
        }
        self.requests.insert(environment.to_owned());
    }

    /// Adds the flags that an import may archive.
    fn add_pruned(&mut self, state: &State, import: &ImportFlags) {
        let environment = part(&import.parent, 1);
        let mut flags: Vec<&String> = import.archive.iter().collect();
        if import.prune {
            let live = above(&state.flags, environment, "").filter(|record| !record.archived);
            flags.extend(live.map(|record| &record.flag));
        }
        for flag in flags {
            self.flags.entry(key(environment, flag)).or_default();
        }
    }

    fn add_environment(&mut self, command: &Command) {
        let resource = described(command).1;
        self.environments.insert(part(&resource, 1).to_owned());
    }

    fn add_record(&mut self, state: &State, command: &Command, name: &str) {
        // A record of the whole cluster has no environment in its name.
        let collection = name.rsplit('/').nth(1).unwrap_or_default();
        match collection {
            Guard::COLLECTION | ExperimentGuard::COLLECTION => {
                self.add_flags(state, command, |_| {});
            }
            GuardSettings::COLLECTION | ChangePolicy::COLLECTION => self.add_environment(command),
            Team::COLLECTION => self.environments.extend(state.environments()),
            HistorySettings::COLLECTION => {
                self.history = true;
                self.environments.extend(state.environments());
            }
            _ => {}
        }
    }

    fn add_steps(&mut self, state: &State, record: &ChangeRecord) {
        let commands = record
            .steps
            .iter()
            .filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.command)
            .filter(|command| {
                !matches!(command, Command::SubmitChange(_) | Command::ReviewChange(_))
            });

        for command in commands {
            self.add(state, &command);
        }
    }

    /// Adds the flags that require one within reach, directly or through others, if something may be under way on them.
    fn add_dependents(&mut self, state: &State) {
        let mut waiting: Vec<(&str, &str)> = self
            .flags
            .keys()
            .map(|(environment, flag)| (environment.as_str(), flag.as_str()))
            .collect();
        let mut seen = BTreeSet::new();
        while let Some((environment, flag)) = waiting.pop() {
            for dependent in state.dependents.of(environment, flag) {
                if seen.insert((environment, dependent.as_str())) {
                    waiting.push((environment, dependent));
                }
            }
        }

        let has_campaigns = state.stored_revision::<Campaign>().0 > 0;
        let is_busy = |id: &Key| {
            has_campaigns
                || state.schedules.pending_of(id) > 0
                || state
                    .flags
                    .get(id)
                    .is_some_and(|record| state.is_releasing(record))
        };
        let busy: Vec<Key> = seen
            .into_iter()
            .map(|(environment, flag)| key(environment, flag))
            .filter(is_busy)
            .collect();

        for id in busy {
            self.flags.entry(id).or_default();
        }
    }

    /// The schedules of one change request end together. They were created at the same time.
    fn add_flags_scheduled_together(&mut self, state: &State) {
        let creations: BTreeSet<(String, i64)> = self
            .flags
            .keys()
            .flat_map(|id| state.schedules.queue_of(id))
            .map(|schedule| (schedule.environment.clone(), schedule.create_ms))
            .collect();
        if creations.is_empty() {
            return;
        }

        let together = state.schedules.all().filter(|schedule| {
            schedule.finish_position == 0
                && creations.contains(&(schedule.environment.clone(), schedule.create_ms))
        });
        for schedule in together {
            self.flags.entry(flag_of(schedule)).or_default();
        }
    }

    /// Adds the flags of whole environments that have a release under way, or guardrails that have acted.
    fn add_busy_flags(&mut self, state: &State) {
        for environment in &self.environments {
            let busy = above(&state.flags, environment, "")
                .filter(|record| record.guard.is_some() || state.is_releasing(record));
            for record in busy {
                self.flags
                    .entry(key(environment, &record.flag))
                    .or_default();
            }
        }
    }
}
