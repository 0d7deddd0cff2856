//! Text that arrives in a request, a form or a variable may begin with the byte order mark of the file that it came from.
//! Text that featureops decodes from a file has already lost it.

const MARK: &str = "\u{feff}";

#[must_use]
pub fn strip(text: &str) -> &str {
    text.trim_start_matches(MARK)
}

/// As [`strip`], for UTF-8 that is not validated yet.
#[must_use]
pub fn strip_bytes(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(MARK.as_bytes()).unwrap_or(bytes)
}
