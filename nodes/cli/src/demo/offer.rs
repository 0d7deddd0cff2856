//! Part 2 of the tour: an A/B test brings more orders, but less revenue and more refunds.

use featureops_analysis::run;
use featureops_decision::traffic::Behavior;
use featureops_proto::v1;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::metric::{Direction, Kind};

use super::experiment::STEP_HOURS;
use super::traffic::{Traffic, outcome};
use super::{PARENT, Tour, shop};
use crate::failure::Failure;

const FLAG: &str = "free-shipping";
const KEY: &str = "free-shipping-test";
const VISITS_PER_STEP: u64 = 450;

pub struct Offer(Traffic);

impl Offer {
    pub async fn start(tour: &Tour) -> Result<Self, Failure> {
        let flag = shop::flag(FLAG, "growth", "Free shipping without a minimum order", &[])?;
        shop::set_flag(tour, flag.clone()).await?;
        shop::set_metric(tour, "order", Kind::Proportion, Direction::HigherIsBetter).await?;
        shop::set_metric(tour, "order-value", Kind::Mean, Direction::HigherIsBetter).await?;
        shop::set_metric(tour, "refund", Kind::Proportion, Direction::LowerIsBetter).await?;
        shop::set_metric(tour, "newsletter", Kind::Proportion, Direction::HigherIsBetter).await?;
        let experiment = v1::Experiment {
            primary_metric: "order".to_owned(),
            secondary_metrics: ["newsletter", "order-value", "refund"].map(str::to_owned).into(),
            dimensions: ["country", "platform"].map(str::to_owned).into(),
            hypothesis: "Free shipping raises orders".to_owned(),
            ..run::definition(format!("{PARENT}/experiments/{KEY}"), &flag, false)
        };
        let operations = run::operations(&flag, None, &experiment, Vec::new(), false);
        let request = shop::change("test-free-shipping", &experiment.hypothesis, operations);
        tour.call(request).await?;
        Ok(Self(Traffic::new(tour, FLAG, 1).unpaced()))
    }

    pub async fn visit(&mut self, step: u32) -> Result<(), Failure> {
        let mut outcomes = Vec::new();
        for (visit, variant) in self.0.visit(VISITS_PER_STEP, step * STEP_HOURS).await? {
            let (conversion_rate, order_value, error_rate) =
                if variant == "on" { (0.14, 30.0, 0.2) } else { (0.10, 60.0, 0.1) };
            let response =
                visit.respond(&Behavior { conversion_rate, order_value, error_rate, ..Behavior::default() });
            outcomes.extend((visit.user % 7 == 0).then(|| outcome("newsletter", visit.user, 1.0)));
            if let Some(value) = response.revenue {
                outcomes.extend([
                    outcome("order", visit.user, 1.0),
                    outcome("order-value", visit.user, value.round()),
                ]);
                outcomes.extend(response.failed.then(|| outcome("refund", visit.user, 1.0)));
            }
        }
        self.0.report(outcomes).await
    }
}

pub async fn present(tour: &mut Tour) -> Result<(), Failure> {
    tour.screen.heading("2. A mixed result is left to a person");
    tour.screen.say("During the same days, an A/B test offered free shipping.");
    let request =
        v1::AnalyzeExperimentRequest { name: format!("{PARENT}/experiments/{KEY}"), ..Default::default() };
    let analysis = tour.session.read(request).await?;
    let result = analysis.result.clone().unwrap_or_default();
    tour.session
        .show(&analysis, |page| crate::experiment::results::describe(page, &result, None))
        .or_else(super::ignore_closed_output)?;
    tour.check(result.reading() == Reading::Mixed, "free shipping has a mixed result");
    tour.check(result.warnings.is_empty(), "the healthy A/B test has no warning");
    Ok(())
}
