//! Reads the evaluation contexts of `impact assess --users`.

use std::path::Path;

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use prost_types::Struct;
use serde_json::{Map, Value};

use crate::failure::Failure;
use crate::render::read_text;

/// Names of the targeting key's column in order of preference, without case and punctuation.
const KEY_COLUMNS: [&str; 6] = ["targetingkey", "unit", "userid", "user", "key", "id"];

type User = Map<String, Value>;

pub fn read(path: &Path) -> Result<Vec<Struct>, Failure> {
    parse(&read_text(path)?).map_err(|message| Failure::usage(format!("{}: {message}", path.display())))
}

fn parse(text: &str) -> Result<Vec<Struct>, String> {
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let users: Vec<User> = match text.chars().next() {
        Some('[') => serde_json::from_str(text).map_err(|error| error.to_string())?,
        Some('{') => serde_json::Deserializer::from_str(text)
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|error| error.to_string())?,
        _ => from_csv(text).map_err(|error| error.to_string())?,
    };
    if users.is_empty() {
        return Err("has no users; expected a header and one row per user".to_owned());
    }
    let contexts = users.into_iter().zip(1_u64..).map(|(mut user, number)| {
        let key = match key_column(user.keys().map(String::as_str)).and_then(|name| user.get(name)) {
            Some(Value::String(key)) if !key.is_empty() => key.clone(),
            Some(Value::Number(key)) => key.to_string(),
            _ => {
                return Err(format!("user {number} has no key; name its column targetingKey, user_id or id"));
            }
        };
        user.insert(TARGETING_KEY_ATTRIBUTE.to_owned(), key.into());
        Ok(featureops_text::json::object(user))
    });
    contexts.collect()
}

fn key_column<'a>(names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let rank = |name: &str| {
        KEY_COLUMNS.iter().position(|known| name.replace(['_', '-', ' '], "").eq_ignore_ascii_case(known))
    };
    names.filter_map(|name| Some((rank(name)?, name))).min().map(|(_, name)| name)
}

fn from_csv(text: &str) -> csv::Result<Vec<User>> {
    let header = text.lines().next().unwrap_or_default();
    let delimiter = b"|\t;,".iter().max_by_key(|delimiter| header.matches(char::from(**delimiter)).count());
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(*delimiter.unwrap_or(&b','))
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes());
    let columns = reader.headers()?.clone();
    let key = key_column(columns.iter());
    let users = reader.records().map(|record| {
        let mut user = User::new();
        for (column, cell) in columns.iter().zip(&record?) {
            if Some(column) == key {
                user.insert(column.to_owned(), cell.into());
            } else if !cell.is_empty() {
                let boolean = cell.to_ascii_lowercase().parse().map(Value::Bool);
                let value = boolean.or_else(|_| serde_json::from_str(cell)).unwrap_or_else(|_| cell.into());
                insert(&mut user, &column.splitn(16, '.').collect::<Vec<_>>(), value);
            }
        }
        Ok(user)
    });
    users.collect()
}

/// A dot in a column's name descends into an object, as it does in a rule.
fn insert(object: &mut User, path: &[&str], value: Value) {
    let Some((&first, rest)) = path.split_first() else { return };
    if rest.is_empty() {
        object.insert(first.to_owned(), value);
    } else if let Value::Object(inner) = object.entry(first).or_insert_with(|| User::new().into()) {
        insert(inner, rest, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_and_json_give_the_same_contexts_and_keys_stay_text() {
        let json = r#"{"user_id": "1e3", "beta": true, "org": {"seats": 5}}"#;
        let expected = parse(json).unwrap();
        assert_eq!(expected[0].fields["targetingKey"], "1e3".into());
        assert_eq!(parse(&format!("[{json}]")).unwrap(), expected);
        assert_eq!(parse("\u{feff}user_id;beta;org.seats;plan\r\n1e3;TRUE;5;\r\n").unwrap(), expected);
        assert!(parse("country\nDE").unwrap_err().contains("user 1 has no key"));
        assert!(parse("id\n").unwrap_err().contains("no users"));
    }
}
