//! The advanced fields of an experiment's form: other metrics, audience, traffic and sample size.

use featureops_proto::internal::units::DAY_SECONDS;
use featureops_text::draft::{set_arms, set_policy};
use featureops_text::internal::ratio::window_owner;
use featureops_text::internal::result::planned_users;
use featureops_text::window::days_to_verdict;
use v1::bandit_settings::Algorithm;
use v1::experiment::Policy;

use crate::pages::prelude::*;
use crate::pages::{layers, metrics, segments};

/// By the name of the policy or, for a bandit, of its algorithm.
const POLICIES: [(&str, &str); 10] = [
    ("FIXED", "A/B test with a fixed split"),
    ("BALANCED", "Optimize, for an early result"),
    ("TREE", "Personalize with simple rules"),
    ("LINUCB", "Personalize with a linear model (LinUCB)"),
    ("GAUSSIAN_PROCESS", "Tune numbers, such as a discount"),
    ("THOMPSON", "Optimize with Thompson sampling"),
    ("TOP_TWO", "Optimize with top-two Thompson sampling"),
    ("UCB1", "Optimize with UCB1"),
    ("KL_UCB", "Optimize with KL-UCB"),
    ("EPSILON_GREEDY", "Optimize with epsilon-greedy"),
];
/// In basis points: the API's default cap on new variants, and none.
const DEFAULT_CAP: u32 = 2_000;
const NO_CAP: u32 = 10_000;
/// A field that tells a form with these fields from the short one.
pub const MARK: &str = "advanced";

fn policy_name(experiment: &v1::Experiment) -> &'static str {
    let algorithm = experiment
        .bandit
        .as_ref()
        .map(v1::BanditSettings::algorithm)
        .filter(|algorithm| *algorithm != Algorithm::Unspecified);
    algorithm.map_or(experiment.policy().as_str_name(), |algorithm| {
        algorithm.as_str_name()
    })
}

pub fn policy_label(experiment: &v1::Experiment) -> String {
    let name = policy_name(experiment);
    POLICIES
        .iter()
        .find(|(known, _)| *known == name)
        .map_or_else(|| text::label(name), |(_, label)| (*label).to_owned())
}

pub async fn fields(cx: &Context, flag: &v1::Flag, draft: &v1::Experiment) -> Result<Html> {
    let estimate = if cx.action() == "estimate" {
        estimate(cx, draft)
            .await
            .unwrap_or_else(|error| ui::error(&error))
    } else {
        html! {}
    };

    let audience = audience_fields(cx, draft).await?;
    let all = metrics::all(cx).await?;
    let keys = all.iter().map(|metric| key_of(&metric.name));
    let unlisted = draft
        .secondary_metrics
        .iter()
        .map(String::as_str)
        .filter(|secondary_metric| keys.clone().all(|key| key != *secondary_metric));

    Ok(html! {
        (hidden(MARK, "1"))
        (card("Other metrics", html! {
            fieldset.choices {
                legend { "Secondary metrics: harm to one makes the result mixed" }
                @for key in keys.clone().chain(unlisted) {
                    (cx.checkbox("secondary", key, &cx.metric_name(key), draft.secondary_metrics.iter().any(|secondary_metric| secondary_metric == key)))
                }
            }
            (metrics::guardrail_choices(cx, &all, draft))
        }))
        (card("Audience", audience))
        (card("Variants and traffic", traffic_fields(cx, flag, draft)))
        (card("Sample size", html! {
            (cx.field("duration", "Enroll for (days)").kind("number").initial(Some(draft.duration_seconds as f64 / (DAY_SECONDS as f64)).filter(|days| *days > 0.0).map(|days| days.to_string()).unwrap_or_default()).example("No end").hint("With an end, one last look finds smaller effects than continuous looks do. It cannot be changed after the start."))
            p.muted {
                @match planned_users(draft) {
                    Some(users) => {
                        (text::plural(users, "user"))
                        " are planned. Enter a baseline to replace that with a new estimate."
                    }
                    None => "Optional. The result is valid whenever you look, without a planned size.",
                }
            }
            div.fields {
                (cx.field("baseline", "Baseline").kind("number").hint("Today's conversion rate in %, or the mean."))
                (cx.field("standard_deviation", "Standard deviation").kind("number").hint("Per user. Leave empty for a conversion rate."))
            }
            div.fields {
                (cx.field("effect", "Smallest lift to detect (%)").kind("number").initial(10))
                (cx.field("daily_users", "New users per day").kind("number"))
            }
            div.actions { button name="action" value="estimate" formnovalidate { "Estimate" } }
            (estimate)
        }))
    })
}

fn traffic_fields(cx: &Context, flag: &v1::Flag, draft: &v1::Experiment) -> Html {
    let bandit = draft.bandit.clone().unwrap_or_default();
    let control = draft.arms.first().map_or("", |arm| arm.variant.as_str());
    let is_new = draft.create_time.is_none();
    let cap = match (draft.policy(), draft.new_arm_cap_basis_points) {
        _ if is_new => None,
        (Policy::Fixed, Some(NO_CAP)) => None,
        (Policy::Fixed, None) => Some(DEFAULT_CAP),
        (_, cap) => cap,
    };

    let parameters: Vec<String> = bandit.parameters.iter().map(parameter_text).collect();

    // A ramp's steps have no fields here, so only a draft that is one already can stay one.
    let policies = is_new
        .then_some(("", "As chosen above"))
        .into_iter()
        .chain(POLICIES)
        .chain((draft.policy() == Policy::Ramp).then_some(("RAMP", "Ramp")));

    html! {
        div.fields {
            (cx.field("policy", "Method").initial(if is_new { "" } else { policy_name(draft) }).select(policies))
            (cx.field("control", "Control").initial(control).select(flag.variants.keys().map(|name| (name, cx.variant_name(name)))))
            (cx.field("cap", "Traffic to new variants (%)").kind("number").initial(cap.map(text::percent_field).unwrap_or_default()).example("Automatic").hint("At most. Automatic is no limit, or 20% if you choose another method than an A/B test here."))
        }
        fieldset.choices {
            legend { "Variants to include" }
            @for name in flag.variants.keys() {
                (cx.checkbox("arm", name, &cx.variant_name(name), draft.arms.iter().any(|arm| arm.variant == *name)))
            }
        }
        div data-check="split" aria-live="polite" { (starting_split(cx, &shown(cx, draft))) }
        div data-when="policy" data-is="TREE LINUCB" {
            (cx.field("attributes", "Attributes to personalize on").initial(bandit.attributes.join(", ")).example("country, device, visits"))
        }
        div data-when="policy" data-is="GAUSSIAN_PROCESS" {
            (cx.field("parameters", "Parameters").initial(parameters.join("\n")).example("discount 0.0 0.3\npage_size 10 50 integer").hint("One per line: name, minimum and maximum. Trials take the place of the variants above.").area())
        }
        (cx.field("dimensions", "Segment attributes").initial(draft.dimensions.join(", ")).example("country, plan").hint("Recorded for segment and uplift analysis. Categories only, never personal data."))
    }
}

/// The draft with the traffic fields that the form has sent.
pub fn shown(cx: &Context, draft: &v1::Experiment) -> v1::Experiment {
    if cx.posted && cx.form.get(MARK).is_some() {
        with_traffic(cx, draft.clone()).unwrap_or_default()
    } else {
        draft.clone()
    }
}

pub fn starting_split(cx: &Context, draft: &v1::Experiment) -> Html {
    let (variants, established): (Vec<_>, Vec<_>) = draft
        .arms
        .iter()
        .map(|arm| (cx.variant_name(&arm.variant), arm.established))
        .unzip();
    let is_plain = draft.policy() != Policy::Ramp
        && draft
            .bandit
            .as_ref()
            .is_none_or(|bandit| !bandit.is_contextual() && !bandit.is_search());
    let cap = draft.new_arm_cap_basis_points.unwrap_or(DEFAULT_CAP);
    let weights =
        featureops_proto::initial_weights(&established, draft.control_floor_basis_points, cap)
            .filter(|_| is_plain);
    html! {
        @if let Some(weights) = weights {
            (chart::split(&variants, &weights))
        }
    }
}

async fn audience_fields(cx: &Context, draft: &v1::Experiment) -> Result<Html> {
    let segments = segments::all(cx).await?;
    let (layers, mut holdouts) = layers::all(cx).await?;
    holdouts.retain(|holdout| {
        !holdout.everywhere
            || draft
                .holdouts
                .iter()
                .any(|holdout_key| holdout_key == key_of(&holdout.name))
    });

    let choices = |none: &'static str, names: Vec<&String>| {
        let keys = names
            .into_iter()
            .map(|name| (key_of(name).to_owned(), key_of(name).to_owned()));
        [(String::new(), none.to_owned())]
            .into_iter()
            .chain(keys)
            .collect::<Vec<_>>()
    };

    let layer_keys: Vec<&str> = layers.iter().map(|layer| key_of(&layer.name)).collect();
    let share = if draft.layer.is_empty() {
        NO_CAP / 2
    } else {
        draft.layer_share_basis_points
    };

    Ok(html! {
        div.fields {
            (cx.field("audience", "Who takes part").initial(&draft.audience).hint("A segment. Users who match one of the flag's rules never do.").select(choices("Everyone", segments.iter().map(|segment| &segment.name).collect())))
            (cx.field("unit", "Randomize by").initial(&draft.unit_attribute).example("The user's key").hint("An attribute such as accountId, so that its users get one variant."))
        }
        @if !layers.is_empty() {
            div.fields {
                (cx.field("layer", "Layer").initial(&draft.layer).select(choices("None", layers.iter().map(|layer| &layer.name).collect())))
                div data-when="layer" data-is=(layer_keys.join(" ")) {
                    (cx.field("layer_share", "Share of the layer (%)").kind("number").initial(text::percent_field(share)))
                }
            }
        }
        @if !segments.is_empty() {
            (super::adjust::excluded_segments(cx, draft, &segments))
        }
        @if !holdouts.is_empty() {
            fieldset.choices {
                legend { "Holdouts" }
                @for key in holdouts.iter().map(|holdout| key_of(&holdout.name)) {
                    (cx.checkbox("holdout", key, key, draft.holdouts.iter().any(|holdout_key| holdout_key == key)))
                }
            }
        }
    })
}

/// In basis points; `None` leaves it to the API.
fn cap(cx: &Context) -> Result<Option<u32>> {
    Ok(cx
        .form
        .number("cap")?
        .map(basis_points)
        .or_else(|| matches!(cx.form.raw("policy"), "" | "FIXED").then_some(NO_CAP)))
}

/// Control first.
fn variants(cx: &Context) -> Vec<&str> {
    let control = cx.form.raw("control");
    let others = cx
        .form
        .all("arm")
        .iter()
        .map(String::as_str)
        .filter(|arm| *arm != control);
    [control].into_iter().chain(others).collect()
}

async fn sample_size(cx: &Context) -> Result<Option<u64>> {
    let Some(baseline) = cx.form.number("baseline")? else {
        return Ok(None);
    };
    let standard_deviation = cx.form.number("standard_deviation")?;
    let request = v1::GetSampleSizeRequest {
        parent: cx.parent(),
        baseline: if standard_deviation.is_some() {
            baseline
        } else {
            baseline / 100.0
        },
        standard_deviation,
        minimum_effect: cx.form.number("effect")?.unwrap_or_default() / 100.0,
        arms: variants(cx).len() as u32,
        new_arm_cap: f64::from(cap(cx)?.unwrap_or(DEFAULT_CAP)) / 10_000.0,
    };
    Ok(Some(cx.read(request).await?.users))
}

async fn estimate(cx: &Context, draft: &v1::Experiment) -> Result<Html> {
    let users = sample_size(cx)
        .await?
        .ok_or_else(|| Status::invalid_argument("Enter a baseline to estimate the sample size."))?;
    let all = metrics::all(cx).await?;
    let key = cx.form.text("metric");
    let metric = all.iter().find(|metric| key_of(&metric.name) == key);
    let metric = metric
        .map(|metric| window_owner(metric, &all).clone())
        .unwrap_or_default();

    let days = cx
        .form
        .number("daily_users")?
        .filter(|daily| *daily > 0.0)
        .map(|daily| {
            let enrollment = users as f64 / daily;
            [
                enrollment,
                days_to_verdict(enrollment, &metric, draft.min_duration_seconds),
            ]
            .map(|days| days.ceil() as u64)
        });

    Ok(html! {
        div #review .banner.info tabindex="-1" {
            h3 {
                "About " (text::plural(users, "user"))
                @if let Some([_, total]) = days {
                    ", or " (text::plural(total, "day"))
                }
            }
            @if let Some([enrollment, _]) = days {
                p {
                    "Enrolling them takes " (text::plural(enrollment, "day"))
                    ". The rest is the wait for the metric's window."
                }
            }
            p { "For 80% power at a 5% error rate with a fixed split, however often you check the results." }
        }
    })
}

/// The checked boxes of a list. Those that were checked before keep their order.
fn checked(cx: &Context, name: &str, stored: &[String]) -> Vec<String> {
    let mut checked = cx.form.all(name).to_vec();
    checked.sort_by_key(|key| {
        stored
            .iter()
            .position(|known| known == key)
            .unwrap_or(usize::MAX)
    });
    checked
}

/// The draft with the form's fields. Everything else stays, including the options of guardrails and arms that remain.
pub async fn submitted(cx: &Context, mut draft: v1::Experiment) -> Result<v1::Experiment> {
    draft.secondary_metrics = checked(cx, "secondary", &draft.secondary_metrics);
    draft
        .secondary_metrics
        .retain(|key| *key != draft.primary_metric && !cx.form.all("guardrail").contains(key));
    draft.audience = cx.form.text("audience");
    draft.unit_attribute = cx.form.text("unit");
    draft.layer = cx.form.text("layer");
    draft.excluded_segments = checked(cx, "excluded", &draft.excluded_segments);
    draft.holdouts = checked(cx, "holdout", &draft.holdouts);
    draft.layer_share_basis_points = cx
        .form
        .number("layer_share")?
        .filter(|_| !draft.layer.is_empty())
        .map_or(0, basis_points);

    draft.dimensions = cx.form.list("dimensions");
    draft.duration_seconds = cx
        .form
        .number("duration")?
        .map_or(0, |days| (days * (DAY_SECONDS as f64)).round() as i64);

    draft.planned_units = sample_size(cx).await?.unwrap_or(draft.planned_units);

    let mut chosen = metrics::chosen_guardrails(cx);
    draft.guardrails.retain(|known| {
        chosen
            .iter()
            .any(|chosen_guardrail| chosen_guardrail.metric == known.metric)
    });

    chosen.retain(|chosen_guardrail| {
        draft
            .guardrails
            .iter()
            .all(|known| known.metric != chosen_guardrail.metric)
    });

    draft.guardrails.extend(chosen);
    with_traffic(cx, draft)
}

fn with_traffic(cx: &Context, mut draft: v1::Experiment) -> Result<v1::Experiment> {
    // The field shows the default cap of a stored A/B test that has none of its own.
    let cap = cap(cx)?;
    let keeps_default = draft.create_time.is_some() && draft.new_arm_cap_basis_points.is_none();
    if !(keeps_default && cap == Some(DEFAULT_CAP)) {
        draft.new_arm_cap_basis_points = cap;
    }

    // An even split needs no cap. With one, or with another policy, the variants are new until they have proven themselves.
    if draft.create_time.is_none()
        && (draft.new_arm_cap_basis_points != Some(NO_CAP)
            || !matches!(cx.form.raw("policy"), "" | "FIXED"))
    {
        draft.arms.clear();
    }

    let mut variants = variants(cx);
    if let Some((_, treatments)) = variants.split_first_mut() {
        treatments.sort_by_key(|variant| {
            draft
                .arms
                .iter()
                .position(|arm| arm.variant == *variant)
                .unwrap_or(usize::MAX)
        });
    }

    set_arms(&mut draft, variants);

    let name = cx.form.raw("policy");
    if name.is_empty() {
        return Ok(draft);
    }
    let policy = Policy::from_str_name(name).unwrap_or(Policy::Thompson);
    set_policy(
        &mut draft,
        policy,
        Algorithm::from_str_name(name).unwrap_or_default(),
    );

    match &mut draft.bandit {
        Some(bandit) if bandit.is_contextual() => bandit.attributes = cx.form.list("attributes"),
        Some(bandit) if bandit.is_search() => {
            bandit.parameters = cx
                .form
                .text("parameters")
                .lines()
                .map(parameter)
                .collect::<Result<_>>()?;

            draft.arms.truncate(1);
        }
        _ => {}
    }

    Ok(draft)
}

fn parameter_text(parameter: &v1::BanditParameter) -> String {
    let v1::BanditParameter {
        name,
        min,
        max,
        integer,
        ..
    } = parameter;
    format!(
        "{name} {min} {max}{}",
        if *integer { " integer" } else { "" }
    )
}

fn parameter(line: &str) -> Result<v1::BanditParameter> {
    let words: Vec<&str> = line.split_whitespace().collect();
    if let [name, min, max] | [name, min, max, "integer"] = words.as_slice()
        && let (Ok(min), Ok(max)) = (min.parse(), max.parse())
    {
        return Ok(v1::BanditParameter {
            name: (*name).to_owned(),
            min,
            max,
            integer: words.len() == 4,
            ..Default::default()
        });
    }
    Err(Status::invalid_argument(format!(
        "Write the parameter '{line}' as name, minimum and maximum, as: discount 0 0.3"
    )))
}
