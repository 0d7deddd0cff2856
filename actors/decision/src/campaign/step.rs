//! What a campaign does next.

use featureops_proto::v1::CampaignResults;

use super::selection::Plan;

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Nothing to do; the text is the campaign's status.
    Wait(String),
    Pause(String),
    Propose(Plan),
    StartRound,
    EndRound(CampaignResults),
}
