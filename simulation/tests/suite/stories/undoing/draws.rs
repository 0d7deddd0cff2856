//! Every way of writing a split goes on from its audience's draw: a promotion, the console's editor, and a rule's text.

use featureops_proto::timestamp;
use featureops_simulation::story::{HOUR, Person, Story};
use serde_json::json;

use super::{SPAIN, Served, count_on, crowd, with_flag};
use crate::stories::assert_says;
use crate::stories::matrix::doors::Browser;

const PROMOTE: &str = "environment promote --from staging --to production --flag f";

/// Imports a LaunchDarkly flag `f` that is on for the last 30% of its buckets.
fn import(story: &Story, person: &Person<'_>, salt: &str) {
    let shares = json!([{"variation": 1, "weight": 70_000}, {"variation": 0, "weight": 30_000}]);
    let flag = json!({
        "key": "f", "on": true, "salt": salt, "variations": [true, false], "offVariation": 1,
        "fallthrough": {"rollout": {"variations": shares}},
    });
    let export = json!({"flags": {"f": flag}, "segments": {}});
    let file = story.file(&format!("{salt}.json"), export.to_string());
    person.run(&format!("flag import {file}"));
}

fn set_rules(person: &Person<'_>, rules: &[&str]) {
    let options = Vec::from_iter(rules.iter().map(|rule| format!("--rule '{rule}'")));
    person.run(&format!("flag set f --update {}", options.join(" ")));
}

/// Asserts that more users have the flag, and that nobody has lost it.
#[track_caller]
fn assert_grew(before: &[Served], after: &[Served]) {
    let had = count_on(before, |_| true);
    assert!(had > 0 && count_on(after, |_| true) > had);
    for (user, (old, new)) in before.iter().zip(after).enumerate() {
        assert!(old.variant != "on" || new.variant == "on", "user-{user}");
    }
}

/// Whether the two users of each account get one variant.
fn is_by_account(crowd: &[Served]) -> bool {
    let mut accounts = crowd.chunks(2);
    accounts.all(|users| users[0].variant == users[1].variant)
}

#[test]
fn a_promotion_keeps_the_targets_salt() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("environment set staging");
        let staging = operator.working_in("staging");
        import(story, &operator, "pepper");
        import(story, &staging, "cumin");
        let before = crowd(&operator);

        staging.run("flag on f --share 60%");
        operator.run(PROMOTE);
        let promoted = crowd(&operator);
        assert_grew(&before, &promoted);
        assert_says(&operator.run(PROMOTE), "no differences");

        // The salt also outlasts a release that was promoted.
        staging.run("flag on f");
        operator.run(PROMOTE);
        staging.run("flag on f --share 60%");
        operator.run(PROMOTE);
        assert_eq!(crowd(&operator), promoted);
    });
}

#[test]
fn a_promotion_keeps_the_targets_own_hash_and_order() {
    with_flag(|_, operator| {
        operator.run("environment set staging");
        let staging = operator.working_in("staging");
        staging.run("flag create f --here");
        set_rules(operator, &["all: always -> sticky off=70%,on=30%"]);
        let before = crowd(operator);

        let imported = r#"all: always -> split on=60%,off=40% hashed unleash "f""#;
        set_rules(&staging, &[imported]);
        operator.run(PROMOTE);
        assert_grew(&before, &crowd(operator));
    });
}

#[test]
fn a_promotion_copies_another_attribute_and_its_absence() {
    with_flag(|_, operator| {
        operator.run("environment set staging");
        let staging = operator.working_in("staging");
        staging.run("flag create f --here");
        let imported = r#"always -> split on=50%,off=50% hashed unleash "f" by account"#;
        set_rules(operator, &[imported]);
        assert!(is_by_account(&crowd(operator)));

        for (by, expected) in [("", false), ("--by account", true)] {
            staging.run(&format!("flag on f --share 50% {by}"));
            let answer = operator.attempt(PROMOTE);
            let said = answer.stdout + &answer.stderr;
            assert_says(&said, "other users get its variants");
            assert_eq!(is_by_account(&crowd(operator)), expected, "{by}");
        }
    });
}

#[test]
fn a_promoted_range_of_buckets_keeps_the_targets_seed() {
    let range = |to: u32, seed: &str| {
        format!(r#"country = "ES" and bucket from 0% to {to}% hashed unleash "{seed}" -> on"#)
    };
    with_flag(|_, operator| {
        operator.run("environment set staging");
        let staging = operator.working_in("staging");
        staging.run("flag create f --here");
        set_rules(operator, &[&range(30, "pepper")]);
        let before = crowd(operator);

        set_rules(&staging, &[&range(60, "cumin")]);
        operator.run(PROMOTE);
        assert_grew(&before, &crowd(operator));
    });
}

#[test]
fn the_editor_gives_an_audiences_share_back_to_its_accounts() {
    with_flag(|story, operator| {
        let ada = operator.invite("ada", "--role admin");
        ada.run(&format!("flag on f --for {SPAIN} --share 35% --by account"));
        let before = crowd(&ada);

        let mut browser = Browser::sign_in(story, &ada);
        let mut save = |typed: &[(&str, &str)]| {
            let editor = browser.open("flags/f");
            let review = browser.submit(&editor, "review", typed).into_body();
            let saved = browser.submit(&review, "save", &[]);
            assert!(saved.status().is_redirection(), "{}", saved.body());
        };
        save(&[("rule.0.serve", "variant:on")]);
        assert_eq!(count_on(&crowd(&ada), |_| true), 60);

        // The default variant has the last of the empty boxes.
        save(&[
            ("rule.0.serve", "split"),
            ("rule.0.share=", "35"),
            ("rule.0.share=", "65"),
        ]);
        assert_eq!(crowd(&ada), before);
    });
}

#[test]
fn a_plain_split_after_a_release_has_the_vendors_users() {
    Story::play(1, |story| {
        let operator = story.operator();
        import(story, &operator, "pepper");
        let before = crowd(&operator);

        for shares in ["on=30%,off=70%", "off=70%,on=30%"] {
            operator.run("flag on f");
            set_rules(&operator, &[&format!("always -> split {shares}")]);
            assert_eq!(crowd(&operator), before, "{shares}");
        }

        operator.run("flag on f");
        let native = "always -> split off=70%,on=30% hashed featureops";
        set_rules(&operator, &[native]);
        assert_ne!(crowd(&operator), before);
    });
}

#[test]
fn a_written_split_is_by_its_audiences_attribute_unless_it_names_another() {
    let returning = "all: always -> sticky on=40%,off=60%";
    for detour in [
        "always -> on",
        "always -> off",
        "all: always -> sticky on=0%,off=100% by account",
    ] {
        with_flag(|_, operator| {
            operator.run("flag on f --share 40% --by account");
            let before = crowd(operator);
            set_rules(operator, &[detour]);
            set_rules(operator, &[r#"plan = "team" -> on"#]);

            for run in 1..=2 {
                set_rules(operator, &[returning]);
                assert_eq!(crowd(operator), before, "{detour}, run {run}");
            }

            operator.run("flag on f");
            set_rules(operator, &[&format!("{returning} by targetingKey")]);
            assert!(!is_by_account(&crowd(operator)), "{detour}");
        });
    }
}

#[test]
fn an_attribute_goes_only_if_its_author_has_read_it_and_removed_it() {
    with_flag(|story, operator| {
        let ada = operator.invite("ada", "--role admin");
        let by_account = "flag on f --share 40% --by account";
        ada.run(by_account);
        let before = crowd(&ada);

        // These commands read the flag, but their author has not.
        ada.run("flag set f --update --rule 'all: always -> sticky on=40%,off=60%' --add-tag web");
        assert_eq!(crowd(&ada), before);
        ada.run("schedule create f --at +1h --rule 'all: always -> sticky on=70%,off=30%'");
        story.skip(4 * HOUR);
        assert_grew(&before, &crowd(&ada));
        assert!(is_by_account(&crowd(&ada)));

        let mut copy = ada.json("flag get f");
        copy["rules"][0]["split"]["attribute"] = "".into();
        let file = story.file("f.json", copy.to_string());
        ada.run(&format!("flag set f --file {file}"));
        assert!(!is_by_account(&crowd(&ada)));

        ada.run(by_account);
        let mut browser = Browser::sign_in(story, &ada);
        let editor = browser.open("flags/f");
        let review = browser.submit(&editor, "review", &[("rule.0.by", "")]);
        let saved = browser.submit(&review.into_body(), "save", &[]);
        assert!(saved.status().is_redirection(), "{}", saved.body());
        assert!(!is_by_account(&crowd(&ada)));
    });
}

#[test]
fn a_split_that_could_go_on_from_two_draws_needs_the_name_of_one() {
    with_flag(|_, operator| {
        set_rules(
            operator,
            &[
                r#"spain: country = "ES" -> sticky on=40%,off=60% by account"#,
                r#"italy: country = "IT" -> sticky on=40%,off=60%"#,
            ],
        );
        let spaniards = || {
            let all = crowd(operator).into_iter();
            Vec::from_iter(all.filter(|user| user.country == "ES"))
        };
        let before = spaniards();
        operator.run("flag on f");

        let both = r#"country in ["ES", "IT"]"#;
        for line in [
            format!("flag set f --update --rule '{both} -> split on=40%,off=60%'"),
            format!("flag on f --for '{both}' --share 40%"),
        ] {
            let refused = operator.attempt(&line).stderr;
            assert_says(&refused, "could go on from the rules italy or spain");
        }
        assert_eq!(count_on(&crowd(operator), |_| true), 120);

        set_rules(
            operator,
            &[&format!("spain: {both} -> sticky on=40%,off=60%")],
        );
        assert_eq!(spaniards(), before);
    });
}

#[test]
fn a_new_audience_takes_the_draw_of_the_rule_that_served_it() {
    with_flag(|_, operator| {
        set_rules(
            operator,
            &[
                r#"south: country in ["ES", "IT"] -> sticky on=40%,off=60% by account"#,
                "rest: always -> sticky off=90%,on=10%",
            ],
        );
        let before = crowd(operator);
        operator.run("flag on f");
        for country in ["ES", "IT"] {
            operator.run(&format!(
                r#"flag on f --for 'country = "{country}"' --share 40%"#
            ));
        }
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_share_does_not_bring_back_a_variant_from_before_the_last_release() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f --variant old --variant newer --variant on");
        for step in ["on --share 30%", "newer", "on", "on --share 30%"] {
            operator.run(&format!("flag on f --variant {step}"));
        }
        assert!(crowd(&operator).iter().all(|user| user.variant != "old"));
    });
}

#[test]
fn a_share_of_three_variants_returns_through_the_shares_that_it_passed() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f --variant old --variant newer --variant on");
        set_rules(
            &operator,
            &["rest: always -> sticky old=20%,on=30%,newer=50%"],
        );
        let at = |percent: u32| {
            operator.run(&format!("flag on f --variant on --share {percent}%"));
            crowd(&operator)
        };

        let passed = [40, 60, 80, 95].map(|percent| (percent, at(percent)));
        for (percent, before) in passed.iter().rev().skip(1) {
            assert_eq!(at(*percent), *before, "{percent}%");
        }
    });
}

/// The warnings of a write that gives `f` these rules.
fn warnings_of_rules(person: &Person<'_>, rules: impl IntoIterator<Item = String>) -> String {
    let options = Vec::from_iter(rules.into_iter().map(|rule| format!("--rule '{rule}'")));
    let output = person.attempt(&format!("flag set f --update {}", options.join(" ")));
    assert_eq!(output.exit_code, 0, "{}", output.stderr);
    output.stderr
}

#[test]
fn a_write_says_when_its_flag_forgets_a_draw_a_bucket_order_or_a_clock() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag set f --type string --variant on=a --variant other=b --variant off=c --default off --safe off");
        let write = |rules: Vec<String>| warnings_of_rules(&operator, rules);
        let split = |step: u32| {
            let shares = format!("on={step}%,other={}%,off={}%", step + 1, 99 - 2 * step);
            format!("all: always -> sticky {shares}")
        };
        for step in 1..=33 {
            assert!(!write(vec![split(step)]).contains("forgets"), "{step}");
        }
        assert_says(
            &write(vec![split(34)]),
            "f forgets which users it served under 1 earlier split.",
        );

        // With the audience of everyone, these are 257.
        let share = |zone: u32| format!(r#"z{zone}: zone = "z{zone}" -> sticky on=10%,off=90%"#);
        for first in [0, 64, 128, 192] {
            let said = write((first..first + 64).map(share).collect());
            assert!(!said.contains("earlier audience"), "{said}");
        }
        let staff = || vec![r#"plan = "staff" -> on"#.to_owned()];
        assert_says(
            &write(staff()),
            "f forgets how it divided 1 earlier audience.",
        );

        let now_ms = story.now_ms() / 1_000 * 1_000;
        let ramp = |hours: i64| {
            let [start, end] = [hours, hours + 1].map(|hour| timestamp(now_ms + hour * 3_600_000));
            format!(
                r#"zone = "r{hours}" -> ramp on from 0% at "{start}" to 100% at "{end}" else off"#
            )
        };
        let confirming = operator.confirming();
        warnings_of_rules(&confirming, (1..=64).map(ramp));
        assert!(!warnings_of_rules(&confirming, [ramp(65)]).contains("removed ramp"));
        assert_says(
            &warnings_of_rules(&confirming, staff()),
            "f forgets how long holds have delayed 1 removed ramp.",
        );
    });
}
