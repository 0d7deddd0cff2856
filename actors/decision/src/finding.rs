//! A problem with an experiment's data.

use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::{self, ResultNote};

use crate::blocks::{Block, blocks};

/// What is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Its name, always the same.
    pub id: &'static str,
    /// A sentence for people, without its full stop.
    pub text: String,
    /// Nothing is to be decided from the data as they are.
    pub blocks: bool,
    /// The arm that it concerns, where that is one.
    pub arm: Option<String>,
}

/// The signs that exposures do not mean what they say.
pub(crate) fn of_blocks(inputs: &v1::DecisionInputs) -> Vec<Finding> {
    let finding = |block: Block| {
        let (id, fix) = match block {
            Block::SampleRatio { .. } => (
                FindingId::SampleRatio.as_str(),
                "check that every variant's exposures are sent",
            ),
            Block::Unrecorded { .. } | Block::UnequalMarks { .. } => {
                (FindingId::Unrecorded.as_str(), "check the cluster's health")
            }
            Block::Crossed { .. } => (FindingId::UnitsInTwoArms.as_str(), "start a new experiment"),
        };

        Finding {
            id,
            text: format!("{}; {fix}", block.text()),
            blocks: true,
            arm: None,
        }
    };

    blocks(inputs).into_iter().map(finding).collect()
}

impl From<Finding> for ResultNote {
    /// As a full sentence.
    fn from(finding: Finding) -> Self {
        let mut letters = finding.text.chars();

        // Only a plain word is capitalized; some findings start with a metric's key.
        let is_plain = [
            FindingId::SampleRatio.as_str(),
            FindingId::Unmatched.as_str(),
            FindingId::LinkConflicts.as_str(),
            FindingId::Edited.as_str(),
            FindingId::Dominated.as_str(),
            FindingId::SilentGuardrail.as_str(),
            FindingId::NoOutcomes.as_str(),
            FindingId::NoTraffic.as_str(),
            FindingId::NoValues.as_str(),
        ];

        let is_plain = is_plain.contains(&finding.id);
        let first = letters.next().map(|letter| {
            if is_plain {
                letter.to_ascii_uppercase()
            } else {
                letter
            }
        });

        let text = first.into_iter().chain(letters).chain(['.']).collect();
        Self {
            id: finding.id.to_owned(),
            text,
            blocks: finding.blocks,
        }
    }
}
