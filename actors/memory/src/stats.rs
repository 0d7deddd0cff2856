//! Success rates by pattern, the evidence graph, a backtest of the forecasts, and comparisons with benchmarks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use featureops_proto::v1::memory_calibration::Bin;
use featureops_proto::v1::{
    MemoryCalibration, MemoryComparison, MemoryEffect, MemoryEntry, MemoryEstimate, MemoryGroup,
    MemoryStats,
};

use crate::meta::{Method, Study, pool};
use crate::prior::{Observation, group_by, improvement, is_loss, is_win, lift_of, observations};
use crate::{Memory, Z_95, entry};

const MAX_ROWS: usize = 200;
/// Experiments before the first backtested forecast.
const BACKTEST_START: usize = 10;

/// Everything but the list of imports. An empty metric stands for each experiment's primary one.
pub fn stats(
    memory: &Memory,
    metric: &str,
    benchmarks: Vec<(String, Vec<MemoryEntry>)>,
) -> MemoryStats {
    let keep = |effect: &MemoryEffect| {
        if metric.is_empty() {
            !effect.secondary
        } else {
            effect.metric == metric
        }
    };

    let results = observations(memory.entries(), keep);
    let all = observations(memory.entries(), |effect| {
        metric.is_empty() || effect.metric == metric
    });
    let edges = group_by(&all, |effect| {
        (effect.pattern.as_str(), effect.metric.as_str())
    });
    let mut stats = MemoryStats {
        experiments: memory.entries().len() as u32,
        overall: group("", metric, &results),
        patterns: by_pattern(metric, &results),
        graph: most_tested(
            edges
                .iter()
                .filter_map(|((pattern, metric), edge)| group(pattern, metric, edge))
                .collect(),
        ),
        calibration: backtest(memory.entries(), metric),
        notes: memory.history_note().into_iter().collect(),
        ..MemoryStats::default()
    };

    if results.is_empty() && !metric.is_empty() {
        stats.notes.push(format!(
            "No past experiment has a result for the metric '{metric:.128}'."
        ));
    }

    let is_early = |entry: &&MemoryEntry| {
        entry
            .effects
            .iter()
            .any(|effect| effect.early && keep(effect))
    };

    if let count @ 1.. = memory.entries().iter().filter(is_early).count() {
        stats.notes.push(format!(
            "Early results are left out; {count} of the experiments ended on one."
        ));
    }

    for (source, mut entries) in benchmarks {
        entries.iter_mut().for_each(entry::normalize);
        let results = observations(&entries, keep);
        for benchmark in group("", metric, &results)
            .into_iter()
            .chain(by_pattern(metric, &results))
        {
            let own_group = stats
                .overall
                .iter()
                .chain(&stats.patterns)
                .find(|own_group| own_group.pattern == benchmark.pattern);

            stats.benchmarks.push(MemoryComparison {
                source: source.clone(),
                verdict: own_group
                    .and_then(|own_group| compare(own_group, &benchmark))
                    .unwrap_or("untested")
                    .to_owned(),
                own: own_group.cloned(),
                benchmark: Some(benchmark),
            });
        }
    }

    stats.benchmarks.truncate(MAX_ROWS);
    stats
}

fn most_tested(mut groups: Vec<MemoryGroup>) -> Vec<MemoryGroup> {
    groups.sort_by_key(|group| Reverse(group.experiments));
    groups.truncate(MAX_ROWS);
    groups
}

pub(crate) fn by_pattern(metric: &str, results: &[Observation]) -> Vec<MemoryGroup> {
    let groups = group_by(results, |effect| effect.pattern.as_str());
    most_tested(
        groups
            .iter()
            .filter_map(|(pattern, results)| group(pattern, metric, results))
            .collect(),
    )
}

/// The standard error on the log scale. For an experiment that ran here it is widened to match the sequential interval on
/// the side of zero, so that pooling does not turn an undecided result into a clear one.
fn pooling_error(result: &Observation) -> f64 {
    let Some(measured) = result.effect.measured else {
        return result.study.standard_error;
    };
    let bound = if measured.estimate > 0.0 {
        measured.lower.max(-0.99)
    } else {
        measured.upper.min(100.0)
    };
    result
        .study
        .standard_error
        .max((measured.estimate.ln_1p() - bound.ln_1p()).abs() / Z_95)
}

fn group(pattern: &str, metric: &str, results: &[Observation]) -> Option<MemoryGroup> {
    // One study per experiment. A shared control of equal size correlates its variants by one half.
    let average = |variants: &[Observation]| {
        let count = variants.len() as f64;
        let variance = variants
            .iter()
            .map(|each| pooling_error(each).powi(2))
            .sum::<f64>()
            / count;

        Study {
            effect: variants.iter().map(|each| each.study.effect).sum::<f64>() / count,
            standard_error: (variance * (count + 1.0) / (2.0 * count)).sqrt(),
        }
    };

    let studies: Vec<Study> = results
        .chunk_by(|a, b| a.experiment == b.experiment)
        .map(average)
        .collect();

    let pooled = pool(&studies, Method::DerSimonianLaird).ok()?;
    let wins = results.iter().filter(|each| is_win(each.effect)).count();

    // Halving a lower-is-better metric improves it by 50%, not by 100%.
    let sign = if results.iter().all(|each| each.effect.lower_is_better) {
        -1.0
    } else {
        1.0
    };

    let [estimate, lower, upper] =
        [pooled.estimate, pooled.lower, pooled.upper].map(|log| sign * lift_of(sign * log));
    let stored = match results {
        [only] => only
            .effect
            .measured
            .map(|measured| improvement(only.effect, measured)),
        _ => None,
    };

    Some(MemoryGroup {
        pattern: pattern.to_owned(),
        metric: metric.to_owned(),
        experiments: studies.len() as u32,
        variants: results.len() as u32,
        wins: wins as u32,
        losses: results.iter().filter(|each| is_loss(each.effect)).count() as u32,
        success_rate: Some(wilson(
            wins as f64 / results.len() as f64,
            studies.len() as f64,
        )),
        improvement: stored.or(Some(MemoryEstimate {
            estimate,
            lower,
            upper,
        })),
    })
}

/// Wilson's score interval.
fn wilson(rate: f64, trials: f64) -> MemoryEstimate {
    let k = Z_95 * Z_95 / trials;
    let center = rate + k / 2.0;
    let radius = (k * rate * (1.0 - rate) + k * k / 4.0).sqrt();
    let bound = |value: f64| (value / (1.0 + k)).clamp(0.0, 1.0);
    MemoryEstimate {
        estimate: rate,
        lower: bound(center - radius),
        upper: bound(center + radius),
    }
}

fn compare(own_group: &MemoryGroup, benchmark: &MemoryGroup) -> Option<&'static str> {
    let own_improvement = own_group.improvement?;
    let other = benchmark.improvement?;
    let radius =
        (own_improvement.upper - own_improvement.lower).hypot(other.upper - other.lower) / 2.0;
    Some(match own_improvement.estimate - other.estimate {
        difference if difference > radius => "above",
        difference if difference < -radius => "below",
        _ => "similar",
    })
}

/// Scores each result against a forecast from earlier experiments. The priors are refitted whenever the history doubles.
fn backtest(entries: &[MemoryEntry], metric: &str) -> Option<MemoryCalibration> {
    let mut bins = BTreeMap::<u8, Bin>::new();
    let mut squares = 0.0;
    let mut known = BACKTEST_START;
    while let Some((earlier, later)) = entries.split_at_checked(known) {
        let memory = Memory::new(earlier.to_vec());
        let effects = later
            .iter()
            .take(known)
            .flat_map(|entry| &entry.effects)
            .filter(|effect| entry::is_evidence(effect));

        for effect in effects
            .filter(|effect| !effect.secondary && (metric.is_empty() || effect.metric == metric))
        {
            let Some(forecast) = memory.forecast_pattern(&effect.pattern, &effect.metric) else {
                continue;
            };
            let predicted = forecast.probability_of_success;
            let observed = f64::from(is_win(effect));
            let bin = bins.entry((predicted * 10.0) as u8).or_default();
            bin.forecasts += 1;
            bin.predicted += predicted;
            bin.observed += observed;
            squares += (predicted - observed).powi(2);
        }

        known *= 2;
    }

    let forecasts =
        Some(bins.values().map(|bin| bin.forecasts).sum::<u32>()).filter(|count| *count > 0)?;
    let average = |bin: &Bin| {
        let count = f64::from(bin.forecasts);
        Bin {
            predicted: bin.predicted / count,
            observed: bin.observed / count,
            ..*bin
        }
    };

    Some(MemoryCalibration {
        forecasts,
        brier_score: squares / f64::from(forecasts),
        error: bins
            .values()
            .map(|bin| (bin.predicted - bin.observed).abs())
            .sum::<f64>()
            / f64::from(forecasts),
        bins: bins.values().map(average).collect(),
    })
}
