//! What the reports call waiting does wait, and they name the hold and what ends it. A decrease never waits.

use featureops_proto::v1::under_way::{Kind, Progress};
use featureops_proto::{timestamp, v1};
use featureops_simulation::story::{HOUR, MINUTE, Person, Story};
use featureops_text::span::moment_text;
use prost_types::Timestamp;

use crate::stories::{assert_says, unwrapped, users_with};

const USERS: usize = 200;

fn standing_of(person: &Person<'_>, kind: Kind) -> (Progress, String) {
    let all = person.call(v1::GetInboxRequest {}).unwrap().under_way;
    let thing = all.iter().find(|thing| thing.kind() == kind).unwrap();
    (thing.progress(), thing.reason.clone())
}

#[track_caller]
fn warnings(person: &Person<'_>, line: &str) -> String {
    let output = person.attempt(line);
    assert_eq!(output.exit_code, 0, "{line}: {}", output.stderr);
    output.stderr
}

/// Gives `menu` a ramp that moves users from `otherwise` to `variant` within the next two hours.
fn start_ramp(story: &Story, variant: &str, otherwise: &str) {
    let now_ms = story.now_ms() / 1_000 * 1_000;
    let [start, end] = [0, 7_200_000].map(|ms| moment_text(Some(&timestamp(now_ms + ms))));
    let operator = story.operator();
    operator.run("flag create menu");
    operator.run(&format!(
        r#"flag set menu --update --rule 'always -> ramp {variant} from 30% at "{start}" to 100% at "{end}" else {otherwise}'"#
    ));
}

#[test]
fn a_ramp_toward_the_safe_variant_progresses_in_a_freeze() {
    Story::play(1, |story| {
        let operator = story.operator();
        start_ramp(story, "off", "on");

        let said = warnings(&operator, "freeze add --for 2d --reason Audit");
        assert!(!said.contains("ramp"), "{said}");
        assert_eq!(
            standing_of(&operator, Kind::Ramp),
            (Progress::Progresses, String::new())
        );

        story.skip(3 * HOUR);
        assert_eq!(users_with(&operator, "menu", USERS), 0);
    });
}

#[test]
fn a_scheduled_decrease_progresses_in_a_freeze() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create menu");
        operator.run("flag on menu");
        operator.run("flag off menu --at +1h");

        let said = warnings(&operator, "freeze add --for 2d --reason Audit");
        assert!(!said.contains("scheduled change"), "{said}");
        assert_eq!(
            standing_of(&operator, Kind::Schedule).0,
            Progress::Progresses
        );
        assert!(!operator.run("schedule list").contains("waits"));

        story.skip(2 * HOUR);
        story.wait_until(MINUTE, || users_with(&operator, "menu", USERS) == 0);
    });
}

#[test]
fn a_ramp_that_is_said_to_wait_for_the_kill_switch_stays_listed_and_keeps_its_share() {
    Story::play(1, |story| {
        let operator = story.operator();
        start_ramp(story, "on", "off");

        assert_says(
            &warnings(&operator, "trip menu --reason Errors"),
            "The ramp of menu waits, because the kill switch of menu is on",
        );
        story.skip(5 * HOUR);
        assert_eq!(
            standing_of(&operator, Kind::Ramp),
            (Progress::Waits, "tripped".to_owned())
        );

        operator.run("resume menu --reason Fixed");
        assert_eq!(standing_of(&operator, Kind::Ramp).0, Progress::Progresses);
        let served = users_with(&operator, "menu", USERS);
        assert!((1..USERS / 2).contains(&served), "{served}");
    });
}

#[test]
fn every_report_names_the_kill_switch_that_holds_a_launch_of_two_flags() {
    const HOLD: &str = "the kill switch of menu is on";
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create menu");
        operator.run("flag create prices");
        operator.run("change submit --reason Launch --at +1h -- flag on menu + flag on prices");
        operator.run("trip menu --reason Errors");
        story.skip(2 * HOUR);
        assert_eq!(users_with(&operator, "prices", USERS), 0);

        let inbox = operator.call(v1::GetInboxRequest {}).unwrap();
        let mut items = inbox.items.iter();
        let item = items.find(|item| item.flags == ["prices"]).unwrap();
        assert_says(&item.detail, HOLD);
        assert_says(&item.next_step, "featureops resume menu");

        let request = v1::ListSchedulesRequest {
            parent: "environments/production".to_owned(),
            flag: "prices".to_owned(),
            ..Default::default()
        };
        let listed = operator.call(request).unwrap();
        let wait = format!("it waits, because {HOLD}, until a person resumes the flag");
        assert_eq!(listed.schedules[0].reason, wait);
        assert_says(&listed.timeline[1].title, &wait);

        assert_says(
            &warnings(&operator, "resume menu --reason Fixed"),
            "no longer waits, and runs at once",
        );
        story.wait_until(MINUTE, || users_with(&operator, "prices", USERS) == USERS);
    });
}

#[test]
fn a_rollout_and_an_experiment_name_the_end_of_freezes_without_a_gap() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set purchase --kind proportion");
        operator.run("flag create menu");
        operator.run("rollout start menu --by-time --stages 10:1h,100");
        operator.run("flag create prices");
        operator.run("experiment run prices --metric purchase");

        let now_ms = story.now_ms() / 1_000 * 1_000;
        let [middle, end] = [1, 2].map(|days| timestamp(now_ms + days * 86_400_000));
        operator.run(&format!("freeze add --until '{middle}' --reason Audit"));
        operator.run(&format!(
            "freeze add --from '{middle}' --until '{end}' --reason Sale"
        ));

        let end = moment_text(Some(&end));
        for line in ["rollout status menu", "experiment status prices-test"] {
            let status = operator.json(line).to_string();
            assert_says(&status, &format!("a freeze lasts until {end}"));
        }
    });
}

#[test]
fn a_ramp_is_only_delayed_by_a_timed_switch_off_and_returns_with_its_share() {
    Story::play(1, |story| {
        let operator = story.operator();
        start_ramp(story, "on", "off");
        let served = users_with(&operator, "menu", USERS);

        let output = operator.attempt("flag off menu --until +1h");
        assert_says(
            &output.stderr,
            "The ramp of menu is delayed, because flag menu is off until",
        );
        assert_says(&output.stdout, "Turn menu back on Everyone: 30");
        assert_eq!(
            standing_of(&operator, Kind::Ramp),
            (Progress::Delayed, "off".to_owned())
        );

        story.skip(HOUR);
        story.wait_until(MINUTE, || users_with(&operator, "menu", USERS) > 0);
        assert!(users_with(&operator, "menu", USERS).abs_diff(served) <= 5);

        operator.run("flag off menu");
        assert_eq!(standing_of(&operator, Kind::Ramp).0, Progress::CannotFinish);
    });
}

#[test]
fn a_stage_is_expected_to_end_at_one_time_before_during_and_after_a_freeze() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create menu");
        operator.run("rollout start menu --by-time --stages 10:4h,100");
        let start_seconds = story.now_ms() / 1_000;
        let from = timestamp((start_seconds + 3_600) * 1_000);
        operator.run(&format!("freeze add --from {from} --for 2h --reason Audit"));

        for _ in 0..3 {
            let status = &operator.json("rollout status menu")["status"];
            let end: Timestamp = status["expectedTime"].as_str().unwrap().parse().unwrap();
            assert!(
                end.seconds.abs_diff(start_seconds + 6 * 3_600) < 300,
                "{status}"
            );
            story.skip(2 * HOUR);
        }
    });
}

#[test]
fn only_a_step_that_runs_at_once_is_said_to() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create menu");
        operator.run("flag on menu --share 1%");
        operator.run("flag on menu --share 20% --at +1h");
        operator.run("flag on menu --at +3h");
        operator.run("trip menu --reason Errors");
        story.skip(5 * HOUR);

        let said = unwrapped(&warnings(&operator, "resume menu --reason Fixed"));
        assert_eq!(said.matches("runs at once").count(), 1, "{said}");
        let (_, later) = said.split_once("before it, and runs on ").unwrap();
        let (moment, _) = later.split_once(" (").unwrap();
        let planned: Timestamp = moment.replace(' ', "T").parse().unwrap();
        assert!(
            planned.seconds.abs_diff(story.now_ms() / 1_000 + 2 * 3_600) < 60,
            "{said}"
        );

        story.wait(MINUTE);
        story.skip(HOUR);
        assert!((USERS / 10..USERS / 2).contains(&users_with(&operator, "menu", USERS)));
        story.skip(HOUR);
        story.wait_until(5 * MINUTE, || users_with(&operator, "menu", USERS) == USERS);
    });
}

#[test]
fn a_released_step_that_will_fail_is_not_said_to_run() {
    Story::play(1, |story| {
        let operator = story.operator().confirming();
        operator.run("flag create menu");
        operator.run("flag on menu --share 20%");
        operator.run("autonomy set menu --protection recommend");
        operator.run("flag on menu --share 80% --at +1m");
        operator.run("alarm menu --source pager --reason Errors");
        story.wait(2 * MINUTE);

        let said = unwrapped(&warnings(&operator, "flag on menu --share 5%"));
        assert_says(&said, "will fail");
        assert!(!said.contains("runs at once"), "{said}");
    });
}
