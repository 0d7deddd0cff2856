//! The id of a user, a device or an account.
//!
//! Its text is what gets hashed, so a spelling that is accepted today must always give the same text.

use std::fmt;
use std::io::Write as _;

use prost_types::Value;
use prost_types::value::Kind;

use crate::number::is_lossless;

/// The length of the longest id, in bytes.
pub const ID_BYTES_MAX: usize = 1_024;

/// The length of the longest 64-bit integer, with its sign.
const DIGITS_MAX: usize = 20;

/// An id as text of 1 to [`ID_BYTES_MAX`] bytes. A whole number is its digits.
#[derive(Debug, Clone, Copy)]
pub struct UnitId<'v>(Form<'v>);

#[derive(Debug, Clone, Copy)]
enum Form<'v> {
    Text(&'v str),
    Digits([u8; DIGITS_MAX], usize),
}

/// Why a value is no id. Its text follows a subject, as in "the targetingKey is missing or empty".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdFlaw {
    /// Absent, null, empty, or a number that is not finite.
    Missing,
    /// More than [`ID_BYTES_MAX`] bytes.
    TooLong,
    /// A number that is not whole.
    Fraction,
    /// A number that may have lost digits, so several users could share it.
    Rounded,
    /// A boolean, a list or an object.
    WrongType,
}

impl IdFlaw {
    /// The cause and the fix.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Missing => "is missing or empty",
            Self::TooLong => "has more than 1024 bytes; use a shorter id",
            Self::Fraction => "is a number with a fraction; write ids as text or as whole numbers",
            Self::Rounded => {
                "is a rounded number that may have lost digits; write long ids as text"
            }
            Self::WrongType => "must be text or a whole number",
        }
    }
}

impl fmt::Display for IdFlaw {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

impl std::error::Error for IdFlaw {}

impl<'v> UnitId<'v> {
    /// Takes text exactly as it is, with its spaces and its letter case.
    ///
    /// # Errors
    /// The text is empty or too long.
    #[inline]
    pub const fn of_text(text: &'v str) -> Result<Self, IdFlaw> {
        match text.len() {
            0 => Err(IdFlaw::Missing),
            1..=ID_BYTES_MAX => Ok(Self(Form::Text(text))),
            _ => Err(IdFlaw::TooLong),
        }
    }

    /// Reads an attribute of a context or an event.
    ///
    /// # Errors
    /// The value is neither text of the right length nor a whole number within ±(2^53 − 1).
    #[inline]
    pub fn of(value: Option<&'v Value>) -> Result<Self, IdFlaw> {
        match value.and_then(|value| value.kind.as_ref()) {
            None | Some(Kind::NullValue(_)) => Err(IdFlaw::Missing),
            Some(Kind::StringValue(text)) => Self::of_text(text),
            Some(Kind::NumberValue(number)) => Self::of_double(*number),
            Some(_) => Err(IdFlaw::WrongType),
        }
    }

    /// Reads parsed JSON, in which an integer of up to 64 bits has kept all its digits.
    ///
    /// # Errors
    /// The value is neither text of the right length nor an exact whole number.
    pub fn of_json(value: &'v serde_json::Value) -> Result<Self, IdFlaw> {
        match value {
            serde_json::Value::Null => Err(IdFlaw::Missing),
            serde_json::Value::String(text) => Self::of_text(text),
            serde_json::Value::Number(number) => match number.as_i128() {
                Some(integer) => Self::of_digits(integer),
                None => Self::of_double(number.as_f64().ok_or(IdFlaw::Rounded)?),
            },
            _ => Err(IdFlaw::WrongType),
        }
    }

    /// Reads a cell of a text file or a pasted table, as [`in_cell`] does.
    ///
    /// # Errors
    /// The cell is empty, too long, or a number that a spreadsheet has rounded.
    pub fn of_cell(cell: &'v str) -> Result<Self, IdFlaw> {
        in_cell(cell).and_then(Self::of_text)
    }

    fn of_double(number: f64) -> Result<Self, IdFlaw> {
        if !number.is_finite() {
            return Err(IdFlaw::Missing);
        }
        if !is_lossless(number) {
            return Err(IdFlaw::Rounded);
        }
        if number.trunc() != number {
            return Err(IdFlaw::Fraction);
        }
        Self::of_digits(number as i64)
    }

    fn of_digits(integer: impl fmt::Display) -> Result<Self, IdFlaw> {
        let mut digits = [0; DIGITS_MAX];
        let mut rest = digits.as_mut_slice();
        write!(rest, "{integer}").map_err(|_| IdFlaw::Rounded)?;
        let length = DIGITS_MAX - rest.len();
        Ok(Self(Form::Digits(digits, length)))
    }

    /// The text that is hashed.
    #[inline]
    #[must_use]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Form::Text(text) => text,
            Form::Digits(digits, length) => digits
                .get(..*length)
                .and_then(|bytes| str::from_utf8(bytes).ok())
                .unwrap_or_default(),
        }
    }
}

/// The text of the id in a cell, which the caller has trimmed if its format asks for that.
///
/// A data frame writes the id 17 as `17.0` when its column has a gap, and exports for Excel protect `007` as `="007"`.
///
/// # Errors
/// The cell is empty, too long, or a number that a spreadsheet has rounded, such as `1.23457E+11`.
pub fn in_cell(cell: &str) -> Result<&str, IdFlaw> {
    if is_rounded(cell) {
        return Err(IdFlaw::Rounded);
    }
    let whole = cell.strip_suffix(".0").filter(|whole| is_integer(whole));
    let text = whole.or_else(|| protected_text(cell)).unwrap_or(cell);
    UnitId::of_text(text).map(|_| text)
}

/// The text inside `="007"`, the formula that keeps a spreadsheet from reading it as a number.
#[must_use]
pub fn protected_text(cell: &str) -> Option<&str> {
    let text = cell.strip_prefix("=\"")?.strip_suffix('"')?;
    (!text.contains('"')).then_some(text)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_integer(text: &str) -> bool {
    is_digits(text.strip_prefix('-').unwrap_or(text))
}

/// The text of an event's id in a cell. Only `17.0` is unwrapped, because another text would make a loaded event count again.
///
/// # Errors
/// The cell is a number that a spreadsheet has rounded.
pub fn of_event(cell: &str) -> Result<&str, IdFlaw> {
    if is_rounded(cell) {
        return Err(IdFlaw::Rounded);
    }
    let whole = cell.strip_suffix(".0").filter(|whole| is_digits(whole));
    Ok(whole.unwrap_or(cell))
}

/// Whether a cell is like `1.23457E+11`, `1,2E+11` or `1e+16`. Without its plus sign, `12e345` may be a hexadecimal id.
#[inline]
#[must_use]
pub fn is_rounded(cell: &str) -> bool {
    // An analysis asks for every row, so most ids are ruled out by their last bytes.
    cell.bytes().rev().take(4).any(|byte| byte == b'+') && has_exponent(cell)
}

fn has_exponent(cell: &str) -> bool {
    let Some((before, exponent)) = cell.rsplit_once('+') else {
        return false;
    };
    let Some(mantissa) = before.strip_suffix(['E', 'e']) else {
        return false;
    };
    let mantissa = mantissa.strip_prefix('-').unwrap_or(mantissa);
    let (whole, fraction) = mantissa.split_once(['.', ',']).unwrap_or((mantissa, "0"));
    [whole, fraction, exponent].into_iter().all(is_digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_only_resembles_a_number_stays_as_it_is() {
        for cell in [
            "12e345", "1e3", "1.5", "1.00", ".0", "v1.0", "1.2.0", "jane+1", "case+3", "=1+1",
            " a ",
        ] {
            assert_eq!(in_cell(cell), Ok(cell));
        }
    }

    #[test]
    fn the_longest_integers_keep_their_digits() {
        for text in ["18446744073709551615", "-9223372036854775808"] {
            let json = serde_json::from_str(text).unwrap();
            assert_eq!(UnitId::of_json(&json).unwrap().as_str(), text);
        }
    }

    #[test]
    fn a_double_is_an_id_only_if_it_is_whole_and_exact() {
        let read = |number: f64| {
            let value = Value::from(number);
            UnitId::of(Some(&value)).map(|id| id.as_str().to_owned())
        };

        assert_eq!(read(-0.0).unwrap(), "0");
        assert_eq!(read(9_007_199_254_740_991.0).unwrap(), "9007199254740991");
        assert_eq!(read(9_007_199_254_740_992.0), Err(IdFlaw::Rounded));
        assert_eq!(read(0.5), Err(IdFlaw::Fraction));
        assert_eq!(read(f64::NAN), Err(IdFlaw::Missing));
    }

    #[test]
    fn the_message_names_the_limit() {
        let limit = ID_BYTES_MAX.to_string();
        assert!(IdFlaw::TooLong.as_str().contains(&limit));
    }

    #[test]
    fn an_event_keeps_the_id_that_earlier_loads_gave_it() {
        for cell in ["-17.0", "=\"007\"", "1.5", &"x".repeat(2_000)] {
            assert_eq!(of_event(cell), Ok(cell));
        }
        assert_eq!(of_event("17.0"), Ok("17"));
        assert_eq!(of_event("4.2E+14"), Err(IdFlaw::Rounded));
    }
}
