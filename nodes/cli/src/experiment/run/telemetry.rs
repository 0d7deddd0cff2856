//! Tells an experiment's guardrails on telemetry from those on events, and adds those of a repeated test and the defaults.

use featureops_guard::suggest::with_defaults;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{self, GuardRule};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;
use featureops_text::format::key_of;

use super::RunArgs;
use super::metrics::{Catalog, Role};
use crate::guardrail::{self, parse_rule};

/// Whether the environment has received this series in the last hour.
async fn is_received(session: &Session, metric: &str) -> bool {
    let request = v1::GetTelemetryRequest {
        parent: session.parent(),
        metric: metric.to_owned(),
        window_seconds: 3_600,
        ..Default::default()
    };
    let report: Result<v1::TelemetryReport, _> = session.read(request).await;
    report.is_ok_and(|report| report.series.iter().any(|series| series.metric == metric))
}

/// Adds the guardrails on events to the catalog, and returns the others.
pub async fn choose(
    session: &Session,
    args: &RunArgs,
    earlier: Option<&v1::Experiment>,
    catalog: &mut Catalog,
) -> Result<Vec<GuardRule>, Failure> {
    let mut chosen = Vec::new();
    for text in &args.guardrail {
        match parse_rule(text) {
            Ok(arg) if arg.rule.source() == Source::Telemetry || !arg.rule.query.is_empty() => {
                chosen.push(arg)
            }
            Ok(arg)
                if !(catalog.knows(text) || catalog.knows(&arg.rule.metric))
                    && (arg.rule.metric.starts_with("server_spans.")
                        || is_received(session, &arg.rule.metric).await) =>
            {
                chosen.push(arg)
            }
            Err(error) if text.starts_with("server_spans.") => {
                return Err(Failure::usage(format!("--guardrail {text}: {error}")));
            }
            _ => catalog.choose(text, Role::Guardrail)?,
        }
    }

    let request = v1::GetGuardSettingsRequest {
        parent: session.parent(),
        experiment: earlier
            .map(|experiment| key_of(&experiment.name).to_owned())
            .unwrap_or_default(),
    };
    let settings = session.read(request).await?;
    let mut repeated = settings.experiment_rules;
    let mut defaults = featureops_analysis::run::default_guardrails(settings.effective_rules);
    if args.no_default_guardrails {
        repeated.retain(|rule| !defaults.contains(rule));
        defaults.clear();
    }

    let named = guardrail::resolved(session, chosen).await?;
    Ok(with_defaults(with_defaults(named, repeated), defaults))
}
