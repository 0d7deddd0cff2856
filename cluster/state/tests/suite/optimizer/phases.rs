//! Follow-up, phases, salts, drafts and the findings about events, one rule at a time.

use std::ops::Range;

use featureops_decision::hygiene;
use featureops_decision::result::judge;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{self, AutonomyLevel};
use featureops_state::{Enrollments, State};

use super::trial::{HOUR_MS, NAME, PRIMARY, Setup, Trial, exposure, outcome};

const DAY_MS: i64 = 24 * HOUR_MS;

fn user(number: u64) -> u64 {
    (number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

fn fixed(kind: Kind) -> Trial {
    Trial::new(
        1,
        Setup {
            policy: Policy::Fixed,
            kind,
            autonomy: AutonomyLevel::A2Recommend,
            ..Setup::default()
        },
    )
}

/// A running experiment whose primary metric is changed first.
fn with_metric(change: impl FnOnce(&mut v1::Metric)) -> Trial {
    let mut trial = fixed(Kind::Count);
    trial
        .driver
        .done(Command::StopExperiment(log::StopExperiment {
            name: NAME.to_owned(),
            ..Default::default()
        }));
    trial.driver.tick(4 * DAY_MS);
    let mut metric = trial.driver.state.metric("production", "primary").unwrap();
    change(&mut metric);
    trial.driver.done(Command::SetMetric(log::SetMetric {
        metric: Some(metric),
        ..Default::default()
    }));
    trial.start_second();
    trial
}

/// Even users get control.
fn enroll(trial: &mut Trial, users: Range<u64>) {
    let number = trial.experiment().number;
    trial.send(
        users
            .map(|user_number| exposure(number, (user_number % 2) as u32, user(user_number)))
            .collect(),
        Vec::new(),
    );
}

/// The first `percent` of every hundred users of each arm buy.
fn purchases(users: Range<u64>, percent: [u64; 2]) -> Vec<log::OutcomeFact> {
    users
        .filter(|user_number| user_number / 2 % 100 < percent[(user_number % 2) as usize])
        .map(|user_number| outcome(PRIMARY, user(user_number)))
        .collect()
}

fn sums(trial: &Trial) -> Vec<i128> {
    trial
        .view()
        .arms
        .iter()
        .map(|arm| arm.sums.first().copied().unwrap_or(0))
        .collect()
}

fn verdict_and_early(trial: &Trial) -> (Verdict, bool) {
    let found = judge(&trial.view().inputs).unwrap();
    (
        found.assessment.arms[0].verdict,
        found.follow_up().unwrap().early,
    )
}

fn findings(trial: &Trial) -> Vec<(&'static str, bool)> {
    let view = trial.view();
    let found = hygiene::findings(&hygiene::Evidence {
        inputs: &view.inputs,
        running: false,
        started_ms: 0,
        last_unit_ms: 0,
        verdicts: &view.verdicts,
        edits: hygiene::Edits::default(),
        proposed_ms: None,
    });
    // These trials send no events for their error guardrail.
    let others = found
        .iter()
        .filter(|finding| finding.id != "silent_guardrail");
    others.map(|finding| (finding.id, finding.blocks)).collect()
}

fn stamped(event: log::OutcomeFact, ms: i64) -> log::OutcomeFact {
    log::OutcomeFact {
        minute: (ms / 60_000) as u32,
        millisecond: (ms % 60_000) as u32,
        ..event
    }
}

#[test]
fn a_reading_is_early_until_the_window_is_complete() {
    let mut trial = fixed(Kind::Proportion);
    enroll(&mut trial, 0..2_000);
    trial.send(Vec::new(), purchases(0..2_000, [10, 30]));
    trial.driver.tick(7 * DAY_MS - HOUR_MS);
    assert_eq!(verdict_and_early(&trial), (Verdict::KeepRunning, true));
    trial.driver.tick(2 * HOUR_MS);
    assert_eq!(verdict_and_early(&trial), (Verdict::Ship, false));
}

#[test]
fn newer_users_count_once_complete_users_show_that_conversions_are_prompt() {
    let mut trial = fixed(Kind::Proportion);
    enroll(&mut trial, 0..2_000);
    trial.send(Vec::new(), purchases(0..2_000, [10, 10]));
    trial.driver.tick(7 * DAY_MS);
    enroll(&mut trial, 2_000..4_000);
    trial.driver.tick(2 * HOUR_MS);
    let inputs = trial.view().inputs;
    let status = judge(&inputs).unwrap().follow_up().unwrap();
    assert_eq!(
        (status.users, status.seconds, status.early),
        (4_000, 3_600, false),
        "{}",
        status.text
    );
}

#[test]
fn an_experiment_that_is_stopped_too_soon_stays_an_early_reading() {
    let mut trial = fixed(Kind::Proportion);
    for day in 0..4 {
        enroll(&mut trial, day * 1_000..(day + 1) * 1_000);
        trial.send(
            Vec::new(),
            purchases(day * 1_000..(day + 1) * 1_000, [10, 30]),
        );

        trial.driver.tick(DAY_MS);
    }

    trial
        .driver
        .done(Command::StopExperiment(log::StopExperiment {
            name: NAME.to_owned(),
            ..Default::default()
        }));

    trial.driver.tick(30 * DAY_MS);
    let inputs = trial.view().inputs;
    let status = judge(&inputs).unwrap().follow_up().unwrap();
    assert_eq!((status.users, status.seconds / 86_400), (2_000, 2));
    assert_eq!(verdict_and_early(&trial), (Verdict::KeepRunning, true));
}

#[test]
fn after_a_stop_or_a_trip_only_earlier_events_count() {
    let stop = log::StopExperiment {
        name: NAME.to_owned(),
        serve: Some("on".to_owned()),
        ..Default::default()
    };

    let trip = log::TripFlag {
        name: "environments/production/flags/e".to_owned(),
        ..Default::default()
    };

    for end in [Command::StopExperiment(stop), Command::TripFlag(trip)] {
        let mut trial = fixed(Kind::Count);
        enroll(&mut trial, 0..2);
        trial.driver.tick(20_000);
        let end_ms = trial.driver.now_ms;
        trial.driver.done(end);
        trial.driver.tick(10_000);
        let event = outcome(PRIMARY, user(0));
        let receipt = log::ReceiptFact {
            experiment: 1,
            arm: 0,
            generation: 1,
            minute: (end_ms / 60_000) as u32,
        };

        for event in [
            event,
            log::OutcomeFact {
                receipt: Some(receipt),
                ..event
            },
        ] {
            trial.send(
                Vec::new(),
                vec![
                    event,
                    stamped(event, end_ms + 3_000),
                    stamped(event, end_ms - 3_000),
                ],
            );
        }

        assert_eq!(sums(&trial), [2, 0]);
    }
}

#[test]
fn manual_weights_freeze_the_phase_and_enroll_everyone_again() {
    let mut trial = fixed(Kind::Count);
    let salt = trial.experiment().allocation.unwrap().salt;
    enroll(&mut trial, 0..200);
    trial.send(Vec::new(), purchases(0..200, [10, 20]));
    trial.set_weights([2_000, 8_000]);
    trial.send(
        (0..200)
            .map(|user_number| exposure(1, u32::from(user_number % 4 > 0), user(user_number)))
            .collect(),
        purchases(0..2, [1, 1]),
    );

    trial.fail_over();
    let state = &trial.driver.state;
    let frozen = state.earlier_phases(1)[0].inputs.clone().unwrap();
    assert_eq!(
        (frozen.exposed_units, frozen.weights),
        (200, vec![5_000, 5_000])
    );

    assert_eq!(
        trial
            .view()
            .arms
            .iter()
            .map(|arm| arm.units)
            .collect::<Vec<_>>(),
        [50, 150]
    );

    assert_eq!((sums(&trial), state.moved_users(1)), (vec![1, 1], 50));
    assert_eq!(trial.experiment().allocation.unwrap().salt, salt);
}

#[test]
fn an_erased_user_leaves_the_sample_of_the_previous_phase() {
    let mut trial = fixed(Kind::Count);
    enroll(&mut trial, 0..10);
    trial.set_weights([2_000, 8_000]);
    assert!(trial.driver.state.holds_unit(user(3)));
    let erase = log::EraseUnit {
        parent: "environments/-".to_owned(),
        unit_key_id: 7,
        unit_hash: user(3),
        ..Default::default()
    };
    trial.driver.done(Command::EraseUnit(erase));
    assert!(!trial.driver.state.holds_unit(user(3)));
}

#[test]
fn manual_weights_always_apply_and_leave_room_for_a_resume() {
    let mut trial = fixed(Kind::Count);
    for step in 1..=40 {
        trial.set_weights([10_000 - step * 100, step * 100]);
    }
    assert_eq!(trial.view().weights, [6_000, 4_000]);
    trial.trip_and_resume();
    assert!(trial.is_running());
}

#[test]
fn weights_for_new_users_keep_the_phase_and_every_enrolled_user() {
    let mut trial = fixed(Kind::Count);
    enroll(&mut trial, 0..100);
    trial
        .driver
        .done(Command::SetAllocation(log::SetAllocation {
            name: NAME.to_owned(),
            weights_basis_points: vec![1_000, 9_000],
            new_users_only: true,
            ..Default::default()
        }));

    let mut enrollments = Enrollments::default();
    enrollments.refresh(&trial.driver.state);
    assert!(
        (0..100).all(|user_number| enrollments.arm(1, user(user_number), 5_000)
            == Some((user_number % 2) as u16))
    );

    assert_eq!(
        (
            trial.view().rows,
            trial.driver.state.earlier_phases(1).len()
        ),
        (100, 0)
    );
}

#[test]
fn a_resume_and_a_second_experiment_each_draw_a_new_salt() {
    let mut trial = fixed(Kind::Count);
    let salt = |trial: &Trial| trial.experiment().allocation.unwrap().salt;
    let mut salts = vec![String::new(), salt(&trial)];
    trial.trip_and_resume();
    salts.push(salt(&trial));
    trial.rerun();
    salts.push(salt(&trial));
    salts.sort();
    salts.dedup();
    assert_eq!(salts.len(), 4);
}

#[test]
fn a_running_experiment_keeps_its_rules_when_the_level_is_raised() {
    let mut trial = Trial::new(
        1,
        Setup {
            policy: Policy::Fixed,
            level: 4,
            ..Setup::default()
        },
    );

    enroll(&mut trial, 0..100);
    trial.driver.raise(5);
    trial.set_weights([2_000, 8_000]);
    trial.trip_and_resume();
    let experiment = trial.experiment();
    assert_eq!(
        (
            experiment.rules_version,
            experiment.allocation.unwrap().salt.as_str(),
            trial.view().rows
        ),
        (2, "", 100)
    );
}

#[test]
fn a_window_as_long_as_the_experiment_counts_late_effects_from_its_declared_end() {
    let mut trial = with_metric(|metric| metric.whole_experiment_window = true);
    enroll(&mut trial, 0..2_000);
    trial.send(Vec::new(), purchases(0..2_000, [50, 50]));
    assert_eq!(verdict_and_early(&trial), (Verdict::KeepRunning, true));
    trial.driver.tick(40 * DAY_MS);
    trial.send(Vec::new(), purchases(0..2_000, [50, 20]));
    assert_eq!(
        (verdict_and_early(&trial), findings(&trial)),
        ((Verdict::Kill, false), vec![])
    );
}

#[test]
fn events_outside_the_window_are_a_finding() {
    let mut trial = fixed(Kind::Count);
    enroll(&mut trial, 0..2_000);
    trial.send(Vec::new(), purchases(0..2_000, [20, 20]));
    assert_eq!(findings(&trial), []);
    trial.driver.tick(9 * DAY_MS);
    trial.send(Vec::new(), purchases(0..2_000, [30, 15]));
    assert_eq!(findings(&trial), [("outside_window", false)]);
}

#[test]
fn a_mean_of_events_without_values_is_a_finding() {
    let mut trial = fixed(Kind::Mean);
    enroll(&mut trial, 0..400);
    let one = 10_i64.pow(trial.view().inputs.metrics[0].decimal_scale);
    let worth = |value| {
        purchases(0..400, [30, 24])
            .into_iter()
            .map(move |purchase| log::OutcomeFact { value, ..purchase })
    };
    trial.send(Vec::new(), worth(one).collect());
    assert_eq!(findings(&trial), [("no_values", false)]);
    trial.send(Vec::new(), worth(25 * one).collect());
    assert_eq!(findings(&trial), []);
}

#[test]
fn a_bot_is_a_finding() {
    let mut trial = fixed(Kind::Count);
    enroll(&mut trial, 0..4_000);
    trial.send(Vec::new(), purchases(0..4_000, [30, 24]));
    assert_eq!(findings(&trial), []);
    trial.send(Vec::new(), vec![outcome(PRIMARY, user(1)); 900]);
    assert_eq!(findings(&trial), [("dominated", false)]);
}

#[test]
fn receipts_under_other_keys_block_only_if_they_fall_on_one_arm() {
    for (lost, blocks) in [([0, 60], true), ([60, 60], false)] {
        let mut trial = fixed(Kind::Proportion);
        enroll(&mut trial, 0..2_000);
        trial.send(
            Vec::new(),
            purchases(0..2_000, lost.map(|lost| 20 - lost / 10)),
        );

        for arm in 0..2 {
            let unverified_receipt = Some(log::ReceiptFact {
                experiment: 1,
                arm,
                generation: 1,
                minute: 0,
            });

            let signed_in = |user_number| log::OutcomeFact {
                bad_receipt: true,
                unverified_receipt,
                ..outcome(PRIMARY, user(9_000 + user_number))
            };

            trial.send(Vec::new(), (0..lost[arm as usize]).map(signed_in).collect());
        }

        assert_eq!(findings(&trial), [("unmatched", blocks)]);
        assert_eq!(verdict_and_early(&trial).0 == Verdict::Blocked, blocks);
    }
}

#[test]
fn a_total_that_contradicts_the_mean_per_event_blocks_a_latency_verdict() {
    let mut trial = with_metric(|metric| {
        metric.kind = Kind::Mean.into();
        metric.direction = Direction::LowerIsBetter.into();
    });

    enroll(&mut trial, 0..600);

    // The treatment's pages are slower, and its users leave sooner.
    let pages = |user_number: u64| {
        let page = log::OutcomeFact {
            value: (300 + user_number % 2 * 60 + user_number % 7) as i64,
            ..outcome(PRIMARY, user(user_number))
        };

        vec![page; (4 - user_number % 2 * 2 + user_number % 3) as usize]
    };

    trial.send(Vec::new(), (0..600).flat_map(pages).collect());
    trial.driver.tick(8 * DAY_MS);
    assert_eq!(
        (findings(&trial), verdict_and_early(&trial).0),
        (vec![("sum_per_user", true)], Verdict::Blocked)
    );
}

#[test]
fn events_that_arrive_before_their_exposure_are_a_finding() {
    let mut trial = fixed(Kind::Proportion);
    trial.send(Vec::new(), purchases(0..400, [100, 100]));
    trial.driver.tick(5_000);
    enroll(&mut trial, 0..400);
    assert_eq!(findings(&trial), [("ahead_of_exposure", false)]);
}

#[test]
fn a_few_purchases_move_no_traffic() {
    let mut trial = Trial::new(
        1,
        Setup {
            hour_ms: 1_000,
            ..Setup::default()
        },
    );
    enroll(&mut trial, 0..200);
    trial.send(Vec::new(), purchases(0..200, [0, 3]));
    trial.step_with(|_, _, _, _| {});
    assert_eq!(trial.view().weights, [5_000, 5_000]);
    trial.send(Vec::new(), purchases(0..200, [2, 25]));
    trial.step_with(|_, _, _, _| {});
    assert!(trial.view().weights[1] > 8_000);
}

#[test]
fn a_draft_can_be_edited_and_discarded_but_a_started_experiment_cannot() {
    let mut trial = fixed(Kind::Count);
    let running = trial.experiment();
    let driver = &mut trial.driver;
    let draft = v1::Experiment {
        name: format!("{NAME}2"),
        ..running.clone()
    };

    let create = Command::CreateExperiment(log::CreateExperiment {
        experiment: Some(draft.clone()),
    });
    let update = |experiment| {
        Command::UpdateExperiment(log::UpdateExperiment {
            experiment: Some(experiment),
            ..Default::default()
        })
    };

    let discard = |name: &str| {
        Command::DiscardExperiment(log::DiscardExperiment {
            name: name.to_owned(),
            ..Default::default()
        })
    };

    driver.done(create.clone());
    driver.done(update(v1::Experiment {
        primary_metric: "errors".to_owned(),
        guardrails: Vec::new(),
        ..draft.clone()
    }));

    let metrics = driver
        .state
        .experiment_view("production", "e2")
        .unwrap()
        .metrics;

    assert_eq!(
        metrics
            .iter()
            .map(|metric| metric.metric.as_str())
            .collect::<Vec<_>>(),
        ["errors"]
    );

    let unknown = v1::Experiment {
        primary_metric: "missing".to_owned(),
        ..draft.clone()
    };

    assert_eq!(driver.refused(update(unknown)), "NOT_FOUND");
    for command in [update(running), discard(NAME)] {
        assert_eq!(driver.refused(command), "WRONG_STATE");
    }
    driver.done(discard(&draft.name));
    driver.state = State::from_sections(&driver.state.sections()).unwrap();
    driver.state.check().unwrap();
    assert_eq!(
        (
            driver.state.experiments("production", "", 9).len(),
            driver.state.due_summaries(9).len()
        ),
        (1, 0)
    );

    driver.done(create);
    assert_eq!(
        driver.state.experiment("production", "e2").unwrap().number,
        3
    );
}
