//! A share that returns after 100%, an exclusion or a move of its rule has the users that it had.

use featureops_simulation::story::{Person, Story};

use super::{SPAIN, Served, crowd, with_flag};
use crate::stories::assert_says;

const IMPORTED: &str = r#"split on=40%,off=60% hashed unleash "f""#;

fn spaniards(operator: &Person<'_>) -> Vec<Served> {
    let all = crowd(operator).into_iter();
    all.filter(|user| user.country == "ES").collect()
}

#[test]
fn a_share_after_an_exclusion_is_not_drawn_as_a_wider_rule_is() {
    for (wider, step) in [
        (IMPORTED, "flag on f --share 40%"),
        ("split on=5%,off=95% by account", "flag on f --share 40%"),
        (IMPORTED, "rollout start f --by-time --stages 40,100"),
    ] {
        with_flag(|_, operator| {
            operator.run(&format!(
                r#"flag set f --update --rule 'country = "ES" -> split on=40%,off=60%' --rule 'always -> {wider}'"#
            ));
            let before = spaniards(operator);
            operator.run(&format!("flag off f --for {SPAIN}"));
            operator.run(&format!("{step} --for {SPAIN}"));
            assert_eq!(spaniards(operator), before, "{wider}: {step}");
        });
    }
}

#[test]
fn a_narrower_share_after_a_release_is_drawn_as_the_wider_one_was() {
    with_flag(|_, operator| {
        operator.run(&format!(
            "flag set f --update --rule 'always -> {IMPORTED} by account'"
        ));
        let before = spaniards(operator);
        operator.run("flag on f");
        operator.run(&format!("flag on f --for {SPAIN} --share 40% --by account"));
        assert_eq!(spaniards(operator), before);
    });
    with_flag(|_, operator| {
        operator.run("flag set f --update --rule 'adults: age >= 18 -> sticky off=60%,on=40%'");
        let split = operator.json("flag get f")["rules"][0]["split"].clone();
        operator.run("flag on f --for 'age >= 18'");
        operator.run("flag on f --for 'age >= 21' --share 40%");
        assert_eq!(operator.json("flag get f")["rules"][0]["split"], split);
    });
}

#[test]
fn a_rule_that_moves_does_not_take_the_hash_of_its_new_place() {
    let italy = r#"country = "IT" -> split on=40%,off=60%"#;
    let spain = r#"country = "ES" -> split on=40%,off=60%"#;
    with_flag(|_, operator| {
        operator.run(&format!(
            r#"flag set f --update --rule '{italy} hashed unleash "f"' --rule '{spain}'"#
        ));
        let before = crowd(operator);
        operator.run(&format!(
            "flag set f --update --rule '{spain}' --rule '{italy}'"
        ));
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_promoted_share_after_a_release_keeps_another_products_buckets() {
    with_flag(|_, operator| {
        operator.run("environment set staging --copy-flags-from production");
        operator.run(&format!(
            "flag set f --update --rule 'always -> {IMPORTED}'"
        ));
        let before = crowd(operator);
        operator.run("flag on f");
        operator.run("flag on f --share 40% --environment staging");
        operator.run("environment promote --from staging --to production");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_share_of_an_audience_does_not_add_to_its_imported_buckets() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --rule 'country = "ES" and bucket from 0% to 40% hashed unleash "f" -> on'"#,
        );
        let before = spaniards(operator);
        let answer = operator.attempt(&format!("flag on f --for {SPAIN} --share 40%"));
        assert_says(&answer.stderr, "a second share would add to it");
        operator.run(r#"flag on f --for 'country = "IT"' --share 40%"#);
        assert_eq!(spaniards(operator), before);
    });
}

/// Plays the steps on a flag with the variants `old`, `newer` and `on`, and this rule for everyone.
fn with_rule(serve: &str, steps: impl FnOnce(&Person<'_>) + Send) {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f --variant old --variant newer --variant on");
        operator.run(&format!(
            "flag set f --update --rule 'rest: always -> {serve}'"
        ));
        steps(&operator);
    });
}

#[test]
fn a_share_after_a_release_brings_a_ramps_other_variant_back() {
    let ramp = r#"ramp on from 40% at "2090-03-01T08:00:00Z" to 100% at "2090-03-08T08:00:00Z" else newer"#;
    with_rule(ramp, |operator| {
        let before = crowd(operator);
        operator.run("flag on f --variant on --yes");
        operator.run("flag on f --variant on --share 40%");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_split_returns_after_a_release_that_was_turned_off() {
    with_rule("sticky newer=60%,on=40%", |operator| {
        let before = crowd(operator);
        operator.run("flag on f --variant on");
        operator.run("flag off f");
        operator.run("flag on f --variant on --share 40%");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_flag_that_is_off_rolls_out_one_variant_of_its_three() {
    with_rule("sticky old=30%,on=30%,newer=40%", |operator| {
        let before = crowd(operator);
        operator.run("flag off f");
        operator.run("rollout start f --variant on --by-time --stages 30,100");
        for (old, new) in before.iter().zip(crowd(operator)) {
            let wanted = if old.variant == "on" { "on" } else { "old" };
            assert_eq!(new.variant, wanted);
        }
    });
}

#[test]
fn a_lowered_share_of_a_layer_grows_back_into_its_own_slots() {
    with_flag(|_, operator| {
        operator.run("flag create other");
        operator.run("metric set purchase --kind proportion");
        operator.run("layer set page");
        for flag in ["other", "f"] {
            operator.run(&format!("flag on {flag} --restore"));
            operator.run(&format!(
                "experiment create {flag}-test --flag {flag} --arm off --arm on --primary-metric purchase --layer page --layer-share 40%"
            ));
            operator.run(&format!("experiment start {flag}-test"));
        }
        let slots = || operator.json("flag get f")["allocation"]["slots"].clone();
        let before = slots();
        assert!(before.is_array());

        operator.run("experiment stop other-test");
        operator.run("experiment layer-share f-test 10%");
        operator.run("experiment layer-share f-test 40%");
        assert_eq!(slots(), before);
    });
}

#[test]
fn a_share_of_a_layer_grows_back_around_a_neighbor_that_ended() {
    with_flag(|_, operator| {
        operator.run("flag create other");
        operator.run("metric set purchase --kind proportion");
        operator.run("layer set page");
        for flag in ["f", "other"] {
            operator.run(&format!("flag on {flag} --restore"));
            operator.run(&format!(
                "experiment create {flag}-test --flag {flag} --arm off --arm on --primary-metric purchase --layer page --layer-share 20%"
            ));
            operator.run(&format!("experiment start {flag}-test"));
        }
        let slots_at = |share: u32| {
            operator.run(&format!("experiment layer-share f-test {share}%"));
            operator.json("flag get f")["allocation"]["slots"].clone()
        };
        let before = [30, 50].map(slots_at);
        assert_eq!(before[1].as_array().map(Vec::len), Some(2));

        operator.run("experiment stop other-test");
        for cuts in [[40, 10], [25, 5]] {
            for share in cuts {
                slots_at(share);
            }
            assert_eq!([30, 50].map(slots_at), before);
        }
    });
}

#[test]
fn a_share_is_refused_only_where_imported_buckets_would_add_to_it() {
    let buckets =
        |from: u32, to: u32| format!(r#"bucket from {from}% to {to}% hashed unleash "f""#);
    let in_spain = |to: u32| format!(r#"--rule 'country = "ES" and {} -> on'"#, buckets(0, to));
    let everyone = format!("--rule '{} -> on'", buckets(0, 40));
    let own_rules = ["ES", "IT"]
        .map(|country| format!(r#"--rule 'country = "{country}" -> split on=10%,off=90%'"#))
        .join(" ");
    let both = r#"country in ["ES", "IT"]"#;
    let other_buckets = buckets(40, 100);

    for (rules, audience, adds) in [
        (in_spain(40), both, true),
        (in_spain(0), both, false),
        (format!("{own_rules} {everyone}"), both, false),
        (everyone, other_buckets.as_str(), false),
    ] {
        with_flag(|_, operator| {
            operator.run(&format!("flag set f --update {rules}"));
            let command = format!("flag on f --for '{audience}' --share 40%");
            if adds {
                let answer = operator.attempt(&command);
                assert_says(&answer.stderr, "a second share would add to it");
            } else {
                operator.run(&command);
            }
        });
    }
}

/// As [`with_rule`], with a rule for Spain only.
fn with_spanish_rule(serve: &str, steps: impl FnOnce(&Person<'_>) + Send) {
    with_rule("old", |operator| {
        operator.run(&format!(
            r#"flag set f --update --rule 'spain: country = "ES" -> {serve}'"#
        ));
        steps(operator);
    });
}

#[test]
fn a_share_after_an_exclusion_keeps_the_users_of_a_split_between_other_variants() {
    for serve in ["sticky newer=60%,on=40%", "sticky old=30%,on=40%,newer=30%"] {
        with_spanish_rule(serve, |operator| {
            let before = crowd(operator);
            operator.run(&format!("flag off f --for {SPAIN}"));
            operator.run(&format!("flag on f --for {SPAIN} --variant on --share 40%"));
            assert_eq!(crowd(operator), before, "{serve}");
        });
    }

    // Another share undoes nothing, so the rest stays excluded.
    with_spanish_rule("sticky newer=60%,on=40%", |operator| {
        let before = spaniards(operator);
        operator.run(&format!("flag off f --for {SPAIN}"));
        operator.run(&format!("flag on f --for {SPAIN} --variant on --share 50%"));
        for (old, new) in before.iter().zip(spaniards(operator)) {
            assert_ne!(new.variant, "newer");
            assert!(old.variant != "on" || new.variant == "on");
        }
    });
}

#[test]
fn a_rollout_after_an_exclusion_starts_with_the_users_who_had_its_variant() {
    with_spanish_rule("sticky old=30%,on=40%,newer=30%", |operator| {
        let before = crowd(operator);
        operator.run(&format!("flag off f --for {SPAIN}"));
        operator.run(&format!(
            "rollout start f --for {SPAIN} --variant on --by-time --stages 40,100"
        ));
        for (old, new) in before.iter().zip(crowd(operator)) {
            assert_eq!(new.variant == "on", old.variant == "on");
        }
    });
}

#[test]
fn a_share_returns_as_the_split_that_served_its_audience_last() {
    for (first, by) in [
        ("split on=5%,off=95%", "--by account"),
        ("sticky off=60%,on=40%", ""),
        (IMPORTED, ""),
    ] {
        with_flag(|_, operator| {
            operator.run(&format!(
                r#"flag set f --update --rule 'spain: country = "ES" -> {first}'"#
            ));
            operator.run("flag on f");
            operator.run(&format!("flag on f --share 40% {by}"));
            let before = crowd(operator);
            operator.run(&format!("flag off f --for {SPAIN}"));
            operator.run(&format!("flag on f --for {SPAIN} --share 40%"));
            assert_eq!(crowd(operator), before, "{first}");
        });
    }
}

#[test]
fn a_longer_list_after_a_detour_keeps_the_users_of_the_shorter_one() {
    for (serve, detour) in [
        ("split on=40%,off=60% by account", "flag on f"),
        (IMPORTED, "flag off f"),
    ] {
        with_flag(|_, operator| {
            operator.run(&format!(
                r#"flag set f --update --rule 'country = "ES" -> {serve}'"#
            ));
            let before = spaniards(operator);
            operator.run(detour);
            operator.run(r#"flag on f --for 'country in ["ES", "IT"]' --share 40%"#);
            assert_eq!(spaniards(operator), before, "{serve}");
        });
    }
}

#[test]
fn a_new_rule_does_not_take_the_hash_of_other_users_with_their_rules_number() {
    with_flag(|_, operator| {
        operator.run(&format!(
            r#"flag set f --update --rule 'country = "IT" -> {IMPORTED}' --rule 'always -> split on=40%,off=60%'"#
        ));
        let before = spaniards(operator);
        operator.run(r#"flag set f --update --rule 'country = "ES" -> split on=40%,off=60%'"#);
        assert_eq!(spaniards(operator), before);
    });
}

#[test]
fn an_imported_rule_that_is_widened_and_moved_keeps_its_hash() {
    with_flag(|_, operator| {
        operator.run(&format!(
            r#"flag set f --update --rule 'country = "ES" -> {IMPORTED}'"#
        ));
        let before = crowd(operator);
        operator.run(
            r#"flag set f --update --rule 'country = "IT" -> off' --rule 'country in ["ES", "DE"] -> split on=40%,off=60%'"#,
        );
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_share_that_overlaps_imported_buckets_names_their_rule() {
    for (command, adds) in [
        ("flag on f --share 40%", true),
        (r#"flag on f --for 'plan = "team"' --share 40%"#, true),
        ("rollout start f --by-time --stages 50,100", true),
        (r#"flag on f --for 'country = "IT"' --share 40%"#, false),
    ] {
        with_flag(|_, operator| {
            operator.run(
                r#"flag set f --update --rule 'country = "ES" and bucket from 0% to 40% hashed unleash "f" -> on'"#,
            );
            let ended = operator.attempt(command);
            let said = format!("{}{}", ended.stdout, ended.stderr);
            let warning = "this share adds to the buckets of the rule rule-1";
            assert_eq!(said.contains(warning), adds, "{command}: {said}");
        });
    }
}
