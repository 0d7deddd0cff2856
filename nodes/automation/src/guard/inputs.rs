//! Gathers everything that a guard decision is computed from.
//!
//! The flag's owner calls it for each judgement, and so does the flag's status.
//! The policy reads nothing but the resulting `GuardInputs`, which is why a recorded decision can be replayed.

use std::ops::RangeInclusive;

use featureops_core::Core;
use featureops_decision::distinct;
use featureops_guard::checks::situation::Situation;
use featureops_guard::data::observed::{Evidence, Observed};
use featureops_guard::data::periods::{HORIZON, PAST_PERIODS};
use featureops_guard::gather::Gathering;
use featureops_guard::protect::{self, Assessment};
use featureops_guard::sources;
use featureops_guard::totals::Comparison;
use featureops_guard::{ALL_TRAFFIC, doubt, evidence, hold_fast_ramp};
use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{
    AutonomyLevel, Decision, GateSums, GuardAction, GuardBaseline, GuardHealth, GuardInputs,
    GuardReading, GuardRule, HarmedUsers, RolloutBaseline,
};
use featureops_state::State;
use featureops_state::guards::series::{FROM_SPANS, ROUTES};
use featureops_state::guards::settings::REQUEST_DURATION;
use featureops_state::guards::{GuardPlan, GuardShape, USERS};
use featureops_state::store::Resource;

use super::like_for_like::{self, Latency};
use super::per_user::PerUser;
use super::read::Window;
use super::reserved::Senders;
use super::services::Surroundings;
use super::{health, incidents, readers};
use crate::learning::millis;

/// How many of a flag's newest decisions are examined.
const MAX_DECISIONS: usize = 16;
/// For how many periods a stored report of harmed users stays valid. While the harm continues, a new report is stored
/// every period.
const HARMED_USERS_PERIODS: i64 = 3;

/// How many distinct users a flag, or one variant, had in this hour and the last.
/// It takes the larger of the counts from events and from spans.
fn recent_users(state: &State, series: &[&str]) -> f64 {
    let points = state.aggregates(&USERS, series, 0);
    let count = |is_spans: bool| {
        let mut ranks = vec![0.0; USERS.columns.len()];
        let source_points = points
            .iter()
            .filter(|point| point.labels.last().is_some_and(|last| last == FROM_SPANS) == is_spans);
        source_points.for_each(|point| USERS.merge(&mut ranks, point.values));
        distinct::estimate(&ranks, ranks.len())
    };
    count(false).max(count(true))
}

/// Fills in each variant's number of recent users, or 0 if its events name no users.
/// Only a decision's record needs them.
pub fn count_users(core: &Core, plan: &GuardPlan, inputs: &mut GuardInputs) {
    core.replica.read(|state| {
        // The flag surely has this many: two standard errors fewer than estimated.
        let surely = 1.0 - 2.08 / (USERS.columns.len() as f64).sqrt();
        let all = (surely * recent_users(state, &[&plan.environment, &plan.flag])).floor();
        evidence::count_users(inputs, all, |variant| {
            recent_users(state, &[&plan.environment, &plan.flag, variant]).min(all)
        });
    });
}

/// Counts the other flags that have changed since shortly before `time_ms` (15 periods before it). They could also be
/// the cause of a problem that began then.
fn concurrent_changes(core: &Core, plan: &GuardPlan, inputs: &GuardInputs, time_ms: i64) -> u32 {
    let from_ms = time_ms - HORIZON * inputs.period_ms;
    let changes = core
        .replica
        .read(|state| state.flag_changes(&plan.environment, from_ms, inputs.log_time_ms));
    changes
        .iter()
        .filter(|(flag, _)| *flag != plan.flag)
        .count() as u32
}

/// Prepares one judgement of a flag. Returns the span of time to be judged, the flag's guardrails, and the inputs,
/// whose data the caller still has to fill in.
fn begin<'a>(core: &'a Core, plan: &'a GuardPlan) -> (Window<'a>, Vec<GuardRule>, GuardInputs) {
    let mut window = Window::last(core, &plan.environment, plan.window_periods.into());
    window.first = window.first.max(plan.reset_ms / window.period_ms + 1);
    let rules = window.rules(plan);
    let inputs = GuardInputs {
        log_time_ms: window.now_ms,
        period_ms: window.period_ms,
        arms: plan.arms.clone(),
        comparisons: rules.len() as u32,
        progress: Some(plan.progress.clone()),
        grows: plan.grows,
        automatic: plan.autonomy >= AutonomyLevel::A3Guarded,
        targeted: plan.targeted,
        change_ms: core
            .replica
            .read(|state| state.flag_change_ms(&plan.environment, &plan.flag)),
        ..GuardInputs::default()
    };
    (window, rules, inputs)
}

fn findings(decision: &Decision) -> &[GuardReading] {
    decision.guard.as_ref().map_or(&[], |guard| &guard.findings)
}

/// The spans of time in which a known harmful variant was being served.
/// Bad metrics in them already have an explanation.
fn explained(state: &State, window: &Window<'_>, plan: &GuardPlan) -> Vec<RangeInclusive<i64>> {
    let ended = state
        .flag_decisions(&plan.environment, &plan.flag)
        .take(MAX_DECISIONS)
        .filter(|old| {
            matches!(old.status(), Status::Applied | Status::Reverted)
                && old
                    .guard
                    .as_ref()
                    .is_some_and(|guard| guard.action() > GuardAction::StepDown)
        });

    let periods = |old: &Decision| {
        let end = old
            .resolve_time
            .filter(|_| old.status() == Status::Applied)
            .or(old.time);

        Some(
            millis(findings(old).first()?.onset_time) / window.period_ms
                ..=millis(end) / window.period_ms,
        )
    };

    let reset = plan.reset_ms / window.period_ms;

    // The period of a resume holds traffic from both sides of it.
    ended
        .filter_map(periods)
        .chain(std::iter::once(reset..=reset))
        .filter(|periods| *periods.end() >= window.first - PAST_PERIODS)
        .collect()
}

/// The harm that was reported in the proposals that a person has rejected since a time.
pub(super) fn rejected_since(state: &State, plan: &GuardPlan, since_ms: i64) -> Vec<GuardReading> {
    let recent = state
        .flag_decisions(&plan.environment, &plan.flag)
        .take(MAX_DECISIONS);
    let rejected = recent.filter(|old| {
        old.status() == Status::Rejected && millis(old.resolve_time.or(old.time)) >= since_ms
    });
    rejected.flat_map(findings).cloned().collect()
}

fn situation(
    state: &State,
    window: &Window<'_>,
    plan: &GuardPlan,
    shape: &GuardShape,
    change_ms: i64,
    is_growing: bool,
) -> Situation {
    let period_ms = window.period_ms;
    let progress = &plan.progress;
    let mut situation = Situation::default();
    situation.arms = plan.arms.clone();
    situation.holdout = plan.holdout.clone();
    situation.served = shape.served.clone();
    situation.randomized = shape.randomized.clone();
    situation.first = window.first;
    situation.last = window.complete();
    situation.period_ms = period_ms;
    situation.change = change_ms.max(plan.reset_ms) / period_ms;
    situation.expected_from = shape.expected_ms / period_ms;
    situation.explained = explained(state, window, plan);
    situation.checks_ratio = shape.one_split;
    situation.unit_attribute = state
        .guard_unit_attribute(plan)
        .unwrap_or_default()
        .to_owned();
    situation.was_blind = state
        .stored::<GuardHealth>(&plan.environment, &plan.flag)
        .is_some();
    situation.grown = shape.grown_ms / period_ms;
    situation.route_periods = state
        .periods_with_room(&ROUTES)
        .filter(|_| plan.rules.iter().any(|rule| rule.by_route));
    situation.staged =
        state.rollout_share_history(plan, window.first - PAST_PERIODS..=situation.last);
    let has_moved = is_growing || shape.grown_ms > 0 || progress.last_decision != 0;
    if has_moved && plan.experiment == 0 {
        situation.steady_from = change_ms / period_ms + 1;
        situation.shares =
            state.guard_share_history(plan, window.first - PAST_PERIODS..=situation.last);
        return situation;
    }

    // A pause or its end rewrites the rules, which then no longer tell the earlier shares.
    let acted = state
        .flag_decisions(&plan.environment, &plan.flag)
        .find(|decision| decision.status() == Status::Applied);
    let moved_ms = progress
        .step_down_ms
        .values()
        .copied()
        .chain(acted.map(|decision| millis(decision.time)))
        .max();

    let is_known = plan.experiment == 0 || !plan.targeted;
    situation.steady_from = if is_known {
        change_ms.max(moved_ms.unwrap_or(0)) / period_ms + 1
    } else {
        i64::MAX
    };

    situation
}

/// Reads the data that one guardrail is judged on. The second value has only what trusted senders have reported, which
/// leaves out browsers unless the guardrail trusts them.
fn evidence_of(
    window: &Window<'_>,
    plan: &GuardPlan,
    shape: &GuardShape,
    situation: &Situation,
    rule: &GuardRule,
    latency: &Latency,
) -> (Vec<Evidence>, Observed) {
    let assemble = |senders: Senders| {
        let (mut observed, mut is_current) =
            window.observe(&plan.flag, rule, shape.all_split, senders);

        // A flag that is read only in jobs has no requests, so its jobs stand for them.
        if !(observed.split.has_events(i64::MIN) || observed.other.has_events(i64::MIN)) {
            for job in window.observe_routes(&plan.flag, rule) {
                observed.split.merge(&job.split, |variant| variant);
                observed.other.merge(&job.other, |variant| variant);
                is_current = true;
            }
        }

        latency.keep_comparable(&mut observed);

        let is_total_current = std::cell::Cell::new(is_current);
        let all = || {
            let (all, is_current) = window.observe(ALL_TRAFFIC, rule, false, senders);
            is_total_current.set(is_current);
            all.other
        };

        let mut evidence = sources::assemble(&observed, &all, situation);
        for series in &mut evidence.series {
            latency.add_to(series, plan.control());
        }
        let is_current = |variant: &str| {
            if variant == ALL_TRAFFIC {
                is_total_current.get()
            } else {
                is_current
            }
        };

        // General telemetry names no users, so it would condemn a flag for a bot that the next events reveal.
        for series in evidence
            .series
            .iter_mut()
            .filter(|series| !is_current(&series.variant))
        {
            "no event has arrived since the guardrail was set".clone_into(&mut series.unusable);
            if evidence.coverage.problem() == Problem::Unspecified {
                evidence.coverage.set_problem(Problem::Waiting);
                evidence.coverage.detail.clone_from(&series.unusable);
            }
        }

        (evidence, observed)
    };

    let (evidence, observed) = assemble(if rule.trust_browsers {
        Senders::All
    } else {
        Senders::Trusted
    });

    if rule.trust_browsers || !window.has_untrusted(&plan.flag, rule) {
        return (vec![evidence], observed);
    }
    let (mut all, _) = assemble(Senders::All);
    all.distrust("anybody could have sent some of these events: their token is a browser's, or limited to other flags");
    (vec![evidence, all], observed)
}

/// The inputs of a flag's guard policy, and the policy's assessment of them.
pub struct Assessed {
    pub inputs: GuardInputs,
    pub assessment: Assessment,
    /// The sums that the gate uses to allow the next traffic increase. `None` if they have not changed.
    pub gate: Option<GateSums>,
    /// The metrics' normal levels from before the rollout. `None` if they have not changed.
    pub baseline: Option<RolloutBaseline>,
}

/// The stored counts of harmed users, if they are recent and still describe the flag's current guardrails and
/// share.
fn harmed_users(window: &Window<'_>, plan: &GuardPlan) -> Option<HarmedUsers> {
    let mut counts = window.core.replica.read(|state| {
        let stored = state.stored::<HarmedUsers>(&plan.environment, &plan.flag)?;
        let rule = stored
            .value
            .rule
            .as_ref()
            .filter(|rule| plan.rules.contains(rule))?;
        let is_recent = window.now_ms - stored.update_ms < HARMED_USERS_PERIODS * window.period_ms;
        (is_recent && stored.value.from_ms >= state.user_test(plan, rule)?.since_ms)
            .then_some(stored.value)
    })?;
    let routes = window.observe_routes(&plan.flag, counts.rule.as_ref()?);
    featureops_guard::routes::locate(&mut counts, &routes, window.period_ms);
    Some(counts)
}

/// Adds to the inputs the reasons, other than its metrics, for which a rollout must wait at its stage.
fn add_surroundings(window: &Window<'_>, plan: &GuardPlan, inputs: &mut GuardInputs) {
    let Some((stage, course)) = inputs
        .stage
        .as_ref()
        .and_then(|stage| Some((stage, stage.course.as_ref()?)))
    else {
        return;
    };

    // Otherwise a service that deploys more often than a stage lasts would keep the rollout from ever ending.
    let stage_ms = stage.due_ms - course.evidence_ms;
    let has_time_to_restart = course.evidence_ms <= course.reached_ms
        || inputs.log_time_ms < course.reached_ms + stage_ms;
    let may_restart = |service: &&String| {
        let reads_flag =
            |state: &State| readers::reads(state, &plan.environment, &plan.flag, service);
        has_time_to_restart && window.core.replica.read(reads_flag)
    };

    let mut services = inputs
        .scope
        .iter()
        .flat_map(|scope| &scope.services)
        .filter(may_restart);

    let new = services.find_map(|service| {
        Some((
            service.clone(),
            window.new_version(
                service,
                course.evidence_ms.max(course.reached_ms - window.period_ms),
            )?,
        ))
    });

    let is_due = stage.due_ms <= inputs.log_time_ms;
    let incident = is_due.then(|| {
        window
            .core
            .replica
            .read(|state| incidents::open_about(state, plan, course.overruled_ms))
    });

    (inputs.new_service, inputs.new_version) = new.unwrap_or_default();
    inputs.open_incident = incident.flatten().unwrap_or(0);
}

/// Reads a flag's recent telemetry, builds the inputs of the guard's policy, and judges them.
///
/// `resumed_ms` is when the node last resumed after a pause. No data is expected from before then.
pub fn assess(
    core: &Core,
    plan: &GuardPlan,
    mut baselines: Vec<GuardBaseline>,
    resumed_ms: i64,
) -> Assessed {
    let (window, mut rules, mut inputs) = begin(core, plan);
    let (shape, situation, next) = core.replica.read(|state| {
        let mut shape = state.guard_shape(plan);
        shape.expected_ms = shape.expected_ms.max(resumed_ms);

        note_earlier_decisions(state, plan, &mut inputs);

        inputs.stage = state.rollout_stage(&plan.environment, &plan.flag);
        inputs.completed_stage = state
            .completed_stage(&plan.environment, &plan.flag)
            .map(Box::new);
        let next = state.guard_next_share(plan);
        let mut situation = situation(
            state,
            &window,
            plan,
            &shape,
            inputs.change_ms,
            next.is_some(),
        );

        situation.is_rollout = inputs.stage.is_some();
        inputs
            .stage
            .iter()
            .flat_map(|stage| &stage.course)
            .for_each(|course| situation.follow(course));

        (shape, situation, next)
    });

    inputs.harmed_users = harmed_users(&window, plan);
    let mut totals = Comparison::new(&inputs, &situation, || stored_for(core, plan))
        .filter(|_| !rules.is_empty());
    let mut gathering = Gathering::new(&situation, next, shape.since_ms, || stored_for(core, plan));
    inputs.grown_ms = shape.grown_ms;
    inputs.reach_basis_points = shape.reach_basis_points;
    inputs.promotes = plan.experiment != 0;
    let read = Window {
        first: window.first - PAST_PERIODS,
        ..window
    };

    let per_user = PerUser::read(core, plan, &inputs);
    let latency = Latency::read(&read, &plan.flag, &rules, &situation);
    rules.retain(|rule| {
        let events = || {
            read.observe(&plan.flag, rule, shape.all_split, Senders::All)
                .0
        };
        !latency.distorts(rule) && !per_user.replaces(rule, events)
    });

    let courses = inputs.stage.iter().flat_map(|stage| &stage.course);
    let has_other_routes = latency.mix.is_some()
        || courses
            .flat_map(|course| course.accepted_problems())
            .any(|problem| problem == Problem::RouteMix);
    if let Some(totals) = totals.as_mut().filter(|_| has_other_routes) {
        totals.judge_only_by_route(REQUEST_DURATION);
    }

    for rule in &rules {
        let mut coverage = None;
        let (all, observed) = evidence_of(&read, plan, &shape, &situation, rule, &latency);
        for evidence in all {
            inputs.series.extend(evidence.series);
            inputs.totals.extend(evidence.totals);
            coverage = Some(evidence.coverage);
        }

        inputs.coverage.extend(coverage);
        inputs.series.extend(like_for_like::gross_failures(
            &read, &plan.flag, rule, &situation,
        ));
        let has_only_totals =
            totals.is_some() && situation.served.len() < 2 && rule.bound.is_none();
        let routes = if has_only_totals {
            read.observe_route_totals(&plan.flag, rule)
        } else {
            read.observe_routes(&plan.flag, rule)
        };

        for observed in std::iter::once(observed).chain(routes) {
            gathering.add(&mut inputs, &observed);
            totals.iter_mut().for_each(|totals| totals.add(&observed));
        }
    }

    if let Some(caveat) =
        like_for_like::missing_attribute(&window, &plan.flag, &situation.unit_attribute)
    {
        like_for_like::distrust_users(&mut inputs, &caveat);
    }

    health::excuse(plan, &mut inputs.coverage);
    per_user.excuse_rare_events(&mut inputs.coverage);
    let gate = gathering.finish(&mut inputs, &rules);
    let baseline = totals.and_then(|totals| {
        totals.finish(
            &mut inputs,
            &rules,
            &Surroundings {
                window,
                flag: &plan.flag,
            },
        )
    });

    per_user.add_to(&mut inputs);
    if let Some(mix) = &latency.mix {
        mix.ask(&mut inputs);
    }
    add_surroundings(&window, plan, &mut inputs);

    add_hints(core, plan, &situation, &mut inputs);

    let shares = |time_ms| core.replica.read(|state| state.guard_shares(plan, time_ms));
    hold_fast_ramp(&mut inputs.coverage, &situation, shares);
    core.replica
        .read(|state| health::add_losses(state, plan, &mut inputs));
    baselines.retain(|baseline| is_usable(baseline, &inputs, &situation, window.first));
    inputs.baselines = baselines;

    let assessment = judge(core, plan, &mut inputs);
    let baseline = follow_doubt(core, plan, &mut inputs, &assessment, baseline);
    Assessed {
        inputs,
        assessment,
        gate,
        baseline,
    }
}

/// Times a rollout's probable harm. `due` is the rollout's record if that must be stored anyway. Returns the record to store.
fn follow_doubt(
    core: &Core,
    plan: &GuardPlan,
    inputs: &mut GuardInputs,
    assessment: &Assessment,
    due: Option<RolloutBaseline>,
) -> Option<RolloutBaseline> {
    let is_due = due.is_some();
    let mut record = due.or_else(|| inputs.scope.as_ref().and_then(|_| stored_for(core, plan)))?;
    let has_changed = doubt::follow(inputs, assessment, &mut record);

    (is_due || has_changed).then_some(record)
}

/// Reads one of the records that the guard stores for the flag, such as the gate's sums.
fn stored_for<R: Resource>(core: &Core, plan: &GuardPlan) -> Option<R> {
    let stored = core
        .replica
        .read(|state| state.stored(&plan.environment, &plan.flag))?;
    Some(stored.value)
}

/// The rollback that an outside alarm has proposed, while it waits for a person.
pub(super) fn proposed_alarm<'a>(state: &'a State, plan: &GuardPlan) -> Option<&'a Decision> {
    state
        .flag_decisions(&plan.environment, &plan.flag)
        .find(|old| {
            old.status() == Status::Proposed && old.policy == featureops_proto::ALARM_POLICY
        })
}

/// Notes whether a proposal to reduce traffic is open, and what a person has rejected in the last hour.
fn note_earlier_decisions(state: &State, plan: &GuardPlan, inputs: &mut GuardInputs) {
    // Harm that the flag's autonomy only lets it record stops growth too.
    let since_ms = inputs
        .change_ms
        .max(plan.reset_ms)
        .max(state.log_time_ms() - HOUR_MS);

    let is_open = |old: &&Decision| {
        old.status() == Status::Proposed
            || (old.status() == Status::Shadow
                && plan.autonomy < AutonomyLevel::A2Recommend
                && millis(old.time) >= since_ms)
    };

    let mut decisions = state
        .flag_decisions(&plan.environment, &plan.flag)
        .filter(is_open);
    inputs.proposal_pending = decisions.any(|old| {
        old.guard
            .as_ref()
            .is_some_and(|guard| guard.action() > GuardAction::Hold)
    }) || proposed_alarm(state, plan).is_some();

    inputs.rejected = rejected_since(
        state,
        plan,
        inputs.change_ms.max(state.log_time_ms() - HOUR_MS),
    );
}

/// Adds the likely cause to each guardrail that has no data.
fn add_hints(core: &Core, plan: &GuardPlan, situation: &Situation, inputs: &mut GuardInputs) {
    // Every rollout waits for its first data, which calls for no action.
    let needs_hint = |problem| {
        problem == Problem::NoData || (problem == Problem::Waiting && !situation.is_rollout)
    };
    for coverage in &mut inputs.coverage {
        // The mark is taken off, because decisions store their inputs.
        let has_fix = std::mem::take(&mut coverage.has_fix);
        if needs_hint(coverage.problem()) && !has_fix {
            core.replica
                .read(|state| health::add_hint(state, plan, coverage));
        }
    }
}

/// Whether a metric can be compared with its normal level. That is done only for a guardrail without a control group,
/// and only for periods that no known event, such as another incident, has disturbed.
fn is_usable(
    baseline: &GuardBaseline,
    inputs: &GuardInputs,
    situation: &Situation,
    first_period: i64,
) -> bool {
    let is_uncontrolled = |rule: &Option<GuardRule>| {
        inputs.totals.iter().any(|totals| totals.rule == *rule)
            && rule
                .as_ref()
                .is_some_and(|rule| featureops_guard::quantile_of(rule).is_none())
    };

    let is_clean = inputs.scope.is_none()
        && situation
            .explained
            .iter()
            .all(|periods| *periods.end() < first_period);

    is_clean && is_uncontrolled(&baseline.rule)
}

/// Runs the guard's rules. If the whole service got worse, it runs them again with the other flag changes of that time,
/// because one of those may be the cause.
fn judge(core: &Core, plan: &GuardPlan, inputs: &mut GuardInputs) -> protect::Assessment {
    let assessment = protect::assess(inputs);
    let shifts = assessment
        .verdicts
        .iter()
        .filter(|(variant, _)| variant == ALL_TRAFFIC)
        .flat_map(|(_, verdict)| &verdict.harms);

    let Some(onset_ms) = shifts.map(|harm| millis(harm.reading.onset_time)).min() else {
        return assessment;
    };

    inputs.concurrent_changes = concurrent_changes(core, plan, inputs, onset_ms);
    protect::assess(inputs)
}
