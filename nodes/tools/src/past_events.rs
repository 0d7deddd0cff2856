//! Measures a baseline and the traffic in a file of past events, as if a test had begun with the file's first row.
//!
//! A user joins that test with their first row, and their rows count for one window from then on.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use featureops_datafile::{Row, Table};
use featureops_proto::internal::units::DAY_SECONDS;
use featureops_terminal::failure::Failure;
use featureops_terminal::table_args::{TableArgs, in_file, print_notes};
use featureops_text::format::{count_text, plural};
use featureops_text::span::span_text;

const USER_COLUMNS: [&str; 7] = [
    "user_id",
    "user",
    "unit",
    "targeting_key",
    "customer_id",
    "visitor_id",
    "anonymous_id",
];
const TIME_COLUMNS: [&str; 5] = ["time", "event_time", "timestamp", "created_at", "date"];
const EVENT_COLUMNS: [&str; 3] = ["event", "event_name", "event_type"];
/// Each takes 24 bytes of memory.
const MAX_ROWS: usize = 50_000_000;
const MAX_DAYS: i64 = 3_660;
/// With fewer users who have a value, the variance is a guess.
const ENOUGH_CONVERTERS: u64 = 100;
/// A period without rows is named if it lasts this many days, and the file's average would have put so many rows into it.
const GAP_DAYS: i64 = 7;
const GAP_ROWS: i64 = 20;

#[derive(Debug, Args)]
pub struct PastArgs {
    /// Column of --file that identifies the user [default: user_id, or another usual name].
    #[arg(long, value_name = "COLUMN")]
    user_column: Option<String>,
    /// Column of --file with each row's time [default: time, or another usual name].
    #[arg(long, value_name = "COLUMN")]
    time_column: Option<String>,
    /// Column of --file to sum per user, such as an order's total. An empty cell is 0 [default: each row counts as 1].
    #[arg(long, value_name = "COLUMN")]
    value: Option<String>,
    /// Plan for the share of users with a --value other than 0, and not for the sum. Without --value, this is the default.
    #[arg(long)]
    conversion: bool,
    /// All users in the period of --file, if only some have a row. For a file of orders, these are the visitors.
    #[arg(long, value_name = "USERS", value_parser = parse_users)]
    visitors: Option<u64>,
    #[command(flatten)]
    table: TableArgs,
}

fn parse_users(text: &str) -> Result<u64, &'static str> {
    crate::counts::whole_number(text).ok_or("must be a whole number, such as 250000")
}

/// What a file says about a future test.
#[derive(Debug)]
pub struct Past {
    /// Per user.
    pub mean: f64,
    pub variance: f64,
    pub is_rate: bool,
    /// The users whose whole window lies in the file.
    pub users: u64,
    /// New users on each whole day. Empty without times.
    pub daily: Vec<f64>,
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Copy)]
struct Event {
    user: u64,
    seconds: i64,
    value: f64,
}

struct Columns {
    user: usize,
    time: Option<usize>,
    value: Option<usize>,
    /// The names of events, if every row counts as a conversion.
    event: Option<usize>,
}

impl Columns {
    fn of(table: &Table, args: &PastArgs) -> Result<Self, String> {
        let find = |given: Option<&str>, usual: &[&str]| match given {
            Some(name) => table.column(name).map(Some),
            None => Ok(usual.iter().find_map(|name| table.find(name))),
        };
        let user = find(args.user_column.as_deref(), &USER_COLUMNS)?.ok_or_else(|| {
            format!(
                "has no column user_id; name the user's with --user-column (its columns are {})",
                table.columns().join(", ")
            )
        })?;

        Ok(Self {
            user,
            time: find(args.time_column.as_deref(), &TIME_COLUMNS)?,
            value: find(args.value.as_deref(), &[])?,
            event: find(None, &EVENT_COLUMNS)?.filter(|_| args.value.is_none()),
        })
    }

    /// Says which columns were read, because most are chosen by their names.
    fn note(&self, table: &Table) -> String {
        let name = |column: usize| table.columns().get(column).map_or("", String::as_str);
        let times = self
            .time
            .map(|column| format!(", and times from {}", name(column)))
            .unwrap_or_default();
        let counted = match self.value {
            Some(_) => "",
            None => " Every row counts as a conversion.",
        };
        format!("Users are read from {}{times}.{counted}", name(self.user))
    }

    /// Refuses a row whose event is not that of the earlier rows.
    fn check_event(&self, row: Row<'_>, first: &mut Option<String>) -> Result<(), String> {
        let Some(event) = self.event.and_then(|column| row.text(column)) else {
            return Ok(());
        };
        let first = first.get_or_insert_with(|| event.to_owned());
        if first.as_str() == event {
            return Ok(());
        }
        Err(row.error(&format!(
            "has the event '{event:.40}' after '{first:.40}', and both would count as conversions; keep only the rows of one event, or name a column with --value"
        )))
    }

    /// `None` for a row without a user.
    fn event(&self, row: Row<'_>) -> Result<Option<Event>, String> {
        let in_row = |message: String| row.error(&message);
        let Some(user) = row.id(self.user).map_err(in_row)? else {
            return Ok(None);
        };
        let seconds = match self.time {
            Some(column) => {
                let time = row.event_time(column).map_err(in_row)?;
                time.ok_or_else(|| row.error("has no time; fill it in, or remove the row"))?
                    .seconds
            }
            None => 0,
        };
        let value = match self.value {
            Some(column) => row.number(column).map_err(in_row)?.unwrap_or(0.0),
            None => 1.0,
        };

        Ok(Some(Event {
            user: xxhash_rust::xxh3::xxh3_64(user.as_bytes()),
            seconds,
            value,
        }))
    }
}

fn date_text(seconds: i64) -> String {
    let time = featureops_proto::timestamp(seconds * 1_000);
    format!("{:.10}", time.to_string())
}

/// Names the longest period without rows, unless chance explains it. One stray row would otherwise thin the traffic unnoticed.
fn gap_note(events: &[Event], days: i64) -> Option<String> {
    let with_rows: BTreeSet<i64> = events
        .iter()
        .map(|event| event.seconds.div_euclid(DAY_SECONDS))
        .collect();
    let neighbors = with_rows.iter().zip(with_rows.iter().skip(1));
    let (before, after) = neighbors.max_by_key(|(before, after)| **after - **before)?;
    let empty_days = after - before - 1;
    let rows = i64::try_from(events.len()).ok()?;

    (empty_days >= GAP_DAYS && empty_days * rows >= GAP_ROWS * days).then(|| {
        format!(
            "The file has no row between {} and {}, and these {empty_days} days count as days without users. If that is wrong, remove the rows before or after them.",
            date_text(before * DAY_SECONDS),
            date_text(after * DAY_SECONDS)
        )
    })
}

/// Sums over the users who have a row.
#[derive(Debug, Default)]
struct Totals {
    users: u64,
    /// New users by the day since the first row.
    arrivals: BTreeMap<i64, u64>,
    /// The users whose window is complete. The sums below are theirs.
    complete: u64,
    converters: u64,
    sum: f64,
    squares: f64,
}

impl Totals {
    /// `events` are sorted by user and time, and lie between `start` and `end`. Without a window, all rows count.
    fn of(events: &[Event], start: i64, end: i64, window: Option<i64>, is_rate: bool) -> Self {
        let mut totals = Self::default();
        for rows in events.chunk_by(|one, other| one.user == other.user) {
            let joined = rows.first().map_or(start, |row| row.seconds);
            let day = (joined - start) / DAY_SECONDS;
            totals.users += 1;
            *totals.arrivals.entry(day).or_default() += 1;
            if window.is_some_and(|window| end - joined < window) {
                continue;
            }

            let counted = rows
                .iter()
                .filter(|row| window.is_none_or(|window| row.seconds - joined < window));
            let has_converted = counted.clone().any(|row| row.value != 0.0);
            let value: f64 = if is_rate {
                f64::from(has_converted)
            } else {
                counted.map(|row| row.value).sum()
            };

            totals.complete += 1;
            totals.converters += u64::from(has_converted);
            totals.sum += value;
            totals.squares += value * value;
        }
        totals
    }
}

impl PastArgs {
    /// The rows by user and time, and whether they have times.
    fn read(&self, path: &Path, notes: &mut Vec<String>) -> Result<(Vec<Event>, bool), String> {
        let mut table = Table::open(path, &self.table.options())?;
        let columns = Columns::of(&table, self)?;
        let mut events = Vec::new();
        let mut without_user = 0;
        let mut first_event = None;
        while let Some(row) = table.next_row()? {
            columns.check_event(row, &mut first_event)?;
            match columns.event(row)? {
                Some(event) => events.push(event),
                None => without_user += 1,
            }
            if events.len() > MAX_ROWS {
                let most = count_text(MAX_ROWS as u64);
                return Err(format!("has more than {most} rows; give a shorter period"));
            }
        }

        print_notes(&table);
        if events.is_empty() {
            return Err("has no row with a user".to_owned());
        }
        notes.push(columns.note(&table));
        if without_user > 0 {
            notes.push(format!(
                "Left out: {} without a user.",
                plural(without_user, "row")
            ));
        }
        if columns.time.is_none() {
            notes.push("The file has no column of times, so all of a user's rows count, whatever the window. Name it with --time-column.".to_owned());
        }

        events.sort_unstable_by_key(|event| (event.user, event.seconds));
        Ok((events, columns.time.is_some()))
    }

    /// How many users each one in the file stands for.
    fn scale(&self, totals: &Totals, notes: &mut Vec<String>) -> Result<f64, String> {
        let in_file = plural(totals.users, "user");
        match self.visitors {
            Some(visitors) if visitors < totals.users => Err(format!(
                "has {in_file}, more than --visitors {visitors}; give all users of its period"
            )),
            Some(visitors) => {
                notes.push("A user's window is taken to begin with their first row. If users visit long before that, a test sees a lower baseline.".to_owned());
                Ok(visitors as f64 / totals.users as f64)
            }
            None if totals.converters == totals.complete => Err(format!(
                "has a value for each of its users, so it seems to lack those who did nothing; give the number of all users in its period with --visitors, or --visitors {} if there were no others",
                totals.users
            )),
            None => Ok(1.0),
        }
    }

    fn measure_in(&self, path: &Path, window: Duration) -> Result<Past, String> {
        let mut notes = Vec::new();
        let (events, has_times) = self.read(path, &mut notes)?;
        let times = events.iter().map(|event| event.seconds);
        let start = times.clone().min().unwrap_or_default();
        let end = times.max().unwrap_or_default();
        let days = (end - start) / DAY_SECONDS;
        if days > MAX_DAYS {
            return Err(format!(
                "has times that are {} apart; remove the rows with a wrong time",
                plural(days.unsigned_abs(), "day")
            ));
        }

        notes.extend(gap_note(&events, days));

        let window = i64::try_from(window.as_secs()).unwrap_or(i64::MAX);
        let is_rate = self.conversion || self.value.is_none();
        let totals = Totals::of(&events, start, end, has_times.then_some(window), is_rate);
        if totals.complete == 0 {
            return Err(format!(
                "covers less than the window of {}, so no user has had time to convert; give a longer period or a shorter --window",
                span_text(window)
            ));
        }

        let scale = self.scale(&totals, &mut notes)?;
        let users = totals.complete as f64 * scale;
        let mean = totals.sum / users;
        let variance = totals.squares / users - mean * mean;
        if !(mean != 0.0 && variance.is_finite() && variance > 1e-12 * mean * mean) {
            return Err("gives a mean of 0, or the same value for every user, so no lift can be planned; check --value and --visitors".to_owned());
        }
        if totals.converters < ENOUGH_CONVERTERS {
            notes.push(format!(
                "The baseline rests on only {} with a value, so the plan is rough.",
                plural(totals.converters, "user")
            ));
        }

        let arrived = |day| totals.arrivals.get(&day).copied().unwrap_or(0) as f64 * scale;
        Ok(Past {
            mean,
            variance,
            is_rate,
            users: users.round() as u64,
            daily: (0..days).map(arrived).collect(),
            notes,
        })
    }

    /// # Errors
    /// The file cannot be read, or gives no baseline.
    pub fn measure(&self, path: &Path, window: Duration) -> Result<Past, Failure> {
        self.measure_in(path, window).map_err(in_file(path))
    }
}
