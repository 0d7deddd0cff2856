//! The autopilot's allocation, dropped treatments, the margin, and experiments with a duration. `featureops-sim scorecard`
//! measures their error rates and speed.

use featureops_decision::replay::replay;
use featureops_decision::result::judge;
use featureops_proto::log::entry::Command;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{self};
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::{Policy, State as Phase};
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{self, AutonomyLevel};
use featureops_state::connectors::KAFKA_IN;
use featureops_state::store::{CLUSTER, put_record};

use super::trial::{NAME, PRIMARY, Setup, Trial, exposure, outcome};
use crate::driver::{done, system, user};

/// Conversions in a thousand users of a variant, and the hours that they take.
type Response = (u32, u32);

fn autopilot(arms: usize) -> Setup {
    Setup {
        algorithm: Algorithm::Balanced,
        arms,
        hours_per_look: 6,
        ..Setup::default()
    }
}

fn even_split(duration_days: i64) -> Setup {
    Setup {
        policy: Policy::Fixed,
        autonomy: AutonomyLevel::A2Recommend,
        duration_days,
        ..autopilot(2)
    }
}

/// Conversions are spread evenly over a variant's users, so that its observed rate is the true one.
struct Shop {
    trial: Trial,
    responses: Vec<Response>,
    /// By variant.
    users: Vec<u32>,
}

impl Shop {
    fn new(setup: Setup, responses: &[Response]) -> Self {
        Self {
            trial: Trial::new(1, setup),
            responses: responses.to_vec(),
            users: vec![0; responses.len()],
        }
    }

    /// A hundred users come in each hour. `watch` is called after each look.
    fn run_until(&mut self, day: u32, mut watch: impl FnMut(&Trial)) {
        while self.trial.hour < 24 * day && self.trial.is_running() {
            let is_open = self.trial.experiment().enrollment_close_time.is_none();
            self.trial.step_with(|trial, allocation, exposures, _| {
                for number in (100 * trial.hour..).take(if is_open { 100 } else { 0 }) {
                    let id = user(number.into());
                    let arm = trial.arm(allocation, id);
                    let (rate, hours) = self.responses[arm as usize];
                    let count = &mut self.users[arm as usize];
                    exposures.push(exposure(1, arm, id));
                    *count += 1;
                    if *count * rate % 1_000 < rate {
                        trial.buy(id, 1.0, hours);
                    }
                }
            });
            watch(&self.trial);
        }
    }

    fn result(&self) -> v1::ExperimentResult {
        judge(&self.trial.view().inputs).unwrap().result
    }

    fn last_decision(&self) -> v1::Decision {
        self.trial.decisions().next().unwrap().clone()
    }
}

fn weights(trial: &Trial) -> Vec<u32> {
    trial
        .experiment()
        .allocation
        .map(|allocation| allocation.weights_basis_points)
        .unwrap_or_default()
}

#[test]
fn control_keeps_pace_with_a_leader_that_has_no_verdict() {
    let mut shop = Shop::new(autopilot(4), &[(200, 0), (200, 0), (215, 0), (200, 0)]);
    shop.run_until(13, |trial| {
        let weights = weights(trial);
        assert!(
            weights
                .iter()
                .all(|weight| (800..=weights[0] + 1).contains(weight)),
            "{weights:?}"
        );
    });
    let weights = weights(&shop.trial);
    assert!(
        weights[2] > 3_500 && shop.result().reading() == Reading::Inconclusive,
        "{weights:?}"
    );
}

#[test]
fn a_hopeless_treatment_is_dropped_once_half_of_the_users_are_complete_and_does_not_read_worse() {
    let mut shop = Shop::new(autopilot(2), &[(100, 0), (91, 0)]);
    shop.run_until(13, |trial| assert!(weights(trial)[1] >= 2_500));
    assert!(shop.trial.is_running());
    shop.trial.fail_over();
    shop.run_until(20, |_| ());

    let result = shop.result();
    let experiment = shop.trial.experiment();
    assert_eq!(
        (experiment.state(), experiment.shipped_variant.as_str()),
        (Phase::Stopped, "")
    );

    assert!(
        result.variants[0].dropped && result.variants[0].reading() == Reading::Inconclusive,
        "{result:?}"
    );

    let reasons: Vec<_> = shop
        .trial
        .decisions()
        .take(2)
        .map(|decision| decision.reason.as_str())
        .collect();

    assert_eq!(reasons, ["every treatment was dropped", "drop on"]);
    let resolution = Resolution::Revert.into();
    let revert = log::ResolveDecision {
        name: shop.last_decision().name,
        resolution,
        note: String::new(),
    };

    assert_eq!(
        shop.trial.driver.refused(Command::ResolveDecision(revert)),
        "WRONG_STATE"
    );
}

#[test]
fn below_the_autopilot_the_end_is_only_proposed() {
    let setup = Setup {
        autonomy: AutonomyLevel::A4Bounded,
        ..autopilot(2)
    };

    let mut shop = Shop::new(setup, &[(100, 0), (70, 0)]);
    shop.run_until(18, |_| ());
    let stop = shop.last_decision();
    assert_eq!(
        (stop.action(), stop.status()),
        (Action::Stop, Status::Proposed)
    );

    assert_eq!(replay(&stop).unwrap().narrative, stop.narrative);
    assert!(shop.trial.is_running() && weights(&shop.trial) == [10_000, 0]);
    let approve = log::ResolveDecision {
        name: stop.name,
        resolution: Resolution::Approve.into(),
        note: String::new(),
    };

    shop.trial.driver.done(Command::ResolveDecision(approve));
    assert_eq!(shop.trial.experiment().state(), Phase::Stopped);
}

#[test]
fn a_winner_that_converts_on_its_fifth_day_is_not_dropped() {
    let mut shop = Shop::new(autopilot(2), &[(100, 0), (125, 110)]);
    shop.run_until(45, |trial| {
        assert!(
            trial
                .decisions()
                .all(|decision| !decision.reason.contains("drop"))
        )
    });
    assert_eq!(shop.trial.experiment().shipped_variant, "on");
}

#[test]
fn prompt_conversions_count_for_all_users_before_half_are_complete() {
    let mut shop = Shop::new(even_split(0), &[(300, 0), (319, 0)]);
    shop.run_until(13, |_| ());

    let result = shop.result();
    assert!(
        result.reading() == Reading::Better && result.users > 30_000,
        "{result:?}"
    );
}

#[test]
fn a_variant_that_only_converts_sooner_never_wins() {
    let mut shop = Shop::new(even_split(0), &[(300, 100), (300, 0)]);
    shop.run_until(30, |trial| {
        assert_ne!(
            judge(&trial.view().inputs).unwrap().result.reading(),
            Reading::Better,
            "hour {}",
            trial.hour
        );
    });
}

#[test]
fn a_duration_closes_the_enrollment_and_records_one_last_look() {
    // 24,000 users give z = 2.5: enough for one look, and too little for a look at any time.
    let responses = [(100, 0), (110, 0)];
    let mut shop = Shop::new(even_split(10), &responses);
    shop.run_until(16, |trial| {
        assert_eq!(
            trial.experiment().enrollment_close_time.is_some(),
            trial.hour >= 240,
            "hour {}",
            trial.hour
        );
    });

    assert_eq!(
        (shop.result().reading(), shop.result().last_look_time),
        (Reading::Inconclusive, None)
    );

    shop.run_until(18, |_| ());
    let last = shop.result();
    assert!(
        last.reading() == Reading::Better && last.last_look_time.is_some(),
        "{last:?}"
    );

    // Events that arrive afterwards, for a time within the window, do not make another look.
    let minute = shop.trial.driver.minute() - 2 * 1_440;
    let late = (23_000..24_000).map(|number| log::OutcomeFact {
        minute,
        ..outcome(PRIMARY, user(number))
    });

    shop.trial.send(Vec::new(), late.collect());
    shop.trial.fail_over();
    shop.run_until(19, |_| ());
    assert_eq!(
        (&shop.result().metrics[0], shop.result().last_look_time),
        (&last.metrics[0], last.last_look_time)
    );

    let mut closed_early = Shop::new(even_split(11), &responses);
    closed_early.run_until(10, |_| ());
    let close = log::CloseEnrollment {
        name: NAME.to_owned(),
        etag: String::new(),
    };

    closed_early
        .trial
        .driver
        .done(Command::CloseEnrollment(close));

    closed_early.run_until(20, |_| ());
    let result = closed_early.result();
    assert_eq!(
        (result.reading(), result.last_look_time),
        (Reading::Inconclusive, None)
    );
}

/// Writes the Kafka reader's checkpoint, as its connector does.
fn report_kafka(trial: &mut Trial, environment: &str, healthy: bool) {
    let mut checkpoint = log::ConnectorCheckpoint {
        status: Some(v1::Connector {
            healthy,
            ..Default::default()
        }),
        ..Default::default()
    };
    let driver = &mut trial.driver;
    driver
        .state
        .note_kafka_progress(environment, &mut checkpoint);
    done(driver.command_as(system(), put_record(CLUSTER, KAFKA_IN, &checkpoint, "")));
}

#[test]
fn an_experiment_does_not_grow_while_its_events_wait_in_kafka() {
    let setup = Setup {
        level: 10,
        ..autopilot(2)
    };
    let mut shop = Shop::new(setup, &[(100, 0); 2]);
    shop.run_until(1, |_| ());

    for (environment, healthy, may_grow) in [
        ("staging", false, true),
        ("production", false, false),
        ("production", true, true),
    ] {
        report_kafka(&mut shop.trial, environment, healthy);
        let number = shop.trial.experiment().number;
        let view = shop.trial.driver.state.owner_view(number).unwrap();
        assert_eq!(view.reallocate != AutonomyLevel::A0Off, may_grow);
        assert_ne!(view.trip, AutonomyLevel::A0Off);
    }
}

#[test]
fn an_experiment_does_not_grow_while_a_relay_is_cut_off() {
    let setup = Setup {
        level: 10,
        ..autopilot(2)
    };
    let mut shop = Shop::new(setup, &[(100, 0); 2]);
    shop.run_until(1, |_| ());
    let number = shop.trial.experiment().number;

    let status = v1::RelayStatus {
        id: "a".into(),
        reports_uses: true,
        ..Default::default()
    };
    let received = log::ReceivedUses {
        environment: "production".into(),
        report: Some(v1::UsesReport {
            relay_id: "a".into(),
            boot: 1,
            ..Default::default()
        }),
        ..Default::default()
    };
    let driver = &mut shop.trial.driver;
    done(driver.command_as(system(), put_record("production", "a", &status, "")));
    done(driver.command_as(system(), featureops_state::uses::merge_command(&received)));

    for (forward_ms, may_grow) in [(30_000, true), (60_000, false), (3_600_000, true)] {
        driver.tick(forward_ms);
        let view = driver.state.owner_view(number).unwrap();
        assert_eq!(view.reallocate != AutonomyLevel::A0Off, may_grow);
        assert_ne!(view.trip, AutonomyLevel::A0Off);
    }
}

#[test]
fn the_last_look_waits_for_the_events_in_kafka() {
    let setup = Setup {
        level: 10,
        ..even_split(1)
    };
    let mut shop = Shop::new(setup, &[(100, 0); 2]);
    report_kafka(&mut shop.trial, "production", false);
    shop.run_until(9, |_| ());
    assert_eq!(shop.result().last_look_time, None);

    report_kafka(&mut shop.trial, "production", true);
    shop.trial.driver.tick(60_000);
    assert!(shop.result().last_look_time.is_some());
}

#[test]
fn the_duration_of_a_started_experiment_cannot_change() {
    let mut trial = Trial::new(1, even_split(10));
    let experiment = Some(v1::Experiment {
        duration_seconds: 20 * 86_400,
        ..trial.experiment()
    });
    trial
        .driver
        .refused(Command::UpdateExperiment(log::UpdateExperiment {
            experiment,
            ..Default::default()
        }));
    assert_eq!(trial.experiment().duration_seconds, 10 * 86_400);
}

#[test]
fn the_autopilot_ends_an_experiment_whose_last_look_finds_no_winner() {
    let mut shop = Shop::new(
        Setup {
            duration_days: 3,
            ..autopilot(2)
        },
        &[(100, 0); 2],
    );
    shop.run_until(12, |_| ());
    assert_eq!(
        (shop.trial.experiment().state(), shop.trial.hour / 24),
        (Phase::Stopped, 10)
    );
    assert_eq!(shop.last_decision().reason, "the last look found no winner");
}

#[test]
fn a_dropped_treatment_returns_when_the_leader_falls_behind_it() {
    let setup = Setup {
        autonomy: AutonomyLevel::A4Bounded,
        ..autopilot(3)
    };

    let mut shop = Shop::new(setup, &[(100, 0), (140, 0), (112, 0)]);
    shop.run_until(16, |_| ());
    assert_eq!(weights(&shop.trial)[2], 0);
    shop.responses[1] = (20, 0);
    let mut has_returned = false;
    shop.run_until(35, |trial| {
        has_returned |= trial
            .decisions()
            .any(|decision| decision.reason.contains("restore third"))
    });

    assert!(
        has_returned && weights(&shop.trial)[2] > 0,
        "{:?}",
        weights(&shop.trial)
    );
}

#[test]
fn a_variant_that_a_person_takes_out_during_a_trip_stays_out() {
    let mut shop = Shop::new(autopilot(3), &[(100, 0); 3]);
    shop.run_until(2, |_| ());
    let name = "environments/production/flags/e".to_owned();
    shop.trial.driver.done(Command::TripFlag(log::TripFlag {
        name,
        ..Default::default()
    }));

    let weights_basis_points = vec![5_000, 0, 5_000];
    shop.trial
        .driver
        .done(Command::SetAllocation(log::SetAllocation {
            name: NAME.to_owned(),
            weights_basis_points,
            ..Default::default()
        }));

    shop.trial.trip_and_resume();
    shop.trial.fail_over();
    shop.run_until(12, |trial| assert_eq!(weights(trial)[1], 0));
    assert!(shop.trial.is_running());
}
