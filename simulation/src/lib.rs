//! Deterministic simulation: runs real nodes on a simulated disk, clock and network, injects faults, and
//! checks what the clients saw. A seed determines a run to the microsecond.

#![forbid(unsafe_code)]

pub mod aim;
pub mod automation;
pub mod caller;
pub mod campaign_year;
pub mod checks;
pub mod chronicle;
pub mod defect;
pub mod dice;
pub mod disk;
pub mod effect;
pub mod faults;
mod feature_bugs;
pub mod features;
pub mod fence;
pub mod file;
pub mod folds;
pub mod generation;
pub mod harm;
pub mod history;
pub mod house;
pub mod late;
pub mod leak;
pub mod machine;
pub mod moments;
pub mod net;
pub mod plan;
pub mod plant;
pub mod planted;
pub mod processor;
pub mod programme;
pub mod refold;
#[doc(hidden)]
pub mod story;
pub mod trace;
pub mod wires;
pub mod workload;
pub mod world;

use std::time::Duration;

/// Control of the process's clock and randomness. The simulator binary implements it, because a library would
/// override them for every program that links it.
pub trait Ambient {
    /// Seeds the process's randomness and sets its clock to the start of the run.
    fn arm(&self, seed: u64);
    /// Sets the process's clock to `elapsed` after the start.
    fn turn(&self, elapsed: Duration);
}
