//! Every event finds its user. Generated stories of devices, sign-ins and accounts compare every reader with a naive count.

mod doors;
mod examples;
mod readers;
mod reference;
mod shop;
mod steps;

use featureops_simulation::story::Story;

use self::shop::Shop;
use self::steps::{Holdout, Step};
use super::generated::{self, Failure};

fn play_with(holdout: Holdout, seed: u64, steps: &[Step]) -> Result<(), Failure> {
    Story::play(seed, |story| {
        let mut shop = Shop::open(story, holdout);
        let mut transcript = format!("Holdout: {holdout:?}\n");
        let failure = |steps_played, transcript: &str, cause: String| Failure {
            steps_played,
            transcript: format!("{transcript}=> {cause}"),
        };

        for (index, step) in steps.iter().enumerate() {
            let has_happened = shop.take(*step);
            if has_happened != Ok(false) {
                transcript += &format!("{step:?}\n");
            }
            has_happened.map_err(|cause| failure(index + 1, &transcript, cause))?;
        }
        readers::check(&shop).map_err(|cause| failure(steps.len(), &transcript, cause))
    })
}

#[test]
fn every_reader_equals_the_naive_count() {
    generated::check(
        featureops_testkit::count(4, 500),
        steps::draw,
        |seed, steps| play_with(Holdout::of(seed), seed, steps),
    );
}
