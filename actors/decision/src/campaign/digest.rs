//! The digest of an environment's automatic decisions, rendered from numbers.

use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::{Campaign, Decision, DecisionDigest, DigestEntry};
use featureops_proto::{Collection, id_of, timestamp, unix_ms};

const MAX_ENTRIES: usize = 100;

/// Summarizes decisions, given newest first, and campaigns with their scorecards.
pub fn digest<'a>(
    decisions: impl Iterator<Item = &'a Decision>,
    campaigns: Vec<Campaign>,
    start_ms: i64,
    end_ms: i64,
) -> DecisionDigest {
    let mut digest = DecisionDigest {
        start_time: Some(timestamp(start_ms)),
        end_time: Some(timestamp(end_ms)),
        ..DecisionDigest::default()
    };

    for decision in decisions {
        if decision.status() == Status::Proposed && digest.pending.len() < MAX_ENTRIES {
            digest.pending.push(decision.name.clone());
        }
        if decision
            .resolve_time
            .or(decision.time)
            .is_some_and(|time| unix_ms(&time) >= start_ms)
        {
            count(&mut digest, decision);
        }
    }

    let waiting = campaigns
        .iter()
        .filter(|campaign| campaign.needs_approval)
        .take(MAX_ENTRIES);

    digest
        .pending
        .extend(waiting.map(|campaign| campaign.name.clone()));
    let applied: Vec<String> = digest
        .applied
        .iter()
        .map(|(action, count)| format!("{action} {count}"))
        .collect();

    digest.summary.push(format!(
        "Decisions applied: {}. Reverted: {}. Rejected: {}. Decisions and campaigns waiting for approval: {}, not counting change requests.",
        if applied.is_empty() {
            "none".to_owned()
        } else {
            applied.join(", ")
        },
        digest.reverted,
        digest.rejected,
        digest.pending.len()
    ));

    for campaign in campaigns {
        let id = campaign.name.rsplit('/').next().unwrap_or_default();
        let state = campaign.state().as_str_name().to_lowercase();
        digest.summary.push(format!(
            "Campaign {id} on {} is {state}. {}",
            campaign.flag,
            achievement(&campaign)
        ));

        digest.campaigns.push(Campaign {
            ideas: Vec::new(),
            blocked: Vec::new(),
            rounds: Vec::new(),
            ..campaign
        });
    }

    digest
}

fn count(digest: &mut DecisionDigest, decision: &Decision) {
    // A guardrail's hold, step-down or removal is stored as a reallocation, but is not routine.
    let guard = if decision.action() == Action::Reallocate {
        decision.guard.as_ref()
    } else {
        None
    };
    let action = match guard {
        Some(guard) if guard.release => "release",
        Some(guard) if guard.advance => "advance",
        Some(guard) if guard.action == 0 => {
            guard.turn().as_str_name().trim_start_matches("GUARD_TURN_")
        }
        Some(guard) => guard.action().as_str_name(),
        None => decision.action().as_str_name(),
    };

    let action = action.trim_start_matches("GUARD_ACTION_").to_lowercase();
    let status = decision.status();
    match status {
        Status::Applied => *digest.applied.entry(action.clone()).or_default() += 1,
        Status::Reverted => digest.reverted += 1,
        Status::Rejected => digest.rejected += 1,
        _ => return,
    }

    if (decision.action() != Action::Reallocate || guard.is_some() || status == Status::Reverted)
        && digest.highlights.len() < MAX_ENTRIES
    {
        digest.highlights.push(DigestEntry {
            decision: decision.name.clone(),
            flag: id_of(&decision.flag, Collection::Flags).to_owned(),
            action,
            status: status.as_str_name().to_lowercase(),
            reason: decision.reason.clone(),
            time: decision.time,
        });
    }
}

/// A campaign's scorecard in sentences.
#[must_use]
pub fn achievement(campaign: &Campaign) -> String {
    let score = campaign.scorecard.clone().unwrap_or_default();
    let percent = |share: f64| format!("{:.1}%", 100.0 * share);
    let counts = format!(
        "Shipped: {}, reverted: {}, stopped for harm: {}.",
        score.shipped, score.reverted, score.harmful
    );

    let Some(lift) = score.holdout_lift else {
        return format!("{counts} No lift has been measured against a holdout.");
    };
    // A campaign's lifts are signed so that more is better, also for a metric that should fall.
    let (verb, estimate, lower, upper) = if lift.estimate < 0.0 {
        ("worsens", -lift.estimate, -lift.upper, -lift.lower)
    } else {
        ("improves", lift.estimate, lift.lower, lift.upper)
    };
    let predicted = score.predicted_lift.map(|lift| {
        format!(
            "; the promotions predicted an improvement of {}",
            percent(lift)
        )
    });
    format!(
        "{counts} Against the holdout, {} {verb} {} by {} (95% interval {} to {}){}.",
        score.measured_variant,
        campaign.primary_metric,
        percent(estimate),
        percent(lower),
        percent(upper),
        predicted.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{GuardAction, GuardDecision};

    use super::*;

    #[test]
    fn a_gain_in_a_metric_that_should_fall_reads_as_an_improvement() {
        let text = |estimate: f64| {
            let lift = featureops_proto::v1::CampaignLift {
                estimate,
                standard_error: 0.05,
                lower: estimate - 0.1,
                upper: estimate + 0.1,
            };
            let scorecard = featureops_proto::v1::CampaignScorecard {
                holdout_lift: Some(lift),
                measured_variant: "short".into(),
                ..Default::default()
            };
            achievement(&Campaign {
                primary_metric: "refund".into(),
                scorecard: Some(scorecard),
                ..Campaign::default()
            })
        };

        assert!(
            text(0.4).ends_with("short improves refund by 40.0% (95% interval 30.0% to 50.0%).")
        );
        assert!(
            text(-0.3).ends_with("short worsens refund by 30.0% (95% interval 20.0% to 40.0%).")
        );
    }

    #[test]
    fn a_step_down_is_listed_and_a_bandits_reallocation_is_only_counted() {
        let step_down = GuardDecision {
            action: GuardAction::StepDown.into(),
            ..GuardDecision::default()
        };

        let decisions =
            [(Some(step_down), 3_000), (None, 2_000), (None, 1_000)].map(|(guard, time_ms)| {
                Decision {
                    action: Action::Reallocate.into(),
                    status: Status::Applied.into(),
                    time: Some(timestamp(time_ms)),
                    guard,
                    ..Decision::default()
                }
            });

        let digest = digest(decisions.iter(), Vec::new(), 2_000, 4_000);
        assert_eq!(
            (digest.applied["step_down"], digest.applied["reallocate"]),
            (1, 1)
        );

        assert_eq!(
            (
                digest.highlights.len(),
                digest.highlights[0].action.as_str()
            ),
            (1, "step_down")
        );
    }
}
