//! Changes by several people keep their meaning. Generated stories compare the node with a table of what each person asked for.
//!
//! `FEATUREOPS_SEED` is the first story's seed, and `FEATUREOPS_STORIES` their number.

mod company;
mod files;
mod reference;
mod requests;
mod schedules;
mod steps;

use featureops_simulation::story::Story;

use self::company::Company;
use self::steps::Step;

const MAX_REPORTED: usize = 12;

struct Failure {
    steps_played: usize,
    transcript: String,
}

fn play(steps: &[Step]) -> Result<(), Failure> {
    Story::play(1, |story| {
        let mut company = Company::found(story);
        for (index, step) in steps.iter().enumerate() {
            company.take(step).map_err(|transcript| Failure { steps_played: index + 1, transcript })?;
        }
        company.await_all_schedules().map_err(|transcript| Failure { steps_played: steps.len(), transcript })
    })
}

/// Leaves out every step that the failure does not need.
fn shrink(mut steps: Vec<Step>, mut failure: Failure) -> String {
    steps.truncate(failure.steps_played);
    for length in [6, 1] {
        for start in (0..steps.len()).step_by(length).rev() {
            let mut fewer = steps.clone();
            fewer.drain(start..(start + length).min(steps.len()));
            if let Err(shorter) = play(&fewer) {
                steps = fewer;
                failure = shorter;
            }
        }
    }
    failure.transcript
}

#[test]
fn users_get_what_people_asked_for() {
    let setting = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = setting("FEATUREOPS_SEED").unwrap_or(0);
    let count = setting("FEATUREOPS_STORIES").unwrap_or(featureops_testkit::count(100, 2_000));
    let fails = |seed: &u64| {
        let steps = steps::draw(*seed);
        play(&steps).map_err(|failure| println!("seed {seed}:\n{}\n", shrink(steps, failure))).is_err()
    };
    let failed: Vec<u64> = (first..first + count).filter(fails).take(MAX_REPORTED).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
