//! The campaign command, and the records of campaigns, webhooks and telemetry.

use featureops_proto::log::change_campaign::{Change, Empty, Review};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeCampaign, Entry};
use featureops_proto::v1;

use crate::golden::{Golden, text};

#[test]
fn campaigns_and_webhooks_read_and_write_their_golden_bytes() {
    let mut golden = Golden::open("campaigns");
    let variants = vec![v1::CampaignVariant {
        variant: text("a"),
        value: Some("Buy".into()),
        generated: true,
        rationale: text("short"),
        ..Default::default()
    }];

    let lift = v1::CampaignLift {
        estimate: 0.5,
        standard_error: 0.125,
        lower: 0.25,
        upper: 0.75,
    };

    let results = v1::CampaignResults {
        users: 9,
        lifts: [(text("a"), lift)].into(),
        holdout: Some(lift),
        regret: 0.25,
        ..Default::default()
    };

    let round = v1::CampaignRound {
        number: 1,
        experiment: text("c-round-1"),
        opportunity: text("new"),
        control: text("off"),
        variants: variants.clone(),
        approved_by: text("human:ada"),
        start_time: featureops_proto::timestamp_if_set(1_000),
        end_time: featureops_proto::timestamp_if_set(2_000),
        outcome: v1::campaign_round::Outcome::Shipped.into(),
        winner: text("a"),
        results: Some(results.clone()),
    };

    let campaign = v1::Campaign {
        flag: text("cta"),
        primary_metric: text("purchase"),
        ideas: variants.clone(),
        no_approval: true,
        autonomy: v1::AutonomyLevel::A5Autopilot.into(),
        variants_per_round: 3,
        new_arm_cap_basis_points: 1_000,
        holdout_basis_points: Some(0),
        min_duration_seconds: 60,
        max_rounds: 4,
        state: v1::campaign::State::Paused.into(),
        baseline: text("off"),
        champion: text("a"),
        rounds: vec![round.clone()],
        blocked: variants,
        added_variants: vec![text("a")],
        ..Default::default()
    };

    for (name, change) in [
        ("create", Change::Create(campaign)),
        ("pause", Change::Pause(text("reason"))),
        ("resume", Change::Resume(Empty {})),
        ("stop", Change::Stop(Empty {})),
        (
            "review",
            Change::Review(Review {
                rejected_variants: vec![text("a")],
            }),
        ),
        ("propose", Change::Propose(round)),
        ("start_round", Change::StartRound(Empty {})),
        ("end_round", Change::EndRound(results)),
    ] {
        let command = ChangeCampaign {
            name: text("environments/production/campaigns/c"),
            etag: text("r7"),
            change: Some(change),
            ideas: Vec::new(),
        };

        golden.keeps(
            name,
            &Entry {
                command: Some(Command::ChangeCampaign(command)),
                ..Entry::default()
            },
        );
    }

    let webhook = v1::Webhook {
        name: text("environments/production/webhooks/ops"),
        url: text("http://127.0.0.1/ops"),
        format: v1::webhook::Format::Slack.into(),
        events: vec![text("incident")],
        flags: vec![text("cta")],
        secret: text("whsec_AA=="),
        console_url: String::new(),
        delivery: Some(v1::WebhookDelivery {
            position: 1,
            delivered: 2,
            failed: 3,
            attempts: 4,
            ..Default::default()
        }),
        body_template: Default::default(),
        headers: Default::default(),
        ..Default::default()
    };

    let event = v1::WebhookEvent {
        id: text("audit-1"),
        r#type: text("flag.trip"),
        flag: text("cta"),
        resource: text("environments/production/flags/cta"),
        summary: text("tripped"),
        webhooks: vec![text("ops")],
        result: None,
        ..Default::default()
    };

    golden.keeps("webhook", &webhook);
    golden.keeps("webhook_event", &event);
    golden.keeps(
        "webhook_cursor",
        &v1::WebhookCursor {
            decision: 1,
            audit_record: 2,
            digest_week: 3,
        },
    );

    golden.keeps(
        "telemetry_settings",
        &v1::TelemetrySettings {
            period_seconds: 10,
            segment_attributes: vec![text("os")],
            trace_memory_mib: 0,
        },
    );

    golden.has_nothing_else();
}
