//! Runs a query's statements on the configured ClickHouse server.

use featureops_automation::history::{Question, unavailable};
use featureops_connectors::clickhouse;
use featureops_core::refusal::Hinted as _;
use featureops_history::query::{Answer, note};
use featureops_history::source::Files as _;
use featureops_history::sql::{Dialect, analyze};
use featureops_proto::v1::{HistoryGap, HistorySettings, QueryResult};
use featureops_state::State;
use tonic::Status;

use super::root_in;
use crate::host::Host;

/// The statements, with the files where the engine finds them.
///
/// # Errors
/// The query has no SQL, or there are no files.
pub fn statements(
    host: &Host,
    question: &Question,
    dialect: Dialect,
) -> Result<(Vec<String>, Vec<HistoryGap>), Status> {
    if let Some(obstacle) = question.sql_obstacle() {
        return Err(unavailable(obstacle));
    }
    let (stored, seen) = host.replica.read(|state| {
        let HistorySettings {
            url,
            clickhouse_path,
            ..
        } = state.history_settings();

        let stored = root_in(state, &url);
        let seen = match (dialect, url.is_empty()) {
            (Dialect::ClickHouse, true) if !clickhouse_path.is_empty() => clickhouse_path,
            (Dialect::ClickHouse, false) if !clickhouse_path.is_empty() => {
                root_in(state, &clickhouse_path)
            }
            _ => host.history_store.location(&stored),
        };

        (stored, seen)
    });

    question.statements(dialect, (&stored, &seen))
}

/// # Errors
/// The server failed, or its answer cannot be read.
pub async fn run(host: &Host, question: &Question) -> Result<QueryResult, Status> {
    let url = host.replica.read(State::history_settings).clickhouse_url;
    let failed = |error: String| {
        unavailable(format!("ClickHouse failed: {error}"))
            .hint("to run the query on the node, add --local")
    };

    let (statements, gaps) = statements(host, question, Dialect::ClickHouse)?;
    let mut answer = Answer::default();
    for (statement, metric) in statements.into_iter().zip(&question.plan().metrics) {
        let lines = clickhouse::query(&url, statement).await.map_err(failed)?;
        answer
            .result
            .rows
            .extend(analyze(question.plan(), metric, &lines).map_err(failed)?);
    }

    answer.result.gaps = gaps;
    answer.enrolled = question.enrolled_at_most(&answer.result.rows);
    let text = "ClickHouse returns only sums. Days, funnel steps, and checks of files and properties need a query on the node";
    answer.result.notes.push(note("engine", text));
    question.finish(answer, "clickhouse")
}
