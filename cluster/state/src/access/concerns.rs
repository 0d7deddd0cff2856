//! Which flags a command concerns. The audit log names them, and teams' rights rest on them.

use std::collections::BTreeSet;

use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{
    ChangeCampaign, ChangeRecord, Entry, ScheduleRecord, SetMetric, change_campaign,
};
use featureops_proto::v1::{
    Campaign, CleanupDecision, Environment, Experiment, ExperimentGuard, Flag, GuardRule, Holdout,
    Incident, campaign, schedule,
};
use prost::Message as _;

use crate::State;
use crate::access::changes::part;
use crate::apply::{Context, described};
use crate::effect::Effect;
use crate::experiments::layers::is_held;
use crate::flags::above;
use crate::flags::environments::generation;
use crate::flags::segments::{User, named_by_flag};
use crate::replay::levels;
use crate::state::key;

#[derive(Debug, Default)]
pub(crate) struct Concerns {
    pub flags: BTreeSet<String>,
    /// It also affects what no flag's team owns.
    pub is_shared: bool,
}

/// The flags that these effects have changed.
pub(crate) fn changed_flags(effects: &[Effect]) -> impl Iterator<Item = String> {
    effects.iter().filter_map(|effect| match effect {
        Effect::FlagChanged { flag, .. } => Some(flag.clone()),
        _ => None,
    })
}

/// The metrics that judge an experiment.
fn metrics_of(experiment: &Experiment) -> impl Iterator<Item = &String> {
    let guardrails = experiment
        .guardrails
        .iter()
        .map(|guardrail| &guardrail.metric);

    experiment
        .secondary_metrics
        .iter()
        .chain(&experiment.added_metrics)
        .chain(guardrails)
        .chain([&experiment.primary_metric])
}

/// The flag and the metrics of a campaign's rounds.
fn round_of(campaign: Campaign) -> Experiment {
    Experiment {
        flag: campaign.flag,
        primary_metric: campaign.primary_metric,
        guardrails: campaign.guardrails,
        ..Experiment::default()
    }
}

/// The experiment that a command drafts, or the rounds of the campaign that it creates.
fn planned_by(command: C) -> Option<Experiment> {
    if let C::ChangeCampaign(ChangeCampaign {
        change: Some(change_campaign::Change::Create(campaign)),
        ..
    }) = command
    {
        Some(round_of(campaign))
    } else if let C::CreateExperiment(create) = command {
        create.experiment
    } else {
        None
    }
}

impl State {
    /// The keys of the flags that a resource is, belongs to or decides about. `None`: no team can own one of its kind.
    #[must_use]
    pub fn flags_of_resource(&self, name: &str) -> Option<BTreeSet<String>> {
        let environment = part(name, 1);
        let id = part(name, 3);
        let one = match part(name, 2) {
            "flags" | "guards" | "rollouts" => Some(id.to_owned()),
            "cleanups" => self
                .stored::<CleanupDecision>(environment, id)
                .map(|stored_cleanup| stored_cleanup.value.flag),
            "experiments" | "experiment-guards" | "uplifts" | "conclusions" => self
                .experiment(environment, id)
                .map(|experiment| experiment.flag),
            "schedules" => self.schedule(environment, id).map(|schedule| schedule.flag),
            "decisions" => id
                .parse()
                .ok()
                .and_then(|number| Some(self.decisions.get(number)?.0.1.clone())),
            "campaigns" => self
                .stored::<Campaign>(environment, id)
                .map(|stored_campaign| stored_campaign.value.flag),
            "incidents" => {
                let incident = self.stored::<Incident>(environment, id)?.value;
                let flags = BTreeSet::from_iter(
                    [incident.flag, incident.detected_by]
                        .into_iter()
                        .filter(|flag| !flag.is_empty()),
                );

                return Some(flags).filter(|flags| !flags.is_empty());
            }
            "changes" => {
                let request = self
                    .stored::<ChangeRecord>(environment, id)
                    .and_then(|stored_change| stored_change.value.request);
                return Some(
                    request
                        .into_iter()
                        .flat_map(|request| request.flags)
                        .collect(),
                );
            }
            "segments" => return Some(self.flags_with_segment(environment, id)),
            "incident-events" => None,
            _ => return None,
        };

        Some(one.into_iter().collect())
    }

    fn live_experiments<'s>(
        &'s self,
        environment: &'s str,
    ) -> impl Iterator<Item = &'s Experiment> {
        let records = self
            .unarchived_experiments()
            .filter(move |record| record.environment == environment && !record.discarded);
        records.filter_map(|record| record.definition.as_ref())
    }

    /// Whether a definition uses a segment, directly or indirectly. A schedule may name one that does not exist yet.
    fn uses_segment(&self, environment: &str, flag: &Flag, segment: &str) -> bool {
        let is_named = named_by_flag(flag).any(|named| named == segment);
        (is_named && !self.is_below_current_level())
            || self.segments_asked(environment, [flag]).contains(segment)
    }

    /// The flags whose pending schedules will use a segment, directly or indirectly.
    pub fn flags_scheduled_with<'s>(
        &'s self,
        environment: &'s str,
        segment: &'s str,
    ) -> impl Iterator<Item = String> {
        let is_pending = move |record: &&ScheduleRecord| {
            record.environment == environment && record.finish_position == 0
        };
        self.schedules
            .all()
            .filter(is_pending)
            .filter_map(move |record| {
                let schedule = record.definition.as_ref()?;
                let schedule::Action::Change(change) = schedule.action.as_ref()? else {
                    return None;
                };
                self.uses_segment(environment, change.flag.as_ref()?, segment)
                    .then(|| schedule.flag.clone())
            })
    }

    /// The flags with an experiment that excludes the segment itself, and whose result can still change.
    pub(crate) fn flags_excluding(&self, environment: &str, segment: &str) -> BTreeSet<String> {
        self.live_experiments(environment)
            .filter(|experiment| experiment.excluded_segments.iter().any(|id| id == segment))
            .map(|experiment| experiment.flag.clone())
            .filter(|flag| !flag.is_empty())
            .collect()
    }

    /// Also those whose experiment has it as its audience or excludes it, or that will use it by a schedule.
    fn flags_with_segment(&self, environment: &str, segment: &str) -> BTreeSet<String> {
        let audiences = self.segments_including(environment, segment);
        let asks = |experiment: &&Experiment| {
            let mut excluded = experiment.excluded_segments.iter();
            audiences.contains(&experiment.audience) || excluded.any(|id| audiences.contains(id))
        };
        let mut flags = self.flags_asking(environment, segment);
        flags.extend(
            self.live_experiments(environment)
                .filter(asks)
                .map(|experiment| experiment.flag.clone()),
        );
        flags.extend(self.flags_scheduled_with(environment, segment));
        flags
    }

    /// A segment, and those that refer to it, directly or indirectly.
    fn segments_including(&self, environment: &str, segment: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::from([segment.to_owned()]);
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return found;
        }

        let mut waiting = vec![segment.to_owned()];
        while let Some(next) = waiting.pop() {
            for user in self.segment_users.of(environment, &next) {
                if let User::Segment(other) = user
                    && found.insert(other.clone())
                {
                    waiting.push(other.clone());
                }
            }
        }
        found
    }

    /// Whether the metric `reader` is the metric `id`, or is computed from it.
    fn reads_metric(&self, environment: &str, reader: &str, id: &str) -> bool {
        reader == id
            || self.metric(environment, reader).is_some_and(|metric| {
                [&metric.numerator, &metric.denominator]
                    .into_iter()
                    .chain(&metric.steps)
                    .any(|part_id| part_id == id)
            })
    }

    fn is_judged_by(&self, environment: &str, experiment: &Experiment, metric: &str) -> bool {
        metrics_of(experiment).any(|reader| self.reads_metric(environment, reader, metric))
    }

    /// The flags whose campaigns read a metric. They do so also while no round runs.
    pub(crate) fn flags_of_campaigns_reading(
        &self,
        environment: &str,
        metric: &str,
    ) -> Vec<String> {
        self.stored_in::<Campaign>(environment, "")
            .filter(|stored| stored.value.state() != campaign::State::Stopped)
            .map(|stored| round_of(stored.value))
            .filter(|round| self.is_judged_by(environment, round, metric))
            .map(|round| round.flag)
            .collect()
    }

    /// The flags whose experiments and campaigns will read a metric once their change requests are approved.
    fn flags_of_requests_reading(&self, environment: &str, metric: &str) -> Vec<String> {
        self.stored_in::<ChangeRecord>(environment, "")
            .flat_map(|stored| stored.value.steps)
            .filter_map(|step| planned_by(Entry::decode(step.entry.as_slice()).ok()?.command?))
            .filter(|planned| self.is_judged_by(environment, planned, metric))
            .map(|planned| planned.flag)
            .collect()
    }

    /// Nobody uses a layer that does not exist yet, so creating it concerns no team.
    fn is_new_layer(&self, name: &str) -> bool {
        self.feature_level() >= crate::replay::levels::REQUESTED_LAYERS
            && !self.layers.contains_key(&key(part(name, 1), part(name, 3)))
    }

    /// The flags whose experiments, campaigns or guardrails read a metric that a command changes.
    fn of_metric(&self, set: &SetMetric) -> Concerns {
        let name = set.metric.as_ref().map_or("", |metric| &metric.name);
        let environment = part(name, 1);
        let id = part(name, 3);
        if !self.metrics.contains_key(&key(environment, id)) {
            return Concerns::default();
        }

        let reads = |rule: &GuardRule| {
            self.reads_metric(environment, &rule.metric, id)
                || self.reads_metric(environment, &rule.per, id)
        };
        let guards = self
            .metric_readers(environment, id)
            .into_iter()
            .filter(|reader| reader.rules.iter().any(reads));
        let experiments = self
            .live_experiments(environment)
            .filter(|experiment| self.is_judged_by(environment, experiment, id));

        let mut flags: BTreeSet<String> = guards
            .map(|reader| reader.flag)
            .chain(experiments.map(|experiment| experiment.flag.clone()))
            .collect();

        if self.feature_level() >= levels::APPROVAL_BY_EFFECT {
            let is_guarded = |experiment: &&Experiment| {
                self.stored::<ExperimentGuard>(environment, part(&experiment.name, 3))
                    .is_some_and(|guard| guard.value.rules.iter().any(reads))
            };
            let guarded = self.live_experiments(environment).filter(is_guarded);

            flags.extend(guarded.map(|experiment| experiment.flag.clone()));
            flags.extend(self.flags_of_campaigns_reading(environment, id));
            flags.extend(self.flags_of_requests_reading(environment, id));
        }

        // The default guardrails, and an experiment that another system assigned, have no flag.
        Concerns {
            is_shared: flags.remove(""),
            flags,
        }
    }

    /// The flags whose users a holdout takes or lets go when it becomes `given`.
    fn flags_changed_by_holdout(&self, name: &str, given: &Holdout) -> Vec<String> {
        let id = key(part(name, 1), part(name, 3));
        let present = self.holdout(&id.0, &id.1).unwrap_or_default();
        if self.feature_level() < levels::APPROVAL_BY_EFFECT
            || (present.basis_points, present.everywhere) == (given.basis_points, given.everywhere)
        {
            return Vec::new();
        }

        let tested = self
            .live_in(&id.0)
            .filter(|record| is_held(record, &id.1, present.everywhere || given.everywhere))
            .filter_map(|record| Some(record.definition.as_ref()?.flag.clone()));
        let shipped = self.flags_held_by(&id).into_iter().map(|flag| flag.1);
        tested.chain(shipped).collect()
    }

    /// The flags that may serve otherwise under an environment's new shared rules or hashing.
    pub(crate) fn flags_changed_by_settings(
        &self,
        environment: &str,
        given: &Environment,
    ) -> Vec<String> {
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return Vec::new();
        }
        let present = self.environment(environment);
        let mut flags = Vec::new();

        if generation(&present) != generation(given) {
            flags = self.split_flags(environment, usize::MAX);
        }
        if present.evaluators != given.evaluators {
            let referring = above(&self.flags, environment, "").filter(|record| {
                !record.archived
                    && record
                        .definition
                        .iter()
                        .any(|flag| flag.targeting.contains("$ref"))
            });
            flags.extend(referring.map(|record| record.flag.clone()));
        }

        flags
    }

    /// What is known before the command applies. The flags that an import changes show only then.
    ///
    /// The match has no default, so a new command does not compile until it is classified.
    pub(crate) fn concerns(&self, command: &C) -> Concerns {
        let resource = described(command).1;
        let named: Vec<String> = match command {
            C::SetMetric(set) => return self.of_metric(set),
            C::SetLayer(_) if self.is_new_layer(&resource) => return Concerns::default(),
            C::AssignTeam(assign) => {
                return Concerns {
                    flags: self.assigned_keys(assign),
                    is_shared: false,
                };
            }
            C::ImportFlags(_) | C::PutBlobChunk(_) | C::AddAggregates(_) | C::NoteBackup(_) => {
                return Concerns::default();
            }
            C::CreateExperiment(create) => create
                .experiment
                .iter()
                .map(|experiment| experiment.flag.clone())
                .collect(),
            C::UpdateExperiment(update) => update
                .experiment
                .iter()
                .map(|experiment| experiment.flag.clone())
                .collect(),
            C::CreateSchedule(create) => create
                .schedule
                .iter()
                .map(|schedule| schedule.flag.clone())
                .collect(),
            C::ChangeCampaign(ChangeCampaign {
                change: Some(change_campaign::Change::Create(campaign)),
                ..
            }) => vec![campaign.flag.clone()],
            // Its id is a hash of the flag's key.
            C::PutRecord(put) if part(&put.name, 2) == "cleanups" => {
                CleanupDecision::decode(put.value.as_slice())
                    .into_iter()
                    .map(|cleanup| cleanup.flag)
                    .collect()
            }
            C::SubmitChange(submit) => submit
                .record
                .iter()
                .flat_map(|record| &record.request)
                .flat_map(|request| request.flags.clone())
                .collect(),
            C::SetHoldout(set) => set
                .holdout
                .iter()
                .flat_map(|given| self.flags_changed_by_holdout(&resource, given))
                .collect(),
            C::DeleteHoldout(_) => self.flags_changed_by_holdout(&resource, &Holdout::default()),
            C::SetEnvironment(set) => set
                .environment
                .iter()
                .flat_map(|given| self.flags_changed_by_settings(part(&resource, 1), given))
                .collect(),

            // The resource of these says which flags they affect.
            C::SetFlag(_)
            | C::ArchiveFlag(_)
            | C::RevertFlag(_)
            | C::TripFlag(_)
            | C::ResumeFlag(_)
            | C::SetFlagAutonomy(_)
            | C::SetSegment(_)
            | C::DeleteSegment(_)
            | C::UpdateSegmentUnits(_)
            | C::DiscardExperiment(_)
            | C::StartExperiment(_)
            | C::PauseExperiment(_)
            | C::StopExperiment(_)
            | C::SetAllocation(_)
            | C::SetLayerShare(_)
            | C::ChangeAddedMetrics(_)
            | C::CloseEnrollment(_)
            | C::ChangeCampaign(_)
            | C::StartRollout(_)
            | C::ChangeRollout(_)
            | C::SubmitDecision(_)
            | C::ResolveDecision(_)
            | C::CancelSchedule(_)
            | C::ExecuteSchedule(_)
            | C::ReviewChange(_)
            | C::PutRecord(_)
            | C::DeleteRecord(_) => Vec::new(),
            // These are about what all teams share.
            C::SetLayer(_)
            | C::DeleteLayer(_)
            | C::SetOversight(_)
            | C::DeleteEnvironment(_)
            | C::EraseUnit(_)
            | C::Initialize(_)
            | C::Tick(_)
            | C::Ingest(_)
            | C::IngestStream(_)
            | C::ConfirmTime(_)
            | C::RotateReceiptKey(_)
            | C::SetBudgets(_)
            | C::AssignOwners(_)
            | C::CreateToken(_)
            | C::RevokeToken(_)
            | C::RevokeLastToken(_)
            | C::ChangeAccount(_)
            | C::NoteRefusal(_)
            | C::NoteMembers(_)
            | C::NoteLiveness(_)
            | C::RaiseLevel(_) => Vec::new(),
        };

        let known = self.flags_of_resource(&resource);
        let is_shared = known.is_none();
        let mut flags = known.unwrap_or_default();
        flags.extend(named);
        Concerns {
            is_shared: flags.remove("") || is_shared,
            flags,
        }
    }

    /// The keys of the flags that a command affects, as far as is known before it applies.
    #[must_use]
    pub fn flags_of_command(&self, command: &C) -> BTreeSet<String> {
        self.concerns(command).flags
    }

    /// What a command affects. An import is first tried on a copy of the state.
    pub(crate) fn concerns_with_imports(&self, ctx: &Context, command: &C) -> Concerns {
        let mut concerns = self.concerns(command);
        let mut effects = Vec::new();

        // One that is refused changes nothing.
        if let C::ImportFlags(import) = command
            && self
                .clone()
                .execute_unchecked(ctx, command, &mut effects)
                .is_ok()
        {
            concerns.flags.extend(changed_flags(&effects));
            for effect in &effects {
                match effect {
                    Effect::SegmentChanged {
                        environment,
                        segment,
                    } => {
                        concerns
                            .flags
                            .extend(self.flags_with_segment(environment, segment));
                    }
                    Effect::EnvironmentChanged { environment } => {
                        let changed = import
                            .environment
                            .iter()
                            .flat_map(|given| self.flags_changed_by_settings(environment, given));
                        concerns.flags.extend(changed);
                        concerns.is_shared = true;
                    }
                    _ => {}
                }
            }
        }

        concerns
    }
}
