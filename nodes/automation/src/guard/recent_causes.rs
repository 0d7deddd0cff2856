//! Looks through the last hour's traces for a variant with more errors or slower requests, whether or not a guardrail watches its flag.

pub mod deploys;

use std::collections::BTreeSet;

use featureops_core::Core;
use featureops_guard::diagnosis::FlagEvidence;

use featureops_guard::{quantile_of, suggest, suspects};
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::{GuardReading, GuardRule};

use super::read::Window;
use super::routes::MAX_OTHER_FLAGS;

/// The last periods, which are also compared alone, because an hour of healthy requests dilutes harm that has just begun.
const LATEST_PERIODS: i64 = 10;
const HOUR_PERIODS: i64 = 60;

/// What the comparison found.
#[derive(Default)]
#[non_exhaustive]
pub struct RecentCauses {
    /// The flags whose variants could be compared, because they split their users and traces name their variants.
    pub compared_flags: BTreeSet<String>,
    /// How many more flags split their users, for which the comparison had no room.
    pub left_out_flags: usize,
    /// For errors and for mean latency: the flag that is to blame, if one is, and its variant's reading.
    pub findings: Vec<(String, GuardReading)>,
    /// How far back the comparison went.
    pub seconds: i64,
    /// Newest first. The caller adds them if its user may see them.
    pub deploys: Vec<deploys::Deploy>,
}

/// Compares the variants of the flags that split their users, among those that `is_wanted` accepts.
#[must_use]
pub fn find(core: &Core, environment: &str, is_wanted: &dyn Fn(&str) -> bool) -> RecentCauses {
    let window = Window::last(core, environment, HOUR_PERIODS);
    let mut flags = core
        .replica
        .read(|state| state.split_flags(environment, usize::MAX));
    flags.retain(|flag| is_wanted(flag));
    let (flags, left_out_flags) = Cut::new(flags, 8 * MAX_OTHER_FLAGS).into_parts();

    let whole = window.first..=window.complete();
    let latest = window.complete() - LATEST_PERIODS + 1..=window.complete();
    let mut causes = RecentCauses {
        seconds: HOUR_PERIODS * window.period_ms / 1_000,
        left_out_flags,
        ..RecentCauses::default()
    };

    for rule in suggest::requests()
        .iter()
        .filter(|rule| quantile_of(rule).is_none())
    {
        let evidence: Vec<FlagEvidence> = flags
            .iter()
            .filter_map(|flag| evidence_of(&window, flag, rule))
            .collect();
        let comparable = evidence
            .iter()
            .filter(|flag| suspects::is_comparable(flag, &whole));
        causes
            .compared_flags
            .extend(comparable.map(|flag| flag.flag.clone()));

        let finding = suspects::worst_variant(&evidence, &latest)
            .or_else(|| suspects::worst_variant(&evidence, &whole));
        causes.findings.extend(finding);
    }

    causes
}

/// One metric of a flag, by the variants that the flag has now.
pub(super) fn evidence_of(
    window: &Window<'_>,
    flag: &str,
    rule: &GuardRule,
) -> Option<FlagEvidence> {
    let replica = &window.core.replica;
    let plan = replica.read(|state| state.guard_plan(window.environment, flag))?;
    let change_ms = replica.read(|state| state.flag_change_ms(window.environment, flag));
    Some(FlagEvidence {
        flag: flag.to_owned(),
        change: change_ms / window.period_ms,
        measured: window.measure_variants(&plan, change_ms, rule),
        arms: plan.arms,
    })
}
