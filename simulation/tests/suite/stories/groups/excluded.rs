//! A result leaves out a segment, and so does everything that is computed or decided from it.

use std::ops::Range;
use std::time::Duration;

use featureops_proto::v1;
use featureops_proto::v1::experiment::State;
use featureops_proto::v1::experiment_result::Reading;
use featureops_simulation::story::{DAY, HOUR, MINUTE, SECOND, Story};

use super::{EXPERIMENT, Team, is_staff, refusal, track, visit};
use crate::stories::matrix::doors::Browser;
use crate::stories::{assert_says, unwrapped};

const USERS: usize = 2_000;

fn prepare(story: &Team<'_>) {
    let operator = &story.admin;
    operator.run("flag create checkout");
    operator.run("metric set bought --kind proportion --window 1h");
    operator.run("metric set failed --kind proportion --direction lower --window 1h");
    operator.run(r#"segment set staff --clause 'role = "staff"'"#);
    operator.run(r#"segment set mailed --clause 'email ends_with "@shop.example"'"#);
    story.wait(2 * SECOND);
}

fn start(story: &Team<'_>, options: &str) {
    let line = format!("experiment run checkout --name test --metric bought {options}");
    story.admin.run(&line);
}

fn status(story: &Team<'_>) -> v1::ExperimentStatus {
    let name = EXPERIMENT.to_owned();
    let request = v1::GetExperimentStatusRequest { name };
    story.admin.call(request).unwrap()
}

fn result(story: &Team<'_>) -> v1::ExperimentResult {
    status(story).result.unwrap()
}

/// Users and buyers of each variant.
type Counts = [(u64, f64); 2];

fn counts(result: &v1::ExperimentResult) -> Counts {
    [0, 1].map(|arm| {
        let cell = &result.metrics[0].cells[arm];
        (cell.users, cell.total)
    })
}

/// Customers buy alike in both variants, and all staff try the new one out. Returns the customers' counts.
fn shop(story: &Team<'_>, users: Range<usize>) -> Counts {
    let variants = visit(story, "checkout", users.clone());
    let mut customers = [(0_u64, 0.0); 2];
    let mut buyers = Vec::new();
    for (user, is_on) in users.zip(variants) {
        if is_staff(user) {
            buyers.extend(is_on.then_some(user));
            continue;
        }
        let (seen, bought) = &mut customers[usize::from(is_on)];
        *seen += 1;
        if seen.is_multiple_of(20) {
            *bought += 1.0;
            buyers.push(user);
        }
    }

    track(story, "bought", buyers.into_iter());
    story.skip(2 * HOUR);
    story.wait(10 * SECOND);
    customers
}

#[test]
fn a_segment_that_is_excluded_from_the_start_is_in_no_figure() {
    Story::play(1, |story| {
        let story = &Team::new(story);
        let operator = &story.admin;
        prepare(story);
        start(story, "--exclude-segment mailed");
        let customers = shop(story, 0..USERS);
        let users = customers.map(|(users, _)| users);

        let current = status(story);
        let found = current.result.unwrap();
        assert_eq!(counts(&found), customers);
        assert_eq!(found.reading(), Reading::Inconclusive);
        assert_eq!(found.warnings, []);
        assert_eq!([current.arms[0].units, current.arms[1].units], users);

        let text = operator.run("experiment analyze test");
        assert_says(&text, "leaves out 200 users of the segment mailed");
        assert!(!unwrapped(&text).contains("after the start"), "{text}");
        assert!(!text.contains("Notable segments"), "{text}");

        let users_in = |options: &str| {
            let answer = operator.json(&format!("experiment query test {options}"));
            let rows = answer["rows"].as_array().unwrap().iter();
            rows.map(|row| row["users"].as_u64().unwrap()).sum::<u64>()
        };
        assert_eq!(users_in("--by country"), 1_800);
        assert_eq!(users_in("--with-excluded"), 2_000);
        let uplift = operator.json("experiment uplift test");
        assert_eq!(uplift["report"]["users"], 1_800);
        let file = story.file("users.csv", "");
        std::fs::remove_file(&file).unwrap();
        operator.run(&format!("experiment export test {file}"));
        let rows = std::fs::read_to_string(&file).unwrap();
        assert_eq!(rows.lines().skip(1).count(), 1_800);
        assert!(
            !operator
                .run("experiment query test")
                .contains("exploratory:")
        );

        // Its list can grow, although the history does not keep what its clause reads.
        operator.run("segment add mailed --unit 1");
        let text = operator.run("experiment status test");
        assert_says(&text, "leaves out 201 users");
        assert_says(&text, "was edited on");
        assert_says(&refusal(story, "segment delete mailed"), "experiment test");

        operator.run("experiment stop test");
        story.restart_after(MINUTE);
        story.skip(4 * DAY);
        story.wait(2 * MINUTE);
        assert_says(
            &operator.run("experiment summary get test"),
            "leaves out 201 users",
        );
        assert_says(&operator.run("experiment summary list"), "1,799");
    });
}

#[test]
fn a_later_exclusion_changes_the_verdict_and_is_told() {
    Story::play(2, |story| {
        let story = &Team::new(story);
        let ada = &story.admin;
        prepare(story);
        start(story, "");
        let customers = shop(story, 0..USERS);
        assert_eq!(result(story).reading(), Reading::Better);

        ada.run("experiment edit test --exclude-segment staff --dry-run");
        assert_eq!(result(story).reading(), Reading::Better);
        ada.run("experiment edit test --exclude-segment staff");
        let found = result(story);
        assert_eq!(counts(&found), customers);
        assert_eq!(found.reading(), Reading::Inconclusive);

        let mut browser = Browser::sign_in(story, ada);
        let page = browser.read("experiments/test");
        for text in [ada.run("experiment status test"), page] {
            assert_says(&text, "staff was excluded after the start");
            assert_says(&text, "by ada");
        }
        assert_says(&ada.run("audit list"), "excluded segments: staff");

        // Taking it back leaves both changes on record.
        ada.run("experiment edit test --clear exclude-segment");
        assert_eq!(result(story).reading(), Reading::Better);
        assert_says(&ada.run("experiment status test"), "staff was taken back");

        let explore = "experiments/test/explore";
        browser.read_after(explore, "exclude", &[("excluded", "mailed")]);
        assert_eq!(counts(&result(story)), customers);
    });
}

#[test]
fn the_autopilot_does_not_ship_for_excluded_users() {
    let shipped = |options: &'static str| {
        Story::play(3, move |story| {
            let story = &Team::new(story);
            prepare(story);
            start(story, &format!("--autopilot --min-duration 1h {options}"));
            for round in 0..8 {
                shop(story, 500 * round..500 * (round + 1));
            }
            status(story).experiment.unwrap().shipped_variant
        })
    };
    assert_eq!(shipped(""), "on");
    assert_eq!(shipped("--exclude-segment staff"), "");
}

/// The experiment's state ten seconds after the users of `on` whom `fails` picks have failed. They enrolled `age` before.
fn state_after_failures(options: &'static str, age: Duration, fails: fn(usize) -> bool) -> State {
    Story::play(4, move |story| {
        let story = &Team::new(story);
        prepare(story);
        start(story, &format!("--guardrail failed {options}"));
        let variants = visit(story, "checkout", 0..USERS);
        story.skip(age);
        story.wait(10 * SECOND);
        status(story);

        let failing = (0..USERS).filter(|user| variants[*user] && fails(*user));
        track(story, "failed", failing);
        let name = EXPERIMENT.to_owned();
        let experiment = story.admin.call(v1::GetExperimentRequest { name });
        experiment.unwrap().state()
    })
}

#[test]
fn an_exclusion_never_delays_a_guardrail() {
    let customers: fn(usize) -> bool = |user| user % 10 == 1;

    // At 50 minutes the history is read every 30 seconds. At two days all windows have ended.
    for age in [50 * MINUTE, 2 * DAY] {
        for fails in [customers, is_staff] {
            for options in ["", "--exclude-segment staff"] {
                let state = state_after_failures(options, age, fails);
                assert_eq!(state, State::Tripped, "{age:?}, '{options}'");
            }
        }
    }
    let harmless = state_after_failures("--exclude-segment staff", 50 * MINUTE, |_| false);
    assert_eq!(harmless, State::Running);
}

#[test]
fn a_guardrail_finds_harm_that_excluded_users_hide() {
    let state = |options: &'static str| {
        Story::play(6, move |story| {
            let story = &Team::new(story);
            prepare(story);
            start(story, &format!("--guardrail failed {options}"));
            let variants = visit(story, "checkout", 0..USERS);

            // Staff fail under control as often as customers do under the variant.
            let fails = |user: &usize| user % 10 == usize::from(variants[*user]);
            track(story, "failed", (0..USERS).filter(fails));
            story.wait(MINUTE);
            status(story).experiment.unwrap().state()
        })
    };
    assert_eq!(state(""), State::Running);
    assert_eq!(state("--exclude-segment staff"), State::Tripped);
}

#[test]
fn an_uplift_model_from_before_an_exclusion_gives_no_rules() {
    Story::play(7, |story| {
        let story = &Team::new(story);
        let ada = &story.admin;
        prepare(story);
        start(story, "");
        shop(story, 0..USERS);
        assert_says(
            &ada.run("experiment uplift test"),
            r#"role = "staff" -> on"#,
        );

        story.wait(2 * SECOND);
        ada.run("experiment edit test --exclude-segment staff");
        ada.run("experiment stop test");
        assert_says(&ada.run("experiment uplift test --last"), "Train it again");
        assert_says(
            &refusal(story, "experiment uplift test --apply"),
            "no rule to apply",
        );

        let report = &ada.json("experiment uplift test")["report"];
        assert_eq!(report["users"], 1_800);
        assert!(!report.to_string().contains("Train it again"), "{report}");
    });
}

#[test]
fn the_test_that_confirms_a_segment_keeps_the_exclusion() {
    Story::play(8, |story| {
        let story = &Team::new(story);
        prepare(story);
        start(story, "--exclude-segment staff");
        let variants = visit(story, "checkout", 0..USERS);
        let buys = |user: &usize| user.is_multiple_of(7) || (variants[*user] && user % 6 == 3);
        track(story, "bought", (0..USERS).filter(buys));
        story.skip(2 * HOUR);
        story.wait(10 * SECOND);

        let ada = &story.admin;
        let text = ada.run("experiment analyze test --segments");
        assert_says(&text, " --exclude-segment staff");
        let text = ada.run("experiment run checkout --confirm test --dry-run");
        assert_says(&text, "leaves out the users of staff");
    });
}

#[test]
fn an_excluded_segment_is_in_use_by_the_experiments_flag() {
    Story::play(9, |story| {
        let story = &Team::new(story);
        let ada = &story.admin;
        prepare(story);
        ada.run("team set payments --member anna");
        ada.run("team set search --member ben");
        ada.run("team assign payments --flag checkout");
        let ben = ada.invite("ben", "--role member --role edit/teams");
        ben.run("segment add staff --unit 1");

        start(story, "--exclude-segment staff");
        assert_eq!(ada.json("segment get staff")["usedByFlags"][0], "checkout");
        assert_ne!(ben.attempt("segment add staff --unit 2").exit_code, 0);
    });
}

#[test]
fn the_reviewer_of_a_start_sees_its_exclusions() {
    Story::play(10, |story| {
        let story = &Team::new(story);
        let ada = &story.admin;
        prepare(story);
        ada.run("change policy --require-approval");
        ada.attempt("experiment run checkout --name test --metric bought --exclude-segment staff");

        let changes = ada.json("change list");
        let name = changes["changes"][0]["name"].as_str().unwrap();
        let (_, id) = name.rsplit_once('/').unwrap();
        let text = ada.run(&format!("change show {id}"));
        assert_says(&text.to_lowercase(), "left out of the result");
    });
}

#[test]
fn an_exclusion_that_cannot_be_computed_is_refused_or_blocks() {
    Story::play(5, |story| {
        let story = &Team::new(story);
        let operator = &story.admin;
        let exclude = |segment: &str| format!("experiment edit test --exclude-segment {segment}");
        prepare(story);
        start(story, "");
        shop(story, 0..USERS);

        assert_says(&refusal(story, &exclude("staf")), "no such segment");
        let with_more = exclude("staff --hypothesis Shorter");
        assert_says(&refusal(story, &with_more), "only a draft");
        let agent = operator.invite("bot", "--role agent");
        assert_ne!(agent.attempt(&exclude("staff")).exit_code, 0);

        // Keeping the attribute from now on does not help with the users so far.
        operator.run(r#"segment set late --clause 'email ends_with "@shop.example"'"#);
        assert_says(&refusal(story, &exclude("late")), "does not keep 'email'");
        operator.run("history set --keep email");
        assert_says(&refusal(story, &exclude("late")), "does not keep 'email'");

        operator.run("segment set bots --clause 'is_bot = true'");
        operator.run(&exclude("bots"));
        assert_says(
            &operator.run("experiment status test"),
            "No enrolled user is in the excluded segment bots",
        );
        assert_ne!(agent.attempt("segment add bots --unit 1").exit_code, 0);

        // A list that follows from the variant biases the comparison.
        let variants = visit(story, "checkout", 0..200);
        let treated = (0..200).filter(|user| variants[*user]);
        let units: String = treated.map(|user| format!(" --unit {user}")).collect();
        operator.run(&format!("segment add bots{units}"));
        let found = result(story);
        assert_eq!(found.reading(), Reading::Blocked);
        assert_says(&found.warnings[0].text, "not spread over the variants");

        operator.run(&exclude("staff"));
        assert_eq!(result(story).reading(), Reading::Inconclusive);
        let warning = operator.attempt("history set --off --yes").stderr;
        assert_says(&warning, "can no longer leave out staff");
        story.wait(5 * MINUTE);
        assert_eq!(result(story).reading(), Reading::Blocked);
        assert_says(
            &operator.run("experiment status test"),
            "count the excluded users of staff",
        );

        operator.run("flag create banner");
        let run = "experiment run banner --metric bought --exclude-segment staff";
        assert_says(&refusal(story, run), "history set --on");
        operator.run("experiment edit test --clear exclude-segment");
        assert_ne!(result(story).reading(), Reading::Blocked);
        operator.run("experiment stop test");
        assert_says(&refusal(story, &exclude("staff")), "result is final");
    });
}

#[test]
fn a_segment_with_another_list_or_label_since_the_start_can_be_excluded() {
    Story::play(6, |story| {
        let story = &Team::new(story);
        let operator = &story.admin;
        prepare(story);
        start(story, "");
        shop(story, 0..USERS);

        let query = "experiment query test --exclude-segment mailed";
        operator.run("segment set mailed --add-tag staff");
        operator.run("segment add mailed --unit 1");
        let answer = operator.json(query);
        let rows = answer["rows"].as_array().unwrap().iter();
        let users: u64 = rows.map(|row| row["users"].as_u64().unwrap()).sum();
        assert_eq!(users, 1_799);

        operator.run(r#"segment set mailed --clause 'email ends_with "@other.example"'"#);
        assert_says(
            &refusal(story, query),
            "conditions were set after the start",
        );
    });
}
