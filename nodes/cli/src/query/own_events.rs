//! Reads the table of `--events`.

use std::path::Path;

use featureops_datafile::{Options, Row, Table};
use featureops_proto::v1;
use prost::Message;

use crate::failure::Failure;
use crate::render::value_of_json;
use crate::table_args::{RowReport, TableArgs, in_file};

const USER: &[&str] = &["user_id", "userId", "unit", "user", "targetingKey"];
const NAME: &[&str] = &["event", "event_name", "metric"];
const TIME: &[&str] = &["time", "event_time", "eventTime", "timestamp", "created_at", "date"];
const MAX_ROWS: usize = 5_000_000;
const BATCH_BYTES: usize = 256 << 10;

struct Columns {
    user: Option<usize>,
    name: Option<usize>,
    value: Option<usize>,
    time: Option<usize>,
    count: usize,
}

impl Columns {
    fn of(table: &Table) -> Self {
        let find = |names: &[&str]| names.iter().find_map(|name| table.find(name));
        Self {
            user: find(USER),
            name: find(NAME),
            value: find(&["value"]),
            time: find(TIME),
            count: table.columns().len(),
        }
    }

    fn event(&self, row: Row<'_>, default_name: Option<&str>) -> Result<v1::Outcome, String> {
        let present = |column: Option<usize>| column.filter(|column| row.has(*column));
        let text = |column| present(column).and_then(|column| row.text(column));
        let event_time = present(self.time).map(|column| row.time(column)).transpose()?.flatten();
        if self.time.is_some() && event_time.is_none() {
            return Err("has no time".to_owned());
        }
        let is_property = |column: &usize| {
            row.has(*column) && ![self.user, self.name, self.value, self.time].contains(&Some(*column))
        };
        let property = |column: usize| {
            // A number in the file's own notation, such as 1.234,5. An id with leading zeros stays text.
            let json = row.json(column);
            let is_padded =
                row.raw(column).starts_with('0') && row.raw(column).bytes().all(|byte| byte.is_ascii_digit());
            let number = row.number(column).ok().flatten().filter(|_| row.is_untyped(column) && !is_padded);
            (
                row.table().columns().get(column).cloned().unwrap_or_default(),
                value_of_json(&number.map_or(json, Into::into)),
            )
        };
        Ok(v1::Outcome {
            unit: text(self.user).ok_or("has no user id")?.to_owned(),
            metric: text(self.name)
                .or(default_name)
                .ok_or("has no event name; add the column event, or ask for one --metric")?
                .to_owned(),
            value: present(self.value).map(|column| row.number(column)).transpose()?.flatten(),
            event_time,
            attributes: (0..self.count).filter(is_property).map(property).collect(),
            receipt: String::new(),
            id: String::new(),
        })
    }
}

/// The rows as encoded requests, which take a fraction of the memory of decoded ones.
pub fn read(path: &Path, args: &TableArgs, default_name: Option<&str>) -> Result<Vec<Vec<u8>>, Failure> {
    let invalid = in_file(path);
    let mut table = Table::open(path, &Options { expected: vec!["user_id".to_owned()], ..args.options() })
        .map_err(invalid)?;
    let (mut columns, mut batches, mut rows) = (Columns::of(&table), vec![Vec::new()], 0);
    let report = RowReport::read(&mut table, path, |row| {
        if columns.count != row.table().columns().len() {
            columns = Columns::of(row.table());
        }
        if columns.user.is_none() {
            return Err(invalid(format!(
                "has no column user_id; it has: {}",
                row.table().columns().join(", ")
            )));
        }
        rows += 1;
        if rows > MAX_ROWS {
            return Err(invalid(
                "has more than 5,000,000 rows; sum them by user first, or use --sql".to_owned(),
            ));
        }
        Ok(columns.event(row, default_name).map(|event| {
            // Concatenated messages decode as one, with their lists joined.
            let encoded =
                v1::QueryExperimentRequest { events: vec![event], ..v1::QueryExperimentRequest::default() }
                    .encode_to_vec();
            match batches.last_mut().filter(|batch| batch.len() < BATCH_BYTES) {
                Some(batch) => batch.extend(encoded),
                None => batches.push(encoded),
            }
        }))
    })?;
    if report.malformed > 0 {
        let mut failure = invalid(format!("{} of {} rows are malformed", report.malformed, report.rows));
        failure.notes = report.errors;
        return Err(failure);
    }
    if rows == 0 {
        return Err(invalid("has no rows".to_owned()));
    }
    Ok(batches)
}

/// A batch that [`read`] encoded.
pub fn decode(batch: Vec<u8>) -> v1::QueryExperimentRequest {
    v1::QueryExperimentRequest::decode(bytes::Bytes::from(batch)).unwrap_or_default()
}
