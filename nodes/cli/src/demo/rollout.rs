//! Part 3 of the tour: a guarded rollout breaks on iOS, and the node rolls it back and finds the cause.

use std::time::Duration;

use featureops_decision::traffic::Behavior;
use featureops_proto::v1;
use featureops_proto::v1::incident::Recovery;
use featureops_proto::v1::metric::{Direction, Kind};
use serde_json::{Value, json};

use super::traffic::{Traffic, outcome};
use super::{PARENT, TIMEOUT, Tour, shop};
use crate::failure::Failure;

const FLAG: &str = "wallet-pay";
const METRIC: &str = "payment-error";
const FAULT_LOG: &str = "payment sheet timed out";
pub const MINUTE_MS: i64 = 60_000;
/// Minutes before the present.
const START: i64 = 100;
const DEPLOY: i64 = 90;
const VISITS_PER_MINUTE: u64 = 400;
/// A guardrail is checked every three seconds of real time, so the minutes of the fault must not rush by.
const FAULT_PAUSE: Duration = Duration::from_secs(1);

pub async fn run(tour: &mut Tour) -> Result<(), Failure> {
    tour.screen.heading("3. A faulty rollout is rolled back");
    tour.screen.say(
        "wallet-pay is on for 25% of users, with a guardrail on payment errors.\n\
         After ten minutes a deploy breaks it on iOS.\n",
    );
    tour.skip_to((START + 1) * MINUTE_MS).await?;
    start(tour).await?;
    let mut traffic = Traffic::new(tour, FLAG, 0);
    for ago in (DEPLOY + 1..=START).rev() {
        run_minute(tour, &mut traffic, ago).await?;
    }
    let is_calm = incident(tour).await?.is_none();
    tour.check(is_calm, "the healthy rollout is left alone");
    let event =
        v1::IncidentEvent { kind: "deploy".to_owned(), description: "payments 2.4.1".to_owned(), time: None };
    let request = v1::RecordIncidentEventRequest {
        parent: PARENT.to_owned(),
        event: Some(event),
        ..Default::default()
    };
    tour.call(request).await?;

    let mut found = v1::Incident::default();
    for ago in (super::release::START + 1..=DEPLOY).rev() {
        run_minute(tour, &mut traffic, ago).await?;
        tokio::time::sleep(FAULT_PAUSE).await;
        found = incident(tour).await?.unwrap_or_default();
        if found.recovery() == Recovery::Recovered && !found.logs.is_empty() {
            break;
        }
    }
    if let Some((_, number)) = found.name.rsplit_once('/') {
        tour.show(&["incident", "show", number]).await?;
    }
    let platform = found.segments.first().and_then(|segment| segment.attributes.get("platform"));
    let is_off = traffic.all_get("off").await?;
    tour.check(is_off, "the faulty rollout is rolled back");
    tour.check(platform.is_some_and(|platform| platform == "ios"), "the incident names iOS");
    tour.check(
        found.logs.iter().any(|log| log.template.contains(FAULT_LOG)),
        "the incident names the log line",
    );
    tour.check(found.recovery() == Recovery::Recovered, "the error rate recovers");
    Ok(())
}

async fn start(tour: &Tour) -> Result<(), Failure> {
    let flag =
        shop::flag(FLAG, "payments", "Pay with a digital wallet", &["always -> split on=25%,off=75%"])?;
    shop::set_flag(tour, flag).await?;
    shop::set_metric(tour, METRIC, Kind::Proportion, Direction::LowerIsBetter).await?;
    let guard = v1::Guard {
        name: format!("{PARENT}/guards/{FLAG}"),
        rules: vec![v1::GuardRule {
            metric: METRIC.to_owned(),
            limit_basis_points: 2_000,
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = v1::SetGuardRequest { guard: Some(guard), ..Default::default() };
    tour.call(request).await.map(drop)
}

/// The newest incident that blames the flag.
async fn incident(tour: &Tour) -> Result<Option<v1::Incident>, Failure> {
    let request =
        v1::ListIncidentsRequest { parent: PARENT.to_owned(), flag: FLAG.to_owned(), ..Default::default() };
    let list = tour.call(request).await?;
    Ok(list.incidents.into_iter().next())
}

/// Sends one minute of payments, and a log line for each that fails.
async fn run_minute(tour: &mut Tour, traffic: &mut Traffic, ago: i64) -> Result<(), Failure> {
    tour.skip_to(ago * MINUTE_MS).await?;
    let (mut outcomes, mut logs, mut treated) = (Vec::new(), Vec::new(), 0_usize);
    for (visit, variant) in traffic.visit(VISITS_PER_MINUTE, 0).await? {
        let is_broken = ago <= DEPLOY && variant == "on" && shop::platform(visit.user) == "ios";
        let error_rate = if is_broken { 0.7 } else { 0.02 };
        let failed = visit.respond(&Behavior { error_rate, ..Behavior::default() }).failed;
        treated += usize::from(variant == "on");
        outcomes.push(outcome(METRIC, visit.user, f64::from(failed)));
        if failed {
            let cause = if is_broken { FAULT_LOG } else { "card declined" };
            let (line, key) =
                (format!("{cause} for order {}", visit.user % 100_000), format!("feature_flag.{FLAG}"));
            let time = (tour.host.clock.unix_ms() * 1_000_000).to_string();
            logs.push(json!({
                "timeUnixNano": time,
                "severityNumber": 17,
                "body": {"stringValue": line},
                "attributes": [{"key": key, "value": {"stringValue": variant}}],
            }));
        }
    }
    let percent = |count: usize| 100.0 * count as f64 / VISITS_PER_MINUTE as f64;
    tour.screen.say(&format!(
        "  minute {:>2}   on for {:2.0}% of visits   payment errors {:4.1}% {}",
        START - ago + 1,
        percent(treated),
        percent(logs.len()),
        "█".repeat(logs.len().div_ceil(2))
    ));
    traffic.report(outcomes).await?;
    send_logs(&tour.session.settings.server, &logs).await
}

/// Exports log records by OTLP/HTTP.
async fn send_logs(server: &str, records: &[Value]) -> Result<(), Failure> {
    let url = format!("{server}/v1/logs");
    let body = json!({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]});
    let sent = async {
        let client = crate::http::client().no_proxy().timeout(TIMEOUT).build()?;
        client.post(&url).json(&body).send().await?.error_for_status()
    };
    sent.await.map(drop).map_err(|error| Failure::internal(format!("{url}: {error}")))
}
