//! Q1: nodes stay within their limits, and their health checks report no stalled component.

use std::collections::BTreeSet;

use featureops_proto::v1::node_health::Check;
use featureops_state::guards::losses::Loss;

use super::Finding;
use crate::faults::{Fault, LEADER};
use crate::history::Seen;
use crate::plan::Plan;

/// What crashes, cuts and full disks cost the guardrails. A node must report these for a while after the faults end.
const LOSSES_BY_FAULTS: [Loss; 4] = [
    Loss::Crash,
    Loss::Handover,
    Loss::NotForwarded,
    Loss::NotStored,
];

/// Q1.
pub fn kept(plan: &Plan, seen: &Seen) -> Finding {
    let mut finding = Finding::default();
    for (machine, settled) in &seen.settled {
        if let Some(health) = &settled.health {
            finding.case(health.ready, || {
                format!("machine {machine} is not ready after healing")
            });
            for check in health
                .checks
                .iter()
                .filter(|check| !is_explained(plan, check))
            {
                finding.case(check.ok, || {
                    format!("machine {machine}: {} {}", check.name, check.detail)
                });
            }
        }

        for status in &settled.experiments {
            // One row per unit.
            let crowd = plan.brim.as_ref().map_or(0, |brim| brim.crowd);
            let rows_max = plan.units.saturating_add(crowd);
            finding.case(status.rows <= rows_max, || {
                format!(
                    "machine {machine}: {} rows for {rows_max} units",
                    status.rows
                )
            });
        }
    }

    finding
}

/// Whether the injected faults explain a failing health check.
#[must_use]
pub fn is_explained(plan: &Plan, check: &Check) -> bool {
    let met =
        |fault: fn(&Fault) -> bool| plan.faults.iter().any(|scheduled| fault(&scheduled.fault));
    let names_a_loss_by_faults = |text: &str| {
        let mut losses = LOSSES_BY_FAULTS.iter();
        !plan.faults.is_empty() && losses.any(|loss| text.contains(loss.describe().cause))
    };

    match check.name.as_str() {
        "telemetry" => check.detail.split("; ").all(names_a_loss_by_faults),
        "guardrails" if names_a_loss_by_faults(&check.detail) => true,
        // A node accepts the clock it finds at startup. If most clocks were ahead, log time stays ahead after
        // they are fixed because it never goes back, and the node must report that. A single wrong clock
        // among several must not cause this.
        "log time" => {
            let ahead = plan.faults.iter().filter(
                |scheduled| matches!(scheduled.fault, Fault::Clock { ahead_ms } if ahead_ms > 0),
            );

            // The leader may be a different machine each time.
            let clocks: BTreeSet<(u64, u64)> = ahead
                .map(|scheduled| {
                    (
                        scheduled.machine,
                        if scheduled.machine == LEADER {
                            scheduled.at_ms
                        } else {
                            0
                        },
                    )
                })
                .collect();

            check.detail.contains("ahead of")
                && clocks.len() >= if plan.machines > 1 { 2 } else { 1 }
        }
        // The ledger budgets were made tiny, so ledgers are nearly full and reject exposures.
        "ledger" | "exposures" => plan.brim.is_some(),
        // The shop's traffic ends before the nodes are examined. If log time stands still, a window that had just
        // started never fills, and never empties either.
        "guardrails" => {
            let has_few = ["events needed", "come from fewer than"]
                .iter()
                .any(|part| check.detail.contains(part));
            plan.has_shop()
                && (check.detail.contains("no events") || has_few && plan.has_clock_ahead())
        }
        // The nodes have no shared folder on purpose, whether or not the run turns the event history on.
        "event history" => check.detail.contains("needs a shared folder"),
        // The slowest sync stays in the report for a while.
        "disk sync" => met(|fault| {
            matches!(
                fault,
                Fault::SlowDisk { .. }
                    | Fault::FailingSync { .. }
                    | Fault::FullDisk { .. }
                    | Fault::Pause { .. }
            )
        }),
        _ => false,
    }
}
