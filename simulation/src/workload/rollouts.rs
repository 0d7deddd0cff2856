//! Guarded rollouts, in an environment of their own. One client of each [`Kind`] runs one rollout after another, each on a
//! new flag, and sends its traffic.

use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_api::rpc::rollout_service_client::RolloutServiceClient;
use featureops_api::rpc::telemetry_service_client::TelemetryServiceClient;
use featureops_proto::v1::change_rollout_request::Action;
use featureops_proto::v1::metric::{Direction, Kind as MetricKind};
use featureops_proto::v1::rollout::{Stage as RolloutStage, State};
use featureops_proto::v1::rule::Serve;
use featureops_proto::{unix_ms, v1};

use super::client::{Client, rpc};
use super::{RunContext, Stage};
use crate::trace::now_micros;
use crate::workload::features::{Recorder, counter};

pub const ENVIRONMENT: &str = "rollouts";
const VARIANT: &str = "new";
const SHARES: [u32; 4] = [2_500, 5_000, 7_500, 10_000];
const BATCH_PAUSE_MS: u64 = 400;
/// Users of a batch who are new and report a latency, and users who return in every batch.
const NEW_USERS: usize = 30;
const RETURNING_USERS: usize = 8;
/// Time after the other clients have stopped, within which the last rollout must end. Its stages get 25 seconds. Before that,
/// it may wait for 60 periods, until a gap that the faults left in its events is no longer recent.
const EXTRA_MICROS: u64 = 85_000_000;
/// Fewer than the versions that a flag keeps.
const ACTIONS_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Harmless,
    /// The variant triples a latency.
    Harmful,
    /// Harmless, and a person pauses, resumes, advances or cancels it.
    Manual,
}

/// What a version of the flag did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Gave the variant this share, in basis points.
    Share(u32),
    Complete,
    /// Paused or resumed the rollout.
    Switch,
    Trip,
    Other,
}

#[derive(Debug, Clone, Copy)]
pub struct Version {
    pub number: u64,
    /// In log time.
    pub time_ms: i64,
    pub by_person: bool,
    pub step: Step,
}

/// What a returning user was served.
#[derive(Debug, Clone, Copy)]
pub struct Assignment {
    pub user: usize,
    pub flag_version: u64,
    pub has_variant: bool,
}

#[derive(Debug)]
pub struct Rollout {
    pub flag: String,
    pub kind: Kind,
    /// Harm turns on the kill switch. Otherwise the rollout has the default, and is undone.
    pub trips: bool,
    pub stages: Vec<RolloutStage>,
    /// A person's acknowledged actions, in order.
    pub actions: Vec<Action>,
    pub assignments: Vec<Assignment>,
    /// At the end, oldest first. The first is the start.
    pub versions: Vec<Version>,
    /// At the end.
    pub state: State,
    /// Whether it had the time to end. Log time stands still after a clock was ahead, and stages last in log time.
    pub had_time: bool,
}

/// Runs rollouts until the faults are healed, lets the last one end, and reads their histories.
pub async fn run(simulation: RunContext, recorder: Recorder, kind: Kind) -> turmoil::Result {
    let name = format!("{kind:?}").to_lowercase();
    run_all(
        &mut Client::new(&simulation, &recorder, ENVIRONMENT, &name),
        kind,
    )
    .await;
    Ok(())
}

async fn run_all(client: &mut Client, kind: Kind) -> Option<()> {
    let settings = Some(v1::TelemetrySettings {
        period_seconds: 1,
        ..Default::default()
    });

    let request = v1::SetTelemetrySettingsRequest {
        settings,
        request_id: client.request_id(),
        validate_only: false,
    };

    client
        .require(
            rpc!(TelemetryServiceClient, set_telemetry_settings),
            &request,
        )
        .await?;

    let mut rollouts = Vec::new();
    while rollouts.is_empty() || !client.reached(Stage::Healed) {
        let mut rollout = start(client, kind, rollouts.len()).await?;
        drive(client, &mut rollout).await;
        rollouts.push(rollout);
        client.sleep_between(1_000, 5_000).await;
    }

    for mut rollout in rollouts {
        let request = v1::GetRolloutRequest {
            name: client.name("rollouts", &rollout.flag),
            ..Default::default()
        };

        rollout.state = client
            .require(rpc!(RolloutServiceClient, get_rollout), &request)
            .await?
            .state();

        rollout.versions = client
            .versions(&rollout.flag)
            .await?
            .iter()
            .map(version)
            .collect();

        match rollout.state {
            State::Completed if kind == Kind::Harmless => {
                client.recorder.count(counter::ROLLOUT_COMPLETED)
            }
            State::RolledBack => client.recorder.count(counter::ROLLOUT_ROLLED_BACK),
            State::Cancelled => client.recorder.count(counter::ROLLOUT_CANCELLED),
            _ => {}
        }

        // Its guardrail would report the missing traffic in the final health check.
        if !matches!(rollout.state, State::Completed | State::Cancelled) {
            change(client, &rollout.flag, Action::Cancel).await;
        }
        client
            .recorder
            .with(|observed| observed.rollouts.push(rollout));
    }

    Some(())
}

fn latency(flag: &str) -> String {
    format!("{flag}-latency")
}

async fn start(client: &mut Client, kind: Kind, number: usize) -> Option<Rollout> {
    let flag = format!("{}-{number}", client.caller.name);
    client
        .set_metric(&latency(&flag), MetricKind::Mean, Direction::LowerIsBetter)
        .await?;
    client.create_flag(&flag, &[VARIANT]).await?;
    let stages = SHARES.map(|basis_points| RolloutStage {
        needs_approval: false,
        basis_points,
        seconds: client.rng.between(2, 4) as u32,
    });

    let guardrail = v1::GuardRule {
        metric: latency(&flag),
        statistic: "mean".to_owned(),
        ..Default::default()
    };

    let trips = !number.is_multiple_of(2);
    let on_harm = if trips {
        v1::OnHarm::Trip
    } else {
        v1::OnHarm::Unspecified
    };

    let rollout = v1::Rollout {
        name: client.name("rollouts", &flag),
        variant: VARIANT.to_owned(),
        stages: stages.into(),
        guardrails: vec![guardrail],
        no_default_guardrails: true,
        on_harm: on_harm.into(),
        ..Default::default()
    };

    let request = v1::StartRolloutRequest {
        rollout: Some(rollout),
        request_id: client.request_id(),
        validate_only: false,
    };

    client
        .require(rpc!(RolloutServiceClient, start_rollout), &request)
        .await?;
    let (actions, assignments, versions) = Default::default();
    Some(Rollout {
        flag,
        kind,
        trips,
        stages: stages.into(),
        actions,
        assignments,
        versions,
        state: State::Running,
        had_time: true,
    })
}

/// Sends traffic until the rollout ends or the time is up.
async fn drive(client: &mut Client, rollout: &mut Rollout) {
    let request = v1::GetRolloutRequest {
        name: client.name("rollouts", &rollout.flag),
        ..Default::default()
    };

    let mut closing = None;
    loop {
        for _ in 0..3 {
            send_traffic(client, rollout).await;
        }
        let read = client
            .send(rpc!(RolloutServiceClient, get_rollout), &request)
            .await
            .0
            .ok();

        if read.is_some_and(|read| {
            matches!(
                read.state(),
                State::Completed | State::Cancelled | State::RolledBack
            )
        }) {
            return;
        }

        if rollout.kind == Kind::Manual {
            intervene(client, rollout).await;
        }
        if closing.is_none() && client.reached(Stage::Closing) {
            closing = Some((now_micros(), client.log_time_ms().await));
        }
        if let Some((_, start_ms)) =
            closing.filter(|(since, _)| now_micros() - since > EXTRA_MICROS)
        {
            let passed_ms = client
                .log_time_ms()
                .await
                .zip(start_ms)
                .map(|(end_ms, start_ms)| end_ms - start_ms);

            rollout.had_time = !client.simulation.plan.has_clock_ahead()
                || passed_ms.is_none_or(|ms| ms * 1_000 >= EXTRA_MICROS as i64 * 9 / 10);
            return;
        }
    }
}

async fn intervene(client: &mut Client, rollout: &mut Rollout) {
    let is_paused = rollout.actions.last() == Some(&Action::Pause);
    let is_done = client.reached(Stage::Healed) || rollout.actions.len() >= ACTIONS_MAX;
    let action = match client.rng.between(0, 99) {
        _ if is_done && is_paused => Action::Resume,
        _ if is_done => return,
        // Most pauses outlast a stage.
        0..=24 if is_paused => Action::Resume,
        0..=24 => Action::Pause,
        25..=31 => Action::Cancel,
        32..=41 if !is_paused => Action::Advance,
        _ => return,
    };
    if change(client, &rollout.flag, action).await {
        rollout.actions.push(action);
        if action == Action::Pause {
            client.recorder.count(counter::ROLLOUT_PAUSED);
        }
    }
}

/// Returns whether the action was acknowledged.
async fn change(client: &mut Client, flag: &str, action: Action) -> bool {
    let request = v1::ChangeRolloutRequest {
        name: client.name("rollouts", flag),
        action: action.into(),
        request_id: client.request_id(),
        ..Default::default()
    };
    client
        .send(rpc!(RolloutServiceClient, change_rollout), &request)
        .await
        .0
        .ok()
        .is_some()
}

async fn send_traffic(client: &mut Client, rollout: &mut Rollout) {
    client.sleep_between(BATCH_PAUSE_MS, BATCH_PAUSE_MS).await;
    client.roam(20);
    let mut users: Vec<String> = (0..RETURNING_USERS)
        .map(|user| format!("returning-{user}"))
        .collect();
    users.extend(client.new_users(NEW_USERS));
    let Some(served) = client.evaluate(&rollout.flag, &users).await else {
        return;
    };
    let mut outcomes = Vec::new();
    for (user, (unit, served)) in users.into_iter().zip(served).enumerate() {
        let has_variant = served.variant == VARIANT;
        if user < RETURNING_USERS {
            if !matches!(served.reason, v1::Reason::Stale | v1::Reason::Error) {
                rollout.assignments.push(Assignment {
                    user,
                    flag_version: served.flag_version,
                    has_variant,
                });
            }

            continue;
        }

        // The noise is below the guardrail's limit of 5%, so it cannot explain a false alarm.
        let value = client.rng.between(100, 104)
            * if has_variant && rollout.kind == Kind::Harmful {
                3
            } else {
                1
            };

        outcomes.push(v1::Outcome {
            metric: latency(&rollout.flag),
            unit,
            value: Some(value as f64),
            ..Default::default()
        });
    }

    let batch = client.outcomes(outcomes);
    client
        .send(rpc!(FactServiceClient, report_outcomes), &batch)
        .await;
}

fn version(record: &v1::FlagVersionRecord) -> Version {
    let step = match (record.change.as_str(), &record.definition) {
        (_, Some(flag)) => Step::Share(share(flag)),
        ("complete rollout", _) => Step::Complete,
        ("rollout", _) => Step::Switch,
        ("trip", _) => Step::Trip,
        _ => Step::Other,
    };
    Version {
        number: record.flag_version,
        time_ms: record.time.as_ref().map_or(0, unix_ms),
        by_person: record
            .principal
            .as_ref()
            .is_some_and(|who| who.kind() == v1::principal::Kind::Human),
        step,
    }
}

fn share(flag: &v1::Flag) -> u32 {
    match flag.rules.first().and_then(|rule| rule.serve.as_ref()) {
        Some(Serve::Variant(variant)) if variant == VARIANT => 10_000,
        Some(Serve::Split(split)) => split
            .variants
            .iter()
            .filter(|weighted_variant| weighted_variant.variant == VARIANT)
            .map(|weighted_variant| weighted_variant.weight_basis_points)
            .sum(),
        _ => 0,
    }
}
