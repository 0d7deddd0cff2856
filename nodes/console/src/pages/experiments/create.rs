//! Creating an experiment from a flag, a metric and a kind, and editing a draft.

use featureops_analysis::run::{self, Obstacle};
use featureops_proto::internal::{EXPOSURE_PREFIX, TRAITS_EVENT};
use featureops_text::draft::remove_generated_arms;

use super::advanced;
use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;
use crate::pages::{create_button, flags, metrics};

/// Starts the choice of an event that no metric reads yet.
const EVENT: &str = "event ";
/// More metrics are offered as a list.
const CHIPS_MAX: usize = 12;
/// How many numbered keys are tried.
const KEYS_MAX: u32 = 100;
const PATH: &str = "new/experiments";

pub async fn show(cx: &Context) -> Result<Page> {
    let key = cx.form.text("flag");
    if key.is_empty() {
        return Ok(Page::new("Create experiment", flag_picker(cx).await?)
            .summary("Choose the flag whose variants you want to test."));
    }

    let flag = cx
        .read(v1::GetFlagRequest {
            name: cx.name("flags", &key),
        })
        .await?;

    cx.remember_names(&flag);
    let draft = definition(cx, &flag, "");
    let is_open = matches!(cx.action(), "estimate" | "create")
        || cx.form.get("more").is_some()
        || (cx.problem.get().is_some() && cx.form.get(advanced::MARK).is_some());
    let form = cx.post(html! {
        button hidden name="action" value="check" formnovalidate {}
        (card("", html! {
            div.field {
                span { "Flag" }
                p { (cx.link("flags", &key)) " " a href=(cx.url(PATH)) { "Choose another" } }
            }
            (basic_fields(cx, &flag).await?)
        }))
        details.advanced open[is_open] {
            summary { "Advanced" }
            div.stack {
                (card("", html! { (cx.field("key", "Key").initial(free_key(cx, &flag).await?)) }))
                // The short form has none of these fields, so it must not clear them.
                @if cx.posted && cx.form.get(advanced::MARK).is_none() {
                    (advanced::fields(&cx.embed(&cx.environment, PATH).await?, &flag, &draft).await?)
                } @else {
                    (advanced::fields(cx, &flag, &draft).await?)
                }
            }
        }
        div.actions {
            @if run::obstacle(&flag).is_none() {
                (submit("start", "Start experiment", "primary"))
            }
            button name="action" value="create" formnovalidate { "Save as draft" }
            a.button.quiet data-discard href=(cx.url("experiments")) { "Cancel" }
        }
    });

    Ok(Page::new(
        "Create experiment",
        html! { div.editor.narrow { (form) } },
    ))
}

/// For the flag's Release dialog.
pub async fn short_form(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let start = html! {
        @if run::obstacle(flag).is_none() {
            (submit("start", "Start experiment", "primary"))
        }
    };
    Ok(cx.post_to(
        PATH,
        html! {
            (hidden("key", &free_key(cx, flag).await?))
            (basic_fields(cx, flag).await?)
            (flags::release::experiment_buttons(start))
        },
    ))
}

async fn basic_fields(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let variants: Vec<String> = run::variants(flag)
        .iter()
        .map(|variant| cx.variant_name(variant))
        .collect();
    let split = advanced::starting_split(cx, &advanced::shown(cx, &definition(cx, flag, "")));
    let optimizes = optimizes(cx);
    Ok(html! {
        (hidden("flag", key_of(&flag.name)))
        @match (run::obstacle(flag), variants.split_first()) {
            (Some(obstacle), _) => p.banner.warning {
                "The flag " (obstacle.problem()) ". " (remedy(&obstacle))
            },
            (None, Some((control, others))) => p {
                "Compares " strong { (others.join(", ")) } " with " strong { (control) }
                @if flag.rules.is_empty() {
                    " among all users."
                } @else {
                    " among the users whom no rule matches."
                }
            },
            (None, None) => {},
        }
        (metric_field(cx, cx.form.raw("metric")).await?)
        (cx.field("hypothesis", "Hypothesis").example("Optional, such as: A shorter form raises purchases by 5%"))
        div.options role="radiogroup" aria-label="Kind of experiment" {
            (ui::option_card("kind", "test", !optimizes, "A/B test", "The split stays fixed. You read the result and ship."))
            (ui::option_card("kind", "optimize", optimizes, "Optimize", "Traffic then moves to the leaders, and the winner ships by itself unless the environment limits that."))
        }
        div data-check="first-split" {
            @if !ui::is_blank(&split) {
                "It starts with this split:" (split)
            }
        }
        @if cx.requires_approval {
            (change::reason(cx))
        }
    })
}

const fn remedy(obstacle: &Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Archived => "Restore it first.",
        Obstacle::Tripped => "Resume it first.",
        Obstacle::Off => "Remove its rules, or turn it on.",
        Obstacle::Rule(_) => {
            "An experiment gets the users whom no rule matches, so remove or narrow that rule."
        }
        Obstacle::Targeting => "Make the targeting return null for the users who should take part.",
        Obstacle::NoDefault => "Choose one under Everyone else.",
        Obstacle::OneVariant => "Add another in its settings.",
        Obstacle::NoSafeVariant => "Choose one in its settings.",
    }
}

/// The metrics, and the events that none reads yet.
async fn metric_field(cx: &Context, chosen: &str) -> Result<Html> {
    let metrics = metrics::all(cx).await?;
    let events = cx
        .optional(v1::ListEventsRequest {
            parent: cx.parent(),
        })
        .await?;

    let mut unread: Vec<_> = events
        .into_iter()
        .flat_map(|response| response.events)
        .filter(|event| event.metrics.is_empty())
        .filter(|event| event.name != TRAITS_EVENT && !event.name.starts_with(EXPOSURE_PREFIX))
        .collect();

    unread.sort_by_key(|event| std::cmp::Reverse(event.received));
    let stored = metrics.iter().map(|metric| {
        (
            key_of(&metric.name).to_owned(),
            metrics::with_direction(cx, metric),
        )
    });

    let new = unread.iter().take(CHIPS_MAX).map(|event| {
        (
            format!("{EVENT}{}", event.name),
            format!("{} (new: share of users)", event.name),
        )
    });

    let choices: Vec<_> = stored.chain(new).collect();
    let only = if let [(only, _)] = choices.as_slice() {
        only.as_str()
    } else {
        ""
    };

    Ok(html! {
        @if choices.is_empty() {
            p.banner.warning {
                span {
                    "There are no metrics or events yet. "
                    a href=(cx.url("new/metrics")) { "Create a metric" } " first."
                }
            }
        } @else if choices.len() > CHIPS_MAX {
            (cx.field("metric", "Metric to improve").initial(chosen).required().select([(String::new(), "Choose…".to_owned())].into_iter().chain(choices)))
        } @else {
            fieldset.chips {
                legend { "Metric to improve" }
                @for (value, label) in &choices {
                    label {
                        input type="radio" name="metric" value=(value) checked[value == chosen || value == only] required;
                        (label)
                    }
                }
                (ui::field_error(cx.error_of("metric")))
            }
        }
        @if !unread.is_empty() {
            fieldset.chips {
                legend { "For a new metric: should more or fewer users have this event?" }
                @for (value, label) in [("more", "More is better"), ("fewer", "Fewer is better")] {
                    label {
                        input type="radio" name="direction" value=(value) checked[cx.form.raw("direction") == value];
                        (label)
                    }
                }
                (ui::field_error(cx.error_of("direction")))
            }
        }
    })
}

pub(super) async fn free_key(cx: &Context, flag: &v1::Flag) -> Result<String> {
    let stem = run::experiment_stem(flag);
    for key in
        std::iter::once(stem.clone()).chain((2..KEYS_MAX).map(|number| format!("{stem}-{number}")))
    {
        if cx
            .optional(v1::GetExperimentRequest {
                name: cx.name("experiments", &key),
            })
            .await?
            .is_none()
        {
            return Ok(key);
        }
    }
    Ok(stem)
}

fn optimizes(cx: &Context) -> bool {
    cx.form.raw("kind") == "optimize"
}

fn definition(cx: &Context, flag: &v1::Flag, key: &str) -> v1::Experiment {
    run::definition(cx.name("experiments", key), flag, optimizes(cx))
}

pub async fn show_edit(cx: &Context) -> Result<Page> {
    let draft = stored_draft(cx).await?;
    let flag = cx
        .read(v1::GetFlagRequest {
            name: cx.name("flags", &draft.flag),
        })
        .await?;

    cx.remember_names(&flag);
    let form = cx.post(html! {
        button hidden name="action" value="check" formnovalidate {}
        (cx.read_field(&draft.name, &draft.etag))
        (card("Goal", html! {
            (cx.field("hypothesis", "Hypothesis").initial(&draft.hypothesis))
            (metric_field(cx, if cx.posted { cx.form.raw("metric") } else { &draft.primary_metric }).await?)
        }))
        (advanced::fields(cx, &flag, &draft).await?)
        div.actions {
            (submit("save", "Save draft", "primary"))
            a.button data-discard href=(cx.url_of("experiments", &draft.name)) { "Cancel" }
        }
    });

    Ok(Page::new(
        &format!("Edit {}", cx.title(cx.key())),
        html! { div.editor.narrow { (form) } },
    )
    .summary(format!(
        "A draft on the flag {}. Settings that this form does not show stay as they are.",
        names::of_flag(&flag)
    )))
}

async fn stored_draft(cx: &Context) -> Result<v1::Experiment> {
    let mut draft = cx
        .read(v1::GetExperimentRequest {
            name: cx.resource(),
        })
        .await?;
    if draft.state() != v1::experiment::State::Draft {
        return Err(Status::failed_precondition(
            "Only a draft can be edited. Create a new experiment instead.",
        ));
    }
    remove_generated_arms(&mut draft);
    Ok(draft)
}

/// Links back to this page with the `flag` parameter set. A metric and a hypothesis from the address are kept.
pub async fn flag_picker(cx: &Context) -> Result<Html> {
    let found = flags::list::matches(cx).await?;
    let [metric, hypothesis] = ["metric", "hypothesis"].map(|name| (name, cx.form.raw(name)));
    let kept = html! { (hidden(metric.0, metric.1)) (hidden(hypothesis.0, hypothesis.1)) };
    let rows = found.flags.iter().map(|flag| {
        let link = html! {
            a.key href=(cx.url_with(&cx.path, &[("flag", key_of(&flag.name)), metric, hypothesis])) { (names::of_flag(flag)) }
        };
        row![ui::titled(link, &flag.description), ui::first(flag.variants.keys(), 6, |name| html! {
            span.tag { (names::of_variant(flag, name)) } " "
        })]
    });
    let empty = ui::empty("No flags found", create_button(cx, "flags", "Create flag"));
    Ok(html! {
        (cx.search_with("Search flags", kept))
        (card("", table(&["Flag", "Variants"], rows, empty)))
        (cx.pager(&found.next_page_token))
    })
}

/// The experiment with the form's fields, and the metric that must be created for it.
async fn submitted(
    cx: &Context,
    mut draft: v1::Experiment,
) -> Result<(v1::Experiment, Option<v1::Metric>)> {
    let chosen = cx.form.raw("metric");
    if chosen.is_empty() {
        return Err(invalid("metric", "Choose the metric to improve."));
    }
    let mut new = None;
    if let Some(event) = chosen.strip_prefix(EVENT) {
        let direction = match cx.form.raw("direction") {
            "more" => v1::metric::Direction::HigherIsBetter,
            "fewer" => v1::metric::Direction::LowerIsBetter,
            _ => {
                return Err(invalid(
                    "direction",
                    format!("Choose whether more or fewer users should have the event {event}."),
                ));
            }
        };

        let known = metrics::all(cx).await?;
        let key = run::free_key(&run::stem_of(event), |key| {
            known.iter().any(|metric| key_of(&metric.name) == key)
        });
        new = Some(v1::Metric {
            name: cx.name("metrics", &key),
            kind: v1::metric::Kind::Proportion.into(),
            direction: direction.into(),
            event: event.to_owned(),
            ..Default::default()
        });
    }

    new.as_ref()
        .map_or(chosen, |metric| key_of(&metric.name))
        .clone_into(&mut draft.primary_metric);
    draft.hypothesis = cx.form.text("hypothesis");
    Ok((
        if cx.form.get(advanced::MARK).is_some() {
            advanced::submitted(cx, draft).await?
        } else {
            draft
        },
        new,
    ))
}

async fn define(cx: &Context, metric: Option<v1::Metric>) -> Result<()> {
    if metric.is_some() {
        cx.write(v1::SetMetricRequest {
            metric,
            ..Default::default()
        })
        .await?;
    }
    Ok(())
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if !matches!(cx.action(), "create" | "start") {
        return Ok(Outcome::Show(html! {}));
    }
    let key = cx.form.key("key")?;
    let flag = cx
        .read(v1::GetFlagRequest {
            name: cx.name("flags", &cx.form.text("flag")),
        })
        .await?;

    let (experiment, metric) = submitted(cx, definition(cx, &flag, &key)).await?;
    let path = format!("experiments/{key}");
    if cx.action() == "create" && flag.safe_variant.is_none() {
        // The flag gets its safe variant together with the draft.
        let mut operations = run::operations(&flag, metric, &experiment, Vec::new(), false);
        operations.retain(|operation| !matches!(operation, Operation::StartExperiment(_)));
        return Change::new(cx, operations)?
            .submit(cx, &path, "Draft created")
            .await;
    }

    if cx.action() == "create" {
        define(cx, metric).await?;
        cx.write(v1::CreateExperimentRequest {
            experiment: Some(experiment),
            ..Default::default()
        })
        .await?;

        return cx.done_at(&path, "Draft created");
    }

    let operations = starting(cx, &flag, metric, &experiment, "").await?;
    Change::new(cx, operations)?
        .submit(cx, &path, "The experiment is running")
        .await
}

/// The operations that create and start an experiment. It gets the default guardrails, and those of `repeated` unless that is empty.
pub(super) async fn starting(
    cx: &Context,
    flag: &v1::Flag,
    new_metric: Option<v1::Metric>,
    experiment: &v1::Experiment,
    repeated: &str,
) -> Result<Vec<Operation>> {
    if let Some(obstacle) = run::obstacle(flag) {
        return Err(Status::failed_precondition(format!(
            "The flag {}. {}",
            obstacle.problem(),
            remedy(&obstacle)
        )));
    }

    let settings = cx
        .optional(v1::GetGuardSettingsRequest {
            parent: cx.parent(),
            experiment: repeated.to_owned(),
        })
        .await?
        .unwrap_or_default();

    let guardrails = featureops_guard::suggest::with_defaults(
        settings.experiment_rules,
        run::default_guardrails(settings.effective_rules),
    );

    Ok(run::operations(
        flag,
        new_metric,
        experiment,
        guardrails,
        optimizes(cx),
    ))
}

pub async fn save(cx: &Context) -> Result<Outcome> {
    if cx.action() != "save" {
        return Ok(Outcome::Show(html! {}));
    }
    let (experiment, metric) = submitted(cx, stored_draft(cx).await?).await?;
    define(cx, metric).await?;
    cx.write(v1::UpdateExperimentRequest {
        experiment: Some(experiment),
        etag: cx.form.text("etag"),
        ..Default::default()
    })
    .await?;
    cx.done_at(&format!("experiments/{}", cx.key()), "Draft saved")
}
