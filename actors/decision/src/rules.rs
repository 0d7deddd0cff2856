//! Chooses the estimator and the policies that an experiment started under, and offers each step with that choice made.

use featureops_proto::internal::levels;
use featureops_proto::v1;

use crate::assessment::Assessment;
use crate::beliefs::Beliefs;
use crate::error::InputError;
use crate::guardrails::Judgement as GuardrailJudgement;
use crate::harms::{GUARDRAILS, Harm};
use crate::inputs::{has_current_rules, is_direct_autopilot};
use crate::means::Estimator;
use crate::policies::evidence::{Evidence, Hold};
use crate::policies::{bandit, contextual, promotion, ramp, removal, search, trip};
use crate::records::{self, Recorder};
use crate::result::findings::Context;
use crate::result::{self, Judgement, Method};
use crate::retired;

pub(crate) struct Rules {
    pub estimator: Estimator,
    method: Method,
    reallocation: Recorder,
    ramp_step: fn(&v1::DecisionInputs, &ramp::Climb) -> Result<v1::Decision, InputError>,
    lifts: fn(&v1::DecisionInputs) -> Result<Vec<v1::PolicyLift>, InputError>,
}

const CURRENT: Rules = Rules {
    estimator: GUARDRAILS.estimator,
    method: Method {
        guardrails: GUARDRAILS,
        shortening: result::margin::shorten,
    },
    reallocation: records::reallocation,
    ramp_step: ramp::record,
    lifts: contextual::lifts,
};

/// Of experiments that started at feature level 7 or 8.
const WAITING_FOR_HALF: Rules = Rules {
    method: Method {
        shortening: result::margin::shorten_once_half_are_complete,
        ..CURRENT.method
    },
    ..CURRENT
};

/// Of experiments that started below feature level 7.
const RETIRED: Rules = Rules {
    estimator: retired::inverse_variance::ESTIMATOR,
    method: Method {
        guardrails: retired::guardrail::SECOND,
        shortening: retired::margin::shorten,
    },
    reallocation: retired::record::reallocation,
    ramp_step: retired::ramp::record,
    lifts: retired::contextual::lifts,
};

impl Rules {
    pub fn of(inputs: &v1::DecisionInputs) -> &'static Self {
        let version = inputs
            .optimizer
            .as_ref()
            .map_or(0, |optimizer| optimizer.rules_version);

        if version >= levels::YOUNG_USERS_RULES {
            &CURRENT
        } else if has_current_rules(inputs) {
            &WAITING_FOR_HALF
        } else {
            &RETIRED
        }
    }
}

/// Judges a running experiment.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn judge(inputs: &v1::DecisionInputs) -> Result<Judgement, InputError> {
    judge_in(inputs, &Context::default())
}

/// Judges one phase of an experiment.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn judge_in(inputs: &v1::DecisionInputs, context: &Context) -> Result<Judgement, InputError> {
    result::judge(inputs, context, Rules::of(inputs).method)
}

/// Judges every treatment.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn assess(inputs: &v1::DecisionInputs) -> Result<Assessment, InputError> {
    judge(inputs).map(|found| found.assessment)
}

/// Evaluates each guardrail for each arm that has a contrast, in guardrail and then arm order.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn guardrails(inputs: &v1::DecisionInputs) -> Result<Vec<GuardrailJudgement>, InputError> {
    crate::guardrails::judge(inputs, Rules::of(inputs).estimator)
}

/// Everything that puts an arm under suspicion, closest to a trip first.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn harms(inputs: &v1::DecisionInputs) -> Result<Vec<Harm>, InputError> {
    result::breaches::harms(inputs, Rules::of(inputs).method.guardrails)
}

/// A bandit's beliefs; `None` without data.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn beliefs(inputs: &v1::DecisionInputs) -> Result<Option<Beliefs>, InputError> {
    crate::beliefs::beliefs(inputs, Rules::of(inputs).estimator)
}

/// The reallocation of a bandit without settings, if one is worth making now.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn reallocation(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
) -> Result<Option<v1::Decision>, InputError> {
    bandit::decide(inputs, assessment, Rules::of(inputs).reallocation)
}

/// Whether a ramp advances or waits.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn ramp_verdict(inputs: &v1::DecisionInputs) -> Result<ramp::Verdict, InputError> {
    ramp::decide(inputs, Rules::of(inputs).estimator)
}

/// The record of a ramp's step, or of its proposed promotion.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn ramp_record(
    inputs: &v1::DecisionInputs,
    climb: &ramp::Climb,
) -> Result<v1::Decision, InputError> {
    (Rules::of(inputs).ramp_step)(inputs, climb)
}

/// The next step towards a promotion. `assessment` is that of the same inputs.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn promotion_step(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
) -> Result<promotion::Step, InputError> {
    let mut found = judge(inputs)?;
    found.assessment.clone_from(assessment);
    promotion::next_for(inputs, &found)
}

/// A decision that withdraws the trials that would trip the flag, so that the search can go on without them.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn retirement(evidence: &Evidence<'_>) -> Result<Option<v1::Decision>, InputError> {
    let rules = Rules::of(evidence.inputs);
    search::retirement(evidence, rules.method.guardrails, rules.reallocation)
}

/// A decision that takes a harmful variant out of the autopilot, if the others can go on.
pub(crate) fn removal(inputs: &v1::DecisionInputs) -> Result<Option<v1::Decision>, InputError> {
    if !is_direct_autopilot(inputs) {
        return Ok(None);
    }
    removal::decide(
        inputs,
        &assess(inputs)?,
        Rules::of(inputs).method.guardrails,
    )
}

/// Each arm's primary metric as if all had run at the same time, and the variance of one user's outcome.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn adjusted_means(inputs: &v1::DecisionInputs) -> Result<(Vec<f64>, f64), InputError> {
    search::adjusted_means(inputs, Rules::of(inputs).estimator)
}

/// A contextual bandit's personalized arm against the whole holdback, then against each variant. Groups with too few users are
/// left out.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn contextual_lifts(inputs: &v1::DecisionInputs) -> Result<Vec<v1::PolicyLift>, InputError> {
    (Rules::of(inputs).lifts)(inputs)
}

/// The record of a trip, if the findings call for one. It needs approval unless trusted events alone show the harm.
#[must_use]
pub fn trip(inputs: &v1::DecisionInputs, findings: &[Harm]) -> Option<v1::Decision> {
    trip::decide(inputs, findings, Rules::of(inputs).method.guardrails)
}

/// Whether an automatic promotion waits only for a new scan of the history.
#[must_use]
#[doc(hidden)]
pub fn awaits_fresh_sums(inputs: &v1::DecisionInputs) -> bool {
    promotion::awaits_fresh_sums(inputs, || judge(inputs))
}

impl Evidence<'_> {
    /// The reallocation to make now, if any. `fit` is called if the policy needs a new model.
    ///
    /// # Errors
    /// Why the current allocation stays.
    pub fn decide(
        &self,
        fit: impl FnOnce() -> v1::PolicyState,
    ) -> Result<Option<v1::Decision>, Hold> {
        self.decide_with(Rules::of(self.inputs).reallocation, fit)
    }
}
