//! A write names what it disturbs on other flags, at a later time, and in the details of a guardrail.

use featureops_simulation::story::{Person, Story};

use super::{assert_says, unwrapped};

fn play(steps: impl FnOnce(&Story, &Person<'_>) + Send) {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set purchase --kind proportion");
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
