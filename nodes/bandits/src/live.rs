//! The next policy state of a running experiment, and the status that describes it.

use std::collections::BTreeMap;

use featureops_decision::inputs::{self, configuration, direction, users};
use featureops_decision::policies::evidence::Evidence;
use featureops_decision::policies::{contextual, search};
use featureops_evaluation::personalized::rule_text;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::{PERSONALIZED_ARM, v1};

use crate::features::Schema;
use crate::off_policy::{Evaluator, training_folds};
use crate::{Example, linear, mean_and_variance, tree};

/// Bounds variants x inputs², and with it the model's size (about 250 kB) and the cost of an evaluation.
const MODEL_BUDGET: usize = 100_000;
const MAX_INPUTS: usize = 128;
/// Products of features are used once every variant has this many users per input.
const USERS_PER_INPUT: usize = 100;
const VARIANT_USERS_MIN: usize = 20;

/// Fits the policy's model. `logged` has the cohort and example of each sampled user of a contextual bandit.
///
/// # Errors
/// Why no model could be fitted.
pub fn fit(
    inputs: &v1::DecisionInputs,
    logged: Vec<(usize, Example)>,
    seed: u64,
) -> Result<v1::PolicyState, String> {
    let (settings, state) = configuration(inputs).ok_or("the experiment is not a bandit")?;
    if settings.is_contextual() {
        return fit_contextual(inputs, settings, with_baselines(logged));
    }
    let (means, variance) = search::adjusted_means(inputs).map_err(|error| error.to_string())?;
    let result = |(arm, mean): (usize, &f64)| {
        (users(inputs, arm) >= VARIANT_USERS_MIN as u64).then_some(direction(inputs) * mean)
    };
    let results: Vec<Option<f64>> = means.iter().enumerate().map(result).collect();
    let measured = (1..=state.trials.len()).filter(|arm| !inputs::is_retired(inputs, *arm));
    let (noise, _) = mean_and_variance(
        measured.map(|arm| variance / users(inputs, arm).max(VARIANT_USERS_MIN as u64) as f64),
    );
    crate::search::next_round(settings, state, &results, noise, seed)
}

/// Early users are more active and have had longer to convert, so each is compared with their own cohort.
fn with_baselines(logged: Vec<(usize, Example)>) -> Vec<Example> {
    let mut cohorts: BTreeMap<usize, (f64, f64)> = BTreeMap::new();
    for (cohort, example) in &logged {
        let (count, sum) = cohorts.entry(*cohort).or_default();
        *count += 1.0;
        *sum += example.reward;
    }
    let baseline = |cohort: usize| cohorts.get(&cohort).map_or(0.0, |(count, sum)| sum / count);
    logged
        .into_iter()
        .map(|(cohort, example)| Example {
            baseline: baseline(cohort),
            ..example
        })
        .collect()
}

/// The examples of these arms, with each one's place among them as its action.
fn among(arms: &[usize], examples: Vec<Example>) -> Vec<Example> {
    let renumbered = |example: Example| {
        let action = arms.iter().position(|arm| *arm == example.action)?;
        Some(Example { action, ..example })
    };
    examples.into_iter().filter_map(renumbered).collect()
}

/// Widens a model of some arms to all of them. The others get no weight, and control's regression, with which they lose every tie.
fn for_all_arms(mut model: v1::ContextModel, arms: &[usize], all_arms: usize) -> v1::ContextModel {
    for left_out in (0..all_arms).filter(|arm| !arms.contains(arm)) {
        for rule in &mut model.rules {
            rule.weights_basis_points.insert(left_out, 0);
        }
        if let Some(control) = model.regressions.first().cloned() {
            model.regressions.insert(left_out, control);
        }
    }
    model
}

fn fit_contextual(
    inputs: &v1::DecisionInputs,
    settings: &v1::BanditSettings,
    examples: Vec<Example>,
) -> Result<v1::PolicyState, String> {
    // The model is fitted as if the excluded variants did not exist.
    let all_arms = inputs.arms.len().saturating_sub(1).max(1);
    let excluded = inputs
        .optimizer
        .as_ref()
        .map_or(&[][..], |optimizer| &optimizer.excluded_arms);
    let arms: Vec<usize> = (0..all_arms)
        .filter(|arm| !excluded.contains(&(*arm as u32)))
        .collect();
    let examples = &among(&arms, examples);
    let actions = arms.len().max(1);
    let sign = direction(inputs);
    let variants = || {
        let allowed = arms.iter().filter_map(|arm| inputs.arms.get(*arm));
        allowed.map(|arm| arm.variant.as_str()).enumerate()
    };

    for (action, name) in variants() {
        let count = examples
            .iter()
            .filter(|example| example.action == action)
            .count();

        if count < VARIANT_USERS_MIN {
            return Err(format!(
                "{name} has {count} users whose attributes were logged (at most 1 kB each) and needs {VARIANT_USERS_MIN}"
            ));
        }
    }

    let mut schema = Schema::of(&settings.attributes, examples);
    if schema.feature_count() == 0 {
        return Err(format!(
            "no attribute is usable: {}",
            schema.warnings.join("; ")
        ));
    }

    let untrained = schema.model(
        (MODEL_BUDGET / actions).isqrt().min(MAX_INPUTS),
        examples.len() / actions / USERS_PER_INPUT,
    );

    let evaluator = Evaluator::new(&untrained, actions, examples, sign);
    let grow = |examples: &[&Example]| {
        let rules = tree::fit(&schema.tests, actions, examples, sign)?;
        Ok::<_, String>(v1::ContextModel {
            attributes: settings.attributes.clone(),
            rules,
            ..Default::default()
        })
    };

    let all: Vec<&Example> = examples.iter().collect();
    let mut model = grow(&all)?;
    let learned = if settings.algorithm() == Algorithm::Linucb {
        model = v1::ContextModel {
            rules: model.rules,
            ..linear::fit(&untrained, actions, &all, sign)
        };

        let used = model.features.len();
        let found = schema.feature_count();
        schema.warnings.extend(
            (used < found)
                .then(|| format!("the model uses the {used} most common of {found} features")),
        );

        evaluator.learned(PERSONALIZED_ARM, &evaluator.models)
    } else {
        let [even, odd] = training_folds(examples);
        evaluator.learned(PERSONALIZED_ARM, &[grow(&even)?, grow(&odd)?])
    };

    if model
        .regressions
        .iter()
        .flat_map(|regression| &regression.coefficients)
        .any(|coefficient| !coefficient.is_finite())
    {
        return Err("the regression has no finite solution".to_owned());
    }

    let estimates = std::iter::once(learned)
        .chain(variants().map(|(action, name)| evaluator.always(action, name)));
    Ok(v1::PolicyState {
        model: Some(for_all_arms(model, &arms, all_arms)),
        estimates: estimates.collect(),
        warnings: schema.warnings,
        ..Default::default()
    })
}

/// `state` is the whole committed state, with its model.
#[must_use]
pub fn status(evidence: &Evidence<'_>, state: &v1::PolicyState, running: bool) -> v1::PolicyStatus {
    let inputs = evidence.inputs;
    let names: Vec<&str> = inputs.arms.iter().map(|arm| arm.variant.as_str()).collect();
    let mut status = v1::PolicyStatus {
        policy: evidence.policy().name().to_owned(),
        state_version: state.version,
        estimates: state.estimates.clone(),
        trials: trials(evidence),
        ..Default::default()
    };

    if !state.fit_error.is_empty() {
        status.notes.push(format!(
            "the last fit failed, so the allocation stays: {}",
            state.fit_error
        ));
    }

    if running {
        status
            .notes
            .extend(evidence.policy().propose(evidence).err().map(|hold| hold.0));
    }

    if evidence.settings.warm_start && evidence.settings.priors.is_empty() {
        status
            .notes
            .push("no warm start: there were too few past experiments".to_owned());
    }

    status.notes.extend(state.warnings.iter().cloned());
    if let Some(model) = &state.model {
        status.rules = model
            .rules
            .iter()
            .map(|rule| rule_text(model, rule, &names))
            .collect();
    }

    if evidence.settings.is_contextual() {
        status.lifts = contextual::lifts(inputs).unwrap_or_default();
    }
    status
}

fn trials(evidence: &Evidence<'_>) -> Vec<v1::PolicyTrialStatus> {
    let Evidence {
        inputs,
        settings,
        state,
        ..
    } = *evidence;

    if state.trials.is_empty() {
        return Vec::new();
    }
    let (means, _) = search::adjusted_means(inputs).unwrap_or_default();
    let running = search::running_trials(evidence);
    let finished = inputs::is_finished(settings, state);
    let arms = inputs
        .arms
        .iter()
        .zip(means)
        .enumerate()
        .skip(1)
        .zip(&state.trials);

    let described = arms.map(|((arm, (input, mean)), trial)| {
        let phase = if trial.retired {
            "retired"
        } else if finished && state.finalists.contains(&(arm as u32)) {
            "finalist"
        } else if !finished && running.contains(&arm) {
            "running"
        } else {
            "done"
        };

        v1::PolicyTrialStatus {
            variant: input.variant.clone(),
            values: trial.values.clone(),
            users: users(inputs, arm),
            mean,
            state: phase.to_owned(),
        }
    });

    described.collect()
}
