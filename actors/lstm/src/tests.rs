//! Training, the backtest and the stored form.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

#[test]
fn wins_on_a_cycle_that_the_baseline_does_not_know() {
    let cycle = |index: usize| 100.0 + 20.0 * (index as f64 * 0.83).sin();
    let mut values: Vec<f64> = (0..300).map(cycle).collect();
    values[40] = f64::NAN;
    let trained = train(&values, 0, 1).unwrap();
    assert!(trained.backtest.wins, "{:?}", trained.backtest);

    let model = Model::from_bytes(&trained.bytes).unwrap();
    assert!((model.predict(&values).unwrap() - cycle(300)).abs() < 3.0);
    assert_eq!(model.predict(&values[..45]), None);
    assert_eq!(model.predict(&values[..5]), None);
    for length in [0, 8, trained.bytes.len() - 8, trained.bytes.len() - 1] {
        assert!(Model::from_bytes(&trained.bytes[..length]).is_err());
    }
}

#[test]
fn loses_on_noise() {
    let mut rng = StdRng::seed_from_u64(2);
    let values: Vec<f64> = (0..400).map(|_| rng.random_range(90.0..110.0)).collect();
    let backtest = train(&values, 0, 1).unwrap().backtest;
    assert!(!backtest.wins, "{backtest:?}");
}

#[test]
fn rejects_short_and_empty_series() {
    assert!(train(&[1.0; MIN_POINTS - 1], 0, 1).is_err());
    assert!(train(&[f64::NAN; 500], 0, 1).is_err());
}
