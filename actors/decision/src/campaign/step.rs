//! What a campaign does next.

use featureops_proto::v1::CampaignResults;

use featureops_proto::timestamp;
use featureops_proto::v1::TimedStatus;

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

/// A step, and the parts of its status if that ends with a time.
pub(super) type Next = (Step, Option<TimedStatus>);

pub(super) fn wait(status: String) -> Next {
    (Step::Wait(status), None)
}

/// Waits with a status of `lead` and the time, if there is one.
pub(super) fn wait_until(lead: String, time_ms: Option<i64>) -> Next {
    let Some(time) = time_ms.map(timestamp) else {
        return wait(lead);
    };
    let step = Step::Wait(format!("{lead} {time}"));
    let time = Some(time);
    (step, Some(TimedStatus { lead, time }))
}
