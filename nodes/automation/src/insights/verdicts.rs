//! The optimizer's verdict, for an analysis and a status.

use featureops_analysis::Method;
use featureops_analysis::live::Question;
use featureops_decision::policy::promotion::{self, Step};
use featureops_decision::sample_ratio;
use featureops_decision::verdict::{self, Assessment};
use featureops_proto::v1::{ArmDecision, ArmVerdict, DecisionInputs};

/// `None` for drafts and for experiments started below feature level 4.
pub fn assess(inputs: &DecisionInputs) -> Option<Assessment> {
    inputs.optimizer.as_ref().and_then(|_| verdict::assess(inputs).ok())
}

/// Whether the question asks for the test that the owner runs.
pub fn is_default(question: &Question) -> bool {
    question.method == Method::Sequential
        && question.alpha == featureops_decision::analysis::ALPHA
        && question.horizon == 0
        && question.srm_threshold == sample_ratio::ALPHA
}

/// The short form for a status.
pub fn summary(decision: &ArmDecision, own: &verdict::ArmVerdict) -> ArmVerdict {
    ArmVerdict {
        variant: decision.variant.clone(),
        verdict: decision.verdict().as_str_name().to_ascii_lowercase(),
        reason: own.reason.clone(),
        early: decision.early,
    }
}

/// What a promotion is waiting for.
pub fn promotion(inputs: &DecisionInputs, assessment: &Assessment) -> String {
    match promotion::next(inputs, assessment) {
        Ok(Step::Wait(text)) => text,
        Ok(Step::Decide(decision)) => decision.reason,
        Ok(Step::None) | Err(_) => String::new(),
    }
}
