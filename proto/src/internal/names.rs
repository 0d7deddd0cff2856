//! Builds the resource names that [`crate::Name::format`] does not cover. No other code spells their form.

use std::fmt::Display;

/// The start of an environment's name, and of the name of every resource in an environment.
pub const ENVIRONMENTS: &str = "environments/";
/// The parent of a request that concerns all environments.
pub const EVERY_ENVIRONMENT: &str = "environments/-";

/// An environment's name, such as `environments/staging`.
#[must_use]
pub fn environment(id: &str) -> String {
    format!("{ENVIRONMENTS}{id}")
}

/// The name of a resource in the environment with this id, such as `environments/staging/guards/checkout`.
#[must_use]
pub fn resource(environment: &str, collection: &str, id: impl Display) -> String {
    format!("{ENVIRONMENTS}{environment}/{collection}/{id}")
}

/// The name of a resource below a parent's whole name, such as `environments/staging`.
#[must_use]
pub fn child(parent: &str, collection: &str, id: impl Display) -> String {
    format!("{parent}/{collection}/{id}")
}

/// The name of an environment's oversight settings.
#[must_use]
pub fn oversight(environment: &str) -> String {
    format!("{ENVIRONMENTS}{environment}/oversight")
}
