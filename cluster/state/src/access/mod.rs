//! Who may change what: tokens, teams, approvals and autonomy levels, and the audit log of what they did.

pub mod accounts;
pub(crate) mod approval;
pub(crate) mod audit;
pub mod changes;
pub(crate) mod concerns;
mod dependents;
mod flag_scope;
mod freeze;
pub(crate) mod oversight;
pub mod teams;
pub(crate) mod tokens;
pub mod uses;
