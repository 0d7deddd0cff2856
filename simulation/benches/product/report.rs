//! Figures: what was measured, its limit, its target, and whether the target was reached.
//!
//! The limit is what the same machine gave in the same run with nothing of ours in the way; the target is what was promised.
//! A figure may have either, both or none.

use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::{count_text, number_text};
use serde_json::{Value, json as object};

/// The machine while it was measured: a figure without it says little.
pub struct Machine {
    pub cores: usize,
    pub load_before: String,
    pub load_after: String,
}

impl Machine {
    pub fn text(&self) -> String {
        format!(
            "{} cores, load {} before and {} after (1 minute; the measurement itself included)",
            self.cores, self.load_before, self.load_after
        )
    }
}

/// What was promised.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    /// This share of the limit, or more.
    Share(f64),
    /// This, or more.
    AtLeast(f64),
    /// This, or less.
    AtMost(f64),
}

/// One line of the report.
#[derive(Debug, Clone)]
pub struct Figure {
    name: &'static str,
    unit: &'static str,
    pub measured: f64,
    limit: Option<(&'static str, f64)>,
    pub ratio: Option<f64>,
    target: Option<Target>,
    note: String,
}

impl Figure {
    /// A figure with neither limit nor target.
    pub fn new(name: &'static str, unit: &'static str, measured: f64) -> Self {
        Self {
            name,
            unit,
            measured,
            limit: None,
            ratio: None,
            target: None,
            note: String::new(),
        }
    }

    /// The median of `measured` beside that of `limit`, whose slices took turns with it.
    pub fn beside(
        name: &'static str,
        unit: &'static str,
        measured: &[f64],
        limit_name: &'static str,
        limit: &[f64],
    ) -> Self {
        let ratios: Vec<f64> = measured
            .iter()
            .zip(limit)
            .filter(|(_, limit)| **limit > 0.0)
            .map(|(measured, limit)| measured / limit)
            .collect();
        Self {
            limit: Some((limit_name, median(limit))),
            // Of the rounds, not of the medians: a round's two slices saw the same machine.
            ratio: Some(median(&ratios)),
            ..Self::new(name, unit, median(measured))
        }
    }

    /// Adds a limit that was measured once.
    pub fn limit(mut self, name: &'static str, limit: f64) -> Self {
        self.ratio = (limit > 0.0).then(|| self.measured / limit);
        self.limit = Some((name, limit));
        self
    }

    /// With what was promised.
    pub fn target(mut self, target: Target) -> Self {
        self.target = Some(target);
        self
    }

    /// With words on how it came about.
    pub fn note(mut self, note: impl Into<String>) -> Self {
        self.note = note.into();
        self
    }

    /// Whether the target was reached; `None` without one.
    pub fn reached(&self) -> Option<bool> {
        self.target.map(|target| match target {
            Target::Share(share) => self.ratio.is_some_and(|ratio| ratio >= share),
            Target::AtLeast(least) => self.measured >= least,
            Target::AtMost(most) => self.measured <= most,
        })
    }

    fn target_text(&self) -> String {
        match self.target {
            None => String::new(),
            Some(Target::Share(share)) => format!("≥ {:.0}%", share * 100.0),
            Some(Target::AtLeast(least)) => format!("≥ {}", amount(least)),
            Some(Target::AtMost(most)) => format!("≤ {}", amount(most)),
        }
    }

    fn json(&self) -> Value {
        let target = self.target.map(|target| match target {
            Target::Share(share) => object!({ "share_of_limit_at_least": share }),
            Target::AtLeast(least) => object!({ "at_least": least }),
            Target::AtMost(most) => object!({ "at_most": most }),
        });
        object!({
            "figure": self.name,
            "unit": self.unit,
            "measured": self.measured,
            "limit": self.limit.map(|(name, value)| object!({ "of": name, "value": value })),
            "ratio": self.ratio,
            "bar": target,
            "reached": self.reached(),
            "note": self.note,
        })
    }
}

/// The middle of the values; the mean of the two middle ones of an even number, 0 of none.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let at = |place: usize| sorted.get(place).copied().unwrap_or(0.0);
    match sorted.len() {
        0 => 0.0,
        length if length % 2 == 1 => at(length / 2),
        length => f64::midpoint(at(length / 2 - 1), at(length / 2)),
    }
}

/// Whole above a hundred, three digits below.
fn amount(value: f64) -> String {
    if value >= 100.0 {
        return count_text(value.round() as u64);
    }
    let digits = if value >= 10.0 { 10.0 } else { 100.0 };
    number_text((value * digits).round() / digits)
}

/// The report for people.
pub fn table(page: &mut Page, figures: &[Figure]) {
    page.blank();
    page.list(figures.iter(), "nothing was measured", |figure| {
        let limit = figure.limit.map(|(name, value)| (amount(value), name));
        let (limit, of) = limit.unwrap_or_default();
        let (verdict, tone) = match figure.reached() {
            None => ("", Tone::Plain),
            Some(true) => ("ok", Tone::Good),
            Some(false) => ("missed", Tone::Bad),
        };

        [
            ("FIGURE", Cell::new(figure.name)),
            ("MEASURED", Cell::number(amount(figure.measured))),
            ("UNIT", Cell::new(figure.unit)),
            ("BASELINE", Cell::number(limit)),
            ("", Cell::new(of)),
            (
                "RATIO",
                Cell::number(
                    figure
                        .ratio
                        .map_or_else(String::new, |ratio| format!("{:.0}%", ratio * 100.0)),
                ),
            ),
            ("TARGET", Cell::new(figure.target_text())),
            ("", Cell::new(verdict).tone(tone)),
        ]
    });

    if figures.iter().any(|figure| !figure.note.is_empty()) {
        page.blank();
    }
    for figure in figures.iter().filter(|figure| !figure.note.is_empty()) {
        page.line(Tone::Faint, format!("{}: {}", figure.name, figure.note));
    }
}

/// The report for machines.
pub fn json(machine: &Machine, figures: &[Figure]) -> Value {
    object!({
        "cores": machine.cores,
        "load_before": machine.load_before.parse::<f64>().ok(),
        "load_after": machine.load_after.parse::<f64>().ok(),
        "figures": figures.iter().map(Figure::json).collect::<Vec<_>>(),
    })
}
