//! A write names what it disturbs on other flags, at a later time, and in the details of a guardrail.

use featureops_simulation::story::{Person, Story};

use super::matrix::doors::browser::Browser;
use super::{assert_says, unwrapped};

fn play(steps: impl FnOnce(&Story, &Person<'_>) + Send) {
    Story::play(1, |story| {
        // The dry runs are under test. The other commands only prepare something that can be disturbed.
        let operator = story.operator().confirming();
        operator.run("metric set purchase --kind proportion --direction higher");
        operator.run("flag create wallet");
        steps(story, &operator);
    });
}

fn create_behind_wallet(operator: &Person<'_>, flag: &str) {
    operator.run(&format!("flag create {flag}"));
    operator.run(&format!(
        "flag set {flag} --update --prerequisite wallet=on"
    ));
}

fn test_cart_behind_wallet(operator: &Person<'_>) {
    create_behind_wallet(operator, "cart");
    operator.run("experiment run cart --metric purchase");
}

#[track_caller]
fn dry_run(operator: &Person<'_>, line: &str) -> String {
    let output = operator.attempt(&format!("{line} --dry-run"));
    assert_eq!(output.exit_code, 0, "{line}: {}", output.stderr);
    unwrapped(&output.stderr)
}

#[track_caller]
fn assert_warns(operator: &Person<'_>, line: &str, expected: &str) {
    assert_says(&dry_run(operator, line), expected);
}

#[track_caller]
fn assert_omits(operator: &Person<'_>, line: &str, unexpected: &str) {
    let warnings = dry_run(operator, line);
    assert!(!warnings.contains(unexpected), "{line}: {warnings}");
}

#[test]
fn a_prerequisite_that_picks_other_users_moves_enrolled_ones() {
    const MOVED: &str = "comes before experiment cart-test";
    play(|_, operator| {
        operator.run("flag on wallet --share 50%");
        test_cart_behind_wallet(operator);
        assert_omits(operator, "flag on wallet --share 60%", MOVED);
        assert_warns(operator, "flag on wallet --share 60% --by org", MOVED);
    });
    play(|_, operator| {
        operator.run("experiment run wallet --metric purchase --share 50%");
        test_cart_behind_wallet(operator);
        assert_omits(operator, "experiment layer-share wallet-test 80%", MOVED);
        assert_warns(operator, "experiment layer-share wallet-test 10%", MOVED);
        assert_warns(
            operator,
            "experiment run wallet --confirm wallet-test",
            MOVED,
        );
    });
}

#[test]
fn a_schedule_names_the_releases_that_require_its_flag() {
    play(|_, operator| {
        operator.run("flag on wallet");
        test_cart_behind_wallet(operator);
        create_behind_wallet(operator, "coupons");
        operator.run("rollout start coupons --by-time --stage-time 1d");

        let off = "schedule create wallet --at +1h --disabled";
        assert_warns(operator, off, "comes before experiment cart-test");
        assert_warns(operator, off, "The rollout of coupons cannot finish");
        let relabel = "schedule create wallet --at +1h --description Wallets";
        assert_omits(operator, relabel, "warning");
    });
}

const RAMP: &str = r#"--rule 'always -> ramp on from 0% at "2015-01-01T00:00:00Z" to 100% at "2075-01-01T00:00:00Z" else off'"#;

#[test]
fn a_schedule_names_the_ramp_that_it_ends() {
    play(|_, operator| {
        operator.run(&format!("flag set wallet --update {RAMP}"));
        let replace = "schedule create wallet --at +1h --rule 'always -> off'";
        assert_warns(operator, replace, "ends the ramp of wallet");
        let off = "schedule create wallet --at +1h --disabled";
        assert_warns(operator, off, "cannot finish");
    });
}

#[test]
fn a_release_that_starts_names_the_schedules_ahead() {
    play(|_, operator| {
        operator.run("flag on wallet --until +2d");
        create_behind_wallet(operator, "cart");
        let test = "experiment run cart --metric purchase";
        assert_warns(operator, test, "can take users out of experiment cart-test");
        let slow = "rollout start cart --by-time --stage-time 1d";
        assert_warns(operator, slow, "can take users out of the rollout of cart");
        let quick = "rollout start cart --by-time --stage-time 1m";
        assert_omits(operator, quick, "scheduled change");

        operator.run("flag create label --variant old --variant new");
        operator.run("schedule create label --at +1d --put-variant new=Order");
        let test = "experiment run label --metric purchase";
        assert_warns(operator, test, "another value during experiment label-test");
    });
}

#[test]
fn hiding_a_release_from_browsers_is_named() {
    play(|_, operator| {
        operator.run("flag create cart --client");
        operator.run("flag create coupons --client");
        let hide = |flag: &str| format!("flag set {flag} --update --client=false");
        assert_omits(operator, &hide("cart"), "warning");

        operator.run("experiment run cart --metric purchase");
        operator.run("rollout start coupons --by-time");
        assert_warns(operator, &hide("cart"), "during experiment cart-test");
        assert_warns(operator, &hide("coupons"), "no longer reaches their users");
    });
}

#[test]
fn a_guardrail_that_watches_something_else_is_named() {
    const CHANGED: &str = "changes what its guardrail on";
    play(|_, operator| {
        operator.run("metric set latency --kind mean --direction lower");
        operator.run("metric set errors --kind count --direction lower");
        operator.run("metric set requests --kind count --direction higher");
        operator.run("guardrail set wallet --metric latency:p99 --metric latency:mean");
        operator.run("rollout start wallet --guardrail errors:per=requests");

        let replace = |metrics: &str| format!("guardrail set wallet --replace {metrics}");
        let looser = replace("--metric latency:p99,limit=30% --metric latency:mean");
        assert_omits(operator, &looser, CHANGED);
        assert_warns(operator, &replace("--metric latency:mean"), CHANGED);
        let turned = replace("--metric latency:p99 --metric latency:mean,higher");
        assert_warns(operator, &turned, CHANGED);
        assert_warns(
            operator,
            "metric set requests --update --event view",
            CHANGED,
        );
    });
}

#[test]
fn a_rollback_to_the_variant_of_a_ramp_is_named() {
    const LOST: &str = "'on' is under test";
    play(|story, operator| {
        operator.run(&format!("flag set wallet --update {RAMP}"));
        assert_warns(operator, "flag set wallet --update --safe on", LOST);

        let cart = r#"{"type": "VALUE_TYPE_BOOLEAN", "variants": {"on": true, "off": false}, "defaultVariant": "off", "safeVariant": null}"#;
        let path = story.file("cart.json", cart);
        operator.run(&format!("flag set cart --file {path}"));
        operator.run(&format!("flag set cart --update {RAMP}"));
        let guard =
            |control: &str| format!("guardrail set cart --metric purchase --control {control}");
        assert_omits(operator, &guard("off"), "under test");
        assert_warns(operator, &guard("on"), LOST);
    });
}

#[test]
fn a_write_that_drops_a_proposed_rollback_says_so() {
    const DROPPED: &str = "This drops the proposal";
    play(|_, operator| {
        operator.run("flag create cart");
        operator.run("experiment run cart --metric purchase");
        operator.run("rollout start wallet --by-time");
        for flag in ["cart", "wallet"] {
            operator.run(&format!("autonomy set {flag} --protection recommend"));
            operator.run(&format!("alarm {flag} --reason Errors --source monitor"));
        }

        assert_omits(operator, "experiment close cart-test", DROPPED);
        assert_warns(operator, "rollout advance wallet", DROPPED);
        assert_omits(operator, "experiment stop cart-test", DROPPED);
        assert_omits(operator, "rollout cancel wallet", DROPPED);
    });
}

#[test]
fn a_growth_level_that_stops_an_autopilot_is_named() {
    const WAITS: &str = "wallet-test waits";
    play(|_, operator| {
        operator.run("experiment run wallet --metric purchase --autopilot");
        assert_omits(operator, "autonomy set wallet --growth recommend", WAITS);
        assert_warns(operator, "autonomy set wallet --growth off", WAITS);
        assert_warns(operator, "autonomy limit --growth observe", WAITS);
    });
}

#[test]
fn the_console_says_what_a_kill_switch_has_disturbed() {
    const DOOMED: &str = "cart-test cannot finish";
    play(|story, operator| {
        operator.run("flag on wallet");
        test_cart_behind_wallet(operator);
        let admin = operator.invite("admin", "--role admin");

        let mut browser = Browser::sign_in(story, &admin);
        browser.read_after("flags/wallet", "trip", &[("reason", "Errors")]);
        assert!(browser.open("flags/wallet").contains(DOOMED));
        assert!(!browser.open("flags/wallet").contains(DOOMED));
    });
}

#[test]
fn a_prerequisite_whose_split_shifts_moves_enrolled_users() {
    const MOVED: &str = "comes before experiment cart-test";
    let serve = |split: &str| format!("flag set wallet --update --rule 'all: always -> {split}'");
    play(|_, operator| {
        operator.run(&serve("split off=50%,on=50%"));
        test_cart_behind_wallet(operator);
        assert_omits(operator, &serve("split off=40%,on=60%"), MOVED);
        assert_omits(operator, &serve("sticky on=60%,off=40%"), MOVED);
        assert_omits(operator, &serve("split on=60%,off=40%"), MOVED);
        assert_warns(operator, &serve("split on=40%,off=60%"), MOVED);
        assert_warns(operator, &serve("split on=60%,off=40% by org"), MOVED);
    });
}

#[test]
fn a_ramp_that_phases_a_prerequisite_out_moves_enrolled_users() {
    const MOVED: &str = "comes before experiment cart-test";
    const PHASE_OUT: &str = r#"flag set wallet --update --rule 'always -> ramp off from 0% at "2070-01-01T00:00:00Z" to 100% at "2075-01-01T00:00:00Z" else on'"#;
    play(|_, operator| {
        operator.run("flag on wallet");
        test_cart_behind_wallet(operator);
        assert_warns(operator, PHASE_OUT, MOVED);

        operator.run(PHASE_OUT);
        assert_omits(operator, "flag set wallet --update --owner ana", MOVED);
    });
}

#[test]
fn ramps_campaigns_and_new_prerequisites_name_the_schedules_ahead() {
    play(|_, operator| {
        operator.run("flag on wallet --share 5%");
        let ramp = format!("flag set wallet --update {RAMP}");
        assert_omits(operator, &ramp, "scheduled change");
        operator.run("flag off wallet --at +2d");
        assert_warns(operator, &ramp, "can take users out of the ramp of wallet");

        operator.run("flag create cart");
        operator.run("rollout start cart --by-time --stage-time 1d");
        let require = "flag set cart --update --prerequisite wallet=on";
        assert_warns(operator, require, "take users out of the rollout of cart");

        operator.run("flag create label --variant old --variant new");
        operator.run("metric set errors --kind proportion --direction lower");
        let campaign = "campaign create label --primary-metric purchase --guardrail errors --idea new --no-generation";
        assert_omits(operator, campaign, "scheduled change");
        operator.run("flag off label --at +2d");
        assert_warns(operator, campaign, "users out of the campaign on label");
    });
}

#[test]
fn a_guardrail_that_loses_an_option_is_named() {
    const CHANGED: &str = "changes what its guardrail on";
    let guard = |metrics: [&str; 3]| {
        let metrics = metrics.join(" --metric ");
        format!("guardrail set wallet --replace --metric {metrics}")
    };
    play(|_, operator| {
        let trusting = "purchase:trust-browsers,missing=roll-back";
        let errors = "server_spans.error:errors=429+5xx";
        let routes = "server_spans.duration:by-route";
        operator.run(&guard([trusting, errors, routes]));
        operator.run("rollout start wallet --by-time");

        let wider = guard([trusting, "server_spans.error:errors=4xx+5xx", routes]);
        assert_omits(operator, &wider, CHANGED);
        for narrower in [
            ["purchase:missing=roll-back", errors, routes],
            ["purchase:trust-browsers", errors, routes],
            [trusting, "server_spans.error", routes],
            [trusting, errors, "server_spans.duration"],
        ] {
            assert_warns(operator, &guard(narrower), CHANGED);
        }
    });
}

#[test]
fn a_prerequisites_change_is_in_the_audit_log_of_the_flags_that_require_it() {
    play(|_, operator| {
        for flag in ["index", "search", "hints"] {
            operator.run(&format!("flag create {flag}"));
        }
        operator.run(r#"segment set beta --clause 'plan = "pro"'"#);
        operator.run("flag on index --for 'in-segment(beta)'");
        operator.run("flag set search --update --prerequisite index=on");
        operator.run("flag set hints --update --prerequisite search=on");
        let told = || {
            let list = operator.json("audit list --flag hints --action flag.change_prerequisite");
            list["records"].as_array().cloned().unwrap_or_default()
        };

        operator.run("flag set index --update --description Index");
        assert_eq!(told().len(), 0);
        operator.run(r#"segment set beta --clause 'plan = "free"'"#);
        assert_eq!(told().len(), 1);

        operator.run("trip index --reason 'It is down'");
        let records = told();
        assert_eq!(records.len(), 2);
        assert_eq!(
            records[0]["detail"],
            "changed prerequisites: index; reason: It is down"
        );
    });
}

#[test]
fn an_experiment_that_starts_names_a_prerequisite_that_ramps_out() {
    const AHEAD: &str = "ramp of the prerequisite wallet can take users out of";
    const START: &str = "experiment run cart --metric purchase";
    let ramp = |variant: &str, rest: &str, year: u32| {
        let span =
            format!(r#"from 0% at "{year}-01-01T00:00:00Z" to 100% at "2075-01-01T00:00:00Z""#);
        format!("flag set wallet --update --rule 'always -> ramp {variant} {span} else {rest}'")
    };

    play(|_, operator| {
        create_behind_wallet(operator, "cart");
        operator.run(&ramp("on", "off", 2010));
        assert_omits(operator, START, AHEAD);
        operator.run(&ramp("off", "on", 2070));
        assert_omits(operator, START, AHEAD);
        operator.run(&ramp("off", "on", 2010));
        assert_warns(operator, START, AHEAD);
    });
}

#[test]
fn an_experiment_that_starts_names_a_prerequisite_that_is_rolled_out() {
    const AHEAD: &str = "rollout of the prerequisite wallet can take users out of experiment";
    const START: &str = "experiment run cart --metric purchase";
    play(|_, operator| {
        create_behind_wallet(operator, "cart");
        operator.run("rollout start wallet --by-time");
        assert_omits(operator, START, AHEAD);

        operator.run("flag set cart --update --prerequisite wallet=off");
        assert_warns(operator, START, AHEAD);
    });
}

#[test]
fn a_prerequisite_that_is_phased_out_under_a_release_is_named() {
    const AHEAD: &str = "prerequisite wallet can take users out of the rollout of cart";
    const CART: &str = "rollout start cart --by-time";
    const WALLET: &str = "rollout start wallet --by-time";
    play(|_, operator| {
        create_behind_wallet(operator, "cart");
        operator.run(CART);
        assert_omits(operator, WALLET, AHEAD);
        operator.run("flag set cart --update --prerequisite wallet=off");
        assert_warns(operator, WALLET, AHEAD);

        operator.run(WALLET);
        assert_omits(operator, "flag set cart --update --description Cart", AHEAD);
        operator.run("rollout cancel cart");
        assert_warns(operator, CART, AHEAD);

        operator.run("flag create label --variant old --variant new");
        operator.run("flag set label --update --prerequisite wallet=off");
        operator.run("metric set errors --kind proportion --direction lower");
        let campaign = "campaign create label --primary-metric purchase --guardrail errors --idea new --no-generation";
        assert_warns(operator, campaign, "users out of the campaign on label");
    });
}
