//! Experiments that another system assigned. They have no flag and no owner, and their users are only in the history.

use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::unix_ms;
use featureops_proto::v1::experiment::{Policy, State as Phase};
use featureops_proto::v1::{Arm, Experiment};

use super::{Context, invalid, wrong_state};
use crate::events::loads::TABLES_LEVEL;
use crate::experiments::is_external;
use crate::state::key;
use crate::{BUCKETS, State};

/// The stated split, or an even one.
fn weights(definition: &Experiment) -> Vec<u32> {
    let arms = definition.arms.len().max(1) as u32;
    let even = || {
        (0..arms)
            .map(|arm| BUCKETS / arms + u32::from(arm < BUCKETS % arms))
            .collect()
    };
    let stated = definition
        .external
        .as_ref()
        .map(|external| external.weights_basis_points.clone());
    stated
        .filter(|weights| !weights.is_empty())
        .unwrap_or_else(even)
}

impl State {
    /// Checks what is special about such a definition, and returns it as a fixed split without a cap.
    pub(super) fn external_definition(
        &self,
        ctx: &Context,
        given: &Experiment,
    ) -> Result<Experiment, Refusal> {
        let Some(external) = &given.external else {
            return Ok(given.clone());
        };
        let bad = |field: &str, message: &str| invalid(field, "", message);
        if !self.records_history() {
            let message = "loaded exposures need the event history; turn it on with 'featureops history set --on'";
            return wrong_state("experiment.external", "", message);
        }

        let assigns = [
            &given.flag,
            &given.layer,
            &given.audience,
            &given.unit_attribute,
        ]
        .iter()
        .any(|setting| !setting.is_empty())
            || !(given.holdouts.is_empty()
                && given.ramp_steps.is_empty()
                && given.covariates.is_empty())
            || !matches!(given.policy(), Policy::Unspecified | Policy::Fixed)
            || given.bandit.is_some()
            || given.duration_seconds != 0;

        if assigns {
            return bad(
                "experiment.external",
                "another system assigned the users, so give only arms, metrics, a hypothesis, planned units and dimensions",
            );
        }

        let [start_ms, end_ms] =
            [&external.start_time, &external.end_time].map(|time| time.as_ref().map(unix_ms));
        if !start_ms.is_some_and(|ms| (1..=ctx.now_ms + 60_000).contains(&ms)) {
            return bad("experiment.external.start_time", "must be in the past");
        }
        if end_ms.is_some_and(|ms| Some(ms) <= start_ms || ms > ctx.now_ms + 60_000) {
            return bad(
                "experiment.external.end_time",
                "must be after the start, and in the past",
            );
        }

        let weights = weights(given);
        let sum: u64 = weights.iter().copied().map(u64::from).sum();
        if weights.len() != given.arms.len() || weights.contains(&0) || sum != u64::from(BUCKETS) {
            return bad(
                "experiment.external.weights_basis_points",
                "give each arm a share above 0, and 10,000 in all",
            );
        }

        Ok(Experiment {
            arms: given
                .arms
                .iter()
                .map(|arm| Arm {
                    established: true,
                    ..arm.clone()
                })
                .collect(),
            policy: Policy::Fixed.into(),
            control_floor_basis_points: 0,
            ..given.clone()
        })
    }

    /// Such an experiment has counted nothing in the ledger, so its settings can change until it is stopped.
    pub(super) fn is_editable_external(&self, record: &ExperimentRecord) -> bool {
        self.feature_level() >= TABLES_LEVEL
            && is_external(record)
            && record.state() == Phase::Running
    }

    /// Starts the experiment again under its number, with another definition. Its exposures stay in the history.
    pub(super) fn update_external(
        &mut self,
        ctx: &Context,
        old: &ExperimentRecord,
        given: &Experiment,
    ) -> Result<(), Refusal> {
        let before = old.definition.clone().unwrap_or_default();
        let variants = |experiment: &Experiment| {
            Vec::from_iter(experiment.arms.iter().map(|arm| arm.variant.clone()))
        };
        let by_visitor = |experiment: &Experiment| {
            experiment
                .external
                .as_ref()
                .map(|external| external.by_visitor)
        };

        // Exposures that are in no file yet name their variant by its position.
        if !variants(given).starts_with(&variants(&before))
            || by_visitor(given) != by_visitor(&before)
        {
            let message = "its control, its variants and the kind of its ids cannot change; load the rows under a new experiment";
            return invalid("experiment", &given.name, message);
        }

        if given.excluded_segments != before.excluded_segments {
            let message = "it has started, so change these in a request of their own, with only_excluded_segments";
            return invalid("experiment.excluded_segments", "", message);
        }

        let mut new = self.draft(
            ctx,
            &key(&old.environment, &old.experiment),
            old.number,
            given,
        )?;

        let kept_metrics = before
            .added_metrics
            .into_iter()
            .filter(|added| new.metrics.iter().all(|input| input.metric != *added));

        let definition = new.definition.get_or_insert_default();
        definition.added_metrics = kept_metrics.collect();
        definition.excluded_segment_changes = before.excluded_segment_changes;
        self.routes.retain(|_, routes| {
            routes.retain(|route| route.experiment != old.number);
            !routes.is_empty()
        });

        if let Some(record) = self.experiment_mut(old.number) {
            *record = ExperimentRecord {
                create_ms: old.create_ms,
                version: old.version + 1,
                ..new
            };
        }

        self.start_external(ctx, old.number);
        Ok(())
    }

    /// Starts a new experiment if another system assigned it, as of that system's start.
    pub(super) fn start_external(&mut self, ctx: &Context, number: u32) {
        let Some(draft) = self.experiments.get(&number).cloned() else {
            return;
        };
        let Some(definition) = &draft.definition else {
            return;
        };
        let Some(start_ms) = definition
            .external
            .as_ref()
            .and_then(|external| external.start_time.as_ref())
            .map(unix_ms)
        else {
            return;
        };

        self.begin_running(ctx, self.under_current_rules(&draft), &weights(definition));
        if let Some(record) = self.experiment_mut(number) {
            record.start_ms = start_ms;
            record.owner = None;
            record.generations.iter_mut().for_each(|generation| {
                generation.opened_ms = start_ms;
                generation.opened_position = 0;
            });
        }
    }
}
