//! Turns dates and times into Unix seconds.
//!
//! The calendar's arithmetic uses local seconds, which count a zone's clock as if it showed UTC.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use crate::grammar::{Match, take};
use crate::token::Token;

pub const HOUR: i64 = 3_600;
pub const DAY: i64 = 24 * HOUR;
pub const WEEK: i64 = 7 * DAY;
pub const WEEKDAYS: &str = "mon tue wed thu fri sat sun";
pub const MONTHS: &str = "jan feb mar apr may jun jul aug sep oct nov dec";

/// The zone that the words name, or UTC.
pub fn zone_of(tokens: &[Token]) -> TimeZone {
    let named = tokens.iter().find_map(Token::zone);
    named.cloned().unwrap_or(TimeZone::UTC)
}

pub fn local_seconds(zone: &TimeZone, seconds: i64) -> Option<i64> {
    let offset = zone.to_offset(Timestamp::from_second(seconds).ok()?);
    Some(seconds + i64::from(offset.seconds()))
}

pub fn civil(seconds: i64) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(Timestamp::from_second(seconds).ok()?))
}

pub fn date_of(seconds: i64) -> Option<Date> {
    civil(seconds).map(DateTime::date)
}

pub fn midnight(date: Date) -> Option<i64> {
    Some(Offset::UTC.to_timestamp(date.into()).ok()?.as_second())
}

/// The start of the week. 1 January 1970 was a Thursday.
pub fn monday(now: i64) -> i64 {
    now - (now + 3 * DAY).rem_euclid(WEEK)
}

fn next_month(seconds: i64) -> Option<i64> {
    Some(midnight(date_of(seconds)?.last_of_month())? + DAY)
}

pub fn index(tokens: &[Token], rule: &str, names: &str) -> Option<i64> {
    let token = tokens.iter().find(|token| token.is(rule))?;
    names
        .split(' ')
        .position(|name| token.word.starts_with(name))
        .map(|at| at as i64)
}

pub fn length(tokens: &[Token]) -> Option<i64> {
    tokens
        .iter()
        .find_map(Token::hours)
        .filter(|hours| (0.0..1e6).contains(hours))
        .map(|hours| (hours * 3_600.0).round() as i64)
}

/// A date without a year is the nearest one.
pub fn calendar_day(tokens: &[Token], now: i64, is_past: bool) -> Option<i64> {
    if let Some(token) = tokens.iter().find(|token| token.is_in_class("DATE")) {
        return midnight(token.word.parse().ok()?);
    }
    let today = date_of(now)?;
    let numbers = tokens.numbers();
    let day = numbers
        .iter()
        .find(|number| **number < 1_970.0)
        .map_or(1, |day| *day as i8);

    let on = |year: i16, month: i8| midnight(Date::new(year, month, day).ok()?);
    let Some(month) = index(tokens, "month", MONTHS).map(|month| month as i8 + 1) else {
        if is_past {
            // February has no 30th, so that day may be two months back.
            let earlier = |date: &Date| date.first_of_month().yesterday().ok();
            return std::iter::successors(Some(today), earlier)
                .take(3)
                .filter_map(|date| on(date.year(), date.month()))
                .find(|day| *day <= now);
        }

        let base = if day >= today.day() {
            today
        } else {
            date_of(next_month(now)?)?
        };

        return on(base.year(), base.month());
    };

    if let Some(year) = numbers.iter().find(|number| **number >= 1_970.0) {
        return on(*year as i16, month);
    }
    let mut candidates = (-1..=1).filter_map(|offset| on(today.year() + offset, month));

    // A date that has just passed is more likely a mistake than a plan for next year.
    if is_past {
        candidates.rfind(|day| *day <= now)
    } else {
        candidates.find(|day| *day > now - 60 * DAY)
    }
}

pub fn says_night(words: &[Token]) -> bool {
    ["tonight", "night", "overnight"]
        .iter()
        .any(|word| words.has_word(word))
}

fn says_late(words: &[Token]) -> bool {
    says_night(words) || words.has_word("evening") || words.has_word("afternoon")
}

/// The seconds from the start of the day that `words` name. The small hours of its night lie beyond its end.
pub fn time_of_day(clock: &[Token], words: &[Token]) -> Option<i64> {
    let is_night = says_night(words);
    let is_late = says_late(words);
    let first = clock.first()?;
    let (hour, minute): (i64, i64) = match first.word.as_str() {
        "noon" | "midday" => return Some(12 * HOUR),
        "midnight" => return Some(if is_late { DAY } else { 0 }),
        word => match word.split_once(':') {
            Some((hour, minute)) => (hour.parse().ok()?, minute.parse().ok()?),
            None => (first.number().filter(|hour| hour.fract() == 0.0)? as i64, 0),
        },
    };
    let hour = match hour {
        // Also with "pm", which a rewrite adds to "tonight at 12".
        0..=3 | 12 if is_night => hour % 12 + 24,
        4..=7 if is_night && first.word.starts_with('0') && !clock.has_word("pm") => hour + 24,
        1..=12 if clock.has_word("am") => hour % 12 + if is_late { 24 } else { 0 },
        1..=12 if clock.has_word("pm") || is_late => hour % 12 + 12,
        // "5:30" may be in the afternoon; "05:30" is not.
        1..=7 if !first.word.starts_with('0') && !clock.has_word("morning") => return None,
        0..24 => hour,
        _ => return None,
    };
    (minute < 60).then(|| hour * HOUR + minute * 60)
}

/// A day without a time means 09:00. Returns `None` for an impossible, vague or unclear time.
pub fn future(found: &[Token], now: i64) -> Option<i64> {
    instant(found, now, Edge::Start)?.ok()
}

/// Like [`future`], for the end of something that begins at `start`. It may be later on the same weekday, and "Sunday at
/// midnight" includes Sunday.
pub fn end(found: &[Token], start: i64) -> Option<i64> {
    instant(found, start, Edge::End)?.ok()
}

/// Moves `coming`, the next time that `clock` shows, to the day of `earlier` if it lies on a day before. Returns `None` if it
/// would then precede `earlier`, because the following day may be meant.
pub fn on_day_of(earlier: i64, clock: &[Token], coming: i64) -> Option<i64> {
    let zone = zone_of(clock);
    let day = |time| local_seconds(&zone, time).map(|local| local.div_euclid(DAY));
    if day(coming)? >= day(earlier)? {
        return Some(coming);
    }
    future(clock, earlier - 1).filter(|time| day(*time) == day(earlier))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Edge {
    Start,
    End,
}

/// A question about the first time in a sentence that a change of the clocks skips or repeats.
pub fn unclear(tokens: &[Token], now: i64) -> Option<String> {
    let mut tokens = tokens.to_vec();
    std::iter::from_fn(|| take(&mut tokens, "moment"))
        .find_map(|time| instant(&time, now, Edge::Start)?.err())
}

fn instant(found: &[Token], now: i64, edge: Edge) -> Option<Result<i64, String>> {
    if let Some(instant) = found
        .iter()
        .find_map(|token| token.raw.parse::<Timestamp>().ok())
    {
        return Some(Ok(instant.as_second()));
    }
    if found.iter().any(|token| token.hours().is_some()) && !found.has_word("next") {
        return Some(Ok(now + length(found)?));
    }

    let zone = zone_of(found);
    let local = local_future(found, local_seconds(&zone, now)?, edge)?;
    let time = civil(local)?;
    let name = zone.iana_name().unwrap_or_default();
    let text = time.strftime("%H:%M on %Y-%m-%d");
    Some(match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(local - i64::from(offset.seconds())),
        AmbiguousOffset::Gap { .. } => Err(format!(
            "{text} does not exist in {name}, because the clocks go forward then. Which earlier or later time do you mean?"
        )),
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "{text} occurs twice in {name}, because the clocks go back then. Do you mean UTC{before} or UTC{after}?"
        )),
    })
}

fn local_future(found: &[Token], now: i64, edge: Edge) -> Option<i64> {
    let mut tokens = found.to_vec();
    let time = match take(&mut tokens, "clock") {
        Some(clock) if edge == Edge::End && clock.has_word("midnight") => DAY,
        Some(clock) => time_of_day(&clock, found)?,
        None if says_late(found) => return None,
        None => 9 * HOUR,
    };

    let today = now - now.rem_euclid(DAY);
    let weekday = index(&tokens, "weekday", WEEKDAYS);
    let day = if tokens.has("calendar_date") {
        calendar_day(&tokens, now, false)
            .filter(|day| weekday.is_none_or(|weekday| monday(*day) + weekday * DAY == *day))?
    } else if let Some(weekday) = weekday {
        let day = monday(now) + weekday * DAY;
        let may_be_today = edge == Edge::End && found.has("clock") && !tokens.has_word("next");
        if may_be_today && day == today && day + time > now {
            return Some(day + time);
        }
        if day == today && tokens.has_word("this") {
            return None;
        }
        if day > today { day } else { day + WEEK }
    } else if tokens.has_word("tomorrow") || tokens.has_word("tmrw") {
        today
            + if tokens.has_word("after") {
                2 * DAY
            } else {
                DAY
            }
    } else if tokens.has_word("next") {
        // "Next week" alone names no day.
        if !tokens.has("first_day") {
            return None;
        }
        if tokens.has_word("week") {
            monday(now) + WEEK
        } else {
            next_month(now)?
        }
    } else if today - DAY + time > now {
        // In the small hours, "tonight" is the night that began yesterday.
        today - DAY
    } else if today + time > now || tokens.has_word("today") {
        today
    } else {
        today + DAY
    };

    Some(day + time)
}
