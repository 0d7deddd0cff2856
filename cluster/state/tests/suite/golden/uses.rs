//! The record of tokens' uses and of applications.

use featureops_proto::log::{ReceivedUses, StoredUses, UseGaps, UseReporter};
use featureops_proto::{timestamp_if_set, v1};

use crate::golden::{Golden, text};

#[test]
fn the_record_of_uses_reads_and_writes_its_golden_bytes() {
    let mut golden = Golden::open("store/uses");
    let uses = v1::TokenUses {
        token: text("shop"),
        secrets: [(text("ab"), 60_000)].into(),
        applications: vec![v1::SeenApplication {
            name: text("checkout"),
            sdk: text("featureops-node"),
            sdk_version: text("1.0"),
            mode: v1::application::Mode::InProcess.into(),
            environment: text("production"),
            key_id: text("ab"),
            seen_ms: 61_000,
        }],
        dropped_ms: 1,
    };

    let received = ReceivedUses {
        node: 2,
        environment: text("production"),
        report: Some(v1::UsesReport {
            boot: 3,
            uptime_ms: 4,
            stopped: true,
            tokens: vec![uses.clone()],
            relay_id: text("r"),
            starts: 8,
        }),
    };
    golden.keeps("received", &received);

    let stored = StoredUses {
        uses: Some(uses),
        token_create_ms: 5,
        last_use_ms: 60_000,
    };
    golden.keeps("stored", &stored);

    let reporter = UseReporter {
        node: 2,
        relay: text("osaka"),
        boot: 3,
        until_ms: 6,
        stopped: true,
        starts: 8,
    };
    golden.keeps("reporter", &reporter);

    let gaps = UseGaps {
        start_ms: 7,
        gaps: vec![v1::MissingUses {
            cause: v1::missing_uses::Cause::Lost.into(),
            node: 2,
            relay: text("osaka"),
            environment: text("production"),
            start_time: timestamp_if_set(1_000),
            end_time: timestamp_if_set(2_000),
            token: String::new(),
        }],
    };
    golden.keeps("gaps", &gaps);
    golden.has_nothing_else();
}
