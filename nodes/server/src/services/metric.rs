//! Metrics: read, listed, written.

use std::sync::Arc;

use featureops_api::rpc::metric_service_server::MetricService;
use featureops_core::definition::metric as definition;
use featureops_core::ingest::fixed_point::DECIMAL_SCALE_MAX;
use featureops_core::page::Page;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::{Reply, name, required};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::log::{self, entry};
use featureops_proto::v1::{
    GetMetricRequest, ListMetricsRequest, ListMetricsResponse, Metric, SetMetricRequest,
};
use featureops_proto::{Collection, id_of};
use featureops_serving::host::Host;
use featureops_state::{State, has_long_window};
use tonic::{Request, Response, Status};

use crate::services::{get, written};

/// The service.
pub struct Metrics(pub Arc<Host>);

#[tonic::async_trait]
impl MetricService for Metrics {
    async fn get_metric(&self, request: Request<GetMetricRequest>) -> Reply<Metric> {
        get(
            &self.0,
            &request.get_ref().name,
            Collection::Metrics,
            State::metric,
        )
    }

    async fn list_metrics(
        &self,
        request: Request<ListMetricsRequest>,
    ) -> Reply<ListMetricsResponse> {
        let request = request.into_inner();
        let environment = super::parent(&request.parent)?;
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["metrics", environment],
        )?;

        let read = |after: &str, limit| {
            self.0
                .replica
                .read(|state| state.metrics(environment, after, limit))
        };

        let (metrics, next_page_token) = page.read(read, |metric| {
            id_of(&metric.name, Collection::Metrics).to_owned()
        });
        Ok(Response::new(ListMetricsResponse {
            metrics,
            next_page_token,
        }))
    }

    async fn set_metric(&self, request: Request<SetMetricRequest>) -> Reply<Metric> {
        let (from, request) = sent(request);
        let metric = required(request.metric, "metric")?;
        name(&metric.name, Collection::Metrics, "metric.name")?;
        check(&metric)?;
        self.0
            .replica
            .read(|state| check_retention(state, &metric))?;
        featureops_evaluation::events::EventReader::new(&metric).map_err(|error| {
            refusal::invalid_fields([("metric.filter".to_owned(), error.to_string())])
                .hint(featureops_evaluation::events::Filter::hint(&metric.filter))
        })?;
        let metric = definition(metric);
        let command = entry::Command::SetMetric(log::SetMetric {
            metric: Some(metric),
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, written(Collection::Metrics, State::metric))
            .await
            .map(Response::new)
    }
}

/// A window of over 30 days needs a history that keeps the first exposures until a month's users have completed it.
fn check_retention(state: &State, metric: &Metric) -> Result<(), Status> {
    const MONTH_DAYS: u64 = 30;

    if !has_long_window(metric) {
        return Ok(());
    }

    let window_days = metric
        .attribution_window_seconds
        .unsigned_abs()
        .div_ceil(86_400);
    let needed_days = window_days + MONTH_DAYS;
    let kept_days = u64::from(featureops_serving::history::settings(state).retention_days);
    let shortfall = match state.records_history() {
        true if kept_days >= needed_days => return Ok(()),
        true => format!("keeps {kept_days}"),
        false => "is off".to_owned(),
    };

    let message = format!(
        "a window of {window_days} days needs an event history of at least {needed_days} days, and yours {shortfall}"
    );
    let hint = format!(
        "run 'featureops history set --on --retention {}d'",
        kept_days.max(needed_days + 2 * MONTH_DAYS)
    );
    Err(refusal::coded(featureops_proto::ErrorCode::InvalidArgument, message).hint(hint))
}

/// Checks only the form, so that unknown enum numbers and out-of-range values get a clear error before they
/// reach the state machine.
fn check(metric: &Metric) -> Result<(), Status> {
    use featureops_proto::v1::metric::{Direction, Kind, LateRule};
    let mut faults: Vec<(String, String)> = Vec::new();
    let mut fault = |field: &str, value: String, hint: &str| {
        faults.push((format!("metric.{field}"), format!("'{value}' {hint}")));
    };
    if !matches!(
        Kind::try_from(metric.kind),
        Ok(Kind::Proportion | Kind::Mean | Kind::Ratio | Kind::Count)
    ) {
        fault(
            "kind",
            metric.kind.to_string(),
            "must be PROPORTION, MEAN, RATIO or COUNT",
        );
    }

    if Direction::try_from(metric.direction).is_err() {
        fault(
            "direction",
            metric.direction.to_string(),
            "must be HIGHER_IS_BETTER or LOWER_IS_BETTER",
        );
    }

    if LateRule::try_from(metric.late_rule).is_err() {
        fault(
            "late_rule",
            metric.late_rule.to_string(),
            "must be COUNT_UNTIL_LIMIT or COUNT_UNTIL_END",
        );
    }

    if let Some(scale) = metric.decimal_scale
        && scale > DECIMAL_SCALE_MAX
    {
        fault("decimal_scale", scale.to_string(), "must be 0 to 9");
    }

    if metric.attribution_window_seconds != 0
        && !(60..=15_552_000).contains(&metric.attribution_window_seconds)
    {
        let window = metric.attribution_window_seconds.to_string();
        fault(
            "attribution_window_seconds",
            window,
            "must be 60 to 15,552,000 (180 days); 0 means 7 days",
        );
    }

    if metric.late_limit_seconds != 0 && !(60..=259_200).contains(&metric.late_limit_seconds) {
        let limit = metric.late_limit_seconds.to_string();
        fault(
            "late_limit_seconds",
            limit,
            "must be 60 to 259,200 (72 hours); 0 means 72 hours",
        );
    }

    if faults.is_empty() {
        Ok(())
    } else {
        Err(refusal::invalid_fields(faults))
    }
}
