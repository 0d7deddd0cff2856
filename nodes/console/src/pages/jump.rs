//! Finds flags, experiments and pages for the box at the top of every page.

use super::{experiments, flags};
use crate::pages::prelude::*;

/// Of each kind.
const SUGGESTIONS_MAX: usize = 5;
/// A longer text is a question.
const WORDS_MAX: usize = 3;

/// The page of the flag or experiment that has exactly this key.
pub async fn exact(cx: &Context, key: &str) -> Result<Option<String>> {
    if featureops_proto::check_id(key).is_err() {
        return Ok(None);
    }
    if cx
        .optional(v1::GetFlagRequest {
            name: cx.name("flags", key),
        })
        .await?
        .is_some()
    {
        return Ok(Some(format!("flags/{key}")));
    }
    let experiment = cx
        .optional(v1::GetExperimentRequest {
            name: cx.name("experiments", key),
        })
        .await?;
    Ok(experiment.map(|_| format!("experiments/{key}")))
}

/// The page of the one flag that a single word matches, or the list if it matches several.
pub async fn matching(cx: &Context, word: &str) -> Result<Option<String>> {
    if word.split_whitespace().count() != 1 {
        return Ok(None);
    }
    let request = v1::ListFlagMatchesRequest {
        query: word.to_owned(),
        ..cx.first_page(PAGE_SIZE)
    };

    Ok(match cx.read(request).await?.flags.as_slice() {
        [] => None,
        [only] => Some(cx.url_of("flags", &only.name)),
        _ => Some(cx.url_with("flags", &[("q", word)])),
    })
}

fn experiment_link(cx: &Context, outcome: &v1::ExperimentOutcome) -> Html {
    let entry = outcome.entry.clone().unwrap_or_default();
    let experiment = v1::Experiment {
        name: cx.name("experiments", &entry.id),
        state: outcome.state,
        shipped_variant: entry.shipped_variant,
        ..Default::default()
    };
    html! {
        a href=(cx.url_of("experiments", &experiment.name)) {
            strong { (cx.title(&entry.id)) }
            small { "Experiment " (entry.id) }
            (experiments::status(&experiment))
        }
    }
}

pub async fn suggestions(cx: &Context) -> Result<Html> {
    let query = cx.form.text("q").to_lowercase();
    if !(1..=WORDS_MAX).contains(&query.split_whitespace().count()) {
        return Ok(html! {});
    }
    let request = v1::ListFlagMatchesRequest {
        query: query.clone(),
        ..cx.first_page(PAGE_SIZE)
    };

    let matches = cx.read(request).await?;
    let mut found = matches.flags;
    found.sort_by_key(|flag| !key_of(&flag.name).to_lowercase().starts_with(&query));
    let experiments = cx
        .read(v1::FindExperimentsRequest {
            parent: cx.parent(),
            filter: Some(v1::ExperimentFilter {
                // The list follows the typing, so the last word may be unfinished.
                topic: format!("{query}*"),
                origin: v1::experiment_filter::Origin::RanHere.into(),
                ..Default::default()
            }),
            limit: SUGGESTIONS_MAX as u32,
            ..Default::default()
        })
        .await?;

    Ok(html! {
        @for flag in found.iter().take(SUGGESTIONS_MAX) {
            a href=(cx.url_of("flags", &flag.name)) {
                strong { (names::of_flag(flag)) }
                small { "Flag" }
                (flags::status(cx, flag))
            }
        }
        @if matches.total > SUGGESTIONS_MAX as u64 {
            a href=(cx.url_with("flags", &[("q", &query)])) {
                strong { "All " (text::plural(matches.total, "matching flag")) }
                small { "Search" }
            }
        }
        @for outcome in &experiments.experiments {
            (experiment_link(cx, outcome))
        }
        @if experiments.omitted > 0 {
            a href=(cx.url_with("experiments", &[("q", &query)])) {
                strong { "All " (text::plural(experiments.total.into(), "matching experiment")) }
                small { "Search" }
            }
        }
        @for (path, label) in ui::pages_named(&query).take(SUGGESTIONS_MAX) {
            a href=(cx.url(path)) { strong { (label) } small { "Page" } }
        }
    })
}
