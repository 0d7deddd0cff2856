//! `ask`, `impact assess` and campaigns agree with the commands that they stand for.

use featureops_simulation::story::{MINUTE, Person, Story};

use super::traffic::{evaluation, event, report};

#[track_caller]
pub(super) fn assert_says(person: &Person<'_>, line: &str, expected: &str) {
    let output = person.attempt(line);
    let text = Vec::from_iter(
        output
            .stdout
            .split_whitespace()
            .chain(output.stderr.split_whitespace()),
    )
    .join(" ");
    assert!(text.contains(expected), "{line}: {text}");
}

#[test]
fn ask_knows_teams_authors_and_environments() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let editor = admin.invite("editor", "--role edit");
        for line in [
            "environment set staging",
            "team set billing",
            "flag create invoices --team billing",
            "flag create refund-form",
            "metric set order --kind proportion",
        ] {
            admin.run(line);
        }

        admin.run("flag on invoices --share 30%");
        editor.run("flag on invoices --for 'plan = \"pro\"'");
        editor.run("experiment run refund-form --metric order");
        admin.run("ask 'create a flag called coupons' --yes");
        for (sentence, expected) in [
            (
                "Which flags does the billing team own?",
                "1 flag owned by billing",
            ),
            ("Who owns invoices?", "team: billing"),
            ("Undo my last change to invoices", "is by editor"),
            ("revert invoices", "undoing the change by editor"),
            (
                "Which experiments lost?",
                "0 experiments with a variant that is worse",
            ),
            (
                "Which experiments did editor start?",
                "1 experiment run by editor",
            ),
            (
                "How many refunds did we get today?",
                "featureops event list",
            ),
            (
                "show invoices on Saturday between 1 and 3",
                "needs clarification",
            ),
            (
                "promote everything",
                "featureops environment promote --help",
            ),
            (
                "Staging only: turn on coupons",
                "Plan for coupons in staging",
            ),
        ] {
            assert_says(&admin, &format!("ask '{sentence}' --plan-only"), expected);
        }
    });
}

#[test]
fn a_kill_is_found_behind_many_later_edits() {
    Story::play(1, |story| {
        let operator = story.operator();
        for line in [
            "flag create wallet",
            "trip wallet --reason timeouts",
            "resume wallet --reason fixed",
        ] {
            operator.run(line);
        }

        for share in 1..=510 {
            operator.run(&format!(
                "flag on wallet --share {}%",
                f64::from(share) / 10.0
            ));
        }

        assert_says(&operator, "ask 'any incidents this week?'", "timeouts");
        let viewer = operator
            .invite("admin", "--role admin")
            .invite("viewer", "--role view --in production");
        assert_says(
            &viewer,
            "ask 'any incidents this week?'",
            "may not read the audit log",
        );
    });
}

#[test]
fn every_preview_gives_one_reach_and_impact_ends_in_a_command_that_runs() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create wallet");
        operator.run("metric set failed --kind proportion --direction lower");
        let country = |user: usize| if user.is_multiple_of(4) { "IT" } else { "JP" };
        let reads =
            (0..1_000).map(|user| evaluation("wallet", user, &[("country", country(user))]));
        report(
            story,
            reads.collect(),
            (0..1_000).map(|user| event("failed", user)).collect(),
        );

        for line in [
            "ask 'How many users would be affected if we enabled wallet in Italy?'",
            "ask 'turn on wallet in Italy' --plan-only",
            "change submit --reason Launch --dry-run -- flag on wallet --for 'country = \"IT\"'",
        ] {
            assert_says(&operator, line, "wallet changes for about 25");
        }

        let assess = "impact assess wallet --rule 'country = \"IT\" -> on'";
        let with_staff = operator.json(&format!(
            "{assess} --rule 'email ends_with \"@shop.example\" -> on'"
        ));
        assert_eq!(with_staff["stages"][0]["affectedShare"]["estimate"], 0.25);
        assert_eq!(with_staff["unknownAttributes"][0], "email");

        let excluding =
            "impact assess wallet --rule 'country = \"IT\" -> off' --default on --guardrail failed";
        assert_says(
            &operator,
            excluding,
            "rollout start wallet --for 'country != \"IT\"'",
        );

        assert_says(
            &operator,
            &format!("{assess} --rule 'country = \"JP\" -> on'"),
            "No single rollout",
        );

        operator.run("flag create invoices");
        operator.run("flag on invoices --share 60% --by email");
        assert_says(
            &operator,
            "impact assess invoices --rule 'always -> on'",
            "Cannot tell who is affected",
        );

        operator.run("flag create cards");
        operator.run("guardrail set cards --metric failed");
        assert_says(
            &operator,
            "change submit --reason Wider --dry-run -- guardrail set cards --metric failed:limit=50%",
            "Guardrails of cards -",
        );

        assert_says(&operator, assess, "No harm would be detected");
        let outlook = &operator.json(&format!("{assess} --guardrail failed"))["rollout"];
        assert!(
            outlook["checks"][0]["harm"].as_f64().unwrap() < 0.05,
            "{outlook}"
        );

        let started = operator.json(
            outlook["command"]
                .as_str()
                .unwrap()
                .strip_prefix("featureops ")
                .unwrap(),
        );

        let planned: u64 = started["stages"]
            .as_array()
            .unwrap()
            .iter()
            .map(|stage| stage["seconds"].as_u64().unwrap())
            .sum();

        assert_eq!(outlook["seconds"], planned);
        assert_eq!(started["conditions"][0]["values"][0], "IT");
    });
}

#[test]
fn a_campaign_names_its_first_prices_or_asks_for_ideas() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set order --kind proportion");
        operator.run("flag create fee --variant original=49");
        operator.run("flag create slogan --variant 'original=\"Tea from small farms\"'");
        let created = operator.json("campaign create fee --primary-metric order");
        assert_says(
            &operator,
            "campaign create slogan --primary-metric order",
            "language model",
        );

        story.wait(MINUTE);
        let campaign = operator.json("campaign status fee");
        let prices = |variants: &serde_json::Value| -> Vec<f64> {
            let variants = variants.as_array().unwrap().iter();
            variants
                .map(|variant| variant["value"].as_f64().unwrap())
                .collect()
        };
        assert_eq!(
            prices(&campaign["proposal"]["variants"]),
            prices(&created["candidates"])
        );

        assert_says(&operator, "status", "The campaign on slogan cannot go on");
    });
}
