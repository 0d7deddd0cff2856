//! Deterministic simulation: runs real nodes on a simulated disk, clock and network, injects faults, and
//! checks what the clients saw. A seed determines a run to the microsecond.

#![forbid(unsafe_code)]

pub mod bugs;
pub mod campaign_year;
pub mod checks;
pub mod coverage;
pub mod faults;
pub mod history;
pub mod machine;
pub mod plan;
pub mod programme;
pub mod replay;
pub mod rng;
pub mod run;
pub mod story;
pub mod trace;
pub mod workload;

use std::time::Duration;

/// Control of the process's clock and randomness. The simulator binary implements it, because a library would
/// override them for every program that links it.
pub trait Ambient {
    /// Seeds the process's randomness and sets its clock to the start of the run.
    fn arm(&self, seed: u64);
    /// Sets the process's clock to `elapsed` after the start.
    fn turn(&self, elapsed: Duration);
}
