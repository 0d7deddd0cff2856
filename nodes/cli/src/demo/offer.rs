//! An A/B test brings more orders, but less revenue and more refunds.

use featureops_decision::traffic::Behavior;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::experiment_result::Reading;
use featureops_terminal::failure::Failure;
use featureops_text::internal::result::{metric_key, reading_text};

use super::experiment::STEP_HOURS;
use super::shop::WINDOW_DAYS;
use super::tally::Tally;
use super::traffic::Traffic;
use super::{PARENT, TIMEOUT, Tour};

const FLAG: &str = "free-shipping";
const VISITS_PER_STEP: u64 = 450;

pub struct Offer {
    traffic: Traffic,
    tally: Tally,
}

fn status_request() -> v1::GetExperimentStatusRequest {
    v1::GetExperimentStatusRequest {
        name: names::child(PARENT, "experiments", format!("{FLAG}-test")),
    }
}

/// A metric's value without and with free shipping, and whether that is better or worse.
fn row(metric: &v1::MetricResult) -> Option<String> {
    let [control, variant] = metric.cells.as_slice() else {
        return None;
    };
    let means = [control, variant].map(|cell| cell.total / cell.users as f64);
    let rates = means.map(|rate| format!("{:.1}%", 100.0 * rate));
    let (label, [before, after]) = match metric_key(metric) {
        "order" => ("Users who order", rates),
        "order-value" => (
            "Revenue per user",
            means.map(|amount| format!("{amount:.2} EUR")),
        ),
        "refund" => ("Users with a refund", rates),
        _ => return None,
    };

    Some(format!(
        "{label:<22}{before:>14}{after:>15}   {}",
        reading_text(variant.reading())
    ))
}

impl Offer {
    pub async fn start(tour: &mut Tour) -> Result<Self, Failure> {
        tour.run(&format!(
            "flag create {FLAG} --owner growth --display-name 'Free shipping' --description 'Free shipping without a minimum order'"
        ))
        .await?;
        tour.run(&format!(
            "metric set order-value --kind mean --window {WINDOW_DAYS}d --display-name 'Revenue per user' --unit EUR"
        ))
        .await?;
        tour.run(&format!(
            "experiment run {FLAG} --metric order --secondary newsletter --secondary order-value --secondary refund:lower \
             --window {WINDOW_DAYS}d --hypothesis 'Free shipping raises orders'"
        ))
        .await?;
        for (metric, name) in [
            ("order", "Order rate"),
            ("newsletter", "Newsletter sign-up rate"),
            ("refund", "Refund rate"),
        ] {
            tour.run(&format!("metric set {metric} --display-name '{name}'"))
                .await?;
        }

        Ok(Self {
            traffic: Traffic::new(tour, FLAG, 1).unpaced(),
            tally: Tally::default(),
        })
    }

    pub async fn visit(&mut self, tour: &Tour, step: u32) -> Result<(), Failure> {
        let tally = &mut self.tally;
        for (visit, variant) in self
            .traffic
            .visit(VISITS_PER_STEP, step * STEP_HOURS)
            .await?
        {
            tally.expose(visit.user, &variant, step);
            let behavior = if variant == "on" {
                Behavior {
                    conversion_rate: 0.14,
                    order_value: 30.0,
                    error_rate: 0.2,
                    ..Behavior::default()
                }
            } else {
                Behavior {
                    conversion_rate: 0.10,
                    order_value: 60.0,
                    error_rate: 0.1,
                    ..Behavior::default()
                }
            };

            if visit.user % 7 == 0 {
                tally.track("newsletter", visit.user, None, step);
            }
            let response = visit.respond(&behavior);
            let Some(value) = response.revenue else {
                continue;
            };
            tally.track("order", visit.user, None, step);
            tally.track("order-value", visit.user, Some(value.round()), step);
            if response.failed {
                tally.track("refund", visit.user, None, step);
            }
        }

        self.traffic.report(tally.take_unreported()).await?;
        let status = tour
            .read_until(status_request(), TIMEOUT, |status| {
                tally.equals_counts(status)
            })
            .await?;

        if !tally.equals_counts(&status) {
            return Err(Failure::internal(
                "the node's counts of users and orders differ from the shop's",
            ));
        }

        Ok(())
    }

    pub async fn present(self, tour: &mut Tour) -> Result<(), Failure> {
        tour.screen.scene(
            "A mixed result is left to a person",
            "The shop hopes that free shipping brings more orders. It runs an A/B test during the same days, and also measures revenue and refunds.",
        );

        tour.announce(&format!("experiment status {FLAG}-test"))
            .await?;
        let result = tour
            .call(status_request())
            .await?
            .result
            .unwrap_or_default();

        tour.screen.tell(
            "featureops compares the two halves of the users on every metric. In short, it finds:",
        );
        let heading = format!("{:<22}{:>14}{:>15}", "", "paid shipping", "free shipping");
        tour.screen.list(
            [heading]
                .into_iter()
                .chain(result.metrics.iter().filter_map(row)),
        );
        if result.reading() == Reading::Mixed {
            tour.screen.result("Orders rose, but revenue fell and refunds rose. featureops calls that a mixed result. It ships nothing, and asks a person whether the gain is worth the harm.");
        }

        tour.check(
            self.tally.equals_result(&result),
            "the result has the shop's users, totals and lifts",
        );

        tour.check(
            result.reading() == Reading::Mixed,
            "free shipping has a mixed result",
        );

        tour.check(
            result.warnings.is_empty(),
            "the healthy A/B test has no warning",
        );

        Ok(())
    }
}
