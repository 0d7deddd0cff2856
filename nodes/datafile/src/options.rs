//! What a caller can tell the reader. Anything left out is detected, except the encoding.

/// A text format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Csv,
    Json,
}

/// Whether the file names its columns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Header {
    /// It has a header row, possibly below a title.
    #[default]
    Present,
    /// It is a list with one value per row. A file with several columns is rejected.
    List,
    /// Every line is one value, including its separators and quotes.
    WholeLines,
}

/// How to read a table.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub format: Option<Format>,
    pub delimiter: Option<u8>,
    /// The decimal mark, `.` or `,`.
    pub decimal: Option<u8>,
    /// An encoding label such as `windows-1250`. The default is UTF-8, and a byte order mark overrides both.
    pub encoding: Option<String>,
    /// The command has `--encoding`, so an error may suggest it.
    pub has_encoding_option: bool,
    /// The worksheet of a workbook.
    pub sheet: Option<String>,
    pub header: Header,
    /// Column names that identify the header row.
    pub expected: Vec<String>,
    /// Read only the expected columns. The cells of all others are absent.
    pub only_expected: bool,
    /// With `only_expected`, also read the first of these columns that the table has. JSON has no header, so each is read.
    pub first_of: &'static [&'static str],
    /// Columns that are used only as numbers, so that Parquet need not format them as text.
    pub numeric: Vec<String>,
    /// Compute [`crate::Table::digest`].
    pub digest: bool,
    /// Give columns with equal names their own cells, for tables with several header rows.
    pub repeated_names: bool,
}

/// Whether two column names are equal apart from letter case and word separators.
pub fn same_name(left: &str, right: &str) -> bool {
    // Document stores add `_id` beside a table's own `id`.
    if left.starts_with('_') != right.starts_with('_') {
        return false;
    }
    let is_letter = |each: &char| !matches!(each, ' ' | '-' | '_');
    let [left, right] =
        [left, right].map(|name| name.chars().filter(is_letter).flat_map(char::to_lowercase));
    left.eq(right)
}
