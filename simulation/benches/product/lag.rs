//! How long an outcome takes to move traffic: from a batch's acknowledgement to the first evaluation under the new weights.
//!
//! ```text
//!   outcomes ── acknowledged ── next tick of log time freezes the ledger ── owner decides ── log ── published ── evaluated
//!                  |<-------------------------------- measured ------------------------------------------------->|
//! ```
//!
//! Each repeat has an experiment of its own, exposed beforehand and without a difference between its arms, so that
//! nothing but the batch moves it. Repeats begin at different places between two ticks.

use std::time::Duration;

use featureops_cluster::Options;
use featureops_proto::v1::EvaluateRequest;
use featureops_proto::v1::experiment::Policy;
use featureops_terminal::failure::Failure;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::Plan;
use super::fixture::{
    ARMS, Fixture, call, conversions, define_metrics, evaluation, exposure, exposure_batch, one_of,
    start_experiment,
};
use super::report::{Figure, Target, median};

const REPEATS: usize = 10;
/// Units of each arm.
const UNITS: usize = 1_000;
/// Successes by arm: the second is better with 98 %, which moves traffic, and not so plainly that the owner would ask a
/// person to promote it instead.
const SUCCESSES: [usize; 2] = [100, 130];
/// How often the flag is asked for.
const LOOK: Duration = Duration::from_millis(2);
/// Beyond it the repeat is given up, and counts as this long.
const TIMEOUT: Duration = Duration::from_secs(10);

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let channels = fixture.connect(1).await?;
    let channel = one_of(&channels, 0)?;
    define_metrics(&channel).await?;
    for repeat in 0..REPEATS {
        let key = key(repeat);
        start_experiment(&channel, &key, Policy::Thompson).await?;
        expose(&channel, &key, repeat).await?;
    }

    // The owners have looked at the exposures by then.
    tokio::time::sleep(Duration::from_millis(2_500)).await;

    let tick_ms = Options::new(1, "").tick_ms;
    let tick = Duration::from_millis(tick_ms);
    let mut lags_ms = Vec::with_capacity(REPEATS);
    let mut given_up = 0;
    for repeat in 0..REPEATS {
        let (lag, seen) = lag(&channel, repeat).await?;
        lags_ms.push(lag.as_secs_f64() * 1_000.0);
        given_up += usize::from(!seen);

        // A repeat ends at the same place after a tick: the next one begins a tenth of a tick later.
        tokio::time::sleep(tick * repeat as u32 / REPEATS as u32).await;
    }

    fixture.stop().await;

    let longest = lags_ms.iter().copied().fold(0.0, f64::max);
    let shortest = lags_ms.iter().copied().fold(f64::INFINITY, f64::min);
    let tick_ms = tick_ms as f64;
    let target = Target::AtMost(2_000.0);
    let note = format!(
        "{REPEATS} repeats from {shortest:.0} to {longest:.0} ms; cluster time ticks every {tick_ms:.0} \
         ms{}",
        if given_up > 0 {
            format!("; {given_up} moved nothing within {TIMEOUT:?}")
        } else {
            String::new()
        }
    );

    let name = "mean wait for a tick";
    Ok(vec![
        Figure::new("reallocation lag, median", "ms", median(&lags_ms))
            .limit(name, tick_ms / 2.0)
            .target(target)
            .note(note),
        Figure::new("reallocation lag, longest", "ms", longest)
            .limit("longest wait for a tick", tick_ms)
            .target(target),
    ])
}

fn key(repeat: usize) -> String {
    format!("moved-{repeat}")
}

fn unit(repeat: usize, arm: usize, number: usize) -> String {
    format!("unit-{repeat}-{arm}-{number}")
}

/// Both arms have been shown, equally often.
async fn expose(channel: &Channel, key: &str, repeat: usize) -> Result<(), Failure> {
    let exposures = ARMS.iter().enumerate().flat_map(|(arm, variant)| {
        (0..UNITS).map(move |number| exposure(key, unit(repeat, arm, number), variant))
    });
    let request = exposure_batch(format!("bench-exposures-{repeat}"), 1, exposures.collect());
    call(channel, request).await.map(drop)
}

/// Share of traffic of the arm that a bystander is served.
async fn propensity(channel: &Channel, key: &str) -> Result<Option<u32>, Failure> {
    let request = EvaluateRequest {
        no_exposure: true,
        ..evaluation(key, "bystander")
    };
    Ok(call(channel, request).await?.propensity_basis_points)
}

/// The time until evaluations show new weights, and whether they did.
async fn lag(channel: &Channel, repeat: usize) -> Result<(Duration, bool), Failure> {
    let key = key(repeat);

    let before = propensity(channel, &key).await?;
    let converted = SUCCESSES
        .iter()
        .enumerate()
        .flat_map(|(arm, successes)| (0..*successes).map(move |number| unit(repeat, arm, number)));

    let request = conversions(format!("bench-outcomes-{repeat}"), converted);
    let sent: usize = SUCCESSES.iter().sum();
    let counted = call(channel, request).await?.counted;
    let acknowledged = Instant::now();

    if counted as usize != sent {
        return Err(Failure::internal(format!(
            "{counted} of {sent} outcomes were counted"
        )));
    }

    loop {
        let now = propensity(channel, &key).await?;
        let lag = acknowledged.elapsed();
        if now != before {
            return Ok((lag, true));
        }
        if lag >= TIMEOUT {
            return Ok((TIMEOUT, false));
        }
        tokio::time::sleep(LOOK).await;
    }
}
