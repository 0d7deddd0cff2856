//! An experiment's statistics and decision logic: what it shows, what to serve next, when to stop, and why.
//!
//! ```text
//!   inputs ─> sums ─> estimator ─> harms, beliefs ─> result ─> policies, records ─> rules ─> owner, replay
//!                                                              retired policies ────┘
//! ```
//!
//! `owner::Owner` is a step function: events in, actions out. `replay` recomputes a recorded decision.
//! Nothing here reads a clock, draws unseeded random numbers, or keeps what the replicated state does not hold.

#![forbid(unsafe_code)]

pub mod analysis;
mod assessment;
mod beliefs;
pub mod best;
pub mod blocks;
pub mod campaign;
mod cells;
pub mod chance;
pub mod confidence;
pub mod covariates;
pub mod distinct;
pub mod draft;
mod drift;
pub mod error;
mod estimator;
mod exclusions;
mod finding;
mod guardrails;
mod harms;
pub mod hygiene;
mod inputs;
mod loads;
pub mod matrix;
mod means;
pub mod moments;
pub mod number;
pub mod owner;
mod policies;
mod posteriors;
mod quality;
mod records;
mod released;
pub mod replay;
mod result;
mod retired;
mod rules;
mod ruling;
pub mod sample_ratio;
mod skew;
pub mod special;
mod sums;
mod timing;
pub mod traffic;
mod weights;

pub use records::ENGINE;
pub use released::{contrast, follow_up, guardrail, harm, policy, record, verdict, winner};

/// For the other crates of featureops. It is no part of the public interface.
#[doc(hidden)]
pub mod internal {
    pub mod estimator {
        pub use crate::estimator::{Accumulator, quantile_cell};
    }
    pub mod result {
        pub use crate::inputs::{is_balanced, is_fresh, is_from_history};
        pub use crate::policies::promotion::next_for as next_promotion_step;
        pub use crate::result::coverage::{contradicts, correction_text, gap_text};
        pub use crate::result::excluded::block as exclusion_block;
        pub use crate::result::findings::{Context, missed_events};
        pub use crate::result::interaction::test as test_interaction;
        pub use crate::result::past::piled_text;
        pub use crate::result::text::{harm_text, percent};
        pub use crate::result::users::{has_planned_size, tuned_users};
        pub use crate::result::{Judgement, exploratory, table};
        pub use crate::rules::{awaits_fresh_sums, judge, judge_in};
    }
    pub mod ruling {
        pub use crate::ruling::{Facts, Outcome, rule};
    }
    pub use crate::analysis::fieller::Fieller;
    pub use crate::harms::lost_buyers;
    pub use crate::hygiene::is_crossing_a_fault;
    pub use crate::inputs::RULES_VERSION;
    pub use crate::loads::{as_ledger, without_excluded};
    pub use crate::retired::verdict::assess_as_first_engine;
    pub use crate::skew::skewed_segment;
}
