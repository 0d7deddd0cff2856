//! Opens a table, or the JSON answer to a Prometheus range query as one.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use featureops_datafile::{Options, Table, reading};
use featureops_terminal::session::progress;
use serde_json::{Map, Value};

/// The bytes in which an answer shows its `data` field.
const HEAD_BYTES: u64 = 256;
const MAX_BYTES: u64 = 1 << 30;

/// As Prometheus writes it: `up{job="shop"}`.
fn series_name(labels: &Map<String, Value>) -> String {
    let pairs: Vec<String> = labels
        .iter()
        .filter(|(name, _)| *name != "__name__")
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    match (
        labels.get("__name__").and_then(Value::as_str),
        pairs.is_empty(),
    ) {
        (name, true) => name.unwrap_or("value").to_owned(),
        (name, false) => format!("{}{{{}}}", name.unwrap_or_default(), pairs.join(",")),
    }
}

/// The answer as CSV with one column per series. `None` if the bytes are something else.
fn to_csv(bytes: &[u8]) -> Option<Result<String, String>> {
    let answer: Value = serde_json::from_str(&reading::decode(bytes).ok()?).ok()?;
    let data = answer.get("data")?;
    if data.get("resultType")? != "matrix" {
        return Some(Err(
            "is the answer to an instant query; save one from /api/v1/query_range".to_owned(),
        ));
    }

    // Thanos and VictoriaMetrics answer with the data of the stores that they could reach.
    let warning = answer.pointer("/warnings/0").and_then(Value::as_str);
    if warning.is_some() || answer.get("isPartial") == Some(&Value::Bool(true)) {
        let said = warning.map(|text| format!(" ({text:.300})"));
        progress(&format!(
            "warning: the server marked this answer as possibly incomplete{}",
            said.unwrap_or_default()
        ));
    }

    let all = data.get("result")?.as_array()?;
    let mut text = "timestamp".to_owned();
    let mut rows = BTreeMap::<i64, Vec<&str>>::new();
    for (column, series) in all.iter().enumerate() {
        text += &format!(
            ",\"{}\"",
            series_name(series.get("metric")?.as_object()?).replace('"', "\"\"")
        );

        for sample in series
            .get("values")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            let time_ms = (1e3 * sample.get(0)?.as_f64()?).round() as i64;
            let value = sample.get(1)?.as_str()?;
            let row = rows.entry(time_ms).or_insert_with(|| vec![""; all.len()]);
            *row.get_mut(column)? = if value.parse::<f64>().is_ok_and(f64::is_finite) {
                value
            } else {
                ""
            };
        }
    }

    for (time_ms, row) in &rows {
        text += &format!("\n{},{}", *time_ms as f64 / 1e3, row.join(","));
    }
    Some(if rows.is_empty() {
        Err("is the answer to a query that matched no samples".to_owned())
    } else {
        Ok(text)
    })
}

pub fn open(path: &Path, options: &Options) -> Result<Table, String> {
    // A pipe can be read only once.
    let is_pipe = !path.is_file();
    let mut source = reading::open(path)?;
    let mut head = Vec::new();
    let is_read = source
        .by_ref()
        .take(HEAD_BYTES)
        .read_to_end(&mut head)
        .is_ok();

    let may_be_answer = String::from_utf8_lossy(&head).contains("\"data\"");
    if !is_read || (!is_pipe && !may_be_answer) {
        return Table::open(path, options);
    }
    let bytes = reading::read_within(
        head.as_slice().chain(source),
        MAX_BYTES,
        "aggregate it or choose a shorter period",
    )?;

    match may_be_answer.then(|| to_csv(&bytes)).flatten() {
        Some(text) => Table::from_bytes(text?, &Options::default()),
        None if is_pipe => Table::from_bytes(bytes, options),
        None => Table::open(path, options),
    }
}
