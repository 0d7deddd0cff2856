//! Evaluations a second over gRPC, beside a bare echo of the same bytes.
//!
//! ```text
//!   4 connections, 64 in flight:   node (known units) | echo | node (every unit new) | … rounds
//!   4 streams, a window of 64:     node | echo | … rounds
//! ```
//!
//! Client and servers share the machine and the runtime, so the figures are what both together can do here; the ratio is
//! what the node costs. A known unit's exposure is in the log already; a new unit's is implied, and written meanwhile.

use std::time::Duration;

use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_proto::v1::EvaluateResponse;
use featureops_proto::v1::experiment::Policy;
use featureops_terminal::failure::Failure;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::echo::Echo;
use super::fixture::{
    Fixture, call, connect, define_metrics, evaluation, failed, joined, one_of, settled_units,
    start_experiment,
};
use super::flight::{self, Caller, IN_FLIGHT, Run, Slices};
use super::report::{Figure, Target};
use super::{Plan, processor_seconds};

const FLAG: &str = "evaluated";
const CONNECTIONS: usize = 4;
const STREAMS: usize = 4;
const WINDOW: usize = 64;
const ROUNDS: usize = 7;
/// Units that come back.
const KNOWN_UNITS: u64 = 4_096;

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let node = fixture.connect(CONNECTIONS).await?;
    let control = one_of(&node, 0)?;
    define_metrics(&control).await?;

    // Fixed: a reallocation in the middle of the run would make rounds differ.
    start_experiment(&control, FLAG, Policy::Fixed).await?;

    let answer = sample(&control).await?;
    let echo = Echo::of_evaluations(answer.clone()).await?;
    let bare = connect(echo.address, CONNECTIONS).await?;

    let known = Units::Known;
    let warm = Duration::from_millis(300);
    for channels in [&node, &bare] {
        unary(channels, known, warm).await?;
        streamed(channels, warm).await?;
    }

    let known_units = settled_units(&control, FLAG).await?;

    let slice = plan.slice(3 * ROUNDS as u32);
    let mut ours = Slices::default();
    let mut echoes = Slices::default();
    let mut new = Slices::default();
    let mut next_unit = KNOWN_UNITS;
    for _ in 0..ROUNDS {
        ours.add(unary(&node, known, slice).await?);
        echoes.add(unary(&bare, known, slice).await?);
        let run = unary(&node, Units::New(next_unit), slice).await?;
        next_unit += run.calls;
        new.add(run);

        // What it left to be written must not fall on the next round.
        settled_units(&control, FLAG).await?;
    }

    let written = settled_units(&control, FLAG)
        .await?
        .saturating_sub(known_units);
    let shown = next_unit - KNOWN_UNITS;

    let slice = plan.slice(2 * ROUNDS as u32);
    let mut ours_streamed = Slices::default();
    let mut echoes_streamed = Slices::default();
    for _ in 0..ROUNDS {
        ours_streamed.add(streamed(&node, slice).await?);
        echoes_streamed.add(streamed(&bare, slice).await?);
    }

    drop(echo);
    fixture.stop().await;

    let bytes = prost::Message::encoded_len(&answer);

    // What the ratio would be on a machine that does nothing else.
    let cost = |ours: &Slices, echo: &Slices| {
        let ours = ours.processor_us();
        let echo = echo.processor_us();
        format!("processor time of a call, client included: {ours:.1} us, echo {echo:.1} us")
    };

    Ok(vec![
        Figure::beside("evaluate", "/s", &ours.rates, "bare gRPC echo", &echoes.rates)
            .target(Target::Share(0.95))
            .note(format!(
                "{CONNECTIONS} connections, {IN_FLIGHT} in flight, answers of {bytes} bytes; {}; echo {}; {}",
                ours.latency(),
                echoes.latency(),
                cost(&ours, &echoes)
            )),
        Figure::beside("evaluate, every unit new", "/s", &new.rates, "bare gRPC echo", &echoes.rates)
            .target(Target::Share(0.9))
            .note(format!("{written} of {shown} automatic exposures are in the log; {}", new.latency())),
        Figure::beside(
            "evaluate stream",
            "/s",
            &ours_streamed.rates,
            "bare gRPC echo stream",
            &echoes_streamed.rates,
        )
        .target(Target::Share(0.9))
        .note(format!(
            "{STREAMS} streams, a window of {WINDOW} each; {}",
            cost(&ours_streamed, &echoes_streamed)
        )),
    ])
}

/// One real answer, after which the echo's are modelled.
async fn sample(channel: &Channel) -> Result<EvaluateResponse, Failure> {
    let answer = call(channel, evaluation(FLAG, &unit(0))).await?;
    if answer.receipt.is_empty() {
        return Err(Failure::internal(
            "the experiment's flag was served without a receipt",
        ));
    }
    Ok(answer)
}

fn unit(number: u64) -> String {
    format!("unit-{number:010}")
}

/// Which units ask.
#[derive(Debug, Clone, Copy)]
enum Units {
    Known,
    /// From this one on, each once.
    New(u64),
}

impl Units {
    fn unit(self, turn: u64) -> String {
        match self {
            Self::Known => unit(turn % KNOWN_UNITS),
            Self::New(first) => unit(first + turn),
        }
    }
}

/// Asks for the flag.
struct Asking(EvaluationServiceClient<Channel>, Units);

impl Caller for Asking {
    async fn call(&mut self, turn: u64) -> Result<(), Status> {
        self.0
            .evaluate(evaluation(FLAG, &self.1.unit(turn)))
            .await
            .map(drop)
    }
}

async fn unary(channels: &[Channel], units: Units, slice: Duration) -> Result<Run, Failure> {
    flight::unary(channels, slice, |channel| {
        Asking(EvaluationServiceClient::new(channel), units)
    })
    .await
}

/// Answers a second over streams that keep a window full.
async fn streamed(channels: &[Channel], slice: Duration) -> Result<Run, Failure> {
    let began = Instant::now();
    let processor_before = processor_seconds();
    let until = began + slice;
    let mut tasks = JoinSet::new();
    for stream in 0..STREAMS {
        let mut client = EvaluationServiceClient::new(one_of(channels, stream)?);
        tasks.spawn(async move {
            let (requests, receiver) = mpsc::channel(WINDOW);
            let mut turn = stream as u64 * 1_000;
            let mut ask = async |count: usize| {
                for _ in 0..count {
                    turn += 1;
                    let _ = requests
                        .send(evaluation(FLAG, &Units::Known.unit(turn)))
                        .await;
                }
            };

            ask(WINDOW).await;
            let mut answers = client
                .evaluate_stream(ReceiverStream::new(receiver))
                .await
                .map_err(failed)?
                .into_inner();

            let mut count = 0u64;
            while Instant::now() < until {
                let Some(_) = answers.message().await.map_err(failed)? else {
                    break;
                };
                count += 1;
                ask(1).await;
            }

            Ok(count)
        });
    }

    let count: u64 = joined(tasks, "a stream ended early: ").await?.iter().sum();
    Ok(Run {
        calls: count,
        rate: count as f64 / began.elapsed().as_secs_f64(),
        p50_ms: 0.0,
        p99_ms: 0.0,
        processor_seconds: processor_seconds() - processor_before,
    })
}
