//! Shares of three variants, of narrower audiences and of imported flags keep their users.

use featureops_simulation::story::{Person, Story};

use super::{SPAIN, crowd, with_flag};
use crate::stories::assert_says;

const RAMP: &str =
    r#"always -> ramp on from 40% at "2090-03-01T08:00:00Z" to 100% at "2090-03-08T08:00:00Z""#;

#[test]
fn a_narrower_range_takes_its_users_in_the_wider_ones_order() {
    with_flag(|_, operator| {
        operator.run("flag on f --for 'age >= 18' --share 50%");
        let split = operator.json("flag get f")["rules"][0]["split"].clone();
        operator.run("flag on f --for 'age >= 18' --share 10%");
        operator.run("flag on f --for 'age >= 21' --share 50%");
        assert_eq!(operator.json("flag get f")["rules"][0]["split"], split);
    });
}

#[test]
fn a_rollout_that_comes_down_from_everyone_keeps_another_products_buckets() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --rule 'always -> split off=80%,on=20% hashed unleash "f"'"#,
        );
        operator.run("rollout start f --by-time --stages 45,100");
        let first_stage = crowd(operator);
        operator.run("rollout advance f");
        operator.run("trip f --reason test");
        operator.run("resume f --reason test");
        assert_eq!(crowd(operator), first_stage);
    });
}

/// Plays the steps on a flag with the variants `old`, `newer` and `on`, and this rule.
fn with_three_variants(rule: &str, steps: impl FnOnce(&Person<'_>) + Send) {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f --variant old --variant newer --variant on");
        operator.run(&format!("flag set f --update --rule 'rest: {rule}'"));
        steps(&operator);
    });
}

#[test]
fn a_raised_share_moves_users_only_to_its_variant() {
    with_three_variants("always -> sticky on=40%,newer=50%,old=10%", |operator| {
        let before = crowd(operator);
        operator.run("flag on f --variant on --share 70%");
        for (old, new) in before.iter().zip(crowd(operator)) {
            assert!(*old == new || new.variant == "on", "{old:?} became {new:?}");
        }
    });
}

#[test]
fn an_earlier_share_brings_the_other_variants_back() {
    for rule in [
        "always -> sticky old=30%,on=30%,newer=40%",
        "always -> sticky on=30%,newer=70%",
    ] {
        with_three_variants(rule, |operator| {
            let before = crowd(operator);
            for detour in [&[75][..], &[100], &[70, 90, 70], &[5]] {
                for percent in detour.iter().chain(&[30]) {
                    operator.run(&format!("flag on f --variant on --share {percent}%"));
                }
                assert_eq!(crowd(operator), before, "{rule} after {detour:?}");
            }
        });
    }
}

#[test]
fn an_earlier_share_leaves_out_a_variant_that_a_person_has_removed() {
    with_three_variants("always -> sticky old=30%,on=30%,newer=40%", |operator| {
        operator.run("flag set f --update --rule 'rest: always -> sticky old=30%,on=70%'");
        operator.run("flag on f --variant on --share 30%");
        assert!(crowd(operator).iter().all(|user| user.variant != "newer"));
    });
}

#[test]
fn a_share_that_ends_a_ramp_keeps_its_other_variant() {
    with_three_variants(&format!("{RAMP} else newer"), |operator| {
        let before = crowd(operator);
        operator.run("flag on f --variant on --share 40% --yes");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_share_of_accounts_stays_one_in_a_list_and_in_a_rollout_of_a_flag_that_is_off() {
    let spaniards = |operator: &Person<'_>| {
        let all = crowd(operator).into_iter();
        Vec::from_iter(all.filter(|user| user.country == "ES"))
    };
    with_flag(|_, operator| {
        operator.run("flag on f --share 40% --by account");
        let before = spaniards(operator);
        operator.run("flag off f");
        operator.run(&format!(
            "rollout start f --for {SPAIN} --by-time --stages 40,100 --yes"
        ));
        assert_eq!(spaniards(operator), before);
    });
    with_flag(|_, operator| {
        operator.run(&format!("flag on f --for {SPAIN} --share 40% --by account"));
        let before = spaniards(operator);
        operator.run(&format!("flag on f --for {SPAIN}"));
        operator.run(r#"flag on f --for 'country in ["ES","IT"]' --share 40%"#);
        assert_eq!(spaniards(operator), before);
    });
}

#[test]
fn naming_what_another_product_hashes_keeps_its_buckets() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --rule 'always -> split on=40%,off=60% hashed unleash "f" by account'"#,
        );
        let imported = crowd(operator);
        for detour in [70, 100] {
            operator.run(&format!("flag on f --share {detour}% --by account"));
            operator.run("flag on f --share 40% --by account");
            assert_eq!(crowd(operator), imported, "after {detour}%");
        }
        operator.run("rollout start f --by-time --by account --stages 100");
        assert_eq!(crowd(operator), imported);
    });
}

#[test]
fn a_rule_that_draws_a_share_anew_says_so() {
    let ramp = format!("{RAMP} else off");
    for (by, rule, is_redrawn) in [
        ("", ramp.as_str(), false),
        ("--by account", ramp.as_str(), true),
        ("--by account", "always -> split on=40%,off=60%", false),
        (
            "--by account",
            "always -> split on=40%,off=60% by targetingKey",
            true,
        ),
        (
            "",
            r#"always -> split on=40%,off=60% hashed unleash "f""#,
            true,
        ),
    ] {
        with_flag(|_, operator| {
            operator.run(&format!("flag on f --share 40% {by}"));
            let before = crowd(operator);
            let answer = operator.attempt(&format!("flag set f --update --rule '{rule}'"));
            let says_so = answer.stderr.contains("other users get its variants");
            assert_eq!(says_so, is_redrawn, "{by} {rule}");
            assert_eq!(crowd(operator) != before, is_redrawn, "{by} {rule}");
        });
    }
}

#[test]
fn a_ramp_that_draws_a_share_anew_says_so_through_a_file_and_a_schedule() {
    with_flag(|story, operator| {
        let ramp = format!("{RAMP} else off");
        operator.run(&format!("flag set f --update --rule '{ramp}'"));
        let mut flag = operator.json("flag get f");
        flag["etag"] = "".into();
        let with_ramp = story.file("f.json", flag.to_string());
        let exported = story.file("flags.yaml", operator.run("export"));
        operator.run("flag on f --share 40% --by account --yes");

        for line in [
            format!("flag set f --file {with_ramp} --dry-run"),
            format!("apply {exported} --overwrite --dry-run"),
            format!("schedule create f --at +1h --rule '{ramp}' --dry-run"),
        ] {
            let answer = operator.attempt(&line);
            assert_eq!(answer.exit_code, 0, "{line}: {}", answer.stderr);
            assert_says(
                &(answer.stdout + &answer.stderr),
                "other users get its variants",
            );
        }
    });
}

#[test]
fn an_export_names_the_flags_whose_shares_a_flagd_client_may_draw_otherwise() {
    with_flag(|_, operator| {
        operator.run("flag create plain");
        assert_eq!(operator.attempt("flag export").stderr, "");
        operator.run("flag on f --share 40%");
        let note = operator.attempt("flag export").stderr;
        assert_says(&note, "the percentages of f to other users");
    });
}
