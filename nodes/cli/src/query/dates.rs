//! The options that limit a query to dates.

use clap::Args;
use featureops_datafile::values::Zone;
use featureops_proto::internal::units::DAY_SECONDS;
use featureops_proto::v1::QueryPeriod;
use featureops_terminal::failure::Failure;
use featureops_values::time::event_time;
use prost_types::Timestamp;

#[derive(Debug, Args)]
pub struct DateArgs {
    /// Only users who were first exposed on this date or later.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// Only users who were first exposed before this date, which is not included.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Leave out this day's events, and the users who were first exposed on it. Repeatable.
    #[arg(long, value_name = "DATE")]
    skip_day: Vec<String>,
}

/// The time that `text` gives, on the same clock `days` later. A local day can have 23 or 25 hours.
fn local_time(text: &str, days: i64, zone: Option<&Zone>) -> Result<Timestamp, &'static str> {
    let mut time = event_time(text)?;
    time.seconds += days * DAY_SECONDS;

    zone.map_or(Ok(time), |zone| zone.apply(text, time))
}

fn whole_day(text: &str, zone: Option<&Zone>) -> Result<QueryPeriod, &'static str> {
    if event_time(text)?.seconds % DAY_SECONDS != 0 {
        return Err("has a time of day; write only the date, such as 2026-03-12");
    }

    Ok(QueryPeriod {
        start_time: Some(local_time(text, 0, zone)?),
        end_time: Some(local_time(text, 1, zone)?),
    })
}

impl DateArgs {
    pub fn exposed(&self, zone: Option<&Zone>) -> Result<Option<QueryPeriod>, Failure> {
        let time = |option: &str, text: &str| {
            zone.and_then(|zone| zone.abbreviated(text))
                .map_or_else(|| local_time(text, 0, zone), Ok)
                .map_err(|reason| Failure::usage(format!("{option}: '{text}' {reason}")))
        };
        let period = QueryPeriod {
            start_time: self
                .from
                .as_ref()
                .map(|text| time("--from", text))
                .transpose()?,
            end_time: self
                .until
                .as_ref()
                .map(|text| time("--until", text))
                .transpose()?,
        };

        Ok((period != QueryPeriod::default()).then_some(period))
    }

    pub fn skipped(&self, zone: Option<&Zone>) -> Result<Vec<QueryPeriod>, Failure> {
        let day = |text: &String| {
            whole_day(text, zone)
                .map_err(|reason| Failure::usage(format!("--skip-day: '{text}' {reason}")))
        };

        self.skip_day.iter().map(day).collect()
    }
}
