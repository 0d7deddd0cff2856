//! Replacing loads of one table, of which some are abandoned before their commit. Each first asks how many rows the period has.

use std::collections::BTreeSet;

use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_api::rpc::load_service_client::LoadServiceClient;
use featureops_proto::internal::names;
use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::{REPLACING_PRODUCER_PREFIX, timestamp, v1};

use super::client::{Client, rpc};
use super::{RunContext, Stage};
use crate::workload::features::{Recorder, counter};

const ENVIRONMENT: &str = "loads";
const EVENT: &str = "invoice";

/// The rows that a period had when a load began.
#[derive(Debug)]
pub struct Count {
    pub found: u64,
    /// Those of the last acknowledged load, and of later ones whose commit may have succeeded.
    pub possible: BTreeSet<u64>,
}

/// Loads until the run closes. The loads are refused until the history is on.
pub async fn run(simulation: RunContext, recorder: Recorder) -> turmoil::Result {
    let mut client = Client::new(&simulation, &recorder, ENVIRONMENT, "loader");
    let mut possible = BTreeSet::from([0]);
    let mut start_ms = None;
    client
        .set_metric(EVENT, Kind::Count, Direction::HigherIsBetter)
        .await;
    while !client.reached(Stage::Closing) {
        client.sleep_between(1_000, 3_000).await;
        client.roam(50);
        match start_ms {
            Some(start_ms) => drop(load(&mut client, start_ms, &mut possible).await),
            None => {
                start_ms = client
                    .log_time_ms()
                    .await
                    .map(|now_ms| now_ms - 2 * HOUR_MS)
            }
        }
    }

    Ok(())
}

async fn load(client: &mut Client, start_ms: i64, possible: &mut BTreeSet<u64>) -> Option<()> {
    let parent = names::environment(ENVIRONMENT);
    let replacement = Some(v1::Replacement {
        rows: Some(v1::replacement::Rows::Event(EVENT.to_owned())),
        start_time: Some(timestamp(start_ms)),
        end_time: Some(timestamp(start_ms + HOUR_MS)),
    });

    let request = v1::BeginReplacementRequest {
        parent: parent.clone(),
        replacement: replacement.clone(),
        allow_removal: true,
        ..Default::default()
    };

    let begun = client
        .send(rpc!(LoadServiceClient, begin_replacement), &request)
        .await
        .0
        .ok()?;

    if !client.caller.was_stale {
        let count = Count {
            found: begun.earlier_rows,
            possible: possible.clone(),
        };

        client.recorder.with(|observed| observed.loads.push(count));
    }

    let load = begun.load?;
    let rows = client.rng.between(1, 30);
    let row = |number: u64| v1::Outcome {
        metric: EVENT.to_owned(),
        unit: format!("customer-{number}"),
        event_time: Some(timestamp(start_ms + 1_000 * number as i64)),
        ..Default::default()
    };

    let producer = format!("{REPLACING_PRODUCER_PREFIX}{}-loader", load.id);
    let batch = v1::ReportOutcomesRequest {
        producer,
        ..client.outcomes((0..rows).map(row).collect())
    };

    client
        .send(rpc!(FactServiceClient, report_outcomes), &batch)
        .await
        .0
        .ok()?;

    if client.rng.percent(20) {
        return None;
    }

    client.roam(50);

    // A delayed copy of a refused commit can still succeed.
    possible.insert(rows);
    let request = v1::CommitReplacementRequest {
        layout: None,
        settling_ms: None,
        parent,
        replacement,
        load: Some(load),
        rows,
        check_earlier_rows: false,
    };

    client
        .send(rpc!(LoadServiceClient, commit_replacement), &request)
        .await
        .0
        .ok()?;

    *possible = BTreeSet::from([rows]);
    client.recorder.count(counter::LOAD_REPLACED);
    Some(())
}
