//! Checks, commits and reverts the state of a policy.

use featureops_proto::ErrorCode;
use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::{BanditSettings, ContextModel, Decision, PolicyState, PolicyTrial};
use prost_types::Value;
use prost_types::value::Kind;

use crate::State;
use crate::apply::{invalid, refuse};
use crate::experiments::allocation::{BUCKETS, runs_of};
use crate::experiments::exclusions;
use crate::state::key;

fn configuration(record: &ExperimentRecord) -> Option<(&BanditSettings, &PolicyState)> {
    record
        .definition
        .as_ref()?
        .bandit
        .as_ref()
        .zip(record.optimizer.as_ref()?.policy_state.as_ref())
}

/// The model that evaluation uses. Before the first fit it is empty and picks variants at random.
pub fn served_model(record: &ExperimentRecord) -> Option<ContextModel> {
    let (settings, state) =
        configuration(record).filter(|(settings, _)| settings.is_contextual())?;
    let empty = || ContextModel {
        attributes: settings.attributes.clone(),
        ..ContextModel::default()
    };
    let model = state.model.clone().unwrap_or_else(empty);
    Some(exclusions::without_excluded(record, model))
}

/// The part of a state that decisions embed in their inputs.
pub fn without_model(state: &PolicyState) -> PolicyState {
    PolicyState {
        model: None,
        estimates: Vec::new(),
        warnings: Vec::new(),
        trials: state.trials.clone(),
        finalists: state.finalists.clone(),
        dropped_arms: state.dropped_arms.clone(),
        removed_arms: state.removed_arms.clone(),
        fit_error: state.fit_error.clone(),
        ..*state
    }
}

/// Frees the models of an old decision. Reverting it then goes back to random assignment.
pub fn drop_models(decision: &mut Decision) {
    for state in decision
        .policy_state
        .iter_mut()
        .chain(&mut decision.policy_state_before)
    {
        *state = without_model(state);
    }
}

/// A new state must follow the current one, keep its trials, and stay within the declared bounds and attributes.
pub fn check_decision(record: &ExperimentRecord, decision: &Decision) -> Result<(), Refusal> {
    let (Some((settings, before)), Some(after)) = (configuration(record), &decision.policy_state)
    else {
        return Ok(());
    };

    if after.version != before.version.saturating_add(1) {
        let message = format!("the policy's state is at version {}", before.version);
        return refuse(
            ErrorCode::StaleDecision,
            "decision.policy_state.version",
            after.version,
            message,
        );
    }

    let within = |trial: &PolicyTrial| {
        trial.values.len() == settings.parameters.len()
            && settings
                .parameters
                .iter()
                .zip(&trial.values)
                .all(|(parameter, value)| (parameter.min..=parameter.max).contains(value))
    };

    let kept = |(old, new): (&PolicyTrial, &PolicyTrial)| {
        old.values == new.values && (new.retired || !old.retired)
    };
    let valid = (before.trials.len()..=settings.trials as usize).contains(&after.trials.len())
        && after.trials.iter().all(within)
        && before.trials.iter().zip(&after.trials).all(kept)
        && after
            .model
            .as_ref()
            .is_none_or(|model| model.attributes == settings.attributes);

    if valid {
        return Ok(());
    }
    let message =
        "it changes an earlier trial, or goes beyond the experiment's bounds or attributes";
    invalid("decision.policy_state", after.version, message)
}

/// Control's value with a trial's numbers in place of its own.
fn trial_value(control: &Value, settings: &BanditSettings, trial: Option<&PolicyTrial>) -> Value {
    let mut value = control.clone();
    let numbers = trial
        .filter(|trial| !trial.retired)
        .into_iter()
        .flat_map(|trial| &trial.values);
    for (parameter, number) in settings.parameters.iter().zip(numbers) {
        match &mut value.kind {
            Some(Kind::StructValue(object)) => {
                object
                    .fields
                    .insert(parameter.name.clone(), Value::from(*number));
            }
            Some(Kind::NumberValue(field_number)) => *field_number = *number,
            _ => {}
        }
    }
    value
}

impl State {
    /// The committed state of an experiment's policy.
    #[must_use]
    pub fn policy_state(&self, number: u32) -> Option<&PolicyState> {
        configuration(self.experiments.get(&number)?).map(|(_, state)| state)
    }

    /// That state with its model, if one has been fitted, as it is served: without the excluded variants.
    #[must_use]
    pub fn served_policy_state(&self, number: u32) -> Option<PolicyState> {
        let record = self.experiments.get(&number)?;
        let mut state = self.policy_state(number)?.clone();
        state.model = state
            .model
            .map(|model| exclusions::without_excluded(record, model));
        Some(state)
    }

    /// Gives a bandit that has just started its first state. A search serves only control until it has chosen values.
    pub(crate) fn start_policy(&mut self, number: u32, settings: Option<BanditSettings>) {
        let (Some(settings), Some(record)) = (settings, self.experiment_mut(number)) else {
            return;
        };
        if settings.is_search() {
            record.runs = runs_of(&[BUCKETS]);
        }
        if let (Some(definition), Some(optimizer)) = (&mut record.definition, &mut record.optimizer)
        {
            definition.bandit = Some(settings);
            optimizer.policy_state = Some(PolicyState::default());
        }
        self.write_trials(number, None);
    }

    /// Applies the state of a stored decision. One without a model keeps the current model.
    pub(crate) fn commit_policy_state(&mut self, number: u32, decision: u64) {
        let after = self
            .decisions
            .get(decision)
            .and_then(|(_, decision)| decision.policy_state.clone());
        let current = self
            .optimizer_mut(number)
            .and_then(|optimizer| optimizer.policy_state.as_mut());
        let (Some(after), Some(current)) = (after, current) else {
            return;
        };
        let before = std::mem::replace(current, after);
        if current.model.is_none() {
            current.model = before.model;
            current.estimates = before.estimates;
            current.warnings = before.warnings;
        }
        self.write_trials(number, Some(&before.trials));
    }

    /// Restores the state from before a decision. Trials stay, because users have seen their values.
    pub(crate) fn revert_policy_state(&mut self, number: u32, decision: &Decision) {
        let current = self
            .optimizer_mut(number)
            .and_then(|optimizer| optimizer.policy_state.as_mut());
        if let (Some(before), Some(current)) = (&decision.policy_state_before, current) {
            let version = current.version.saturating_add(1);
            let trials = std::mem::take(&mut current.trials);
            let finalists = std::mem::take(&mut current.finalists);
            // A revert starts a phase, in which every variant gets a new chance, except those removed before it.
            *current = PolicyState {
                version,
                trials,
                finalists,
                dropped_arms: before.removed_arms.clone(),
                ..before.clone()
            };
        }
    }

    /// Sets the flag's variants of the trials that differ from `before`, or of all trials without it.
    fn write_trials(&mut self, number: u32, before: Option<&[PolicyTrial]>) -> Option<()> {
        let record = self.experiments.get(&number).cloned()?;
        let (settings, state) =
            configuration(&record).filter(|(settings, _)| settings.is_search())?;
        let definition = record.definition.as_ref()?;
        let (control, arms) = definition.arms.split_first()?;
        let flag = self
            .flag_mut(&key(&record.environment, &definition.flag))?
            .definition
            .as_mut()?;

        let control = flag.variants.get(&control.variant)?.clone();
        for (at, arm) in arms.iter().enumerate() {
            let trial = state.trials.get(at);
            if before.is_none_or(|before| before.get(at) != trial) {
                flag.variants
                    .insert(arm.variant.clone(), trial_value(&control, settings, trial));
            }
        }

        let digest = self.arms_digest(number)?;
        self.optimizer_mut(number)?.arms_digest = digest;
        Some(())
    }
}
