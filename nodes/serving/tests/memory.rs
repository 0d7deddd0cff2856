//! Small input, small cost: the peak memory of each reader of requests, over generated awkward inputs.
#![cfg(test)]

#[path = "../../history/tests/counting/mod.rs"]
mod counting;

use counting::{Dice, Excess, seeds};
use featureops_proto::v1::ReportOutcomesRequest;
use featureops_serving::fronts::ofrep;
use featureops_telemetry::{Catalog, Collector, Compression, Format, Scope, Signal};
use prost::Message as _;

/// Fixed bytes and multiple, for input with content. It fails if a shared part is copied for each item.
const FILLED: (usize, usize) = (1 << 20, 128);
/// For lists of empty elements, each of which takes two or three bytes as input and a whole struct in memory.
const HOLLOW: (usize, usize) = (1 << 20, 1_024);
/// For telemetry that fills the collector's tables, whose capacity does not depend on requests.
const TABLES: (usize, usize) = (64 << 20, 0);
/// For a file whose shared parts are copied into each flag, up to a fixed size.
const EXPANDED: (usize, usize) = (128 << 20, 128);
const NOW_MS: i64 = 1_790_000_000_000;

fn field(number: u32, parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(number, &parts.concat(), &mut bytes);
    bytes
}

fn many(count: usize, item: impl Fn(usize) -> Vec<u8>) -> Vec<u8> {
    (0..count).flat_map(item).collect()
}

struct AnyFlag;

impl Catalog for AnyFlag {
    fn has_environment(&self, _: &str) -> bool {
        true
    }

    fn variants(&self, _: &str, _: &str) -> Option<Vec<String>> {
        Some(vec!["on".to_owned()])
    }
}

fn receive(
    excess: &mut Excess,
    case: &str,
    bound: (usize, usize),
    (signal, json): (Signal, bool),
    body: &[u8],
) {
    let scope = Scope {
        now_ms: NOW_MS,
        environment: "production",
        is_environment_fixed: true,
        segment_attributes: &["service.name".to_owned()],
        catalog: &AnyFlag,
    };

    let collector = Collector::default();
    let format = Format {
        signal,
        json,
        compression: Compression::None,
    };

    collector.advance(NOW_MS, 60_000);
    let case = format!("{signal:?}{}, {case}", if json { " as JSON" } else { "" });
    excess
        .measure(&case, body.len(), bound, || {
            collector.receive(&scope, format, body)
        })
        .expect(&case);
}

fn otlp(excess: &mut Excess, dice: &mut Dice) {
    let attribute = |key: &str, value: &str| {
        field(
            1,
            &[
                &field(1, &[key.as_bytes()]),
                &field(2, &[&field(1, &[value.as_bytes()])]),
            ],
        )
    };

    let time = |number: u8, late: usize| {
        [
            &[number << 3 | 1][..],
            &(NOW_MS as u64 * 1_000_000 + late as u64).to_le_bytes(),
        ]
        .concat()
    };

    let long = "x".repeat(dice.about(20_000));
    let resources = [
        (
            "a long service name",
            FILLED,
            attribute("service.name", &long),
        ),
        (
            "many flags",
            TABLES,
            many(dice.about(300), |flag_number| {
                attribute(&format!("feature_flag.f{flag_number}"), "on")
            }),
        ),
    ];

    for signal in [Signal::Metrics, Signal::Logs, Signal::Traces] {
        let request = |resource: &[u8], items: &[u8]| {
            field(1, &[&field(1, &[resource]), &field(2, &[items])])
        };
        let empty = field(2, &[]).repeat(dice.about(10_000));
        receive(
            excess,
            "empty records",
            HOLLOW,
            (signal, false),
            &request(&[], &empty),
        );

        let item = |item_number: usize| {
            let name = format!("n{item_number}");
            let id = (item_number as u128 + 1).to_le_bytes();
            let name = name.as_bytes();
            match signal {
                Signal::Metrics => field(
                    2,
                    &[
                        &field(1, &[name]),
                        &field(5, &[&field(1, &[&time(3, 0), &time(6, 0)])]),
                    ],
                ),
                Signal::Logs => field(
                    2,
                    &[
                        &time(1, item_number),
                        &[2 << 3, 17],
                        &field(5, &[&field(1, &[name])]),
                        &field(9, &[&id]),
                    ],
                ),
                _ => field(
                    2,
                    &[
                        &field(1, &[&id]),
                        &field(2, &[&id[..8]]),
                        &field(5, &[name]),
                        &[6 << 3, 2],
                        &time(7, 0),
                        &time(8, 9),
                    ],
                ),
            }
        };

        for (case, bound, resource) in &resources {
            receive(
                excess,
                case,
                *bound,
                (signal, false),
                &request(resource, &many(dice.about(1_000), item)),
            );
        }
    }

    let records = |items: String| {
        format!(r#"{{"resourceLogs":[{{"scopeLogs":[{{"logRecords":[{items}]}}]}}]}}"#)
    };
    for (case, item) in [("empty records", "{}"), ("empty bodies", r#"{"body":{}}"#)] {
        receive(
            excess,
            case,
            HOLLOW,
            (Signal::Logs, true),
            records(dice.list(5_000, |_| item.to_owned())).as_bytes(),
        );
    }
}

/// The collector's own count of its traces' memory, checked against what the allocator gets back when they expire.
fn kept_traces() {
    const BUDGET: usize = 2 << 20;
    let collector = Collector::default();
    collector.set_trace_memory(BUDGET);
    let format = Format {
        signal: Signal::Traces,
        json: false,
        compression: Compression::None,
    };

    let flags = many(5, |flag| {
        let key = field(1, &[format!("feature_flag.f{flag}").as_bytes()]);
        field(9, &[&key, &field(2, &[&field(1, &[b"on"])])])
    });
    for second in 0..100 {
        let now_ms = NOW_MS + 1_000 * second as i64;
        let time = (now_ms as u64 * 1_000_000).to_le_bytes();
        let spans = many(300, |number| {
            let trace = ((1_000 * second + number / 3 + 1) as u128).to_le_bytes();
            let ids = [field(1, &[&trace]), field(2, &[&[number as u8; 8]])].concat();
            let rest: [&[u8]; 5] = [
                &[6 << 3, 2, 7 << 3 | 1],
                &time,
                &[8 << 3 | 1],
                &time,
                &flags,
            ];
            field(2, &[&ids, &field(5, &[b"GET /"]), &rest.concat()])
        });
        let scope = Scope {
            now_ms,
            environment: "production",
            is_environment_fixed: true,
            segment_attributes: &[],
            catalog: &AnyFlag,
        };
        collector.advance(now_ms, 60_000);
        let body = field(1, &[&field(2, &[&spans])]);
        collector.receive(&scope, format, &body).unwrap();
    }

    let before = counting::held();
    collector.advance(NOW_MS + 300_000, 60_000);
    let freed = before - counting::held();
    assert!((BUDGET / 2..=BUDGET).contains(&freed), "{freed} bytes");
}

fn remote_write(excess: &mut Excess, dice: &mut Dice) {
    let label = |name: &str, value: &str| {
        field(
            1,
            &[
                &field(1, &[name.as_bytes()]),
                &field(2, &[value.as_bytes()]),
            ],
        )
    };

    let sample = |sample_number: usize| {
        let mut bytes = Vec::new();
        prost::encoding::double::encode(1, &(sample_number as f64), &mut bytes);
        prost::encoding::int64::encode(2, &(NOW_MS + sample_number as i64), &mut bytes);
        field(2, &[&bytes])
    };

    let format = (Signal::RemoteWrite, false);
    receive(
        excess,
        "empty series",
        HOLLOW,
        format,
        &field(1, &[]).repeat(dice.about(10_000)),
    );

    let named = |metric_number| {
        field(
            1,
            &[
                &label("__name__", &format!("m{metric_number}_total")),
                &sample(0),
            ],
        )
    };

    receive(
        excess,
        "many names",
        FILLED,
        format,
        &many(dice.about(2_000), named),
    );

    for name in ["load", "requests_total", "latency_bucket"] {
        let labels = many(dice.about(200), |label_number| {
            label(&format!("l{label_number}"), &"v".repeat(100))
        });
        let series = field(
            1,
            &[
                &label("__name__", name),
                &label("le", "1"),
                &labels,
                &many(dice.about(1_000), sample),
            ],
        );

        receive(
            excess,
            &format!("many labels and samples of {name}"),
            FILLED,
            format,
            &series,
        );
    }
}

fn event_batches(excess: &mut Excess, dice: &mut Dice) {
    const NAME: &str = "featureops.v1.ReportOutcomesRequest";
    let one = ReportOutcomesRequest {
        outcomes: vec![Default::default()],
        ..Default::default()
    }
    .encode_to_vec();

    let read = |body: &[u8]| {
        featureops_api::wire::check_size(NAME, body)
            .ok()
            .map(|()| ReportOutcomesRequest::decode(body).unwrap())
    };

    // The schema is built once.
    assert!(read(&one).is_some());
    let body = one.repeat(dice.about(10_000));
    assert!(
        excess
            .measure("gRPC, empty events", body.len(), HOLLOW, || read(&body))
            .is_some()
    );

    let body = one.repeat(dice.about(1_000_000));
    assert!(
        excess
            .measure("gRPC, too many events", body.len(), (1 << 20, 0), || read(
                &body
            ))
            .is_none()
    );
}

fn contexts(excess: &mut Excess, dice: &mut Dice) {
    let deep = format!("{}0{}", "[".repeat(50), "]".repeat(50));
    for (case, bound, attributes) in [
        (
            "many attributes",
            FILLED,
            dice.list(10_000, |attribute_number| {
                format!(r#""a{attribute_number}":0"#)
            }),
        ),
        (
            "a long list",
            FILLED,
            format!(r#""a":[{}]"#, dice.list(50_000, |_| "0".to_owned())),
        ),
        (
            "deep lists",
            HOLLOW,
            format!(r#""a":[{}]"#, dice.list(1_000, |_| deep.clone())),
        ),
        (
            "small objects",
            HOLLOW,
            format!(r#""a":[{}]"#, dice.list(5_000, |_| r#"{"":0}"#.to_owned())),
        ),
    ] {
        let body = format!(r#"{{"context":{{{attributes}}}}}"#);
        assert!(
            excess.measure(&format!("OFREP, {case}"), body.len(), bound, || {
                ofrep::context(body.as_bytes()).is_ok()
            })
        );
    }
}

fn rules(excess: &mut Excess, dice: &mut Dice) {
    let depth = dice.about(3_000);
    for (case, text) in [
        (
            "a long list",
            format!("a in [{}]", dice.list(3_000, |_| "1".to_owned())),
        ),
        (
            "many conditions",
            format!("{}a = 1", "a = 1 and ".repeat(dice.about(700))),
        ),
        (
            "alternatives that multiply",
            format!("{}a = 1", "(a = 1 or b = 2) and ".repeat(dice.about(20))),
        ),
        (
            "deep brackets",
            format!("{}a = 1{}", "(".repeat(depth), ")".repeat(depth)),
        ),
    ] {
        // An error is as good as a rule, if it is cheap.
        excess.measure(&format!("rule, {case}"), text.len(), FILLED, || {
            drop(featureops_text::rule::parse_clause(&text))
        });
    }
}

fn segment_messages(excess: &mut Excess, dice: &mut Dice) {
    let long = "k".repeat(dice.about(7_000));
    let keys = dice.list(700, |key_number| format!(r#""{key_number}":1"#));
    let message = |properties: &str| {
        format!(r#"{{"type":"track","userId":"u","event":"e","properties":{{{properties}}}}}"#)
    };
    for (case, context, batch) in [
        ("empty messages", "", dice.list(1_000, |_| "{}".to_owned())),
        (
            "a context that many inherit",
            &keys,
            dice.list(200, |_| message("")),
        ),
        (
            "many keys below a long one",
            "",
            message(&format!(r#""{long}":{{{keys}}}"#)),
        ),
        (
            "a list of small objects",
            "",
            message(&format!(
                r#""a":[{}]"#,
                dice.list(2_000, |_| r#"{"":0}"#.to_owned())
            )),
        ),
    ] {
        let body = format!(r#"{{"context":{{"traits":{{{context}}}}},"batch":[{batch}]}}"#);
        let read = || featureops_connectors::segment::read_all(body.as_bytes());
        excess
            .measure(&format!("Segment, {case}"), body.len(), FILLED, read)
            .expect(case);
    }
}

/// In each file, many flags share one large part.
fn flag_imports(excess: &mut Excess, dice: &mut Dice) {
    let values = dice.list(100, |value_number| format!(r#""{value_number:0>900}""#));
    let mut flags = |flag: &str| {
        dice.list(600, |flag_number| {
            flag.replace("KEY", &format!("f{flag_number}"))
        })
    };

    let flagd = r#""KEY":{"state":"ENABLED","variants":{"true":true},"defaultVariant":"true","targeting":TARGETING}"#;
    let test = format!(r#"{{"in":[{{"var":"a"}},[{values}]]}}"#);
    let referring = flags(&flagd.replace("TARGETING", r#"{"$ref":"s"}"#));
    let aliased = flags(&flagd.replace("TARGETING", " *s "));
    let launchdarkly = flags(
        r#""KEY":{"on":true,"variations":[true,false],"fallthrough":{"variation":1},"rules":[{"variation":0,"clauses":[{"op":"segmentMatch","values":["s"]}]}]}"#,
    );
    let unleash =
        flags(r#"{"name":"KEY","enabled":true,"strategies":[{"name":"default","segments":[1]}]}"#);
    let growthbook = flags(
        r#""KEY":{"defaultValue":false,"rules":[{"force":true,"condition":{"a":{"$inGroup":"s"}}}]}"#,
    );
    for (case, text) in [
        (
            "flagd's evaluators",
            format!(r#"{{"$evaluators":{{"s":{test}}},"flags":{{{referring}}}}}"#),
        ),
        (
            "YAML's aliases",
            format!("shared: &s {test}\nflags: {{{aliased}}}"),
        ),
        (
            "LaunchDarkly's segments",
            format!(
                r#"{{"segments":{{"s":{{"included":[{values}]}}}},"flags":{{{launchdarkly}}}}}"#
            ),
        ),
        (
            "Unleash's segments",
            format!(
                r#"{{"segments":[{{"id":1,"constraints":[{{"contextName":"a","operator":"IN","values":[{values}]}}]}}],"features":[{unleash}]}}"#
            ),
        ),
        (
            "GrowthBook's groups",
            format!(
                r#"{{"savedGroups":{{"s":[{values}]}},"features":{{{growthbook},"plain":{{"defaultValue":true}}}}}}"#
            ),
        ),
    ] {
        let import = || {
            let document = featureops_flagfile::read(&text, None)?.document.to_string();
            let imported =
                featureops_evaluation::flagd::import(&document, "production", &Default::default());
            imported
                .map(|imported| imported.flags.len())
                .map_err(|error| format!("{error:?}"))
        };

        // A file is read or refused with a reason, and never seems empty.
        assert_ne!(
            excess.measure(&format!("import, {case}"), text.len(), EXPANDED, import),
            Ok(0),
            "{case}"
        );
    }
}

/// One test, because the allocator counts all threads.
#[test]
fn every_reader_stays_within_a_multiple_of_its_input() {
    let mut excess = Excess::default();
    for mut dice in seeds() {
        for reader in [
            otlp,
            remote_write,
            event_batches,
            contexts,
            rules,
            segment_messages,
            flag_imports,
        ] {
            reader(&mut excess, &mut dice);
        }
    }
    excess.assert_none();
    kept_traces();
}
