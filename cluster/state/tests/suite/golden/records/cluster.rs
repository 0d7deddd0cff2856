//! Snapshot records of the cluster itself: header, members, tokens, limits and deduplication.

use super::*;

pub fn header() -> HeaderRecord {
    HeaderRecord {
        position: 1_000,
        clock_ms: 1_780_272_000_000,
        cluster: text("c"),
        unit_key_id: 7,
        initialized: true,
        receipt_keys: vec![
            ReceiptKey {
                id: 2,
                key: vec![3; 16],
            },
            ReceiptKey {
                id: 1,
                key: vec![9; 16],
            },
        ],
        last_decision: 3,
        audit_last: 12,
        audit_head: vec![5; 32],
        producers_swept: text("web-1"),
        budgets: None,
        feature_level: 0,
        restored: None,
        upgrade: None,
    }
}

pub fn members() -> MembersRecord {
    let member = ClusterMember {
        node: 2,
        address: text("node-2:7401"),
        incarnation: 0xfeed,
        voter: true,
    };

    let changed_by = v1::Principal {
        kind: v1::principal::Kind::Human.into(),
        id: text("ada"),
        verified: false,
    };

    let record = MemberRecord {
        member: Some(member),
        changed_by: Some(changed_by),
        changed_ms: 1_800_000_000_000,
    };

    MembersRecord {
        index: 41,
        members: vec![record],
    }
}

pub fn budgets() -> v1::Budgets {
    v1::Budgets {
        experiment_units: 1_000_000,
        units: 4_000_000,
        experiment_sums: 65_536,
        sums: 1_000_000,
        experiment_crossed: 10_000,
        ..v1::Budgets::default()
    }
}

pub fn token() -> TokenRecord {
    TokenRecord {
        token: text("anna"),
        definition: Some(v1::Token {
            roles: vec![v1::token::Role::Edit as i32],
            environments: vec![text("production")],
            flag_prefix: text("checkout-"),
            expire_time: Some(at(1_780_272_120)),
            description: text("on call"),
            ..v1::Token::default()
        }),
        secret_hash: vec![7; 32],
        key_id: text("0123456789abcdef"),
        author: Some(ada()),
        create_ms: 1_780_272_000_000,
        earlier_secrets: Vec::new(),
        account: None,
    }
}

pub fn oversight() -> OversightRecord {
    OversightRecord {
        environment: text(ENVIRONMENT),
        definition: Some(v1::Oversight {
            name: text("environments/production/oversight"),
            limits: Some(levels()),
            action_limits: BTreeMap::from([(text("trip"), v1::AutonomyLevel::A3Guarded as i32)]),
            freezes: vec![v1::FreezeWindow {
                start: Some(at(1_780_272_000)),
                end: Some(at(1_780_358_400)),
                reason: text("a holiday"),
            }],
            new_arm_budget_basis_points: Some(1_500),
            ..v1::Oversight::default()
        }),
        version: 4,
    }
}

pub fn remembered() -> RememberedRecord {
    RememberedRecord {
        sequence: 41,
        content_hash: 0xfeed,
        reply: Some(replies::batch()),
    }
}

pub fn producer() -> ProducerRecord {
    ProducerRecord {
        producer: text("web-1"),
        high: 42,
        seen: [0b110, 0, 0, 0, 0, 6, 0, 0].repeat(64),
        replies: vec![remembered()],
        last_used_ms: 1_780_272_060_000,
    }
}

pub fn request() -> RequestRecord {
    RequestRecord {
        request_id: text("r-1"),
        reply: Some(replies::done()),
        content_hash: 0xbeef,
        sent_hash: None,
    }
}
