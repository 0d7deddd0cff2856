//! The accuracy and speed of uplift models on synthetic data with known effects.

use featureops_terminal::failure::Failure;
use featureops_uplift::synthetic::{Mode, generate, pehe};
use featureops_uplift::{Options, fit};
use tokio::time::Instant;

use super::report::{Figure, Target};

const SEEDS: u32 = 5;

pub fn measure() -> Result<Vec<Figure>, Failure> {
    let mut figures = Vec::new();
    for (name, mode, target) in [
        ("uplift PEHE, mode 1", Mode::Confounded, 0.17),
        ("uplift PEHE, mode 2", Mode::Randomized, 0.28),
    ] {
        let start = Instant::now();
        let mut total = 0.0;
        for seed in 1..=SEEDS {
            let (data, effects) = generate(mode, 5_000, u64::from(100 + seed));
            let found = fit(&data, &Options::default(), &|_| false)
                .map_err(|error| Failure::internal(error.to_string()))?;
            total += pehe(&found.scores, &effects);
        }

        let mean = total / f64::from(SEEDS);
        let seconds = (start.elapsed() / SEEDS).as_secs_f64();
        let note = format!(
            "{mean:.3}, out of fold, over {SEEDS} data sets of 5,000 users; {seconds:.1} s per fit"
        );
        figures.push(
            Figure::new(name, "", mean)
                .target(Target::AtMost(target))
                .note(note),
        );
    }

    Ok(figures)
}
