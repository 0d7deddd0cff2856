//! Charts. Bars are inline SVG; time series are data that the page's script draws with uPlot.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, ToHtml, html};
use serde_json::json;

use super::{Tone, text};

/// The style sheet defines this many series colours.
const COLOURS: usize = 8;
/// The series colour of a limit. It is amber, because green would read as a goal.
const LIMIT_COLOUR: usize = 3;

struct Line {
    name: String,
    points: BTreeMap<i64, f64>,
    /// The series colour of a line that was not measured. Such a line is dashed.
    dashed: Option<usize>,
}

/// Named lines over Unix seconds.
#[derive(Default)]
pub struct Chart {
    lines: Vec<Line>,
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
        self.lines.push(Line {
            name: name.to_owned(),
            points: points.into_iter().collect(),
            dashed: None,
        });
    }

    /// What the lines must not cross. Add it after them.
    pub fn limit(&mut self, points: Vec<(i64, f64)>) {
        self.dashed("Limit", LIMIT_COLOUR, points);
    }

    /// Continues the last measured line, in its colour.
    pub fn forecast(&mut self, points: Vec<(i64, f64)>) {
        let measured = self.lines.iter().rposition(|line| line.dashed.is_none());
        self.dashed("Forecast", measured.unwrap_or_default(), points);
    }

    fn dashed(&mut self, name: &str, colour: usize, points: Vec<(i64, f64)>) {
        if !points.is_empty() {
            self.lines.push(Line {
                name: name.to_owned(),
                points: points.into_iter().collect(),
                dashed: Some(colour),
            });
        }
    }

    pub fn card(&self, title: &str, otherwise: &str) -> Html {
        let times: BTreeSet<i64> = self
            .lines
            .iter()
            .flat_map(|line| line.points.keys().copied())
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
            .map(|line| json!({ "name": line.name, "values": values(&line.points), "dashed": line.dashed }))
            .collect();

        let format = |value: f64| match self.unit {
            Unit::Number => text::amount(value, &self.suffix),
            Unit::Rate | Unit::Share => text::measured_share(value),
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
            .filter_map(|Line { name, points, .. }| {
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
pub fn interval([lower, estimate, upper]: [f64; 3], scale: f64, tone: Tone) -> Html {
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

/// The axis that the intervals of one table share. It ends at a round number.
pub struct Axis {
    scale: f64,
    /// From left to right. Those halfway to the ends may be empty.
    labels: [String; 5],
}

impl Axis {
    /// For relative changes. It ends at 100% at most, so that one wide interval leaves the others legible.
    pub fn of_lifts(values: impl IntoIterator<Item = f64>) -> Self {
        let largest = scale(values);
        let scale = round_up(largest).clamp(0.01, 1.0);
        let half = text::measured_share(scale / 2.0);
        let end = text::measured_share(scale);
        let beyond = if largest > scale { "≥ " } else { "" };

        let labels = [
            format!("-{end}"),
            format!("-{half}"),
            "0".to_owned(),
            format!("+{half}"),
            format!("{beyond}+{end}"),
        ];
        Self { scale, labels }
    }

    /// For absolute differences, whose units leave room only for the ends.
    pub fn of_differences(
        values: impl IntoIterator<Item = f64>,
        format: impl Fn(f64) -> String,
    ) -> Self {
        let scale = round_up(scale(values));
        let labels = [
            format(-scale),
            String::new(),
            "0".to_owned(),
            String::new(),
            format(scale),
        ];
        Self { scale, labels }
    }

    /// An interval. A phone shows no table headings, so there it has the ends of the axis below it.
    pub fn bar(&self, bounds: [f64; 3], tone: Tone) -> Html {
        let bar = interval(bounds, self.scale, tone);
        let [lowest, _, zero, _, highest] = &self.labels;
        html! {
            @if !super::is_blank(&bar) {
                div {
                    (bar)
                    div.axis-ends aria-hidden="true" { span { (lowest) } span { (zero) } span { (highest) } }
                }
            }
        }
    }

    /// A table of bars, with the axis below the heading `bars`. Without rows, `otherwise` is shown.
    pub fn table(
        &self,
        headings: &[&str],
        bars: &str,
        rows: impl IntoIterator<Item = Vec<Html>>,
        otherwise: impl ToHtml,
    ) -> Html {
        let rows: Vec<_> = rows.into_iter().collect();
        if rows.is_empty() {
            return super::table(headings, rows, otherwise);
        }
        let labels = html! {
            div.axis aria-hidden="true" {
                @for label in &self.labels {
                    span { (label) }
                }
            }
        };
        super::grid(headings, &rows, Some((bars, &labels)))
    }
}

/// The next number that is 1, 2 or 5 times a power of ten.
fn round_up(value: f64) -> f64 {
    let power = (-9..=15).map(|exponent| 10_f64.powi(exponent));
    let mut ends = power.flat_map(|power| [power, 2.0 * power, 5.0 * power]);
    ends.find(|end| value <= *end).unwrap_or(value)
}

/// The axis that fits all finite values.
pub fn scale(values: impl IntoIterator<Item = f64>) -> f64 {
    values
        .into_iter()
        .map(f64::abs)
        .filter(|value| value.is_finite())
        .fold(1e-9, f64::max)
}

pub fn meter(share: f64, label: &str) -> Html {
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
pub fn swatch(index: usize, name: &str) -> Html {
    html! { span class={ "swatch series-" (index % COLOURS) } { (name) } }
}

/// A stacked bar of weights in basis points, with a legend.
pub fn split(variants: &[String], weights: &[u32]) -> Html {
    let parts = variants
        .iter()
        .zip(weights)
        .enumerate()
        .map(|(index, (name, weight))| (index, name.as_str(), *weight));
    coloured_split(&parts.collect::<Vec<_>>())
}

/// A stacked bar with a legend, from each part's colour, name and weight.
pub fn coloured_split(parts: &[(usize, &str, u32)]) -> Html {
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
