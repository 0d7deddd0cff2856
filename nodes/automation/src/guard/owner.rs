//! What the owner of a guarded flag does: claim the flag, compare its variants, and submit fenced decisions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::guard::{FlagKey, Watch};
use featureops_core::Core;
use featureops_core::access::caller;
use featureops_core::store::{self, AggregateWriter};
use featureops_guard::policy::{self, HORIZON};
use featureops_proto::log::{Entry, OwnerStamp, SubmitDecision, entry};
use featureops_proto::v1::{AutonomyLevel, Decision, GuardBaseline, GuardOwner, GuardReading};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::guards::{GuardPlan, HISTORY};
use featureops_state::store::{ABSENT, put_record};
use tokio::sync::Mutex;
use tonic::{Code, Status};

use super::read::{self, Window};
use super::{TASK, baselines, compute, incidents};
use crate::tasks::placement::owns_flag;

/// What the owners of one node share.
pub struct Owners {
    core: Arc<Core>,
    history: Mutex<Option<AggregateWriter>>,
}

/// What one pass over a flag's baselines found.
#[derive(Default)]
struct Scan {
    shifted: Vec<(GuardBaseline, GuardReading)>,
    /// Series id, time and value.
    unsaved: Vec<(String, i64, f64)>,
}

fn scan(core: &Core, plan: &GuardPlan) -> Scan {
    let window = Window::last(core, &plan.environment, baselines::RECENT_PERIODS);
    let change_ms = core.replica.read(|state| state.flag_change_ms(&plan.environment, &plan.flag));
    let mut scan = Scan::default();
    for rule in window.rules(plan) {
        let Some((baseline, unsaved)) = baselines::load(&window, &rule, change_ms.max(plan.reset_ms)) else {
            continue;
        };
        let id = baselines::series_id(&rule, window.period_ms);
        scan.unsaved.extend(
            unsaved.into_iter().map(|(period, value)| (id.clone(), period * window.period_ms, value)),
        );
        let reading = policy::against_baseline(&baseline, window.period_ms)
            .filter(|reading| reading.onset_time.is_some());
        scan.shifted.extend(reading.map(|reading| (baseline, reading)));
    }
    scan.shifted.truncate(16);
    scan
}

fn decide(core: &Core, plan: &GuardPlan, baselines: Vec<GuardBaseline>) -> Option<Decision> {
    let mut inputs = read::inputs(core, plan);
    if !baselines.is_empty() {
        let from_ms = inputs.change_ms.max(plan.reset_ms) - HORIZON * inputs.period_ms;
        let changes =
            core.replica.read(|state| state.flag_changes(&plan.environment, from_ms, inputs.log_time_ms));
        inputs.concurrent_changes = changes.iter().filter(|(flag, _)| *flag != plan.flag).count() as u32;
        inputs.baselines = baselines;
    }
    let flag = Name::format(&plan.environment, Collection::Flags, &plan.flag);
    let decision = Decision { flag, autonomy: plan.autonomy.into(), ..policy::decide(inputs)? };
    let repeats = |state: &State| {
        state.flag_decisions(&plan.environment, &plan.flag).any(|old| policy::repeats(&decision, old))
    };
    (!core.replica.read(repeats)).then_some(decision)
}

impl Owners {
    pub fn new(core: &Arc<Core>) -> Self {
        Self { core: Arc::clone(core), history: Mutex::new(None) }
    }

    /// This process's epoch. If another process owns the flag, claims it for the next check, which fences the other.
    async fn epoch(&self, (environment, flag): &FlagKey) -> Result<Option<u64>, Status> {
        let health = self.core.replica.health();
        let own = GuardOwner { node: health.node, boot: health.boot };
        let etag = match self.core.replica.read(|state| state.guard_owner(environment, flag)) {
            Some((stored, epoch)) if stored.value == own => return Ok(Some(epoch)),
            Some((stored, _)) => stored.etag,
            None => ABSENT.to_owned(),
        };
        store::propose(&self.core.replica, TASK, put_record(environment, flag, &own, &etag))
            .await
            .map(|_| None)
    }

    /// An unanswered decision is not repeated: if it was applied, the sequence has moved on.
    async fn act(
        &self,
        plan: &Arc<GuardPlan>,
        epoch: u64,
        baselines: Vec<GuardBaseline>,
    ) -> Result<(), Status> {
        if !plan.active || plan.autonomy <= AutonomyLevel::A0Off {
            return Ok(());
        }
        let shared = Arc::clone(plan);
        let Some(decision) = compute(&self.core, move |core| decide(core, &shared, baselines)).await else {
            return Ok(());
        };
        tracing::info!(flag = plan.flag, reason = decision.reason, "guardrail decision");
        let entry = Entry {
            principal: Some(caller::system(TASK)),
            owner: Some(OwnerStamp {
                epoch,
                sequence: plan.progress.last_decision + 1,
                expected_flag_version: plan.flag_version,
            }),
            command: Some(entry::Command::SubmitDecision(SubmitDecision { decision: Some(decision) })),
            ..Entry::default()
        };
        Box::pin(self.core.propose(&entry)).await.map(drop)
    }

    async fn try_check(&self, flag: &FlagKey, scanned: &mut i64) -> Result<(), Status> {
        let core = &self.core;
        let Some(epoch) = Box::pin(self.epoch(flag)).await? else { return Ok(()) };
        let Some(plan) = core.replica.read(|state| state.guard_plan(&flag.0, &flag.1)).map(Arc::new) else {
            return Ok(());
        };
        if plan.has_control() {
            Box::pin(self.act(&plan, epoch, Vec::new())).await?;
        }
        let complete = Window::last(core, &flag.0, 0).complete();
        if std::mem::replace(scanned, complete) == complete {
            return Ok(());
        }
        let shared = Arc::clone(&plan);
        let Scan { shifted, unsaved } = compute(core, move |core| scan(core, &shared)).await;
        if !shifted.is_empty() {
            let (baselines, findings) = shifted.into_iter().unzip();
            if !plan.has_control() {
                Box::pin(self.act(&plan, epoch, baselines)).await?;
            }
            Box::pin(incidents::report_shift(core, flag, findings)).await?;
        }
        let mut writer = self.history.lock().await;
        let writer = writer.get_or_insert_with(|| {
            AggregateWriter::new(&HISTORY, core.replica.health().node, core.entropy.next_u64())
        });
        for (id, time_ms, value) in unsaved {
            writer.add(vec![flag.0.clone(), id], time_ms, &[value]);
        }
        Box::pin(writer.flush(&core.replica)).await
    }
}

impl Watch for Owners {
    /// The period up to which the baselines were checked.
    type Cache = i64;

    fn flags(&self) -> BTreeSet<FlagKey> {
        let (mut flags, owns) = (self.core.replica.read(State::guarded_flags), owns_flag(&self.core));
        flags.retain(|(environment, flag)| self.core.replica.read(|state| owns(state, environment, flag)));
        flags
    }

    async fn check(&self, flag: &FlagKey, scanned: &mut i64) -> Duration {
        match Box::pin(self.try_check(flag, scanned)).await {
            Err(status) if status.code() == Code::Internal => {
                tracing::error!(flag = flag.1, error = status.message(), "guardrail check failed")
            }
            Err(status) => {
                tracing::debug!(flag = flag.1, error = status.message(), "guardrail check will be repeated")
            }
            Ok(()) => {}
        }
        Duration::from_millis((self.core.replica.read(State::telemetry_period_ms) / 20).max(500) as u64)
    }
}
