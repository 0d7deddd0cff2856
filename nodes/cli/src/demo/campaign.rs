//! A campaign has finished its first round.

use featureops_decision::traffic::Behavior;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_terminal::failure::Failure;
use featureops_text::format::{Decimals::Fixed, percent, value_text};

use super::experiment::{STEP_HOURS, decisions_request};
use super::shop::WINDOW_DAYS;
use super::tally::{Tally, is_near};
use super::traffic::Traffic;
use super::{PARENT, TIMEOUT, Tour};
use crate::experiment::status::is_running;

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

pub struct Campaign {
    traffic: Traffic,
    tally: Tally,
    /// The tally as of the last step that the first round counted whole.
    first_round: Tally,
}

impl Campaign {
    /// Creates the campaign, and approves the texts of its first round.
    pub async fn start(tour: &mut Tour) -> Result<Self, Failure> {
        for command in [
            format!(
                "flag set {FLAG} --type string --variant control=Buy --default control --safe control --owner growth --display-name 'Checkout button' --description 'Text of the checkout button'"
            ),
            format!(
                "metric set checkout --kind proportion --window {WINDOW_DAYS}d --display-name 'Checkout rate'"
            ),
            format!(
                "metric set error --kind proportion --direction lower --window {WINDOW_DAYS}d --display-name 'Error rate'"
            ),
            format!(
                "campaign create {FLAG} --primary-metric checkout --guardrail error --idea '{IDEA}=Pay securely' --variants 3 --min-duration {WINDOW_DAYS}d"
            ),
        ] {
            tour.run(&command).await?;
        }

        wait_until(tour, |campaign| campaign.needs_approval).await?;
        tour.run(&format!("campaign approve {FLAG}")).await?;
        wait_until(tour, |campaign| !campaign.rounds.is_empty()).await?;
        Ok(Self {
            traffic: Traffic::new(tour, FLAG, 9).unpaced(),
            tally: Tally::default(),
            first_round: Tally::default(),
        })
    }

    pub async fn visit(&mut self, tour: &Tour, step: u32) -> Result<(), Failure> {
        // On a busy machine the days can pass faster than the node decides, which leaves no time to confirm.
        if step == CONFIRMING_STEP {
            let has_won = |list: &v1::ListDecisionsResponse| {
                list.decisions
                    .iter()
                    .any(|decision| decision.variant == IDEA)
            };

            tour.read_until(decisions_request(FLAG, 100), TIMEOUT, has_won)
                .await?;
        }

        for (visit, variant) in self
            .traffic
            .visit(VISITS_PER_STEP, step * STEP_HOURS)
            .await?
        {
            self.tally.expose(visit.user, &variant, step);
            let (conversion_rate, error_rate) = if variant == IDEA {
                (IDEA_RATE, 0.01)
            } else {
                (USUAL_RATE, 0.025)
            };

            let response = visit.respond(&Behavior {
                conversion_rate,
                error_rate,
                ..Behavior::default()
            });

            if response.revenue.is_some() {
                self.tally.track("checkout", visit.user, None, step);
            }
            if response.failed {
                self.tally.track("error", visit.user, None, step);
            }
        }

        self.traffic.report(self.tally.take_unreported()).await?;
        let request = v1::GetExperimentStatusRequest {
            name: names::child(PARENT, "experiments", format!("{FLAG}-round-1")),
        };
        let is_counted = |status: &v1::ExperimentStatus| status.exposed_units == self.tally.users();
        let status = tour
            .read_until(request, TIMEOUT, |status| {
                is_counted(status) || !is_running(status)
            })
            .await?;

        if is_counted(&status) {
            self.first_round.clone_from(&self.tally);
        } else if is_running(&status) {
            return Err(Failure::internal(
                "the node's count of the campaign's users differs from the shop's",
            ));
        }

        Ok(())
    }

    pub async fn present(self, tour: &mut Tour) -> Result<(), Failure> {
        tour.screen.scene(
"A campaign keeps testing",
"The shop wants its checkout button to keep improving. It has one idea, \"Pay securely\", and has started a campaign: a series of experiments that featureops plans and runs.",
);

        tour.announce(&format!("campaign status {FLAG}")).await?;
        let has_ended = |campaign: &v1::Campaign| {
            campaign
                .rounds
                .first()
                .is_some_and(|round| round.outcome() != Outcome::Running)
        };

        let round = wait_until(tour, has_ended)
            .await?
            .rounds
            .into_iter()
            .next()
            .unwrap_or_default();

        let results = round.results.clone().unwrap_or_default();
        let has_true_lift = results
            .lifts
            .get(IDEA)
            .is_some_and(|lift| covers(lift, IDEA_RATE / USUAL_RATE));

        tour.check(
            round.winner == IDEA && has_true_lift,
            "the shop's idea wins the first round, and its interval has the true lift",
        );

        // The round can end during a step, and its estimates allow for the changing split, so no figure is exact.
        let tally = &self.first_round;
        let last_step = tally.last_complete_step();
        let rate = |variant: &str| tally.mean(variant, "checkout", last_step);
        tour.check(
            results.users.abs_diff(tally.users()) <= VISITS_PER_STEP,
            "the round has the shop's users",
        );

        let has_lifts = results
            .lifts
            .iter()
            .all(|(variant, lift)| covers(lift, rate(variant) / rate("control")));

        tour.check(has_lifts, "each interval of the round has the shop's lift");
        let regret = 1.0 - tally.overall_mean("checkout", last_step) / rate(IDEA);
        tour.check(
            is_near(results.regret, regret, 0.15),
            "the round has the shop's regret",
        );

        let text_of = |variant: &v1::CampaignVariant| {
            variant.value.as_ref().map(value_text).unwrap_or_default()
        };
        let line = |text: String, variant: &str| {
            format!(
                "{text:<20}{} of its users checked out",
                percent(rate(variant), Fixed(0))
            )
        };
        let tested = round
            .variants
            .iter()
            .map(|variant| line(text_of(variant), &variant.variant));
        tour.screen.tell("featureops wrote two more texts, and tested all three against the old one after a person approved them:");
        tour.screen.list(
            [line("\"Buy\" (old)".to_owned(), "control")]
                .into_iter()
                .chain(tested),
        );

        let campaign = wait_until(tour, |campaign| campaign.proposal.is_some()).await?;
        let proposed = Vec::from_iter(
            campaign
                .proposal
                .iter()
                .flat_map(|round| &round.variants)
                .map(text_of),
        );
        tour.check(
            round.variants.len() == 3 && !proposed.is_empty(),
            "the campaign tests three texts, and proposes more",
        );
        if round.winner == IDEA {
            tour.screen.result(&format!(
                "\"Pay securely\" won, and featureops shipped it. For the next round, it asks a person to approve {}.",
                proposed.join(", ")
            ));
        }

        Ok(())
    }
}

/// Whether the interval of a lift includes this ratio of two rates.
fn covers(lift: &v1::CampaignLift, ratio: f64) -> bool {
    (lift.lower..=lift.upper).contains(&(ratio - 1.0))
}

/// Returns the campaign once the condition holds, or as it is after the timeout.
async fn wait_until(
    tour: &Tour,
    holds: fn(&v1::Campaign) -> bool,
) -> Result<v1::Campaign, Failure> {
    tour.read_until(
        v1::GetCampaignRequest {
            name: NAME.to_owned(),
        },
        TIMEOUT,
        holds,
    )
    .await
}
