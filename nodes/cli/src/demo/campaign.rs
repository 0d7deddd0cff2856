//! A campaign has finished its first round, and past results suggest the next experiment.

use featureops_decision::traffic::Behavior;
use featureops_proto::v1;
use featureops_proto::v1::campaign_round::Outcome;

use super::experiment::{STEP_HOURS, decisions_request};
use super::shop::WINDOW_DAYS;
use super::traffic::{Traffic, outcome};
use super::{PARENT, TIMEOUT, Tour};
use crate::failure::Failure;

const FLAG: &str = "checkout-button";
const NAME: &str = "environments/production/campaigns/checkout-button";
/// The shop's own idea, which its visitors prefer.
const IDEA: &str = "secure";
/// Checkouts per visit.
const IDEA_RATE: f64 = 0.25;
const USUAL_RATE: f64 = 0.10;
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

impl Campaign {
    /// Creates the campaign, and approves the texts of its first round.
    pub async fn start(tour: &mut Tour) -> Result<Self, Failure> {
        for command in [
            format!(
                "flag set {FLAG} --type string --variant control=Buy --default control --safe control --owner growth --description 'Text of the checkout button'"
            ),
            format!("metric set checkout --kind proportion --window {WINDOW_DAYS}d"),
            format!("metric set error --kind proportion --direction lower --window {WINDOW_DAYS}d"),
            format!(
                "campaign create {FLAG} --primary-metric checkout --guardrail error --idea '{IDEA}=Pay securely' --variants 3 --min-duration {WINDOW_DAYS}d"
            ),
        ] {
            tour.run(&command).await?;
        }
        wait_until(tour, |campaign| campaign.needs_approval).await?;
        tour.run(&format!("campaign approve {FLAG}")).await?;
        wait_until(tour, |campaign| !campaign.rounds.is_empty()).await?;
        Ok(Self(Traffic::new(tour, FLAG, 9).unpaced()))
    }

    pub async fn visit(&mut self, tour: &Tour, step: u32) -> Result<(), Failure> {
        // On a busy machine the days can pass faster than the node decides, which leaves no time to confirm.
        if step == CONFIRMING_STEP {
            let has_won = |list: &v1::ListDecisionsResponse| {
                list.decisions.iter().any(|decision| decision.variant == IDEA)
            };
            tour.read_until(decisions_request(FLAG, 100), TIMEOUT, has_won).await?;
        }
        let mut outcomes = Vec::new();
        for (visit, variant) in self.0.visit(VISITS_PER_STEP, step * STEP_HOURS).await? {
            let (conversion_rate, error_rate) =
                if variant == IDEA { (IDEA_RATE, 0.01) } else { (USUAL_RATE, 0.025) };
            let response = visit.respond(&Behavior { conversion_rate, error_rate, ..Behavior::default() });
            outcomes.extend(response.revenue.map(|_| outcome("checkout", visit.user, 1.0)));
            outcomes.extend(response.failed.then(|| outcome("error", visit.user, 1.0)));
        }
        self.0.report(outcomes).await
    }
}

/// Returns the campaign once the condition holds, or as it is after the timeout.
async fn wait_until(tour: &Tour, holds: fn(&v1::Campaign) -> bool) -> Result<v1::Campaign, Failure> {
    tour.read_until(v1::GetCampaignRequest { name: NAME.to_owned() }, TIMEOUT, holds).await
}

pub async fn present(tour: &mut Tour) -> Result<(), Failure> {
    tour.screen.heading("A campaign keeps testing");
    let has_ended = |campaign: &v1::Campaign| {
        campaign.rounds.first().is_some_and(|own| own.outcome() != Outcome::Running)
    };
    let campaign = wait_until(tour, has_ended).await?;
    let round = campaign.rounds.first().filter(|round| round.winner == IDEA);
    let lift = round.and_then(|round| round.results.as_ref()?.lifts.get(IDEA));
    let has_true_lift =
        lift.is_some_and(|lift| (lift.lower..=lift.upper).contains(&(IDEA_RATE / USUAL_RATE - 1.0)));
    tour.check(has_true_lift, "the shop's idea wins the first round, and its interval has the true lift");
    tour.show(&format!("campaign status {FLAG}")).await?;
    suggest_experiments(tour).await
}

async fn suggest_experiments(tour: &mut Tour) -> Result<(), Failure> {
    tour.screen.heading("Past results suggest what to try next");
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
    tour.show("design goal 'raise purchases' --limit 2").await
}
