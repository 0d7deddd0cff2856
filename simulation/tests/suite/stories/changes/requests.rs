//! What people can request, who approves it, and what the reviewer is told.

use featureops_simulation::story::{Person, Story};
use serde_json::json;

use crate::stories::{assert_says, users_in_country_with, users_with};

const NOT_PERMITTED: u8 = 9;

/// A team that owns the flag of its name. Returns its member and its reviewer.
fn team<'a>(admin: &Person<'a>, name: &str) -> (Person<'a>, Person<'a>) {
    admin.run(&format!(
        "team set {name} --member {name}-member --reviewer {name}-reviewer"
    ));
    let member = admin.invite(&format!("{name}-member"), "--role member --role edit");
    member.run(&format!("flag create {name}"));
    (
        member,
        admin.invite(&format!("{name}-reviewer"), "--role member --role approve"),
    )
}

#[test]
fn a_shared_segment_changes_once_each_of_its_teams_has_approved() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let [(author, maps), (_, chat), (latecomer, ads)] =
            ["maps", "chat", "ads"].map(|name| team(&admin, name));
        admin.run(r#"segment set pilot --clause 'country = "IT"'"#);
        admin.run("flag on maps --for 'in-segment(pilot)'");
        admin.run("flag on chat --for 'in-segment(pilot)'");
        let edit = r#"segment set pilot --clause 'country = "ES"'"#;
        assert_says(&author.attempt(edit).stderr, "change submit");
        let request = author.json(&format!("change submit --id spain --reason test -- {edit}"));
        assert_eq!(request["awaitedTeams"], json!(["chat", "maps"]));

        assert_eq!(ads.attempt("change approve spain").exit_code, NOT_PERMITTED);
        assert_says(&maps.run("change approve spain"), "the team chat");
        assert_says(
            &maps.attempt("change approve spain").stderr,
            "approved this change already",
        );

        latecomer.run("flag on ads --for 'in-segment(pilot)'");
        assert_eq!(
            chat.json("change approve spain")["awaitedTeams"],
            json!(["ads"])
        );

        assert_eq!(users_in_country_with(&admin, "ES", "chat", 1), 0);
        ads.run("change approve spain");
        assert_eq!(users_in_country_with(&admin, "ES", "chat", 1), 1);
    });
}

#[test]
fn a_member_requests_the_resume_of_their_own_flag_only() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let [(member, reviewer), (outsider, other_reviewer)] =
            ["maps", "chat"].map(|name| team(&admin, name));
        member.run("flag on maps");
        member.run("trip maps --reason errors");
        assert_says(
            &member.attempt("trip maps --reason errors").stderr,
            "already stopped by the kill switch",
        );
        assert_says(
            &member.attempt("resume maps --reason fixed").stderr,
            "to request it",
        );

        let request = "change submit --id back --reason fixed -- resume maps --reason fixed";
        assert_eq!(outsider.attempt(request).exit_code, NOT_PERMITTED);
        member.run(request);
        for approver in [other_reviewer, admin.invite("stranger", "--role approve")] {
            assert_eq!(
                approver.attempt("change approve back").exit_code,
                NOT_PERMITTED
            );
        }

        assert_eq!(users_with(&admin, "maps", 1), 0);
        reviewer.run("change approve back");
        assert_eq!(users_with(&admin, "maps", 1), 1);
    });
}

#[test]
fn a_rejected_request_is_amended_with_its_comments() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let (member, reviewer) = team(&admin, "maps");
        member.run("change submit --id launch --reason test --request-approval -- flag on maps");
        reviewer.run("change comment launch 'Who is on call?'");
        reviewer.run("change reject launch --comment 'Start smaller'");
        let amended = member
            .run("change submit --id launch --replace --reason test -- flag on maps --share 5%");
        for text in [
            "5% of all users",
            "Who is on call?",
            "Start smaller",
            "Nothing has changed yet",
        ] {
            assert_says(&amended, text);
        }
    });
}

#[test]
fn an_editor_of_a_prefix_starts_an_experiment_but_changes_no_shared_metric() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let editor = admin.invite("editor", "--role edit --flags maps");
        editor.run("flag create maps-zoom");
        editor
            .run(r#"experiment run maps-zoom --metric search --name zoom --for 'country = "IT"'"#);
        assert_eq!(admin.json("experiment get zoom")["state"], "RUNNING");
        let draft =
            "experiment create next --flag maps-zoom --arm off --arm on --primary-metric search";
        let refused = editor.attempt(&format!(
            "change submit --reason test -- metric set search --update --kind count + {draft}"
        ));
        assert_eq!(refused.exit_code, NOT_PERMITTED, "{refused:?}");
    });
}

#[test]
fn the_reviewer_of_an_import_reads_its_warnings() {
    Story::play(1, |story| {
        let operator = story.operator();
        let export = |last: &str, strategy: &str| {
            let feature = |name, strategy| json!({"name": name, "enabled": true, "strategies": [{"name": strategy}]});
            story.file(
                "export.json",
                json!({"version": 2, "features": [feature("maps", "default"), feature(last, strategy)]})
                    .to_string(),
            )
        };

        operator.run(&format!("flag import {}", export("dropped", "default")));
        operator.run("change policy --require-approval");
        let import = format!(
            "flag import {} --strict=false",
            export("regional", "byRegion")
        );
        assert_eq!(operator.attempt(&import).exit_code, NOT_PERMITTED);
        operator.run(&format!(
            "change submit --id sync --reason test -- {import}"
        ));
        for text in [
            operator.run(&format!("{import} --dry-run")),
            operator.run("change show sync"),
        ] {
            assert_says(&text, "flags.regional: skipped");
            assert_says(&text, "still served here: dropped");
        }

        assert_says(
            &operator.run("change policy"),
            "production requires approval",
        );
    });
}
