//! One of the shop's services. It reads a flag in each request, and exports traces and logs as OpenTelemetry's SDKs do.

use std::sync::Arc;
use std::time::Duration;

use featureops_decision::traffic::Behavior;
use featureops_serving::host::Host;
use featureops_terminal::failure::Failure;
use serde_json::{Value, json};

use super::traffic::Traffic;
use super::{TIMEOUT, Tour, shop};

pub const FAULT_LOG: &str = "payment sheet timed out";
const USUAL_ERROR_RATE: f64 = 0.005;
/// OpenTelemetry's SDKs export this often.
pub const EXPORT_SECONDS: u64 = 5;
const SERVER_SPAN: u8 = 2;
const ERROR_SEVERITY: u8 = 17;

pub struct Profile {
    pub name: &'static str,
    pub flag: &'static str,
    pub population: u64,
    pub requests_per_second: u64,
}

#[derive(Clone, Copy)]
pub struct Request {
    pub time_ms: i64,
    pub user: u64,
    pub is_on: bool,
    pub failed: bool,
    pub duration_ms: f64,
}

pub struct Service {
    profile: Profile,
    traffic: Traffic,
    host: Arc<Host>,
    url: String,
    client: reqwest::Client,
    /// The flag's variant fails on iOS.
    pub is_broken: bool,
    /// How much slower the flag's variant is, as a fraction of the usual duration.
    pub slowdown: f64,
    /// The shop's own record.
    pub requests: Vec<Request>,
}

fn attributes<const N: usize>(pairs: [(&str, &str); N]) -> Value {
    pairs
        .map(|(key, value)| json!({"key": key, "value": {"stringValue": value}}))
        .into_iter()
        .collect()
}

/// From 60 to 139 milliseconds, scattered evenly over the requests.
fn usual_duration_ms(request_number: usize) -> f64 {
    let scattered = (request_number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    (60 + scattered % 80) as f64
}

/// Whether `length` consecutive requests of the variant, of which `failures` failed, begin at the start of an export.
///
/// The run may end within an export, because the node counts span by span and can judge between two of them.
fn has_run(requests: &[Request], length: usize, failures: usize) -> bool {
    let of_variant: Vec<&Request> = requests.iter().filter(|request| request.is_on).collect();
    let mut rest = of_variant.as_slice();

    for export in of_variant.chunk_by(|first, second| first.time_ms == second.time_ms) {
        let Some(run) = rest.get(..length).filter(|run| !run.is_empty()) else {
            return false;
        };
        if run.iter().filter(|request| request.failed).count() == failures {
            return true;
        }
        rest = rest.get(export.len()..).unwrap_or_default();
    }

    false
}

fn nanoseconds(time_ms: i64) -> String {
    (time_ms * 1_000_000).to_string()
}

impl Service {
    pub fn new(tour: &Tour, profile: Profile) -> Result<Self, Failure> {
        let client = crate::http::client().no_proxy().timeout(TIMEOUT).build();
        Ok(Self {
            traffic: Traffic::new(tour, profile.flag, profile.population).unpaced(),
            profile,
            host: Arc::clone(&tour.host),
            url: tour.url.clone(),
            client: client.map_err(|error| Failure::internal(error.to_string()))?,
            is_broken: false,
            slowdown: 0.0,
            requests: Vec::new(),
        })
    }

    fn span(&self, request: Request, variant: &str, id: u64) -> Value {
        let evaluation = attributes([
            ("feature_flag.key", self.profile.flag),
            ("feature_flag.result.variant", variant),
            ("feature_flag.context.id", &request.user.to_string()),
        ]);

        let tags = attributes([
            ("http.request.method", "POST"),
            ("http.route", &format!("/{}", self.profile.name)),
            (
                "http.response.status_code",
                if request.failed { "500" } else { "200" },
            ),
            ("platform", shop::platform(request.user)),
        ]);

        json!({
            "traceId": format!("{id:016x}{:016x}", request.user),
            "spanId": format!("{id:016x}"),
            "name": "POST",
            "kind": SERVER_SPAN,
            "startTimeUnixNano": nanoseconds(request.time_ms - request.duration_ms.round() as i64),
            "endTimeUnixNano": nanoseconds(request.time_ms),
            "attributes": tags,
            "events": [{"name": "feature_flag.evaluation", "attributes": evaluation}],
        })
    }

    /// Serves the requests of some seconds at once, and returns them.
    pub async fn serve(&mut self, seconds: u64) -> Result<Vec<Request>, Failure> {
        let mut served = Vec::new();
        let mut spans = Vec::new();
        let mut logs = Vec::new();
        let visits = self
            .traffic
            .visit(seconds * self.profile.requests_per_second, 0)
            .await?;

        let time_ms = self.host.clock.unix_ms();
        for (visit, variant) in visits {
            let is_on = variant == "on";
            let meets_fault = self.is_broken && is_on && shop::platform(visit.user) == "ios";
            let failed = meets_fault
                || visit
                    .respond(&Behavior {
                        error_rate: USUAL_ERROR_RATE,
                        ..Behavior::default()
                    })
                    .failed;

            let slowdown = if is_on { self.slowdown } else { 0.0 };
            let request = Request {
                duration_ms: usual_duration_ms(self.requests.len() + served.len())
                    * (1.0 + slowdown),
                time_ms,
                user: visit.user,
                is_on,
                failed,
            };

            served.push(request);
            spans.push(self.span(request, &variant, self.host.entropy.next_u64()));
            if failed {
                let cause = if meets_fault {
                    FAULT_LOG
                } else {
                    "database is busy"
                };

                logs.push(json!({
                    "timeUnixNano": nanoseconds(time_ms),
                    "severityNumber": ERROR_SEVERITY,
                    "body": {"stringValue": format!("{cause} for order {}", visit.user % 100_000)},
                    "attributes": attributes([(&format!("feature_flag.{}", self.profile.flag), &variant)]),
                }));
            }
        }

        let resource = json!({"attributes": attributes([("service.name", self.profile.name)])});
        self.export(
            "logs",
            json!({"resourceLogs": [{"resource": resource, "scopeLogs": [{"logRecords": logs}]}]}),
        )
        .await?;

        self.export(
            "traces",
            json!({"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": spans}]}]}),
        )
        .await?;

        self.requests.extend(&served);
        Ok(served)
    }

    async fn export(&self, signal: &str, body: Value) -> Result<(), Failure> {
        let url = format!("{}/v1/{signal}", self.url);
        let sent = self
            .client
            .post(&url)
            .json(&body)
            .send()
            .await
            .and_then(reqwest::Response::error_for_status);
        sent.map(drop)
            .map_err(|error| Failure::internal(format!("{url}: {error}")))
    }

    /// Whether the variant had exactly this many requests, with this failure rate, from the start of some export on.
    pub fn had(&self, requests: f64, failure_rate: f64) -> bool {
        let failures = (requests * failure_rate).round() as usize;
        has_run(&self.requests, requests.round() as usize, failures)
    }

    /// Keeps the rollout's guardrails supplied, until a call fails.
    pub async fn keep_serving(&mut self) -> Failure {
        loop {
            self.requests.clear();
            tokio::time::sleep(Duration::from_secs(EXPORT_SECONDS)).await;
            if let Err(failure) = self.serve(EXPORT_SECONDS).await {
                return failure;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_starts_with_an_export_and_may_end_within_one() {
        let request = |(time_ms, is_on, failed)| Request {
            time_ms,
            user: 0,
            is_on,
            failed,
            duration_ms: 0.0,
        };
        let requests = [
            (1, true, false),
            (1, true, true),
            (2, false, true),
            (2, true, true),
            (2, true, false),
        ]
        .map(request);

        assert!(has_run(&requests, 4, 2));
        assert!(has_run(&requests, 3, 2));
        assert!(has_run(&requests, 1, 1));
        assert!(!has_run(&requests, 2, 2), "it would start within an export");
        assert!(!has_run(&requests, 4, 3), "control's failures do not count");
        assert!(!has_run(&requests, 5, 2));
        assert!(!has_run(&requests, 0, 0));
    }
}
