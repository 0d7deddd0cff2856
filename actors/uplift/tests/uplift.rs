//! Accuracy, error rates and edge cases of the uplift models. `--nocapture` prints the documented figures.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use featureops_proto::v1::rule::Serve;
use featureops_testkit::{count, data_set};
use featureops_uplift::metrics::{Ranked, qini};
use featureops_uplift::synthetic::{Mode, generate, pehe};
use featureops_uplift::{Column, Data, Error, Fit, Options, Values, fit};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

fn options() -> Options {
    Options {
        outcome: "purchase".into(),
        treatment: "on".into(),
        control: "off".into(),
        ..Options::default()
    }
}

fn run(data: &Data) -> Fit {
    fit(data, &options(), &|_| false).unwrap()
}

/// Even rows are mobile users. Tenure raises the baseline and is sometimes missing. A third of the users are treated.
fn shop(users: usize, seed: u64, effects: [f64; 2]) -> Data {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut data = Data::default();
    let mut tenures = Vec::new();
    for row in 0..users {
        let tenure = rng.random::<f64>();
        let treated = rng.random_ratio(1, 3);
        data.outcomes.push(f64::from(
            rng.random_bool(0.2 + 0.4 * tenure + f64::from(treated) * effects[row % 2]),
        ));
        data.treated.push(treated);
        tenures.push(if row % 17 == 0 { f64::NAN } else { tenure });
    }

    let device = Column::categorical(
        "device",
        (0..users).map(|row| ["mobile", "desktop"][row % 2]),
    );

    data.groups = vec![
        device.clone(),
        Column::categorical("region", (0..users).map(|row| ["a", "b", "c"][row % 3])),
    ];

    data.features = vec![
        device,
        Column {
            name: "tenure".into(),
            values: Values::Numbers(tenures),
        },
    ];

    data
}

#[test]
fn synthetic_effects_are_recovered() {
    for (mode, target) in [(Mode::Confounded, 0.17), (Mode::Randomized, 0.28)] {
        let seeds = count(1, 10);
        let error = |seed| {
            let (data, effects) = generate(mode, 5_000, seed);
            let found = run(&data);
            let warns = found
                .report
                .notes
                .iter()
                .any(|note| note.contains("predict the variant"));
            assert_eq!(warns, mode == Mode::Confounded);
            pehe(&found.scores, &effects)
        };
        let errors: Vec<f64> = (1..=seeds).map(error).collect();
        let mean = errors.iter().sum::<f64>() / seeds as f64;
        println!("{mode:?}: PEHE {mean:.3} {errors:.3?}");
        assert!(mean <= target);
    }
}

#[test]
fn a_constant_effect_is_rarely_called_heterogeneous() {
    let runs = count(6, 200);
    let mut alarms = 0;
    let mut covered = 0;
    let mut qini_covered = 0;
    for seed in 1..=runs {
        let report = run(&shop(1_000, seed, [0.1, 0.1])).report;
        let average = report.average_effect.unwrap();
        alarms += u64::from(report.heterogeneity);
        covered += u64::from((average.lower..=average.upper).contains(&0.1));
        qini_covered += u64::from((report.qini_lower..=report.qini_upper).contains(&0.0));
        assert!(
            report.heterogeneity
                || (report.rules.is_empty() && report.summary.contains("No evidence shows"))
        );
    }

    println!(
        "{runs} runs: {alarms} false alarms; intervals cover the average effect in {covered} and Qini in {qini_covered}"
    );
    assert!(alarms <= runs / 20 + 1 && covered.min(qini_covered) >= runs * 92 / 100);
}

#[test]
fn opposite_effects_give_a_rule_look_alikes_and_a_fairness_warning() {
    let mut data = shop(4_000, 1, [0.2, -0.15]);
    data.outcomes[..2].fill(f64::NAN);
    let Fit { report, scores } = run(&data);
    assert!(
        report.heterogeneity && report.qini_lower > 0.0 && report.users == 3_998,
        "{report:?}"
    );

    assert_eq!(report.rules.len(), 2);
    assert_eq!(report.rules[0].conditions[0].values, ["mobile".into()]);
    assert_eq!(report.rules[0].serve, Some(Serve::Variant("on".into())));
    let gain = report.targeting_gain.unwrap();
    assert!(gain.lower < 0.075 && gain.upper > 0.075, "{gain:?}");
    assert!(
        report.look_alikes[0].name.starts_with("device") && report.engagement_auc.unwrap() > 0.58
    );
    assert!(
        report.fairness[0].warnings[0].contains("device = desktop")
            && report.fairness[1].warnings.is_empty()
    );

    assert!(
        scores[0].uplift > 0.0
            && scores[1].uplift < 0.0
            && scores[0].look_alike > scores[1].look_alike
    );

    let reversed = fit(
        &data,
        &Options {
            lower_is_better: true,
            ..options()
        },
        &|_| false,
    )
    .unwrap()
    .scores;

    assert!(reversed[0].uplift > 0.0 && !reversed[0].targeted && reversed[1].targeted);
    let costly = fit(
        &data,
        &Options {
            cost: 0.5,
            ..options()
        },
        &|_| false,
    )
    .unwrap();

    assert!(costly.scores.iter().all(|score| !score.targeted));
}

#[test]
fn a_users_own_outcome_moves_its_score_only_through_the_average() {
    let (mut data, _) = generate(Mode::Randomized, 300, 1);
    let centered =
        |found: Fit| found.scores[7].uplift - found.report.average_effect.unwrap().estimate;
    let before = centered(run(&data));
    data.outcomes[7] += 100.0;
    assert!(before != 0.0 && (centered(run(&data)) - before).abs() < 1e-9);
}

#[test]
fn unusable_input_is_explained() {
    let message = |data: Data| fit(&data, &options(), &|_| false).unwrap_err().to_string();
    let data = || shop(300, 1, [0.0; 2]);
    assert!(message(Data::default()).contains("treatment has 0"));
    assert!(
        message(Data {
            outcomes: vec![1.0; 300],
            ..data()
        })
        .contains("same for every user")
    );

    assert!(
        message(Data {
            outcomes: vec![f64::INFINITY; 300],
            ..data()
        })
        .contains("must be between")
    );

    assert!(
        message(Data {
            features: Vec::new(),
            ..data()
        })
        .contains("no feature varies")
    );

    assert!(
        message(Data {
            treated: vec![true],
            ..data()
        })
        .contains("differ in length")
    );

    assert_eq!(
        fit(&data(), &options(), &|done| done > 0.1),
        Err(Error::Cancelled)
    );
}

#[test]
fn degenerate_outcomes_give_finite_numbers_and_no_heterogeneity() {
    let data = shop(300, 1, [0.0; 2]);
    let single_conversion = (0..300).map(|row| f64::from(row == 5)).collect();
    for outcomes in [
        single_conversion,
        data.treated.iter().copied().map(f64::from).collect(),
    ] {
        let found = run(&Data {
            outcomes,
            ..data.clone()
        });
        assert!(
            !found.report.heterogeneity && !format!("{found:?}").contains("NaN"),
            "{:?}",
            found.report
        );
    }
}

fn assert_ranking_metrics(users: &serde_json::Value, expected: &serde_json::Value) {
    let number = |name: &str, at: usize| users[name][at].as_f64().unwrap();
    let user = |at| Ranked {
        score: number("score", at),
        treated: number("treatment", at) == 1.0,
        outcome: number("y", at),
    };

    let found = qini(
        &(0..users["y"].as_array().unwrap().len())
            .map(user)
            .collect::<Vec<_>>(),
        0,
    );

    assert!(
        (found.coefficient - expected["qini"].as_f64().unwrap()).abs() < 1e-9,
        "{found:?}"
    );

    assert!(
        (found.auuc.unwrap() - expected["auuc"].as_f64().unwrap()).abs() < 1e-9,
        "{found:?}"
    );
}

#[test]
fn qini_and_auuc_match_the_reference() {
    let reference =
        serde_json::from_str(include_str!("../../../tests/reference/uplift.json")).unwrap();
    assert_ranking_metrics(&reference, &reference);
}

#[test]
#[ignore = "needs TEST_DATA_SETS"]
fn qini_and_auuc_equal_scikit_uplift() {
    let path = data_set("golden/uplift_metrics.json");
    let file: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert_ranking_metrics(&file["metric_golden"], &file["metric_golden"]["sklift"]);
}

#[test]
#[ignore = "needs TEST_DATA_SETS"]
fn hillstrom_womens_email_has_uplift_on_visits() {
    let path = data_set("uplift/hillstrom_even_rows.csv");

    // The only quoted commas are in "$1,000".
    let text = std::fs::read_to_string(path)
        .unwrap()
        .replace("$1,000", "$1000");
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(',').collect()).collect();
    let rows: Vec<_> = lines[1..]
        .iter()
        .filter(|row| row[8] != "Mens E-Mail")
        .collect();

    let column = |at: usize| match rows.iter().map(|row| row[at].parse()).collect() {
        Ok(numbers) => Column {
            name: lines[0][at].to_owned(),
            values: Values::Numbers(numbers),
        },
        Err(_) => Column::categorical(lines[0][at], rows.iter().map(|row| row[at])),
    };

    let data = Data {
        features: (0..8).map(column).collect(),
        treated: rows.iter().map(|row| row[8] == "Womens E-Mail").collect(),
        outcomes: rows.iter().map(|row| row[9].parse().unwrap()).collect(),
        groups: Vec::new(),
    };

    for seed in 0..count(1, 5) {
        let report = fit(&data, &Options { seed, ..options() }, &|_| false)
            .unwrap()
            .report;
        println!(
            "Hillstrom, {} users: Qini {:.4} ({:.4} to {:.4})",
            report.users, report.qini, report.qini_lower, report.qini_upper
        );

        assert!(report.heterogeneity && report.qini_lower > 0.0);
    }
}

#[test]
fn a_harmed_group_below_three_percent_stays_on_control() {
    let users = 0..10_000_usize;
    let is_rare = |user: usize| user < 250;
    let buys = |user: usize| match (user % 2 == 1, is_rare(user)) {
        (false, _) => user / 2 % 10 < 5,
        (true, false) => user / 2 % 10 < 6,
        (true, true) => false,
    };
    let browser = |user: usize| if is_rare(user) { "rare" } else { "usual" };
    let data = Data {
        features: vec![Column::categorical("browser", users.clone().map(browser))],
        groups: Vec::new(),
        treated: users.clone().map(|user| user % 2 == 1).collect(),
        outcomes: users.map(|user| f64::from(buys(user))).collect(),
    };

    let Fit { report, scores } = run(&data);

    assert!(!scores[0].targeted && scores[250].targeted, "{report:?}");
}

#[test]
fn the_interval_of_the_lift_allows_for_the_error_of_control() {
    let users = 0..2_000_usize;
    let buys = |user: usize| user / 2 % 100 < [2, 6][user % 2];
    let region = |user: usize| ["north", "south"][user / 200 % 2];
    let data = Data {
        features: vec![Column::categorical("region", users.clone().map(region))],
        groups: Vec::new(),
        treated: users.clone().map(|user| user % 2 == 1).collect(),
        outcomes: users.map(|user| f64::from(buys(user))).collect(),
    };

    let summary = run(&data).report.summary;

    assert!(
        summary.contains("(95% interval +89.6% to +450%)"),
        "{summary}"
    );
}
