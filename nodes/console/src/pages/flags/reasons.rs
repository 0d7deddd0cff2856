//! Why a flag has a version. What featureops records of its own changes has the keys of metrics and generated variants,
//! so those reasons are written from the decision or the campaign's round.

use featureops_proto::internal::audit::kept_reason;
use featureops_proto::internal::words::ChangeKind;

use crate::pages::decisions;
use crate::pages::prelude::*;

/// Each decision carries all its inputs. Versions of older decisions show the recorded reason.
const DECISION_PAGES_MAX: usize = 10;

/// What has changed the page's flag automatically.
pub struct Causes {
    /// Newest first.
    decisions: Vec<v1::Decision>,
    rounds: Vec<v1::CampaignRound>,
}

impl Causes {
    /// Reads back to the version `oldest`.
    pub async fn read(cx: &Context, oldest: u64) -> Result<Self> {
        let mut decisions = Vec::new();
        let mut page_token = String::new();
        for _ in 0..DECISION_PAGES_MAX {
            let request = v1::ListDecisionsRequest {
                parent: cx.parent(),
                flag: cx.key().to_owned(),
                page_size: PAGE_SIZE,
                page_token,
                ..Default::default()
            };
            let page = cx.read_or_empty(request).await?;

            let last = page.decisions.last();
            let is_enough = last.is_some_and(|decision| decision.flag_version_after < oldest);
            decisions.extend(page.decisions);
            page_token = page.next_page_token;
            if is_enough || page_token.is_empty() {
                break;
            }
        }

        let request = v1::ListCampaignsRequest::default();
        let campaigns = cx.read_all_or_empty(request).await?.campaigns;
        let mut rounds = Vec::new();
        for listed in campaigns {
            if listed.flag == cx.key() {
                // The list has only a campaign's last round.
                let request = v1::GetCampaignRequest { name: listed.name };
                rounds.extend(cx.read_or_empty(request).await?.rounds);
            }
        }

        Ok(Self { decisions, rounds })
    }

    /// A reason that a person gave stays as `recorded`, and so does one whose cause is no longer kept.
    pub fn reason(&self, cx: &Context, version: &v1::FlagVersionRecord, recorded: &str) -> String {
        if recorded.is_empty() {
            return String::new();
        }

        if let Some(decision) = self.decision_of(version, recorded) {
            decisions::reason(cx, decision)
        } else if let Some(round) = self.round_started_by(version) {
            round_start(round)
        } else {
            recorded.to_owned()
        }
    }

    /// The decision of whose reason `recorded` is a copy. An approver's note is none.
    fn decision_of(
        &self,
        version: &v1::FlagVersionRecord,
        recorded: &str,
    ) -> Option<&v1::Decision> {
        self.decisions.iter().find(|decision| {
            // The end of an experiment does not name its decision.
            let may_be_cause = if version.decision.is_empty() {
                decision.flag_version_before < version.flag_version
            } else {
                decision.name == version.decision
            };
            may_be_cause && kept_reason(&decision.reason) == kept_reason(recorded)
        })
    }

    fn round_started_by(&self, version: &v1::FlagVersionRecord) -> Option<&v1::CampaignRound> {
        let is_automatic = version.principal.as_ref()?.kind() == v1::principal::Kind::System;
        let is_start = version.change == ChangeKind::Set || version.change == ChangeKind::Start;
        if !is_automatic || !is_start || !version.decision.is_empty() {
            return None;
        }

        let mut rounds = self.rounds.iter();
        rounds.find(|round| round.start_time == version.time)
    }
}

/// The changes below the reason show the new variants.
fn round_start(round: &v1::CampaignRound) -> String {
    let count = text::plural(round.variants.len() as u64, "variant");
    format!("Round {} of a campaign tests {count}.", round.number)
}
