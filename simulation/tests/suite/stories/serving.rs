//! Every place states the share that a flag serves now, whatever decides it.

use featureops_simulation::story::{HOUR, Person, Story};
use featureops_text::span::moment_text;

use super::matrix::undo_a_rollout;
use super::{assert_says, users_in_country_with, users_with};

const USERS: usize = 1_000;

#[track_caller]
fn assert_near(users: usize, percent: usize) {
    assert!(
        users.abs_diff(percent * USERS / 100) < 50,
        "{users} of {USERS} is not {percent}%"
    );
}

#[test]
fn a_ramp_counts_with_its_present_share() {
    Story::play(1, |story| {
        let person = story.operator();
        person.run("flag create search");
        let hour = story.now_ms() / 3_600_000;
        let [start, end] = [-300, 700].map(|hours| {
            moment_text(featureops_proto::timestamp_if_set((hour + hours) * 3_600_000).as_ref())
        });
        person.run(&format!(r#"flag set search --update --rule 'always -> ramp on from 0% at "{start}" to 100% at "{end}" else off'"#));
        assert_near(users_with(&person, "search", USERS), 30);

        for line in [
            "flag get search",
            "ask 'Is search on?'",
            "flag on search --share 50% --dry-run",
        ] {
            let said = person.run(line);
            assert!(
                said.contains("30% on") || said.contains(" 30.0") || said.contains(" 30.1"),
                "{said}"
            );
            assert!(!said.contains("100% on"), "{said}");
        }
        assert_says(
            &person.run("flag list --status rolling-out"),
            "search Rolling out (30",
        );
        assert_says(&person.run("flag list --status off"), "no flag matches");

        story.jump(701 * HOUR);
        assert_says(
            &person.run("flag list --status rolling-out"),
            "no flag matches",
        );
        assert_says(
            &person.run("ask 'Is search on?'"),
            "search is on for everyone",
        );
    });
}

#[test]
fn holdouts_and_layers_count_and_are_named() {
    Story::play(1, |story| {
        let person = story.operator();
        for line in [
            "flag create checkout",
            "metric set purchase --kind proportion",
            "holdout set q3 --share 30% --everywhere true",
            "experiment run checkout --metric purchase",
            "experiment stop checkout-test --ship on",
        ] {
            person.run(line);
        }
        assert_near(users_with(&person, "checkout", USERS), 70);
        let asked = person.run("ask 'Is checkout on?'");
        assert_says(&asked, "checkout is on for some users");
        assert_says(
            &asked,
            "70% on, 30% off. Holdout q3 (30% of users) keeps off",
        );
        assert_says(&person.run("flag list"), "checkout 70%");
        assert_says(&person.run("stale explain checkout"), "Holdout q3 keeps");

        for line in [
            "flag create banner",
            "layer set top",
            "experiment create banner-test --flag banner --arm off --arm on --established on --primary-metric purchase --policy fixed --layer top --layer-share 40%",
            "experiment start banner-test",
        ] {
            person.run(line);
        }
        // Half of the layer's 40%, among the 70% outside the holdout.
        assert_near(users_with(&person, "banner", USERS), 14);
        for line in [
            "flag get banner",
            "ask 'Is banner on?'",
            "flag off banner --dry-run",
        ] {
            assert_says(&person.run(line), "14% on, 86% off");
        }
        assert_says(
            &person.run("flag get banner"),
            "40% of the users of layer top",
        );
    });
}

#[test]
fn an_undone_rollout_is_listed_as_rolled_back() {
    Story::play(1, |story| {
        let person = undo_a_rollout(story);
        assert_says(
            &person.run("flag list --status rolled-back"),
            "cart Rolled back",
        );
        assert!(
            !person
                .run("flag list --status rolling-out")
                .contains("cart")
        );
        assert!(!person.run("flag list --status off").contains("cart"));
        assert_says(&person.run("ask 'Is cart on?'"), "cart is rolled back");
        assert_says(
            &person.run("ask 'Which flags are killed?'"),
            "cart: rolled back",
        );
    });
}

const AUDIENCE_FLAGS: [&str; 5] = ["ballot", "cookies", "diners", "expenses", "quarter"];

/// Flags that reach a country by a rule, a negation, a segment, an experiment's audience and a share.
fn with_audiences(story: &Story) -> Person<'_> {
    let person = story.operator();
    for flag in AUDIENCE_FLAGS {
        person.run(&format!("flag create {flag}"));
    }
    for line in [
        r#"flag on ballot --for 'country = "US"'"#,
        r#"flag on cookies --for 'country != "DE"'"#,
        r#"segment set stateside --clause 'country = "US"'"#,
        r#"flag on diners --for 'in-segment("stateside")'"#,
        r#"experiment run expenses --metric purchase --for 'country = "US"'"#,
        "flag on quarter --share 25%",
    ] {
        person.run(line);
    }
    person
}

#[test]
fn an_answer_about_an_audience_knows_its_segments() {
    Story::play(1, |story| {
        let person = with_audiences(story);
        let germans = person.run("ask 'Which flags are on in Germany?'");
        assert_says(&germans, "On for some of them (1) quarter");
        assert_says(&germans, "Off (4)");
        assert_eq!(users_in_country_with(&person, "DE", "diners", 40), 0);

        let americans = person.run("ask 'Which flags are on for US users?'");
        assert_says(&americans, "diners: 100% on");
        assert_says(&americans, "expenses: 50% on, 50% off");
        let members = person.run("ask 'What does segment stateside get?'");
        assert_says(&members, "ballot: 100% on");
    });
}

#[test]
fn a_search_by_state_and_audience_equals_evaluations() {
    Story::play(1, |story| {
        let person = with_audiences(story);
        let on = person.run("ask 'Active flags in Germany'");
        let off = person.run("ask 'List flags that are disabled for users in Germany'");
        for flag in AUDIENCE_FLAGS {
            let is_on = users_in_country_with(&person, "DE", flag, 40) > 0;
            let row = format!("  {flag}: ");
            assert_eq!(on.contains(&row), is_on, "{flag}: {on}");
            assert_eq!(off.contains(&row), !is_on, "{flag}: {off}");
        }
    });
}

#[test]
fn a_question_about_targeted_flags_does_not_list_all() {
    Story::play(1, |story| {
        let person = story.operator();
        person.run("flag create ballot");
        person.run("flag create cookies");
        person.run(r#"flag on ballot --for 'country = "US"'"#);
        for question in ["Which flags are targeted?", "Show targeted flags"] {
            let said = person.run(&format!("ask '{question}'"));
            assert!(
                said.contains("ballot") && !said.contains("cookies"),
                "{said}"
            );
        }

        let said = person
            .attempt("ask 'Which flags have targeting rules?'")
            .stdout;
        assert!(
            said.contains("Words not used") || said.contains("I can"),
            "{said}"
        );
    });
}

#[test]
fn an_answer_about_an_audience_follows_prerequisites() {
    Story::play(1, |story| {
        let person = story.operator();
        let flags = ["ballot", "cookies", "diners", "expenses", "quarter"];
        for flag in flags {
            person.run(&format!("flag create {flag}"));
        }
        person.run(r#"flag on ballot --for 'country = "US"'"#);
        person.run("flag on expenses");
        for (flag, required) in [
            ("cookies", "ballot"),
            ("diners", "cookies"),
            ("quarter", "expenses"),
        ] {
            person.run(&format!("flag on {flag}"));
            person.run(&format!(
                "flag set {flag} --update --prerequisite {required}=on"
            ));
        }

        let on = person.run("ask 'Active flags in Germany'");
        for flag in flags {
            let is_on = users_in_country_with(&person, "DE", flag, 5) > 0;
            assert_eq!(on.contains(&format!("  {flag}: ")), is_on, "{flag}: {on}");
        }
        let germans = person.run("ask 'Which flags are on in Germany?'");
        assert_says(&germans, "On (2)");
        assert_says(&germans, "diners: 100% off, because");
    });
}

#[test]
fn a_search_by_state_and_audience_reads_text_flags() {
    Story::play(1, |story| {
        let person = story.operator();
        person.run("flag create layout --variant old=old --variant new=new");
        person.run(r#"experiment run layout --metric purchase --for 'country = "US"'"#);
        let on = person.run("ask 'Active flags in Germany'");
        assert!(!on.contains("layout"), "{on}");
        assert_says(
            &person.run("ask 'List flags that are disabled for users in Germany'"),
            "layout",
        );
    });
}

#[test]
fn a_stop_names_what_a_flag_that_is_off_serves() {
    Story::play(1, |story| {
        let person = story.operator();
        person.run("flag create dark");
        person.run("experiment run dark --metric purchase");
        person.run("flag off dark");
        assert_says(
            &person.run("experiment stop dark-test"),
            "now serves off while it is disabled",
        );
    });
}
