//! `event load`: past events from a table into the history, each counted once however often it is loaded.
//!
//! The whole input is checked first. It is then sent in parts: the node says which of a part's ids its history has, and the
//! others go the way of all events. A part has fewer ids than the state machine remembers, which catches repeats within it
//! and those of a load that runs at the same time.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use featureops_api::internal::unary;
use featureops_datafile::Table;
use featureops_evaluation::events::{EventReader, Reading, nested};
use featureops_proto::log::event_log::Source;
use featureops_proto::v1::{self, Outcome, Verdict};
use featureops_proto::{Collection, id_of, timestamp, unix_ms};
use featureops_server::ingest::ids::event_id;
use featureops_text::format::plural;
use featureops_text::nearest::nearest;
use featureops_text::span::moment_text;
use prost::Message as _;
use prost_types::Timestamp;
use tokio::time::Instant;

use super::batch::{BATCH_EVENTS, Batch, Facts};
use super::events::{Chosen, EventColumns};
use super::sender::{self, Summary};
use super::spool::Spool;
use super::{MAX_SHOWN, spool_failure};
use crate::client::{Intent, new_request_id};
use crate::failure::{Exit, Failure};
use crate::page::{Page, Tone};
use crate::render::count_text;
use crate::session::{Session, progress};
use crate::table_args::{RowReport, TableArgs, in_file};

/// A search of a large history takes longer than other requests.
pub const DEFAULT_TIMEOUT: &str = "5m";
const PART_EVENTS: usize = 200_000;
const PART_BYTES: usize = 16 << 20;
const BATCH_BYTES: usize = 512 << 10;
const MAX_NAMES: usize = 1_000;
/// As the node limits an event.
const MAX_KEY_BYTES: usize = featureops_server::ingest::validation::KEY_BYTES_MAX;
const EARLY_MS: i64 = 5 * 60_000;
const DAY_MS: i64 = 86_400_000;
/// How far apart two systems may date one event.
const TWIN_MS: i64 = 60_000;
const BUSY_PAUSE: Duration = Duration::from_millis(200);
const BUSY_PAUSES: u32 = 1_500;

#[derive(Debug, Args)]
#[command(
    after_help = "Columns: id, user_id and time; event, unless --event is given; optionally value. Others are properties.
A time without a zone is UTC.

A row with the name and id of an earlier event is skipped, so loads may overlap and a failed one can be repeated. The
first version of a row stays. A row whose time has moved forward by more than 7 days may count again.

Examples:
  featureops event load orders.parquet --event 'Order Completed' --id-column order_id
  psql -c '\\copy (select id, user_id, created_at, total from orders) to stdout csv header' | featureops event load - --event order"
)]
pub struct LoadArgs {
    /// A CSV, JSON Lines, xlsx or Parquet file, a folder of parts, or `-` for standard input.
    file: PathBuf,
    /// Event name for rows that have none.
    #[arg(long, value_name = "NAME")]
    event: Option<String>,
    /// Column that identifies an event. Repeat it if only several together do [default: id].
    #[arg(long, value_name = "COLUMN")]
    id_column: Vec<String>,
    /// Column with the targeting key [default: user_id].
    #[arg(long, value_name = "COLUMN")]
    user_column: Option<String>,
    /// Column with the event's time [default: time or created_at].
    #[arg(long, value_name = "COLUMN")]
    time_column: Option<String>,
    /// Column with the number for metrics that name no property [default: value].
    #[arg(long, value_name = "COLUMN")]
    value_column: Option<String>,
    /// The source has every event up to this time. Results follow users only until then [default: the start of the load].
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    complete_until: Option<Timestamp>,
    /// These events also arrive as they happen, so results do not wait for the next load.
    #[arg(long, conflicts_with = "complete_until")]
    backfill: bool,
    /// Load although the history has live events of this name and period under other ids, because they are other events.
    #[arg(long)]
    allow_overlap: bool,
    /// Also load events that no metric reads. Only the properties that the history keeps are stored.
    #[arg(long)]
    keep_unmatched: bool,
    /// Skip malformed rows and load the rest.
    #[arg(long)]
    skip_malformed: bool,
    /// Check the file, count the rows that were loaded before, and load nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    table: TableArgs,
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    featureops_datafile::values::event_time(text).map_err(|reason| format!("'{text}' {reason}"))
}

/// A metric, and how many rows had or lacked its number.
struct Reader {
    metric: String,
    reader: EventReader,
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
    too_old: u64,
    names: BTreeMap<String, Named>,
    /// Of the rows to load.
    span: Option<(i64, i64)>,
    ids: Vec<u64>,
    value: f64,
    has_time_of_day: bool,
    loaded: u64,
    repeated: u64,
}

impl Named {
    fn add(&mut self, event: &Outcome) -> Result<(), String> {
        let properties = |name: &str| nested(&event.attributes, name);
        for own in &mut self.readers {
            // As from Kafka, an absent value is not 1.
            match own.reader.read(Source::Kafka, event.value, &properties) {
                Reading::MissingValue if own.reader.is_plain() => {
                    return Err(format!(
                        "has no value, which the metric {} needs; fill the column value, or name yours with --value-column",
                        own.metric
                    ));
                }
                Reading::MissingValue => own.missing += 1,
                Reading::Value(_) => own.read += 1,
                _ => own.filtered += 1,
            }
        }
        self.rows += 1;
        Ok(())
    }
}

impl Report {
    fn unmatched(&self) -> impl Iterator<Item = (&String, u64)> {
        let names = self.names.iter().filter(|(_, own)| own.readers.is_empty() && own.rows > 0);
        names.map(|(name, own)| (name, own.rows))
    }

    /// What became of rows that count for less than the user may think.
    fn warnings(&self, args: &LoadArgs, terms: &v1::PrepareLoadResponse) -> Vec<String> {
        let describe = |(name, rows): (&String, u64)| {
            let meant = terms.metrics.iter().find(|own| id_of(&own.name, Collection::Metrics) == name);
            let known = || terms.metrics.iter().map(v1::Metric::event_name);
            let meant = meant
                .map(v1::Metric::event_name)
                .or_else(|| known().find(|own| featureops_datafile::same_name(own, name)))
                .or_else(|| nearest(name, known()));
            let fix = match meant {
                Some(meant) => format!("did you mean '{meant}'?"),
                None => "define one with 'featureops metric set', and load again".to_owned(),
            };
            let name = featureops_datafile::values::excerpt(name);
            format!("skipped {} of the event '{name}', which no metric reads; {fix}", plural(rows, "row"))
        };
        let skipped = || self.unmatched().filter(|_| !args.keep_unmatched);
        let mut warnings: Vec<String> = skipped().take(MAX_SHOWN).map(describe).collect();
        let more: u64 = skipped().skip(MAX_SHOWN).map(|(_, rows)| rows).sum();
        warnings.extend(
            (more > 0).then(|| format!("skipped {} of other events without a metric", plural(more, "row"))),
        );
        if self.too_old > 0 {
            warnings.push(format!(
                "skipped {} from before {}, where the history's retention begins; see 'featureops history set --help'",
                plural(self.too_old, "row"),
                moment_text(terms.oldest_time.as_ref())
            ));
        }
        if self.span.is_some() && !self.has_time_of_day {
            let text = "every time is midnight, so an event on the day of its user's first exposure does not count; \
                        export the time of day too";
            warnings.push(text.to_owned());
        }
        let lacking = self.names.values().flat_map(|own| &own.readers).filter(|own| own.missing > 0);
        warnings.extend(lacking.map(|own| {
            format!("the metric {} finds no number in {}", own.metric, plural(own.missing, "row"))
        }));
        let readers = self.names.values().flat_map(|own| &own.readers);
        let unmet = readers.filter(|own| own.filtered > 0 && own.read + own.missing == 0);
        warnings.extend(unmet.map(|own| format!("no row meets the filter of the metric {}", own.metric)));
        warnings
    }
}

/// Reads everything before anything is sent, because a row that was loaded cannot be corrected.
fn read(
    args: &LoadArgs,
    terms: &v1::PrepareLoadResponse,
    began: Instant,
) -> Result<(Spool, Report), Failure> {
    let (invalid, mut report, mut spool) = (in_file(&args.file), Report::default(), Spool::new(""));
    for metric in &terms.metrics {
        let reader = EventReader::new(metric).map_err(|error| Failure::internal(error.to_string()))?;
        let key = id_of(&metric.name, Collection::Metrics).to_owned();
        let named = report.names.entry(metric.event_name().to_owned()).or_default();
        named.readers.push(Reader { metric: key, reader, read: 0, missing: 0, filtered: 0 });
    }
    let mut columns = EventColumns::new(Chosen {
        user: args.user_column.clone(),
        time: args.time_column.clone(),
        value: args.value_column.clone(),
        ids: Some(args.id_column.clone()),
    });
    // With --event, the metrics of other events must not decide what its columns are.
    let is_other = |metric: &&v1::Metric| args.event.as_ref().is_some_and(|own| own != metric.event_name());
    let mut table = Table::open(&args.file, &columns.options(args.table.options())).map_err(invalid)?;
    let has_names = EventColumns::has_names(&table);
    terms.metrics.iter().filter(|own| has_names || !is_other(own)).for_each(|own| columns.follow(own));
    let [now_ms, oldest_ms] = [&terms.time, &terms.oldest_time].map(|time| time.as_ref().map_or(0, unix_ms));
    let most_names = report.names.len() + MAX_NAMES;
    let rows = RowReport::read(&mut table, &args.file, |row| {
        columns.update(row.table()).map_err(invalid)?;
        if report.names.len() >= most_names {
            return Err(invalid(
                "has 1,000 or more event names without a metric; check the column event".to_owned(),
            ));
        }
        let mut check = || {
            let mut event = columns.event(row)?;
            if event.metric.is_empty() {
                event.metric =
                    args.event.clone().ok_or("has no event name; add the column event, or --event")?;
            }
            if [&event.id, &event.unit, &event.metric].iter().any(|key| key.len() > MAX_KEY_BYTES) {
                return Err("has an id, user id or event name of more than 1,024 bytes".to_owned());
            }
            let time_ms = event.event_time.as_ref().map_or(0, unix_ms);
            // A slow export may hold rows from after the start of the load.
            if time_ms > now_ms + EARLY_MS + began.elapsed().as_millis() as i64 {
                let time = moment_text(event.event_time.as_ref());
                return Err(format!(
                    "its time {time} is in the future; a time without a zone is read as UTC"
                ));
            }
            if time_ms < oldest_ms {
                report.too_old += 1;
                return Ok(None);
            }
            let named = report.names.entry(event.metric.clone()).or_default();
            named.add(&event)?;
            Ok((args.keep_unmatched || !named.readers.is_empty()).then_some((event, time_ms)))
        };
        match check() {
            Ok(Some((event, ms))) => {
                report.span =
                    Some(report.span.map_or((ms, ms), |(first, last)| (first.min(ms), last.max(ms))));
                report.ids.push(event_id(&event));
                report.has_time_of_day |= ms % DAY_MS != 0;
                report.value += event.value.unwrap_or(0.0);
                spool.push(row.line(), &event).map(Ok).map_err(spool_failure)
            }
            other => Ok(other.map(drop)),
        }
    })?;
    // A night without orders still has a header.
    columns.update(&table).map_err(invalid)?;
    rows.check(&args.file, args.skip_malformed)?;
    (report.rows, report.malformed) = (rows.rows, rows.malformed);
    let mut readers = report.names.values().flat_map(|own| &own.readers);
    let is_absent = |own: &&Reader| {
        let is_column = |name: &str| table.find(name.split('.').next().unwrap_or(name)).is_some();
        own.missing > 0 && own.read == 0 && !own.reader.names().last().is_some_and(is_column)
    };
    if let Some(own) = readers.find(is_absent) {
        return Err(invalid(format!("no row has the number that the metric {} reads", own.metric))
            .note(format!("its columns are {:.500}", table.columns().join(", ")))
            .note("nothing was loaded; name the column as the metric's --value, or use --value-column"));
    }
    if spool.events == 0 && (report.rows > 0 || args.event.is_none()) {
        let mut failure = invalid("has no rows to load".to_owned());
        failure.notes = report.warnings(args, terms);
        return Err(failure);
    }
    Ok((spool, report))
}

/// Those of the ids that the history has, once its buffer has room for a part.
async fn find(session: &Session, request: v1::FindEventsRequest) -> Result<HashSet<u64>, Failure> {
    for _ in 0..BUSY_PAUSES {
        let found = session.client.read(request.clone(), unary).await?;
        if !found.busy {
            return Ok(found.ids.into_iter().collect());
        }
        tokio::time::sleep(BUSY_PAUSE).await;
    }
    Err(Failure::new(Exit::Refused, "the history's buffer has been too full for 5 minutes")
        .note("see 'featureops history status', then repeat the same command: no event is counted twice"))
}

/// Refuses rows that may have arrived live under other ids, because they would count twice and cannot be taken back.
async fn check_overlap(
    session: &Session,
    args: &LoadArgs,
    events: &[String],
    report: &mut Report,
) -> Result<(), Failure> {
    let mut ids = std::mem::take(&mut report.ids);
    let Some((first_ms, last_ms)) = report.span.filter(|_| !args.allow_overlap) else { return Ok(()) };
    let overlap = async |margin_ms: i64, with_loads: bool| {
        let (mut count, mut earliest_ms) = (0, i64::MAX);
        for events in events.chunks(MAX_NAMES) {
            let request = v1::GetOverlapRequest {
                parent: session.parent(),
                events: events.to_vec(),
                start_time: Some(timestamp(first_ms - margin_ms)),
                end_time: Some(timestamp(last_ms + margin_ms)),
                with_loads,
            };
            let found = session.client.read(request, unary).await?;
            count += found.count;
            earliest_ms = earliest_ms.min(found.first_time.as_ref().map_or(i64::MAX, unix_ms));
        }
        Ok::<_, Failure>((count, earliest_ms))
    };
    let (mut others, earliest_ms) = overlap(TWIN_MS, false).await?;
    if others == 0 {
        return Ok(());
    }
    ids.sort_unstable();
    ids.dedup();
    let mut known = 0;
    for part in ids.chunks(PART_EVENTS) {
        let start_time = Some(timestamp(first_ms));
        let request = v1::FindEventsRequest { parent: session.parent(), ids: part.to_vec(), start_time };
        known += find(session, request).await?.len();
    }
    if known > 0 {
        // Ids match, so events beside the period are other ones.
        let unknown = overlap(0, true).await?.0.saturating_sub(known as u64);
        others = overlap(0, false).await?.0.min(unknown);
    }
    if others == 0 || known == ids.len() {
        return Ok(());
    }
    let before = moment_text(Some(&timestamp(earliest_ms - TWIN_MS)));
    let text = format!(
        "the history has {} of this name and period under other ids, so rows could count twice",
        plural(others, "event")
    );
    Err(Failure::new(Exit::Refused, text)
        .note(format!("nothing was loaded; load only the rows from before {before}, or send live events with the row's id"))
        .note("if they are other events, add --allow-overlap"))
}

/// Sends the events that the history lacks.
async fn send(
    session: &Session,
    spool: Spool,
    dry_run: bool,
    report: &mut Report,
) -> Result<Summary, Failure> {
    // Each run has a name of its own, so that only a retry is answered from memory.
    let random = new_request_id()?;
    let (producer, parent, total) =
        (format!("{}{random}", featureops_proto::LOAD_PRODUCER_PREFIX), session.parent(), spool.events);
    let (mut summary, mut next_batch, mut done) = (Summary::default(), 0, 0);
    let mut chunks = spool.into_chunks::<Outcome>().map_err(spool_failure)?;
    while done < total {
        // Encoded, a part takes a fraction of the memory.
        let (mut part, mut ids, mut bytes, mut start_ms) = (Vec::new(), Vec::new(), 0, i64::MAX);
        while ids.len() + BATCH_EVENTS <= PART_EVENTS
            && bytes < PART_BYTES
            && let Some((lines, events)) = chunks.next().transpose().map_err(spool_failure)?
        {
            for (line, event) in lines.into_iter().zip(events) {
                start_ms = start_ms.min(event.event_time.as_ref().map_or(0, unix_ms));
                bytes += event.encoded_len();
                ids.push(event_id(&event));
                part.push((line, event.encode_to_vec()));
            }
        }
        let start_time = Some(timestamp(start_ms));
        let request = v1::FindEventsRequest { parent: parent.clone(), ids: ids.clone(), start_time };
        let mut known = find(session, request).await?;
        let mut ids = ids.into_iter();
        let rows = part.len();
        part.retain(|_| ids.next().is_some_and(|id| known.insert(id)));
        let new = part.len() as u64;
        (report.loaded, report.repeated) = (report.loaded + new, report.repeated + rows as u64 - new);
        let mut part = part.into_iter().filter(|_| !dry_run);
        let batches = std::iter::from_fn(|| {
            let (mut lines, mut events, mut bytes) = (Vec::new(), Vec::new(), 0);
            while events.len() < BATCH_EVENTS
                && bytes < BATCH_BYTES
                && let Some((line, encoded)) = part.next()
            {
                bytes += encoded.len();
                lines.push(line);
                events.push(Outcome::decode(encoded.as_slice()).unwrap_or_default());
            }
            let index = (!events.is_empty()).then_some(next_batch)?;
            next_batch += 1;
            Some(Ok(Batch::new(&parent, &producer, index, Facts::Outcomes(events), lines)))
        });
        sender::send_judged(session, batches, new, &mut summary, is_loaded).await?;
        done += rows;
        if done < total {
            progress(&format!("{} of {} rows", count_text(done as u64), count_text(total as u64)));
        }
    }
    Ok(summary)
}

/// The other verdicts are the ledger's, and the history has the event all the same.
fn is_loaded(verdict: Verdict) -> bool {
    !matches!(verdict, Verdict::Oversized | Verdict::MissingUnit | Verdict::NonFinite | Verdict::OutOfScale)
}

#[inline(never)]
pub fn run(session: &Session, args: LoadArgs) -> crate::Running<'_> {
    Box::pin(load(session, args))
}

async fn load(session: &Session, args: LoadArgs) -> Result<(), Failure> {
    let (began, parent) = (Instant::now(), session.parent());
    let terms = session.client.read(v1::PrepareLoadRequest { parent: parent.clone() }, unary).await?;
    if args.complete_until.zip(terms.time).is_some_and(|(own, now)| unix_ms(&own) > unix_ms(&now) + EARLY_MS)
    {
        return Err(Failure::usage(
            "--complete-until is in the future; a time without a zone is read as UTC",
        ));
    }
    let (spool, mut report) = read(&args, &terms, began)?;
    let is_sent = |(name, own): &(&String, &Named)| {
        (own.rows > 0 || args.event.as_ref() == Some(name))
            && (args.keep_unmatched || !own.readers.is_empty())
    };
    let events: Vec<String> = report.names.iter().filter(is_sent).map(|(name, _)| name.clone()).collect();
    check_overlap(session, &args, &events, &mut report).await?;
    let summary = send(session, spool, args.dry_run, &mut report).await?;
    let count = |wanted: &dyn Fn(Verdict) -> bool| -> u64 {
        let own =
            summary.verdicts.iter().filter(|(name, _)| Verdict::from_str_name(name).is_some_and(wanted));
        own.map(|(_, events)| events).sum()
    };
    let (repeats, refused) = (count(&|own| own == Verdict::Duplicate), count(&|own| !is_loaded(own)));
    (report.loaded, report.repeated) =
        (report.loaded.saturating_sub(repeats + refused), report.repeated + repeats);
    let complete_time = args.complete_until.or(terms.time).filter(|_| !args.backfill);
    for events in events.chunks(MAX_NAMES).filter(|_| !args.dry_run && refused == 0) {
        let request =
            v1::ReportLoadRequest { parent: parent.clone(), events: events.to_vec(), complete_time };
        session.client.call(Intent::Write { repeat_with: "" }, request, unary).await?;
    }
    let mut warnings = report.warnings(&args, &terms);
    warnings.extend(summary.shown);
    let time = |ms| timestamp(ms).to_string();
    let json = serde_json::json!({
        "rows": report.rows,
        "loaded": report.loaded,
        "repeated": report.repeated,
        "refused": refused,
        "malformed": report.malformed,
        "tooOld": report.too_old,
        "unmatched": report.unmatched().collect::<BTreeMap<_, _>>(),
        "firstTime": report.span.map(|span| time(span.0)),
        "lastTime": report.span.map(|span| time(span.1)),
        "totalValue": report.value,
        "warnings": warnings,
        "dryRun": args.dry_run,
    });
    session.show_value(&json, |page| describe(page, &report, args.dry_run, &warnings))?;
    if refused > 0 {
        return Err(Failure::new(Exit::Refused, format!("{} could not be loaded", plural(refused, "row"))));
    }
    Ok(())
}

fn describe(page: &mut Page, report: &Report, dry_run: bool, warnings: &[String]) {
    let (verb, events) = (if dry_run { "would load" } else { "loaded" }, plural(report.loaded, "event"));
    let repeated = count_text(report.repeated);
    page.line(
        Tone::Good,
        format!("{verb} {events} from {}; {repeated} loaded before", plural(report.rows, "row")),
    );
    if let Some(span) = report.span {
        let [first, last] = [span.0, span.1].map(|ms| moment_text(Some(&timestamp(ms))));
        page.line(Tone::Plain, format!("their times range from {first} to {last}"));
    }
    warnings.iter().for_each(|text| page.line(Tone::Warn, format!("warning: {text}")));
}
