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
        let text = text.trim();
        let (date, clock) = text.split_at(text.find([' ', 'T']).unwrap_or(text.len()));
        let numbers: Vec<u16> = date
            .split(['/', '-', '.'])
            .map(|part| part.parse().ok())
            .collect::<Option<_>>()?;

        match (self, numbers.as_slice()) {
            (Self::Dmy, [day, month, year @ 1_000..=9_999])
            | (Self::Mdy, [month, day, year @ 1_000..=9_999]) => {
                Some(format!("{year}-{month:02}-{day:02}{clock}"))
            }
            _ => None,
        }
    }
}
