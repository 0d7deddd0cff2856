//! A team's rules give one verdict, whichever command carries a change and however many teams it concerns.

use featureops_simulation::story::{HOUR, MINUTE, Person, Story};
use serde_json::json;

use crate::stories::matrix::doors::mcp;
use crate::stories::{assert_says, users_with};

const USERS: usize = 200;
const NOT_PERMITTED: u8 = 9;

/// Plays a story with an admin and `mia`, who edits only for the team that owns `tiles`. Another team owns `emoji`.
fn play(steps: impl FnOnce(&Story, &Person<'_>, &Person<'_>) + Send) {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let mia = admin.invite("mia", "--role edit/teams");
        for line in [
            "environment set staging",
            "team set maps --member mia",
            "team set chat",
            "flag create tiles --team maps",
            "flag create emoji --team chat",
        ] {
            admin.run(line);
        }
        steps(story, &admin, &mia);
    });
}

#[test]
fn archiving_one_flag_of_a_sale_lets_the_other_end_on_time() {
    play(|story, admin, mia| {
        admin.run("flag on emoji --share 20%");
        let before = users_with(admin, "emoji", USERS);
        let end = story.now_ms() / 1_000 + 3 * 3_600;
        admin.run(&format!(
            "change submit --reason Fair -- flag on tiles --until {end} + flag on emoji --until {end}"
        ));
        mia.confirming().run("flag archive tiles");
        assert_eq!(users_with(admin, "emoji", USERS), USERS);

        story.skip(4 * HOUR);
        story.wait(MINUTE);
        assert_eq!(users_with(admin, "emoji", USERS), before);
        assert_says(&admin.run("status"), "tiles was not taken back");
    });
}

#[test]
fn a_member_fails_a_joint_launch_in_the_open_but_cannot_cancel_it() {
    play(|story, admin, mia| {
        admin
            .run("change submit --id fair --reason Fair --at +3h -- flag on tiles + flag on emoji");
        let listed = mia.json("schedule list --flag tiles");
        let part = &listed["schedules"][0];
        assert_eq!(part["description"], "Turn on tiles for all users. Fair");

        for line in [
            format!("schedule cancel {}", part["name"]),
            "change cancel fair".to_owned(),
        ] {
            let refused = mia.confirming().attempt(&line);
            assert_eq!(refused.exit_code, NOT_PERMITTED, "{line}");
            assert_says(&refused.stderr, "you may not edit");
        }

        mia.run("flag off tiles");
        story.skip(4 * HOUR);
        story.wait(MINUTE);
        assert_eq!(users_with(admin, "emoji", USERS), 0);
        assert_eq!(admin.json("change show fair")["state"], "FAILED");
        assert_says(&admin.run("status"), "change show fair");
    });
}

#[test]
fn in_a_freeze_an_agent_reverts_exactly_to_the_shares_that_it_may_write() {
    for (version, share, is_allowed) in [(2, 15, true), (3, 80, false)] {
        for line in [
            format!("flag revert tiles --to {version}"),
            format!("flag on tiles --share {share}%"),
        ] {
            play(|_, admin, _| {
                let agent = admin.invite("tidy", "--role agent");
                for step in [15, 80, 40] {
                    admin.run(&format!("flag on tiles --share {step}%"));
                }
                admin.run("freeze add --for 1d --reason Fair");
                let before = users_with(admin, "tiles", USERS);

                agent.confirming().attempt(&line);
                let after = users_with(admin, "tiles", USERS);
                assert!(after <= before, "{line}");
                assert_eq!(after < before, is_allowed, "{line}");
            });
        }
    }
}

#[test]
fn whoever_edits_only_staging_requests_a_change_through_every_door() {
    const SENTENCE: &str = "turn on tiles for 30% of users";
    for policy in ["--require-approval", "--require-approval=false"] {
        play(|story, admin, _| {
            let tester = admin.invite("tester", "--role view --role edit@staging");
            admin.run(&format!("change policy {policy}"));

            tester.run("flag on tiles --share 30% --reason Fair");
            tester.run("change submit --reason Fair -- flag on tiles --share 30%");
            tester.run(&format!("ask '{SENTENCE}' --yes"));
            tester
                .working_in("staging")
                .run(&format!("ask '{SENTENCE} in production' --yes"));
            let address = mcp::start_server(story, &tester);
            let arguments = json!({"text": SENTENCE, "reason": "Fair"});
            mcp::call_tool(story, &tester, &address, "queue_change", &arguments);

            let listed = admin.json("change list");
            let changes = listed["changes"].as_array().unwrap().iter();
            let pending = changes.filter(|change| change["state"] == "PENDING");
            assert_eq!(pending.count(), 5, "{policy}: {listed}");
            assert_eq!(users_with(admin, "tiles", USERS), 0);

            // A kill switch cannot be requested.
            let refused = tester.attempt("ask 'kill tiles' --yes");
            assert_eq!(refused.exit_code, NOT_PERMITTED);
        });
    }
}

#[test]
fn every_creator_chooses_one_of_their_teams_or_is_refused_before_the_flag_exists() {
    for rights in [
        "--role edit/teams",
        "--role view --role edit@staging",
        "--role view --role edit@staging/teams",
        "--role edit --in staging",
        "--role edit --flags pins",
    ] {
        play(|_, admin, _| {
            let noor = admin.invite("noor", rights);
            admin.run("team set maps --member noor");
            admin.run("team set routes --member noor");
            let creator = noor.working_in("staging");
            let admin = admin.working_in("staging");

            for option in ["--dry-run", ""] {
                let refused = creator.attempt(&format!("flag create pins --team chat {option}"));
                assert_eq!(refused.exit_code, NOT_PERMITTED, "{rights} {option}");
            }
            creator.run("flag create pins --team routes --dry-run");
            assert_ne!(admin.attempt("flag get pins").exit_code, 0, "{rights}");

            creator.run("flag create pins --team routes");
            assert_eq!(admin.json("flag get pins")["team"], "routes", "{rights}");

            // The choice is made once, and only for the creator's own flag.
            for line in [
                "team assign maps --flag pins",
                "team assign routes --flag tiles",
            ] {
                assert_eq!(noor.attempt(line).exit_code, NOT_PERMITTED, "{rights}");
            }
        });
    }
}

#[test]
fn requiring_approval_names_the_launches_that_still_run() {
    play(|story, admin, mia| {
        mia.run("flag on tiles --at +3h");
        let answer = admin.run("change policy --require-approval");
        assert_says(&answer, "of tiles still runs at");

        story.skip(4 * HOUR);
        story.wait(MINUTE);
        assert_eq!(users_with(admin, "tiles", USERS), USERS);
    });
}
