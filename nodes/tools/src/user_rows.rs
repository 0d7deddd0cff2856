//! Which column of a file identifies its users, and whether a user has several rows. `analyze` and `uplift` both ask.
//!
//! A user's rows are alike, so counting them as independent makes the intervals too narrow and produces false winners.

use std::collections::{BTreeMap, BTreeSet};

use featureops_datafile::Table;
use featureops_decision::finding::Finding;
use featureops_text::format::{plural, shell_word};
use xxhash_rust::xxh3::xxh3_64;

/// The usual names of a column that identifies the user, the likeliest first.
pub const USER_COLUMNS: &[&str] = &[
    "user_id",
    "user",
    "unit",
    "targeting_key",
    "customer_id",
    "visitor_id",
    "anonymous_id",
    "user_pseudo_id",
    "person_id",
    "player_id",
    "subscriber_id",
    "member_id",
    "account_id",
    "client_id",
    "distinct_id",
    "device_id",
    "cookie_id",
    "uid",
    "id",
    "user_email",
    "email",
];
/// The last word in the name of a column of ids.
const ID_WORDS: [&str; 4] = ["id", "uuid", "guid", "key"];
/// Of more users, only those with the lowest hashes are followed through the file.
const MAX_FOLLOWED_USERS: usize = 200_000;
/// A column with more values than this is no category, such as a `unit` of measure, whatever its rows' variants are.
const MAX_CATEGORIES: usize = 10;

pub fn user_column(table: &Table) -> Option<usize> {
    USER_COLUMNS.iter().find_map(|name| table.find(name))
}

/// Whether the name is one like `order_id`, `Store ID` or `sessionId`.
pub fn names_an_id(name: &str) -> bool {
    let last_word = name
        .rsplit(|letter: char| !letter.is_alphanumeric())
        .next()
        .unwrap_or_default();
    let is_camel_case = ["Id", "ID"]
        .iter()
        .filter_map(|ending| name.strip_suffix(ending))
        .any(|stem| stem.ends_with(char::is_lowercase));

    is_camel_case
        || ID_WORDS
            .iter()
            .any(|word| last_word.eq_ignore_ascii_case(word))
}

/// What a file's rows show about its users. Users and variants are kept as hashes.
#[derive(Default)]
pub struct Repeats {
    rows: u64,
    /// The rows whose user had an earlier row.
    repeated: u64,
    /// Those of them that have another variant than the user's first row.
    crossed: u64,
    /// The users of those rows.
    crossed_users: BTreeSet<u64>,
    rows_by_variant: BTreeMap<u64, u64>,
    /// By user.
    first_variants: BTreeMap<u64, u64>,
    /// One user in 2 to this power is followed.
    halvings: u32,
}

impl Repeats {
    pub fn add(&mut self, user: &str, variant: &str) {
        let user = xxh3_64(user.as_bytes());
        if user.leading_zeros() < self.halvings {
            return;
        }

        let variant = xxh3_64(variant.as_bytes());
        self.rows += 1;
        *self.rows_by_variant.entry(variant).or_default() += 1;
        if let Some(first_variant) = self.first_variants.get(&user) {
            self.repeated += 1;
            if *first_variant != variant {
                self.crossed += 1;
                self.crossed_users.insert(user);
            }
            return;
        }

        self.first_variants.insert(user, variant);
        if self.first_variants.len() > MAX_FOLLOWED_USERS {
            self.halvings += 1;
            self.first_variants
                .retain(|user, _| user.leading_zeros() >= self.halvings);
        }
    }

    /// Whether the column's values stand for users. A few values that occur in every variant are a category.
    fn names_users(&self) -> bool {
        let values = self.first_variants.len();
        let same_by_chance: f64 = self
            .rows_by_variant
            .values()
            .map(|rows| (*rows as f64 / self.rows as f64).powi(2))
            .sum();
        let keep_their_variant =
            self.crossed as f64 <= 0.5 * (1.0 - same_by_chance) * self.repeated as f64;

        // A column with one value for each variant, such as `email` with yes and no, names no users.
        values > self.rows_by_variant.len() && (values > MAX_CATEGORIES || keep_their_variant)
    }

    /// Any repeats block a recommendation: if only buyers repeat, one row in a hundred can make a false winner.
    pub fn finding(&self, column: &str) -> Option<Finding> {
        if self.repeated == 0 || !self.names_users() {
            return None;
        }

        let bound = if self.halvings > 0 { "at least " } else { "" };
        let crossed = match self.crossed_users.len() as u64 {
            0 => String::new(),
            users => format!(" and has {bound}{} in two variants", plural(users, "user")),
        };

        Some(Finding {
            id: "repeated_users",
            text: format!(
                "the column {column} repeats a user in {bound}{}{crossed}, but each row is counted as another user; add \
                 --user-column {}",
                plural(self.repeated, "row"),
                shell_word(column)
            ),
            blocks: true,
            arm: None,
        })
    }
}

/// Looks for repeated users in the batches of a table that is being read with [`USER_COLUMNS`].
#[derive(Default)]
pub struct RepeatCheck {
    user_name: Option<String>,
    repeats: Repeats,
}

impl RepeatCheck {
    pub fn add_batch(&mut self, table: &Table, variant_name: &str) {
        // In JSON, a later row may bring the column.
        if self.user_name.is_none() {
            let name = user_column(table).and_then(|column| table.columns().get(column));
            self.user_name = name.cloned();
        }

        let users = self.user_name.as_ref().and_then(|name| table.find(name));
        let Some((users, variants)) = users.zip(table.find(variant_name)) else {
            return;
        };
        for row in table.rows() {
            if let Some((user, variant)) = row.text(users).zip(row.text(variants)) {
                self.repeats.add(user, variant);
            }
        }
    }

    /// `None` if the table has no usual column for users, or each user has one row.
    pub fn finding(&self) -> Option<Finding> {
        self.repeats.finding(self.user_name.as_deref()?)
    }
}
