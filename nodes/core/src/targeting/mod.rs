//! Works out which rules give an audience a variant: at once, at a schedule's start, and at its end.
//!
//! Commands, the console, `ask`, rollouts and schedules all use [`edit`]. Nothing here reads a clock or writes anything.

mod drawing;
pub mod edit;
mod end;
pub mod exclusion;
pub mod intent;
mod partial_end;
pub mod share;
pub mod timeline;
