//! Numbers with decimal marks, thousands separators, currency symbols and percent signs.
//!
//! `1.361` alone could be either of two numbers, so the decimal mark is chosen once per column, from
//! the first batch that contains a point or a comma. A later value that contradicts it is an error.
//!
//! If every mark is followed by exactly three digits, the column is ambiguous. `1,361` is then an error, except beside
//! whole numbers in a comma-separated file. `1.361` is a decimal, except beside whole numbers in a semicolon-separated
//! file, or beside at least five from 100 to 999, where it is an error.

use std::sync::OnceLock;

use crate::batch::{Column, Kind};
use crate::values::{boolean, is_missing};

const CURRENCIES: [char; 5] = ['$', '€', '£', '¥', '₹'];

/// Where a person chooses the decimal mark.
#[derive(Debug, Clone, Copy)]
pub enum ChosenIn {
    Options,
    Form,
}

/// Why a cell is no number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    NotANumber,
    OtherCurrency,
    Ambiguous,
    OtherMark,
}

impl Fault {
    pub fn text(self, chosen_in: ChosenIn) -> String {
        let choose = match chosen_in {
            ChosenIn::Options => {
                "use --decimal-point if numbers are written like 1,234.5 or --decimal-comma if like 1.234,5"
            }
            ChosenIn::Form => "choose what numbers look like",
        };
        match self {
            Self::NotANumber => "is not a number".to_owned(),
            Self::OtherCurrency => {
                "is in a different currency than earlier rows; convert the column to one currency"
                    .to_owned()
            }
            Self::Ambiguous => {
                format!("is ambiguous: it may contain a thousands separator; {choose}")
            }
            Self::OtherMark => format!(
                "does not match the column's decimal mark and thousands separator; write all numbers the same way, or {choose}"
            ),
        }
    }
}

/// How one column writes its numbers.
#[derive(Debug)]
pub struct NumberFormat {
    requested: Option<u8>,
    delimiter: Option<u8>,
    choice: OnceLock<Choice>,
    currency: OnceLock<char>,
}

#[derive(Debug)]
struct Choice {
    /// `None` if the column is ambiguous.
    decimal: Option<u8>,
    /// How a doubtful number was read, and what would make that wrong.
    note: Option<String>,
}

impl NumberFormat {
    pub fn new(requested: Option<u8>, delimiter: Option<u8>) -> Self {
        Self {
            requested,
            delimiter,
            choice: OnceLock::new(),
            currency: OnceLock::new(),
        }
    }

    pub fn note(&self, chosen_in: ChosenIn) -> Option<String> {
        let choice = self.choice.get()?;
        let choose_other = match (chosen_in, choice.decimal?) {
            (ChosenIn::Options, b'.') => "use --decimal-comma",
            (ChosenIn::Options, _) => "use --decimal-point",
            (ChosenIn::Form, b'.') => "choose that numbers look like 1.234,5",
            (ChosenIn::Form, _) => "choose that numbers look like 1,234.5",
        };
        Some(format!("{}, {choose_other}", choice.note.as_ref()?))
    }

    /// The number in a cell; NaN if it is missing.
    #[inline]
    pub fn parse(&self, column: &Column, row: usize) -> Result<f64, Fault> {
        let (kind, text) = column.cell(row);
        if let [digit @ b'0'..=b'9'] = text.as_bytes() {
            return Ok(f64::from(digit - b'0'));
        }
        let plain = kind == Kind::Json
            || self
                .choice
                .get()
                .is_some_and(|choice| choice.decimal == Some(b'.'))
            || !text.contains('.');
        if plain && let Ok(number) = fast_float2::parse(text) {
            return Ok(number);
        }
        self.parse_formatted(text.trim(), column)
    }

    fn parse_formatted(&self, text: &str, column: &Column) -> Result<f64, Fault> {
        if let Some(value) = boolean(text).filter(|_| !text.contains('.')) {
            return Ok(f64::from(u8::from(value)));
        }
        if is_missing(text) || matches!(text, "-" | "–" | "—" | "." | "na" | "none" | "nil") {
            return Ok(f64::NAN);
        }
        let point = formatted(text, b'.');
        let comma = formatted(text, b',');
        let either = point.or(comma).ok_or(Fault::NotANumber)?;
        if let Some(symbol) = text.chars().find(|each| CURRENCIES.contains(each))
            && *self.currency.get_or_init(|| symbol) != symbol
        {
            return Err(Fault::OtherCurrency);
        }

        if !text.contains(['.', ',']) {
            return Ok(either);
        }
        let decimal = self
            .choice
            .get_or_init(|| self.choose(column))
            .decimal
            .ok_or(Fault::Ambiguous)?;

        (if decimal == b'.' { point } else { comma }).ok_or(Fault::OtherMark)
    }

    fn choose(&self, column: &Column) -> Choice {
        let mut points = 0;
        let mut commas = 0;
        let mut whole = 0;
        let mut hundreds = 0;
        let mut ungrouped = 0;
        let mut example = "";
        for text in column.texts() {
            match (formatted(text, b'.'), formatted(text, b',')) {
                (Some(_), None) => points += 1,
                (None, Some(_)) => commas += 1,
                (Some(one), Some(other)) if one != other => example = text,
                (Some(number), Some(_)) => {
                    whole += usize::from(number != 0.0);
                    hundreds += usize::from(number.abs() >= 100.0);
                    ungrouped += usize::from(number.abs() >= 1_000.0);
                }
                (None, None) => {}
            }
        }

        if points + commas > 0 {
            let detected = if commas > points { b',' } else { b'.' };
            return Choice {
                decimal: self.requested.or(Some(detected)),
                note: None,
            };
        }

        // Every mark is followed by exactly three digits. Whole numbers that stop at 999 suggest grouping.
        let mark = if example.contains(',') { b',' } else { b'.' };
        let mixed = whole > 0 && ungrouped == 0;
        let (decimal, doubtful) = match (self.requested, mark, self.delimiter) {
            (Some(requested), ..) => (Some(requested), requested == mark && mixed),
            (None, b',', Some(b',')) if mixed => (Some(b'.'), true),
            (None, b',', _) => (None, false),
            (None, _, delimiter) if mixed && (hundreds >= 5 || delimiter == Some(b';')) => {
                (None, false)
            }
            (None, _, delimiter) => (Some(b'.'), mixed || delimiter != Some(b',')),
        };

        let note = decimal.filter(|_| doubtful).and_then(|decimal| {
            let other = if decimal == mark {
                "a thousands separator"
            } else {
                "a decimal mark and not a thousands separator"
            };

            let number = formatted(example, decimal)?;
            Some(format!(
                "'{example}' was read as {number}; if '{}' is {other}",
                char::from(mark)
            ))
        });

        Choice { decimal, note }
    }
}

/// Parses a number as a spreadsheet displays it, given the decimal mark.
fn formatted(text: &str, decimal: u8) -> Option<f64> {
    let padding = |each: char| each.is_whitespace() || CURRENCIES.contains(&each);
    let text = text.trim_matches(padding);
    let negative = text
        .strip_prefix(['-', '−'])
        .or_else(|| text.strip_prefix('(')?.strip_suffix(')'));
    let text = negative.or_else(|| text.strip_prefix('+')).unwrap_or(text);
    let percent = text.strip_suffix('%');
    let text = percent.unwrap_or(text).trim_matches(padding);
    let (whole, fraction) = text
        .split_once(char::from(decimal))
        .map_or((text, None), |(whole, rest)| (whole, Some(rest)));
    if whole.starts_with(|first: char| !first.is_ascii_digit()) {
        return None;
    }
    let groups: Vec<&str> = whole
        .split(['.', ',', ' ', '\'', '’', '\u{a0}', '\u{202f}', '\u{2009}'])
        .collect();
    if let [first, middle @ .., last] = groups.as_slice() {
        // Indian numbers group by two above the thousands: 12,34,567.
        let valid = first.len() <= 3
            && !first.starts_with('0')
            && middle
                .iter()
                .all(|group| group.len() == 3 || (group.len() == 2 && decimal == b'.'))
            && last.len() == 3
            && last.bytes().all(|byte| byte.is_ascii_digit());

        if !valid {
            return None;
        }
    }

    let mut plain = groups.concat();
    if let Some(fraction) = fraction {
        plain.extend([".", fraction]);
    }
    let number: f64 = fast_float2::parse(plain).ok()?;
    let number = if percent.is_some() {
        number / 100.0
    } else {
        number
    };

    Some(if negative.is_some() { -number } else { number })
}
