//! Reads a cell as the metrics that use its column expect it. Text files do not say what type a cell has.

use featureops_datafile::values::{is_missing, is_missing_category};
use featureops_datafile::{Row, same_name};
use featureops_proto::v1;
use featureops_values::number::long_id;
use featureops_values::{id, json};
use prost_types::value::Kind;
use serde_json::Value as Json;

use super::versions::{is_dotted, names_a_version};

/// Where a column has several uses, the last of these decides.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    /// Nothing reads it yet.
    #[default]
    Unused,
    Unknown,
    /// A filter asks whether it has a value.
    Optional,
    Text,
    Number,
    /// It outranks a number, because a metric can add up booleans too.
    Boolean,
    Id,
    /// JSON, because a metric reads a property inside it.
    Nested,
}

/// A name under which a column is read, and what it is taken for.
#[derive(Debug, Clone, Default)]
pub(super) struct Property {
    pub name: String,
    kind: Type,
    /// Texts that a filter compares it with, although they usually stand for a missing value.
    literals: Vec<String>,
    /// Its values may tell segments apart, as versions do.
    is_category: bool,
}

impl Property {
    pub fn new(name: &str, kind: Type) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            literals: Vec::new(),
            is_category: false,
        }
    }

    /// An attribute that results may be broken down by.
    pub fn category(name: &str, kind: Type) -> Self {
        Self {
            is_category: true,
            ..Self::new(name, kind)
        }
    }

    pub fn of_condition(condition: &v1::Condition) -> Self {
        let values = || {
            condition
                .values
                .iter()
                .filter_map(|value| value.kind.as_ref())
        };

        let kind = match values().next() {
            None => Type::Optional,
            Some(Kind::StringValue(_)) => Type::Text,
            Some(Kind::BoolValue(_)) => Type::Boolean,
            Some(_) => Type::Unknown,
        };

        let literals = values().filter_map(|value| match value {
            Kind::StringValue(text) if is_missing(text) => Some(text.clone()),
            _ => None,
        });

        Self {
            name: condition.attribute.clone(),
            kind,
            literals: literals.collect(),
            // In a filter, a version of two parts looks like a fraction.
            is_category: values()
                .any(|value| matches!(value, Kind::NumberValue(number) if number.fract() != 0.0)),
        }
    }

    /// The use of a column. It takes another spelling unless a column has exactly that.
    pub fn of_column(column: &str, all_columns: &[String], uses: &[Self]) -> Self {
        let name = column
            .strip_prefix("attribute.")
            .or_else(|| column.strip_prefix("attributes."))
            .unwrap_or(column);

        let is_meant = |used: &&Self| {
            used.name == name || same_name(&used.name, name) && !all_columns.contains(&used.name)
        };
        let best = uses.iter().filter(is_meant).max_by_key(|used| {
            (
                used.kind,
                used.name == name,
                used.name.eq_ignore_ascii_case(name),
            )
        });

        let literals = uses
            .iter()
            .filter(is_meant)
            .flat_map(|used| used.literals.clone())
            .collect();

        Self {
            literals,
            is_category: uses.iter().filter(is_meant).any(|used| used.is_category),
            ..best
                .cloned()
                .unwrap_or_else(|| Self::new(name, Type::Unused))
        }
    }

    /// `None` for text that stands for a missing value. With `keeps_words`, the country `NO` is not taken for a boolean.
    pub fn read(
        &self,
        row: Row<'_>,
        column: usize,
        keeps_words: bool,
    ) -> Result<Option<Json>, String> {
        let raw = row.raw(column);
        let guess = || {
            // A number in the file's own notation, such as 1.234,5. An id with leading zeros stays text.
            let is_padded = raw.starts_with('0') && raw.bytes().all(|byte| byte.is_ascii_digit());
            let is_word = keeps_words && !raw.bytes().any(|byte| byte.is_ascii_digit());
            let number = (!is_padded && !is_word)
                .then(|| row.number(column).ok().flatten())
                .flatten();
            number.map_or_else(|| row.json(column), Into::into)
        };

        let stands_for_none = if self.kind == Type::Optional {
            is_missing(raw)
        } else {
            is_missing_category(raw)
        };

        Ok(Some(match self.kind {
            Type::Number => row.number(column)?.into(),
            Type::Id if row.is_untyped(column) => row.id(column)?.into(),
            Type::Id if long_id(raw).is_none() => row.id(column).map(|_| row.json(column))?,
            Type::Boolean if row.is_untyped(column) => row.boolean(column)?.into(),
            _ if stands_for_none
                && row.is_untyped(column)
                && !self.literals.iter().any(|text| text == raw) =>
            {
                return Ok(None);
            }
            Type::Nested => json::read(raw.as_bytes(), |cell| serde_json::from_slice(cell))
                .unwrap_or_else(|_| row.json(column)),
            // As a number, a long id would be rounded.
            _ if long_id(raw).is_some() => raw.into(),
            _ if !row.is_untyped(column) => row.json(column),
            Type::Text => id::protected_text(raw).unwrap_or(raw).into(),
            // As a number, the version 1.10 would be 1.1.
            _ if is_dotted(raw) && names_a_version(&self.name) => raw.into(),
            _ => guess(),
        }))
    }

    /// The number that [`Self::read`] makes of a cell that may be a version instead.
    pub fn doubtful_number(&self, row: Row<'_>, column: usize) -> Option<f64> {
        let is_doubtful = self.is_category
            && matches!(self.kind, Type::Unused | Type::Unknown | Type::Optional)
            && row.is_untyped(column)
            && is_dotted(row.raw(column))
            && !names_a_version(&self.name);
        if !is_doubtful {
            return None;
        }

        row.number(column).ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use featureops_datafile::{Options, Table};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_version_stays_text_and_an_amount_is_a_number() {
        let text = "APP_VERSION,osVersion,release,versionName,conversion,price\n2.10,17.0,1.9,3.20,2.10,2.10\n";
        let mut table = Table::from_bytes(text, &Options::default()).unwrap();
        let row = table.next_row().unwrap().unwrap();
        let names = row.table().columns();
        let read = |(column, name): (usize, &String)| {
            let property = Property::of_column(name, names, &[]);
            property.read(row, column, true).unwrap().unwrap()
        };

        let cells: Json = names.iter().enumerate().map(read).collect();
        assert_eq!(cells, json!(["2.10", "17.0", "1.9", "3.20", 2.1, 2.1]));
    }
}
