//! Turns the ids of an event into the unit that it counts for.
//!
//! The live counts, the guardrails and every query of the history call [`unit_of`], each with its own tables of units and links.

/// The hashes of the ids that an event or an exposure carries.
#[derive(Debug, Clone, Copy)]
pub struct Ids {
    pub user: u64,
    /// Of its `anonymousId`. 0: it has none.
    pub visitor: u64,
    /// Of the attribute that the experiment is randomized by.
    pub account: Option<u64>,
}

impl Ids {
    #[must_use]
    pub const fn of_user(user: u64) -> Self {
        Self {
            user,
            visitor: 0,
            account: None,
        }
    }
}

/// Which of the ids decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    Account,
    Visitor,
    /// The user id, through its link.
    Link,
    User,
}

#[derive(Debug, Clone, Copy)]
pub struct Unit {
    /// It need not be enrolled.
    pub hash: u64,
    pub via: Via,
}

impl Unit {
    /// Whether the event names the unit beside its user.
    #[must_use]
    pub const fn is_named(self) -> bool {
        matches!(self.via, Via::Account | Via::Visitor)
    }
}

/// The first of: the event's account, its visitor if that is enrolled, the unit that its user is linked to, and its user.
#[inline]
pub fn unit_of(
    ids: Ids,
    is_enrolled: impl FnOnce(u64) -> bool,
    link_of: impl FnOnce(u64) -> Option<u64>,
) -> Unit {
    let (hash, via) = match ids.account {
        Some(account) => (account, Via::Account),
        None if ids.visitor != 0 && is_enrolled(ids.visitor) => (ids.visitor, Via::Visitor),
        None => link_of(ids.user).map_or((ids.user, Via::User), |unit| (unit, Via::Link)),
    };
    Unit { hash, via }
}
