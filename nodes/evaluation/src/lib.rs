//! Evaluation: which variant a unit is served, and why.
//!
//! ```text
//!   v1::Flag --compile--> CompiledFlag --apply--> Snapshot --evaluate(context, now)--> Evaluation
//!                                                        \--explain(context, now)----> the same, step by step
//! ```
//!
//! A flag is checked and resolved once, when it is written or published; an evaluation then only looks up, compares
//! and hashes. It takes the time as an argument and returns an answer, never an error: there is nothing in here that
//! can fail, wait or draw a random number. Only patterns, conversions and changes of case may allocate.

#![forbid(unsafe_code)]

mod bound;
mod bucket;
mod compile;
mod condition;
mod context;
mod evaluate;
pub mod events;
mod explain;
mod extended;
mod flag;
pub mod flagd;
mod hashing;
mod holdout;
mod identity;
mod inputs;
pub mod limits;
pub mod lint;
mod local;
pub mod logic;
pub mod minute;
mod murmur;
mod offline;
pub mod personalized;
mod placement;
mod prerequisite;
mod ramp;
mod receipt;
mod refusal;
mod salt;
mod segment;
mod shares;
mod size;
mod snapshot;
mod split;
mod sticky;
mod unit;
#[doc(hidden)]
pub mod yes_or_no;

pub use bound::Bound;
pub use bucket::{BUCKETS, bucket_of, bucket_of_version};
pub use compile::{check, compile, warnings};
pub use context::{Context, RECEIPT_ATTRIBUTE, TARGETING_KEY_ATTRIBUTE};
pub use evaluate::{
    Assignment, Evaluation, evaluate, evaluate_all, evaluate_flag, experiment_bucket, flag_bucket,
    split_share,
};
pub use explain::{Explanation, explain};
pub use featureops_values::number::{MAX_SAFE_INTEGER, as_float, as_integer, is_lossless};
pub use featureops_values::{IdFlaw, UnitId};
pub use flag::CompiledFlag;
pub use holdout::held_out_by;
pub use identity::{ANONYMOUS_ID_ATTRIBUTE, accept_numeric_key, segments_of};
pub use murmur::Murmur3;
pub use receipt::{Key, Receipt, ReceiptError, SealedReceipt, VerifiedReceipt};
pub use refusal::CompileError;
pub use segment::{CompiledSegment, UnitList, check_segment, compile_segment, explain_segment};
pub use snapshot::Snapshot;
pub use sticky::StickyArms;
pub use unit::UnitKey;

#[doc(hidden)]
pub mod internal {
    pub use crate::bound::unpad_version_bounds;
    pub use crate::evaluate::{counts_users, is_eligible, rollout_exposure};
    pub use crate::holdout::{met_after_ship, shipped_experiments, slots_to_remember};
    pub use crate::inputs::{UNAVAILABLE_ATTRIBUTE, is_unchecked};
    pub use crate::local::{LocalLimits, local_limits};
    pub use crate::offline::{
        Audience, Need, StaleLimit, audience, evaluate_alone, may_need_node, stale_limit,
        with_variant,
    };
    pub use crate::size::check_nesting;
}
