//! The seasonal baseline and onset dating.

use featureops_detection::baseline::{ALERT_LOG_E, ALERT_SCORE, Baseline, Reading};
use featureops_detection::onset::onset;

use crate::Random;

const DAY: usize = 96;

fn office_hours(days: usize) -> Vec<f64> {
    let mut random = Random::new(3);
    (0..days * DAY)
        .map(|index| {
            random.normal()
                + if (32..72).contains(&(index % DAY)) {
                    80.0
                } else {
                    20.0
                }
        })
        .collect()
}

fn readings(values: &[f64]) -> Vec<Reading> {
    let mut baseline = Baseline::new(DAY);
    values
        .iter()
        .map(|value| baseline.observe(*value))
        .collect()
}

#[test]
fn a_regular_season_with_gaps_is_quiet() {
    let mut values = office_hours(200);
    values[1_000..1_130].fill(f64::NAN);
    let all = readings(&values);
    let settled = &all[3 * DAY..];
    assert!(settled.iter().all(|reading| reading.log_e < ALERT_LOG_E));
    assert!(
        settled
            .iter()
            .filter(|reading| reading.score >= ALERT_SCORE)
            .count()
            <= 2
    );
    let small = settled
        .iter()
        .filter(|reading| reading.p_value <= 0.05)
        .count() as f64
        / settled.len() as f64;
    assert!((0.04..0.055).contains(&small), "{small}");
}

#[test]
fn a_usual_value_at_an_unusual_time_is_an_anomaly() {
    let mut values = office_hours(12);
    let start = 10 * DAY + 32;
    values[start..start + 40]
        .iter_mut()
        .for_each(|value| *value -= 60.0);
    let all = readings(&values);
    assert!(all[start].score >= ALERT_SCORE && all[start + 5].log_e >= ALERT_LOG_E);
}

#[test]
fn scores_stay_in_range_on_extreme_values() {
    let values: Vec<f64> = [0.0, 1e150, -1e150, 1e-300, f64::MAX, 5.0]
        .into_iter()
        .flat_map(|value| [value; 150])
        .collect();
    let all = readings(&values);
    assert!(
        all.iter()
            .all(|reading| (0.0..=1.0).contains(&reading.score))
    );
    assert!(all[149].score == 0.0 && all[150].score > 0.99);
}

#[test]
fn onset_dates_a_step_and_ignores_noise() {
    let mut random = Random::new(4);
    let mut step = |size: f64| {
        onset(
            &(0..60)
                .map(|index| random.normal() + size * f64::from(index >= 45))
                .collect::<Vec<_>>(),
        )
    };
    assert!(
        (0..200)
            .filter_map(|_| step(3.0))
            .filter(|index| index.abs_diff(45) <= 1)
            .count()
            >= 185
    );
    assert!((0..200).filter_map(|_| step(0.0)).count() <= 6);
    assert_eq!(onset(&[0.0, f64::NAN, 0.0, 0.0, 4.0, 4.0]), Some(4));
    assert_eq!(onset(&[0.1; 30]), None);
}
