//! Splits pasted text into rows and cells.
//!
//! Within double quotes, `""` and `\"` are a quote, `\\` is a backslash, and `\u00e9` is that character. Any other backslash stands
//! for itself, so that an exported `"CORP\tom"` keeps its name.

/// The rows that decide between delimiters.
const SAMPLE_ROWS: usize = 100;
const EXCERPT_CHARS: usize = 40;
pub const LINE_BREAKS: [char; 2] = ['\n', '\r'];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quoting {
    Bare,
    /// As `"a, b"`. Some programs write every cell of a file this way.
    Quoted,
    /// As `="007"`, which is how a spreadsheet is told to keep a text as it is.
    Exact,
}

#[derive(Debug)]
pub struct Cell<'t> {
    /// Without its quotes, and without the blanks outside them.
    pub text: String,
    /// Everything between its delimiters.
    pub written: &'t str,
    pub quoting: Quoting,
}

/// What ends a cell, besides a line break.
#[derive(Debug, Clone, Copy)]
pub struct Delimiters<'d> {
    pub characters: &'d [char],
    /// Whether a comma before a letter or a digit belongs to the cell, as in `iPhone14,5`.
    pub keeps_words_whole: bool,
}

impl<'d> Delimiters<'d> {
    pub const fn of(characters: &'d [char]) -> Self {
        Self {
            characters,
            keeps_words_whole: false,
        }
    }

    /// Splits text before its first delimiter or line break.
    fn split(self, text: &str) -> (&str, &str) {
        let precedes_word = |at: usize| {
            text.get(at + 1..)
                .is_some_and(|after| after.starts_with(char::is_alphanumeric))
        };
        let ends_cell = |&(at, character): &(usize, char)| {
            let is_kept = self.keeps_words_whole && character == ',' && precedes_word(at);
            LINE_BREAKS.contains(&character) || (self.characters.contains(&character) && !is_kept)
        };

        let end = text.char_indices().find(ends_cell);
        text.split_at(end.map_or(text.len(), |(at, _)| at))
    }
}

/// Spreadsheets and web pages leave these around what is copied from them.
pub fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{200b}')
}

/// The start of a text's first line, for a message.
pub fn excerpt(text: &str) -> String {
    let line = text.trim_matches(is_blank).lines().next();
    line.unwrap_or_default()
        .chars()
        .take(EXCERPT_CHARS)
        .collect()
}

pub fn missing_quote(text: &str) -> String {
    format!("A closing quote is missing in {}.", excerpt(text))
}

/// The rows that are not blank. They end at the first error.
pub fn rows<'t>(
    text: &'t str,
    delimiters: Delimiters<'_>,
) -> impl Iterator<Item = Result<Vec<Cell<'t>>, String>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            match row(std::mem::take(&mut rest), delimiters) {
                Err(problem) => return Some(Err(problem)),
                Ok((cells, after)) => {
                    rest = after;
                    if !matches!(cells.as_slice(), [only] if only.is_absent()) {
                        return Some(Ok(cells));
                    }
                }
            }
        }
        None
    })
}

/// The cells of all rows, without those in which nothing is written.
pub fn listed<'t>(text: &'t str, delimiters: Delimiters<'_>) -> Result<Vec<Cell<'t>>, String> {
    let mut cells = Vec::new();
    for row in rows(text, delimiters) {
        cells.extend(row?.into_iter().filter(|cell| !cell.is_absent()));
    }
    Ok(cells)
}

impl Cell<'_> {
    pub fn is_absent(&self) -> bool {
        self.quoting == Quoting::Bare && self.text.is_empty()
    }

    pub fn spans_lines(&self) -> bool {
        self.written.contains(LINE_BREAKS)
    }
}

/// The first row, and the text after its line break.
fn row<'t>(text: &'t str, delimiters: Delimiters<'_>) -> Result<(Vec<Cell<'t>>, &'t str), String> {
    let mut cells = Vec::new();
    let mut rest = text;
    loop {
        let (next, after) = cell(rest, delimiters)?;
        cells.push(next);

        let mut characters = after.chars();
        let end = characters.next();
        rest = characters.as_str();
        if end.is_none_or(|end| LINE_BREAKS.contains(&end)) {
            return Ok((cells, rest));
        }
    }
}

/// The first cell, and the text from its delimiter on.
fn cell<'t>(text: &'t str, delimiters: Delimiters<'_>) -> Result<(Cell<'t>, &'t str), String> {
    let (written, rest) = delimiters.split(text);
    let trimmed = written.trim_matches(is_blank);
    let quoting = if trimmed.starts_with('"') {
        Quoting::Quoted
    } else if trimmed.starts_with("=\"") {
        Quoting::Exact
    } else {
        let bare = Cell {
            text: trimmed.to_owned(),
            written,
            quoting: Quoting::Bare,
        };
        return Ok((bare, rest));
    };

    let (content, after_quote) = text
        .split_once('"')
        .and_then(|(_, inside)| unquoted(inside))
        .ok_or_else(|| missing_quote(text))?;
    let (trailing, rest) = delimiters.split(after_quote);
    if !trailing.chars().all(is_blank) {
        return Err(format!(
            "Text follows the closing quote in {}. Put a separator there, or move the quote.",
            excerpt(text)
        ));
    }

    let (written, _) = text.split_at(text.len() - rest.len());
    let in_quotes = Cell {
        text: content,
        written,
        quoting,
    };
    Ok((in_quotes, rest))
}

/// Reads from after an opening quote. Returns the content and the text after the closing quote, if there is one.
fn unquoted(inside: &str) -> Option<(String, &str)> {
    let mut units = Vec::new();
    let mut rest = inside;
    loop {
        if let Some((unit, after)) = escape(rest) {
            units.push(unit);
            rest = after;
            continue;
        }

        let mut characters = rest.chars();
        let character = characters.next()?;
        rest = characters.as_str();
        if character == '"' {
            return Some((String::from_utf16_lossy(&units), rest));
        }
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
}

/// The UTF-16 unit of the escape that starts a text, and the text after it.
fn escape(text: &str) -> Option<(u16, &str)> {
    let (mark, rest) = text.split_at_checked(2)?;
    match mark {
        "\"\"" | "\\\"" => Some((u16::from(b'"'), rest)),
        "\\\\" => Some((u16::from(b'\\'), rest)),
        "\\u" => {
            let (digits, rest) = rest.split_at_checked(4)?;
            Some((u16::from_str_radix(digits, 16).ok()?, rest))
        }
        _ => None,
    }
}

/// Writes a value in quotes and on one line, so that it is read as text whatever it looks like.
#[must_use]
pub fn quoted(text: &str) -> String {
    let mut written = String::from('"');
    for character in text.chars() {
        if character.is_control() {
            written.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else if matches!(character, '"' | '\\') {
            written.extend(['\\', character]);
        } else {
            written.push(character);
        }
    }
    written.push('"');
    written
}

/// The candidate that splits the first rows most evenly. On a tie the last one wins, and without candidates the comma.
///
/// A tab that splits the first row always wins, because the cells that a spreadsheet copies have no quotes around their commas.
pub fn guess_delimiter(text: &str, candidates: impl Iterator<Item = char>) -> char {
    let score = |candidate: &char| {
        let sample = rows(text, Delimiters::of(std::slice::from_ref(candidate)));
        let widths: Vec<usize> = sample
            .take(SAMPLE_ROWS)
            .map_while(Result::ok)
            .map(|cells| cells.len())
            .collect();
        let first = widths.first().copied().unwrap_or_default();
        let fitting = widths.iter().filter(|width| **width == first).count();
        (first > 1, *candidate == '\t', fitting, first)
    };
    candidates.max_by_key(score).unwrap_or(',')
}
