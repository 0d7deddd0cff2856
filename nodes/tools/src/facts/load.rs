//! `event load`: past events from a table into the history, each counted once however often it is loaded.
//!
//! The whole input is checked first. It is then sent in parts: the node says which of a part's ids its history has, and the
//! others go the way of all events. A part has fewer ids than the state machine remembers, which catches repeats within it
//! and those of a load that runs at the same time. A replacing load asks for no ids; the node checks them at its commit.

mod new_rows;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use clap::Args;
use featureops_api::unary;
use featureops_core::ingest::ids::{content, event_id};
use featureops_core::ingest::validation;
use featureops_datafile::Table;
use featureops_evaluation::events::{EventReader, Reading, nested, with_list_fields};
use featureops_history::tables::coverage::needed_properties;
use featureops_history::tables::layouts::{has_property, with_empty_columns};
use featureops_proto::v1::replacement::Rows;
use featureops_proto::v1::{self, Outcome};
use featureops_proto::{Collection, id_of, timestamp, unix_ms};
use featureops_terminal::client::Intent;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::Session;
use featureops_terminal::table_args::{RowReport, TableArgs, in_file};
use featureops_text::format::{count_text, plural};
use featureops_text::nearest::nearest;

use self::new_rows::{add_new, check_overlap};
use super::batch::Facts;
use super::events::{Chosen, EventColumns, GUEST};
use super::links::Links;
use super::period::{EARLY_MS, PeriodArgs, Times};
use super::repeats::{Ids, Repeats};
use super::replace::{self, Sent};
use super::spool::Spool;
use super::{MAX_SHOWN, layout, spool_failure};

/// A search of a large history takes longer than other requests.
pub const DEFAULT_TIMEOUT: &str = "5m";
const PART_EVENTS: usize = 200_000;
const MAX_NAMES: usize = 1_000;
/// As the node limits an event.
const MAX_KEY_BYTES: usize = validation::KEY_BYTES_MAX;
/// How far apart two systems may date one event.
const TWIN_MS: i64 = 60_000;

#[derive(Debug, Args)]
#[command(
    after_help = "Columns: id, user_id and time; event, unless --event is given; optionally anonymous_id, and value, revenue or
total. Others are properties.

With --replace, the file is the truth for its period: corrected rows change, and rows that it lacks are removed. It needs no ids,
but with them it notices a row whose time has moved in from another period.
Without it, a row with the name and id of an earlier event is skipped, and reported if it differs. A row whose time has moved
forward by more than 7 days may count again. Either way, loads may overlap and a failed one can be repeated.

Examples:
  featureops event load orders.parquet --event 'Order Completed' --replace --from 2026-03-01 --until now
  psql -c '\\copy (select id, user_id, created_at, total from orders) to stdout csv header' | featureops event load - --event order"
)]
pub struct LoadArgs {
    /// A CSV, JSON Lines, xlsx or Parquet file, a folder of parts, or `-` for standard input.
    file: PathBuf,
    /// Event name for rows that have none.
    #[arg(long, value_name = "NAME")]
    event: Option<String>,
    /// Column with the event's name [default: event].
    #[arg(long, value_name = "COLUMN")]
    event_column: Option<String>,
    /// Column that identifies an event. Repeat it if only several together do [default: id].
    #[arg(long, value_name = "COLUMN")]
    id_column: Vec<String>,
    /// Column with the targeting key [default: user_id].
    #[arg(long, value_name = "COLUMN")]
    user_column: Option<String>,
    /// Column with the visitor's id from before a sign-in [default: anonymous_id].
    #[arg(long, value_name = "COLUMN")]
    visitor_column: Option<String>,
    /// Column with the event's time [default: time or created_at].
    #[arg(long, value_name = "COLUMN")]
    time_column: Option<String>,
    /// Column with the number for metrics that name no property [default: value, revenue or total].
    #[arg(long, value_name = "COLUMN")]
    value_column: Option<String>,
    /// The source has every event up to this time. Results follow users only until then [default: --until, or the start of the load].
    #[arg(long, value_name = "TIME")]
    complete_until: Option<String>,
    /// With --replace: the age from which this event's rows no longer change, such as 2d. It is remembered [default: learned from consecutive loads].
    #[arg(long, value_name = "SPAN", requires = "replace", value_parser = featureops_text::span::parse_span)]
    settles: Option<std::time::Duration>,
    /// These events also arrive as they happen, so results do not wait for the next load.
    #[arg(long, conflicts_with = "complete_until")]
    backfill: bool,
    /// Load although the history has live events of this name and period under other ids, or with --replace the same ids in another period, because they are other events.
    #[arg(long)]
    allow_overlap: bool,
    /// Also load events that no metric reads. Only the properties that the history keeps are stored.
    #[arg(long)]
    keep_unmatched: bool,
    /// Skip malformed rows and load the rest.
    #[arg(long)]
    skip_malformed: bool,
    /// Skip rows that name neither a user nor a visitor, such as guests' orders.
    #[arg(long)]
    skip_guests: bool,
    /// Check the file, count the rows that were loaded before, and load nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    table: TableArgs,
}

/// A metric, and how many rows had or lacked its number.
struct Reader {
    metric: String,
    reader: EventReader,
    /// The properties that it reads, until the table turns out to have them.
    lacking_columns: Vec<String>,
    read: u64,
    missing: u64,
    filtered: u64,
}

/// The rows of one event name.
#[derive(Default)]
struct Named {
    readers: Vec<Reader>,
    rows: u64,
}

#[derive(Default)]
struct Report {
    rows: u64,
    malformed: usize,
    guests: u64,
    layout: Option<v1::TableLayout>,
    names: BTreeMap<String, Named>,
    /// Of the rows to load. They are distinct.
    ids: Vec<u64>,
    /// By id, the fingerprint that an earlier release gave to the same row, where it differs.
    earlier_contents: HashMap<u64, u32>,
    in_file: Repeats,
    links: Links,
    version_warnings: Vec<String>,
    value: f64,
    sent: Sent,
    refused: u64,
    /// Rows with the id of an earlier one, in this file too.
    repeated: u64,
    /// Those that differ from the row that was loaded before, with the line of the first, and those that cannot be compared.
    changed: u64,
    changed_line: u64,
    uncompared: u64,
}

impl Named {
    /// With `may_lack_values`, a metric that needs a value does not keep the row from the other metrics.
    fn add(&mut self, event: &Outcome, may_lack_values: bool) -> Result<(), String> {
        let needs_value = !may_lack_values || self.readers.len() == 1;
        let flattened = with_list_fields(&event.attributes);
        let properties = |name: &str| nested(flattened.as_ref().unwrap_or(&event.attributes), name);
        for metric_reader in &mut self.readers {
            match metric_reader.reader.read(event.value, &properties) {
                Reading::MissingValue if metric_reader.reader.is_plain() && needs_value => {
                    return Err(format!(
                        "has no value, which the metric {} needs; fill the column value, or name yours with --value-column",
                        metric_reader.metric
                    ));
                }
                Reading::MissingValue => metric_reader.missing += 1,
                Reading::Value(_) => metric_reader.read += 1,
                _ => metric_reader.filtered += 1,
            }
        }

        self.rows += 1;
        Ok(())
    }
}

fn earlier_layouts<'a>(terms: &'a v1::PrepareLoadResponse, event: &str) -> &'a [v1::TablePeriod] {
    terms
        .replaced
        .iter()
        .find(|rows| rows.event == event)
        .map_or(&[], |rows| &rows.layouts)
}

impl Report {
    fn find_lacking_columns(&mut self, terms: &v1::PrepareLoadResponse) {
        let Some(layout) = &self.layout else { return };
        for (event, named) in self.names.iter_mut().filter(|(_, named)| named.rows > 0) {
            let layout =
                with_empty_columns(layout.clone(), named.rows, earlier_layouts(terms, event));
            for reader in &mut named.readers {
                reader
                    .lacking_columns
                    .retain(|name| !has_property(&layout, name));
            }
        }
    }

    /// Describes a load that only adds rows.
    fn added_rows(&self, start_ms: Option<i64>, times: &Times) -> v1::AddedRows {
        let table = |(first_ms, last_ms): (i64, i64)| v1::TablePeriod {
            start_ms: first_ms,
            end_ms: last_ms + 1,
            layout: self.layout.clone(),
        };
        v1::AddedRows {
            table: times.span.map(table),
            rows: self
                .names
                .values()
                .map(|named| named.rows)
                .filter(|rows| *rows > 0)
                .min()
                .unwrap_or(0),
            start_time: start_ms.map(timestamp),
        }
    }

    /// Whether the rows have ids, and were read in another zone than some that they replace.
    fn shifts_times(&self, earlier: &[v1::TablePeriod], times: &Times) -> bool {
        let (Some(layout), Some(period)) = (&self.layout, &times.period) else {
            return false;
        };
        let replaced = earlier
            .iter()
            .filter(|table| table.start_ms < period.end && period.start < table.end_ms);
        let zones: Vec<&String> = replaced
            .flat_map(|table| &table.layout)
            .map(|earlier| &earlier.time_zone)
            .collect();
        let is_first_in_zone = zones.is_empty() && layout.time_zone != "UTC";
        !(layout.id_columns.is_empty() || layout.time_zone.is_empty())
            && (is_first_in_zone
                || zones
                    .iter()
                    .any(|zone| !zone.is_empty() && **zone != layout.time_zone))
    }

    fn unmatched(&self) -> impl Iterator<Item = (&String, u64)> {
        let names = self
            .names
            .iter()
            .filter(|(_, named_event)| named_event.readers.is_empty() && named_event.rows > 0);
        names.map(|(name, named_event)| (name, named_event.rows))
    }

    /// What became of rows that count for less than the user may think.
    fn warnings(
        &self,
        args: &LoadArgs,
        terms: &v1::PrepareLoadResponse,
        times: &Times,
    ) -> Vec<String> {
        let describe = |(name, rows): (&String, u64)| {
            let meant = terms
                .metrics
                .iter()
                .find(|metric| id_of(&metric.name, Collection::Metrics) == name);

            let known = || terms.metrics.iter().map(v1::Metric::event_name);
            let meant = meant
                .map(v1::Metric::event_name)
                .or_else(|| {
                    known().find(|event_name| featureops_datafile::same_name(event_name, name))
                })
                .or_else(|| nearest(name, known()));

            let fix = match meant {
                Some(meant) => format!("did you mean '{meant}'?"),
                None => "define one with 'featureops metric set', and load again".to_owned(),
            };

            let name = featureops_datafile::values::excerpt(name);
            format!(
                "skipped {} of the event '{name}', which no metric reads; {fix}",
                plural(rows, "row")
            )
        };

        let skipped = || self.unmatched().filter(|_| !args.keep_unmatched);
        let mut warnings: Vec<String> = skipped().take(MAX_SHOWN).map(describe).collect();
        let more: u64 = skipped().skip(MAX_SHOWN).map(|(_, rows)| rows).sum();
        warnings.extend((more > 0).then(|| {
            format!(
                "skipped {} of other events without a metric",
                plural(more, "row")
            )
        }));

        warnings.extend(
            times
                .warnings()
                .into_iter()
                .chain(self.sent.removal_warning())
                .chain(self.links.warning(times))
                .chain(self.version_warnings.iter().cloned()),
        );

        warnings.extend((self.changed > 0).then(|| {
            format!(
                "{} changed after being loaded, the first in line {}. Results keep the earlier version and may be wrong; \
                 load the table with --replace from now on",
                plural(self.changed, "row"),
                self.changed_line
            )
        }));

        let Repeats {
            equal, different, ..
        } = self.in_file;
        warnings.extend((equal > 0 && args.period.replace).then(|| {
            format!(
                "the file repeats {} exactly, with the id, and each copy counts; if a join has doubled them, correct the export and load it with --allow-removal",
                plural(equal, "row")
            )
        }));

        warnings.extend((equal + different > 0 && !args.period.replace).then(|| {
            format!(
                "skipped {} with the id of an earlier row of this file; if each is an event, see --id-column",
                plural(equal + different, "row")
            )
        }));

        let loaded = self
            .names
            .values()
            .filter(|named| named.rows > 0)
            .flat_map(|named| &named.readers);

        let (readers, unavailable): (Vec<_>, Vec<_>) =
            loaded.partition(|reader| reader.lacking_columns.is_empty());
        warnings.extend(unavailable.iter().map(|reader| {
            format!(
                "the file has no column {}, so the metric {} cannot be computed for this period",
                reader.lacking_columns.join(" or "),
                reader.metric
            )
        }));

        let lacking = readers.iter().filter(|reader| reader.missing > 0);
        warnings.extend(lacking.map(|reader| {
            format!(
                "the metric {} finds no number in {}",
                reader.metric,
                plural(reader.missing, "row")
            )
        }));

        let unmet = readers
            .iter()
            .filter(|reader| reader.filtered > 0 && reader.read + reader.missing == 0);
        warnings.extend(
            unmet.map(|reader| format!("no row meets the filter of the metric {}", reader.metric)),
        );
        warnings
    }
}

/// Reads everything before anything is sent, so that an error in the last row leaves the history as it was.
fn read(
    args: &LoadArgs,
    terms: &v1::PrepareLoadResponse,
    times: &mut Times,
) -> Result<(Spool, Report), Failure> {
    let invalid = in_file(&args.file);
    let mut report = report_for(terms)?;
    let mut spool = Spool::new("");

    let chosen = Chosen {
        user: args.user_column.clone(),
        time: args.time_column.clone(),
        value: args.value_column.clone(),
        ids: (!(args.period.replace && args.allow_overlap)).then(|| args.id_column.clone()),
    };

    let columns = EventColumns::for_load(chosen)
        .with_visitor_column(args.visitor_column.clone())
        .with_event_column(args.event_column.clone())
        .with_date_order(args.period.date_order)
        .in_zone(args.period.time_zone.clone());
    let mut columns = columns.needing_ids(!args.period.replace);
    let mut ids = Ids::default();

    // With --event, the metrics of other events must not decide what its columns are.
    let is_other = |metric: &&v1::Metric| {
        args.event
            .as_ref()
            .is_some_and(|event_name| event_name != metric.event_name())
    };

    let mut table =
        Table::open(&args.file, &columns.options(args.table.options())).map_err(invalid)?;
    let has_names = args.event_column.is_some() || EventColumns::has_names(&table);
    terms
        .metrics
        .iter()
        .filter(|metric| has_names || !is_other(metric))
        .for_each(|metric| columns.follow(metric));

    columns.follow_node(terms);
    let most_names = report.names.len() + MAX_NAMES;
    let rows = RowReport::read(&mut table, &args.file, |row| {
        columns.update(row.table()).map_err(invalid)?;
        if report.names.len() >= most_names {
            return Err(invalid(
                "has 1,000 or more event names without a metric; check the column event".to_owned(),
            ));
        }

        if columns.unit_column(row).is_none() {
            report.guests += u64::from(args.skip_guests);
            return Ok(args
                .skip_guests
                .then_some(())
                .ok_or_else(|| GUEST.to_owned()));
        }

        let mut check = || {
            let event = named_event(args, columns.event(row)?)?;

            let time_ms = event.event_time.as_ref().map_or(0, unix_ms);
            let replaced = terms
                .replaced
                .iter()
                .find(|replaced_rows| replaced_rows.event == event.metric);

            if !times.admits(
                time_ms,
                replaced.map_or(&[], |replaced_rows| &replaced_rows.periods),
            )? {
                return Ok(None);
            }

            let named = report.names.entry(event.metric.clone()).or_default();
            named.add(&event, !columns.has_value_column())?;
            Ok((args.keep_unmatched || !named.readers.is_empty()).then_some((event, time_ms)))
        };

        match check() {
            Ok(Some((event, ms))) => {
                times.add(ms);
                columns.observe(row);
                report.links.add(&event);
                if !(args.period.replace && event.id.is_empty()) {
                    ids.add(&event, row.line());
                }
                if !args.period.replace
                    && let Some(earlier) = columns.with_missing_values_as_text(row, &event)
                {
                    report
                        .earlier_contents
                        .insert(event_id(&event), content(&earlier));
                }

                report.value += event.value.unwrap_or(0.0);
                spool
                    .push(row.line(), &event)
                    .map(Ok)
                    .map_err(spool_failure)
            }
            other => Ok(other.map(drop)),
        }
    })?;

    // A night without orders still has a header.
    columns.update(&table).map_err(invalid)?;
    rows.check(&args.file, args.skip_malformed)?;
    report.rows = rows.rows;
    report.malformed = rows.malformed;
    (report.ids, report.in_file) = ids.finish();
    if let Some([first, second]) = report
        .in_file
        .example
        .filter(|_| !args.skip_malformed && !args.period.replace)
    {
        let rows = plural(report.in_file.different, "row");
        return Err(invalid(format!("has {rows} with the id of a different row, as lines {first} and {second} have"))
            .note("nothing was loaded; name the columns that together identify a row, as in --id-column id --id-column line")
            .note("a load with --replace needs no ids"));
    }

    report.layout = columns.layout(&table);
    report.version_warnings = columns.version_warnings(&table);
    report.find_lacking_columns(terms);
    check_has_numbers(args, &report, &table)?;

    let is_emptied = args.period.allow_removal && report.unmatched().next().is_none();
    if spool.events == 0 && (report.rows > report.guests || args.event.is_none()) && !is_emptied {
        let mut failure = invalid("has no rows to load".to_owned());
        failure.notes = report.warnings(args, terms, times);
        return Err(failure);
    }

    Ok((spool, report))
}

/// An empty report that knows which metric reads which event.
fn report_for(terms: &v1::PrepareLoadResponse) -> Result<Report, Failure> {
    let mut report = Report::default();
    for metric in &terms.metrics {
        let reader =
            EventReader::new(metric).map_err(|error| Failure::internal(error.to_string()))?;
        let key = id_of(&metric.name, Collection::Metrics).to_owned();
        let named = report
            .names
            .entry(metric.event_name().to_owned())
            .or_default();

        let lacking_columns = needed_properties(metric)
            .into_iter()
            .map(str::to_owned)
            .collect();

        named.readers.push(Reader {
            metric: key,
            reader,
            lacking_columns,
            read: 0,
            missing: 0,
            filtered: 0,
        });
    }

    Ok(report)
}

/// Gives a row's event the name from `--event` if it has none, and refuses one that the load cannot take.
fn named_event(args: &LoadArgs, mut event: v1::Outcome) -> Result<v1::Outcome, String> {
    if event.metric.is_empty() {
        event.metric = args
                    .event
                    .clone()
                    .ok_or("has no event name; name its column with --event-column, or give all rows one name with --event")?;
    }

    if args.period.replace && args.event.as_ref() != Some(&event.metric) {
        return Err(
            "is of another event than --event; --replace takes one event at a time".to_owned(),
        );
    }

    if [&event.id, &event.unit, &event.metric]
        .iter()
        .any(|key| key.len() > MAX_KEY_BYTES)
    {
        return Err("has an id, user id or event name of more than 1,024 bytes".to_owned());
    }

    Ok(event)
}

/// Refuses a file in which no row has the number that a metric reads, because the metric would silently stay empty.
fn check_has_numbers(args: &LoadArgs, report: &Report, table: &Table) -> Result<(), Failure> {
    let invalid = in_file(&args.file);
    let has_no_number = |reader: &&Reader| {
        reader.missing > 0 && reader.read == 0 && !reader.lacking_columns.is_empty()
    };
    let is_of_no_use = |named: &&Named| named.readers.iter().all(|reader| has_no_number(&reader));
    if let Some(metric_reader) = report
        .names
        .values()
        .filter(is_of_no_use)
        .flat_map(|named| &named.readers)
        .find(has_no_number)
    {
        return Err(invalid(format!("no row has the number that the metric {} reads", metric_reader.metric))
            .note(format!("its columns are {:.500}", table.columns().join(", ")))
            .note(format!(
                "nothing was loaded; export the column as {}. For a metric without --value, --value-column works too",
                metric_reader.lacking_columns.join(" and ")
            )));
    }

    Ok(())
}

#[inline(never)]
pub fn run(session: &Session, args: LoadArgs) -> crate::Running<'_> {
    Box::pin(load(session, args))
}

/// Up to when the source has every event. `None` if the events also arrive live.
fn complete_ms(args: &LoadArgs, times: &Times) -> Result<Option<i64>, Failure> {
    let stated = args
        .complete_until
        .as_ref()
        .map(|text| args.period.time_ms("--complete-until", text))
        .transpose()?;
    if stated.is_some_and(|ms| ms > times.now_ms + EARLY_MS) {
        return Err(Failure::usage(
            "--complete-until is in the future; a time without a zone is read as UTC",
        ));
    }
    let usual = times
        .period
        .as_ref()
        .map_or(times.now_ms, |period| period.end.min(times.now_ms));
    Ok((!args.backfill).then(|| stated.unwrap_or(usual)))
}

async fn load(session: &Session, args: LoadArgs) -> Result<(), Failure> {
    let parent = session.parent();
    let replaced = args.event.clone().filter(|_| args.period.replace);
    if args.period.replace && replaced.is_none() {
        return Err(Failure::usage(
            "--replace needs --event, the name of the event whose rows it replaces",
        ));
    }

    let terms = session
        .read(v1::PrepareLoadRequest {
            parent: parent.clone(),
        })
        .await?;

    let start_ms = args
        .period
        .from
        .as_ref()
        .map(|text| args.period.time_ms("--from", text))
        .transpose()?;

    let mut times = args.period.times(&args.file, &terms)?;
    let complete_time = complete_ms(&args, &times)?.map(timestamp);
    let (spool, mut report) = read(&args, &terms, &mut times)?;
    let is_sent = |(name, named_event): &(&String, &Named)| {
        (named_event.rows > 0 || args.event.as_ref() == Some(name))
            && (args.keep_unmatched || !named_event.readers.is_empty())
    };

    let events: Vec<String> = report
        .names
        .iter()
        .filter(is_sent)
        .map(|(name, _)| name.clone())
        .collect();

    let mut of_node = Vec::new();
    if let Some(event) = replaced {
        let LoadArgs {
            allow_overlap,
            dry_run,
            period: PeriodArgs { allow_removal, .. },
            ..
        } = args;

        let options = replace::Options {
            shifts_times: report.shifts_times(earlier_layouts(&terms, &event), &times),
            layout: report.layout.clone(),
            settling_ms: args
                .settles
                .map(|span| i64::try_from(span.as_millis()).unwrap_or(i64::MAX)),
            rows: Rows::Event(event),
            allow_removal,
            allow_overlap,
            dry_run,
        };

        report.ids = Vec::new();
        report.sent = replace::send(session, spool, Facts::Outcomes, &times, options).await?;
    } else {
        check_overlap(
            session,
            &args,
            &events,
            std::mem::take(&mut report.ids),
            &times,
        )
        .await?;

        of_node = add_new(session, spool, args.dry_run, &mut report).await?;
    }

    for events in events
        .chunks(MAX_NAMES)
        .filter(|_| !args.dry_run && report.refused == 0)
    {
        let request = v1::ReportLoadRequest {
            parent: parent.clone(),
            events: events.to_vec(),
            complete_time,
            added: (!args.period.replace).then(|| report.added_rows(start_ms, &times)),
            experiment: String::new(),
        };

        of_node.extend(
            session
                .client
                .call(Intent::Write { repeat_with: "" }, request, unary)
                .await?
                .warnings,
        );
    }

    show(
        session,
        &report,
        &times,
        args.dry_run,
        &[report.warnings(&args, &terms, &times), of_node].concat(),
    )?;

    if report.refused > 0 {
        return Err(Failure::refused(format!(
            "{} could not be loaded",
            plural(report.refused, "row")
        )));
    }

    Ok(())
}

fn show(
    session: &Session,
    report: &Report,
    times: &Times,
    dry_run: bool,
    warnings: &[String],
) -> Result<(), Failure> {
    let time = |ms| timestamp(ms).to_string();
    let sent = &report.sent;
    let json = serde_json::json!({
        "rows": report.rows,
        "loaded": sent.loaded,
        "repeated": report.repeated,
        "changed": report.changed,
        "uncompared": report.uncompared,
        "replaced": sent.replaced.map(|replacement| replacement.earlier_rows),
        "erased": sent.erased,
        "refused": report.refused,
        "malformed": report.malformed,
        "guests": report.guests,
        "columns": report.layout.as_ref().map(layout::json),
        "tooOld": times.too_old,
        "outsidePeriod": times.outside,
        "unmatched": report.unmatched().collect::<BTreeMap<_, _>>(),
        "firstTime": times.span.map(|span| time(span.0)),
        "lastTime": times.span.map(|span| time(span.1)),
        "totalValue": report.value,
        "warnings": warnings,
        "dryRun": dry_run,
    });

    let added = || {
        let verb = if dry_run { "would load" } else { "loaded" };
        let events = plural(sent.loaded, "event");
        let before = count_text(
            report
                .repeated
                .saturating_sub(report.in_file.equal + report.in_file.different),
        );

        format!(
            "{verb} {events} from {}; {before} loaded before",
            plural(report.rows, "row")
        )
    };

    let uncompared = (report.uncompared > 0).then(|| {
        format!(
            "{} of those arrived live or before an upgrade, and were not checked for changes",
            count_text(report.uncompared)
        )
    });

    session.show_value(&json, |page| {
        page.line(
            Tone::Good,
            sent.replaced_text(times, dry_run).unwrap_or_else(added),
        );

        let guests = (report.guests > 0)
            .then(|| format!("skipped {} of guests", plural(report.guests, "row")));
        [
            uncompared,
            times.span_text(),
            report.layout.as_ref().map(layout::text),
            guests,
            sent.erased_text(),
        ]
        .into_iter()
        .flatten()
        .for_each(|text| page.line(Tone::Plain, text));

        warnings
            .iter()
            .for_each(|text| page.line(Tone::Warn, format!("warning: {text}")));
    })
}
