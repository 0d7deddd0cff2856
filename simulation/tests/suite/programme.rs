//! A programme is deterministic, violates no invariant, and makes good decisions against the ground truth.

use featureops_simulation::programme::{Size, run};

#[test]
#[ignore = "run by .ci/long"]
fn a_programme_scores_well() {
    let size = Size {
        days: 45,
        places: 3,
        length: 14,
    };

    let one = run(11, 2, size, 2).unwrap();
    println!("{}", one.table());
    let all = one.all();
    assert!(
        all.experiments >= 18 && all.reallocations > 50,
        "{}",
        one.table()
    );

    assert!(one.replayed > 0 && one.checks > 5_000);

    // A generous bound: false winners and trips each have a rate of at most .05 per experiment.
    assert!(
        all.false_winners <= 4 && all.false_trips <= 4,
        "{}",
        one.table()
    );

    assert!(all.missed <= 2, "{}", one.table());
}

#[test]
fn a_programme_is_the_same_with_one_or_two_jobs() {
    let size = Size {
        days: featureops_testkit::count(3, 45),
        places: 3,
        length: 14,
    };

    let serial = run(11, 2, size, 1).unwrap();
    assert_eq!(serial, run(11, 2, size, 2).unwrap());
    assert_ne!(serial, run(12, 2, size, 2).unwrap());
}

#[test]
fn a_campaign_runs_round_after_round_within_its_bounds() {
    let result = featureops_simulation::campaign_year::run(1..2, 30, 3_000).unwrap();
    assert!(
        result.campaign.ideas >= 10 && result.campaign.mistakes == 0,
        "{result:?}"
    );
    assert!(
        result
            .ab_tests
            .iter()
            .all(|score| score.visits == result.campaign.visits)
    );
}
