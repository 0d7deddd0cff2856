//! Timed changes in the forms that the generated stories do not draw, and what their reviews say.

use featureops_core::access::caller;
use featureops_proto::log::entry::Command;
use featureops_proto::log::reply::Result as Reply;
use featureops_proto::log::{CancelSchedule, CreateSchedule};
use featureops_proto::v1::schedule::State as Phase;
use featureops_proto::v1::{GetScheduleRequest, Schedule};
use featureops_simulation::story::{HOUR, Person, Story};

use crate::stories::{assert_says, users_in_country_with};

const ITALY: &str = r#"--for 'country = "IT"'"#;
const SPAIN: &str = r#"--for 'country = "ES"'"#;

/// Of 20 users each in Italy, Spain and Japan.
fn served(caller: &Person<'_>, flag: &str) -> [usize; 3] {
    ["IT", "ES", "JP"].map(|country| users_in_country_with(caller, country, flag, 20))
}

#[test]
fn a_review_warns_only_of_what_it_does_to_a_pending_step() {
    Story::play(1, |story| {
        let operator = story.operator();
        let warnings = |line: &str| {
            operator.json(&format!("{line} --dry-run"))["review"]["warnings"].to_string()
        };
        operator.run("flag create gift");
        operator.run(&format!("flag on gift {ITALY} --share 50% --until +9h"));
        assert_eq!(warnings(&format!("flag on gift {SPAIN}")), "null");
        assert_eq!(warnings(&format!("flag on gift {ITALY}")), "null");
        assert_says(&warnings("flag on gift"), "This cancels an end");
        assert_eq!(
            warnings(&format!("flag on gift {ITALY} --until +20h")),
            "null"
        );

        assert_says(
            &warnings(r#"flag on gift --for 'country in ["IT", "ES"]' --share 50%"#),
            "still runs",
        );

        assert_says(
            &warnings(&format!("rollout start gift {ITALY} --by-time")),
            "stops this rollout",
        );

        operator.run("flag create card");
        operator.run("flag on card --share 30% --at +1h");
        assert_says(
            &warnings("flag on card --share 70%"),
            "will then lower a share",
        );

        operator.run(&format!("flag off gift {SPAIN}"));
        operator.run("flag on gift --at +2h");
        assert_says(
            &warnings(&format!("flag on gift {SPAIN} --restore")),
            "will then reach more users",
        );

        assert_says(
            &warnings(&format!("flag on gift {ITALY} --share 5%")),
            "will fail",
        );
    });
}

#[test]
fn an_end_finds_its_audience_in_an_edited_list() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create widened");
        operator.run(&format!("flag on widened {ITALY} --until +2h"));
        operator.run(r#"flag set widened --update --rule 'country in ["IT", "ES"] -> on'"#);
        operator.run("flag create divided");
        operator.run(r#"flag on divided --for 'country in ["IT", "ES"]' --until +2h"#);
        operator.run(&format!("flag on divided {SPAIN} --share 70%"));
        story.skip(3 * HOUR);
        assert_eq!(served(&operator, "widened"), [0, 20, 0]);
        assert_eq!(served(&operator, "divided"), [0, 0, 0]);

        operator.run(&format!("flag on divided {SPAIN}"));
        assert_eq!(
            operator.json("flag get divided")["rules"][0]["id"],
            "rule-3"
        );
    });
}

#[test]
fn the_end_of_an_exclusion_wakes_no_rule_of_a_flag_that_was_off() {
    Story::play(1, |story| {
        let operator = story.operator();
        // Both exclusions end after the release: one as planned, and one because a kill switch delays it.
        for (flag, hours) in [("card", 5), ("gift", 2)] {
            operator.run(&format!("flag create {flag}"));
            operator.run(&format!("flag on {flag} {ITALY}"));
            operator.run(&format!("flag off {flag}"));
            operator.run(&format!("flag on {flag} {SPAIN} --until +4h"));
            operator.run(&format!("flag off {flag} {ITALY} --until +{hours}h"));
        }
        operator.run("trip gift --reason errors");
        story.skip(6 * HOUR);
        operator.run("resume gift --reason fixed");
        story.skip(HOUR);
        assert_eq!(served(&operator, "card"), [0; 3]);
        assert_eq!(served(&operator, "gift"), [0; 3]);
        assert_eq!(operator.json("flag get gift")["disabled"], true);
    });
}

#[test]
fn an_end_returns_to_the_earlier_variant_and_spares_a_colleagues() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create theme --variant plain --variant on --variant winter");
        operator.run(&format!("flag on theme {ITALY} --variant on"));
        for audience in [ITALY, SPAIN] {
            operator.run(&format!(
                "flag on theme {audience} --variant winter --until +2h"
            ));
        }
        operator.run(&format!("flag on theme {SPAIN} --variant on"));
        assert_eq!(served(&operator, "theme"), [0, 20, 0]);
        story.restart_after(HOUR);
        story.skip(2 * HOUR);
        assert_eq!(served(&operator, "theme"), [20, 20, 0]);
    });
}

#[test]
fn a_share_of_a_new_variant_leaves_the_rest_of_its_audience_as_it_is() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create theme --variant plain --variant on --variant winter");
        operator.run(&format!("flag on theme {ITALY} --variant on"));
        for (share, rest) in [(25, 0.75), (50, 0.5)] {
            let change = operator.json(&format!(
                "flag on theme {ITALY} --variant winter --share {share}%"
            ));
            assert_eq!(change["review"]["audiences"][0]["after"]["on"], rest);
        }
    });
}

#[test]
fn a_promotion_that_would_lose_an_end_is_refused() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.working_in("staging").run("flag create gift");
        operator
            .working_in("staging")
            .run("flag on gift --until +1d");
        let promotion = "environment promote --from staging --to production";
        assert_says(
            &operator.run(&format!(
                "change submit --reason test --dry-run -- {promotion}"
            )),
            "The copy does not end",
        );
        assert_says(&operator.attempt(promotion).stderr, "The copy does not end");
        assert_eq!(served(&operator, "gift"), [0; 3]);
    });
}

#[test]
fn an_export_loses_no_end_unless_that_is_confirmed() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create gift");
        let exported = operator.attempt("export");
        assert_eq!(exported.stderr, "");
        let path = story.file("flags/flags.yaml", exported.stdout.as_str());
        let folder = path.trim_end_matches("/flags.yaml");
        operator.run(&format!("apply {folder}"));

        operator.run("flag on gift --until +1d");
        let refused = operator.attempt("export");
        assert_eq!((refused.exit_code, refused.stdout.as_str()), (4, ""));
        assert_says(
            &refused.stderr,
            "flag gift has a timed change in production",
        );
        let confirmed = operator.json("export --yes");
        assert_eq!(confirmed["flags"]["gift"]["defaultVariant"], "on");

        operator.run(&format!("export --into {folder}"));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), exported.stdout);
    });
}

#[test]
fn a_sentence_stores_its_intent_too() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create gift");
        operator.run("ask --yes 'enable gift for 30% of all users for 3 hours'");
        operator.run(&format!("flag on gift {SPAIN}"));
        operator.run("flag on gift");
        story.skip(4 * HOUR);
        assert_eq!(served(&operator, "gift"), [0, 20, 0]);
    });
}

#[test]
fn a_ship_keeps_prerequisites_also_under_jsonlogic() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create wallet");
        operator.run(r#"flag on wallet --for 'country != "JP"'"#);
        operator.run("flag create gift");
        let logic = r#"{"if": [{"==": [{"var": "country"}, "ES"]}, "off", null]}"#;
        operator.run(&format!(
            "flag set gift --update --prerequisite wallet=on --targeting '{logic}'"
        ));
        operator.run("experiment run gift --metric order --name first");
        operator.run("experiment stop first --ship on");
        assert_eq!(served(&operator, "gift"), [20, 0, 0]);
    });
}

/// Replaces a flag's pending schedules by ones without an intent, as earlier releases stored them. Returns their names.
fn store_without_intents(story: &Story, flag: &str) -> Vec<String> {
    let host = story.host();
    let propose = |schedule: &Schedule, command| {
        let entry = caller::entry(schedule.author.clone().unwrap(), command);
        let (_, reply) = story.block_on(host.replica.propose(&entry)).unwrap();
        assert!(matches!(reply.result, Some(Reply::Done(_))), "{reply:?}");
    };
    let pending = || {
        host.replica
            .read(|state| state.pending_schedules("production", flag))
    };

    let schedules = pending();
    // Cancelling a start also cancels its end.
    while let Some(schedule) = pending().first() {
        let cancel = CancelSchedule {
            name: schedule.name.clone(),
            ..CancelSchedule::default()
        };
        propose(schedule, Command::CancelSchedule(cancel));
    }

    let mut names = Vec::new();
    for schedule in schedules {
        let name = schedule.name.replace("/change-", "/change-9000");
        let create = CreateSchedule {
            schedule: Some(Schedule {
                name: name.clone(),
                intent: None,
                ..schedule.clone()
            }),
        };
        propose(&schedule, Command::CreateSchedule(create));
        names.push(name);
    }
    names
}

#[test]
fn a_schedule_without_an_intent_does_what_was_reviewed_or_fails_visibly() {
    Story::play(1, |story| {
        let operator = story.operator();
        let schedule = |flag: &str, options: &str| {
            operator.run(&format!("flag on {flag} {options}"));
            store_without_intents(story, flag).remove(0)
        };
        for flag in ["renumbered", "replaced", "gated", "raised", "wallet"] {
            operator.run(&format!("flag create {flag}"));
        }
        schedule("renumbered", &format!("{ITALY} --at +1h --until +3h"));
        operator.run(&format!("flag on renumbered {SPAIN}"));
        operator.run(&format!("flag on replaced {ITALY} --share 10%"));
        let replaced = schedule("replaced", &format!("{ITALY} --at +1h"));
        operator.run(r#"flag set replaced --update --rule 'country = "ES" -> off' --yes"#);
        let gated = schedule("gated", "--at +1h");
        operator.run("flag on wallet");
        operator.run("flag set gated --update --prerequisite wallet=on --yes");
        let raised = schedule("raised", "--share 30% --until +3h");
        operator.run("flag on raised --yes");

        story.skip(5 * HOUR);
        assert_eq!(
            ["renumbered", "replaced", "gated"].map(|flag| served(&operator, flag)),
            [[0, 20, 0], [0; 3], [0; 3]]
        );

        let failure = |name| {
            let schedule = operator.call(GetScheduleRequest { name }).unwrap();
            assert_eq!(schedule.state(), Phase::Failed, "{schedule:?}");
            schedule.reason
        };
        assert_says(&failure(replaced), "is for other users now");
        assert_says(&failure(gated), "has gained a prerequisite");
        assert_ne!(failure(raised), "");
    });
}
