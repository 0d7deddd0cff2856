//! Asks an environment's Prometheus server for its guardrails' queries. The leader does so once a period.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor::{self, idle};
use featureops_core::store::AggregateWriter;
use featureops_core::{Core, refusal};
use featureops_guard::{ALL_TRAFFIC, query};
use featureops_proto::v1::guard_settings::Prometheus;
use featureops_proto::v1::{GuardRule, GuardSettings, Rollout};
use featureops_state::State;
use featureops_state::guards::GuardPlan;
use featureops_state::guards::series::{self, OTHER, SUMS};
use futures_util::{StreamExt as _, future, stream};
use serde_json::Value;
use tonic::Status;

use crate::http;

/// Per server.
const CONCURRENT_QUERIES: usize = 8;
const MAX_REPLY_BYTES: usize = 1 << 20;
/// A query gets half a period, within these bounds.
const TIMEOUT_MS: (i64, i64) = (2_000, 10_000);
/// For all queries of a rollout that is about to start.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Older samples are stale, unless two periods are longer.
const MAX_AGE_MS: i64 = 120_000;

/// Why a query gave no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NoValue {
    Unreachable,
    Slow,
    Refused,
    Partial,
    Empty,
    Several,
    NotANumber,
    Stale,
}

const HINTS: [(NoValue, &str); 8] = [
    (
        NoValue::Unreachable,
        "the Prometheus server cannot be reached; check its address",
    ),
    (
        NoValue::Slow,
        "Prometheus did not answer in time; use a recording rule",
    ),
    (
        NoValue::Refused,
        "Prometheus refused the query, or its reply was not understood; check the query, the address and the headers",
    ),
    (
        NoValue::Partial,
        "Prometheus warned that its reply may be partial",
    ),
    (
        NoValue::Empty,
        "it matches no series; for a counter that may be absent, add 'or vector(0)'",
    ),
    (
        NoValue::Several,
        "it returns more than one number; aggregate it, as with sum()",
    ),
    (
        NoValue::NotANumber,
        "it returns NaN or an infinity, as a ratio does without requests",
    ),
    (
        NoValue::Stale,
        "its newest sample is more than two minutes old",
    ),
];

/// The series that counts a query's failures of one kind.
fn failures(name: &str, kind: NoValue) -> String {
    format!("unanswered {} {name}", kind as u8)
}

/// The cause of a query's latest failure, and the fix.
pub(super) fn hint(state: &State, plan: &GuardPlan, rule: &GuardRule) -> &'static str {
    let name = series::name(rule, &rule.metric);
    let since_ms = state.log_time_ms() - 15 * state.telemetry_period_ms();
    let last = |(kind, hint): (NoValue, &'static str)| {
        let points = state.aggregates(
            &SUMS,
            &[&plan.environment, &plan.flag, &failures(&name, kind)],
            since_ms,
        );

        Some((points.iter().map(|point| point.start_ms).max()?, hint))
    };

    let otherwise = match state.guard_settings(&plan.environment).prometheus {
        Some(_) => "it has not been answered yet",
        None => "no Prometheus server is connected",
    };

    HINTS
        .into_iter()
        .filter_map(last)
        .max()
        .map_or(otherwise, |(_, hint)| hint)
}

/// The one number of a reply, and the time of its evaluation if it is a sample of a series.
fn number(reply: &Value) -> Result<(f64, Option<f64>), NoValue> {
    let field = |path: &str| reply.pointer(path).unwrap_or(&Value::Null);
    if field("/status") != "success" {
        return Err(NoValue::Refused);
    }

    // Thanos lists the engine's hints, such as "might not be a counter", among its warnings.
    let is_hint = |warning: &Value| {
        warning
            .as_str()
            .is_some_and(|text| text.starts_with("PromQL info:"))
    };

    if field("/warnings")
        .as_array()
        .is_some_and(|all| !all.iter().all(is_hint))
        || field("/isPartial") == true
    {
        return Err(NoValue::Partial);
    }

    let (pair, is_series) = match (
        field("/data/resultType").as_str(),
        field("/data/result").as_array().map(Vec::len),
    ) {
        (Some("scalar"), _) => (field("/data/result"), false),
        (Some("vector"), Some(1)) => (field("/data/result/0/value"), true),
        (_, Some(0)) => return Err(NoValue::Empty),
        _ => return Err(NoValue::Several),
    };

    let value = pair
        .get(1)
        .and_then(|text| text.as_str()?.parse::<f64>().ok());
    let time = pair.get(0).and_then(Value::as_f64).filter(|_| is_series);
    value
        .filter(|value| value.abs() < 1e100)
        .map(|value| (value, time))
        .ok_or(NoValue::NotANumber)
}

async fn fetch(server: &Prometheus, query: &str, max_age_ms: i64) -> Result<Value, NoValue> {
    let failed = |error: reqwest::Error| {
        if error.is_timeout() {
            NoValue::Slow
        } else {
            NoValue::Unreachable
        }
    };

    let mut url = reqwest::Url::parse(&server.url).map_err(|_| NoValue::Unreachable)?;
    url.path_segments_mut()
        .map_err(|()| NoValue::Unreachable)?
        .pop_if_empty()
        .extend(["api", "v1", "query"]);

    url.query_pairs_mut()
        .append_pair("query", query)
        .append_pair("lookback_delta", &format!("{}s", max_age_ms / 1_000));
    let client = http::CLIENT.as_ref().map_err(|_| NoValue::Unreachable)?;
    let mut response = client
        .get(url)
        .headers(http::headers(&server.headers))
        .send()
        .await
        .map_err(failed)?;

    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_REPLY_BYTES {
            return Err(NoValue::Several);
        }
    }

    // The body of a bad request says what is wrong with the query.
    let is_read = |reply: &Value| {
        response.status().is_success()
            || reply.get("status").is_some_and(|status| status == "error")
    };

    serde_json::from_slice(&body)
        .ok()
        .filter(is_read)
        .ok_or(NoValue::Refused)
}

/// Whether a query only names a series. The timestamp of any other tells no age: Prometheus gives the present, and
/// VictoriaMetrics rounds that down to five minutes.
fn is_selector(query: &str) -> bool {
    let (name, matchers) = query.split_once('{').unwrap_or((query, "}"));
    let outside_quotes: String = matchers.replace("\\\"", "").split('"').step_by(2).collect();
    name.trim()
        .chars()
        .all(|character| character.is_alphanumeric() || "_:.".contains(character))
        && outside_quotes
            .split_once('}')
            .is_some_and(|(_, rest)| rest.trim().is_empty())
}

async fn ask(server: &Prometheus, query: &str, max_age_ms: i64) -> Result<f64, NoValue> {
    let (value, time) = number(&fetch(server, query, max_age_ms).await?)?;
    let Some(time) = time.filter(|_| is_selector(query)) else {
        return Ok(value);
    };
    // Older servers ignore `lookback_delta`, and repeat a sample for five minutes. The line break ends any comment.
    let (sampled, _) = number(&fetch(server, &format!("timestamp({query}\n)"), max_age_ms).await?)?;
    if 1e3 * (time - sampled) > max_age_ms as f64 {
        Err(NoValue::Stale)
    } else {
        Ok(value)
    }
}

/// Asks the queries of a rollout that is about to start. Returns a warning for each that has no value, or is beyond its limit.
///
/// # Errors
/// The server cannot parse one of them.
pub async fn check(core: &Core, rollout: &Rollout) -> Result<Vec<String>, Status> {
    let Ok((environment, flag)) = featureops_state::rollouts::parse_name(&rollout.name) else {
        return Ok(Vec::new());
    };
    let Some(server) = core
        .replica
        .read(|state| state.guard_settings(environment).prometheus)
    else {
        return Ok(Vec::new());
    };

    let deadline = tokio::time::Instant::now() + CHECK_TIMEOUT;
    let mut warnings = Vec::new();
    for rule in rollout
        .guardrails
        .iter()
        .filter(|rule| !rule.query.is_empty())
    {
        let query = query::filled(rule, flag, &rollout.control);
        let reply = tokio::time::timeout_at(deadline, fetch(&server, &query, MAX_AGE_MS))
            .await
            .unwrap_or(Err(NoValue::Slow));
        let text = |name: &str| {
            reply
                .as_ref()
                .ok()
                .and_then(|reply| reply.get(name)?.as_str())
        };

        if text("errorType") == Some("bad_data") {
            let cause: String = text("error")
                .unwrap_or_default()
                .chars()
                .take(300)
                .collect();

            return Err(refusal::invalid(
                "rollout.guardrails",
                &rule.query,
                format!("Prometheus cannot parse this query: {cause}"),
            ));
        }

        let reading = reply.and_then(|reply| number(&reply));
        if let (Ok((value, _)), Some(bound)) = (reading, rule.bound)
            && (if rule.higher_is_better() {
                value < bound
            } else {
                value > bound
            })
        {
            let value = featureops_guard::report::names::digits(value, 3);
            warnings.push(format!(
                "{flag}: the query of {} is {value} already, beyond its limit of {bound}, which holds the rollout; change the limit, or wait.",
                rule.metric
            ));
        }

        let problem = reading.err();
        let hint = HINTS.into_iter().find(|(kind, _)| Some(*kind) == problem);
        warnings.extend(hint.map(|(_, hint)| {
            format!(
                "{flag}: the query of {} has no value now, which holds the rollout: {hint}.",
                rule.metric
            )
        }));
    }

    Ok(warnings)
}

/// A server's queries, each with the flags, series and variants that it is for.
type Queries = BTreeMap<String, Vec<[String; 3]>>;

fn due(core: &Core) -> BTreeMap<String, (Prometheus, Queries)> {
    let mut all: BTreeMap<_, _> = core.replica.read(|state| {
        let settings = state.all_stored::<GuardSettings>();
        settings
            .filter_map(|settings| {
                Some((
                    settings.environment,
                    (settings.value.prometheus?, Queries::new()),
                ))
            })
            .collect()
    });

    let flags = if all.is_empty() {
        Default::default()
    } else {
        core.replica.read(State::guarded_flags)
    };

    for (environment, flag) in flags {
        let Some((_, queries)) = all.get_mut(&environment) else {
            continue;
        };
        let Some(plan) = core
            .replica
            .read(|state| state.guard_plan(&environment, &flag))
        else {
            continue;
        };

        for rule in plan.rules.iter().filter(|rule| !rule.query.is_empty()) {
            let arms = plan.arms.iter().map(|arm| arm.variant.as_str());
            for variant in if query::is_per_variant(rule) {
                arms.collect()
            } else {
                vec![ALL_TRAFFIC]
            } {
                let query_labels = queries
                    .entry(query::filled(rule, &flag, variant))
                    .or_default();
                let labels = [
                    flag.clone(),
                    series::name(rule, &rule.metric),
                    variant.to_owned(),
                ];

                query_labels.extend((!query_labels.contains(&labels)).then_some(labels));
            }
        }
    }

    all
}

/// The labels and sums to store. Queries that find no turn within the period count as slow.
async fn poll(
    environment: String,
    server: Prometheus,
    queries: Queries,
    period_ms: i64,
) -> Vec<(Vec<String>, [f64; 3])> {
    let span = |ms: i64| Duration::from_millis(ms.unsigned_abs());
    let timeout = span((period_ms / 2).clamp(TIMEOUT_MS.0, TIMEOUT_MS.1));
    let end = tokio::time::Instant::now() + span(period_ms.max(TIMEOUT_MS.0));
    let environment = &environment;
    let server = &server;
    let answer = |(query, users): (String, Vec<[String; 3]>)| async move {
        let deadline = end.min(tokio::time::Instant::now() + timeout);
        let asked =
            tokio::time::timeout_at(deadline, ask(server, &query, MAX_AGE_MS.max(2 * period_ms)));
        let result = asked.await.unwrap_or(Err(NoValue::Slow));
        let point = |[flag, name, variant]: [String; 3]| {
            let (name, sums) = match result {
                Ok(value) => (name, [1.0, value, value * value]),
                Err(kind) => (failures(&name, kind), [0.0, 1.0, 0.0]),
            };

            (
                vec![environment.clone(), flag, name, variant, OTHER.to_owned()],
                sums,
            )
        };

        users.into_iter().map(point).collect::<Vec<_>>()
    };

    stream::iter(queries)
        .map(answer)
        .buffer_unordered(CONCURRENT_QUERIES)
        .concat()
        .await
}

/// Polls while this node leads, until it is dropped.
pub(super) async fn run(core: Arc<Core>) {
    let mut writer = None;
    let mut polled = 0;
    loop {
        let period_ms = core.replica.read(State::telemetry_period_ms);
        supervisor::sleep(Duration::from_millis(
            (period_ms / 4).min(1_000).unsigned_abs(),
        ))
        .await;

        let now_ms = core.log_time_ms();
        let health = core.replica.health();
        if !health.leads || std::mem::replace(&mut polled, now_ms / period_ms) == now_ms / period_ms
        {
            continue;
        }

        let polls = due(&core)
            .into_iter()
            .map(|(environment, (server, queries))| poll(environment, server, queries, period_ms));
        for (labels, sums) in idle(future::join_all(polls)).await.into_iter().flatten() {
            let writer = writer.get_or_insert_with(|| {
                AggregateWriter::new(&SUMS, health.node, core.entropy.next_u64())
            });
            if !writer.add(labels, now_ms, &sums) {
                tracing::warn!(
                    "the value of a guardrail's query was dropped, because the log is unavailable"
                );
            }
        }

        if let Some(writer) = &mut writer
            && let Err(status) = Box::pin(writer.flush(&core.replica)).await
        {
            tracing::debug!(
                error = status.message(),
                "the values of queries will be sent again"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_one_finite_number_of_a_complete_reply_counts() {
        let reply = |values: &[&str]| {
            let result: Vec<_> = values
                .iter()
                .map(|value| json!({"metric": {}, "value": [7.0, value]}))
                .collect();

            json!({"status": "success", "data": {"resultType": "vector", "result": result}})
        };

        let with = |name: &str, value: Value| {
            let mut reply = reply(&["1"]);
            reply[name] = value;
            number(&reply)
        };

        assert_eq!(number(&reply(&["0.5"])), Ok((0.5, Some(7.0))));
        assert_eq!(
            with("data", json!({"resultType": "scalar", "result": [7, "2"]})),
            Ok((2.0, None))
        );

        assert_eq!(
            [&[][..], &["1", "2"], &["NaN"], &["+Inf"]]
                .map(|values| number(&reply(values)).unwrap_err()),
            [
                NoValue::Empty,
                NoValue::Several,
                NoValue::NotANumber,
                NoValue::NotANumber
            ]
        );

        assert_eq!(
            [
                with("warnings", json!(["a store is down"])),
                with("isPartial", json!(true))
            ],
            [Err(NoValue::Partial); 2]
        );

        assert_eq!(with("status", json!("error")), Err(NoValue::Refused));
        assert_eq!(
            with(
                "warnings",
                json!(["PromQL info: metric might not be a counter"])
            ),
            Ok((1.0, Some(7.0)))
        );
    }

    #[test]
    fn only_a_plain_selector_has_an_age() {
        assert!(
            [
                "up",
                r#" job:errors{path=~"/(a|b){2}"} "#,
                r#"{__name__="up"}"#
            ]
            .into_iter()
            .all(is_selector)
        );
        assert!(
            !["sum(up)", r#"a{b="c"} / d{b="c"}"#, "a / b"]
                .into_iter()
                .any(is_selector)
        );
    }
}
