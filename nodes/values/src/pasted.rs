//! Reads what people type or paste into a box: users' ids, other values, and lines of prose.
//!
//! Each error is a sentence that names the cause and the fix.

mod cells;

use std::collections::BTreeSet;

pub use cells::quoted;
use cells::{Cell, Delimiters, LINE_BREAKS, Quoting, excerpt, is_blank};

use crate::{IdFlaw, UnitId};

/// Headings of a column of ids, in lower case and without separators.
const HEADINGS: [&str; 16] = [
    "targetingkey",
    "key",
    "id",
    "user",
    "userid",
    "userkey",
    "uid",
    "unit",
    "distinctid",
    "customerid",
    "accountid",
    "email",
    "emails",
    "emailaddress",
    "userids",
    "users",
];

/// `|` is not among them, because identity providers issue ids such as `auth0|123`.
const TABLE_DELIMITERS: [char; 3] = [',', ';', '\t'];
/// How much of its first row a message about a table shows.
const FIRST_ROW_CHARS: usize = 120;

/// The ids in a list or a table.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Pasted {
    /// Distinct, in their order.
    pub ids: Vec<String>,
    /// The heading of their column, which is not among them.
    pub heading: Option<String>,
    /// Rows whose id is empty or came before.
    pub skipped: usize,
}

/// One value of a list.
#[derive(Debug, PartialEq, Eq)]
pub struct Item {
    pub text: String,
    pub is_quoted: bool,
}

/// Reads users' ids. One line without a tab is a list, and other text is a table.
///
/// `column` is a heading, a number from 1, or empty. Each cell is read as in a file, so `1001.0` is the id `1001`.
/// An id that is written as `="1001.0"` is exactly that text, and never a heading.
///
/// # Errors
/// The text could be misread: it has several columns and none is chosen or recognized, an open quote, or a flawed id.
pub fn ids(text: &str, column: &str) -> Result<Pasted, String> {
    if text.contains('\0') {
        return Err(
            "This is not a text file in UTF-8. Save it as CSV UTF-8 and try again.".to_owned(),
        );
    }

    let line = text.trim_matches(is_blank);
    if line.contains(LINE_BREAKS) || line.contains('\t') {
        return of_table(text, column);
    }

    let listed = cells::listed(line, Delimiters::of(&TABLE_DELIMITERS))?;
    let is_bare_heading = |cell: &&Cell<'_>| cell.quoting == Quoting::Bare && is_heading(cell);
    match listed.iter().find(is_bare_heading) {
        Some(heading) => Err(only_heading(&heading.text)),
        None => distinct(listed.iter().map(Some)),
    }
}

fn of_table(text: &str, column: &str) -> Result<Pasted, String> {
    let mut lines = text.split(LINE_BREAKS);
    let first_line = lines
        .find(|line| !line.chars().all(is_blank))
        .unwrap_or_default();
    // Excel reads a file's delimiter from a first line such as `sep=;`.
    let text = if first_line.trim_start_matches(is_blank).starts_with("sep=") {
        text.split_once(first_line).map_or(text, |(_, rest)| rest)
    } else {
        text
    };

    let candidates = TABLE_DELIMITERS
        .into_iter()
        .filter(|candidate| first_line.contains(*candidate));
    let delimiter = [cells::guess_delimiter(text, candidates)];
    let rows: Vec<Vec<Cell<'_>>> =
        cells::rows(text, Delimiters::of(&delimiter)).collect::<Result<_, _>>()?;
    let Some(first) = rows.first() else {
        return Ok(Pasted::default());
    };

    let has_headings = first.iter().any(is_heading);
    if delimiter == [','] && column.is_empty() && !has_headings && is_wrapped_list(&rows) {
        let listed = rows.iter().flatten().filter(|cell| !cell.is_absent());
        return distinct(listed.map(Some));
    }
    if let Some(wide) = rows.iter().find(|row| width(row) > first.len()) {
        return Err(more_columns(&joined(wide, ",")));
    }

    let named = first
        .iter()
        .position(|cell| !column.is_empty() && cell.text.eq_ignore_ascii_case(column));
    let numbered = column
        .parse::<usize>()
        .ok()
        .and_then(|number| number.checked_sub(1))
        .filter(|index| *index < first.len());
    let index = if rows.iter().all(|row| width(row) <= 1) {
        0
    } else if column.is_empty() {
        recognized(first).ok_or_else(|| several_columns(first))?
    } else {
        numbered.or(named).ok_or_else(|| several_columns(first))?
    };

    let is_headed = has_headings || (named.is_some() && numbered.is_none());
    let below = rows.iter().skip(usize::from(is_headed));
    let mut pasted = distinct(below.map(|row| row.get(index)))?;
    if is_headed && let Some(heading) = first.get(index) {
        if pasted.ids.is_empty() {
            return Err(only_heading(&heading.text));
        }
        pasted.heading = Some(heading.text.clone());
    }
    Ok(pasted)
}

fn is_heading(cell: &Cell<'_>) -> bool {
    let name = cell.text.to_lowercase().replace([' ', '_', '-'], "");
    cell.quoting != Quoting::Exact && HEADINGS.contains(&name.as_str())
}

/// The column with a known heading, if only one has it.
fn recognized(first: &[Cell<'_>]) -> Option<usize> {
    let index = first.iter().position(is_heading)?;
    (first.iter().rposition(is_heading) == Some(index)).then_some(index)
}

/// The cells of a row, up to its last one with text.
fn width(row: &[Cell<'_>]) -> usize {
    let last = row.iter().rposition(|cell| !cell.text.is_empty());
    last.map_or(0, |index| index + 1)
}

/// Whether lines such as `a, b` are mixed with lines of one id. A space must follow each comma, since `1,001` may be one id.
fn is_wrapped_list(rows: &[Vec<Cell<'_>>]) -> bool {
    let mut after_commas = rows.iter().flat_map(|row| row.iter().skip(1));
    rows.iter().any(|row| width(row) == 1)
        && after_commas.all(|cell| cell.is_absent() || cell.written.starts_with(' '))
}

/// The ids of a column, in which a short row has no cell.
fn distinct<'c, 't: 'c>(
    column: impl Iterator<Item = Option<&'c Cell<'t>>>,
) -> Result<Pasted, String> {
    let mut pasted = Pasted::default();
    let mut seen = BTreeSet::new();
    for cell in column {
        match cell.map(id_of).transpose()?.flatten() {
            Some(id) if !seen.contains(&id) => {
                seen.insert(id.clone());
                pasted.ids.push(id);
            }
            _ => pasted.skipped += 1,
        }
    }
    Ok(pasted)
}

/// `None` if the cell is empty.
fn id_of(cell: &Cell<'_>) -> Result<Option<String>, String> {
    let text = cell.text.as_str();
    if cell.spans_lines() {
        return Err(cells::missing_quote(cell.written));
    }

    let id = match cell.quoting {
        Quoting::Exact => UnitId::of_text(text),
        Quoting::Bare if text.contains('\t') => return Err(more_columns(text)),
        _ if text.contains(char::REPLACEMENT_CHARACTER) => {
            return Err(format!(
                "The key {} is not in UTF-8. Save the file as CSV UTF-8.",
                excerpt(text)
            ));
        }
        _ => UnitId::of_cell(text.trim_matches(is_blank)),
    };
    match id {
        Ok(id) => Ok(Some(id.as_str().to_owned())),
        Err(IdFlaw::Missing) => Ok(None),
        Err(flaw) => Err(format!("The key {} {flaw}.", excerpt(text))),
    }
}

fn joined(row: &[Cell<'_>], separator: &str) -> String {
    let texts: Vec<&str> = row.iter().map(|cell| cell.text.as_str()).collect();
    texts.join(separator)
}

fn several_columns(first: &[Cell<'_>]) -> String {
    let start: String = joined(first, ", ").chars().take(FIRST_ROW_CHARS).collect();
    format!(
        "The list has several columns, and starts with: {start}. \
         Put one key on each line, or enter the column with the keys if the form asks for it."
    )
}

fn more_columns(line: &str) -> String {
    format!(
        "The line {} has more columns than the first. Put one key on each line, \
         and double quotes around a key that has a separator, such as \"1,001\".",
        excerpt(line)
    )
}

fn only_heading(heading: &str) -> String {
    format!(
        "The list has the heading {heading}, but no users below it. If that is a user's key, write it as ={}.",
        quoted(heading)
    )
}

/// Writes an id so that [`ids`] reads it back, wherever it stands in a list.
#[must_use]
pub fn id_text(id: &str) -> String {
    let reads_back = |written: &str| {
        of_table(&format!("{written}\n{written}\n{written}"), "")
            .is_ok_and(|pasted| pasted.ids == [id] && pasted.skipped == 2)
    };
    if !id.contains(char::is_control) && reads_back(id) {
        return id.to_owned();
    }

    let in_quotes = quoted(id);
    if reads_back(&in_quotes) {
        in_quotes
    } else {
        format!("={in_quotes}")
    }
}

/// Reads values that are separated by commas, tabs or lines. In several lines, a comma within a word belongs to it, as in
/// `iPhone14,5`. A value in double quotes is exactly that text.
///
/// # Errors
/// A quote is not closed at the end of its value.
pub fn items(text: &str) -> Result<Vec<Item>, String> {
    let delimiters = Delimiters {
        characters: &[',', '\t'],
        keeps_words_whole: text.trim_matches(is_blank).contains('\n'),
    };
    let item = |cell: Cell<'_>| {
        if cell.spans_lines() {
            return Err(cells::missing_quote(cell.written));
        }
        Ok(Item {
            is_quoted: cell.quoting != Quoting::Bare,
            text: cell.text,
        })
    };
    cells::listed(text, delimiters)?
        .into_iter()
        .map(item)
        .collect()
}

/// Writes a value so that [`items`] reads it back, in quotes only if it needs them.
#[must_use]
pub fn item_text(text: &str) -> String {
    let is_bare = !text.contains(char::is_control)
        && items(text).is_ok_and(
            |items| matches!(items.as_slice(), [only] if !only.is_quoted && only.text == text),
        );
    if is_bare {
        text.to_owned()
    } else {
        quoted(text)
    }
}

/// Reads prose with one entry on each line, so commas and quotes belong to it. Blank lines are left out.
#[must_use]
pub fn lines(text: &str) -> Vec<&str> {
    text.split(LINE_BREAKS)
        .map(|line| line.trim_matches(is_blank))
        .filter(|line| !line.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(typed: &str) -> Vec<String> {
        let items = items(typed).unwrap();
        items.into_iter().map(|item| item.text).collect()
    }

    #[test]
    fn ids_are_read_from_what_people_type_and_spreadsheets_export() {
        for (text, column, expected) in [
            ("", "", vec![]),
            ("007\n\n 8 \n007", "", vec!["007", "8"]),
            ("a, b,c;d", "", vec!["a", "b", "c", "d"]),
            ("a, b\nc,\nd", "", vec!["a", "b", "c", "d"]),
            ("\"Doe, J\", \"user\"", "", vec!["Doe, J", "user"]),
            ("\u{feff}User ID\r\n1\r\n2\r\n", "", vec!["1", "2"]),
            ("Name;user_id\n\"Doe; J\";u1\nRoe;\n", "", vec!["u1"]),
            ("id\temail\n1\ta@b.example\n", "Email", vec!["a@b.example"]),
            (
                "sep=;\nEmail Address;Name\n=\"007\";J\u{fffd}\n12.0;K",
                "",
                vec!["007", "12"],
            ),
            ("x,u1\ny,u2", "2", vec!["u1", "u2"]),
            ("Doe, Jane, Dr\tu1", "2", vec!["u1"]),
            ("\"Name; first\",user_id\nJo,u1", "", vec!["u1"]),
            ("Name, first;user_id\nJo;u1", "", vec!["u1"]),
            ("auth0|1\nauth0|2", "", vec!["auth0|1", "auth0|2"]),
            ("\"id\"\n\"CORP\\tom\"", "", vec!["CORP\\tom"]),
            ("id,note\n\"=\"\"007\"\"\",\"a\nb\"", "", vec!["007"]),
            ("=\"user\"\n=\"12.0\"", "", vec!["user", "12.0"]),
        ] {
            assert_eq!(ids(text, column).unwrap().ids, expected, "{text}");
        }
    }

    #[test]
    fn what_is_left_out_is_reported() {
        let expected = Pasted {
            ids: vec!["7".to_owned()],
            heading: Some("User ID".to_owned()),
            skipped: 2,
        };
        assert_eq!(ids("Plan,User ID\na,7\nb,\nc,7.0\n", ""), Ok(expected));
    }

    #[test]
    fn ids_that_could_be_misread_are_refused_with_the_cause() {
        let long = "x".repeat(crate::ID_BYTES_MAX + 1);
        for (text, problem) in [
            ("id,email\n1,a@b.example", "several columns"),
            ("u1\tAda\tpro", "starts with: u1, Ada, pro."),
            ("ada\nu1\tAda", "more columns"),
            ("id\n4.81516E+12", "rounded"),
            ("a\n\"b\nc\n", "closing quote"),
            ("a\n\"b\nc\"\n", "closing quote"),
            ("\"a\"b, c", "closing quote"),
            ("P\0K\0", "not a text file"),
            ("J\u{fffd}rg", "not in UTF-8"),
            ("id\n", "write it as =\"id\""),
            ("id,name\n", "no users"),
            ("id\tname\n", "no users"),
            ("User ID\n1,001\n1,002", "more columns"),
            ("999\n1,001", "more columns"),
            (long.as_str(), "1024 bytes"),
        ] {
            assert!(ids(text, "").unwrap_err().contains(problem), "{text}");
        }
    }

    #[test]
    fn what_a_box_shows_reads_back_the_same() {
        let awkward = [
            "ada", "user", "a,b", "a;b", "a,", " a", "a\tb", "a\nb", "\"", "\\", "\\u0041", "12.0",
            "1E+11", "=\"a\"", "sep=;", "\0", "\u{fffd}", "é😀",
        ];
        for first in awkward {
            for second in awkward.into_iter().filter(|second| *second != first) {
                let pair = [first, second];
                for separator in ["\n", ", "] {
                    let as_ids = pair.map(id_text).join(separator);
                    assert_eq!(ids(&as_ids, "").unwrap().ids, pair, "{as_ids}");
                    let as_items = pair.map(item_text).join(separator);
                    assert_eq!(texts(&as_items), pair, "{as_items}");
                }
            }
        }
        assert_eq!(["ada", "a,b"].map(id_text), ["ada", "\"a,b\""]);
    }

    #[test]
    fn a_comma_within_a_word_separates_only_in_a_single_line() {
        assert_eq!(
            texts("iPhone14,5\niPhone15,2,\nDE, AT"),
            ["iPhone14,5", "iPhone15,2", "DE", "AT"]
        );
        assert_eq!(texts("DE,AT\n"), ["DE", "AT"]);
    }

    #[test]
    fn prose_keeps_its_commas() {
        assert_eq!(
            lines(" Over 1,000 reviews\r\n\nFree shipping over €49,90\n"),
            ["Over 1,000 reviews", "Free shipping over €49,90"]
        );
    }
}
