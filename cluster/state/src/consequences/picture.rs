//! The records within a write's reach, at one moment. Records are shared with the state, so a picture is cheap.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_proto::log::{ExperimentRecord, FlagRecord, MetricRecord};
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{AutonomyLevel, Campaign, Guard, GuardRule, HoldoutShare};
use featureops_proto::{Collection, Name, unix_ms};

use super::audience::{Audience, Fading, prerequisites};
use super::reach::Reach;
use crate::State;
use crate::access::changes::part;
use crate::access::oversight::ActionClass;
use crate::experiments::campaigns::open_round;
use crate::guards::{rollouts, shares};
use crate::standing::{Standing, Subject};
use crate::state::{Key, key};
use crate::traffic::{ActiveHold, Hold};

#[derive(Debug)]
pub(super) struct Picture {
    pub flags: BTreeMap<Key, FlagPicture>,
    pub standings: BTreeMap<(Subject, String), Standing>,
    pub records_history: bool,
    pub now_ms: i64,
}

#[derive(Debug)]
pub(super) struct FlagPicture {
    pub record: Arc<FlagRecord>,
    /// Present while a rollout, an experiment or a ramp is under way.
    pub guardrails: Option<Guardrails>,
    /// A guardrail pauses traffic increases.
    pub is_held: bool,
    /// The numbers of the decisions that wait for approval to take traffic from a harmful variant.
    pub proposed_rollbacks: Vec<u64>,
    pub experiment: Option<ExperimentPicture>,
    /// The required flags that will leave no users to its rollout or its ramps.
    pub phased_out: BTreeSet<Fading>,
}

#[derive(Debug)]
pub(super) struct Guardrails {
    /// The metrics on which a guardrail can reduce traffic. One from telemetry has no record.
    pub metrics: BTreeMap<String, Option<Arc<MetricRecord>>>,
    /// Those that judge recent events, each with the record of its denominator.
    pub rules: Vec<(GuardRule, Option<Arc<MetricRecord>>)>,
    pub protection: AutonomyLevel,
    /// The variant that the flag's own guardrails name to roll back to.
    pub control: Option<String>,
}

#[derive(Debug)]
pub(super) struct ExperimentPicture {
    pub record: Arc<ExperimentRecord>,
    /// Those enrolled in the present phase.
    pub users: u64,
    pub holdouts: Vec<HoldoutShare>,
    pub audience: Audience,
    /// Its phase ends when enrolled users leave.
    pub follows_audience: bool,
}

/// Whether the hold rests on a guardrail's evidence, which a person's edit discards.
const fn is_guardrails_pause(active: &ActiveHold) -> bool {
    matches!(active.hold, Hold::Reduction | Hold::Pause | Hold::Blindness)
}

impl Picture {
    pub fn of(state: &State, reach: &Reach) -> Self {
        let is_partial = |environment: &String| !reach.environments.contains(environment);
        let of_environments = reach
            .environments
            .iter()
            .flat_map(|environment| state.standings(environment));
        let of_flags = reach
            .flags
            .keys()
            .filter(|(environment, _)| is_partial(environment))
            .flat_map(|(environment, flag)| state.flag_standings(environment, flag));
        let of_requests = reach
            .requests
            .iter()
            .filter(|environment| is_partial(environment))
            .flat_map(|environment| state.request_standings(environment));
        let of_loaded = reach
            .loaded_experiments
            .iter()
            .filter(|environment| is_partial(environment))
            .flat_map(|environment| state.loaded_experiment_standings(environment));

        let mut standings: BTreeMap<_, _> = of_environments
            .chain(of_flags)
            .chain(of_requests)
            .chain(of_loaded)
            .map(|standing| ((standing.subject, standing.name.clone()), standing))
            .collect();
        if reach.history {
            state.add_size_reasons(standings.values_mut());
        }
        let cancelled: Vec<String> = standings
            .values()
            .filter_map(|standing| state.cancelled_round(standing))
            .collect();
        for experiment in cancelled {
            standings.remove(&(Subject::Experiment, experiment));
        }

        let flags = reach
            .flags
            .keys()
            .filter_map(|id| Some((id.clone(), state.flag_picture(id, state.flags.get(id)?))))
            .collect();

        Self {
            flags,
            standings,
            records_history: state.records_history(),
            now_ms: state.log_time_ms(),
        }
    }
}

impl State {
    /// Whether a rollout, an experiment or a ramp is under way on the flag.
    pub(super) fn is_releasing(&self, record: &FlagRecord) -> bool {
        let mut rules = record.definition.iter().flat_map(|flag| &flag.rules);
        !record.archived
            && (record.experiment != 0
                || rollouts::active(record).is_some()
                || rules.any(|rule| shares::is_growing(rule, self.log_time_ms())))
    }

    /// The experiment of a campaign's round that is as good as ended, because the campaign is about to stop it.
    fn cancelled_round(&self, standing: &Standing) -> Option<String> {
        if standing.subject != Subject::Campaign {
            return None;
        }
        let environment = part(&standing.name, 1);
        let stored = self.stored::<Campaign>(environment, part(&standing.name, 3))?;
        let round = open_round(&stored.value)?;

        (self.campaign_round_outcome(environment, &stored.value)? == Outcome::Canceled)
            .then(|| Name::format(environment, Collection::Experiments, &round.experiment))
    }

    pub(super) fn flag_picture(&self, id: &Key, record: &Arc<FlagRecord>) -> FlagPicture {
        let experiment = self.experiments.get(&record.experiment);
        let experiment_picture = |experiment: &Arc<ExperimentRecord>| ExperimentPicture {
            record: Arc::clone(experiment),
            users: self
                .ledgers
                .get(&experiment.number)
                .map_or(0, |ledger| ledger.rows.saturating_add(ledger.thinned)),
            holdouts: self.holdouts_of(experiment),
            audience: Audience::of(self, record, None),
            follows_audience: self.follows_audience(experiment),
        };

        FlagPicture {
            record: Arc::clone(record),
            guardrails: self
                .is_releasing(record)
                .then(|| self.acting_guardrails(id, experiment.map(AsRef::as_ref))),
            is_held: record.guard.is_some()
                && self.holds(&id.0, &id.1).iter().any(is_guardrails_pause),
            proposed_rollbacks: self.proposed_rollbacks(id),
            experiment: experiment.map(experiment_picture),
            phased_out: self.phased_out(record),
        }
    }

    fn phased_out(&self, record: &Arc<FlagRecord>) -> BTreeSet<Fading> {
        if prerequisites(record).next().is_none() {
            return BTreeSet::new();
        }

        let rules = record.definition.iter().flat_map(|flag| &flag.rules);
        let of_ramps = rules.filter_map(|rule| match &rule.serve {
            Some(Serve::Ramp(ramp)) if shares::is_growing(rule, self.log_time_ms()) => {
                let end_time = ramp.started(self.log_time_ms()).delayed_end();
                end_time.as_ref().map(unix_ms)
            }
            _ => None,
        });
        let of_rollout =
            rollouts::active(record).map(|rollout| self.rollout_end_ms(record, rollout));

        match of_ramps.chain(of_rollout).max() {
            Some(end_ms) => Audience::of(self, record, None).phasing_out(end_ms),
            None => BTreeSet::new(),
        }
    }

    fn acting_guardrails(&self, id: &Key, experiment: Option<&ExperimentRecord>) -> Guardrails {
        let can_query = || {
            let prometheus = self.guard_settings(&id.0).prometheus;
            prometheus.is_some_and(|prometheus| !prometheus.url.is_empty())
        };
        let record_of = |metric: &str| self.metrics.get(&key(&id.0, metric)).cloned();

        // The plan may leave out the guardrails of an undone rollout, which act again once it is resumed.
        let mut planned = self
            .guard_plan(&id.0, &id.1)
            .map_or_else(Vec::new, |plan| plan.rules);
        if let Some((rollout, _)) = self.active_rollout(id)
            && rollout.undone.is_some()
        {
            self.add_rules(&id.0, rollout.guardrails.iter(), &mut planned);
        }

        let rules: Vec<(GuardRule, Option<Arc<MetricRecord>>)> = planned
            .into_iter()
            .filter(|rule| !rule.hold_only && (rule.query.is_empty() || can_query()))
            .map(|rule| {
                let denominator = record_of(&rule.per);
                (rule, denominator)
            })
            .collect();
        let of_plan = rules.iter().map(|(rule, _)| rule.metric.clone());
        let of_experiment = experiment
            .and_then(|record| record.definition.as_ref())
            .into_iter()
            .flat_map(|definition| &definition.guardrails)
            .map(|guardrail| guardrail.metric.clone());
        let with_record = |metric: String| {
            let record = record_of(&metric);
            (metric, record)
        };
        let metrics = of_plan.chain(of_experiment).map(with_record).collect();

        Guardrails {
            metrics,
            rules,
            control: self
                .stored::<Guard>(&id.0, &id.1)
                .map(|guard| guard.value.control)
                .filter(|control| !control.is_empty()),
            protection: self.effective_level(id, ActionClass::Trip),
        }
    }
}
