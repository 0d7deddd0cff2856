//! The form that defines or edits a metric.

use featureops_proto::internal::units::DAY_SECONDS;
use featureops_values::pasted;
use v1::metric::{Aggregation, Direction, Kind};

use crate::pages::conditions::{self, ConditionForm, Known};
use crate::pages::prelude::*;

const CREATED: &str = "Metric created";

pub struct Type {
    id: &'static str,
    pub label: &'static str,
    kind: Kind,
    aggregation: Aggregation,
}

const TYPES: [Type; 8] = [
    Type {
        id: "conversion",
        label: "Conversion rate",
        kind: Kind::Proportion,
        aggregation: Aggregation::Unspecified,
    },
    Type {
        id: "sum",
        label: "Value per user",
        kind: Kind::Mean,
        aggregation: Aggregation::Unspecified,
    },
    Type {
        id: "count",
        label: "Events per user",
        kind: Kind::Count,
        aggregation: Aggregation::Unspecified,
    },
    Type {
        id: "mean",
        label: "Value per event",
        kind: Kind::Mean,
        aggregation: Aggregation::EventMean,
    },
    Type {
        id: "quantile",
        label: "Percentile of a value",
        kind: Kind::Mean,
        aggregation: Aggregation::Quantile,
    },
    Type {
        id: "funnel",
        label: "Funnel",
        kind: Kind::Proportion,
        aggregation: Aggregation::Funnel,
    },
    Type {
        id: "retention",
        label: "Retention",
        kind: Kind::Proportion,
        aggregation: Aggregation::Retention,
    },
    Type {
        id: "ratio",
        label: "Ratio of two metrics",
        kind: Kind::Ratio,
        aggregation: Aggregation::Unspecified,
    },
];
const DIRECTIONS: [(&str, &str); 3] = [
    ("", "Choose…"),
    ("HIGHER_IS_BETTER", "Higher is better"),
    ("LOWER_IS_BETTER", "Lower is better"),
];
/// The goal of a metric whose direction nobody has chosen.
const ASSUMED: &str = "ASSUMED";
const ASSUMED_LABEL: &str = "Not chosen: higher counts as better";
const WHOLE_EXPERIMENT: &str = "experiment";
/// In seconds.
const WINDOWS: [(&str, &str); 11] = [
    ("3600", "1 hour"),
    ("86400", "1 day"),
    ("259200", "3 days"),
    ("604800", "7 days"),
    ("1209600", "14 days"),
    ("2592000", "30 days"),
    ("3024000", "35 days"),
    ("5184000", "60 days"),
    ("7776000", "90 days"),
    ("15552000", "180 days"),
    (WHOLE_EXPERIMENT, "As long as the experiment"),
];
const FILTER: &str = "rule.0";

pub fn type_of(metric: &v1::Metric) -> &'static Type {
    TYPES
        .iter()
        .find(|metric_type| {
            (metric_type.kind, metric_type.aggregation) == (metric.kind(), metric.aggregation())
        })
        .unwrap_or(&TYPES[0])
}

/// A metric without a name is a new one.
async fn stored(cx: &Context) -> Result<v1::Metric> {
    if cx.segment(0) == "new" {
        return Ok(v1::Metric {
            event: cx.form.text("event"),
            ..Default::default()
        });
    }
    cx.read(v1::GetMetricRequest {
        name: cx.resource(),
    })
    .await
}

fn window_of(metric: &v1::Metric) -> String {
    featureops_text::window::window_seconds(metric).map_or_else(
        || WHOLE_EXPERIMENT.to_owned(),
        |seconds| seconds.to_string(),
    )
}

pub async fn show(cx: &Context) -> Result<Page> {
    let metric = stored(cx).await?;
    let is_new = metric.name.is_empty();
    let events = cx
        .read_or_empty(v1::ListEventsRequest {
            parent: cx.parent(),
        })
        .await?
        .events;

    let mut properties: Vec<_> = events
        .iter()
        .flat_map(|event| {
            event
                .properties_kept
                .iter()
                .chain(&event.properties_not_kept)
        })
        .cloned()
        .collect();

    properties.sort();
    properties.dedup();
    let known = Known {
        attributes: properties
            .into_iter()
            .take(200)
            .map(|name| v1::SeenAttribute {
                name,
                ..Default::default()
            })
            .collect(),
        segments: None,
    };

    let goal = match metric.direction() {
        _ if is_new => "",
        _ if metric.direction_assumed => ASSUMED,
        direction => direction.as_str_name(),
    };
    let metrics = super::all(cx).await?;
    let form = cx.editor("check", html! {
        (cx.read_field("metric", &metric.etag))
        (known.suggestions())
        (ui::suggestions("events", events.iter().take(200).map(|event| &event.name)))
        (ui::suggestions("metrics", metrics.iter().map(|other| key_of(&other.name))))
        fieldset.stack disabled[!cx.may(Role::Edit)] {
            (card("", html! {
                @if is_new {
                    (cx.field("key", "Key").example("purchase").required())
                }
                div.fields {
                    (cx.field("display_name", "Display name").initial(&metric.display_name).example("Revenue per user").hint("Optional. Pages show it instead of the key."))
                    (cx.field("unit", "Unit or currency").initial(&metric.unit).example("EUR").hint("Optional, such as EUR, $ or ms. A rate needs none."))
                }
                (cx.field("description", "Description").initial(&metric.description))
                div.fields {
                    (cx.field("type", "Type").initial(type_of(&metric).id).select(TYPES.iter().map(|metric_type| (metric_type.id, metric_type.label))))
                    (cx.field("direction", "Goal").initial(goal).required().select(DIRECTIONS.into_iter().chain(metric.direction_assumed.then_some((ASSUMED, ASSUMED_LABEL)))))
                }
                (cx.field("window", "Window").initial(window_of(&metric)).hint("How long after a user first sees a variant their events count. The result waits for it. A ratio uses the windows of its parts instead.").select(WINDOWS))
            }))
            (card("What it counts", definition(cx, &metric, &known)))
            div.actions {
                (submit("save", if is_new { "Create metric" } else { "Save metric" }, "primary"))
                a.button.quiet data-discard href=(cx.url("metrics")) { "Cancel" }
            }
        }
    });

    let summary = if is_new {
        "You can also apply it to experiments that have already run."
    } else {
        "While an experiment uses it, only its name, unit and description can change."
    };

    Ok(Page::new(
        &if is_new {
            "Create metric".to_owned()
        } else {
            cx.metric_name(cx.key())
        },
        html! { div.narrow { (form) } },
    )
    .summary(summary))
}

fn definition(cx: &Context, metric: &v1::Metric, known: &Known) -> Html {
    let mut filter = if cx.is_editing() {
        conditions::read(&cx.form, FILTER)
    } else {
        metric.filter.iter().map(ConditionForm::of).collect()
    };

    conditions::rearrange(&mut filter, FILTER, cx.action());
    let only = |types: &str, content: Html| {
        html! {
            div.stack data-when="type" data-is=(types) { (content) }
        }
    };
    let cap_percentile = if metric.cap_quantile > 0.0 {
        ((metric.cap_quantile * 1e8).round() / 1e6).to_string()
    } else {
        String::new()
    };

    let positive = |number: f64, otherwise: f64| if number > 0.0 { number } else { otherwise };
    html! {
        (only("conversion sum count mean quantile retention", html! {
            (cx.field("event", "Event").initial(&metric.event).list("events").example("The metric's key").hint("The name that your code sends."))
            (conditions::fields(cx, known, FILTER, &filter, "Every such event counts."))
        }))
        (only("sum mean quantile", html! {
            (cx.field("value_property", "Property with the value").initial(&metric.value_property).list("attributes").example("The event's own value"))
        }))
        (only("sum count", html! {
            (cx.field("cap", "Cap per user").kind("number").initial(metric.cap.map(|cap| cap.to_string()).unwrap_or_default()).hint("Keeps a few heavy users from hiding an effect."))
        }))
        (only("sum count ratio", html! {
            (cx.field("cap_quantile", "Cap at a percentile").kind("number").initial(cap_percentile).example("99").hint("Instead of a fixed cap. It needs the event history."))
        }))
        (only("quantile", html! {
            (cx.field("quantile", "Percentile").kind("number").initial((positive(metric.quantile, 0.95) * 1e6).round() / 1e4))
        }))
        (only("funnel", html! {
            (cx.field("steps", "Steps").initial(metric.steps.join("\n")).hint("Events or metrics, one per line, in order.").area())
        }))
        (only("retention", html! {
            (cx.field("window_start_seconds", "Counts from day").kind("number").initial(positive(metric.window_start_seconds as f64 / (DAY_SECONDS as f64), 1.0)))
        }))
        (only("ratio", html! {
            div.fields {
                (cx.field("numerator", "Numerator").initial(&metric.numerator).list("metrics"))
                (cx.field("denominator", "Denominator").initial(&metric.denominator).list("metrics"))
            }
        }))
    }
}

/// The fraction that a percentile's field stands for. The field is rounded, so one that was not edited keeps `stored`.
fn fraction(percentile: f64, stored: f64) -> f64 {
    let typed = (percentile * 1e6).round() / 1e8;
    if (typed - stored).abs() < 6e-7 {
        stored
    } else {
        typed
    }
}

/// Fields that a newly chosen type hides are dropped, and settings without a field stay.
fn submitted(cx: &Context, stored: v1::Metric) -> Result<v1::Metric> {
    let chosen = TYPES
        .iter()
        .find(|metric_type| metric_type.id == cx.form.raw("type"))
        .unwrap_or(&TYPES[0]);

    let is = |types: &[&str]| types.contains(&chosen.id);
    let keeps_type = !stored.name.is_empty() && type_of(&stored).id == chosen.id;
    let text = |applies: bool, name, stored: &str| {
        if applies {
            cx.form.text_or_kept(name, stored)
        } else if keeps_type {
            stored.to_owned()
        } else {
            String::new()
        }
    };

    let number = |applies: bool, name| {
        if applies {
            cx.form.number(name)
        } else {
            Ok(None)
        }
    };

    let reads_events = !is(&["funnel", "ratio"]);
    let direction_assumed = stored.direction_assumed && cx.form.raw("direction") == ASSUMED;
    let direction = Direction::from_str_name(cx.form.raw("direction"))
        .or(direction_assumed.then(|| stored.direction()))
        .ok_or_else(|| invalid("direction", "Choose whether higher or lower is better."))?;
    let is_same_window = cx.form.raw("window") == window_of(&stored);
    Ok(v1::Metric {
        kind: chosen.kind.into(),
        aggregation: chosen.aggregation.into(),
        direction: direction.into(),
        direction_assumed,
        display_name: text(true, "display_name", &stored.display_name),
        unit: text(true, "unit", &stored.unit),
        description: text(true, "description", &stored.description),
        attribution_window_seconds: if is_same_window {
            stored.attribution_window_seconds
        } else {
            cx.form.choice("window").into()
        },
        whole_experiment_window: cx.form.raw("window") == WHOLE_EXPERIMENT,
        event: text(reads_events, "event", &stored.event),
        filter: if reads_events {
            conditions::parse(&conditions::read(&cx.form, FILTER), FILTER)?
        } else {
            Vec::new()
        },
        value_property: text(
            is(&["sum", "mean", "quantile"]),
            "value_property",
            &stored.value_property,
        ),
        cap: number(is(&["sum", "count"]), "cap")?,
        cap_quantile: match number(is(&["sum", "count", "ratio"]), "cap_quantile")? {
            None => 0.0,
            Some(percentile @ 50.0..100.0) => fraction(percentile, stored.cap_quantile),
            Some(_) => {
                return Err(invalid(
                    "cap_quantile",
                    "Enter a percentile from 50 to below 100, such as 99.",
                ));
            }
        },
        quantile: number(is(&["quantile"]), "quantile")?
            .map_or(0.0, |percentile| fraction(percentile, stored.quantile)),
        steps: pasted::lines(&text(is(&["funnel"]), "steps", ""))
            .into_iter()
            .map(str::to_owned)
            .collect(),
        window_start_seconds: number(is(&["retention"]), "window_start_seconds")?
            .map_or(0, |days| (days * (DAY_SECONDS as f64)).round() as i64),
        numerator: text(is(&["ratio"]), "numerator", &stored.numerator),
        denominator: text(is(&["ratio"]), "denominator", &stored.denominator),
        ..stored
    })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() != "save" {
        return Ok(Outcome::Show(html! {}));
    }
    let mut metric = submitted(cx, stored(cx).await?)?;
    let is_new = metric.name.is_empty();
    if is_new {
        metric.name = cx.name("metrics", &cx.form.key("key")?);
        let name = metric.name.clone();
        if let Some(existing) = cx.optional(v1::GetMetricRequest { name }).await? {
            // After a double click, the key is taken by this very form.
            if submitted(cx, existing.clone())? == existing {
                return cx.done_at("metrics", CREATED);
            }
            return Err(invalid("key", "A metric with this key already exists."));
        }
    }

    cx.write(v1::SetMetricRequest {
        metric: Some(metric),
        etag: cx.form.text("etag"),
        ..Default::default()
    })
    .await?;

    cx.done_at("metrics", if is_new { CREATED } else { "Metric saved" })
}
