//! The state machine carries out the policy's rollbacks for work from before an upgrade, also before the raise.

use featureops_core::access::caller;
use featureops_guard::checks::situation::Situation;
use featureops_guard::data::observed::Observed;
use featureops_guard::{Cell, protect, sources};
use featureops_proto::internal::rules_versions;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry, reply};
use featureops_proto::v1;
use featureops_state::State;
use featureops_state::guards::GuardPlan;
use featureops_state::store::put_record;
use prost::Message as _;

use super::TASK;

const FLAG: &str = "environments/p/flags/f";
const EXPERIMENT: &str = "environments/p/experiments/e";
const MINUTE_MS: i64 = 60_000;

fn flag() -> v1::Flag {
    v1::Flag {
        name: FLAG.to_owned(),
        r#type: v1::ValueType::Boolean.into(),
        variants: [("off", false), ("on", true)]
            .map(|(variant, value)| (variant.to_owned(), value.into()))
            .into(),
        default_variant: Some("off".to_owned()),
        safe_variant: Some("off".to_owned()),
        ..v1::Flag::default()
    }
}

/// The inputs after three minutes in which all of the variant's requests failed.
fn broken_variant(state: &State, plan: &GuardPlan) -> v1::GuardInputs {
    let mut observed = Observed::new(&plan.rules[0]);
    for (variant, failures) in [("off", 1.0), ("on", 100.0)] {
        let cell = Cell {
            events: 100.0,
            clusters: vec![[100.0, failures]],
            squares: failures,
            ..Cell::default()
        };
        let cells = (0..3).map(|period| (period, cell.clone())).collect();
        observed
            .split
            .measured
            .values
            .insert(variant.to_owned(), cells);
    }

    let stage = state.rollout_stage("p", "f");
    let shape = state.guard_shape(plan);
    let mut situation = Situation::default();
    situation.arms = plan.arms.clone();
    situation.served = shape.served;
    situation.randomized = shape.randomized;
    situation.last = 2;
    situation.period_ms = MINUTE_MS;
    situation.is_rollout = stage.is_some();

    v1::GuardInputs {
        arms: plan.arms.clone(),
        series: sources::assemble(&observed, &Default::default, &situation).series,
        comparisons: 1,
        automatic: true,
        period_ms: MINUTE_MS,
        log_time_ms: 3 * MINUTE_MS,
        stage,
        ..v1::GuardInputs::default()
    }
}

struct Cluster {
    state: State,
    position: u64,
}

impl Cluster {
    fn at_level(feature_level: u32) -> Self {
        let mut cluster = Self {
            state: State::new(),
            position: 0,
        };
        cluster.run(Command::Initialize(log::Initialize {
            cluster: "c".to_owned(),
            unit_key_id: 7,
            receipt_key: Some(log::ReceiptKey {
                id: 1,
                key: vec![1; 16],
            }),
            now_ms: 0,
            feature_level,
        }));
        cluster.run(Command::Tick(log::Tick {
            now_ms: 1_780_272_000_000,
            after_restart: false,
        }));
        cluster.run(Command::SetFlag(log::SetFlag {
            flag: Some(flag()),
            etag: String::new(),
        }));
        cluster
    }

    fn apply(&mut self, entry: &Entry) {
        self.position += 1;
        let reply = self
            .state
            .apply(self.position, &entry.encode_to_vec(), &mut Vec::new())
            .unwrap();
        assert!(
            !matches!(reply.result, Some(reply::Result::Refusal(_))),
            "{reply:?}"
        );
    }

    /// Applies a person's command from before the upgrade.
    fn run(&mut self, command: Command) {
        let principal = v1::Principal {
            kind: v1::principal::Kind::Human.into(),
            id: "ada".to_owned(),
            verified: false,
        };
        self.apply(&Entry {
            principal: Some(principal),
            command: Some(command),
            ..Entry::default()
        });
    }

    /// Applies a command of the guard, which must also pass the upgrade's barrier.
    fn propose(&mut self, owner: Option<log::OwnerStamp>, command: Command) {
        let entry = Entry {
            principal: Some(caller::system(TASK)),
            owner,
            command: Some(command),
            ..Entry::default()
        };
        assert!(self.state.can_store(&entry), "{entry:?}");
        self.apply(&entry);
    }

    fn raise(&mut self, feature_level: u32) {
        let member = log::MemberLevel {
            node: 1,
            release: String::new(),
            feature_level,
        };
        self.run(Command::RaiseLevel(log::RaiseLevel {
            feature_level,
            members: vec![member],
            ..log::RaiseLevel::default()
        }));
    }

    fn start_experiment(&mut self) {
        let metric = v1::Metric {
            name: "environments/p/metrics/sale".to_owned(),
            kind: v1::metric::Kind::Proportion.into(),
            direction: v1::metric::Direction::HigherIsBetter.into(),
            ..v1::Metric::default()
        };
        self.run(Command::SetMetric(log::SetMetric {
            metric: Some(metric),
            etag: String::new(),
        }));

        let arms = ["off", "on"].map(|variant| v1::Arm {
            variant: variant.to_owned(),
            established: true,
        });
        let experiment = v1::Experiment {
            name: EXPERIMENT.to_owned(),
            flag: "f".to_owned(),
            arms: arms.into(),
            primary_metric: "sale".to_owned(),
            planned_units: 20_000,
            policy: v1::experiment::Policy::Fixed.into(),
            ..v1::Experiment::default()
        };
        self.run(Command::CreateExperiment(log::CreateExperiment {
            experiment: Some(experiment),
        }));
        self.run(Command::StartExperiment(log::StartExperiment {
            name: EXPERIMENT.to_owned(),
            autonomy: v1::AutonomyLevel::A4Bounded.into(),
            etag: String::new(),
        }));
    }

    fn start_rollout(&mut self) {
        let halves = ["off", "on"].map(|variant| v1::WeightedVariant {
            variant: variant.to_owned(),
            weight_basis_points: 5_000,
        });
        let rule = v1::Rule {
            id: "all".to_owned(),
            serve: Some(v1::rule::Serve::Split(v1::Split {
                variants: halves.into(),
                ..v1::Split::default()
            })),
            ..v1::Rule::default()
        };
        let stages = [5_000, 10_000].map(|basis_points| v1::rollout::Stage {
            basis_points,
            seconds: 600,
            ..v1::rollout::Stage::default()
        });
        let rollout = v1::Rollout {
            name: "environments/p/rollouts/f".to_owned(),
            variant: "on".to_owned(),
            control: "off".to_owned(),
            rule: "all".to_owned(),
            stages: stages.into(),
            ..v1::Rollout::default()
        };

        self.run(Command::StartRollout(log::StartRollout {
            rollout: Some(rollout),
            flag: Some(v1::Flag {
                rules: vec![rule],
                ..flag()
            }),
            ..log::StartRollout::default()
        }));
    }

    /// Guards the flag, and lets a new process claim it and judge a broken variant.
    fn assert_rolls_back(&mut self) {
        let guard = v1::Guard {
            rules: vec![v1::GuardRule {
                metric: "request.error".to_owned(),
                ..v1::GuardRule::default()
            }],
            ..v1::Guard::default()
        };
        self.run(put_record("p", "f", &guard, ""));
        let owner = v1::GuardOwner { node: 1, boot: 1 };
        self.propose(None, put_record("p", "f", &owner, ""));

        let plan = self.state.guard_plan("p", "f").unwrap();
        let inputs = broken_variant(&self.state, &plan);
        let decision = v1::Decision {
            flag: FLAG.to_owned(),
            ..protect::decide(&inputs, &protect::assess(&inputs)).remove(0)
        };
        let (_, epoch) = self.state.guard_owner("p", "f").unwrap();
        let stamp = log::OwnerStamp {
            epoch,
            sequence: plan.progress.last_decision + 1,
            expected_flag_version: plan.flag_version,
        };
        let submit = log::SubmitDecision {
            decision: Some(decision),
        };
        self.propose(Some(stamp), Command::SubmitDecision(submit));

        assert!(self.state.flag("p", "f").unwrap().trip.is_some());
    }
}

/// A cluster at this level, in which a guardrail has just rolled back the rollout of `environments/p/flags/f`.
pub(crate) fn rolled_back(level: u32) -> State {
    let mut cluster = Cluster::at_level(6);
    cluster.start_rollout();
    cluster.raise(level);
    cluster.assert_rolls_back();
    cluster.state
}

#[test]
fn an_experiment_of_any_rules_is_rolled_back() {
    for (level, rules_version) in [
        (3, rules_versions::FIRST),
        (4, rules_versions::OPTIMIZER),
        (5, rules_versions::PHASES),
    ] {
        let mut cluster = Cluster::at_level(level);
        cluster.start_experiment();
        cluster.raise(6);

        let record = cluster.state.experiment("p", "e").unwrap();
        assert_eq!(record.rules_version, rules_version);
        cluster.assert_rolls_back();
    }
}

#[test]
fn a_rollout_without_a_course_is_rolled_back_before_and_after_the_raise() {
    for (level, has_course) in [(7, false), (10, false), (11, true)] {
        let mut cluster = Cluster::at_level(6);
        cluster.start_rollout();
        cluster.raise(level);

        let stage = cluster.state.rollout_stage("p", "f").unwrap();
        assert_eq!(stage.course.is_some(), has_course);
        cluster.assert_rolls_back();
    }
}
