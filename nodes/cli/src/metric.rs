//! `metric get|list|set`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use featureops_proto::Collection::Metrics;
use featureops_proto::v1;
use featureops_proto::v1::metric::Aggregation;
use featureops_terminal::calls::metric as fetch;
use featureops_terminal::failure::{Exit, Failure, present};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_terminal::{render, session};
use featureops_text::format;
use featureops_text::format::{key_of, word_of};
use featureops_text::internal::cap::Cap;
use featureops_text::internal::ratio;
use featureops_text::rule::describe_clause;
use featureops_text::span::{parse_span, span_text};
use featureops_text::window::window_seconds;

use super::listing::{MAX_LISTED, read_pages};

const NEEDS_DEFINITION: &str = "a definition needs --kind, --event, --step or --file";

#[derive(Debug, Subcommand)]
pub enum MetricCommand {
    /// Show a metric.
    Get { key: String },
    /// List the environment's metrics.
    List,
    /// Create or update a metric from options or a file.
    Set(Box<SetArgs>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Share of units with at least one event that is not zero.
    Proportion,
    /// Sum of a unit's values, per unit.
    Mean,
    /// Sum of the numerator over sum of the denominator.
    Ratio,
    /// Number of a unit's events, per unit.
    Count,
}

impl Kind {
    pub const fn message(self) -> v1::metric::Kind {
        match self {
            Self::Proportion => v1::metric::Kind::Proportion,
            Self::Mean => v1::metric::Kind::Mean,
            Self::Ratio => v1::metric::Kind::Ratio,
            Self::Count => v1::metric::Kind::Count,
        }
    }
}

/// What `--kind` takes: a [`Kind`], or one with an aggregation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Shape {
    /// Share of units with at least one event that is not zero.
    Proportion,
    /// Sum of a unit's values, per unit, such as revenue per user.
    Mean,
    /// Sum of the numerator over sum of the denominator.
    Ratio,
    /// Number of a unit's events, per unit.
    Count,
    /// Mean value of an event, such as latency per page.
    EventMean,
    /// A quantile of the events' values, with --quantile. It needs the event history.
    Quantile,
    /// Share of units who take every --step in order. It needs the event history.
    Funnel,
    /// Share of units with an event between --window-start and --window.
    Retention,
}

impl Shape {
    const fn parts(self) -> (Kind, Aggregation) {
        match self {
            Self::Proportion => (Kind::Proportion, Aggregation::Unspecified),
            Self::Mean => (Kind::Mean, Aggregation::Unspecified),
            Self::Ratio => (Kind::Ratio, Aggregation::Unspecified),
            Self::Count => (Kind::Count, Aggregation::Unspecified),
            Self::EventMean => (Kind::Mean, Aggregation::EventMean),
            Self::Quantile => (Kind::Mean, Aggregation::Quantile),
            Self::Funnel => (Kind::Proportion, Aggregation::Funnel),
            Self::Retention => (Kind::Proportion, Aggregation::Retention),
        }
    }
}

fn parse_quantile(text: &str) -> Result<f64, String> {
    format::parse_fraction(
        &text
            .strip_prefix('p')
            .map_or_else(|| text.to_owned(), |percent| format!("{percent}%")),
    )
}

fn cap_text(metric: &v1::Metric) -> String {
    match metric.cap {
        Some(cap) => format!("{} a unit", format::number_text(cap)),
        None if metric.cap_quantile > 0.0 => {
            format!("p{}", format::number_text(100.0 * metric.cap_quantile))
        }
        None => String::new(),
    }
}

fn kind_text(metric: &v1::Metric) -> String {
    match metric.aggregation() {
        Aggregation::Unspecified => word_of(metric.kind().as_str_name(), "KIND_"),
        Aggregation::Quantile => format!("quantile {}", metric.quantile),
        other => other.as_str_name().to_lowercase().replace('_', "-"),
    }
}

fn direction_text(metric: &v1::Metric) -> String {
    if metric.direction_assumed {
        return "not chosen".to_owned();
    }
    word_of(metric.direction().as_str_name(), "DIRECTION_")
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Direction {
    Higher,
    Lower,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum LateRule {
    UntilLimit,
    UntilEnd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Window {
    Span(Duration),
    Experiment,
}

fn parse_window(text: &str) -> Result<Window, String> {
    if text == "experiment" {
        return Ok(Window::Experiment);
    }
    parse_span(text)
        .map(Window::Span)
        .map_err(|message| format!("{message}, or the word experiment"))
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops metric set purchase --kind proportion
  featureops metric set book-revenue --event 'Order Completed' --where 'category = \"books\"' --value total
  featureops metric set page-time --kind event-mean --event page-load --value ms --direction lower
  featureops metric set checkout --step 'Cart Viewed' --step 'Order Completed'
  featureops metric set week-two --kind retention --event visit --window-start 7d --window 14d
  featureops metric set page-time --update --event page-view

--kind, --event, --value, --step, --quantile and --window-start define the whole metric. If that would reset a field of an
existing metric, add --update to keep the field, or --yes to reset it. Without any of them, only the given fields change.")]
pub struct SetArgs {
    key: String,
    /// The whole definition as JSON or YAML; `-` reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kind", "direction", "scale", "window", "late_limit", "late_rule", "display_name", "description", "unit", "numerator", "denominator", "cap", "event", "filter", "value", "quantile", "step", "window_start", "update"])]
    file: Option<PathBuf>,
    /// Change only the given fields of an existing metric instead of replacing its definition.
    #[arg(long)]
    update: bool,
    /// [default: mean with --value, proportion with --event, funnel with --step]
    #[arg(long, value_enum)]
    kind: Option<Shape>,
    /// The name of the event to read [default: the metric's key].
    #[arg(long, value_name = "NAME")]
    event: Option<String>,
    /// Only events whose properties meet this rule, such as 'category = "books"'. Repeatable.
    #[arg(long = "where", value_name = "RULE")]
    filter: Vec<String>,
    /// The property that holds the number, with dots for nested ones [default: the event's value].
    #[arg(long, value_name = "PROPERTY")]
    value: Option<String>,
    /// For a quantile: its level, such as 0.95 or p95.
    #[arg(long, value_name = "LEVEL", value_parser = parse_quantile)]
    quantile: Option<f64>,
    /// For a funnel: an event's name or a metric's key. Give 2 to 8, in order.
    #[arg(long, value_name = "EVENT")]
    step: Vec<String>,
    /// For retention: the time after the first exposure from which events count, such as 7d.
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    window_start: Option<Duration>,
    /// Whether higher or lower values are better. A guardrail needs this. Other uses take higher as better
    #[arg(long, value_enum)]
    direction: Option<Direction>,
    /// Decimal places kept, 0 to 9 [default: 6].
    #[arg(long, value_name = "PLACES", value_parser = clap::value_parser!(u32).range(0..=9))]
    scale: Option<u32>,
    /// Attribution window: how long after their first exposure a user's events count, 60s to 180d, or `experiment` to count them
    /// until the experiment ends. An experiment's recommendation waits for it. A ratio uses the windows of its parts [default: 7d].
    #[arg(long, value_name = "SPAN", value_parser = parse_window)]
    window: Option<Window>,
    /// How late an event may arrive, 60s to 72h [default: 72h].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    late_limit: Option<Duration>,
    /// Whether late events count until the late limit, or only until the experiment ends.
    #[arg(long, value_enum)]
    late_rule: Option<LateRule>,
    /// What the console calls it, such as 'Revenue per user'.
    #[arg(long, value_name = "NAME")]
    display_name: Option<String>,
    #[arg(long)]
    description: Option<String>,
    /// Unit of measurement or currency, such as ms or EUR.
    #[arg(long)]
    unit: Option<String>,
    /// For a ratio: a metric's key.
    #[arg(long, value_name = "METRIC")]
    numerator: Option<String>,
    /// For a ratio: a metric's key.
    #[arg(long, value_name = "METRIC")]
    denominator: Option<String>,
    /// Cap each user's total to limit the influence of outliers (mean and count metrics): a value, or a percentile
    /// of the totals that are not zero, such as p99. A percentile needs the event history.
    #[arg(long, value_name = "VALUE", value_parser = Cap::parse)]
    cap: Option<Cap>,
    /// Fail if the metric changed since this etag was read.
    #[arg(long)]
    etag: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

fn seconds(span: Duration) -> i64 {
    i64::try_from(span.as_secs()).unwrap_or(i64::MAX)
}

impl SetArgs {
    /// The kind of metric that the options define. `None` if they define none.
    fn shape(&self) -> Option<Shape> {
        let implied = [
            (!self.step.is_empty(), Shape::Funnel),
            (self.quantile.is_some(), Shape::Quantile),
            (self.window_start.is_some(), Shape::Retention),
            (self.value.is_some(), Shape::Mean),
            (self.event.is_some(), Shape::Proportion),
        ];
        let mut shapes = implied.into_iter();
        self.kind
            .or_else(|| shapes.find_map(|(applies, shape)| applies.then_some(shape)))
    }

    /// Whether no option names a field.
    fn is_empty(&self) -> bool {
        let texts = [
            &self.display_name,
            &self.description,
            &self.unit,
            &self.numerator,
            &self.denominator,
        ];
        self.shape().is_none()
            && texts.iter().all(|text| text.is_none())
            && self.filter.is_empty()
            && self.direction.is_none()
            && self.window.is_none()
            && self.scale.is_none()
            && self.late_limit.is_none()
            && self.late_rule.is_none()
            && self.cap.is_none()
    }

    /// The metric with the fields that the options name, apart from its kind.
    fn over(&self, mut metric: v1::Metric) -> Result<v1::Metric, Failure> {
        for (given, field) in [
            (&self.display_name, &mut metric.display_name),
            (&self.description, &mut metric.description),
            (&self.unit, &mut metric.unit),
            (&self.numerator, &mut metric.numerator),
            (&self.denominator, &mut metric.denominator),
            (&self.event, &mut metric.event),
            (&self.value, &mut metric.value_property),
        ] {
            if let Some(text) = given {
                field.clone_from(text);
            }
        }

        if let Some(direction) = self.direction {
            metric.direction_assumed = false;
            metric.set_direction(match direction {
                Direction::Lower => v1::metric::Direction::LowerIsBetter,
                Direction::Higher => v1::metric::Direction::HigherIsBetter,
            });
        }
        if let Some(window) = self.window {
            metric.whole_experiment_window = window == Window::Experiment;
            metric.attribution_window_seconds = match window {
                Window::Span(span) => seconds(span),
                Window::Experiment => 0,
            };
        }
        if let Some(late_rule) = self.late_rule {
            metric.set_late_rule(match late_rule {
                LateRule::UntilLimit => v1::metric::LateRule::CountUntilLimit,
                LateRule::UntilEnd => v1::metric::LateRule::CountUntilEnd,
            });
        }
        if let Some(cap) = self.cap {
            metric.cap = cap.value();
            metric.cap_quantile = cap.quantile().unwrap_or_default();
        }
        if !self.filter.is_empty() {
            metric.filter = crate::query::conditions("--where", &self.filter)?;
        }
        if !self.step.is_empty() {
            metric.steps.clone_from(&self.step);
        }

        Ok(v1::Metric {
            decimal_scale: self.scale.or(metric.decimal_scale),
            quantile: self.quantile.unwrap_or(metric.quantile),
            late_limit_seconds: self.late_limit.map_or(metric.late_limit_seconds, seconds),
            window_start_seconds: self
                .window_start
                .map_or(metric.window_start_seconds, seconds),
            ..metric
        })
    }
}

pub async fn run(session: &Session, command: MetricCommand) -> Result<(), Failure> {
    match command {
        MetricCommand::Get { key } => {
            let metric = fetch(session, &key).await?;
            let parts = parts_of(session, &metric).await?;
            session.show(&metric, |page| describe(page, &metric, &parts))
        }
        MetricCommand::List => list(session).await,
        MetricCommand::Set(args) => set(session, *args).await,
    }
}

pub async fn all(session: &Session) -> Result<v1::ListMetricsResponse, Failure> {
    read_pages(session, MAX_LISTED, 200, v1::ListMetricsRequest::default()).await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = all(session).await?;
    session.show(&all, |page| {
        let none = "no metrics in this environment; create one with: featureops metric set";
        page.list(&all.metrics, none, |metric| {
            [
                ("METRIC", Cell::new(key_of(&metric.name))),
                ("KIND", Cell::new(kind_text(metric))),
                ("DIRECTION", Cell::new(direction_text(metric))),
                (
                    "WINDOW",
                    Cell::new(ratio::window_text(metric, &all.metrics)),
                ),
                ("UNIT", Cell::new(&metric.unit)),
                ("DESCRIPTION", Cell::new(&metric.description)),
            ]
        });
    })
}

/// A ratio's numerator and denominator. Other metrics have none.
pub async fn parts_of(session: &Session, metric: &v1::Metric) -> Result<Vec<v1::Metric>, Failure> {
    let mut parts = Vec::new();
    for key in [&metric.numerator, &metric.denominator] {
        if !key.is_empty() {
            parts.extend(present(fetch(session, key).await)?);
        }
    }
    Ok(parts)
}

/// A warning if a ratio was given another window than its parts have.
async fn unused_window(session: &Session, ratio: &v1::Metric) -> Result<Option<String>, Failure> {
    let parts = parts_of(session, ratio).await?;
    let is_met = |part: &v1::Metric| window_seconds(part) == window_seconds(ratio);
    let windows = ratio::windows_of_parts(ratio, &parts).filter(|_| !parts.iter().all(is_met));

    Ok(windows.map(|windows| {
        format!(
            "warning: the window has no effect, because a ratio uses the windows of its parts ({windows}); change each with: featureops metric set PART --window {}",
            featureops_text::window::window_text(ratio)
        )
    }))
}

fn describe(page: &mut Page, metric: &v1::Metric, parts: &[v1::Metric]) {
    page.line(Tone::Strong, key_of(&metric.name));
    let mut all = vec![("name", metric.name.clone())];
    all.extend(facts(metric).into_iter().map(|(label, value)| {
        match ratio::windows_of_parts(metric, parts).filter(|_| label == "window") {
            Some(windows) => (label, format!("those of its parts: {windows}")),
            None => (label, value),
        }
    }));
    all.push(("etag", metric.etag.clone()));
    page.listed_facts(all);
}

/// The fields of a definition, in words. A field that is left out reads as its default.
fn facts(metric: &v1::Metric) -> Vec<(&'static str, String)> {
    let parts = if metric.numerator.is_empty() {
        String::new()
    } else {
        format!("{} / {}", metric.numerator, metric.denominator)
    };

    vec![
        ("display name", metric.display_name.clone()),
        ("kind", kind_text(metric)),
        ("event", metric.event.clone()),
        (
            "where",
            if metric.filter.is_empty() {
                String::new()
            } else {
                describe_clause(&metric.filter)
            },
        ),
        ("value", metric.value_property.clone()),
        ("steps", metric.steps.join(", then ")),
        (
            "window start",
            if metric.window_start_seconds == 0 {
                String::new()
            } else {
                span_text(metric.window_start_seconds)
            },
        ),
        ("parts", parts),
        ("cap", cap_text(metric)),
        ("direction", direction_text(metric)),
        ("unit", metric.unit.clone()),
        ("decimals", metric.decimal_scale.unwrap_or(6).to_string()),
        (
            "window",
            window_seconds(metric).map_or_else(
                || "experiment: from the first exposure until it ends".to_owned(),
                |seconds| format!("{} after the first exposure", span_text(seconds)),
            ),
        ),
        (
            "late limit",
            span_text(if metric.late_limit_seconds == 0 {
                259_200
            } else {
                metric.late_limit_seconds
            }),
        ),
        (
            "late rule",
            match metric.late_rule() {
                v1::metric::LateRule::CountUntilEnd => "until-end".to_owned(),
                _ => String::new(),
            },
        ),
        ("description", metric.description.clone()),
    ]
}

async fn set(session: &Session, args: SetArgs) -> Result<(), Failure> {
    let name = session.name(Metrics, &args.key)?;
    let mut etag = args.etag.clone();
    let mut warning = None;
    let mut metric = match &args.file {
        Some(path) => {
            let metric: v1::Metric = render::read_message(path)?;
            crate::check_defines(&metric.name, &name)?;
            metric
        }
        None if args.update || args.shape().is_none() => {
            if args.is_empty() {
                return Err(Failure::usage(NEEDS_DEFINITION));
            }
            let stored = match fetch(session, &args.key).await {
                Err(failure) if failure.exit == Exit::NotFound && !args.update => {
                    return Err(Failure::usage(NEEDS_DEFINITION));
                }
                fetched => fetched?,
            };
            etag.get_or_insert_with(|| stored.etag.clone());
            let metric = args.over(with_fitting_kind(stored.clone(), args.kind))?;
            let reset = reset_fields(&with_kind(args.over(stored)?, args.kind), &metric);
            warning = reset.map(|reset| format!("note: the new kind does without {reset}"));
            metric
        }
        None => {
            let mut metric = definition(&args)?;
            if let Some(stored) = present(fetch(session, &args.key).await)? {
                // Guardrails follow the direction, so it never goes back to a guess.
                if args.direction.is_none() {
                    metric.direction = stored.direction;
                    metric.direction_assumed = stored.direction_assumed;
                }

                etag.get_or_insert_with(|| stored.etag.clone());
                let asked = with_kind(args.over(stored)?, args.kind);
                if let Some(reset) = reset_fields(&asked, &metric) {
                    let effect = format!(
                        "this replaces the whole metric, and so resets {reset}; --update changes only what you give"
                    );
                    confirm_reset(session, &args.write, &effect)?;
                }
            }
            metric
        }
    };

    let is_window_given = args.window.is_some()
        || args.file.is_some()
            && (metric.attribution_window_seconds != 0 || metric.whole_experiment_window);
    let unused = if is_window_given {
        unused_window(session, &metric).await?
    } else {
        None
    };

    metric.name = name;
    let etag = etag.unwrap_or_default();
    let request = v1::SetMetricRequest {
        metric: Some(metric),
        etag,
        ..Default::default()
    };

    let metric = session.writer(&args.write)?.change(request).await?;
    warning
        .iter()
        .chain(&unused)
        .for_each(|warning| session::progress(warning));
    session.show(&metric, |page| {
        let verb = verb(args.write.dry_run, "set", "would set");
        page.line(
            Tone::Good,
            format!(
                "{verb} metric {}, etag {}",
                key_of(&metric.name),
                metric.etag
            ),
        );
    })
}

/// Says what a write resets without naming it, and fails unless the write is confirmed or a dry run.
pub(crate) fn confirm_reset(
    session: &Session,
    write: &WriteArgs,
    effect: &str,
) -> Result<(), Failure> {
    session::progress(&format!("warning: {effect}"));
    if write.dry_run {
        return Ok(());
    }
    session.confirm("Replace it?")
}

fn with_kind(mut metric: v1::Metric, shape: Option<Shape>) -> v1::Metric {
    if let Some((kind, aggregation)) = shape.map(Shape::parts) {
        metric.set_kind(kind.message());
        metric.set_aggregation(aggregation);
    }
    metric
}

/// The stored metric with the kind that `--kind` names, and without the settings that only other kinds have.
fn with_fitting_kind(stored: v1::Metric, shape: Option<Shape>) -> v1::Metric {
    let mut metric = with_kind(stored, shape);
    let Some(shape) = shape else {
        return metric;
    };
    if shape != Shape::Quantile {
        metric.quantile = 0.0;
    }
    if shape != Shape::Funnel {
        metric.steps.clear();
    }
    if shape != Shape::Retention {
        metric.window_start_seconds = 0;
    }
    if shape != Shape::Ratio {
        metric.numerator.clear();
        metric.denominator.clear();
    }
    if !matches!(shape, Shape::Mean | Shape::Count) {
        metric.cap = None;
    }
    if !matches!(shape, Shape::Mean | Shape::Count | Shape::Ratio) {
        metric.cap_quantile = 0.0;
    }
    if matches!(shape, Shape::Funnel | Shape::Ratio) {
        metric.event.clear();
        metric.filter.clear();
        metric.value_property.clear();
    }
    metric
}

/// Names each field in which `written` differs from `asked`, which is the stored metric with only the given options.
fn reset_fields(asked: &v1::Metric, written: &v1::Metric) -> Option<String> {
    let pairs = facts(asked).into_iter().zip(facts(written));
    let reset: Vec<String> = pairs
        .filter(|(before, after)| before != after)
        .map(|((label, before), _)| match before.as_str() {
            "" => format!("its {label}"),
            before => format!("its {label} (was {before:.80})"),
        })
        .collect();
    (!reset.is_empty()).then(|| reset.join(", "))
}

fn definition(args: &SetArgs) -> Result<v1::Metric, Failure> {
    if (args.kind == Some(Shape::Ratio)) != (args.numerator.is_some() && args.denominator.is_some())
    {
        return Err(Failure::usage(
            "--kind ratio needs both --numerator and --denominator; other kinds take neither",
        ));
    }

    let new = v1::Metric {
        direction: v1::metric::Direction::HigherIsBetter.into(),
        direction_assumed: true,
        ..v1::Metric::default()
    };
    args.over(with_kind(new, args.shape()))
}

/// Says which way a metric is better, when something starts to optimize it.
pub(crate) async fn state_goal(session: &Session, key: &str) {
    let Ok(name) = session.name(featureops_proto::Collection::Metrics, key) else {
        return;
    };
    match session.read(v1::GetMetricRequest { name }).await {
        Ok(metric) => session::progress(&format!(
            "goal: {}",
            featureops_text::internal::result::goal(&metric)
        )),
        Err(_) => session::progress(&format!(
            "check which way is better with: featureops metric get {key}"
        )),
    }
}
