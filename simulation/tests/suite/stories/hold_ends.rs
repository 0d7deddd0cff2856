//! A schedule waits for every hold, and only a person or its own cause ends one.

use featureops_proto::timestamp;
use featureops_simulation::story::{MINUTE, Person, SECOND, Story};
use featureops_state::traffic::Hold;

use super::{assert_says, users_with};

const USERS: usize = 40;

fn propose_rollback(operator: &Person<'_>, flag: &str) {
    operator.run(&format!("autonomy set {flag} --protection recommend --yes"));
    operator.run(&format!("alarm {flag} --source monitor --reason Timeouts"));
}

#[test]
fn a_scheduled_launch_waits_for_the_kill_switch() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create wallet");
        operator.run("flag on wallet --share 30%");
        let early_users = users_with(&operator, "wallet", USERS);
        operator.run("flag on wallet --at +1m --until +1h");
        let rules = || operator.json("flag get wallet")["rules"].clone();
        let before = rules();

        operator.run("trip wallet --reason Refunds");
        story.wait(2 * MINUTE);
        assert_eq!(rules(), before);
        assert_eq!(users_with(&operator, "wallet", USERS), 0);

        operator.run("resume wallet --reason Fixed --yes");
        story.wait(10 * SECOND);
        assert_eq!(users_with(&operator, "wallet", USERS), USERS);
        story.skip(60 * MINUTE);
        assert_eq!(users_with(&operator, "wallet", USERS), early_users);
    });
}

#[test]
fn a_proposed_rollback_outlasts_a_scheduled_end_and_holds_the_next_launch() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create wallet");
        operator.run("flag on wallet");
        operator.run("flag off wallet");
        operator.run("flag on wallet --share 50% --until +1m --yes");
        operator.run("flag on wallet --at +2m --yes");
        propose_rollback(&operator, "wallet");

        story.wait(3 * MINUTE);
        assert_eq!(users_with(&operator, "wallet", USERS), 0);

        operator.run("decision reject 1 --yes");
        story.wait(10 * SECOND);
        assert_eq!(users_with(&operator, "wallet", USERS), USERS);
    });
}

#[test]
fn a_proposed_rollback_outlasts_a_scheduled_switch_off_and_holds_its_end() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create wallet");
        operator.run("rollout start wallet --by-time --stages 50:1h,100");
        operator.run("flag off wallet --at +1m --until +2m --yes");
        propose_rollback(&operator, "wallet");

        story.wait(3 * MINUTE);
        assert_eq!(users_with(&operator, "wallet", USERS), 0);

        operator.run("--principal human:ana decision approve 1");
        story.wait(10 * SECOND);
        assert!(operator.json("flag get wallet")["trip"].is_object());
        assert_eq!(users_with(&operator, "wallet", USERS), 0);
    });
}

/// `tips` requires `cart`, which requires `wallet`. That has 20% of the users, and is to get the rest in a minute.
fn launch_behind_two_flags(operator: &Person<'_>) {
    operator.run("flag create wallet");
    operator.run("flag on wallet --share 20%");
    for (flag, required) in [("cart", "wallet"), ("tips", "cart")] {
        operator.run(&format!("flag create {flag}"));
        operator.run(&format!(
            "flag set {flag} --update --prerequisite {required}=on"
        ));
        operator.run(&format!("flag on {flag} --yes"));
    }
    operator.run("flag on wallet --at +1m --yes");
}

#[test]
fn a_proposed_rollback_holds_the_launch_of_a_flag_that_it_depends_on() {
    Story::play(1, |story| {
        let operator = story.operator();
        launch_behind_two_flags(&operator);
        let early_users = users_with(&operator, "tips", USERS);
        propose_rollback(&operator, "tips");

        story.wait(2 * MINUTE);
        assert_eq!(users_with(&operator, "tips", USERS), early_users);
        let status = operator.attempt("status").stdout;
        assert_says(
            &status,
            "a flag that depends on wallet is suspected of harm",
        );

        operator.run("decision reject 1 --yes");
        story.wait(10 * SECOND);
        assert_eq!(users_with(&operator, "tips", USERS), USERS);
    });
}

#[test]
fn a_dependent_that_can_gain_nobody_holds_no_other_flag() {
    for stop in [
        "trip tips --reason Errors",
        "flag off tips --yes",
        "flag off cart --yes",
    ] {
        Story::play(1, |story| {
            let operator = story.operator();
            launch_behind_two_flags(&operator);
            propose_rollback(&operator, "tips");
            operator.run(stop);

            story.wait(2 * MINUTE);
            assert_eq!(users_with(&operator, "wallet", USERS), USERS, "{stop}");
            assert_eq!(users_with(&operator, "tips", USERS), 0, "{stop}");
        });
    }
}

#[test]
fn a_dependent_that_lacks_data_gets_the_users_who_can_bring_them() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("telemetry configure --period 1s");
        operator.run("metric set declined --kind proportion --direction lower");
        launch_behind_two_flags(&operator);
        // A guard pauses only a flag that it expects to grow.
        operator.run(r#"flag off tips --for 'country = "ES"' --until +30d --yes"#);
        operator.run("guardrail set tips --metric declined");

        let is_blind = || {
            let holds = story
                .host()
                .replica
                .read(|state| state.holds("production", "tips"));
            holds.iter().any(|active| active.hold == Hold::Blindness)
        };
        story.wait_until(50 * SECOND, is_blind);
        story.wait(2 * MINUTE);
        assert_eq!(users_with(&operator, "wallet", USERS), USERS);
    });
}

/// Plans to give the flag to France in 90 seconds.
fn plan_launch(story: &Story, operator: &Person<'_>, is_ramp: bool) {
    if !is_ramp {
        operator.run(r#"flag on wallet --for 'country = "FR"' --at +90s"#);
        return;
    }

    let now_ms = story.now_ms() / 1_000 * 1_000;
    let [start, end] = [now_ms + 90_000, now_ms + 100_000].map(timestamp);
    let rule =
        format!(r#"country = "FR" -> ramp on from 0% at "{start}" to 100% at "{end}" else off"#);
    operator.run(&format!("flag set wallet --update --rule '{rule}'"));
}

#[test]
fn an_agent_that_ends_a_paused_rollout_releases_no_other_audience() {
    for (ending, is_ramp) in [
        ("rollout cancel wallet", true),
        (r#"flag off wallet --for 'country = "ES"'"#, true),
        ("rollout cancel wallet", false),
    ] {
        Story::play(1, |story| {
            let operator = story.operator();
            operator.run("telemetry configure --period 1s");
            operator.run("metric set declined --kind proportion --direction lower");
            operator.run("flag create wallet");
            plan_launch(story, &operator, is_ramp);
            operator
                .run(r#"rollout start wallet --for 'country = "ES"' --guardrail declined --yes"#);

            // No events arrive, so the guardrail pauses the flag.
            story.wait(MINUTE);
            operator.run(&format!("--principal agent:bot {ending}"));
            story.wait(MINUTE);
            assert_eq!(users_with(&operator, "wallet", USERS), 0, "{ending}");

            operator.run("resume wallet --reason Checked --yes");
            story.wait(MINUTE);
            assert_eq!(users_with(&operator, "wallet", USERS), USERS, "{ending}");
        });
    }
}
