//! What users get when no option is given.

mod access;
mod checks;
mod confirmation;
mod definitions;
mod experiments;
mod guardrails;
mod recovery;
