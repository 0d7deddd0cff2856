//! The eraser: exposes its own units, converts some of them, and erases them.
//!
//! It reports events directly and never evaluates, so none of a unit's events is in flight when its erasure
//! is acknowledged. Every request is retried with the same sequence number or id. A unit with an unanswered
//! request is excluded from the check.

use std::collections::BTreeSet;
use std::time::Duration;

use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_api::rpc::ledger_service_client::LedgerServiceClient;
use featureops_proto::internal::names;
use featureops_proto::v1;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{ARMS, ENVIRONMENT, EXPERIMENTS, RunContext, Stage, clicks};
use crate::faults::late_duplicates::until_answered;
use crate::history::{Erased, ErasedClick};
use crate::rng::SeededRng;
use crate::workload::caller::{Answer, Caller};

/// The number of units it cycles through.
const UNITS: u64 = 12;

struct Eraser {
    simulation: RunContext,
    caller: Caller,
    rng: SeededRng,
    sequence: u64,
    request: u64,
    /// Units whose state is unknown.
    lost: BTreeSet<u64>,
}

/// Exposes and erases until the run closes, then erases all its units.
pub async fn run(simulation: RunContext) -> turmoil::Result {
    let caller = simulation.caller("eraser", "human:eraser");
    let rng = SeededRng::new(simulation.plan.seed, "eraser");
    let mut eraser = Eraser {
        simulation,
        caller,
        rng,
        sequence: 0,
        request: 0,
        lost: BTreeSet::new(),
    };

    while !eraser.simulation.stage.reached(Stage::Closing) {
        let pause = eraser.rng.between(200, 2_000);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let unit = eraser.rng.between(1, UNITS);
        if eraser.rng.percent(60) {
            eraser.report(unit).await;
        } else {
            eraser.erase(unit).await;
        }
    }

    for unit in 1..=UNITS {
        eraser.erase(unit).await;
    }
    Ok(())
}

fn unit_name(unit: u64) -> String {
    format!("erased-{unit}")
}

impl Eraser {
    /// An exposure, and sometimes a click.
    async fn report(&mut self, unit: u64) {
        let experiment = self.rng.pick(EXPERIMENTS).copied().unwrap_or_default();
        let arm = self.rng.pick(ARMS).copied().unwrap_or_default();
        let exposure = v1::Exposure {
            experiment: experiment.to_owned(),
            unit: unit_name(unit),
            variant: arm.to_owned(),
            ..v1::Exposure::default()
        };

        let outcome = v1::Outcome {
            metric: clicks(experiment),
            unit: unit_name(unit),
            ..v1::Outcome::default()
        };

        self.sequence = self.sequence.saturating_add(1);
        let batch = v1::ReportExposuresRequest {
            environment: ENVIRONMENT.to_owned(),
            producer: "eraser".to_owned(),
            sequence: self.sequence,
            exposures: vec![exposure],
        };

        let act = |channel, request| async move {
            FactServiceClient::new(channel)
                .report_exposures(request)
                .await
        };

        if !self.send("report exposure", &batch, act).await {
            self.lose(unit);
            return;
        }

        if self.rng.percent(50) {
            let click = ErasedClick {
                experiment: experiment.to_owned(),
                unit: unit_name(unit),
            };

            self.simulation
                .history
                .write(|seen| seen.erased_clicks.push(click));
            self.sequence = self.sequence.saturating_add(1);
            let batch = v1::ReportOutcomesRequest {
                environment: ENVIRONMENT.to_owned(),
                producer: "eraser".to_owned(),
                sequence: self.sequence,
                outcomes: vec![outcome],
            };

            let act = |channel, request| async move {
                FactServiceClient::new(channel)
                    .report_outcomes(request)
                    .await
            };

            if !self.send("report outcome", &batch, act).await {
                self.lose(unit);
            }
        }
    }

    /// Excludes a unit, because one of its events may be logged after its last erasure.
    fn lose(&mut self, unit: u64) {
        self.lost.insert(unit);
        self.simulation
            .history
            .write(|seen| seen.unsure.extend([unit_name(unit)]));
    }

    /// Whether there was an answer in the end.
    async fn send<Q, F, R>(&mut self, what: &str, batch: &Q, act: F) -> bool
    where
        Q: Clone + 'static,
        F: Fn(Channel, Request<Q>) -> R + Copy + 'static,
        R: Future<Output = Result<Response<v1::ReportFactsResponse>, Status>> + 'static,
    {
        match until_answered(None, &mut self.caller, what, batch, act).await {
            (Answer::Ok(_), _) => true,
            // An earlier attempt may still reach the log.
            (Answer::Refused(_), sends) => sends == 1,
            (Answer::Unknown(_), _) => false,
        }
    }

    async fn erase(&mut self, unit: u64) {
        if self.lost.contains(&unit) {
            return;
        }
        self.request = self.request.saturating_add(1);
        let request = v1::EraseUnitRequest {
            attribute: String::new(),
            parent: names::EVERY_ENVIRONMENT.to_owned(),
            unit: unit_name(unit),
            request_id: format!("eraser-{}", self.request),
            validate_only: false,
            ..Default::default()
        };

        let act = |channel, request| async move {
            LedgerServiceClient::new(channel).erase_unit(request).await
        };
        match until_answered(None, &mut self.caller, "erase", &request, act)
            .await
            .0
        {
            Answer::Ok(answer) => {
                let erased = Erased {
                    unit: unit_name(unit),
                    stays: u64::from(answer.stays),
                };

                self.simulation.history.write(|seen| {
                    seen.unsure.remove(&erased.unit);
                    seen.erased.push(erased);
                });
            }
            // The erasure was rejected, so the unit may remain.
            Answer::Refused(_) => self
                .simulation
                .history
                .write(|seen| seen.unsure.extend([unit_name(unit)])),
            Answer::Unknown(_) => self.lose(unit),
        }
    }
}
