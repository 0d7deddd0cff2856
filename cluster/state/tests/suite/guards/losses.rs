//! Which guardrails each kind of loss leaves blind, and for how long.

use featureops_state::guards::losses::{ANY, Affected, HELD_PERIODS, LOSSES, Loss, SUMMING, Tally};
use featureops_state::guards::series::RANGES;
use featureops_state::guards::services::SERVICES;
use featureops_state::store::AggregateKind;

use super::*;

const PERIOD_MS: i64 = 60_000;

fn upgraded() -> Driver {
    let mut driver = furnished();
    driver.raise(LOSSES.level);
    driver
}

fn store(driver: &mut Driver, kind: &AggregateKind, points: Vec<log::AggregatePoint>) {
    let batch = log::AddAggregates {
        kind: kind.name.into(),
        producer: featureops_state::node_producer(1, 1),
        sequence: driver.state.position(),
        points,
    };
    done(driver.command_as(system(), Command::AddAggregates(batch)));
}

/// Reports a loss in each of the last periods.
fn lose(driver: &mut Driver, environment: &str, loss: Loss, affected: Affected<'_>, periods: i64) {
    for age in 0..periods {
        let mut tally = Tally::default();
        tally.add(environment, loss, affected, 1);
        let point = |(labels, count): ([String; 6], u64)| log::AggregatePoint {
            labels: labels.into(),
            time_ms: driver.now_ms - age * PERIOD_MS,
            values: vec![count as f64],
        };
        let points = tally.into_counts().map(point).collect();
        store(driver, &LOSSES, points);
    }
}

/// What blinds a guardrail of `checkout` in production, some periods from now.
fn blinding(driver: &Driver, metric: &str, periods_later: i64) -> Vec<Loss> {
    let source = match metric {
        "orders" => v1::guard_rule::Source::Outcomes,
        _ => v1::guard_rule::Source::Telemetry,
    };
    let rules = [v1::GuardRule {
        metric: metric.into(),
        source: source.into(),
        ..Default::default()
    }];
    let now_ms = driver.now_ms + periods_later * PERIOD_MS;
    let losses = driver
        .state
        .blinding_losses(("production", "checkout"), &rules, now_ms);
    losses.iter().map(|(lost, _)| lost.loss).collect()
}

#[test]
fn every_kind_of_loss_blinds_while_it_lasts_and_no_longer() {
    let harmless_once = [
        Loss::LongTraces,
        Loss::FlagsPerRequest,
        Loss::WrongTime,
        Loss::Unusable,
        Loss::Refused,
        Loss::NotForwarded,
        Loss::Undecodable,
        Loss::Handover,
        Loss::Kafka,
        Loss::Lookups,
    ];
    for &loss in Loss::ALL {
        let mut driver = upgraded();
        lose(&mut driver, "production", loss, Affected::SPANS, 2);
        let is_ignored = blinding(&driver, "server_spans.error", 0).is_empty();
        assert_eq!(is_ignored, harmless_once.contains(&loss), "{loss:?}");

        lose(&mut driver, "production", loss, Affected::SPANS, 3);
        assert_eq!(blinding(&driver, "server_spans.error", 0), [loss]);
        assert_eq!(
            blinding(&driver, "server_spans.error", HELD_PERIODS + 1),
            []
        );
    }
}

#[test]
fn a_loss_blinds_only_the_guardrails_that_would_have_read_it() {
    let metrics = [
        "server_spans.error",
        "log.error",
        "db.error",
        "queue*",
        "orders",
    ];
    let cases: [(&str, Affected<'_>, &[&str]); 10] = [
        ("staging", Affected::TELEMETRY, &[]),
        (ANY, Affected::TELEMETRY, &metrics[..4]),
        ("production", Affected::TELEMETRY.of_flag("other"), &[]),
        (
            "production",
            Affected::SPANS.of_flag("checkout"),
            &metrics[..4],
        ),
        ("production", Affected::ROUTES, &[]),
        ("production", Affected::LOGS, &["log.error"]),
        ("production", Affected::METRICS, &["db.error", "queue*"]),
        (
            "production",
            Affected::METRICS.of_metric("db"),
            &["db.error"],
        ),
        (
            "production",
            Affected::METRICS.of_metric("queue_size"),
            &["queue*"],
        ),
        ("production", Affected::EVENTS, &["orders"]),
    ];
    for (environment, affected, expected) in cases {
        let mut driver = upgraded();
        lose(&mut driver, environment, Loss::Series, affected, 1);
        let is_blind = |metric: &&str| !blinding(&driver, metric, 0).is_empty();
        let blind: Vec<&str> = metrics.into_iter().filter(is_blind).collect();
        assert_eq!(blind, expected, "{environment} {affected:?}");
    }
}

#[test]
fn a_full_store_blinds_without_any_report() {
    let mut driver = upgraded();
    let time_ms = driver.now_ms;
    let point = |number: usize| log::AggregatePoint {
        labels: vec!["production".into(), number.to_string()],
        time_ms,
        values: vec![1.0],
    };
    let points: Vec<_> = (0..=RANGES.max_series).map(point).collect();
    for batch in points.chunks(2_000) {
        store(&mut driver, &RANGES, batch.to_vec());
    }
    assert_eq!(blinding(&driver, "db.error", 0), [Loss::StoredSeries]);
}

#[test]
fn late_spans_of_an_app_are_compared_with_all_requests_before_sampling() {
    for (weighted_requests, expected) in [(20.0, &[Loss::WrongTime][..]), (200.0, &[])] {
        let mut driver = upgraded();
        let mut values = vec![0.0; SERVICES.columns.len()];
        values[..2].copy_from_slice(&[20.0, weighted_requests]);
        let requests = log::AggregatePoint {
            labels: ["production", "web", "1.0"].map(String::from).into(),
            time_ms: driver.now_ms,
            values,
        };
        store(&mut driver, &SERVICES, vec![requests]);

        let late = Affected::SPANS.of_service("mobile");
        lose(&mut driver, "production", Loss::WrongTime, late, 3);
        assert_eq!(blinding(&driver, "server_spans.error", 0), expected);
    }
}

/// A cluster whose node 1 is up.
fn with_liveness() -> Driver {
    let mut driver = upgraded();
    let member = log::ClusterMember {
        node: 1,
        address: "a:1".into(),
        incarnation: 1,
        voter: true,
    };
    driver.done(Command::NoteMembers(log::NoteMembers {
        index: driver.state.position(),
        members: vec![member],
        asked: String::new(),
    }));
    boot(&mut driver, 1);
    driver
}

fn boot(driver: &mut Driver, boot: u64) {
    let mark = log::LivenessMark {
        node: 1,
        incarnation: 1,
        mark: v1::member::Mark::Up.into(),
        boot,
        ..Default::default()
    };
    let note = log::NoteLiveness { marks: vec![mark] };
    done(driver.command_as(system(), Command::NoteLiveness(note)));
}

fn report(driver: &mut Driver, node: &str, process: &str, has_stopped: bool) {
    let time_ms = driver.now_ms as f64;
    let labels = ["production", "events", node, process];
    let report = log::AggregatePoint {
        labels: labels.map(String::from).into(),
        time_ms: driver.now_ms,
        values: vec![time_ms, if has_stopped { time_ms } else { 0.0 }],
    };
    store(driver, &SUMMING, vec![report]);
}

#[test]
fn a_node_that_goes_silent_leaves_a_gap_unless_it_said_that_it_stopped() {
    for has_stopped in [false, true] {
        let mut driver = with_liveness();
        report(&mut driver, "2", "a1", has_stopped);

        assert_eq!(blinding(&driver, "orders", 0), []);
        assert_eq!(blinding(&driver, "orders", 1).is_empty(), has_stopped);
        assert_eq!(blinding(&driver, "orders", HELD_PERIODS + 2), []);
    }
}

#[test]
fn a_node_that_stays_up_may_be_late_but_a_restart_leaves_a_gap() {
    for is_alone in [false, true] {
        let mut driver = if is_alone {
            upgraded()
        } else {
            with_liveness()
        };
        report(&mut driver, "1", "a1", false);
        assert_eq!(blinding(&driver, "orders", 1), []);
        assert_eq!(blinding(&driver, "orders", 3), [Loss::Crash]);

        driver.tick(1_000);
        if is_alone {
            report(&mut driver, "1", "a2", false);
        } else {
            boot(&mut driver, 2);
        }
        assert_eq!(blinding(&driver, "orders", 1), [Loss::Crash]);
    }
}

#[test]
fn a_tally_without_room_for_names_keeps_the_loss() {
    let mut tally = Tally::default();
    for flag in 0..5_000 {
        let flag = flag.to_string();
        tally.add(
            "production",
            Loss::Series,
            Affected::SPANS.of_flag(&flag),
            1,
        );
    }
    let counts: Vec<_> = tally.into_counts().collect();
    assert!(counts.len() < 1_000);
    assert_eq!(counts.iter().map(|(_, count)| count).sum::<u64>(), 5_000);
}
