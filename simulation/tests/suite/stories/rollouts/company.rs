//! The reference company's traffic, in its order of arrival. Without `FEATUREOPS_LONG`, the company and its memory are smaller.
//!
//! A request takes one of many journeys. Its front service reads the flags, and calls a backend, whose worker exports its
//! spans one interval later. The variant of `f` fails a fifth of its requests in the worker.

use std::collections::BTreeMap;

use axum::http::Request;
use featureops_proto::v1;
use featureops_proto::v1::rollout::State;
use featureops_simulation::rng::SeededRng;
use featureops_simulation::story::{Connection, SECOND, Story};
use featureops_state::guards::series::SUMS;
use prost::encoding::{bytes, fixed64};

use super::shop::Shop;

const EXPORT_SECONDS: usize = 5;
const BATCH_SPANS: usize = 512;
const FRONTS: usize = 10;
const QUIET_REQUESTS_PER_SECOND: usize = 20;
const FAILURE_PERCENT: u64 = 20;

#[derive(Clone, Copy)]
struct Size {
    requests_per_second: usize,
    /// Each has three routes.
    journeys: usize,
    guarded_flags: usize,
    flags_per_request: usize,
    memory_mib: usize,
    period_seconds: usize,
    /// For this long, `f` keeps its share whatever the guard does, so that enough failures are sampled to tell their rate.
    faulty_seconds: usize,
}

const REFERENCE: Size = Size {
    requests_per_second: 5_000,
    journeys: 167,
    guarded_flags: 50,
    flags_per_request: 20,
    memory_mib: 256,
    period_seconds: 10,
    faulty_seconds: 30,
};
const SMALL: Size = Size {
    requests_per_second: 400,
    journeys: 10,
    guarded_flags: 10,
    flags_per_request: 4,
    memory_mib: 20,
    period_seconds: 5,
    faulty_seconds: 40,
};

fn field(number: u32, body: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    bytes::encode(number, &body.to_vec(), &mut encoded);
    encoded
}

fn attribute(number: u32, name: &str, value: &str) -> Vec<u8> {
    let value = field(2, &field(1, value.as_bytes()));
    field(number, &[field(1, name.as_bytes()), value].concat())
}

fn named(name: &str, is_server: bool) -> Vec<u8> {
    let kind = [6 << 3, 1 + u8::from(is_server)];
    [&field(5, name.as_bytes())[..], &kind].concat()
}

/// A flag, with the span events of `off` and of `on`.
struct Flag {
    key: &'static str,
    events: [Vec<u8>; 2],
}

impl Flag {
    fn new(key: &'static str) -> Self {
        let event = |variant| {
            let parts = [
                field(2, b"feature_flag.evaluation"),
                attribute(3, "feature_flag.key", key),
                attribute(3, "feature_flag.result.variant", variant),
                attribute(3, "feature_flag.result.reason", "split"),
            ];
            field(11, &parts.concat())
        };
        let events = ["off", "on"].map(event);
        Self { key, events }
    }
}

/// One process, which sends its spans every five seconds.
struct Exporter {
    resource: Vec<u8>,
    is_late: bool,
    spans: Vec<Vec<u8>>,
    held_back: Vec<Vec<u8>>,
}

struct Company<'a> {
    shop: Shop<'a>,
    size: Size,
    nodes: Vec<Connection>,
    rng: SeededRng,
    /// `f` comes first, and the quiet service's flag last.
    flags: Vec<Flag>,
    /// The fronts, the backends, their workers, and the quiet service.
    exporters: Vec<Exporter>,
    second: usize,
    batches: usize,
    spans: u64,
    /// The requests that got the variant of `f`, and those of them that failed.
    truth: [f64; 2],
}

impl<'a> Company<'a> {
    fn open(story: &'a Story, size: Size, others: impl Iterator<Item = Connection>) -> Self {
        let shop = Shop::open(story, &format!("{}s", size.period_seconds), 1);
        let memory = format!("telemetry configure --trace-memory {}", size.memory_mib);
        story.operator().run(&memory);

        let numbered = (1..size.guarded_flags).map(|number| &*format!("g{number}").leak());
        let keys: Vec<&str> = numbered.chain(["quiet"]).collect();
        keys.iter().for_each(|key| shop.add_flag(key));

        let exporter = |service: String, is_late| Exporter {
            resource: field(1, &attribute(1, "service.name", &service)),
            is_late,
            spans: Vec::new(),
            held_back: Vec::new(),
        };
        let mut exporters = Vec::new();
        exporters.extend((0..FRONTS).map(|number| exporter(format!("front-{number}"), false)));
        for is_late in [false, true] {
            let backends = (0..size.guarded_flags).map(|number| format!("backend-{number}"));
            exporters.extend(backends.map(|service| exporter(service, is_late)));
        }
        exporters.push(exporter("quiet".into(), false));

        Self {
            nodes: others.chain([shop.operator.connection()]).collect(),
            rng: SeededRng::new(1, "company"),
            flags: ["f"].into_iter().chain(keys).map(Flag::new).collect(),
            shop,
            size,
            exporters,
            second: 0,
            batches: 0,
            spans: 0,
            truth: [0.0; 2],
        }
    }

    /// A flag that shares no request or service with `f`.
    fn harmless(&self) -> &'static str {
        self.flags[self.size.guarded_flags / 2].key
    }

    fn new_trace(&mut self) -> Vec<u8> {
        let halves = [0; 2].map(|_| self.rng.between(1, u64::MAX - 1).to_le_bytes());
        field(1, halves.as_flattened())
    }

    /// Span 0 is the root of its trace.
    fn add_span(&mut self, exporter: usize, trace: &[u8], number: u8, rest: &[u8], failed: bool) {
        let end_ns = self.shop.story.now_ms().unsigned_abs() * 1_000_000;
        let duration_us = self.rng.between(20_000, 40_000) / (1 + u64::from(number));
        let mut span = Vec::with_capacity(64 + rest.len());
        span.extend_from_slice(trace);
        span.extend_from_slice(&[2 << 3 | 2, 8, 1, 0, 0, 0, 0, 0, 0, number]);
        if number > 0 {
            span.extend_from_slice(&[4 << 3 | 2, 8, 1, 0, 0, 0, 0, 0, 0, 0]);
        }
        fixed64::encode(7, &(end_ns - 1_000 * duration_us), &mut span);
        fixed64::encode(8, &end_ns, &mut span);
        span.extend_from_slice(rest);
        if failed {
            span.extend_from_slice(&[15 << 3 | 2, 2, 3 << 3, 2]);
        }
        self.exporters[exporter].spans.push(span);
        self.spans += 1;
    }

    /// The rest of a root span that reads flags, and whether it got the variant of the flag `wanted`.
    fn root(
        &mut self,
        name: &[u8],
        flags: impl Iterator<Item = usize>,
        shares: &[f64],
        wanted: usize,
    ) -> (Vec<u8>, bool) {
        let user = self.rng.between(0, 1 << 40);
        let mut root = name.to_vec();
        root.extend_from_slice(&attribute(9, "user.id", &format!("user-{user}")));
        let mut has_wanted = false;
        for flag in flags {
            let is_on = self.rng.percent((100.0 * shares[flag]) as u64);
            root.extend_from_slice(&self.flags[flag].events[usize::from(is_on)]);
            has_wanted |= is_on && flag == wanted;
        }
        (root, has_wanted)
    }

    fn serve_requests(&mut self) {
        let size = self.size;
        let application = self.shop.application();
        let mut shares = Vec::from_iter(self.flags.iter().map(|flag| application.shares[flag.key]));
        drop(application);
        if self.truth[0] > 0.0 && self.second < size.faulty_seconds {
            shares[0] = 0.5;
        }

        let routes = |journey| {
            ["GET /page", "GET /api", "POST /job"]
                .map(|name| named(&format!("{name}{journey}"), true))
        };
        let routes = Vec::from_iter((0..size.journeys).map(routes));
        let step = named("step", false);
        for request in 0..size.requests_per_second {
            let journey = request % size.journeys;
            let first = journey % size.guarded_flags;
            let flags =
                (first..first + size.flags_per_request).map(|flag| flag % size.guarded_flags);
            let [page, api, job] = &routes[journey];
            let (root, has_fault) = self.root(page, flags, &shares, 0);
            let failed = has_fault && self.rng.percent(FAILURE_PERCENT);
            self.truth[0] += f64::from(has_fault);
            self.truth[1] += f64::from(failed);

            let trace = self.new_trace();
            let backend = FRONTS + first;
            self.add_span(first * FRONTS / size.guarded_flags, &trace, 0, &root, false);
            self.add_span(backend, &trace, 1, api, false);
            self.add_span(backend + size.guarded_flags, &trace, 2, job, failed);
            (3..10).for_each(|number| self.add_span(backend, &trace, number, &step, false));
        }

        let quiet = size.guarded_flags;
        let invoice = named("GET /invoice", true);
        for _ in 0..QUIET_REQUESTS_PER_SECOND {
            let (root, has_fault) = self.root(&invoice, quiet..=quiet, &shares, quiet);
            let failed = has_fault && self.rng.percent(50);
            let trace = self.new_trace();
            self.add_span(self.exporters.len() - 1, &trace, 0, &root, failed);
        }
    }

    /// Lets a second pass, in which a fifth of the exporters send.
    fn export(&mut self) {
        let story = self.shop.story;
        let due = self.exporters.iter_mut().skip(self.second % EXPORT_SECONDS);
        for exporter in due.step_by(EXPORT_SECONDS) {
            let mut spans = std::mem::take(&mut exporter.spans);
            if exporter.is_late {
                std::mem::swap(&mut spans, &mut exporter.held_back);
            }
            for batch in spans.chunks(BATCH_SPANS) {
                let mut scope = Vec::new();
                bytes::encode_repeated(2, batch, &mut scope);
                let group = [&exporter.resource[..], &field(2, &scope)].concat();
                let request = Request::post("/v1/traces")
                    .header("content-type", "application/x-protobuf")
                    .header("featureops-environment", "shop")
                    .body(field(1, &group));

                self.batches += 1;
                let node = &self.nodes[self.batches % self.nodes.len()];
                let response = story.block_on(node.http(request.unwrap()));
                assert_eq!(response.status(), 200, "{}", response.body());
                assert_eq!(response.body(), "", "the sender is warned");
            }
        }

        let kept = story.host().telemetry.traces_kept();
        assert!(kept.bytes <= self.size.memory_mib << 20, "{kept:?}");
        self.second += 1;
        story.wait(SECOND);
    }

    fn serve(&mut self, seconds: usize) {
        for _ in 0..seconds {
            self.serve_requests();
            self.export();
        }
    }

    fn state_of(&self, flag: &str) -> State {
        let request = v1::ListRolloutsRequest {
            show_ended: true,
            page_size: 100,
            parent: "environments/shop".into(),
            ..Default::default()
        };
        let rollouts = self.shop.operator.call(request).unwrap().rollouts;
        let name = format!("environments/shop/rollouts/{flag}");
        let rollout = rollouts.iter().find(|rollout| rollout.name == name);
        rollout.unwrap().state()
    }

    /// Sends what the exporters still hold. Returns the node's counts of results, once they add up to the spans sent.
    fn settle(&mut self) -> BTreeMap<String, u64> {
        (0..2 * EXPORT_SECONDS + self.size.period_seconds / 2).for_each(|_| self.export());
        let request = v1::GetTelemetryRequest {
            parent: "environments/shop".into(),
            flag: "quiet".into(),
            ..Default::default()
        };
        let mut results = self.shop.operator.call(request).unwrap().points;
        results.remove("details_over_limit");

        let is_expected = |result: &String| result == "accepted" || result == "sampled_out";
        assert!(results.keys().all(is_expected), "{results:?}");
        assert_eq!(results.values().sum::<u64>(), self.spans, "{results:?}");
        results
    }

    /// What the guard reads of the variant of `f`: its requests, and its failures.
    fn measured(&self) -> [f64; 2] {
        self.shop.story.host().replica.read(|state| {
            let points = state.aggregates(&SUMS, &["shop", "f", "server_spans.error", "on"], 0);
            [0, 1].map(|column| points.iter().map(|point| point.values[column]).sum())
        })
    }

    /// Two broken rollouts and a harmless one run beside all the others.
    fn roll_out(&mut self, is_sampled: bool) {
        let size = self.size;
        self.serve(2 * size.period_seconds);
        for Flag { key, .. } in &self.flags {
            let stages = if *key == self.harmless() {
                "50:20s,100:10s"
            } else {
                "50:1h,100"
            };
            self.shop
                .run(&format!("rollout start {key} --stages {stages}"));
        }

        let start = self.second;
        self.size.faulty_seconds += start;
        self.serve(size.faulty_seconds);
        let status = self.shop.run("rollout status g1");
        assert_eq!(status.contains("% of the traces"), is_sampled, "{status}");

        let expected = [
            ("f", State::RolledBack),
            ("quiet", State::RolledBack),
            (self.harmless(), State::Completed),
        ];
        for (flag, state) in expected {
            while self.state_of(flag) != state {
                let status = || self.shop.run(&format!("rollout status {flag}"));
                assert!(self.second < self.size.faulty_seconds + 90, "{}", status());
                self.serve(EXPORT_SECONDS);
            }
        }
        let rolled_back = |flag: &&Flag| self.state_of(flag.key) == State::RolledBack;
        assert_eq!(self.flags.iter().filter(rolled_back).count(), 2);

        let seconds = self.second - start;
        let kept = self.shop.story.host().telemetry.traces_kept();
        let results = self.settle();
        assert_eq!(results.contains_key("sampled_out"), is_sampled);

        let [requests, failures] = self.measured();
        let true_rate = self.truth[1] / self.truth[0];
        let rate = failures / requests;
        println!(
            "{seconds} s, {kept:?}, {results:?}: {rate:.4} of {requests}, truly {true_rate:.4} of {}",
            self.truth[0]
        );
        assert!((rate / true_rate - 1.0).abs() < 0.1, "{rate} {true_rate}");
        assert!((requests / self.truth[0] - 1.0).abs() < 0.1, "{requests}");
    }
}

fn size() -> Size {
    std::env::var_os("FEATUREOPS_LONG").map_or(SMALL, |_| REFERENCE)
}

/// A smaller company's sample has fewer failures. It takes 200 seconds until their rate has a standard error of 4%.
fn with_a_tenth_of_the_memory(size: Size) -> Size {
    let enough_seconds = 200 * SMALL.requests_per_second / size.requests_per_second;
    Size {
        memory_mib: size.memory_mib / 10,
        faulty_seconds: size.faulty_seconds.max(enough_seconds),
        ..size
    }
}

#[test]
fn late_failures_are_caught_and_a_harmless_rollout_completes() {
    Story::play(1, |story| {
        Company::open(story, size(), std::iter::empty()).roll_out(false);
    });
}

#[test]
#[ignore = "run by .ci/long"]
fn a_tenth_of_the_memory_gives_the_same_decisions_from_a_sample() {
    Story::play(1, |story| {
        let size = with_a_tenth_of_the_memory(size());
        Company::open(story, size, std::iter::empty()).roll_out(true);
    });
}

#[test]
fn three_nodes_count_each_span_once_while_they_sample_and_the_leader_changes() {
    Story::play_on_three(1, |story, peers| {
        let size = Size {
            requests_per_second: 200,
            memory_mib: 1,
            ..SMALL
        };
        let mut company = Company::open(story, size, peers.iter().map(|peer| peer.connection()));
        company.serve(15);
        story.operator().run("cluster transfer-leader 2");
        story.wait(SECOND);
        company.serve(15);
        assert!(company.settle()["sampled_out"] > 0);
    });
}
