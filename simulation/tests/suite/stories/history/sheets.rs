//! A sheet gives the same past results in each of its usual layouts, and a list shows what it selected by.

use featureops_simulation::story::{Person, Story};
use serde_json::{Value, json};

use super::super::assert_says;
use super::{find_by_mcp, start_mcp};

const HEADINGS: &str = "Test,Hypothesis,Date,Learnings,Metric,Variant,Visitors,Conversions\n";
/// What each test says about itself, and then its rows. The seal was tested twice.
const TESTS: [([&str; 4], &[[&str; 3]]); 3] = [
    (
        ["Seal", "Show a seal", "2025-03-01", "Trust helps"],
        &[["purchase", "Control", "500"], ["purchase", "B", "650"]],
    ),
    (
        ["Express", "Pay in one step", "2025-04-01", "Too hasty"],
        &[
            ["purchase", "Control", "200"],
            ["purchase", "B", "300"],
            ["purchase", "C", "205"],
            ["refund", "Control", "100"],
            ["refund", "B", "190"],
            ["refund", "C", "100"],
        ],
    ),
    (
        ["Seal", "Show a larger seal", "2026-03-01", "Not twice"],
        &[["purchase", "Control", "700"], ["purchase", "B", "550"]],
    ),
];

/// A test's first `repeated` columns stand on each of its rows, and the others only on its first.
fn sheet(repeated: usize) -> String {
    let mut text = HEADINGS.to_owned();
    for (about, rows) in TESTS {
        for (place, [metric, variant, conversions]) in rows.iter().enumerate() {
            let mut cells = about;
            if place > 0 {
                cells[repeated..].fill("");
            }
            let is_merged = repeated == 0 && *variant != "Control";
            let metric = if is_merged { "" } else { metric };
            text += &format!(
                "{},{metric},{variant},10000,{conversions}\n",
                cells.join(",")
            );
        }
    }
    text
}

fn company(story: &Story) -> Person<'_> {
    let admin = story.operator().invite("admin", "--role admin");
    admin.run("metric set purchase --kind proportion --direction higher");
    admin.run("metric set refund --kind proportion --direction lower");
    admin
}

fn import(story: &Story, admin: &Person<'_>, sheet: impl Into<String>) -> Value {
    let file = story.file("past.csv", sheet.into());
    admin.run(&format!("memory import {file} --yes"));
    admin.json("experiment find")
}

#[test]
fn every_layout_of_a_sheet_gives_the_same_results() {
    Story::play(1, |story| {
        let admin = company(story);
        let whole = import(story, &admin, sheet(4));
        assert_eq!(whole["total"], 3, "{whole}");
        for repeated in 0..4 {
            let file = story.file("past.csv", sheet(repeated));
            admin.run("memory forget past");
            admin.run(&format!("memory import {file}"));
            assert_eq!(admin.json("experiment find"), whole, "{}", sheet(repeated));
        }

        let count =
            |options: &str| admin.json(&format!("experiment find {options}"))["total"].clone();
        assert_eq!(count("--outcome won"), 1);
        assert_eq!(count("--outcome mixed"), 1);
        assert_eq!(count("--direction improved"), 2);
        assert_eq!(count("--outcome lost --since 2026-01-01"), 1);

        let listed = admin.run("experiment find --metric refund --outcome lost");
        assert_says(&listed, "B: worse on refund");
        assert_says(&listed, "B: refund +90.0%");
    });
}

#[test]
fn a_row_of_lifts_without_a_name_continues_only_with_another_result() {
    Story::play(1, |story| {
        let sheet = "Test,Hypothesis,Metric,Variant,Lift,SE\n\
            Hero,New hero,purchase,B,1%,2%\n\
            ,,,C,9%,2%\n\
            ,Shorter form,purchase,B,3%,2%\n";
        let found = import(story, &company(story), sheet);
        let variants = |name: &str| {
            let mut all = found["experiments"].as_array().unwrap().iter();
            let named = all.find(|one| one["entry"]["id"] == name).unwrap();
            named["variants"].as_array().unwrap().len()
        };
        assert_eq!([variants("Hero"), variants("past-2")], [2, 1]);
    });
}

#[test]
fn a_whole_name_is_one_person_and_an_early_end_is_named() {
    Story::play(1, |story| {
        let admin = company(story);
        let people = ["dana", "dana-lee"].map(|name| admin.invite(name, "--role edit"));
        for (person, flag) in people.iter().zip(["cart", "menu"]) {
            person.run(&format!("flag create {flag}"));
            person.run(&format!("experiment run {flag} --metric purchase"));
        }
        for name in ["me", "Dana", "lee"] {
            let found = people[0].json(&format!("experiment find --author {name}"));
            assert_eq!(found["total"], 1, "{name}");
        }

        let won = || admin.run("experiment find --outcome won");
        assert!(!won().contains("Not counted"));
        admin.run("experiment stop cart-test");
        assert_says(
            &won(),
            "Not counted: 1 experiment that ended without a verdict",
        );
    });
}

#[test]
fn every_status_of_a_flag_can_be_listed_and_a_misspelt_label_is_named() {
    Story::play(1, |story| {
        let admin = company(story);
        let audiences = [
            ("on", ""),
            ("share", "--share 10%"),
            ("targeted", "--for 'country = \"DE\"'"),
        ];
        for (status, audience) in audiences {
            admin.run(&format!("flag create is-{status} --owner omar"));
            admin.run(&format!("flag on is-{status} {audience}"));
        }
        for (status, _) in audiences {
            let flags = admin.json(&format!("flag list --status {status}"))["flags"].clone();
            assert_eq!(flags.as_array().unwrap().len(), 1, "{flags}");
            assert_says(&flags.to_string(), &format!("flags/is-{status}"));
        }
        let misspelt = admin.attempt("flag list --owner Omar");
        assert_says(&misspelt.stderr, "did you mean 'omar'?");
    });
}

#[test]
fn an_agent_is_told_of_a_misspelt_environment() {
    Story::play(1, |story| {
        let admin = company(story);
        admin.run("environment set staging");
        let address = start_mcp(story, &admin);
        let warnings = |id: &str| {
            find_by_mcp(story, &address, &admin, &json!({"environment": id}))["warnings"].clone()
        };

        assert_eq!(warnings("staging"), Value::Null);
        assert_says(&warnings("stagin").to_string(), "did you mean 'staging'?");
    });
}
