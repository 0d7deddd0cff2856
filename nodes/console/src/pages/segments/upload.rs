//! Reads user keys from pasted text or an uploaded table.

use std::collections::HashSet;

use featureops_datafile::guess_delimiter;
use featureops_proto::internal::byte_order_mark;
use featureops_text::format::{count_text as count, plural};

const KEYS_MAX: usize = 100_000;
/// Headings of a column of keys, in lower case and without separators.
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

#[derive(Debug, Default)]
pub struct List {
    /// Distinct, in their order.
    pub keys: Vec<String>,
    heading: Option<String>,
    /// Rows whose key is empty or came before.
    skipped: usize,
}

impl List {
    pub fn describe(&self, verb: &str) -> Option<String> {
        let first = self.keys.first()?;
        let heading = self
            .heading
            .as_ref()
            .map(|heading| format!(" The heading `{heading}` is left out."))
            .unwrap_or_default();
        let skipped = if self.skipped == 0 {
            String::new()
        } else {
            format!(
                " Empty or repeated: {}.",
                plural(self.skipped as u64, "row")
            )
        };
        let addresses = if self.keys.iter().any(|key| key.contains('@')) {
            " These look like email addresses. They match only if your application sends the address as the user's key. \
             If it sends an attribute such as `email`, add a condition on that attribute instead."
        } else {
            ""
        };

        Some(format!(
            "{} to {verb}, starting with `{first}`.{heading}{skipped}{addresses}",
            plural(self.keys.len() as u64, "user")
        ))
    }
}

fn is_heading(cell: &str) -> bool {
    HEADINGS.contains(&cell.to_lowercase().replace([' ', '_', '-'], "").as_str())
}

/// What a spreadsheet makes of a long number, as `1.23457E+11`.
fn is_rounded(key: &str) -> bool {
    key.to_uppercase()
        .split_once("E+")
        .is_some_and(|(digits, exponent)| {
            digits.replace(',', ".").parse::<f64>().is_ok() && exponent.parse::<u8>().is_ok()
        })
}

/// A whole number that was exported as a decimal, as `1001.0`, or as a formula, as `="007"`.
fn unwrapped(cell: &str) -> &str {
    let whole = cell
        .strip_suffix(".0")
        .filter(|digits| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()));
    whole
        .or_else(|| cell.strip_prefix("=\"")?.strip_suffix('"'))
        .unwrap_or(cell)
}

fn rows(text: &str) -> Result<Vec<Vec<String>>, String> {
    let first = text.lines().next().unwrap_or_default();
    let text = if first.starts_with("sep=") {
        text.get(first.len()..).unwrap_or_default()
    } else {
        text
    };

    // `|` is no candidate, because identity providers issue keys such as `auth0|123`.
    let mut candidates = b",;\t".to_vec();
    candidates.retain(|candidate| first.as_bytes().contains(candidate));

    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(guess_delimiter(text, &candidates))
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes());

    let row = |record: csv::Result<csv::StringRecord>| {
        record
            .map(|cells| {
                cells
                    .iter()
                    .map(|cell| unwrapped(cell).to_owned())
                    .collect()
            })
            .map_err(|error| format!("The list cannot be read: {error}."))
    };

    reader.records().map(row).collect()
}

/// `column` is a heading, a number from 1, or empty.
pub fn read(text: &str, column: &str) -> Result<List, String> {
    if text.contains('\0') {
        return Err(
            "This is not a text file in UTF-8. Save it as CSV UTF-8 and try again.".to_owned(),
        );
    }

    let mut rows = rows(byte_order_mark::strip(text).trim_start_matches(['\n', '\r']))?;
    if let [only] = rows.as_mut_slice()
        && !only.iter().any(|cell| is_heading(cell))
    {
        rows = only.drain(..).map(|key| vec![key]).collect();
    }

    let Some(first) = rows.first() else {
        return Ok(List::default());
    };
    if let Some(wide) = rows
        .iter()
        .find(|row| row.iter().skip(first.len()).any(|cell| !cell.is_empty()))
    {
        return Err(format!(
            "The line {} has more columns than the first. Remove separators within keys, such as in 1,001.",
            wide.join(",")
        ));
    }

    let named = first
        .iter()
        .position(|cell| !column.is_empty() && cell.eq_ignore_ascii_case(column));
    let numbered = column
        .parse::<usize>()
        .ok()
        .and_then(|number| number.checked_sub(1))
        .filter(|index| *index < first.len());

    let likely: Vec<usize> = first
        .iter()
        .enumerate()
        .filter(|(_, cell)| is_heading(cell))
        .map(|(index, _)| index)
        .collect();

    let index = match (numbered.or(named), likely.as_slice()) {
        _ if rows
            .iter()
            .all(|row| row.iter().skip(1).all(String::is_empty)) =>
        {
            0
        }
        (Some(index), _) => index,
        (None, [only]) if column.is_empty() => *only,
        (None, _) => {
            let start: String = first.join(", ").chars().take(120).collect();
            return Err(format!(
                "The list has several columns, and starts with: {start}. Enter the column with the keys below."
            ));
        }
    };

    let heading = first
        .get(index)
        .filter(|_| (named.is_some() && numbered.is_none()) || !likely.is_empty())
        .cloned();

    let mut list = List {
        heading,
        ..List::default()
    };

    let mut seen = HashSet::new();
    for row in rows.iter().skip(list.heading.iter().len()) {
        match row
            .get(index)
            .filter(|key| !key.is_empty() && seen.insert(*key))
        {
            Some(key) if key.contains('\n') => {
                return Err(format!(
                    "A closing quote is missing before {}.",
                    key.lines().next().unwrap_or_default()
                ));
            }
            Some(key) if key.contains('\u{fffd}') => {
                return Err(format!(
                    "The key {key} is not in UTF-8. Save the file as CSV UTF-8."
                ));
            }
            Some(key) if is_rounded(key) => {
                return Err(format!(
                    "A spreadsheet has rounded the key {key}. Export the column as text."
                ));
            }
            Some(key) => list.keys.push(key.clone()),
            None => list.skipped += 1,
        }
    }

    match list.keys.len() {
        0 if list.heading.is_some() => Err("The list has a heading, but no users.".to_owned()),
        ..=KEYS_MAX => Ok(list),
        _ => Err(format!(
            "One change takes at most {} users. Upload the list in parts.",
            count(KEYS_MAX as u64)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_from_what_spreadsheets_export() {
        for (text, column, keys) in [
            ("007\n\n 8 \n007", "", vec!["007", "8"]),
            ("a, b,c", "", vec!["a", "b", "c"]),
            ("\u{feff}User ID\r\n1\r\n2\r\n", "", vec!["1", "2"]),
            ("Name;user_id\n\"Doe; J\";u1\nRoe;\n", "", vec!["u1"]),
            ("id\temail\n1\ta@b.example\n", "Email", vec!["a@b.example"]),
            (
                "sep=;\nEmail Address;Name\n=\"007\";J\u{fffd}\n12.0;K",
                "",
                vec!["007", "12"],
            ),
            ("x,u1\ny,u2", "2", vec!["u1", "u2"]),
            ("\"Name; first\",user_id\nJo,u1", "", vec!["u1"]),
            ("Name, first;user_id\nJo;u1", "", vec!["u1"]),
            ("auth0|1\nauth0|2", "", vec!["auth0|1", "auth0|2"]),
        ] {
            assert_eq!(read(text, column).unwrap().keys, keys, "{text}");
        }
    }

    #[test]
    fn a_list_that_could_be_misread_is_rejected() {
        for (text, problem) in [
            ("id,email\n1,a@b.example", "several columns"),
            ("id\n4.81516E+12", "rounded"),
            ("a\n\"b\nc\n", "closing quote"),
            ("P\0K\0", "not a text file"),
            ("id\n", "no users"),
            ("id,name\n", "no users"),
            ("User ID\n1,001\n1,002", "more columns"),
        ] {
            assert!(read(text, "").unwrap_err().contains(problem), "{text}");
        }
    }
}
