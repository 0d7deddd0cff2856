//! Puts the owner's verdict into an analysis and a status.

use featureops_analysis::Method;
use featureops_analysis::live::Question;
use featureops_decision::follow_up::Reading;
use featureops_decision::policy::promotion::{self, Step};
use featureops_decision::sample_ratio;
use featureops_decision::verdict::{self, Assessment};
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::{
    ArmDecision, ArmVerdict, DecisionInputs, ExperimentAnalysis, StatedSentence, experiment,
};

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

/// Replaces verdicts that differ from the owner's. Under another test they stay, and the owner's is named beside them.
/// No test turns an early reading into a verdict.
pub fn align(
    analysis: &mut ExperimentAnalysis,
    assessment: &Assessment,
    reading: Option<&Reading<'_>>,
    default_test: bool,
) {
    let is_over = analysis.state() == experiment::State::Stopped;
    for (shown, own) in analysis.decisions.iter_mut().zip(&assessment.arms) {
        let results = || analysis.results.iter().filter(|result| result.variant == shown.variant);
        let say = |text: String| StatedSentence {
            text,
            statistics: results().map(|result| result.id.clone()).collect(),
        };
        shown.early = reading.is_some_and(|reading| reading.is_early_for(own.arm));
        // "Iterate" only adds that more users are unlikely to help.
        let agrees = shown.verdict() == own.verdict
            || (shown.verdict(), own.verdict) == (Verdict::Iterate, Verdict::KeepRunning);
        let waits = shown.early && own.verdict == Verdict::KeepRunning;
        if (agrees && !waits) || (waits && shown.verdict() == Verdict::Blocked) {
            if own.verdict == Verdict::KeepRunning && assessment.is_held(own.arm) {
                shown.narrative.insert(0, say(own.reason.clone()));
            }
        } else if default_test || shown.early {
            let has_ended_undecided = is_over && reading.is_some() && own.verdict == Verdict::KeepRunning;
            shown.verdict = if has_ended_undecided { Verdict::Iterate } else { own.verdict }.into();
            // "Keep running" gets no label, because the experiment may have ended.
            let label = match own.verdict {
                Verdict::Ship => "Ship: ",
                Verdict::Kill => "Kill: ",
                Verdict::Blocked => "Blocked: ",
                Verdict::Unspecified | Verdict::Iterate | Verdict::KeepRunning => "",
            };
            // The sentences on what each metric did start with the variant, and hold under any verdict.
            let mut movements = shown.narrative.split_off(1.min(shown.narrative.len()));
            movements
                .retain(|said| reading.is_some() && said.text.starts_with(&format!("{} ", shown.variant)));
            shown.narrative = vec![say(format!("{label}{}", own.reason))];
            shown.narrative.extend(movements);
            if own.verdict == Verdict::KeepRunning && own.contrast.is_none() && !shown.early {
                let text = format!("A verdict needs at least {} users in each arm.", verdict::USERS_MIN);
                shown.narrative.push(say(text));
            }
            for open in
                results().filter(|result| own.verdict == Verdict::Ship && result.non_inferior == Some(false))
            {
                let margin = open.guardrail_margin.unwrap_or_default() * 100.0;
                shown.narrative.push(say(format!(
                    "{} is not significantly worse, but a {margin:.1}% regression cannot be ruled out.",
                    open.metric
                )));
            }
        } else {
            shown
                .narrative
                .push(say(format!("Automatic decisions use the default sequential test. {}", own.reason)));
        }
        if let Some(text) = reading.map(Reading::text).filter(|text| *text != own.reason) {
            shown.narrative.push(say(text));
        }
    }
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
