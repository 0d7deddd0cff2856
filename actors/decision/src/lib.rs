//! An experiment's statistics and decision logic: what it shows, what to serve next, when to stop, and why.
//!
//! ```text
//!   DecisionInputs ─┬─ ledger's moments ─> contrast ─> bandit policies, guardrails ─┬─> record ─> Decision
//!                   └─ sums ─> estimator ─> result ─> promotion ────────────────────┘
//! ```
//!
//! `owner::Owner` is a step function: events in, actions out. `replay` recomputes a recorded decision.
//! Nothing here reads a clock, draws unseeded random numbers, or keeps what the replicated state does not hold.

#![forbid(unsafe_code)]

pub mod analysis;
pub mod best;
pub mod blocks;
pub mod campaign;
pub mod chance;
pub mod confidence;
pub mod contrast;
pub mod covariates;
pub mod distinct;
pub mod draft;
pub mod error;
mod estimator;
pub mod follow_up;
pub mod guardrail;
pub mod harm;
pub mod hygiene;
pub mod matrix;
pub mod moments;
pub mod number;
pub mod owner;
pub mod policy;
mod quality;
pub mod record;
pub mod replay;
mod result;
pub mod sample_ratio;
pub mod special;
pub mod traffic;
pub mod verdict;
pub mod winner;

/// For the other crates of featureops. It is no part of the public interface.
#[doc(hidden)]
pub mod internal {
    pub mod estimator {
        pub use crate::estimator::{Accumulator, quantile_cell};
    }
    pub mod result {
        pub use crate::policy::promotion::{awaits_fresh_sums, next_for as next_promotion_step};
        pub use crate::result::{
            Context, Judgement, exploratory, harm_text, has_planned_size, is_fresh, is_from_history, judge,
            judge_in, missed_events, percent, table, tuned_users,
        };
    }
    pub use crate::analysis::fieller::Fieller;
    pub use crate::verdict::assess_as_first_engine;
}

/// The version of the decisions' mathematics. Any change of a recorded number's bits is a new version.
pub const ENGINE: &str = "featureops-decision/2";
/// The version that weighted cohorts by their inverse variance. Its decisions still replay.
const FIRST_ENGINE: &str = "featureops-decision/1";
