//! Changes by several people keep their meaning. Generated stories compare the node with a table of what each person asked for.

mod amending;
mod colleagues;
mod company;
mod files;
mod late;
mod open_forms;
mod reference;
mod requests;
mod schedules;
mod steps;

use featureops_simulation::story::Story;

use self::company::Company;
use self::steps::Step;
use super::generated::{self, Failure};

fn play(steps: &[Step]) -> Result<(), Failure> {
    Story::play(1, |story| {
        let mut company = Company::found(story);
        for (index, step) in steps.iter().enumerate() {
            company.take(step).map_err(|transcript| Failure {
                steps_played: index + 1,
                transcript,
            })?;
        }
        company.await_all_schedules().map_err(|transcript| Failure {
            steps_played: steps.len(),
            transcript,
        })
    })
}

#[test]
fn users_get_what_people_asked_for() {
    generated::check(
        featureops_testkit::count(4, 2_000),
        steps::draw,
        |_, steps| play(steps),
    );
}
