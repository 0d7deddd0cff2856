//! Changes that start, advance or end by themselves.

use featureops_proto::v1;
use featureops_simulation::story::{DAY, HOUR, MINUTE, Person, Story};

use super::{assert_says, users_in_country_with, users_with};

const USERS: usize = 40;

#[track_caller]
fn assert_state(reader: &Person<'_>, change: &str, state: &str) {
    assert_eq!(
        reader.json(&format!("change show {change}"))["state"],
        state
    );
}

#[test]
fn an_approved_end_outlasts_a_freeze_and_its_authors_rights() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role edit --role operate");
        let approver = admin.invite("approver", "--role approve");
        admin.run("flag create trial");
        admin.run("flag create paused");
        admin.run("flag on paused");
        admin.run("change policy --require-approval");
        for line in ["flag off paused --until +1d", "flag on trial --until +2d"] {
            let change = author.json(&format!("{line} --reason test"));
            approver.run(&format!("change approve {}", change["name"]));
        }

        author.run("freeze add --for 30d --reason holidays");
        admin.run("token update author --role view");
        assert_eq!(users_with(&admin, "trial", USERS), USERS);

        story.skip(2 * DAY + MINUTE);
        assert_eq!(users_with(&admin, "trial", USERS), 0);
        assert_eq!(users_with(&admin, "paused", USERS), 0);
    });
}

/// Replaces the flag's rules for a day, as the console's editor does.
fn set_rules_for_a_day(story: &Story, key: &str, rules: Vec<v1::Rule>) {
    use v1::ask_step::Request;

    let name = format!("environments/production/flags/{key}");
    let flag = v1::Flag {
        name: name.clone(),
        rules,
        ..Default::default()
    };
    let paths = vec!["rules".to_owned()];
    let write = featureops_proto::internal::flag::set_fields(flag, paths, String::new());
    let end = v1::EditFlagRequest {
        name,
        edit: None,
        end_time: Some(featureops_proto::timestamp(story.now_ms() + 86_400_000)),
    };

    let step = |request| v1::AskStep {
        description: String::new(),
        request: Some(request),
    };
    let change = v1::ChangeRequest {
        name: format!("environments/production/changes/{key}"),
        operations: vec![step(Request::SetFlag(write)), step(Request::EditFlag(end))],
        ..Default::default()
    };
    let request = v1::SubmitChangeRequest {
        change: Some(change),
        ..Default::default()
    };
    story.operator().call(request).unwrap();
}

#[test]
fn the_end_of_an_edit_restores_the_rules_unless_that_gives_users_the_flag_in_a_freeze() {
    for is_frozen in [false, true] {
        Story::play(1, |story| {
            let operator = story.operator();
            let has_flag = |key: &str| users_with(&operator, key, USERS) == USERS;
            operator.run("flag create added");
            operator.run("flag create removed");
            operator.run("flag set removed --update --rule 'all: always -> on'");

            let everyone = v1::Rule {
                id: "all".to_owned(),
                serve: Some(v1::rule::Serve::Variant("on".to_owned())),
                ..Default::default()
            };
            set_rules_for_a_day(story, "added", vec![everyone]);
            set_rules_for_a_day(story, "removed", Vec::new());
            assert!(has_flag("added") && !has_flag("removed"));

            if is_frozen {
                operator.run("freeze add --for 30d --reason holidays");
            }
            story.skip(DAY + MINUTE);
            assert!(!has_flag("added"));
            assert_eq!(has_flag("removed"), !is_frozen);
        });
    }
}

#[test]
fn a_freeze_holds_an_end_that_hands_users_to_a_rule_behind_it() {
    const LIMIT: &str = r#"country = "JP" -> split on=50%,off=50%"#;
    Story::play(1, |story| {
        let operator = story.operator();
        let in_japan = |key: &str| users_in_country_with(&operator, "JP", key, USERS);
        let parse = |text: &str, id: &str| featureops_text::rule::parse_rule(text, id).unwrap();
        for (key, behind) in [
            ("shadowing", r#"country in ["JP", "KR"] -> on"#),
            ("apart", r#"country = "KR" -> on"#),
        ] {
            operator.run(&format!("flag create {key}"));
            operator.run(&format!(
                "flag set {key} --update --rule 'behind: {behind}'"
            ));
            let rules = vec![parse(LIMIT, "limit"), parse(behind, "behind")];
            set_rules_for_a_day(story, key, rules);
        }
        let limited = in_japan("shadowing");
        assert!((1..USERS).contains(&limited), "{limited}");
        assert_ne!(in_japan("apart"), 0);

        operator.run("freeze add --for 2d --reason holidays");
        story.skip(DAY + MINUTE);
        assert_eq!(in_japan("shadowing"), limited);
        assert_eq!(in_japan("apart"), 0);

        story.skip(DAY);
        story.wait(MINUTE);
        assert_eq!(in_japan("shadowing"), USERS);
    });
}

#[test]
fn a_freeze_holds_an_end_that_returns_users_to_another_variant() {
    const JAPAN: &str = r#"--for 'country = "JP"'"#;
    Story::play(1, |story| {
        let operator = story.operator();
        let in_japan = |key: &str| users_in_country_with(&operator, "JP", key, USERS);
        for key in ["swapped", "launched"] {
            operator.run(&format!(
                "flag create {key} --variant plain --variant on --variant winter"
            ));
        }
        operator.run(&format!("flag on swapped {JAPAN} --variant on"));
        operator.run(&format!(
            "flag on swapped {JAPAN} --variant winter --until +1d"
        ));
        operator.run(&format!(
            "flag on launched {JAPAN} --variant on --until +1d"
        ));
        assert_eq!(in_japan("launched"), USERS);

        operator.run("freeze add --for 2d --reason holidays");
        story.skip(DAY + MINUTE);
        assert_eq!(in_japan("swapped"), 0);
        assert_eq!(in_japan("launched"), 0);

        story.skip(DAY);
        story.wait(MINUTE);
        assert_eq!(in_japan("swapped"), USERS);
    });
}

#[test]
fn a_scheduled_decrease_runs_in_a_freeze_although_its_flag_has_changed_since() {
    Story::play(1, |story| {
        let operator = story.operator();
        let served =
            |country: &str, key: &str| users_in_country_with(&operator, country, key, USERS);
        for key in ["banner", "checkout", "wallet"] {
            operator.run(&format!("flag create {key}"));
        }
        operator.run(r#"flag on banner --for 'country = "JP"'"#);
        operator.run(r#"flag on banner --for 'country = "JP"' --share 50% --at +1h"#);
        operator.run(r#"flag on banner --for 'country = "FR"'"#);

        // The rules that the exclusion has stored would give Japan its whole share again.
        operator.run(r#"flag on checkout --for 'country = "JP"'"#);
        operator.run(r#"flag on checkout --for 'country = "KR"'"#);
        operator.run(r#"flag off checkout --for 'country = "KR"' --at +1h"#);
        operator.run(r#"flag on checkout --for 'country = "JP"' --share 50%"#);
        operator.run("flag set wallet --update --prerequisite checkout=on --rule 'always -> on'");
        assert_eq!(served("KR", "wallet"), USERS);

        operator.run("freeze add --for 1d --reason holidays");
        story.skip(HOUR + MINUTE);
        story.wait(MINUTE);
        assert!((1..USERS).contains(&served("JP", "banner")));
        assert_eq!(served("FR", "banner"), USERS);
        assert_eq!(served("KR", "wallet"), 0);
    });
}

#[test]
fn the_end_of_an_edit_never_raises_a_share_that_a_colleague_has_lowered() {
    Story::play(1, |story| {
        let operator = story.operator();
        let rule =
            |percent: u32| format!("all: always -> split on={percent}%,off={}%", 100 - percent);

        // The edit goes from 50% to 90%. Each flag has the colleague's share, and the one that the end must leave.
        let flags = [("stopped", 0, 0), ("cut", 20, 20), ("trimmed", 70, 50)];
        let mut expected = Vec::new();
        for (key, lowered, left) in flags {
            let set_share = |percent: u32| {
                operator.run(&format!(
                    "flag set {key} --update --rule '{}'",
                    rule(percent)
                ));
            };
            operator.run(&format!("flag create {key}"));
            set_share(left);
            expected.push(users_with(&operator, key, USERS));

            set_share(50);
            let raised = featureops_text::rule::parse_rule(&rule(90), "all").unwrap();
            set_rules_for_a_day(story, key, vec![raised]);
            set_share(lowered);
        }

        story.skip(DAY + MINUTE);
        let served = flags.map(|(key, _, _)| users_with(&operator, key, USERS));
        assert_eq!(expected, served);
        for (key, _, _) in flags {
            assert_state(&operator, key, "APPLIED");
        }
    });
}

#[test]
fn a_failed_end_shows_in_everyones_inbox() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role edit");
        let viewer = admin.invite("viewer", "--role view");
        admin.run("flag create cart");
        admin.run("flag on cart");
        let change = author.json("flag off cart --until +5h");
        admin.run("token update author --role view");

        story.skip(6 * HOUR);
        assert_says(&viewer.run("status"), "cart was not taken back");
        assert_says(
            &admin.run(&format!("change show {}", change["name"])),
            "Its end failed",
        );
    });
}

#[test]
fn time_advances_a_rollout_a_pause_stops_it_and_cancelling_takes_it_back() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create cart");
        operator.run("rollout start cart --by-time --stages 10:1h,50:3h,100");
        story.skip(2 * HOUR);
        assert_eq!(operator.json("rollout status cart")["basisPoints"], 5_000);

        operator.run("rollout pause cart --reason holiday");
        story.skip(DAY);
        assert_says(&operator.run("rollout status cart"), "holiday");
        assert_eq!(operator.json("rollout status cart")["basisPoints"], 5_000);

        operator.run("rollout cancel cart");
        assert_eq!(users_with(&operator, "cart", 400), 0);
        assert_eq!(operator.json("flag get cart").get("rules"), None);
    });
}

#[test]
fn an_edit_ends_and_leaves_later_edits() {
    Story::play(1, |story| {
        let operator = story.operator();
        let served =
            || ["DE", "US"].map(|country| users_in_country_with(&operator, country, "sale", 100));
        operator.run("flag create sale");
        operator.run(r#"flag on sale --for 'country = "DE"' --until +5h"#);
        operator.run(r#"flag on sale --for 'country = "US"'"#);
        assert_eq!(served(), [100, 100]);
        story.skip(6 * HOUR);
        assert_eq!(served(), [0, 100]);
    });
}

#[test]
fn a_timed_change_applies_whole_or_not_at_all() {
    Story::play(1, |story| {
        let operator = story.operator();
        for flag in ["a", "b", "c", "d"] {
            operator.run(&format!("flag create {flag}"));
        }
        operator.run("change submit --id first --reason test --at +5h -- flag on a + flag on b");
        operator.run("change submit --id second --reason test --at +5h -- flag on c + flag on d");
        operator.run("flag archive b --yes");
        let listed = operator.json("schedule list --flag d");
        let [part] = listed["schedules"].as_array().unwrap().as_slice() else {
            panic!("{listed}")
        };
        operator.run(&format!("schedule cancel {}", part["name"]));

        story.skip(6 * HOUR);
        assert_state(&operator, "first", "FAILED");
        assert_state(&operator, "second", "CANCELLED");
        assert_eq!(
            ["a", "c"].map(|flag| users_with(&operator, flag, USERS)),
            [0, 0]
        );

        assert_eq!(operator.json("schedule list").get("schedules"), None);
    });
}

#[test]
fn a_share_that_hides_a_scheduled_default_says_so() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create sale");
        operator.run(
            "change submit --id raw --reason test --at +8h -- flag set sale --update --default on",
        );
        assert_says(
            &operator.run("flag on sale --share 40%"),
            "which a rule for everyone hides",
        );

        story.skip(9 * HOUR);
        assert_says(
            &operator.run("status"),
            "change of sale did not take full effect",
        );

        assert_says(
            &operator.run("change show raw"),
            "a rule for everyone hides that",
        );
    });
}

#[test]
fn an_experiment_that_outlasts_a_scheduled_end_says_so() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set visit --kind count");
        operator.run("flag create banner");
        let change = operator.json("flag on banner --until +8h --reason test");
        operator.run("experiment run banner --metric visit --name banner");

        story.skip(9 * HOUR);
        assert_says(
            &operator.run("status"),
            "change of banner did not take full effect",
        );
        assert_says(
            &operator.run(&format!("change show {}", change["name"])),
            "stop the experiment",
        );
    });
}

#[test]
fn only_an_approved_launch_outlives_its_author() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role member --role edit");
        let reviewer = admin.invite("reviewer", "--role member --role edit --role approve");
        let sole_member = admin.invite("sole-member", "--role member --role edit --role approve");
        let lead = admin.invite("lead", "--role edit --role approve");
        admin.run("team set pay --member author --reviewer reviewer --require-reviewer");
        admin.run("team set search --reviewer sole-member");
        author.run("flag create checkout");
        sole_member.run("flag create ranking");
        author.run("change submit --id launch --request-approval --reason test --at +6h -- flag on checkout");
        sole_member.run("change submit --id alone --reason test --at +6h -- flag on ranking");
        reviewer.run("change approve launch");
        admin.run("token revoke author");
        admin.run("token revoke sole-member");

        story.skip(7 * HOUR);
        assert_state(&admin, "launch", "APPLIED");
        assert_state(&admin, "alone", "FAILED");
        let status = lead.json("status");
        let kinds: Vec<_> = status["inbox"]["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| &item["kind"])
            .collect();

        assert_eq!(kinds, ["FAILED_CHANGE"]);
    });
}

#[test]
fn a_launch_that_would_reach_nobody_is_cancelled_or_fails() {
    Story::play(1, |story| {
        let operator = story.operator();
        for flag in ["told", "direct"] {
            operator.run(&format!("flag create {flag}"));
            operator.run(&format!(
                "change submit --id {flag} --reason test --at +6h -- flag on {flag} --share 60%"
            ));
        }

        assert_says(
            &operator.run("flag off told"),
            "cancel the scheduled change",
        );

        operator.run("flag set direct --update --off");

        story.skip(7 * HOUR);
        assert_state(&operator, "told", "CANCELLED");
        assert_state(&operator, "direct", "FAILED");
        let status = operator.json("status");
        assert_says(
            status["inbox"]["items"][0]["detail"].as_str().unwrap(),
            "nobody would have got it",
        );
    });
}
