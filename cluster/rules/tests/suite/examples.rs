//! The answers of `exposure` for edits that people make.

use featureops_proto::v1::{self, Flag};
use featureops_rules::Exposure::{InDoubt, NoRise, Rises};
use featureops_rules::{Exposure, Side, exposure, ramp_exposure};
use featureops_text::rule::parse_rule;

use crate::worlds::{NOW_MS, SUBJECT, plain_flag};

const RISING: &str = "always -> ramp on from 10% at 1800000000 to 90% at 1800001000 else off";
const SLOWER: &str = "always -> ramp on from 10% at 1800000000 to 90% at 1800002000 else off";
const FALLING: &str = "always -> ramp off from 0% at 1800000000 to 100% at 1800001000 else on";

fn flag(rules: &[&str]) -> Flag {
    let parse = |(at, text): (usize, &&str)| parse_rule(text, &format!("rule-{at}")).unwrap();
    Flag {
        rules: rules.iter().enumerate().map(parse).collect(),
        ..plain_flag(SUBJECT)
    }
}

fn answer(before: &Flag, after: &Flag) -> Exposure {
    exposure(Side::alone(before), Side::alone(after), NOW_MS)
}

#[track_caller]
fn assert_edit(before: &[&str], after: &[&str], expected: Exposure) {
    assert_eq!(answer(&flag(before), &flag(after)), expected);
}

#[test]
fn the_rules_behind_a_removed_rule_count() {
    let limit = r#"country = "JP" -> split on=20%,off=80%"#;
    let team = r#"plan = "team" -> on"#;
    let spain = r#"country = "ES" -> on"#;

    assert_edit(&[limit, team], &[team], Rises);
    assert_edit(&[team, limit], &[team], NoRise);
    assert_edit(&[limit, spain], &[spain], NoRise);
    assert_edit(&[limit, team], &[team, limit], Rises);
}

#[test]
fn a_smaller_share_rises_only_if_it_has_other_users() {
    let half = ["always -> split on=50%,off=50%"];
    assert_edit(&half, &["always -> split on=20%,off=80%"], NoRise);
    assert_edit(&half, &["always -> split off=80%,on=20%"], Rises);
    assert_edit(&half, &["always -> split on=20%,off=80% by account"], Rises);
    assert_edit(&half, &["always -> split on=20%,beta=10%,off=70%"], Rises);
}

#[test]
fn audiences_are_compared_by_their_users() {
    let both = [r#"country in ["ES", "JP"] -> on"#];
    let each = [r#"country = "JP" -> on"#, r#"country = "ES" -> on"#];
    assert_edit(&both, &each, NoRise);
    assert_edit(&each, &both, NoRise);
    assert_edit(&each[..1], &both, Rises);

    assert_edit(&["age >= 18 -> on"], &["age >= 21 -> on"], NoRise);
    assert_edit(&["age >= 21 -> on"], &["age >= 18 -> on"], InDoubt);

    // The key 7 and the key "7" are one user.
    let by_text = r#"targetingKey = "7" -> on"#;
    assert_edit(&["targetingKey = 7 -> off", by_text], &[by_text], Rises);
}

#[test]
fn ramps_are_compared_at_every_later_time() {
    assert_edit(&[RISING], &[SLOWER], NoRise);
    assert_edit(&[SLOWER], &[RISING], Rises);
    assert_edit(&["always -> split on=50%,off=50%"], &[RISING], Rises);
    assert_edit(&[RISING], &[r#"plan = "free" -> off"#, RISING], NoRise);
    assert_edit(&["always -> on"], &[FALLING], NoRise);

    for (rule, time_ms, expected) in [
        (RISING, NOW_MS, Rises),
        (RISING, NOW_MS + 1_000_000, NoRise),
        (FALLING, NOW_MS, NoRise),
    ] {
        let ramping = flag(&[rule]);
        let found = ramp_exposure(&ramping, &ramping.rules[0], time_ms);
        assert_eq!(found, expected, "{rule} at {time_ms}");
    }
}

#[test]
fn settings_that_reach_other_callers_or_change_the_safe_variant_count() {
    let before = flag(&["always -> split on=50%,off=50%"]);
    let after = |edit: fn(&mut Flag)| {
        let mut after = before.clone();
        edit(&mut after);
        answer(&before, &after)
    };

    assert_eq!(after(|flag| flag.disabled = true), NoRise);
    assert_eq!(after(|flag| flag.stale_after_seconds = 60), NoRise);
    assert_eq!(after(|flag| flag.for_clients = true), Rises);
    assert_eq!(after(|flag| flag.safe_variant = Some("on".into())), InDoubt);
}

#[test]
fn without_a_safe_variant_every_change_counts_except_turning_off() {
    let mut before = flag(&[r#"plan = "team" -> beta"#]);
    before.variants.remove("off");
    before.default_variant = Some("on".to_owned());
    before.safe_variant = None;

    let mut after = before.clone();
    after.rules.clear();
    assert_eq!(answer(&before, &after), Rises);
    after.disabled = true;
    assert_eq!(answer(&before, &after), NoRise);
}

#[test]
fn a_prerequisite_keeps_users_out_only_if_the_default_is_safe() {
    let open = flag(&[r#"plan = "team" -> on"#, "always -> off"]);
    let mut gated = open.clone();
    gated.prerequisites.push(v1::Prerequisite {
        flag: "checkout".to_owned(),
        variants: vec!["on".to_owned()],
    });
    assert_eq!(answer(&open, &gated), NoRise);
    assert_eq!(answer(&gated, &open), Rises);

    gated.default_variant = Some("on".to_owned());
    assert_eq!(answer(&open, &gated), Rises);
}

#[test]
fn removing_a_rule_of_the_largest_flag_is_decided() {
    let texts: Vec<String> = (0..256)
        .map(|at| format!(r#"shop = {at} and plan{} = "team" -> on"#, at % 7))
        .collect();
    let rules: Vec<&str> = texts.iter().map(String::as_str).collect();
    assert_edit(&rules, &rules[1..], NoRise);
    assert_edit(&rules[1..], &rules, Rises);
}
