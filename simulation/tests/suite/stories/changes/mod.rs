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
mod typed_text;

use featureops_simulation::story::Story;

use self::company::Company;
use self::reference::{Audience, Wish};
use self::steps::{Action, Step, Timing};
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

/// Few generated stories edit a flag while one of its steps has been passed, so these do.
#[test]
fn an_edit_takes_its_place_after_a_step_that_was_passed() {
    use Audience::{Everyone, France, Germany};
    let step = |action: Action, hours_after: u32| Step {
        team: 0,
        action,
        hours_after,
    };
    let edit = |audience: Audience, percent: i32, timing: Timing| {
        step(Action::Edit(Wish { audience, percent }, timing), 0)
    };
    let in_hours = |hours: u32| Timing {
        delay: Some(hours),
        length: None,
    };
    let for_six_hours = Timing {
        delay: None,
        length: Some(6),
    };

    for (excluded, later_edit) in [
        // Its end returns Germany to 60%.
        (France, edit(Germany, 100, for_six_hours)),
        // The launch in Germany goes with the other dormant rules.
        (Everyone, edit(France, 100, Timing::default())),
        // Both take effect.
        (France, edit(France, 100, Timing::default())),
    ] {
        let steps = [
            edit(Everyone, 20, Timing::default()),
            edit(Germany, 60, in_hours(1)),
            edit(excluded, 0, in_hours(2)),
            step(Action::Trip, 4),
            later_edit,
        ];
        if let Err(failure) = play(&steps) {
            panic!("{}", failure.transcript);
        }
    }
}
