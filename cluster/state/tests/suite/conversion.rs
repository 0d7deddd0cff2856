//! The raise stores each flag's draws and audience rules. It moves no user, and the next share goes to the same users.

use featureops_evaluation::{Context, Snapshot, compile, evaluate};
use featureops_proto::internal::flag::{
    clear_clocks, clear_maps, definition, plain_condition, ramp_of, running_audience_rule, serving,
};
use featureops_proto::log::entry::Command;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self, Flag, Rule, Split};
use featureops_proto::{Collection, id_of, log, timestamp};
use featureops_state::{FEATURE_LEVEL, MAX_HISTORY, ROLLING_LEVEL, State};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use prost::Message as _;
use prost_types::Struct;

use crate::driver::{Driver, human, stop};

const USERS: usize = 10_000;
const NAME: &str = "environments/production/flags/banner";
/// The ids of the generated rules, in the order in which a flag has them.
const AUDIENCES: [&str; 4] = ["german-pros", "germans", "french", "everyone"];

pub fn copy_of(state: &State) -> State {
    State::from_sections(&state.sections()).unwrap()
}

fn attributes_of(user: usize) -> Struct {
    let fields = [
        ("targetingKey", format!("user-{user}")),
        ("accountId", format!("account-{}", user / 7)),
        ("country", ["DE", "FR", "US"][user % 3].to_owned()),
        ("plan", ["free", "pro"][user % 2].to_owned()),
    ];
    Struct {
        fields: fields
            .map(|(name, value)| (name.to_owned(), value.into()))
            .into(),
    }
}

fn flags_of(state: &State, environment: &str) -> Vec<Flag> {
    state.flags(environment, "", usize::MAX, true)
}

/// What an editor of the flag relies on. The raise stops the clock of a ramp that is held.
fn edited_part(flag: &Flag) -> Flag {
    let mut part = Flag {
        etag: flag.etag.clone(),
        archived: flag.archived,
        audience_rules: flag.audience_rules.clone(),
        ..definition(flag)
    };
    clear_clocks(&mut part.rules);
    part
}

/// The raise rewrites a ramp that a hold had paused or postponed, so that it has a clock.
pub fn has_ramp(flag: &Flag) -> bool {
    flag.rules.iter().any(|rule| ramp_of(rule).is_some())
}

/// Asserts that the raise has changed no user's variant, and no definition, etag or pin but those of waiting ramps.
pub fn assert_serves_alike(before: &State, after: &State, name: &str) {
    let now_ms = before.log_time_ms();
    for environment in before.environments_after("", usize::MAX) {
        let [old_flags, new_flags] = [before, after].map(|state| flags_of(state, &environment));
        assert_eq!(old_flags.len(), new_flags.len(), "{name}");

        let shared = before.environment(&environment);
        let [old_rules, new_rules] = [&old_flags, &new_flags].map(|flags| {
            let compiled = flags.iter().filter_map(|flag| compile(flag, &shared).ok());
            Snapshot::empty().apply(compiled, 1, now_ms)
        });

        for (old, new) in old_flags.iter().zip(&new_flags) {
            if !has_ramp(new) || old.flag_version == new.flag_version {
                assert_eq!(edited_part(old), edited_part(new), "{name}");
                assert_eq!(before.pin(&old.name), after.pin(&new.name), "{name}");
            }

            // Nodes and relays evaluate nothing but these messages.
            if old == new && !featureops_testkit::long() {
                continue;
            }
            let key = id_of(&old.name, Collection::Flags);
            for user in 0..USERS {
                let attributes = attributes_of(user);
                let context = Context::new(&attributes);
                let had = evaluate(&old_rules, &environment, key, &context, now_ms).variant;
                let has = evaluate(&new_rules, &environment, key, &context, now_ms).variant;
                assert_eq!(had, has, "{name}: user {user} of {key}");
            }
        }
    }
}

fn set(flag: Flag) -> Command {
    Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    })
}

fn entry(command: Command) -> log::Entry {
    log::Entry {
        principal: Some(human("ada")),
        command: Some(command),
        ..log::Entry::default()
    }
}

/// The flag's rule at `place` after a write of the flag. `None` if that is refused.
fn written_rule(state: &mut State, environment: &str, flag: &Flag, place: usize) -> Option<Rule> {
    let bytes = entry(set(flag.clone())).encode_to_vec();
    let reply = state.apply(state.position() + 1, &bytes, &mut Vec::new());
    if !matches!(reply.unwrap().result, Some(log::reply::Result::Done(_))) {
        return None;
    }
    let stored = state.flag(environment, id_of(&flag.name, Collection::Flags))?;
    stored.rules.get(place).cloned()
}

/// Gives each flag's first split of two variants another share, and asserts that both states choose the same buckets.
pub fn assert_next_shares_alike(before: &mut State, after: &mut State, name: &str) {
    for environment in before.environments_after("", usize::MAX) {
        for mut flag in before.flags(&environment, "", usize::MAX, false) {
            let mut rules = flag.rules.iter_mut().enumerate();
            let first_pair = rules.find_map(|(place, rule)| match &mut rule.serve {
                Some(Serve::Split(split)) if split.variants.len() == 2 => Some((place, split)),
                _ => None,
            });
            let Some((place, split)) = first_pair else {
                continue;
            };
            split.variants[0].weight_basis_points = 3_700;
            split.variants[1].weight_basis_points = 6_300;
            split.sticky = true;
            split.runs.clear();

            let old = written_rule(before, &environment, &flag, place);
            let new = written_rule(after, &environment, &flag, place);
            if old.is_some() && new.is_some() {
                assert_eq!(old, new, "{name}: {}", flag.name);
            }
        }
    }
}

/// What a split hashes.
#[derive(Debug, Clone, Copy)]
enum By {
    User,
    Account,
    Vendor,
}

#[derive(Debug, Clone, Copy)]
enum Serving {
    Share {
        percent: u32,
        is_listed_last: bool,
        is_sticky: bool,
        by: By,
    },
    ThreeWays {
        percent: u32,
    },
    Ramp,
    Variant(&'static str),
    NoRule,
}

#[derive(Debug, Clone, Copy)]
enum Edit {
    /// Has a place in [`AUDIENCES`].
    Rule(usize, Serving),
    Switch,
    SwapDefault,
    Archive,
    Revert {
        versions: u64,
    },
}

fn share(percent: u32, is_listed_last: bool, by: By) -> Serving {
    Serving::Share {
        percent,
        is_listed_last,
        is_sticky: true,
        by,
    }
}

fn split(weights: &[(&str, u32)], sticky: bool, by: By) -> Serve {
    let weighted = |(variant, percent): &(&str, u32)| v1::WeightedVariant {
        variant: (*variant).to_owned(),
        weight_basis_points: percent * 100,
    };
    let mut split = Split {
        variants: weights.iter().map(weighted).collect(),
        sticky,
        ..Split::default()
    };
    match by {
        By::User => {}
        By::Account => split.attribute = "accountId".to_owned(),
        By::Vendor => {
            split.hashing = Some(Box::new(v1::Hashing {
                function: v1::hashing::Function::Launchdarkly.into(),
                seed: "banner.salt".to_owned(),
                ..v1::Hashing::default()
            }));
        }
    }
    Serve::Split(split)
}

fn rule_for(audience: &str, serving: Serving, now_ms: i64) -> Option<Rule> {
    let serve = match serving {
        Serving::Share {
            percent,
            is_listed_last,
            is_sticky,
            by,
        } => {
            let mut weights = [("on", percent), ("off", 100 - percent)];
            weights.rotate_left(usize::from(is_listed_last));
            split(&weights, is_sticky, by)
        }
        Serving::ThreeWays { percent } => {
            let weights = [("on", percent), ("new", 20), ("off", 80 - percent)];
            split(&weights, true, By::User)
        }
        Serving::Ramp => Serve::Ramp(v1::Ramp {
            variant: "on".to_owned(),
            otherwise: "off".to_owned(),
            start_time: Some(timestamp(now_ms - 60_000)),
            end_time: Some(timestamp(now_ms + 3_600_000)),
            ..v1::Ramp::default()
        }),
        Serving::Variant(variant) => Serve::Variant(variant.to_owned()),
        Serving::NoRule => return None,
    };

    let equals =
        |name: &str, value: &str| plain_condition(name, Operator::Equals, vec![value.into()]);
    let conditions = match audience {
        "german-pros" => vec![equals("country", "DE"), equals("plan", "pro")],
        "germans" => vec![equals("country", "DE")],
        "french" => vec![equals("country", "FR")],
        _ => Vec::new(),
    };
    Some(Rule {
        id: audience.to_owned(),
        conditions,
        serve: Some(serve),
        ..Rule::default()
    })
}

fn banner(driver: &Driver) -> Flag {
    driver.state.flag("production", "banner").unwrap()
}

fn with_banner(level: u32) -> Driver {
    let mut driver = Driver::new();
    driver.raise(level);
    driver.done(set(Flag {
        name: NAME.to_owned(),
        r#type: v1::ValueType::String.into(),
        variants: ["off", "on", "new"]
            .map(|name| (name.to_owned(), name.into()))
            .into(),
        default_variant: Some("off".to_owned()),
        safe_variant: Some("off".to_owned()),
        ..Flag::default()
    }));
    driver
}

fn make(driver: &mut Driver, edit: Edit) {
    driver.tick(60_000);
    let mut flag = banner(driver);
    match edit {
        Edit::Rule(place, serving) => {
            let audience = AUDIENCES[place];
            flag.rules.retain(|rule| rule.id != audience);
            flag.rules
                .extend(rule_for(audience, serving, driver.now_ms));
            flag.rules
                .sort_by_key(|rule| AUDIENCES.iter().position(|id| *id == rule.id));
        }
        Edit::Switch => {
            flag.disabled = !flag.disabled;
            flag.disabled_serves_safe = flag.disabled;
        }
        Edit::SwapDefault => {
            let is_off = flag.default_variant() == "off";
            flag.default_variant = Some(if is_off { "on" } else { "off" }.to_owned());
        }
        Edit::Archive if flag.archived => {}
        Edit::Archive => {
            driver.done(Command::ArchiveFlag(log::ArchiveFlag {
                name: NAME.to_owned(),
                ..log::ArchiveFlag::default()
            }));
            return;
        }
        Edit::Revert { versions } => {
            driver.done(Command::RevertFlag(log::RevertFlag {
                name: NAME.to_owned(),
                to_version: flag.flag_version.saturating_sub(versions).max(1),
                etag: String::new(),
            }));
            return;
        }
    }
    driver.done(set(flag));
}

/// Raises a copy of the cluster, and asserts that it serves the same.
fn raised_copy(old: &Driver) -> Driver {
    let mut raised = Driver {
        state: copy_of(&old.state),
        log: old.log.clone(),
        effects: Vec::new(),
        now_ms: old.now_ms,
    };
    raised.raise(FEATURE_LEVEL);
    raised.restart();
    raised.state.check().unwrap();
    assert_serves_alike(&old.state, &raised.state, "banner");
    raised
}

fn any_edit() -> impl Strategy<Value = Edit> {
    let by = prop_oneof![
        4 => Just(By::User),
        1 => Just(By::Account),
        1 => Just(By::Vendor),
    ];
    let any_share = (0u32..=20, any::<bool>(), prop::bool::weighted(0.8), by).prop_map(
        |(twentieths, is_listed_last, is_sticky, by)| Serving::Share {
            percent: twentieths * 5,
            is_listed_last,
            is_sticky,
            by,
        },
    );
    let serving = prop_oneof![
        8 => any_share,
        2 => (1u32..8).prop_map(|tenths| Serving::ThreeWays { percent: tenths * 10 }),
        1 => Just(Serving::Ramp),
        2 => Just(Serving::Variant("on")),
        2 => Just(Serving::Variant("off")),
        2 => Just(Serving::NoRule),
    ];

    prop_oneof![
        16 => (0..AUDIENCES.len(), serving).prop_map(|(place, serving)| Edit::Rule(place, serving)),
        1 => Just(Edit::Switch),
        1 => Just(Edit::SwapDefault),
        1 => Just(Edit::Archive),
        1 => (1u64..5).prop_map(|versions| Edit::Revert { versions }),
    ]
}

/// The ramps' clocks, which only the raised cluster has, are left out.
fn rules_of(driver: &Driver) -> Vec<Rule> {
    serving(&banner(driver)).rules
}

/// Whether the edits have divided both of the audiences that are wider than the first one.
fn divide_both_wider_audiences(edits: &[Edit]) -> bool {
    let divide = |wider: usize| {
        edits.iter().any(|edit| match edit {
            Edit::Rule(
                place,
                Serving::Share { .. } | Serving::ThreeWays { .. } | Serving::Ramp,
            ) => *place == wider,
            _ => false,
        })
    };
    divide(1) && divide(3)
}

/// Every next share is compared. It may differ in one way: an audience inside two wider ones, which were both divided, can borrow
/// another bucket order. Level 10 lends the newest order of either. A draw lends those of the rule that served these users first.
#[test]
fn a_generated_flag_serves_alike_and_gives_its_next_share_to_the_same_users() {
    const FLAGS: usize = 500;
    const MAX_OTHER_ORDERS: usize = 10;

    let histories = proptest::collection::vec(any_edit(), 1..12);
    let cases = (histories, 0..AUDIENCES.len(), 1u32..20);
    let mut runner = TestRunner::deterministic();
    let mut other_orders = 0;
    for _ in 0..FLAGS {
        let (edits, place, twentieths) = cases.new_tree(&mut runner).unwrap().current();
        let mut old = with_banner(ROLLING_LEVEL);
        for edit in &edits {
            make(&mut old, *edit);
        }
        let mut raised = raised_copy(&old);
        assert_eq!(
            old.state.draws("production", "banner"),
            raised.state.draws("production", "banner"),
            "{edits:?}"
        );

        let next = Edit::Rule(place, share(twentieths * 5, false, By::User));
        let [mut old_rules, mut new_rules] = [&mut old, &mut raised].map(|driver| {
            make(driver, next);
            rules_of(driver)
        });
        if old_rules != new_rules && place == 0 && divide_both_wider_audiences(&edits) {
            other_orders += 1;
            clear_maps(&mut old_rules[..1]);
            clear_maps(&mut new_rules[..1]);
        }
        assert_eq!(old_rules, new_rules, "{next:?} after {edits:?}");
    }

    println!("{other_orders} of {FLAGS} next shares borrow another order than at level 10");
    assert!(other_orders <= MAX_OTHER_ORDERS, "{other_orders}");
}

#[test]
fn a_share_inside_two_released_ones_gets_the_users_of_the_narrower_from_the_raise_on() {
    let mut old = with_banner(ROLLING_LEVEL);
    make(&mut old, Edit::Rule(1, share(30, false, By::User)));
    make(&mut old, Edit::Rule(3, share(30, true, By::User)));
    let germans = rules_of(&old).remove(0);
    let mut released = banner(&old);
    released.rules.clear();
    old.done(set(released));

    let mut raised = raised_copy(&old);
    for driver in [&mut old, &mut raised] {
        make(driver, Edit::Rule(0, share(30, false, By::User)));
    }
    assert_ne!(rules_of(&old)[0].serve, germans.serve);
    assert_eq!(rules_of(&raised)[0].serve, germans.serve);
}

#[test]
fn an_order_that_is_older_than_the_kept_versions_still_returns() {
    let mut old = with_banner(ROLLING_LEVEL);
    make(&mut old, Edit::Rule(1, share(30, true, By::Vendor)));
    make(&mut old, Edit::Rule(1, Serving::Variant("on")));
    for _ in 0..MAX_HISTORY {
        make(&mut old, Edit::SwapDefault);
    }

    let mut raised = raised_copy(&old);
    for driver in [&mut old, &mut raised] {
        make(driver, Edit::Rule(1, share(40, false, By::User)));
    }
    assert_eq!(rules_of(&raised), rules_of(&old));

    let Some(Serve::Split(returned)) = rules_of(&raised).remove(0).serve else {
        panic!("the share is no split")
    };
    assert_eq!(returned.hashing.unwrap().seed, "banner.salt");
    assert_eq!(returned.runs[0].arm, 1, "off has the first buckets again");
}

/// A request from before the raise has seen no planner, which would go on from the split by account.
#[test]
fn an_unplanned_share_passes_over_a_split_at_zero_for_its_hash() {
    let mut old = with_banner(ROLLING_LEVEL);
    make(&mut old, Edit::Rule(1, share(30, true, By::Vendor)));
    make(&mut old, Edit::Rule(1, share(0, true, By::Account)));
    make(&mut old, Edit::Rule(1, Serving::Variant("off")));

    let mut raised = raised_copy(&old);
    for driver in [&mut old, &mut raised] {
        make(driver, Edit::Rule(1, share(40, false, By::User)));
    }
    assert_eq!(rules_of(&raised), rules_of(&old));

    let Some(Serve::Split(returned)) = rules_of(&raised).remove(0).serve else {
        panic!("the share is no split")
    };
    assert_eq!(returned.hashing.unwrap().seed, "banner.salt");
}

#[test]
fn the_kept_versions_tell_an_audiences_attribute_and_the_earlier_default() {
    for level in [ROLLING_LEVEL - 1, ROLLING_LEVEL] {
        let mut old = with_banner(level);
        make(&mut old, Edit::Rule(1, share(25, false, By::Account)));
        make(&mut old, Edit::Rule(1, Serving::Variant("on")));
        make(&mut old, Edit::SwapDefault);

        let draws = raised_copy(&old).state.draws("production", "banner");
        assert_eq!(draws.earlier_default, "off");
        let last = draws.draws[0].last.clone().unwrap();
        assert_eq!(last.id, "germans");
        assert!(matches!(last.serve, Some(Serve::Split(split)) if split.attribute == "accountId"));
    }
}

fn checkout(driver: &Driver) -> Flag {
    driver.state.flag("production", "checkout").unwrap()
}

/// Runs the experiment `e` for a segment. Returns the id of its rule too.
fn with_audience(level: u32) -> (Driver, String) {
    let mut driver = Driver::at_level(level);
    driver.done(Command::SetSegment(log::SetSegment {
        segment: Some(v1::Segment {
            name: "environments/production/segments/staff".to_owned(),
            ..v1::Segment::default()
        }),
        etag: String::new(),
    }));
    driver.run("e", |experiment| experiment.audience = "staff".to_owned());
    let id = running_audience_rule(&checkout(&driver)).unwrap().clone();
    (driver, id)
}

#[test]
fn an_audiences_rule_goes_with_its_experiment_and_no_revert_brings_it_back() {
    for level in [ROLLING_LEVEL, FEATURE_LEVEL] {
        let (old, id) = with_audience(level);
        let mut driver = raised_copy(&old);
        let running = checkout(&driver);
        assert_eq!(running_audience_rule(&running), Some(&id));
        assert_eq!(running.rules[0].id, id);

        driver.done(stop("e", None));
        assert_eq!(checkout(&driver).rules, []);
        driver.done(Command::RevertFlag(log::RevertFlag {
            name: running.name.clone(),
            to_version: running.flag_version,
            etag: String::new(),
        }));
        assert_eq!(checkout(&driver).rules, []);
        assert!(checkout(&driver).audience_rules.is_empty());
    }
}

#[test]
fn a_rule_that_is_only_named_like_an_audiences_is_an_ordinary_rule() {
    let (_, id) = with_audience(FEATURE_LEVEL);
    let mut driver = Driver::at_level(FEATURE_LEVEL);
    let mut flag = checkout(&driver);
    flag.rules
        .extend(rule_for("french", Serving::Variant("off"), 0));
    flag.rules[0].id = id;
    driver.done(set(flag.clone()));

    driver.run("e", |_| {});
    assert!(checkout(&driver).audience_rules.is_empty());
    driver.done(stop("e", None));
    assert_eq!(checkout(&driver).rules, flag.rules);
}

fn scheduling(flag: Flag, now_ms: i64) -> log::CreateSchedule {
    let change = v1::ScheduledChange {
        flag: Some(flag),
        ..v1::ScheduledChange::default()
    };
    log::CreateSchedule {
        schedule: Some(v1::Schedule {
            name: "environments/production/schedules/later".to_owned(),
            flag: "checkout".to_owned(),
            time: Some(timestamp(now_ms + 3_600_000)),
            action: Some(v1::schedule::Action::Change(change)),
            ..v1::Schedule::default()
        }),
    }
}

/// A node of the previous release drops the field when it reads the entry, and both must reach the same state.
#[test]
fn the_audience_rules_that_an_author_has_read_are_not_stored_with_a_schedule() {
    let (mut driver, _) = with_audience(ROLLING_LEVEL);
    let read = checkout(&driver);
    let mut without = read.clone();
    without.audience_rules.clear();

    let mut earlier_release = copy_of(&driver.state);
    let as_it_reads = entry(Command::CreateSchedule(scheduling(without, driver.now_ms)));
    let position = earlier_release.position() + 1;
    earlier_release
        .apply(position, &as_it_reads.encode_to_vec(), &mut Vec::new())
        .unwrap();

    let command = Command::CreateSchedule(scheduling(read, driver.now_ms));
    assert!(driver.state.can_store(&entry(command.clone())));
    driver.done(command);
    assert_eq!(driver.state.digest(), earlier_release.digest());
}

/// A command for each place that stores the condition `app OPERATOR bound`.
fn storing_bound(driver: &Driver, operator: Operator, bound: &str) -> [log::Entry; 6] {
    let conditions = vec![plain_condition("app", operator, vec![bound.into()])];
    let flag = Flag {
        rules: vec![Rule {
            conditions: conditions.clone(),
            ..Rule::default()
        }],
        ..checkout(driver)
    };
    let set_segment = log::SetSegment {
        segment: Some(v1::Segment {
            clauses: vec![v1::SegmentClause {
                conditions: conditions.clone(),
            }],
            ..v1::Segment::default()
        }),
        ..log::SetSegment::default()
    };

    [
        set(flag.clone()),
        Command::CreateSchedule(scheduling(flag, driver.now_ms)),
        Command::SetSegment(set_segment.clone()),
        Command::ImportFlags(log::ImportFlags {
            imported_segments: vec![log::ImportedSegment {
                set: Some(set_segment),
                ..log::ImportedSegment::default()
            }],
            ..log::ImportFlags::default()
        }),
        Command::SetMetric(log::SetMetric {
            metric: Some(v1::Metric {
                filter: conditions.clone(),
                ..v1::Metric::default()
            }),
            ..log::SetMetric::default()
        }),
        Command::StartRollout(log::StartRollout {
            rollout: Some(v1::Rollout {
                conditions,
                ..v1::Rollout::default()
            }),
            ..log::StartRollout::default()
        }),
    ]
    .map(entry)
}

#[test]
fn a_version_bound_with_leading_zeros_waits_for_the_raise() {
    let mut driver = Driver::at_level(ROLLING_LEVEL);
    for (operator, bound, is_known) in [
        (Operator::GreaterOrEqual, "2026.03.0", false),
        (Operator::Less, "v01.2.3-rc.1", false),
        (Operator::Less, "1.0.10.04", true),
        (Operator::Less, "1.2.3+001.02", true),
        (Operator::Less, "2026-03-01T08:00:00.05Z", true),
        (Operator::Equals, "2026.03.0", true),
    ] {
        for write in storing_bound(&driver, operator, bound) {
            assert_eq!(driver.state.can_store(&write), is_known, "{write:?}");
        }
    }

    driver.raise(FEATURE_LEVEL);
    for write in storing_bound(&driver, Operator::Less, "2026.03.0") {
        assert!(driver.state.can_store(&write), "{write:?}");
    }
}

#[test]
fn an_off_variant_waits_for_the_raise_wherever_an_entry_has_it() {
    let mut driver = Driver::at_level(ROLLING_LEVEL);
    let flag = Flag {
        off_variant: Some("on2".to_owned()),
        ..checkout(&driver)
    };
    let request = |steps: Vec<log::change_record::Step>, operations: Vec<v1::AskStep>| {
        let request = v1::ChangeRequest {
            operations,
            ..v1::ChangeRequest::default()
        };
        Command::SubmitChange(log::SubmitChange {
            record: Some(log::ChangeRecord {
                request: Some(request),
                steps,
                ..log::ChangeRecord::default()
            }),
            ..log::SubmitChange::default()
        })
    };
    let step = log::change_record::Step {
        entry: entry(set(flag.clone())).encode_to_vec(),
        ..log::change_record::Step::default()
    };
    let operation = v1::AskStep {
        request: Some(v1::ask_step::Request::SetFlag(v1::SetFlagRequest {
            flag: Some(flag.clone()),
            ..v1::SetFlagRequest::default()
        })),
        ..v1::AskStep::default()
    };

    let entries = [
        set(flag.clone()),
        Command::CreateSchedule(scheduling(flag.clone(), driver.now_ms)),
        Command::StartRollout(log::StartRollout {
            flag: Some(flag.clone()),
            ..log::StartRollout::default()
        }),
        Command::ImportFlags(log::ImportFlags {
            flags: vec![flag],
            ..log::ImportFlags::default()
        }),
        request(vec![step], Vec::new()),
        request(Vec::new(), vec![operation]),
    ]
    .map(entry);
    for waiting in &entries {
        assert!(!driver.state.can_store(waiting), "{waiting:?}");
    }

    driver.raise(FEATURE_LEVEL);
    assert!(
        entries
            .iter()
            .all(|waiting| driver.state.can_store(waiting))
    );
}
