//! Part 7 of the tour: a campaign has finished its first round, and past results suggest the next experiment.

use std::collections::BTreeMap;
use std::time::Duration;

use featureops_decision::traffic::Behavior;
use featureops_proto::v1;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::metric::{Direction, Kind};

use super::experiment::{STEP_HOURS, decisions};
use super::traffic::{Traffic, outcome};
use super::{PARENT, TIMEOUT, Tour, shop};
use crate::failure::Failure;

const FLAG: &str = "checkout-button";
const NAME: &str = "environments/production/campaigns/checkout-button";
/// The shop's own idea, which its visitors prefer.
const IDEA: &str = "secure";
const VISITS_PER_STEP: u64 = 450;
/// By the sixth day, the idea has won and its confirmation has begun.
const CONFIRMING_STEP: u32 = 6 * 24 / STEP_HOURS;
/// The shop's experiments from before it used featureops: id, description, lift of purchases and its standard error.
const PAST: [(&str, &str, f64, f64); 8] = [
    ("guest-checkout", "Guest checkout option", 0.11, 0.03),
    ("short-address", "Fewer fields in the checkout's address form", 0.07, 0.02),
    ("security-seal", "Security seal on the checkout page", 0.05, 0.02),
    ("reviews", "Customer reviews on the product page", 0.06, 0.025),
    ("cart-timer", "Countdown timer in the cart", -0.04, 0.02),
    ("low-stock", "Low stock warning on the product page", 0.0, 0.02),
    ("larger-photos", "Larger product photos", 0.01, 0.02),
    ("exit-popup", "Newsletter popup when leaving the cart", -0.02, 0.015),
];

pub struct Campaign(Traffic);

async fn read(tour: &Tour) -> Result<v1::Campaign, Failure> {
    let request = v1::GetCampaignRequest { name: NAME.to_owned() };
    tour.call(request).await
}

impl Campaign {
    /// Creates the campaign, and approves the texts of its first round.
    pub async fn start(tour: &Tour) -> Result<Self, Failure> {
        let button = v1::Flag {
            r#type: v1::ValueType::String as i32,
            variants: BTreeMap::from([("control".to_owned(), "Buy".into())]),
            default_variant: Some("control".to_owned()),
            safe_variant: Some("control".to_owned()),
            ..shop::flag(FLAG, "growth", "Text of the checkout button", &[])?
        };
        shop::set_flag(tour, button).await?;
        shop::set_metric(tour, "checkout", Kind::Proportion, Direction::HigherIsBetter).await?;
        let idea = Some("Pay securely".into());
        let campaign = v1::Campaign {
            name: NAME.to_owned(),
            flag: FLAG.to_owned(),
            primary_metric: "checkout".to_owned(),
            guardrails: vec![v1::Guardrail { metric: "error".to_owned(), ..Default::default() }],
            ideas: vec![v1::CampaignVariant { variant: IDEA.to_owned(), value: idea, ..Default::default() }],
            variants_per_round: 3,
            min_duration_seconds: i64::from(shop::WINDOW_DAYS) * 86_400,
            ..Default::default()
        };
        let request = v1::CreateCampaignRequest { campaign: Some(campaign), ..Default::default() };
        tour.call(request).await?;
        wait_until(tour, |campaign| campaign.needs_approval).await?;
        let request = v1::ReviewCampaignRequest { name: NAME.to_owned(), ..Default::default() };
        tour.call(request).await?;
        wait_until(tour, |campaign| !campaign.rounds.is_empty()).await?;
        Ok(Self(Traffic::new(tour, FLAG, 9).unpaced()))
    }

    pub async fn visit(&mut self, tour: &Tour, step: u32) -> Result<(), Failure> {
        // On a busy machine the days can pass faster than the node decides, which leaves no time to confirm.
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while step == CONFIRMING_STEP && tokio::time::Instant::now() < deadline {
            if decisions(tour, FLAG, 100).await?.iter().any(|decision| decision.variant == IDEA) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let mut outcomes = Vec::new();
        for (visit, variant) in self.0.visit(VISITS_PER_STEP, step * STEP_HOURS).await? {
            let (conversion_rate, error_rate) = if variant == IDEA { (0.25, 0.01) } else { (0.10, 0.025) };
            let response = visit.respond(&Behavior { conversion_rate, error_rate, ..Behavior::default() });
            outcomes.extend(response.revenue.map(|_| outcome("checkout", visit.user, 1.0)));
            outcomes.extend(response.failed.then(|| outcome("error", visit.user, 1.0)));
        }
        self.0.report(outcomes).await
    }
}

/// Returns the campaign once the condition holds, or as it is after the timeout.
async fn wait_until(tour: &Tour, holds: fn(&v1::Campaign) -> bool) -> Result<v1::Campaign, Failure> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let campaign = read(tour).await?;
        if holds(&campaign) || tokio::time::Instant::now() > deadline {
            return Ok(campaign);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub async fn present(tour: &mut Tour) -> Result<(), Failure> {
    tour.screen.heading("7. A campaign keeps testing, and past results suggest what to try next");
    let has_ended = |campaign: &v1::Campaign| {
        campaign.rounds.first().is_some_and(|own| own.outcome() != Outcome::Running)
    };
    let campaign = wait_until(tour, has_ended).await?;
    tour.check(has_ended(&campaign), "the campaign finishes its first round");
    tour.show(&["campaign", "status", FLAG]).await?;

    let entries = PAST.map(|(id, description, lift, standard_error)| {
        let (metric, variant) = ("purchase".to_owned(), "new".to_owned());
        let effects = vec![v1::MemoryEffect { metric, variant, lift, standard_error, ..Default::default() }];
        v1::MemoryEntry {
            id: id.to_owned(),
            description: description.to_owned(),
            effects,
            ..Default::default()
        }
    });
    let name = format!("{PARENT}/memory-imports/simulated-past");
    let request = v1::ImportMemoryRequest { name, entries: entries.into(), ..Default::default() };
    tour.call(request).await?;
    tour.show(&["design", "goal", "raise purchases", "--limit", "2"]).await
}
