//! Plain-text renderings of matches, designs and variations, for the command line and `ask`.

use featureops_memory::outcome::judgement;
use featureops_memory::{forecast, patterns};
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    DaysLeft, GoalDesign, GoalHypothesis, MemoryEffect, MemoryEstimate, MemoryForecast,
    MemoryMatches, VariationSet,
};
use featureops_text::format::{count_text, digits, key_of, plural, value_text};
use featureops_text::internal::result::{lift_text, reading_text};
use featureops_text::results::verdict_text;

const MAX_EFFECTS: usize = 5;

/// `+4.2% (+1.0% to +7.5%)`.
pub fn lift(estimate: MemoryEstimate) -> String {
    let percent = |lift: f64| {
        if lift.is_finite() {
            lift_text(lift)
        } else {
            "unbounded".to_owned()
        }
    };
    format!(
        "{} ({} to {})",
        percent(estimate.estimate),
        percent(estimate.lower),
        percent(estimate.upper)
    )
}

/// What a forecast rests on, as the end of "It is based on".
fn basis(prior: &MemoryForecast) -> String {
    let experiments = plural(prior.experiments.into(), "experiment");
    match prior.basis.as_str() {
        forecast::SIMILAR => format!("the result of {}", prior.evidence.join(", ")),
        forecast::TEXT => format!("a model of the wording, trained on your {experiments}"),
        forecast::HEADLINES => "the built-in model of headlines".to_owned(),
        _ if prior.pattern_experiments == 0 => {
            format!("the base rate of your {experiments}, none of them of this kind")
        }
        _ if prior.pattern == patterns::OTHER => format!(
            "the base rate of your {experiments}, {} of them of no known kind, like this one",
            prior.pattern_experiments
        ),
        _ => format!(
            "the base rate of your {experiments}, {} of them of the kind {}",
            prior.pattern_experiments, prior.pattern
        ),
    }
}

fn forecast(prior: &MemoryForecast) -> String {
    // A model of wordings gives chances, and no size.
    let size = match prior.basis.as_str() {
        forecast::TEXT | forecast::HEADLINES => String::new(),
        _ => format!(
            ", with an expected improvement of {:+.1}% (give or take {:.1} points)",
            prior.improvement * 100.0,
            prior.standard_deviation * 100.0
        ),
    };

    format!(
        "{:.0}% likely to be better{size}",
        prior.probability_better * 100.0
    )
}

/// Line breaks and escape sequences in users' text become spaces.
fn finish(mut lines: Vec<String>, notes: &[String]) -> String {
    lines.extend(notes.first().map(|_| String::new()));
    lines.extend_from_slice(notes);
    lines
        .iter()
        .map(|line| line.replace(char::is_control, " ").trim_end().to_owned() + "\n")
        .collect()
}

/// A variant's text or price, which a generated key such as `copy-7fa7fa` does not tell.
pub fn telling_value(effect: &MemoryEffect) -> Option<String> {
    let text = value_text(effect.value.as_ref()?);
    let is_plain = ["true", "false", effect.variant.as_str()].contains(&text.trim_matches('"'));
    (!is_plain && !text.starts_with("\"data:")).then(|| format!("{text:.120}"))
}

fn variant(effect: &MemoryEffect) -> String {
    match telling_value(effect) {
        Some(text) if effect.variant.is_empty() => text,
        Some(text) => format!("{} = {text}", effect.variant),
        None => effect.variant.clone(),
    }
}

/// An experiment that ran here has one interval, its own. An import has only the shrunken one.
fn effect(effect: &MemoryEffect) -> String {
    let direction = if effect.lower_is_better {
        "; lower is better"
    } else {
        ""
    };

    let subject = format!("{} [{}] {}", variant(effect), effect.pattern, effect.metric);
    let result = match effect.measured {
        Some(measured) => {
            let verdict = match VerdictWord::of(&effect.verdict).filter(|_| !effect.early) {
                Some(VerdictWord::KeepRunning) => "undecided".to_owned(),
                Some(VerdictWord::Mixed) => reading_text(Reading::Mixed).to_owned(),
                // A runner-up is better than control, although the recommendation is not to ship it.
                Some(VerdictWord::Iterate) if judgement(effect) == Reading::Better => {
                    reading_text(Reading::Better).to_owned()
                }
                _ => verdict_text(&effect.verdict, effect.early),
            };

            let label = if effect.secondary || effect.early {
                ""
            } else {
                "verdict: "
            };

            let plan = effect
                .planning_lift
                .map(|lift| format!("; plan for {}", lift_text(lift)));
            format!(
                "{}, {label}{verdict}{}",
                lift(measured),
                plan.unwrap_or_default()
            )
        }
        None => {
            let shrunken = effect
                .shrunken
                .map(|estimate| format!(", shrunken {}", lift(estimate)));
            format!(
                "{:+.1}%{}",
                effect.lift * 100.0,
                shrunken.unwrap_or_default()
            )
        }
    };

    format!("  {}: measured {result}{direction}", subject.trim())
}

pub fn matches(found: &MemoryMatches) -> String {
    let mut lines = Vec::new();
    if let Some(prior) = &found.forecast {
        lines.extend([
            format!("Forecast: {}.", forecast(prior)),
            format!(
                "Chance of a significant win: {:.0}%.",
                prior.probability_of_success * 100.0
            ),
            format!("This is based on {}.", basis(prior)),
            String::new(),
        ]);
    }

    for entry in found
        .matches
        .iter()
        .filter_map(|found| found.entry.as_ref())
    {
        lines.push(format!("{}  {}", entry.id, entry.description));
        let (effects, left_out) = Cut::new(&entry.effects, MAX_EFFECTS).into_parts();
        lines.extend(effects.into_iter().map(effect));
        lines.extend(more_text(left_out).map(|more| format!("  {more} results")));
        if entry.effects.is_empty() {
            lines.push("  no usable result".to_owned());
        }
        for (label, text) in [
            ("Conclusion", &entry.conclusion),
            ("Learned", &entry.learned),
        ] {
            lines.extend((!text.is_empty()).then(|| format!("  {label}: {text}")));
        }
    }

    if found.matches.is_empty() {
        lines.push(format!(
            "No match among {} past experiments.",
            found.searched
        ));
    }

    lines.extend(more_text(found.omitted as usize));

    if found.results > 1 {
        let which = if found.omitted > 0 { "all" } else { "these" };
        let experiments = found.matches.len() as u64 + u64::from(found.omitted);
        lines.push(String::new());

        if experiments > 1 {
            let won = found.won_experiments;
            lines.push(format!(
                "{won} of {which} {experiments} experiments had a winner."
            ));
        }
        if u64::from(found.results) != experiments || found.wins != found.won_experiments {
            lines.push(format!(
                "Counted by variant, {} of {which} {} results were significant wins.",
                found.wins, found.results
            ));
        }
    }

    finish(lines, &[found.notes.as_slice(), &found.hints].concat())
}

fn duration(left: DaysLeft) -> String {
    match left.days {
        ..1.0 => "less than a day".to_owned(),
        f64::INFINITY => "never, because the audience runs out first".to_owned(),
        days if left.upper.is_finite() => {
            format!("{days:.1} days ({:.1} to {:.1})", left.lower, left.upper)
        }
        days => format!("{days:.1} days"),
    }
}

fn details(hypothesis: &GoalHypothesis) -> Vec<String> {
    let experiment = hypothesis.experiment.clone().unwrap_or_default();
    let guardrails: Vec<&str> = experiment
        .guardrails
        .iter()
        .map(|guardrail| guardrail.metric.as_str())
        .collect();

    let rows = [
        ("Evidence", Some(hypothesis.evidence.clone())),
        ("Flag", Some(experiment.flag.clone())),
        (
            "Guardrails",
            (!guardrails.is_empty()).then(|| guardrails.join(", ")),
        ),
        ("Baseline", hypothesis.baseline.map(|mean| digits(mean, 3))),
        (
            "Sample size",
            hypothesis
                .sample_size
                .map(|users| format!("{} users, split 80/20", count_text(users as u64))),
        ),
        ("Duration", hypothesis.duration.map(duration)),
        (
            "Chance of success",
            hypothesis
                .probability_of_success
                .map(|chance| format!("{:.0}% (base rate)", chance * 100.0)),
        ),
    ];

    rows.into_iter()
        .filter_map(|(label, value)| Some(format!("   {label}: {}", value?)))
        .collect()
}

pub fn design(design: &GoalDesign) -> String {
    let mut lines = vec![format!("Primary metric: {}", design.metric)];
    for (at, hypothesis) in design.hypotheses.iter().enumerate() {
        lines.extend([
            String::new(),
            format!("{}. {}", at + 1, hypothesis.hypothesis),
        ]);
        lines.extend(details(hypothesis));
    }
    finish(lines, &[design.notes.as_slice(), &design.hints].concat())
}

/// The option that names these ideas, after a space. Empty unless a model proposed one, since others can be computed again.
pub fn design_option(design: &GoalDesign) -> String {
    let has_model = design.hypotheses.iter().any(|idea| idea.source == "model");
    proposal_option(&design.proposal, has_model)
}

/// As [`design_option`].
pub fn variations_option(set: &VariationSet) -> String {
    let has_model = set
        .variations
        .iter()
        .any(|variation| variation.source == "model");
    proposal_option(&set.proposal, has_model)
}

fn proposal_option(id: &str, has_model: bool) -> String {
    if has_model && !id.is_empty() {
        format!(" --proposal {id}")
    } else {
        String::new()
    }
}

/// How to follow the notes of these variations on the command line.
#[must_use]
pub fn variations_hint(set: &VariationSet) -> Option<String> {
    let mut notes = set.notes.iter();
    let needs_model = notes.any(|note| note == featureops_memory::headlines::NEEDS_MODEL_NOTE);
    needs_model.then(|| super::embeddings::HOW_TO_ADD_HINT.to_owned())
}

pub fn variations(set: &VariationSet) -> String {
    let mut lines = vec![format!(
        "Variations for flag {}:",
        set.flag.as_ref().map_or("", |flag| key_of(&flag.name))
    )];

    for (at, variation) in set.variations.iter().enumerate() {
        let value = variation.value.as_ref().map(value_text).unwrap_or_default();
        let value = if value.starts_with("\"data:image/") {
            "an image"
        } else {
            value.as_str()
        };

        lines.push(format!(
            "{}. {} = {value}  ({})",
            at + 1,
            variation.variant,
            variation.rationale
        ));

        lines.extend(variation.prior.as_ref().map(|prior| {
            format!(
                "   Forecast: {}, based on {}",
                forecast(prior),
                basis(prior)
            )
        }));
    }

    lines.push(String::new());
    lines.extend(
        set.snippets
            .iter()
            .map(|(language, code)| format!("{language}: {code}")),
    );

    finish(lines, &set.notes)
}
