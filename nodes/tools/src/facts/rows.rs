//! Converts table rows to outcomes and exposures.

use std::collections::BTreeMap;

use featureops_datafile::{Row, Table};
use featureops_proto::v1;
use featureops_text::nearest::suggestion;
use featureops_values::{context, id, json};
use prost_types::Timestamp;
use serde_json::Value as Json;

pub const OUTCOME_COLUMNS: &[&str] = &[
    "unit",
    "metric",
    "value",
    "event_time",
    "eventTime",
    "receipt",
    "attributes",
    "id",
];
pub const EXPOSURE_COLUMNS: &[&str] = &[
    "unit",
    "variant",
    "experiment",
    "event_time",
    "eventTime",
    "receipt",
    "forced",
    "attributes",
];

/// Where an event's fields are in the table.
#[derive(Debug, Default)]
pub struct Columns {
    count: usize,
    fields: BTreeMap<&'static str, usize>,
    attributes: Vec<(String, usize)>,
}

impl Columns {
    /// Maps any new columns. An unknown one is an error, so that `vlaue` does not become the default value.
    pub fn update(&mut self, table: &Table, known: &[&'static str]) -> Result<(), String> {
        for (index, name) in table.columns().iter().enumerate().skip(self.count) {
            // Data frames write their row index without a name.
            if name.is_empty() {
                continue;
            }
            table.column(name)?;
            if let Some(attribute) = name
                .strip_prefix("attribute.")
                .or_else(|| name.strip_prefix("attributes."))
            {
                self.attributes.push((attribute.to_owned(), index));
                continue;
            }

            let field = known
                .iter()
                .find(|field| table.find(field) == Some(index))
                .ok_or_else(|| {
                    format!(
                        "column '{name}' is not known; {} (name an event attribute attribute.NAME)",
                        suggestion(name, known)
                    )
                })?;

            if self.fields.insert(field, index).is_some() {
                return Err(format!("column '{name}' is spelled in two ways; use one"));
            }
        }

        self.count = table.columns().len();
        Ok(())
    }

    fn index(&self, row: Row<'_>, field: &str) -> Option<usize> {
        self.fields
            .get(field)
            .copied()
            .filter(|index| row.has(*index))
    }

    /// The name of a resource or variant, which may well be `None` or `null`. The server rejects unknown ones.
    fn name(
        &self,
        row: Row<'_>,
        field: &str,
        default: Option<&str>,
    ) -> Result<Option<String>, String> {
        match self.index(row, field) {
            Some(index) if row.is_nested(index) => Err(format!("{field} must be text or a number")),
            index => Ok(index
                .map(|index| row.raw(index).trim())
                .filter(|name| !name.is_empty())
                .or(default)
                .map(str::to_owned)),
        }
    }

    fn text(&self, row: Row<'_>, field: &str) -> Result<Option<String>, String> {
        match self.index(row, field) {
            Some(index) if row.is_nested(index) => Err(format!("{field} must be text or a number")),
            index => Ok(index.and_then(|index| row.text(index)).map(str::to_owned)),
        }
    }

    fn unit(&self, row: Row<'_>) -> Result<String, String> {
        let unit = self
            .index(row, "unit")
            .map_or(Ok(None), |index| row.id(index))?;
        Ok(unit.ok_or("has no user")?.to_owned())
    }

    /// Empty if the event has none.
    fn event_id(&self, row: Row<'_>) -> Result<String, String> {
        let Some(cell) = self.text(row, "id")? else {
            return Ok(String::new());
        };
        id::of_event(&cell)
            .map(str::to_owned)
            .map_err(|flaw| format!("id {flaw}"))
    }

    fn event_time(&self, row: Row<'_>) -> Result<Option<Timestamp>, String> {
        let time = |field| {
            self.index(row, field)
                .map_or(Ok(None), |index| row.event_time(index))
        };
        match (time("event_time")?, time("eventTime")?) {
            (Some(_), Some(_)) => Err("event_time and eventTime are the same: give one".to_owned()),
            (one, other) => Ok(one.or(other)),
        }
    }

    fn attributes(&self, row: Row<'_>) -> Result<BTreeMap<String, prost_types::Value>, String> {
        let mut attributes: serde_json::Map<String, Json> = match self
            .index(row, "attributes")
            .and_then(|index| row.text(index))
        {
            Some(text) => json::read(text.as_bytes(), |cell| serde_json::from_slice(cell))
                .map_err(|_| "attributes must be a JSON object")?,
            None => serde_json::Map::new(),
        };

        for (name, index) in self.attributes.iter().filter(|(_, index)| row.has(*index)) {
            attributes.extend(
                Some((name.clone(), row.json(*index)))
                    .filter(|(_, value)| value.as_str() != Some("")),
            );
        }

        Ok(context::of_fields(attributes).fields)
    }

    pub fn outcome(&self, row: Row<'_>, metric: Option<&str>) -> Result<v1::Outcome, String> {
        let missing = "has a null or empty value; write the number, or leave the column out to count 1 per row";
        let value = match self.index(row, "value") {
            Some(index) => Some(row.number(index)?.ok_or(missing)?),
            None => None,
        };
        Ok(v1::Outcome {
            metric: self
                .name(row, "metric", metric)?
                .ok_or("has no metric; add the column or --metric")?,
            unit: self.unit(row)?,
            value,
            event_time: self.event_time(row)?,
            attributes: self.attributes(row)?,
            receipt: self.text(row, "receipt")?.unwrap_or_default(),
            id: self.event_id(row)?,
            ..v1::Outcome::default()
        })
    }

    pub fn exposure(&self, row: Row<'_>, experiment: Option<&str>) -> Result<v1::Exposure, String> {
        Ok(v1::Exposure {
            experiment: self
                .name(row, "experiment", experiment)?
                .ok_or("has no experiment; add the column or --experiment")?,
            unit: self.unit(row)?,
            variant: self.name(row, "variant", None)?.ok_or("has no variant")?,
            event_time: self.event_time(row)?,
            attributes: self.attributes(row)?,
            receipt: self.text(row, "receipt")?.unwrap_or_default(),
            forced: self
                .index(row, "forced")
                .map_or(Ok(None), |index| row.boolean(index))?
                .unwrap_or(false),
            ..v1::Exposure::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use featureops_datafile::Options;
    use featureops_text::format::value_of_json;
    use serde_json::json;

    use super::*;

    fn first(text: &str) -> Result<v1::Outcome, String> {
        let mut table = Table::from_bytes(text, &Options::default())?;
        let mut columns = Columns::default();
        columns.update(&table, OUTCOME_COLUMNS)?;
        columns.outcome(table.next_row()?.unwrap(), Some("m"))
    }

    #[test]
    fn a_missing_value_does_not_count_as_one() {
        for text in [
            r#"{"unit":"u","value":""}"#,
            r#"{"unit":"u","value":null}"#,
            "unit;value\nu;NA\n",
        ] {
            assert!(first(text).unwrap_err().contains("empty value"), "{text}");
        }
        assert_eq!(first(r#"{"unit":"u"}"#).unwrap().value, None);
        assert_eq!(first("Unit;Value\nu;2,5\n").unwrap().value, Some(2.5));
        assert_eq!(first("unit,value\nNULL,1\n").unwrap_err(), "has no user");
    }

    #[test]
    fn an_outcome_as_json_prints_it_can_be_sent() {
        let plain = first(r#"{"unit":"u","event_time":"2026-01-02T03:04:05Z"}"#).unwrap();
        assert!(plain.event_time.is_some());
        assert_eq!(
            plain,
            first(r#"{"unit":"u","eventTime":"2026-01-02T03:04:05Z"}"#).unwrap()
        );
        assert!(
            first(r#"{"unit":"u","event_time":1768478400,"eventTime":1768478401}"#)
                .unwrap_err()
                .contains("give one")
        );
    }

    #[test]
    fn unknown_and_duplicate_columns_are_rejected() {
        assert!(
            first("unit,vlaue\nu1,1\n")
                .unwrap_err()
                .contains("did you mean 'value'?")
        );
        assert!(
            first(r#"{"unti":"u1"}"#)
                .unwrap_err()
                .contains("did you mean 'unit'?")
        );
        assert!(
            first("unit,unit\n1,2\n")
                .unwrap_err()
                .contains("two columns")
        );
    }

    #[test]
    fn attributes_keep_their_types() {
        let csv = first("unit,attribute.pre,attribute.zip\n7,3.5,01067\n").unwrap();
        assert_eq!(csv.attributes["pre"], value_of_json(&json!(3.5)));
        assert_eq!(
            csv,
            first(r#"{"unit":7,"attributes":{"zip":"01067"},"attribute.pre":3.5}"#).unwrap()
        );
    }
}
