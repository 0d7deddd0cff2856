//! `/metrics`: what the node counts, in Prometheus text.

use std::sync::atomic::{AtomicU64, Ordering};

use featureops_actors::directory::Standing;
use featureops_automation::guard::health;
use featureops_core::replication::freshness;
use featureops_proto::unix_ms;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::node_health::Check;
use featureops_proto::v1::{Connector, Decision, NodeHealth, decision};
use featureops_serving::connectors;
use featureops_serving::host::Host;
use featureops_serving::relay::Relay;
use featureops_state::State;
use featureops_state::telemetry::DROPS;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::observe::doctor;

/// Newest decisions that are counted.
const DECISIONS_COUNTED_MAX: usize = 10_000;

const SURVEY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// The node in Prometheus text. Labels come from fixed lists only.
#[must_use]
pub fn exposition(host: &Host) -> String {
    with_checks(host, &doctor::examine(host))
}

/// The node in Prometheus text, with the checks that ask the other members. A scrape does not wait long for those.
pub(crate) async fn with_peers(host: &Host) -> String {
    let surveyed = tokio::time::timeout(SURVEY_TIMEOUT, doctor::look_around(host)).await;
    surveyed.map_or_else(|_| exposition(host), |checked| with_checks(host, &checked))
}

#[expect(clippy::too_many_lines, reason = "a table of metrics")]
fn with_checks(host: &Host, checked: &NodeHealth) -> String {
    let mut metrics = Metrics::new();
    metrics.checks(host, &checked.checks);
    host.replica.read(|state| metrics.deliveries(state));
    let observation = &host.observation;
    let health = host.replica.health();
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    metrics.counters(
        "evaluations",
        "evaluations by reason",
        "reason",
        observation.evaluations(),
    );

    metrics.counters("facts", "events by verdict", "verdict", observation.facts());
    metrics.counters(
        "proposals",
        "commands by outcome",
        "outcome",
        observation.proposals(),
    );

    let implied = &observation.exposures_implied;
    metrics.counter(
        "exposures_implied",
        "exposures recorded automatically by evaluations",
        read(implied),
    );

    let lost = &observation.exposures_lost;
    metrics.counter("exposures_lost", "automatic exposures lost", read(lost));
    let unusable = &observation.covariates_unusable;
    let what = "covariate values that were not valid numbers";
    metrics.counter("covariates_unusable", what, read(unusable));
    metrics.gauge(
        "exposures_waiting",
        "automatic exposures queued for writing",
        host.exposures.waiting(),
    );

    metrics.gauge(
        "request_bytes_in_flight",
        "bytes held by in-flight requests",
        host.budget.held(),
    );

    metrics.gauge(
        "connections",
        "open connections",
        read(&observation.connections),
    );

    let crowd = host.budget.crowd();
    metrics.gauge(
        "page_connections",
        "open connections of web pages",
        crowd.pages(),
    );

    let short = [
        ("node", crowd.full.count()),
        ("pages", crowd.page_streams.count()),
    ];

    metrics.counters(
        "connection_shortages",
        "clients that found no room, by limit",
        "limit",
        short.into_iter(),
    );

    let turned_away = read(&observation.turned_away);
    metrics.counter(
        "turned_away",
        "requests rejected by authentication or rate limits",
        turned_away,
    );

    metrics.counter(
        "connections",
        "connections accepted",
        read(&observation.connections_taken),
    );

    metrics.gauge(
        "applied_position",
        "position of the last applied entry",
        health.applied,
    );

    metrics.gauge(
        "log_last_index",
        "index of the last log entry",
        health.last_log.unwrap_or_default(),
    );

    let voters = health.members.iter().filter(|member| member.voter);
    metrics.gauge("raft_voters", "voting members", voters.count());
    metrics.gauge("raft_members", "all members", health.members.len());
    metrics.gauge("raft_term", "current Raft term", health.term);
    metrics.gauge(
        "raft_leads",
        "1 if this node is the leader, and a majority follows it",
        u8::from(health.leads && health.leader.is_some() && health.missing.is_none()),
    );

    metrics.gauge(
        "fold_halted",
        "1 if the state machine has halted",
        u8::from(health.halted.is_some()),
    );

    let log_time_ms = host.replica.read(State::log_time_ms);
    let lag_ms = host.clock.unix_ms().saturating_sub(log_time_ms).max(0);
    metrics.duration(
        "log_time_lag",
        "lag of cluster time behind this node's clock",
        lag_ms,
    );

    let publisher = &host.publisher;
    metrics.gauge(
        "published_position",
        "log position visible to evaluations",
        publisher.load().snapshot.position(),
    );

    metrics.duration(
        "publish_lag",
        "latest delay from applying a change to serving it",
        publisher.lag_ms(),
    );

    metrics.counter(
        "publications",
        "snapshots published",
        publisher.publications(),
    );

    let running = publisher.load().registry.running();
    metrics.gauge("experiments_running", "running experiments", running);
    metrics.gauge(
        "owners_running",
        "experiment actors running on this node",
        host.owners.running(),
    );

    let supervisor = host.owners.supervisor();
    let tasks = host.owners.supervisor().health();
    let mut crashes = supervisor.crashes();
    for task in &tasks {
        crashes.entry(task.kind).or_default();
    }
    metrics.counters(
        "task_failures",
        "panics and hangs of background tasks",
        "task",
        crashes.into_iter(),
    );

    let down = tasks.iter().filter(|task| {
        matches!(
            task.standing,
            Standing::Restarting { .. } | Standing::Held { .. }
        )
    });

    metrics.gauge(
        "tasks_down",
        "background tasks that are hung, restarting or suspended",
        down.count(),
    );

    let decisions = Family::<[(&str, &str); 2], Gauge>::default();
    let mut longest_ms = 0;
    let mut count = |decision: &Decision| {
        let labels = [
            ("action", decision.action().as_str_name()),
            ("status", decision.status().as_str_name()),
        ];

        decisions.get_or_create(&labels).inc();
        if decision.action() == decision::Action::Reallocate
            && decision.status() == decision::Status::Applied
            && let (Some(time), Some(inputs)) = (&decision.time, &decision.inputs)
        {
            longest_ms = longest_ms.max(unix_ms(time).saturating_sub(inputs.log_time_ms));
        }
    };

    host.replica.read(|state| {
        state
            .newest_decisions(DECISIONS_COUNTED_MAX)
            .for_each(&mut count)
    });

    metrics.0.register(
        "decisions",
        "retained decisions by action and status",
        decisions,
    );

    metrics.duration(
        "reallocation_lag",
        "longest delay from inputs to reallocation among retained decisions",
        longest_ms,
    );

    if host.observe_process {
        metrics.gauge(
            "process_resident_bytes",
            "resident memory of the process",
            doctor::resident_bytes(),
        );
    }

    host.replica.read(|state| metrics.guardrails(state));
    metrics.counter(
        "guard_outcomes_lost",
        "outcomes that this node could not sum for guardrails",
        host.guards.lost().outcomes,
    );

    metrics.counters(
        "telemetry_refused_batches",
        "batches of telemetry that this node did not take",
        "reason",
        host.telemetry.refused_batches(),
    );

    metrics.history(host);
    for series in super::storage::series(host) {
        metrics.gauges(series.name, series.help, series.label, series.values);
    }
    metrics.connectors(&connectors::status(host));
    metrics.text()
}

/// A relay in Prometheus text.
pub(crate) fn of_relay(host: &Host, relay: &Relay) -> String {
    let mut metrics = Metrics::new();
    let counters = &relay.counters;
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    metrics.checks(host, &doctor::relays::checks_of_relay(host, relay));
    let (position, is_current) = freshness::status(host);
    metrics.counters(
        "evaluations",
        "evaluations by reason",
        "reason",
        host.observation.evaluations(),
    );

    metrics.gauge(
        "connections",
        "open connections",
        read(&host.observation.connections),
    );

    metrics.counter(
        "turned_away",
        "requests rejected by authentication or rate limits",
        read(&host.observation.turned_away),
    );

    metrics.gauge(
        "relay_current",
        "1 if a current node has confirmed the rules in the last seconds",
        u8::from(is_current),
    );

    metrics.gauge("relay_position", "the log position of the rules", position);
    metrics.gauge(
        "relay_queued_bytes",
        "the size of the events that wait on disk",
        relay.queued_bytes(),
    );

    metrics.counter(
        "relay_dropped_events",
        "exposures that found no room, and events that the cluster rejected",
        read(&counters.dropped_events),
    );

    metrics.counter(
        "relay_refused_events",
        "events that were not acknowledged, because they could not be queued",
        read(&counters.refused_events),
    );

    metrics.counter(
        "relay_forwarded_reads",
        "requests for which a node was asked",
        read(&counters.forwarded_reads),
    );

    metrics.text()
}

/// The values of one scrape. The encoder appends `_total` to the names of counters.
struct Metrics(Registry);

impl Metrics {
    fn new() -> Self {
        Self(Registry::with_prefix("featureops"))
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstCounter::new(value));
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.0.register(
            name,
            help,
            ConstGauge::new(value.try_into().unwrap_or(i64::MAX)),
        );
    }

    /// A gauge in seconds.
    fn duration(&mut self, name: &str, help: &str, ms: impl TryInto<i64>) {
        let ms = ms.try_into().unwrap_or(i64::MAX);
        self.0.register(
            format!("{name}_seconds"),
            help,
            ConstGauge::new(ms as f64 / 1_000.0),
        );
    }

    fn counters(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl Iterator<Item = (&'static str, u64)>,
    ) {
        let family = Family::<[(&str, &str); 1], Counter>::default();
        for (of, value) in values {
            family.get_or_create(&[(label, of)]).inc_by(value);
        }
        self.0.register(name, help, family);
    }

    fn gauges(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'static str, u64)>,
    ) {
        let family = Family::<[(&str, &str); 1], Gauge>::default();
        for (of, value) in values {
            family
                .get_or_create(&[(label, of)])
                .inc_by(value.try_into().unwrap_or(i64::MAX));
        }
        self.0.register(name, help, family);
    }

    fn guardrails(&mut self, state: &State) {
        self.gauge(
            "guarded_flags",
            "flags with guardrails",
            state.guarded_flags().len(),
        );

        let rollouts = super::rollouts::count(state);
        self.gauges(
            "rollouts",
            "rollouts that have not ended",
            "state",
            rollouts.states,
        );
        let help =
            "rollouts that completed, were rolled back or were cancelled in the last 30 days";
        self.gauges("rollout_outcomes", help, "outcome", rollouts.outcomes);

        let blind = health::blind_flags(state);
        let problems = blind
            .iter()
            .filter_map(|stored_health| Some((stored_health.value.problems.first()?.problem(), 1)));
        let problems = problems.chain(
            [
                Problem::NoData,
                Problem::SampleMismatch,
                Problem::DominantUser,
                Problem::Undecided,
            ]
            .map(|problem| (problem, 0)),
        );

        let help = "guarded flags that a guardrail cannot judge";
        self.gauges(
            "guarded_flags_blind",
            help,
            "state",
            problems.map(|(problem, count)| (health::state_name(problem), count)),
        );

        let environments = state.environments_after("", usize::MAX);
        let dropped = environments
            .iter()
            .flat_map(|name| DROPS.into_iter().zip(state.telemetry_drops(name).0));
        let help = "telemetry points dropped in the last 15 minutes";
        self.gauges(
            "telemetry_dropped_points",
            help,
            "result",
            dropped.chain(DROPS.map(|result| (result, 0))),
        );

        let usage = state.store_usage();
        self.gauge(
            "store_bytes",
            "estimated memory of records, telemetry and decisions",
            usage.total(),
        );

        self.gauge(
            "store_budget_bytes",
            "memory budget of records, telemetry and decisions",
            usage.budget,
        );
    }

    fn checks(&mut self, host: &Host, checks: &[Check]) {
        let failing = Family::<[(&str, String); 1], Gauge>::default();
        for check in checks {
            let gauge =
                failing.get_or_create(&[("check", check.name.replace(['"', '\\', '\n'], ""))]);
            gauge.set(gauge.get().max((!check.ok).into()));
        }

        self.0.register(
            "check_failing",
            "1 while a check of 'featureops doctor' fails",
            failing,
        );

        if let Some((free, _)) = doctor::disk_bytes(host) {
            self.gauge("disk_free_bytes", "free space for the data folder", free);
        }
        let ends_ms = [
            (
                "clients",
                host.tls.as_ref().and_then(|tls| tls.expires_ms()),
            ),
            (
                "peers",
                host.peer_tls.as_ref().and_then(|tls| tls.expires_ms()),
            ),
        ];

        let ends = ends_ms
            .into_iter()
            .filter_map(|(of, ms)| Some((of, u64::try_from(ms? / 1_000).ok()?)));
        self.gauges(
            "certificate_expiry_timestamp_seconds",
            "when this node's certificates expire",
            "for",
            ends,
        );

        if let Some((end_ms, _)) = doctor::tokens::expiring(host).first() {
            self.gauge(
                "token_expiry_timestamp_seconds",
                "when the first of the tokens in use expires",
                end_ms / 1_000,
            );
        }
    }

    fn deliveries(&mut self, state: &State) {
        let backup = state.last_backup().and_then(|backup| backup.record_time);
        self.gauge(
            "backup_timestamp_seconds",
            "when the last backup was made, or 0",
            backup.map_or(0, |time| time.seconds),
        );

        self.gauge(
            "webhooks_failing",
            "webhooks whose receivers do not take their events",
            doctor::webhooks::failing(state).count(),
        );

        let failing = doctor::relays::listed(state)
            .into_iter()
            .filter(|relay| !relay.fault.is_empty());
        self.gauge(
            "relays_failing",
            "relays that are silent or fail a check",
            failing.count(),
        );
    }

    fn history(&mut self, host: &Host) {
        use featureops_serving::history::{lost, problem};
        let read = |state: &featureops_state::State| {
            state
                .records_history()
                .then(|| (problem(host, state).is_empty(), lost(state)))
        };

        let Some((is_up, lost)) = host.replica.read(read) else {
            return;
        };
        self.gauge(
            "history_up",
            "1 while the event history is being written",
            is_up,
        );

        self.counter(
            "history_lost",
            "records that the event history lost to a full buffer or disk",
            lost,
        );
    }

    fn connectors(&mut self, all: &[Connector]) {
        if all.is_empty() {
            return;
        }
        let label = |connector: &Connector| [("connector", connector.id.clone())];
        let mut gauge = |name: &str, help: &str, value: fn(&Connector) -> f64| {
            let family = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
            for connector in all {
                family
                    .get_or_create(&label(connector))
                    .set(value(connector));
            }

            self.0.register(name, help, family);
        };

        gauge("connector_up", "1 while the connector works", |one| {
            f64::from(one.healthy)
        });
        gauge(
            "connector_lag_records",
            "records not yet read or delivered",
            |one| one.lag_records as f64,
        );

        gauge(
            "connector_lag_seconds",
            "age of the oldest waiting record",
            |one| one.lag_seconds,
        );

        let mut counter = |name: &str, help: &str, value: fn(&Connector) -> u64| {
            let family = Family::<[(&str, String); 1], Counter>::default();
            for connector in all {
                family
                    .get_or_create(&label(connector))
                    .inc_by(value(connector));
            }

            self.0.register(name, help, family);
        };

        counter(
            "connector_records",
            "records read or delivered, or lookups",
            |one| one.records,
        );

        counter(
            "connector_failed",
            "invalid records, or failed lookups",
            |one| one.failed,
        );

        counter(
            "connector_skipped",
            "records about no known metric or experiment",
            |one| one.skipped,
        );

        counter(
            "connector_lost",
            "records lost to retention or a full buffer",
            |one| one.lost,
        );
    }

    fn text(self) -> String {
        let mut text = String::new();
        // Writing to a String cannot fail.
        let _ = prometheus_text::encode(&mut text, &self.0);
        text
    }
}

#[cfg(test)]
mod tests {
    use featureops_core::observation::{Observation, Proposed};
    use featureops_proto::v1::{Reason, Verdict};

    use super::*;

    #[test]
    fn counts_are_shown_by_the_names_of_the_api() {
        let observation = Observation::default();
        observation.evaluated(Reason::Split);
        observation.judged(Verdict::Oversized.into(), 3);
        observation.judged(9_999, 1);
        observation.proposed(Proposed::Unknown);
        let mut metrics = Metrics::new();
        metrics.counters(
            "evaluations",
            "evaluations",
            "reason",
            observation.evaluations(),
        );

        metrics.counters("facts", "events", "verdict", observation.facts());
        metrics.counters("proposals", "commands", "outcome", observation.proposals());
        metrics.duration("publish_lag", "lag", 1_500);
        let text = metrics.text();
        for line in [
            "featureops_publish_lag_seconds 1.5",
            "# TYPE featureops_evaluations_total counter",
            "featureops_evaluations_total{reason=\"SPLIT\"} 1",
            "featureops_facts_total{verdict=\"OVERSIZED\"} 3",
            "featureops_facts_total{verdict=\"VERDICT_UNSPECIFIED\"} 1",
            "featureops_proposals_total{outcome=\"unknown\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
