//! The table of awkward values, through the readers of this crate.
//!
//! Every protocol, file reader, box and provider has a test with the same table. A row spells its value as `json` (raw text),
//! `hex` (the raw bytes of a string) or `cell`. It has `reads`, in which `null` means missing, or `refused`, a part of the message.

use serde_json::{Value, json};

use crate::json::{self as text, Json};
use crate::time::event_time;
use crate::version::Version;
use crate::{UnitId, context, pasted};

fn rows(kind: &str) -> Vec<Value> {
    let mut rows: Vec<Value> = serde_json::from_str(include_str!("../tests/awkward.json")).unwrap();
    rows.retain(|row| row["kind"] == kind);
    rows
}

/// The row's value as a node reads it from a JSON request. `None` if the row has no such spelling.
fn sent(row: &Value) -> Option<Value> {
    let spelled = match row["hex"].as_str() {
        Some(hex) => {
            let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            let bytes = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
            [&b"\""[..], &bytes, b"\""].concat()
        }
        None => row["json"].as_str()?.into(),
    };
    Some(text::read(&spelled, |bytes| serde_json::from_slice(bytes)).unwrap())
}

fn check(row: &Value, found: Result<Value, impl ToString>) {
    let name = &row["name"];
    let found = found.map_err(|error| error.to_string());
    match row["refused"].as_str() {
        Some(cause) => assert!(found.unwrap_err().contains(cause), "{name}"),
        None => assert_eq!(found.as_ref(), Ok(&row["reads"]), "{name}"),
    }
}

/// Checks both spellings of every row of a kind, and returns how many there were.
fn check_all<E: ToString>(
    kind: &str,
    of_json: impl Fn(Value) -> Result<Value, E>,
    of_cell: impl Fn(&str) -> Result<Value, E>,
) -> usize {
    let mut checked = 0;
    for row in rows(kind) {
        let from_json = sent(&row).map(&of_json);
        let from_cell = row["cell"].as_str().map(&of_cell);
        for found in from_json.into_iter().chain(from_cell) {
            check(&row, found);
            checked += 1;
        }
    }
    checked
}

#[test]
fn ids() {
    let checked = check_all(
        "id",
        |value| UnitId::of_json(&value).map(|id| json!(id.as_str())),
        |cell| UnitId::of_cell(cell).map(|id| json!(id.as_str())),
    );
    assert_eq!(checked, 36);
}

#[test]
fn attributes() {
    let in_context = |value: Value| {
        let fields = [("x".to_owned(), value)].into_iter().collect();
        serde_json::to_value(Json(&context::of_fields(fields).fields["x"]))
    };
    let of_cell = |cell: &str| in_context(context::of_cell(cell));
    assert_eq!(check_all("attribute", in_context, of_cell), 24);
}

#[test]
fn times() {
    let of_cell = |cell: &str| event_time(cell).map(|time| json!(time.to_string()));
    let of_json = |value: Value| match value {
        Value::String(cell) => of_cell(&cell),
        number => of_cell(&number.to_string()),
    };
    assert_eq!(check_all("time", of_json, of_cell), 23);
}

#[test]
fn versions() {
    let rows = rows("version");
    for row in &rows {
        let version = |field: &str| Version::written(row[field].as_str().unwrap()).unwrap();
        let order = version("cell").order(&version("bound"));
        assert_eq!(row["reads"], order as i8, "{}", row["name"]);
    }
    assert_eq!(rows.len(), 6);
}

#[test]
fn lists() {
    let rows = rows("list");
    for row in &rows {
        let found = pasted::ids(row["cell"].as_str().unwrap(), "");
        check(row, found.map(|pasted| json!(pasted.ids)));
    }
    assert_eq!(rows.len(), 5);
}
