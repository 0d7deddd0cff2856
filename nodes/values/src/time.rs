//! Times as applications, databases and spreadsheets write them.

use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;
use prost_types::Timestamp;

use crate::zone::{self, Unclear};

/// From here on, Unix time is in milliseconds. Seconds reach this figure in the year 5138, and milliseconds passed it in 1973.
pub const MAX_UNIX_SECONDS: f64 = 1e11;

/// The reason for text that has no known form of a time. Like the other reasons, it follows the text.
pub const NOT_A_TIME: &str = "is not a time; write RFC 3339 (2026-03-01T12:00:00Z) or Unix time";
const SKIPPED: &str = "does not exist in its zone, because the clocks go forward then";
const REPEATED: &str =
    "occurs twice in its zone, because the clocks go back then; write an offset such as UTC-4";

fn timestamp_of(instant: jiff::Timestamp) -> Timestamp {
    Timestamp {
        seconds: instant.as_second(),
        nanos: instant.subsec_nanosecond(),
    }
}

/// Midnight in UTC of a date such as `20270301`. As Unix time, it would lie in 1970.
fn compact_date(text: &str) -> Option<Timestamp> {
    if text.len() != 8 || !text.starts_with("20") {
        return None;
    }
    let date = jiff::civil::Date::strptime("%Y%m%d", text).ok()?;
    date.to_string().parse().ok()
}

/// Unix time in seconds or in milliseconds.
fn unix_time(number: f64) -> Option<Timestamp> {
    if !number.is_finite() || number < 0.0 {
        return None;
    }
    let seconds = if number >= MAX_UNIX_SECONDS {
        number / 1_000.0
    } else {
        number
    };

    let nanos = ((seconds.fract() * 1e6).round() as i32)
        .min(999_999)
        .saturating_mul(1_000);
    Some(Timestamp {
        seconds: seconds.trunc() as i64,
        nanos,
    })
}

/// Parses the forms that an option or a rule takes: RFC 3339, a date, a local time with the name of its zone, or Unix time in
/// seconds or milliseconds. `None` for any other text, and for a time before 1970.
#[must_use]
pub fn moment(text: &str) -> Option<Result<Timestamp, Unclear>> {
    if let Some(date) = compact_date(text) {
        return Some(Ok(date));
    }
    if let Ok(number) = text.parse::<f64>() {
        return unix_time(number).map(Ok);
    }

    let found = match text.parse::<Timestamp>() {
        Ok(time) => Ok(time),
        Err(_) => zone::moment(text)?.map(timestamp_of),
    };
    let is_too_early = found.as_ref().is_ok_and(|time| time.seconds < 0);
    (!is_too_early).then_some(found)
}

/// Parses a date, a time or Unix time of any year since 1970. Without a time zone it is UTC.
///
/// # Errors
/// Why the text is not one instant, in words that follow the text.
pub fn any_time(text: &str) -> Result<Timestamp, &'static str> {
    let text = text.trim();

    // Unix time passed 1e14 microseconds and 1e17 nanoseconds in 1973.
    if let Some(number) = text.parse::<f64>().ok().filter(|number| *number >= 1e14) {
        if number >= 9e18 {
            return Err(NOT_A_TIME);
        }
        let ticks = text.parse().unwrap_or(number as i64);
        let rate = if number >= 1e17 {
            1_000_000_000
        } else {
            1_000_000
        };

        return Ok(Timestamp {
            seconds: ticks / rate,
            nanos: (ticks % rate * (1_000_000_000 / rate)) as i32,
        });
    }

    let bare = text
        .strip_suffix("UTC")
        .or_else(|| text.strip_suffix("GMT"))
        .unwrap_or(text)
        .trim_end();

    let unclear = match moment(bare) {
        Some(Ok(time)) => return Ok(time),
        Some(Err(unclear)) => Some(unclear),
        None => None,
    };
    let zoned = bare
        .replace(" +", "+")
        .replace(" -", "-")
        .parse::<jiff::Timestamp>()
        .or_else(|_| jiff::fmt::rfc2822::parse(text).map(|zoned| zoned.timestamp()));

    let instant = match (zoned, unclear) {
        (Ok(instant), _) => instant,
        (Err(_), Some(unclear)) if unclear.is_skipped() => return Err(SKIPPED),
        (Err(_), Some(_)) => return Err(REPEATED),
        (Err(_), None) => Offset::UTC
            .to_timestamp(civil(bare)?)
            .map_err(|_| NOT_A_TIME)?,
    };

    Some(timestamp_of(instant))
        .filter(|time| time.seconds >= 0)
        .ok_or(NOT_A_TIME)
}

/// Parses the time of an event, which is recent. A small number is therefore not Unix time, but a spreadsheet's serial date
/// (days since 30 December 1899) or a date such as 20260301.
///
/// # Errors
/// Why the text is not one instant, in words that follow the text.
pub fn event_time(text: &str) -> Result<Timestamp, &'static str> {
    let Some(number) = text
        .trim()
        .replacen(',', ".", 1)
        .parse::<f64>()
        .ok()
        .filter(|number| *number < 1e8)
    else {
        return any_time(text);
    };

    if (30_000.0..80_000.0).contains(&number) {
        // A fraction of a day has too few digits for parts of a second.
        return Ok(Timestamp {
            seconds: ((number - 25_569.0) * 86_400.0).round() as i64,
            nanos: 0,
        });
    }

    let date = Date::strptime("%Y%m%d", text.trim())
        .ok()
        .filter(|date| date.year() >= 1970 && number >= 1e7);
    any_time(&date.ok_or(NOT_A_TIME)?.to_string())
}

/// Whether a time is Unix time, or names its zone.
#[must_use]
pub fn has_zone(text: &str) -> bool {
    let text = text.trim();
    text.ends_with(['Z', 'z'])
        || text.ends_with("UTC")
        || text.ends_with("GMT")
        || text
            .replacen(',', ".", 1)
            .parse::<f64>()
            .is_ok_and(|number| number >= 1e8)
        || text
            .replace(" +", "+")
            .replace(" -", "-")
            .parse::<jiff::Timestamp>()
            .is_ok()
        || jiff::fmt::rfc2822::parse(text).is_ok()
        || zone::moment(text).is_some()
}

/// The time in `text`, with a date such as `12/3/2026` written as `2026-03-12`. `None` if the date does not end in its year.
///
/// A year of two digits is in this century, unless dashes would allow it to come first.
#[must_use]
pub fn with_year_first(text: &str, is_day_first: bool) -> Option<String> {
    let text = text.trim();
    let (date, clock) = text.split_at(text.find([' ', 'T']).unwrap_or(text.len()));
    let numbers: Vec<u16> = date
        .split(['/', '-', '.'])
        .map(|part| part.parse().ok())
        .collect::<Option<_>>()?;

    let (first, second, year) = match *numbers.as_slice() {
        [first, second, year @ 1_000..=9_999] => (first, second, year),
        [first @ ..=31, second, year @ ..=99] if !date.contains('-') => {
            (first, second, 2_000 + year)
        }
        _ => return None,
    };
    Some(if is_day_first {
        format!("{year}-{second:02}-{first:02}{clock}")
    } else {
        format!("{year}-{first:02}-{second:02}{clock}")
    })
}

fn civil(text: &str) -> Result<DateTime, &'static str> {
    let parse = |date: &str| {
        [
            " %H:%M:%S%.f",
            " %H:%M",
            "T%H:%M",
            " %I:%M:%S %p",
            " %I:%M %p",
        ]
        .iter()
        .find_map(|clock| DateTime::strptime(format!("{date}{clock}"), text).ok())
        .or_else(|| Date::strptime(date, text).ok().map(DateTime::from))
        .filter(|time| time.year() >= 1970)
    };

    match (parse("%m/%d/%Y"), parse("%d/%m/%Y")) {
        (Some(one), Some(other)) if one != other => {
            Err("is ambiguous: day or month could come first; write YYYY-MM-DD")
        }
        (Some(time), _) | (_, Some(time)) => Ok(time),
        _ => [
            "%Y-%m-%d",
            "%Y/%m/%d",
            "%d.%m.%Y",
            "%d %b %Y",
            "%d-%b-%Y",
            "%b %d, %Y",
            "%d %B %Y",
            "%B %d, %Y",
        ]
        .into_iter()
        .find_map(parse)
        .ok_or(NOT_A_TIME),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_formats() {
        for text in [
            "2024-05-16 07:08:00.000 UTC",
            "2024-05-16 09:08:00+02",
            "2024-05-16 09:08:00 +0200",
            "2024-05-16 07:08",
            "2024/05/16 07:08:00",
            "16.05.2024 07:08",
            "5/16/2024 7:08 AM",
            "Thu, 16 May 2024 07:08:00 GMT",
            "1715843280",
            "1715843280000",
            "1715843280000000",
            "1715843280000000000",
        ] {
            assert_eq!(
                any_time(text).map(|time| time.seconds),
                Ok(1_715_843_280),
                "{text}"
            );
        }

        assert!(any_time("01/02/2024").unwrap_err().contains("ambiguous"));

        assert!(any_time("2024-05-16 07:08:00 XYZ").is_err());
        let in_berlin = any_time("2024-05-16 09:08:00 Europe/Berlin");
        assert_eq!(in_berlin.map(|time| time.seconds), Ok(1_715_843_280));
    }
}
