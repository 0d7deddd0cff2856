//! Marks the names of time zones in a sentence.

use jiff::tz::TimeZone;

use crate::grammar::{MAX_TOKENS, Match};
use crate::token::{Kind, Token, merge};

/// The zones that a name may mean. The caller supplies it, because finding one reads the system's database.
pub type Lookup = fn(&str) -> Vec<TimeZone>;

pub fn only_utc(name: &str) -> Vec<TimeZone> {
    let is_utc = matches!(name.to_lowercase().as_str(), "utc" | "gmt");
    Vec::from_iter(is_utc.then_some(TimeZone::UTC))
}

/// As in "America / Argentina / Buenos_Aires".
const MAX_NAME_TOKENS: usize = 5;

/// "PT" and "Eastern" may also be a country or a region, so they are zones only after a time.
fn zone_at(tokens: &[Token], at: usize, lookup: Lookup) -> Option<(usize, Kind)> {
    let (before, rest) = tokens.split_at_checked(at)?;
    let first = rest.first()?;
    if first.kind != Kind::Word || !first.raw.starts_with(char::is_alphabetic) {
        return None;
    }

    let is_clock = |token: &Token| token.raw.starts_with(char::is_numeric) || token.is("zone_lead");
    let follows_time = match before {
        [.., time, comma] if comma.raw == "(" => is_clock(time),
        [.., time] => is_clock(time),
        [] => false,
    };

    (1..=MAX_NAME_TOKENS).rev().find_map(|length| {
        let (name, after) = rest.split_at_checked(length)?;
        let is_plain = ["time", "timezone", "zone"].contains(&name.last()?.word.as_str())
            || name.has_word("slash")
            || first.word.starts_with("utc")
            || first.word.starts_with("gmt");
        let is_audience = || after.first().is_some_and(|next| next.is("zone_audience"));
        if !is_plain && (!follows_time || is_audience()) {
            return None;
        }

        let kind = match lookup(&name.text()).as_slice() {
            [] => return None,
            [only] => Kind::Zone(only.clone()),
            rivals => {
                let ids = rivals.iter().filter_map(TimeZone::iana_name);
                Kind::Ambiguous(ids.map(str::to_owned).collect())
            }
        };
        Some((length, kind))
    })
}

pub fn tag_all(tokens: &mut Vec<Token>, lookup: Lookup) {
    let mut at = 0;
    while at < tokens.len() {
        if let Some((length, kind)) = zone_at(tokens, at, lookup) {
            merge(tokens, at..at + length, kind);
        }
        at += 1;
    }
}

/// In "from Friday at 9am until Monday at 9am Eastern", the one zone holds for both times.
pub fn share(tokens: &mut Vec<Token>) {
    let mut zones = tokens.iter().filter(|token| token.zone().is_some());
    let Some(only) = zones.next().cloned() else {
        return;
    };
    if zones.any(|other| other.kind != only.kind) {
        return;
    }

    let mut from = 0;
    while let Some(range) = tokens.locate("moment", from) {
        from = range.end;
        let found = tokens.get(range).unwrap_or_default();
        if !found.has("zoneless") && tokens.len() < MAX_TOKENS {
            tokens.insert(from, only.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::request::Names;

    /// It is Wednesday, 11 March 2026, at 12:00 UTC. New York has daylight saving already, and Berlin from 29 March.
    fn read(time: &str) -> String {
        let text = format!("turn on dark-mode {time}");
        match crate::tests::parser().read(&text, &Names::default()) {
            Ok(request) => {
                let step = &request.steps[0];
                let start = crate::dates::civil(step.intent.start.unwrap()).unwrap();
                let hours = step.lasts_hours.map(|hours| format!(" for {hours}"));
                format!(
                    "{}{}",
                    start.strftime("%m-%d %R"),
                    hours.unwrap_or_default()
                )
            }
            Err(back) => back.question,
        }
    }

    #[test]
    fn an_end_is_the_first_time_after_the_start_that_fits() {
        for (end, hours) in [
            ("Friday at 5pm", 8),
            ("Friday at 8am", 167),
            ("Friday", 168),
            ("midnight", 15),
            ("midnight Friday", 15),
            ("Sunday at midnight", 63),
        ] {
            assert_eq!(
                read(&format!("on Friday at 9am until {end}")),
                format!("03-13 09:00 for {hours}"),
                "{end}"
            );
        }
    }

    #[test]
    fn a_second_time_without_a_day_is_on_the_day_of_the_first() {
        let parser = crate::tests::parser();
        for (start, end, expected) in [
            ("on Friday at 9am", "at 5pm", Some("03-13 17:00")),
            ("on Friday at 9am PT", "at 5pm", Some("03-14 00:00")),
            ("on Friday at 9am", "on Monday at 5pm", Some("03-16 17:00")),
            ("today at 10pm", "at 2am", Some("03-12 02:00")),
            ("on Friday at 10pm", "at 2am", None),
        ] {
            let text = format!("turn on dark-mode {start} and turn it off {end}");
            let request = parser.read(&text, &Names::default()).ok();
            let found = request
                .and_then(|request| crate::dates::civil(request.steps.get(1)?.intent.start?))
                .map(|time| time.strftime("%m-%d %R").to_string());
            assert_eq!(found.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn the_small_hours_of_a_night_are_on_the_next_day() {
        for (time, expected) in [
            ("tonight at 11", "03-11 23:00"),
            ("tonight at 12", "03-12 00:00"),
            ("tonight at 12:30", "03-12 00:30"),
            ("tonight at 1", "03-12 01:00"),
            ("tonight at 02:00", "03-12 02:00"),
            ("on Friday night at 01:00", "03-14 01:00"),
            ("on Friday afternoon at 2:00", "03-13 14:00"),
        ] {
            assert_eq!(read(time), expected, "{time}");
        }
    }

    #[test]
    fn a_time_is_read_in_its_zone() {
        for (time, expected) in [
            ("tomorrow at 9am Eastern", "03-12 13:00"),
            ("tomorrow at 9am PT", "03-12 16:00"),
            ("at 9am ET tomorrow", "03-12 13:00"),
            ("tomorrow at 09:00 UTC-5", "03-12 14:00"),
            ("tomorrow at 09:00 UTC+5:30", "03-12 03:30"),
            ("on March 27 at 9am Europe/Berlin", "03-27 08:00"),
            ("on March 30 at 9am Berlin time", "03-30 07:00"),
            ("on Friday at noon (New York time)", "03-13 16:00"),
            ("tomorrow Tokyo time", "03-12 00:00"),
            ("tomorrow at 9am Auckland time", "03-12 20:00"),
            (
                "from Friday at 9am to Monday at 9am Eastern",
                "03-13 13:00 for 72",
            ),
            (
                "on March 29 at 02:30 Berlin time",
                "does not exist in Europe/Berlin",
            ),
            ("on November 1 at 1:30am Eastern", "UTC-04 or UTC-05"),
            ("on November 1 at 1:30am UTC-05", "11-01 06:30"),
            ("tomorrow at 9am IST", "Asia/Kolkata or Asia/Jerusalem"),
        ] {
            let found = read(time);
            assert!(found.contains(expected), "{time}: {found}");
        }
    }
}
