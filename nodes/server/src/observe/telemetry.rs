//! The node's own telemetry: logs always, and OTLP traces and metrics when an endpoint is configured.
//!
//! The command line installs it once per process, never the node itself: a simulated node has no subscriber
//! of its own, and two nodes in one process share one.
//!
//! ```text
//!   span ends ── bounded queue; dropped if full ──> exporters' threads ── OTLP ──> collector
//!   counters are read when the next export is due ─────────┘
//! ```
//!
//! Requests never wait for a collector. Only shutdown does, briefly.

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use featureops_core::observation::Observation;
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::metrics::SdkMeterProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tonic::metadata::MetadataMap;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

use crate::config::{LogFormat, NodeConfig};
use crate::observe::otlp::{self, Collector, Variables};

/// Spans that are exported: this product's own, down to single evaluations.
///
/// A supervised task's span is only for the log. It lasts as long as the task, and would join all its work into one endless trace.
const TRACED: &str = "off,featureops=debug,featureops_cluster=debug,featureops_actors=debug,featureops_actors::supervisor=off";

/// How long shutdown waits for a collector. A hung one would otherwise add ten seconds to the drain, and
/// process supervisors kill slow processes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The exporters, if there are any. They live as long as the process; [`Telemetry::end`] sends what they still hold.
#[derive(Default)]
pub struct Telemetry {
    exporters: Option<Exporters>,
}

struct Exporters {
    traces: SdkTracerProvider,
    metrics: SdkMeterProvider,
}

impl Telemetry {
    /// Sends what is left, as far as the collector takes it in time.
    pub async fn end(self) {
        let Some(Exporters { traces, metrics }) = self.exporters else {
            return;
        };
        // Both block while sending, so run them concurrently to wait for a silent collector only once.
        let traces =
            tokio::task::spawn_blocking(move || traces.shutdown_with_timeout(SHUTDOWN_TIMEOUT));
        let metrics =
            tokio::task::spawn_blocking(move || metrics.shutdown_with_timeout(SHUTDOWN_TIMEOUT));
        let sent =
            tokio::time::timeout(SHUTDOWN_TIMEOUT, async { (traces.await, metrics.await) }).await;
        if !matches!(sent, Ok((Ok(Ok(())), Ok(Ok(()))))) {
            tracing::warn!(
                "the collector did not accept the last traces and metrics; they are lost"
            );
        }
    }
}

/// Installs the process's subscriber. Call inside the runtime: the exporters send from it.
///
/// # Errors
/// The filter or the endpoint cannot be used, or a subscriber is installed already.
pub fn install(config: &NodeConfig) -> Result<Telemetry, String> {
    install_with(&mut config.clone(), &|_| None)
}

/// Like [`install`], and honours OpenTelemetry's standard variables. Sets `otlp_endpoint` to an endpoint in use, if any.
///
/// # Errors
/// As [`install`], or a variable asks for something that is not supported.
pub fn install_from_environment(config: &mut NodeConfig) -> Result<Telemetry, String> {
    install_with(config, &|name| {
        std::env::var(name)
            .ok()
            .map(|value| value.trim().to_owned())
            .filter(|value| !value.is_empty())
    })
}

fn install_with(config: &mut NodeConfig, variables: Variables<'_>) -> Result<Telemetry, String> {
    let traces = Collector::of("TRACES", config.otlp_endpoint.as_deref(), variables)?;
    let metrics = Collector::of("METRICS", config.otlp_endpoint.as_deref(), variables)?;
    config.otlp_endpoint = traces
        .as_ref()
        .or(metrics.as_ref())
        .map(|collector| collector.endpoint.clone());

    let filter = EnvFilter::try_new(&config.log_filter).map_err(|error| {
        format!(
            "log_filter: '{}' is not a filter: {error}; write info,featureops=debug",
            config.log_filter
        )
    })?;

    let lines = match config.log_format {
        LogFormat::Text => {
            let colours = std::io::stderr().is_terminal();
            tracing_subscriber::fmt::layer()
                .with_ansi(colours)
                .with_writer(std::io::stderr)
                .boxed()
        }
        LogFormat::Json => tracing_subscriber::fmt::layer()
            .json()
            .with_writer(std::io::stderr)
            .boxed(),
    };

    let (telemetry, traced) = match &config.otlp_endpoint {
        None => (Telemetry::default(), None),
        Some(endpoint) => {
            let traced = traces.is_some();
            let exporters = exporters(traces, metrics, otlp::resource(config.node, variables))
                .map_err(|error| format!("otlp_endpoint: '{endpoint}' cannot be used: {error}"))?;
            let tracer = exporters.traces.tracer("featureops");
            let filter = EnvFilter::try_new(TRACED).map_err(|error| error.to_string())?;
            let layer = tracing_opentelemetry::layer()
                .with_tracer(tracer)
                .with_filter(filter);
            (
                Telemetry {
                    exporters: Some(exporters),
                },
                traced.then_some(layer),
            )
        }
    };

    tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .with(traced)
        .try_init()
        .map_err(|error| format!("telemetry: {error}"))?;

    let protocol = variables("OTEL_EXPORTER_OTLP_PROTOCOL").filter(|protocol| protocol != "grpc");
    if let Some(protocol) = protocol.filter(|_| config.otlp_endpoint.is_some()) {
        tracing::warn!(
            protocol,
            "OTEL_EXPORTER_OTLP_PROTOCOL is ignored: otlp_endpoint always uses gRPC"
        );
    }

    Ok(telemetry)
}

fn send_to<B: WithExportConfig + WithTonicConfig>(builder: B, collector: Collector) -> B {
    let builder = builder
        .with_endpoint(collector.endpoint)
        .with_metadata(MetadataMap::from_headers(collector.headers));
    match collector.tls {
        Some(tls) => builder.with_tls_config(tls),
        None => builder,
    }
}

fn exporters(
    spans: Option<Collector>,
    points: Option<Collector>,
    resource: opentelemetry_sdk::Resource,
) -> Result<Exporters, opentelemetry_otlp::ExporterBuildError> {
    let mut traces = SdkTracerProvider::builder().with_resource(resource.clone());
    if let Some(collector) = spans {
        let exporter = send_to(
            opentelemetry_otlp::SpanExporter::builder().with_tonic(),
            collector,
        );

        traces = traces.with_batch_exporter(exporter.build()?);
    }

    let mut metrics = SdkMeterProvider::builder().with_resource(resource);
    if let Some(collector) = points {
        let exporter = send_to(
            opentelemetry_otlp::MetricExporter::builder().with_tonic(),
            collector,
        );

        metrics = metrics.with_periodic_exporter(exporter.build()?);
    }

    let traces = traces.build();
    let metrics = metrics.build();
    opentelemetry::global::set_meter_provider(metrics.clone());
    Ok(Exporters { traces, metrics })
}

/// Exports a node's counters beside `/metrics`; read when the exporter asks.
pub fn export(observation: &Arc<Observation>) {
    let meter = opentelemetry::global::meter("featureops");
    let labelled =
        |name, label: &'static str, read: fn(&Observation) -> Vec<(&'static str, u64)>| {
            let seen = Arc::clone(observation);
            let _ = meter
                .u64_observable_counter(name)
                .with_callback(move |observer| {
                    for (value, count) in read(&seen) {
                        observer.observe(count, &[KeyValue::new(label, value)]);
                    }
                })
                .build();
        };

    labelled("featureops.evaluations", "reason", |seen| {
        seen.evaluations().collect()
    });
    labelled("featureops.facts", "verdict", |seen| seen.facts().collect());
    labelled("featureops.proposals", "outcome", |seen| {
        seen.proposals().collect()
    });
    let single = |name, read: fn(&Observation) -> &AtomicU64| {
        let seen = Arc::clone(observation);
        let _ = meter
            .u64_observable_counter(name)
            .with_callback(move |observer| {
                observer.observe(read(&seen).load(Ordering::Relaxed), &[])
            })
            .build();
    };

    single("featureops.exposures.implied", |seen| {
        &seen.exposures_implied
    });
    single("featureops.exposures.lost", |seen| &seen.exposures_lost);
    single("featureops.covariates.unusable", |seen| {
        &seen.covariates_unusable
    });
    single("featureops.connections", |seen| &seen.connections_taken);
    single("featureops.turned_away", |seen| &seen.turned_away);
}
