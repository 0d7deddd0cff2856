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

pub async fn suggestions(cx: &Context) -> Result<Markup> {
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
    let experiments = experiments::list::matching(cx, &query).await?;
    Ok(html! {
        @for flag in found.iter().take(SUGGESTIONS_MAX) {
            a href=(cx.url_of("flags", &flag.name)) { strong { (names::of_flag(flag)) } small { "Flag" } (flags::status(cx, flag)) }
        }
        @if matches.total > SUGGESTIONS_MAX as u64 {
            a href=(cx.url_with("flags", &[("q", &query)])) { strong { "All " (text::plural(matches.total, "matching flag")) } small { "Search" } }
        }
        @for experiment in experiments.iter().take(SUGGESTIONS_MAX) {
            a href=(cx.url_of("experiments", &experiment.name)) { strong { (key_of(&experiment.name)) } small { "Experiment" } (experiments::status(experiment)) }
        }
        @for (path, label) in ui::pages_named(&query).take(SUGGESTIONS_MAX) { a href=(cx.url(path)) { strong { (label) } small { "Page" } } }
    })
}
