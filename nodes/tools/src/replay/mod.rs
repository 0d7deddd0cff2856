//! `replay`: a finished experiment's file through the running node, and the node's numbers beside the file's own.
//!
//! ```text
//! file -> source (units, arms, outcomes) -> plan (exposures, outcomes; shuffled, repeated, duplicated) -> node
//!              \-> analysis (n, mean, difference, SE, computed here, naively) ----- compare ------ status <-/
//! ```
//!
//! The point is distrust: the second computation shares nothing with the node's, so agreement to 1e-6 says that events
//! were counted once, joined to the right arm, and summed exactly, whatever the order and however often they were sent.

mod analysis;
mod assignment;
mod plan;
mod sorter;
pub mod source;
mod target;
mod units;

use std::path::PathBuf;
use std::time::Duration;

use analysis::{Analysis, Comparison};
use clap::Args;
use featureops_analysis::input::Missing;
use featureops_api::rpc::insights_client::InsightsClient;
use featureops_datafile::Table;
use featureops_proto::v1;
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, progress};
use featureops_terminal::table_args::{TableArgs, in_file};
use plan::{Event, Plan};
use sorter::Sorted;
use source::Source;
use units::{Grouped, Unit};

use super::facts::batch::{BATCH_EVENTS, Batch, Facts};
use super::facts::sender::{self, Summary};

#[derive(Debug, Args)]
#[command(after_help = "Example, variants assigned by the file:
  featureops replay --file gates.csv --experiment gate --unit-column userid --arm-column version \\
    --arm gate_30=control --arm gate_40=later --outcome retention=retention_7 --outcome rounds=sum_gamerounds --create

Without --arm-column the node assigns the variants. Columns of TRUE/FALSE, yes/no or 1/0 are proportions, other numbers are
means. Rows of the same unit are combined: any success, or the sum of the values.")]
pub struct ReplayArgs {
    /// A CSV, JSON Lines, xlsx or Parquet file, or a folder of parts, with one or more rows per user.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    table: TableArgs,
    /// Skip a row whose outcome is empty, or count its outcome as zero [default: skip].
    #[arg(long, value_enum)]
    missing: Option<Missing>,
    /// The experiment's key.
    #[arg(long, value_name = "KEY")]
    experiment: String,
    #[arg(long, value_name = "COLUMN")]
    unit_column: String,
    /// Column with each user's variant [default: the node assigns variants].
    #[arg(long, value_name = "COLUMN")]
    arm_column: Option<String>,
    /// A value in --arm-column, and the variant that it stands for; the first is control. Repeatable.
    #[arg(long, value_name = "VALUE=VARIANT", requires = "arm_column")]
    arm: Vec<String>,
    /// A metric and the column it is read from; the first is primary. Repeatable.
    #[arg(long, value_name = "METRIC=COLUMN", required = true)]
    outcome: Vec<String>,
    /// Column with the event time [default: the time of sending].
    #[arg(long, value_name = "COLUMN")]
    time_column: Option<String>,
    /// Shift all timestamps so that the latest is now. Events older than 72 hours are rejected, so omit
    /// --time-column for data that spans longer.
    #[arg(long, requires = "time_column")]
    shift_time: bool,
    /// Create the flag, metrics and experiment if needed, and start the experiment.
    #[arg(long)]
    create: bool,
    /// The flag to create the experiment on [default: the experiment's key].
    #[arg(long, value_name = "KEY")]
    flag: Option<String>,
    /// Shuffle the events with this seed.
    #[arg(long, value_name = "SEED")]
    shuffle: Option<u64>,
    /// Resend this fraction of exposures and conversions as new events, to check that results do not
    /// change. Values of mean metrics are not resent
    #[arg(long, value_name = "SHARE", default_value_t = 0.0)]
    repeat: f64,
    /// Send every batch twice to test deduplication.
    #[arg(long)]
    duplicate_batches: bool,
    /// Repeat an earlier replay into the same experiment, to check that results do not change.
    #[arg(long)]
    again: bool,
    /// Skip malformed rows and replay the rest.
    #[arg(long)]
    skip_malformed: bool,
}

/// No metric takes events later than this.
const LATE_SECONDS_MAX: i64 = 72 * 3_600;
/// How long the node's counts may take to show what it acknowledged.
const SETTLE: Duration = Duration::from_secs(15);

#[inline(never)]
pub fn run(session: &Session, args: ReplayArgs) -> crate::Running<'_> {
    Box::pin(replay_file(session, args))
}

async fn replay_file(session: &Session, args: ReplayArgs) -> Result<(), Failure> {
    if !(0.0..=1.0).contains(&args.repeat) {
        return Err(Failure::usage("--repeat must be a fraction from 0 to 1"));
    }
    let mut table =
        Table::open(&args.file, &source::options(&args)).map_err(in_file(&args.file))?;
    let (mut source, grouped) = Source::read(&mut table, &args)?;
    progress(&format!(
        "{}: {} rows, {} users",
        args.file.display(),
        source.report.rows,
        source.units
    ));

    let span = source.span_seconds();
    if args.time_column.is_some() && span > LATE_SECONDS_MAX {
        return Err(Failure::usage(format!(
            "--time-column: the file's times span {} hours, and a node rejects events older than {}; omit \
             the column to use the current time",
            span / 3_600,
            LATE_SECONDS_MAX / 3_600
        )));
    }

    let experiment = target::prepare(session, &args, &mut source).await?;
    let before = calls::experiment_status(session, &args.experiment).await?;
    if before.exposed_units > 0 && !args.again {
        return Err(Failure::refused(format!(
            "experiment {} already has {} users, so the results cannot be compared",
            args.experiment, before.exposed_units
        ))
        .note("use another --experiment, or add --again to repeat the same replay"));
    }

    if args.shift_time {
        let now = calls::health(session).await?.log_time.unwrap_or_default();
        source.shift_to(now.seconds);
    }

    source.match_arms(&experiment)?;
    if let Some(control) = source
        .arms
        .first()
        .filter(|_| args.arm_column.is_some() && args.arm.is_empty())
    {
        progress(&format!(
            "the baseline is '{control}'; with --create, the first --arm VALUE=VARIANT chooses another"
        ));
    }

    let (plan, expected) = prepare_events(session, &args, &experiment, &source, grouped).await?;
    let mut events = plan.events.finish()?;

    let producer = format!("replay-{:032x}", identity(&table, &args, &experiment));
    let mut summary = Summary::default();

    // Exposures first, and all of them answered: an outcome before its exposure never counts.
    let outcomes = events.total - plan.exposures;
    send(
        session,
        &args,
        &producer,
        &mut events,
        plan.exposures,
        exposures_of,
        &mut summary,
    )
    .await?;

    send(
        session,
        &args,
        &producer,
        &mut events,
        outcomes,
        outcomes_of,
        &mut summary,
    )
    .await?;

    let mut status = settled(session, &args.experiment, source.units).await?;
    let mut is_current = true;
    if !Comparison::new(&source, &expected, &status).agrees() {
        is_current = refresh(session, &experiment).await;
        status = calls::experiment_status(session, &args.experiment).await?;
    }

    let comparison = Comparison::new(&source, &expected, &status);
    let mut value = comparison.json();
    if let Some(fields) = value.as_object_mut() {
        fields.insert("notes".to_owned(), source.notes.clone().into());
    }
    session.show_value(&value, |page| {
        summary.describe(page);
        comparison.describe(page);
        page.lines(Tone::Warn, &source.notes);
    })?;

    if comparison.agrees() {
        return Ok(());
    }
    let mut failure = Failure::refused("the node's numbers differ from the file's");
    failure.notes = comparison.differences();
    if !is_current {
        failure = failure.note(format!(
            "the node's effects may lack the latest events; see: featureops experiment analyze {}",
            args.experiment
        ));
    }

    if status.thinned_units > 0 {
        failure = failure.note(
            "the node dropped users to stay within its memory budget; see: featureops budget get",
        );
    }

    if summary.refused() > 0 {
        failure = failure.note(format!("{} events were not counted", summary.refused()));
        failure.notes.extend(summary.shown);
    }

    Err(failure)
}

/// Goes through the units once, to assign their arms if needed and to compute the file's own results.
async fn prepare_events(
    session: &Session,
    args: &ReplayArgs,
    experiment: &v1::Experiment,
    source: &Source,
    mut grouped: Grouped,
) -> Result<(Plan, Analysis), Failure> {
    let mut plan = Plan::new(args);
    let mut analysis = Analysis::new(source);
    loop {
        let mut units: Vec<Unit> = grouped
            .units
            .by_ref()
            .take(BATCH_EVENTS)
            .collect::<Result<_, _>>()?;

        if units.is_empty() {
            return Ok((plan, analysis));
        }
        if args.arm_column.is_none() {
            assignment::assign(session, experiment, &mut units).await?;
        }
        for unit in &units {
            analysis.add(source, unit);
            plan.add(source, unit, &mut grouped.rows)?;
        }
    }
}

fn exposures_of(events: Vec<Event>) -> Facts {
    Facts::Exposures(
        events
            .into_iter()
            .filter_map(|event| event.exposure)
            .collect(),
    )
}

fn outcomes_of(events: Vec<Event>) -> Facts {
    Facts::Outcomes(
        events
            .into_iter()
            .filter_map(|event| event.outcome)
            .collect(),
    )
}

/// Sends the next `count` events.
async fn send(
    session: &Session,
    args: &ReplayArgs,
    producer: &str,
    events: &mut Sorted<Event>,
    count: u64,
    wrap: fn(Vec<Event>) -> Facts,
    summary: &mut Summary,
) -> Result<(), Failure> {
    let producer = format!("{producer}:{}", wrap(Vec::new()).word());
    let mut events = events.take(count as usize);
    let copies = 1 + usize::from(args.duplicate_batches);
    let batches = (0..(count as usize).div_ceil(BATCH_EVENTS)).flat_map(|index| {
        let events = events
            .by_ref()
            .take(BATCH_EVENTS)
            .collect::<Result<Vec<_>, _>>();

        // The copies are neighbors in the window, so that both are in flight at once.
        match events.map(|events| {
            Batch::new(
                &session.parent(),
                &producer,
                index,
                wrap(events),
                Vec::new(),
            )
        }) {
            Ok(batch) => std::iter::repeat_n(batch, copies).map(Ok).collect(),
            Err(failure) => vec![Err(failure)],
        }
    });

    let sent = sender::send(session, batches, count * copies as u64, summary).await;
    sent.map_err(|failure| {
        failure.note("add --again, because part of the replay may have been recorded")
    })
}

/// Identifies a replay by its input. A repeated replay gets the same batch names, and so counts nothing twice.
fn identity(table: &Table, args: &ReplayArgs, experiment: &v1::Experiment) -> u128 {
    let text = format!(
        "{:032x}|{}|{}|{}|{:?}|{:?}|{:?}|{:?}|{:?}|{}",
        table.digest(),
        experiment.name,
        experiment.number,
        args.unit_column,
        args.arm_column,
        args.arm,
        args.outcome,
        args.time_column,
        args.shuffle,
        args.repeat,
    );
    xxhash_rust::xxh3::xxh3_128(text.as_bytes())
}

/// The status once it shows every unit. Acknowledged means applied; the wait is for a node that answers from behind.
async fn settled(
    session: &Session,
    experiment: &str,
    units: u64,
) -> Result<v1::ExperimentStatus, Failure> {
    let deadline = tokio::time::Instant::now() + SETTLE;
    loop {
        let status = calls::experiment_status(session, experiment).await?;
        if status.exposed_units >= units || tokio::time::Instant::now() >= deadline {
            return Ok(status);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Makes the node read the event history again. Its effects may date from the middle of a long replay.
/// Returns whether they now include every event.
async fn refresh(session: &Session, experiment: &v1::Experiment) -> bool {
    let request = v1::AnalyzeExperimentRequest {
        name: experiment.name.clone(),
        ..Default::default()
    };
    let answer = session
        .client
        .stream(request, |channel, request| async move {
            InsightsClient::new(channel)
                .analyze_experiment(request)
                .await
        });
    let Ok(mut stream) = answer.await else {
        return false;
    };
    matches!(stream.message().await, Ok(Some(analysis)) if !analysis.stale)
}
