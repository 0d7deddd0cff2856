//! The solver, the scores, promotion and stored models.

use std::cell::Cell;

use featureops_learning::{
    Algorithm, Error, Kind, Model, Scores, generate, impact, logistic, stale,
};
use featureops_testkit::count;
use ndarray::Array2;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sha2::{Digest, Sha256};

use crate::{NEVER, TODAY};

#[test]
fn logistic_recovers_group_rates_whichever_class_is_larger() {
    let rows = Array2::from_shape_fn((1000, 2), |(row, column)| {
        if column == 0 {
            (row / 500) as f64 * 1e6
        } else {
            0.1
        }
    });

    for tenths in [[1, 4], [9, 6], [2, 8]] {
        for shift in [0, 9] {
            let labels: Vec<bool> = (0..1000)
                .map(|row| (row + shift) % 10 < tenths[row / 500])
                .collect();
            let model = logistic::fit(&rows, &labels, NEVER).unwrap();
            for (row, tenths) in [0, 500].into_iter().zip(tenths) {
                assert!(
                    (model.probability(rows.row(row)) - tenths as f64 / 10.0).abs() < 0.005,
                    "{model:?}"
                );
            }

            assert_eq!(model.weights[1], 0.0);
        }
    }
}

#[test]
fn a_warm_started_fit_solves_the_likelihood_equations() {
    let (rows, labels) = generate::classification(3, 20_000, 3);
    let model = logistic::fit(&rows, &labels, NEVER).unwrap();
    for column in 0..3 {
        let terms = rows
            .outer_iter()
            .zip(&labels)
            .map(|(row, label)| (model.probability(row) - f64::from(*label)) * row[column]);
        assert!((terms.sum::<f64>() / 20_000.0).abs() < 1e-3);
    }
}

#[test]
fn logistic_handles_degenerate_input() {
    let fit = |inputs: [f64; 2], labels: &[bool]| {
        logistic::fit(&ndarray::arr2(&[[inputs[0]], [inputs[1]]]), labels, NEVER)
    };
    assert!(fit([0.0, 1.0], &[false, true]).unwrap().weights[0] > 0.0);
    assert_eq!(
        fit([1.0, 1.0], &[false, true]).unwrap().probability(&[1.0]),
        0.5
    );

    assert!(matches!(
        fit([0.0, 1.0], &[true, true]),
        Err(Error::OneClass { .. })
    ));

    assert!(matches!(
        fit([0.0, 1.0], &[true]),
        Err(Error::InvalidInput(_))
    ));

    for bad in [f64::NAN, f64::INFINITY, 1e300] {
        assert!(matches!(
            fit([0.0, bad], &[false, true]),
            Err(Error::InvalidInput(_))
        ));
    }
}

#[test]
fn scores_match_a_worked_example() {
    let scores = Scores::new(&[(0.1, false), (0.4, false), (0.4, true), (0.8, true)], 0.5);
    let found = [
        scores.auc,
        scores.brier,
        scores.brier_skill,
        scores.calibration_error,
        scores.log_loss,
    ];
    for (found, expected) in
        found
            .into_iter()
            .zip([0.875, 0.1425, 0.43, 0.125, -0.1728_f64.ln() / 4.0])
    {
        assert!((found - expected).abs() < 1e-12, "{scores:?}");
    }
}

/// Rollouts fail exactly when both the reach and the number of rules are large.
fn interacting_rollouts(count: usize) -> Vec<impact::Rollout> {
    let mut rollouts = generate::rollouts(1, count, TODAY);
    for rollout in &mut rollouts {
        rollout.failed = rollout.change.reach > 0.5 && rollout.change.rules_changed > 1;
    }
    rollouts
}

#[test]
fn boosting_wins_on_an_interaction_and_is_not_promoted_twice() {
    let rollouts = interacting_rollouts(300);
    let train = |champion: &Model| impact::train(champion, &rollouts, NEVER).unwrap().promoted;
    let model = train(&Model::prior(Kind::Impact)).unwrap();
    assert_eq!(
        (model.algorithm(), model.examples()),
        (Algorithm::Boosting, 210)
    );
    assert!(
        model.importances()[..2]
            .iter()
            .all(|(name, _)| ["reach", "rules_changed"].contains(name))
    );
    assert_eq!(
        train(&Model::prior(Kind::Impact)).unwrap().to_bytes(),
        model.to_bytes()
    );
    assert_eq!(train(&model), None);
}

#[test]
fn a_correct_champion_is_rarely_replaced() {
    let prior = Model::prior(Kind::Impact);
    let runs = count(10, 200);
    let mut promoted = 0;
    for seed in 0..runs {
        let mut rng = StdRng::seed_from_u64(!seed);
        let mut rollouts = generate::rollouts(seed, 100, TODAY);
        for rollout in &mut rollouts {
            rollout.change = impact::Change {
                reach: 1.0,
                first_share: 1.0,
                stages: 1,
                ..rollout.change
            };

            let request = impact::Request {
                change: rollout.change.clone(),
                ..Default::default()
            };

            rollout.failed = rng.random_bool(impact::assess(&prior, &request).unwrap().risk);
            rollout.revenue_loss = None;
        }

        promoted += u64::from(
            impact::train(&prior, &rollouts, NEVER)
                .unwrap()
                .promoted
                .is_some(),
        );
    }

    println!("correct champion replaced in {promoted} of {runs} runs");
    assert!(promoted <= runs.div_ceil(20));
}

#[test]
fn training_stops_at_the_first_poll_after_cancellation() {
    for allowed in [0, 1, 3, 10, 18] {
        let polls = Cell::new(0);
        let cancel = || polls.replace(polls.get() + 1) >= allowed;
        let result = impact::train(
            &Model::prior(Kind::Impact),
            &interacting_rollouts(60),
            &cancel,
        );
        assert_eq!((result, polls.get()), (Err(Error::Cancelled), allowed + 1));
    }
}

#[test]
fn unusable_history_is_explained() {
    let error = stale::train(&Model::prior(Kind::Stale), &[], &[], TODAY, NEVER).unwrap_err();
    assert!(error.to_string().contains(
        "at least 20 archive or keep decisions about flags that were seen in use and has 0"
    ));
    let prior = Model::prior(Kind::Impact);
    let mut identical = vec![impact::Rollout::default(); 60];
    assert!(
        impact::train(&prior, &identical, NEVER)
            .unwrap_err()
            .to_string()
            .contains("more failed rollouts")
    );

    identical
        .iter_mut()
        .step_by(2)
        .for_each(|rollout| rollout.failed = true);

    identical[0].change.reach = f64::NAN;
    let report = impact::train(&prior, &identical, NEVER).unwrap();
    assert!(report.examples == 59 && report.reason.contains("Invalid records skipped: 1"));
}

#[test]
fn a_model_serves_only_if_it_beats_the_teams_base_rate() {
    let mut by_base_rate = 0;
    for seed in 0..8 {
        // Four in ten rollouts fail, whatever they change. The priors expect about one.
        let mut rng = StdRng::seed_from_u64(seed);
        let mut rollouts = generate::rollouts(seed, 150, TODAY);
        for rollout in &mut rollouts {
            rollout.failed = rng.random_bool(0.4);
            rollout.revenue_loss = None;
        }

        let report = impact::train(&Model::prior(Kind::Impact), &rollouts, NEVER).unwrap();
        let Some(model) = report.promoted else {
            continue;
        };
        let (_, scores) = report
            .challengers
            .iter()
            .find(|(algorithm, _)| {
                algorithm.as_str() == model.method().replace("base_rate", "prior")
            })
            .unwrap();

        assert!(scores.brier_skill > -1e-9, "seed {seed}: {scores:?}");
        by_base_rate += u32::from(model.method() == "base_rate");
    }

    assert!(by_base_rate > 0);
}

#[test]
fn a_team_with_35_decisions_trains_the_stale_model() {
    let train = |seed| {
        stale::train(
            &Model::prior(Kind::Stale),
            &generate::decisions(seed, 35, TODAY),
            &[],
            TODAY,
            NEVER,
        )
    };
    let trained = (0..20).filter_map(|seed| train(seed).ok()).count();
    assert!(trained >= 15, "{trained} of 20");
}

#[test]
fn damaged_bytes_are_rejected() {
    for kind in Kind::ALL {
        let bytes = Model::prior(kind).to_bytes();
        assert_eq!(Model::from_bytes(kind, &bytes), Ok(Model::prior(kind)));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(
                Model::from_bytes(kind, &flipped).is_err()
                    && Model::from_bytes(kind, &bytes[..at]).is_err()
            );
        }
    }
    assert!(Model::from_bytes(Kind::Stale, &Model::prior(Kind::Impact).to_bytes()).is_err());
}

#[test]
fn format_1_stays_readable_and_is_validated() {
    let body = r#"{"impact":{"loss":{"location":-3,"scale":1,"freedom":4},"risk":{
        "scorer":{"boosting":{"base":1,"trees":[{"value":0,"split":[4,0.5,{"value":-2},{"value":3}]}]}},
        "slope":0.25,"offset":0.25,"examples":50,"importances":[0,0,0,0,1,0,0,0,0,0]}}}"#;
    let read = |body: &str| {
        Model::from_bytes(
            Kind::Impact,
            &[&b"FOML\x01"[..], &Sha256::digest(body), body.as_bytes()].concat(),
        )
    };

    let found = impact::assess(&read(body).unwrap(), &impact::Request::default()).unwrap();
    assert_eq!(
        (
            found.risk,
            found.factors[0].name.as_str(),
            found.factors[0].contribution
        ),
        (0.5, "rules_changed", -0.5)
    );

    for (from, to) in [
        ("[4,", "[10,"),
        ("0.25", "null"),
        ("0.25", "1e300"),
        ("[0,0,", "["),
        ("-3", "3"),
    ] {
        assert!(
            matches!(read(&body.replace(from, to)), Err(Error::InvalidModel(_))),
            "{to}"
        );
    }
}
