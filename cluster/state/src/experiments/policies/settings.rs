//! Validates an experiment's bandit settings and adds the arms that they imply.

use std::collections::BTreeSet;

use featureops_proto::log::Refusal;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{Arm, BanditParameter, BanditSettings, Experiment};
use featureops_proto::{ErrorCode, PERSONALIZED_ARM};
use prost_types::{Value, value};

use super::context_log::MAX_PROPORTIONS;
use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::ledger::MAX_DIMENSION_BYTES;
use crate::state::{Key, key};

const MAX_ATTRIBUTES: usize = 64;
const MAX_PARAMETERS: usize = 6;
const MAX_TRIALS: u32 = 31;
const MAX_FLAG_VARIANTS: usize = 64;
const TRIAL_PREFIX: &str = "trial-";

/// Whether the experiment is a contextual bandit.
pub fn is_contextual(definition: &Experiment) -> bool {
    definition
        .bandit
        .as_ref()
        .is_some_and(BanditSettings::is_contextual)
}

/// Whether the experiment has the allocation that decides soonest.
pub fn is_balanced(definition: &Experiment) -> bool {
    definition
        .bandit
        .as_ref()
        .is_some_and(|bandit| bandit.algorithm() == Algorithm::Balanced)
}

/// Whether a last look could name a winner.
pub fn may_have_duration(definition: &Experiment) -> bool {
    definition.policy() != Policy::Ramp
        && !definition
            .bandit
            .iter()
            .any(|bandit| bandit.is_contextual() || bandit.is_search())
}

/// Whether a model picks the arm's variant.
pub fn is_personalized_arm(definition: &Experiment, arm: &Arm) -> bool {
    is_contextual(definition) && arm.variant == PERSONALIZED_ARM
}

/// Whether the settings added the arm, so that a draft's flag need not have its variant.
pub fn is_generated_arm(definition: &Experiment, arm: &Arm) -> bool {
    let trial = definition
        .bandit
        .as_ref()
        .is_some_and(BanditSettings::is_search)
        && arm.variant.starts_with(TRIAL_PREFIX);
    definition.arms.first() != Some(arm) && (trial || is_personalized_arm(definition, arm))
}

fn require(holds: bool, field: &str, value: impl ToString, message: &str) -> Result<(), Refusal> {
    if holds {
        return Ok(());
    }
    Err(Refusal::new(
        ErrorCode::InvalidArgument,
        &format!("experiment.{field}"),
        value,
        message,
    ))
}

impl State {
    /// The definition with its bandit's defaults and generated arms. Below feature level 4 the settings are dropped,
    /// as older builds do.
    pub(crate) fn with_bandit(
        &self,
        id: &Key,
        given: &Experiment,
        number: u32,
    ) -> Result<Experiment, Refusal> {
        let mut definition = Experiment {
            bandit: None,
            ..given.clone()
        };

        if self.feature_level() < crate::experiments::optimizer::LEVEL {
            return Ok(definition);
        }
        let Some(mut settings) = given.bandit.clone() else {
            return Ok(definition);
        };

        check(given, &settings)?;

        // A stored definition can be submitted again under another name.
        definition.arms.retain(|arm| !is_generated_arm(given, arm));
        if settings.is_contextual() {
            self.check_contextual(id, &definition)?;
            let established = definition.arms.iter().skip(1).all(|arm| arm.established);
            definition.arms.push(Arm {
                variant: PERSONALIZED_ARM.to_owned(),
                established,
            });
        }

        if settings.is_search() {
            add_trials(&mut definition, &mut settings, number as usize)?;
        }
        definition.bandit = Some(settings);
        self.read_initial_values(&id.0, &mut definition)?;
        Ok(definition)
    }

    fn check_contextual(&self, id: &Key, definition: &Experiment) -> Result<(), Refusal> {
        let arms = definition.arms.len();
        require(
            (2..=31).contains(&arms),
            "arms",
            arms,
            "a contextual bandit needs 2 to 31 variants",
        )?;

        let flag = self
            .flag_record(&id.0, &definition.flag)
            .and_then(|flag| flag.definition.as_ref());
        let free = flag.is_none_or(|flag| !flag.variants.contains_key(PERSONALIZED_ARM));
        require(
            free,
            "flag",
            &definition.flag,
            "rename its variant 'personalized': a contextual bandit uses that name",
        )?;

        let kind = |metric: &str| self.metric(&id.0, metric).map(|metric| metric.kind());
        let primary = &definition.primary_metric;
        let message =
            "a contextual bandit needs a reward per user: a proportion, a count or a mean";
        require(
            kind(primary) != Some(Kind::Ratio),
            "primary_metric",
            primary,
            message,
        )?;

        let guardrails = definition
            .guardrails
            .iter()
            .map(|guardrail| &guardrail.metric);

        let metrics: BTreeSet<&String> = guardrails
            .chain(&definition.secondary_metrics)
            .chain([primary])
            .collect();

        let proportions = metrics
            .iter()
            .filter(|metric| kind(metric) == Some(Kind::Proportion))
            .count();

        let message =
            format!("a contextual bandit can track {MAX_PROPORTIONS} proportions; remove some");
        require(
            proportions <= MAX_PROPORTIONS,
            "secondary_metrics",
            proportions,
            &message,
        )
    }

    /// For a search, checks that the flag can take the trials and copies control's values into the parameters.
    pub(crate) fn read_initial_values(
        &self,
        environment: &str,
        definition: &mut Experiment,
    ) -> Result<(), Refusal> {
        let flag = self
            .flags
            .get(&key(environment, &definition.flag))
            .and_then(|flag| flag.definition.as_ref());

        let settings = definition
            .bandit
            .as_mut()
            .filter(|settings| settings.is_search());

        let (Some(flag), Some(settings), Some((control, trials))) =
            (flag, settings, definition.arms.split_first())
        else {
            return Ok(());
        };

        let room = flag.variants.len() + trials.len() <= MAX_FLAG_VARIANTS
            && trials
                .iter()
                .all(|arm| !flag.variants.contains_key(&arm.variant));

        require(
            room,
            "flag",
            &definition.flag,
            "each trial adds a variant, and a flag can have 64; remove old trial variants",
        )?;

        let value = flag.variants.get(&control.variant);
        let single = settings.parameters.len() == 1;
        require(
            value.is_some(),
            "arms[0].variant",
            &control.variant,
            "not among the flag's variants",
        )?;

        for parameter in &mut settings.parameters {
            let initial = value.and_then(|value| number_in(value, &parameter.name, single));
            let message = "control's value must be a number, or an object with this numeric field";
            require(
                initial.is_some(),
                "bandit.parameters",
                &parameter.name,
                message,
            )?;

            parameter.initial = initial.unwrap_or_default();
            let message = format!(
                "control's value {} is outside the bounds; widen them",
                parameter.initial
            );

            let within = (parameter.min..=parameter.max).contains(&parameter.initial);
            require(within, "bandit.parameters", &parameter.name, &message)?;
        }

        Ok(())
    }
}

fn number_in(value: &Value, field: &str, single: bool) -> Option<f64> {
    let kind = match value.kind.as_ref()? {
        value::Kind::StructValue(object) => object.fields.get(field)?.kind.as_ref()?,
        kind => single.then_some(kind)?,
    };
    if let value::Kind::NumberValue(number) = kind {
        Some(*number)
    } else {
        None
    }
}

fn add_trials(
    definition: &mut Experiment,
    settings: &mut BanditSettings,
    number: usize,
) -> Result<(), Refusal> {
    let arms = definition.arms.len();
    require(
        arms == 1,
        "arms",
        arms,
        "a parameter search takes one arm, control; it adds the others itself",
    )?;

    if settings.trials == 0 {
        settings.trials = (12 * settings.parameters.len() as u32).min(MAX_TRIALS);
    }
    if settings.users_per_trial == 0 {
        settings.users_per_trial = 1_000;
    }
    require(
        (6..=MAX_TRIALS).contains(&settings.trials),
        "bandit.trials",
        settings.trials,
        "6 to 31",
    )?;

    require(
        settings.users_per_trial >= 100,
        "bandit.users_per_trial",
        settings.users_per_trial,
        "at least 100",
    )?;

    if definition.planned_units == 0 {
        definition.planned_units =
            2 * u64::from(settings.trials) * u64::from(settings.users_per_trial);
    }

    let arm = |trial: u32| Arm {
        variant: format!("{TRIAL_PREFIX}{number}-{trial:02}"),
        established: false,
    };

    definition.arms.extend((1..=settings.trials).map(arm));
    Ok(())
}

fn check(given: &Experiment, settings: &BanditSettings) -> Result<(), Refusal> {
    let bandit = matches!(given.policy(), Policy::Unspecified | Policy::Thompson);
    require(
        bandit,
        "bandit",
        given.policy().as_str_name(),
        "this policy takes no bandit settings",
    )?;

    require(
        Algorithm::try_from(settings.algorithm).is_ok(),
        "bandit.algorithm",
        settings.algorithm,
        "unknown algorithm",
    )?;

    let exploration = settings.exploration_basis_points;
    let valid = exploration == 0 || (100..BUCKETS).contains(&exploration);
    require(
        valid,
        "bandit.exploration_basis_points",
        exploration,
        "100 to 9999",
    )?;

    let count = settings.attributes.len();
    let valid = settings.is_contextual() == (count > 0) && count <= MAX_ATTRIBUTES;
    require(
        valid,
        "bandit.attributes",
        count,
        "linucb and tree need 1 to 64 attributes; other policies take none",
    )?;

    let mut names = BTreeSet::new();
    for name in &settings.attributes {
        let valid = (1..=MAX_DIMENSION_BYTES).contains(&name.len())
            && !name.contains('.')
            && names.insert(name);
        require(
            valid,
            "bandit.attributes",
            name,
            "name each top-level attribute once, in 1 to 64 bytes without a dot",
        )?;

        require(
            name != "targetingKey",
            "bandit.attributes",
            name,
            "user keys are never stored; name a property of the user",
        )?;
    }

    let count = settings.parameters.len();
    let valid = settings.is_search() == (count > 0) && count <= MAX_PARAMETERS;
    require(
        valid,
        "bandit.parameters",
        count,
        "gp needs 1 to 6 parameters; other policies take none",
    )?;

    let valid = settings.is_search() || (settings.trials, settings.users_per_trial) == (0, 0);
    require(
        valid,
        "bandit.trials",
        settings.trials,
        "only gp has trials",
    )?;

    check_parameters(&settings.parameters, &mut names)?;

    let cold = settings.priors.is_empty() && !settings.warm_start;
    let fits = settings.is_contextual() || settings.is_search();
    require(
        cold || !fits,
        "bandit.priors",
        "",
        "linucb, tree and gp take no priors",
    )?;

    for prior in &settings.priors {
        let valid = given
            .arms
            .iter()
            .skip(1)
            .any(|arm| arm.variant == prior.variant)
            && names.insert(&prior.variant);

        require(
            valid,
            "bandit.priors",
            &prior.variant,
            "name each treatment at most once, and not control",
        )?;

        let valid = prior.lift.abs() <= 10.0 && (1e-6..=10.0).contains(&prior.standard_deviation);
        require(
            valid,
            "bandit.priors",
            &prior.variant,
            "needs a lift from -10 to 10 and a positive standard deviation up to 10",
        )?;
    }

    Ok(())
}

/// Checks the parameters of a search, and adds their names to those that are taken.
fn check_parameters<'a>(
    parameters: &'a [BanditParameter],
    names: &mut BTreeSet<&'a String>,
) -> Result<(), Refusal> {
    for BanditParameter {
        name,
        min,
        max,
        integer,
        ..
    } in parameters
    {
        let valid = (1..=MAX_DIMENSION_BYTES).contains(&name.len()) && names.insert(name);
        require(
            valid,
            "bandit.parameters",
            name,
            "name each parameter once, in 1 to 64 bytes",
        )?;

        let valid = max - min >= 1e-9 && *min >= -1e15 && *max <= 1e15;
        require(
            valid,
            "bandit.parameters",
            name,
            "min must be below max, and both between -1e15 and 1e15",
        )?;

        let valid = !integer || (min.fract() == 0.0 && max.fract() == 0.0);
        require(
            valid,
            "bandit.parameters",
            name,
            "an integer parameter needs whole bounds",
        )?;
    }

    Ok(())
}
