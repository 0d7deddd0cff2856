//! Reads the evaluation contexts of `impact assess --users`.

use std::path::Path;

use featureops_datafile::{Options, Row, Table};
use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_terminal::failure::Failure;
use featureops_terminal::table_args::{TableArgs, in_file, print_notes};
use featureops_values::context::{of_fields, put_attribute};
use prost_types::Struct;
use serde_json::{Map, Value};

use crate::attribute_cell;

/// Names of the targeting key's column in order of preference.
const KEY_COLUMNS: [&str; 8] = [
    "targetingKey",
    "targeting_key",
    "unit",
    "user_id",
    "userId",
    "user",
    "key",
    "id",
];
const MAX_USERS: usize = 1_000_000;

type User = Map<String, Value>;

pub fn read(path: &Path, args: &TableArgs) -> Result<Vec<Struct>, Failure> {
    let expected = KEY_COLUMNS.iter().map(|name| (*name).to_owned()).collect();
    let mut table = Table::open(
        path,
        &Options {
            expected,
            ..args.options()
        },
    )
    .map_err(in_file(path))?;
    let users = contexts(&mut table).map_err(in_file(path))?;
    print_notes(&table);
    Ok(users)
}

pub(crate) fn contexts(table: &mut Table) -> Result<Vec<Struct>, String> {
    let mut users = Vec::new();
    while let Some(row) = table.next_row()? {
        if users.len() == MAX_USERS {
            return Err(format!("has more than {MAX_USERS} users; split the file"));
        }
        users.push(context(row).map_err(|message| row.error(&message))?);
    }
    if users.is_empty() {
        return Err("has no users; expected a header and one row per user".to_owned());
    }
    Ok(users)
}

fn context(row: Row<'_>) -> Result<Struct, String> {
    let key = KEY_COLUMNS
        .iter()
        .filter_map(|name| row.table().find(name))
        .find(|column| row.has(*column) && !row.is_nested(*column))
        .filter(|column| !row.raw(*column).is_empty())
        .ok_or("has no user key; put it in a column named targetingKey, user_id or id")?;
    let id = row.raw_id(key)?;

    let mut user = User::new();
    for (column, name) in row.table().columns().iter().enumerate() {
        let value = if !row.is_untyped(column) {
            row.json(column)
        } else if column == key {
            Value::from(id)
        } else {
            attribute_cell::read(row, column)?
        };

        if !value.is_null() {
            put_attribute(&mut user, name, value);
        }
    }

    user.insert(TARGETING_KEY_ATTRIBUTE.to_owned(), Value::from(id));

    Ok(of_fields(user))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<Struct>, String> {
        contexts(&mut Table::from_bytes(text, &Options::default())?)
    }

    #[test]
    fn decimal_commas_are_numbers_and_codes_stay_text() {
        let json =
            r#"{"id": "a", "spend": 2.5, "country": "NO", "zip": "007", "version": "1.2.3"}"#;
        assert_eq!(
            parse("id;spend;country;zip;version\na;2,50;NO;007;1.2.3\n").unwrap(),
            parse(json).unwrap()
        );
    }

    #[test]
    fn a_version_keeps_its_last_zero() {
        let json = r#"{"id": "a", "appVersion": "2.10", "price": 2.1}"#;
        let csv = "id,appVersion,price\na,2.10,2.10\n";
        assert_eq!(parse(csv).unwrap(), parse(json).unwrap());
    }

    #[test]
    fn spaces_group_amounts_but_not_phone_numbers() {
        let json =
            r#"{"id": "a", "rent": 1250.5, "debt": 12000, "phone": "555 010", "name": "J. Doe"}"#;
        let csv = "id;rent;debt;phone;name\na;1 250,50;12\u{a0}000;555 010;J. Doe\n";
        assert_eq!(parse(csv).unwrap(), parse(json).unwrap());
    }

    #[test]
    fn csv_and_json_give_the_same_contexts_and_keys_stay_text() {
        let json = r#"{"user_id": "1e3", "beta": true, "org": {"seats": 5}}"#;
        let expected = parse(json).unwrap();
        assert_eq!(expected[0].fields["targetingKey"], "1e3".into());
        assert_eq!(parse(&format!("[{json}]")).unwrap(), expected);
        assert_eq!(
            parse("\u{feff}user_id;beta;org.seats;plan\r\n1e3;TRUE;5;\r\n").unwrap(),
            expected
        );
        assert!(
            parse("country\nDE")
                .unwrap_err()
                .contains("line 2: has no user key")
        );
        assert!(parse("id\n").unwrap_err().contains("no users"));
    }
}
