//! What a command is given to read: a file or standard input, within a bound.

use std::borrow::Cow;
use std::fs::File;
use std::io::{Read, stdin};
use std::path::Path;

/// Opens a file, or standard input for `-`.
///
/// # Errors
/// What the system says.
pub fn open(path: &Path) -> Result<Box<dyn Read>, String> {
    if path.as_os_str() == "-" {
        return Ok(Box::new(stdin()));
    }
    Ok(Box::new(
        File::open(path).map_err(|error| error.to_string())?,
    ))
}

/// A path as people call it.
#[must_use]
pub fn shown(path: &Path) -> String {
    if path.as_os_str() == "-" {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    }
}

/// All of a source, if it is within the bound. What is read is counted, not what the file system says: a device has no length.
///
/// # Errors
/// It cannot be read, or is larger; then `hint` says what to do instead.
pub fn read_within(source: impl Read, bytes_max: u64, hint: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    source
        .take(bytes_max.saturating_add(1))
        .read_to_end(&mut bytes)
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > bytes_max {
        return Err(format!("is larger than {bytes_max} bytes{hint}"));
    }
    Ok(bytes)
}

/// Like [`read_within`], as text.
///
/// # Errors
/// As [`read_within`] and [`decode`].
pub fn text_within(source: impl Read, bytes_max: u64, hint: &str) -> Result<String, String> {
    let bytes = read_within(source, bytes_max, hint)?;
    decode(&bytes).map(Cow::into_owned)
}

/// Decodes UTF-8, or the UTF-16 with a byte order mark that PowerShell's `>` writes. The text has no byte order mark.
///
/// # Errors
/// A byte is invalid.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors {
        return Err(format!("is not {}; save it as UTF-8", encoding.name()));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_reached_and_not_passed() {
        assert_eq!(read_within(&b"ab"[..], 2, ""), Ok(b"ab".to_vec()));
        assert_eq!(
            read_within(&b"abc"[..], 2, "; split it"),
            Err("is larger than 2 bytes; split it".to_owned())
        );
        assert_eq!(
            text_within(&b"\xff"[..], 2, ""),
            Err("is not UTF-8; save it as UTF-8".to_owned())
        );
        assert!(open(Path::new("no-such-file")).is_err());
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        for bytes in [
            &b"\xef\xbb\xbf\xc3\xa9"[..],
            b"\xff\xfe\xe9\0",
            b"\xfe\xff\0\xe9",
        ] {
            assert_eq!(text_within(bytes, 9, "").as_deref(), Ok("é"));
        }
    }
}
