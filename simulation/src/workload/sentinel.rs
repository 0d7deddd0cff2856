//! The sentinels: one per machine, on a link that is never partitioned. Each polls its node for an evaluation
//! and its view of the cluster.
//!
//! They verify that a running node answers during every fault, and record the versions it serves.

use std::time::Duration;

use featureops_api::rpc::cluster_service_client::ClusterServiceClient;
use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_proto::v1;

use super::{ENVIRONMENT, EXPERIMENTS, RunContext, Stage, text};
use crate::history::{Probe, Standing};
use crate::machine::Machine;
use crate::trace::now_micros;
use crate::workload::caller::{Answer, Caller};

/// Pause between requests.
const PAUSE: Duration = Duration::from_millis(250);
/// How long a node may take for an evaluation, over a few attempts.
const TIMEOUT: Duration = Duration::from_millis(1_200);
/// Attempts. The first may fail on a connection from before a restart.
const ATTEMPTS: usize = 3;

/// Polls one machine until the run closes.
pub async fn run(simulation: RunContext, machine: Machine) -> turmoil::Result {
    let name = format!("sentinel-{}", machine.number);
    let mut caller = Caller::new(
        &name,
        "agent:sentinel",
        &machine.name,
        simulation.trace.clone(),
    );

    caller.deadline = TIMEOUT;
    let mut asked = 0_usize;

    // The disk that the node last served from, identified by the machine's wipe count.
    let mut served = None;
    while !simulation.stage.reached(Stage::Closing) {
        tokio::time::sleep(PAUSE).await;
        asked = asked.saturating_add(1);
        if !machine.life.is_powered() {
            continue;
        }
        if asked.is_multiple_of(2) {
            look(&simulation, &machine, &mut caller).await;
        } else if let Some(flag) = EXPERIMENTS.get(asked / 2 % EXPERIMENTS.len()) {
            probe(&simulation, &machine, &mut caller, flag, &mut served).await;
        }
    }

    Ok(())
}

async fn probe(
    simulation: &RunContext,
    machine: &Machine,
    caller: &mut Caller,
    flag: &str,
    served: &mut Option<u64>,
) {
    let disk = machine.life.emptied();
    let serves = machine.life.serves_from();
    let stood = machine.life.times_stood();
    let minor = machine.life.is_minor();
    let asked = now_micros();
    let context = [("targetingKey".to_owned(), text("sentinel"))].into();
    let request = v1::EvaluateRequest {
        environment: ENVIRONMENT.to_owned(),
        flag: flag.to_owned(),
        context: Some(prost_types::Struct { fields: context }),
        no_exposure: true,
        expected_type: v1::ValueType::String.into(),
    };

    let mut version = None;
    let mut blank = false;
    let attempts = async {
        for _ in 0..ATTEMPTS {
            let act = |channel, request| async move {
                EvaluationServiceClient::new(channel)
                    .evaluate(request)
                    .await
            };

            let answer = caller
                .call(&format!("probe {flag}"), request.clone(), act)
                .await;
            match answer {
                Answer::Ok(answer) => {
                    version = Some(answer.flag_version);
                    *served = Some(disk);
                    return;
                }
                // The node has not joined yet. One that served from this disk before must always have flags.
                Answer::Unknown(why) if why.contains("no flags yet") && *served != Some(disk) => {
                    blank = true;
                    return;
                }
                // A removed node must not answer, because no kill switch reaches it.
                Answer::Unknown(why) if why.contains("was removed from its cluster") => {
                    blank = true;
                    return;
                }
                _ => {}
            }

            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    let _ = tokio::time::timeout(TIMEOUT, attempts).await;

    // A request proves nothing if the node stopped or paused during it.
    let ran = serves.is_some() && serves == machine.life.serves_from();
    let moved = stood == machine.life.times_stood() && !machine.life.stands();
    let probe = Probe {
        machine: machine.number,
        life: machine.life(),
        asked,
        answered: now_micros(),
        flag: flag.to_owned(),
        owed: ran && moved && !blank,
        minor: minor && machine.life.is_minor(),
        version,
    };

    simulation.history.write(|seen| seen.probes.push(probe));
}

async fn look(simulation: &RunContext, machine: &Machine, caller: &mut Caller) {
    let act = |channel, request| async move {
        ClusterServiceClient::new(channel)
            .get_cluster(request)
            .await
    };

    let asked = now_micros();
    let answer = caller
        .call("get cluster", v1::GetClusterRequest::default(), act)
        .await;
    let Answer::Ok(cluster) = answer else { return };
    let standing = Standing {
        machine: machine.number,
        asked,
        term: cluster.term,
        leader: cluster.leader,
        leads: cluster.leader == cluster.node && cluster.node == machine.number,
    };

    if standing.leader != 0 {
        simulation
            .leader
            .note(standing.term, standing.leader, &simulation.trace);
    }

    simulation
        .history
        .write(|seen| seen.standings.push(standing));
}
