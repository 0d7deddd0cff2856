//! `exposure load`: the exposures of an experiment that another system assigned. The first load creates the experiment.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;

use clap::Args;
use featureops_api::internal::unary;
use featureops_datafile::values::excerpt;
use featureops_datafile::{Table, same_name};
use featureops_proto::v1::replacement::Rows;
use featureops_proto::v1::{self, Experiment, Exposure};
use featureops_proto::{Collection, timestamp, unix_ms};
use featureops_text::format::plural;
use featureops_text::span::moment_text;
use xxhash_rust::xxh3::xxh3_64;

use super::batch::Facts;
use super::events::{Chosen, EventColumns};
use super::period::{PeriodArgs, Times};
use super::spool::Spool;
use super::{replace, spool_failure};
use crate::client::new_request_id;
use crate::failure::Failure;
use crate::page::Tone;
use crate::render::count_text;
use crate::session::Session;
use crate::table_args::{RowReport, TableArgs, in_file};

const VARIANT: &[&str] = &["variant", "variant_key", "variation", "variation_id", "arm", "group"];
const EXPERIMENT: &[&str] = &["experiment", "experiment_id", "experiment_key"];
const CONTROL: &[&str] = &["control", "baseline", "off"];
const MAX_VARIANTS: usize = 32;
/// Results read events from this long before the start.
const BEFORE_START_MS: i64 = 3 * 86_400_000;
/// Intervals are tuned for at least this many users.
const PLANNED_USERS_MIN: u64 = 200;
/// Users are counted among one in this many, once there are more than `COUNTED_USERS`.
const USER_SAMPLE: u64 = 64;
const COUNTED_USERS: usize = 100_000;

#[derive(Debug, Args)]
#[command(
    after_help = "Columns: user_id, time and variant. With a column experiment, only this experiment's rows are loaded. Other
columns are the users' attributes. A user counts once, for the variant and time of their first exposure.

The first load creates the experiment, which has no flag and moves no traffic. Later loads add later exposures, or replace
those of a period.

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
    /// The metric that decides. The first load needs it.
    #[arg(long)]
    metric: Option<String>,
    /// A further metric to show. Repeatable.
    #[arg(long, value_name = "METRIC")]
    secondary: Vec<String>,
    /// A metric that must not get worse. Repeatable.
    #[arg(long, value_name = "METRIC")]
    guardrail: Vec<String>,
    /// The variant that the others are compared with [default: the one named control, baseline or off].
    #[arg(long, value_name = "VARIANT")]
    control: Option<String>,
    /// The share of users that a variant was meant to get, as in new=10. Repeatable; the others share the rest [default: even].
    #[arg(long, value_name = "VARIANT=PERCENT", value_parser = parse_share)]
    share: Vec<(String, u32)>,
    /// When the other system stopped serving the variants. Later exposures and events do not count.
    #[arg(long, value_name = "TIME")]
    ended: Option<String>,
    /// A column to keep for breakdowns, besides common ones such as country. Repeatable.
    #[arg(long, value_name = "COLUMN")]
    dimension: Vec<String>,
    /// What was changed and why, for people and for the search of past experiments.
    #[arg(long, value_name = "TEXT")]
    hypothesis: Option<String>,
    /// Column with the targeting key [default: user_id].
    #[arg(long, value_name = "COLUMN")]
    user_column: Option<String>,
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

fn parse_share(text: &str) -> Result<(String, u32), String> {
    let share = text.rsplit_once('=').and_then(|(variant, percent)| {
        let percent =
            percent.trim_end_matches('%').parse::<f64>().ok().filter(|own| (0.01..100.0).contains(own))?;
        Some((variant.to_owned(), (percent * 100.0).round() as u32))
    });
    share.ok_or_else(|| "write a variant and its percentage of the users, as in new=10".to_owned())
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
}

impl Report {
    fn add_user(&mut self, user: &str) {
        let hash = xxh3_64(user.as_bytes());
        self.users.extend((!self.is_sampled || hash.is_multiple_of(USER_SAMPLE)).then_some(hash));
        if !self.is_sampled && self.users.len() > COUNTED_USERS {
            self.is_sampled = true;
            self.users.retain(|hash| hash.is_multiple_of(USER_SAMPLE));
        }
    }
}

/// `end_ms` is when the other system stopped serving the variants.
fn read(
    args: &LoadArgs,
    terms: &v1::PrepareLoadResponse,
    (known, end_ms): (Option<&Experiment>, i64),
    times: &mut Times,
) -> Result<(Spool, Report), Failure> {
    let (invalid, mut report, mut spool) = (in_file(&args.file), Report::default(), Spool::new(""));
    let chosen =
        Chosen { user: args.user_column.clone(), time: args.time_column.clone(), ..Chosen::default() };
    let mut columns = EventColumns::for_load(chosen).in_zone(args.period.time_zone.clone());
    let dimensions = known.map_or(&args.dimension, |own| &own.dimensions);
    let kept: BTreeSet<&String> = terms.kept_attributes.iter().chain(dimensions).collect();
    kept.iter().for_each(|name| columns.spell(name));
    let mut table = Table::open(&args.file, &columns.options(args.table.options())).map_err(invalid)?;
    let replaced = terms.replaced.iter().find(|own| own.experiment == args.experiment);
    let start_ms = known.and_then(|own| own.external.as_ref()?.start_time.as_ref()).map_or(0, unix_ms);
    let (mut places, mut count) = ((0, None), 0);
    let rows = RowReport::read(&mut table, &args.file, |row| {
        let table = row.table();
        columns.update(table).map_err(invalid)?;
        if std::mem::replace(&mut count, table.columns().len()) != count {
            let usual = |names: &[&str]| names.iter().find_map(|name| table.find(name));
            let variant =
                args.variant_column.as_ref().map(|name| table.column(name)).transpose().map_err(invalid)?;
            let missing = || {
                format!(
                    "has no column variant; it has: {:.500}; name yours with --variant-column",
                    table.columns().join(", ")
                )
            };
            places =
                (variant.or_else(|| usual(VARIANT)).ok_or_else(|| invalid(missing()))?, usual(EXPERIMENT));
        }
        if places.1.is_some_and(|column| row.raw(column).trim() != args.experiment) {
            report.of_others += 1;
            return Ok(Ok(()));
        }
        let mut check = || {
            let (event, variant) = (columns.event(row)?, row.raw(places.0).trim());
            let time_ms = event.event_time.as_ref().map_or(0, unix_ms);
            report.after_end += u64::from(time_ms > end_ms);
            if time_ms > end_ms || !times.admits(time_ms, replaced.map_or(&[], |own| &own.periods))? {
                return Ok(None);
            }
            if variant.is_empty()
                || known.is_some_and(|own| own.arms.iter().all(|arm| arm.variant != variant))
            {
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
            Ok(Some((event, variant.to_owned(), time_ms)))
        };
        let (mut event, variant, time_ms) = match check() {
            Ok(Some(found)) => found,
            other => return Ok(other.map(drop)),
        };
        times.add(time_ms);
        report.add_user(&event.unit);
        *report.variants.entry(variant.clone()).or_default() += 1;
        if report.variants.len() > MAX_VARIANTS {
            return Err(invalid(
                "has more than 32 variants; name the right column with --variant-column".to_owned(),
            ));
        }
        event.attributes.retain(|name, _| kept.contains(name));
        let (experiment, v1::Outcome { unit, event_time, attributes, .. }) = (args.experiment.clone(), event);
        let exposure = Exposure { experiment, unit, variant, event_time, attributes, ..Exposure::default() };
        spool.push(row.line(), &exposure).map(Ok).map_err(spool_failure)
    })?;
    columns.update(&table).map_err(invalid)?;
    rows.check(&args.file, args.skip_malformed)?;
    (report.rows, report.malformed) = (rows.rows, rows.malformed);
    if let Some(name) = args.dimension.iter().find(|name| table.find(name).is_none()) {
        return Err(invalid(format!("has no column {name}; it has: {:.500}", table.columns().join(", "))));
    }
    let others = columns.properties().filter(|(_, at)| *at != places.0 && Some(*at) != places.1);
    report.not_kept = others
        .map(|(name, _)| name.clone())
        .filter(|name| !kept.contains(name) && !same_name(name, "id"))
        .collect();
    if spool.events == 0 && (known.is_none() || report.rows > 0 && !args.period.allow_removal) {
        let mut failure = invalid(format!("has no rows of the experiment '{}' to load", args.experiment));
        failure.notes = warnings(&report, times);
        return Err(failure);
    }
    Ok((spool, report))
}

fn warnings(report: &Report, times: &Times) -> Vec<String> {
    let skipped =
        [(report.of_others, "of other experiments"), (report.after_end, "from after the experiment's end")];
    let skipped = skipped.into_iter().filter(|(rows, _)| *rows > 0);
    skipped
        .map(|(rows, which)| format!("skipped {} {which}", plural(rows, "row")))
        .chain(times.warnings())
        .collect()
}

/// The variants with control first, and their weights. Empty weights are even.
fn arms(args: &LoadArgs, mut variants: Vec<String>) -> Result<(Vec<v1::Arm>, Vec<u32>), Failure> {
    let listed = variants.join(", ");
    let is_control = |name: &String| match &args.control {
        Some(control) => name == control,
        None => CONTROL.iter().any(|usual| usual.eq_ignore_ascii_case(name)),
    };
    if variants.len() < 2 || variants.iter().filter(|name| is_control(name)).count() != 1 {
        return Err(Failure::usage(format!(
            "a result needs a control and another variant, and the file has: {listed}; name the control with --control"
        )));
    }
    variants.sort_by_key(|name| !is_control(name));
    let stated =
        |name: &String| args.share.iter().find(|(variant, _)| variant == name).map(|(_, points)| *points);
    let (sum, others) = (
        variants.iter().filter_map(stated).sum::<u32>(),
        variants.iter().filter(|name| stated(name).is_none()).count() as u32,
    );
    let rest =
        10_000_u32.checked_sub(sum).filter(|rest| if others == 0 { *rest < 3 } else { *rest >= others });
    let Some(rest) = rest.filter(|_| args.share.len() + others as usize == variants.len()) else {
        return Err(Failure::usage(format!("--share takes each of {listed} at most once, and 100% in all")));
    };
    let mut weights: Vec<u32> =
        variants.iter().map(|name| stated(name).unwrap_or(rest / others.max(1))).collect();
    let missing = 10_000 - weights.iter().sum::<u32>();
    weights.iter_mut().take(1).for_each(|control| *control += missing);
    weights.retain(|_| !args.share.is_empty());
    Ok((variants.into_iter().map(|variant| v1::Arm { variant, established: true }).collect(), weights))
}

fn definition(
    args: &LoadArgs,
    name: String,
    (report, times): (&Report, &Times),
    end_ms: Option<i64>,
) -> Result<Experiment, Failure> {
    let (arms, weights_basis_points) = arms(args, report.variants.keys().cloned().collect())?;
    let start_time = times.span.map(|(first_ms, _)| timestamp(first_ms / 1_000 * 1_000));
    let users = report.users.len() as u64 * if report.is_sampled { USER_SAMPLE } else { 1 };
    Ok(Experiment {
        name,
        arms,
        primary_metric: args.metric.clone().unwrap_or_default(),
        secondary_metrics: args.secondary.clone(),
        guardrails: args
            .guardrail
            .iter()
            .map(|metric| v1::Guardrail { metric: metric.clone(), ..Default::default() })
            .collect(),
        hypothesis: args.hypothesis.clone().unwrap_or_default(),
        dimensions: args.dimension.clone(),
        // Intervals are tightest at this size. An experiment that goes on will have more users.
        planned_units: if end_ms.is_some() {
            users.max(PLANNED_USERS_MIN)
        } else {
            (2 * users).max(10 * PLANNED_USERS_MIN)
        },
        external: Some(v1::ExternalAssignment {
            start_time,
            end_time: end_ms.map(timestamp),
            weights_basis_points,
        }),
        ..Experiment::default()
    })
}

/// A nightly job may repeat the options of the first load, but cannot change them.
fn check_unchanged(args: &LoadArgs, known: &Experiment, end_ms: Option<i64>) -> Result<(), Failure> {
    let external = known.external.clone().unwrap_or_default();
    let weight = |variant: &String| {
        known.arms.iter().zip(&external.weights_basis_points).find(|own| own.0.variant == *variant)
    };
    let differences = [
        ("--metric", args.metric.as_ref().is_some_and(|own| *own != known.primary_metric)),
        ("--secondary", args.secondary.iter().any(|own| !known.secondary_metrics.contains(own))),
        (
            "--guardrail",
            args.guardrail.iter().any(|own| known.guardrails.iter().all(|other| other.metric != *own)),
        ),
        (
            "--control",
            args.control
                .as_ref()
                .is_some_and(|own| known.arms.first().is_some_and(|arm| arm.variant != *own)),
        ),
        (
            "--share",
            args.share
                .iter()
                .any(|(variant, points)| weight(variant).is_none_or(|own| own.1.abs_diff(*points) > 32)),
        ),
        ("--ended", end_ms.is_some() && end_ms != external.end_time.as_ref().map(unix_ms)),
        ("--dimension", args.dimension.iter().any(|own| !known.dimensions.contains(own))),
    ];
    let Some((option, _)) = differences.into_iter().find(|(_, differs)| *differs) else { return Ok(()) };
    Err(Failure::refused(format!(
        "the experiment '{}' exists with another {option}, which cannot change",
        args.experiment
    ))
    .note("leave the option out, or load the file under a new --experiment"))
}

/// Exposures have no ids, so added rows could repeat or contradict earlier ones unnoticed.
async fn check_new_period(session: &Session, key: &str, span: (i64, i64)) -> Result<(), Failure> {
    let earlier = replace::rows_between(session, Rows::Experiment(key.to_owned()), span).await?;
    if earlier == 0 {
        return Ok(());
    }
    let [first, last] = [span.0, span.1].map(|ms| moment_text(Some(&timestamp(ms))));
    let message = format!("'{key}' already has {} from {first} to {last}", plural(earlier, "exposure"));
    Err(Failure::refused(message).note(
        "load all exposures of a period with --replace --from TIME --until TIME, or only later ones without",
    ))
}

#[inline(never)]
pub fn run(session: &Session, args: LoadArgs) -> crate::Running<'_> {
    Box::pin(load(session, args))
}

async fn load(session: &Session, args: LoadArgs) -> Result<(), Failure> {
    let (name, key) = (session.name(Collection::Experiments, &args.experiment)?, &args.experiment);
    let terms = session.read(v1::PrepareLoadRequest { parent: session.parent() }).await?;
    let (known, mut times) =
        (terms.experiments.iter().find(|own| own.name == name), args.period.times(&args.file, &terms)?);
    let stated_end_ms = args.ended.as_ref().map(|text| args.period.time_ms("--ended", text)).transpose()?;
    match known {
        Some(known) => check_unchanged(&args, known, stated_end_ms)?,
        None if args.metric.is_some() => {}
        None => {
            return Err(Failure::usage(format!(
                "no exposures were loaded for '{key}' yet; add --metric to create that experiment"
            ))
            .note("for an experiment that featureops assigns, use: featureops exposure send"));
        }
    }
    let end_ms = known
        .and_then(|own| own.external.as_ref()?.end_time.or(own.end_time))
        .map(|time| unix_ms(&time))
        .or(stated_end_ms);
    let (spool, report) = read(&args, &terms, (known, end_ms.unwrap_or(i64::MAX)), &mut times)?;
    if let Some(span) = times.span.filter(|_| known.is_some() && times.period.is_none()) {
        check_new_period(session, key, span).await?;
    }
    if known.is_none() {
        let (experiment, request_id) =
            (Some(definition(&args, name, (&report, &times), end_ms)?), new_request_id()?);
        let request = v1::CreateExperimentRequest {
            experiment,
            request_id: request_id.clone(),
            validate_only: args.dry_run,
        };
        session.client.write(&request_id, request, unary).await?;
    }
    if known.is_none() && args.dry_run {
        times.period = None;
    }
    let options = replace::Options {
        rows: Rows::Experiment(key.clone()),
        allow_removal: args.period.allow_removal,
        allow_overlap: false,
        dry_run: args.dry_run,
    };
    let sent = replace::send(session, spool, Facts::Exposures, &times, options).await?;
    let warnings = Vec::from_iter(warnings(&report, &times).into_iter().chain(sent.removal_warning()));
    let time = |ms| timestamp(ms).to_string();
    let json = serde_json::json!({
        "rows": report.rows,
        "loaded": sent.loaded,
        "replaced": sent.replaced.map(|own| own.earlier_rows),
        "erased": sent.erased,
        "malformed": report.malformed,
        "tooOld": times.too_old,
        "outsidePeriod": times.outside,
        "variants": report.variants,
        "notKept": report.not_kept,
        "created": known.is_none() && !args.dry_run,
        "firstTime": times.span.map(|span| time(span.0)),
        "lastTime": times.span.map(|span| time(span.1)),
        "warnings": warnings,
        "dryRun": args.dry_run,
    });
    let added = || {
        let verb = if args.dry_run { "would load" } else { "loaded" };
        format!("{verb} {} from {}", plural(sent.loaded, "exposure"), plural(report.rows, "row"))
    };
    let variants: Vec<String> =
        report.variants.iter().map(|(name, rows)| format!("{} on '{name}'", count_text(*rows))).collect();
    let lines = [
        (!variants.is_empty()).then(|| format!("rows by variant: {}", variants.join(", "))),
        times.span_text(),
        sent.erased_text(),
        (!report.not_kept.is_empty()).then(|| {
            let names = Vec::from_iter(report.not_kept.iter().map(String::as_str)).join(", ");
            format!("these columns are not kept: {names:.500}; a query can join them with --users")
        }),
        (known.is_none() && !args.dry_run)
            .then(|| format!("created the experiment '{key}', which moves no traffic")),
        (!args.dry_run)
            .then(|| format!("Read the result and its checks with: featureops experiment status {key}")),
    ];
    session.show_value(&json, |page| {
        page.line(Tone::Good, sent.replaced_text(&times, args.dry_run).unwrap_or_else(added));
        lines.into_iter().flatten().for_each(|text| page.line(Tone::Plain, text));
        warnings.iter().for_each(|text| page.line(Tone::Warn, format!("warning: {text}")));
    })
}
