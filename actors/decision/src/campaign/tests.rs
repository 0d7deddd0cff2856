//! Campaign steps on constructed data.

use featureops_proto::timestamp;
use featureops_proto::v1::{self, CampaignResults};

use super::*;
use crate::chance::Chance;
use crate::result::assess;

const DAY_MS: i64 = 86_400_000;

/// Users and conversions of control, one new variant and the holdout.
fn inputs(cells: [(u64, u64); 3]) -> DecisionInputs {
    let arm = |(units, converted): (u64, u64)| {
        let sum = Some(v1::Int128::new(converted.into()));
        v1::ArmMoments {
            units,
            slots: vec![v1::SlotMoments {
                sum,
                squares: sum,
                with_units: None,
            }],
            ..Default::default()
        }
    };

    let kind = v1::metric::Kind::Proportion.into();
    DecisionInputs {
        metrics: vec![v1::MetricInput {
            kind,
            role: v1::Role::Primary.into(),
            ..Default::default()
        }],
        arms: ["champion", "new", "original"]
            .map(|name| v1::ArmInput {
                variant: name.to_owned(),
                established: name != "new",
            })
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
        optimizer: Some(v1::OptimizerInputs {
            holdout: true,
            auto_promote: true,
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn with_conversions(converted: u64) -> DecisionInputs {
    inputs([(15_000, 1_500), (4_000, converted), (1_000, 80)])
}

fn after_rounds(count: usize, converted: u64, day: i64) -> Situation {
    let round = CampaignRound {
        variants: vec![v1::CampaignVariant {
            variant: "new".to_owned(),
            ..Default::default()
        }],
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

    Situation {
        campaign,
        now_ms: day * DAY_MS,
        ..Default::default()
    }
}

/// The step in a first round of generated variants, after this many minimum durations.
fn review_round(inputs: &DecisionInputs, age: f64) -> Step {
    let mut situation = after_rounds(1, 400, 0);
    situation.campaign.rounds[0].variants[0].generated = true;
    next(&Situation {
        inputs: Some(inputs.clone()),
        now_ms: (age * 7.0 * DAY_MS as f64) as i64,
        ..situation
    })
}

#[test]
fn a_round_ends_early_only_with_data_and_without_promise() {
    let ends = |inputs: DecisionInputs, days: f64| {
        matches!(review_round(&inputs, days / 7.0), Step::EndRound(_))
    };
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
    situation.campaign.rounds[0]
        .variants
        .push(v1::CampaignVariant::default());
    let Step::Propose(plan) = next(&situation) else {
        panic!("no proposal")
    };
    assert_eq!(plan.vacancies(), 0);
    assert_eq!(
        plan.complete(Vec::new()).unwrap().variants[0].variant,
        "new"
    );
}

#[test]
fn a_fruitless_campaign_rests_unless_its_lift_fades() {
    let mut resting = after_rounds(ROUNDS_BEFORE_REST, 400, 6);
    let (step, timed) = super::next_with_time(&resting, None);
    let timed = timed.unwrap();
    assert_eq!(timed.lead, "10 rounds found no winner; resting until");
    let status = format!("{} {}", timed.lead, timed.time.unwrap());
    assert_eq!(step, Step::Wait(status));
    assert!(matches!(
        next(&after_rounds(ROUNDS_BEFORE_REST, 400, 7)),
        Step::Propose(_)
    ));
    for round in &mut resting.campaign.rounds[5..] {
        round.results = Some(results::of_round(&inputs([
            (15_000, 1_500),
            (4_000, 400),
            (1_000, 130),
        ])));
    }
    assert!(matches!(next(&resting), Step::Propose(plan) if plan.opportunity.contains("faded")));
}

#[test]
fn the_bandit_leaves_the_holdout_alone() {
    let inputs = with_conversions(300);
    let wanted = crate::policies::bandit::allocation(&inputs, &assess(&inputs).unwrap())
        .unwrap()
        .unwrap()
        .weights;
    assert!(
        wanted[1] < 2_000 && wanted[2] == 500 && wanted.iter().sum::<u32>() == 10_000,
        "{wanted:?}"
    );
}

#[test]
fn the_holdout_interval_covers_the_true_lift() {
    let mut rng = Chance::from_seed(1);
    let mut draw = |users: u64, rate: f64| {
        (
            users,
            (0..users)
                .map(|_| u64::from(rng.unit() < rate))
                .sum::<u64>(),
        )
    };

    let lifts: Vec<_> = (0..200)
        .map(|_| {
            results::of_round(&inputs([
                draw(15_000, 0.15),
                draw(4_000, 0.15),
                draw(1_000, 0.1),
            ]))
            .holdout
            .unwrap()
        })
        .collect();

    assert!(
        lifts
            .iter()
            .filter(|lift| (lift.lower..lift.upper).contains(&0.5))
            .count()
            >= 190
    );

    assert!((lifts.iter().map(|lift| lift.estimate).sum::<f64>() / 200.0 - 0.5).abs() < 0.05);
}

#[test]
fn a_round_needs_conversions_rather_than_days() {
    let step = |users: u64, percent: u64, weeks: f64| {
        let cells = [users * 15 / 4, users, users / 4]
            .map(|arm_users| (arm_users, arm_users * percent / 100));
        review_round(&inputs(cells), weeks)
    };
    let Step::Wait(status) = step(200, 6, 5.0) else {
        panic!("ended on 200 users")
    };
    assert!(
        status.ends_with("waiting for more users: new has 200 and needs about 900"),
        "{status}"
    );
    assert!(matches!(step(1_000, 6, 5.0), Step::EndRound(_)));
    assert!(matches!(step(1_000, 1, 25.0), Step::Wait(_)));
    assert!(matches!(step(1_000, 1, 26.0), Step::EndRound(_)));
}

#[test]
fn a_lift_is_never_worse_than_losing_everything() {
    let results = results::of_round(&inputs([(40_000, 2_400), (1_000, 10), (150, 60)]));
    let holdout = results.holdout.unwrap();
    assert!(
        results.lifts["new"].lower == -1.0 && (-1.0..holdout.estimate).contains(&holdout.lower),
        "{results:?}"
    );
}

/// A campaign whose first round screened out the variants `a` and `b` on an early reading.
fn after_screening(generated: bool, estimate: f64, day: i64) -> Situation {
    let names = ["a", "b"].map(str::to_owned);
    let lift = v1::CampaignLift {
        estimate,
        standard_error: 0.1,
        lower: estimate - 0.3,
        upper: estimate + 0.3,
    };

    let variant = |variant: String| v1::CampaignVariant {
        value: Some(variant.as_str().into()),
        variant,
        generated,
        ..Default::default()
    };

    let mut situation = after_rounds(1, 400, day);
    let round = &mut situation.campaign.rounds[0];
    round.number = 1;
    round.variants = names.clone().map(variant).into();
    round.results = Some(CampaignResults {
        lifts: names.clone().map(|name| (name, lift)).into(),
        early: true,
        undecided: names.into(),
        ..Default::default()
    });

    situation
}

/// Starts the next round without generated variants. Returns its variants, and whether it may end on an early reading.
fn start_next(situation: &mut Situation) -> Option<(Vec<String>, bool)> {
    let Step::Propose(plan) = next(situation) else {
        return None;
    };
    let round = CampaignRound {
        number: situation.campaign.rounds.len() as u32 + 1,
        start_time: Some(timestamp(situation.now_ms)),
        end_time: Some(timestamp(situation.now_ms)),
        outcome: Outcome::NoWinner.into(),
        ..plan.complete(Vec::new())?
    };

    situation.campaign.rounds.push(round.clone());
    let may_screen = selection::may_screen(&situation.campaign, &round);
    Some((
        round
            .variants
            .into_iter()
            .map(|variant| variant.variant)
            .collect(),
        may_screen,
    ))
}

#[test]
fn each_undecided_idea_of_a_person_gets_one_runoff_on_complete_users() {
    let mut situation = after_screening(false, -0.5, 2);
    for name in ["a", "b"] {
        assert_eq!(
            start_next(&mut situation),
            Some((vec![name.to_owned()], false))
        );
    }
    assert_eq!(start_next(&mut situation), None);

    let mut decided = after_screening(false, -0.5, 2);
    decided.campaign.rounds[0]
        .results
        .as_mut()
        .unwrap()
        .undecided
        .clear();
    assert_eq!(start_next(&mut decided), None);
}

#[test]
fn a_last_round_does_not_screen_out_a_persons_idea() {
    let mut campaign = after_screening(false, 0.0, 0).campaign;
    assert!(selection::may_screen(&campaign, &campaign.rounds[0]));
    campaign.max_rounds = 1;
    assert!(!selection::may_screen(&campaign, &campaign.rounds[0]));
}

#[test]
fn a_generated_variant_that_was_screened_out_is_retried_on_complete_users() {
    assert_eq!(start_next(&mut after_screening(true, -0.5, 83)), None);
    assert_eq!(
        start_next(&mut after_screening(true, -0.5, 84)),
        Some((vec!["a".to_owned()], false))
    );
    let both = vec!["a".to_owned(), "b".to_owned()];
    assert_eq!(
        start_next(&mut after_screening(true, -0.1, 84)),
        Some((both, false))
    );
}

#[test]
fn an_early_lead_earns_a_runoff_but_no_second_one() {
    let mut situation = after_screening(true, 0.25, 2);
    assert_eq!(
        start_next(&mut situation),
        Some((vec!["a".to_owned()], true))
    );
    situation.campaign.rounds[1].results = situation.campaign.rounds[0].results.clone();
    assert_eq!(start_next(&mut situation), None);
}

#[test]
fn a_runoff_that_the_flag_cannot_take_leaves_room_for_a_full_round() {
    let Step::Propose(mut plan) = next(&after_screening(false, 0.0, 2)) else {
        panic!("no proposal")
    };
    plan.retain(|_| false);
    assert_eq!(plan.vacancies(), 3);
}

#[test]
fn an_early_round_does_not_count_for_the_gain_over_the_holdout() {
    let round = |champion_converted: u64, early: bool| CampaignRound {
        control: "champion".to_owned(),
        results: Some(CampaignResults {
            early,
            ..results::of_round(&inputs([
                (15_000, champion_converted),
                (4_000, 400),
                (1_000, 80),
            ]))
        }),
        ..Default::default()
    };
    let gain = |rounds: Vec<CampaignRound>| {
        let campaign = Campaign {
            rounds,
            ..Default::default()
        };
        results::scorecard(&campaign, false).holdout_lift
    };

    let complete = gain(vec![round(1_500, false)]);
    assert!(complete.unwrap().estimate > 0.0);
    assert_eq!(gain(vec![round(1_500, false), round(300, true)]), complete);
    assert_eq!(gain(vec![round(300, true)]), None);
}
