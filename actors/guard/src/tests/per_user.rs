//! How often the gate for a conversion rate opens, for a shop with 5,000 users per variant.

use featureops_proto::v1::GuardRule;

use super::uniform;
use crate::gate::users::{Estimate, check};

const CONVERSION_RATE: f64 = 0.03;
const USERS_PER_LOOK: u64 = 50;
const LOOKS: u64 = 100;

fn conversion_rule() -> GuardRule {
    GuardRule {
        higher_is_better: Some(true),
        limit_basis_points: 500,
        ..GuardRule::default()
    }
}

/// As the experiments' code, it takes the larger of the plain and the pooled variance.
fn estimate(variant_buyers: f64, control_buyers: f64, users: f64) -> Estimate {
    let variance = |rate: f64| rate * (1.0 - rate) / users;
    let variant = variant_buyers / users;
    let control = control_buyers / users;
    let pooled = 2.0 * variance(variant.midpoint(control));

    Estimate {
        variant,
        control,
        variance: pooled.max(variance(variant) + variance(control)),
        variant_users: users,
        control_users: users,
        counts_events: true,
    }
}

fn opens(shop: u64, lost_share: f64) -> bool {
    let mut visitor = shop << 20;
    let mut new_buyers = |rate: f64| {
        let visitors = visitor..visitor + USERS_PER_LOOK;
        visitor = visitors.end;
        visitors.filter(|seed| uniform(*seed) < rate).count() as f64
    };

    let mut variant_buyers = 0.0;
    let mut control_buyers = 0.0;
    (1..=LOOKS).any(|look| {
        variant_buyers += new_buyers(CONVERSION_RATE * (1.0 - lost_share));
        control_buyers += new_buyers(CONVERSION_RATE);
        let users = (look * USERS_PER_LOOK) as f64;

        check(
            &conversion_rule(),
            &estimate(variant_buyers, control_buyers, users),
            look as f64,
        )
        .passed
    })
}

#[test]
fn nine_in_ten_harmless_shops_pass_and_hardly_any_that_loses_buyers() {
    let shops: u64 = if featureops_testkit::long() {
        5_000
    } else {
        300
    };
    let opened =
        |lost_share: f64| (0..shops).filter(|shop| opens(*shop, lost_share)).count() as f64;

    // The count that a true rate exceeds in 5% of samples.
    let allowed = |rate: f64| {
        let expected = shops as f64 * rate;
        expected + 1.645 * (expected * (1.0 - rate)).sqrt()
    };

    let [harmless, quarter_lost, third_lost] = [0.0, 0.25, 0.35].map(opened);
    println!(
        "Of {shops} shops, the gate opened for {harmless} without a loss, {quarter_lost} with 25% and {third_lost} with 35%."
    );
    assert!(shops as f64 - harmless <= allowed(0.1), "{harmless}");
    assert!(third_lost <= allowed(0.02), "{third_lost}");
}

#[test]
fn a_precisely_measured_loss_passes_only_if_it_is_small_or_tolerated() {
    let passes = |rule: &GuardRule, variant_buyers: f64| {
        check(rule, &estimate(variant_buyers, 30_000.0, 1e6), 1.0).passed
    };
    let tolerant = GuardRule {
        limit_basis_points: 3_000,
        ..conversion_rule()
    };

    assert!(passes(&conversion_rule(), 28_000.0));
    assert!(!passes(&conversion_rule(), 22_500.0));
    assert!(passes(&tolerant, 22_500.0));
}
