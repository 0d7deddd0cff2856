//! The users whom a result counts, one by one, for the statistics beside it: segments, uplift models and baselines.
//!
//! A result counts the users who have been followed longest, and says how many they are. Taking as many of the oldest
//! users here leaves the choice to the result, with its windows, its margins and its late loads.

use std::collections::BTreeSet;

use featureops_core::ingest::fixed_point::one;
use featureops_decision::inputs::is_from_history;
use featureops_evaluation::UnitKey;
use featureops_history::sample::SampledUser;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{Experiment, ExperimentResult, MetricInput, Stratum};
use featureops_proto::{Collection, Name};
use featureops_state::{ExperimentView, State};

use crate::history::{History, samples};

pub(crate) struct ResultUsers {
    pub dimensions: Vec<String>,
    pub users: Vec<SampledUser>,
    pub is_ratio: bool,
    /// The result itself counts users whose window is still open.
    pub is_early: bool,
}

/// What a result says about one metric's users.
struct Counted {
    users: u64,
    is_ratio: bool,
    is_early: bool,
    needs_history: bool,
}

impl Counted {
    fn of(result: &ExperimentResult, key: &str) -> Result<Self, String> {
        let (row, metric) = result
            .metrics
            .iter()
            .filter_map(|row| Some((row, row.metric.as_ref()?)))
            .find(|(_, metric)| metric.metric == key)
            .ok_or_else(|| format!("the experiment's result has no metric '{key}'"))?;

        if !row.unavailable.is_empty() {
            return Err(format!("the result lacks {key}: {}", row.unavailable));
        }
        if metric.form() == Form::Quantile {
            return Err(format!(
                "{key} is a quantile, which has no value for each user; break the result down by an attribute instead"
            ));
        }

        // A guardrail also counts the newest users, so that it can stop harm early. A search for gains must not.
        let users: u64 = row.cells.iter().map(|cell| cell.users).sum();
        Ok(Self {
            users: users.min(result.users),
            is_ratio: metric.form() == Form::Ratio,
            is_early: row.early,
            needs_history: metric.needs_history || metric.replaced,
        })
    }
}

/// The positions of the oldest cohorts, which hold so many users.
fn oldest_cohorts(cohorts: &[Stratum], users: u64) -> BTreeSet<usize> {
    let mut oldest_first: Vec<(usize, &Stratum)> = cohorts.iter().enumerate().collect();
    oldest_first.sort_by_key(|(_, cohort)| cohort.start_minute.saturating_add(cohort.minutes));

    let mut chosen = BTreeSet::new();
    let mut so_far = 0;
    for (position, cohort) in oldest_first {
        if so_far >= users {
            break;
        }
        chosen.insert(position);
        so_far += cohort.arms.iter().map(|arm| arm.units).sum::<u64>();
    }

    chosen
}

/// Whether the users come from the history: the result does, or the ledger's sample lacks them or a `named` attribute.
pub(crate) fn are_in_history(state: &State, view: &ExperimentView, named: &[String]) -> bool {
    let experiment = &view.experiment;
    let has_sample = !experiment.dimensions.is_empty()
        && named
            .iter()
            .all(|name| experiment.dimensions.contains(name))
        && Name::parse(&experiment.name, Collection::Experiments).is_ok_and(|name| {
            let mut sampled = state.sampled_units(name.environment, name.id);
            sampled.next().is_some()
        });

    (is_from_history(&view.inputs) || !has_sample) && samples::covers(state, experiment)
}

impl ResultUsers {
    /// Those of them who are in the ledger's sample, with the declared dimensions.
    pub fn in_ledger(
        state: &State,
        view: &ExperimentView,
        result: &ExperimentResult,
        metric: &MetricInput,
    ) -> Result<Self, String> {
        let experiment = &view.experiment;
        let name = Name::parse(&experiment.name, Collection::Experiments)
            .map_err(|_| "the experiment's name cannot be read")?;
        let counted = Counted::of(result, &metric.metric)?;
        if counted.needs_history {
            return Err(format!(
                "only the event history has each user's value of {}",
                metric.metric
            ));
        }

        if !experiment.excluded_segments.is_empty() {
            return Err("only the event history can tell which users are excluded".to_owned());
        }

        let cohorts = oldest_cohorts(&view.strata, counted.users);
        let sum = |sums: &[i64], slot: u32, scale: u32| {
            sums.get(slot as usize).copied().unwrap_or_default() as f64 / one(scale)
        };

        let mut users = Vec::new();
        for (hash, values, stay) in state.sampled_units(name.environment, name.id) {
            let cohort = state.cohort_of(experiment.number, hash);
            let Some(cohort) = cohort.filter(|cohort| cohorts.contains(cohort)) else {
                continue;
            };

            let mut user = SampledUser::default();
            user.hash = hash;
            user.cohort = cohort;
            user.arm = stay.arm;
            user.values = values.to_vec();
            user.outcome = sum(&stay.sums, metric.slot, metric.decimal_scale);
            user.denominator = sum(
                &stay.sums,
                metric.denominator_slot,
                metric.denominator_decimal_scale,
            );
            users.push(user);
        }

        Ok(Self {
            dimensions: experiment.dimensions.clone(),
            users,
            is_ratio: counted.is_ratio,
            is_early: counted.is_early,
        })
    }

    /// With the declared dimensions and the `named` attributes. Without a declaration, with the commonest attributes
    /// that the history keeps. It blocks.
    pub fn in_history(
        history: &History,
        (state, key): (&State, &UnitKey),
        (experiment, result): (&Experiment, &ExperimentResult),
        metric: &str,
        named: &[String],
    ) -> Result<Self, String> {
        let counted = Counted::of(result, metric)?;
        let wanted = BTreeSet::from_iter(experiment.dimensions.iter().chain(named).cloned());
        let wanted = Vec::from_iter(wanted);
        let mut sample = history
            .sample((state, key), experiment, metric, &wanted)
            .map_err(|status| status.message().to_owned())?;

        sample
            .users
            .truncate((counted.users >> sample.halvings) as usize);

        // The wanted attributes come first. A loaded experiment's dimensions only add to those that the history keeps.
        if !experiment.dimensions.is_empty() && experiment.external.is_none() {
            sample.dimensions.retain(|name| wanted.contains(name));
            for user in &mut sample.users {
                user.values.truncate(sample.dimensions.len());
            }
        }

        Ok(Self {
            dimensions: sample.dimensions,
            users: sample.users,
            is_ratio: counted.is_ratio,
            is_early: counted.is_early,
        })
    }
}
