//! Drives a state as a log would: builds entries, applies them at rising positions, keeps them for a replay.

mod traffic;

use std::collections::BTreeMap;

use featureops_proto::log::{self, Entry, Reply, entry, reply};
use featureops_proto::v1::{self, Principal, principal};
use featureops_state::history::HISTORY;
use featureops_state::store::{CLUSTER, put_record};
use featureops_state::{Effect, State};
use prost::Message as _;

/// Log time at which every run begins: 2026-06-01T00:00:00Z.
pub const START_MS: i64 = 1_780_272_000_000;

pub struct Driver {
    pub state: State,
    pub log: Vec<Vec<u8>>,
    pub effects: Vec<Effect>,
    pub now_ms: i64,
}

impl Driver {
    /// Initialized, ticking.
    pub fn new() -> Self {
        let mut driver = Self {
            state: State::new(),
            log: Vec::new(),
            effects: Vec::new(),
            now_ms: START_MS,
        };
        driver.done(entry::Command::Initialize(log::Initialize {
            cluster: "test".to_owned(),
            unit_key_id: 7,
            receipt_key: Some(log::ReceiptKey {
                id: 1,
                key: vec![1; 16],
            }),
            now_ms: START_MS - 1_000,
            feature_level: 0,
        }));
        driver.tick(0);
        driver
    }

    /// Raises the feature level of a cluster that has no members but node 1.
    pub fn raise(&mut self, feature_level: u32) {
        let members = vec![log::MemberLevel {
            node: 1,
            release: String::new(),
            feature_level,
        }];
        self.done(entry::Command::RaiseLevel(log::RaiseLevel {
            feature_level,
            members,
            lost_guardrails: self.state.lost_guardrails(),
        }));
    }

    /// At a feature level, with the flag and metrics of [`Self::furnish`].
    pub fn at_level(feature_level: u32) -> Self {
        let mut driver = Self::new();
        driver.raise(feature_level);
        driver.furnish();
        driver
    }

    pub fn record_history(&mut self) {
        let settings = v1::HistorySettings {
            enabled: true,
            ..Default::default()
        };
        self.done(put_record(CLUSTER, HISTORY, &settings, ""));
    }

    /// Creates an even test of `off` and `on`, changed by `change`.
    pub fn draft(&mut self, id: &str, change: impl FnOnce(&mut v1::Experiment)) -> u32 {
        let mut experiment = v1::Experiment {
            name: experiment_name(id),
            flag: "checkout".to_owned(),
            arms: ["off", "on"]
                .map(|name| v1::Arm {
                    variant: name.to_owned(),
                    established: true,
                })
                .into(),
            primary_metric: "conversion".to_owned(),
            policy: v1::experiment::Policy::Fixed.into(),
            ..v1::Experiment::default()
        };
        change(&mut experiment);
        self.done(entry::Command::CreateExperiment(log::CreateExperiment {
            experiment: Some(experiment),
        }));
        self.state.experiment("production", id).unwrap().number
    }

    /// Creates a test as `draft` does, and starts it at A4.
    pub fn run(&mut self, id: &str, change: impl FnOnce(&mut v1::Experiment)) -> u32 {
        let number = self.draft(id, change);
        self.start(id, v1::AutonomyLevel::A4Bounded);
        self.tick(500);
        number
    }

    /// Sends one batch, and returns the verdicts of the events that were not counted.
    pub fn send(&mut self, fill: impl FnOnce(&mut log::Batch)) -> Vec<v1::Verdict> {
        let mut events = batch(&format!("sender-{}", self.log.len()), 1);
        events.events = Some(log::EventLog::default());
        fill(&mut events);
        let reply = self.ingest(vec![events]).remove(0);
        assert_eq!(reply.refusal, None);
        reply
            .verdicts
            .iter()
            .map(log::DoorVerdict::verdict)
            .collect()
    }

    /// Continues from a snapshot of the state.
    pub fn restart(&mut self) {
        let restored = State::from_sections(&self.state.sections()).unwrap();
        assert_eq!(restored.digest(), self.state.digest());
        self.state = restored;
    }

    pub fn propose(&mut self, entry: Entry) -> Reply {
        let bytes = entry.encode_to_vec();
        let position = self.log.len() as u64 + 1;
        let reply = self
            .state
            .apply(position, &bytes, &mut self.effects)
            .unwrap();
        self.log.push(bytes);
        reply
    }

    pub fn command_as(&mut self, principal: Principal, command: entry::Command) -> Reply {
        self.propose(Entry {
            principal: Some(principal),
            command: Some(command),
            ..Entry::default()
        })
    }

    pub fn command(&mut self, command: entry::Command) -> Reply {
        self.command_as(human("ada"), command)
    }

    pub fn done(&mut self, command: entry::Command) -> log::Done {
        done(self.command(command))
    }

    pub fn refused(&mut self, command: entry::Command) -> String {
        refusal(self.command(command)).code
    }

    pub fn tick(&mut self, forward_ms: i64) {
        self.now_ms += forward_ms;
        let now_ms = self.now_ms;
        let tick = entry::Command::Tick(log::Tick {
            now_ms,
            after_restart: false,
        });
        self.propose(Entry {
            command: Some(tick),
            ..Entry::default()
        });
    }

    pub fn minute(&self) -> u32 {
        (self.now_ms / 60_000) as u32
    }

    /// A boolean flag with three variants, and proportion, mean, count and ratio metrics.
    pub fn furnish(&mut self) {
        let value = |b| prost_types::Value {
            kind: Some(prost_types::value::Kind::BoolValue(b)),
        };
        self.done(entry::Command::SetFlag(log::SetFlag {
            flag: Some(v1::Flag {
                name: "environments/production/flags/checkout".to_owned(),
                r#type: v1::ValueType::Boolean as i32,
                variants: BTreeMap::from([
                    ("off".to_owned(), value(false)),
                    ("on".to_owned(), value(true)),
                    ("on2".to_owned(), value(true)),
                ]),
                default_variant: Some("off".to_owned()),
                safe_variant: Some("off".to_owned()),
                ..v1::Flag::default()
            }),
            etag: String::new(),
        }));

        use v1::metric::Kind;
        for (name, kind, parts) in [
            ("conversion", Kind::Proportion, ("", "")),
            ("revenue", Kind::Mean, ("", "")),
            ("clicks", Kind::Count, ("", "")),
            ("revenue_per_click", Kind::Ratio, ("revenue", "clicks")),
        ] {
            self.done(entry::Command::SetMetric(log::SetMetric {
                metric: Some(v1::Metric {
                    name: format!("environments/production/metrics/{name}"),
                    kind: kind as i32,
                    direction: v1::metric::Direction::HigherIsBetter as i32,
                    decimal_scale: Some(2),
                    attribution_window_seconds: 3_600,
                    numerator: parts.0.to_owned(),
                    denominator: parts.1.to_owned(),
                    ..v1::Metric::default()
                }),
                etag: String::new(),
            }));
        }
    }

    pub fn experiment(&mut self, name: &str, arms: &[(&str, bool)]) -> u32 {
        self.done(entry::Command::CreateExperiment(log::CreateExperiment {
            experiment: Some(v1::Experiment {
                name: format!("environments/production/experiments/{name}"),
                flag: "checkout".to_owned(),
                arms: arms
                    .iter()
                    .map(|(variant, established)| v1::Arm {
                        variant: (*variant).to_owned(),
                        established: *established,
                    })
                    .collect(),
                primary_metric: "conversion".to_owned(),
                guardrails: vec![v1::Guardrail {
                    metric: "revenue".to_owned(),
                    ..v1::Guardrail::default()
                }],
                secondary_metrics: vec!["revenue_per_click".to_owned()],
                cool_down_seconds: Some(60),
                ..v1::Experiment::default()
            }),
        }));

        self.state.experiment("production", name).unwrap().number
    }

    pub fn start(&mut self, name: &str, autonomy: v1::AutonomyLevel) {
        self.done(entry::Command::StartExperiment(log::StartExperiment {
            name: format!("environments/production/experiments/{name}"),
            autonomy: autonomy as i32,
            etag: String::new(),
        }));
        let experiment = self.state.experiment("production", name).unwrap().number;
        let assignments = vec![log::assign_owners::Assignment {
            experiment,
            node: 1,
            from_epoch: None,
        }];
        self.done(entry::Command::AssignOwners(log::AssignOwners {
            assignments,
        }));
    }

    /// Two arms, running at A4, with an owner of epoch 1.
    pub fn running(&mut self) -> u32 {
        self.furnish();
        let number = self.experiment("e", &[("off", true), ("on", true)]);
        self.start("e", v1::AutonomyLevel::A4Bounded);
        self.tick(500);
        number
    }

    pub fn ingest(&mut self, batches: Vec<log::Batch>) -> Vec<log::BatchReply> {
        let command = entry::Command::Ingest(log::Ingest { batches });
        match self
            .propose(Entry {
                command: Some(command),
                ..Entry::default()
            })
            .result
        {
            Some(reply::Result::Ingested(ingested)) => ingested.batches,
            other => panic!("{other:?}"),
        }
    }

    pub fn metric(&self, name: &str) -> u32 {
        self.state.metric("production", name).unwrap().number
    }

    /// A reallocation as the owner would submit it on the present view.
    pub fn reallocation(&self, number: u32, weights: &[u32]) -> (log::OwnerStamp, v1::Decision) {
        let view = self.state.owner_view(number).unwrap();
        let stamp = log::OwnerStamp {
            epoch: view.epoch,
            sequence: view.last_sequence + 1,
            expected_flag_version: view.inputs.flag_version,
        };
        let decision = v1::Decision {
            experiment: self.state.experiment_by_number(number).unwrap().name,
            action: v1::decision::Action::Reallocate as i32,
            generation: view.inputs.generation,
            inputs: Some(view.inputs),
            weights_after: weights.to_vec(),
            ..v1::Decision::default()
        };
        (stamp, decision)
    }

    pub fn submit(&mut self, stamp: log::OwnerStamp, decision: v1::Decision) -> Reply {
        self.propose(Entry {
            principal: Some(system()),
            owner: Some(stamp),
            command: Some(entry::Command::SubmitDecision(log::SubmitDecision {
                decision: Some(decision),
            })),
            ..Entry::default()
        })
    }
}

pub fn batch(producer: &str, sequence: u64) -> log::Batch {
    log::Batch {
        environment: "production".to_owned(),
        producer: producer.to_owned(),
        sequence,
        content_hash: sequence,
        unit_key_id: 7,
        ..log::Batch::default()
    }
}

pub fn experiment_name(id: &str) -> String {
    format!("environments/production/experiments/{id}")
}

/// A user's keyed hash.
pub fn user(number: u64) -> u64 {
    (number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// An exposure with its own time.
pub fn exposure(experiment: u32, arm: u32, unit_hash: u64, time_ms: i64) -> log::ExposureFact {
    let minute = (time_ms / 60_000) as u32;
    let second = (time_ms / 1_000 % 60) as u32 + 1;
    log::ExposureFact {
        experiment,
        arm,
        unit_hash,
        minute,
        second,
        ..Default::default()
    }
}

/// An event with its own time.
pub fn outcome(metric: u32, unit_hash: u64, value: i64, time_ms: i64) -> log::OutcomeFact {
    let minute = (time_ms / 60_000) as u32;
    let millisecond = (time_ms % 60_000) as u32;
    log::OutcomeFact {
        metric,
        unit_hash,
        value,
        minute,
        millisecond,
        ..Default::default()
    }
}

pub fn erase(unit_hash: u64) -> entry::Command {
    let parent = "environments/production".to_owned();
    entry::Command::EraseUnit(log::EraseUnit {
        parent,
        unit_key_id: 7,
        unit_hash,
        ..Default::default()
    })
}

pub fn stop(id: &str, ship: Option<&str>) -> entry::Command {
    let name = experiment_name(id);
    let serve = ship.map(str::to_owned);
    entry::Command::StopExperiment(log::StopExperiment {
        name,
        serve,
        etag: String::new(),
    })
}

/// Sets a higher-is-better mean with two decimal places, changed by `change`.
pub fn set_metric(id: &str, change: impl FnOnce(&mut v1::Metric)) -> entry::Command {
    let mut metric = v1::Metric {
        name: format!("environments/production/metrics/{id}"),
        kind: v1::metric::Kind::Mean.into(),
        direction: v1::metric::Direction::HigherIsBetter.into(),
        decimal_scale: Some(2),
        ..v1::Metric::default()
    };
    change(&mut metric);
    entry::Command::SetMetric(log::SetMetric {
        metric: Some(metric),
        etag: String::new(),
    })
}

pub fn human(id: &str) -> Principal {
    Principal {
        kind: principal::Kind::Human as i32,
        id: id.to_owned(),
        verified: false,
    }
}

pub fn agent() -> Principal {
    Principal {
        kind: principal::Kind::Agent as i32,
        id: "bot".to_owned(),
        verified: false,
    }
}

pub fn system() -> Principal {
    Principal {
        kind: principal::Kind::System as i32,
        id: "owner".to_owned(),
        verified: true,
    }
}

/// A boolean flag with the variants off, which is the default and safe, and on.
pub fn boolean_flag(id: &str) -> v1::Flag {
    let value = |b| prost_types::Value {
        kind: Some(prost_types::value::Kind::BoolValue(b)),
    };
    v1::Flag {
        name: format!("environments/production/flags/{id}"),
        r#type: v1::ValueType::Boolean as i32,
        variants: [
            ("off".to_owned(), value(false)),
            ("on".to_owned(), value(true)),
        ]
        .into(),
        default_variant: Some("off".to_owned()),
        safe_variant: Some("off".to_owned()),
        ..v1::Flag::default()
    }
}

pub fn done(reply: Reply) -> log::Done {
    match reply.result {
        Some(reply::Result::Done(done)) => done,
        other => panic!("not done: {other:?}"),
    }
}

pub fn refusal(reply: Reply) -> log::Refusal {
    match reply.result {
        Some(reply::Result::Refusal(refusal)) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}
