//! A deploy breaks a rollout on iOS, and the node rolls it back and finds the cause.

use std::time::Duration;

use featureops_proto::v1;
use featureops_proto::v1::incident::Recovery;
use featureops_serving::telemetry;
use featureops_terminal::failure::Failure;
use featureops_text::format::key_of;

use super::service::{EXPORT_SECONDS, FAULT_LOG, Profile, Request, Service};
use super::{PARENT, TIMEOUT, Tour, release};

const FLAG: &str = "wallet-pay";
const PAYMENTS: Profile = Profile {
    name: "payments",
    flag: FLAG,
    population: 0,
    requests_per_second: 10,
};
const MINUTE_MS: i64 = 60_000;
/// The scene's minutes, the last of which is the present.
const MINUTES: i64 = 45;
const BASELINE_MINUTES: i64 = 3;
/// The default stages that the scene reaches, in basis points, and the minutes that it spends at each.
const STAGES: [(u32, i64); 3] = [(100, 15), (500, 15), (release::REACHED, 4)];
const MAX_FAULT_SECONDS: u64 = 90;

struct Services {
    payments: Service,
    orders: Service,
    minutes_ago: i64,
}

impl Services {
    /// Fast-forwards, and returns the payments of those minutes.
    async fn serve(&mut self, tour: &Tour, minutes: i64) -> Result<Vec<Request>, Failure> {
        let mut payments = Vec::new();
        for _ in 0..minutes {
            let (served, _) = tokio::try_join!(self.payments.serve(60), self.orders.serve(60))?;
            payments.extend(served);
            telemetry::flush(&tour.host).await;
            self.minutes_ago -= 1;
            tour.skip_to(self.minutes_ago * MINUTE_MS).await?;
        }
        Ok(payments)
    }
}

fn flag_request(key: &str) -> v1::GetFlagRequest {
    v1::GetFlagRequest {
        name: format!("{PARENT}/flags/{key}"),
    }
}

fn describe(time: &str, requests: &[Request]) -> String {
    let percent = |counts: fn(&&Request) -> bool| {
        100.0 * requests.iter().filter(counts).count() as f64 / requests.len() as f64
    };
    let on = percent(|request| request.is_on);
    let failed = percent(|request| request.failed);
    format!(
        "  {time:<18} on for {on:2.0}% of payments   {failed:4.1}% fail {}",
        "█".repeat(failed.round() as usize)
    )
}

/// Serves the fault in real time, until the flag is rolled back.
async fn deploy_fault(tour: &mut Tour, payments: &mut Service) -> Result<(), Failure> {
    tour.screen
        .say("\nA deploy breaks it on iOS. From here on, the seconds are real.\n");
    tour.run("incident event deploy 'payments 2.4.1'").await?;
    payments.is_broken = true;
    for second in (EXPORT_SECONDS..=MAX_FAULT_SECONDS).step_by(EXPORT_SECONDS as usize) {
        let flag = tour
            .read_until(
                flag_request(FLAG),
                Duration::from_secs(EXPORT_SECONDS),
                |flag| flag.trip.is_some(),
            )
            .await?;

        if flag.trip.is_some() {
            tour.screen
                .say(&format!("\nIt was rolled back within {second} seconds.\n"));
            return Ok(());
        }

        let requests = payments.serve(EXPORT_SECONDS).await?;
        tour.screen
            .say(&describe(&format!("second {second}"), &requests));
    }

    tour.check(false, "the faulty rollout is rolled back within 90 seconds");
    Ok(())
}

/// A healthy rollout runs during the same minutes. Its service is returned.
pub async fn run(tour: &mut Tour) -> Result<Service, Failure> {
    tour.screen.heading("A faulty rollout is rolled back");
    tour.screen
        .say("The shop sends traces, so the default guardrails watch its errors and latency.");
    tour.skip_to(MINUTES * MINUTE_MS).await?;
    tour.run(&format!(
        "flag create {FLAG} --owner payments --display-name 'Wallet payments' --description 'Pay with a digital wallet'"
    ))
    .await?;

    tour.run(&format!(
        "flag create {} --owner web --display-name 'Quick reorder' --description 'Repeat an order with one click'",
        release::FLAG
    ))
    .await?;

    let mut services = Services {
        payments: Service::new(tour, PAYMENTS)?,
        orders: Service::new(tour, release::ORDERS)?,
        minutes_ago: MINUTES,
    };

    services.serve(tour, BASELINE_MINUTES).await?;
    tour.announce(&format!("rollout start {FLAG}")).await?;
    tour.run(&format!("rollout start {}", release::FLAG))
        .await?;
    tour.screen.say("");
    for (share, minutes) in STAGES {
        for key in [FLAG, release::FLAG] {
            let flag = tour
                .read_until(flag_request(key), TIMEOUT, |flag| {
                    flag.rollout_basis_points() == share
                })
                .await?;

            tour.check(
                flag.rollout_basis_points() == share,
                "a rollout without harm grows by itself",
            );
        }

        let requests = services.serve(tour, minutes).await?;
        tour.screen.say(&describe(
            &format!("{minutes} minutes at {}%", share / 100),
            &requests,
        ));
    }

    deploy_fault(tour, &mut services.payments).await?;
    let minutes = services.minutes_ago;
    let requests = services.serve(tour, minutes).await?;
    tour.screen
        .say(&describe(&format!("{minutes} minutes after"), &requests));
    tour.check(
        requests.iter().all(|request| !request.is_on),
        "nobody gets the variant after its rollback",
    );

    present_incident(tour, &services.payments).await?;
    Ok(services.orders)
}

async fn present_incident(tour: &mut Tour, payments: &Service) -> Result<(), Failure> {
    tour.screen.heading("The incident names the cause");
    let request = v1::ListIncidentsRequest {
        parent: PARENT.to_owned(),
        ..Default::default()
    };

    let has_recovered = |list: &v1::ListIncidentsResponse| {
        list.incidents
            .iter()
            .any(|incident| incident.recovery() == Recovery::Recovered)
    };

    let list = tour.read_until(request, TIMEOUT, has_recovered).await?;
    tour.check(
        list.incidents.len() == 1 && has_recovered(&list),
        "one incident opens, and its error rate recovers",
    );

    let Some(incident) = list.incidents.first() else {
        return Ok(());
    };
    tour.show_excerpt(&format!("incident show {}", key_of(&incident.name)), 2, 1)
        .await?;
    let platform = incident
        .segments
        .first()
        .and_then(|segment| segment.attributes.get("platform"));

    tour.check(
        platform.is_some_and(|platform| platform == "ios"),
        "the incident names iOS",
    );

    tour.check(
        incident
            .logs
            .iter()
            .any(|log| log.template.contains(FAULT_LOG)),
        "the incident names the log line",
    );

    let is_counted = |finding: &v1::GuardReading| payments.had(finding.events, finding.value);
    tour.check(
        !incident.findings.is_empty() && incident.findings.iter().all(is_counted),
        "the incident has the shop's failure rate",
    );

    Ok(())
}
