//! Measures a goal for a design, with the query behind results, among users who were chosen whatever they did next.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_core::gather::Gathered;
use featureops_core::usage::daily_users;
use featureops_history::plan::{MetricPlan, Subject};
use featureops_history::sample::{self, Sample};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::Metric;
use featureops_proto::v1::metric::{Aggregation, Kind};
use featureops_proto::{Collection, Name, id_of, unix_ms};
use featureops_state::State;
use tonic::Status;

use super::question::{new_plan, of_experiment};
use super::{History, gaps_of_plan, unavailable};
use crate::Automation;

/// The fewest users that give a baseline.
pub const MIN_USERS: usize = 100;
/// With this many sampled users, yesterday's are preferred to a larger number of today's.
const ENOUGH_USERS: usize = 2_000;
const MAX_EXPERIMENTS: usize = 3;
const MAX_EXPERIMENT_AGE_MS: i64 = 90 * DAY_MS;
const MAX_STEPS: usize = 16;
/// An event is a step toward the goal if this share of those who reach the goal had it before.
const STEP_SHARE: f64 = 0.8;
const MIN_CONVERTERS: usize = 20;

#[derive(Debug, Clone, PartialEq)]
pub enum Chosen {
    /// The context sample of one day.
    Evaluated { start_ms: i64, daily_users: f64 },
    /// An experiment's control.
    Exposed {
        experiment: String,
        days: f64,
        users: f64,
    },
}

pub struct Population<'a> {
    history: &'a History,
    state: &'a State,
    subject: Subject,
    pub chosen: Chosen,
}

impl<'a> Population<'a> {
    pub fn evaluated(
        automation: &'a Automation,
        state: &'a State,
        gathered: &Gathered,
        environment: &str,
    ) -> Option<Self> {
        let day = gathered.evaluated(ENOUGH_USERS)?;
        let start_ms = day.start_ms.max(state.history_header()?.start_ms);
        let daily_users = daily_users(state, environment).max(day.users.len() as f64);
        let listed = day.users.into_iter().map(|(hash, attributes)| {
            (
                hash,
                serde_json::json!(featureops_values::json::Object(Some(&attributes))).to_string(),
            )
        });

        Some(Self {
            history: &automation.history,
            state,
            subject: Subject::of_people(
                environment,
                listed.collect(),
                start_ms..state.log_time_ms(),
            ),
            chosen: Chosen::Evaluated {
                start_ms: day.start_ms,
                daily_users,
            },
        })
    }

    pub fn exposed(
        history: &'a History,
        state: &'a State,
        environment: &str,
        experiment: &str,
    ) -> Option<Self> {
        let name = Name::format(environment, Collection::Experiments, experiment);
        let (subject, _) =
            of_experiment(state, Name::parse(&name, Collection::Experiments).ok()?, 0).ok()?;
        let view = state.experiment_view(environment, experiment)?;
        let chosen = Chosen::Exposed {
            experiment: experiment.to_owned(),
            days: (subject.end_ms() - subject.span.opened_ms) as f64 / DAY_MS as f64,
            users: view.arms.iter().map(|arm| arm.units).sum::<u64>() as f64 / view.kept,
        };

        Some(Self {
            history,
            state,
            subject,
            chosen,
        })
    }

    /// Those of the latest experiments on users, newest first.
    pub fn recently_exposed(
        history: &'a History,
        state: &'a State,
        environment: &str,
    ) -> Vec<Self> {
        let mut experiments = state.experiments(environment, "", usize::MAX);
        experiments.retain(|experiment| {
            let is_recent = experiment
                .end_time
                .is_none_or(|end| state.log_time_ms() - unix_ms(&end) < MAX_EXPERIMENT_AGE_MS);
            is_recent && experiment.unit_attribute.is_empty()
        });
        experiments.sort_by_key(|experiment| Reverse(experiment.start_time.as_ref().map(unix_ms)));
        let keys = experiments
            .iter()
            .map(|experiment| id_of(&experiment.name, Collection::Experiments));
        keys.filter_map(|key| Self::exposed(history, state, environment, key))
            .take(MAX_EXPERIMENTS)
            .collect()
    }

    /// Each user's value of a metric. It blocks.
    pub fn measure(&self, metric: &Metric) -> Result<Sample, Status> {
        let Self { state, subject, .. } = self;
        let find = |key: &str| state.metric(&subject.environment, key);
        let metric = MetricPlan::new(metric, (&[], None), &find).map_err(unavailable)?;
        let plan = new_plan(state, subject.clone(), vec![metric], &BTreeSet::new());
        let source = self.history.open(
            state,
            subject.span.opened_ms,
            subject.period(),
            Arc::default(),
        )?;

        let mut sample = sample::sample(&source, &plan, &[]).map_err(unavailable)?;
        sample.users.retain(|user| user.arm == 0);

        let gaps = gaps_of_plan(state, &plan, subject.end_ms(), &BTreeSet::new());
        if let Some(gap) = gaps.into_iter().chain(source.gaps()).next() {
            return Err(unavailable(gap.text));
        }
        let lacks_rows = |metric: &MetricPlan| {
            metric
                .coverage
                .iter()
                .any(|coverage| !coverage.gaps.is_empty())
                || metric
                    .loaded_ms
                    .is_some_and(|ms| ms < subject.span.opened_ms + DAY_MS)
        };

        if plan.metrics.iter().any(lacks_rows) {
            return Err(unavailable("loads do not cover these users' events yet"));
        }
        Ok(sample)
    }

    /// The users who took these steps in order.
    fn taking(&self, steps: &[&str], goal: &Metric) -> Result<BTreeSet<u64>, Status> {
        let funnel = Metric {
            name: goal.name.clone(),
            kind: Kind::Proportion.into(),
            aggregation: Aggregation::Funnel.into(),
            steps: steps.iter().map(|step| (*step).to_owned()).collect(),
            attribution_window_seconds: goal.attribution_window_seconds,
            whole_experiment_window: goal.whole_experiment_window,
            ..Metric::default()
        };
        let users = self.measure(&funnel)?.users.into_iter();
        Ok(users
            .filter(|user| user.outcome > 0.0)
            .map(|user| user.hash)
            .collect())
    }

    /// The frequent events that most converters had before the goal.
    fn steps_toward(&self, goal: &Metric, converters: usize) -> Result<Vec<String>, Status> {
        let mut events = self.state.received_events(&self.subject.environment).events;
        events.retain(|event| !event.name.starts_with('(') && event.name != goal.event_name());
        events.sort_by_key(|event| Reverse(event.received));
        let mut steps = Vec::new();
        for event in events
            .into_iter()
            .take(MAX_STEPS)
            .filter(|_| converters >= MIN_CONVERTERS)
        {
            let users =
                self.taking(&[&event.name, id_of(&goal.name, Collection::Metrics)], goal)?;
            steps.extend(
                (users.len() as f64 >= STEP_SHARE * converters as f64).then_some(event.name),
            );
        }
        Ok(steps)
    }

    /// The steps that end in the goal, with the share of the sample that takes each and those before it.
    pub fn funnel(
        &self,
        goal: &Metric,
        sample: &Sample,
        given: &[String],
    ) -> Result<Vec<(String, f64)>, Status> {
        let key = id_of(&goal.name, Collection::Metrics);
        let given = goal
            .steps
            .split_last()
            .map_or(given, |(_, earlier)| earlier);

        let converters: BTreeSet<u64> = sample
            .users
            .iter()
            .filter(|user| user.outcome != 0.0)
            .map(|user| user.hash)
            .collect();

        let names = if given.is_empty() {
            self.steps_toward(goal, converters.len())?
        } else {
            given.to_vec()
        };

        let mut steps = Vec::new();
        for name in names.into_iter().filter(|name| name != key).take(MAX_STEPS) {
            steps.push((self.taking(&[&name], goal)?, name));
        }
        if given.is_empty() {
            steps.sort_by_key(|(users, _)| Reverse(users.len()));
        }
        steps.extend((!steps.is_empty()).then(|| (converters, key.to_owned())));
        let mut reached: Vec<u64> = sample.users.iter().map(|user| user.hash).collect();
        let shares = steps.into_iter().map(|(users, name)| {
            reached.retain(|user| users.contains(user));
            (name, reached.len() as f64 / sample.users.len() as f64)
        });

        Ok(shares.collect())
    }
}
