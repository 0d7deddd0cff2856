//! Parses and formats what people type and read: rules, durations and numbers.

pub mod check;
pub mod conflict;
pub mod draft;
pub mod format;
pub mod internal;
pub mod nearest;
pub mod reach;
pub mod results;
pub mod rule;
pub mod secret;
pub mod span;
pub mod stored;
pub mod title;
pub mod variables;
pub mod window;
pub mod words;
