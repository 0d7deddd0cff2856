//! What audit records say in fields: the changes to flags, and the facts of single actions.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::flag_change::Cause;
use featureops_proto::v1::{self, AuditFacts, AuditRecord, FlagChange};
use featureops_state::store::put_record;
use featureops_state::{Restoration, audit_hash};
use prost::Message as _;
use prost_types::Value;
use prost_types::value::Kind;
use xxhash_rust::xxh3::xxh3_64;

use crate::driver::{Driver, boolean_flag, done, experiment_name, human, set_metric};

const PRODUCTION: &str = "environments/production";

fn set_flag(flag: v1::Flag) -> Command {
    Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    })
}

fn set_segment(description: &str) -> Command {
    let segment = v1::Segment {
        name: format!("{PRODUCTION}/segments/staff"),
        description: description.to_owned(),
        ..Default::default()
    };
    Command::SetSegment(log::SetSegment {
        segment: Some(segment),
        etag: String::new(),
    })
}

fn set_shared_rule(logic: &str) -> Command {
    let environment = v1::Environment {
        name: PRODUCTION.to_owned(),
        evaluators: [("beta".to_owned(), logic.to_owned())].into(),
        ..Default::default()
    };
    Command::SetEnvironment(log::SetEnvironment {
        environment: Some(environment),
        etag: String::new(),
    })
}

fn guard_cart(driver: &Driver) -> Command {
    let rule = v1::GuardRule {
        metric: "orders".to_owned(),
        ..Default::default()
    };
    let guard = v1::Guard {
        rules: vec![rule],
        ..Default::default()
    };
    let pinned = driver.state.pinned_guard("production", "cart", guard);
    put_record("production", "cart", &pinned, "")
}

fn trip_cart() -> Command {
    Command::TripFlag(log::TripFlag {
        name: format!("{PRODUCTION}/flags/cart"),
        reason: "Orders fail".to_owned(),
        ..Default::default()
    })
}

/// `cart` uses the segment `staff`, `wallet` requires `cart`, and `legacy` uses a shared rule.
fn shop(level: u32) -> Driver {
    let mut driver = Driver::at_level(level);
    driver.done(set_segment("Employees"));
    driver.done(set_shared_rule("true"));
    driver.done(set_metric("orders", |_| {}));

    let staff = Value {
        kind: Some(Kind::StringValue("staff".to_owned())),
    };
    let condition = v1::Condition {
        operator: Operator::InSegment.into(),
        values: vec![staff],
        ..Default::default()
    };
    let rule = v1::Rule {
        id: "staff".to_owned(),
        conditions: vec![condition],
        serve: Some(v1::rule::Serve::Variant("on".to_owned())),
        ..Default::default()
    };
    driver.done(set_flag(v1::Flag {
        rules: vec![rule],
        ..boolean_flag("cart")
    }));

    let prerequisite = v1::Prerequisite {
        flag: "cart".to_owned(),
        variants: vec!["on".to_owned()],
    };
    driver.done(set_flag(v1::Flag {
        prerequisites: vec![prerequisite],
        ..boolean_flag("wallet")
    }));
    driver.done(set_flag(v1::Flag {
        targeting: r#"{"if": [{"$ref": "beta"}, "on", "off"]}"#.to_owned(),
        ..boolean_flag("legacy")
    }));
    driver
}

fn newest_entry(driver: &Driver) -> Vec<AuditRecord> {
    let mut records = driver.state.audit_from(1, 1_000);
    records.retain(|record| record.position == driver.state.position());
    records
}

fn newest_facts(driver: &Driver) -> AuditFacts {
    *driver.state.audit(0, 1).remove(0).facts.unwrap()
}

fn changes_in(driver: &Driver, entry: &[AuditRecord]) -> Vec<FlagChange> {
    let entry = Vec::from_iter(entry);
    driver.state.changes_of_entry("production", &entry)
}

#[test]
fn each_cause_is_stored_as_it_is_computed_for_an_older_record() {
    let mut driver = shop(11);
    let guard = guard_cart(&driver);
    let metric = set_metric("orders", |metric| metric.description = "Paid".to_owned());
    let wallet = &["wallet"][..];
    let nobody = &[][..];

    for (command, cause, flag, dependents) in [
        (set_segment("Shop staff"), Cause::Segment, "cart", wallet),
        (set_shared_rule("false"), Cause::Settings, "legacy", nobody),
        (guard, Cause::Guardrails, "cart", nobody),
        (metric, Cause::Metric, "cart", nobody),
        (trip_cart(), Cause::Version, "cart", wallet),
    ] {
        driver.done(command);
        let stored = newest_facts(&driver).changes;
        let [change] = stored.as_slice() else {
            panic!("{cause:?}: {stored:?}");
        };
        assert_eq!(change.cause(), cause);
        assert_eq!(change.author, Some(human("ada")));
        assert_eq!(change.flags.len(), 1, "{change:?}");
        assert_eq!(change.flags[0].flag, flag);
        assert_eq!(change.flags[0].dependents, dependents);

        let mut entry = newest_entry(&driver);
        for record in &mut entry {
            record.facts = None;
            assert_eq!(audit_hash(record), record.hash);
        }
        assert_eq!(changes_in(&driver, &entry), stored);
    }

    driver.restart();
    assert_eq!(newest_facts(&driver).changes[0].reason, "Orders fail");
    assert!(driver.state.verify_audit().intact);
}

#[test]
fn a_cluster_below_the_level_stores_no_facts_and_still_describes_its_changes() {
    let mut driver = shop(10);
    driver.done(trip_cart());

    let records = driver.state.audit_from(1, 1_000);
    assert!(records.iter().all(|record| record.facts.is_none()));
    let changes = changes_in(&driver, &newest_entry(&driver));
    assert_eq!(changes[0].reason, "Orders fail");
    assert_eq!(changes[0].flags[0].change, "trip");
}

#[test]
fn a_stored_change_keeps_the_reason_and_the_dependents_of_its_time() {
    let mut driver = shop(11);
    done(driver.propose(Entry {
        principal: Some(human("ben")),
        command: Some(set_segment("Shop staff")),
        reason: "The tills open".to_owned(),
        ..Entry::default()
    }));
    let entry = newest_entry(&driver);
    driver.done(set_flag(boolean_flag("wallet")));

    let changes = changes_in(&driver, &entry);
    assert_eq!(changes[0].author, Some(human("ben")));
    assert_eq!(changes[0].reason, "The tills open");
    assert_eq!(changes[0].source, format!("{PRODUCTION}/segments/staff"));
    assert_eq!(changes[0].flags[0].dependents, ["wallet"]);
}

#[test]
fn an_import_is_one_change_and_a_refusal_is_none() {
    let mut driver = Driver::at_level(11);
    let imported = |id| v1::Flag {
        imported: true,
        ..boolean_flag(id)
    };
    driver.done(Command::ImportFlags(log::ImportFlags {
        parent: PRODUCTION.to_owned(),
        flags: ["banner", "search", "wallet"].map(imported).into(),
        ..Default::default()
    }));
    let changes = newest_facts(&driver).changes;
    assert_eq!(changes.len(), 1);
    assert_eq!(changes[0].flags.len(), 3);

    assert_eq!(driver.refused(trip_cart()), "NOT_FOUND");
    assert_eq!(driver.state.audit(0, 1)[0].facts, None);
}

/// Imports flags whose keys are as long as keys can be.
fn import_long_keys(driver: &mut Driver, count: usize) {
    let flags = (0..count).map(|number| v1::Flag {
        imported: true,
        ..boolean_flag(&format!("{number:0>128}"))
    });
    driver.done(Command::ImportFlags(log::ImportFlags {
        parent: PRODUCTION.to_owned(),
        flags: flags.collect(),
        ..Default::default()
    }));
}

#[test]
fn a_write_of_very_many_flags_makes_records_of_bounded_size_and_loses_no_change() {
    const FLAGS: usize = 7_500;
    let mut driver = Driver::at_level(11);
    import_long_keys(&mut driver, FLAGS);

    let entry = newest_entry(&driver);
    let counts = Vec::from_iter(entry.iter().map(|record| record.flags.len()));
    assert_eq!(counts, [4_002, 3_498]);
    for record in &entry {
        assert_eq!(record.action, "flag.import");
        assert!(record.encoded_len() < 600 << 10);
    }

    assert!(newest_facts(&driver).changes_left_out);
    let changes = changes_in(&driver, &entry);
    let changed: usize = changes.iter().map(|change| change.flags.len()).sum();
    assert_eq!(changed, FLAGS);
    assert!(driver.state.verify_audit().intact);
}

#[test]
fn a_cluster_below_the_level_names_very_many_flags_in_one_record() {
    let mut driver = Driver::at_level(10);
    import_long_keys(&mut driver, 4_003);
    assert_eq!(driver.state.audit(0, 1)[0].flags.len(), 4_003);
}

#[test]
fn a_restored_backup_keeps_the_facts() {
    let mut driver = shop(11);
    driver.done(trip_cart());
    let backed_up = driver.state.audit_from(1, 1_000);
    driver.restart();

    let receipt_key = log::ReceiptKey {
        id: driver.state.free_receipt_key_id(),
        key: vec![9; 16],
    };
    let restoration = Restoration {
        cluster: "another".to_owned(),
        receipt_key,
        release: "0.1.0".to_owned(),
        position: driver.state.position() + 1,
    };
    driver.state.restore(&restoration).unwrap();

    // The cluster's first record and the raise come from below the level that stores facts.
    assert!(backed_up[2..].iter().all(|record| record.facts.is_some()));
    assert_eq!(driver.state.audit_from(1, backed_up.len()), backed_up);
    assert!(driver.state.verify_audit().intact);
}

#[test]
fn the_facts_of_a_flag_that_named_an_erased_user_do_not_name_them() {
    let mut driver = Driver::at_level(11);
    let user = Value {
        kind: Some(Kind::StringValue("kim-7".to_owned())),
    };
    let condition = v1::Condition {
        attribute: "targetingKey".to_owned(),
        operator: Operator::In.into(),
        values: vec![user],
        ..Default::default()
    };
    let rule = v1::Rule {
        id: "testers".to_owned(),
        conditions: vec![condition],
        serve: Some(v1::rule::Serve::Variant("on".to_owned())),
        ..Default::default()
    };
    driver.done(set_flag(v1::Flag {
        rules: vec![rule],
        ..boolean_flag("cart")
    }));

    driver.done(Command::EraseUnit(log::EraseUnit {
        parent: PRODUCTION.to_owned(),
        unit_key_id: 7,
        unit_hash: 1,
        key_digests: vec![xxh3_64(b"kim-7")],
        ..Default::default()
    }));
    let changes = newest_facts(&driver).changes;
    assert_eq!(changes[0].reason, "An erasure removed a user's key");

    let records = format!("{:?}", driver.state.audit_from(1, 1_000));
    assert!(!records.contains("kim-7"), "{records}");
}

#[test]
fn autonomy_is_recorded_as_levels() {
    let mut driver = shop(11);
    let given = v1::AutonomyLevels {
        growth: v1::AutonomyLevel::A4Bounded.into(),
        ..Default::default()
    };
    driver.done(Command::SetFlagAutonomy(log::SetFlagAutonomy {
        name: format!("{PRODUCTION}/flags/cart"),
        autonomy: Some(given),
    }));

    let facts = newest_facts(&driver);
    let before = facts.autonomy_before.unwrap();
    let after = facts.autonomy.unwrap();
    assert_eq!(before.growth(), v1::AutonomyLevel::A2Recommend);
    assert_eq!(after.growth(), v1::AutonomyLevel::A4Bounded);
    assert_eq!(after.protection, before.protection);
}

#[test]
fn a_decision_is_named_by_its_first_submission_only() {
    let mut driver = Driver::new();
    let number = driver.running();
    driver.raise(11);
    driver.tick(6_000);
    let (stamp, decision) = driver.reallocation(number, &[7_000, 3_000]);

    let reply = done(driver.submit(stamp, decision.clone()));
    let facts = newest_facts(&driver);
    let stored = driver.state.decision("production", reply.version).unwrap();
    assert_eq!(facts.decision, stored.name);
    assert_eq!(facts.decision_status, stored.status);

    done(driver.submit(stamp, decision));
    assert_eq!(newest_facts(&driver), AuditFacts::default());
}

#[test]
fn shares_are_recorded_as_numbers() {
    let mut driver = Driver::at_level(11);
    let holdout = v1::Holdout {
        name: format!("{PRODUCTION}/holdouts/year"),
        basis_points: 500,
        ..Default::default()
    };
    driver.done(Command::SetHoldout(log::SetHoldout {
        holdout: Some(holdout),
        etag: String::new(),
    }));
    assert_eq!(newest_facts(&driver).share, Some(500));

    let layer = v1::Layer {
        name: format!("{PRODUCTION}/layers/page"),
        ..Default::default()
    };
    driver.done(Command::SetLayer(log::SetLayer {
        layer: Some(layer),
        etag: String::new(),
    }));
    driver.run("test", |experiment| {
        experiment.layer = "page".to_owned();
        experiment.layer_share_basis_points = 2_000;
    });
    driver.done(Command::SetLayerShare(log::SetLayerShare {
        name: experiment_name("test"),
        basis_points: 3_000,
        etag: String::new(),
    }));
    let facts = newest_facts(&driver);
    assert_eq!(
        [facts.share_before, facts.share],
        [Some(2_000), Some(3_000)]
    );
    assert_eq!(facts.layer, "page");

    driver.done(Command::SetAllocation(log::SetAllocation {
        name: experiment_name("test"),
        weights_basis_points: vec![6_000, 4_000],
        ..Default::default()
    }));
    assert_eq!(newest_facts(&driver).weights, [6_000, 4_000]);
}
