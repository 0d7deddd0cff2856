//! What the OTLP and remote-write targets share.

use featureops_telemetry::{Catalog, Collector, Compression, Format, Scope, Signal};

/// The seeds' points are from this time.
const NOW_MS: i64 = 1_800_000_000_000;
const PERIOD_MS: i64 = 10_000;

struct Everything;

impl Catalog for Everything {
    fn has_environment(&self, _: &str) -> bool {
        true
    }

    fn variants(&self, _: &str, _: &str) -> Option<Vec<String>> {
        Some(vec!["on".to_owned(), "off".to_owned()])
    }
}

/// Both parts of a batch that a follower has divided can be read, also after a repair.
fn forward(leader: &Collector, scope: &Scope<'_>, format: Format, body: &[u8]) {
    let Ok((for_leader, rest)) = Collector::divide(format, body, 1) else {
        return;
    };
    let joined = leader.join(scope, &for_leader).unwrap();

    let follower = Collector::default();
    follower.advance(scope.now_ms, PERIOD_MS);
    follower.finish(scope, &rest, joined).unwrap();
}

/// Receives the body twice, because a repeat and a cumulative series take other paths.
pub fn receive(signal: Signal, json: bool, compression: Compression, body: &[u8]) {
    let collector = Collector::default();
    let format = Format {
        signal,
        json,
        compression,
    };
    let attributes = ["http.route".to_owned()];
    for now_ms in [NOW_MS, NOW_MS + PERIOD_MS] {
        collector.advance(now_ms, PERIOD_MS);
        let scope = Scope {
            now_ms,
            environment: "production",
            is_environment_fixed: false,
            segment_attributes: &attributes,
            catalog: &Everything,
        };

        drop(collector.receive(&scope, format, body));
        if signal == Signal::Traces {
            forward(&collector, &scope, format, body);
        }
        drop((collector.drain(), collector.drain_guarded()));
    }
}
