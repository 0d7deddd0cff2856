//! Dates such as `12/3/2026`, in which only the user knows whether the day or the month comes first.

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum DateOrder {
    /// Day, month, year.
    Dmy,
    /// Month, day, year.
    Mdy,
}

impl DateOrder {
    /// The time in `text`, with its date written as `2026-03-12`. `None` if the date does not end in its year.
    pub fn with_year_first(self, text: &str) -> Option<String> {
        featureops_values::time::with_year_first(text, matches!(self, Self::Dmy))
    }
}
