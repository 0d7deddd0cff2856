//! Faults that are triggered by a ledger or snapshot event instead of by time.
//!
//! A follower applies each entry as it is written to the disk, before the sync, so it detects a compaction or
//! thinning within the same millisecond. The disk itself reports when a snapshot is being written.

use std::fmt;

use featureops_proto::internal::audit::AuditAction;
use featureops_state::State;

use crate::bugs::kinds::InjectedBug;
use crate::bugs::lost_sum::can_leak;
use crate::faults::{Fault, ScheduledFault};
use crate::machine::disk::SimulatedDisk;
use crate::plan::{Brim, Plan};
use crate::replay::proposal;
use crate::workload::{ENVIRONMENT, EXPERIMENTS};

/// The event that triggers a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TriggerEvent {
    /// The ledger is a few sums short of compaction.
    BeforeFold,
    /// An entry that compacts a ledger is written.
    Fold,
    /// An entry that thins a ledger is written.
    Thinning,
    /// The first write of a snapshot.
    Snapshot,
}

impl TriggerEvent {
    /// All triggers.
    pub const ALL: &'static [Self] =
        &[Self::BeforeFold, Self::Fold, Self::Thinning, Self::Snapshot];
}

/// A fault and its trigger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trigger {
    /// The trigger.
    pub moment: TriggerEvent,
    /// Occurrences of the trigger to skip first.
    pub skips: u64,
    /// Delay after the trigger.
    pub after_ms: u64,
    /// The fault to inject.
    pub fault: Fault,
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "aimed: {} ms after {:?} number {}: {:?}",
            self.after_ms,
            self.moment,
            self.skips.saturating_add(1),
            self.fault
        )
    }
}

/// Follows one machine's disk.
pub struct TriggerWatcher {
    machine: u64,
    aims: Vec<Trigger>,
    brim: Brim,
    leaks: bool,
    state: State,
    next: u64,
    cuts: u64,
    audited: u64,
    sums: u64,
    is_near: bool,
    writes: bool,
}

impl TriggerWatcher {
    /// Starts from an empty disk. `None` if this run's ledgers are far from their limits.
    #[must_use]
    pub fn new(plan: &Plan, machine: u64) -> Option<Self> {
        let brim = plan.brim.clone()?;
        Some(Self {
            machine,
            aims: brim.aims.clone(),
            brim,
            leaks: plan.plant == Some(InjectedBug::LeakyFold),
            state: State::new(),
            next: 0,
            cuts: 0,
            audited: 0,
            sums: 0,
            is_near: false,
            writes: false,
        })
    }

    /// The faults triggered on this machine since the last call.
    pub fn look(&mut self, disk: &SimulatedDisk, now_ms: u64) -> Vec<ScheduledFault> {
        if self.aims.is_empty() && !self.leaks {
            return Vec::new();
        }
        let mut moments = self.follow(disk);
        if disk.writes_snapshot() != self.writes {
            self.writes = !self.writes;
            if self.writes {
                moments.push(TriggerEvent::Snapshot);
            }
        }

        let mut falls = Vec::new();
        for moment in moments {
            let mut spent = Vec::new();
            for (at, aim) in self
                .aims
                .iter_mut()
                .enumerate()
                .filter(|(_, aim)| aim.moment == moment)
            {
                if let Some(less) = aim.skips.checked_sub(1) {
                    aim.skips = less;
                    continue;
                }

                spent.push(at);
                let at_ms = now_ms.saturating_add(aim.after_ms);
                falls.push(ScheduledFault {
                    at_ms,
                    machine: self.machine,
                    fault: aim.fault,
                });
            }

            for at in spent.into_iter().rev() {
                self.aims.remove(at);
            }
        }

        falls
    }

    fn follow(&mut self, disk: &SimulatedDisk) -> Vec<TriggerEvent> {
        let (cuts, mut entries) = disk.archive_from(self.next);
        let begins_anew = cuts != self.cuts;
        if begins_anew {
            self.state = State::new();
            self.next = 0;
            self.cuts = cuts;
            self.audited = 0;
            entries = disk.archive_from(0).1;
        }

        let mut moments = Vec::new();
        for entry in &entries {
            self.next = entry.position.index.saturating_add(1);
            let Some(proposal) = proposal(&entry.payload) else {
                continue;
            };
            if self
                .state
                .apply(entry.position.index, &proposal, &mut Vec::new())
                .is_err()
            {
                continue;
            }

            for record in self
                .state
                .audit_from(self.audited.saturating_add(1), usize::MAX)
            {
                self.audited = record.number;
                match AuditAction::of(&record) {
                    Some(AuditAction::ExperimentFold) => {
                        if self.leaks && can_leak(&entry.payload) {
                            disk.leak_at(entry.position.index);
                        }
                        moments.push(TriggerEvent::Fold);
                    }
                    Some(AuditAction::ExperimentThin) => moments.push(TriggerEvent::Thinning),
                    _ => {}
                }
            }
        }

        let sums = self.state.budgets_status().sums;
        if sums != self.sums {
            self.sums = sums;
            let is_near = self.near_fold();
            if is_near && !self.is_near {
                moments.push(TriggerEvent::BeforeFold);
            }
            self.is_near = is_near;
        }

        // Entries that are applied again after a loss trigger nothing.
        if begins_anew { Vec::new() } else { moments }
    }

    fn near_fold(&self) -> bool {
        let most = self.brim.experiment_sums;
        EXPERIMENTS.iter().any(|key| {
            let view = self.state.experiment_view(ENVIRONMENT, key);
            view.is_some_and(|view| {
                !view.folded && view.entries.saturating_mul(8) >= most.saturating_mul(7)
            })
        })
    }
}
