//! The CPU that one node needs for 1,000 bandits that all get new users every second.

use std::time::Duration;

use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_decision::chance::Chance;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::fixture::{ENVIRONMENT, Fixture, exposure, failed, one_of};
use super::owners::{EXPERIMENTS, PER_METRIC, run_experiments};
use super::report::{Figure, Target};
use super::{Plan, processor_seconds};

const USERS_PER_SECOND: usize = 4;
const WARM_UP_SECONDS: u64 = 12;

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let channel = one_of(&fixture.connect(1).await?, 0)?;
    run_experiments(channel.clone(), v1::AutonomyLevel::A4Bounded).await?;
    let decisions = || {
        fixture
            .node
            .host()
            .replica
            .read(|state| state.newest_decisions(usize::MAX).count())
    };

    let mut rng = Chance::from_seed(1);
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    let mut start = (Instant::now(), 0.0, 0);
    for second in 0..WARM_UP_SECONDS + plan.under_load.as_secs() {
        ticks.tick().await;
        if second == WARM_UP_SECONDS {
            start = (Instant::now(), processor_seconds(), decisions());
        }
        send_users(&fixture, &channel, second + 1, &mut rng).await?;
    }

    ticks.tick().await;
    let seconds = start.0.elapsed().as_secs_f64();
    let cores = (processor_seconds() - start.1) / seconds;
    let rate = (decisions() - start.2) as f64 / seconds;
    fixture.stop().await;
    let note = format!(
        "{USERS_PER_SECOND} new users a second each, {rate:.0} decisions a second in all; client and log included"
    );
    Ok(vec![
        Figure::new("1,000 running experiments", "cores", cores)
            .target(Target::AtMost(1.0))
            .note(note),
    ])
}

/// Users follow each experiment's current weights.
async fn send_users(
    fixture: &Fixture,
    channel: &Channel,
    sequence: u64,
    rng: &mut Chance,
) -> Result<(), Failure> {
    let mut batch = v1::FactBatch {
        environment: ENVIRONMENT.to_owned(),
        sequence,
        ..Default::default()
    };

    let mut outcomes = v1::FactBatch {
        producer: "outcomes".to_owned(),
        ..batch.clone()
    };

    "exposures".clone_into(&mut batch.producer);
    for number in 0..EXPERIMENTS {
        let experiment = format!("owned-{number}");
        let control = fixture.node.host().replica.read(|state| {
            state
                .experiment("bench", &experiment)?
                .allocation?
                .weights_basis_points
                .first()
                .copied()
        });

        for _ in 0..USERS_PER_SECOND {
            let unit = rng.bits().to_string();
            let (variant, rate) = if rng.unit() * 1e4 < f64::from(control.unwrap_or(0)) {
                ("off", 0.1)
            } else {
                ("on", 0.12)
            };

            if rng.unit() < rate {
                let metric = format!("ordered-{}", number / PER_METRIC);
                outcomes.outcomes.push(v1::Outcome {
                    metric,
                    unit: unit.clone(),
                    ..Default::default()
                });
            }

            batch.exposures.push(exposure(&experiment, unit, variant));
        }
    }

    FactServiceClient::new(channel.clone())
        .stream_facts(tokio_stream::iter([batch, outcomes]))
        .await
        .map(drop)
        .map_err(failed)
}
