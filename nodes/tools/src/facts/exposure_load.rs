//! `exposure load`: the exposures of an experiment that another system assigned. The first load creates the experiment.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;

use clap::Args;
use featureops_api::unary;
use featureops_datafile::values::{excerpt, is_missing_arm};
use featureops_datafile::{Table, same_name};
use featureops_evaluation::ANONYMOUS_ID_ATTRIBUTE;
use featureops_proto::v1::replacement::Rows;
use featureops_proto::v1::{self, Experiment, Exposure};
use featureops_proto::{Collection, timestamp, unix_ms};
use featureops_terminal::client::{Intent, new_request_id};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::Session;
use featureops_terminal::table_args::{RowReport, TableArgs, in_file};
use featureops_text::format::{count_text, plural};
use featureops_text::span::moment_text;
use xxhash_rust::xxh3::xxh3_64;

use super::batch::Facts;
use super::events::{Chosen, EventColumns};
use super::links::Links;
use super::loaded_experiment::{FirstRows, Settings};
use super::period::{PeriodArgs, Times};
use super::spool::Spool;
use super::{layout, replace, spool_failure};

const VARIANT: &[&str] = &[
    "variant",
    "variant_key",
    "variation",
    "variation_id",
    "arm",
    "group",
    "variant_name",
];
const EXPERIMENT: &[&str] = &[
    "experiment",
    "experiment_id",
    "experiment_key",
    "experiment_name",
];
const MAX_VARIANTS: usize = 32;
/// Results read events from this long before the start.
const BEFORE_START_MS: i64 = 3 * 86_400_000;
/// Users are counted among one in this many, once there are more than `COUNTED_USERS`.
const USER_SAMPLE: u64 = 64;
const COUNTED_USERS: usize = 100_000;

#[derive(Debug, Args)]
#[command(
    after_help = "Columns: user_id, time and variant. With a column experiment, only this experiment's rows are loaded. Other
columns are the users' attributes. A user counts once, for the variant and time of their first exposure.

The first load creates the experiment, which has no flag and moves no traffic. Later loads add later exposures, or replace
those of a period. Their options change the experiment, except for --control.

Examples:
  featureops exposure load exposures.csv --experiment checkout-2026 --metric revenue --control old
  featureops exposure load exposures.parquet --experiment checkout-2026 --replace --from 2026-03-01 --until now"
)]
pub struct LoadArgs {
    /// A CSV, JSON Lines, xlsx or Parquet file, a folder of parts, or `-` for standard input.
    file: PathBuf,
    /// The experiment's key.
    #[arg(long, value_name = "KEY")]
    experiment: String,
    #[command(flatten)]
    settings: Settings,
    /// Column with the targeting key [default: user_id].
    #[arg(long, value_name = "COLUMN")]
    user_column: Option<String>,
    /// Column with the visitor's id from before a sign-in [default: anonymous_id].
    #[arg(long, value_name = "COLUMN")]
    visitor_column: Option<String>,
    /// Column with the experiment's name, in a table of several experiments [default: experiment].
    #[arg(long, value_name = "COLUMN")]
    experiment_column: Option<String>,
    /// What the column experiment calls this experiment [default: its key].
    #[arg(long, value_name = "NAME")]
    named: Option<String>,
    /// Column with the exposure's time [default: time or created_at].
    #[arg(long, value_name = "COLUMN")]
    time_column: Option<String>,
    /// Column with the variant [default: variant].
    #[arg(long, value_name = "COLUMN")]
    variant_column: Option<String>,
    /// Skip malformed rows and load the rest.
    #[arg(long)]
    skip_malformed: bool,
    /// Check the file, and load nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    table: TableArgs,
}

#[derive(Default)]
struct Report {
    rows: u64,
    malformed: usize,
    of_others: u64,
    after_end: u64,
    /// Rows by variant.
    variants: BTreeMap<String, u64>,
    /// The users' hashes, or a sample of them.
    users: HashSet<u64>,
    is_sampled: bool,
    not_kept: BTreeSet<String>,
    /// Some rows name a visitor and no user.
    has_visitors: bool,
    links: Links,
    version_warnings: Vec<String>,
    layout: Option<v1::TableLayout>,
}

impl Report {
    /// Records how the table's columns were read.
    fn add_columns(&mut self, columns: &EventColumns, table: &Table) {
        self.layout = columns.layout(table);
        self.version_warnings = columns.version_warnings(table);
    }

    fn add_user(&mut self, user: &str) {
        let hash = xxh3_64(user.as_bytes());
        self.users
            .extend((!self.is_sampled || hash.is_multiple_of(USER_SAMPLE)).then_some(hash));
        if !self.is_sampled && self.users.len() > COUNTED_USERS {
            self.is_sampled = true;
            self.users.retain(|hash| hash.is_multiple_of(USER_SAMPLE));
        }
    }
}

/// When the other system stopped serving the variants.
fn end_ms(experiment: &Experiment) -> i64 {
    let stated = experiment
        .external
        .as_ref()
        .and_then(|external| external.end_time);
    stated
        .or(experiment.end_time)
        .as_ref()
        .map_or(i64::MAX, unix_ms)
}

/// `experiment` has no variants before its first load.
fn read(
    args: &LoadArgs,
    terms: &v1::PrepareLoadResponse,
    experiment: &Experiment,
    times: &mut Times,
) -> Result<(Spool, Report), Failure> {
    let invalid = in_file(&args.file);
    let mut report = Report::default();
    let mut spool = Spool::new("");
    let mut columns = columns_of(args);
    let known = Some(experiment).filter(|experiment| !experiment.arms.is_empty());
    let end_ms = end_ms(experiment);
    let mut kept: BTreeSet<&str> = terms
        .kept_attributes
        .iter()
        .chain(&experiment.dimensions)
        .map(String::as_str)
        .collect();

    kept.insert(ANONYMOUS_ID_ATTRIBUTE);
    columns.follow_node(terms);
    experiment
        .dimensions
        .iter()
        .for_each(|name| columns.spell(name));

    let mut table =
        Table::open(&args.file, &columns.options(args.table.options())).map_err(invalid)?;
    let replaced = terms
        .replaced
        .iter()
        .find(|replaced_rows| replaced_rows.experiment == args.experiment);

    let start_ms = known
        .and_then(|experiment| experiment.external.as_ref()?.start_time.as_ref())
        .map_or(0, unix_ms);
    let mut places = (0, None);
    let mut count = 0;
    let rows = RowReport::read(&mut table, &args.file, |row| {
        let table = row.table();
        columns.update(table).map_err(invalid)?;
        if std::mem::replace(&mut count, table.columns().len()) != count {
            places = variant_and_experiment_columns(args, table)?;
        }

        if places.1.is_some_and(|column| {
            !same_name(
                row.raw(column).trim(),
                args.named.as_ref().unwrap_or(&args.experiment),
            )
        }) {
            report.of_others += 1;
            return Ok(Ok(()));
        }

        let mut check = || {
            let event = columns.event(row)?;
            let variant = row.raw(places.0).trim();
            let time_ms = event.event_time.as_ref().map_or(0, unix_ms);
            report.after_end += u64::from(time_ms > end_ms);
            if time_ms > end_ms
                || !times.admits(
                    time_ms,
                    replaced.map_or(&[], |replaced_rows| &replaced_rows.periods),
                )?
            {
                return Ok(None);
            }

            check_exposure(known, variant, time_ms, start_ms)?;
            Ok(Some((event, variant.to_owned(), time_ms)))
        };

        let (mut event, variant, time_ms) = match check() {
            Ok(Some(found)) => found,
            other => return Ok(other.map(drop)),
        };

        times.add(time_ms);
        columns.observe(row);
        report.has_visitors |= columns.user(row).is_none();
        report.add_user(&event.unit);
        *report.variants.entry(variant.clone()).or_default() += 1;
        if report.variants.len() > MAX_VARIANTS {
            return Err(invalid(
                "has more than 32 variants; name the right column with --variant-column".to_owned(),
            ));
        }

        event
            .attributes
            .retain(|name, value| value.kind.is_some() && kept.contains(name.as_str()));
        report.links.add(&event);
        let v1::Outcome {
            unit,
            event_time,
            attributes,
            ..
        } = event;

        let exposure = Exposure {
            experiment: args.experiment.clone(),
            unit,
            variant,
            event_time,
            attributes,
            ..Exposure::default()
        };

        spool
            .push(row.line(), &exposure)
            .map(Ok)
            .map_err(spool_failure)
    })?;

    columns.update(&table).map_err(invalid)?;
    rows.check(&args.file, args.skip_malformed)?;
    report.rows = rows.rows;
    report.malformed = rows.malformed;
    report.add_columns(&columns, &table);
    check_dimensions(args, &table)?;
    if args.named.is_some() && report.rows > 0 && places.1.is_none() {
        return Err(invalid(format!(
            "has no column of experiments for --named; it has: {:.500}; name yours with --experiment-column",
            table.columns().join(", ")
        )));
    }

    let others = columns
        .properties()
        .filter(|(_, at)| *at != places.0 && Some(*at) != places.1);
    report.not_kept = others
        .map(|(name, _)| name.clone())
        .filter(|name| !kept.contains(name.as_str()) && !same_name(name, "id"))
        .collect();

    if spool.events == 0 && (known.is_none() || report.rows > 0 && !args.period.allow_removal) {
        return Err(no_rows(args, &report, times));
    }

    Ok((spool, report))
}

/// Refuses a table that lacks the column of a dimension.
fn check_dimensions(args: &LoadArgs, table: &Table) -> Result<(), Failure> {
    let invalid = in_file(&args.file);
    if let Some(name) = args
        .settings
        .dimension
        .iter()
        .find(|name| table.find(name).is_none())
    {
        return Err(invalid(format!(
            "has no column {name}; it has: {:.500}",
            table.columns().join(", ")
        )));
    }

    Ok(())
}

/// The columns of users, visitors and times, as the options name them.
fn columns_of(args: &LoadArgs) -> EventColumns {
    let chosen = Chosen {
        user: args.user_column.clone(),
        time: args.time_column.clone(),
        ..Chosen::default()
    };

    EventColumns::for_load(chosen)
        .with_visitor_column(args.visitor_column.clone())
        .with_date_order(args.period.date_order)
        .in_zone(args.period.time_zone.clone())
}

/// The positions of the column of variants, and of the column of experiments if the table has one.
fn variant_and_experiment_columns(
    args: &LoadArgs,
    table: &Table,
) -> Result<(usize, Option<usize>), Failure> {
    let invalid = in_file(&args.file);
    let usual = |names: &[&str]| names.iter().find_map(|name| table.find(name));
    let named = |name: Option<&String>| {
        name.map(|name| table.column(name))
            .transpose()
            .map_err(invalid)
    };
    let variant = named(args.variant_column.as_ref())?;

    let missing = || {
        format!(
            "has no column variant; it has: {:.500}; name yours with --variant-column",
            table.columns().join(", ")
        )
    };

    Ok((
        variant
            .or_else(|| usual(VARIANT))
            .ok_or_else(|| invalid(missing()))?,
        named(args.experiment_column.as_ref())?.or_else(|| usual(EXPERIMENT)),
    ))
}

/// Refuses a row with an unknown variant, or from long before the experiment. `known` is absent in the first load.
fn check_exposure(
    known: Option<&Experiment>,
    variant: &str,
    time_ms: i64,
    start_ms: i64,
) -> Result<(), String> {
    if known.map_or_else(
        || is_missing_arm(variant),
        |known| known.arms.iter().all(|arm| arm.variant != variant),
    ) {
        return Err(format!(
            "has the variant '{}', which is none of the experiment's",
            excerpt(variant)
        ));
    }

    if time_ms < start_ms - BEFORE_START_MS {
        let start = moment_text(Some(&timestamp(start_ms)));
        return Err(format!(
            "is from long before the experiment's start at {start}; load all rows under a new --experiment"
        ));
    }

    Ok(())
}

fn no_rows(args: &LoadArgs, report: &Report, times: &Times) -> Failure {
    let invalid = in_file(&args.file);
    let mut failure = invalid(format!(
        "has no rows of the experiment '{}' to load",
        args.experiment
    ));

    failure.notes = warnings(report, times);
    failure.notes.extend(
        (report.of_others > 0)
            .then(|| "if the table has another name for it, add --named NAME".to_owned()),
    );

    failure
}

fn warnings(report: &Report, times: &Times) -> Vec<String> {
    let skipped = [
        (report.of_others, "of other experiments"),
        (report.after_end, "from after the experiment's end"),
    ];
    let skipped = skipped.into_iter().filter(|(rows, _)| *rows > 0);
    skipped
        .map(|(rows, which)| format!("skipped {} {which}", plural(rows, "row")))
        .chain(times.warnings())
        .chain(report.version_warnings.iter().cloned())
        .collect()
}

/// Exposures have no ids, so added rows could repeat or contradict earlier ones unnoticed.
async fn check_new_period(session: &Session, key: &str, span: (i64, i64)) -> Result<(), Failure> {
    let earlier = replace::rows_between(session, Rows::Experiment(key.to_owned()), span).await?;
    if earlier == 0 {
        return Ok(());
    }
    let [first, last] = [span.0, span.1].map(|ms| moment_text(Some(&timestamp(ms))));
    let message = format!(
        "'{key}' already has {} from {first} to {last}",
        plural(earlier, "exposure")
    );
    Err(Failure::refused(message).note(
        "load all exposures of a period with --replace --from TIME --until TIME, or only later ones without",
    ))
}

fn check_edit(known: &Experiment, edited: &Experiment, times: &Times) -> Result<(), Failure> {
    if known.state() == v1::experiment::State::Stopped {
        let message =
            "the experiment exists with other options, which cannot change after its stop";
        return Err(Failure::refused(message)
            .note("leave them out, or load the file under a new --experiment"));
    }

    let start_ms = known.start_time.as_ref().map_or(0, unix_ms);
    if edited.dimensions != known.dimensions
        && times
            .period
            .as_ref()
            .is_none_or(|period| period.start > start_ms)
    {
        let fix = format!(
            "load all exposures with --replace --from {} --until now",
            timestamp(start_ms)
        );

        return Err(Failure::refused(
            "the earlier exposures were stored without the new --dimension",
        )
        .note(fix));
    }

    Ok(())
}

/// Applies the options to the whole definition, of which a load's terms have only a part.
async fn update(
    session: &Session,
    args: &LoadArgs,
    name: &str,
    validate_only: bool,
) -> Result<(), Failure> {
    let stored = session
        .read(v1::GetExperimentRequest {
            name: name.to_owned(),
        })
        .await?;

    let request_id = new_request_id()?;
    let request = v1::UpdateExperimentRequest {
        etag: stored.etag.clone(),
        experiment: Some(args.settings.applied_to(stored, &args.period)?),
        request_id: request_id.clone(),
        validate_only,
        only_excluded_segments: false,
    };

    session
        .client
        .write(&request_id, request, unary)
        .await
        .map(drop)
}

#[inline(never)]
pub fn run(session: &Session, args: LoadArgs) -> crate::Running<'_> {
    Box::pin(load(session, args))
}

async fn load(session: &Session, args: LoadArgs) -> Result<(), Failure> {
    let name = session.name(Collection::Experiments, &args.experiment)?;
    let key = &args.experiment;
    let terms = session
        .read(v1::PrepareLoadRequest {
            parent: session.parent(),
        })
        .await?;

    let known = terms
        .experiments
        .iter()
        .find(|experiment| experiment.name == name);

    let mut times = args.period.times(&args.file, &terms)?;
    if known.is_none() && args.settings.metric.is_none() {
        return Err(Failure::usage(format!(
            "no exposures were loaded for '{key}' yet; add --metric to create that experiment"
        ))
        .note("for an experiment that featureops assigns, use: featureops exposure send"));
    }

    let before = known.cloned().unwrap_or_else(|| Experiment {
        name,
        ..Experiment::default()
    });

    let experiment = args.settings.applied_to(before, &args.period)?;
    let is_edited = known.is_some_and(|known| *known != experiment);
    if let Some(known) = known.filter(|_| is_edited) {
        check_edit(known, &experiment, &times)?;
        update(session, &args, &experiment.name, true).await?;
    }

    clip_period(&mut times, end_ms(&experiment));

    let (spool, report) = read(&args, &terms, &experiment, &mut times)?;
    if let Some(span) = times
        .span
        .filter(|_| known.is_some() && times.period.is_none())
    {
        check_new_period(session, key, span).await?;
    }

    if known.is_none() {
        let experiment = args
            .settings
            .with_rows(experiment, first_rows(&report, &times))?;
        create(session, experiment, args.dry_run).await?;
    } else if is_edited && !args.dry_run {
        update(session, &args, &experiment.name, false).await?;
    }

    let links_warning = report.links.warning(&times);
    if known.is_none() && args.dry_run {
        times.period = None;
    }
    let options = replace::Options {
        rows: Rows::Experiment(key.clone()),
        allow_removal: args.period.allow_removal,
        allow_overlap: false,
        dry_run: args.dry_run,
        layout: None,
        settling_ms: None,
        shifts_times: false,
    };

    let sent = replace::send(session, spool, Facts::Exposures, &times, options).await?;
    let mut warnings = Vec::from_iter(
        warnings(&report, &times)
            .into_iter()
            .chain(sent.removal_warning())
            .chain(links_warning),
    );

    if !args.dry_run {
        warnings.extend(report_load(session, key).await?);
    }

    let time = |ms| timestamp(ms).to_string();
    let json = serde_json::json!({
        "rows": report.rows,
        "loaded": sent.loaded,
        "replaced": sent.replaced.map(|replacement| replacement.earlier_rows),
        "erased": sent.erased,
        "malformed": report.malformed,
        "tooOld": times.too_old,
        "outsidePeriod": times.outside,
        "variants": report.variants,
        "notKept": report.not_kept,
        "created": known.is_none() && !args.dry_run,
        "edited": is_edited && !args.dry_run,
        "columns": report.layout.as_ref().map(layout::json),
        "firstTime": times.span.map(|span| time(span.0)),
        "lastTime": times.span.map(|span| time(span.1)),
        "warnings": warnings,
        "dryRun": args.dry_run,
    });

    let added = || {
        let verb = if args.dry_run { "would load" } else { "loaded" };
        format!(
            "{verb} {} from {}",
            plural(sent.loaded, "exposure"),
            plural(report.rows, "row")
        )
    };

    let lines = [
        variants_text(&report),
        times.span_text(),
        report.layout.as_ref().map(layout::text),
        (is_edited && !args.dry_run).then(|| format!("changed the settings of '{key}'")),
        sent.erased_text(),
        not_kept_text(&report),
        (known.is_none() && !args.dry_run)
            .then(|| format!("created the experiment '{key}', which moves no traffic")),
        (!args.dry_run).then(|| {
            format!("Read the result and its checks with: featureops experiment status {key}")
        }),
    ];

    session.show_value(&json, |page| {
        page.line(
            Tone::Good,
            sent.replaced_text(&times, args.dry_run)
                .unwrap_or_else(added),
        );

        page.lines(Tone::Plain, lines.into_iter().flatten());

        warnings
            .iter()
            .for_each(|text| page.line(Tone::Warn, format!("warning: {text}")));
    })
}

/// Ends the replaced period with the experiment. Later exposures that were loaded before the end was known stay, and do not count.
fn clip_period(times: &mut Times, end_ms: i64) {
    if let Some(period) = times
        .period
        .as_mut()
        .filter(|period| period.contains(&end_ms))
    {
        period.end = (end_ms / 1_000 + 1) * 1_000;
    }
}

/// What the first load shows about the experiment that it creates.
fn first_rows(report: &Report, times: &Times) -> FirstRows {
    FirstRows {
        variants: report.variants.keys().cloned().collect(),
        users: report.users.len() as u64 * if report.is_sampled { USER_SAMPLE } else { 1 },
        first_ms: times.span.map(|(first_ms, _)| first_ms),
        by_visitor: report.has_visitors,
    }
}

async fn create(session: &Session, experiment: Experiment, dry_run: bool) -> Result<(), Failure> {
    let request_id = new_request_id()?;
    let request = v1::CreateExperimentRequest {
        experiment: Some(experiment),
        request_id: request_id.clone(),
        validate_only: dry_run,
    };

    session.client.write(&request_id, request, unary).await?;
    Ok(())
}

/// Tells the node that a load has ended, and returns its warnings about the experiment's data.
async fn report_load(session: &Session, key: &str) -> Result<Vec<String>, Failure> {
    let request = v1::ReportLoadRequest {
        parent: session.parent(),
        experiment: key.to_owned(),
        ..Default::default()
    };

    let reply = session
        .client
        .call(Intent::Write { repeat_with: "" }, request, unary)
        .await?;
    Ok(reply.warnings)
}

fn variants_text(report: &Report) -> Option<String> {
    let variants: Vec<String> = report
        .variants
        .iter()
        .map(|(name, rows)| format!("{} on '{name}'", count_text(*rows)))
        .collect();

    (!variants.is_empty()).then(|| format!("rows by variant: {}", variants.join(", ")))
}

fn not_kept_text(report: &Report) -> Option<String> {
    (!report.not_kept.is_empty()).then(|| {
        let names = Vec::from_iter(report.not_kept.iter().map(String::as_str)).join(", ");
        format!("these columns are not kept: {names:.500}; a query can join them with --users")
    })
}
