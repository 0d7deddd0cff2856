//! Runs one rollout with the default stages: judges it, and applies its decisions as the state machine does.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{
    Decision, GateSums, GuardAction, GuardArm, GuardInputs, GuardProgress, GuardStage, GuardTurn,
    RolloutBaseline, RolloutCourse,
};

use super::case::{Case, Meanwhile};
use super::store::Store;
use super::world::World;
use crate::gather::Gathering;
use crate::sources::{Situation, assemble};
use crate::totals::Comparison;
use crate::{ALL_TRAFFIC, policy, protect};

const MINUTE_MS: i64 = 60_000;
/// The minutes for which a restarted cluster is down, and for which it then holds the rollout.
const RESTART: (i64, i64) = (10, 7);

#[derive(Clone, Copy)]
pub struct Plan {
    /// Shares and minutes.
    pub stages: &'static [(u32, i64)],
    /// To save time, the minutes between two judgements: at first, and after an hour at one stage with nothing happening.
    pub pauses: (i64, i64),
}

const DEFAULT: Plan =
    Plan { stages: &[(100, 15), (500, 15), (2_500, 15), (5_000, 15), (10_000, 60)], pauses: (5, 30) };

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum End {
    Completed,
    /// By a rollback or a step down, or a proposal of either.
    LostTraffic,
    Suspect,
    /// With this problem, and whether that names the largest account.
    Waits(Option<(Problem, bool)>),
}

#[derive(Debug, Clone)]
pub struct Outcome {
    pub end: End,
    pub minutes: i64,
    pub share: u32,
    pub has_stepped_back: bool,
    pub harm_counts: bool,
    /// The minute of the first hold or loss of traffic.
    pub announced: Option<i64>,
    /// The decisions' minutes and reasons.
    pub reasons: Vec<(i64, String)>,
}

struct Rollout {
    stages: &'static [(u32, i64)],
    situation: Situation,
    share: u32,
    progress: GuardProgress,
    course: RolloutCourse,
    gate: Option<GateSums>,
    baseline: Option<RolloutBaseline>,
    problem: Option<(Problem, u32)>,
}

impl Rollout {
    fn serve(&mut self, share: u32, minute: i64) {
        let arm = |(variant, basis_points): (&str, u32)| GuardArm {
            variant: variant.into(),
            basis_points,
            users: 0,
            adjustable: share < 10_000,
        };
        let situation = &mut self.situation;
        situation.arms = [("off", 10_000 - share), ("on", share)].map(arm).into();
        situation.served =
            situation.arms.iter().filter(|arm| arm.basis_points > 0).map(|arm| arm.variant.clone()).collect();
        situation.randomized = if situation.served.len() > 1 { situation.served.clone() } else { Vec::new() };
        (self.share, situation.grown) = (share, minute);
        (self.course.reached_ms, self.course.is_overdue) = ((minute + 1) * MINUTE_MS, false);
    }

    fn stage(&self, waits: bool) -> GuardStage {
        let length = self.stages.iter().rfind(|(share, _)| *share <= self.share).unwrap_or(&self.stages[0]).1;
        let shares = || self.stages.iter().map(|(share, _)| *share);
        GuardStage {
            variant: "on".into(),
            basis_points: self.share,
            next_basis_points: shares().find(|share| *share > self.share).unwrap_or(0),
            due_ms: (self.situation.grown + 1 + length) * MINUTE_MS,
            waits,
            course: Some(self.course.clone()),
            lower_basis_points: [0].into_iter().chain(shares()).filter(|share| *share < self.share).collect(),
            undo_basis_points: None,
            deadline_ms: self.course.reached_ms + (length + 1_440) * MINUTE_MS,
        }
    }

    fn inputs(&mut self, store: &Store, minute: i64, waits: bool) -> GuardInputs {
        let stage = self.stage(waits);
        let (situation, next) = (&mut self.situation, stage.next_basis_points);
        (situation.first, situation.last) = ((minute - 59).max(1), minute);
        situation.follow(&self.course);
        let mut inputs = GuardInputs {
            version: protect::COURSE_VERSION,
            log_time_ms: (minute + 1) * MINUTE_MS,
            period_ms: MINUTE_MS,
            arms: situation.arms.clone(),
            comparisons: store.rules.len() as u32,
            progress: Some(self.progress.clone()),
            grows: true,
            automatic: true,
            reach_basis_points: self.share,
            grown_ms: (situation.grown + 1) * MINUTE_MS,
            stage: Some(stage),
            ..GuardInputs::default()
        };
        let mut gathering =
            Gathering::new(situation, Some(next), self.course.evidence_ms, || self.gate.clone());
        let mut totals = Comparison::new(&inputs, situation, || self.baseline.clone()).unwrap();
        for observed in &store.whole {
            let evidence = assemble(observed, &|| observed.merged(|_| ALL_TRAFFIC), situation);
            inputs.series.extend(evidence.series);
            inputs.totals.extend(evidence.totals);
            inputs.coverage.push(evidence.coverage);
        }
        for observed in store
            .whole
            .iter()
            .chain(&store.routes)
            .filter(|own| own.rule.route.is_empty() || own.split.has_events(0) || own.other.has_events(0))
        {
            gathering.add(&mut inputs, observed);
            totals.add(observed);
        }
        self.gate = gathering.finish(&mut inputs, &store.rules).or(self.gate.take());
        self.baseline = totals.finish(&mut inputs, &store.rules, store).or(self.baseline.take());
        situation.was_blind = inputs.coverage.iter().any(protect::is_blind);
        self.problem = protect::obstacle(&inputs).map(|own| (own.problem(), own.user_group));
        inputs
    }

    fn apply(&mut self, decision: &Decision, minute: i64) -> Option<End> {
        let (guard, now_ms) = (decision.guard.as_ref()?, (minute + 1) * MINUTE_MS);
        let next = self.stage(false).next_basis_points;
        match (guard.turn(), guard.action()) {
            (GuardTurn::Suspect, _) => return Some(End::Suspect),
            (GuardTurn::StepBack, _) => {
                self.course.breaches += u32::from(self.course.breach.is_none());
                (self.course.breach, self.course.step_back_ms) = (guard.breach.clone(), now_ms - 1);
                self.course.control_ms =
                    if self.share == 10_000 { now_ms - 1 } else { self.course.control_ms };
                self.serve(decision.weights_after[1], minute);
            }
            (GuardTurn::Retry, _) => {
                (self.course.breach, self.course.totals_ms) = (None, now_ms - 1 - 15 * MINUTE_MS);
                self.serve(self.share, minute);
            }
            (GuardTurn::Restart, _) => (self.course.evidence_ms, self.situation.grown) = (now_ms - 1, minute),
            (GuardTurn::Overdue, _) => self.course.is_overdue = true,
            _ if guard.advance && next == 0 => return Some(End::Completed),
            _ if guard.advance => self.serve(next, minute),
            _ if guard.release => {
                self.progress = GuardProgress::default();
                self.situation.grown = if next == 0 { minute } else { self.situation.grown };
            }
            (_, GuardAction::Hold) => (self.progress.action, self.progress.held_ms) = (guard.action, now_ms),
            _ => return Some(End::LostTraffic),
        }
        None
    }
}

pub fn roll_out(case: Case, minutes: i64) -> Outcome {
    follow(DEFAULT, case, minutes)
}

/// The rollout starts at the end of minute 0.
pub fn follow(Plan { stages, pauses }: Plan, case: Case, minutes: i64) -> Outcome {
    let mut world = World::new(case);
    let mut store = Store::new(case, &world);
    let situation = Situation {
        period_ms: MINUTE_MS,
        steady_from: 1,
        checks_ratio: true,
        is_rollout: true,
        is_latest: true,
        ..Situation::default()
    };
    let (progress, course) = Default::default();
    let mut rollout =
        Rollout { stages, situation, share: 0, progress, course, gate: None, baseline: None, problem: None };
    let (mut reasons, mut has_stepped_back, mut has_new_version) = (Vec::new(), false, false);
    let (mut end, mut minute, mut announced) = (None, -60, None);
    while end.is_none() && minute < minutes {
        minute += 1;
        let (share, since) = (rollout.share, world.since_event(minute));
        let since_restart = if case.meanwhile == Meanwhile::Restart { since } else { -1 };
        let (requests, is_down) = (world.serve(minute, share), (0..RESTART.0).contains(&since_restart));
        rollout.situation.shares.insert(minute, vec![10_000 - share, share]);
        rollout.situation.staged.insert(minute, share);
        if !is_down {
            store.add(&world, minute, share, &requests);
        }
        if minute == 0 {
            rollout.serve(stages[0].0, 0);
        }
        has_new_version |= case.meanwhile == Meanwhile::Deploy && since == 0 && !store.routes.is_empty();
        if since_restart == RESTART.0 {
            rollout.situation.expected_from = minute;
        }
        let waited = minute - rollout.situation.grown;
        let pause = if waited > 60 && !(0..40).contains(&since) { pauses.1 } else { pauses.0 };
        if minute <= 0 || is_down || waited % pause != 0 {
            continue;
        }
        store.forget(minute);
        let mut inputs = rollout.inputs(&store, minute, (0..RESTART.0 + RESTART.1).contains(&since_restart));
        if has_new_version {
            (inputs.new_service, inputs.new_version) = ("web".into(), "2".into());
        }
        if let Some(decision) = protect::decide(&inputs, &protect::assess(&inputs)).first() {
            assert_eq!(policy::replay(decision).as_ref(), Ok(decision), "{case:?}");
            end = rollout.apply(decision, minute);
            has_stepped_back |= rollout.course.breach.is_some();
            has_new_version &= rollout.course.evidence_ms < minute * MINUTE_MS;
            let is_alarm = decision.guard.iter().any(|own| own.action() >= GuardAction::Hold);
            announced = announced.or(is_alarm.then_some(minute));
            reasons.push((minute, decision.reason.clone()));
        }
    }
    let problem = rollout.problem.map(|(problem, group)| (problem, group as usize == world.largest_group()));
    let end = end.unwrap_or(End::Waits(problem));
    Outcome {
        end,
        minutes: minute,
        share: rollout.share,
        has_stepped_back,
        harm_counts: world.harm_counts(),
        announced,
        reasons,
    }
}
