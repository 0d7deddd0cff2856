//! Which flags a command concerns. The audit log names them, and teams' rights rest on them.

use std::collections::BTreeSet;

use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{ChangeRecord, ScheduleRecord, SetMetric, change_campaign};
use featureops_proto::v1::{Campaign, CleanupDecision, Experiment, GuardRule, Incident, schedule};
use prost::Message as _;

use crate::State;
use crate::access::changes::part;
use crate::apply::{Context, described};
use crate::effect::Effect;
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

impl State {
    /// The keys of the flags that a resource is, belongs to or decides about. `None`: no team can own one of its kind.
    #[doc(hidden)]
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

    /// The flags whose pending schedules will use a segment, directly or indirectly.
    #[doc(hidden)]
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
                self.segments_asked(environment, &change.flag)
                    .contains(segment)
                    .then(|| schedule.flag.clone())
            })
    }

    /// Also those whose experiment has it as its audience, or that will use it by a schedule.
    fn flags_with_segment(&self, environment: &str, segment: &str) -> BTreeSet<String> {
        let asks = |experiment: &&Experiment| experiment.audience == segment;
        let mut flags = self.flags_asking(environment, segment);
        flags.extend(
            self.live_experiments(environment)
                .filter(asks)
                .map(|experiment| experiment.flag.clone()),
        );
        flags.extend(self.flags_scheduled_with(environment, segment));
        flags
    }

    /// The flags whose experiments or guardrails read a metric that a command changes.
    fn of_metric(&self, set: &SetMetric) -> Concerns {
        let name = set.metric.as_ref().map_or("", |metric| &metric.name);
        let environment = part(name, 1);
        let id = part(name, 3);
        if !self.metrics.contains_key(&key(environment, id)) {
            return Concerns::default();
        }
        let is_part = |other: &str| {
            other == id
                || self.metric(environment, other).is_some_and(|metric| {
                    [&metric.numerator, &metric.denominator]
                        .into_iter()
                        .chain(&metric.steps)
                        .any(|part_id| part_id == id)
                })
        };

        let reads = |rule: &GuardRule| is_part(&rule.metric) || is_part(&rule.per);
        let guards = self
            .metric_readers(environment, id)
            .into_iter()
            .filter(|reader| reader.rules.iter().any(reads));

        let experiments = self.live_experiments(environment).filter(|experiment| {
            let guardrails = experiment
                .guardrails
                .iter()
                .map(|guardrail| &guardrail.metric);

            let others = experiment
                .secondary_metrics
                .iter()
                .chain(&experiment.added_metrics)
                .chain(guardrails);

            others
                .chain([&experiment.primary_metric])
                .any(|metric| is_part(metric))
        });

        let mut flags: BTreeSet<String> = guards
            .map(|reader| reader.flag)
            .chain(experiments.map(|experiment| experiment.flag.clone()))
            .collect();

        // The default guardrails, and an experiment that another system assigned, have no flag.
        Concerns {
            is_shared: flags.remove(""),
            flags,
        }
    }

    /// What is known before the command applies. The flags that an import changes show only then.
    pub(crate) fn concerns(&self, command: &C) -> Concerns {
        let named: Vec<String> = match command {
            C::SetMetric(set) => return self.of_metric(set),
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
            C::ChangeCampaign(change) => match &change.change {
                Some(change_campaign::Change::Create(campaign)) => vec![campaign.flag.clone()],
                _ => Vec::new(),
            },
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
            _ => Vec::new(),
        };

        let known = self.flags_of_resource(&described(command).1);
        let is_shared = known.is_none();
        let mut flags = known.unwrap_or_default();
        flags.extend(named);
        Concerns {
            is_shared: flags.remove("") || is_shared,
            flags,
        }
    }

    /// The keys of the flags that a command affects, as far as is known before it applies.
    #[doc(hidden)]
    #[must_use]
    pub fn flags_of_command(&self, command: &C) -> BTreeSet<String> {
        self.concerns(command).flags
    }

    /// What a command affects. An import is first tried on a copy of the state.
    pub(crate) fn concerns_with_imports(&self, ctx: &Context, command: &C) -> Concerns {
        let mut concerns = self.concerns(command);
        let mut effects = Vec::new();

        // One that is refused changes nothing.
        if matches!(command, C::ImportFlags(_))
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
                    Effect::EnvironmentChanged { .. } => concerns.is_shared = true,
                    _ => {}
                }
            }
        }

        concerns
    }
}
