//! Time zones as people name them, and the instants of their local times.

use featureops_proto::internal::units::DAY_MS;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

/// Everyday names. People say "PST" all year, so an abbreviation means its region's clock, with daylight saving.
const REGIONS: [(&str, &str); 14] = [
    (
        "America/New_York",
        "eastern,et,est,edt,us eastern,east coast",
    ),
    ("America/Chicago", "central,ct,cst,cdt,us central"),
    ("America/Denver", "mountain,mt,mst,mdt,us mountain"),
    (
        "America/Los_Angeles",
        "pacific,pt,pst,pdt,us pacific,west coast",
    ),
    ("America/Anchorage", "akst,akdt"),
    ("Pacific/Honolulu", "hst"),
    ("Europe/London", "bst"),
    ("Europe/Berlin", "cet,cest,central european"),
    ("Europe/Athens", "eet,eest,eastern european"),
    ("Asia/Tokyo", "jst"),
    ("Asia/Seoul", "kst"),
    ("Asia/Singapore", "sgt"),
    ("Australia/Sydney", "aest,aedt,australian eastern"),
    ("Pacific/Auckland", "nzst,nzdt"),
];

/// Places that have one zone, and that the database does not list.
const PLACES: [(&str, &str); 12] = [
    ("America/New_York", "nyc,ny,boston"),
    (
        "America/Los_Angeles",
        "california,san francisco,sf,seattle,la",
    ),
    ("America/Anchorage", "alaska"),
    ("Pacific/Honolulu", "hawaii"),
    ("Europe/London", "uk,british"),
    ("Europe/Berlin", "german,germany,munich"),
    ("Europe/Paris", "french,france"),
    (
        "Asia/Kolkata",
        "india,indian,delhi,mumbai,bangalore,bengaluru",
    ),
    ("Asia/Shanghai", "china,beijing"),
    ("Asia/Tokyo", "japan,japanese"),
    ("Asia/Seoul", "korea,korean"),
    ("Asia/Jerusalem", "israel"),
];

const AREAS: &str = "Europe America Asia Australia Africa Pacific Atlantic";
const ENDINGS: [&str; 7] = [
    " standard time",
    " daylight time",
    " summer time",
    " local time",
    " time zone",
    " timezone",
    " time",
];
const MAX_NAME_WORDS: usize = 5;

/// In lower case, without the spaces around a slash or a sign.
fn plain(name: &str) -> String {
    let words = Vec::from_iter(name.split_whitespace());
    let mut name = words.join(" ").to_lowercase();
    for sign in ["/", "+", "-"] {
        name = name.replace(&format!(" {sign}"), sign);
        name = name.replace(&format!("{sign} "), sign);
    }
    name
}

fn listed(table: &[(&str, &str)], name: &str) -> Option<TimeZone> {
    let (id, _) = table
        .iter()
        .find(|(_, names)| names.split(',').any(|known| known == name))?;
    TimeZone::get(id).ok()
}

/// `utc`, `utc-5`, `gmt+5:30` or `+0200`.
fn offset(name: &str) -> Option<TimeZone> {
    if ["utc", "gmt"].contains(&name) {
        return Some(TimeZone::UTC);
    }

    let signed = name.trim_start_matches("utc").trim_start_matches("gmt");
    let digits = signed.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };

    let hours = hours.parse::<u8>().ok().filter(|hours| *hours <= 14)?;
    let minutes = minutes.parse::<u8>().ok().filter(|minutes| *minutes < 60)?;
    let sign = if signed.starts_with('-') { -1 } else { 1 };
    let seconds = sign * (i32::from(hours) * 3_600 + i32::from(minutes) * 60);
    Offset::from_seconds(seconds).ok().map(TimeZone::fixed)
}

fn city(name: &str) -> Option<TimeZone> {
    let name = name.replace(' ', "_");
    AREAS
        .split(' ')
        .find_map(|area| TimeZone::get(&format!("{area}/{name}")).ok())
}

/// A name that can only be a zone's: `Eastern`, `PT`, `UTC-5`, `Europe/Berlin` or `Berlin time`.
fn unmistakable(name: &str) -> Option<TimeZone> {
    let name = plain(name);
    let place = ENDINGS.iter().find_map(|ending| name.strip_suffix(ending));
    let bare = place.unwrap_or(&name);
    if bare.contains('/') {
        return TimeZone::get(&bare.replace(' ', "_")).ok();
    }

    offset(bare)
        .or_else(|| listed(&REGIONS, bare))
        .or_else(|| listed(&PLACES, place?))
        .or_else(|| city(place?))
}

/// Any name of a zone, also a place alone, such as `Berlin`.
#[must_use]
pub fn named(name: &str) -> Option<TimeZone> {
    unmistakable(name).or_else(|| unmistakable(&format!("{name} time")))
}

/// The days of one zone. The default is UTC.
#[derive(Debug, Clone, Default)]
pub struct Calendar(Option<TimeZone>);

impl Calendar {
    /// The database's own names come first, so `EST` is a fixed offset.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        if name.is_empty() {
            return None;
        }
        let zone = TimeZone::get(name).ok().or_else(|| named(name))?;
        Some(Self(Some(zone)))
    }

    /// The local date of an instant, as days since 1970-01-01.
    #[must_use]
    pub fn day(&self, unix_ms: i64) -> i64 {
        let offset_seconds = self.0.as_ref().map_or(0, |zone| {
            Timestamp::from_millisecond(unix_ms)
                .map_or(0, |instant| zone.to_offset(instant).seconds())
        });
        (unix_ms + i64::from(offset_seconds) * 1_000).div_euclid(DAY_MS)
    }
}

/// The zones that a name in a sentence may mean. Some abbreviations have several, none of which is the usual one.
#[must_use]
pub fn meanings(name: &str) -> Vec<TimeZone> {
    let ids: &[&str] = match plain(name).as_str() {
        "ist" => &["Asia/Kolkata", "Asia/Jerusalem", "Europe/Dublin"],
        "ast" => &["America/Halifax", "Asia/Riyadh"],
        _ => return Vec::from_iter(unmistakable(name)),
    };
    ids.iter().filter_map(|id| TimeZone::get(id).ok()).collect()
}

/// Why a local time is not one instant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unclear {
    local: DateTime,
    zone: String,
    is_skipped: bool,
    /// Before and after the clocks change.
    offsets: [Offset; 2],
}

impl Unclear {
    #[must_use]
    pub fn is_skipped(&self) -> bool {
        self.is_skipped
    }
}

impl std::fmt::Display for Unclear {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let local = self.local.strftime("%Y-%m-%d %H:%M");
        let zone = &self.zone;
        let [before, after] = self.offsets;
        match self.is_skipped {
            true => write!(
                formatter,
                "{local} does not exist in {zone}, because the clocks go forward then. Give an earlier or a later time"
            ),
            false => write!(
                formatter,
                "{local} occurs twice in {zone}, because the clocks go back then. Write UTC{before} for the first, or UTC{after} for the second"
            ),
        }
    }
}

/// The instant at which a zone's clocks show a time. `None` if it is out of range.
fn instant(zone: &TimeZone, local: DateTime) -> Option<Result<Timestamp, Unclear>> {
    let (is_skipped, offsets) = match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => return offset.to_timestamp(local).ok().map(Ok),
        AmbiguousOffset::Gap { before, after } => (true, [before, after]),
        AmbiguousOffset::Fold { before, after } => (false, [before, after]),
    };

    Some(Err(Unclear {
        local,
        zone: zone.iana_name().unwrap_or("that zone").to_owned(),
        is_skipped,
        offsets,
    }))
}

/// Of a time that occurs twice, the instant at which the zone has this abbreviation: `01:30 EDT` comes before `01:30 EST`.
fn by_abbreviation(zone: &TimeZone, unclear: &Unclear, name: &str) -> Option<Timestamp> {
    if unclear.is_skipped {
        return None;
    }
    let is_named = |instant: &Timestamp| {
        let info = zone.to_offset_info(*instant);
        info.abbreviation().eq_ignore_ascii_case(name.trim())
    };
    let offsets = unclear.offsets.iter();
    offsets
        .filter_map(|offset| offset.to_timestamp(unclear.local).ok())
        .find(is_named)
}

fn local_time(text: &str) -> Option<DateTime> {
    let text = text.to_uppercase().replacen('T', " ", 1);
    let text = text.replace(" AM", "AM").replace(" PM", "PM");
    let formats = ["%F %T%.f", "%F %H:%M", "%F %I:%M%p", "%F %I%p", "%F"];
    formats
        .iter()
        .find_map(|format| DateTime::strptime(format, &text).ok())
}

/// Reads a date and a time that end in the name of a zone, as in `2026-03-01 09:00 Berlin time`. `None` for any other text.
#[must_use]
pub fn moment(text: &str) -> Option<Result<Timestamp, Unclear>> {
    // Files have a time in every row, and most end in no name.
    let text = text.trim();
    text.rfind(' ')
        .filter(|_| text.bytes().skip(11).any(|byte| byte.is_ascii_alphabetic()))?;
    let mut spaces = text.rmatch_indices(' ').take(MAX_NAME_WORDS);
    spaces.find_map(|(at, _)| {
        let (time, name) = text.split_at(at);
        let local = local_time(time.trim_end())?;
        let zone = named(name)?;
        let found = instant(&zone, local)?;
        Some(found.or_else(|unclear| by_abbreviation(&zone, &unclear, name).ok_or(unclear)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        match moment(text) {
            Some(Ok(instant)) => instant.to_string(),
            Some(Err(unclear)) => unclear.to_string(),
            None => "no time".to_owned(),
        }
    }

    #[test]
    fn a_local_day_follows_daylight_saving() {
        let day = |zone: &str, time: &str| {
            let instant: Timestamp = time.parse().unwrap();
            Calendar::named(zone).unwrap().day(instant.as_millisecond())
                - instant.as_millisecond() / DAY_MS
        };
        assert_eq!(day("America/Los_Angeles", "2027-01-02T07:30:00Z"), -1);
        assert_eq!(day("America/Los_Angeles", "2027-07-02T07:30:00Z"), 0);
        assert_eq!(day("UTC+05:30", "2027-01-02T18:30:00Z"), 1);
        assert_eq!(day("UTC-05", "2027-01-02T04:59:00Z"), -1);
        assert!(Calendar::named("Europe/Atlantis").is_none());
    }

    #[test]
    fn a_named_zone_follows_daylight_saving() {
        for (name, winter, summer) in [
            ("Eastern", "14:00", "13:00"),
            ("eastern standard time", "14:00", "13:00"),
            ("New York time", "14:00", "13:00"),
            ("PT", "17:00", "16:00"),
            ("PST", "17:00", "16:00"),
            ("UTC-5", "14:00", "14:00"),
            ("GMT+5:30", "03:30", "03:30"),
            ("Europe/Berlin", "08:00", "07:00"),
            ("Berlin time", "08:00", "07:00"),
            ("Berlin", "08:00", "07:00"),
            ("UTC", "09:00", "09:00"),
        ] {
            for (day, expected) in [("2027-01-15", winter), ("2027-07-15", summer)] {
                for clock in [" 09:00", "T09:00:00", " 9am", " 9:00 AM"] {
                    let text = format!("{day}{clock} {name}");
                    assert_eq!(read(&text), format!("{day}T{expected}:00Z"), "{text}");
                }
            }
        }

        assert_eq!(read("2027-01-15 Tokyo"), "2027-01-14T15:00:00Z");
        for name in ["IST", "Atlantis time", "UTC-25", "../etc/passwd", ""] {
            assert_eq!(read(&format!("2027-01-15 09:00 {name}")), "no time");
        }
    }

    #[test]
    fn a_skipped_or_repeated_time_is_named() {
        assert!(read("2027-03-14 02:30 ET").contains("does not exist in America/New_York"));
        assert!(read("2027-11-07 01:30 ET").contains("UTC-04 for the first, or UTC-05 for"));
        assert_eq!(read("2027-11-07 01:30:00 EDT"), "2027-11-07T05:30:00Z");
        assert_eq!(read("2027-11-07 01:30:00 EST"), "2027-11-07T06:30:00Z");
        assert_eq!(read("2027-11-07 01:30 UTC-04"), "2027-11-07T05:30:00Z");
    }

    #[test]
    fn every_listed_zone_exists() {
        for (id, _) in REGIONS.iter().chain(&PLACES) {
            assert!(TimeZone::get(id).is_ok(), "{id}");
        }
    }
}
