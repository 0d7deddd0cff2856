//! Campaign steps on constructed data.

use featureops_proto::v1;

use super::*;
use crate::chance::Chance;

const DAY_MS: i64 = 86_400_000;

/// Users and conversions of control, one new variant and the holdout.
fn inputs(cells: [(u64, u64); 3]) -> DecisionInputs {
    let arm = |(units, converted): (u64, u64)| {
        let sum = Some(v1::Int128::new(converted.into()));
        v1::ArmMoments {
            units,
            slots: vec![v1::SlotMoments { sum, squares: sum, with_units: None }],
            ..Default::default()
        }
    };
    let kind = v1::metric::Kind::Proportion.into();
    DecisionInputs {
        metrics: vec![v1::MetricInput { kind, role: v1::Role::Primary.into(), ..Default::default() }],
        arms: ["champion", "new", "original"]
            .map(|name| v1::ArmInput { variant: name.to_owned(), established: name != "new" })
            .into(),
        strata: vec![v1::Stratum {
            generation: 1,
            minutes: 60,
            arms: cells.map(arm).into(),
            ..Default::default()
        }],
        generation: 1,
        weights: vec![7_500, 2_000, 500],
        new_arm_cap_basis_points: 2_000,
        exposed_units: cells.iter().map(|cell| cell.0).sum(),
        optimizer: Some(v1::OptimizerInputs { holdout: true, auto_promote: true, ..Default::default() }),
        ..Default::default()
    }
}

fn with_conversions(converted: u64) -> DecisionInputs {
    inputs([(15_000, 1_500), (4_000, converted), (1_000, 80)])
}

fn after_rounds(count: usize, converted: u64, day: i64) -> Situation {
    let round = CampaignRound {
        variants: vec![v1::CampaignVariant { variant: "new".to_owned(), ..Default::default() }],
        outcome: Outcome::NoWinner.into(),
        results: Some(results::of_round(&with_conversions(converted))),
        ..Default::default()
    };
    let campaign = Campaign {
        state: State::Active.into(),
        variants_per_round: 3,
        min_duration_seconds: 7 * 86_400,
        rounds: vec![round; count],
        ..Default::default()
    };
    Situation { campaign, now_ms: day * DAY_MS, ..Default::default() }
}

#[test]
fn a_round_ends_early_only_with_data_and_without_promise() {
    let ends =
        |inputs: DecisionInputs, days: f64| matches!(review_round(&inputs, days / 7.0), Step::EndRound(_));
    assert!(!ends(with_conversions(400), 1.0) && ends(with_conversions(400), 2.5));
    assert!(!ends(with_conversions(450), 7.0) && ends(with_conversions(450), 21.0));
    assert!(!ends(with_conversions(600), 21.0));
    assert!(!ends(inputs([(15, 1), (4, 0), (1, 0)]), 100.0));
    assert!(!ends(inputs([(15_000, 0), (4_000, 0), (1_000, 0)]), 100.0));
}

#[test]
fn a_variant_is_repeated_if_promising_retried_later_if_undecided_and_never_if_worse() {
    let is_proposed = |converted, day| match next(&after_rounds(1, converted, day)) {
        Step::Propose(plan) => plan.complete(Vec::new()).is_some(),
        other => panic!("{other:?}"),
    };
    assert!(is_proposed(450, 0) && !is_proposed(440, 0));
    assert!(!is_proposed(400, 83) && is_proposed(400, 84));
    assert!(!is_proposed(250, 84));
}

#[test]
fn an_unclear_leader_among_several_variants_gets_a_runoff() {
    let ends = |converted| {
        let mut several = with_conversions(converted);
        several.arms[2].established = false;
        several.optimizer.as_mut().unwrap().holdout = false;
        matches!(review_round(&several, 0.5), Step::EndRound(_))
    };
    assert!(ends(430) && !ends(480));

    let mut situation = after_rounds(1, 430, 0);
    situation.campaign.rounds[0].variants.push(v1::CampaignVariant::default());
    let Step::Propose(plan) = next(&situation) else { panic!("no proposal") };
    assert_eq!(plan.vacancies(), 0);
    assert_eq!(plan.complete(Vec::new()).unwrap().variants[0].variant, "new");
}

#[test]
fn a_fruitless_campaign_rests_unless_its_lift_fades() {
    let mut resting = after_rounds(ROUNDS_BEFORE_REST, 400, 6);
    assert!(matches!(next(&resting), Step::Wait(_)));
    assert!(matches!(next(&after_rounds(ROUNDS_BEFORE_REST, 400, 7)), Step::Propose(_)));
    for round in &mut resting.campaign.rounds[5..] {
        round.results = Some(results::of_round(&inputs([(15_000, 1_500), (4_000, 400), (1_000, 130)])));
    }
    assert!(matches!(next(&resting), Step::Propose(plan) if plan.opportunity.contains("faded")));
}

#[test]
fn the_bandit_leaves_the_holdout_alone() {
    let inputs = with_conversions(300);
    let wanted =
        crate::policy::bandit::allocation(&inputs, &assess(&inputs).unwrap()).unwrap().unwrap().weights;
    assert!(wanted[1] < 2_000 && wanted[2] == 500 && wanted.iter().sum::<u32>() == 10_000, "{wanted:?}");
}

#[test]
fn the_holdout_interval_covers_the_true_lift() {
    let mut rng = Chance::from_seed(1);
    let mut draw = |users: u64, rate: f64| (users, (0..users).filter(|_| rng.unit() < rate).count() as u64);
    let lifts: Vec<_> = (0..200)
        .map(|_| {
            results::of_round(&inputs([draw(15_000, 0.15), draw(4_000, 0.15), draw(1_000, 0.1)]))
                .holdout
                .unwrap()
        })
        .collect();
    assert!(lifts.iter().filter(|lift| (lift.lower..lift.upper).contains(&0.5)).count() >= 190);
    assert!((lifts.iter().map(|lift| lift.estimate).sum::<f64>() / 200.0 - 0.5).abs() < 0.05);
}
