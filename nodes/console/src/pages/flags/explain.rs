//! Why a user gets a variant. The form is posted, which keeps user data out of URLs.

use std::collections::BTreeSet;

use prost_types::Struct;

use crate::pages::conditions::offers;
use crate::pages::prelude::*;
use crate::pages::segments;

const RULES_MAX: usize = 5;
const OVERRIDE_STEP: &str = "forced";

pub fn show(cx: &Context) -> Html {
    card("Why does this user get this?", cx.post(html! {
        (cx.field("user", "User key").example("user-1"))
        (cx.field("attributes", "Attributes").example("country = DE").hint("One on each line, or a JSON object. A test records no exposure.").area())
        (cx.deferred(&format!("attributes/{}", cx.key()), html! {}))
        div.actions { (submit("explain", "Explain", "primary")) }
    }))
}

/// The attributes that the flag's rules or their segments read, and that the context lacks.
async fn missing_attributes(
    cx: &Context,
    flag: &v1::Flag,
    context: &Struct,
) -> Result<Vec<String>> {
    let segments = segments::all(cx).await?;
    let conditions = flag.rules.iter().flat_map(|rule| &rule.conditions);
    let attributes: BTreeSet<&str> = offers::reached(conditions, &segments)
        .into_iter()
        .map(|condition| condition.attribute.as_str())
        .collect();

    // A dot may descend into an object.
    let is_given = |name: &str| {
        context.fields.contains_key(name)
            || name
                .split_once('.')
                .is_some_and(|(outer, _)| context.fields.contains_key(outer))
    };
    Ok(attributes
        .into_iter()
        .filter(|name| !name.is_empty() && !is_given(name))
        .map(str::to_owned)
        .collect())
}

fn has_matched(steps: &[v1::ExplainStep], subject: &str) -> bool {
    steps
        .iter()
        .any(|step| step.matched && step.subject == subject)
}

/// The step that decided, as a sentence. Empty if only the steps can tell.
fn cause(flag: &v1::Flag, steps: &[v1::ExplainStep], evaluation: &v1::EvaluateResponse) -> String {
    let rule = flag
        .rules
        .iter()
        .enumerate()
        .find(|(_, rule)| has_matched(steps, &format!("rule {}", rule.id)));

    match rule {
        _ if !evaluation.error_message.is_empty() => {
            ui::problem::finished(&evaluation.error_message)
        }
        _ if flag.trip.iter().any(super::kill_switch::is_used) => {
            "The kill switch is on, so everyone gets the safe variant.".to_owned()
        }
        _ if flag.trip.is_some() => {
            "The flag is rolled back, so everyone gets its safe variant.".to_owned()
        }
        _ if flag.disabled => "The flag is off.".to_owned(),
        _ if has_matched(steps, OVERRIDE_STEP) => "The user has an override.".to_owned(),
        _ if !flag.prerequisites.is_empty() || !flag.targeting.is_empty() => String::new(),
        Some((index, rule)) => format!("Rule {} matches: {}.", index + 1, words::rule(rule)),
        None if flag.allocation.is_some() => {
            "No rule matches, and an experiment is running on the flag.".to_owned()
        }
        None if flag.rules.is_empty() => {
            "The flag has no rules, so everyone gets its default.".to_owned()
        }
        None => {
            let rules = Cut::new(&flag.rules, RULES_MAX).map(words::rule);
            format!(
                "No rule matches. Values must be written as in the rules, capitals too: {}.",
                rules.joined("; ")
            )
        }
    }
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let context = cx.form.user_context()?;
    let flag = cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await?;
    let request = v1::ExplainRequest {
        environment: cx.parent(),
        flag: cx.key().to_owned(),
        context: Some(context.clone()),
    };
    let response = cx.read(request).await?;

    let is_overridden = has_matched(&response.steps, OVERRIDE_STEP);
    let rules_apply = flag.trip.is_none() && !flag.disabled && !is_overridden;
    let missing = if rules_apply {
        missing_attributes(cx, &flag, &context).await?
    } else {
        Vec::new()
    };

    let evaluation = response.evaluation.unwrap_or_default();
    let served = evaluation.variant.as_ref().map_or_else(
        || "the fallback value in your code".to_owned(),
        |variant| names::of_variant(&flag, variant),
    );

    let title = match missing.as_slice() {
        [] => format!("This user gets {served}"),
        names => format!(
            "This user gets {served}, if they have no {}",
            names.join(" and no ")
        ),
    };
    let steps = response.steps.iter().map(|step| {
        let matched = if step.matched {
            ui::badge(Tone::Good, "Yes")
        } else {
            ui::badge(Tone::Neutral, "No")
        };
        row![step.subject, step.finding, matched]
    });

    Ok(Outcome::Show(card(
        &title,
        html! {
            p { (cause(&flag, &response.steps, &evaluation)) }
            @if let Some(first) = missing.first() {
                p.banner.warning {
                    "The flag's rules read " (missing.join(" and "))
                    ", which you did not enter. featureops does not look users up, so the real user may get another variant. "
                    "Add a line such as " (ui::chip(&format!("{first} = …"))) " under Attributes."
                }
            }
            dl.facts {
                (fact("Value", ui::chip(&evaluation.value.as_ref().map(text::value_text).unwrap_or_default())))
            }
            (ui::method("Every step of the evaluation", table(&["Step", "Finding", "Matched"], steps, "")))
        },
    )))
}
