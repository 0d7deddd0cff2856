//! How long the owners of a killed node are nobody's: five nodes, each a process of its own on this machine, and 1,000 running
//! experiments.
//!
//! ```text
//!   kill -9 ── (election, if it led) ── 2 s of silence ── marked down ── one AssignOwners ── owners run on the other four
//!      |<------------------------------------------ measured ------------------------------------------->|
//! ```
//!
//! Over when every running experiment is assigned to a node that lives, and these run as many owners as there are experiments.
//! Before the next trial the killed node is back, up, and has its share.

use std::time::Duration;

use featureops_proto::internal::names;
use featureops_proto::v1::{Arm, AutonomyLevel, Experiment, Flag, ValueType, metric};
use featureops_state::liveness::DOWN_AFTER_MS;
use featureops_terminal::failure::Failure;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::Plan;
use super::fixture::{
    ENVIRONMENT, call, define_metric, experiment_of_arms, folder, joined, launch, setting,
};
use super::report::{Figure, Target, median};
use super::seats::{Seat, found, settled};

const NODES: usize = 5;
pub const EXPERIMENTS: usize = 1_000;
const WRITERS: usize = 32;
/// Of each kind: the leader, and another.
const TRIALS: usize = 3;
/// Longest wait for owners to be where they should be: a fifth of them moves 64 a second.
const TIMEOUT: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(20);
/// Experiments that share a metric: 64 may.
pub const PER_METRIC: usize = 50;

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let place = folder(&plan.data)?;
    let mut seats = found(place.path(), NODES).await?;
    let first = seats
        .first()
        .ok_or_else(|| Failure::internal("there is no node"))?
        .channel()
        .await?;

    run_experiments(first, AutonomyLevel::Unspecified).await?;
    let most = spread(&seats).await?;
    let mut taken_ms = [Vec::new(), Vec::new()];
    for trial in 0..2 * TRIALS {
        let leader = settled(&seats).await?;
        let other = trial % 2 == 1;
        let victim = if other { (leader + 1) % NODES } else { leader };
        let taken = trial_of(&mut seats, victim).await?;
        if let Some(taken_ms) = taken_ms.get_mut(usize::from(other)) {
            taken_ms.push(taken.as_secs_f64() * 1_000.0);
        }
        spread(&seats).await?;
    }

    let [leaders, others] = taken_ms;
    let figure = |name: &'static str, taken_ms: &[f64]| {
        let worst = taken_ms.iter().copied().fold(0.0, f64::max);
        Figure::new(name, "ms", worst)
            .limit("silence after which a node is down", DOWN_AFTER_MS as f64)
            .target(Target::AtMost(5_000.0))
            .note(format!(
                "{EXPERIMENTS} experiments, {TRIALS} kills, median {:.0} ms; {NODES} processes share this machine",
                median(taken_ms)
            ))
    };

    Ok(vec![
        figure("owners elsewhere, leader killed", &leaders),
        figure("owners elsewhere, another killed", &others),
        Figure::new("owners, most of a node over the mean", "", most)
            .note(format!("{EXPERIMENTS} experiments on {NODES} equal nodes")),
    ])
}

/// Flags, metrics, and an experiment on each flag that runs.
pub async fn run_experiments(channel: Channel, autonomy: AutonomyLevel) -> Result<(), Failure> {
    for number in 0..EXPERIMENTS.div_ceil(PER_METRIC) {
        define_metric(
            &channel,
            &format!("ordered-{number}"),
            metric::Kind::Proportion,
        )
        .await?;
    }

    let mut tasks = JoinSet::new();
    for writer in 0..WRITERS {
        let channel = channel.clone();
        tasks.spawn(async move {
            for number in (writer..EXPERIMENTS).step_by(WRITERS) {
                run_experiment(&channel, number, autonomy).await?;
            }
            Ok(())
        });
    }

    joined(tasks, "").await.map(drop)
}

async fn run_experiment(
    channel: &Channel,
    number: usize,
    autonomy: AutonomyLevel,
) -> Result<(), Failure> {
    let key = format!("owned-{number}");
    let flag = Flag {
        name: names::child(ENVIRONMENT, "flags", &key),
        r#type: ValueType::Boolean.into(),
        variants: [
            ("off".to_owned(), false.into()),
            ("on".to_owned(), true.into()),
        ]
        .into(),
        default_variant: Some("off".to_owned()),
        safe_variant: Some("off".to_owned()),
        ..Flag::default()
    };

    call(channel, setting(flag)).await?;
    let arm = |variant: &str| Arm {
        variant: variant.to_owned(),
        established: true,
    };

    let experiment = Experiment {
        arms: vec![arm("off"), arm("on")],
        primary_metric: format!("ordered-{}", number / PER_METRIC),
        ..experiment_of_arms(&key)
    };

    launch(channel, experiment, autonomy).await
}

/// Waits until all nodes are up and every owner runs where it should; the most of a node over the mean.
async fn spread(seats: &[Seat]) -> Result<f64, Failure> {
    let began = Instant::now();
    loop {
        let mut running = 0;
        let mut last = None;
        for seat in seats {
            let cluster = seat.cluster().await?;
            running += cluster.owners_running;
            last = Some(cluster);
        }

        if let Some(cluster) = last {
            let most = cluster
                .members
                .iter()
                .map(|member| member.owners)
                .max()
                .unwrap_or(0);

            let all = cluster
                .members
                .iter()
                .filter(|member| member.owners > 0)
                .count()
                == NODES;

            if all
                && cluster.unowned == 0
                && cluster.misplaced == 0
                && running as usize == EXPERIMENTS
            {
                return Ok(f64::from(most) * NODES as f64 / EXPERIMENTS as f64);
            }
        }

        if began.elapsed() > TIMEOUT {
            return Err(Failure::internal(format!(
                "the owners were not spread within {TIMEOUT:?}"
            )));
        }

        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn trial_of(seats: &mut [Seat], victim: usize) -> Result<Duration, Failure> {
    let dead = victim as u64 + 1;
    let killed = seats.get_mut(victim).and_then(|seat| seat.process.take());

    // Its kill returns when the process is gone.
    let began = Instant::now();
    drop(killed);
    let taken = loop {
        let mut running = 0;
        let mut placed = true;
        for seat in seats.iter().filter(|seat| seat.process.is_some()) {
            let cluster = seat.cluster().await?;
            let held = cluster.members.iter().find(|member| member.node == dead);
            placed &= cluster.unowned == 0 && held.is_some_and(|member| member.owners == 0);
            running += cluster.owners_running;
        }

        if placed && running as usize == EXPERIMENTS {
            break began.elapsed();
        }
        if began.elapsed() > TIMEOUT {
            return Err(Failure::internal(format!(
                "node {dead} keeps its owners for {TIMEOUT:?}"
            )));
        }

        tokio::time::sleep(LOOK).await;
    };

    seats
        .get_mut(victim)
        .ok_or_else(|| Failure::internal("there is no such node"))?
        .power()
        .await?;

    Ok(taken)
}
