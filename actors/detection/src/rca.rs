//! Ranks metrics by how likely they are the root cause of an incident.
//!
//! A metric scores by the size of its shift and by how early it began. With a call graph, a service gains from
//! callers that show the same anomaly, and loses what one of its own dependencies explains.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::Serialize;

use crate::sample::{deviation, dot, finite, mean, quantile, square};

/// Shifts below this many deviations are ordinary.
const ORDINARY_SHIFT: f64 = 3.0;
/// The largest shift of a metric that never varied, and whose scale is therefore unknown.
const CONSTANT_SHIFT: f64 = 50.0;
/// Faults mostly raise latency, errors and resource use. Drops and traffic changes are mostly effects.
const SIDE_EFFECT_WEIGHT: f64 = 0.25;
/// The share of a caller's anomaly that is credited to the dependency that explains it.
const CALLER_CREDIT: f64 = 0.5;
/// Against a distant baseline, the weight of a shift that was complete at the first point.
const STANDING_SHIFT_WEIGHT: f64 = 0.3;
const HIGHER_IS_BETTER: [&str; 5] = ["availability", "success", "uptime", "conversion", "apdex"];
const TRAFFIC: [&str; 5] = ["requests", "throughput", "traffic", "rps", "qps"];
const FAILURES: [&str; 6] = ["error", "fail", "latency", "duration", "timeout", "5xx"];

/// One metric in a normal and an anomalous period. Values that are not finite are gaps.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Series {
    pub name: String,
    /// Its node in the call graph, if any.
    pub service: String,
    pub normal: Vec<f64>,
    pub anomalous: Vec<f64>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Cause {
    pub metric: String,
    pub service: String,
    /// Comparable within one ranking only.
    pub score: f64,
    /// The largest lasting shift, in standard deviations of the normal period.
    pub shift: f64,
    /// The index in the anomalous period where the shift began; `None` for an ordinary shift.
    pub onset: Option<usize>,
}

struct Anomaly {
    cause: Cause,
    /// The shift over time, as a unit vector.
    shape: Vec<f64>,
}

/// The weights of a rise and of a drop, from the words in the metric's name.
fn direction_weights(series: &Series) -> (f64, f64) {
    let kind = series
        .name
        .strip_prefix(&series.service)
        .filter(|kind| !kind.is_empty())
        .unwrap_or(&series.name)
        .to_lowercase();
    let has = |words: &[&str]| {
        kind.split(|each: char| !each.is_alphanumeric())
            .any(|kind_word| words.iter().any(|word| kind_word.starts_with(word)))
    };
    match (has(&FAILURES), has(&HIGHER_IS_BETTER), has(&TRAFFIC)) {
        (false, true, _) => (0.0, 1.0),
        (false, _, true) => (SIDE_EFFECT_WEIGHT, SIDE_EFFECT_WEIGHT),
        _ => (1.0, SIDE_EFFECT_WEIGHT),
    }
}

fn anomaly(series: &Series, distant: bool) -> Option<Anomaly> {
    let mut normal = finite(&series.normal);
    let anomalous = finite(&series.anomalous);
    if normal.len() < 2 || anomalous.is_empty() {
        return None;
    }
    let low = quantile(&mut normal, 0.005);
    let high = quantile(&mut normal, 0.995);
    normal
        .iter_mut()
        .for_each(|value| *value = value.clamp(low, high));
    let center = mean(&normal);

    let (rise, drop) = direction_weights(series);
    let harm = |change: f64| (rise * change).max(-drop * change);
    let width = anomalous.len().div_ceil(4).min(15);
    let changes = anomalous.windows(width).map(|window| mean(window) - center);
    let peak = changes.max_by(|left, right| harm(*left).total_cmp(&harm(*right)))?;
    let spread = if low == high {
        peak.abs() / CONSTANT_SHIFT
    } else {
        deviation(&normal)
    };

    let scale = spread.max(1e-3 * center.abs()).max(f64::MIN_POSITIVE);

    // `max` turns gaps into zeros.
    let mut shape: Vec<f64> = series
        .anomalous
        .iter()
        .map(|value| ((value - center) * peak.signum() / scale).max(0.0))
        .collect();

    let shift = peak / scale;
    let has_shifted = shift.abs() >= ORDINARY_SHIFT;
    let onset = if has_shifted {
        shape
            .iter()
            .position(|z| *z >= ORDINARY_SHIFT.max(shift.abs() / 3.0))
    } else {
        None
    };
    let earliness = 1.0 - 0.5 * onset.map_or(1.0, |onset| onset as f64 / shape.len() as f64);

    // A metric that is mostly missing has an unreliable baseline.
    let coverage = normal.len() as f64 / series.normal.len() as f64
        * (anomalous.len() as f64 / shape.len() as f64).sqrt();
    let mut score = libm::log1p(square(harm(shift) * earliness * coverage / ORDINARY_SHIFT)) / 2.0;
    if distant {
        let initial = ((anomalous.first()? - center) * peak.signum() / scale)
            .max(0.0)
            .min(shift.abs());

        // The change within the period counts by its share of the whole shift.
        let new_share = 1.0 - initial / shift.abs().max(f64::MIN_POSITIVE);
        score *= STANDING_SHIFT_WEIGHT + (1.0 - STANDING_SHIFT_WEIGHT) * (2.0 * new_share).min(1.0);
    }

    let length = dot(&shape, &shape).sqrt().max(f64::MIN_POSITIVE);
    shape.iter_mut().for_each(|z| *z /= length);
    let cause = Cause {
        metric: series.name.clone(),
        service: series.service.clone(),
        score,
        shift,
        onset,
    };

    score.is_finite().then_some(Anomaly { cause, shape })
}

/// The factor by which the graph changes each service's scores. `anomalies` is sorted, strongest first.
fn graph_factors(anomalies: &[Anomaly], calls: &[(String, String)]) -> BTreeMap<String, f64> {
    let mut services = BTreeMap::<&str, Vec<&Anomaly>>::new();
    for anomaly in anomalies {
        services
            .entry(&anomaly.cause.service)
            .or_default()
            .push(anomaly);
    }

    let mut callers = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (caller, callee) in calls {
        callers.entry(callee).or_default().insert(caller);
    }
    let mut credits = Vec::new();
    let mut explained = BTreeMap::<&str, f64>::new();
    for (service, source) in services
        .iter()
        .filter_map(|(service, service_anomalies)| Some((*service, *service_anomalies.first()?)))
    {
        let similarity = |other: &Anomaly| square(dot(&source.shape, &other.shape));
        let mut seen = BTreeSet::from([service]);
        let mut credit = 0.0;
        let mut queue = VecDeque::from([(service, source.cause.score)]);
        while let Some((callee, strength)) = queue.pop_front() {
            for caller in callers
                .get(callee)
                .into_iter()
                .flatten()
                .filter(|caller| seen.insert(caller))
            {
                // A service without metrics passes the anomaly on unchanged.
                let Some(metrics) = services.get(caller) else {
                    queue.push_back((caller, strength));
                    continue;
                };

                let shared = metrics
                    .iter()
                    .map(|other| other.cause.score.min(strength) * similarity(other))
                    .fold(0.0, f64::max);

                credit += shared;
                let part = explained.entry(caller).or_default();
                *part = part.max(shared);
                queue.push_back((caller, shared));
            }
        }

        credits.push((service, source.cause.score, credit));
    }

    let factor = |(service, score, credit): (&str, f64, f64)| {
        let balance = credit - explained.get(service).copied().unwrap_or(0.0);
        (
            service.to_owned(),
            1.0 + CALLER_CREDIT * balance / score.max(f64::MIN_POSITIVE),
        )
    };

    credits.into_iter().map(factor).collect()
}

/// The most likely cause first. `calls` holds (caller, callee) pairs and may be empty.
/// Metrics with fewer than two normal values or no anomalous value are left out.
pub fn rank(series: &[Series], calls: &[(String, String)]) -> Vec<Cause> {
    ranking(series, calls, false)
}

/// Like [`rank`], for a normal period long before or after the anomalous one. Load and deployments may have changed
/// in between, so shifts that develop during the anomalous period count more than those it starts with.
pub fn rank_against_distant_baseline(series: &[Series], calls: &[(String, String)]) -> Vec<Cause> {
    ranking(series, calls, true)
}

fn ranking(series: &[Series], calls: &[(String, String)], distant: bool) -> Vec<Cause> {
    let order = |left: &Anomaly, right: &Anomaly| {
        right
            .cause
            .score
            .total_cmp(&left.cause.score)
            .then_with(|| left.cause.metric.cmp(&right.cause.metric))
    };
    let mut anomalies: Vec<Anomaly> = series
        .iter()
        .filter_map(|series| anomaly(series, distant))
        .collect();
    anomalies.sort_by(order);
    let factors = graph_factors(&anomalies, calls);
    for Anomaly { cause, .. } in &mut anomalies {
        cause.score *= factors.get(&cause.service).copied().unwrap_or(1.0);
    }
    anomalies.sort_by(order);
    anomalies.into_iter().map(|anomaly| anomaly.cause).collect()
}
