//! The table of awkward values, through each reader of files: as Excel saves CSV, as JSON Lines and as a JSON array.

use featureops_datafile::{Options, Table};
use featureops_evaluation::yes_or_no;
use featureops_proto::v1;
use featureops_values::json::Json;
use prost_types::Struct;
use serde_json::{Value, json};

use super::events::{Chosen, EventColumns};
use super::rows::{Columns, OUTCOME_COLUMNS};
use crate::{context_table, impact_users, segment_units};

type EventReader = fn(&str) -> Result<v1::Outcome, String>;
type ContextReader = fn(&str) -> Result<Struct, String>;

const EVENT: [(&str, &str); 2] = [("unit", "u1"), ("event_time", "2026-01-01")];
const CASE: [(&str, &str); 3] = [("unit", "u1"), ("flag", "f"), ("variant", "on")];
const EVENT_READERS: [EventReader; 2] = [sent, loaded];
const CONTEXT_READERS: [ContextReader; 2] = [assessed, tested];

fn rows(kind: &str) -> Vec<Value> {
    let table = include_str!("../../../values/tests/awkward.json");
    let mut rows: Vec<Value> = serde_json::from_str(table).unwrap();
    rows.retain(|row| row["kind"] == kind);
    rows
}

fn quoted(cell: &str) -> String {
    format!("\"{}\"", cell.replace('"', "\"\""))
}

/// Files of one row, with the awkward value in `column`, and the `usual` values in the other columns.
fn files(row: &Value, column: &str, usual: &[(&str, &str)]) -> Vec<String> {
    let others = || usual.iter().filter(|(name, _)| *name != column);
    let mut files = Vec::new();
    if let Some(cell) = row["cell"].as_str() {
        let (names, cells): (Vec<&str>, Vec<&str>) = others().copied().unzip();
        files.push(format!(
            "\u{feff}{};{column}\r\n{};{}\r\n",
            names.join(";"),
            cells.join(";"),
            quoted(cell)
        ));
    }

    if let Some(value) = row["json"].as_str() {
        let fields = Vec::from_iter(others().map(|(name, cell)| format!("{name:?}:{cell:?}")));
        let object = format!("{{{},{column:?}:{value}}}", fields.join(","));
        files.push(format!("[{object}]"));
        files.push(object);
    }
    files
}

/// As `outcome send` reads a file.
fn sent(file: &str) -> Result<v1::Outcome, String> {
    let mut table = Table::from_bytes(file, &Options::default())?;
    let mut columns = Columns::default();
    columns.update(&table, OUTCOME_COLUMNS)?;
    columns.outcome(table.next_row()?.unwrap(), Some("order"))
}

/// As `event load` reads a file.
fn loaded(file: &str) -> Result<v1::Outcome, String> {
    let mut table = Table::from_bytes(file, &Options::default())?;
    let mut columns = EventColumns::for_load(Chosen::default());
    columns.update(&table)?;
    columns.event(table.next_row()?.unwrap())
}

/// As `impact assess --users` reads a file.
fn assessed(file: &str) -> Result<Struct, String> {
    let mut table = Table::from_bytes(file, &Options::default())?;
    Ok(impact_users::contexts(&mut table)?.remove(0))
}

fn saved(file: &str) -> tempfile::NamedTempFile {
    let saved = tempfile::Builder::new().suffix(".csv").tempfile().unwrap();
    std::fs::write(saved.path(), file).unwrap();
    saved
}

/// As `flag test` reads a file. Its first bytes decide the format.
fn tested(file: &str) -> Result<Struct, String> {
    let mut cases = context_table::read(saved(file).path()).map_err(|failure| failure.message)?;
    Ok(cases.remove(0).context)
}

fn json_of(value: Option<&prost_types::Value>) -> Value {
    value.map_or(Value::Null, |value| json!(Json(value)))
}

fn check(row: &Value, file: &str, found: Result<Value, String>) {
    match row["refused"].as_str() {
        // Each command has its own advice for a row without a user, and a flag's test may have none.
        Some("missing or empty") => match found {
            Ok(user) => assert!(user.is_null(), "{file}"),
            Err(message) => assert!(message.contains("has no user"), "{file}: {message}"),
        },
        Some(cause) => assert!(found.unwrap_err().contains(cause), "{file}"),
        None => assert_eq!(found.as_ref(), Ok(&row["reads"]), "{file}"),
    }
}

#[test]
fn every_reader_finds_the_same_user() {
    let mut checked = 0;
    for row in rows("id") {
        for file in files(&row, "unit", &EVENT) {
            for read in EVENT_READERS {
                check(&row, &file, read(&file).map(|event| json!(event.unit)));
            }
            checked += 1;
        }

        for file in files(&row, "unit", &CASE) {
            for read in CONTEXT_READERS {
                let user = read(&file).map(|context| json_of(context.fields.get("targetingKey")));
                check(&row, &file, user);
            }
        }

        if let Some(cell) = row["cell"].as_str() {
            let file = format!("ada\r\n{}\r\n", quoted(cell));
            let users = segment_units::read_list(saved(&file).path());
            let user = users.map(|users| json!(users[1]));

            // A flags file is applied again and again, so another reading would change who is on its list.
            let mut as_written = row.clone();
            as_written["reads"] = json!(cell);
            check(&as_written, &file, user.map_err(|failure| failure.message));
        }
    }
    assert_eq!(checked, 54);
}

#[test]
fn every_reader_finds_the_same_attribute() {
    let mut checked = 0;
    for row in rows("attribute") {
        // An event keeps the text `TRUE`, which a metric's filter takes for a yes.
        let as_filtered = |value: Value| match value.as_str() {
            Some(text) if row["reads"].is_boolean() => json!(yes_or_no::of_text(text)),
            _ => value,
        };
        for file in files(&row, "attribute.x", &EVENT) {
            for read in EVENT_READERS {
                let value = read(&file).map(|event| json_of(event.attributes.get("x")));
                check(&row, &file, value.map(as_filtered));
            }
            checked += 1;
        }

        for file in files(&row, "x", &CASE) {
            for read in CONTEXT_READERS {
                let value = read(&file).map(|context| json_of(context.fields.get("x")));
                check(&row, &file, value);
            }
        }
    }
    assert_eq!(checked, 37);
}

#[test]
fn every_reader_finds_the_same_time() {
    let mut checked = 0;
    for row in rows("time") {
        for file in files(&row, "event_time", &EVENT) {
            for read in EVENT_READERS {
                let time = read(&file).map(|event| json!(event.event_time.unwrap().to_string()));
                check(&row, &file, time);
            }
            checked += 1;
        }
    }
    assert_eq!(checked, 34);
}

#[test]
fn a_version_stays_as_it_was_written() {
    let mut checked = 0;
    for row in rows("version") {
        for file in files(&row, "x", &CASE) {
            for read in CONTEXT_READERS {
                assert_eq!(json_of(read(&file).unwrap().fields.get("x")), row["cell"]);
            }
            checked += 1;
        }
    }
    assert_eq!(checked, 18);
}

#[test]
fn an_amount_with_a_thousands_separator_is_a_number_in_every_context() {
    for read in CONTEXT_READERS {
        let context = read("unit,flag,variant,spend\nu1,f,on,\"1,250.50\"\n").unwrap();
        assert_eq!(json_of(context.fields.get("spend")), json!(1250.5));
    }
}

#[test]
fn a_rounded_event_id_is_refused_because_other_events_would_share_it() {
    let error = sent("unit,id\nu1,4.2E+14\n").unwrap_err();
    assert!(error.contains("rounded"), "{error}");
}
