//! Rollouts from before an upgrade: without a course until the raise, and with a course but no stored baseline after it.

use std::collections::BTreeMap;

use featureops_proto::v1::{
    GuardAction, GuardDecision, GuardInputs, GuardRule, GuardStage, RolloutCourse,
};

use super::scenario::{Request, Scenario, errors};
use super::{MINUTE_MS, decide};
use crate::checks::gather::Gathering;
use crate::checks::sources::assemble;
use crate::totals::{Comparison, Source};
use crate::{ALL_TRAFFIC, Traffic};

/// The minutes in which the rollout reached its share, its stage last began, and that stage ends.
const REACHED: i64 = 800;
const START: i64 = 1_000;
const DUE: i64 = START + 60;
/// The first minute of data on a node that has kept running.
const KEPT_FROM: i64 = START - 90;

/// No totals by service, and no earlier days.
struct NoTotals;

impl Source for NoTotals {
    fn recent(&self, rule: &GuardRule, _: i64) -> Traffic {
        Traffic::new(rule)
    }

    fn earlier(&self, _: &GuardRule) -> Option<(Traffic, i64)> {
        None
    }

    fn evaluations(&self, _: &str, _: i64) -> BTreeMap<i64, f64> {
        BTreeMap::new()
    }
}

/// The course that the raise gives a rollout.
fn migrated() -> Option<RolloutCourse> {
    let now_ms = START * MINUTE_MS;
    Some(RolloutCourse {
        baseline_ms: now_ms,
        totals_ms: now_ms,
        evidence_ms: now_ms,
        reached_ms: now_ms,
        overruled_ms: now_ms,
        ..RolloutCourse::default()
    })
}

fn request(variant: &'static str, failed: bool) -> Request {
    Request {
        variant,
        user: 0,
        failed,
        ms: 50.0,
        fixed: false,
    }
}

struct Rollout {
    basis_points: u32,
    course: Option<RolloutCourse>,
    /// The first minute with requests.
    data_from: i64,
    /// The first minute in which all of the variant's requests fail.
    broken_from: i64,
}

impl Rollout {
    fn healthy(basis_points: u32, course: Option<RolloutCourse>) -> Self {
        Self {
            basis_points,
            course,
            data_from: KEPT_FROM,
            broken_from: i64::MAX,
        }
    }

    fn stage(&self) -> GuardStage {
        let is_last = self.basis_points == 10_000;
        GuardStage {
            variant: "on".to_owned(),
            basis_points: self.basis_points,
            next_basis_points: if is_last { 0 } else { 10_000 },
            due_ms: DUE * MINUTE_MS,
            course: self.course.clone(),
            ..GuardStage::default()
        }
    }

    /// Adds a minute in which 1% of the requests fail. A rare job has always failed every other time.
    fn serve(&self, minute: i64, requests: &mut Scenario, job: &mut Scenario) {
        let variants = if self.basis_points == 10_000 {
            &["on"][..]
        } else {
            &["off", "on"]
        };

        for &variant in variants {
            let is_broken = variant == "on" && minute >= self.broken_from;
            for number in 0..100 {
                requests.add(minute, request(variant, is_broken || number == 0));
            }
        }
        if self.basis_points == 10_000 && minute % 4 == 0 {
            job.add(minute, request("on", minute % 8 == 0));
        }
    }

    /// The first decision after the stage began, and its minute. It is assembled as the flag's owner does it.
    fn first_decision(&self) -> (i64, GuardDecision) {
        let shares = [
            ("off", 10_000 - self.basis_points),
            ("on", self.basis_points),
        ];
        let of_job = GuardRule {
            service: "api".to_owned(),
            route: "export".to_owned(),
            ..errors()
        };
        let mut requests = Scenario::new(&shares, &[errors()], false);
        let mut job = Scenario::new(&shares, &[of_job], false);
        for minute in self.data_from..START {
            self.serve(minute, &mut requests, &mut job);
        }

        let mut situation = requests.situation.clone();
        situation.period_ms = MINUTE_MS;
        situation.is_rollout = true;
        situation.change = REACHED;
        situation.grown = REACHED;
        situation.expected_from = self.data_from;
        situation.staged.insert(REACHED, self.basis_points);

        let mut baseline = None;
        for minute in START..DUE + 10 {
            self.serve(minute, &mut requests, &mut job);
            situation.first = minute - 59;
            situation.last = minute;
            if let Some(course) = &self.course {
                situation.follow(course);
            }

            let stage = self.stage();
            let next = Some(stage.next_basis_points);
            let all = &requests.metrics[0];
            let evidence = assemble(all, &|| all.merged(|_| ALL_TRAFFIC), &situation);
            let mut inputs = GuardInputs {
                log_time_ms: (minute + 1) * MINUTE_MS,
                period_ms: MINUTE_MS,
                change_ms: REACHED * MINUTE_MS,
                grown_ms: REACHED * MINUTE_MS,
                arms: situation.arms.clone(),
                comparisons: 1,
                grows: true,
                automatic: true,
                stage: Some(stage),
                series: evidence.series,
                totals: Vec::from_iter(evidence.totals),
                coverage: vec![evidence.coverage],
                ..GuardInputs::default()
            };

            let mut gathering = Gathering::new(&situation, next, inputs.change_ms, || None);
            gathering.add(&mut inputs, all);
            gathering.finish(&mut inputs, &[errors()]);
            if let Some(mut totals) = Comparison::new(&inputs, &situation, || baseline.clone()) {
                totals.add(all);
                totals.add(&job.metrics[0]);
                baseline = totals
                    .finish(&mut inputs, &[errors()], &NoTotals)
                    .or(baseline);
            }

            if let Some(decision) = decide(&inputs) {
                return (minute + 1, decision.guard.unwrap());
            }
        }
        panic!("the rollout stays at its stage")
    }

    fn assert_advances_on_time(&self) {
        let (minute, decision) = self.first_decision();
        assert_eq!(
            (minute, decision.advance),
            (DUE, true),
            "{:?}",
            decision.findings
        );
    }
}

#[test]
fn a_healthy_rollout_goes_on_with_or_without_a_course() {
    for basis_points in [5_000, 10_000] {
        Rollout::healthy(basis_points, None).assert_advances_on_time();
        Rollout::healthy(basis_points, migrated()).assert_advances_on_time();
    }
}

#[test]
fn a_migrated_rollout_goes_on_without_data_from_before_the_raise() {
    let rollout = Rollout {
        data_from: START,
        ..Rollout::healthy(5_000, migrated())
    };
    rollout.assert_advances_on_time();
}

#[test]
fn a_broken_variant_is_rolled_back_with_or_without_a_course() {
    for course in [None, migrated()] {
        let rollout = Rollout {
            broken_from: START + 5,
            ..Rollout::healthy(5_000, course)
        };
        let (minute, decision) = rollout.first_decision();

        assert_eq!(
            (minute, decision.action()),
            (START + 6, GuardAction::Rollback)
        );
        // The state machine takes turns and undoes only for a rollout with a course.
        assert!(!decision.needs_approval && !decision.undo && decision.turn == 0);
    }
}
