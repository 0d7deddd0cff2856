//! The steps of a story. Each is drawn independently of the others.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::reference::{Audience, Wish};

/// Hours from now until the start, and from the start until the end.
#[derive(Debug, Clone, Copy, Default)]
pub struct Timing {
    pub delay: Option<u32>,
    pub length: Option<u32>,
}

#[derive(Debug, Clone, Copy)]
pub enum Action {
    /// A share, an exclusion or a switch-off: at once or later, for good or for a while.
    Edit(Wish, Timing),
    /// An edit as a request that waits for approval.
    Request(Wish, Timing),
    Approve,
    Reject,
    Postpone {
        hours: u32,
    },
    Withdraw,
    TurnBackOn,
    EditStaging(Wish),
    Promote,
    Require(bool),
    SetPrerequisiteFlag(bool),
    LetInternsIntoSegment(bool),
    Rollout(Audience),
    Ship,
    Trip,
    Resume,
    Revert {
        edits: usize,
    },
    Relabel,
    /// CI applies a commit that changes the flag, or one that does not.
    Commit(Wish),
    UnrelatedCommit,
    /// The team's project at another vendor. Both projects have a flag `maintenance` and a segment `testers`.
    Import {
        is_on: bool,
    },
}

#[derive(Debug, Clone, Copy)]
pub struct Step {
    pub team: usize,
    pub action: Action,
    pub hours_after: u32,
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

fn draw_step(rng: &mut StdRng) -> Step {
    use Action::*;
    use Audience::*;
    let audience = pick(rng, &[Everyone, Everyone, Germany, Germany, France, Staff]);
    let wish = Wish {
        audience,
        percent: pick(rng, &[0, 20, 20, 60, 100, 100]),
    };

    let timing = Timing {
        delay: rng.random_bool(0.6).then(|| pick(rng, &[1, 2, 4, 8])),
        length: rng.random_bool(0.6).then(|| pick(rng, &[1, 3, 6, 12])),
    };

    let weighted = [
        (6, Edit(wish, Timing::default())),
        (10, Edit(wish, timing)),
        (2, Request(wish, timing)),
        (2, Approve),
        (1, Reject),
        (
            1,
            Postpone {
                hours: pick(rng, &[2, 24]),
            },
        ),
        (1, Withdraw),
        (1, TurnBackOn),
        (3, EditStaging(wish)),
        (2, Promote),
        (2, Require(rng.random_bool(0.7))),
        (1, SetPrerequisiteFlag(rng.random_bool(0.7))),
        (1, LetInternsIntoSegment(rng.random_bool(0.5))),
        (1, Rollout(audience)),
        (1, Ship),
        (1, Trip),
        (3, Resume),
        (
            1,
            Revert {
                edits: rng.random_range(1..4),
            },
        ),
        (1, Relabel),
        (
            1,
            Commit(Wish {
                percent: wish.percent.max(20),
                ..wish
            }),
        ),
        (1, UnrelatedCommit),
        (
            2,
            Import {
                is_on: rng.random_bool(0.5),
            },
        ),
    ];

    Step {
        team: pick(rng, &[0, 0, 0, 1]),
        action: weighted
            .choose_weighted(rng, |(weight, _)| *weight)
            .unwrap()
            .1,
        hours_after: pick(rng, &[0, 0, 0, 0, 0, 0, 1, 4]),
    }
}

pub fn draw(seed: u64) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(seed);
    (0..rng.random_range(10..=40))
        .map(|_| draw_step(&mut rng))
        .collect()
}
