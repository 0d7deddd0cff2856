//! The columns of an export, and its rows in batches.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use featureops_proto::v1::export_column::Type;
use featureops_proto::v1::{ExportColumn, ExportValues};
use featureops_values::json::Json;
use prost_types::Value;
use prost_types::value::Kind;

use super::{Other, SEVERAL, User, Users, numbers};
use crate::json;
use crate::plan::Plan;

const MAX_ATTRIBUTES: usize = 200;
/// Users come in the order of their hashes, so a name that is not among the first so many is rare.
const MAX_NAMES: usize = 10_000;
/// A batch ends once it is this large.
const BATCH_BYTES: usize = 1 << 20;

/// A metric that gets columns, and whom the result counts under it.
#[derive(Debug, Clone)]
pub struct Counted {
    pub metric: String,
    /// The least follow-up of a group in the metric's sums.
    pub minutes: u32,
}

enum Field {
    Hash,
    SignedInHash,
    Variant,
    ExposureTime,
    Cohort,
    Value {
        /// Among a user's numbers.
        at: usize,
        least_minutes: u32,
        /// How much less than a group's follow-up the metric's loads cover.
        lag_minutes: u32,
    },
    OtherVariant(usize),
    /// An index into [`UserTable::attributes`].
    Attribute(usize),
}

struct Column {
    name: String,
    kind: Type,
    field: Field,
}

impl Column {
    fn new(name: impl Into<String>, kind: Type, field: Field) -> Self {
        Self {
            name: name.into(),
            kind,
            field,
        }
    }
}

/// How often an attribute occurs, and whether it is ever anything but a number.
#[derive(Default)]
struct Seen {
    objects: u64,
    has_text: bool,
}

/// An export. As an iterator, it gives its rows in batches, column by column.
pub struct UserTable {
    users: Users,
    columns: Vec<Column>,
    variants: Vec<String>,
    others: Vec<Other>,
    attributes: Vec<String>,
    /// The attributes that got no column, at least.
    pub omitted_attributes: usize,
    /// Numbers for each user.
    width: usize,
    next_row: usize,
}

/// The most common attributes by name, and the number of the others.
fn common_attributes(objects: &[Box<[u8]>]) -> (Vec<(String, Seen)>, usize) {
    let mut all = BTreeMap::<String, Seen>::new();
    for (name, value) in objects.iter().flat_map(|object| json::all(object)) {
        let is_absent = matches!(value.kind, None | Some(Kind::NullValue(_)));
        let has_room = all.len() < MAX_NAMES || all.contains_key(&name);
        if has_room && !is_absent && !name.starts_with('#') {
            let seen = all.entry(name).or_default();
            seen.objects += 1;
            seen.has_text |= !matches!(value.kind, Some(Kind::NumberValue(_)));
        }
    }

    let mut common = Vec::from_iter(all);
    let omitted = common.len().saturating_sub(MAX_ATTRIBUTES);
    common.sort_by_key(|(_, seen)| Reverse(seen.objects));
    common.truncate(MAX_ATTRIBUTES);
    common.sort_by(|a, b| a.0.cmp(&b.0));
    (common, omitted)
}

fn metric_columns(plan: &Plan, counted: &[Counted]) -> Vec<Column> {
    let mut columns = Vec::new();
    let mut first = 0;
    for metric in &plan.metrics {
        let count = numbers(plan, metric);
        let prefixes: &[&str] = match metric.outcomes() {
            1 => &["metric", "before_metric"],
            _ => &[
                "metric",
                "denominator",
                "before_metric",
                "before_denominator",
            ],
        };

        if let Some(counted) = counted.iter().find(|counted| counted.metric == metric.key) {
            for (at, prefix) in (first..first + count).zip(prefixes) {
                let field = Field::Value {
                    at,
                    least_minutes: counted.minutes,
                    lag_minutes: metric.lag_minutes(&plan.subject),
                };
                let name = format!("{prefix}_{}", metric.key);
                columns.push(Column::new(name, Type::Number, field));
            }
        }
        first += count;
    }

    columns
}

/// A list is written as JSON.
fn attribute_text(value: &Value) -> Option<String> {
    match value.kind.as_ref()? {
        Kind::ListValue(_) | Kind::StructValue(_) => serde_json::to_string(&Json(value)).ok(),
        _ => json::label(value),
    }
}

impl UserTable {
    /// `plan` and `others` are those that `users` were collected with.
    #[must_use]
    pub fn new(users: Users, plan: &Plan, others: Vec<Other>, counted: &[Counted]) -> Self {
        let mut columns = vec![Column::new("user_hash", Type::Integer, Field::Hash)];
        if plan.subject.unit_attribute.is_empty() {
            let field = Field::SignedInHash;
            columns.push(Column::new("signed_in_hash", Type::Integer, field));
        }
        columns.extend([
            Column::new("variant", Type::Text, Field::Variant),
            Column::new("exposure_time", Type::Time, Field::ExposureTime),
            Column::new("cohort", Type::Integer, Field::Cohort),
        ]);
        columns.extend(metric_columns(plan, counted));

        let (attributes, omitted_attributes) = common_attributes(&users.objects);
        for (at, (name, seen)) in attributes.iter().enumerate() {
            let kind = if seen.has_text {
                Type::Text
            } else {
                Type::Number
            };
            let name = format!("attribute_{name}");
            columns.push(Column::new(name, kind, Field::Attribute(at)));
        }
        for (at, other) in others.iter().enumerate() {
            let name = format!("experiment_{}", other.key);
            columns.push(Column::new(name, Type::Text, Field::OtherVariant(at)));
        }

        Self {
            users,
            columns,
            variants: plan.subject.variants.clone(),
            others,
            attributes: attributes.into_iter().map(|(name, _)| name).collect(),
            omitted_attributes,
            width: plan
                .metrics
                .iter()
                .map(|metric| numbers(plan, metric))
                .sum(),
            next_row: 0,
        }
    }

    #[must_use]
    pub fn columns(&self) -> Vec<ExportColumn> {
        let describe = |column: &Column| ExportColumn {
            name: column.name.clone(),
            r#type: column.kind.into(),
        };
        self.columns.iter().map(describe).collect()
    }

    #[must_use]
    pub fn rows(&self) -> u64 {
        self.users.rows.len() as u64
    }

    /// The users who did not fit.
    #[must_use]
    pub fn rows_left(&self) -> u64 {
        self.users.left
    }

    /// Where the next export continues, if users are left.
    #[must_use]
    pub fn last_hash(&self) -> Option<i64> {
        let last = self.users.rows.last().filter(|_| self.users.left > 0);
        last.map(|user| user.hash)
    }

    fn other_variant(&self, at: usize) -> Option<String> {
        let cell = self.next_row * self.others.len() + at;
        match *self.users.other_arms.get(cell)? {
            SEVERAL => Some("(several)".to_owned()),
            arm => self.others.get(at)?.variants.get(usize::from(arm)).cloned(),
        }
    }

    /// Adds the next row's value of one column.
    fn push(
        &self,
        column: &Column,
        user: &User,
        attributes: &[Option<Value>],
        to: &mut ExportValues,
    ) {
        let group = self.users.groups.get(usize::from(user.group));
        let group = group.copied().unwrap_or_default();
        match column.field {
            Field::Hash => to.integers.push(user.hash),
            Field::SignedInHash => to.integers.push(user.signed_in_hash),
            Field::ExposureTime => to.integers.push(user.time_ms),
            Field::Cohort => to.integers.push(group.cohort.into()),
            Field::Variant => {
                let variant = self.variants.get(usize::from(user.arm));
                to.texts.push(variant.cloned().unwrap_or_default());
            }
            Field::OtherVariant(at) => to.texts.push(self.other_variant(at).unwrap_or_default()),
            Field::Value {
                at,
                least_minutes,
                lag_minutes,
            } => {
                let counts = group.followed_minutes.saturating_sub(lag_minutes) >= least_minutes;
                let value = self.users.values.get(self.next_row * self.width + at);
                let value = value.copied().filter(|_| counts);
                to.numbers.push(value.unwrap_or(f64::NAN));
            }
            Field::Attribute(at) => {
                let value = attributes.get(at).and_then(Option::as_ref);
                if column.kind == Type::Text {
                    let text = value.and_then(attribute_text);
                    to.texts.push(text.unwrap_or_default());
                } else {
                    to.numbers
                        .push(match value.and_then(|value| value.kind.as_ref()) {
                            Some(Kind::NumberValue(number)) => *number,
                            _ => f64::NAN,
                        });
                }
            }
        }
    }
}

impl Iterator for UserTable {
    type Item = Vec<ExportValues>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = vec![ExportValues::default(); self.columns.len()];
        let mut attributes = vec![None; self.attributes.len()];
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(user) = self.users.rows.get(self.next_row)
        {
            let object = self.users.objects.get(user.object as usize);
            let object: &[u8] = object.map_or(&[], AsRef::as_ref);
            json::pick(object, &self.attributes, &mut attributes);
            for (column, values) in self.columns.iter().zip(&mut batch) {
                self.push(column, user, &attributes, values);
                bytes += size_of::<f64>() + values.texts.last().map_or(0, String::len);
            }
            self.next_row += 1;
        }

        (bytes > 0).then_some(batch)
    }
}
