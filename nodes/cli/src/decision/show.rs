//! Renders a decision record for `decision show` and `decision explain`.

use featureops_proto::v1;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::principal_text;
use featureops_text::format::{
    count_text, key_of, number_text, percent_text, plural, share_text, word_of,
};
use featureops_text::span::moment_text;
use featureops_text::stored;

use crate::autonomy::level_text;

pub(super) fn status_of(decision: &v1::Decision) -> (String, Tone) {
    use v1::decision::Status as S;
    let tone = match decision.status() {
        S::Proposed => Tone::Warn,
        S::Applied => Tone::Good,
        S::Reverted => Tone::Bad,
        S::Unspecified | S::Shadow | S::Rejected | S::Superseded => Tone::Faint,
    };
    (word_of(decision.status().as_str_name(), "STATUS_"), tone)
}

/// The act in a phrase: `reallocate off 75% → 60%, on 25% → 40%`.
pub(super) fn headline(decision: &v1::Decision) -> String {
    use v1::decision::Action;
    match decision.action() {
        _ if decision.guard.is_some() => decision.reason.clone(),
        Action::Trip => {
            // An alarm is about the whole flag, a guardrail about one arm.
            let what = if decision.variant.is_empty() {
                key_of(&decision.flag)
            } else {
                &decision.variant
            };

            format!("trip {what}: {}", stored::display(&decision.reason))
        }
        Action::Promote => format!("promote {}", decision.variant),
        Action::Stop => format!("stop the experiment: {}", decision.reason),
        Action::Reallocate
            if decision.policy == featureops_decision::policies::promotion::POLICY =>
        {
            decision.reason.clone()
        }
        // These change a model or the values on trial, which the weights do not show.
        Action::Reallocate
            if matches!(
                decision.policy.split_once('/'),
                Some(("gp" | "tree" | "linucb", _))
            ) =>
        {
            decision.reason.clone()
        }
        Action::Reallocate | Action::Unspecified => {
            let moves: Vec<String> = arm_names(decision)
                .iter()
                .enumerate()
                .map(|(place, arm)| {
                    let at = |weights: &[u32]| {
                        weights
                            .get(place)
                            .map_or_else(|| "-".to_owned(), |weight| share_text(*weight))
                    };

                    format!(
                        "{arm} {} → {}",
                        at(&decision.weights_before),
                        at(&decision.weights_after)
                    )
                })
                .collect();

            format!("reallocate {}", moves.join(", "))
        }
    }
}

/// A recorded number that the facts and the narrative already give as a percentage.
const MOVED: &str = "traffic_moved_basis_points";

/// The arms' variants, or their numbers where the record has no inputs.
fn arm_names(decision: &v1::Decision) -> Vec<String> {
    if let Some(inputs) = decision
        .guard
        .as_ref()
        .and_then(|guard| guard.inputs.as_ref())
    {
        return inputs.arms.iter().map(|arm| arm.variant.clone()).collect();
    }
    match &decision.inputs {
        Some(inputs) if !inputs.arms.is_empty() => {
            inputs.arms.iter().map(|arm| arm.variant.clone()).collect()
        }
        _ => (0..decision.weights_after.len())
            .map(|place| format!("variant {place}"))
            .collect(),
    }
}

pub(super) fn describe(page: &mut Page, decision: &v1::Decision) {
    let number = key_of(&decision.name);
    let (status, tone) = status_of(decision);
    page.line(
        tone,
        format!("decision {number} is {status}: {}", headline(decision)),
    );

    let expected =
        decision
            .expected_effect
            .as_ref()
            .map(|effect| match effect.value.parse::<f64>() {
                Ok(relative) => format!(
                    "{} relative lift in the primary metric",
                    percent_text(relative)
                ),
                Err(_) => effect.value.clone(),
            });

    let policy = if decision.engine.is_empty() {
        decision.policy.clone()
    } else {
        format!(
            "{}, engine {}, seed {}",
            decision.policy, decision.engine, decision.seed
        )
    };

    let moved = match decision.traffic_moved_basis_points {
        0 => String::new(),
        moved => share_text(moved),
    };

    page.facts([
        ("flag", key_of(&decision.flag).to_owned()),
        ("experiment", key_of(&decision.experiment).to_owned()),
        (
            "made",
            format!(
                "{} by {}",
                moment_text(decision.time.as_ref()),
                principal_text(decision.principal.as_ref())
            ),
        ),
        ("policy", policy),
        ("autonomy", level_text(decision.autonomy()).to_owned()),
        ("reason", stored::display(&decision.reason)),
        ("expected effect", expected.unwrap_or_default()),
        ("traffic moved", moved),
    ]);

    page.section(
        "Why",
        Tone::Plain,
        decision.narrative.iter().map(|sentence| {
            let hint = stored::hint(&sentence.text).unwrap_or_default();
            featureops_text::internal::hints::join(&stored::display(&sentence.text), &hint)
        }),
    );

    allocation(page, decision);
    numbers(page, "Numbers", &decision.statistics);
    numbers(page, "Thresholds", &decision.thresholds);
    let bounds = decision
        .bounds
        .iter()
        .map(|bound| format!("- {}", stored::display(bound)));

    page.section("Limits that applied", Tone::Plain, bounds);
    page.list_under(
        "Alternatives considered",
        &decision.alternatives,
        |alternative| {
            let weights: Vec<String> = alternative
                .weights
                .iter()
                .map(|weight| share_text(*weight))
                .collect();

            [
                ("WEIGHTS", Cell::new(weights.join(" / "))),
                ("WHY NOT", Cell::new(stored::display(&alternative.reason))),
            ]
        },
    );

    page.heading("What you can do");
    way_back(page, decision, number);
}

fn allocation(page: &mut Page, decision: &v1::Decision) {
    if decision.weights_after.is_empty() {
        return;
    }
    page.heading("Traffic");
    let at = |weights: &[u32], place: usize| {
        Cell::number(
            weights
                .get(place)
                .map_or_else(|| "-".to_owned(), |weight| share_text(*weight)),
        )
    };

    page.list(
        arm_names(decision).into_iter().enumerate(),
        "",
        |(place, arm)| {
            [
                ("VARIANT", Cell::new(arm)),
                ("BEFORE", at(&decision.weights_before, place)),
                ("DECIDED", at(&decision.weights_after, place)),
                ("APPLIED", at(&decision.weights_applied, place)),
            ]
        },
    );
}

/// Names that end alike and differ in `lower`/`upper` are one interval to a reader.
fn numbers(page: &mut Page, heading: &str, numbers: &[v1::Number]) {
    if numbers.is_empty() {
        return;
    }
    page.heading(heading);
    let value_of = |name: &str| {
        numbers
            .iter()
            .find(|number| number.name == name)
            .map(|number| short(&number.value))
    };

    let mut rows = Vec::new();
    for number in numbers.iter().filter(|number| number.name != MOVED) {
        if number.name.contains("upper")
            && value_of(&number.name.replace("upper", "lower")).is_some()
        {
            // Shown with its lower end.
            continue;
        }

        match number
            .name
            .contains("lower")
            .then(|| value_of(&number.name.replace("lower", "upper")))
            .flatten()
        {
            Some(upper) => {
                let name = number.name.replace("lower", "interval");
                rows.push(vec![
                    Cell::new(name),
                    Cell::number(format!("[{}, {upper}]", short(&number.value))),
                ]);
            }
            None => rows.push(vec![
                Cell::new(&number.name),
                Cell::number(short(&number.value)),
            ]),
        }
    }

    page.table(&["NAME", "VALUE"], rows, "");
}

/// Four significant digits. JSON output has the ten that replay uses.
fn short(value: &str) -> String {
    value.parse::<f64>().map_or_else(
        |_| value.to_owned(),
        |value| featureops_text::format::digits(value, 4),
    )
}

fn way_back(page: &mut Page, decision: &v1::Decision, number: &str) {
    use v1::decision::Status as S;
    match decision.status() {
        S::Proposed => {
            page.line(
                Tone::Plain,
                format!("apply it:     featureops decision approve {number} --note ..."),
            );

            page.line(
                Tone::Plain,
                format!("reject it:    featureops decision reject {number} --note ..."),
            );
        }
        S::Applied if decision.action() == v1::decision::Action::Stop => {
            page.line(
                Tone::Plain,
                format!(
                    "test again:   featureops experiment run {} ...",
                    key_of(&decision.flag)
                ),
            );
        }
        // A rollout's completion changes no rule, and cannot be reverted.
        S::Applied
            if decision
                .guard
                .iter()
                .any(|guard| guard.advance && guard.rules_before.is_empty()) => {}
        S::Applied => {
            let restores = match &decision.inverse {
                Some(inverse) if inverse.resume => "resumes the flag".to_owned(),
                Some(v1::Inverse {
                    default_variant: Some(variant),
                    ..
                }) => {
                    format!("makes {variant} the default again")
                }
                Some(_) if decision.guard.is_some() => {
                    "restores the shares and ends the hold".to_owned()
                }
                Some(_) => "restores the previous traffic split and policy state".to_owned(),
                None => "restores the previous state".to_owned(),
            };

            page.line(
                Tone::Plain,
                format!(
                    "revert it:    featureops decision revert {number} --note ...  ({restores})"
                ),
            );
        }
        S::Unspecified | S::Shadow | S::Rejected | S::Reverted | S::Superseded => {
            let by = decision.resolved_by.as_ref().map(|by| {
                format!(
                    ", by {} at {}",
                    principal_text(Some(by)),
                    moment_text(decision.resolve_time.as_ref())
                )
            });

            let (status, _) = status_of(decision);
            page.line(
                Tone::Plain,
                format!("nothing: it is {status}{}", by.unwrap_or_default()),
            );

            if !decision.resolve_note.is_empty() {
                page.line(Tone::Plain, format!("note: {}", decision.resolve_note));
            }
        }
    }

    page.line(
        Tone::Plain,
        format!("check it:     featureops decision explain {number}; featureops decision replay {number}"),
    );
}

pub(super) fn explain(page: &mut Page, decision: &v1::Decision) {
    page.line(
        Tone::Strong,
        format!(
            "decision {}: {}",
            key_of(&decision.name),
            headline(decision)
        ),
    );

    let all: Vec<&v1::Number> = decision
        .statistics
        .iter()
        .chain(&decision.thresholds)
        .chain(&decision.expected_effect)
        .collect();

    page.heading("Reasons and supporting statistics");
    for sentence in &decision.narrative {
        page.line(Tone::Plain, stored::display(&sentence.text));
        for name in sentence.numbers.iter().filter(|name| *name != MOVED) {
            let number = all.iter().find(|number| &number.name == name);
            let value = number.map_or_else(
                || "(not in the record)".to_owned(),
                |number| short(&number.value),
            );

            page.line(Tone::Faint, format!("    {name} = {value}"));
        }
    }

    if decision.narrative.is_empty() {
        page.line(Tone::Faint, "no reasons recorded");
    }
    let Some(inputs) = &decision.inputs else {
        return;
    };
    page.heading("Policy inputs");
    let tuned = inputs
        .optimizer
        .as_ref()
        .and_then(|optimizer| optimizer.result.as_ref())
        .map(|result| result.tuned_users);

    let tuned = tuned
        .filter(|users| *users > 0)
        .unwrap_or(inputs.planned_units);
    page.facts([
        ("log position", inputs.frozen_position.to_string()),
        ("digest", format!("{:016x}", inputs.digest)),
        ("generation", inputs.generation.to_string()),
        ("tuned for", plural(tuned, "user")),
        ("flagged users", count_text(inputs.marked_units)),
        ("crossed users", count_text(inputs.crossed_units)),
        ("lost users", count_text(inputs.lost_units)),
        (
            "control floor",
            share_text(inputs.control_floor_basis_points),
        ),
        ("new-arm cap", share_text(inputs.new_arm_cap_basis_points)),
    ]);

    for metric in &inputs.metrics {
        page.heading(&format!(
            "{}, {} ({})",
            metric.metric,
            word_of(metric.kind().as_str_name(), "KIND_"),
            word_of(metric.role().as_str_name(), "ROLE_")
        ));

        page.table(
            &["VARIANT", "USERS", "TOTAL", "MEAN"],
            metric_rows(inputs, metric),
            "no variants",
        );
    }
}

/// Per arm the units and totals of the current generation's strata.
fn metric_rows(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Vec<Vec<Cell>> {
    let power = |places: u32| 10_f64.powi(i32::try_from(places.min(9)).unwrap_or(0));
    let scale = power(metric.decimal_scale);
    let below_scale = power(metric.denominator_decimal_scale);
    let is_ratio = metric.kind() == v1::metric::Kind::Ratio;
    inputs
        .arms
        .iter()
        .enumerate()
        .map(|(place, arm)| {
            let moments = inputs
                .strata
                .iter()
                .filter(|stratum| stratum.generation == inputs.generation)
                .filter_map(|stratum| stratum.arms.get(place));

            let mut units = 0_u64;
            let mut total = 0.0_f64;
            let mut below = 0.0_f64;
            for arm in moments {
                units = units.saturating_add(arm.units);
                let sum = |slot: u32| {
                    let moments = arm
                        .slots
                        .get(slot as usize)
                        .and_then(|slot| slot.sum.as_ref());

                    moments.map_or(0.0, |sum| sum.get() as f64)
                };

                total += sum(metric.slot) / scale;
                below += sum(metric.denominator_slot) / below_scale;
            }

            let over = if is_ratio { below } else { units as f64 };
            let mean = if over == 0.0 { f64::NAN } else { total / over };
            vec![
                Cell::new(&arm.variant),
                Cell::number(count_text(units)),
                Cell::number(number_text(total)),
                Cell::number(number_text(mean)),
            ]
        })
        .collect()
}
