//! Automatic decisions: their evidence, approval, rejection and reversal.

use featureops_text::internal::variant;
use featureops_text::stored;
use v1::GuardAction;
use v1::decision::{Action, Status as State};

use super::experiments::{effects, shipping};
use super::guardrails;
use crate::pages::prelude::*;

pub fn headline(cx: &Context, decision: &v1::Decision) -> String {
    let flag = cx.flag_name(&decision.flag);
    let variant = cx.variant_name(&decision.variant);
    match (
        decision.action(),
        decision.guard.as_ref().map(v1::GuardDecision::action),
    ) {
        (Action::Trip, _) => format!("Roll back {flag}"),
        (Action::Promote, _) => format!("Ship {variant} on {flag}"),
        (Action::Stop, _) => format!("End the experiment on {flag} without a winner"),
        _ if decision.guard.as_ref().is_some_and(|guard| guard.advance) => {
            format!("Advance the rollout of {flag}")
        }
        (_, Some(GuardAction::Unspecified)) => format!("Resume the rollout of {flag}"),
        (_, Some(GuardAction::Hold)) => format!("Pause traffic increases of {flag}"),
        (_, Some(GuardAction::StepDown)) => format!("Reduce the traffic of {flag}"),
        (_, Some(GuardAction::RemoveArm)) => format!("Remove {variant} from {flag}"),
        _ => format!("Shift traffic on {flag}"),
    }
}

/// A guardrail's reason is written from its finding, so that its figures have units.
pub fn reason(cx: &Context, decision: &v1::Decision) -> String {
    use featureops_guard::report::plain_readings as wording;
    let guard = decision
        .guard
        .as_ref()
        .filter(|guard| guard.action() > GuardAction::Hold);
    let finding = guard.and_then(|guard| wording::leading(&guard.findings));
    let has_generated_variants = variants(decision)
        .iter()
        .any(|variant| variant::is_generated(variant));

    match (finding, decision.action()) {
        (Some(finding), _) => {
            let named = wording::named_reading(finding, &|key| metric_label(cx, key));
            format!("{}.", text::capitalized(&wording::finding(&named)))
        }
        // The recorded reason names such variants by their keys. The decision's page has it under the method.
        (None, Action::Promote) if has_generated_variants => "It won its experiment.".to_owned(),
        (None, Action::Reallocate) if has_generated_variants && decision.guard.is_none() => {
            "Traffic follows the results so far.".to_owned()
        }
        (None, _) => ui::problem::finished(&recorded(cx, decision, &decision.reason)),
    }
}

/// What a guardrail's sentences call a metric.
pub fn metric_label(cx: &Context, key: &str) -> String {
    featureops_guard::report::plain_readings::with_unit(&cx.metric_name(key), &cx.names.unit(key))
}

/// One of the decision's recorded sentences, with the names and units of its metrics.
fn recorded(cx: &Context, decision: &v1::Decision, sentence: &str) -> String {
    let amount = |key: &str, value: f64| {
        let mut metrics = decision.inputs.iter().flat_map(|inputs| &inputs.metrics);
        if metrics
            .any(|metric| metric.metric == key && metric.kind() == v1::metric::Kind::Proportion)
        {
            text::measured_share(value)
        } else {
            cx.amount(key, value)
        }
    };
    let words = stored::MetricWords {
        name: &|key| cx.metric_name(key),
        amount: &amount,
    };
    stored::display_with(sentence, words)
}

/// `ln_evidence.on` becomes `Ln evidence: on`.
fn statistic_name(cx: &Context, name: &str) -> String {
    match name.split_once('.') {
        Some((statistic, subject)) => format!(
            "{}: {}",
            text::label(statistic),
            cx.metric_name(&cx.variant_name(subject))
        ),
        None => text::label(name),
    }
}

/// A bar of the decision's variants with these weights.
pub fn split(cx: &Context, decision: &v1::Decision, weights: &[u32]) -> Html {
    let variants: Vec<String> = variants(decision)
        .iter()
        .map(|variant| cx.variant_name(variant))
        .collect();
    chart::split(&variants, weights)
}

fn variants(decision: &v1::Decision) -> Vec<String> {
    let guarded = decision
        .guard
        .iter()
        .flat_map(|guard| &guard.inputs)
        .flat_map(|inputs| &inputs.arms)
        .map(|arm| &arm.variant);
    decision
        .inputs
        .iter()
        .flat_map(|inputs| &inputs.arms)
        .map(|arm| &arm.variant)
        .chain(guarded)
        .cloned()
        .collect()
}

pub async fn show(cx: &Context) -> Result<Page> {
    let decision = cx
        .read(v1::GetDecisionRequest {
            name: cx.resource(),
        })
        .await?;

    cx.read_flag_names(vec![&decision.flag]).await?;
    let limit = shipping::promotion_limit(cx, &decision).await?;
    let result = shipping::proposed_result(cx, &decision).await?;
    let record = card(
        "Record",
        html! {
            dl.facts {
                (fact("Flag", cx.link("flags", &decision.flag)))
                (fact("Experiment", cx.link("experiments", &decision.experiment)))
                (fact("Made by", text::author(decision.principal.as_ref())))
                (fact("Autonomy", text::autonomy(decision.autonomy)))
                @if let Some(person) = &decision.resolved_by {
                    (fact("Resolved by", ui::titled(text::author(Some(person)), cx.time(decision.resolve_time))))
                }
                (fact("Note", &decision.resolve_note))
            }
            (cx.post(submit("replay", "Verify by replay", "")))
        },
    );

    Ok(Page::new(
        &headline(cx, &decision),
        html! {
            @if let Some(point) = &limit {
                (shipping::notice(point))
            }
            @if let Some(result) = &result {
                (shipping::caution(cx, result, &decision.variant))
                (effects::details(cx, result))
            }
            div.columns.with-aside { div.stack { (evidence(cx, &decision)) } (record) }
        },
    )
    .status(ui::state(decision.status().as_str_name()))
    .summary(html! { "Decision " (cx.key()) ", " (cx.time(decision.time)) })
    .actions(actions(cx, &decision))
    .live())
}

pub fn actions(cx: &Context, decision: &v1::Decision) -> Html {
    html! {
        @if cx.may(Role::Approve) {
            @match decision.status() {
                State::Proposed => {
                    (cx.confirm("reject", "Reject", "", html! { (cx.field("note", "Note")) }))
                    (cx.post(submit("approve", "Approve", "primary")))
                },
                State::Applied if can_be_reverted(decision) => {
                    @if decision.resolved_by.is_none() && decision.action() != v1::decision::Action::Trip && decision.guard.is_none() {
                        small { "After a revert, this flag's automation asks for approval before it acts." }
                    }
                    (cx.post(submit("revert", "Revert", "danger")))
                },
                _ => {},
            }
        }
    }
}

/// The traffic before and after a decision. Empty if it moves none.
pub fn traffic(cx: &Context, decision: &v1::Decision) -> Html {
    html! {
        @for (label, weights) in [("Before", &decision.weights_before), ("After", &decision.weights_after)] {
            @if !weights.is_empty() && !decision.weights_after.is_empty() {
                div { small { (label) } (split(cx, decision, weights)) }
            }
        }
    }
}

fn evidence(cx: &Context, decision: &v1::Decision) -> Html {
    let numbers = |heading, numbers: &[v1::Number]| {
        let rows = numbers.iter().map(|number| {
            let (name, format): (_, fn(f64) -> String) =
                match number.name.strip_suffix("_basis_points") {
                    Some(name) => (name, |points| text::measured_share(points / 10_000.0)),
                    None => (number.name.as_str(), text::number),
                };

            row![
                statistic_name(cx, name),
                number
                    .value
                    .parse()
                    .map_or_else(|_| number.value.clone(), format)
            ]
        });

        table(&[heading, "#Value"], rows, "")
    };

    let sentences = decision
        .narrative
        .iter()
        .map(|sentence| &sentence.text)
        .filter(|text| **text != decision.reason);
    let bounds: Vec<String> = decision
        .bounds
        .iter()
        .map(|bound| stored::display(bound))
        .collect();
    let alternatives: Vec<String> = decision
        .alternatives
        .iter()
        .map(|other| stored::display(&other.reason))
        .collect();

    html! {
        (card("Why", html! {
            p.lead { (reason(cx, decision)) }
            (variant_statistics(cx, decision))
            @if let Some(guard) = &decision.guard {
                (guardrails::readings(cx, &guard.findings))
            }
        }))
        @if !decision.weights_after.is_empty() {
            (card("Traffic", traffic(cx, decision)))
        }
        @if let Some(guard) = &decision.guard {
            (guardrails::evidence_chart(cx, guard))
        }
        (card("", ui::method("How it was decided", html! {
            p { "The policy " (decision.policy) " recorded this:" }
            ul.bullets.recorded {
                li { (recorded(cx, decision, &decision.reason)) }
                @for sentence in sentences {
                    li { (text::rounded(&recorded(cx, decision, sentence))) }
                }
            }
            @if !bounds.is_empty() {
                h3 { "Limits that applied" }
                (ui::bullets(&bounds))
            }
            @if !alternatives.is_empty() {
                h3 { "Alternatives considered" }
                (ui::bullets(&alternatives))
            }
            (numbers("Statistic", &decision.statistics))
            (numbers("Threshold", &decision.thresholds))
        })))
    }
}

/// The main statistics, which are recorded as `NAME.VARIANT`, with one row per variant.
fn variant_statistics(cx: &Context, decision: &v1::Decision) -> Html {
    let primary = decision
        .inputs
        .iter()
        .flat_map(|inputs| &inputs.metrics)
        .next();

    let key = primary.map_or("", |metric| metric.metric.as_str());
    let is_rate = primary.is_some_and(|metric| metric.kind() == v1::metric::Kind::Proportion);
    let value_text = |value: f64| {
        if is_rate {
            text::measured_share(value)
        } else {
            cx.amount(key, value)
        }
    };
    let difference_text = |value: f64| {
        if is_rate {
            text::points(value)
        } else {
            cx.amount(key, value)
        }
    };

    let rows = variants(decision)
        .into_iter()
        .enumerate()
        .filter_map(|(index, variant)| {
            let value = |statistic: &str| {
                let name = format!("{statistic}.{variant}");
                let number = decision
                    .statistics
                    .iter()
                    .find(|number| number.name == name);

                number
                    .and_then(|number| number.value.parse::<f64>().ok())
                    .unwrap_or(f64::NAN)
            };

            let users = value("units");
            let mean = value("mean");
            let best = value("p_best");
            (users.is_finite() || mean.is_finite()).then(|| {
                row![
                    chart::swatch(index, &cx.variant_name(&variant)),
                    text::number(users),
                    value_text(mean),
                    text::estimate(["lower", "difference", "upper"].map(value), difference_text),
                    chart::meter(best, &text::probability(best))
                ]
            })
        });

    table(
        &[
            "Variant",
            "#Users",
            &format!("#{}", cx.metric_name(key)),
            "#Difference from control",
            "Chance of being best",
        ],
        rows,
        "",
    )
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let note = cx.form.text("note");
    match cx.action() {
        "approve" => {
            cx.save(
                v1::ApproveDecisionRequest {
                    name,
                    note,
                    ..Default::default()
                },
                "Decision approved",
            )
            .await
        }
        "reject" => {
            cx.save(
                v1::RejectDecisionRequest {
                    name,
                    note,
                    ..Default::default()
                },
                "Decision rejected",
            )
            .await
        }
        "revert" => {
            let reason = if note.is_empty() {
                "Revert a decision".to_owned()
            } else {
                note.clone()
            };

            let revert = Operation::RevertDecision(v1::RevertDecisionRequest {
                name,
                note,
                ..Default::default()
            });

            super::changes::submit::direct_or_request(cx, revert, &reason, "Decision reverted")
                .await
        }
        "replay" => {
            let replay = cx.read(v1::ReplayDecisionRequest { name }).await?;
            Ok(Outcome::Show(
                match (replay.unavailable.as_str(), replay.same) {
                    ("", true) => ui::banner(
                        Tone::Good,
                        "The replay matches",
                        "The recorded inputs give exactly this decision.",
                    ),
                    ("", false) => ui::banner(
                        Tone::Bad,
                        "The replay differs",
                        "The recorded inputs now give another decision. Tell whoever operates featureops.",
                    ),
                    (reason, _) => {
                        ui::banner(Tone::Neutral, "This decision cannot be replayed", reason)
                    }
                },
            ))
        }
        _ => unknown_action(),
    }
}

/// Neither a stopped experiment nor a completed rollout can run again. A completion is the advance that changes no rule.
fn can_be_reverted(decision: &v1::Decision) -> bool {
    let mut guard = decision.guard.iter();
    decision.action() != Action::Stop
        && !guard.any(|guard| guard.advance && guard.rules_before.is_empty())
}
