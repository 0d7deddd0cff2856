//! A level ends with what it was given for, and a revert reaches only what is still in force.

use featureops_proto::v1;
use featureops_server::config::NodeConfig;
use featureops_simulation::story::{MINUTE, Person, SECOND, Story};
use featureops_state::guards::shares;

use crate::stories::assert_says;

const AUTOPILOT: &str = "experiment run f --name e --metric buy --autopilot";
const DRAFT: &str = "experiment create e --flag f --arm a --arm b --primary-metric buy";

/// Plays on a node with the flag `f`.
fn play(steps: impl FnOnce(&Story, &Person<'_>) + Send) {
    Story::play_on(NodeConfig::default(), 1, |story| {
        let operator = story.operator();
        operator.run("metric set buy --kind proportion");
        operator.run("metric set err --kind proportion --direction lower");
        operator.run("flag set f --type string --variant a=A --variant b=B --default a --safe a");
        steps(story, &operator);
    });
}

#[track_caller]
fn assert_growth(operator: &Person<'_>, level: &str) {
    let flag = operator.json("autonomy get f");
    assert_eq!(flag["autonomy"]["growth"], level);
}

#[test]
fn no_change_of_levels_makes_an_experiments_autonomy_last_by_accident() {
    for line in [
        "autonomy set f --protection recommend --yes",
        "autonomy set f --growth autopilot",
    ] {
        play(|_, operator| {
            operator.run(AUTOPILOT);
            operator.run(line);
            operator.run("experiment stop e");
            assert_growth(operator, "A2_RECOMMEND");
        });
    }

    // This level is below the experiment's, but above the flag's own.
    play(|_, operator| {
        operator.run(AUTOPILOT);
        let by_agent = operator.attempt("--principal agent:bot autonomy set f --growth bounded");
        assert_says(&by_agent.stderr, "requires a human caller");
        assert_growth(operator, "A5_AUTOPILOT");

        operator.run("change policy --require-approval");
        let alone = operator.attempt("autonomy set f --growth bounded");
        assert_says(&alone.stderr, "requires approval");
        assert_growth(operator, "A5_AUTOPILOT");

        operator.run("experiment stop e");
        assert_growth(operator, "A2_RECOMMEND");
    });
}

#[test]
fn an_approved_level_outlasts_the_experiment() {
    for (name, level) in [("bounded", "A4_BOUNDED"), ("autopilot", "A5_AUTOPILOT")] {
        play(|_, operator| {
            operator.run(AUTOPILOT);
            operator.run("change policy --require-approval");
            let set = format!("autonomy set f --growth {name}");
            operator.run(&format!("change submit --id keep --reason Keep -- {set}"));
            operator.run("--principal human:ana change approve keep");
            operator.run("experiment stop e");
            assert_growth(operator, level);
        });
    }
}

#[test]
fn a_campaign_and_another_experiment_each_keep_their_own_level() {
    play(|story, operator| {
        // At this level, its first round waits for approval.
        operator
            .run("campaign create f --primary-metric buy --guardrail err --idea b --autonomy A4");
        operator.run("experiment run f --name plain --metric buy");
        story.wait(6 * SECOND);
        assert_growth(operator, "A2_RECOMMEND");

        operator.run("experiment stop plain");
        assert_growth(operator, "A4_BOUNDED");
        assert_eq!(operator.json("campaign status f")["state"], "ACTIVE");

        operator.run(AUTOPILOT);
        operator.run("campaign stop f");
        assert_growth(operator, "A5_AUTOPILOT");
        operator.run("experiment stop e");
        assert_growth(operator, "A2_RECOMMEND");
    });
}

#[test]
fn a_rollout_waits_for_the_answer_to_an_alarm() {
    play(|story, operator| {
        operator.run("flag create r");
        operator.run("autonomy set r --protection recommend");
        operator.run("rollout start r --by-time --stages 10:1m,100:1m");
        story.wait(SECOND);
        operator.run("alarm r --source monitor --reason Errors");
        story.wait(3 * MINUTE);
        let status = operator.run("rollout status r");
        assert_says(&status, "for 10% of users");
        assert_says(&status, "An alarm proposes to roll it back");

        operator.run("decision reject 1");
        story.wait(5 * MINUTE);
        let status = operator.run("rollout status r");
        assert_says(&status, "for 100% of users");
        assert_says(&status, "It completes once incident 1 is resolved");
        assert_says(&operator.run("status"), "waits: incident 1 is open");
    });
}

#[test]
fn the_revert_of_an_old_rollback_leaves_a_newer_one() {
    play(|_, operator| {
        operator.run("flag create r");
        operator.run("rollout start r --by-time --stages 10:1h,100");
        operator.run("alarm r --source monitor --reason Errors");
        operator.run("resume r --reason Fixed");
        let alarm = operator.run("alarm r --source monitor --reason Latency");
        assert_says(&alarm, "undid the rollout of r by decision 2");

        let refused = operator.attempt("decision revert 1");
        assert_says(&refused.stderr, "undone again since");
        assert_says(&operator.run("rollout status r"), "was undone");
        operator.run("decision revert 2");
        assert_says(&operator.run("rollout status r"), "is running");
    });
}

#[test]
fn no_step_of_a_completed_rollout_can_be_reverted() {
    play(|story, operator| {
        operator.run("flag create r");
        operator.run("rollout start r --by-time --stages 10:1m,100:1m");
        story.wait(7 * MINUTE);
        assert_says(&operator.run("rollout status r"), "is completed");
        assert!(!operator.run("decision show 2").contains("revert it"));

        for number in [2, 1] {
            let refused = operator.attempt(&format!("decision revert {number}"));
            assert_says(&refused.stderr, "a completed rollout cannot run again");
        }
    });
}

#[test]
fn an_idea_is_tested_again_after_an_outage_has_ended_its_round() {
    play(|story, operator| {
        operator
            .run("campaign create f --primary-metric buy --guardrail err --idea b --no-generation");
        let campaign = || operator.json("campaign status f");
        // JSON omits the outcome `RUNNING`, which is the enum's zero value.
        let is_running = |place: usize| {
            let status = campaign();
            let round = &status["rounds"][place];
            round["startTime"].is_string() && round["outcome"].is_null()
        };
        story.wait_until(MINUTE, || is_running(0));

        operator.run("trip f --reason Outage");
        story.wait_until(MINUTE, || campaign()["state"] == "PAUSED");
        operator.run("resume f --reason Over");
        operator.run("campaign resume f");

        story.jump(6 * MINUTE);
        story.wait_until(MINUTE, || is_running(1));
        assert_eq!(campaign()["rounds"][1]["variants"][0]["variant"], "b");
    });
}

/// Raises an alarm about `f`, whose rollback then waits for approval as decision 1.
fn propose_rollback(operator: &Person<'_>) {
    operator.run("autonomy set f --protection recommend --yes");
    operator.run("alarm f --source monitor --reason Errors");
}

#[track_caller]
fn assert_colleague_can_roll_back(operator: &Person<'_>) {
    operator.run("--principal human:ana decision approve 1");
    assert!(operator.json("flag get f")["trip"].is_object());
}

#[test]
fn a_proposed_rollback_outlasts_the_end_of_enrollment() {
    play(|story, operator| {
        operator.run("experiment run f --name e --metric buy --duration 60s");
        propose_rollback(operator);
        story.wait(2 * MINUTE);
        assert_says(
            &operator.attempt("experiment close e").stderr,
            "closed already",
        );
        assert_colleague_can_roll_back(operator);
    });
}

#[test]
fn a_proposed_rollback_outlasts_a_smaller_share_of_a_layer() {
    play(|_, operator| {
        operator.run("layer set page");
        operator.run(&format!("{DRAFT} --layer page --layer-share 50%"));
        operator.run("experiment start e");
        propose_rollback(operator);
        operator.run("experiment layer-share e 20%");
        assert_colleague_can_roll_back(operator);
    });
}

#[test]
fn a_ramp_keeps_its_step_while_a_rollback_waits_or_its_flag_is_off() {
    for (hold, release) in [
        (
            "alarm f --source monitor --reason Errors",
            "decision reject 1",
        ),
        ("flag off f", "flag on f --restore"),
    ] {
        play(|story, operator| {
            let steps = "--policy ramp --step 1%:1m --step 10%:1h --cool-down 1s";
            operator.run(&format!("{DRAFT} {steps}"));
            operator.run("experiment start e --autonomy A4");
            operator.run("autonomy set f --protection recommend --yes");
            let file = story.file("exposures.csv", "unit,variant\nu1,a\nu2,b\n");
            operator.run(&format!("exposure send --file {file} --experiment e"));
            let is_at = |split: &str| operator.run("experiment list").contains(split);

            operator.run(hold);
            story.wait(2 * MINUTE);
            assert!(is_at("a 99%, b 1%"), "{hold}");

            operator.run(release);
            if hold == "flag off f" {
                // The step needs a user in the new phase.
                let file = story.file("later.csv", "unit,variant\nu3,a\nu4,b\n");
                operator.run(&format!("exposure send --file {file} --experiment e"));
                story.wait(30 * SECOND);
                assert!(is_at("a 99%, b 1%"));
            }
            story.wait(2 * MINUTE);
            assert!(is_at("a 90%, b 10%"), "{release}");
        });
    }
}

#[test]
fn a_scheduled_launch_waits_for_the_answer_to_an_alarm() {
    play(|story, operator| {
        operator.run("flag create s");
        operator.run("flag on s --share 10%");
        operator.run("flag on s --share 50% --at +1m");
        operator.run("autonomy set s --protection recommend");
        operator.run("alarm s --source monitor --reason Errors");
        story.wait(2 * MINUTE);
        assert_says(&operator.run("flag get s"), "10% on");
        assert_says(&operator.run("status"), "decision 1 needs approval");

        operator.run("decision reject 1");
        story.wait(10 * SECOND);
        assert_says(&operator.run("flag get s"), "50% on");
    });
}

#[test]
fn a_bandit_gives_no_more_traffic_while_a_rollback_waits() {
    play(|story, operator| {
        operator.run(&format!(
            "{DRAFT} --new-arm-cap 90% --cool-down 1s --min-duration 0s"
        ));
        operator.run("experiment start e --autonomy A4");
        propose_rollback(operator);

        let mut exposures = "unit,variant\n".to_owned();
        let mut outcomes = "unit,metric\n".to_owned();
        for user in 0..250 {
            exposures.push_str(&format!("a{user},a\nb{user},b\n"));
            let buyer = if user % 10 == 0 { "a" } else { "b" };
            outcomes.push_str(&format!("{buyer}{user},buy\n"));
        }
        let file = story.file("exposures.csv", &exposures);
        operator.run(&format!("exposure send --file {file} --experiment e"));
        let file = story.file("outcomes.csv", &outcomes);
        operator.run(&format!("outcome send --file {file}"));

        let is_even = || operator.run("experiment list").contains("a 50%, b 50%");
        story.wait(2 * MINUTE);
        assert!(is_even());
        assert!(!operator.run("decision list").contains("reallocate"));

        operator.run("decision reject 1");
        story.wait_until(5 * MINUTE, || !is_even());
    });
}

#[test]
fn a_rollout_keeps_its_stage_while_its_prerequisite_is_rolled_back() {
    play(|story, operator| {
        operator.run("flag create p");
        operator.run("flag on p");
        operator.run("flag create r");
        operator.run("flag set r --update --prerequisite p=on");
        operator.run("rollout start r --by-time --stages 10:2m,50:1h,100");
        operator.run("trip p --reason Outage");
        story.wait(3 * MINUTE);
        let status = operator.run("rollout status r");
        assert_says(&status, "for 10% of users");
        assert_says(&status, "prerequisite p");

        operator.run("resume p --reason Over");
        story.wait(MINUTE);
        assert_says(&operator.run("rollout status r"), "for 10% of users");
        story.wait(2 * MINUTE);
        assert_says(&operator.run("rollout status r"), "for 50% of users");
    });
}

#[test]
fn a_proposed_rollback_outlasts_an_agents_edit() {
    play(|_, operator| {
        operator.run("flag on f --variant b --share 40%");
        propose_rollback(operator);
        let wider = operator.attempt("--principal agent:bot flag on f --variant b --share 90%");
        assert_ne!(wider.exit_code, 0);
        operator.run("--principal agent:bot flag on f --variant b --share 20%");
        assert_colleague_can_roll_back(operator);
    });
}

/// Gives `f` a ramp that moves all users to a variant within ten minutes, and proposes a rollback a minute later.
fn propose_rollback_in_ramp(story: &Story, operator: &Person<'_>, to: &str, from: &str) {
    let now_ms = story.now_ms() / 1_000 * 1_000;
    let [start, end] = [now_ms, now_ms + 600_000].map(featureops_proto::timestamp);
    let rule =
        format!(r#"always -> ramp {to} from 0% at "{start}" to 100% at "{end}" else {from}"#);
    operator.run(&format!("flag set f --update --rule '{rule}'"));
    story.wait(MINUTE);
    propose_rollback(operator);
    story.wait(5 * SECOND);
}

#[test]
fn a_timed_ramp_keeps_its_share_while_a_rollback_waits() {
    for answer in ["reject", "approve"] {
        play(|story, operator| {
            let rule = || operator.json("flag get f")["rules"][0].clone();
            propose_rollback_in_ramp(story, operator, "b", "a");
            let held = rule();
            let share = || {
                let name = "environments/production/flags/f".to_owned();
                let flag = operator.call(v1::GetFlagRequest { name }).unwrap();
                shares::weights(&flag, &flag.rules[0], "a", story.now_ms())[0].weight_basis_points
            };
            let held_share = share();
            assert!((900..1_200).contains(&held_share), "{held}");
            assert_says(&operator.run("status"), "decision 1 needs approval");

            story.wait(11 * MINUTE);
            assert_eq!((rule(), share()), (held.clone(), held_share));

            operator.run(&format!("--principal human:ana decision {answer} 1"));
            if answer == "approve" {
                story.wait(MINUTE);
                assert_eq!(rule(), held);
                operator.run("resume f --reason Fixed");
            }
            story.wait(5 * SECOND);
            let gained = share() - held_share;
            assert!((1..200).contains(&gained), "{answer}: {gained}");
            assert_says(&operator.run("status"), "Rolling out by the ramp");
        });
    }
}

#[test]
fn a_timed_ramp_to_the_safe_variant_goes_on_while_a_rollback_waits() {
    play(|story, operator| {
        propose_rollback_in_ramp(story, operator, "a", "b");
        let flag = operator.json("flag get f");
        let ramp = &flag["rules"][0]["ramp"];
        assert!(ramp.is_object() && ramp["clock"].is_null(), "{ramp}");
        let status = operator.run("status");
        assert_says(&status, "Proposal to roll back f");
        assert!(!status.contains("waits: decision"), "{status}");
    });
}
