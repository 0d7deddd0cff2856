//! A run's plan: every option, drawn from the seed and printed before the run starts.
//!
//! Equal plans produce identical runs.

use std::collections::BTreeSet;
use std::fmt;

use crate::bugs::kinds::InjectedBug;
use crate::faults::triggers::{Trigger, TriggerEvent};
use crate::faults::{Fault, LEADER, ScheduledFault};
use crate::rng::SeededRng;
use crate::workload::true_effect::Effect;

/// Ledger budgets small enough to force compaction and thinning, the traffic that fills them, and the faults
/// they trigger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Brim {
    /// Sums per experiment before compaction.
    pub experiment_sums: u64,
    /// Total sums; 0 keeps the default.
    pub sums: u64,
    /// Units per experiment before thinning; 0 keeps the default.
    pub experiment_units: u64,
    /// Like `experiment_units`, for units that changed arms.
    pub experiment_crossed: u64,
    /// Units of the crowd.
    pub crowd: u64,
    /// Events of the crowd's largest batch.
    pub events_max: u64,
    /// Entries between snapshots, fewer than in other runs.
    pub snapshot_every_entries: u64,
    /// Event-triggered faults.
    pub aims: Vec<Trigger>,
}

impl Brim {
    /// Percentage of runs with these budgets.
    const PERCENT: u64 = 40;

    fn of(seed: u64, bug: Option<InjectedBug>) -> Option<Self> {
        let mut rng = SeededRng::new(seed, "brim");
        let injected = matches!(bug, Some(InjectedBug::LeakyFold | InjectedBug::ShortFold));
        if !rng.percent(Self::PERCENT) && !injected {
            return None;
        }
        let some = |rng: &mut SeededRng, percent, low, high| {
            let drawn = rng.between(low, high);
            if rng.percent(percent) { drawn } else { 0 }
        };

        let mut brim = Self {
            experiment_sums: rng.between(12, 150),
            sums: some(&mut rng, 25, 20, 300),
            experiment_units: some(&mut rng, 60, 40, 300),
            experiment_crossed: some(&mut rng, 30, 4, 40),
            crowd: rng.between(100, 1_500),
            events_max: rng.between(4, 40),
            snapshot_every_entries: rng.between(20, 200),
            aims: Vec::new(),
        };

        for _ in 0..rng.between(1, 4) {
            let moment = rng
                .pick(TriggerEvent::ALL)
                .copied()
                .unwrap_or(TriggerEvent::Fold);
            let most = if moment == TriggerEvent::Snapshot {
                8
            } else {
                1
            };
            let skips = rng.between(0, most);

            // Within the sync of the entry, or some entries later.
            let after_ms = if rng.percent(60) {
                rng.between(0, 30)
            } else {
                rng.between(0, 400)
            };

            let fault = match rng.between(0, 9) {
                0..=4 => Fault::Crash {
                    down_ms: rng.between(20, 200),
                },
                5..=6 => Fault::Crash {
                    down_ms: rng.between(500, 3_000),
                },
                7 => Fault::CrashTwice {
                    between_ms: rng.between(1, 200),
                },
                8 => Fault::FailingSync {
                    for_ms: rng.between(50, 600),
                },
                _ => Fault::FullDisk {
                    for_ms: rng.between(50, 1_000),
                },
            };

            // A full disk is interesting only right as a snapshot starts.
            let full = moment == TriggerEvent::Snapshot && rng.percent(40);
            let fault = if full {
                Fault::FullDisk {
                    for_ms: rng.between(50, 1_000),
                }
            } else {
                fault
            };

            brim.aims.push(Trigger {
                moment,
                skips,
                after_ms: if full { 0 } else { after_ms },
                fault,
            });
        }

        if bug == Some(InjectedBug::LeakyFold) {
            // The bug shows only when a restart replays a compaction.
            let fault = Fault::Crash { down_ms: 100 };
            brim.aims = vec![Trigger {
                moment: TriggerEvent::Fold,
                skips: 0,
                after_ms: 150,
                fault,
            }];
        }

        Some(brim)
    }
}

impl fmt::Display for Brim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "  ledgers at the brim: {} sums an experiment, {} over all, {} units, {} crossed (0: as ever)",
            self.experiment_sums, self.sums, self.experiment_units, self.experiment_crossed
        )?;
        writeln!(
            f,
            "  a crowd of {} units, {} events a batch",
            self.crowd, self.events_max
        )
    }
}

/// Minimum kinds of faults per run.
const KINDS_MIN: usize = 6;
/// Milliseconds per tick. Ticks account for much of a run's cost.
const TICK_MS: u64 = 4;
/// Milliseconds per tick with several nodes, each of which is run at every tick.
const CLUSTER_TICK_MS: u64 = 8;
/// Percentage of runs with a one-millisecond tick.
const FINE_PERCENT: u64 = 5;
/// Percentage of runs whose state machine halts.
const STOPS_PERCENT: u64 = 4;
/// Percentage of multi-node runs with an upgrade.
const UPGRADES_PERCENT: u64 = 15;
/// Time for the cluster to form before the first fault.
const FORMED_MS: u64 = 6_000;

/// The number of voters for a seed.
fn machines_of(seed: u64, bug: Option<InjectedBug>) -> u64 {
    if let Some(bug) = bug {
        return if bug.is_of_clusters() { 3 } else { 1 };
    }
    match SeededRng::new(seed, "machines").between(0, 99) {
        0..=39 => 1,
        40..=92 => 3,
        _ => 5,
    }
}

/// The options of one run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The seed of all other options.
    pub seed: u64,
    /// Nodes that vote.
    pub machines: u64,
    /// Spare machines that can replace others.
    pub spares: u64,
    /// Entries that nodes keep behind a snapshot.
    pub keep_entries: u64,
    /// Longest time between two manual membership changes in a multi-node run.
    pub churn_max_ms: u64,
    /// Service clients.
    pub services: u64,
    /// Clients that only evaluate, to show that evaluation continues when writes are blocked.
    pub visitors: u64,
    /// Units that services evaluate for.
    pub units: u64,
    /// What the treatment does to units.
    pub effect: Effect,
    /// Simulated time under faults.
    pub faults_ms: u64,
    /// Simulated time after healing, in which liveness is required.
    pub healed_ms: u64,
    /// The simulator's tick: how long hosts run between message deliveries.
    pub tick_ms: u64,
    /// Fastest message.
    pub latency_min_ms: u64,
    /// Slowest message.
    pub latency_max_ms: u64,
    /// Longest pause of a service between two calls.
    pub think_max_ms: u64,
    /// Entries between two snapshots of a node.
    pub snapshot_every_entries: u64,
    /// Bytes of entries between two, at least.
    pub snapshot_every_bytes: u64,
    /// Percentage of batches that are resent although they were answered.
    pub repeats_percent: u64,
    /// Autonomy the experiments are started with, 2 to 4.
    pub autonomy: u64,
    /// The fault schedule.
    pub faults: Vec<ScheduledFault>,
    /// Whether every machine loses power once more when all is healed.
    pub restarts: bool,
    /// Tiny ledger budgets, if this run has them.
    pub brim: Option<Brim>,
    /// Whether the nodes begin as an older release and are upgraded.
    pub upgrades: bool,
    /// The injected bug, if any.
    pub plant: Option<InjectedBug>,
    /// An explicit number of voters.
    pub voters: Option<u64>,
    /// An explicit duration of the fault phase, in seconds.
    pub seconds: Option<u64>,
    /// Indices of the faults that were kept, if some were removed.
    pub kept: Option<Vec<usize>>,
}

impl Plan {
    /// Describes every fault in index order: scheduled ones, then event-triggered ones.
    #[must_use]
    pub fn told_faults(&self) -> Vec<String> {
        let scheduled = self.faults.iter().map(ToString::to_string);
        let aimed = self
            .brim
            .iter()
            .flat_map(|brim| &brim.aims)
            .map(ToString::to_string);
        scheduled.chain(aimed).collect()
    }

    /// Keeps only the faults with these indices.
    pub fn keep_faults(&mut self, kept: &[usize]) {
        let mut places = 0..;
        let mut is_kept = || places.next().is_some_and(|at| kept.contains(&at));
        self.faults.retain(|_| is_kept());
        if let Some(brim) = &mut self.brim {
            brim.aims.retain(|_| is_kept());
        }
        self.kept = Some(kept.to_vec());
    }

    /// The plan of a seed.
    #[must_use]
    pub fn of(seed: u64, bug: Option<InjectedBug>) -> Self {
        Self::among(seed, bug, None)
    }

    /// Overrides the length of the fault phase, for a quick look or an unoptimized build. A longer phase
    /// spreads the same faults further apart.
    pub fn end_after(&mut self, seconds: u64) {
        self.seconds = Some(seconds);
        let before_ms = self.faults_ms.max(1);
        self.faults_ms = seconds.saturating_mul(1_000);
        if self.faults_ms > before_ms {
            for scheduled in &mut self.faults {
                scheduled.at_ms = scheduled.at_ms.saturating_mul(self.faults_ms) / before_ms;
            }
        }
        let last_ms = self.faults_ms.saturating_sub(500);
        self.faults.retain(|scheduled| scheduled.at_ms < last_ms);
    }

    /// The plan of a seed, optionally overriding its number of voters.
    #[must_use]
    pub fn among(seed: u64, bug: Option<InjectedBug>, voters: Option<u64>) -> Self {
        let mut rng = SeededRng::new(seed, "plan");
        let machines = voters.unwrap_or_else(|| machines_of(seed, bug));
        let faults_ms = rng.between(52_000, 55_000);
        let latency_min_ms = rng.between(1, 3);
        let mut plan = Self {
            seed,
            machines,
            spares: 0,
            keep_entries: 1_000,
            churn_max_ms: 0,
            services: rng.between(1, 4),
            visitors: 1,
            units: rng.between(20, 400),
            effect: Effect::of(seed, rng.percent(40)),
            faults_ms,
            healed_ms: 6_000,
            tick_ms: if SeededRng::new(seed, "tick").percent(FINE_PERCENT) {
                1
            } else {
                TICK_MS
            },
            latency_min_ms,
            latency_max_ms: latency_min_ms.saturating_add(rng.between(1, 40)),
            think_max_ms: rng.between(12, 100),
            snapshot_every_entries: rng.between(30, 600),
            // A separate random stream, so that this option does not change a seed's other options.
            snapshot_every_bytes: SeededRng::new(seed, "snapshot bytes")
                .between(4 << 10, 256 << 10),
            repeats_percent: rng.between(0, 40),
            autonomy: rng.between(2, 4),
            faults: Vec::new(),
            restarts: true,
            brim: Brim::of(seed, bug),
            upgrades: false,
            plant: bug,
            voters,
            seconds: None,
            kept: None,
        };

        if let Some(brim) = &plan.brim {
            plan.snapshot_every_entries = brim.snapshot_every_entries;
        }
        if machines > 1 {
            plan.widen();
            return plan;
        }

        let mut rng = SeededRng::new(seed, "faults");
        let count = rng.between(8, 18);
        let mut kinds = BTreeSet::new();
        for drawn in 0..100 {
            if drawn >= count && kinds.len() >= KINDS_MIN {
                break;
            }
            let fault = Fault::draw(&mut rng);
            kinds.insert(fault.kind());

            // No faults before the experiments run, because there is nothing to lose yet.
            let at_ms = rng.between(1_500, faults_ms.saturating_sub(500));
            plan.faults.push(ScheduledFault {
                at_ms,
                machine: 1,
                fault,
            });
        }

        plan.stop_some();
        plan.burden(1_500);
        if bug == Some(InjectedBug::DroppedSync) {
            let at_ms = faults_ms / 2;
            plan.faults.push(ScheduledFault {
                at_ms,
                machine: 1,
                fault: Fault::Crash { down_ms: 300 },
            });
        }

        plan.faults.sort_by_key(|scheduled| scheduled.at_ms);

        // Correcting a clock looks like a jump to a running node. Only a restart accepts the clock as it is.
        let jumped = plan
            .faults
            .iter()
            .any(|scheduled| matches!(scheduled.fault, Fault::Clock { .. }));

        plan.restarts = jumped || bug.is_some() || SeededRng::new(seed, "heal").percent(50);
        plan
    }

    /// Halts the state machine late in a few runs. Writes need not succeed after that.
    fn stop_some(&mut self) {
        let mut rng = SeededRng::new(self.seed, "unknown");
        if rng.percent(STOPS_PERCENT) && self.plant.is_none() {
            let at_ms = rng.between(self.faults_ms / 2, self.faults_ms.saturating_sub(5_000));
            self.faults.push(ScheduledFault {
                at_ms,
                machine: LEADER,
                fault: Fault::Unknown,
            });
        }
    }

    /// Adds owner and load faults, from a separate random stream so that other options are unaffected.
    fn burden(&mut self, from_ms: u64) {
        let mut rng = SeededRng::new(self.seed, "load");
        for _ in 0..rng.between(0, 4) {
            let at_ms = rng.between(from_ms, self.faults_ms.saturating_sub(500));
            let machine = rng.between(1, self.machines);
            self.faults.push(ScheduledFault {
                at_ms,
                machine,
                fault: Fault::draw_load(&mut rng),
            });
        }
    }

    /// Whether guarded flags and a campaign run too. They need room for their users.
    #[must_use]
    pub fn has_shop(&self) -> bool {
        self.seed % 2 == 1 && self.brim.is_none() && self.plant.is_none()
    }

    /// Whether a clock runs ahead at some time. Log time never goes back, so it can stand still once the clock is right again.
    pub(crate) fn has_clock_ahead(&self) -> bool {
        self.faults.iter().any(|scheduled_fault| matches!(scheduled_fault.fault, Fault::Clock { ahead_ms } if ahead_ms > 0))
    }

    /// Whether the state machine halts in this run.
    #[must_use]
    pub fn stops(&self) -> bool {
        self.faults
            .iter()
            .any(|scheduled| scheduled.fault == Fault::Unknown)
    }

    /// Turns this into a multi-node run: longer, with more faults of more kinds.
    fn widen(&mut self) {
        let mut rng = SeededRng::new(self.seed, "cluster");
        self.brim = None;
        self.spares = rng.between(0, 1);
        if self.tick_ms == TICK_MS {
            self.tick_ms = CLUSTER_TICK_MS;
        }
        self.faults_ms = rng.between(50_000, 54_000);
        self.healed_ms = 8_000;
        self.services = rng.between(1, 3);
        self.think_max_ms = rng.between(20, 120);

        // Latency between nodes is usually low.
        self.latency_max_ms = self.latency_min_ms.saturating_add(rng.between(1, 15));
        self.snapshot_every_entries = rng.between(60, 500);
        self.keep_entries = rng.between(10, 200);
        self.churn_max_ms = rng.between(2_000, 9_000);
        let last_ms = self.faults_ms.saturating_sub(500);
        let mut kinds = BTreeSet::new();
        let count = rng.between(12, 28);
        for drawn in 0..100 {
            if drawn >= count && kinds.len() >= KINDS_MIN {
                break;
            }
            let (machine, fault) =
                Fault::draw_among(&mut rng, self.machines.saturating_add(self.spares));

            // A fault that may hit a powered-off spare does not count.
            if machine <= self.machines
                && !matches!(
                    fault,
                    Fault::Clog { .. } | Fault::Split { .. } | Fault::SplitOneWay { .. }
                )
            {
                kinds.insert(fault.kind());
            }

            // No faults before the cluster has formed; they would only delay it.
            self.faults.push(ScheduledFault {
                at_ms: rng.between(FORMED_MS, last_ms),
                machine,
                fault,
            });
        }

        let mut release = SeededRng::new(self.seed, "release");
        if release.percent(UPGRADES_PERCENT) && self.plant.is_none() {
            self.upgrades = true;
            self.spares = 1;
            let every_ms = release.between(1_500, 4_000);
            let at_ms = release.between(FORMED_MS, 20_000);
            self.faults.push(ScheduledFault {
                at_ms,
                machine: 1,
                fault: Fault::Upgrade { every_ms },
            });

            // The raise follows the last member's restart within a few seconds.
            let last_restart_ms = at_ms + every_ms * (self.machines - 1);
            self.faults.push(ScheduledFault {
                at_ms: last_restart_ms + release.between(0, 4_000),
                machine: release.between(1, self.machines),
                fault: Fault::Crash {
                    down_ms: release.between(100, 2_000),
                },
            });
        }

        self.stop_some();
        self.burden(FORMED_MS);
        let middle = self.faults_ms / 2;
        let mut all_fail = |at_ms: u64, from: u64| {
            for machine in from..=self.machines {
                let fault = Fault::Crash { down_ms: 300 };
                self.faults.push(ScheduledFault {
                    at_ms,
                    machine,
                    fault,
                });
            }
        };

        match self.plant {
            Some(InjectedBug::EarlyAck | InjectedBug::MinorityCommit) => all_fail(middle, 1),
            // A vote is asked for and forgotten again and again.
            Some(InjectedBug::VoteForgotten) => {
                for round in 0..8_u64 {
                    let at_ms = FORMED_MS.saturating_add(round.saturating_mul(4_000));
                    all_fail(at_ms, 2);
                }
            }
            Some(InjectedBug::NoDedup) => self.repeats_percent = 40,
            _ => {}
        }

        if matches!(
            self.plant,
            Some(InjectedBug::EarlyAck | InjectedBug::MinorityCommit)
        ) {
            self.faults.retain(|scheduled| {
                !matches!(
                    scheduled.fault,
                    Fault::LoseDisk { .. } | Fault::FlippedBits { .. }
                )
            });
        }

        self.faults.sort_by_key(|scheduled| scheduled.at_ms);
        let jumped = self
            .faults
            .iter()
            .any(|scheduled| matches!(scheduled.fault, Fault::Clock { .. }));

        self.restarts = jumped || self.plant.is_some() || rng.percent(50);
    }

    /// Machines in all.
    #[must_use]
    pub fn all_machines(&self) -> u64 {
        self.machines.saturating_add(self.spares)
    }

    /// The command line that applies `verb` (run, shrink or report) to this plan.
    #[must_use]
    pub fn command(&self, verb: &str) -> String {
        let bug = self
            .plant
            .map_or_else(String::new, |bug| format!(" --inject {}", bug.name()));
        let kept = self.kept.as_ref().map_or_else(String::new, |kept| {
            format!(" --faults {}", told_places(kept))
        });
        let voters = self
            .voters
            .map_or_else(String::new, |voters| format!(" --nodes {voters}"));
        let seconds = self
            .seconds
            .map_or_else(String::new, |seconds| format!(" --seconds {seconds}"));
        format!(
            "cargo run --release -p simulation -- {verb} --seed {}{voters}{seconds}{bug}{kept}",
            self.seed
        )
    }
}

/// Fault indices in command-line format.
#[must_use]
pub fn told_places(places: &[usize]) -> String {
    let places: Vec<String> = places.iter().map(ToString::to_string).collect();
    if places.is_empty() {
        "none".to_owned()
    } else {
        places.join(",")
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}", self.seed)?;
        writeln!(
            f,
            "  voters {}, spares {}, services {}, visitors {}",
            self.machines, self.spares, self.services, self.visitors
        )?;

        if self.machines > 1 {
            let keeps = self.keep_entries;
            let churn = self.churn_max_ms;
            writeln!(
                f,
                "  {keeps} entries kept behind a snapshot, a membership change every {churn} ms at most"
            )?;
        }

        writeln!(f, "  units {}, {}", self.units, self.effect)?;
        writeln!(
            f,
            "  under faults {} ms, healed {} ms",
            self.faults_ms, self.healed_ms
        )?;

        writeln!(
            f,
            "  latency {} to {} ms, tick {} ms, think time {} ms",
            self.latency_min_ms, self.latency_max_ms, self.tick_ms, self.think_max_ms
        )?;

        writeln!(
            f,
            "  snapshot every {} entries or {} bytes, repeats {} %",
            self.snapshot_every_entries, self.snapshot_every_bytes, self.repeats_percent
        )?;

        writeln!(
            f,
            "  restarted when healed: {}, begins as an older release: {}",
            self.restarts, self.upgrades
        )?;

        writeln!(
            f,
            "  autonomy A{}, injected bug {}",
            self.autonomy,
            self.plant.map_or("none", InjectedBug::name)
        )?;

        if self.has_shop() {
            writeln!(f, "  with guarded flags and a campaign")?;
        }
        if crate::workload::features::are_active(self) {
            writeln!(
                f,
                "  with change requests, rollouts, sign-in links and results"
            )?;
        }

        if let Some(brim) = &self.brim {
            write!(f, "{brim}")?;
        }
        let places = (0..).filter(|at| self.kept.as_ref().is_none_or(|kept| kept.contains(at)));
        self.told_faults()
            .iter()
            .zip(places)
            .try_for_each(|(fault, at)| writeln!(f, "  {at}: {fault}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_a_function_of_its_seed() {
        assert_eq!(
            format!("{}", Plan::of(1, None)),
            format!("{}", Plan::of(1, None))
        );
        assert_ne!(
            format!("{}", Plan::of(1, None)),
            format!("{}", Plan::of(2, None))
        );
    }

    #[test]
    fn two_hundred_seeds_cover_every_kind_of_fault() {
        let kinds: std::collections::BTreeSet<&str> = (0..200)
            .flat_map(|seed| Plan::of(seed, None).faults)
            .map(|scheduled| scheduled.fault.kind())
            .collect();
        assert_eq!(kinds.len(), Fault::KINDS, "{kinds:?}");
    }
}
