//! Questions to the event history: any metric, any breakdown, and the change by day.

use featureops_proto::internal::words::FindingId;
use featureops_text::internal::sheet;
use v1::condition::Operator;

use super::{adjust, effects, over_time};
use crate::pages::conditions::ConditionForm;
use crate::pages::prelude::*;
use crate::pages::{metrics, segments};

const ROWS_MAX: usize = 120;

pub async fn of_holdout(cx: &Context) -> Result<Page> {
    Ok(
        Page::new(cx.key(), show(cx, &v1::Experiment::default()).await?)
            .summary("Users in this holdout, compared with everyone else."),
    )
}

pub async fn show(cx: &Context, experiment: &v1::Experiment) -> Result<Html> {
    let metrics = metrics::all(cx).await?;
    let segments = segments::all(cx).await?;
    let history = cx.read_or_empty(v1::GetHistoryRequest {}).await?;
    let settings = history.settings.unwrap_or_default();
    let seen = cx
        .read_or_empty(v1::GetContextSampleRequest {
            parent: cx.parent(),
        })
        .await?
        .seen;

    let kept = history
        .default_keep
        .iter()
        .filter(|name| seen.iter().any(|attribute| attribute.name == **name));

    let attributes: std::collections::BTreeSet<_> = experiment
        .dimensions
        .iter()
        .chain(&settings.keep)
        .chain(kept)
        .collect();

    // The tab opens with the first breakdown that there is.
    let first = experiment
        .dimensions
        .first()
        .or_else(|| attributes.first().copied())
        .filter(|_| !experiment.name.is_empty());

    let all = cx.read_all(v1::ListExperimentsRequest::default()).await?;
    let others: Vec<&str> = all
        .experiments
        .iter()
        .filter(|other| has_overlapped(experiment, other))
        .map(|other| key_of(&other.name))
        .collect();

    // Another experiment takes the place of the attribute.
    let by = cx
        .form
        .get("by")
        .or_else(|| first.map(String::as_str))
        .filter(|_| cx.form.raw("experiment").is_empty())
        .unwrap_or_default()
        .trim();

    let key = cx.form.get("metric").unwrap_or(&experiment.primary_metric);
    let keys = metrics.iter().map(|metric| key_of(&metric.name));
    let answer = match metrics.iter().find(|metric| key_of(&metric.name) == key) {
        None => html! {},
        Some(metric) => match query(cx, key, by).await {
            Ok(result) => results(cx, metric, &result),
            Err(_) if !settings.enabled => card(
                "",
                ui::empty(
                    "The event history is off",
                    html! {
                        a href=(cx.url("settings/history")) { "Turn it on" }
                        " to break down experiments from then on."
                    },
                ),
            ),
            Err(error) => cx.reject(&error),
        },
    };

    let form = cx.query(html! {
        (ui::suggestions("attributes", &attributes))
        div.fields {
            (cx.field("metric", "Metric").select([key].into_iter().chain(keys.filter(|other| *other != key)).filter(|key| !key.is_empty()).map(|key| (key, cx.metric_name(key)))))
            (cx.field("by", "Break down by").initial(by).list("attributes").example("country"))
            @if !others.is_empty() {
                (cx.field("experiment", "Or by another experiment").select([("", "None".to_owned())].into_iter().chain(others.iter().map(|key| (*key, cx.title(key))))))
            }
            div.actions.beside-fields { button { "Show" } }
        }
        details open[["attribute", "exclude", "cap", "from", "through", "skip"].iter().any(|name| !cx.form.raw(name).is_empty())] {
            summary { "Filter users" }
            div.fields {
                (cx.field("attribute", "Only users whose").list("attributes").example("plan"))
                (cx.field("values", "Is one of").example("pro, team"))
                (cx.field("exclude", "Leave out").select([("", "Nobody")].into_iter().chain(segments.iter().map(|segment| (key_of(&segment.name), key_of(&segment.name))))))
                (cx.field("cap", "Cap per user").kind("number").example("The metric's own"))
            }
            div.fields {
                (cx.field("from", "First exposed from").kind("date").hint("Days are in UTC."))
                (cx.field("through", "Up to and including").kind("date"))
                (cx.field("skip", "Skip a day").kind("date").hint("Its events and new users do not count."))
            }
        }
    });

    Ok(html! { (card("", form)) (answer) (adjust::exclusion_dialog(cx, experiment, &segments)) })
}

/// Whether two different experiments have run at the same time.
fn has_overlapped(one: &v1::Experiment, other: &v1::Experiment) -> bool {
    let began_before_end = |began: &v1::Experiment, ended: &v1::Experiment| {
        began.start_time.is_some_and(|start| {
            ended
                .end_time
                .is_none_or(|end| start.seconds <= end.seconds)
        })
    };
    one.name != other.name && began_before_end(one, other) && began_before_end(other, one)
}

/// The days from one date field through another. `None` if both are empty.
fn period(cx: &Context, first: &str, last: &str) -> Result<Option<v1::QueryPeriod>> {
    let midnight = |field: &str| match cx.form.raw(field) {
        "" => Ok(None),
        date => crate::form::time(field, &format!("{date}T00:00")),
    };
    let period = v1::QueryPeriod {
        start_time: midnight(first)?,
        end_time: midnight(last)?
            .map(|day| featureops_proto::timestamp(1_000 * (day.seconds + 86_400))),
    };

    Ok((period != v1::QueryPeriod::default()).then_some(period))
}

async fn query(cx: &Context, metric: &str, by: &str) -> Result<v1::QueryResult> {
    let condition = ConditionForm {
        attribute: cx.form.text("attribute"),
        operator: Operator::In,
        values: cx.form.text("values"),
        ..Default::default()
    };

    let is_filtered = !condition.attribute.is_empty() || !condition.values.is_empty();
    cx.read(v1::QueryExperimentRequest {
        name: cx.resource(),
        metrics: vec![metric.to_owned()],
        by: by.to_owned(),
        by_experiment: cx.form.text("experiment"),
        filter: is_filtered
            .then(|| condition.parse())
            .transpose()
            .map_err(|problem| invalid("values", problem))?
            .into_iter()
            .collect(),
        exclude_segments: cx.form.list("exclude"),
        cap: cx.form.number("cap")?,
        exposed: period(cx, "from", "through")?,
        skipped_periods: Vec::from_iter(period(cx, "skip", "skip")?),
        ..Default::default()
    })
    .await
}

fn lift(row: &v1::QueryRow) -> [f64; 3] {
    [row.lift_lower, row.lift, row.lift_upper].map(|value| value.unwrap_or(f64::NAN))
}

fn rows(
    cx: &Context,
    metric: &v1::Metric,
    rows: &[v1::QueryRow],
    heading: &str,
    label: fn(&v1::QueryRow) -> &str,
) -> Html {
    let is_rate = metric.kind() == v1::metric::Kind::Proportion;
    let format = |value: f64| {
        if is_rate {
            text::measured_share(value)
        } else {
            cx.amount(key_of(&metric.name), value)
        }
    };
    let axis = chart::Axis::of_lifts(rows.iter().flat_map(lift));
    let cells = rows.iter().take(ROWS_MAX).map(|row| {
        let conversions = html! {
            @if is_rate {
                (text::number(row.total)) " converted"
            }
        };
        let change = html! {
            @if row.lift.is_some() {
                (text::estimate(lift(row), text::lift))
            }
        };
        row![
            html! { strong { (label(row)) } },
            cx.variant_name(&row.variant),
            text::count(row.users.into()),
            ui::titled(format(row.mean.unwrap_or(f64::NAN)), conversions),
            change,
            axis.bar(lift(row), Tone::Info)
        ]
    });

    let headings = [
        heading,
        "Variant",
        "#Users",
        &format!("#{}", cx.metric_name(key_of(&metric.name))),
        "#Lift",
        "95% interval",
    ];

    html! {
        (axis.table(&headings, "95% interval", cells, ui::empty("Waiting for users", "The history holds no user who matches.")))
        @if rows.len() > ROWS_MAX {
            p.muted {
                (text::plural((rows.len() - ROWS_MAX) as u64, "more row"))
                " are not shown. Narrow the question to see them."
            }
        }
    }
}

/// The API's sentences for these two notes name options of the command line.
fn note_text(result: &v1::QueryResult, note: &v1::QueryNote) -> Html {
    match FindingId::of(&note.id) {
        Some(FindingId::Early) if result.interaction.is_none() => {
            html! {
                "Some users joined too recently for the metric's whole window. A variant that only makes people act sooner therefore looks better."
            }
        }
        Some(FindingId::NoInterval) => {
            html! {
                "Some groups have too few users for an interval of the lift. The CSV file has the interval of the difference."
            }
        }
        _ => ui::prose(&note.text),
    }
}

fn results(cx: &Context, metric: &v1::Metric, result: &v1::QueryResult) -> Html {
    html! {
        @if !result.complete {
            (ui::banner(Tone::Warning, "Some events are missing", ui::bullets(result.gaps.iter().map(|gap| &gap.text))))
        }
        @if let Some(whole) = &result.result {
            (effects::summary(&cx.names, whole, html! {}))
            (effects::details(cx, whole))
        } @else {
            (card("", html! {
                @for note in result.notes.iter().filter(|note| note.id == FindingId::Interaction) {
                    p { (ui::prose(&note.text)) }
                }
                (rows(cx, metric, &result.rows, "Group", |row| &row.segment))
                @if result.exploratory {
                    small {
                        "This question was chosen after the start. Confirm a finding with a new experiment before acting on it."
                    }
                }
                ul.bullets.muted {
                    @for note in result.notes.iter().filter(|note| note.id != FindingId::Interaction) {
                        li { (note_text(result, note)) }
                    }
                }
                (ui::csv_download(&format!("{}-breakdown", cx.key()), &sheet::of_query(result, false)))
            }))
        }
        @if !result.steps.is_empty() {
            (card("Funnel steps", rows(cx, metric, &result.steps, "Step", |row| &row.step)))
        }
        @if result.result.is_some() || (cx.form.get("by") == Some("") && result.interaction.is_none()) {
            (over_time::daily_lift(cx, result))
        }
    }
}
