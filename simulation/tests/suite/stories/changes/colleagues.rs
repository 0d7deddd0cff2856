//! An edit that has waited keeps a colleague's later exclusion or decrease, or names it.

use featureops_simulation::story::{HOUR, Person, Story};

use crate::stories::{assert_says, users_in_country_with};

const ITALY: &str = r#"--for 'country = "IT"'"#;
const BOTH: &str = r#"--for 'country in ["IT", "ES"]'"#;

/// Of 20 users each in Italy and Spain.
fn served(caller: &Person<'_>, flag: &str) -> [usize; 2] {
    ["IT", "ES"].map(|country| users_in_country_with(caller, country, flag, 20))
}

#[test]
fn a_new_rule_stays_behind_a_later_exclusion_or_decrease() {
    const RULES: &str = r#"--rule 'country != "JP" -> on' --rule 'country = "IT" -> on'"#;
    Story::play(1, |story| {
        let operator = story.operator();
        for (key, edit) in [("maps", "off maps"), ("tips", "on tips --share 30%")] {
            operator.run(&format!("flag create {key}"));
            operator.run(&format!("flag on {key} {ITALY}"));
            operator.run(&format!(
                "--yes change submit --reason Wider --at +1h -- flag set {key} --update {RULES}"
            ));
            operator.run(&format!("--yes flag {edit} {ITALY}"));
            let [in_italy, _] = served(&operator, key);
            assert!(in_italy < 20);

            story.skip(2 * HOUR);
            assert_eq!(served(&operator, key), [in_italy, 20], "{key}");
        }
    });
}

#[test]
fn a_new_rule_does_not_overtake_a_later_decrease_for_everyone() {
    const REST: &str = "--rule 'rest: always -> sticky on=30%,off=70%'";
    const NEW: &str = r#"--rule 'italy: country = "IT" -> on'"#;
    Story::play(1, |story| {
        let operator = story.operator();
        for (key, share) in [("maps", 0), ("tips", 5)] {
            operator.run(&format!("flag create {key}"));
            operator.run(&format!("flag set {key} --update {REST}"));
            operator.run(&format!(
                "--yes change submit --reason Wider --at +1h -- flag set {key} --update {NEW} {REST}"
            ));
            let decrease = operator.attempt(&format!("--yes flag on {key} --share {share}%"));
            assert_says(&decrease.stderr, "its rule italy gives some users more");
            let lowered = served(&operator, key);

            story.skip(2 * HOUR);
            assert_eq!(served(&operator, key), lowered, "{key}");
        }
    });
}

#[test]
fn a_refresh_names_the_exclusion_or_decrease_that_it_would_undo() {
    Story::play(1, |story| {
        let operator = story.operator();
        for (key, edit, cause) in [
            ("maps", format!("off maps {ITALY}"), "was lowered"),
            ("tips", format!("on tips {BOTH} --share 5%"), "was lowered"),
            ("chat", "off chat".to_owned(), "has been turned off"),
        ] {
            operator.run(&format!("flag create {key}"));
            operator.run(&format!("flag on {key} {BOTH} --share 30%"));
            operator.run(&format!(
                "change submit --id {key} --reason Grow --request-approval -- flag on {key} {BOTH}"
            ));
            operator.run(&format!("--yes flag {edit}"));
            let refresh = operator.attempt(&format!("change refresh {key}"));
            assert_says(&refresh.stderr, cause);
        }
    });
}

#[test]
fn the_end_of_an_exclusion_keeps_a_later_one_for_some_of_its_users() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create maps");
        operator.run("flag on maps");
        operator.run(&format!("flag off maps {BOTH} --until +1h"));
        operator.run(&format!("flag off maps {ITALY}"));
        story.skip(2 * HOUR);
        assert_eq!(served(&operator, "maps"), [0, 20]);
    });
}
