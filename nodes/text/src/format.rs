//! Numbers, values and names formatted for people.

use featureops_values::json::{Json, value};

/// A value as JSON, as it stands in a rule's text.
#[must_use]
pub fn value_text(value: &prost_types::Value) -> String {
    serde_json::to_string(&Json(value)).unwrap_or_default()
}

/// JSON as a protobuf value.
#[must_use]
pub fn value_of_json(json: &serde_json::Value) -> prost_types::Value {
    value(json.clone())
}

/// Six significant digits without noise: `0.190183`, `51.3417`, `1.2e-9`.
#[must_use]
pub fn number_text(number: f64) -> String {
    if number.is_finite() {
        digits(number, 6)
    } else {
        "-".to_owned()
    }
}

/// So many significant digits, without noise behind them.
#[must_use]
pub fn digits(value: f64, significant: i32) -> String {
    if value == 0.0 {
        return "0".to_owned();
    }
    if !value.is_finite() {
        return "unbounded".to_owned();
    }
    let magnitude = value.abs().log10().floor() as i32;
    if !(-5..15).contains(&magnitude) {
        return format!("{value:.*e}", (significant - 1).max(0) as usize);
    }
    let decimals = (significant - 1 - magnitude).clamp(0, 12) as usize;
    let text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// A word as a shell takes it, whatever it holds.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let plain = |character: char| {
        character.is_ascii_alphanumeric()
            || matches!(character, '_' | '-' | '.' | '/' | ':' | '=' | ',')
    };
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// Basis points as a percentage: 2500 → `25%`.
#[must_use]
pub fn share_text(basis_points: u32) -> String {
    featureops_proto::internal::number::share(basis_points)
}

/// A percentage as basis points: 12.34 × 100 is 1233.9999…, and what is within a millionth of an integer was meant as one.
#[must_use]
pub fn basis_points_of_percent(percent: f64) -> f64 {
    let scaled = percent * 100.0;
    if (scaled - scaled.round()).abs() < 1e-6 {
        scaled.round()
    } else {
        scaled
    }
}

/// Checks a share that was written without a percent sign, and so is in basis points.
///
/// # Errors
/// It could as well be a percentage.
pub fn check_plain_share(number: u32) -> Result<u32, String> {
    if (1..=100).contains(&number) {
        return Err(format!(
            "{number} can mean {number}% or {}; add a percent sign, as in {number}%",
            share_text(number)
        ));
    }
    Ok(number)
}

/// Parses a relative lift, written as `0.05` or `5%`.
///
/// # Errors
/// The text is neither, or is a number such as `5` that could as well be a percentage.
pub fn parse_lift(text: &str) -> Result<f64, String> {
    let lift = parse_fraction(text)?;
    if lift > 1.0 && !text.ends_with('%') {
        return Err(format!(
            "{text} can mean {text}% or {:.0}%; add a percent sign, as in {text}%",
            lift * 100.0
        ));
    }
    Ok(lift)
}

/// Parses a fraction, written as `0.05` or `5%`.
///
/// # Errors
/// The text is neither.
pub fn parse_fraction(text: &str) -> Result<f64, String> {
    let (number, divisor) = text
        .strip_suffix('%')
        .map_or((text, 1.0), |percent| (percent, 100.0));
    let number: f64 = number
        .trim()
        .parse()
        .map_err(|_| "expected a fraction or a percentage, e.g. 0.05 or 5%")?;
    Ok(number / divisor)
}

/// How many decimals a number shows.
#[derive(Debug, Clone, Copy)]
pub enum Decimals {
    Fixed(u8),
    /// Trailing zeros are left out.
    UpTo(u8),
}

/// A share of 1 as a percentage. Halves round away from zero: 0.125 with no decimals is `13%`.
#[must_use]
pub fn percent(share: f64, decimals: Decimals) -> String {
    let (Decimals::Fixed(places) | Decimals::UpTo(places)) = decimals;
    let scale = f64::from(10_u32.saturating_pow(places.into()));
    let rounded = (share * (100.0 * scale)).round() / scale;

    match decimals {
        Decimals::Fixed(_) => format!("{rounded:.*}%", usize::from(places)),
        Decimals::UpTo(_) => format!("{rounded}%"),
    }
}

/// The text with its first letter in upper case.
#[must_use]
pub fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    let first = characters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(characters).collect()
}

/// A relative change as a signed percentage: 0.0123 → `+1.23%`; what rounds to nothing has no sign of less.
#[must_use]
pub fn percent_text(fraction: f64) -> String {
    let text = format!("{:+.2}%", fraction * 100.0);
    if text == "-0.00%" {
        "+0.00%".to_owned()
    } else {
        text
    }
}

/// A part of a whole: 0.0123 → `1.23%`.
#[must_use]
pub fn part_text(fraction: f64) -> String {
    format!("{:.2}%", fraction * 100.0)
}

/// 12345678 → `12,345,678`.
#[must_use]
pub fn count_text(count: u64) -> String {
    featureops_proto::internal::number::count(count)
}

/// A count and its noun: `1 flag`, `1,200 flags`.
#[must_use]
pub fn plural(count: u64, noun: &str) -> String {
    format!(
        "{} {noun}{}",
        count_text(count),
        if count == 1 { "" } else { "s" }
    )
}

/// The last segment of a resource name: what people type.
#[must_use]
pub fn key_of(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

/// An enum's proto name in small letters with spaces: `VALUE_TYPE_BOOLEAN` → `boolean`.
#[must_use]
pub fn word_of(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix)
        .unwrap_or(name)
        .to_ascii_lowercase()
        .replace('_', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fraction_may_be_a_percentage() {
        for text in ["0.05", ".05", "5%", "5 %"] {
            assert_eq!(parse_fraction(text), Ok(0.05), "{text}");
        }
        for text in ["", "%", "5%%", "five"] {
            assert!(parse_fraction(text).is_err(), "{text}");
        }
    }

    #[test]
    fn numbers_read_well() {
        for (number, text) in [
            (0.190_182_7, "0.190183"),
            (51.341_7, "51.3417"),
            (0.0, "0"),
            (-3.0, "-3"),
            (1_234_567.0, "1234567"),
            (1.2e-9, "1.20000e-9"),
            (f64::NAN, "-"),
        ] {
            assert_eq!(number_text(number), text);
        }
        assert_eq!(
            (share_text(2_500), share_text(1_250), share_text(1_234)),
            ("25%".into(), "12.5%".into(), "12.34%".into())
        );
        assert_eq!(count_text(12_345_678), "12,345,678");
        assert_eq!(percent_text(-0.0123), "-1.23%");
        assert_eq!(percent_text(-0.000_01), "+0.00%");
    }

    #[test]
    fn a_percentage_rounds_halves_away_from_zero() {
        assert_eq!(percent(0.125, Decimals::Fixed(0)), "13%");
        assert_eq!(percent(0.0625, Decimals::Fixed(1)), "6.3%");
        assert_eq!(percent(0.05, Decimals::Fixed(1)), "5.0%");
        assert_eq!(percent(0.05, Decimals::UpTo(2)), "5%");
        assert_eq!(percent(1.0 / 3.0, Decimals::UpTo(2)), "33.33%");
    }
}
