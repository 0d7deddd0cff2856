//! Parses and formats what people type and read: rules, durations, numbers and JSON values.

pub mod check;
pub mod draft;
pub mod format;
#[doc(hidden)]
pub mod internal;
pub mod json;
pub mod nearest;
#[doc(hidden)]
pub mod reach;
pub mod results;
pub mod rule;
pub mod secret;
pub mod span;
pub mod stored;
#[doc(hidden)]
pub mod three_way;
#[doc(hidden)]
pub mod title;
pub mod window;
pub mod words;
