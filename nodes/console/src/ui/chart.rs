//! Charts. Bars are inline SVG; time series are data that the page's script draws with uPlot.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use serde_json::json;

use super::{Tone, text};

/// The style sheet defines this many series colours.
const COLOURS: usize = 8;

/// Named lines over Unix seconds.
#[derive(Default)]
pub struct Chart {
    lines: Vec<(String, BTreeMap<i64, f64>)>,
    /// An interval around one of the lines.
    band: BTreeMap<i64, [f64; 2]>,
    unit: Unit,
    /// Follows each number, as `ms` or `EUR`.
    suffix: String,
}

#[derive(Default, Clone, Copy, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Unit {
    #[default]
    Number,
    /// Of 1, shown in percent.
    Rate,
    /// A relative change on a day.
    Lift,
    /// Of traffic, from 0 to 1. It holds until the next point.
    Share,
}

impl Chart {
    pub fn of(unit: Unit) -> Self {
        Self {
            unit,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_suffix(self, suffix: String) -> Self {
        Self { suffix, ..self }
    }

    pub fn band(&mut self, intervals: impl IntoIterator<Item = (i64, [f64; 2])>) {
        self.band = intervals.into_iter().collect();
    }

    pub fn line(&mut self, name: &str, points: impl IntoIterator<Item = (i64, f64)>) {
        self.lines
            .push((name.to_owned(), points.into_iter().collect()));
    }

    pub fn card(&self, title: &str, otherwise: &str) -> Markup {
        let times: BTreeSet<i64> = self
            .lines
            .iter()
            .flat_map(|(_, points)| points.keys().copied())
            .collect();

        if times.is_empty() {
            return super::card(title, super::empty("No data yet", otherwise));
        }
        let values = |points: &BTreeMap<i64, f64>| {
            times
                .iter()
                .map(|time| points.get(time).copied())
                .collect::<Vec<_>>()
        };

        let lines: Vec<_> = self
            .lines
            .iter()
            .map(|(name, points)| json!({ "name": name, "values": values(points) }))
            .collect();

        let format = |value: f64| match self.unit {
            Unit::Number => text::amount(value, &self.suffix),
            Unit::Rate | Unit::Share => text::percent(value),
            Unit::Lift => text::lift(value),
        };

        let band: Vec<_> = times
            .iter()
            .filter(|_| !self.band.is_empty())
            .map(|time| self.band.get(time))
            .collect();

        let latest: Vec<String> = self
            .lines
            .iter()
            .filter_map(|(name, points)| {
                Some(format!("{name} {}", format(*points.last_key_value()?.1)))
            })
            .collect();

        let summary = format!("Latest values: {}", latest.join(", "));
        let data =
            json!({ "times": times, "lines": lines, "band": band, "unit": self.unit, "suffix": self.suffix }).to_string();
        super::card(
            title,
            html! { div.chart role="img" aria-label=(summary) data-chart=(data) { (summary) } },
        )
    }
}

/// An interval around zero, on an axis from `-scale` to `scale`.
pub fn interval([lower, estimate, upper]: [f64; 3], scale: f64, tone: Tone) -> Markup {
    if [lower, estimate, upper].iter().any(|value| value.is_nan()) {
        return html! {};
    }
    let x = |value: f64| format!("{:.1}%", 50.0 + 47.0 * (value / scale).clamp(-1.0, 1.0));
    html! {
        svg.interval.(tone) aria-hidden="true" {
            @for at in ["3%", "26.5%", "73.5%", "97%"] {
                line.tick x1=(at) x2=(at) y1="0" y2="32" {}
            }
            line.zero x1="50%" x2="50%" y1="0" y2="32" {}
            line.range x1=(x(lower)) x2=(x(upper)) y1="16" y2="16" {}
            @if estimate.abs() <= scale {
                circle cx=(x(estimate)) cy="16" r="4" {}
            }
            // An interval that goes on beyond the axis must not look narrow.
            @if lower < -scale {
                text x="0" y="21" { "◀" }
            }
            @if upper > scale {
                text x="100%" y="21" text-anchor="end" { "▶" }
            }
        }
    }
}

/// The axis of relative intervals. It ends at a round lift of at most 100%, so that one wide interval leaves the others legible.
pub struct LiftAxis {
    pub scale: f64,
    is_clipped: bool,
}

impl LiftAxis {
    pub fn new(values: impl IntoIterator<Item = f64>) -> Self {
        let largest = scale(values);
        let end = [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0]
            .into_iter()
            .find(|end| largest <= *end);
        Self {
            scale: end.unwrap_or(1.0),
            is_clipped: end.is_none(),
        }
    }

    pub fn labels(&self) -> Markup {
        let half = text::percent(self.scale / 2.0);
        let end = text::percent(self.scale);
        html! {
            div.axis aria-hidden="true" {
                span { "-" (end) }
                span { "-" (half) }
                span { "0" }
                span { "+" (half) }
                span {
                    @if self.is_clipped {
                        "≥ "
                    }
                    "+" (end)
                }
            }
        }
    }
}

/// The axis that fits all finite values.
pub fn scale(values: impl IntoIterator<Item = f64>) -> f64 {
    values
        .into_iter()
        .map(f64::abs)
        .filter(|value| value.is_finite())
        .fold(1e-9, f64::max)
}

pub fn meter(share: f64, label: &str) -> Markup {
    let width = if share.is_finite() {
        share.clamp(0.0, 1.0) * 100.0
    } else {
        0.0
    };
    html! {
        span.meter { svg aria-hidden="true" { rect width=(format!("{width:.1}%")) height="100%" {} } (label) }
    }
}

/// A variant's name in its series colour.
pub fn swatch(index: usize, name: &str) -> Markup {
    html! { span class={ "swatch series-" (index % COLOURS) } { (name) } }
}

/// A stacked bar of weights in basis points, with a legend.
pub fn split(variants: &[String], weights: &[u32]) -> Markup {
    let parts = variants
        .iter()
        .zip(weights)
        .enumerate()
        .map(|(index, (name, weight))| (index, name.as_str(), *weight));
    coloured_split(&parts.collect::<Vec<_>>())
}

/// A stacked bar with a legend, from each part's colour, name and weight.
pub fn coloured_split(parts: &[(usize, &str, u32)]) -> Markup {
    let start = |index: usize| {
        parts
            .iter()
            .take(index)
            .map(|(.., weight)| *weight)
            .fold(0, u32::saturating_add)
    };
    html! {
        span.split {
            svg aria-hidden="true" {
                @for (index, (colour, _, weight)) in parts.iter().enumerate() {
                    rect class={ "series-" (colour % COLOURS) } x=(text::share(start(index))) width=(text::share(*weight)) height="100%" {}
                }
            }
            span {
                @for (colour, variant, weight) in parts {
                    (swatch(*colour, &format!("{variant} {}", text::share(*weight)))) " "
                }
            }
        }
    }
}
