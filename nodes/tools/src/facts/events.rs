//! Reads a team's own table of events, exposures or users, for loads and queries.

use featureops_datafile::values::Zone;
use featureops_datafile::{Options, Row, Table, same_name};
use featureops_evaluation::ANONYMOUS_ID_ATTRIBUTE;
use featureops_proto::v1;
use prost_types::value::Kind;
use serde_json::Value as Json;

use crate::render::value_of_json;

const USER: &[&str] = &["user_id", "userId", "unit", "user", "targetingKey"];
const NAME: &[&str] = &["event", "event_name", "eventName", "metric"];
const TIME: &[&str] = &["time", "event_time", "eventTime", "timestamp", "created_at", "date"];
/// As in a Segment event, these stand in for a missing value.
const AMOUNT: &[&str] = &["value", "revenue", "total"];
const ID: &[&str] = &["id", "event_id", "eventId", "message_id", "messageId"];

/// The columns that the user chose. Others are found by their usual names.
#[derive(Debug, Clone, Default)]
pub struct Chosen {
    pub user: Option<String>,
    pub time: Option<String>,
    pub value: Option<String>,
    /// Together they are an event's id, and every row needs one and a time. Empty: the usual name. `None`: ids are not read.
    pub ids: Option<Vec<String>>,
}

/// What metrics take a property for. Text files do not say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Type {
    Unknown,
    Text,
    Boolean,
    Number,
    /// Text, in which `NULL` is none.
    Id,
    /// JSON, because a metric reads a property inside it.
    Nested,
}

/// What a table's rows are for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Purpose {
    #[default]
    Query,
    /// They are stored, and each needs a time.
    Load,
    /// Each holds a user's attributes.
    Users,
}

/// Converts rows to events. Columns without another meaning are properties.
#[derive(Debug, Default)]
pub struct EventColumns {
    chosen: Chosen,
    purpose: Purpose,
    zone: Option<Zone>,
    /// Some metric reads the events' own values.
    needs_value: bool,
    /// A table or a row may lack an id.
    has_optional_ids: bool,
    count: usize,
    user: usize,
    name: Option<usize>,
    value: Option<usize>,
    time: Option<usize>,
    ids: Vec<usize>,
    properties: Vec<(String, usize, Type)>,
    /// By the name of a property.
    types: Vec<(String, Type)>,
}

impl EventColumns {
    pub fn new(chosen: Chosen) -> Self {
        let purpose = if chosen.ids.is_some() { Purpose::Load } else { Purpose::Query };
        Self { chosen, purpose, ..Self::default() }
    }

    pub(super) fn for_load(chosen: Chosen) -> Self {
        Self { purpose: Purpose::Load, ..Self::new(chosen) }
    }

    pub(super) fn needing_ids(self, are_needed: bool) -> Self {
        Self { has_optional_ids: !are_needed, ..self }
    }

    /// For a table in which all columns but the user's are attributes.
    #[doc(hidden)]
    pub fn for_users() -> Self {
        Self { purpose: Purpose::Users, ..Self::default() }
    }

    /// Reads times without a zone in this one.
    #[doc(hidden)]
    #[must_use]
    pub fn in_zone(self, zone: Option<Zone>) -> Self {
        Self { zone, ..self }
    }

    /// Reads a column under this spelling, whatever its own letter case.
    #[doc(hidden)]
    pub fn spell(&mut self, name: &str) {
        self.types.push((name.to_owned(), Type::Unknown));
    }

    /// The columns that are properties, with their places.
    pub(super) fn properties(&self) -> impl Iterator<Item = (&String, usize)> {
        self.properties.iter().map(|(name, at, _)| (name, *at))
    }

    /// Adds what identifies the header row.
    pub fn options(&self, options: Options) -> Options {
        Options { expected: vec![self.chosen.user.as_deref().unwrap_or("user_id").to_owned()], ..options }
    }

    /// Whether rows name their events.
    pub fn has_names(table: &Table) -> bool {
        NAME.iter().any(|name| table.find(name).is_some())
    }

    /// Maps the columns, if there are new ones.
    pub fn update(&mut self, table: &Table) -> Result<(), String> {
        let (all, chosen) = (table.columns(), &self.chosen);
        if self.count == all.len() {
            return Ok(());
        }
        let find = |chosen: Option<&String>, usual: &[&str]| {
            let name = chosen
                .map(String::as_str)
                .or_else(|| usual.iter().copied().find(|own| table.find(own).is_some()));
            name.map(|name| table.column(name)).transpose()
        };
        let missing = |name: &str, option: &str| {
            let fix = if self.purpose == Purpose::Load {
                format!("; name yours with {option}")
            } else {
                String::new()
            };
            format!("has no column {name}; it has: {:.500}{fix}", all.join(", "))
        };
        self.user = find(chosen.user.as_ref(), USER)?.ok_or_else(|| missing("user_id", "--user-column"))?;
        if self.purpose != Purpose::Users {
            (self.name, self.time) = (find(None, NAME)?, find(chosen.time.as_ref(), TIME)?);
            self.value = find(chosen.value.as_ref(), if self.needs_value { AMOUNT } else { &["value"] })?;
        }
        if self.purpose == Purpose::Load {
            self.time.ok_or_else(|| missing("time", "--time-column"))?;
        }
        if let Some(names) = &chosen.ids {
            self.ids = names.iter().map(|name| table.column(name)).collect::<Result<_, _>>()?;
            if names.is_empty() {
                self.ids.extend(find(None, ID)?);
            }
            if self.ids.is_empty() && !self.has_optional_ids {
                return Err(missing("id", "--id-column"));
            }
        }
        // A metric may read another value column by its name too.
        let own_value = self.value.filter(|at| chosen.value.is_none() && table.find("value") == Some(*at));
        let taken = [Some(self.user), self.name, self.time, own_value];
        let others =
            all.iter().zip(0..).filter(|(name, at)| !(name.is_empty() || taken.contains(&Some(*at))));
        let property = |(name, at): (&String, usize)| {
            let bare = name.strip_prefix("attribute.").or_else(|| name.strip_prefix("attributes."));
            let name = bare.unwrap_or(name);
            let is_meant =
                |own: &str| own == name || same_name(own, name) && !all.iter().any(|other| other == own);
            match self
                .types
                .iter()
                .filter(|(own, _)| is_meant(own))
                .max_by_key(|(own, kind)| (*kind, own == name))
            {
                Some((own, kind)) => (own.clone(), at, *kind),
                None if name == ANONYMOUS_ID_ATTRIBUTE => (name.to_owned(), at, Type::Id),
                None => (name.to_owned(), at, Type::Unknown),
            }
        };
        (self.properties, self.count) = (others.map(property).collect(), all.len());
        Ok(())
    }

    /// Reads properties as a metric does: under its spelling, and with the types that it compares or adds up.
    pub fn follow(&mut self, metric: &v1::Metric) {
        let compared = metric.filter.iter().map(|condition| {
            let kind = match condition.values.first().and_then(|value| value.kind.as_ref()) {
                Some(Kind::StringValue(_)) => Type::Text,
                Some(Kind::BoolValue(_)) => Type::Boolean,
                _ => Type::Unknown,
            };
            (condition.attribute.clone(), kind)
        });
        let read: Vec<(String, Type)> =
            compared.chain([(metric.value_property.clone(), Type::Number)]).collect();
        let outer =
            read.iter().filter_map(|(name, _)| Some((name.split_once('.')?.0.to_owned(), Type::Nested)));
        self.types.extend(outer.chain(read.iter().cloned()));
        self.needs_value |= match metric.kind() {
            v1::metric::Kind::Mean => ["", "value"].contains(&metric.value_property.as_str()),
            v1::metric::Kind::Proportion => !metric.has_definition() || metric.value_property == "value",
            _ => false,
        };
    }

    fn property(&self, row: Row<'_>, &(_, column, kind): &(String, usize, Type)) -> Result<Json, String> {
        let raw = row.raw(column);
        let guess = || {
            // A number in the file's own notation, such as 1.234,5. An id with leading zeros stays text, and so does the
            // country NO if it is stored.
            let is_padded = raw.starts_with('0') && raw.bytes().all(|byte| byte.is_ascii_digit());
            let is_word = self.purpose != Purpose::Query && !raw.bytes().any(|byte| byte.is_ascii_digit());
            let number = (!is_padded && !is_word).then(|| row.number(column).ok().flatten()).flatten();
            number.map_or_else(|| row.json(column), Into::into)
        };
        Ok(match kind {
            Type::Number => row.number(column)?.into(),
            Type::Nested => serde_json::from_str(raw).unwrap_or_else(|_| row.json(column)),
            _ if !row.is_untyped(column) => row.json(column),
            Type::Text => raw.into(),
            Type::Id => row.text(column).into(),
            Type::Boolean => row.boolean(column)?.into(),
            Type::Unknown => guess(),
        })
    }

    /// The event's name is empty if the row has none.
    pub fn event(&self, row: Row<'_>) -> Result<v1::Outcome, String> {
        let event_time = self.time.map(|column| {
            let time = row.event_time(column)?.ok_or("has no time")?;
            let zoned = self.zone.as_ref().zip(row.text(column)).map(|(zone, text)| zone.apply(text, time));
            zoned.unwrap_or(Ok(time)).map_err(|reason| format!("its time {reason}"))
        });
        let present = self.properties.iter().filter(|(_, column, _)| row.has(*column));
        let properties = present.map(|own| Ok((own.0.clone(), value_of_json(&self.property(row, own)?))));
        let ids = self
            .ids
            .iter()
            .map(|column| row.text(*column).map(str::trim).map(without_fraction).ok_or("has no id"));
        Ok(v1::Outcome {
            unit: row.text(self.user).map(without_fraction).ok_or("has no user id")?.to_owned(),
            metric: self.name.and_then(|column| row.text(column)).unwrap_or_default().trim().to_owned(),
            value: self.value.map(|column| row.number(column)).transpose()?.flatten(),
            event_time: event_time.transpose()?,
            attributes: properties.collect::<Result<_, String>>()?,
            receipt: String::new(),
            id: match ids.collect::<Result<Vec<_>, _>>() {
                Err(_) if self.has_optional_ids => String::new(),
                ids => ids?.join("\t"),
            },
        })
    }
}

/// A data frame writes the id 17 as `17.0` on a night when the column has a gap.
fn without_fraction(text: &str) -> &str {
    text.strip_suffix(".0").filter(|whole| whole.bytes().all(|byte| byte.is_ascii_digit())).unwrap_or(text)
}
