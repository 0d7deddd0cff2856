//! The times of a load's rows: their zone, the period that they replace, and those that the history cannot take.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use clap::Args;
use featureops_datafile::values::Zone;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::{timestamp, unix_ms, v1};
use featureops_terminal::failure::Failure;
use featureops_text::format::plural;
use featureops_text::span::moment_text;
use featureops_values::time::event_time;
use tokio::time::Instant;

/// How far a source's clock may be ahead.
pub(super) const EARLY_MS: i64 = 5 * 60_000;

#[derive(Debug, Args)]
pub(super) struct PeriodArgs {
    /// The file has all rows from --from to --until, and replaces the rows that were loaded for that period. Needs the role load.
    #[arg(long, requires_all = ["from", "until"])]
    pub replace: bool,
    /// The start of the period of which the file has all rows.
    #[arg(long, value_name = "TIME")]
    pub from: Option<String>,
    /// With --replace: the end of the period, which is not included, or `now`.
    #[arg(long, value_name = "TIME", requires = "replace")]
    until: Option<String>,
    /// With --replace: go on although the file lacks many of the period's earlier rows.
    #[arg(long, requires = "replace")]
    pub allow_removal: bool,
    /// The zone of times that have none, in the file and in options: a name such as America/New_York, or an offset [default: UTC].
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    pub time_zone: Option<Zone>,
    /// Whether the day or the month comes first in the file's dates, such as 12/3/2026.
    #[arg(long, value_enum, value_name = "ORDER")]
    pub date_order: Option<super::date_order::DateOrder>,
}

/// Takes the time of each row.
pub(super) struct Times {
    /// The cluster's time at the start of the load.
    pub now_ms: i64,
    oldest_ms: i64,
    began: Instant,
    /// What is replaced.
    pub period: Option<Range<i64>>,
    pub too_old: u64,
    pub outside: u64,
    /// Of the rows to load.
    pub span: Option<(i64, i64)>,
    pub by_day: BTreeMap<i64, u64>,
    has_time_of_day: bool,
    zone: Option<Zone>,
}

impl PeriodArgs {
    /// The time that an option gives.
    pub fn time_ms(&self, option: &str, text: &str) -> Result<i64, Failure> {
        let zone = self.time_zone.as_ref();
        if let Some(time) = zone.and_then(|zone| zone.abbreviated(text)) {
            return Ok(unix_ms(&time));
        }
        let time = event_time(text).and_then(|time| {
            self.time_zone
                .as_ref()
                .map_or(Ok(time), |zone| zone.apply(text, time))
        });
        time.map(|time| unix_ms(&time))
            .map_err(|reason| Failure::usage(format!("{option}: '{text}' {reason}")))
    }

    pub fn times(&self, file: &Path, terms: &v1::PrepareLoadResponse) -> Result<Times, Failure> {
        let [now_ms, oldest_ms] =
            [&terms.time, &terms.oldest_time].map(|time| time.as_ref().map_or(0, unix_ms));
        let (too_old, outside, span, by_day, has_time_of_day) = Default::default();
        let mut times = Times {
            now_ms,
            oldest_ms,
            began: Instant::now(),
            period: None,
            too_old,
            outside,
            span,
            by_day,
            has_time_of_day,
            zone: self.time_zone.clone(),
        };

        let Some((from, until)) = self.from.as_ref().zip(self.until.as_ref()) else {
            return Ok(times);
        };
        if file == Path::new("-")
            || std::fs::metadata(file)
                .is_ok_and(|metadata| !(metadata.is_file() || metadata.is_dir()))
        {
            return Err(Failure::usage(
                "--replace needs a file, because a pipe that breaks looks like a complete table",
            )
            .note("write the export to a file, and load that if the export succeeded"));
        }

        let end_ms = if until == "now" {
            i64::MAX
        } else {
            self.time_ms("--until", until)?
        };

        // Whole seconds, as exposures' times are.
        let period = self.time_ms("--from", from)?.max(oldest_ms) / 1_000 * 1_000
            ..end_ms.min(now_ms + EARLY_MS) / 1_000 * 1_000;
        if period.is_empty() {
            return Err(Failure::usage(format!(
                "--from to --until holds no time between {}, where the history's retention begins, and now",
                moment_text(terms.oldest_time.as_ref())
            )));
        }

        times.period = Some(period);
        Ok(times)
    }
}

impl Times {
    /// Whether a row with this time can be loaded. `replaced` has the periods that replacing loads own.
    pub fn admits(
        &mut self,
        time_ms: i64,
        replaced: &[v1::ReplacedPeriod],
    ) -> Result<bool, String> {
        let time = || moment_text(Some(&timestamp(time_ms)));

        // A slow export may hold rows from after the start of the load.
        if time_ms > self.now_ms + EARLY_MS
            && time_ms > self.now_ms + EARLY_MS + self.began.elapsed().as_millis() as i64
        {
            return Err(format!(
                "its time {} is in the future; a time without a zone is read as UTC, unless --time-zone is given",
                time()
            ));
        }

        let is_outside = self
            .period
            .as_ref()
            .is_some_and(|period| !period.contains(&time_ms));

        if self.period.is_none()
            && replaced
                .iter()
                .any(|period| (period.start_ms..period.end_ms).contains(&time_ms))
        {
            return Err(format!(
                "its time {} is in a period that a replacing load owns; load it with --replace",
                time()
            ));
        }

        self.too_old += u64::from(time_ms < self.oldest_ms);
        self.outside += u64::from(time_ms >= self.oldest_ms && is_outside);
        Ok(time_ms >= self.oldest_ms && !is_outside)
    }

    /// Counts a row that is loaded.
    pub fn add(&mut self, ms: i64) {
        self.span = Some(
            self.span
                .map_or((ms, ms), |(first, last)| (first.min(ms), last.max(ms))),
        );
        *self.by_day.entry(ms.div_euclid(DAY_MS)).or_default() += 1;
        self.has_time_of_day |= ms % DAY_MS != 0;
    }

    pub fn warnings(&self) -> Vec<String> {
        let too_old = (self.too_old > 0).then(|| {
            format!(
                "skipped {} from before {}, where the history's retention begins; see 'featureops history set --help'",
                plural(self.too_old, "row"),
                moment_text(Some(&timestamp(self.oldest_ms)))
            )
        });
        let outside = (self.outside > 0).then(|| {
            format!(
                "skipped {} outside --from to --until",
                plural(self.outside, "row")
            )
        });
        let midnight = "every time is midnight, so an event on the day of its user's first exposure does not count; export the time of day too";
        let midnight = (self.span.is_some() && !self.has_time_of_day).then(|| midnight.to_owned());
        let unclear = self.zone.as_ref().and_then(Zone::warning);
        [too_old, outside, midnight, unclear]
            .into_iter()
            .flatten()
            .collect()
    }

    /// The line that gives the rows' first and last time.
    pub fn span_text(&self) -> Option<String> {
        let [first, last] =
            <[i64; 2]>::from(self.span?).map(|ms| moment_text(Some(&timestamp(ms))));
        Some(format!("their times range from {first} to {last}"))
    }
}
