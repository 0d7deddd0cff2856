//! Off-policy estimates against reference values and known truths.

use featureops_bandits::off_policy::{Evaluator, Term, estimate};

use crate::models::{crossed, users};

fn term(weight: f64, reward: f64) -> Term {
    Term {
        weight,
        reward,
        predicted: 0.0,
        expected: 0.0,
    }
}

#[test]
fn ips_and_snips_match_the_reference() {
    let reference: serde_json::Value =
        serde_json::from_str(include_str!("../../../../tests/reference/off_policy.json")).unwrap();
    let number = |name: &str, row: usize| reference[name][row].as_f64().unwrap();
    let rows = 0..reference["y"].as_array().unwrap().len();
    // Repeating the rows keeps the estimates and raises the effective sample size.
    let terms: Vec<Term> = rows
        .clone()
        .chain(rows)
        .map(|row| term(number("pi", row) / number("p", row), number("y", row)))
        .collect();
    let found = estimate(String::new(), &terms);
    for (interval, key) in [(found.ips, "IPS"), (found.snips, "SNIPS")] {
        assert!(
            (interval.unwrap().value / reference[key].as_f64().unwrap() - 1.0).abs() < 1e-8,
            "{key}"
        );
    }
}

#[test]
fn intervals_cover_the_truth_in_a_confounded_log() {
    // Users who got variant 1 convert at 0.245; if everyone got it, 0.2 would.
    let mut covered = [0; 3];
    for seed in 0..200 {
        let (schema, examples) = users(seed, 1_000, crossed);
        let found = Evaluator::new(&schema.model(64, 0), 2, &examples, 1.0).always(1, "b");
        for (count, interval) in
            covered
                .iter_mut()
                .zip([found.ips, found.snips, found.doubly_robust])
        {
            *count += usize::from(
                interval.is_some_and(|interval| (interval.lower..interval.upper).contains(&0.2)),
            );
        }
    }

    assert!(
        covered.iter().all(|count| (182..=198).contains(count)),
        "{covered:?}"
    );
}

#[test]
fn doubly_robust_survives_wrong_propensities() {
    let (schema, mut examples) = users(1, 20_000, crossed);
    examples
        .iter_mut()
        .for_each(|example| example.propensity = 0.5);
    let evaluator = Evaluator::new(&schema.model(64, 0), 2, &examples, 1.0);
    let found = evaluator.always(1, "b");
    assert!(
        found.snips.unwrap().value > 0.23
            && (found.doubly_robust.unwrap().value - 0.2).abs() < 0.012
    );

    assert!(found.warning.contains("instead of 1"));
    assert!(
        (evaluator
            .learned("", &evaluator.models)
            .doubly_robust
            .unwrap()
            .value
            - 0.3)
            .abs()
            < 0.012
    );
}

#[test]
fn a_low_effective_sample_size_warns_and_then_refuses() {
    let sparse = |matches: usize| {
        let terms: Vec<Term> = (0..20 * matches)
            .map(|at| term(20.0 * f64::from(at < matches), 1.0))
            .collect();
        estimate(String::new(), &terms)
    };
    assert!(sparse(101).ips.is_some() && sparse(101).warning.contains("5.0%"));
    assert!(sparse(99).ips.is_none() && sparse(0).warning.contains("needs 100"));
}

#[test]
fn a_target_without_a_reward_is_not_certain_to_earn_nothing() {
    // One of five actions has no click in its 400 rows, as happens by chance at a rate of 0.4%.
    let terms: Vec<Term> = (0..2_000)
        .map(|row| term(5.0 * f64::from(row < 400), f64::from(row >= 1_992)))
        .collect();
    let found = estimate(String::new(), &terms);

    for interval in [found.ips, found.snips, found.doubly_robust] {
        let upper = interval.unwrap().upper;
        assert!((0.009..0.01).contains(&upper), "{upper}");
    }
}
