//! Tests of the merge and of the gaps. `tests/deploy/test_applications.py` has real nodes and relays.

use featureops_proto::log::UseReporter;
use featureops_proto::v1::missing_uses::Cause;
use featureops_proto::v1::{RelayStatus, UsesReport};
use featureops_proto::{timestamp, unix_ms};

use super::*;

const START_MS: i64 = 100 * DAY_MS;

fn at(seconds: i64) -> Moment {
    Moment {
        position: seconds.unsigned_abs() + 1,
        now_ms: START_MS + 1_000 * seconds,
    }
}

fn recording_state() -> State {
    let mut state = State::new();
    state.feature_level = LEVEL;
    state
}

fn report(node: u64, boot: u64, stopped: bool) -> ReceivedUses {
    ReceivedUses {
        node,
        environment: String::new(),
        report: Some(UsesReport {
            boot,
            stopped,
            ..UsesReport::default()
        }),
    }
}

fn seen(applications: impl IntoIterator<Item = (usize, i64)>) -> TokenUses {
    let application = |(number, seconds): (usize, i64)| SeenApplication {
        name: number.to_string(),
        seen_ms: at(seconds).now_ms,
        ..SeenApplication::default()
    };
    TokenUses {
        applications: applications.into_iter().map(application).collect(),
        ..TokenUses::default()
    }
}

/// Each gap's cause and node, and the second of its end.
fn gaps(state: &State, nodes: &[u64]) -> Vec<(Cause, u64, Option<i64>)> {
    let all = state.use_coverage(nodes).gaps;
    all.iter()
        .map(|gap| {
            let end = gap.end_time.map(|end| (unix_ms(&end) - START_MS) / 1_000);
            (gap.cause(), gap.node, end)
        })
        .collect()
}

#[test]
fn reports_merge_in_any_order_and_count_once() {
    let first = seen([(1, 5), (2, 9)]);
    let second = seen([(1, 7), (2, 3), (3, 1)]);
    for order in [[&first, &second, &first], [&second, &second, &first]] {
        let mut stored = TokenUses::default();
        for reported in order {
            merge_applications(&mut stored, reported.clone(), at(10).now_ms);
        }
        assert_eq!(stored, seen([(2, 9), (1, 7), (3, 1)]));
    }
}

#[test]
fn a_full_record_keeps_the_latest_and_notes_the_drop_but_age_is_no_drop() {
    let mut stored = TokenUses::default();
    let many = seen((0..MAX_APPLICATIONS + 3).zip(0..));
    merge_applications(&mut stored, many.clone(), at(1_000).now_ms);
    assert_eq!(stored.applications.len(), MAX_APPLICATIONS);
    assert_eq!(stored.dropped_ms, at(2).now_ms);

    let mut later = TokenUses::default();
    merge_applications(&mut later, many, at(1_000).now_ms + LISTED_MS);
    assert_eq!(later, TokenUses::default());
}

#[test]
fn a_relay_that_misses_its_reports_blinds_guardrails_on_events_until_it_stops() {
    use featureops_proto::v1::GuardRule;
    use featureops_proto::v1::guard_rule::Source;

    use crate::guards::losses::Loss;

    let from_relay = |stopped: bool| {
        let mut received = report(0, 1, stopped);
        received.environment = "production".into();
        received.report.as_mut().unwrap().relay_id = "a".into();
        received
    };
    let rules = [GuardRule {
        metric: "errors".into(),
        source: Source::Outcomes.into(),
        ..GuardRule::default()
    }];
    let losses = |state: &State, environment: &str, seconds: i64| -> Vec<Loss> {
        let found = state.blinding_losses((environment, "checkout"), &rules, at(seconds).now_ms);
        found.iter().map(|(lost, _)| lost.loss).collect()
    };

    let mut state = recording_state();
    let status = RelayStatus {
        reports_uses: true,
        ..RelayStatus::default()
    };
    state.write_derived("production", "a", &status, at(0));
    state.merge_report(from_relay(false), at(1));
    assert_eq!(losses(&state, "production", 50), []);
    assert_eq!(losses(&state, "production", 70), [Loss::Relay]);
    assert_eq!(losses(&state, "staging", 70), []);

    state.merge_report(from_relay(true), at(80));
    assert_eq!(losses(&state, "production", 500), []);
}

#[test]
fn a_silent_relay_is_awaited_until_a_new_one_replaces_it_or_an_hour_has_passed() {
    let hear = |state: &mut State, relay: &str, seconds: i64| {
        let mut received = report(0, 1, false);
        received.environment = "production".into();
        received.report.as_mut().unwrap().relay_id = relay.into();
        let status = RelayStatus {
            reports_uses: true,
            ..RelayStatus::default()
        };
        state.write_derived("production", relay, &status, at(seconds));
        state.merge_report(received, at(seconds + 1));
    };
    let is_awaited =
        |state: &State, seconds: i64| state.has_silent_relay("production", at(seconds).now_ms);

    let mut state = recording_state();
    for (relay, seconds) in [("old", 0), ("a", 2), ("b", 4), ("a", 30), ("b", 32)] {
        hear(&mut state, relay, seconds);
    }
    hear(&mut state, "old", 100);
    assert!(is_awaited(&state, 110), "an older relay replaces none");
    hear(&mut state, "c", 112);
    assert!(is_awaited(&state, 120), "one relay does not replace two");
    hear(&mut state, "d", 122);
    assert!(!is_awaited(&state, 130));

    assert!(is_awaited(&state, 3_700));
    assert!(!is_awaited(&state, 3_730));
}

#[test]
fn only_an_end_without_a_last_report_leaves_a_gap() {
    let mut state = recording_state();
    assert_eq!(gaps(&state, &[1]), [(Cause::NotRecorded, 0, None)]);

    state.merge_report(report(1, 1, false), at(0));
    assert_eq!(gaps(&state, &[1, 2]), [(Cause::NotReporting, 2, None)]);

    state.merge_report(report(1, 1, true), at(5));
    state.merge_report(report(1, 2, false), at(9));
    assert_eq!(gaps(&state, &[1]), []);

    state.merge_report(report(1, 3, false), at(20));
    assert_eq!(gaps(&state, &[1]), [(Cause::Lost, 1, Some(20))]);
}

#[test]
fn a_run_without_any_report_leaves_a_gap_also_after_a_relay_has_left() {
    for node in [0, 2] {
        let last_report_of = |start: u64| {
            let mut received = report(node, start, true);
            received.environment = "production".into();
            let report = received.report.as_mut().unwrap();
            report.relay_id = "a".into();
            report.starts = start;
            received
        };

        let mut state = recording_state();
        state.merge_report(last_report_of(1), at(0));
        state.merge_report(last_report_of(2), at(1));
        if node == 0 {
            state.merge_report(report(1, 1, true), at(100));
        }
        assert_eq!(gaps(&state, &[]), []);

        state.merge_report(last_report_of(4), at(110));
        assert_eq!(gaps(&state, &[]), [(Cause::Lost, node, Some(110))]);
    }
}

#[test]
fn a_removed_node_or_an_older_relay_that_left_stays_a_gap() {
    let mut state = recording_state();
    state.write_derived("production", "a", &RelayStatus::default(), at(0));
    state.merge_report(report(2, 1, false), at(1));
    assert_eq!(gaps(&state, &[2]), [(Cause::NotReporting, 0, None)]);

    let relays = state.store.table_mut(RelayStatus::COLLECTION);
    relays.remove(&key("production", "a"));
    state.merge_report(report(1, 1, false), at(100));

    let ended = gaps(&state, &[1]);
    assert!(ended.contains(&(Cause::NotReporting, 0, Some(100))));
    assert!(ended.contains(&(Cause::Lost, 2, Some(100))));
    assert_eq!(state.stored_count::<UseReporter>(), 1);
}

#[test]
fn a_relay_that_reports_before_its_status_gets_its_name() {
    let relayed = |boot| {
        let mut received = report(0, boot, false);
        received.environment = "production".into();
        received.report.as_mut().unwrap().relay_id = "a".into();
        received
    };
    let status = RelayStatus {
        name: "osaka".into(),
        reports_uses: true,
        ..RelayStatus::default()
    };

    let mut state = recording_state();
    state.merge_report(relayed(1), at(0));
    state.write_derived("production", "a", &status, at(1));
    state.note_relay_status("production", "a");
    state.merge_report(relayed(2), at(2));

    let lost = state.use_coverage(&[]).gaps.remove(0);
    assert_eq!((lost.cause(), lost.relay.as_str()), (Cause::Lost, "osaka"));
}

#[test]
fn gaps_beyond_the_limit_move_the_start_of_the_record() {
    let mut state = recording_state();
    for boot in 1..=150_i64 {
        state.merge_report(report(1, boot.unsigned_abs(), false), at(boot));
    }
    let all = state.use_coverage(&[1]).gaps;
    let oldest = all.last().unwrap();
    assert_eq!(all.len(), 101);
    assert_eq!(oldest.cause(), Cause::NotRecorded);
    assert_eq!(oldest.end_time, Some(timestamp(at(50).now_ms)));
}
