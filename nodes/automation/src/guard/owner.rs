//! What the owner of a guarded flag does: claim the flag, judge it when it has new data, and submit fenced decisions.
//!
//! The flag's guardrail task in `featureops_actors::guard` calls it in a loop. Each decision carries the owner's epoch and
//! the flag's version, so the state machine refuses it if either has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use featureops_actors::guard::Watch;
use featureops_actors::supervisor::{FlagKey, idle};
use featureops_core::Core;
use featureops_core::access::caller;
use featureops_core::store::{self, AggregateWriter};
use featureops_guard::actions::replay;
use featureops_guard::checks::seasonal;
use featureops_guard::data::periods::HORIZON;
use featureops_guard::protect;
use featureops_proto::log::{Entry, OwnerStamp, SubmitDecision, entry};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{
    AutonomyLevel, Decision, GateSums, Guard, GuardBaseline, GuardCoverage, GuardOwner,
    GuardReading, GuardRule, GuardStage, HarmedUsers, RolloutBaseline,
};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::guards::series::{self, BY_USER, SUMS};
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use featureops_state::guards::{GuardPlan, HISTORY};
use featureops_state::store::{ABSENT, put_record};
use tokio::sync::{Mutex, Semaphore};
use tonic::{Code, Status};

use super::read::Window;
use super::{TASK, baselines, compute, day_after, health, incidents, inputs};
use crate::learning::millis;
use crate::tasks::placement::owns_flag;

/// The most flags that are judged at the same time.
const WORKERS: usize = 2;
/// Limits how often a flag is judged within one period.
/// The pause is this many milliseconds, times the number of guarded flags on the node.
const PACE_MS: u64 = 40;
/// An incident is opened when a metric leaves its normal level. If that happens just after the flag changed, the
/// incident waits this many periods, so that the guard can act first.
const DECISION_PERIODS: i64 = 8;

/// A cache of whether each metric has left its baseline, with the period for which that was checked.
/// Flags with the same guardrail share an entry.
type Shifts = parking_lot::Mutex<(i64, BTreeMap<String, bool>)>;

/// What the guard tasks of all flags on one node share.
pub struct Owners {
    core: Arc<Core>,
    workers: Semaphore,
    owned: AtomicU64,
    shifts: Arc<Shifts>,
    /// The writer of the metrics' history, with the period of its last write.
    history: Mutex<Option<(AggregateWriter, i64)>>,
}

/// What a flag's guard task remembers between checks.
#[derive(Default)]
pub struct Seen {
    plan: Option<Arc<GuardPlan>>,
    /// How far the data were complete at the last judgement: the end of the last finished period.
    complete: i64,
    /// How many events the current period had at the last judgement.
    events: f64,
    /// When counts of harmed users were last stored.
    harmed_users_ms: i64,
    /// Log time of the last judgement.
    judged_ms: i64,
    /// When the guard resumed after a gap in the cluster's clock, as after an outage. It expects no data from that gap.
    resumed_ms: i64,
}

/// What one judgement of a flag found.
#[derive(Default)]
struct Judgement {
    decision: Option<Decision>,
    coverage: Vec<GuardCoverage>,
    /// The metrics that got worse although the guard made no decision about them. They can open an incident.
    shifted: Vec<GuardReading>,
    /// The points that still have to be written to the metrics' history, as series id, time and value.
    unsaved: Vec<(String, i64, f64)>,
    gate: Option<GateSums>,
    baseline: Option<RolloutBaseline>,
}

/// Whether a flag's settings are unchanged as far as its guardrails are concerned. The shares of a timed ramp are
/// ignored, because they move every second.
fn is_unchanged(old: &GuardPlan, new: &GuardPlan) -> bool {
    let settings = |plan: &GuardPlan| {
        (
            plan.flag_version,
            plan.autonomy,
            plan.window_periods,
            plan.active,
            plan.grows,
        )
    };
    settings(old) == settings(new) && old.rules == new.rules && old.progress == new.progress
}

/// The guardrails that are checked as soon as data arrive, without waiting for the end of the period.
fn urgent_rules<'a>(plan: &'a GuardPlan, stage: Option<&GuardStage>) -> Vec<&'a GuardRule> {
    let can_wait = |rule: &GuardRule, stage: &GuardStage| {
        let is_counted = rule.source() == Source::Telemetry
            && [REQUEST_ERRORS, REQUEST_DURATION].contains(&rule.metric.as_str());
        !rule.query.is_empty()
            || (rule.bound.is_none() && (is_counted || stage.basis_points == 10_000))
    };

    plan.rules
        .iter()
        .filter(|rule| !stage.is_some_and(|stage| can_wait(rule, stage)))
        .collect()
}

/// Counts the events that have arrived for these guardrails since a time.
/// If the count is unchanged, an early check can be skipped.
fn urgent_events(state: &State, plan: &GuardPlan, urgent: &[&GuardRule], since_ms: i64) -> f64 {
    let points = |kind| state.aggregates(kind, &[&plan.environment, &plan.flag], since_ms);
    let mut with_users = points(&BY_USER);

    if urgent.iter().all(|rule| rule.source() == Source::Outcomes) {
        // A rollout that also guards revenue would otherwise read all its routes again for every batch of spans.
        let names: Vec<String> = urgent
            .iter()
            .flat_map(|rule| [&rule.metric, &rule.per].map(|metric| series::name(rule, metric)))
            .flat_map(|name| [series::untrusted(&name), name])
            .collect();
        with_users.retain(|point| point.labels.get(2).is_some_and(|name| names.contains(name)));
    } else if !with_users.is_empty() {
        // The sums of these events are stored a moment later.
        with_users.extend(points(&SUMS));
    }

    with_users
        .into_iter()
        .filter_map(|point| point.values.first())
        .sum()
}

/// Compares each guardrail's metric, over all traffic, with its normal level for this time of day. Returns the normal
/// levels of the metrics that have left them.
fn scan(
    window: &Window<'_>,
    plan: &GuardPlan,
    shifts: &Shifts,
    found: &mut Judgement,
) -> Vec<GuardBaseline> {
    let change_ms = window
        .core
        .replica
        .read(|state| state.flag_change_ms(&plan.environment, &plan.flag));

    let mut shifted = Vec::new();
    for rule in window
        .rules(plan)
        .into_iter()
        .filter(|rule| rule.bound.is_none())
    {
        let id = baselines::series_id(&rule, window.period_ms);
        let key = format!(
            "{} {id} {} {}",
            plan.environment,
            rule.limit_basis_points,
            rule.higher_is_better()
        );

        let known = {
            let mut shifts = shifts.lock();
            if shifts.0 != window.complete() {
                *shifts = (window.complete(), BTreeMap::new());
            }
            shifts.1.get(&key).copied()
        };

        if known == Some(false) || shifted.len() >= 16 {
            continue;
        }
        let loaded = baselines::load(window, &rule, change_ms.max(plan.reset_ms));
        let reading = loaded
            .as_ref()
            .and_then(|(baseline, _)| seasonal::against_baseline(baseline, window.period_ms));
        let reading = reading.filter(|reading| reading.onset_time.is_some());
        shifts.lock().1.insert(key, reading.is_some());
        let Some((baseline, unsaved)) = loaded else {
            continue;
        };
        found.unsaved.extend(
            unsaved
                .into_iter()
                .map(|(period, value)| (id.clone(), period * window.period_ms, value)),
        );

        if let Some(reading) =
            reading.filter(|reading| (reading.value - reading.expected).abs() > rule.minimum_change)
        {
            found.shifted.push(reading);
            shifted.push(baseline);
        }
    }

    shifted
}

/// Assesses one flag, and picks the first decision that is allowed and does not repeat a recorded one.
fn judge(
    core: &Core,
    plan: &GuardPlan,
    shifts: &Shifts,
    resumed_ms: i64,
    checks_day_after: bool,
) -> Judgement {
    let window = Window::last(core, &plan.environment, baselines::RECENT_PERIODS);
    let mut found = Judgement::default();

    // A rollout has a baseline of its own, so only the flag's lasting guardrails need a history.
    let needs_history = core.replica.read(|state| {
        state
            .stored::<Guard>(&plan.environment, &plan.flag)
            .is_some()
            || state
                .rollout_stage(&plan.environment, &plan.flag)
                .is_none_or(|stage| stage.course.is_none())
    });

    let baselines = if needs_history {
        scan(&window, plan, shifts, &mut found)
    } else {
        Vec::new()
    };

    let has_rollout = core
        .replica
        .read(|state| state.rollout_stage(&plan.environment, &plan.flag))
        .is_some();

    let mut decisions = if !plan.active || (plan.rules.is_empty() && !has_rollout) {
        Vec::new()
    } else {
        let inputs::Assessed {
            mut inputs,
            assessment,
            gate,
            baseline,
        } = inputs::assess(core, plan, baselines, resumed_ms);

        found.gate = gate;
        found.baseline = baseline;
        let latest_ms =
            inputs.change_ms.max(plan.reset_ms).max(inputs.grown_ms) + HORIZON * window.period_ms;
        let young_ms = window.now_ms - DECISION_PERIODS * window.period_ms;
        let is_left = |shift: &GuardReading| {
            (young_ms..=latest_ms).contains(&millis(shift.onset_time))
                && inputs.totals.iter().any(|totals| totals.rule == shift.rule)
        };

        found.shifted.retain(|shift| !is_left(shift));
        found.shifted.extend(assessment.shared_breaches());

        // A rollout's second comparison covers these, and its decisions open the incidents.
        found.shifted.retain(|_| inputs.scope.is_none());

        // Only the kill switch reaches the users of other rules. Harm among them is only proposed for a rollback.
        if let Some(stage) = &mut inputs.stage
            && assessment.spares_rollout()
        {
            stage.undo_basis_points = None;
        }

        let mut decisions = protect::decide(&inputs, &assessment);
        if !decisions.is_empty() {
            inputs::count_users(core, plan, &mut inputs);
            decisions = protect::decide(&inputs, &assessment);
        }

        found.coverage = inputs.coverage;
        decisions
    };

    decisions.extend(
        checks_day_after
            .then(|| day_after::proposal(core, plan, &mut found.baseline))
            .flatten(),
    );

    let flag = Name::format(&plan.environment, Collection::Flags, &plan.flag);
    let is_due = |decision: &Decision| {
        let repeats = |state: &State| {
            state
                .flag_decisions(&plan.environment, &plan.flag)
                .any(|old| replay::repeats(decision, old))
        };

        let is_authorized = decision.guard.as_ref().is_some_and(|guard| {
            guard.release || guard.advance || (guard.turn != 0 && guard.breach.is_none())
        });
        (plan.autonomy > AutonomyLevel::A0Off || is_authorized) && !core.replica.read(repeats)
    };

    let with_flag_and_autonomy = |decision| Decision {
        flag: flag.clone(),
        autonomy: plan.autonomy.into(),
        ..decision
    };

    found.decision = decisions
        .into_iter()
        .map(with_flag_and_autonomy)
        .find(is_due);

    found
}

impl Owners {
    pub fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            workers: Semaphore::new(WORKERS),
            owned: AtomicU64::new(0),
            shifts: Arc::default(),
            history: Mutex::new(None),
        }
    }

    /// Returns the epoch with which this process must mark its decisions about the flag, so that the log accepts them.
    /// If another process is still recorded as the flag's guard, this one takes over, and can decide from the next
    /// check on.
    async fn epoch(&self, (environment, flag): &FlagKey) -> Result<Option<u64>, Status> {
        let health = self.core.replica.health();
        let local_owner = GuardOwner {
            node: health.node,
            boot: health.boot,
        };

        let etag = match self
            .core
            .replica
            .read(|state| state.guard_owner(environment, flag))
        {
            Some((stored, epoch)) if stored.value == local_owner => return Ok(Some(epoch)),
            Some((stored, _)) => stored.etag,
            None => ABSENT.to_owned(),
        };

        store::propose(
            &self.core.replica,
            TASK,
            put_record(environment, flag, &local_owner, &etag),
        )
        .await
        .map(|_| None)
    }

    /// Submits a decision to the log, once.
    /// An unanswered one is not repeated, because the next check will see whether it was applied.
    async fn submit(&self, plan: &GuardPlan, epoch: u64, decision: Decision) -> Result<(), Status> {
        tracing::info!(
            flag = plan.flag,
            reason = decision.reason,
            "guardrail decision"
        );
        let entry = Entry {
            principal: Some(caller::system(TASK)),
            owner: Some(OwnerStamp {
                epoch,
                sequence: plan.progress.last_decision + 1,
                expected_flag_version: plan.flag_version,
            }),
            command: Some(entry::Command::SubmitDecision(SubmitDecision {
                decision: Some(decision),
            })),
            ..Entry::default()
        };
        Box::pin(self.core.propose(&entry)).await.map(drop)
    }

    /// Whether anything has happened since the last judgement: a period ended, the flag changed, or events with users arrived.
    fn has_news(&self, plan: &GuardPlan, window: &Window<'_>, seen: &mut Seen) -> bool {
        let complete = window.complete();
        let since_ms = window.now_ms - seen.judged_ms;

        // A rollback follows a step down after a quarter of a period.
        let follows = |stepped_ms: &i64| {
            (seen.judged_ms + 1..=window.now_ms).contains(&(stepped_ms + window.period_ms / 4))
        };
        let stage = self
            .core
            .replica
            .read(|state| state.rollout_stage(&plan.environment, &plan.flag));

        let harmed_users = self
            .core
            .replica
            .read(|state| state.stored::<HarmedUsers>(&plan.environment, &plan.flag));

        let harmed_users_ms = harmed_users.map_or(0, |stored| stored.update_ms);
        let is_due = std::mem::replace(&mut seen.harmed_users_ms, harmed_users_ms)
            != harmed_users_ms
            || stage
                .as_ref()
                .is_some_and(|stage| (seen.judged_ms + 1..=window.now_ms).contains(&stage.due_ms))
            || !seen
                .plan
                .as_deref()
                .is_some_and(|old| is_unchanged(old, plan))
            || seen.complete != complete
            || plan.progress.step_down_ms.values().any(follows);

        if !is_due && since_ms < (PACE_MS * self.owned.load(Relaxed)) as i64 {
            return false;
        }

        let urgent = urgent_rules(plan, stage.as_ref());
        let count =
            |state: &State| urgent_events(state, plan, &urgent, complete * window.period_ms);
        let events = (!urgent.is_empty()).then(|| self.core.replica.read(count));

        events.is_some_and(|events| std::mem::replace(&mut seen.events, events) != events) || is_due
    }

    /// Saves the metrics' new values from a judgement. They are written to the log once a period.
    async fn keep_history(
        &self,
        environment: &str,
        window: &Window<'_>,
        found: Judgement,
    ) -> Result<(), Status> {
        let core = &self.core;
        let mut history = idle(self.history.lock()).await;
        let (writer, written) = history.get_or_insert_with(|| {
            let node = core.replica.health().node;
            (
                AggregateWriter::new(&HISTORY, node, core.entropy.next_u64()),
                0,
            )
        });

        for (id, time_ms, value) in found.unsaved {
            writer.add(vec![environment.to_owned(), id], time_ms, &[value]);
        }
        if std::mem::replace(written, window.complete()) != window.complete() {
            Box::pin(writer.flush(&core.replica)).await?;
        }

        Ok(())
    }

    async fn try_check(&self, flag: &FlagKey, seen: &mut Seen) -> Result<(), Status> {
        let core = &self.core;
        let Some(epoch) = Box::pin(self.epoch(flag)).await? else {
            return Ok(());
        };
        let plan = || {
            core.replica
                .read(|state| state.guard_plan(&flag.0, &flag.1))
                .map(Arc::new)
        };

        if !plan().is_some_and(|plan| self.has_news(&plan, &Window::last(core, &flag.0, 0), seen)) {
            return Ok(());
        }
        let worker = idle(self.workers.acquire()).await;
        let (Some(plan), window) = (plan(), Window::last(core, &flag.0, 0)) else {
            return Ok(());
        };
        if seen.judged_ms != 0
            && window.now_ms - seen.judged_ms > (HORIZON * window.period_ms).max(60_000)
        {
            seen.resumed_ms = window.now_ms;
        }

        let checks_day_after = seen.complete / day_after::PAUSE_PERIODS
            != window.complete() / day_after::PAUSE_PERIODS;
        let resumed_ms = seen.resumed_ms;
        let shared = Arc::clone(&plan);
        let shifts = Arc::clone(&self.shifts);
        let mut found = compute(core, move |core| {
            judge(core, &shared, &shifts, resumed_ms, checks_day_after)
        })
        .await;

        drop(worker);

        // Until this judgement has had its effect, the next check makes another.
        seen.plan = None;
        seen.complete = window.complete();
        seen.judged_ms = window.now_ms;
        if let Some(decision) = found.decision.take() {
            Box::pin(self.submit(&plan, epoch, decision)).await?;
        }
        Box::pin(health::save(core, &plan, &found.coverage)).await?;
        if let Some(sums) = found.gate.take() {
            Box::pin(store::propose(
                &core.replica,
                TASK,
                put_record(&flag.0, &flag.1, &sums, ""),
            ))
            .await?;
        }

        if let Some(baseline) = found.baseline.take() {
            Box::pin(store::propose(
                &core.replica,
                TASK,
                put_record(&flag.0, &flag.1, &baseline, ""),
            ))
            .await?;
        }

        if !found.shifted.is_empty() {
            Box::pin(incidents::report_shift(
                core,
                flag,
                std::mem::take(&mut found.shifted),
            ))
            .await?;
        }

        seen.plan = Some(plan);
        Box::pin(self.keep_history(&flag.0, &window, found)).await
    }
}

impl Watch for Owners {
    type Cache = Seen;

    fn flags(&self) -> BTreeSet<FlagKey> {
        let mut flags = self.core.replica.read(State::watched_flags);
        let owns = owns_flag(&self.core);
        flags.retain(|(environment, flag)| {
            self.core
                .replica
                .read(|state| owns(state, environment, flag))
        });
        self.owned.store(flags.len() as u64, Relaxed);
        flags
    }

    async fn check(&self, flag: &FlagKey, seen: &mut Seen) -> Duration {
        match Box::pin(self.try_check(flag, seen)).await {
            Err(status) if status.code() == Code::Internal => {
                tracing::error!(
                    flag = flag.1,
                    error = status.message(),
                    "guardrail check failed"
                )
            }
            Err(status) => {
                tracing::debug!(
                    flag = flag.1,
                    error = status.message(),
                    "guardrail check will be repeated"
                )
            }
            Ok(()) => {}
        }

        Duration::from_millis(
            (self.core.replica.read(State::telemetry_period_ms) / 20).max(500) as u64,
        )
    }
}
