//! A restore holds what it brings back, and a cluster never lacks its event history unnoticed.

use featureops_simulation::story::{HOUR, SECOND, Story};

use crate::stories::{assert_says, users_with};

#[test]
fn a_restored_launch_waits_for_a_person() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create sale");
        operator.run("flag on sale --at +10m");
        story.restore_with_hold(&operator);

        story.wait(HOUR);
        assert_eq!(users_with(&operator, "sale", 20), 0);

        operator.run("freeze remove 1");
        story.wait(SECOND * 10);
        assert_eq!(users_with(&operator, "sale", 20), 20);
    });
}

#[test]
fn doctor_and_status_ask_an_older_cluster_to_choose_a_history() {
    const FAULT: &str = "no events are kept";

    Story::play_on_three(1, |story, _| {
        let operator = story.operator();
        let doctor = operator.attempt("doctor");
        assert_eq!(doctor.exit_code, 4, "{doctor:?}");
        assert_says(&doctor.stdout, FAULT);
        assert_says(&operator.run("status"), FAULT);

        operator.run("history set --off");
        story.wait(SECOND);
        let doctor = operator.attempt("doctor");
        assert!(!doctor.stdout.contains(FAULT), "{doctor:?}");
        assert!(!operator.run("status").contains(FAULT));
    });
}
