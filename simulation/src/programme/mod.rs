//! Simulates a company's year of experiments with the real state machine and decision logic, against hidden
//! true effects.
//!
//! There is no network, log or fault injection here. It measures decision quality (regret, false winners,
//! false trips, missed regressions) and checks that the oversight invariants always hold.
//!
//! | file | contents |
//! |---|---|
//! | `truth.rs` | an experiment's lifts, seasonality, drift and regressions, drawn from the seed |
//! | `year.rs` | a team's year, hour by hour |
//! | `state_machine.rs` | the state machine without Raft |
//! | `score.rs` | the results |

pub mod score;
pub mod state_machine;
pub mod truth;
pub mod year;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

pub use score::Score;
pub use state_machine::Fault;
pub use year::{Size, Team};

/// Maximum number of teams.
pub const TEAMS_MAX: u32 = 10_000;

/// Runs every team, `jobs` at a time. The score does not depend on `jobs`.
///
/// # Errors
/// The first failure of the first failing team: the state machine halted, an invariant broke, an event was
/// not counted, or a decision does not replay.
pub fn run(seed: u64, teams: u32, size: Size, jobs: u32) -> Result<Score, Fault> {
    let next = AtomicU32::new(0);
    let scores = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs.clamp(1, 64) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= teams.min(TEAMS_MAX) {
                        return;
                    }
                    let score = Team::new(seed, number, size).and_then(Team::run);
                    if let Ok(mut scores) = scores.lock() {
                        scores.push((number, score));
                    }
                }
            });
        }
    });

    let mut scores = scores
        .into_inner()
        .map_err(|_| Fault("a team panicked".to_owned()))?;

    // Sums of floats depend on their order.
    scores.sort_by_key(|(number, _)| *number);
    let mut all = Score::default();
    for (number, score) in scores {
        all.add(&score.map_err(|fault| Fault(format!("team {number}: {fault}")))?);
    }
    Ok(all)
}
