//! The autopilot finds the best of four buttons and ships it.

use std::collections::BTreeMap;
use std::time::Duration;

use featureops_proto::internal::names;
use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::v1::{self, ExperimentStatus};
use featureops_terminal::failure::Failure;
use featureops_text::format::{Decimals::Fixed, percent};

use super::campaign::Campaign;
use super::offer::Offer;
use super::shop::{self, BEST, BUTTONS, WINDOW_DAYS};
use super::tally::Tally;
use super::traffic::Traffic;
use super::{PARENT, TIMEOUT, Tour};
use crate::experiment::status::is_running;

/// Leaves time beyond the default minimum duration.
pub const START_DAYS_AGO: i64 = 13;
const MIN_HOURS: u32 = 7 * 24;
const FLAG: &str = "buy-button";
pub const STEP_HOURS: u32 = 6;
/// The last one ends six hours before the present.
const STEPS: u32 = START_DAYS_AGO as u32 * 24 / STEP_HOURS - 1;
const VISITS_PER_STEP: u64 = 750;
/// The share of new users that the best button must reach, in basis points. Control keeps as much.
const LEADING: u32 = 3_500;
/// A promotion needs a result of the current time, which takes a moment to compute.
const PAUSE: Duration = Duration::from_secs(2);

struct ProductPage {
    traffic: Traffic,
    tally: Tally,
    /// Users and order values, by the step in which they will buy.
    orders: BTreeMap<u32, Vec<(u64, f64)>>,
}

impl ProductPage {
    /// Returns the status once the node has counted the visits, or the experiment has ended.
    async fn visit(&mut self, tour: &Tour, step: u32) -> Result<ExperimentStatus, Failure> {
        for (visit, variant) in self
            .traffic
            .visit(VISITS_PER_STEP, step * STEP_HOURS)
            .await?
        {
            self.tally.expose(visit.user, &variant, step);
            let response = visit.respond(&shop::behavior(&variant));
            if let Some(revenue) = response.revenue {
                let due = step + response.delay_hours / STEP_HOURS;
                self.orders
                    .entry(due)
                    .or_default()
                    .push((visit.user, revenue.round()));
            }
        }

        for (user, revenue) in self.orders.remove(&step).unwrap_or_default() {
            self.tally.track("purchase", user, None, step);
            self.tally.track("revenue", user, Some(revenue), step);
        }

        self.traffic.report(self.tally.take_unreported()).await?;
        let is_counted =
            |status: &ExperimentStatus| self.tally.equals_counts(status) || !is_running(status);
        let status = tour
            .read_until(status_request(), TIMEOUT, is_counted)
            .await?;
        if !is_counted(&status) {
            return Err(Failure::internal(
                "the node's counts of users and buyers differ from the shop's",
            ));
        }

        Ok(status)
    }
}

fn status_request() -> v1::GetExperimentStatusRequest {
    v1::GetExperimentStatusRequest {
        name: names::child(PARENT, "experiments", format!("{FLAG}-test")),
    }
}

/// The newest first.
pub fn decisions_request(flag: &str, page_size: i32) -> v1::ListDecisionsRequest {
    v1::ListDecisionsRequest {
        parent: PARENT.to_owned(),
        flag: flag.to_owned(),
        page_size,
        ..Default::default()
    }
}

async fn ends_within(tour: &Tour, time: Duration) -> Result<bool, Failure> {
    Ok(!is_running(
        &tour
            .read_until(status_request(), time, |status| !is_running(status))
            .await?,
    ))
}

async fn start(tour: &mut Tour) -> Result<(), Failure> {
    let rates = BUTTONS
        .map(|button| format!("{} {:.0}%", button.variant, 100.0 * button.buys))
        .join(", ");
    tour.screen.scene(
        "The autopilot finds the best button",
        &format!("The shop wants to know which of four buy buttons sells most. featureops does not know their true chances of a purchase per visit: {rates}."),
    );

    tour.run("history set --on").await?;
    let variants = BUTTONS
        .map(|button| format!("--variant {}", button.variant))
        .join(" ");
    tour.run(&format!("flag create {FLAG} {variants}")).await?;
    tour.run(&format!(
        "flag set {FLAG} --update --owner growth --display-name 'Buy button' --description 'Style of the button on product pages'"
    ))
    .await?;

    tour.announce(&format!(
        "experiment run {FLAG} --metric purchase --window {WINDOW_DAYS}d --autopilot"
    ))
    .await?;
    tour.run("metric set purchase --display-name 'Purchase rate'")
        .await?;

    tour.screen.tell(
        "featureops sends more new users to the leading button, and drops the hopeless ones:",
    );
    tour.screen.say("");
    Ok(())
}

/// The shop's records of the experiments, which run during the same days.
pub struct Records {
    pub buttons: Tally,
    pub offer: Offer,
    pub campaign: Campaign,
}

pub async fn run(tour: &mut Tour) -> Result<Records, Failure> {
    start(tour).await?;
    let mut offer = Offer::start(tour).await?;
    let mut campaign = Campaign::start(tour).await?;

    // The first visitor must already see the experiments.
    tour.skip_to(START_DAYS_AGO * DAY_MS - 1_000).await?;
    let mut page = ProductPage {
        traffic: Traffic::new(tour, FLAG, 0),
        tally: Tally::default(),
        orders: BTreeMap::new(),
    };

    let mut has_led = false;
    let mut has_ended = false;
    for step in 0..STEPS {
        let hours = (step + 1) * STEP_HOURS;
        offer.visit(tour, step).await?;
        campaign.visit(tour, step).await?;
        let status = if has_ended {
            None
        } else {
            Some(page.visit(tour, step).await?)
        };

        tour.skip_to(START_DAYS_AGO * DAY_MS - i64::from(hours) * HOUR_MS)
            .await?;
        let Some(status) = status.filter(is_running) else {
            has_ended = true;
            continue;
        };

        has_led |= [0, BEST].iter().all(|arm| {
            status
                .arms
                .get(*arm)
                .is_some_and(|arm| arm.weight_basis_points > LEADING)
        });

        tour.screen.show(&status, hours);
        has_ended =
            hours >= MIN_HOURS && hours.is_multiple_of(24) && ends_within(tour, PAUSE).await?;
    }

    ends_within(tour, TIMEOUT).await?;
    let best = BUTTONS.get(BEST).map_or("", |button| button.variant);
    let shipped = page.traffic.all_get(best).await?;
    tour.screen.result(&if shipped {
        let [of_best, of_control] = [best, "control"].map(|variant| percent(page.tally.mean(variant, "purchase", page.tally.last_complete_step()), Fixed(0)));
        format!("{of_best} of the users who saw '{best}' bought something, against {of_control} of those who saw the old button. featureops confirmed that lead on new users, and gave '{best}' to everyone.")
    } else {
        "featureops has not shipped a winner yet.".to_owned()
    });

    tour.check(has_led, "the best button and control get most new users");
    tour.check(shipped, "the best button ships to everyone");
    Ok(Records {
        buttons: page.tally,
        offer,
        campaign,
    })
}
