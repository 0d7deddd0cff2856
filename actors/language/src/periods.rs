//! Turns a period, such as "last month" or "Q3", into its start and its end.

use jiff::Span;
use jiff::civil::Date;

use crate::dates::{self, DAY, HOUR, MONTHS, WEEK, WEEKDAYS, date_of, index, midnight, monday};
use crate::grammar::{Match, take};
use crate::token::Token;

const QUARTERS: &str = "q1 q2 q3 q4";
const ORDINALS: &str = "first second third fourth";
/// How many "a few" are, at most.
const FEW: i64 = 5;

/// Whether "on Friday" is the last Friday or the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tense {
    Past,
    Future,
}

/// Unix seconds. The end is not included.
pub type Period = (Option<i64>, Option<i64>);

/// The start and end in local seconds.
type Local = (i64, i64);

/// The day, week, month, quarter or year that is `shift` of them after the one of `now`.
fn unit_around(unit: &str, now: i64, shift: i64) -> Option<Local> {
    let fixed = |start: i64, length: i64| (start + shift * length, start + (shift + 1) * length);
    let months = match unit {
        "day" => return Some(fixed(now - now.rem_euclid(DAY), DAY)),
        "week" => return Some(fixed(monday(now), WEEK)),
        "month" => 1,
        "quarter" => 3,
        "year" => 12,
        _ => return None,
    };

    let today = date_of(now)?;
    let first = i64::from(today.month() - 1) / months + shift;
    months_of(today.year(), first * months, months)
}

/// `count` months, the first of which is `skipped` after January.
fn months_of(year: i16, skipped: i64, count: i64) -> Option<Local> {
    let january = Date::new(year, 1, 1).ok()?;
    let start = |months| {
        let span = Span::new().try_months(months).ok()?;
        midnight(january.checked_add(span).ok()?)
    };
    start(skipped).zip(start(skipped + count))
}

fn shift(tokens: &[Token]) -> Option<i64> {
    tokens.iter().find_map(|token| match token.word.as_str() {
        "last" | "previous" => Some(-1),
        "this" => Some(0),
        "next" => Some(1),
        _ => None,
    })
}

fn year_in(tokens: &[Token]) -> Option<i16> {
    let year = tokens.iter().find(|token| token.is_in_class("YEAR"))?;
    year.number().map(|year| year as i16)
}

/// A named month or quarter. Without a year, it is the nearest one in the tense.
fn part_of_year(
    tokens: &[Token],
    [skipped, count]: [i64; 2],
    now: i64,
    tense: Tense,
) -> Option<Local> {
    let this_year = date_of(now)?.year();
    let shift = shift(tokens);
    let relative = shift
        .filter(|shift| *shift == 0 || tokens.has_word("year"))
        .map(|shift| this_year + shift as i16);
    if let Some(year) = year_in(tokens).or(relative) {
        return months_of(year, skipped, count);
    }

    let years = this_year - 1..=this_year + 1;
    let mut all = years.filter_map(|year| months_of(year, skipped, count));
    match (shift, tense) {
        (Some(-1), _) => all.rfind(|(_, end)| *end <= now),
        (Some(_), _) => all.find(|(start, _)| *start > now),
        (None, Tense::Past) => all.rfind(|(start, _)| *start <= now),
        (None, Tense::Future) => all.find(|(_, end)| *end > now),
    }
}

/// The unit of a duration, in the singular.
fn unit_of(tokens: &[Token]) -> Option<String> {
    let token = tokens
        .iter()
        .find(|token| token.hours().is_some() || token.word == "quarter")?;
    let word = token.raw.rsplit(' ').next()?.to_lowercase();
    Some(word.trim_end_matches('s').to_owned())
}

/// "Last month", "the end of the week" or "two weeks ago". `None` for a length of time, such as "the last month".
fn calendar_unit(tokens: &[Token], now: i64) -> Option<Local> {
    let unit = unit_of(tokens)?;
    let has = |word: &str| tokens.has_word(word);
    if has("ago") {
        let days = match unit.as_str() {
            "week" => 7,
            "month" => 30,
            "year" => 365,
            _ => 1,
        };
        return unit_around(&unit, now, -dates::length(tokens)? / (days * DAY));
    }

    let is_length = has("few") || has("past") || (has("the") && (has("last") || has("next")));
    let shift = match shift(tokens) {
        _ if has("of") || has("date") => shift(tokens).unwrap_or(0),
        _ if unit == "quarter" && has("past") => -1,
        Some(shift) if unit == "quarter" || (has(&unit) && !is_length) => shift,
        _ => return None,
    };
    unit_around(&unit, now, shift)
}

fn day(tokens: &[Token], now: i64, tense: Tense) -> Option<i64> {
    let has = |word| tokens.has_word(word);
    let today = now - now.rem_euclid(DAY);
    if tokens.has("calendar_date") {
        return dates::calendar_day(tokens, now, tense == Tense::Past);
    }

    let Some(weekday) = index(tokens, "weekday", WEEKDAYS) else {
        let days = match has("tomorrow") || has("tmrw") {
            true => 1 + i64::from(has("day")),
            false => -i64::from(has("yesterday") || has("night") || has("overnight")),
        };
        return Some(today + days * DAY);
    };

    let day = monday(now) + weekday * DAY;
    Some(match tense {
        Tense::Past if day >= today => day - WEEK,
        Tense::Future if day < today || (day == today && has("next")) => day + WEEK,
        _ => day,
    })
}

/// A day, a part of it, or a time on it.
fn within_day(found: &[Token], now: i64, tense: Tense) -> Option<Local> {
    let mut tokens = found.to_vec();
    let clock = take(&mut tokens, "clock");
    let day = day(&tokens, now, tense)?;
    let has = |word| tokens.has_word(word);
    let is_night = dates::says_night(&tokens);
    if let Some(clock) = clock {
        let is_end = found.first().is_some_and(|lead| {
            lead.word == "before" || lead.is("period_until") || lead.is("period_joint")
        });
        let time = if is_end && clock.has_word("midnight") {
            day + DAY
        } else {
            day + dates::time_of_day(&clock, &tokens)?
        };
        let is_undated = !tokens.has("period_bound");
        let time = match tense {
            Tense::Past if is_undated && time > now => time - DAY,
            // "After 5pm" still has a part to come when it is later than that.
            Tense::Future if is_undated && time <= now && !has("after") => time + DAY,
            _ => time,
        };
        return Some((time, time));
    }

    // The morning of someone in an unknown zone may be any part of the day in UTC.
    let has_zone = tokens.iter().any(|token| token.zone().is_some());
    let (from, to) = match has_zone {
        true if is_night => (18, 32),
        true if has("morning") => (0, 12),
        true if has("afternoon") => (12, 18),
        true if has("evening") => (17, 24),
        false if is_night => (18, 38),
        _ => (0, 24),
    };
    Some((day + from * HOUR, day + to * HOUR))
}

/// The part of the calendar that the words name.
fn calendar(tokens: &[Token], now: i64, tense: Tense) -> Option<Local> {
    let has = |word| tokens.has_word(word);
    let position = |names: &str| names.split(' ').position(|name| tokens.has_word(name));

    // In "March 2026", the number is no day.
    let has_day = tokens.has("calendar_date")
        && (tokens.numbers().len() > 1 || year_in(tokens).is_none() || has("first"));

    if tokens.has("quarter") {
        let quarter = position(QUARTERS).or_else(|| position(ORDINALS))?;
        part_of_year(tokens, [3 * quarter as i64, 3], now, tense)
    } else if let Some(month) = index(tokens, "month", MONTHS).filter(|_| !has_day) {
        part_of_year(tokens, [month, 1], now, tense)
    } else if let Some(year) = year_in(tokens).filter(|_| !has_day) {
        months_of(year, 0, 12)
    } else if has("ytd") {
        unit_around("year", now, 0)
    } else if has("weekend") {
        let saturday = monday(now) + 5 * DAY;
        let weeks = match tense {
            Tense::Past => -i64::from(saturday > now || has("last")),
            Tense::Future => i64::from(saturday <= now && has("next")),
        };
        Some((saturday + weeks * WEEK, saturday + weeks * WEEK + 2 * DAY))
    } else if unit_of(tokens).is_some() && !has("tomorrow") {
        calendar_unit(tokens, now)
    } else {
        within_day(tokens, now, tense)
    }
}

/// A length of time that ends or starts now.
fn trailing(tokens: &[Token], now: i64, tense: Tense) -> Option<Period> {
    let has = |word| tokens.has_word(word);
    let length = dates::length(tokens)? * if has("few") { FEW } else { 1 };
    Some(match tense {
        Tense::Future => (None, Some(now + length)),
        Tense::Past if has("before") || tokens.has("long_ago") => (None, Some(now - length)),
        // "An hour ago" is a rough time.
        Tense::Past if has("ago") && !has("since") => (Some(now - 2 * length), None),
        Tense::Past => (Some(now - length), None),
    })
}

/// The start and the end in Unix seconds. An hour that the clocks repeat counts from its first time.
fn bounds(tokens: &[Token], now: i64, tense: Tense) -> Option<(i64, i64)> {
    let zone = dates::zone_of(tokens);
    let (start, end) = calendar(tokens, dates::local_seconds(&zone, now)?, tense)?;
    let instant = |local| Some(zone.to_timestamp(dates::civil(local)?).ok()?.as_second());
    instant(start).zip(instant(end))
}

/// "Between Monday and Wednesday", or "yesterday from 9am to 11am".
fn between(tokens: &[Token], now: i64, tense: Tense) -> Option<Period> {
    let joint = tokens.iter().rposition(|token| token.is("period_joint"))?;
    let (first, second) = tokens.split_at_checked(joint)?;

    // A side takes the day and the zone of the other, if it has none.
    let completed = |side: &[Token], other: &[Token]| {
        let mut other = other.to_vec();
        let zone = other.iter().find(|token| token.zone().is_some()).cloned();
        let day =
            take(&mut other, "past_day").filter(|_| side.has("clock") && !side.has("past_day"));
        let added = day.into_iter().flatten().chain(zone);
        Vec::from_iter(side.iter().cloned().chain(added))
    };

    let (_, mut end) = bounds(&completed(second, first), now, tense)?;
    let whole_first = completed(first, second);
    let (mut start, _) = bounds(&whole_first, now, tense)?;

    if start >= end {
        match end_after(first, second, start, now) {
            Some(later) => end = later,
            // On a Wednesday, "from Monday to Friday" is last week's.
            None => (start, _) = bounds(&whole_first, end - 1, Tense::Past)?,
        }
    }
    (start < end).then_some((Some(start), Some(end)))
}

/// The end of a range that keeps its start: "28 December to 10 January" in early January, "Monday to Friday" on a Friday, or
/// "yesterday from 11pm to 1am". `None` if the words tie the end to another time.
fn end_after(first: &[Token], second: &[Token], start: i64, now: i64) -> Option<i64> {
    let zone = first.iter().find(|token| token.zone().is_some()).cloned();
    let words = Vec::from_iter(second.iter().cloned().chain(zone));
    let (from, end) = bounds(&words, start, Tense::Future)?;

    let fits = if shift(second).is_some() {
        false
    } else if second.has("calendar_date") || second.has("month") {
        start <= now
    } else if second.has("weekday") {
        let zone = dates::zone_of(&words);
        let week = |time| dates::local_seconds(&zone, time).map(monday);
        from <= now || (start > now && week(start) == week(now))
    } else {
        (first.has("past_day") || start <= now)
            && second.has("clock")
            && !second.has("past_day")
            && !second.has("day")
    };
    (fits && start < end).then_some(end)
}

/// Returns `None` for an impossible date. A past period that is not over has no end.
pub fn period(tokens: &[Token], now: i64, tense: Tense) -> Option<Period> {
    let first = tokens.first()?;
    if tokens.is("two_dates") {
        return between(tokens, now, tense);
    }
    if first.word.starts_with("recent") || first.word == "lately" {
        return Some((Some(now - WEEK), None));
    }

    let named = bounds(tokens, now, tense).filter(|_| !tokens.has("long_ago"));
    let Some((start, end)) = named else {
        return trailing(tokens, now, tense);
    };

    let has = |word| tokens.has_word(word);
    let is_start = has("start") || has("beginning");
    let end = Some(end).filter(|end| tense == Tense::Future || *end <= now);
    Some(match first.word.as_str() {
        "before" if has("end") => (None, end),
        "before" => (None, Some(start)),
        "since" => (Some(start), None),
        "after" if is_start => (Some(start), None),
        "after" => (end.or(Some(start)), None),
        _ if first.is("period_until") => (None, end.or(Some(now + 1))),
        _ => (Some(start), end),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is Wednesday, 11 March 2026, at 12:00 UTC.
    fn check(rule: &str, tense: Tense, cases: &str) {
        let parser = crate::tests::parser();
        let text = |bound: Option<i64>| {
            let time = bound.and_then(dates::civil);
            let text = time.map(|time| time.strftime("%y-%m-%d %H").to_string());
            text.unwrap_or_default().trim_end_matches(" 00").to_owned()
        };

        let mut wrong = Vec::new();
        for (words, expected) in cases
            .lines()
            .filter_map(|line| line.trim().split_once(": "))
        {
            let tokens = parser.tokens(words).unwrap();
            let found = period(&tokens, parser.catalog().now, tense)
                .filter(|_| tokens.is(rule) || tokens.is("two_dates"))
                .map(|(start, end)| format!("{}..{}", text(start), text(end)));
            wrong.extend(
                (found.as_deref() != Some(expected)).then(|| format!("{words}: {found:?}")),
            );
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn a_past_period_ends_when_it_is_over() {
        check(
            "period",
            Tense::Past,
            "last week: 26-03-02..26-03-09
            last month: 26-02-01..26-03-01
            last quarter: 25-10-01..26-01-01
            last year: 25-01-01..26-01-01
            the previous month: 26-02-01..26-03-01
            since last month: 26-02-01..
            before last month: ..26-02-01
            in the last month: 26-02-09 12..
            in the last 2 weeks: 26-02-25 12..
            this month: 26-03-01..
            yesterday: 26-03-10..26-03-11
            yesterday Pacific time: 26-03-10 07..26-03-11 07
            on Sunday ET: 26-03-08 05..26-03-09 04
            3 days ago: 26-03-08..26-03-09
            two months ago: 26-01-01..26-02-01
            more than 10 days ago: ..26-03-01 12
            over the weekend: 26-03-07..26-03-09
            in April: 25-04-01..25-05-01
            last March: 25-03-01..25-04-01
            in March 2025: 25-03-01..25-04-01
            after January: 26-02-01..
            on the 4th: 26-03-04..26-03-05
            since the 11th: 26-03-11..
            since the 25th: 26-02-25..
            since the 30th: 26-01-30..
            Q3: 25-07-01..25-10-01
            in Q1 2024: 24-01-01..24-04-01
            in 2025: 25-01-01..26-01-01
            since 9am Berlin time: 26-03-11 08..
            since 3pm: 26-03-10 15..
            between January and February: 26-01-01..26-03-01
            from Monday to Friday: 26-03-02..26-03-07
            from Monday to Wednesday: 26-03-09..26-03-12
            between March 2 and March 20: 26-03-02..26-03-21
            between the 25th and the 3rd: 26-02-25..26-03-04
            between the 1st and the 15th: 26-03-01..26-03-16
            between January and June: 26-01-01..26-07-01
            yesterday from 11pm to 1am: 26-03-10 23..26-03-11 01
            between 11pm and 1am: 26-03-10 23..26-03-11 01
            between 10am and 3pm: 26-03-11 10..26-03-11 15
            between 10am and midnight: 26-03-11 10..26-03-12
            yesterday between 9am and 11am UTC-5: 26-03-10 14..26-03-10 16",
        );
    }

    #[test]
    fn a_coming_period_has_an_end() {
        check(
            "coming_period",
            Tense::Future,
            "today: 26-03-11..26-03-12
            for tomorrow: 26-03-12..26-03-13
            the day after tomorrow: 26-03-13..26-03-14
            tomorrow Tokyo time: 26-03-11 15..26-03-12 15
            on Monday: 26-03-16..26-03-17
            this week: 26-03-09..26-03-16
            next week: 26-03-16..26-03-23
            this weekend: 26-03-14..26-03-16
            next month: 26-04-01..26-05-01
            in the next 3 days: ..26-03-14 12
            by Friday: ..26-03-14
            between Friday and Wednesday: 26-03-13..26-03-19
            between Monday and Friday: 26-03-09..26-03-14
            between the 1st and the 15th: 26-03-01..26-03-16
            before 9am: ..26-03-12 09
            before 5pm: ..26-03-11 17
            before midnight: ..26-03-12
            by Friday at midnight: ..26-03-14
            between Friday at 9am and Friday at midnight: 26-03-13 09..26-03-14
            after 9am: 26-03-11 09..
            between 6am and 9am: 26-03-12 06..26-03-12 09
            between 9am and 5pm: 26-03-11 09..26-03-11 17
            before the end of the month: ..26-04-01
            in February: 27-02-01..27-03-01
            in Q3: 26-07-01..26-10-01",
        );
    }
}
