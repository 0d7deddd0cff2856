//! Results of a running experiment match its plain sums with one stratum, and intervals cover under adaptive
//! allocation while behavior swings by half over the day.

use featureops_decision::analysis::arm::{Arm, Part};
use featureops_decision::analysis::comparison::Comparison;
use featureops_decision::analysis::effect::{Effect, Scale, Undefined, effect};
use featureops_decision::analysis::frequentist::{Side, welch};
use featureops_decision::result::judge;
use featureops_proto::v1;
use featureops_proto::v1::metric::Kind;

use crate::clusters::{Scenario, run, true_lift};
use crate::harness::{close, is_long, metric, on_two_threads, proportions, runs, slot};

/// The treatment against control, on each metric.
fn comparisons(inputs: &v1::DecisionInputs) -> Vec<Comparison> {
    let found = judge(inputs).unwrap();
    found
        .comparisons()
        .map(|(_, mut arms)| arms.remove(0))
        .collect()
}

fn same(ours: &Effect, theirs: &Effect) {
    for (ours, theirs) in [
        (ours.estimate, theirs.estimate),
        (ours.variance, theirs.variance),
        (ours.freedom, theirs.freedom),
        (ours.units, theirs.units),
        (ours.baseline, theirs.baseline),
    ] {
        assert!(close(ours, theirs, 1e-12, 0.0), "{ours} against {theirs}");
    }
}

#[test]
fn one_stratum_gives_the_numbers_of_its_sums() {
    let mut inputs = proportions(&[vec![(44_700, 8_502), (45_489, 8_279)]]);
    inputs.policy = v1::experiment::Policy::Fixed as i32;
    for (arm, (sum, squares)) in inputs.strata[0]
        .arms
        .iter_mut()
        .zip([(2_344_795, 3_100_000_000_i128), (2_333_530, 2_900_000_000)])
    {
        arm.slots.push(slot(sum, squares));
    }

    inputs
        .metrics
        .push(metric(Kind::Mean, v1::Role::Secondary, 1));
    let kept = [(44_700.0, 8_502.0), (45_489.0, 8_279.0)]
        .map(|(units, sum)| Arm::Single(Part::proportion(units, sum)));
    let rounds = [
        (44_700.0, 2_344_795.0, 3.1e9),
        (45_489.0, 2_333_530.0, 2.9e9),
    ]
    .map(|(units, sum, squares)| Arm::Single(Part::mean_of(units, sum, squares)));

    for (found, [control, treatment]) in comparisons(&inputs).into_iter().zip([kept, rounds]) {
        same(
            &found.relative.unwrap(),
            &effect(&control, &treatment, Scale::Relative).unwrap(),
        );

        same(
            &found.absolute.unwrap(),
            &effect(&control, &treatment, Scale::Absolute).unwrap(),
        );
    }
}

#[test]
fn an_impossible_comparison_is_reported_without_an_error() {
    let empty = proportions(&[vec![(0, 0), (0, 0)]]);
    let constant = proportions(&[vec![(100, 0), (100, 0)]]);
    for inputs in [empty, constant] {
        let found = comparisons(&inputs).remove(0);
        assert_eq!(found.relative, Err(Undefined::ZeroNegativeVariance));
        assert_eq!(found.absolute, Err(Undefined::ZeroNegativeVariance));
    }

    // Harm must show where control has none of it.
    let none_in_control = proportions(&[vec![(100, 0), (100, 10)]]);
    let found = comparisons(&none_in_control).remove(0);
    assert_eq!(found.relative, Err(Undefined::BaselineVariationZero));
    let found = found.absolute.unwrap();
    assert!((found.estimate - 0.1).abs() < 1e-12, "{found:?}");

    // Both arms have the variance of 10 in 200.
    let error = (0.05 * 0.95 * 2.0 / 100.0_f64).sqrt();
    assert!(
        (found.standard_error() / error - 1.0).abs() < 0.02,
        "{found:?} {error}"
    );
}

/// Coverage of the 95% intervals for the mean's difference and lift, the proportion's lift and the ratio's
/// lift.
fn coverage(scenario: Scenario, runs: u64) -> [f64; 4] {
    let all = on_two_threads(runs, |seed| {
        let [inputs, _] = run(scenario, seed);
        let holds = |effect: Result<Effect, Undefined>, truth: f64| {
            let test = welch(&effect.unwrap(), 0.0, 0.05, Side::Both);
            test.lower <= truth && truth <= test.upper
        };

        let [mean, proportion, ratio] = comparisons(&inputs).try_into().unwrap();
        [
            holds(mean.absolute, scenario.shift),
            holds(mean.relative, true_lift(scenario, seed)),
            holds(proportion.relative, 0.0),
            holds(ratio.relative, 0.0),
        ]
    });

    let mut shares = [0.0; 4];
    for held in &all {
        for (share, held) in shares.iter_mut().zip(held) {
            *share += f64::from(*held) / runs as f64;
        }
    }

    println!(
        "shift {}: mean, its lift, lift of proportion and ratio {shares:?} ({runs} runs)",
        scenario.shift
    );

    shares
}

/// Asserts coverage of .95 +- .01, plus two standard errors of the simulation.
fn all_cover(shares: &[f64]) {
    let slack = if is_long() { 0.01 } else { 0.02 };
    assert!(
        shares
            .iter()
            .all(|share| (0.95 - slack..=0.95 + slack).contains(share)),
        "{shares:?}"
    );
}

/// Without an effect, coverage equals one minus the type I error rate.
#[test]
#[ignore = "run by .ci/long"]
fn intervals_cover_and_errors_keep_their_level_while_the_allocation_learns() {
    for &shift in &[0.0, 0.1][..featureops_testkit::count(1, 2)] {
        all_cover(&coverage(
            Scenario {
                strata: 12,
                units: 1_000,
                learns: true,
                shift,
            },
            runs(2_000),
        ));
    }
}

/// Negative control: the same runs with their hours pooled.
#[test]
fn pooled_hours_do_not_cover() {
    let scenario = Scenario {
        strata: 12,
        units: 1_000,
        learns: true,
        shift: 0.0,
    };

    let held = on_two_threads(300, |seed| {
        let [inputs, _] = run(scenario, seed);
        let mut arms = [(0.0, 0.0); 2];
        for stratum in &inputs.strata {
            for (arm, (units, sum)) in stratum.arms.iter().zip(&mut arms) {
                *units += arm.units as f64;
                *sum += arm.slots[0].sum.unwrap().get() as f64;
            }
        }

        let [control, treatment] =
            arms.map(|(units, sum)| Arm::Single(Part::proportion(units, sum)));
        let test = welch(
            &effect(&control, &treatment, Scale::Absolute).unwrap(),
            0.0,
            0.05,
            Side::Both,
        );

        test.lower <= 0.0 && 0.0 <= test.upper
    });

    let share = held.iter().filter(|held| **held).count() as f64 / held.len() as f64;
    println!("pooled hours: {share:.3} cover");
    assert!(share < 0.93, "{share}");
}
