//! `experiment query` and `holdout query`: results computed from the event history.

mod dates;
mod own_events;
mod own_users;
mod show;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use featureops_api::rpc::history_service_client::HistoryServiceClient;
use featureops_datafile::values::Zone;
use featureops_proto::v1::query_experiment_request::{Dialect, Since};
use featureops_proto::{Collection, v1};
use featureops_terminal::calls;
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::session::{Session, print, progress};
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::TableArgs;
use featureops_text::internal::cap::Cap;
use featureops_text::rule::parse_clause;
use featureops_tools::facts::events::{Chosen, EventColumns};
use featureops_values::time::event_time;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Sql {
    Duckdb,
    Clickhouse,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops experiment query checkout-test --metric revenue --by country
  featureops experiment query checkout-test --by-experiment banner-test
  featureops experiment query checkout-test --where 'plan = \"pro\"' --exclude-segment staff --cap 500
  featureops experiment query checkout-test --metric refunds --after-stop --cap p99
  featureops experiment query checkout-test --metric refunds --events refunds.csv
  featureops experiment query checkout-test --users users.csv --by signup_channel
  featureops experiment query checkout-test --activated-by 'Checkout Started'
  featureops experiment query checkout-test --from 2026-03-02 --until 2026-03-16 --skip-day 2026-03-09
  featureops experiment query checkout-test --by country --csv > by-country.csv
  featureops experiment query checkout-test --sql duckdb | duckdb
  featureops holdout query q3 --metric revenue --last 14d")]
pub struct QueryArgs {
    key: String,
    /// A metric, also one that was defined after the start. Repeatable [default: the primary metric].
    #[arg(long)]
    metric: Vec<String>,
    /// Break the result down by a user attribute, as of the first exposure.
    #[arg(long, value_name = "ATTRIBUTE")]
    by: Option<String>,
    /// Break the result down by users' variants in another experiment, and test whether the effect differs. Only complete windows count.
    #[arg(long, value_name = "EXPERIMENT", conflicts_with = "by")]
    by_experiment: Option<String>,
    /// Only users whose attributes meet this rule, such as 'country = "DE"'. Repeatable.
    #[arg(long = "where", value_name = "RULE")]
    filter: Vec<String>,
    /// Only events whose properties meet this rule. Repeatable.
    #[arg(long, value_name = "RULE")]
    event_where: Vec<String>,
    /// Leave out the users of a segment, such as staff. Repeatable.
    #[arg(long, value_name = "SEGMENT")]
    exclude_segment: Vec<String>,
    /// Also count the segments that the experiment leaves out of its result.
    #[arg(long)]
    with_excluded: bool,
    /// Cap each user's total of a mean or count metric: at a value, or at a percentile such as p99.
    #[arg(long, value_name = "VALUE", value_parser = Cap::parse)]
    cap: Option<Cap>,
    /// Follow enrolled users beyond the stop, to the end of each metric's window. The recommendation stays as it was.
    #[arg(long)]
    after_stop: bool,
    /// An earlier phase of the experiment, from 1 [default: the latest]. For a holdout, 1 also counts the time before the winners were shipped.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    phase: Option<u32>,
    /// With --randomize-by: report means per user instead of per account, or whatever else was randomized.
    #[arg(long)]
    per_user: bool,
    /// Only users whose attribution window has ended.
    #[arg(long)]
    complete_windows: bool,
    /// Also show the lift by day of first exposure and by days since exposure. JSON always has both.
    #[arg(long)]
    days: bool,
    #[command(flatten)]
    dates: dates::DateArgs,
    /// Print the tables as CSV. Notes go to standard error.
    #[arg(long, conflicts_with = "sql")]
    csv: bool,
    /// Print the query as SQL over the history's files instead of running it.
    #[arg(long, value_enum, value_name = "DIALECT", conflicts_with = "events")]
    sql: Option<Sql>,
    /// Run on the node even if ClickHouse is configured.
    #[arg(long)]
    local: bool,
    /// Join your own table by its column user_id. Optional columns: event, value and time; others are properties.
    #[arg(long, value_name = "FILE")]
    events: Option<PathBuf>,
    /// Join a table of users by its column user_id, so that --by and --where can use its other columns.
    #[arg(long, value_name = "FILE", conflicts_with = "sql")]
    users: Option<PathBuf>,
    /// Column with the targeting key, in --events and --users [default: user_id].
    #[arg(long, value_name = "COLUMN")]
    user_column: Option<String>,
    /// Column with the event's time, in --events [default: time or created_at].
    #[arg(long, value_name = "COLUMN", requires = "events")]
    time_column: Option<String>,
    /// Skip the rows of --events that name neither a user nor a visitor.
    #[arg(long, requires = "events")]
    skip_guests: bool,
    /// Only users who had this event after their exposure. Choose one that the variant cannot affect.
    #[arg(long, value_name = "EVENT")]
    activated_by: Option<String>,
    /// For a holdout: only events from this time on, or from the ship of this experiment on [default: all].
    #[arg(long, value_name = "TIME|EXPERIMENT")]
    since: Option<String>,
    /// For a holdout: only the events of the latest period, such as 14d.
    #[arg(long, value_name = "SPAN", conflicts_with = "since", value_parser = featureops_text::span::parse_span)]
    last: Option<std::time::Duration>,
    /// The zone of times that have none, in --events and in options [default: UTC].
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<Zone>,
    #[command(flatten)]
    table: TableArgs,
}

/// The conditions of all rules, which must all hold.
pub fn conditions(option: &str, rules: &[String]) -> Result<Vec<v1::Condition>, Failure> {
    let parse = |rule: &String| {
        parse_clause(rule).map_err(|error| Failure::usage(format!("{option}: {error}")))
    };
    Ok(rules
        .iter()
        .map(parse)
        .collect::<Result<Vec<_>, _>>()?
        .concat())
}

pub async fn run(
    session: &Session,
    collection: Collection,
    args: QueryArgs,
) -> Result<(), Failure> {
    let last = args
        .last
        .map(|span| Since::LastSeconds(i64::try_from(span.as_secs()).unwrap_or(i64::MAX)));
    let query = v1::QueryExperimentRequest {
        name: session.name(collection, &args.key)?,
        metrics: args.metric.clone(),
        by: args.by.unwrap_or_default(),
        filter: conditions("--where", &args.filter)?,
        event_filter: conditions("--event-where", &args.event_where)?,
        exclude_segments: args.exclude_segment,
        with_excluded: args.with_excluded,
        by_experiment: args.by_experiment.unwrap_or_default(),
        cap: args.cap.and_then(Cap::value),
        cap_quantile: args.cap.and_then(Cap::quantile),
        after_stop: args.after_stop,
        phase: args.phase.unwrap_or_default(),
        per_user: args.per_user,
        complete_windows: args.complete_windows,
        sql: match args.sql {
            None => Dialect::Unspecified,
            Some(Sql::Duckdb) => Dialect::Duckdb,
            Some(Sql::Clickhouse) => Dialect::Clickhouse,
        }
        .into(),
        local: args.local,
        exposed: args.dates.exposed(args.time_zone.as_ref())?,
        skipped_periods: args.dates.skipped(args.time_zone.as_ref())?,
        time_zone: args
            .time_zone
            .as_ref()
            .map(Zone::to_string)
            .unwrap_or_default(),
        events: Vec::new(),
        activation_event: args.activated_by.unwrap_or_default(),
        since: args
            .since
            .map(|text| since(text, args.time_zone.as_ref()))
            .or(last),
    };

    let mut batches = match &args.events {
        Some(path) => {
            let chosen = Chosen {
                user: args.user_column.clone(),
                time: args.time_column,
                ..Chosen::default()
            };

            let mut columns = EventColumns::new(chosen).in_zone(args.time_zone.clone());
            columns.follow(&v1::Metric {
                filter: query.event_filter.clone(),
                ..v1::Metric::default()
            });

            let mut keys = args.metric;
            let name = query.name.clone();
            if collection == Collection::Experiments {
                let experiment = session.read(v1::GetExperimentRequest { name }).await?;
                columns.read_as_id(&experiment.unit_attribute);
                keys.extend(keys.is_empty().then_some(experiment.primary_metric));
            } else {
                // A holdout names an attribute only after a ship.
                let request = v1::ListExperimentsRequest::default();
                let all: v1::ListExperimentsResponse =
                    read_pages(session, MAX_LISTED, 200, request).await?;
                for experiment in &all.experiments {
                    columns.read_as_id(&experiment.unit_attribute);
                }

                let holdout = session.read(v1::GetHoldoutRequest { name }).await?;
                for held in holdout.held_variants.values() {
                    columns.read_as_id(&held.unit_attribute);
                }
            }

            let event = follow_metrics(session, keys, &mut columns).await?;
            own_events::read(
                path,
                &args.table,
                event.as_deref(),
                columns,
                args.skip_guests,
            )?
        }
        None => Vec::new(),
    };

    if let Some(path) = &args.users {
        batches.extend(own_users::read(
            path,
            &args.table,
            args.user_column,
            &query,
        )?);
    }

    if let Some(warning) = args.time_zone.as_ref().and_then(Zone::warning) {
        progress(&format!("warning: {warning}"));
    }

    let result = ask(session, query, batches).await?;
    if args.sql.is_some() && session.settings.output == Output::Table {
        result
            .gaps
            .iter()
            .for_each(|gap| progress(&format!("warning: {}", gap.text)));

        return print(&result.sql);
    }

    if args.csv {
        return show::print_csv(&result, args.days);
    }

    session.show(&result, |page| show::describe(page, &result, args.days))
}

fn since(text: String, zone: Option<&Zone>) -> Since {
    let time =
        event_time(&text).and_then(|time| zone.map_or(Ok(time), |zone| zone.apply(&text, time)));
    time.map_or(Since::SinceShip(text), Since::SinceTime)
}

/// Makes `columns` read a table as these metrics do. Returns the event that all of them read, if it is one.
async fn follow_metrics(
    session: &Session,
    mut keys: Vec<String>,
    columns: &mut EventColumns,
) -> Result<Option<String>, Failure> {
    let mut names = Vec::new();
    while let Some(key) = keys.pop() {
        match present(calls::metric(session, &key).await)? {
            Some(ratio) if !ratio.numerator.is_empty() => {
                keys.extend([ratio.numerator, ratio.denominator])
            }
            Some(metric) => {
                columns.follow(&metric);
                names.push(metric.event_name().to_owned());
            }
            None => names.push(key),
        }
    }

    names.dedup();
    Ok(names.pop().filter(|_| names.is_empty()))
}

async fn ask(
    session: &Session,
    query: v1::QueryExperimentRequest,
    batches: Vec<Vec<u8>>,
) -> Result<v1::QueryResult, Failure> {
    let messages = tokio_stream::iter(
        std::iter::once(query).chain(batches.into_iter().map(own_events::decode)),
    );
    let call = |channel, request| async move {
        HistoryServiceClient::new(channel)
            .max_decoding_message_size(64 << 20)
            .stream_query(request)
            .await
    };

    let mut updates = session.client.stream(messages, call).await?;
    let style = ProgressStyle::with_template("{bar:30} {percent:>3}%  {bytes} of {total_bytes}");
    let bar = ProgressBar::no_length()
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_finish(ProgressFinish::AndClear);
    while let Some(update) = updates
        .message()
        .await
        .map_err(|status| session.client.stream_failure(&status))?
    {
        if let Some(result) = update.result {
            return Ok(result);
        }
        bar.set_length(update.bytes_total);
        bar.set_position(update.bytes_read);
    }

    Err(Failure::internal(
        "the node stopped before the query ended; run it again",
    ))
}
