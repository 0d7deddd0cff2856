//! The spellings of missing values and booleans, and the zone of a file's times.

use std::sync::{Arc, OnceLock};

use featureops_values::number::is_lossless;
use featureops_values::time::{NOT_A_TIME, any_time, event_time, has_zone, with_year_first};
use featureops_values::zone;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use prost_types::Timestamp;

/// Whether text is empty or is what databases, spreadsheets, R or pandas write for a missing value.
#[inline]
pub fn is_missing(text: &str) -> bool {
    matches!(
        text.trim_ascii(),
        "" | "NA"
            | "N/A"
            | "n/a"
            | "#N/A"
            | "<NA>"
            | "NULL"
            | "Null"
            | "null"
            | "(null)"
            | "\\N"
            | "NaN"
            | "nan"
            | "NaT"
            | "None"
    )
}

/// Like [`is_missing`], except for the words that also name a region, a country or a plan.
pub fn is_missing_category(text: &str) -> bool {
    !matches!(text, "NA" | "None") && is_missing(text)
}

/// Like [`is_missing`], except that `None` is an ordinary name for an untreated arm.
pub fn is_missing_arm(text: &str) -> bool {
    text != "None" && is_missing(text)
}

/// Parses true/false, t/f, yes/no, y/n, on/off and 1/0 in any letter case.
pub fn boolean(text: &str) -> Option<bool> {
    featureops_evaluation::yes_or_no::of_text(text.trim_ascii())
}

/// The zone of times that name none.
#[derive(Debug, Clone)]
pub struct Zone {
    rules: TimeZone,
    /// Shared by all copies. It is about the first time that a change of the clocks repeats or skips.
    warning: Arc<OnceLock<String>>,
}

/// Any offset that RFC 3339 allows.
fn fixed(text: &str) -> Option<TimeZone> {
    let epoch = format!("1970-01-01T00:00:00{text}").parse::<jiff::Timestamp>();
    let seconds = i32::try_from(-epoch.ok()?.as_second()).ok()?;
    Offset::from_seconds(seconds).ok().map(TimeZone::fixed)
}

impl std::str::FromStr for Zone {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // The database's own names come first, so `EST` is the fixed offset that files mean by it.
        let found = TimeZone::get(text)
            .ok()
            .or_else(|| zone::named(text))
            .or_else(|| fixed(text))
            .map(|rules| Self {
                rules,
                warning: Arc::default(),
            });
        found.ok_or("is no time zone that this machine knows; write a name such as America/New_York, or an offset such as -05:00")
    }
}

impl std::fmt::Display for Zone {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.rules.iana_name() {
            Some(name) => formatter.write_str(name),
            None => write!(
                formatter,
                "UTC{}",
                self.rules.to_offset(jiff::Timestamp::UNIX_EPOCH)
            ),
        }
    }
}

impl Zone {
    /// Reads a time that ends in the abbreviation which this zone had then. Elsewhere, `CST` or `IST` means another offset.
    #[must_use]
    pub fn abbreviated(&self, text: &str) -> Option<Timestamp> {
        let (local, name) = text.trim().rsplit_once(' ')?;
        if !name.bytes().all(|byte| byte.is_ascii_alphabetic()) || has_zone(local) {
            return None;
        }
        let time = event_time(local).ok()?;
        let local = Offset::UTC.to_datetime(jiff::Timestamp::from_second(time.seconds).ok()?);
        let offsets = match self.rules.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => [offset, offset],
            AmbiguousOffset::Fold { before, after } => [before, after],
            AmbiguousOffset::Gap { .. } => return None,
        };

        let is_named = |instant: &jiff::Timestamp| {
            let info = self.rules.to_offset_info(*instant);
            info.abbreviation().eq_ignore_ascii_case(name)
        };
        let instant = offsets
            .into_iter()
            .filter_map(|offset| offset.to_timestamp(local).ok())
            .find(is_named)?;
        Some(Timestamp {
            seconds: instant.as_second(),
            ..time
        })
    }

    /// Corrects the time that [`event_time`] read from `text`, unless that is Unix time or has a zone of its own.
    ///
    /// Of an hour that a clock change repeats, the first is taken. [`Self::warning`] then says so.
    pub fn apply(&self, text: &str, time: Timestamp) -> Result<Timestamp, &'static str> {
        if has_zone(text) {
            return Ok(time);
        }
        let local = Offset::UTC
            .to_datetime(jiff::Timestamp::from_second(time.seconds).map_err(|_| NOT_A_TIME)?);
        let possible = self.rules.to_ambiguous_timestamp(local);
        let doubt = match possible.offset() {
            AmbiguousOffset::Unambiguous { .. } => None,
            AmbiguousOffset::Fold { before, .. } => Some(("occurs twice", "back", before)),
            AmbiguousOffset::Gap { before, .. } => Some(("does not exist", "forward", before)),
        };
        if let Some((problem, way, offset)) = doubt {
            self.warning.get_or_init(|| {
                format!(
                    "'{}' {problem} in {self}, because the clocks go {way} then; it and other times of that hour were read as UTC{offset}. To be exact, write such times with their offset",
                    excerpt(text)
                )
            });
        }

        Ok(Timestamp {
            seconds: possible.compatible().map_err(|_| NOT_A_TIME)?.as_second(),
            ..time
        })
    }

    /// Says that [`Self::apply`] had to choose between two offsets.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        self.warning.get().cloned()
    }
}

/// Whether the day comes first in a column's dates. `None` if no date shows it, or if they disagree.
pub(crate) fn is_day_first<'a>(dates: impl Iterator<Item = &'a str>) -> Option<bool> {
    let mut orders = dates.filter_map(|text| {
        let fits = |is_day_first| {
            with_year_first(text, is_day_first).is_some_and(|text| any_time(&text).is_ok())
        };
        (fits(true) != fits(false)).then(|| fits(true))
    });
    let first = orders.next()?;
    orders.all(|order| order == first).then_some(first)
}

/// RFC 3339 if the time is in UTC. A local one has no zone, and only the date at midnight.
pub(crate) fn time_text(seconds: i64, nanos: i32, is_utc: bool) -> String {
    let text = Timestamp { seconds, nanos }.to_string();
    if is_utc {
        text
    } else {
        text.trim_end_matches('Z')
            .trim_end_matches("T00:00:00")
            .to_owned()
    }
}

/// A double of a typed file. One that may have lost digits is written like `1.2e+17`, so that it cannot pass for an id.
pub(crate) struct Double(pub f64);

impl std::fmt::Display for Double {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if is_lossless(self.0) {
            write!(formatter, "{}", self.0)
        } else {
            formatter.write_str(&format!("{:e}", self.0).replace('e', "e+"))
        }
    }
}

/// The start of a value, safe to print in an error message.
pub fn excerpt(text: &str) -> String {
    text.chars()
        .take(60)
        .map(|each| if each.is_control() { '\u{fffd}' } else { each })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_applies_only_to_times_without_one() {
        let read = |zone: &str, text| {
            zone.parse::<Zone>()
                .unwrap()
                .apply(text, event_time(text).unwrap())
                .unwrap()
                .to_string()
        };

        for local in [
            "2026-01-15 07:00:00",
            "2026-01-15T07:00:00",
            "1/15/2026 7:00 AM",
            "46037,291667",
        ] {
            assert_eq!(read("-05:00", local), "2026-01-15T12:00:00Z", "{local}");
        }

        for zoned in [
            "2026-01-15 12:00:00.000 Z",
            "2026-01-15 12:00:00+00",
            "2026-01-15T13:00:00+01:00",
            "2026-01-15 12:00:00 UTC",
            "1768478400",
        ] {
            assert_eq!(read("-05:00", zoned), "2026-01-15T12:00:00Z", "{zoned}");
        }

        assert_eq!(
            read("America/New_York", "2026-07-15 08:00"),
            "2026-07-15T12:00:00Z"
        );

        assert!("Mars/Olympus".parse::<Zone>().is_err());
    }

    #[test]
    fn a_zone_reads_its_own_abbreviations() {
        let read = |zone: &str, text: &str| {
            let time = zone.parse::<Zone>().unwrap().abbreviated(text);
            time.map(|time| time.to_string())
        };

        for (zone, text, expected) in [
            ("Asia/Shanghai", "2026-01-15 09:00:00 CST", "01:00"),
            ("Asia/Kolkata", "2026-01-15 09:00:00 IST", "03:30"),
            ("Australia/Brisbane", "2026-01-15 12:00:00 AEST", "02:00"),
            ("America/Phoenix", "2026-07-15 09:00:00 MST", "16:00"),
            ("America/New_York", "2026-11-01 01:30:00 EDT", "05:30"),
            ("America/New_York", "2026-11-01 01:30:00 EST", "06:30"),
        ] {
            let expected = format!("{text:.10}T{expected}:00Z");
            assert_eq!(read(zone, text), Some(expected), "{text}");
        }

        for other in ["2026-01-15 09:00:00 EST", "1/15/2026 9:00 AM", "2026-01-15"] {
            assert_eq!(read("Asia/Shanghai", other), None, "{other}");
        }
    }

    #[test]
    fn a_zone_warns_of_a_time_that_is_repeated_or_skipped() {
        let warning = |text| {
            let zone: Zone = "America/New_York".parse().unwrap();
            zone.apply(text, event_time(text).unwrap()).unwrap();
            zone.warning().unwrap_or_default()
        };

        let repeated = warning("2026-11-01 01:30");
        assert!(repeated.contains("occurs twice") && repeated.contains("UTC-04"));
        assert!(warning("2026-03-08 02:30").contains("does not exist"));
        assert_eq!(warning("2026-11-01 02:30"), "");
        assert_eq!(warning("2026-11-01T01:30:00-05:00"), "");
    }
}
