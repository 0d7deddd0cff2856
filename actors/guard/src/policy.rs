//! The released paths of `guard/1`, of the seasonal baseline and of replay.

pub use crate::periods::HORIZON;
pub use crate::readings::values as reading;
pub use crate::replay::{repeats, replay};
pub use crate::retired::{POLICY, Verdict, decide, judge};
pub use crate::seasonal::{HISTORY_PERIODS, against_baseline, season};
