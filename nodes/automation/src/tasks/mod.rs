//! Background work: owner actors, their placement, and schedules.

pub mod owners;
pub mod placement;
pub mod precondition;
pub mod schedules;
pub mod summaries;
