//! The words for phases, and for the verdicts of messages that have no `result`.

pub mod fallback;

use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::{
    ArmDecision, ContrastStatus, FollowUpStatus, PhaseResult, StatedSentence,
};

/// What a new phase means for an experiment.
pub const NEW_PHASE: &str = "The results so far are frozen and stay visible, all users enroll again, and the minimum duration starts over.";
/// Goes with a list of phases.
pub const PHASES_OVERLAP: &str = "Phases share users, so do not add them up.";
/// Goes with adjusted means.
pub const ADJUSTED_MEANS: &str = "Lifts are computed from adjusted means, which cover the users in the result and correct \
                                  for when they enrolled. They can differ from observed means, most of all under a bandit.";

/// A verdict of the API in lower case. An early reading is named as one, and replaces an undecided verdict.
#[must_use]
pub fn verdict_text(verdict: &str, early: bool) -> String {
    let word = verdict.to_ascii_lowercase().replace('_', " ");
    match VerdictWord::of(&word) {
        _ if !early => word,
        Some(
            VerdictWord::Kill | VerdictWord::Blocked | VerdictWord::Worse | VerdictWord::Better,
        ) => format!("{word} (early result)"),
        _ => "early result".to_owned(),
    }
}

/// A variant's reasoning without the follow-up text, which a page shows once for all variants. On an early reading, what
/// the metrics did is marked as preliminary.
#[must_use]
pub fn narrative(
    decision: &ArmDecision,
    follow_up: Option<&FollowUpStatus>,
) -> Vec<StatedSentence> {
    let subject = format!("{} ", decision.variant);
    let is_undecided =
        decision.early && !matches!(decision.verdict(), Verdict::Kill | Verdict::Blocked);
    let mut sentences = Vec::new();
    for (at, sentence) in decision.narrative.iter().enumerate() {
        let text = match follow_up.is_some_and(|follow_up| follow_up.text == sentence.text) {
            true if at == 0 && is_undecided => "Early result: no recommendation.".to_owned(),
            true => continue,
            false if at > 0 && decision.early && sentence.text.starts_with(&subject) => {
                format!("In this early result, {}", sentence.text)
            }
            false => sentence.text.clone(),
        };

        sentences.push(StatedSentence {
            text,
            statistics: sentence.statistics.clone(),
        });
    }

    sentences
}

/// Why a phase ended.
#[must_use]
pub fn phase_end_text(phase: &PhaseResult) -> &str {
    match phase.ended_by.as_str() {
        "trip" => "a trip",
        "weights" => "new weights",
        "layer_share" => "a smaller layer share",
        "audience" => "a switch-off or a smaller audience",
        other => other,
    }
}

/// A variant against control on the primary metric.
#[must_use]
pub fn primary_contrast<'a>(phase: &'a PhaseResult, variant: &str) -> Option<&'a ContrastStatus> {
    phase
        .contrasts
        .iter()
        .find(|contrast| contrast.role == "primary" && contrast.variant == variant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_reading_replaces_only_an_undecided_verdict() {
        assert_eq!(verdict_text("KEEP_RUNNING", false), "keep running");
        assert_eq!(verdict_text("keep_running", true), "early result");
        assert_eq!(verdict_text("iterate", true), "early result");
        assert_eq!(verdict_text("kill", true), "kill (early result)");
    }

    #[test]
    fn an_early_narrative_is_marked_and_leaves_the_follow_up_out() {
        let follow_up = FollowUpStatus {
            early: true,
            text: "Wait a week.".into(),
            ..Default::default()
        };

        let said = |text: &str| StatedSentence {
            text: text.into(),
            statistics: Vec::new(),
        };

        let decision = ArmDecision {
            variant: "on".into(),
            verdict: Verdict::KeepRunning.into(),
            narrative: vec![said("Wait a week."), said("on raised sales.")],
            early: true,
        };

        let expected = [
            said("Early result: no recommendation."),
            said("In this early result, on raised sales."),
        ];

        assert_eq!(narrative(&decision, Some(&follow_up)), expected);
    }
}
