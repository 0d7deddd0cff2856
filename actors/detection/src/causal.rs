//! Estimates the effect of a change that had no randomized control, from series that it did not affect.

use std::f64::consts::TAU;

use serde::Serialize;

use crate::Error;
use crate::sample::{dot, finite, mean, quantile, square};
use crate::structural::{Components, add_scaled, posterior};

pub const MIN_POINTS_BEFORE: usize = 5;
pub const MAX_CONTROLS: usize = 100;
const MAX_PERIOD: usize = 2_016;
const HARMONICS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// The target keeps its distance from the mean of the controls.
    DifferenceInDifferences,
    /// The target keeps its distance from the weighted mean of the controls that fitted it best.
    SyntheticControl,
    /// A regression on the controls with a drifting level, a trend and a season. It also works without controls.
    StructuralTimeSeries,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Impact {
    pub method: Method,
    /// The mean effect per point after the change, in the target's unit.
    pub effect: f64,
    pub lower: f64,
    pub upper: f64,
    /// Relative to the counterfactual, unless that is zero.
    pub relative_effect: Option<f64>,
    pub cumulative_effect: f64,
    /// Synthetic control only: the weight of each control.
    pub weights: Option<Vec<f64>>,
    /// Synthetic control only: the share of all series whose fit worsens as much as the target's.
    pub placebo_p_value: Option<f64>,
    /// The expected target at every point, had nothing changed.
    pub counterfactual: Vec<f64>,
}

/// `at` is the index of the first point after the change. A point with a value that is not finite is left out, and keeps its
/// place in the trend and the season.
pub fn estimate(
    target: &[f64],
    controls: &[Vec<f64>],
    at: usize,
    method: Method,
    confidence: f64,
    seed: u64,
) -> Result<Impact, Error> {
    validate(target, controls, at, method, confidence).map_err(Error)?;
    let is_used = usable_points(target, controls, at);
    let used = |series: &[f64]| -> Vec<f64> {
        let points = series.iter().zip(&is_used).filter(|(_, is_used)| **is_used);
        points.map(|(value, _)| *value).collect()
    };

    let whole = fill_gaps(target, at)?;
    let controls = controls
        .iter()
        .map(|control| fill_gaps(control, at).map(|filled| used(&filled)))
        .collect::<Result<Vec<_>, _>>()?;
    let target = used(&whole);
    let whole_at = at;
    let at = is_used.iter().take(at).filter(|is_used| **is_used).count();

    let times: Vec<f64> = (0..whole.len()).map(|index| index as f64).collect();
    let mut weights = None;
    let mut placebo_p_value = None;
    let (counterfactual, mut effects) = if method == Method::StructuralTimeSeries {
        let terms = season(&whole, whole_at);
        let components = Components {
            controls,
            trend: vec![used(&times)],
            season: terms.iter().map(|term| used(term)).collect(),
            drifting_level: true,
        };

        let fitted = posterior(&target, &components, at, seed);
        (fitted.prediction, fitted.effects)
    } else {
        let controls: Vec<Vec<f64>> = controls
            .iter()
            .map(|control| centered(control, at))
            .collect();

        let mut gap = centered(&target, at);
        if method == Method::SyntheticControl {
            weights = Some(subtract_synthetic(
                &mut gap,
                &controls.iter().collect::<Vec<_>>(),
                at,
            ));

            placebo_p_value = (controls.len() > 1).then(|| placebo(&gap, &controls, at));
        } else {
            controls
                .iter()
                .for_each(|control| add_scaled(&mut gap, control, -1.0 / controls.len() as f64));
        }

        // Errors in fitted weights make the gap drift. A gap that grew before the change, as between growing markets of
        // unequal size, would have gone on growing, so the interval allows for that.
        let components = Components {
            trend: vec![used(&times)],
            drifting_level: weights.is_some(),
            ..Components::default()
        };

        (
            target
                .iter()
                .zip(&gap)
                .map(|(value, gap)| value - gap)
                .collect(),
            posterior(&gap, &components, at, seed).effects,
        )
    };

    let expected = mean(counterfactual.split_at(at).1);
    let effect = mean(target.split_at(at).1) - expected;
    effects
        .iter_mut()
        .for_each(|draw| *draw = (*draw - effect).abs());
    let radius = quantile(&mut effects, confidence);
    if effects.is_empty() || !(effect + radius).is_finite() {
        return Err(Error(
            "the values are too large to analyze; rescale them".to_owned(),
        ));
    }

    Ok(Impact {
        method,
        effect,
        lower: effect - radius,
        upper: effect + radius,
        relative_effect: Some(effect / expected.abs()).filter(|relative| relative.is_finite()),
        cumulative_effect: effect * (target.len() - at) as f64,
        weights,
        placebo_p_value,
        counterfactual: at_every_point(&counterfactual, &is_used, whole_at)?,
    })
}

/// The points at which every series has a value. If the controls' gaps would cost over half of a side of the change, the
/// points at which the target has one: the controls are then interpolated.
fn usable_points(target: &[f64], controls: &[Vec<f64>], at: usize) -> Vec<bool> {
    let measured: Vec<bool> = target.iter().map(|value| value.is_finite()).collect();
    let mut complete = measured.clone();
    for control in controls {
        for (is_complete, value) in complete.iter_mut().zip(control) {
            *is_complete &= value.is_finite();
        }
    }

    let sides = |points: &[bool]| {
        <[&[bool]; 2]>::from(points.split_at(at))
            .map(|side| side.iter().filter(|is_used| **is_used).count())
    };
    let [before, after] = sides(&complete);
    let [all_before, all_after] = sides(&measured);

    if before >= MIN_POINTS_BEFORE && 2 * before >= all_before && 2 * after >= all_after {
        complete
    } else {
        measured
    }
}

/// Spreads the values of the used points over all points, and interpolates the others.
fn at_every_point(values: &[f64], is_used: &[bool], at: usize) -> Result<Vec<f64>, Error> {
    let mut values = values.iter().copied();
    let spread: Vec<f64> = is_used
        .iter()
        .map(|is_used| if *is_used { values.next() } else { None })
        .map(|value| value.unwrap_or(f64::NAN))
        .collect();

    fill_gaps(&spread, at)
}

fn validate(
    target: &[f64],
    controls: &[Vec<f64>],
    at: usize,
    method: Method,
    confidence: f64,
) -> Result<(), String> {
    let before = finite(target.get(..at).unwrap_or(target)).len();
    if before < MIN_POINTS_BEFORE {
        Err(format!(
            "{before} points lie before the change; at least {MIN_POINTS_BEFORE} are needed"
        ))
    } else if at >= target.len() {
        Err("no point lies at or after the change; choose an earlier time".to_owned())
    } else if controls.len() > MAX_CONTROLS {
        Err(format!(
            "there are {} controls; choose at most {MAX_CONTROLS}",
            controls.len()
        ))
    } else if controls.iter().any(|control| control.len() != target.len()) {
        Err("every control must have as many points as the target".to_owned())
    } else if controls.is_empty() && method != Method::StructuralTimeSeries {
        Err(
            "this method needs a control series; add one, or use the structural time series"
                .to_owned(),
        )
    } else if confidence > 0.0 && confidence < 1.0 {
        Ok(())
    } else {
        Err(format!(
            "the confidence level is {confidence}; it must lie between 0 and 1"
        ))
    }
}

/// Interpolates linearly, but never across the change.
fn fill_gaps(series: &[f64], at: usize) -> Result<Vec<f64>, Error> {
    let mut filled = Vec::with_capacity(series.len());
    for part in <[&[f64]; 2]>::from(series.split_at(at)) {
        let mut last = None;
        let mut missing = 0;
        for value in part {
            if !value.is_finite() {
                missing += 1;
                continue;
            }

            let step = (value - last.unwrap_or(*value)) / f64::from(missing + 1);
            filled.extend(
                (0..=missing)
                    .rev()
                    .map(|back| value - step * f64::from(back)),
            );

            last = Some(*value);
            missing = 0;
        }

        let last = last.ok_or_else(|| {
            Error("a series has no value on one side of the change; leave it out".to_owned())
        })?;
        filled.extend((0..missing).map(|_| last));
    }

    Ok(filled)
}

fn centered(series: &[f64], at: usize) -> Vec<f64> {
    let center = mean(series.split_at(at).0);
    series.iter().map(|value| value - center).collect()
}

/// Subtracts the convex combination of controls that fits best before `at`, and returns its weights.
/// Pairwise Frank-Wolfe: each step moves weight from the least to the most useful control.
fn subtract_synthetic(gap: &mut [f64], controls: &[&Vec<f64>], at: usize) -> Vec<f64> {
    let mut weights = vec![1.0 / controls.len() as f64; controls.len()];
    controls
        .iter()
        .zip(&weights)
        .for_each(|(control, weight)| add_scaled(gap, control, -weight));

    for _ in 0..1_000 {
        let before = gap.split_at(at).0;
        let mut ranked: Vec<_> = controls
            .iter()
            .zip(&mut weights)
            .map(|(control, weight)| (dot(before, control), control, weight))
            .collect();

        ranked.sort_by(|left, right| left.0.total_cmp(&right.0));
        let Some((to, from)) = ranked
            .pop()
            .zip(ranked.into_iter().find(|(.., weight)| **weight > 0.0))
        else {
            break;
        };

        let direction: Vec<f64> =
            to.1.iter()
                .zip(*from.1)
                .map(|(to, from)| to - from)
                .collect();

        let ideal =
            (to.0 - from.0) / dot(direction.split_at(at).0, &direction).max(f64::MIN_POSITIVE);
        if ideal < 1e-7 {
            break;
        }
        let step = ideal.min(*from.2);
        *from.2 -= step;
        *to.2 += step;
        add_scaled(gap, &direction, -step);
    }

    weights
}

/// Treats each control in turn as if it had been changed.
fn placebo(gap: &[f64], controls: &[Vec<f64>], at: usize) -> f64 {
    let worsening = |gap: &[f64]| {
        let (before, after) = gap.split_at(at);
        dot(after, after) / dot(before, before).max(f64::MIN_POSITIVE)
    };
    let as_extreme = controls.iter().enumerate().filter(|(index, control)| {
        let mut placebo_gap = (*control).clone();
        let mut others = controls.iter().collect::<Vec<_>>();
        others.remove(*index);
        subtract_synthetic(&mut placebo_gap, &others, at);
        worsening(&placebo_gap) >= worsening(gap)
    });
    (as_extreme.count() + 1) as f64 / (controls.len() + 1) as f64
}

/// Fourier terms of the strongest period that repeats at least three times before the change.
fn season(target: &[f64], at: usize) -> Vec<Vec<f64>> {
    let mut before = centered(target.split_at(at).0, at);
    let time = centered(&(0..at).map(|index| index as f64).collect::<Vec<_>>(), at);
    let slope = dot(&before, &time) / dot(&time, &time);
    add_scaled(&mut before, &time, -slope);

    // The Goertzel recurrence gives the power at one frequency.
    let power = |period: usize| {
        let factor = 2.0 * libm::cos(TAU / period as f64);
        let (last, previous) = before.iter().fold((0.0, 0.0), |(last, previous), value| {
            (value + factor * last - previous, last)
        });
        (
            square(last) + square(previous) - factor * last * previous,
            period,
        )
    };

    let strongest = (3..=(at / 3).min(MAX_PERIOD))
        .map(power)
        .max_by(|left, right| left.0.total_cmp(&right.0));
    let Some((_, period)) = strongest else {
        return Vec::new();
    };
    let mut terms = Vec::new();
    for harmonic in 1..=HARMONICS.min((period - 1) / 2) {
        let (sines, cosines) = (0..target.len())
            .map(|index| libm::sincos(TAU * (harmonic * index) as f64 / period as f64))
            .unzip();
        terms.extend([sines, cosines]);
    }

    terms
}
