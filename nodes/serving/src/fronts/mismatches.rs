//! Compares the variants that in-process clients report with this node's own, to warn when they disagree.

use std::collections::BTreeMap;

use featureops_core::gather::ReportedVariants;
use featureops_core::publish::view::View;
use featureops_evaluation::{Context, Snapshot, evaluate_flag};
use featureops_proto::v1::LocalEvaluation;
use featureops_proto::{Collection, Name, unix_ms};
use parking_lot::Mutex;

/// A client has a flag's change by then, even after it lost its stream.
const SETTLED_MS: i64 = 5_000;
/// Counts start again after this time, so a warning ends at most twice this long after its cause.
const PERIOD_MS: i64 = 10 * 60 * 1_000;
/// Single mismatches have harmless causes, such as a ramp's edge or a segment that just changed.
const MIN_MISMATCHES: u64 = 10;
const MIN_SHARE: f64 = 0.02;

#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    reports: u64,
    mismatches: u64,
}

impl Counts {
    fn is_notable(self) -> bool {
        self.mismatches >= MIN_MISMATCHES
            && self.mismatches as f64 >= MIN_SHARE * self.reports as f64
    }

    fn warning(self) -> String {
        format!(
            "{} of {} recent in-process evaluations served another variant than the nodes would, so guardrails may \
             blame the wrong variant; a few are normal after users sign in during an outage; otherwise \
             upgrade the featureops SDK and use its in-process option instead of `local`",
            self.mismatches, self.reports
        )
    }
}

/// The warning of the latest period that calls for one, by the counts of all nodes.
pub(super) fn warning<'a>(reported: impl Iterator<Item = &'a ReportedVariants>) -> Option<String> {
    let mut periods = BTreeMap::<i64, Counts>::new();
    for part in reported {
        let counts = periods.entry(part.period).or_default();
        counts.reports += part.reports;
        counts.mismatches += part.mismatches;
    }
    let latest = periods.into_values().rfind(|counts| counts.is_notable());
    latest.map(Counts::warning)
}

/// By flag name: the counts of one period, and of the one before.
#[derive(Default)]
struct Periods {
    number: i64,
    current: BTreeMap<String, Counts>,
    previous: BTreeMap<String, Counts>,
}

impl Periods {
    fn at(&mut self, now_ms: i64) -> &mut Self {
        let number = now_ms.div_euclid(PERIOD_MS);
        if number > self.number {
            let ended = std::mem::take(&mut self.current);
            self.previous = if number == self.number + 1 {
                ended
            } else {
                BTreeMap::new()
            };
            self.number = number;
        }
        self
    }
}

/// Only existing flags are counted, which bounds its size.
#[derive(Default)]
pub(crate) struct Mismatches(Mutex<Periods>);

impl Mismatches {
    pub(crate) fn compare(
        &self,
        view: &View<'_>,
        snapshot: &Snapshot,
        local: &LocalEvaluation,
        context: &Context<'_>,
    ) {
        let time_ms = local.event_time.as_ref().map_or(view.now_ms(), unix_ms);
        let flag = view
            .flag(&local.flag)
            .filter(|flag| flag.has_variant(&local.variant));
        let Some(flag) = flag.filter(|flag| time_ms >= flag.update_ms() + SETTLED_MS) else {
            return;
        };
        let differs =
            evaluate_flag(snapshot, flag, context, time_ms).variant != Some(&local.variant);
        let name = Name::format(flag.environment(), Collection::Flags, flag.key());
        let mut periods = self.0.lock();
        let counts = periods.at(view.now_ms()).current.entry(name).or_default();
        let was_notable = counts.is_notable();
        counts.reports += 1;
        counts.mismatches += u64::from(differs);
        if counts.mismatches == MIN_MISMATCHES && counts.is_notable() && !was_notable {
            tracing::warn!(
                environment = flag.environment(),
                flag = flag.key(),
                "{}",
                counts.warning()
            );
        }
    }

    /// A flag's counts in the previous period and in the current one.
    pub(super) fn of_flag(&self, name: &str, now_ms: i64) -> Vec<ReportedVariants> {
        let mut periods = self.0.lock();
        let periods = periods.at(now_ms);
        let both = [
            (periods.number - 1, &periods.previous),
            (periods.number, &periods.current),
        ];
        let reported = both.into_iter().filter_map(|(period, flags)| {
            let counts = flags.get(name)?;
            let mut reported = ReportedVariants::default();
            reported.period = period;
            reported.reports = counts.reports;
            reported.mismatches = counts.mismatches;
            Some(reported)
        });
        reported.collect()
    }

    /// A warning by flag name.
    pub(crate) fn warnings(&self, now_ms: i64) -> BTreeMap<String, String> {
        let mut periods = self.0.lock();
        let periods = periods.at(now_ms);
        let notable = periods
            .previous
            .iter()
            .chain(&periods.current)
            .filter(|(_, counts)| counts.is_notable());
        notable
            .map(|(name, counts)| (name.clone(), counts.warning()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_needs_enough_mismatches_and_ends_after_two_periods() {
        let found = Mismatches::default();
        let counts = [("few", 9, 9), ("rare", 10, 1_000), ("often", 10, 100)];
        let counts = counts.map(|(name, mismatches, reports)| {
            (
                name.to_owned(),
                Counts {
                    reports,
                    mismatches,
                },
            )
        });
        found.0.lock().current = counts.into();
        assert!(found.warnings(PERIOD_MS).into_keys().eq(["often"]));
        assert!(found.warnings(2 * PERIOD_MS).is_empty());
    }
}
