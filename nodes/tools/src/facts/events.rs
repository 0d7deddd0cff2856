//! Reads a team's own table of events, exposures or users, for loads and queries.

use std::borrow::Cow;
use std::collections::BTreeMap;

use featureops_datafile::values::{self, Zone};
use featureops_datafile::{Options, Row, Table};
use featureops_evaluation::ANONYMOUS_ID_ATTRIBUTE;
use featureops_history::tables::coverage::VALUE;
use featureops_proto::v1;
use featureops_text::format::value_of_json;
use featureops_values::id;
use featureops_values::time::{event_time, has_zone};

use super::date_order::DateOrder;
use super::property::{Property, Type};
use super::versions::Spellings;

/// A table without users is one of visitors.
const USER: &[&str] = &[
    "user_id",
    "unit",
    "user",
    "targeting_key",
    ANONYMOUS_ID_ATTRIBUTE,
];
const VISITOR: &[&str] = &[
    ANONYMOUS_ID_ATTRIBUTE,
    "attribute.anonymousId",
    "attributes.anonymousId",
];
const NAME: &[&str] = &["event", "event_name", "metric"];
const TIME: &[&str] = &["time", "event_time", "timestamp", "created_at", "date"];
/// As in a Segment event, these stand in for a missing value.
const AMOUNT: &[&str] = &["value", "revenue", "total"];
const ID: &[&str] = &["id", "event_id", "message_id"];
/// What is wrong with a row that names neither a user nor a visitor.
pub const GUEST: &str = "has no user id; to leave out guests, add --skip-guests";
/// Whether times name their zone is checked in one of so many rows.
const ZONE_SAMPLE: u64 = 64;

/// The columns that the user chose. Others are found by their usual names.
#[derive(Debug, Clone, Default)]
pub struct Chosen {
    pub user: Option<String>,
    pub time: Option<String>,
    pub value: Option<String>,
    /// Together they are an event's id, and every row needs one and a time. Empty: the usual name. `None`: ids are not read.
    pub ids: Option<Vec<String>>,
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
    chosen_visitor: Option<String>,
    chosen_name: Option<String>,
    date_order: Option<DateOrder>,
    zone: Option<Zone>,
    /// Some metric reads the events' own values.
    needs_value: bool,
    /// A table or a row may lack an id.
    has_optional_ids: bool,
    count: usize,
    user: Option<usize>,
    visitor: Option<usize>,
    name: Option<usize>,
    value: Option<usize>,
    time: Option<usize>,
    ids: Vec<usize>,
    /// With their columns.
    properties: Vec<(Property, usize)>,
    uses: Vec<Property>,
    /// The rows that were observed, and by column those of them that had a value.
    rows: u64,
    filled_rows: Vec<u64>,
    has_local_times: bool,
    /// By column, the numbers that may be versions.
    spellings: BTreeMap<usize, Spellings>,
}

impl EventColumns {
    pub fn new(chosen: Chosen) -> Self {
        let purpose = if chosen.ids.is_some() {
            Purpose::Load
        } else {
            Purpose::Query
        };
        Self {
            chosen,
            purpose,
            ..Self::default()
        }
    }

    pub(super) fn for_load(chosen: Chosen) -> Self {
        Self {
            purpose: Purpose::Load,
            ..Self::new(chosen)
        }
    }

    pub(super) fn with_visitor_column(self, chosen_visitor: Option<String>) -> Self {
        Self {
            chosen_visitor,
            ..self
        }
    }

    pub(super) fn with_event_column(self, chosen_name: Option<String>) -> Self {
        Self {
            chosen_name,
            ..self
        }
    }

    pub(super) fn with_date_order(self, date_order: Option<DateOrder>) -> Self {
        Self { date_order, ..self }
    }

    pub(super) fn needing_ids(self, are_needed: bool) -> Self {
        Self {
            has_optional_ids: !are_needed,
            ..self
        }
    }

    /// For a table in which all columns but the user's are attributes.
    pub fn for_users(user: Option<String>) -> Self {
        Self {
            purpose: Purpose::Users,
            ..Self::new(Chosen {
                user,
                ..Chosen::default()
            })
        }
    }

    /// Reads times without a zone in this one.
    #[must_use]
    pub fn in_zone(self, zone: Option<Zone>) -> Self {
        Self { zone, ..self }
    }

    /// Reads a column under this spelling, whatever its own.
    pub fn spell(&mut self, name: &str) {
        self.uses.push(Property::category(name, Type::Unknown));
    }

    /// Reads a column as the id that an experiment is randomized by, so that `007` stays apart from `7`.
    pub fn read_as_id(&mut self, attribute: &str) {
        if !attribute.is_empty() {
            self.uses.push(Property::new(attribute, Type::Id));
        }
    }

    /// Reads columns under the names that the history keeps, and under those that experiments are randomized by.
    pub(super) fn follow_node(&mut self, terms: &v1::PrepareLoadResponse) {
        self.uses.extend(
            terms
                .kept_attributes
                .iter()
                .map(|name| Property::category(name, Type::Unused)),
        );
        for attribute in &terms.unit_attributes {
            self.read_as_id(attribute);
        }
    }

    /// The columns that are properties, with their places.
    pub(super) fn properties(&self) -> impl Iterator<Item = (&String, usize)> {
        self.properties
            .iter()
            .map(|(property, column)| (&property.name, *column))
    }

    /// Adds what identifies the header row.
    pub fn options(&self, options: Options) -> Options {
        Options {
            expected: vec![self.chosen.user.as_deref().unwrap_or("user_id").to_owned()],
            ..options
        }
    }

    /// Whether rows name their events.
    pub fn has_names(table: &Table) -> bool {
        NAME.iter().any(|name| table.find(name).is_some())
    }

    /// Maps the columns, if there are new ones.
    pub fn update(&mut self, table: &Table) -> Result<(), String> {
        let all = table.columns();
        let chosen = &self.chosen;
        if self.count == all.len() {
            return Ok(());
        }
        let find = |chosen: Option<&String>, usual: &[&str]| {
            let name = chosen.map(String::as_str).or_else(|| {
                usual
                    .iter()
                    .copied()
                    .find(|column_name| table.find(column_name).is_some())
            });

            name.map(|name| table.column(name)).transpose()
        };

        let missing = |name: &str, option: &str| {
            format!(
                "has no column {name}; it has: {:.500}; name yours with {option}",
                all.join(", ")
            )
        };

        self.user = find(chosen.user.as_ref(), USER)?;
        if self.purpose != Purpose::Users {
            self.visitor = find(self.chosen_visitor.as_ref(), VISITOR)?;
            self.name = find(self.chosen_name.as_ref(), NAME)?;
            self.time = find(chosen.time.as_ref(), TIME)?;
            self.value = find(
                chosen.value.as_ref(),
                if self.needs_value { AMOUNT } else { &["value"] },
            )?;
        }

        self.user
            .or(self.visitor)
            .ok_or_else(|| missing("user_id", "--user-column"))?;
        if self.purpose == Purpose::Load {
            self.time.ok_or_else(|| missing("time", "--time-column"))?;
        }
        if let Some(names) = &chosen.ids {
            self.ids = names
                .iter()
                .map(|name| table.column(name))
                .collect::<Result<_, _>>()?;

            if names.is_empty() {
                self.ids.extend(find(None, ID)?);
            }
            if self.ids.is_empty() && !self.has_optional_ids {
                return Err(missing("id", "--id-column"));
            }
        }

        // A metric may read another value column by its name too.
        let own_value = self
            .value
            .filter(|at| chosen.value.is_none() && table.find("value") == Some(*at));
        let taken = [self.user, self.name, self.time, own_value];
        let others = all
            .iter()
            .zip(0..)
            .filter(|(name, at)| !(name.is_empty() || taken.contains(&Some(*at))));

        let property = |(name, column): (&String, usize)| match self.visitor {
            Some(visitor) if visitor == column => {
                (Property::new(ANONYMOUS_ID_ATTRIBUTE, Type::Id), column)
            }
            _ => (Property::of_column(name, all, &self.uses), column),
        };

        self.properties = others.map(property).collect();
        self.count = all.len();
        Ok(())
    }

    /// Reads properties as a metric does: under its spelling, and with the types that it compares or adds up.
    pub fn follow(&mut self, metric: &v1::Metric) {
        let compared = metric.filter.iter().map(Property::of_condition);
        for property in compared.chain([Property::new(&metric.value_property, Type::Number)]) {
            self.uses.extend(
                property
                    .name
                    .split_once('.')
                    .map(|(outer, _)| Property::new(outer, Type::Nested)),
            );
            self.uses.push(property);
        }
        self.needs_value |= match metric.kind() {
            v1::metric::Kind::Mean => ["", "value"].contains(&metric.value_property.as_str()),
            v1::metric::Kind::Proportion => {
                !metric.has_definition() || metric.value_property == "value"
            }
            _ => false,
        };
    }

    pub(super) fn has_value_column(&self) -> bool {
        self.value.is_some()
    }

    pub(super) fn user<'a>(&self, row: Row<'a>) -> Option<&'a str> {
        row.text(self.user?)
    }

    /// The column of the user's id, or else of the visitor's. `None` if the row has neither.
    pub fn unit_column(&self, row: Row<'_>) -> Option<usize> {
        let mut columns = [self.user, self.visitor].into_iter().flatten();
        columns.find(|column| row.text(*column).is_some())
    }

    /// Notes a row for [`Self::version_warnings`].
    pub fn watch_versions(&mut self, row: Row<'_>) {
        for (property, column) in &self.properties {
            if let Some(number) = property.doubtful_number(row, *column) {
                let spellings = self.spellings.entry(*column).or_default();
                spellings.add(number, row.raw(*column).trim());
            }
        }
    }

    /// Names the columns in which values such as 2.1 and 2.10 became one segment.
    #[must_use]
    pub fn version_warnings(&self, table: &Table) -> Vec<String> {
        self.spellings
            .iter()
            .filter_map(|(column, spellings)| spellings.warning(table.columns().get(*column)?))
            .collect()
    }

    /// Counts a row for [`Self::layout`] and [`Self::version_warnings`].
    pub(super) fn observe(&mut self, row: Row<'_>) {
        self.watch_versions(row);
        if self.rows.is_multiple_of(ZONE_SAMPLE) && !self.has_local_times {
            self.has_local_times = self.time_text(row).is_some_and(|text| !has_zone(&text));
        }
        self.rows += 1;
        self.filled_rows.resize(self.count, 0);
        for (column, filled) in self.filled_rows.iter_mut().enumerate() {
            *filled += u64::from(row.text(column).is_some());
        }
    }

    /// How the observed rows were read. `None` if there were none.
    pub(super) fn layout(&self, table: &Table) -> Option<v1::TableLayout> {
        let name = |column: Option<usize>| {
            column
                .and_then(|column| table.columns().get(column).cloned())
                .unwrap_or_default()
        };

        let mut columns: BTreeMap<&str, usize> = self
            .properties()
            .map(|(name, column)| (name.as_str(), column))
            .collect();

        columns.extend(self.value.map(|column| (VALUE, column)));
        let rows_per_value = |(name, column): (&&str, &usize)| {
            let filled = *self
                .filled_rows
                .get(*column)
                .filter(|filled| **filled < self.rows)?;

            Some(((*name).to_owned(), self.rows / filled.max(1)))
        };

        let zone = self
            .zone
            .as_ref()
            .map_or_else(|| "UTC".to_owned(), Zone::to_string);

        (self.rows > 0).then(|| v1::TableLayout {
            properties: columns.keys().map(|name| (*name).to_owned()).collect(),
            rows_per_value: columns.iter().filter_map(rows_per_value).collect(),
            omits_nulls: table.is_sparse(),
            user_column: name(self.user),
            visitor_column: name(self.visitor),
            time_column: name(self.time),
            value_column: name(self.value),
            id_columns: self.ids.iter().map(|column| name(Some(*column))).collect(),
            time_zone: if self.has_local_times {
                zone
            } else {
                String::new()
            },
        })
    }

    fn attributes(&self, row: Row<'_>) -> Result<BTreeMap<String, prost_types::Value>, String> {
        let mut attributes = BTreeMap::new();
        for (property, column) in self
            .properties
            .iter()
            .filter(|(_, column)| row.has(*column))
        {
            let cell = property.read(row, *column, self.purpose != Purpose::Query)?;
            // A loaded row's fingerprint includes its empty cells.
            if self.purpose == Purpose::Load || cell.as_ref().is_some_and(|cell| !cell.is_null()) {
                attributes.insert(
                    property.name.clone(),
                    cell.as_ref().map(value_of_json).unwrap_or_default(),
                );
            }
        }
        Ok(attributes)
    }

    /// The row's event as releases before 0.1.3 loaded it, where they kept a missing value's text. `None` if it is the same.
    pub(super) fn with_missing_values_as_text(
        &self,
        row: Row<'_>,
        event: &v1::Outcome,
    ) -> Option<v1::Outcome> {
        let mut earlier = None;
        for (property, column) in self
            .properties
            .iter()
            .filter(|(_, column)| row.is_untyped(*column))
        {
            let was_text = if self.visitor == Some(*column) {
                row.text(*column).is_none()
                    && row
                        .table()
                        .columns()
                        .get(*column)
                        .is_some_and(|name| !name.ends_with(ANONYMOUS_ID_ATTRIBUTE))
            } else {
                let is_missing = event
                    .attributes
                    .get(&property.name)
                    .is_some_and(|value| value.kind.is_none());

                is_missing && !row.raw(*column).is_empty()
            };

            if was_text {
                let earlier = earlier.get_or_insert_with(|| event.clone());
                earlier
                    .attributes
                    .insert(property.name.clone(), row.raw(*column).into());
            }
        }

        earlier
    }

    /// The row's time as text. With a date order, its year comes first.
    fn time_text<'a>(&self, row: Row<'a>) -> Option<Cow<'a, str>> {
        let text = row.text(self.time?)?;
        let reordered = self
            .date_order
            .and_then(|order| order.with_year_first(text));

        Some(reordered.map_or(Cow::Borrowed(text), Cow::Owned))
    }

    fn event_time(&self, row: Row<'_>, column: usize) -> Result<prost_types::Timestamp, String> {
        let text = self.time_text(row).ok_or("has no time")?;
        if let Some(time) = self.zone.as_ref().and_then(|zone| zone.abbreviated(&text)) {
            return Ok(time);
        }
        let time = event_time(&text).map_err(|reason| {
            let name = row.table().columns().get(column).map_or("", String::as_str);
            let needs_order =
                self.purpose == Purpose::Load && DateOrder::Dmy.with_year_first(&text).is_some();
            let hint = if needs_order {
                ", or add --date-order dmy or mdy"
            } else {
                ""
            };

            format!(
                "column '{name}': '{}' {reason}{hint}",
                values::excerpt(row.raw(column))
            )
        })?;

        match &self.zone {
            Some(zone) => zone
                .apply(&text, time)
                .map_err(|reason| format!("its time {reason}")),
            None => Ok(time),
        }
    }

    /// The cells that identify the row's event. They may be of any type, such as a time and an amount.
    fn event_id(&self, row: Row<'_>) -> Result<String, String> {
        let mut parts = Vec::with_capacity(self.ids.len());
        for column in &self.ids {
            let cell = match row.text(*column) {
                Some(cell) => cell.trim(),
                None if self.has_optional_ids => return Ok(String::new()),
                None => return Err("has no id".to_owned()),
            };
            parts.push(id::of_event(cell).map_err(|flaw| row.invalid(*column, flaw.as_str()))?);
        }
        Ok(parts.join("\t"))
    }

    /// The event's name is empty if the row has none.
    pub fn event(&self, row: Row<'_>) -> Result<v1::Outcome, String> {
        let event_time = self.time.map(|column| self.event_time(row, column));
        let unit_column = self.unit_column(row).ok_or("has no user id")?;

        Ok(v1::Outcome {
            unit: row.raw_id(unit_column)?.to_owned(),
            metric: self
                .name
                .and_then(|column| row.text(column))
                .unwrap_or_default()
                .trim()
                .to_owned(),
            value: self
                .value
                .map(|column| row.number(column))
                .transpose()?
                .flatten(),
            event_time: event_time.transpose()?,
            attributes: self.attributes(row)?,
            id: self.event_id(row)?,
            ..v1::Outcome::default()
        })
    }
}
