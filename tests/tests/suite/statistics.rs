//! The statistical targets, end to end: events into the state machine, the decision logic on frozen moments, its decisions back
//! through `apply`, units assigned by the buckets that result. Everything but sockets.
//!
//! FEATUREOPS_RUNS sets the number of simulated experiments of each target.

use std::collections::BTreeMap;

use featureops_automation::tasks::owners::frozen_view;
use featureops_decision::chance::Chance;
use featureops_decision::owner::{Action, Config, Event, Owner};
use featureops_evaluation::bucket_of;
use featureops_proto::ErrorCode;
use featureops_proto::log::{self, Entry, entry, reply};
use featureops_proto::v1::decision::{Action as Kind, Status};
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{self, AutonomyLevel, principal};
use featureops_state::State;
use prost::Message as _;

const FULL_RUNS: u64 = 400;
const START_MS: i64 = 1_780_272_000_000;
const VARIANTS: [&str; 4] = ["a", "b", "c", "d"];

/// One simulated experiment on a state machine of its own.
struct Line {
    state: State,
    position: u64,
    now_ms: i64,
    sequence: u64,
    number: u32,
    primary: u32,
    guardrail: u32,
    owner: Owner,
    rng: Chance,
    dice: u64,
    next_unit: u64,
}

impl Line {
    fn new(seed: u64, arms: usize, policy: Policy) -> Self {
        let mut line = Self {
            state: State::new(),
            position: 0,
            now_ms: START_MS,
            sequence: 0,
            number: 0,
            primary: 0,
            guardrail: 0,
            owner: Owner::new(Config::default()),
            rng: Chance::from_seed(seed),
            dice: seed,
            next_unit: 0,
        };
        line.furnish(arms, policy);
        line
    }

    fn propose(
        &mut self,
        owner: Option<log::OwnerStamp>,
        command: entry::Command,
    ) -> reply::Result {
        self.position += 1;
        let principal = v1::Principal {
            kind: principal::Kind::Human as i32,
            id: "ada".to_owned(),
            verified: false,
        };

        let entry = Entry {
            principal: Some(principal),
            owner,
            command: Some(command),
            ..Entry::default()
        };

        let reply = self
            .state
            .apply(self.position, &entry.encode_to_vec(), &mut Vec::new())
            .unwrap();

        reply.result.unwrap()
    }

    fn done(&mut self, command: entry::Command) {
        let result = self.propose(None, command);
        assert!(!matches!(result, reply::Result::Refusal(_)), "{result:?}");
    }

    fn furnish(&mut self, arms: usize, policy: Policy) {
        use entry::Command as C;
        let key = log::ReceiptKey {
            id: 1,
            key: vec![1; 16],
        };

        let cluster = "c".to_owned();
        let receipt_key = Some(key);
        self.done(C::Initialize(log::Initialize {
            cluster,
            unit_key_id: 7,
            receipt_key,
            now_ms: 0,
            feature_level: featureops_state::FEATURE_LEVEL,
        }));

        self.tick(0);
        let value = prost_types::Value {
            kind: Some(prost_types::value::Kind::BoolValue(true)),
        };
        let flag = v1::Flag {
            name: "environments/p/flags/f".to_owned(),
            r#type: v1::ValueType::Boolean as i32,
            variants: VARIANTS
                .iter()
                .map(|variant| ((*variant).to_owned(), value.clone()))
                .collect::<BTreeMap<_, _>>(),
            default_variant: Some("a".to_owned()),
            safe_variant: Some("a".to_owned()),
            ..v1::Flag::default()
        };

        self.done(C::SetFlag(log::SetFlag {
            flag: Some(flag),
            etag: String::new(),
        }));

        for metric in ["sale", "stay"] {
            let metric = v1::Metric {
                name: format!("environments/p/metrics/{metric}"),
                kind: v1::metric::Kind::Proportion as i32,
                direction: v1::metric::Direction::HigherIsBetter as i32,
                ..v1::Metric::default()
            };

            self.done(C::SetMetric(log::SetMetric {
                metric: Some(metric),
                etag: String::new(),
            }));
        }

        let experiment = v1::Experiment {
            name: "environments/p/experiments/e".to_owned(),
            flag: "f".to_owned(),
            arms: VARIANTS[..arms]
                .iter()
                .map(|variant| v1::Arm {
                    variant: (*variant).to_owned(),
                    established: true,
                })
                .collect(),
            primary_metric: "sale".to_owned(),
            guardrails: vec![v1::Guardrail {
                metric: "stay".to_owned(),
                ..v1::Guardrail::default()
            }],
            planned_units: 20_000,
            policy: policy as i32,
            ..v1::Experiment::default()
        };

        self.done(C::CreateExperiment(log::CreateExperiment {
            experiment: Some(experiment),
        }));
        self.done(C::StartExperiment(log::StartExperiment {
            name: "environments/p/experiments/e".to_owned(),
            autonomy: AutonomyLevel::A4Bounded as i32,
            etag: String::new(),
        }));

        self.number = self.state.experiment("p", "e").unwrap().number;
        self.primary = self.state.metric("p", "sale").unwrap().number;
        self.guardrail = self.state.metric("p", "stay").unwrap().number;
        let assignment = log::assign_owners::Assignment {
            experiment: self.number,
            node: 1,
            from_epoch: None,
        };

        self.done(C::AssignOwners(log::AssignOwners {
            assignments: vec![assignment],
        }));
    }

    fn tick(&mut self, forward_ms: i64) {
        self.now_ms += forward_ms;
        let now_ms = self.now_ms;
        self.propose(
            None,
            entry::Command::Tick(log::Tick {
                now_ms,
                after_restart: false,
            }),
        );
    }

    /// Uniform in [0, 1). The state is kept here, because the names of units have it in them.
    fn roll(&mut self) -> f64 {
        let roll = Chance::from_seed(self.dice).unit();
        self.dice = self.dice.wrapping_add(0x9E37_79B9_7F4A_7C15);
        roll
    }

    fn arms_by_bucket(&self) -> Vec<u8> {
        let runs = self
            .state
            .experiment("p", "e")
            .unwrap()
            .allocation
            .unwrap()
            .runs;
        runs.iter()
            .flat_map(|run| std::iter::repeat_n(run.arm as u8, run.length as usize))
            .collect()
    }

    /// So many new units come; `rates(arm)` are their probabilities of (sale, stay). Returns units by arm.
    fn visit(&mut self, units: u32, rates: impl Fn(usize) -> (f64, f64)) -> Vec<u64> {
        let arm_of = self.arms_by_bucket();
        let minute = (self.now_ms / 60_000) as u32;
        let mut by_arm = vec![0; VARIANTS.len()];
        let mut left = units;
        while left > 0 {
            let now = left.min(1_000);
            left -= now;
            self.sequence += 1;
            let mut batch = log::Batch {
                environment: "p".to_owned(),
                producer: "line".to_owned(),
                sequence: self.sequence,
                unit_key_id: 7,
                ..log::Batch::default()
            };

            for _ in 0..now {
                self.next_unit += 1;
                let unit = format!("{}-{}", self.dice, self.next_unit);
                let arm = arm_of[bucket_of("f", &unit) as usize];
                let unit_hash =
                    (self.next_unit ^ (self.dice << 40)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
                by_arm[usize::from(arm)] += 1;
                let experiment = self.number;
                let arm = u32::from(arm);
                batch.exposures.push(log::ExposureFact {
                    experiment,
                    arm,
                    unit_hash,
                    minute,
                    ..Default::default()
                });

                let (sale, stay) = rates(arm as usize);
                for (metric, rate) in [(self.primary, sale), (self.guardrail, stay)] {
                    if self.roll() < rate {
                        batch.outcomes.push(log::OutcomeFact {
                            metric,
                            unit_hash,
                            value: 1,
                            minute,
                            ..Default::default()
                        });
                    }
                }
            }

            self.done(entry::Command::Ingest(log::Ingest {
                batches: vec![batch],
            }));
        }

        by_arm
    }

    /// The owner looks at what the last tick froze, and what it decides is applied.
    fn decide(&mut self) {
        let Some(view) = self.state.owner_view(self.number) else {
            return;
        };
        let definition = self.state.experiment("p", "e").unwrap();
        let flag = self.state.flag("p", "f").unwrap();
        let view = frozen_view(
            view,
            &definition,
            &flag,
            self.state.flag_decisions("p", "f"),
        );

        let actions = self
            .owner
            .step(Event::Frozen(Box::new(view)), self.now_ms, &mut self.rng);
        for action in actions {
            let Action::Submit { stamp, decision } = action else {
                continue;
            };
            let submit = log::SubmitDecision {
                decision: Some(*decision),
            };
            let accepted = match self.propose(Some(stamp), entry::Command::SubmitDecision(submit)) {
                reply::Result::Refusal(refusal) => Err(ErrorCode::parse(&refusal.code).unwrap()),
                _ => Ok(()),
            };

            let replied = Event::Replied {
                sequence: stamp.sequence,
                accepted,
            };

            self.owner.step(replied, self.now_ms, &mut self.rng);
        }
    }

    fn decided(&self, action: Kind) -> bool {
        self.state
            .decisions("p", "f", 0, 2_000, Status::Unspecified)
            .iter()
            .any(|decision| decision.action() == action)
    }

    fn is_tripped(&self) -> bool {
        self.state.flag("p", "f").unwrap().trip.is_some()
    }
}

fn runs(quick: u64) -> u64 {
    featureops_tests::count(
        "FEATUREOPS_RUNS",
        featureops_testkit::count(quick, FULL_RUNS),
    )
}

/// Runs `one` for every seed on two threads.
fn over_seeds<T: Send>(seeds: u64, one: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let one = &one;
    std::thread::scope(|scope| {
        let half = |odd: u64| {
            scope.spawn(move || {
                (0..seeds)
                    .filter(|seed| seed % 2 == odd)
                    .map(one)
                    .collect::<Vec<T>>()
            })
        };
        let even = half(0);
        let odd = half(1);
        let mut all = even.join().unwrap();
        all.extend(odd.join().unwrap());
        all
    })
}

#[test]
fn the_default_policy_has_half_the_regret_of_an_equal_split() {
    let target = 100.0;

    // Arms 4, 5, 6 %, 20,000 units, weights moved after every thousand: an equal split has regret 200.
    const RATES: [f64; 3] = [0.04, 0.05, 0.06];

    let seeds = runs(16);
    let mut regrets = over_seeds(seeds, |seed| {
        let mut line = Line::new(seed + 1, 3, Policy::Thompson);
        let mut regret = 0.0;
        for _ in 0..20 {
            let by_arm = line.visit(1_000, |arm| (RATES[arm], 0.5));
            regret += by_arm
                .iter()
                .zip(RATES)
                .map(|(users, rate)| *users as f64 * (0.06 - rate))
                .sum::<f64>();

            line.tick(1_500);
            line.decide();
        }

        regret
    });

    regrets.sort_by(f64::total_cmp);
    let mean = regrets.iter().sum::<f64>() / seeds as f64;
    println!(
        "regret in batches of 1,000: mean {mean:.1}, p95 {:.1}, target {target}, {seeds} seeds",
        regrets[regrets.len() * 95 / 100]
    );

    // One run's regret has a standard deviation of about 25, so a short test gets two standard errors.
    let margin = if seeds < FULL_RUNS {
        50.0 / (seeds as f64).sqrt()
    } else {
        0.0
    };

    assert!(mean <= target + margin, "mean regret {mean:.1}");
}

/// A harmless experiment under a day that swings by half: false trips and false winners over all looks.
fn false_alarms(
    policy: Policy,
    arms: usize,
    hours: u32,
    units_an_hour: u32,
    factor: f64,
) -> (u64, u64, u64) {
    let seeds = runs(6);
    let seen = over_seeds(seeds, |seed| {
        let mut line = Line::new(seed + 10_000, arms, policy);
        for hour in 0..hours {
            let swing = 1.0 + 0.5 * (f64::from(hour) * std::f64::consts::TAU / 24.0).sin();
            let last = arms - 1;
            line.visit(units_an_hour, |arm| {
                let harm = if arm == last { factor } else { 1.0 };
                (0.10 * swing, 0.30 * swing * harm)
            });

            line.tick(3_600_000);
            line.decide();
            if line.is_tripped() {
                break;
            }
        }

        (line.is_tripped(), line.decided(Kind::Promote))
    });

    let trips = seen.iter().filter(|(tripped, _)| *tripped).count() as u64;
    let winners = seen.iter().filter(|(_, won)| *won).count() as u64;
    (trips, winners, seeds)
}

#[test]
fn a_daily_swing_trips_nothing_and_crowns_nobody() {
    // Three arms over a week: hours are merged. The decision crate tests more scenarios.
    let arms = 3;
    let hours = 168;
    let units = 120;
    let (trips, winners, seeds) = false_alarms(Policy::Thompson, arms, hours, units, 1.0);
    println!(
        "A/A, {arms} arms, {hours} h, swing 50 %: {trips} trips, {winners} winners of {seeds}"
    );
    assert!(trips * 20 <= seeds, "{trips} false trips of {seeds}");
    assert!(winners * 20 <= seeds, "{winners} false winners of {seeds}");
}

#[test]
fn an_injected_drop_of_a_fifth_trips() {
    // The same scenario at equal shares, but the last arm's guardrail falls by 20 %: the check above could fail.
    let (trips, _, seeds) = false_alarms(Policy::Fixed, 2, 250, 200, 0.8);
    println!("planted drop of 20 %: {trips} of {seeds} tripped within 25,000 units an arm");
    assert!(trips * 100 >= seeds * 99, "{trips} of {seeds}");
}
