//! The table of a flag test: contexts, and what each should be answered.
//!
//! | field | meaning |
//! |---|---|
//! | `flag` | the flag's key |
//! | `unit` | the targeting key |
//! | `context` | attributes, an object; in a CSV every further column is an attribute |
//! | `variant` | expected; `null` is the code default |
//! | `value` | expected |
//! | `reason` | expected, as STATIC or targeting_match |
//! | `error` | expected, as FLAG_NOT_FOUND |
//! | `name` | shown when it fails |
//!
//! What is not named (in a CSV: an empty cell) is not compared. A case that compares nothing is a mistake, and is said.

use std::path::Path;

use featureops_datafile::{Options, Row, Table};
use featureops_proto::v1::{EvaluationError, Reason};
use featureops_terminal::failure::Failure;
use featureops_terminal::{render, session};
use featureops_text::format::value_of_json;
use featureops_text::nearest::{misspelt, suggestion};
use featureops_values::{UnitId, context};
use prost_types::{Struct, Value};
use serde_json::Value as Json;

use crate::attribute_cell;

/// Cases of one table.
const CASES_MAX: usize = 100_000;
const TABLE_EXTENSIONS: &[&str] = &["csv", "tsv", "gz", "jsonl", "ndjson", "xlsx", "parquet"];
const FIELDS: &[&str] = &[
    "flag", "unit", "context", "variant", "value", "reason", "error", "name",
];

/// One line of the table.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Case {
    /// What people find it by: its name or its place.
    pub name: String,
    pub flag: String,
    pub context: Struct,
    /// Expected; the inner one absent is the code default.
    pub variant: Option<Option<String>>,
    pub value: Option<Value>,
    pub reason: Option<Reason>,
    pub error: Option<EvaluationError>,
}

/// Reads a table: a data file by its extension, else JSON or YAML.
///
/// # Errors
/// Names the file and the case.
pub fn read(path: &Path) -> Result<Vec<Case>, Failure> {
    let extension = path.extension().unwrap_or_default();
    let is_table = path.is_dir()
        || TABLE_EXTENSIONS
            .iter()
            .any(|known| extension.eq_ignore_ascii_case(known));
    let cases = if is_table {
        of_table(path)
    } else {
        of_json(&render::read_text(path)?)
    };
    cases
        .and_then(|cases| match cases.len() {
            0 => Err("contains no test cases".to_owned()),
            1..=CASES_MAX => Ok(cases),
            _ => Err(format!("holds more than {CASES_MAX} cases; split it")),
        })
        .map_err(|message| Failure::usage(format!("{}: {message}", path.display())))
}

fn of_json(text: &str) -> Result<Vec<Case>, String> {
    let mut parsed = render::parse_object(text)?;
    if let Some(cases) = parsed.get_mut("cases") {
        parsed = cases.take();
    }
    let Json::Array(cases) = parsed else {
        return Err("must be a list of cases, or an object with a 'cases' list".to_owned());
    };
    cases
        .into_iter()
        .enumerate()
        .map(|(at, case)| {
            let place = format!("case {}", at + 1);
            of_fields(&place, case).map_err(|message| format!("{place}: {message}"))
        })
        .collect()
}

fn of_table(path: &Path) -> Result<Vec<Case>, String> {
    let mut table = Table::open(path, &Options::default())?;
    let mut cases = Vec::new();
    while cases.len() <= CASES_MAX
        && let Some(row) = table.next_row()?
    {
        let place = row.error("").trim_end_matches([':', ' ']).to_owned();
        let mut fields = serde_json::Map::new();
        let mut attributes = serde_json::Map::new();
        for (index, column) in row.table().columns().iter().enumerate() {
            let cell = row.raw(index).trim();
            if cell.is_empty() {
                continue;
            }
            let read = || cell_value(&row, index);
            let column = own_name(column);
            match column {
                "variant" if cell == "null" => fields.insert(column.to_owned(), Json::Null),
                "unit" => {
                    let id = row.raw_id(index).map_err(|message| row.error(&message))?;
                    fields.insert(column.to_owned(), id.trim().into())
                }
                "value" => fields.insert(column.to_owned(), read()),
                // A context as a whole is JSON in its cell; a column is one attribute.
                "context" => match read() {
                    Json::Object(given) => {
                        attributes.extend(given);
                        None
                    }
                    _ => return Err(format!("{place}: context: must be a JSON object")),
                },
                field if FIELDS.contains(&field) => {
                    fields.insert(field.to_owned(), Json::String(cell.to_owned()))
                }
                attribute => {
                    let attribute = attribute.strip_prefix("context.").unwrap_or(attribute);
                    context::put_attribute(&mut attributes, attribute, read());
                    None
                }
            };
        }

        fields.insert("context".to_owned(), Json::Object(attributes));
        cases.push(
            of_fields(&place, Json::Object(fields))
                .map_err(|message| format!("{place}: {message}"))?,
        );
    }

    for note in table.notes() {
        session::progress(&note);
    }
    for (column, meant) in misspelt_columns(table.columns()) {
        session::progress(&format!(
            "warning: the column '{column}' is read as an attribute; did you mean '{meant}'? If it is an attribute, name it context.{column}"
        ));
    }
    Ok(cases)
}

/// The columns that are a slip away from a field that the table lacks, each with that field.
fn misspelt_columns(columns: &[String]) -> Vec<(&str, &'static str)> {
    let mut lacking = vec!["unit", "variant", "value", "reason", "error"];
    lacking.retain(|field| columns.iter().all(|column| own_name(column) != *field));
    columns
        .iter()
        .filter_map(|column| Some((column.as_str(), misspelt(column, lacking.iter().copied())?)))
        .collect()
}

/// A cell as an attribute or an expected value.
fn cell_value(row: &Row<'_>, column: usize) -> Json {
    let cell = row.raw(column).trim();

    // Other formats than CSV have types of their own, so the text "12345" stays text.
    if !row.is_untyped(column) && !cell.starts_with(['{', '[']) {
        return row.json(column);
    }

    // One column may hold the values of many flags, so it need not have one notation for numbers.
    attribute_cell::read(*row, column).unwrap_or_else(|_| context::of_cell(cell))
}

fn of_fields(place: &str, given: Json) -> Result<Case, String> {
    let Json::Object(fields) = given else {
        return Err("must be an object".to_owned());
    };
    let mut case = Case {
        name: place.to_owned(),
        ..Case::default()
    };

    let mut unit = None;
    for (field, given) in fields {
        let text = |given: Json| match given {
            Json::String(text) => Ok(text),
            other => Err(format!("{field}: '{other}' is not text")),
        };

        match own_name(&field) {
            "flag" => case.flag = text(given)?,
            "name" => case.name = format!("{place} ({})", text(given)?),
            // A case may check what an empty or an overlong key gets.
            "unit" if given.is_string() => unit = Some(text(given)?),
            "unit" => {
                let id =
                    UnitId::of_json(&given).map_err(|flaw| format!("unit: '{given}' {flaw}"))?;
                unit = Some(id.as_str().to_owned());
            }
            "context" => match given {
                Json::Object(attributes) => case.context = context::of_fields(attributes),
                _ => return Err("context: must be an object".to_owned()),
            },
            "variant" if given.is_null() => case.variant = Some(None),
            "variant" => case.variant = Some(Some(text(given)?)),
            "value" => case.value = Some(value_of_json(&given)),
            "reason" => {
                let word = word(&text(given)?);
                let known =
                    Reason::from_str_name(&word).filter(|reason| *reason != Reason::Unspecified);
                case.reason = Some(known.ok_or_else(|| {
                    format!(
                        "reason: '{word}' is not valid; {}",
                        suggestion(
                            &word,
                            &[
                                "STATIC",
                                "TARGETING_MATCH",
                                "SPLIT",
                                "DEFAULT",
                                "DISABLED",
                                "TRIPPED",
                                "STALE",
                                "ERROR"
                            ]
                        )
                    )
                })?);
            }
            "error" => {
                let word = word(&text(given)?);
                let known = EvaluationError::from_str_name(&word)
                    .filter(|error| *error != EvaluationError::Unspecified);
                case.error = Some(known.ok_or_else(|| {
                    let known = [
                        "FLAG_NOT_FOUND",
                        "TYPE_MISMATCH",
                        "GENERAL",
                        "PARSE_ERROR",
                        "NOT_READY",
                    ];

                    format!(
                        "error: '{word}' is not valid; {}",
                        suggestion(&word, &known)
                    )
                })?);
            }
            other => {
                return Err(format!(
                    "'{other}' is not known; {}",
                    suggestion(other, FIELDS)
                ));
            }
        }
    }

    if case.flag.is_empty() {
        return Err("flag: is missing".to_owned());
    }
    if case.variant.is_none()
        && case.value.is_none()
        && case.reason.is_none()
        && case.error.is_none()
    {
        return Err("has no expectation; add a variant, value, reason or error".to_owned());
    }

    if let Some(unit) = unit {
        case.context
            .fields
            .insert("targetingKey".to_owned(), unit.into());
    }

    Ok(case)
}

/// One of the table's own fields in any letter case; other names stay as they are.
fn own_name(name: &str) -> &str {
    FIELDS
        .iter()
        .copied()
        .find(|field| field.eq_ignore_ascii_case(name))
        .unwrap_or(name)
}

fn word(text: &str) -> String {
    text.trim().to_ascii_uppercase().replace([' ', '-'], "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_csv(text: &str) -> Result<Vec<Case>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        of_table(file.path())
    }

    #[test]
    fn the_three_forms_say_the_same() {
        let json = r#"[{"flag": "f", "unit": "u1", "context": {"country": "DE", "age": 18}, "variant": "on", "reason": "targeting match"},
            {"flag": "f", "variant": null, "value": {"a": 1}, "error": "general"}]"#;
        let yaml = "cases:\n- {flag: f, unit: u1, context: {country: DE, age: 18}, variant: 'on', reason: TARGETING_MATCH}\n\
                    - {flag: f, variant: null, value: {a: 1}, error: GENERAL}\n";
        let csv = "flag,unit,variant,value,reason,error,country,context.age\n\
                   f,u1,on,,targeting_match,,DE,18\nf,,null,\"{\"\"a\"\":1}\",,GENERAL,,\n";
        let first = of_json(json).unwrap();
        assert_eq!(of_json(yaml).unwrap(), first);
        let places = |cases: Vec<Case>| -> Vec<Case> {
            cases
                .into_iter()
                .map(|case| Case {
                    name: String::new(),
                    ..case
                })
                .collect()
        };

        assert_eq!(places(of_csv(csv).unwrap()), places(first.clone()));
        assert_eq!(first[0].context.fields["targetingKey"], "u1".into());
        assert_eq!(
            (first[1].variant.clone(), first[0].reason),
            (Some(None), Some(Reason::TargetingMatch))
        );
    }

    #[test]
    fn a_column_that_nearly_names_an_expectation_is_found() {
        let slips = [
            "flag",
            "Variant",
            "variants",
            "reson",
            "region",
            "context.values",
        ];
        let columns = slips.map(str::to_owned);
        assert_eq!(misspelt_columns(&columns), [("reson", "reason")]);
    }

    #[test]
    fn cells_keep_their_types() {
        let cases = of_csv("flag;variant;price;tags\nf;on;19,5;a,b\n").unwrap();
        assert_eq!(cases[0].context.fields["price"], Value::from(19.5_f64));
        assert_eq!(cases[0].context.fields["tags"], Value::from("a,b"));
        let first = "{\"flag\": \"f\", \"value\": 1}\n".repeat(20_000);
        let cases = of_csv(&(first + r#"{"flag": "f", "value": 1, "zip": "12345"}"#)).unwrap();
        assert_eq!(cases[20_000].context.fields["zip"], Value::from("12345"));
    }

    #[test]
    fn a_version_keeps_its_last_zero() {
        let cases = of_csv("flag,variant,app_version,price\nf,on,2.10,2.10\n").unwrap();
        assert_eq!(cases[0].context.fields["app_version"], Value::from("2.10"));
        assert_eq!(cases[0].context.fields["price"], Value::from(2.1_f64));
    }

    #[test]
    fn long_ids_keep_their_digits() {
        let csv = of_csv("flag,variant,org.id\nf,on,1152921504606846977\n").unwrap();
        let yaml = "- {flag: f, variant: a, context: {org: {id: 1152921504606846977}}}";
        let expected = value_of_json(&serde_json::json!({ "id": "1152921504606846977" }));
        assert_eq!(csv[0].context.fields["org"], expected);
        assert_eq!(of_json(yaml).unwrap()[0].context.fields["org"], expected);
    }

    #[test]
    fn faults_name_the_case_and_the_fix() {
        for (text, part) in [
            ("7", "a list of cases"),
            (r#"[{"flag": "f"}]"#, "case 1: has no expectation"),
            (r#"[{"variant": "on"}]"#, "case 1: flag: is missing"),
            (
                r#"[{"flag": "f", "varient": "on"}]"#,
                "did you mean 'variant'?",
            ),
            (
                r#"[{"flag": "f", "reason": "STATIK"}]"#,
                "did you mean 'STATIC'?",
            ),
            (
                r#"[{"flag": "f", "error": "PARSE"}]"#,
                "known: FLAG_NOT_FOUND",
            ),
            (
                r#"[{"flag": "f", "variant": 7}]"#,
                "variant: '7' is not text",
            ),
        ] {
            let error = of_json(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }

        assert!(
            of_csv("flag,context,variant\nf,7,on\n")
                .unwrap_err()
                .contains("line 2: context")
        );
    }
}
