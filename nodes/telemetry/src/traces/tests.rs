//! The budget, the sample and the division of work between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_state::guards::watches::{Need, Watch};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};
use prost::Message as _;

use crate::{Catalog, Collector, Compression, Error, Format, Pending, Scope, Signal};

const START_MS: i64 = 1_800_000_000_000;
const FORMAT: Format = Format {
    signal: Signal::Traces,
    json: false,
    compression: Compression::None,
};

/// Enough flags to fill an environment's room for routes.
fn crowded_flags() -> Vec<String> {
    (0..14).map(|number| format!("crowd-{number}")).collect()
}

/// Guards the requests of the flags `a` to `d`, and of the crowded ones, by route.
struct Guarded;

impl Catalog for Guarded {
    fn has_environment(&self, _: &str) -> bool {
        true
    }

    fn variants(&self, _: &str, _: &str) -> Option<Vec<String>> {
        Some(vec!["on".to_owned()])
    }

    fn watches(&self, _: &str, metric: &str) -> Vec<Arc<Watch>> {
        let mut need = Need::default();
        need.by_route = true;
        let mut watch = Watch::default();
        watch.is_named = true;
        watch.flags = ["a", "b", "c", "d"]
            .map(str::to_owned)
            .into_iter()
            .chain(crowded_flags())
            .map(|flag| (flag, need.clone()))
            .collect();
        Vec::from_iter((metric == "server_spans.error").then(|| Arc::new(watch)))
    }
}

fn scope(collector: &Collector, second: i64) -> Scope<'static> {
    let now_ms = START_MS + 1_000 * second;
    collector.advance(now_ms, 60_000);
    Scope {
        now_ms,
        environment: "production",
        is_environment_fixed: true,
        segment_attributes: &[],
        catalog: &Guarded,
    }
}

/// A server span that reads the flags.
fn server(trace: u64, second: i64, name: &str, flags: &[impl AsRef<str>]) -> Span {
    let end_ns = (START_MS + 1_000 * second).unsigned_abs() * 1_000_000;
    let served = |flag: &str| KeyValue {
        key: format!("feature_flag.{flag}"),
        value: Some(AnyValue {
            value: Some(any_value::Value::StringValue("on".into())),
        }),
        ..Default::default()
    };
    Span {
        trace_id: (u128::from(trace) + 1).to_be_bytes().into(),
        span_id: vec![1; 8],
        name: name.into(),
        kind: 2,
        start_time_unix_nano: end_ns - 9_000_000,
        end_time_unix_nano: end_ns,
        attributes: flags.iter().map(|flag| served(flag.as_ref())).collect(),
        ..Default::default()
    }
}

fn child(trace: u64, second: i64, name: &str, kind: i32, failed: bool) -> Span {
    Span {
        parent_span_id: vec![1; 8],
        kind,
        status: Some(Status {
            code: 2 * i32::from(failed),
            ..Default::default()
        }),
        ..server(trace, second, name, &[""; 0])
    }
}

fn encoded(spans: impl IntoIterator<Item = Span>) -> Vec<u8> {
    let scope_spans = vec![ScopeSpans {
        spans: spans.into_iter().collect(),
        ..Default::default()
    }];
    let resource_spans = vec![ResourceSpans {
        scope_spans,
        ..Default::default()
    }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec()
}

fn send(collector: &Collector, second: i64, body: &[u8]) {
    let receipt = collector.receive(&scope(collector, second), FORMAT, body);
    assert_eq!(receipt.unwrap().rejected, 0);
}

/// Sends a batch through a follower, which remembers the leader's sample in `one_in`.
fn forward([follower, leader]: [&Collector; 2], one_in: &mut u32, second: i64, body: &[u8]) {
    for sample in [*one_in, 1] {
        let (spans, rest) = Collector::divide(FORMAT, body, sample).unwrap();
        let joined = leader.join(&scope(leader, second), &spans).unwrap();
        *one_in = joined.one_in;
        if joined.is_taken {
            let receipt = follower.finish(&scope(follower, second), &rest, joined);
            return assert_eq!(receipt.unwrap().rejected, 0);
        }
    }
    panic!("the leader turned down a whole batch");
}

/// The first two sums of each series over all periods.
fn sums(points: impl IntoIterator<Item = Pending>) -> BTreeMap<String, [f64; 2]> {
    let mut sums = BTreeMap::<String, [f64; 2]>::new();
    for point in points {
        let totals = sums.entry(point.labels[1..].join("|")).or_default();
        crate::buffer::add_to(totals, &point.values);
    }
    sums
}

fn totals(nodes: &[&Collector]) -> BTreeMap<String, [f64; 2]> {
    sums(nodes.iter().flat_map(|node| {
        let [totals, .., results] = node.drain();
        totals.into_iter().chain(results)
    }))
}

/// Every request fails downstream, eight seconds apart from its flag in either order. Traffic rises tenfold, and falls.
fn surge(mut send: impl FnMut(i64, &[u8])) -> f64 {
    let traces = |second: i64| {
        let count = match second {
            20..110 => 200,
            0..200 => 20,
            _ => 0,
        };
        (0..count).map(move |number| 1_000 * second.unsigned_abs() + number)
    };
    for now in 0..208 {
        for (second, parity) in [(now, 0), (now - 8, 1)] {
            let spans = traces(second).flat_map(|trace| {
                if trace % 2 == parity {
                    vec![server(trace, second, "GET /", &["a"])]
                } else {
                    let kinds = [("pay", 2, true), ("step", 1, false)];
                    Vec::from(
                        kinds.map(|(name, kind, failed)| child(trace, second, name, kind, failed)),
                    )
                }
            });
            send(now, &encoded(spans));
        }
    }
    (0..200).map(|second| traces(second).count() as f64).sum()
}

#[test]
fn a_changing_sample_keeps_whole_traces_and_followers_count_as_the_leader_would() {
    let [alone, leader, follower] = [(); 3].map(|()| Collector::default());
    alone.set_trace_memory(1 << 20);
    leader.set_trace_memory(1 << 20);
    let mut one_in = 1;
    let mut samples = Vec::new();
    let requests = surge(|second, body| {
        send(&alone, second, body);
        forward([&follower, &leader], &mut one_in, second, body);
        assert!(alone.traces_kept().bytes <= 1 << 20);
        samples.push(one_in);
    });
    assert!(samples.iter().max() > Some(&2), "{samples:?}");
    assert_eq!(samples.last(), Some(&1), "the sample widens again");

    let counted = totals(&[&alone]);
    assert_eq!(counted, totals(&[&leader, &follower]));
    let [estimate, failures] = counted["a|server_spans.error|on"];
    assert_eq!(estimate, failures, "a trace was kept in part");
    assert_eq!(counted["|server_spans.error|"], [estimate, failures]);
    assert!((estimate / requests - 1.0).abs() < 0.05, "{estimate}");
    assert_eq!(counted["|step.error|"][0], requests);
    assert_eq!(
        counted["accepted"][0] + counted["sampled_out"][0],
        3.0 * requests
    );
    assert!(!counted.contains_key("traces_over_limit"));
}

#[test]
fn a_batch_that_is_sent_again_through_another_node_counts_once() {
    let [leader, first, second] = [(); 3].map(|()| Collector::default());
    let body = encoded([server(1, 0, "GET /", &["a"]), child(1, 0, "step", 1, false)]);
    forward([&first, &leader], &mut 1, 0, &body);
    forward([&second, &leader], &mut 1, 1, &body);
    send(&leader, 2, &body);

    let counted = totals(&[&leader, &first, &second]);
    assert_eq!(
        [counted["accepted"][0], counted["duplicate"][0]],
        [2.0, 4.0]
    );
    assert_eq!(counted["|step.error|"][0], 1.0);
}

#[test]
fn a_trace_that_leaves_memory_early_is_reported() {
    let collector = Collector::default();
    let spans =
        |traces: std::ops::Range<u64>| traces.map(|trace| server(trace, 0, "GET /", &["b"]));
    send(&collector, 0, &encoded(spans(0..1_000)));
    collector.set_trace_memory(100_000);
    send(&collector, 1, &encoded(spans(1_000..1_001)));

    let kept = collector.traces_kept();
    assert!(kept.bytes <= 100_000);
    let forgotten = totals(&[&collector])["traces_over_limit"][0];
    assert_eq!(forgotten, (1_001 - kept.traces) as f64);
}

#[test]
fn a_late_flag_gets_its_routes_beside_flags_that_have_filled_the_room() {
    let collector = Collector::default();
    collector.set_trace_memory(64 << 20);
    let flags = crowded_flags();
    let crowd = (0..900).map(|route| server(route, 0, &format!("GET /{route}"), &flags));
    send(&collector, 0, &encoded(crowd));
    let few = (0..3).map(|route| server(1_000 + route, 1, &format!("GET /{route}"), &["d"]));
    send(&collector, 1, &encoded(few));

    let [routes, ..] = collector.drain_detailed();
    let routes = sums(routes);
    let of_late_flag = routes.keys().filter(|series| series.starts_with("d|"));
    let names = Vec::from_iter(of_late_flag.filter_map(|series| series.rsplit('|').next()));
    assert_eq!(names, ["GET /0", "GET /1", "GET /2"]);
    assert!(routes.keys().any(|series| series.ends_with("(other)")));
}

#[test]
fn unwatched_flags_take_eight_bytes_each_and_never_the_place_of_a_guarded_one() {
    let bytes = |flags: &[String]| {
        let collector = Collector::default();
        let spans = [server(1, 0, "GET /", flags), server(1, 0, "pay", &["a"])];
        send(&collector, 0, &encoded(spans));
        assert_eq!(totals(&[&collector])["a|server_spans.error|on"][0], 1.0);
        collector.traces_kept().bytes
    };
    let flags = Vec::from_iter((0..128).map(|number| format!("unwatched-{number}")));
    assert_eq!(bytes(&flags) - bytes(&[]), 8 * flags.len());
}

#[test]
fn a_cut_or_altered_batch_is_taken_whenever_prost_takes_it_and_else_records_nothing() {
    let body = encoded([server(1, 0, "GET /", &["a"]), child(1, 0, "pay", 2, true)]);
    let altered = (0..body.len()).flat_map(|at| {
        let flipped = [1, 4, 0x80].map(|bit| {
            let mut body = body.clone();
            body[at] ^= bit;
            body
        });
        flipped.into_iter().chain([body[..at].to_vec()])
    });

    for body in altered {
        let collector = Collector::default();
        if let Err(error) = collector.receive(&scope(&collector, 0), FORMAT, &body) {
            assert!(matches!(error, Error::Malformed(_)));
            assert!(ExportTraceServiceRequest::decode(body.as_slice()).is_err());
            assert_eq!(totals(&[&collector]), BTreeMap::new());
        }
    }
}

/// The kinds of loss that were reported, each with its feed.
fn losses(collector: &Collector) -> Vec<String> {
    let counts = collector.take_losses().into_counts();
    counts
        .map(|([_, loss, feed, ..], _)| format!("{loss} {feed}"))
        .collect()
}

#[test]
fn a_flag_that_arrives_after_many_calls_counts_for_all_of_them_or_reports_the_loss() {
    for (calls, lost) in [(200, None), (2_000, Some("long_traces spans"))] {
        let collector = Collector::default();
        let call = |number: u64| Span {
            span_id: number.to_be_bytes().into(),
            ..child(1, 0, "GET /item", 2, number == 3)
        };
        send(&collector, 0, &encoded((0..calls).map(call)));
        send(&collector, 1, &encoded([server(1, 0, "GET /", &["a"])]));

        let counted = totals(&[&collector]);
        let [requests, failures] = counted["a|server_spans.error|on"];
        assert_eq!(failures, 1.0);
        assert_eq!(
            requests < counted["|server_spans.error|"][0],
            lost.is_some()
        );
        assert_eq!(counted.contains_key("traces_over_limit"), lost.is_some());
        assert_eq!(losses(&collector), Vec::from_iter(lost));
    }
}

#[test]
fn a_late_span_is_a_loss_only_if_a_guardrail_would_have_read_it() {
    for (span, lost) in [
        (child(1, 0, "tap", 1, false), None),
        (child(1, 0, "pay", 2, false), Some("wrong_time spans")),
        (
            Span {
                kind: 1,
                ..server(1, 0, "screen", &["a"])
            },
            Some("wrong_time spans"),
        ),
    ] {
        let collector = Collector::default();
        let receipt = collector.receive(&scope(&collector, 3_600), FORMAT, &encoded([span]));
        assert_eq!(receipt.unwrap().rejected, 1);
        assert_eq!(losses(&collector), Vec::from_iter(lost));
    }
}
