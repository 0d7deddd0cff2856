//! The default policy's regret in standard scenarios, best-arm identification, and the Branin search.

use featureops_bandits::Summary;
use featureops_bandits::search::branin_regret;
use featureops_bandits::simulate::{Drift, Scenario};
use featureops_proto::v1::BanditSettings;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_terminal::failure::Failure;

use super::report::{Figure, Target, median};
use featureops_tools::bandit::for_seeds;

const SEEDS: u64 = 100;
const THREE: [f64; 3] = [0.04, 0.05, 0.06];
const TEN: [f64; 10] = [
    0.06, 0.055, 0.05, 0.05, 0.045, 0.045, 0.04, 0.04, 0.035, 0.03,
];

pub fn measure() -> Result<Vec<Figure>, Failure> {
    let long = |rates: &[f64], horizon: u64| Scenario {
        batch: horizon / 80,
        ..Scenario::new(rates, horizon)
    };

    let mut figures = Vec::new();
    for (name, target, scenario) in [
        ("regret, three arms", 47.0, long(&THREE, 20_000)),
        ("regret, ten arms", 218.0, long(&TEN, 50_000)),
        (
            "regret, best and worst swap",
            175.0,
            Scenario {
                drift: Drift::Swap(20_000),
                ..long(&[0.06, 0.05, 0.04], 40_000)
            },
        ),
        (
            "regret, sine drift",
            147.0,
            Scenario {
                drift: Drift::Sine,
                ..long(&[0.065, 0.05, 0.035], 40_000)
            },
        ),
        (
            "regret, batches of 1,000",
            44.0,
            Scenario {
                batch: 1_000,
                ..long(&THREE, 20_000)
            },
        ),
        (
            "regret, 20% cap",
            425.0,
            Scenario {
                new_arm_cap: 2_000,
                ..long(&[0.05, 0.06, 0.04], 50_000)
            },
        ),
        ("regret, near tie", 45.0, long(&[0.05, 0.0525], 50_000)),
    ] {
        let regret = |control_floor: u32| {
            let scenario = Scenario {
                control_floor,
                ..scenario.clone()
            };

            for_seeds(0, SEEDS, &|seed| Ok(scenario.run(seed)?.regret)).map(Summary::from_iter)
        };

        let free = regret(0)?;
        let floored = regret(500)?;
        let note = format!(
            "standard error {:.1}, p95 {:.0}; {:.1} with a 5% control floor",
            free.sem, free.p95, floored.mean
        );

        figures.push(
            Figure::new(name, "", free.mean)
                .target(Target::AtMost(target))
                .note(note),
        );
    }

    let settings = Some(BanditSettings {
        algorithm: Algorithm::TopTwo.into(),
        ..Default::default()
    });

    let race = Scenario {
        settings,
        stop_at: Some(0.98),
        ..Scenario::new(&THREE, 100_000)
    };

    let runs = for_seeds(0, SEEDS, &|seed| race.run(seed))?;
    let users: Summary = runs
        .iter()
        .map(|run| run.users.iter().sum::<u64>() as f64)
        .collect();

    let note = format!(
        "stopping at P(best) 0.98; right in {} of {SEEDS} runs",
        runs.iter().filter(|run| run.correct).count()
    );

    figures.push(
        Figure::new("users to find the best arm, top-two", "", users.mean)
            .target(Target::AtMost(11_000.0))
            .note(note),
    );

    let branin = median(&for_seeds(0, 20, &branin_regret)?);
    let note = format!("{branin:.4}: the median of 20 seeds after 30 evaluations");
    figures.push(
        Figure::new("simple regret, Branin", "", branin)
            .target(Target::AtMost(0.1))
            .note(note),
    );

    Ok(figures)
}
