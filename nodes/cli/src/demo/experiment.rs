//! Part 1 of the tour: a bandit finds the best of four buttons, confirms it and ships it.

use std::collections::BTreeMap;
use std::time::Duration;

use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{self, AutonomyLevel, ExperimentStatus};
use featureops_state::learning::{DAY_MS, HOUR_MS};
use featureops_text::stored::display;
use tokio::time::Instant;

use super::campaign::Campaign;
use super::offer::Offer;
use super::shop::{self, BEST, BUTTONS};
use super::traffic::{Traffic, outcome};
use super::{PARENT, TIMEOUT, Tour};
use crate::experiment::status::is_running;
use crate::failure::Failure;

/// Leaves time beyond the default minimum duration of seven days.
pub const START_DAYS_AGO: i64 = 13;
const FLAG: &str = "buy-button";
const NAME: &str = "environments/production/experiments/buy-button";
pub const STEP_HOURS: u32 = 6;
/// The last one ends six hours before the present.
const STEPS: u32 = START_DAYS_AGO as u32 * 24 / STEP_HOURS - 1;
const VISITS_PER_STEP: u64 = 750;
/// The share of new users that the best button must reach, in basis points.
const CONVERGED: u32 = 8_000;
/// Control's share during a confirmation.
const HALF: u32 = 5_000;
const PAUSE: Duration = Duration::from_secs(2);

/// The shop's own record of its users, to compare with the node's counts.
#[derive(Default)]
struct Users {
    /// With the step of their first visit.
    exposed: BTreeMap<u64, u32>,
    /// With the steps from their first visit to their first purchase.
    bought: BTreeMap<u64, u32>,
    /// Users and order values, by the step in which they will buy.
    orders: BTreeMap<u32, Vec<(u64, f64)>>,
}

impl Users {
    async fn visit(&mut self, traffic: &mut Traffic, step: u32) -> Result<(), Failure> {
        let mut outcomes = Vec::new();
        for (visit, variant) in traffic.visit(VISITS_PER_STEP, step * STEP_HOURS).await? {
            self.exposed.entry(visit.user).or_insert(step);
            let response = visit.respond(&shop::behavior(&variant));
            if response.failed {
                outcomes.push(outcome("error", visit.user, 1.0));
            }
            if let Some(revenue) = response.revenue {
                let due = step + response.delay_hours / STEP_HOURS;
                self.orders.entry(due).or_default().push((visit.user, revenue.round()));
            }
        }
        for (user, revenue) in self.orders.remove(&step).unwrap_or_default() {
            let age = step - self.exposed.get(&user).unwrap_or(&step);
            self.bought.entry(user).or_insert(age);
            outcomes.extend([outcome("purchase", user, 1.0), outcome("revenue", user, revenue)]);
        }
        traffic.report(outcomes).await
    }

    /// Waits until the node has counted these users and buyers, or the experiment has ended.
    async fn counted(&self, tour: &Tour) -> Result<ExperimentStatus, Failure> {
        let within = |steps: u32| self.bought.values().filter(|age| **age <= steps).count() as u64;
        // A purchase in the window's last step may fall on either side of its end.
        let last = shop::WINDOW_DAYS * 24 / STEP_HOURS;
        let (sent, deadline) =
            ((self.exposed.len() as u64, within(last - 1)..=within(last)), Instant::now() + TIMEOUT);
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let status = status(tour).await?;
            let bought: f64 = status.arms.iter().filter_map(|arm| arm.metrics.first()).map(|m| m.total).sum();
            let counted = (status.exposed_units, bought as u64);
            if (counted.0 == sent.0 && sent.1.contains(&counted.1)) || !is_running(&status) {
                return Ok(status);
            }
            if Instant::now() > deadline {
                return Err(Failure::internal(format!(
                    "users and buyers: sent {sent:?}, counted {counted:?}"
                )));
            }
        }
    }
}

async fn status(tour: &Tour) -> Result<ExperimentStatus, Failure> {
    let request = v1::GetExperimentStatusRequest { name: NAME.to_owned() };
    tour.call(request).await
}

/// The newest first.
pub async fn decisions(tour: &Tour, flag: &str, page_size: i32) -> Result<Vec<v1::Decision>, Failure> {
    let (parent, flag) = (PARENT.to_owned(), flag.to_owned());
    let request = v1::ListDecisionsRequest { parent, flag, page_size, ..Default::default() };
    Ok(tour.call(request).await?.decisions)
}

async fn ends_within(tour: &Tour, time: Duration) -> Result<bool, Failure> {
    let deadline = Instant::now() + time;
    while is_running(&status(tour).await?) {
        if Instant::now() > deadline {
            return Ok(false);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(true)
}

pub async fn run(tour: &mut Tour) -> Result<(), Failure> {
    let rates: Vec<String> =
        BUTTONS.iter().map(|button| format!("{} {:.0}%", button.variant, 100.0 * button.buys)).collect();
    tour.screen.heading("1. An experiment finds its winner and ships it");
    tour.screen.say(&format!(
        "A bandit tests four buttons on autopilot. It does not know their purchase rates per visit:\n{}.\n",
        rates.join(", ")
    ));
    start(tour).await?;
    // The test of the next part and the campaign run during the same days.
    let (mut offer, mut campaign) = (Offer::start(tour).await?, Campaign::start(tour).await?);
    // The first visitor must already see the experiments.
    tour.skip_to(START_DAYS_AGO * DAY_MS - 1_000).await?;
    let (mut traffic, mut users, mut peak) = (Traffic::new(tour, FLAG, 0), Users::default(), 0_u32);
    let mut steps = 0..STEPS;
    for step in steps.by_ref() {
        offer.visit(step).await?;
        campaign.visit(tour, step).await?;
        users.visit(&mut traffic, step).await?;
        let (status, hours) = (users.counted(tour).await?, (step + 1) * STEP_HOURS);
        tour.skip_to(START_DAYS_AGO * DAY_MS - i64::from(hours) * HOUR_MS).await?;
        if !is_running(&status) {
            break;
        }
        peak = peak.max(status.arms.get(BEST).map_or(0, |arm| arm.weight_basis_points));
        tour.screen.show(&status, hours);
        // A promotion needs a result of the current time, which takes a moment to compute.
        let is_confirming = status.arms.first().is_some_and(|control| control.weight_basis_points == HALF);
        if is_confirming && hours % 24 == 0 && ends_within(tour, PAUSE).await? {
            break;
        }
    }
    ends_within(tour, TIMEOUT).await?;
    for decision in decisions(tour, FLAG, 1).await? {
        tour.screen.say(&format!("\nLast decision: {}", display(&decision.reason)));
        for sentence in &decision.narrative {
            tour.screen.say(&format!("  {}", display(&sentence.text)));
        }
    }
    let shipped = traffic.all_get(BUTTONS.get(BEST).map_or("", |button| button.variant)).await?;
    tour.check(peak > CONVERGED, "the best button gets over 80% of new users");
    tour.check(shipped, "the best button ships to everyone");
    for step in steps {
        offer.visit(step).await?;
        campaign.visit(tour, step).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
        tour.skip_to(START_DAYS_AGO * DAY_MS - i64::from((step + 1) * STEP_HOURS) * HOUR_MS).await?;
    }
    Ok(())
}

async fn start(tour: &Tour) -> Result<(), Failure> {
    let settings = Some(v1::HistorySettings { enabled: true, ..Default::default() });
    let request = v1::SetHistoryRequest { settings, ..Default::default() };
    tour.call(request).await?;
    let flag = v1::Flag {
        r#type: v1::ValueType::String as i32,
        variants: BUTTONS.iter().map(|button| (button.variant.to_owned(), button.variant.into())).collect(),
        default_variant: Some("control".to_owned()),
        safe_variant: Some("control".to_owned()),
        purpose: v1::Purpose::Experiment as i32,
        ..shop::flag(FLAG, "growth", "Style of the button on product pages", &[])?
    };
    shop::set_flag(tour, flag).await?;
    shop::set_metric(tour, "purchase", Kind::Proportion, Direction::HigherIsBetter).await?;
    shop::set_metric(tour, "revenue", Kind::Mean, Direction::HigherIsBetter).await?;
    shop::set_metric(tour, "error", Kind::Proportion, Direction::LowerIsBetter).await?;
    let experiment = v1::Experiment {
        name: NAME.to_owned(),
        flag: FLAG.to_owned(),
        arms: BUTTONS
            .iter()
            .map(|button| v1::Arm { variant: button.variant.to_owned(), established: true })
            .collect(),
        primary_metric: "purchase".to_owned(),
        secondary_metrics: vec!["revenue".to_owned()],
        guardrails: vec![v1::Guardrail {
            metric: "error".to_owned(),
            limit_basis_points: 1_000,
            ..Default::default()
        }],
        dimensions: vec!["country".to_owned(), "platform".to_owned()],
        hypothesis: "A more visible buy button raises purchases".to_owned(),
        // Control needs enough users for the winner to be proven.
        control_floor_basis_points: 1_000,
        planned_units: 10_000,
        seed: 1,
        ..v1::Experiment::default()
    };
    let request = v1::CreateExperimentRequest { experiment: Some(experiment), ..Default::default() };
    tour.call(request).await?;
    let request = v1::StartExperimentRequest {
        name: NAME.to_owned(),
        autonomy: AutonomyLevel::A5Autopilot as i32,
        ..Default::default()
    };
    tour.call(request).await.map(drop)
}
