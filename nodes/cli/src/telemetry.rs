//! `telemetry show|configure`.

use clap::Subcommand;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, rehearsed};
use featureops_text::format::{count_text, digits};
use featureops_text::span::{moment_text, parse_span, span_text};

#[derive(Debug, Subcommand)]
pub enum TelemetryCommand {
    /// Show the metrics and logs that arrived, by flag and variant, and what was dropped.
    #[command(after_help = "Example:\n  featureops telemetry show --flag checkout --segments")]
    Show {
        /// Only this flag.
        #[arg(long, value_name = "KEY")]
        flag: Option<String>,
        /// Only metrics whose name contains this text.
        #[arg(long, value_name = "TEXT")]
        metric: Option<String>,
        /// How far to look back.
        #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = parse_seconds)]
        last: u32,
        /// One row per segment.
        #[arg(long)]
        segments: bool,
    },
    /// Show or change the cluster's aggregation period, segment attributes and memory for traces.
    #[command(
        after_help = "Example:\n  featureops telemetry configure --period 10s --segments os.name,plan"
    )]
    Configure {
        /// Length of a period; it must divide 5m.
        #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
        period: Option<u32>,
        /// The attributes that define segments. Replaces the list.
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        segments: Vec<String>,
        /// Add the attributes of --segments to the list, instead of replacing it.
        #[arg(long, requires = "segments")]
        add: bool,
        /// The leader's memory for recent traces, in MiB. Beyond it, guardrails judge a sample of the traces.
        #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
        trace_memory: Option<u32>,
        #[command(flatten)]
        write: WriteArgs,
    },
}

/// A positive duration in whole seconds.
pub fn parse_seconds(text: &str) -> Result<u32, String> {
    let span = parse_span(text)?;
    let seconds = u32::try_from(span.as_secs())
        .ok()
        .filter(|seconds| *seconds > 0 && span.subsec_nanos() == 0);
    seconds.ok_or_else(|| {
        "give a positive duration in whole seconds, such as 10s, 15m or 7d".to_owned()
    })
}

pub async fn run(session: &Session, command: TelemetryCommand) -> Result<(), Failure> {
    match command {
        TelemetryCommand::Show {
            flag,
            metric,
            last,
            segments,
        } => {
            let request = v1::GetTelemetryRequest {
                parent: session.parent(),
                flag: flag.unwrap_or_default(),
                metric: metric.unwrap_or_default(),
                window_seconds: last,
                by_segment: segments,
            };

            let report = session.read(request).await?;
            session.show(&report, |page| describe(page, &report))
        }
        TelemetryCommand::Configure {
            period,
            mut segments,
            add,
            trace_memory,
            write,
        } => {
            if !segments.is_empty() {
                let stored = session.read(v1::GetTelemetrySettingsRequest {}).await?;
                let mut others = stored.segment_attributes;
                others.retain(|name| !segments.contains(name));
                if add {
                    segments.splice(..0, others);
                } else {
                    crate::flag::definition::items::note_replaced("segments", &others, "--add");
                }
            }

            let given = v1::TelemetrySettings {
                period_seconds: period.unwrap_or(0),
                segment_attributes: segments,
                trace_memory_mib: trace_memory.unwrap_or(0),
            };

            let settings = configure(session, given, &write).await?;
            let memory_mib = featureops_state::telemetry::trace_memory_mib(&settings);
            session.show(&settings, |page| {
                page.facts([
                    ("period", span_text(settings.period_seconds.into())),
                    ("segments", settings.segment_attributes.join(", ")),
                    ("trace memory", format!("{memory_mib} MiB")),
                ]);

                rehearsed(page, &write);
            })
        }
    }
}

async fn configure(
    session: &Session,
    given: v1::TelemetrySettings,
    write: &WriteArgs,
) -> Result<v1::TelemetrySettings, Failure> {
    if given == v1::TelemetrySettings::default() {
        return session.read(v1::GetTelemetrySettingsRequest {}).await;
    }
    let request = v1::SetTelemetrySettingsRequest {
        settings: Some(given),
        ..Default::default()
    };
    session.writer(write)?.write(request).await
}

fn traffic(flag: &str, variant: &str, segment: &str) -> Cell {
    let served = if flag.is_empty() {
        "(all)".to_owned()
    } else {
        format!("{flag}={variant}")
    };
    Cell::new(format!("{served} {segment}").trim_end())
}

fn describe(page: &mut Page, report: &v1::TelemetryReport) {
    let number = |value: Option<f64>| {
        Cell::number(value.map_or_else(|| "-".to_owned(), |value| digits(value, 4)))
    };
    let none = "no matching telemetry; send OTLP to the server's address, or remote write to /api/v1/write";
    page.list(&report.series, none, |series| {
        let count = if series.mean.is_some() {
            series.count
        } else {
            series.sum
        };

        [
            (
                "TRAFFIC",
                traffic(&series.flag, &series.variant, &series.segment),
            ),
            ("METRIC", Cell::new(&series.metric)),
            ("COUNT", Cell::number(count_text(count.round() as u64))),
            ("MEAN", number(series.mean)),
            ("P50", number(series.p50)),
            ("P99", number(series.p99)),
            (
                "LAST PERIOD",
                Cell::new(moment_text(series.last_time.as_ref())),
            ),
        ]
    });

    if report.omitted_series > 0 {
        page.line(
            Tone::Warn,
            format!(
                "{} more series; use --flag or --metric",
                report.omitted_series
            ),
        );
    }

    if !report.logs.is_empty() {
        page.blank();
        page.list(&report.logs, "", |log| {
            [
                ("TRAFFIC", traffic(&log.flag, &log.variant, "")),
                ("LINES", Cell::number(count_text(log.count))),
                ("LOG TEMPLATE", Cell::new(&log.template)),
            ]
        });
    }

    let points: Vec<String> = report
        .points
        .iter()
        .map(|(result, count)| format!("{} {result}", count_text(*count)))
        .collect();

    page.blank();
    page.facts([
        ("period", span_text(report.period_seconds.into())),
        ("points", points.join(", ")),
    ]);

    if report.points.contains_key("oversized_batches") {
        page.line(
            Tone::Warn,
            "Some batches were too large, and their data are lost. In the Collector's batch processor, set send_batch_size \
             and send_batch_max_size to 2048.",
        );
    }
}
