//! The lookup through which evaluation keeps an enrolled user in their arm.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

/// Who is enrolled in which arm. Implementations must not lock or allocate.
pub trait StickyArms: Debug + Sync + RefUnwindSafe {
    /// Whether the experiment is sticky. If not, the user is not even hashed.
    fn covers(&self, experiment: u32) -> bool;

    /// The arm of an enrolled user.
    fn arm(&self, experiment: u32, unit_hash: u64, bucket: u16) -> Option<u16>;

    /// For a contextual bandit, the arm whose variant the user was first served.
    fn served(&self, _experiment: u32, _unit_hash: u64) -> Option<u16> {
        None
    }

    /// Whether any id counts for another unit than itself.
    fn has_links(&self, _experiment: u32) -> bool {
        false
    }

    /// Whether the unit itself is enrolled.
    fn is_enrolled(&self, _experiment: u32, _generation: u32, _unit_hash: u64) -> bool {
        false
    }

    /// The arm of the other unit that an id is linked to.
    fn linked_arm(&self, _experiment: u32, _hash: u64) -> Option<u16> {
        None
    }

    /// Whether the id is enrolled in another experiment of this one's layer, or with `or_linked` counts for an id that is.
    fn is_in_neighbor(&self, _experiment: u32, _hash: u64, _or_linked: bool) -> bool {
        false
    }

    /// Where the user first fell among a holdout's slots.
    fn holdout_slot(&self, _environment: &str, _holdout: &str, _hash: u64) -> Option<u16> {
        None
    }
}
