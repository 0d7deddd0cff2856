//! Pagination: pages bounded in entries and bytes, with an opaque token.
//!
//! Entries are read a few at a time, which also bounds how many are read but not returned.
//!
//! A token holds the previous page's last key and a hash of the query (collection, parent, filter). A token
//! from another list or a made-up one is thus rejected instead of silently returning the wrong page.

use prost::Message;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{PAGE_BYTES_MAX, PAGE_SIZE_MAX};
use crate::refusal;

/// Entries of a page when the caller names no size.
pub const SIZE_DEFAULT: usize = 100;
/// Entries that are read at once.
const STEP: usize = 16;
/// Longest token, in characters.
const TOKEN_CHARACTERS_MAX: usize = 1_024;

/// Where a page begins and how long it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// Last key of the page before; empty at the beginning.
    pub after: String,
    /// Maximum entries.
    pub size: usize,
    scope: u64,
}

impl Page {
    /// The page that a request asks for. `scope` is everything that the list depends on.
    ///
    /// # Errors
    /// The size is negative, or the token belongs to another list.
    pub fn of(size: i32, token: &str, scope: &[&str]) -> Result<Self, Status> {
        let size = match usize::try_from(size) {
            Ok(0) => SIZE_DEFAULT,
            Ok(size) => size.min(PAGE_SIZE_MAX),
            Err(_) => {
                return Err(refusal::invalid(
                    "page_size",
                    size,
                    "must be 0 to 1,000; 0 means 100",
                ));
            }
        };

        let scope = xxh3_64(scope.join("\u{0}").as_bytes());
        if token.is_empty() {
            return Ok(Self {
                after: String::new(),
                size,
                scope,
            });
        }

        let bad = || {
            refusal::invalid(
                "page_token",
                token,
                "is not a page token for this list; pass next_page_token unchanged",
            )
        };

        if token.len() > TOKEN_CHARACTERS_MAX {
            return Err(bad());
        }
        let bytes = hex::decode(token).map_err(|_| bad())?;
        let (head, key) = bytes.split_at_checked(8).ok_or_else(bad)?;
        if head != scope.to_be_bytes() {
            return Err(bad());
        }
        let after = String::from_utf8(key.to_vec()).map_err(|_| bad())?;
        Ok(Self { after, size, scope })
    }

    /// The cursor of a numbered list; 0 at the beginning.
    ///
    /// # Errors
    /// The token belongs to this list but holds no number.
    pub fn before(&self) -> Result<u64, Status> {
        if self.after.is_empty() {
            return Ok(0);
        }
        self.after.parse().map_err(|_| {
            refusal::invalid(
                "page_token",
                &self.after,
                "is not a valid position in this list",
            )
        })
    }

    /// Reads the page and returns the next page's token. `read` returns the requested number of entries after
    /// a key, or fewer at the end.
    pub fn read<T: Message>(
        &self,
        read: impl FnMut(&str, usize) -> Vec<T>,
        key: impl Fn(&T) -> String,
    ) -> (Vec<T>, String) {
        self.read_where(read, key, |_| true)
    }

    /// As [`Page::read`], for the entries that `keep` accepts. A token holds an entry's key, so a page must not be filtered later.
    pub fn read_where<T: Message>(
        &self,
        mut read: impl FnMut(&str, usize) -> Vec<T>,
        key: impl Fn(&T) -> String,
        keep: impl Fn(&T) -> bool,
    ) -> (Vec<T>, String) {
        let mut after = self.after.clone();
        let mut left = usize::MAX;
        let steps = std::iter::from_fn(|| {
            let step = (left >= STEP).then(|| read(&after, STEP))?;
            left = step.len();
            after = step.last().map(&key).unwrap_or_default();
            Some(step)
        });
        self.cut(steps.flatten().filter(keep), &key)
    }

    /// Cuts a list to the page and makes the token of the next one.
    pub fn cut<T: Message>(
        &self,
        entries: impl Iterator<Item = T>,
        key: impl Fn(&T) -> String,
    ) -> (Vec<T>, String) {
        self.cut_by(entries, key, Message::encoded_len)
    }

    /// As [`Page::cut`], for entries whose encoded size is given by `size`.
    pub fn cut_by<T>(
        &self,
        entries: impl Iterator<Item = T>,
        key: impl Fn(&T) -> String,
        size: impl Fn(&T) -> usize,
    ) -> (Vec<T>, String) {
        let mut shown = Vec::new();
        let mut bytes = 0_usize;
        for entry in entries {
            bytes = bytes.saturating_add(size(&entry));
            if shown.len() >= self.size || (bytes > PAGE_BYTES_MAX && !shown.is_empty()) {
                let token = shown
                    .last()
                    .map(|last| self.token(&key(last)))
                    .unwrap_or_default();

                return (shown, token);
            }

            shown.push(entry);
        }

        (shown, String::new())
    }

    /// The token of the page after `key`.
    #[must_use]
    pub fn token(&self, key: &str) -> String {
        hex::encode(self.scope.to_be_bytes()) + &hex::encode(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_walked_page_by_page_to_its_end() {
        let all: Vec<String> = (0..STEP + 3).map(|number| format!("{number:03}")).collect();
        for size in [1, 2, 5, 16, 17, 18, 19, 20, 1_000] {
            assert_eq!(walked(&all, size).concat(), all, "{size}");
        }
        assert_eq!(walked(&[], 5), [[""; 0]]);

        // The byte limit ends a page too, and an oversized entry gets its own page.
        let large = |length: usize| "x".repeat(length);
        let all = [
            large(9),
            large(PAGE_BYTES_MAX - 99),
            large(PAGE_BYTES_MAX + 9),
            large(PAGE_BYTES_MAX / 2),
            large(3),
        ];

        let all: Vec<String> = all
            .iter()
            .enumerate()
            .map(|(position, text)| format!("{position}{text}"))
            .collect();

        let pages = walked(&all, 100);
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 2]);
        assert_eq!(pages.concat(), all);
    }

    /// All pages of a list by the entries' first characters.
    fn walked(all: &[String], size: i32) -> Vec<Vec<String>> {
        let key = |entry: &String| entry.chars().take(3).collect::<String>();
        let mut token = String::new();
        let mut pages = Vec::new();
        loop {
            let page = Page::of(size, &token, &["flags", "environments/p"]).unwrap();
            let read = |after: &str, limit: usize| {
                all.iter()
                    .filter(|entry| key(entry).as_str() > after)
                    .take(limit)
                    .cloned()
                    .collect()
            };

            let (shown, next) = page.read(read, key);
            pages.push(shown);
            if next.is_empty() {
                return pages;
            }
            token = next;
        }
    }

    #[test]
    fn a_foreign_or_made_up_token_is_rejected() {
        let page = Page::of(1, "", &["flags", "environments/p"]).unwrap();
        let (_, token) = page.cut(["a", "b"].map(str::to_owned).into_iter(), String::clone);
        assert!(Page::of(1, &token, &["flags", "environments/p"]).is_ok());
        for (token, parent) in [
            (token.as_str(), "environments/q"),
            ("zz", "environments/p"),
            ("é", "environments/p"),
            ("00", "environments/p"),
        ] {
            assert_eq!(
                Page::of(1, token, &["flags", parent]).unwrap_err().code(),
                tonic::Code::InvalidArgument
            );
        }
        assert!(Page::of(1, &"0".repeat(100_000), &[]).is_err());
        assert!(Page::of(-1, "", &[]).is_err());
        assert_eq!(Page::of(1_000_000, "", &[]).unwrap().size, PAGE_SIZE_MAX);
    }
}
