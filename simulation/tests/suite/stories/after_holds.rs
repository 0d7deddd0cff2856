//! What waited for a hold goes on as it was planned, and the answers say so.

use featureops_proto::timestamp;
use featureops_simulation::story::{HOUR, MINUTE, Person, SECOND, Story};

use super::{assert_says, users_in_country_with, users_with};

const USERS: usize = 50;
const ITALY: &str = r#"--for 'country = "IT"'"#;
const NORWAY: &str = r#"--for 'country = "NO"'"#;

/// Gives an audience a ramp from 0% between two hours from now.
fn set_ramp(story: &Story, flag: &str, audience: &str, hours: [i64; 2]) {
    let now_ms = story.now_ms() / 1_000 * 1_000;
    let [start, end] = hours.map(|hour| timestamp(now_ms + hour * 3_600_000));
    let rule = format!(r#"{audience} -> ramp on from 0% at "{start}" to 100% at "{end}" else off"#);
    let operator = story.operator().confirming();
    operator.run(&format!("flag set {flag} --update --rule '{rule}'"));
}

/// All that a command prints, which must succeed.
fn answer(operator: &Person<'_>, line: &str) -> String {
    let output = operator.attempt(line);
    assert_eq!(output.exit_code, 0, "{}", output.stderr);
    format!("{}{}", output.stdout, output.stderr)
}

#[test]
fn a_held_end_does_not_undo_a_later_decrease() {
    Story::play(1, |story| {
        let operator = story.operator().confirming();
        for flag in ["chat", "maps"] {
            operator.run(&format!("flag create {flag}"));
            operator.run(&format!("flag on {flag}"));
        }
        operator.run("flag off chat --until +1h");
        operator.run("flag off chat --at +2h");
        operator.run(&format!("flag off maps {ITALY} --until +1h"));
        operator.run(&format!("flag off maps {ITALY} --at +2h --until +8h"));
        operator.run("freeze add --for 4h --reason Audit");

        story.skip(3 * HOUR);
        operator.run("flag set chat --update --description Retired");
        story.skip(2 * HOUR);
        story.wait(MINUTE);
        assert_eq!(users_with(&operator, "chat", USERS), 0);
        assert_eq!(users_in_country_with(&operator, "IT", "maps", USERS), 0);

        story.skip(4 * HOUR);
        assert_eq!(users_with(&operator, "chat", USERS), 0);
        assert_eq!(users_in_country_with(&operator, "IT", "maps", USERS), USERS);
    });
}

#[test]
fn a_held_launch_outlasts_the_decreases_that_pass_it() {
    Story::play(1, |story| {
        let operator = story.operator().confirming();
        operator.run("flag create maps");
        operator.run("flag on maps --share 10%");
        operator.run("flag on maps --at +1h");
        operator.run(&format!("flag off maps {ITALY} --at +2h"));
        operator.run(&format!("flag off maps {NORWAY} --at +3h --until +9h"));
        let warnings = answer(&operator, "freeze add --for 4h --reason Audit");
        assert!(!warnings.contains("will fail"), "{warnings}");
        let served = || {
            ["FR", "IT", "NO"]
                .map(|country| users_in_country_with(&operator, country, "maps", USERS))
        };

        story.skip(5 * HOUR);
        story.wait(MINUTE);
        assert_eq!(served(), [USERS, 0, 0]);
        story.skip(5 * HOUR);
        assert_eq!(served(), [USERS, 0, USERS]);
    });
}

#[test]
fn a_ramp_that_is_excluded_twice_counts_neither_hold() {
    Story::play(1, |story| {
        let operator = story.operator().confirming();
        operator.run("flag create maps");
        set_ramp(story, "maps", r#"country = "IT""#, [0, 10]);
        story.skip(2 * HOUR);
        let served = || users_in_country_with(&operator, "IT", "maps", USERS);
        let before = served();

        for _ in 0..2 {
            operator.run(&format!("flag off maps {ITALY}"));
            operator.run("trip maps --reason Errors");
            story.skip(5 * HOUR);
            operator.run("resume maps --reason Fixed");
            operator.run(&format!("flag on maps --restore {ITALY}"));
            assert!(served().abs_diff(before) <= 1);
        }
    });
}

#[test]
fn a_rollout_waits_while_its_prerequisite_serves_nobody_yet() {
    for is_ramp in [true, false] {
        Story::play(1, |story| {
            let operator = story.operator().confirming();
            operator.run("flag create wallet");
            if is_ramp {
                set_ramp(story, "wallet", "always", [5, 6]);
            } else {
                operator.run("segment set pilots");
                operator.run("flag set wallet --update --rule 'in-segment(pilots) -> on'");
            }
            operator.run("flag create tips");
            operator.run("flag set tips --update --prerequisite wallet=on");
            let started = answer(&operator, "rollout start tips --by-time --stages 10:3h,100");
            assert_says(&started, "a prerequisite keeps every user from tips");

            story.skip(4 * HOUR);
            let status = operator.attempt("rollout status tips").stdout;
            assert_says(&status, "a prerequisite keeps every user from tips");
            if is_ramp {
                story.skip(3 * HOUR);
            } else {
                operator.run(r#"segment set pilots --clause 'country = "FR"'"#);
            }
            assert!(users_with(&operator, "tips", USERS) < USERS / 2);

            story.skip(4 * HOUR);
            assert_eq!(users_with(&operator, "tips", USERS), USERS);
        });
    }
}

#[test]
fn a_decrease_that_drops_a_proposal_says_that_the_ramp_goes_on() {
    let rollout = format!("rollout start maps {NORWAY} --by-time");
    let [share, lower] =
        [60, 20].map(|percent| format!("flag on maps {NORWAY} --share {percent}%"));
    for [release, decrease] in [
        [rollout.as_str(), "rollout cancel maps"],
        [share.as_str(), lower.as_str()],
    ] {
        Story::play(1, |story| {
            let operator = story.operator().confirming();
            operator.run("flag create maps");
            set_ramp(story, "maps", r#"country = "IT""#, [-1, 9]);
            operator.run("autonomy set maps --protection recommend");
            operator.run(release);
            operator.run("alarm maps --source pager --reason Timeouts");
            story.wait(5 * SECOND);

            let said = answer(&operator, decrease);
            assert_says(
                &said,
                "This drops the proposal. The ramp of maps no longer waits",
            );
            assert!(!super::unwrapped(&said).contains("ramp waits"), "{said}");
        });
    }
}

#[test]
fn reports_name_a_planned_stop_and_the_end_of_a_restores_hold() {
    Story::play(1, |story| {
        let operator = story.operator().confirming();
        operator.run("flag create maps");
        set_ramp(story, "maps", "always", [0, 10]);
        let from = timestamp(story.now_ms() / 1_000 * 1_000 + 3 * 3_600_000);
        operator.run(&format!("freeze add --from {from} --for 1h --reason Audit"));
        assert_says(
            &operator.run("flag get maps"),
            "stands still during the freeze that begins on",
        );
    });

    Story::play(1, |story| {
        let operator = story.operator().confirming();
        operator.run("flag create tips");
        operator.run("rollout start tips --by-time --stages 20:2h,100");
        story.restore_with_hold(&operator);
        let status = story.operator().attempt("rollout status tips").stdout;
        assert_says(&status, "To go on, remove freeze 1");
    });
}

#[test]
fn a_ramp_that_a_held_schedule_brings_starts_at_its_first_share() {
    Story::play(1, |story| {
        let operator = story.operator().confirming();
        operator.run("flag create maps");
        let now_ms = story.now_ms() / 1_000 * 1_000;
        let [start, end] = [1, 5].map(|hour| timestamp(now_ms + hour * 3_600_000));
        let rule = format!(r#"always -> ramp on from 0% at "{start}" to 100% at "{end}" else off"#);
        operator.run(&format!("schedule create maps --at +1h --rule '{rule}'"));
        operator.run("trip maps --reason Errors");

        story.skip(6 * HOUR);
        operator.run("resume maps --reason Fixed");
        story.wait(MINUTE);
        assert!(users_with(&operator, "maps", USERS) <= USERS / 10);

        story.skip(2 * HOUR);
        let halfway = users_with(&operator, "maps", USERS);
        assert!((USERS / 5..=USERS * 4 / 5).contains(&halfway), "{halfway}");
        story.skip(3 * HOUR);
        assert_eq!(users_with(&operator, "maps", USERS), USERS);
    });
}

#[test]
fn the_end_of_a_timed_decrease_waits_for_the_proposal_from_before_it() {
    for [release, decrease] in [
        [
            "rollout start maps --by-time --stages 60:9h,100",
            "flag off maps",
        ],
        ["flag on maps --share 60%", "flag on maps --share 5%"],
    ] {
        Story::play(1, |story| {
            let operator = story.operator().confirming();
            operator.run("flag create maps");
            operator.run("autonomy set maps --protection recommend");
            operator.run(release);
            operator.run("alarm maps --source pager --reason Timeouts");
            story.wait(5 * SECOND);
            let served = || users_with(&operator, "maps", USERS);
            let before = served();

            operator.run(&format!("{decrease} --until +1m"));
            let lowered = served();
            assert!(lowered < before);
            story.wait(2 * MINUTE);
            assert_eq!(served(), lowered);

            operator.run("decision reject 1");
            story.wait(10 * SECOND);
            assert!(served() > lowered);
        });
    }
}
