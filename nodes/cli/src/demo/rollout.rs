//! A deploy breaks a rollout on iOS, and the node rolls it back and finds the cause.

use std::time::Duration;

use featureops_proto::internal::names;
use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::v1;
use featureops_proto::v1::incident::Recovery;
use featureops_serving::telemetry;
use featureops_terminal::failure::Failure;
use featureops_text::format::{Decimals::Fixed, key_of, percent};

use super::service::{EXPORT_SECONDS, FAULT_LOG, Profile, Request, Service};
use super::{PARENT, TIMEOUT, Tour, release, slowdown};

const FLAG: &str = "wallet-pay";
const PAYMENTS: Profile = Profile {
    name: "payments",
    flag: FLAG,
    population: 0,
    requests_per_second: 10,
};
/// The minutes of traffic, the last of which is the present. The slowdown's scene has the last ones.
const MINUTES: i64 = 45 + slowdown::MINUTES;
/// A service sends traces for this long before its rollout starts.
pub const BASELINE_MINUTES: i64 = 3;
/// The default stages that the scene reaches, in basis points, and the minutes that it spends at each.
const STAGES: [(u32, i64); 3] = [(100, 15), (500, 15), (2_500, 4)];
const DEPLOY: &str = "payments 2.4.1";
const MAX_FAULT_SECONDS: u64 = 90;

/// Passes the last minutes before the present, during which the healthy rollout runs in the background.
pub struct Minutes {
    orders: Service,
    pub left: i64,
}

impl Minutes {
    /// Fast-forwards, and returns the requests that `service` has served in those minutes.
    pub async fn pass(
        &mut self,
        tour: &mut Tour,
        service: &mut Service,
        minutes: i64,
    ) -> Result<Vec<Request>, Failure> {
        let mut requests = Vec::new();
        for _ in 0..minutes {
            requests.extend(service.serve(60).await?);
            if self.left <= release::START_MINUTES_AGO + BASELINE_MINUTES {
                self.orders.serve(60).await?;
            }

            telemetry::flush(&tour.host).await;
            self.left -= 1;
            tour.skip_to(self.left * MINUTE_MS).await?;
            release::follow(tour, self.left).await?;
        }
        Ok(requests)
    }
}

pub fn flag_request(key: &str) -> v1::GetFlagRequest {
    v1::GetFlagRequest {
        name: names::child(PARENT, "flags", key),
    }
}

/// Waits until a rollout has advanced to this share, in basis points.
pub async fn await_share(tour: &mut Tour, key: &str, share: u32) -> Result<(), Failure> {
    let has_share = |flag: &v1::Flag| flag.rollout_basis_points() == share;
    let flag = tour
        .read_until(flag_request(key), TIMEOUT, has_share)
        .await?;
    tour.check(has_share(&flag), "a rollout without harm grows by itself");
    Ok(())
}

fn describe(time: &str, requests: &[Request]) -> String {
    let percent_of = |counts: fn(&&Request) -> bool| {
        100.0 * requests.iter().filter(counts).count() as f64 / requests.len() as f64
    };
    let on = percent_of(|request| request.is_on);
    let failed = percent_of(|request| request.failed);
    format!(
        "  {time:<18} on for {on:2.0}% of payments   {failed:4.1}% fail {}",
        "█".repeat(failed.round() as usize)
    )
}

/// Serves the fault in real time. Returns after how many seconds the flag was rolled back.
async fn deploy_fault(tour: &mut Tour, payments: &mut Service) -> Result<Option<u64>, Failure> {
    tour.screen
        .tell("Then a deploy breaks wallet payments on iOS. These seconds pass in real time:");
    tour.screen.say("");
    tour.run(&format!("incident event deploy '{DEPLOY}'"))
        .await?;
    payments.is_broken = true;
    for second in (EXPORT_SECONDS..=MAX_FAULT_SECONDS).step_by(EXPORT_SECONDS as usize) {
        let flag = tour
            .read_until(
                flag_request(FLAG),
                Duration::from_secs(EXPORT_SECONDS),
                |flag| flag.rollout_undone,
            )
            .await?;

        if flag.rollout_undone {
            return Ok(Some(second));
        }

        let requests = payments.serve(EXPORT_SECONDS).await?;
        tour.screen
            .say(&describe(&format!("second {second}"), &requests));
    }

    Ok(None)
}

/// Plays the faulty rollout, its incident and the slowdown. Returns the service of the healthy rollout.
pub async fn run(tour: &mut Tour) -> Result<Service, Failure> {
    tour.screen.scene(
        "A broken release is rolled back",
        "The shop wants to release wallet payments without watching a dashboard. Its services send traces, so featureops sees their errors and latency, and raises the share in stages.",
    );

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

    let mut payments = Service::new(tour, PAYMENTS)?;
    let mut minutes = Minutes {
        orders: Service::new(tour, release::ORDERS)?,
        left: MINUTES,
    };

    minutes.pass(tour, &mut payments, BASELINE_MINUTES).await?;
    tour.announce(&format!("rollout start {FLAG}")).await?;
    tour.screen.say("");
    for (share, length) in STAGES {
        await_share(tour, FLAG, share).await?;
        let requests = minutes.pass(tour, &mut payments, length).await?;
        tour.screen.say(&describe(
            &format!("{length} minutes at {}%", share / 100),
            &requests,
        ));
    }

    let seconds = deploy_fault(tour, &mut payments).await?;
    tour.check(
        seconds.is_some(),
        "the faulty rollout is rolled back within 90 seconds",
    );

    let length = minutes.left - slowdown::MINUTES;
    let requests = minutes.pass(tour, &mut payments, length).await?;
    tour.screen
        .say(&describe(&format!("next {length} minutes"), &requests));
    tour.check(
        requests.iter().all(|request| !request.is_on),
        "nobody gets the variant after its rollback",
    );
    if let Some(seconds) = seconds {
        tour.screen.result(&format!(
            "featureops turned wallet payments off within {seconds} seconds, without anyone's help."
        ));
    }

    present_incident(tour, &payments).await?;
    Box::pin(slowdown::present(tour, &mut minutes)).await?;
    Ok(minutes.orders)
}

async fn present_incident(tour: &mut Tour, payments: &Service) -> Result<(), Failure> {
    tour.screen.scene(
        "The incident names the cause",
        "The engineer on call wants to know what went wrong, and where to look.",
    );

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
    tour.announce(&format!("incident show {}", key_of(&incident.name)))
        .await?;
    let platform = incident
        .segments
        .first()
        .and_then(|segment| segment.attributes.get("platform"));

    tour.screen.tell("featureops opened an incident with the rollback, and searched the traces and logs. In short:");
    tour.screen.list(clues(incident));
    tour.screen.result("The engineer knows the flag, the deploy and the platform before opening a dashboard. The flag stays off until a person resumes it.");

    tour.check(incident.flag == FLAG, "the incident names the flag");
    tour.check(
        incident
            .related
            .iter()
            .any(|event| event.description == DEPLOY),
        "the incident names the deploy",
    );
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

/// What an incident says about its cause, one clue to a line.
fn clues(incident: &v1::Incident) -> Vec<String> {
    let harm = incident.findings.first().map(|finding| {
        format!(
            "{} of its last {:.0} payments failed",
            percent(finding.value, Fixed(0)),
            finding.events
        )
    });
    let users = incident.segments.first().map(|segment| {
        let attributes = segment
            .attributes
            .iter()
            .map(|(name, value)| format!("{name} is {value}"));
        Vec::from_iter(attributes).join(", ")
    });

    let deploy = incident
        .related
        .iter()
        .find(|event| event.description == DEPLOY);
    let clues = [
        ("Flag", Some(incident.flag.clone())),
        ("Harm", harm),
        ("Who suffered", users),
        (
            "Deploy just before",
            deploy.map(|event| event.description.clone()),
        ),
        (
            "New log line",
            incident.logs.first().map(|log| log.template.clone()),
        ),
    ];

    let line = |(label, clue): (&str, Option<String>)| Some(format!("{label:<20}{}", clue?));
    clues.into_iter().filter_map(line).collect()
}
