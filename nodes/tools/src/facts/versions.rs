//! Keeps the version 2.10 apart from 2.1, or notices that both were read as one number.

use std::collections::HashMap;

use featureops_datafile::Row;

/// A column with more values than this holds amounts.
const MAX_VALUES: usize = 4_096;

/// Whether the name is one like `version_name`, `APP_VER` or `osBuild`, but not `conversion` or `build_seconds`.
pub(super) fn names_a_version(name: &str) -> bool {
    let is_among =
        |word: &str, known: &[&str]| known.iter().any(|each| word.eq_ignore_ascii_case(each));

    words(name).any(|word| is_among(word, &["version", "ver", "appversion"]))
        || words(name)
            .last()
            .is_some_and(|word| is_among(word, &["release", "build"]))
}

/// Whether a cell holds a version that would be another version as a number, as 2.10 would be 2.1.
pub(crate) fn is_lost_as_number(row: Row<'_>, column: usize) -> bool {
    let cell = row.raw(column).trim();
    let loses_a_zero = cell.ends_with('0') && !cell.ends_with(".0");
    let name = row.table().columns().get(column);
    is_dotted(cell) && loses_a_zero && name.is_some_and(|name| names_a_version(name))
}

/// `SDKVersion_name` has `SDK`, `Version` and `name`.
fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|letter: char| !letter.is_alphanumeric())
        .flat_map(|mut rest| {
            std::iter::from_fn(move || {
                let end = (1..rest.len())
                    .find(|at| starts_word(rest.as_bytes(), *at))
                    .unwrap_or(rest.len());
                let (word, others) = rest.split_at_checked(end)?;
                rest = others;
                (!word.is_empty()).then_some(word)
            })
        })
}

fn starts_word(name: &[u8], at: usize) -> bool {
    let is_upper = |place: usize| name.get(place).is_some_and(u8::is_ascii_uppercase);
    let precedes_lower = name.get(at + 1).is_some_and(u8::is_ascii_lowercase);
    is_upper(at) && (!is_upper(at - 1) || precedes_lower)
}

/// Whether the text is digits with points, as both a version and a number may be.
pub(super) fn is_dotted(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_digit() || byte == b'.';
    text.contains('.') && text.trim().bytes().all(is_allowed)
}

/// How one column writes its numbers.
#[derive(Debug, Default)]
pub(super) struct Spellings {
    /// By the bits of a number, its first spelling.
    first: HashMap<u64, String>,
    /// The first two spellings that turned out to be one number.
    merged: Option<[String; 2]>,
}

impl Spellings {
    pub fn add(&mut self, number: f64, text: &str) {
        if self.merged.is_some() {
            return;
        }

        if let Some(first) = self.first.get(&number.to_bits()) {
            self.merged = (first != text).then(|| [first.clone(), text.to_owned()]);
        } else if self.first.len() < MAX_VALUES {
            self.first.insert(number.to_bits(), text.to_owned());
        }
    }

    pub fn warning(&self, column: &str) -> Option<String> {
        let [first, second] = self.merged.as_ref()?;
        Some(format!(
            "the column '{column}' has both {first} and {second}, which count as one number; if they are versions, \
             export them as text in JSON Lines or Parquet, or under a name with the word version"
        ))
    }
}

#[cfg(test)]
mod tests {
    use featureops_datafile::{Options, Table};

    use super::super::events::EventColumns;
    use super::*;

    #[test]
    fn a_version_is_named_by_a_whole_word() {
        for name in [
            "version_name",
            "versionName",
            "appVer",
            "SDKVersion",
            "osBuild",
        ] {
            assert!(names_a_version(name), "{name}");
        }
        for name in ["conversionRate", "server", "COVER", "build_seconds", ""] {
            assert!(!names_a_version(name), "{name}");
        }
    }

    #[test]
    fn only_segments_that_merge_give_a_warning() {
        let text = "user_id,sdk,appVer,rate,unread\n\
                    ada,4.2,4.2,0.50,4.2\n\
                    bob,4.20,4.20,0.50,4.20\n\
                    cy,4.3,4.3,0.75,4.3\n";
        let mut table = Table::from_bytes(text, &Options::default()).unwrap();
        let mut columns = EventColumns::for_users(None);
        for name in ["sdk", "appVer", "rate"] {
            columns.spell(name);
        }
        while let Some(row) = table.next_row().unwrap() {
            columns.update(row.table()).unwrap();
            columns.watch_versions(row);
        }

        let warnings = columns.version_warnings(&table);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("'sdk' has both 4.2 and 4.20"));
    }
}
