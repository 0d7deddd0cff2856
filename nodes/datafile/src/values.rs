//! The spellings of missing values, booleans and times.

use featureops_text::span::parse_moment;
use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;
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

/// Like [`is_missing`], except that `None` is an ordinary name for an untreated arm.
pub fn is_missing_arm(text: &str) -> bool {
    text != "None" && is_missing(text)
}

/// Parses true/false, t/f, yes/no, y/n, on/off and 1/0 in any letter case.
pub fn boolean(text: &str) -> Option<bool> {
    let among = |words: [&str; 7]| words.iter().any(|word| word.eq_ignore_ascii_case(text.trim_ascii()));
    if among(["true", "t", "yes", "y", "on", "1", "1.0"]) {
        return Some(true);
    }
    among(["false", "f", "no", "n", "off", "0", "0.0"]).then_some(false)
}

const NOT_A_TIME: &str = "is not a time; write RFC 3339 (2026-03-01T12:00:00Z) or Unix time";

/// Parses a date, a time or Unix time. Without a time zone it is UTC.
pub fn time(text: &str) -> Result<Timestamp, &'static str> {
    let text = text.trim();
    let convert =
        |time: jiff::Timestamp| Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() };
    // Unix time passed 1e14 microseconds and 1e17 nanoseconds in 1973.
    if let Some(number) = text.parse::<f64>().ok().filter(|number| (1e14..9e18).contains(number)) {
        let ticks = text.parse().unwrap_or(number as i64);
        let rate = if number >= 1e17 { 1_000_000_000 } else { 1_000_000 };
        return Ok(Timestamp {
            seconds: ticks / rate,
            nanos: (ticks % rate * (1_000_000_000 / rate)) as i32,
        });
    }
    let bare = text.strip_suffix("UTC").or_else(|| text.strip_suffix("GMT")).unwrap_or(text).trim_end();
    if let Ok(time) = parse_moment(bare) {
        return Ok(time);
    }
    let zoned = bare.replace(" +", "+").replace(" -", "-").parse::<jiff::Timestamp>();
    let time = match zoned.or_else(|_| jiff::fmt::rfc2822::parse(text).map(|zoned| zoned.timestamp())) {
        Ok(time) => time,
        Err(_) => Offset::UTC.to_timestamp(civil(bare)?).map_err(|_| NOT_A_TIME)?,
    };
    Some(convert(time)).filter(|time| time.seconds >= 0).ok_or(NOT_A_TIME)
}

/// Parses the time of an event, which is recent. A small number is therefore not Unix time, but a spreadsheet's serial date
/// (days since 30 December 1899) or a date such as 20260301.
pub fn event_time(text: &str) -> Result<Timestamp, &'static str> {
    let Some(number) = text.trim().replacen(',', ".", 1).parse::<f64>().ok().filter(|own| *own < 1e8) else {
        return time(text);
    };
    if (30_000.0..80_000.0).contains(&number) {
        // A fraction of a day has too few digits for parts of a second.
        return Ok(Timestamp { seconds: ((number - 25_569.0) * 86_400.0).round() as i64, nanos: 0 });
    }
    let date = Date::strptime("%Y%m%d", text.trim()).ok().filter(|date| date.year() >= 1970 && number >= 1e7);
    time(&date.ok_or(NOT_A_TIME)?.to_string())
}

fn civil(text: &str) -> Result<DateTime, &'static str> {
    let parse = |date: &str| {
        [" %H:%M:%S%.f", " %H:%M", "T%H:%M", " %I:%M:%S %p", " %I:%M %p"]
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
        _ => {
            ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%d %b %Y", "%d-%b-%Y", "%b %d, %Y", "%d %B %Y", "%B %d, %Y"]
                .into_iter()
                .find_map(parse)
                .ok_or(NOT_A_TIME)
        }
    }
}

/// RFC 3339, or only the date at midnight.
pub(crate) fn time_text(seconds: i64, nanos: i32) -> String {
    let text = Timestamp { seconds, nanos }.to_string();
    text.trim_end_matches("T00:00:00Z").to_owned()
}

/// The start of a value, safe to print in an error message.
pub fn excerpt(text: &str) -> String {
    text.chars().take(60).map(|each| if each.is_control() { '\u{fffd}' } else { each }).collect()
}
