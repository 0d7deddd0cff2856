//! Causal impact.

use featureops_detection::causal::Method::{
    DifferenceInDifferences, StructuralTimeSeries, SyntheticControl,
};
use featureops_detection::causal::estimate;
use featureops_testkit::count;

use crate::Random;

const AT: usize = 90;
const EFFECT: f64 = 5.0;

/// A target and three controls that share a random walk, a trend and a weekly cycle, each with AR(1) noise.
fn markets(seed: u64, walk: f64) -> (Vec<f64>, Vec<Vec<f64>>) {
    let mut random = Random::new(seed);
    let mut level = 100.0;
    let mut noise = [0.0; 4];
    let mut series = vec![Vec::new(); 4];
    for day in 0..120 {
        level += 0.1 + walk * random.normal();
        for (market, noise) in series.iter_mut().zip(&mut noise) {
            *noise = 0.4 * *noise + random.normal();
            market.push(level + *noise + if day % 7 < 2 { 8.0 } else { 0.0 });
        }
    }
    let mut target = series.remove(0);
    target
        .iter_mut()
        .skip(AT)
        .for_each(|value| *value += EFFECT);
    (target, series)
}

#[test]
fn intervals_cover_the_effect_and_exclude_zero() {
    let runs = count(8, 300);
    for (method, used, walk) in [
        (DifferenceInDifferences, 3, 1.0),
        (SyntheticControl, 3, 1.0),
        (StructuralTimeSeries, 3, 1.0),
        (StructuralTimeSeries, 0, 0.0),
    ] {
        let mut covered = 0;
        let mut detected = 0;
        for seed in 0..runs {
            let (target, controls) = markets(seed, walk);
            let impact = estimate(&target, &controls[..used], AT, method, 0.95, seed).unwrap();
            covered += u64::from((impact.lower..=impact.upper).contains(&EFFECT));
            detected += u64::from(impact.lower > 0.0);
        }
        println!("{method:?}, {used} controls: {covered} of {runs} covered, {detected} detected");
        assert!(covered.min(detected) + 1 >= runs * 92 / 100);
    }
}

#[test]
fn a_gap_that_grew_before_the_change_is_no_effect() {
    let mut random = Random::new(1);
    let mut market = |size: f64| -> Vec<f64> {
        (0..120)
            .map(|day| size * (1_000.0 + 5.0 * f64::from(day)) + 10.0 * random.normal())
            .collect()
    };
    let target = market(3.0);
    let controls = [market(1.0)];

    for method in [DifferenceInDifferences, SyntheticControl] {
        let impact = estimate(&target, &controls, AT, method, 0.999, 0).unwrap();
        assert!(impact.lower < 0.0, "{method:?}: {}", impact.lower);
        assert!(impact.lower > -100.0, "{method:?}: {}", impact.lower);
    }
}

#[test]
fn difference_in_differences_equals_the_four_means() {
    let target = [10.0, 12.0, f64::NAN, 14.0, 11.0, 12.0, 20.0, 22.0];
    let control = vec![5.0, 6.0, 7.0, 7.0, 6.0, 5.0, 8.0, 10.0];
    let impact = estimate(&target, &[control], 6, DifferenceInDifferences, 0.95, 0).unwrap();
    assert!((impact.effect - ((21.0 - 12.0) - (9.0 - 6.0))).abs() < 1e-9);
}

#[test]
fn exact_mixtures_are_recovered() {
    let (_, controls) = markets(1, 1.0);
    let target: Vec<f64> = (0..120)
        .map(|day| 0.7 * controls[0][day] + 0.3 * controls[2][day] + f64::from(day >= AT))
        .collect();
    let impact = estimate(&target, &controls, AT, SyntheticControl, 0.95, 0).unwrap();
    assert!(
        impact
            .weights
            .unwrap()
            .iter()
            .zip([0.7, 0.0, 0.3])
            .all(|(found, real)| (found - real).abs() < 1e-4)
    );

    assert_eq!(impact.placebo_p_value, Some(0.25));
    assert!(
        (estimate(&target, &controls, AT, StructuralTimeSeries, 0.95, 0)
            .unwrap()
            .effect
            - 1.0)
            .abs()
            < 1e-3
    );
}

#[test]
fn degenerate_input_gives_an_answer_or_an_error() {
    let flat = estimate(
        &[3.0; 20],
        &[vec![1.0; 20]],
        10,
        StructuralTimeSeries,
        0.95,
        0,
    )
    .unwrap();

    assert!(flat.effect.abs() < 1e-9);
    for (controls, at) in [
        (vec![], 2),
        (vec![], 20),
        (vec![], 99),
        (vec![vec![1.0]], 10),
        (vec![vec![f64::NAN; 20]], 10),
    ] {
        assert!(estimate(&[3.0; 20], &controls, at, StructuralTimeSeries, 0.95, 0).is_err());
    }

    assert!(estimate(&[3.0; 20], &[], 10, SyntheticControl, 0.95, 0).is_err());
}
