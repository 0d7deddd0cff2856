//! A field as a number, the common forms without the general parser.

/// Why a field is no number to count with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wrong {
    /// It is infinite.
    Infinite,
    /// It is no number.
    Text,
}

/// Powers of ten that are exact in binary.
const TENS: [f64; 16] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// Digits with at most one point. Up to 15 digits and their power of ten are exact in binary, so one division rounds once: the same
/// bits as the general parser's (Clinger 1990).
#[inline(always)]
fn plain_decimal(field: &[u8], point: u8) -> Option<f64> {
    if let [digit @ b'0'..=b'9'] = field {
        return Some(f64::from(digit - b'0'));
    }
    if field.len() > 16 {
        return None;
    }
    let (mut whole, mut digits, mut decimals, mut after) = (0_u64, 0_u32, 0_usize, 0_usize);
    for byte in field {
        let digit = byte.wrapping_sub(b'0');
        if digit < 10 {
            whole = whole * 10 + u64::from(digit);
            digits += 1;
            decimals += after;
        } else if *byte == point && after == 0 {
            after = 1;
        } else {
            return None;
        }
    }
    if !(1..=15).contains(&digits) {
        return None;
    }
    let number = whole as f64;
    Some(if decimals == 0 { number } else { number / TENS.get(decimals)? })
}

/// A field's number. Words of truth are 1 and 0; nothing, and the words that tools write for it, is NaN: no value.
///
/// # Errors
/// It is something else.
#[inline(always)]
pub fn number_of(field: &[u8], point: u8) -> Result<f64, Wrong> {
    plain_decimal(field, point).map_or_else(|| other_number(field, point), Ok)
}

#[cold]
#[inline(never)]
fn other_number(field: &[u8], point: u8) -> Result<f64, Wrong> {
    let text = std::str::from_utf8(field).map_err(|_| Wrong::Text)?.trim();
    match text {
        "" | "NA" | "N/A" | "NaN" | "nan" | "null" | "NULL" | "None" | "\\N" => return Ok(f64::NAN),
        "TRUE" | "True" | "true" => return Ok(1.0),
        "FALSE" | "False" | "false" => return Ok(0.0),
        _ => {}
    }
    let parsed: f64 = if point == b'.' {
        text.parse().map_err(|_| Wrong::Text)?
    } else if text.contains('.') {
        return Err(Wrong::Text);
    } else {
        text.replace(char::from(point), ".").parse().map_err(|_| Wrong::Text)?
    };
    // What is written as "-nan" is no value either.
    if parsed.is_infinite() { Err(Wrong::Infinite) } else { Ok(parsed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_decimals_have_the_bits_of_the_general_parser() {
        let mut state = 1_u64;
        for _ in 0..200_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let digits = (state >> 60) as usize;
            let whole = (state >> 13) % 10_u64.pow(digits as u32);
            let text = format!("{}.{:0width$}", whole % 997, whole, width = digits);
            let expected: f64 = text.parse().unwrap();
            assert_eq!(number_of(text.as_bytes(), b'.').unwrap().to_bits(), expected.to_bits(), "{text}");
        }
    }

    #[test]
    fn what_a_field_may_say() {
        assert_eq!(number_of(b"-1.5e3", b'.'), Ok(-1500.0));
        assert_eq!(number_of(b" 7 ", b'.'), Ok(7.0));
        assert_eq!(number_of(b"True", b'.'), Ok(1.0));
        assert_eq!(number_of(b"3,25", b','), Ok(3.25));
        assert_eq!(number_of(b"-3,25", b','), Ok(-3.25));
        assert!(number_of(b"", b'.').unwrap().is_nan() && number_of(b"NA", b'.').unwrap().is_nan());
        assert_eq!(number_of(b"1e999", b'.'), Err(Wrong::Infinite));
        for wrong in [&b"3,25"[..], b"1.2.3", b".", b"x", b"\xff", b"12 000"] {
            assert_eq!(number_of(wrong, b'.'), Err(Wrong::Text), "{}", String::from_utf8_lossy(wrong));
        }
        assert_eq!(number_of(b"1.234,5", b','), Err(Wrong::Text));
    }
}
