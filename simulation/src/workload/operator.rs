//! The operator: creates the flags and experiments, changes them as a user would, and reads back acknowledged
//! changes.
//!
//! An unanswered command is retried with the same request id until it is answered.

use std::collections::BTreeMap;
use std::time::Duration;

use featureops_api::rpc::administration_service_client::AdministrationServiceClient;
use featureops_api::rpc::decision_service_client::DecisionServiceClient;
use featureops_api::rpc::experiment_service_client::ExperimentServiceClient;
use featureops_api::rpc::flag_service_client::FlagServiceClient;
use featureops_api::rpc::layer_service_client::LayerServiceClient;
use featureops_api::rpc::metric_service_client::MetricServiceClient;
use featureops_api::rpc::schedule_service_client::ScheduleServiceClient;
use featureops_proto::internal::names;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{self};
use featureops_proto::{Collection, Name, timestamp, unix_ms};

use super::{
    ARMS, ENVIRONMENT, EXPERIMENTS, LAYER, PLAIN_FLAG, RunContext, SAFE, Stage, clicks, converted,
    errors, experiment_name, flag_name, spent, spent_a_click, text,
};
use crate::bugs::kinds::InjectedBug;
use crate::faults::late_duplicates::until_answered;
use crate::history::{CommandOutcome, Commanded, FlagRead};
use crate::rng::SeededRng;
use crate::trace::now_micros;
use crate::workload::caller::{Answer, Caller};

struct Operator {
    simulation: RunContext,
    caller: Caller,
    // A client whose principal may not approve.
    agent: Caller,
    rng: SeededRng,
    request: u64,
    injected: bool,
}

/// Repeats one call until it is answered, and records it.
macro_rules! command {
    ($operator:expr, $verb:literal, $flag:expr, $client:ident, $method:ident, $request:expr, $version:expr) => {{
        let operator: &mut Operator = $operator;
        let what = format!("{} {}", $verb, $flag);
        let asked = now_micros();
        let act = |channel, request| async move { $client::new(channel).$method(request).await };
        let simulation = &operator.simulation;
        let caller = &mut operator.caller;
        let outcome = match until_answered(Some(simulation), caller, &what, &$request, act)
            .await
            .0
        {
            Answer::Ok(answer) => CommandOutcome::Done($version(&answer)),
            Answer::Refused(code) => CommandOutcome::Refused(code),
            Answer::Unknown(_) => CommandOutcome::Unknown,
        };
        operator.record($verb, $flag, $request.request_id, asked, outcome);
    }};
}

/// Steps short enough for a small run to complete. The third needs approval.
fn ramp_steps() -> Vec<v1::RampStep> {
    let steps = [(500, false), (2_000, false), (4_000, true), (6_000, false)];
    let step = |(basis_points, approval)| v1::RampStep {
        basis_points,
        hold_seconds: 1,
        minimum_units: 3,
        approval,
    };
    steps.map(step).to_vec()
}

fn no_version<T>(_: &T) -> Option<u64> {
    None
}

fn flag_version(flag: &v1::Flag) -> Option<u64> {
    Some(flag.flag_version)
}

/// Creates the resources, then acts until the run closes.
pub async fn run(simulation: RunContext) -> turmoil::Result {
    let caller = simulation.caller("operator", "human:operator");
    let rng = SeededRng::new(simulation.plan.seed, "operator");
    let agent = simulation.caller("operator", "agent:copilot");
    let mut operator = Operator {
        simulation,
        caller,
        agent,
        rng,
        request: 0,
        injected: false,
    };
    operator.set_up().await;
    while !operator.simulation.stage.reached(Stage::Closing) {
        let pause = operator.rng.between(20, 300);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        operator.act().await;
    }
    Ok(())
}

impl Operator {
    fn record(
        &mut self,
        verb: &'static str,
        flag: &str,
        request: String,
        asked: u64,
        mut outcome: CommandOutcome,
    ) {
        if self.simulation.plan.plant == Some(InjectedBug::LostCommand)
            && !self.injected
            && let CommandOutcome::Done(Some(version)) = &mut outcome
        {
            *version = version.saturating_add(1_000);
            self.injected = true;
        }

        let record = Commanded {
            asked,
            answered: now_micros(),
            request,
            verb,
            flag: flag.to_owned(),
            outcome,
        };

        self.simulation
            .history
            .write(|seen| seen.commands.push(record));
    }

    fn request_id(&mut self) -> String {
        self.request = self.request.saturating_add(1);
        format!("operator-{}", self.request)
    }

    async fn set_up(&mut self) {
        let layer = v1::Layer {
            name: names::resource(ENVIRONMENT, "layers", LAYER),
            ..v1::Layer::default()
        };

        let request = v1::SetLayerRequest {
            layer: Some(layer),
            request_id: self.request_id(),
            ..v1::SetLayerRequest::default()
        };

        command!(
            self,
            "set layer",
            LAYER,
            LayerServiceClient,
            set_layer,
            request,
            no_version
        );

        // A layer leaves each of the two experiments at most half of the units, so only some runs use one.
        let layered = self.rng.percent(50);
        for flag in EXPERIMENTS {
            let secondary_metrics = self.set_metrics(flag).await;

            self.set_flag(flag, "first").await;
            let climbs = self.rng.percent(40);
            let arm = |(number, variant): (usize, &&str)| v1::Arm {
                variant: (*variant).to_owned(),
                established: number == 0,
            };

            let experiment = v1::Experiment {
                name: experiment_name(flag),
                flag: (*flag).to_owned(),
                arms: ARMS.iter().enumerate().map(arm).collect(),
                primary_metric: converted(flag),
                guardrails: vec![v1::Guardrail {
                    trust_browsers: false,
                    metric: errors(flag),
                    limit_basis_points: 500,
                    // Low enough for a small run to reach.
                    minimum_units: 20,
                    statistic: String::new(),
                }],
                secondary_metrics,
                policy: if climbs {
                    v1::experiment::Policy::Ramp
                } else {
                    v1::experiment::Policy::Thompson
                }
                .into(),
                ramp_steps: if climbs { ramp_steps() } else { Vec::new() },
                control_floor_basis_points: 1_000,
                new_arm_cap_basis_points: Some(6_000),
                cool_down_seconds: Some(1),
                layer: if layered {
                    LAYER.to_owned()
                } else {
                    String::new()
                },
                layer_share_basis_points: if layered { 4_500 } else { 0 },
                ..v1::Experiment::default()
            };

            let request = v1::CreateExperimentRequest {
                experiment: Some(experiment),
                request_id: self.request_id(),
                validate_only: false,
            };

            command!(
                self,
                "create",
                flag,
                ExperimentServiceClient,
                create_experiment,
                request,
                no_version
            );

            self.start(flag).await;
        }

        self.set_flag(PLAIN_FLAG, "first").await;
    }

    /// Defines an experiment's metrics, and returns the secondary ones.
    async fn set_metrics(&mut self, flag: &str) -> Vec<String> {
        let mut metrics = vec![
            (converted(flag), Kind::Proportion),
            (clicks(flag), Kind::Count),
            (errors(flag), Kind::Proportion),
        ];

        let mut secondary_metrics = vec![clicks(flag)];
        if self.simulation.plan.brim.is_some() {
            metrics.extend([
                (spent(flag), Kind::Mean),
                (spent_a_click(flag), Kind::Ratio),
            ]);

            secondary_metrics.extend([spent(flag), spent_a_click(flag)]);
        }

        for (metric, kind) in metrics {
            let part = |name: String| {
                if kind == Kind::Ratio {
                    name
                } else {
                    String::new()
                }
            };

            let lower = metric == errors(flag);
            let direction = if lower {
                Direction::LowerIsBetter
            } else {
                Direction::HigherIsBetter
            };

            let metric = v1::Metric {
                name: names::resource(ENVIRONMENT, "metrics", &metric),
                kind: kind.into(),
                direction: direction.into(),
                numerator: part(spent(flag)),
                denominator: part(clicks(flag)),
                ..v1::Metric::default()
            };

            let request = v1::SetMetricRequest {
                metric: Some(metric),
                request_id: self.request_id(),
                ..v1::SetMetricRequest::default()
            };

            command!(
                self,
                "set metric",
                flag,
                MetricServiceClient,
                set_metric,
                request,
                no_version
            );
        }

        secondary_metrics
    }

    async fn set_flag(&mut self, flag: &str, description: &str) {
        let variants: BTreeMap<String, prost_types::Value> = ARMS
            .iter()
            .chain([&SAFE])
            .map(|variant| ((*variant).to_owned(), text(variant)))
            .collect();

        let flag_message = v1::Flag {
            name: flag_name(flag),
            r#type: v1::ValueType::String.into(),
            variants,
            default_variant: Some("control".to_owned()),
            safe_variant: Some(SAFE.to_owned()),
            description: description.to_owned(),
            ..v1::Flag::default()
        };

        let request = v1::SetFlagRequest {
            flag: Some(flag_message),
            request_id: self.request_id(),
            ..v1::SetFlagRequest::default()
        };

        command!(
            self,
            "set",
            flag,
            FlagServiceClient,
            set_flag,
            request,
            flag_version
        );
    }

    async fn start(&mut self, flag: &str) {
        let autonomy = i32::try_from(self.simulation.plan.autonomy)
            .unwrap_or(2)
            .saturating_add(1);
        let request = v1::StartExperimentRequest {
            name: experiment_name(flag),
            autonomy,
            request_id: self.request_id(),
            ..v1::StartExperimentRequest::default()
        };
        command!(
            self,
            "start",
            flag,
            ExperimentServiceClient,
            start_experiment,
            request,
            no_version
        );
    }

    async fn act(&mut self) {
        let flag = self.rng.pick(EXPERIMENTS).copied().unwrap_or(PLAIN_FLAG);
        match self.rng.between(0, 99) {
            0..=19 => {
                let flag = if self.rng.percent(50) {
                    flag
                } else {
                    PLAIN_FLAG
                };

                let description = format!("edit {}", self.rng.between(0, 999_999));
                self.set_flag(flag, &description).await;
            }
            20..=34 => self.read(flag).await,
            35..=44 => self.trip(flag).await,
            45..=64 => {
                self.resume(flag).await;
                self.start(flag).await;
            }
            65..=69 => {
                let name = experiment_name(flag);
                let request = v1::PauseExperimentRequest {
                    name,
                    request_id: self.request_id(),
                    ..v1::PauseExperimentRequest::default()
                };

                command!(
                    self,
                    "pause",
                    flag,
                    ExperimentServiceClient,
                    pause_experiment,
                    request,
                    no_version
                );
            }
            70..=79 => {
                let control = u32::try_from(self.rng.between(1_000, 9_999)).unwrap_or(5_000);

                // With all traffic on control, the treatment is excluded until a later allocation.
                let control = if control > 8_000 { 10_000 } else { control };
                let request = v1::SetAllocationRequest {
                    name: experiment_name(flag),
                    weights_basis_points: vec![control, 10_000_u32.saturating_sub(control)],
                    request_id: self.request_id(),
                    ..v1::SetAllocationRequest::default()
                };

                command!(
                    self,
                    "allocate",
                    flag,
                    ExperimentServiceClient,
                    set_allocation,
                    request,
                    no_version
                );
            }
            80..=84 => {
                let request = v1::RaiseAlarmRequest {
                    name: flag_name(flag),
                    source: "monitor".to_owned(),
                    reason: "errors are up".to_owned(),
                    request_id: self.request_id(),
                    ..v1::RaiseAlarmRequest::default()
                };

                command!(
                    self,
                    "alarm",
                    flag,
                    AdministrationServiceClient,
                    raise_alarm,
                    request,
                    no_version
                );
            }
            85..=87 => self.autonomy(flag).await,
            88..=90 => self.place(flag).await,
            91..=94 => self.schedule(flag).await,
            _ => self.judge(flag).await,
        }
    }

    /// Sets what the flag's owner may do alone.
    async fn autonomy(&mut self, flag: &str) {
        let level = |rng: &mut SeededRng| i32::try_from(rng.between(1, 5)).unwrap_or(3);
        let autonomy = v1::AutonomyLevels {
            growth: level(&mut self.rng),
            protection: level(&mut self.rng),
        };

        let request = v1::SetFlagAutonomyRequest {
            name: flag_name(flag),
            autonomy: Some(autonomy),
            request_id: self.request_id(),
            ..v1::SetFlagAutonomyRequest::default()
        };

        command!(
            self,
            "autonomy",
            flag,
            AdministrationServiceClient,
            set_flag_autonomy,
            request,
            flag_version
        );
    }

    /// Gives the experiment more or less of its layer, or holds more units out of both.
    async fn place(&mut self, flag: &str) {
        let basis_points = u32::try_from(self.rng.between(4_000, 5_500)).unwrap_or(4_500);
        if self.rng.percent(60) {
            let name = experiment_name(flag);
            let request_id = self.request_id();
            let request = v1::SetLayerShareRequest {
                name,
                basis_points,
                request_id,
                ..Default::default()
            };

            command!(
                self,
                "share",
                flag,
                ExperimentServiceClient,
                set_layer_share,
                request,
                no_version
            );

            return;
        }

        let holdout = v1::Holdout {
            name: names::resource(ENVIRONMENT, "holdouts", LAYER),
            // Some values are lower than before, and are rejected.
            basis_points: basis_points.saturating_sub(4_000) / 4,
            everywhere: true,
            ..v1::Holdout::default()
        };

        let request = v1::SetHoldoutRequest {
            holdout: Some(holdout),
            request_id: self.request_id(),
            ..v1::SetHoldoutRequest::default()
        };

        command!(
            self,
            "hold out",
            flag,
            LayerServiceClient,
            set_holdout,
            request,
            no_version
        );
    }

    /// Schedules an edit a little ahead of log time, and at times cancels it again.
    async fn schedule(&mut self, flag: &str) {
        let act = |channel, request| async move {
            AdministrationServiceClient::new(channel)
                .get_node_health(request)
                .await
        };

        let health = self
            .caller
            .call("log time", v1::GetNodeHealthRequest::default(), act)
            .await
            .ok();

        let Some(now_ms) = health
            .and_then(|health| health.log_time)
            .map(|time| unix_ms(&time))
        else {
            return;
        };

        let request_id = self.request_id();
        let name = Name::format(ENVIRONMENT, Collection::Schedules, &request_id);
        let ahead_ms = i64::try_from(self.rng.between(100, 4_000)).unwrap_or(100);
        let flag = if self.rng.percent(50) {
            flag
        } else {
            PLAIN_FLAG
        };

        let change = v1::ScheduledChange {
            base: None,
            flag: Some(v1::Flag {
                description: format!("by {request_id}"),
                ..v1::Flag::default()
            }),
            update_mask: Some(prost_types::FieldMask {
                paths: vec!["description".to_owned()],
            }),
        };

        let schedule = v1::Schedule {
            name: name.clone(),
            flag: flag.to_owned(),
            time: Some(timestamp(now_ms.saturating_add(ahead_ms))),
            action: Some(v1::schedule::Action::Change(change)),
            ..v1::Schedule::default()
        };

        let request = v1::CreateScheduleRequest {
            schedule: Some(schedule),
            request_id,
            ..v1::CreateScheduleRequest::default()
        };

        command!(
            self,
            "schedule",
            flag,
            ScheduleServiceClient,
            create_schedule,
            request,
            no_version
        );

        if self.rng.percent(20) {
            let request_id = self.request_id();
            let request = v1::CancelScheduleRequest {
                name,
                request_id,
                ..v1::CancelScheduleRequest::default()
            };

            command!(
                self,
                "cancel",
                flag,
                ScheduleServiceClient,
                cancel_schedule,
                request,
                no_version
            );
        }
    }

    async fn trip(&mut self, flag: &str) {
        let request = v1::TripFlagRequest {
            name: flag_name(flag),
            reason: "drill".to_owned(),
            request_id: self.request_id(),
            ..v1::TripFlagRequest::default()
        };
        command!(
            self,
            "trip",
            flag,
            AdministrationServiceClient,
            trip_flag,
            request,
            flag_version
        );
    }

    async fn resume(&mut self, flag: &str) {
        let request = v1::ResumeFlagRequest {
            name: flag_name(flag),
            reason: "drill is over".to_owned(),
            request_id: self.request_id(),
            ..v1::ResumeFlagRequest::default()
        };
        command!(
            self,
            "resume",
            flag,
            AdministrationServiceClient,
            resume_flag,
            request,
            flag_version
        );
    }

    /// Approves or rejects what waits; one that was applied is at times reverted.
    async fn judge(&mut self, flag: &str) {
        let request = v1::ListDecisionsRequest {
            parent: names::environment(ENVIRONMENT),
            flag: flag.to_owned(),
            page_size: 5,
            ..v1::ListDecisionsRequest::default()
        };

        let act = |channel, request| async move {
            DecisionServiceClient::new(channel)
                .list_decisions(request)
                .await
        };

        let Some(listed) = self.caller.call("list decisions", request, act).await.ok() else {
            return;
        };
        for decision in listed.decisions {
            let name = decision.name.clone();
            let note = "by drill".to_owned();
            let request_id = self.request_id();
            match decision.status() {
                v1::decision::Status::Proposed if self.rng.percent(25) => {
                    let request = v1::ApproveDecisionRequest {
                        name,
                        note,
                        request_id,
                        ..v1::ApproveDecisionRequest::default()
                    };

                    std::mem::swap(&mut self.caller, &mut self.agent);
                    command!(
                        self,
                        "approve as agent",
                        flag,
                        DecisionServiceClient,
                        approve_decision,
                        request,
                        no_version
                    );

                    std::mem::swap(&mut self.caller, &mut self.agent);
                }
                v1::decision::Status::Proposed if self.rng.percent(70) => {
                    let request = v1::ApproveDecisionRequest {
                        name,
                        note,
                        request_id,
                        ..v1::ApproveDecisionRequest::default()
                    };

                    command!(
                        self,
                        "approve",
                        flag,
                        DecisionServiceClient,
                        approve_decision,
                        request,
                        no_version
                    );
                }
                v1::decision::Status::Proposed => {
                    let request = v1::RejectDecisionRequest {
                        name,
                        note,
                        request_id,
                        ..v1::RejectDecisionRequest::default()
                    };

                    command!(
                        self,
                        "reject",
                        flag,
                        DecisionServiceClient,
                        reject_decision,
                        request,
                        no_version
                    );
                }
                v1::decision::Status::Applied if self.rng.percent(10) => {
                    let request = v1::RevertDecisionRequest {
                        name,
                        note,
                        request_id,
                        ..v1::RevertDecisionRequest::default()
                    };

                    command!(
                        self,
                        "revert",
                        flag,
                        DecisionServiceClient,
                        revert_decision,
                        request,
                        no_version
                    );
                }
                _ => {}
            }
        }
    }

    async fn read(&mut self, flag: &str) {
        let request = v1::GetFlagRequest {
            name: flag_name(flag),
        };
        let asked = now_micros();
        let machine = self.caller.machine();
        let act = |channel, request| async move {
            FlagServiceClient::new(channel).get_flag(request).await
        };
        if let Some(answer) = self
            .caller
            .call(&format!("get {flag}"), request, act)
            .await
            .ok()
        {
            let answered = now_micros();
            let flag = flag.to_owned();
            let stale = self.caller.was_stale;
            let read = FlagRead {
                asked,
                answered,
                machine,
                stale,
                flag,
                version: answer.flag_version,
            };

            self.simulation.history.write(|seen| seen.reads.push(read));
        }
    }
}
