//! A simulated site with one number flag, whose users have attributes.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_bandits::{Example, live};
use featureops_decision::owner::{Action, Config, Owner};
use featureops_decision::policies::evidence::{Evidence, Trainer};
use featureops_decision::replay::replay;
use featureops_decision::result::assess;
use featureops_decision::traffic::{Audience, Behavior, Traffic};
use featureops_evaluation::{
    Context, Snapshot, StickyArms, UnitId, UnitKey, compile, evaluate, personalized,
};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{self};
use featureops_state::{ContextLog, Enrollments, LoggedUser, State};
use prost_types::{Struct, Value};

use crate::driver::Driver;

const NAME: &str = "environments/production/experiments/e";
const HOURS_PER_LOOK: u32 = 3;

#[derive(Debug, Default)]
struct Sticky(Enrollments);

impl StickyArms for Sticky {
    fn covers(&self, experiment: u32) -> bool {
        self.0.covers(experiment)
    }

    fn arm(&self, experiment: u32, unit_hash: u64, bucket: u16) -> Option<u16> {
        self.0.arm(experiment, unit_hash, bucket)
    }

    fn served(&self, experiment: u32, unit_hash: u64) -> Option<u16> {
        self.0.served(experiment, unit_hash)
    }
}

#[derive(Debug)]
struct LogTrainer(Option<ContextLog>, u64);

impl Trainer for LogTrainer {
    fn fit(&self, inputs: &v1::DecisionInputs) -> Result<v1::PolicyState, String> {
        let example = |LoggedUser {
                           values,
                           served,
                           propensity,
                           reward,
                           cohort,
                       }| {
            (
                cohort,
                Example {
                    values,
                    action: served,
                    propensity,
                    reward,
                    baseline: 0.0,
                },
            )
        };

        live::fit(
            inputs,
            self.0
                .iter()
                .flat_map(ContextLog::users)
                .map(example)
                .collect(),
            self.1,
        )
    }
}

/// Even users are on mobile. Age has no effect.
pub fn context(user: u64) -> Struct {
    let device = if user.is_multiple_of(2) {
        "mobile"
    } else {
        "desktop"
    };
    let fields = [
        ("targetingKey", Value::from(user.to_string())),
        ("device", device.into()),
        ("age", ((18 + user % 61) as f64).into()),
    ];
    Struct {
        fields: fields.map(|(name, value)| (name.to_owned(), value)).into(),
    }
}

/// An uncapped experiment on the variants a = 0 and b = 1, or a search from a.
pub fn definition(settings: v1::BanditSettings) -> v1::Experiment {
    let variants = ["a", "b"]
        .into_iter()
        .take(if settings.is_search() { 1 } else { 2 });
    v1::Experiment {
        name: NAME.to_owned(),
        flag: "e".to_owned(),
        arms: variants
            .map(|variant| v1::Arm {
                variant: variant.to_owned(),
                established: true,
            })
            .collect(),
        primary_metric: "purchase".to_owned(),
        guardrails: vec![v1::Guardrail {
            metric: "error".to_owned(),
            ..Default::default()
        }],
        new_arm_cap_basis_points: Some(10_000),
        bandit: Some(settings),
        ..Default::default()
    }
}

pub struct Site {
    pub driver: Driver,
    /// Visits on which a returning user got another variant than before.
    pub switches: usize,
    served: BTreeMap<u64, usize>,
    traffic: Traffic,
    delayed: BTreeMap<u32, Vec<log::OutcomeFact>>,
    hour: u32,
}

impl Site {
    /// Starts the experiment at A5.
    pub fn start(seed: u64, experiment: v1::Experiment) -> Self {
        let mut driver = Driver::new();
        driver.raise(featureops_state::FEATURE_LEVEL);
        for (id, direction) in [
            ("purchase", Direction::HigherIsBetter),
            ("error", Direction::LowerIsBetter),
        ] {
            let name = format!("environments/production/metrics/{id}");
            let metric = v1::Metric {
                name,
                kind: Kind::Proportion.into(),
                direction: direction.into(),
                ..Default::default()
            };

            driver.done(Command::SetMetric(log::SetMetric {
                metric: Some(metric),
                ..Default::default()
            }));
        }

        let flag = v1::Flag {
            name: "environments/production/flags/e".to_owned(),
            r#type: v1::ValueType::Number.into(),
            variants: [("a".to_owned(), 0.0.into()), ("b".to_owned(), 1.0.into())].into(),
            default_variant: Some("a".to_owned()),
            safe_variant: Some("a".to_owned()),
            ..Default::default()
        };

        driver.done(Command::SetFlag(log::SetFlag {
            flag: Some(flag),
            ..Default::default()
        }));

        driver.done(Command::CreateExperiment(log::CreateExperiment {
            experiment: Some(v1::Experiment { seed, ..experiment }),
        }));
        driver.start("e", v1::AutonomyLevel::A5Autopilot);
        let traffic = Traffic::new(seed, Audience::of(4_000.0));
        Self {
            driver,
            switches: 0,
            served: BTreeMap::new(),
            traffic,
            delayed: BTreeMap::new(),
            hour: 0,
        }
    }

    pub fn experiment(&self) -> v1::Experiment {
        self.driver.state.experiment_by_number(1).unwrap()
    }

    pub fn weights(&self) -> Vec<u32> {
        self.experiment().allocation.unwrap().weights_basis_points
    }

    pub fn status(&self) -> v1::PolicyStatus {
        let inputs = self
            .driver
            .state
            .experiment_view("production", "e")
            .unwrap()
            .inputs;
        let assessment = assess(&inputs).unwrap();
        live::status(
            &Evidence::of(&inputs, &assessment).unwrap(),
            self.driver.state.policy_state(1).unwrap(),
            true,
        )
    }

    pub fn snapshot(&self) -> Snapshot {
        let flag = self.driver.state.flag("production", "e").unwrap();
        Snapshot::empty().apply([compile(&flag, &v1::Environment::default()).unwrap()], 1, 0)
    }

    /// Continues from a snapshot of the state.
    pub fn fail_over(&mut self) {
        let users = |state: &State| {
            state
                .context_log(1)
                .map(|log| log.users().collect::<Vec<_>>())
        };
        let before = users(&self.driver.state);
        self.driver.restart();
        self.driver.state.check().unwrap();
        assert!(users(&self.driver.state) == before);
    }

    /// Runs for so many days, or until the experiment ends. `behavior` takes (mobile, flag value).
    pub fn run(&mut self, days: u32, behavior: impl Fn(bool, f64) -> Behavior) {
        let end = self.hour + 24 * days;
        while self.hour < end && self.experiment().state() == Phase::Running {
            self.serve_hour(&behavior);
            if self.hour.is_multiple_of(HOURS_PER_LOOK) {
                self.look();
            }
        }
    }

    fn serve_hour(&mut self, behavior: &dyn Fn(bool, f64) -> Behavior) {
        let snapshot = self.snapshot();
        let experiment = self.experiment();
        let key = UnitKey::from_bytes(&[7; 16]).unwrap();
        let mut sticky = Sticky::default();
        let mut exposures = Vec::new();
        sticky.0.refresh(&self.driver.state);
        let names = experiment.bandit.unwrap().attributes;
        for visit in self
            .traffic
            .hour(self.hour)
            .into_iter()
            .filter(|visit| visit.exposed)
        {
            let attributes = context(visit.user);
            let unit_hash = key.hash(UnitId::of_text(&visit.user.to_string()).unwrap());
            let answer = evaluate(
                &snapshot,
                "production",
                "e",
                &Context::new(&attributes)
                    .with_unit_key(&key)
                    .with_sticky_arms(&sticky),
                0,
            );

            let served = experiment
                .arms
                .iter()
                .position(|arm| answer.variant == Some(arm.variant.as_str()))
                .unwrap();

            let assignment = answer.assignment.unwrap();
            let values = names
                .iter()
                .map(|name| attributes.fields.get(name).cloned().unwrap_or_default());
            match self.served.insert(visit.user, served) {
                Some(before) => self.switches += usize::from(before != served),
                None => exposures.push(log::ExposureFact {
                    experiment: 1,
                    arm: assignment.arm.into(),
                    unit_hash,
                    propensity_basis_points: assignment.propensity_basis_points,
                    context: Some(v1::ContextExposure {
                        served: served as u32,
                        values: values.collect(),
                    }),
                    ..Default::default()
                }),
            }

            let response = visit.respond(&behavior(
                visit.user.is_multiple_of(2),
                answer.value.and_then(personalized::number).unwrap(),
            ));

            for (metric, happened, delay) in [
                (1, response.revenue.is_some(), response.delay_hours),
                (2, response.failed, 0),
            ] {
                let outcome = log::OutcomeFact {
                    metric,
                    unit_hash,
                    value: 1,
                    ..Default::default()
                };

                self.delayed
                    .entry(self.hour + delay)
                    .or_default()
                    .extend(happened.then_some(outcome));
            }
        }

        let outcomes = self.delayed.remove(&self.hour).unwrap_or_default();
        self.hour += 1;
        self.driver.deliver(self.hour.into(), exposures, outcomes);
        self.driver.tick(3_600_000);
    }

    /// A new owner looks each time, so nothing can depend on its memory. Every decision must replay.
    fn look(&mut self) {
        let seed = self.driver.state.owner_view(1).unwrap().seed;
        let trainer = LogTrainer(self.driver.state.context_log(1), seed);
        let mut owner = Owner::new(Config::default()).with_trainer(Arc::new(trainer));
        let actions = self.driver.look(&mut owner, 1, |_, _| 1);
        let submitted = actions
            .iter()
            .filter(|action| matches!(action, Action::Submit { .. }))
            .count();
        for stored in self
            .driver
            .state
            .flag_decisions("production", "e")
            .take(submitted)
        {
            assert_eq!(replay(stored).as_ref(), Ok(stored));
        }
    }
}
