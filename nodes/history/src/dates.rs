//! The dates that a query is limited to, and the periods that it leaves out.

use std::ops::Range;

use featureops_proto::v1::{QueryExperimentRequest, QueryPeriod};
use featureops_proto::{timestamp, unix_ms};
use featureops_text::words;
use featureops_values::zone::Calendar;

use crate::Result;

const MAX_SKIPPED_PERIODS: usize = 100;

/// The default keeps all users and events. Times are Unix milliseconds.
#[derive(Debug, Clone, Default)]
pub struct Dates {
    exposed: Option<Range<i64>>,
    skipped: Vec<Range<i64>>,
    /// For the days of first exposure.
    pub(crate) calendar: Calendar,
}

fn range(period: &QueryPeriod) -> Result<Range<i64>> {
    let start = period.start_time.as_ref().map_or(i64::MIN, unix_ms);
    let end = period.end_time.as_ref().map_or(i64::MAX, unix_ms);
    if start >= end {
        return Err(
            "a period must start before its end, because the end is not included".to_owned(),
        );
    }

    Ok(start..end)
}

fn period_text(period: &Range<i64>) -> String {
    let time = |time_ms: i64| words::time(Some(&timestamp(time_ms)));

    match (period.start, period.end) {
        (i64::MIN, i64::MAX) => "at any time".to_owned(),
        (i64::MIN, end) => format!("before {}", time(end)),
        (start, i64::MAX) => format!("from {} on", time(start)),
        (start, end) => format!("from {} until {}", time(start), time(end)),
    }
}

impl Dates {
    /// # Errors
    /// A period is empty, or there are too many.
    pub fn of(request: &QueryExperimentRequest) -> Result<Self> {
        if request.skipped_periods.len() > MAX_SKIPPED_PERIODS {
            return Err(format!(
                "a query can leave out at most {MAX_SKIPPED_PERIODS} periods"
            ));
        }

        Ok(Self {
            exposed: request.exposed.as_ref().map(range).transpose()?,
            skipped: request
                .skipped_periods
                .iter()
                .map(range)
                .collect::<Result<_>>()?,
            // The result says which zone it is in.
            calendar: Calendar::named(&request.time_zone).unwrap_or_default(),
        })
    }

    pub(crate) fn is_unlimited(&self) -> bool {
        self.exposed.is_none() && self.skipped.is_empty()
    }

    #[inline]
    pub(crate) fn skips(&self, time_ms: i64) -> bool {
        self.skipped.iter().any(|period| period.contains(&time_ms))
    }

    pub(crate) fn keeps_user(&self, first_exposure_ms: i64) -> bool {
        self.exposed
            .as_ref()
            .is_none_or(|period| period.contains(&first_exposure_ms))
            && !self.skips(first_exposure_ms)
    }

    /// What the query counts and leaves out, in one sentence for each period.
    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        let exposed = self.exposed.iter().map(|period| {
            format!(
                "only users who were first exposed {} count, each with their whole window",
                period_text(period)
            )
        });
        let skipped = self.skipped.iter().map(|period| {
            format!(
                "the events {} are left out, and so are the users who were first exposed then",
                period_text(period)
            )
        });

        exposed.chain(skipped)
    }
}
