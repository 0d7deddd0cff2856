//! What past experiments found: search, forecasts and success rates by kind of change.

pub mod import;

use featureops_text::results::fallback::reading_of;
use v1::search_model::State as Progress;

use crate::pages::experiments::query;
use crate::pages::prelude::*;

const RESULTS_MAX: u32 = 30;
const EFFECTS_MAX: usize = 5;

fn page(cx: &Context, content: Html) -> Page {
    Page::new("Past results", content)
        .summary("What past experiments found.")
        .tabs(cx.tabs(&[("memory", "Experiments"), ("memory/patterns", "What works")]))
        .actions(html! {
            @if cx.may(Role::Edit) {
                a.button href=(cx.url("memory/import")) { "Import results" }
            }
        })
}

fn nothing_found() -> Html {
    ui::empty(
        "No past experiments yet",
        "They appear here when they end. You can also import the results of earlier tests.",
    )
}

pub async fn search(cx: &Context) -> Result<Page> {
    // Words alone describe an idea, and get a forecast. With a filter, they are its topic.
    let words = cx.form.text("q");
    let is_idea = !words.is_empty() && !query::is_filtered(cx);
    let mut found = v1::MemoryMatches::default();
    let mut listed = v1::FindExperimentsResponse::default();
    if is_idea {
        let request = v1::FindSimilarExperimentsRequest {
            parent: cx.parent(),
            query: words,
            limit: RESULTS_MAX,
            ..Default::default()
        };
        found = cx.read(request).await?;
    } else {
        let ended = v1::ExperimentFilter {
            states: vec![v1::experiment::State::Stopped.into()],
            started: true,
            ..Default::default()
        };
        listed = query::find(cx, ended, RESULTS_MAX).await?;
    }

    let search_model = cx
        .read(v1::ListModelsRequest {})
        .await?
        .search_model
        .unwrap_or_default();

    let similar = found.matches.iter().flat_map(|found| &found.entry);
    let selected = listed.experiments.iter().flat_map(|outcome| &outcome.entry);
    let entries: Vec<&v1::MemoryEntry> = similar.chain(selected).collect();

    for effect in entries.iter().flat_map(|entry| &entry.effects) {
        effect
            .value
            .iter()
            .for_each(|value| cx.remember_variant(&effect.variant, value));
    }
    let empty = if !is_idea && !query::is_filtered(cx) {
        nothing_found()
    } else {
        ui::empty(
            "No past experiment matches",
            "Try other words, or clear the search to see all.",
        )
    };

    let rows = entries.iter().map(|entry| {
        let shown: Vec<_> = entry
            .effects
            .iter()
            .filter(|effect| !effect.secondary || effect.metric == cx.form.raw("metric"))
            .collect();
        let name = html! {
            @if entry.source.is_empty() {
                (cx.link("experiments", &entry.id)) " " (ui::chip(&entry.id))
            } @else {
                strong { (entry.id) } " " span.tag { (entry.source) }
            }
        };
        let effects = html! {
            (ui::first(&shown, EFFECTS_MAX, |effect| result(cx, effect)))
            @if shown.is_empty() {
                span.muted { "Not measured" }
            }
        };
        let about = html! {
            (ui::titled(name, &entry.description))
            @if !entry.conclusion.is_empty() {
                p { (entry.conclusion) }
            }
            @if !entry.learned.is_empty() {
                p { "Learned: " (entry.learned) }
            }
        };
        row![
            about,
            effects,
            cx.variant_name(&entry.shipped_variant),
            cx.time(entry.end_time)
        ]
    });

    Ok(page(
        cx,
        html! {
            (cx.search_with("Describe a change to find similar experiments", query::controls(cx)))
            @if let Some(forecast) = &found.forecast {
                (ui::stats(&[
                    ("Expected improvement", text::lift(if forecast.basis == "text" { f64::NAN } else { forecast.improvement })),
                    ("Chance that it helps", text::probability(forecast.probability_better)),
                    ("Chance of a clear win", text::probability(forecast.probability_of_success)),
                    ("Based on", match forecast.basis.as_str() { "similar" => "Close matches", "text" => "The wording", _ => "All past results" }.to_owned()),
                    ("Experiments behind this", text::count(forecast.experiments.into())),
                ]))
            }
            @if let Some(forecast) = found.forecast.as_ref().filter(|forecast| !forecast.evidence.is_empty()) {
                p { "These close matches moved the forecast: " (forecast.evidence.join(", ")) "." }
            }
            (card("", table(&["Experiment", "Measured change", "Shipped", "Ended"], rows, empty)))
            @if !is_idea {
                (query::footer(cx, &listed))
            }
            (ui::method_notes("About this search", &found.notes))
            (search_by_meaning(cx, &search_model))
        },
    ))
}

/// Offers search by meaning until this node has the model.
fn search_by_meaning(cx: &Context, model: &v1::SearchModel) -> Html {
    let (explanation, button) = match model.state() {
        Progress::Ready | Progress::Configured | Progress::Unspecified => return html! {},
        Progress::Downloading => ("The model is being downloaded. Search again in a minute.".to_owned(), None),
        Progress::Failed => (format!("This node has no model, because {}.", model.error), Some("Try again")),
        Progress::Off => (
            "Searches compare only words. With a small model, they also find results that say the same in other words. \
             Each node downloads it once, 91 MB from huggingface.co, and none of your data leaves the cluster."
                .to_owned(),
            Some("Turn on search by meaning"),
        ),
    };

    card(
        "Search by meaning",
        html! {
            p { (explanation) }
            @if let Some(button) = button {
                @if cx.may(Role::Admin) {
                    (cx.post(html! {
                        (hidden("hub", &model.hub))
                        (hidden(outdated::FIELD, &version(model)))
                        div.actions { (submit("search-by-meaning", button, "")) }
                    }))
                } @else {
                    small { "An administrator can do that on this page." }
                }
            }
        },
    )
}

/// All that the button for search by meaning writes.
fn version(model: &v1::SearchModel) -> String {
    outdated::version(&(model.enabled, &model.hub))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() != "search-by-meaning" {
        return unknown_action();
    }

    let models = cx.read(v1::ListModelsRequest {}).await?;
    let stored = models.search_model.unwrap_or_default();
    let hub = cx.form.text("hub");
    if !stored.enabled || !hub.is_empty() && hub != stored.hub {
        cx.check_read(
            &version(&stored),
            "Search by meaning has been set up differently",
        )?;
    }

    // A form without a hub keeps the stored one.
    let hub = if hub.is_empty() { stored.hub } else { hub };

    // Without a request id, a second click after a failed download starts another attempt.
    let request = v1::SetSearchModelRequest {
        enabled: true,
        hub,
        ..Default::default()
    };
    cx.api.call(request).await?;

    cx.done("Search by meaning is on")
}

/// An experiment that ran here has the interval and the verdict of its results page. An import has neither.
fn result(cx: &Context, effect: &v1::MemoryEffect) -> Html {
    let reading = match effect.variant_reading() {
        v1::experiment_result::Reading::Unspecified => reading_of(&effect.verdict, effect.early),
        _ if effect.secondary => effect.reading(),
        reading => reading,
    };

    html! {
        p {
            @if !effect.variant.is_empty() {
                (cx.variant_name(&effect.variant)) ": "
            }
            (cx.metric_name(&effect.metric)) " " strong { (text::lift(effect.lift)) }
            @if let Some(measured) = effect.measured {
                " (" (text::lift(measured.lower)) " to " (text::lift(measured.upper)) ") "
                (ui::reading(reading))
            }
        }
        @if let Some(lift) = effect.planning_lift {
            small { "Plan for " (text::lift(lift)) }
        }
        @if let Some(shrunken) = effect.shrunken.filter(|_| effect.measured.is_none()) {
            small {
                "Likely true change, given your other results: " (text::lift(shrunken.estimate))
                " (" (text::lift(shrunken.lower)) " to " (text::lift(shrunken.upper)) ")"
            }
        }
    }
}

pub async fn patterns(cx: &Context) -> Result<Page> {
    let stats = cx
        .read(v1::GetMemoryStatsRequest {
            parent: cx.parent(),
            ..Default::default()
        })
        .await?;

    let bins = stats
        .calibration
        .iter()
        .flat_map(|calibration| &calibration.bins);

    let bins = bins.map(|bin| {
        row![
            text::measured_share(bin.predicted),
            chart::meter(bin.observed, &text::measured_share(bin.observed)),
            bin.forecasts
        ]
    });

    let improvement = |group: &Option<v1::MemoryGroup>| {
        text::estimate(
            bounds(group.as_ref().and_then(|group| group.improvement)),
            text::lift,
        )
    };

    let benchmarks = stats.benchmarks.iter().map(|comparison| {
        let name = ui::titled(
            comparison
                .benchmark
                .as_ref()
                .map(group_name)
                .unwrap_or_default(),
            &comparison.source,
        );

        row![
            name,
            improvement(&comparison.own),
            improvement(&comparison.benchmark),
            ui::state(&comparison.verdict)
        ]
    });

    Ok(page(
        cx,
        html! {
            (card("By kind of change", html! {
                (groups(cx, &stats.patterns))
                @if !stats.patterns.is_empty() {
                    small {
                        "Wins and losses are the experiments' own results. For imported tests, they are the significant results. The mean of several variants says nothing about a single one."
                    }
                }
            }))
            @if !stats.graph.is_empty() {
                (card("By change and metric", groups(cx, &stats.graph)))
                (card("How past forecasts held up", table(&["Predicted win rate", "Observed", "#Forecasts"], bins, "There are too few experiments to tell.")))
            }
            @if !stats.benchmarks.is_empty() {
                (card("Against benchmarks", table(&["Change", "#Yours", "#Benchmark", "Result"], benchmarks, "")))
            }
            (ui::method_notes("About these figures", &stats.notes))
        },
    ))
}

fn groups(cx: &Context, groups: &[v1::MemoryGroup]) -> Html {
    let axis = chart::Axis::of_lifts(groups.iter().flat_map(|group| bounds(group.improvement)));
    let rows = groups.iter().map(|group| {
        let effect = bounds(group.improvement);
        row![
            ui::titled(group_name(group), cx.metric_name(&group.metric)),
            group.variants,
            group.wins,
            group.losses,
            text::estimate(effect, text::lift),
            axis.bar(effect, Tone::Info)
        ]
    });

    axis.table(
        &[
            "Change",
            "#Variants",
            "#Wins",
            "#Losses",
            "#Mean improvement",
            "95% interval",
        ],
        "95% interval",
        rows,
        nothing_found(),
    )
}

fn group_name(group: &v1::MemoryGroup) -> String {
    if group.pattern.is_empty() {
        "All".to_owned()
    } else {
        text::capitalized(&group.pattern.replace('-', " "))
    }
}

fn bounds(estimate: Option<v1::MemoryEstimate>) -> [f64; 3] {
    estimate.map_or([f64::NAN; 3], |found| {
        [found.lower, found.estimate, found.upper]
    })
}
