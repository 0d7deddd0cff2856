//! Events of a metric that many experiments share: an outcome by unit counts in each of them.
//!
//! ```text
//!   one outcome by unit    -> 1 | 10 | 50 running experiments that declare the metric and hold the unit
//!   one outcome by receipt -> the one experiment that gave it, whoever else declares the metric
//! ```
//!
//! All experiments hold all units, which is the worst that a start lets happen short of 64.

use std::time::Duration;

use featureops_proto::internal::names;
use featureops_proto::v1::GetExperimentStatusRequest;
use featureops_proto::v1::experiment::Policy;
use featureops_terminal::failure::Failure;
use tonic::transport::Channel;

use super::events::{EXPERIMENT, Engine, Producers, UNITS, command_bytes, unit};
use super::fixture::{ARMS, ENVIRONMENT, call, exposure, exposure_batch, one_of, start_experiment};
use super::processor_seconds;
use super::report::{Figure, Target};

/// Experiments a metric, and what their rows are called.
const ROWS: [(usize, &str, &str); 2] = [
    (
        10,
        "facts by unit, 10 experiments a metric",
        "facts by receipt, 10 experiments a metric",
    ),
    (
        50,
        "facts by unit, 50 experiments a metric",
        "facts by receipt, 50 experiments a metric",
    ),
];
const ROUNDS: usize = 3;
const BATCH: usize = 4_000;

/// Both ways of joining, with more and more experiments beside the first.
pub async fn measure(
    channels: &[Channel],
    by_unit: &Producers,
    by_receipt: &Producers,
    engine: &Engine,
    slice: Duration,
) -> Result<Vec<Figure>, Failure> {
    let control = one_of(channels, 0)?;
    let mut figures = Vec::new();
    let mut running = 1;
    for (experiments, unit_row, receipt_row) in ROWS {
        while running < experiments {
            running += 1;
            let key = format!("{EXPERIMENT}-{running}");
            start_experiment(&control, &key, Policy::Fixed).await?;
            expose(&control, &key).await?;
        }

        let mut unit = Vec::new();
        let mut receipt = Vec::new();
        let mut bare = Vec::new();
        let mut unit_cost = Cost::default();
        let mut receipt_cost = Cost::default();
        for _ in 0..ROUNDS {
            unit.push(unit_cost.of(by_unit.unary(channels, slice)).await?);
            receipt.push(receipt_cost.of(by_receipt.unary(channels, slice)).await?);
            bare.push(engine.write(command_bytes(false), slice).await?);
        }

        let last = format!("{EXPERIMENT}-{running}");
        let counted = counted(&control, &last).await?;
        if counted < 2 * UNITS as u64 {
            return Err(Failure::internal(format!(
                "experiment {last} counted {counted} events: too few"
            )));
        }

        let row = |name, measured: &[f64], cost: &Cost| {
            Figure::beside(name, "/s", measured, "bare log engine", &bare)
                .target(Target::AtLeast(100_000.0))
                .note(format!(
                    "{:.2} µs of CPU per event, clients included",
                    cost.microseconds()
                ))
        };

        figures.push(row(unit_row, &unit, &unit_cost));
        figures.push(row(receipt_row, &receipt, &receipt_cost));
    }

    Ok(figures)
}

/// Processor time of this process over events.
#[derive(Default)]
struct Cost {
    seconds: f64,
    events: f64,
}

impl Cost {
    /// Adds a slice that says its events a second.
    async fn of(
        &mut self,
        slice: impl Future<Output = Result<f64, Failure>>,
    ) -> Result<f64, Failure> {
        let before = processor_seconds();
        let began = tokio::time::Instant::now();
        let rate = slice.await?;
        self.events += rate * began.elapsed().as_secs_f64();
        self.seconds += processor_seconds() - before;
        Ok(rate)
    }

    fn microseconds(&self) -> f64 {
        if self.events > 0.0 {
            self.seconds / self.events * 1e6
        } else {
            0.0
        }
    }
}

/// Shows every unit an arm of the experiment.
async fn expose(channel: &Channel, experiment: &str) -> Result<(), Failure> {
    let numbers: Vec<usize> = (0..UNITS).collect();
    let mut counted = 0;
    for (sequence, numbers) in (1..).zip(numbers.chunks(BATCH)) {
        let arm = |number: usize| ARMS.get(number % ARMS.len()).copied().unwrap_or_default();
        let exposures = numbers
            .iter()
            .map(|&number| exposure(experiment, unit(number), arm(number)))
            .collect();
        let request = exposure_batch(format!("bench-{experiment}"), sequence, exposures);
        counted += call(channel, request).await?.counted as usize;
    }
    if counted == UNITS {
        return Ok(());
    }
    Err(Failure::internal(format!(
        "{counted} of {UNITS} exposures of {experiment} counted"
    )))
}

/// Events that the experiment counted, exposures among them.
async fn counted(channel: &Channel, experiment: &str) -> Result<u64, Failure> {
    let name = names::child(ENVIRONMENT, "experiments", experiment);
    let status = call(channel, GetExperimentStatusRequest { name }).await?;
    Ok(status.verdicts.get("COUNTED").copied().unwrap_or(0))
}
