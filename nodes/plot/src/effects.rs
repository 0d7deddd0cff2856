//! `--plot`: the effects as pictures.
//!
//! | file | shows |
//! |---|---|
//! | `forest.svg` | every metric's relative lift in every arm with its interval; a full dot where it is beyond chance |
//! | `posterior.svg` | how the belief about each lift is spread, coloured by which side of 0 is better |

use std::path::Path;

use featureops_analysis::InputError;
use featureops_analysis::compare::Line;
use featureops_analysis::report::{Report, method_word};
use featureops_analysis::tester::Scaled;
use featureops_decision::analysis::bayes::posterior;
use featureops_text::format::{count_text as count, part_text as part, percent_text as lift};

use super::svg::Picture;

/// Rows of a picture; the report has all.
const ROWS_MAX: usize = 300;
/// Points of a curve.
const POINTS: u32 = 96;

/// Writes the pictures into a folder, which is made if it is not there; returns what was written.
///
/// # Errors
/// The folder cannot be written to, or there is no lift to show.
pub fn write(report: &Report<'_>, folder: &Path) -> Result<String, InputError> {
    let fault =
        |error: std::io::Error| InputError::new(format!("--plot {}: {error}", folder.display()));
    let lines: Vec<(&Line<'_>, &Scaled)> = report
        .lines
        .iter()
        .filter(|line| line.segment.is_none())
        .filter_map(|line| Some((line, line.relative.as_ref().ok()?)))
        .take(ROWS_MAX)
        .collect();

    if lines.is_empty() {
        return Err(InputError::new(
            "--plot: no metric has a relative lift, so there is nothing to draw",
        ));
    }

    std::fs::create_dir_all(folder).map_err(fault)?;
    let mut said = Vec::new();
    for (name, picture) in [
        ("forest.svg", forest(report, &lines)),
        ("posterior.svg", beliefs(report, &lines)),
    ] {
        let path = folder.join(name);
        std::fs::write(&path, picture).map_err(fault)?;
        said.push(path.display().to_string());
    }

    Ok(format!("wrote {}", said.join(" and ")))
}

/// The scale that shows most of these spans: one that is far wider than the others leaves it, and says so by an arrow.
fn scale(spans: &[(f64, f64, f64)]) -> (f64, f64) {
    let mut reach: Vec<f64> = spans
        .iter()
        .map(|(low, _, high)| low.abs().max(high.abs()))
        .filter(|reach| reach.is_finite())
        .collect();

    reach.sort_by(f64::total_cmp);
    let middle = reach.get(reach.len() / 2).copied().unwrap_or(0.0);
    let estimates = spans
        .iter()
        .map(|(_, estimate, _)| estimate.abs())
        .fold(0.0, f64::max);

    let most = (4.0 * middle).max(1.25 * estimates).max(1e-4);
    let low = spans
        .iter()
        .map(|(low, ..)| low.max(-most))
        .fold(0.0, f64::min);

    let high = spans
        .iter()
        .map(|(.., high)| high.min(most))
        .fold(0.0, f64::max);

    (low, high)
}

/// Names of metrics and arms, each where it helps; the row's place comes back.
fn place(
    picture: &mut Picture,
    report: &Report<'_>,
    before: Option<&Line<'_>>,
    line: &Line<'_>,
    height: f64,
) -> f64 {
    let arms = report.arms.len() > 2;
    if arms && before.is_none_or(|before| before.metric.name != line.metric.name) {
        let y = picture.row(28.0);
        picture.name(y + 19.0, &line.metric.name, "group");
    }

    let y = picture.row(height);
    let base = y + height - 9.0;
    if arms {
        picture.name(base, line.arm, "arm");
    } else {
        picture.name(base, &line.metric.name, "group");
    }

    y
}

fn heading<'a>(report: &Report<'a>) -> (String, &'a str) {
    let control = report.arms.first().map_or("control", |(name, _)| *name);
    // A picture is passed on without the report that says so.
    let doubt = report.blocked(None).map_or_else(String::new, |finding| {
        format!("NOT TO BE TRUSTED ({}): ", finding.id.replace('_', " "))
    });
    match report.arms.as_slice() {
        [_, (arm, _)] => (format!("{doubt}{arm} against {control}"), control),
        _ => (
            format!(
                "{doubt}{} variants against {control}",
                report.arms.len().saturating_sub(1)
            ),
            control,
        ),
    }
}

const fn class(direction: i8) -> &'static str {
    match direction {
        1 => "good",
        -1 => "bad",
        _ => "open",
    }
}

fn forest(report: &Report<'_>, lines: &[(&Line<'_>, &Scaled)]) -> String {
    let spans: Vec<(f64, f64, f64)> = lines
        .iter()
        .map(|(_, scaled)| {
            let (low, high) = scaled.ends();
            (low, scaled.estimate(), high)
        })
        .collect();

    let (low, high) = scale(&spans);
    let mut picture = Picture::new(low, high);
    let mut before = None;
    for ((line, _), (low, estimate, high)) in lines.iter().zip(&spans) {
        let y = place(&mut picture, report, before, line, 27.0) + 13.5;
        before = Some(*line);
        let (direction, _) = report.corrected(line);
        let class = class(direction);
        let (left, cut_left) = picture.x(*low);
        let (right, cut_right) = picture.x(*high);
        let (dot, _) = picture.x(*estimate);
        picture.shape(format_args!(
            r#"<line class="mark {class}" x1="{left:.1}" x2="{right:.1}" y1="{y:.1}" y2="{y:.1}"/>"#
        ));
        for (x, cut, way) in [(left, cut_left, 5.0), (right, cut_right, -5.0)] {
            // An arrow where the interval goes on, a stroke where it ends.
            let inner = if cut { x + way } else { x };
            picture.shape(format_args!(
                r#"<path class="mark {class}" fill="none" d="M{inner:.1} {:.1}L{x:.1} {y:.1}L{inner:.1} {:.1}"/>"#,
                y - 4.0,
                y + 4.0
            ));
        }

        let filled = if class == "open" { "hollow" } else { "full" };
        picture.shape(format_args!(
            r#"<circle class="mark {class} {filled}" cx="{dot:.1}" cy="{y:.1}" r="4.5"/>"#
        ));
        let end = |value: f64| {
            if value.is_finite() {
                lift(value)
            } else {
                "unbounded".to_owned()
            }
        };

        picture.numbers(
            y + 4.5,
            &lift(*estimate),
            &format!("{} to {}", end(*low), end(*high)),
        );
    }

    let (title, _) = heading(report);
    let level = (1.0 - report.alpha) * 100.0;
    let units: u64 = report.arms.iter().map(|(_, units)| units).sum();
    picture.finish(
        &title,
        &format!(
            "relative lift with {level}% intervals, method {}, {} users",
            method_word(report.method),
            count(units)
        ),
        "full dot: better or worse by more than chance; teal is better, orange is worse",
    )
}

fn beliefs(report: &Report<'_>, lines: &[(&Line<'_>, &Scaled)]) -> String {
    let beliefs: Vec<_> = lines
        .iter()
        .map(|(line, scaled)| {
            scaled.belief.unwrap_or_else(|| {
                let found = posterior(&scaled.effect, None, report.alpha);
                if line.metric.lower_is_better {
                    found.of_less()
                } else {
                    found
                }
            })
        })
        .collect();

    let spans: Vec<(f64, f64, f64)> = beliefs
        .iter()
        .map(|belief| {
            (
                belief.mean - 3.5 * belief.sd,
                belief.mean,
                belief.mean + 3.5 * belief.sd,
            )
        })
        .collect();

    let (low, high) = scale(&spans);
    let mut picture = Picture::new(low, high);
    let mut before = None;
    for ((line, _), belief) in lines.iter().zip(&beliefs) {
        let height = 46.0;
        let base = place(&mut picture, report, before, line, height) + height - 5.0;
        before = Some(*line);
        let up = if line.metric.lower_is_better {
            -1.0
        } else {
            1.0
        };

        let point = |lift: f64, picture: &Picture| {
            let z = (lift - belief.mean) / belief.sd;
            (picture.x(lift).0, base - 36.0 * (-0.5 * z * z).exp())
        };

        // The part below 0 and the part above, each as an area of its own.
        let from = (belief.mean - 4.0 * belief.sd).max(picture.lift(0.0));
        let to = (belief.mean + 4.0 * belief.sd).min(picture.lift(1.0));
        for (from, to, side) in [(from, to.min(0.0), -1.0), (from.max(0.0), to, 1.0)] {
            if from >= to {
                continue;
            }
            let class = if side * up > 0.0 { "good" } else { "bad" };
            let mut curve = String::new();
            for step in 0..=POINTS {
                let (x, y) = point(
                    from + (to - from) * f64::from(step) / f64::from(POINTS),
                    &picture,
                );

                curve.push_str(&format!(
                    "{}{x:.1} {y:.1}",
                    if step == 0 { "M" } else { "L" }
                ));
            }

            let left = picture.x(from).0;
            let right = picture.x(to).0;
            picture.shape(format_args!(
                r#"<path class="area {class}" d="{curve}L{right:.1} {base:.1}L{left:.1} {base:.1}Z"/><path class="curve {class}" d="{curve}"/>"#
            ));
        }

        // No finite sample is certain.
        let shown = match belief.chance_to_win {
            better if better > 0.9999 => "> 99.99%".to_owned(),
            better if better < 0.0001 => "< 0.01%".to_owned(),
            better => part(better),
        };

        picture.numbers(base - 4.0, &shown, "chance to be better");
    }

    let (title, control) = heading(report);
    let prior = if report.prior {
        "with the prior that was named"
    } else {
        "from a flat prior"
    };

    picture.finish(
        &format!("{title}: what to believe"),
        &format!("density of the relative lift over {control}, {prior}"),
        "teal: the side of 0 that is better, orange: the side that is worse",
    )
}
