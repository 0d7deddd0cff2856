//! The demo's visitors: each asks which button to show over one gRPC stream, and what came of it is reported in batches.
//! They return, and send no receipt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use featureops_decision::traffic::{self, Audience, Visit};
use featureops_proto::v1;
use prost_types::Struct;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::shop::{BUTTONS, behavior};
use crate::failure::Failure;
use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_api::rpc::fact_service_client::FactServiceClient;

const ASKED_AT_ONCE: usize = 256;
/// Visits in one simulated hour.
const VISITS_PER_HOUR: u64 = 250;

/// The stream of visitors.
pub struct Traffic {
    channel: Channel,
    model: traffic::Traffic,
    rate: u64,
    began: Instant,
    questions: mpsc::Sender<v1::EvaluateRequest>,
    answers: Streaming<v1::EvaluateResponse>,
    visitors: u64,
    exposed: BTreeSet<u64>,
    bought: BTreeSet<u64>,
    /// Buyers by the hour in which they will buy.
    delayed: BTreeMap<u32, Vec<u64>>,
    sequence: u64,
}

impl Traffic {
    /// Opens the stream. `rate` is visitors a second at most; 0 sets no limit.
    pub async fn open(channel: Channel, seed: u64, rate: u64) -> Result<Self, Failure> {
        let (questions, asked) = mpsc::channel(ASKED_AT_ONCE);
        let answers = EvaluationServiceClient::new(channel.clone())
            .evaluate_stream(ReceiverStream::new(asked))
            .await
            .map_err(|status| Failure::from_status(&status))?
            .into_inner();
        let began = Instant::now();
        Ok(Self {
            channel,
            model: traffic::Traffic::new(seed, Audience::of(24.0 * VISITS_PER_HOUR as f64)),
            rate,
            began,
            questions,
            answers,
            visitors: 0,
            exposed: BTreeSet::new(),
            bought: BTreeSet::new(),
            delayed: BTreeMap::new(),
            sequence: 0,
        })
    }

    /// Visitors so far.
    pub const fn visitors(&self) -> u64 {
        self.visitors
    }

    /// Visitors that were shown an arm of the experiment.
    pub fn exposed(&self) -> u64 {
        self.exposed.len() as u64
    }

    /// Those of them that bought.
    pub fn bought(&self) -> u64 {
        self.bought.intersection(&self.exposed).count() as u64
    }

    /// Makes the next `count` visits and reports what came of them.
    pub async fn visit(&mut self, count: u64, planted: bool) -> Result<(), Failure> {
        let hour = (self.visitors / VISITS_PER_HOUR) as u32;
        let visits: Vec<Visit> = (0..count).map(|_| self.model.visit(hour)).collect();
        let outcome = |metric: &str, user: u64| v1::Outcome {
            metric: metric.to_owned(),
            unit: user.to_string(),
            ..v1::Outcome::default()
        };
        let mut outcomes = Vec::new();
        for chunk in visits.chunks(ASKED_AT_ONCE / 2) {
            for visit in chunk.iter().filter(|visit| visit.exposed) {
                self.questions
                    .send(question(&visit.user.to_string()))
                    .await
                    .map_err(|_| Failure::internal("the evaluation stream closed"))?;
            }
            for visit in chunk {
                let button = if visit.exposed { self.next_button(visit.user).await? } else { 0 };
                let response = visit.respond(&behavior(button, planted));
                if response.failed {
                    outcomes.push(outcome("error", visit.user));
                }
                if response.revenue.is_some() {
                    self.delayed.entry(hour + response.delay_hours).or_default().push(visit.user);
                }
            }
        }
        for user in self.delayed.remove(&hour).unwrap_or_default() {
            self.bought.insert(user);
            outcomes.push(outcome("purchase", user));
        }
        self.visitors += count;
        self.report(outcomes).await?;
        self.keep_pace().await;
        Ok(())
    }

    async fn next_button(&mut self, user: u64) -> Result<usize, Failure> {
        let answer = self.answers.message().await.map_err(|status| Failure::from_status(&status))?;
        let answer = answer.ok_or_else(|| Failure::internal("the evaluation stream ended"))?;
        // A tripped flag enrolls nobody.
        if !answer.receipt.is_empty() {
            self.exposed.insert(user);
        }
        Ok(BUTTONS.iter().position(|button| button.variant == answer.variant()).unwrap_or(0))
    }

    async fn report(&mut self, outcomes: Vec<v1::Outcome>) -> Result<(), Failure> {
        if outcomes.is_empty() {
            return Ok(());
        }
        self.sequence += 1;
        let request = v1::ReportOutcomesRequest {
            environment: "environments/demo".to_owned(),
            producer: "demo".to_owned(),
            sequence: self.sequence,
            outcomes,
        };
        FactServiceClient::new(self.channel.clone())
            .report_outcomes(request)
            .await
            .map_err(|status| Failure::from_status(&status))?;
        Ok(())
    }

    async fn keep_pace(&self) {
        if let Some(due_ms) = (self.visitors * 1_000).checked_div(self.rate) {
            tokio::time::sleep_until(self.began + Duration::from_millis(due_ms)).await;
        }
    }

    /// The variant a new visitor gets now. Asked without counting as an exposure.
    pub async fn serves(&self) -> Result<String, Failure> {
        let request = v1::EvaluateRequest { no_exposure: true, ..question("somebody-new") };
        let answer = EvaluationServiceClient::new(self.channel.clone())
            .evaluate(request)
            .await
            .map_err(|status| Failure::from_status(&status))?;
        Ok(answer.into_inner().variant.unwrap_or_default())
    }
}

fn question(visitor: &str) -> v1::EvaluateRequest {
    v1::EvaluateRequest {
        environment: "environments/demo".to_owned(),
        flag: "buy-button".to_owned(),
        context: Some(Struct { fields: [("targetingKey".to_owned(), visitor.into())].into() }),
        ..v1::EvaluateRequest::default()
    }
}
