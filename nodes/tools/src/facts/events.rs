//! Reads a team's own table of events, for `event load` and `query --events`.

use featureops_datafile::{Options, Row, Table};
use featureops_proto::v1;

use crate::render::value_of_json;

const USER: &[&str] = &["user_id", "userId", "unit", "user", "targetingKey"];
const NAME: &[&str] = &["event", "event_name", "eventName", "metric"];
const TIME: &[&str] = &["time", "event_time", "eventTime", "timestamp", "created_at", "date"];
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

/// Converts rows to events. Columns without another meaning are properties.
#[derive(Debug, Default)]
pub struct EventColumns {
    chosen: Chosen,
    count: usize,
    user: usize,
    name: Option<usize>,
    value: Option<usize>,
    time: Option<usize>,
    ids: Vec<usize>,
    properties: Vec<(String, usize)>,
}

impl EventColumns {
    pub fn new(chosen: Chosen) -> Self {
        Self { chosen, ..Self::default() }
    }

    /// Adds what identifies the header row.
    pub fn options(&self, options: Options) -> Options {
        Options { expected: vec![self.chosen.user.as_deref().unwrap_or("user_id").to_owned()], ..options }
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
            let fix = chosen.ids.as_ref().map(|_| format!("; name yours with {option}")).unwrap_or_default();
            format!("has no column {name}; it has: {:.500}{fix}", all.join(", "))
        };
        self.user = find(chosen.user.as_ref(), USER)?.ok_or_else(|| missing("user_id", "--user-column"))?;
        (self.name, self.time) = (find(None, NAME)?, find(chosen.time.as_ref(), TIME)?);
        self.value = find(chosen.value.as_ref(), &["value"])?;
        if let Some(names) = &chosen.ids {
            self.time.ok_or_else(|| missing("time", "--time-column"))?;
            self.ids = names.iter().map(|name| table.column(name)).collect::<Result<_, _>>()?;
            if names.is_empty() {
                self.ids.push(find(None, ID)?.ok_or_else(|| missing("id", "--id-column"))?);
            }
        }
        // A metric may read the chosen value column by its name too.
        let taken = [Some(self.user), self.name, self.time, self.value.filter(|_| chosen.value.is_none())];
        let others =
            all.iter().zip(0..).filter(|(name, at)| !(name.is_empty() || taken.contains(&Some(*at))));
        let property = |(name, at): (&String, usize)| {
            let bare = name.strip_prefix("attribute.").or_else(|| name.strip_prefix("attributes."));
            (bare.unwrap_or(name).to_owned(), at)
        };
        (self.properties, self.count) = (others.map(property).collect(), all.len());
        Ok(())
    }

    /// Gives properties the spelling that metrics use, where they differ only in letter case and separators.
    pub fn respell<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for name in names {
            if self.properties.iter().all(|(own, _)| own != name)
                && let Some((own, _)) =
                    self.properties.iter_mut().find(|(own, _)| featureops_datafile::same_name(own, name))
            {
                name.clone_into(own);
            }
        }
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The event's name is empty if the row has none.
    pub fn event(&self, row: Row<'_>) -> Result<v1::Outcome, String> {
        let event_time = self.time.map(|column| row.event_time(column)?.ok_or("has no time".to_owned()));
        let property = |(name, column): &(String, usize)| {
            // A number in the file's own notation, such as 1.234,5. An id with leading zeros stays text.
            let (column, raw) = (*column, row.raw(*column));
            let is_padded = raw.starts_with('0') && raw.bytes().all(|byte| byte.is_ascii_digit());
            let is_text = is_padded || !row.is_untyped(column) || name == "anonymousId";
            let number = row.number(column).ok().flatten().filter(|_| !is_text);
            (name.clone(), value_of_json(&number.map_or_else(|| row.json(column), Into::into)))
        };
        let ids = self.ids.iter().map(|column| row.text(*column).map(plain_id).ok_or("has no id"));
        Ok(v1::Outcome {
            unit: row.text(self.user).ok_or("has no user id")?.to_owned(),
            metric: self.name.and_then(|column| row.text(column)).unwrap_or_default().trim().to_owned(),
            value: self.value.map(|column| row.number(column)).transpose()?.flatten(),
            event_time: event_time.transpose()?,
            attributes: self.properties.iter().filter(|(_, at)| row.has(*at)).map(property).collect(),
            receipt: String::new(),
            id: ids.collect::<Result<Vec<_>, _>>()?.join("\t"),
        })
    }
}

/// A data frame writes the id 17 as `17.0` on a night when the column has a gap.
fn plain_id(text: &str) -> &str {
    let text = text.trim();
    text.strip_suffix(".0").filter(|whole| whole.bytes().all(|byte| byte.is_ascii_digit())).unwrap_or(text)
}
