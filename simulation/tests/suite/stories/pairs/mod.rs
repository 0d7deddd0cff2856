//! Nothing grows by itself while a hold is in force.
//!
//! Each pair of a hold and a mover is a story on a node of its own, and is judged by what a crowd of users gets.
//! `FEATUREOPS_PAIR=Freeze/Ramp` plays only that pair, and `FEATUREOPS_PAIR=Ramp` every story of that mover.

mod expected;
mod holds;
mod movers;
mod play;
mod scene;
mod unheld;

use std::fmt;

use featureops_state::traffic::{Hold, Mover};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::expected::{Increase, Overlap};
use self::movers::Direction;
use super::generated;

/// One story: a mover that is under way, and the holds that meet it.
pub struct Case {
    seed: u64,
    mover: Mover,
    direction: Direction,
    /// In the order in which they begin.
    holds: Vec<Hold>,
    /// The hold that began last is lifted first.
    is_nested: bool,
}

impl Case {
    fn new(holds: &[Hold], mover: Mover, direction: Direction) -> Self {
        Self {
            seed: 1,
            mover,
            direction,
            holds: holds.to_vec(),
            is_nested: false,
        }
    }

    /// Two holds that can be in force together, and a mover that waits for each.
    fn overlap(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        loop {
            let first = *Hold::ALL.choose(&mut rng).unwrap();
            let second = *Hold::ALL.choose(&mut rng).unwrap();
            let mover = *Mover::ALL.choose(&mut rng).unwrap();
            let is_nested = match expected::of_overlap(first, second) {
                Overlap::None => continue,
                Overlap::Nested => true,
                Overlap::Any => rng.random_bool(0.5),
            };

            let waits_for = |hold| matches!(expected::of_increase(hold, mover), Increase::Waits);
            if waits_for(first) && waits_for(second) {
                return Self {
                    seed,
                    is_nested,
                    ..Self::new(&[first, second], mover, Direction::Up)
                };
            }
        }
    }

    /// The names by which `FEATUREOPS_PAIR` selects it.
    fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.holds.iter().map(|hold| format!("{hold:?}")).collect();
        names.push(format!("{:?}", self.mover));
        names
    }
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "FEATUREOPS_PAIR={}", self.names().join("/"))?;
        if self.holds.len() > 1 {
            write!(
                formatter,
                " FEATUREOPS_SEED={} FEATUREOPS_STORIES=1",
                self.seed
            )?;
        }
        Ok(())
    }
}

/// The holds and movers that a case must have to be played.
fn selected_names() -> Vec<String> {
    let holds = Hold::ALL.map(|hold| format!("{hold:?}"));
    let movers = Mover::ALL.map(|mover| format!("{mover:?}"));
    let setting = std::env::var("FEATUREOPS_PAIR").unwrap_or_default();

    let names: Vec<String> = setting.split_terminator('/').map(str::to_owned).collect();
    for name in &names {
        assert!(
            holds.contains(name) || movers.contains(name),
            "FEATUREOPS_PAIR names '{name}', which is none of {holds:?} and {movers:?}"
        );
    }
    names
}

/// Plays all selected cases, and then fails with the story of each that went wrong.
fn check(cases: impl IntoIterator<Item = Case>) {
    let selected = selected_names();
    let mut failed = Vec::new();
    let mut stories = Vec::new();
    for case in cases {
        let names = case.names();
        if !selected.iter().all(|name| names.contains(name)) {
            continue;
        }

        match play::case(&case) {
            Ok(verdict) => println!("{case}: {verdict}"),
            Err(story) => {
                failed.push(case.to_string());
                stories.push(format!("{case}\n{story}"));
            }
        }
    }

    assert!(
        failed.is_empty(),
        "{}\n\nThese {} stories failed:\n{}",
        stories.join("\n\n"),
        failed.len(),
        failed.join("\n")
    );
}

fn pairs(direction: Direction) -> impl Iterator<Item = Case> {
    Hold::ALL
        .into_iter()
        .flat_map(move |hold| Mover::ALL.map(|mover| Case::new(&[hold], mover, direction)))
}

/// Each mover is also played without a hold. That shows that it would have moved in the time for which it is held.
#[test]
fn an_increase_waits_for_every_hold_and_then_goes_on() {
    let unheld = Mover::ALL.map(|mover| Case::new(&[], mover, Direction::Up));
    check(unheld.into_iter().chain(pairs(Direction::Up)));
}

#[test]
fn a_decrease_goes_on_during_every_hold() {
    check(pairs(Direction::Down));
}

#[test]
fn an_increase_waits_for_the_last_of_two_holds() {
    check(generated::seeds(featureops_testkit::count(12, 500)).map(Case::overlap));
}
