//! One simulated experiment: serves the traffic model, logs its events and lets the owner decide.

use std::collections::BTreeMap;

use featureops_decision::chance::Chance;
use featureops_decision::owner::{Action, Config, Event, FrozenView, Owner, Recent};
use featureops_decision::traffic::{Audience, Behavior, Traffic};
use featureops_proto::log::{self, entry::Command};
use featureops_proto::v1::experiment::{Policy, State as Phase};
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{self, AutonomyLevel};
use featureops_state::{Enrollments, ExperimentView, State};

use crate::driver::{Driver, batch, boolean_flag, done};

pub const NAME: &str = "environments/production/experiments/e";
pub const HOUR_MS: i64 = 3_600_000;
/// Metric numbers.
pub const PRIMARY: u32 = 1;
pub const ERRORS: u32 = 2;

#[derive(Debug, Clone, Copy)]
pub struct Setup {
    pub policy: Policy,
    pub kind: Kind,
    pub autonomy: AutonomyLevel,
    pub established: bool,
    /// Clients evaluate in process, so nobody is sticky.
    pub in_process: bool,
    pub audience: Audience,
    /// Hours of traffic between two looks by the owner.
    pub hours_per_look: u32,
    /// Log time that an hour of traffic takes.
    pub hour_ms: i64,
    pub level: u32,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            policy: Policy::Thompson,
            kind: Kind::Proportion,
            autonomy: AutonomyLevel::A5Autopilot,
            established: true,
            in_process: false,
            audience: Audience::of(2_000.0),
            hours_per_look: 3,
            hour_ms: HOUR_MS,
            level: 4,
        }
    }
}

pub struct Trial {
    pub driver: Driver,
    pub hour: u32,
    /// For each user, a bit per arm served.
    pub served: BTreeMap<u64, u8>,
    /// What the owner saw last.
    pub inputs: v1::DecisionInputs,
    setup: Setup,
    traffic: Traffic,
    enrollments: Enrollments,
    owner: Owner,
    delayed: BTreeMap<u32, Vec<log::OutcomeFact>>,
    sequence: u64,
}

pub fn outcome(metric: u32, unit_hash: u64) -> log::OutcomeFact {
    log::OutcomeFact { metric, unit_hash, value: 1, ..Default::default() }
}

pub fn exposure(experiment: u32, arm: u32, unit_hash: u64) -> log::ExposureFact {
    log::ExposureFact { experiment, arm, unit_hash, ..Default::default() }
}

/// Starts an experiment with default settings on a new flag of the same name.
pub fn start(driver: &mut Driver, id: &str, setup: Setup) {
    driver.done(Command::SetFlag(log::SetFlag { flag: Some(boolean_flag(id)), ..Default::default() }));
    let steps = [500, 2_000, 5_000].map(|basis_points| v1::RampStep {
        basis_points,
        hold_seconds: 2 * 86_400,
        ..Default::default()
    });
    let experiment = v1::Experiment {
        name: format!("environments/production/experiments/{id}"),
        flag: id.to_owned(),
        arms: ["off", "on"]
            .map(|variant| v1::Arm { variant: variant.to_owned(), established: setup.established })
            .into(),
        primary_metric: "primary".to_owned(),
        guardrails: vec![v1::Guardrail { metric: "errors".to_owned(), ..Default::default() }],
        policy: setup.policy.into(),
        bandit: (setup.policy == Policy::Thompson).then(Default::default),
        ramp_steps: if setup.policy == Policy::Ramp { steps.into() } else { Vec::new() },
        ..Default::default()
    };
    driver.done(Command::CreateExperiment(log::CreateExperiment { experiment: Some(experiment) }));
    driver.start(id, setup.autonomy);
}

impl Trial {
    pub fn new(seed: u64, setup: Setup) -> Self {
        let mut driver = Driver::new();
        driver.raise(setup.level);
        let errors = if setup.kind == Kind::Count { Kind::Count } else { Kind::Proportion };
        for (id, kind, direction) in
            [("primary", setup.kind, Direction::HigherIsBetter), ("errors", errors, Direction::LowerIsBetter)]
        {
            let metric = v1::Metric {
                name: format!("environments/production/metrics/{id}"),
                kind: kind.into(),
                direction: direction.into(),
                ..Default::default()
            };
            driver.done(Command::SetMetric(log::SetMetric { metric: Some(metric), ..Default::default() }));
        }
        start(&mut driver, "e", setup);
        Self {
            driver,
            hour: 0,
            served: BTreeMap::new(),
            inputs: Default::default(),
            setup,
            traffic: Traffic::new(seed, setup.audience),
            enrollments: Enrollments::default(),
            owner: Owner::new(Config::default()),
            delayed: BTreeMap::new(),
            sequence: 0,
        }
    }

    pub fn experiment(&self) -> v1::Experiment {
        self.driver.state.experiment_by_number(1).unwrap()
    }

    pub fn view(&self) -> ExperimentView {
        self.driver.state.experiment_view("production", "e").unwrap()
    }

    pub fn is_running(&self) -> bool {
        self.experiment().state() == Phase::Running
    }

    pub fn is_tripped(&self) -> bool {
        self.experiment().state() == Phase::Tripped
    }

    /// Newest first.
    pub fn decisions(&self) -> impl Iterator<Item = &v1::Decision> {
        self.driver.state.flag_decisions("production", "e")
    }

    pub fn treated_users(&self) -> usize {
        self.served.values().filter(|arms| **arms & 2 != 0).count()
    }

    /// Continues on a node that has only a snapshot, with a new owner.
    pub fn fail_over(&mut self) {
        let restored = State::from_sections(&self.driver.state.sections()).unwrap();
        assert_eq!(restored.digest(), self.driver.state.digest());
        restored.check().unwrap();
        (self.driver.state, self.enrollments, self.owner) =
            (restored, Enrollments::default(), Owner::new(Config::default()));
    }

    pub fn send(&mut self, exposures: Vec<log::ExposureFact>, outcomes: Vec<log::OutcomeFact>) {
        self.sequence += 1;
        let replies =
            self.driver.ingest(vec![log::Batch { exposures, outcomes, ..batch("app", self.sequence) }]);
        assert_eq!(replies[0].refusal, None);
    }

    /// Runs until the end of that day, or of the experiment.
    pub fn run_until(&mut self, day: u32, arms: [Behavior; 2]) {
        while self.hour < day * 24 && self.is_running() {
            self.step(arms);
        }
    }

    /// Traffic up to the owner's next look, and that look.
    pub fn step(&mut self, arms: [Behavior; 2]) {
        if !self.setup.in_process {
            self.enrollments.refresh(&self.driver.state);
        }
        let runs = self.experiment().allocation.unwrap().runs;
        let (mut exposures, mut outcomes) = (Vec::new(), Vec::new());
        for _ in 0..self.setup.hours_per_look {
            for visit in self.traffic.hour(self.hour) {
                let arm = if visit.exposed { self.arm(&runs, visit.user) } else { 0 };
                if visit.exposed {
                    // Like a node, log each (user, arm) once.
                    let served = self.served.entry(visit.user).or_default();
                    exposures.extend((*served & 1 << arm == 0).then(|| exposure(1, arm, visit.user)));
                    *served |= 1 << arm;
                }
                let response = visit.respond(&arms[arm as usize]);
                outcomes.extend(response.failed.then(|| outcome(ERRORS, visit.user)));
                if let Some(revenue) = response.revenue {
                    let purchase =
                        log::OutcomeFact { value: (revenue * 1e6) as i64, ..outcome(PRIMARY, visit.user) };
                    self.delayed.entry(self.hour + response.delay_hours).or_default().push(purchase);
                }
            }
            outcomes.extend(self.delayed.remove(&self.hour).unwrap_or_default());
            self.hour += 1;
        }
        self.send(exposures, outcomes);
        self.driver.tick(self.setup.hour_ms * i64::from(self.setup.hours_per_look));
        self.look();
    }

    fn arm(&self, runs: &[v1::Run], user: u64) -> u32 {
        let (bucket, mut end) = ((user % 10_000) as u16, 0);
        let run = runs.iter().find(|run| {
            end += run.length;
            u32::from(bucket) < end
        });
        self.enrollments.arm(1, user, bucket).map_or(run.unwrap().arm, u32::from)
    }

    fn look(&mut self) {
        let view = self.driver.state.owner_view(1).unwrap();
        self.inputs = view.inputs.clone();
        let recent = self.decisions().map(|made| Recent {
            action: made.action(),
            status: made.status(),
            generation: made.generation,
            variant: made.variant.clone(),
            weights_after: made.weights_after.clone(),
            time_ms: featureops_proto::unix_ms(&made.time.unwrap()),
        });
        let frozen = FrozenView {
            experiment: NAME.to_owned(),
            state: Phase::Running,
            inputs: view.inputs,
            growth: view.reallocate,
            protection: view.trip,
            cool_down_until_ms: view.cool_down_until_ms,
            last_decision_ms: view.last_decision_ms,
            recent: recent.collect(),
            epoch: view.epoch,
            last_sequence: view.last_sequence,
            ..Default::default()
        };
        let rng = &mut Chance::from_seed(view.seed);
        for action in self.owner.step(Event::Frozen(Box::new(frozen)), 0, rng) {
            match action {
                Action::Submit { stamp, decision } => {
                    done(self.driver.submit(stamp, *decision));
                    self.owner.step(Event::Replied { sequence: stamp.sequence, accepted: Ok(()) }, 0, rng);
                }
                Action::Note(note) => assert!(!note.contains("inputs refused"), "{note}"),
            }
        }
    }
}
