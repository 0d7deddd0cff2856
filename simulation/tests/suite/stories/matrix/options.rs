//! Input that the console and the command line both take. Only the command line's answer names an option.

use featureops_simulation::story::{Person, Story};

use super::cells::SEED;
use super::doors::browser::Browser;
use crate::stories::assert_says;

const SHEET_HEADINGS: &str = "Test name;Metric;Lift (%);P value";

fn printed(person: &Person<'_>, line: &str) -> String {
    let output = person.attempt(line);
    output.stdout + &output.stderr
}

/// Both say `sentence`, and only the command line names `option`.
#[track_caller]
fn assert_hinted(page: &str, terminal: &str, sentence: &str, option: &str) {
    assert_says(page, sentence);
    assert!(!page.contains("--"), "{page}");
    assert_says(terminal, sentence);
    assert_says(terminal, option);
}

fn flagd(default: &str) -> String {
    let variants = r#"{"on": true, "off": false}"#;
    format!(
        r#"{{"flags": {{"cart": {{"state": "ENABLED", "variants": {variants}, "defaultVariant": "{default}"}}}}}}"#
    )
}

#[test]
fn a_repeated_import_names_its_options_only_on_the_command_line() {
    Story::play(SEED, |story| {
        let admin = story.operator().invite("ada", "--role admin");
        let mut browser = Browser::sign_in(story, &admin);
        let document = flagd("off");
        let import = format!("flag import {}", story.file("flags.json", &document));
        admin.run(&import);
        admin.run("flag set cart --update --default on");

        let page = browser.read_after("import", "review", &[("document", &document)]);
        assert_hinted(
            &page,
            &printed(&admin, &import),
            "changed here",
            "--overwrite",
        );

        let entry = |set: &str| {
            format!(
                r#"{{"key": "same", "state": "ENABLED", "variants": {{"on": true}}, "defaultVariant": "on", "metadata": {{"flagSetId": "{set}"}}}}"#
            )
        };
        let sets = format!(r#"{{"flags": [{}, {}]}}"#, entry("web"), entry("ios"));
        let page = browser.read_after("import", "review", &[("document", &sets)]);
        let import = format!("flag import {}", story.file("sets.json", &sets));
        assert_hinted(
            &page,
            &printed(&admin, &import),
            "two flag sets",
            "--select",
        );
    });
}

#[test]
fn an_ambiguous_sheet_names_its_options_only_on_the_command_line() {
    Story::play(SEED, |story| {
        let admin = story.operator().invite("ada", "--role admin");
        let sheet = format!("{SHEET_HEADINGS}\nreviews;purchase;1,250;0,04\n");

        let typed = [("source", "past"), ("sheet", sheet.as_str())];
        let page = Browser::sign_in(story, &admin).read_after("memory/import", "check", &typed);
        let import = format!("memory import {}", story.file("past.csv", &sheet));
        assert_hinted(
            &page,
            &printed(&admin, &import),
            "is ambiguous",
            "--decimal-comma",
        );
        assert_says(&page, "choose what numbers look like");
    });
}

#[test]
fn a_bad_condition_names_its_option_only_on_the_command_line() {
    Story::play(SEED, |story| {
        let admin = story.operator().invite("ada", "--role admin");
        let mut browser = Browser::sign_in(story, &admin);
        let mut save = |operator: &str, values: &str| {
            let typed = [
                ("key", "buy"),
                ("direction", "HIGHER_IS_BETTER"),
                ("rule.0.attribute", "targetingKey"),
                ("rule.0.operator", operator),
                ("rule.0.values", values),
            ];
            browser.read_after("new/metrics", "save", &typed)
        };

        let set =
            r#"metric set buy --kind proportion --direction higher --where 'targetingKey = "ada"'"#;
        assert_hinted(
            &save("EQUALS", "ada"),
            &printed(&admin, set),
            "kept only as hashes",
            "--exclude-segment",
        );

        let long = "a".repeat(20_000);
        let set = format!("flag set cart --rule {long}");
        assert_hinted(
            &save("MATCHES", &long),
            &printed(&admin, &set),
            "has at most 16384 bytes",
            "--file",
        );
    });
}

#[test]
fn ask_prints_the_hint_of_a_refused_edit() {
    Story::play(SEED, |story| {
        let admin = story.operator();
        admin.run("flag create cart");
        admin.run(
            r#"flag set cart --update --rule 'country = "ES" -> off' --rule 'plan = "team" -> on' --rule 'age < 18 -> off'"#,
        );

        let answer = printed(
            &admin,
            "ask 'enable cart for 1% of users in Spain' --plan-only",
        );
        assert_says(&answer, "cannot give exactly these users that share");
        assert_says(&answer, "edit them with 'featureops flag set'");
    });
}
