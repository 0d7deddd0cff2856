//! Which column of a file identifies its users, and whether a user has several rows. `analyze` and `uplift` both ask.
//!
//! A user's rows are alike, so counting them as independent makes the intervals too narrow and produces false winners.

use std::collections::BTreeMap;
use std::path::Path;

use featureops_datafile::{Options, Table};
use featureops_decision::finding::Finding;
use featureops_text::format::{plural, shell_word};
use xxhash_rust::xxh3::xxh3_64;

/// The usual names of a column that identifies the user, the likeliest first.
const USER_COLUMNS: [&str; 21] = [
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

/// A pipe can be read only once.
pub fn can_be_read_again(path: &Path) -> bool {
    path.as_os_str() != "-" && (path.is_file() || path.is_dir())
}

/// The name of the user's column, from the file's header. `None` for a pipe.
pub fn peek_user_column(path: &Path, options: &Options) -> Result<Option<String>, String> {
    if !can_be_read_again(path) {
        return Ok(None);
    }
    let table = Table::open(path, options)?;

    Ok(user_column(&table).and_then(|column| table.columns().get(column).cloned()))
}

/// What a file's rows show about its users. Users and variants are kept as hashes.
#[derive(Default)]
pub struct Repeats {
    rows: u64,
    /// The rows whose user had an earlier row.
    repeated: u64,
    /// Those of them that have another variant than the user's first row.
    crossed: u64,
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
            self.crossed += u64::from(*first_variant != variant);
            return;
        }

        self.first_variants.insert(user, variant);
        if self.first_variants.len() > MAX_FOLLOWED_USERS {
            self.halvings += 1;
            self.first_variants
                .retain(|user, _| user.leading_zeros() >= self.halvings);
        }
    }

    /// Whether users keep their variant far more often than they would if each row had drawn its own.
    fn are_users_randomized(&self) -> bool {
        let same_by_chance: f64 = self
            .rows_by_variant
            .values()
            .map(|rows| (*rows as f64 / self.rows as f64).powi(2))
            .sum();

        // A column with one value for each variant, such as `email` with yes and no, names no users.
        self.repeated > 0
            && self.first_variants.len() > self.rows_by_variant.len()
            && self.crossed as f64 <= 0.5 * (1.0 - same_by_chance) * self.repeated as f64
    }

    /// Any repeats block a recommendation: if only buyers repeat, one row in a hundred can make a false winner.
    pub fn finding(&self, column: &str) -> Option<Finding> {
        let bound = if self.halvings > 0 { "at least " } else { "" };

        self.are_users_randomized().then(|| Finding {
            id: "repeated_users",
            text: format!(
                "the column {column} repeats a user in {bound}{}, but each row is counted as another user; add \
                 --user-column {}",
                plural(self.repeated, "row"),
                shell_word(column)
            ),
            blocks: true,
            arm: None,
        })
    }
}

/// Reads the file again. `None` if it is a pipe, has no usual column for users, or each user has one row.
pub fn check(path: &Path, variant_name: &str, options: Options) -> Result<Option<Finding>, String> {
    let mut options = Options {
        expected: vec![variant_name.to_owned()],
        ..options
    };
    let Some(user_name) = peek_user_column(path, &options)? else {
        return Ok(None);
    };

    options.expected.push(user_name.clone());
    options.only_expected = true;
    let mut table = Table::open(path, &options)?;
    let variant_column = table.column(variant_name)?;
    let Some(user_column) = table
        .find(&user_name)
        .filter(|column| *column != variant_column)
    else {
        return Ok(None);
    };

    let mut repeats = Repeats::default();
    while let Some(row) = table.next_row()? {
        if let Some((user, variant)) = row.text(user_column).zip(row.text(variant_column)) {
            repeats.add(user, variant);
        }
    }

    Ok(repeats.finding(&user_name))
}
