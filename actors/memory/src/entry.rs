//! Builds memory entries from experiment summaries, and validates imported ones.
//!
//! An experiment that ran here keeps the verdict and interval of its summary, and an import is judged by a fixed-horizon
//! test. Early readings and lifts of -100% are listed, but left out of all statistics.

use std::collections::{BTreeMap, BTreeSet};

use featureops_decision::analysis::winners_curse::planning_lift;
use featureops_decision::special::normal_cdf;
use featureops_proto::internal::value::string_of;
use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    ContrastStatus, EffectResult, Experiment, ExperimentAnalysis, ExperimentResult,
    ExperimentSummary, MemoryEffect, MemoryEntry, MemoryEstimate, PhaseResult,
};
use featureops_proto::{Collection, id_of};

use crate::prior::is_win;
use crate::text::spaced;
use crate::{Error, MAX_TEXT_BYTES, patterns, require};

const MAX_EFFECTS: usize = 1_024;

/// `None` for an experiment that never started. One that failed a data-quality check has no effects.
pub fn from_summary(summary: &ExperimentSummary) -> Option<MemoryEntry> {
    let experiment = summary
        .experiment
        .as_ref()
        .filter(|experiment| experiment.start_time.is_some())?;

    Some(of_experiment(summary, experiment))
}

pub(crate) fn of_experiment(summary: &ExperimentSummary, experiment: &Experiment) -> MemoryEntry {
    let analysis = summary
        .analysis
        .iter()
        .filter(|analysis| !analysis.hygiene.iter().any(|finding| finding.blocks));

    let effect = |analysis: &ExperimentAnalysis, result: &EffectResult| {
        let relative = result
            .relative
            .as_ref()
            .filter(|relative| relative.undefined.is_empty())?;

        let measured = MemoryEstimate {
            estimate: relative.estimate,
            lower: relative.lower,
            upper: relative.upper,
        };

        let decision = analysis
            .decisions
            .iter()
            .find(|decision| decision.variant == result.variant);

        let early = decision.is_some_and(|decision| decision.early)
            || analysis
                .follow_up
                .as_ref()
                .is_some_and(|follow_up| follow_up.early);

        let verdict = match decision.filter(|_| result.metric == experiment.primary_metric) {
            Some(decision) => decision.verdict().as_str_name().to_ascii_lowercase(),
            None => side_effect(result, measured, early).to_owned(),
        };

        Some(MemoryEffect {
            metric: result.metric.clone(),
            variant: result.variant.clone(),
            lift: relative.estimate,
            standard_error: relative.standard_error,
            lower_is_better: result.lower_is_better,
            secondary: result.metric != experiment.primary_metric,
            value: summary
                .variant_values
                .get(&result.variant)
                .filter(|_| result.metric == experiment.primary_metric)
                .cloned(),
            verdict,
            measured: Some(measured),
            early,
            ..MemoryEffect::default()
        })
        .and_then(|effect| as_judged(effect, analysis.result.as_ref()))
    };

    let mut effects: Vec<MemoryEffect> = analysis
        .flat_map(|analysis| {
            analysis
                .results
                .iter()
                .filter_map(move |result| effect(analysis, result))
        })
        .filter(|effect| effect.lift.is_finite())
        .collect();

    // While it runs, its result is that of the current phase, however early.
    if let (Some(analysis), Some(_)) = (&summary.analysis, experiment.end_time) {
        add_earlier_phases(&mut effects, summary, analysis);
    }

    let mut texts = vec![
        experiment.hypothesis.trim_end_matches('.'),
        summary.flag_description.as_str(),
    ];

    texts.retain(|text| !text.is_empty());
    texts.dedup();
    let written = summary.conclusion.clone().unwrap_or_default();

    MemoryEntry {
        conclusion: written.conclusion,
        learned: written.learned,
        id: id_of(&experiment.name, Collection::Experiments).to_owned(),
        source: String::new(),
        flag: experiment.flag.clone(),
        description: texts.join("; "),
        tags: summary.flag_tags.clone(),
        end_time: experiment.end_time,
        effects,
        shipped_variant: experiment.shipped_variant.clone(),
        guardrails: experiment
            .guardrails
            .iter()
            .map(|guardrail| guardrail.metric.clone())
            .collect(),
        control_value: experiment
            .arms
            .first()
            .and_then(|arm| summary.variant_values.get(&arm.variant))
            .cloned(),
    }
}

/// The effect with the lift and the reading of the result message, which summaries of older releases lack.
fn as_judged(effect: MemoryEffect, result: Option<&ExperimentResult>) -> Option<MemoryEffect> {
    let Some(result) = result else {
        return Some(effect);
    };
    let variant = result.variants.iter().find(|variant_result| {
        variant_result.variant == effect.variant && variant_result.reading() != Reading::Blocked
    })?;
    let metric = result.metrics.iter().find(|metric_result| {
        metric_result
            .metric
            .as_ref()
            .is_some_and(|result_metric| result_metric.metric == effect.metric)
    })?;

    let cell = metric
        .cells
        .iter()
        .find(|cell| cell.variant == effect.variant)?;

    let verdict = match (effect.secondary, cell.reading()) {
        (false, _) if variant.reading() == Reading::Mixed => VerdictWord::Mixed.as_str(),
        (false, _) => &variant.verdict,
        (true, Reading::Better) => VerdictWord::Better.as_str(),
        (true, Reading::Worse) => VerdictWord::Worse.as_str(),
        (true, _) => VerdictWord::Inconclusive.as_str(),
    };

    let measured = MemoryEstimate {
        estimate: cell.lift?,
        lower: cell.lift_lower.unwrap_or(f64::NEG_INFINITY),
        upper: cell.lift_upper.unwrap_or(f64::INFINITY),
    };

    Some(MemoryEffect {
        lift: measured.estimate,
        planning_lift: planning_lift(cell)
            .filter(|_| !effect.secondary && variant.reading() == Reading::Better),
        measured: Some(measured),
        verdict: verdict.to_owned(),
        early: effect.early || variant.reading() == Reading::Early,
        reading: cell.reading,
        variant_reading: variant.reading,
        ..effect
    })
}

/// Adds what the final phase did not compare, each from the latest phase that did: a variant that had no users, or
/// every variant if there are no `effects`, as when one had all traffic.
fn add_earlier_phases(
    effects: &mut Vec<MemoryEffect>,
    summary: &ExperimentSummary,
    analysis: &ExperimentAnalysis,
) {
    for phase in analysis.earlier_phases.iter().rev() {
        let is_missing = |variant: &str| {
            let mut arms = analysis.arms.iter();
            let had_no_users = arms.any(|arm| arm.variant == variant && arm.units == 0);
            effects.is_empty()
                || (had_no_users && effects.iter().all(|known| known.variant != variant))
        };

        let mut earlier = of_phase(summary, analysis, phase);
        earlier.retain(|effect| is_missing(&effect.variant));
        if earlier.iter().any(|effect| !effect.secondary) {
            effects.extend(earlier);
        }
    }
}

fn of_phase(
    summary: &ExperimentSummary,
    analysis: &ExperimentAnalysis,
    phase: &PhaseResult,
) -> Vec<MemoryEffect> {
    let effect = |contrast: &ContrastStatus| {
        let decision = phase.decisions.iter().find(|decision| {
            decision.variant == contrast.variant && decision.verdict != VerdictWord::Blocked
        })?;
        let result = analysis
            .results
            .iter()
            .find(|metric_result| metric_result.metric == contrast.metric)?;

        // Only the result message judges a side metric.
        let secondary = contrast.role != "primary";
        if secondary && phase.result.is_none() {
            return None;
        }

        let estimate = contrast.relative?;
        let value = summary.variant_values.get(&contrast.variant);
        let standard_error = contrast.standard_error * (estimate / contrast.difference).abs();
        let measured = MemoryEstimate {
            estimate,
            lower: contrast.relative_lower?,
            upper: contrast.relative_upper?,
        };

        (standard_error.is_finite() && standard_error > 0.0)
            .then(|| MemoryEffect {
                metric: contrast.metric.clone(),
                variant: contrast.variant.clone(),
                lift: estimate,
                standard_error,
                lower_is_better: result.lower_is_better,
                secondary,
                value: if secondary { None } else { value.cloned() },
                verdict: decision.verdict.clone(),
                measured: Some(measured),
                early: decision.early,
                ..MemoryEffect::default()
            })
            .and_then(|effect| as_judged(effect, phase.result.as_ref()))
    };

    phase.contrasts.iter().filter_map(effect).collect()
}

/// What an analysis without a result message says of a metric that does not decide the verdict. Only guardrails count on an early reading.
fn side_effect(result: &EffectResult, measured: MemoryEstimate, early: bool) -> &'static str {
    let is_clear = (measured.lower > 0.0 || measured.upper < 0.0) && result.believed_among_all;
    match (measured.estimate < 0.0) == result.lower_is_better {
        _ if !is_clear || (early && result.guardrail_margin.is_none()) => {
            VerdictWord::Inconclusive.as_str()
        }
        true => VerdictWord::Better.as_str(),
        false => VerdictWord::Worse.as_str(),
    }
}

/// Whether a result may count in statistics, priors and forecasts.
pub(crate) fn is_evidence(effect: &MemoryEffect) -> bool {
    is_usable(effect) && !effect.early && effect.verdict != VerdictWord::Blocked
}

/// Whether the lift has a logarithm and a usable standard error.
pub fn is_usable(effect: &MemoryEffect) -> bool {
    effect.lift > -1.0 && effect.lift <= 1e3 && (1e-9..=1e3).contains(&effect.standard_error)
}

/// # Errors
/// Names the first experiment that cannot be imported.
pub fn check_import(entries: &[MemoryEntry]) -> Result<(), Error> {
    require(!entries.is_empty(), "the import has no experiments")?;
    let mut ids = BTreeSet::new();
    let mut check = |entry: &MemoryEntry| {
        require(
            (1..=200).contains(&entry.id.len()),
            "its id must have 1 to 200 bytes",
        )?;

        require(
            ids.insert((entry.id.clone(), entry.end_time.map(|time| time.seconds))),
            "it is listed twice with the same date; put all its effects in one entry",
        )?;

        require(
            entry.description.len() <= MAX_TEXT_BYTES,
            "its description exceeds 2,000 bytes",
        )?;

        require(
            entry.conclusion.len().max(entry.learned.len()) <= MAX_TEXT_BYTES,
            "its conclusion or its lesson exceeds 2,000 bytes",
        )?;

        let is_date = |time: prost_types::Timestamp| {
            (0..=253_402_300_799).contains(&time.seconds)
                && (0..1_000_000_000).contains(&time.nanos)
        };

        require(
            entry.end_time.is_none_or(is_date),
            "its date must be between 1970 and 9999",
        )?;

        require(
            entry.effects.len() <= MAX_EFFECTS,
            "it has more than 1,024 effects",
        )?;

        require(
            entry
                .effects
                .iter()
                .all(|effect| effect.metric.len().max(effect.pattern.len()) <= 128),
            "a metric or pattern exceeds 128 bytes",
        )?;

        require(
            entry.effects.iter().all(|effect| {
                effect.verdict.is_empty() && effect.measured.is_none() && !effect.early
            }),
            "verdict, measured and early are set only for experiments that ran here; leave them out",
        )?;

        require(
            entry
                .effects
                .iter()
                .all(|effect| effect.reading == 0 && effect.variant_reading == 0),
            "featureops works out the readings; leave them out",
        )?;

        require(
            entry.effects.iter().all(is_usable),
            "an effect must be a relative lift above -1 (0.05 is +5%) with a positive standard error",
        )
    };

    entries.iter().try_for_each(|entry| {
        check(entry).map_err(|error| Error(format!("experiment '{:.60}': {error}", entry.id)))
    })
}

/// The text that is searched by keyword.
pub fn text(entry: &MemoryEntry) -> String {
    let mut parts = vec![entry.description.as_str(), &entry.id, &entry.flag];
    parts.extend([entry.conclusion.as_str(), &entry.learned]);
    parts.extend(entry.tags.iter().map(String::as_str));
    for effect in entry.effects.iter().filter(|effect| !effect.secondary) {
        parts.extend([
            effect.metric.as_str(),
            &effect.variant,
            &effect.pattern,
            copy(effect),
        ]);
    }
    let mut seen = BTreeSet::new();
    parts.retain(|part| !part.is_empty() && seen.insert(*part));
    parts.join(" ").chars().take(4 * MAX_TEXT_BYTES).collect()
}

/// The text that says what an experiment is about, without what the team concluded.
pub(crate) fn subject(entry: &MemoryEntry) -> String {
    let mut parts = vec![entry.id.as_str(), &entry.flag, &entry.description];
    parts.extend(entry.tags.iter().map(String::as_str));
    parts.extend(entry.effects.iter().map(copy));
    parts.join(" ")
}

fn copy(effect: &MemoryEffect) -> &str {
    effect
        .value
        .as_ref()
        .and_then(string_of)
        .filter(|text| !text.starts_with("data:"))
        .unwrap_or_default()
}

/// `Social proof` and `social_proof` are both `social-proof`.
pub(crate) fn pattern_id(name: &str) -> String {
    spaced(name).trim().replace(' ', "-")
}

/// An imported variant that won on its primary metric and lost on another is mixed, as one that ran here is.
fn mark_mixed(entry: &mut MemoryEntry) {
    let mut sides = BTreeMap::<String, Vec<f64>>::new();
    for effect in entry.effects.iter().filter(|effect| effect.secondary) {
        let sign = if effect.lower_is_better { 1.0 } else { -1.0 };
        let harms = sides.entry(effect.variant.clone()).or_default();
        harms.push(sign * effect.lift / effect.standard_error);
    }

    // The side metrics share the 5%, so that measuring many of them does not take a win away by chance.
    let is_harmful = |harms: &Vec<f64>| {
        let level = 0.025 / harms.len() as f64;
        harms.iter().any(|harm| normal_cdf(-harm) < level)
    };
    for effect in entry.effects.iter_mut().filter(|effect| !effect.secondary) {
        if is_win(effect) && sides.get(&effect.variant).is_some_and(is_harmful) {
            effect.set_reading(Reading::Better);
            effect.set_variant_reading(Reading::Mixed);
        }
    }
}

/// Drops unusable imported effects, marks mixed ones, and gives each remaining one a pattern.
pub(crate) fn normalize(entry: &mut MemoryEntry) {
    entry
        .effects
        .retain(|effect| effect.measured.is_some() || is_usable(effect));
    if !entry.source.is_empty() {
        mark_mixed(entry);
    }
    let described = std::cell::LazyCell::new(|| {
        patterns::classify(&entry.tags.join(" "))
            .or_else(|| patterns::classify(&entry.description))
            .or_else(|| patterns::classify(&format!("{} {}", entry.id, entry.flag)))
    });
    for effect in &mut entry.effects {
        effect.pattern = pattern_id(&effect.pattern);
        if effect.pattern.is_empty() {
            let found = patterns::of_variant(&effect.variant)
                .or_else(|| *described)
                .or_else(|| patterns::classify(&format!("{} {}", effect.variant, copy(effect))));
            effect.pattern = found.unwrap_or(patterns::OTHER).to_owned();
        }
    }
}

/// The text that is embedded: what was tested, without the ids and labels that would blur its meaning.
pub fn meaning(entry: &MemoryEntry) -> String {
    let copies = entry
        .effects
        .iter()
        .filter(|effect| !effect.secondary)
        .map(copy)
        .take(3);
    // An imported experiment's id is often its title.
    let title = Some(entry.id.as_str()).filter(|id| id.contains(' '));
    let parts: Vec<&str> = title
        .into_iter()
        .chain([entry.description.as_str()])
        .chain(copies)
        .filter(|part| !part.is_empty())
        .collect();
    if parts.is_empty() {
        text(entry)
    } else {
        parts.join(". ")
    }
}

/// What the team concluded and learned, which is embedded apart from what was tested. `None` if it wrote nothing.
pub fn notes(entry: &MemoryEntry) -> Option<String> {
    let notes = format!("{} {}", entry.learned, entry.conclusion);
    Some(notes.trim().to_owned()).filter(|notes| !notes.is_empty())
}
