//! Whether conversions lag exposures, as they do when users return or outcomes are reported in batches.
//!
//! Conversions that arrived after a time, less those of users who enrolled after it, were pending at that time. By Little's
//! law, pending conversions divided by the arrival rate is their mean delay.

use featureops_proto::internal::units::HOUR_MINUTES;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{MetricInput, Role};

use super::Ledger;

/// Fewer pending conversions may be stragglers.
const MIN_PENDING: i128 = 5;

impl Ledger {
    /// Whether more than an hour's conversions of the primary metric were pending when some cohort started.
    pub(crate) fn has_delayed_outcomes(&self, metrics: &[MetricInput], unix_minute: u32) -> bool {
        if !self.first_exposure {
            return false;
        }
        let primary = metrics
            .iter()
            .find(|metric| metric.role() == Role::Primary && metric.kind() == Kind::Proportion);
        let Some(slot) = primary.map(|metric| metric.slot as usize) else {
            return false;
        };

        let mut hours = self.series.conversions(slot).peekable();
        let mut arrived = 0;
        let mut enrolled = 0;
        let mut pending = 0;
        let mut start = unix_minute;
        for cohort in self.strata.all().iter().rev() {
            start = self.base_minute.saturating_add(cohort.start);
            while let Some((_, conversions)) = hours.next_if(|(hour, _)| *hour >= start) {
                arrived += i128::from(conversions);
            }
            enrolled += cohort
                .cells
                .iter()
                .filter_map(|cell| cell.slots.get(slot))
                .map(|moments| moments.0)
                .sum::<i128>();

            pending = pending.max(arrived - enrolled);
        }

        let minutes = i128::from(unix_minute.saturating_sub(start));
        pending >= MIN_PENDING && pending * minutes > enrolled * i128::from(HOUR_MINUTES)
    }
}
