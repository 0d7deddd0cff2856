//! A live report that states an optimizer's verdict. It remains for programs that call it; a node prints the experiment's result.

use featureops_decision::follow_up::Reading;
use featureops_decision::verdict::{ArmVerdict, Assessment, USERS_MIN};
use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::arm_decision::Verdict as Word;

use super::{Headline, Sentence};
use crate::compare::Line;
use crate::report::Report;

/// What the experiment's optimizer concludes from the same data.
#[derive(Debug, Clone, Copy)]
pub struct Automatic<'a> {
    assessment: &'a Assessment,
    reading: Option<&'a Reading<'a>>,
    same_test: bool,
}

impl<'a> Automatic<'a> {
    /// `same_test`: the report uses the optimizer's test. Another test gives its own verdict, except on an early reading.
    #[must_use]
    pub const fn new(
        assessment: &'a Assessment,
        reading: Option<&'a Reading<'a>>,
        same_test: bool,
    ) -> Self {
        Self {
            assessment,
            reading,
            same_test,
        }
    }

    pub(super) fn of_arm(&self, arm: usize) -> Option<&'a ArmVerdict> {
        self.assessment
            .arms
            .iter()
            .find(|verdict| verdict.arm == arm)
    }

    /// The arm's headline. The report's `tested` one supplies the wording where it agrees.
    pub(super) fn headline(
        &self,
        arm_verdict: &ArmVerdict,
        report: &Report<'_>,
        lines: &[&Line<'_>],
        mut tested: Headline,
    ) -> Headline {
        let say = |text: String| sentence(text, lines);
        let is_early = self
            .reading
            .is_some_and(|reading| reading.is_early_for(arm_verdict.arm));
        let (decision, label) = match arm_verdict.verdict {
            Word::Ship => (VerdictWord::Ship.as_str(), "Ship: "),
            Word::Kill => (VerdictWord::Kill.as_str(), "Kill: "),
            Word::Blocked => (VerdictWord::Blocked.as_str(), "Blocked: "),
            // No label, because the experiment may have ended.
            Word::Unspecified | Word::Iterate | Word::KeepRunning => {
                (VerdictWord::KeepRunning.as_str(), "")
            }
        };

        let is_undecided = decision == VerdictWord::KeepRunning;
        let agrees = match VerdictWord::of(tested.decision) {
            Some(VerdictWord::Blocked) if is_undecided => is_early,
            // "Iterate" only adds that more users are unlikely to help.
            Some(VerdictWord::Iterate | VerdictWord::KeepRunning) => is_undecided && !is_early,
            _ => tested.decision == decision,
        };

        let has_ended = is_undecided && report.over && self.reading.is_some();
        if agrees {
            if has_ended
                && tested.decision == VerdictWord::KeepRunning
                && arm_verdict.contrast.is_some()
            {
                tested.decision = VerdictWord::Iterate.as_str();
            }
            if is_undecided && self.assessment.is_held(arm_verdict.arm) {
                tested.sentences.insert(0, say(arm_verdict.reason.clone()));
            }
            return tested;
        }

        if !self.same_test && !is_early {
            tested.notes.push(say(format!(
                "Automatic decisions use the default sequential test. {}",
                arm_verdict.reason
            )));

            return tested;
        }

        let mut notes = Vec::new();
        if is_undecided && arm_verdict.contrast.is_none() && !is_early {
            notes.push(say(format!(
                "A recommendation needs at least {USERS_MIN} users in each variant."
            )));
        }

        for line in lines.iter().filter(|line| {
            decision == VerdictWord::Ship && line.guard.is_some_and(|guard| !guard.kept)
        }) {
            let metric = &line.metric.name;
            let margin = line.metric.guardrail.unwrap_or_default() * 100.0;
            notes.push(say(format!(
                "{metric} is not significantly worse, but a {margin:.1}% regression cannot be ruled out."
            )));
        }

        Headline {
            decision: if has_ended {
                VerdictWord::Iterate.as_str()
            } else {
                decision
            },
            sentences: vec![say(format!("{label}{}", arm_verdict.reason))],
            notes,
            is_tested: false,
        }
    }

    /// Which users the verdict counts, unless its reason says so already.
    pub(super) fn follow_up(
        &self,
        arm_verdict: &ArmVerdict,
        lines: &[&Line<'_>],
    ) -> Option<Sentence> {
        self.reading
            .map(Reading::text)
            .filter(|text| *text != arm_verdict.reason)
            .map(|text| sentence(text, lines))
    }
}

fn sentence(text: String, lines: &[&Line<'_>]) -> Sentence {
    Sentence {
        text,
        statistics: lines.iter().map(|line| line.id()).collect(),
    }
}
