//! Requests in, sums out.

mod flaws;
mod guarded;

use std::io::Write as _;

use featureops_state::telemetry::{BLOCK_BUCKETS, Histogram};
use prost::Message as _;
use serde_json::json;

use super::*;
use crate::prometheus::{Label, Sample, TimeSeries, WriteRequest};

const NOW_MS: i64 = 1_800_000_000_000;

struct OneFlag;

impl Catalog for OneFlag {
    fn has_environment(&self, environment: &str) -> bool {
        environment == "production"
    }

    fn variants(&self, _: &str, flag: &str) -> Option<Vec<String>> {
        (flag == "new-cart").then(|| vec!["on".to_owned()])
    }
}

fn send(collector: &Collector, format: Format, body: &[u8]) -> Result<Receipt, Error> {
    let segment_attributes = &["os.name".to_owned()];
    collector.advance(NOW_MS, 60_000);
    let scope = Scope {
        now_ms: NOW_MS,
        environment: "production",
        is_environment_fixed: false,
        segment_attributes,
        catalog: &OneFlag,
    };
    collector.receive(&scope, format, body)
}

/// Samples are seconds from now and values.
fn series(name: &str, labels: &[(&str, &str)], samples: &[(i64, f64)]) -> TimeSeries {
    let labels = labels
        .iter()
        .copied()
        .chain([("__name__", name), ("feature_flag_new_cart", "on")]);

    TimeSeries {
        labels: labels
            .map(|(name, value)| Label {
                name: name.to_owned(),
                value: value.to_owned(),
            })
            .collect(),
        samples: samples
            .iter()
            .map(|&(second, value)| Sample {
                value,
                timestamp: NOW_MS + 1_000 * second,
            })
            .collect(),
        histograms: Vec::new(),
    }
}

fn write(collector: &Collector, timeseries: Vec<TimeSeries>) -> Receipt {
    write_request(
        collector,
        &WriteRequest {
            timeseries,
            metadata: Vec::new(),
        },
    )
}

fn write_request(collector: &Collector, request: &WriteRequest) -> Receipt {
    let body = snap::raw::Encoder::new()
        .compress_vec(&request.encode_to_vec())
        .unwrap();
    send(
        collector,
        Format {
            signal: Signal::RemoteWrite,
            json: false,
            compression: Compression::Snappy,
        },
        &body,
    )
    .unwrap()
}

/// The flag's count and sum over all periods.
fn total(points: &[Pending], metric: &str) -> [f64; 2] {
    let matching_points = || {
        points
            .iter()
            .filter(|point| point.labels[1..4] == ["new-cart", metric, "on"])
    };
    [0, 1].map(|column| matching_points().map(|point| point.values[column]).sum())
}

#[test]
fn a_counter_survives_gaps_resets_duplicates_nan_and_wrong_times() {
    let collector = Collector::default();
    let before_gap = [
        (-700, 1.0),
        (-590, 100.0),
        (-580, 110.0),
        (-580, 110.0),
        (-585, 105.0),
    ];

    let after_gap = [
        (-40, 9_000.0),
        (-30, f64::NAN),
        (-20, 9_005.0),
        (-10, 2.0),
        (900, 50.0),
        (0, 3.0),
    ];

    let samples = [&before_gap[..], &after_gap[..]].concat();
    let receipt = write(
        &collector,
        vec![series("requests_total", &[("code", "503")], &samples)],
    );

    assert_eq!(
        (receipt.rejected, receipt.warning.as_str()),
        (3, "early: 1, invalid: 1, late: 1")
    );

    let [totals, .., results] = collector.drain();
    assert_eq!(total(&totals, "requests_total"), [0.0, 18.0]);
    assert_eq!(total(&totals, "requests_total.error"), [18.0, 18.0]);
    assert_eq!(
        results.iter().map(|point| point.values[0]).sum::<f64>(),
        11.0
    );
}

#[test]
fn a_counter_is_known_by_its_metadata_or_as_that_of_a_proxy() {
    let collector = Collector::default();
    let metadata = vec![crate::prometheus::Metadata {
        metric_type: 1,
        name: "gateway_calls".into(),
    }];

    write_request(
        &collector,
        &WriteRequest {
            timeseries: Vec::new(),
            metadata,
        },
    );

    let names = [
        "gateway_calls",
        "nginx_ingress_controller_requests",
        "open_connections",
    ];

    write(
        &collector,
        names
            .map(|name| series(name, &[("status", "502")], &[(-20, 40.0), (-5, 47.0)]))
            .into(),
    );

    let [totals, ..] = collector.drain();
    assert_eq!(
        names.map(|name| total(&totals, &format!("{name}.error"))[1]),
        [7.0, 7.0, 0.0]
    );
}

#[test]
fn a_histogram_that_is_split_over_requests_counts_only_when_complete() {
    let collector = Collector::default();
    for scrape in 1..=3 {
        let part = |name, le, value: f64| {
            series(name, &[("le", le)], &[(scrape - 9, value * scrape as f64)])
        };
        write(
            &collector,
            vec![
                part("wait_sum", "", 8_000.0),
                part("wait_count", "", 100.0),
                part("wait_bucket", "100", 80.0),
            ],
        );

        assert!(collector.drain()[0].is_empty());
        write(
            &collector,
            vec![
                part("wait_bucket", "200", 100.0),
                part("wait_bucket", "+Inf", 100.0),
            ],
        );
    }

    let [totals, _, buckets, ..] = collector.drain();
    assert_eq!(total(&totals, "wait"), [100.0, 8_000.0]);
    let mut histogram = Histogram::default();
    for block in buckets
        .into_iter()
        .filter(|block| block.labels[1] == "new-cart")
    {
        histogram.0.extend(
            (block.labels[4].parse::<usize>().unwrap() * BLOCK_BUCKETS..).zip(block.values),
        );
    }

    // Prometheus's histogram_quantile gives 150.
    assert!((histogram.quantile(0.9).unwrap() - 150.0).abs() < 1e-6);
}

#[test]
fn a_flood_of_label_sets_and_names_leaves_an_active_series_exact() {
    let collector = Collector::default();
    write(&collector, vec![series("load", &[], &[(-1, 1.0)])]);
    let flood = (0..2_000).flat_map(|series_number| {
        [
            series(
                "load",
                &[("os_name", &series_number.to_string())],
                &[(0, 1.0)],
            ),
            series(&format!("m{series_number}"), &[], &[(0, 1.0)]),
        ]
    });

    assert_eq!(
        write(&collector, flood.collect()).warning,
        "over_limit: 1001"
    );

    let [totals, segments, ..] = collector.drain();
    assert_eq!(total(&totals, "load"), [2_001.0; 2]);
    assert_eq!(
        (total(&segments, "load"), segments.len()),
        ([2_000.0; 2], 2 * 201)
    );
}

#[test]
fn other_environments_and_unknown_variants_are_reported() {
    let collector = Collector::default();
    let staging = series(
        "load",
        &[("deployment_environment", "staging")],
        &[(0, 1.0)],
    );
    let typo = series("load", &[("feature_flag_old_cart", "on")], &[(0, 5.0)]);
    assert_eq!(
        write(&collector, vec![staging, typo]).warning,
        "unknown_environment: 1, unknown_variant: 1"
    );
    assert_eq!(total(&collector.drain()[0], "load"), [1.0, 5.0]);
}

#[test]
fn a_retried_json_span_counts_once_for_the_variant_in_its_event() {
    let attributes = [
        ("feature_flag.key", "new-cart"),
        ("feature_flag.result.variant", "on"),
    ]
    .map(|(key, value)| json!({"key": key, "value": {"stringValue": value}}));

    let span = json!({
        "name": "GET /cart",
        "spanId": "eee19b7ec3c1b174",
        "startTimeUnixNano": format!("{}000000", NOW_MS - 250),
        "endTimeUnixNano": format!("{NOW_MS}000000"),
        "status": {"code": 2},
        "events": [{"name": "feature_flag.evaluation", "attributes": attributes}],
    });

    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    write!(
        gzip,
        "{}",
        json!({"resourceSpans": [{"scopeSpans": [{"spans": [span]}]}]})
    )
    .unwrap();

    let body = gzip.finish().unwrap();
    let collector = Collector::default();
    let format = Format {
        signal: Signal::Traces,
        json: true,
        compression: Compression::Gzip,
    };

    for _ in 0..2 {
        assert_eq!(send(&collector, format, &body), Ok(Receipt::default()));
    }
    assert!(matches!(
        send(&collector, format, &body[..40]),
        Err(Error::Malformed(_))
    ));

    let [totals, ..] = collector.drain();
    assert_eq!(
        [
            total(&totals, "GET /cart.duration"),
            total(&totals, "GET /cart.error")
        ],
        [[1.0, 250.0], [1.0, 1.0]]
    );
}

#[test]
fn small_bodies_that_would_take_much_memory_are_rejected() {
    let collector = Collector::default();
    let format = Format {
        signal: Signal::Traces,
        json: false,
        compression: Compression::None,
    };
    assert_eq!(
        send(&collector, format, &[0x0a, 0].repeat(250_001)),
        Err(Error::TooLarge)
    );
    let format = Format {
        compression: Compression::Snappy,
        ..format
    };
    assert_eq!(
        send(&collector, format, &[0xff, 0xff, 0xff, 0x7f]),
        Err(Error::TooLarge)
    );
}
