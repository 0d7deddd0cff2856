//! Fits the breach forecast with linfa, and checks its calibration on other rollouts.

use featureops_detection::forecast::{Calibration, Features, WEIGHTS};
use featureops_detection::simulation::{Scenario, Study};
use featureops_testkit::count;
use linfa::prelude::{Dataset, Fit};
use linfa_logistic::LogisticRegression;
use ndarray::{Array1, Array2};

/// After a change to the detector, copy the weights from this test's failure into `src/forecast.rs`.
#[test]
#[ignore = "run by .ci/long"]
fn weights_match_a_fresh_fit() {
    let study = |metrics: u64| {
        Study::run(
            &Scenario::ALL,
            metrics as usize,
            metrics * 10_000..metrics * 10_000 + 210,
        )
    };

    let (features, labels): (Vec<Features>, Vec<bool>) = [2, 15, 120]
        .into_iter()
        .flat_map(|metrics| study(metrics).forecasts)
        .unzip();

    let data = Dataset::new(Array2::from(features), Array1::from(labels));
    let model = LogisticRegression::default()
        .with_intercept(false)
        .max_iterations(200)
        .gradient_tolerance(1e-2)
        .fit(&data)
        .unwrap();

    let fitted = model.params();
    assert!(
        fitted
            .iter()
            .zip(WEIGHTS)
            .all(|(fitted, stored)| (fitted - stored).abs() < 0.02),
        "{fitted:.3}"
    );
}

#[test]
fn is_calibrated_on_unseen_rollouts() {
    for metrics in [5, count(20, 60)] {
        let calibration =
            Calibration::of(&Study::run(&Scenario::ALL, metrics, 0..count(105, 700)).forecasts);
        assert!(
            calibration.error <= 0.05 && calibration.brier_skill > 0.15,
            "{metrics}: {calibration:?}"
        );
    }
}
