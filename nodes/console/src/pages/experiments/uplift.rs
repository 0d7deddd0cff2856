//! The uplift model of an experiment: which users a variant helps.

use v1::uplift::Objection;

use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

/// Formats a difference in the model's metric.
type Format<'a> = &'a (dyn Fn(f64) -> String + Sync);

pub async fn read(cx: &Context) -> Result<v1::Uplift> {
    cx.read_or_empty(v1::GetUpliftRequest {
        name: cx.resource(),
    })
    .await
}

pub fn is_training(uplift: &v1::Uplift) -> bool {
    use v1::training_run::State;
    uplift
        .run
        .as_ref()
        .is_some_and(|run| matches!(run.state(), State::Queued | State::Running))
}

pub fn show(
    cx: &Context,
    experiment: &v1::Experiment,
    uplift: &v1::Uplift,
    format: Format<'_>,
) -> Html {
    let treatments = experiment
        .arms
        .iter()
        .skip(1)
        .map(|arm| (&arm.variant, cx.variant_name(&arm.variant)));

    html! {
        @if let Some(found) = &uplift.report {
            (report(cx, experiment, found, uplift.objection(), format))
        }
        (card("Find out whom a variant helps", html! {
            @if let Some(run) = uplift.run.as_ref().filter(|run| run.state() != v1::training_run::State::Promoted) {
                p { (ui::state(run.state().as_str_name())) " " (run.message) }
            }
            (cx.post(html! {
                fieldset.stack disabled[!cx.may(Role::Edit)] {
                    p.muted {
                        "A model looks at all recorded attributes together, such as country and platform. Training it does not change traffic."
                    }
                    div.fields {
                        (cx.field("treatment", "Variant").select(treatments))
                        (cx.field("groups", "Check fairness across").hint("Attributes, separated by commas."))
                        (cx.field("cost", "Cost per user who gets it").kind("number").hint("In the unit of the primary metric."))
                    }
                    div.actions { (submit("train", "Train model", "")) }
                }
            }))
        }))
    }
}

pub async fn train(cx: &Context) -> Result<Outcome> {
    let cost = cx.form.number("cost")?.unwrap_or_default();
    let options = Some(v1::UpliftOptions {
        variant: cx.form.text("treatment"),
        groups: cx.form.list("groups"),
        cost,
        ..Default::default()
    });
    let request = v1::TrainUpliftRequest {
        name: cx.resource(),
        options,
        ..Default::default()
    };
    cx.save(request, "Training started").await
}

fn rules(suggested: &[v1::Rule]) -> Html {
    html! {
        ol.bullets {
            @for rule in suggested {
                li { (text::capitalized(&words::rule(rule))) }
            }
        }
    }
}

fn target_button(cx: &Context, experiment: &v1::Experiment, suggested: &[v1::Rule]) -> Html {
    let reviewed = v1::Flag {
        rules: suggested.to_vec(),
        ..Default::default()
    };

    html! {
        @if cx.may(Role::Edit) && experiment.external.is_none() {
            (cx.confirm("target", "Serve these rules", "primary", html! {
                (super::read::field(cx, "target", experiment))
                (ui::hidden_message("rules", &reviewed))
                p {
                    @if experiment.end_time.is_none() {
                        "The experiment ends for good. "
                    }
                    "These rules are added after the flag's own. The flag's history can revert that."
                }
                (rules(suggested))
                @if !experiment.audience.is_empty() {
                    p {
                        "They apply only to the experiment's audience, the segment " (experiment.audience) "."
                    }
                }
                (change::reason(cx))
            }))
        }
    }
}

/// Adds the rules that the dialog showed to the flag, and ends the experiment.
pub async fn target(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let experiment = cx.read(v1::GetExperimentRequest { name }).await?;
    let path = format!("flags/{}", experiment.flag);
    let notice = "Rules added to the flag";
    if let Some(done) = change::after_first_click(cx, &path, notice).await? {
        return Ok(done);
    }
    Box::pin(super::read::check(cx)).await?;

    let suggested = cx.form.message::<v1::Flag>("rules")?.rules;
    let flag = cx
        .read(v1::GetFlagRequest {
            name: cx.name("flags", &experiment.flag),
        })
        .await?;
    if experiment.end_time.is_some() && flag.allocation.is_some() {
        return Err(Status::failed_precondition(
            "Another experiment is running on this flag. End it first.",
        ));
    }

    let mut edited = v1::Flag {
        name: flag.name,
        rules: flag.rules,
        ..Default::default()
    };
    featureops_text::internal::uplift::add_rules(&mut edited, &experiment.audience, &suggested);
    let edit = Operation::SetFlag(featureops_proto::internal::flag::set_fields(
        edited,
        vec!["rules".to_owned()],
        flag.etag,
    ));
    let stop = experiment.end_time.is_none().then(|| {
        Operation::StopExperiment(v1::StopExperimentRequest {
            name: experiment.name,
            ..Default::default()
        })
    });

    Change::new(cx, [edit].into_iter().chain(stop))?
        .named_after_form(cx)
        .submit(cx, &path, notice)
        .await
}

/// The average effect, and whom to serve the variant unless the result objects.
fn summary(
    names: &names::Names,
    report: &v1::UpliftReport,
    objection: Objection,
    format: Format<'_>,
) -> String {
    let treatment = names.quoted_variant(&report.treatment);
    let [lower, effect, upper] = bounds(report.average_effect).map(format);
    let average = format!(
        "On average, {treatment} changes {} by {effect} (95% interval {lower} to {upper}).",
        names.metric(&report.outcome)
    );

    let next_step = match objection {
        Objection::Unspecified => advice(names, report),
        Objection::Early => format!(
            "{} That is tentative, because the result is early.",
            advice(names, report)
        ),
        Objection::Outdated => {
            "The excluded segments have changed since this model was trained. Train it again."
                .to_owned()
        }
        Objection::Blocked => "There is no advice, because the data cannot be trusted.".to_owned(),
        Objection::Harm => format!(
            "The model cannot advise serving {treatment}, because the result shows harm that it does not weigh."
        ),
        Objection::OtherVerdict => "Decide by the experiment's result.".to_owned(),
    };

    format!("{average} {next_step}")
}

/// Whom the model by itself would serve the variant.
fn advice(names: &names::Names, report: &v1::UpliftReport) -> String {
    let treatment = names.quoted_variant(&report.treatment);
    let fifths = || report.quintiles.iter();
    let users: f64 = fifths().map(|fifth| f64::from(fifth.users)).sum();
    let targeted: f64 = fifths()
        .map(|fifth| f64::from(fifth.users) * fifth.targeted)
        .sum();
    match targeted / users {
        share if share.is_nan() => String::new(),
        ..=0.0 => format!(
            "Keep {}: no group is shown to gain enough from {treatment}.",
            names.quoted_variant(&report.control)
        ),
        1.0.. => format!("Serve {treatment} to everyone."),
        share => format!(
            "Serve {treatment} to the {:.0}% who are shown to gain from it.",
            100.0 * share
        ),
    }
}

fn report(
    cx: &Context,
    experiment: &v1::Experiment,
    report: &v1::UpliftReport,
    objection: Objection,
    format: Format<'_>,
) -> Html {
    let title = if report.heterogeneity {
        "The effect differs between users"
    } else {
        "No evidence that the effect differs between users"
    };

    let traits = report.look_alikes.iter().map(|found| {
        row![
            found.name,
            text::number(found.responders_mean),
            text::number(found.others_mean)
        ]
    });

    html! {
        (ui::banner(Tone::Info, title, html! {
            p { (summary(&cx.names, report, objection, format)) }
            (ui::method_notes("About this model", &report.notes))
        }))
        (card(&format!("How {} changes {}", cx.names.quoted_variant(&report.treatment), cx.metric_name(&report.outcome)), html! {
            dl.facts {
                (fact("Users", text::count(report.users.into())))
                (fact("Average effect", text::estimate(bounds(report.average_effect), format)))
                (fact("Gain from targeting", text::estimate(bounds(report.targeting_gain), format)))
            }
            p.muted { "Each row is a fifth of the users, starting with those whom the model expects to gain most." }
            (groups("By predicted effect", &report.quintiles, format))
            details.more.method {
                summary { "Show the model's score" }
                p {
                    "The Qini coefficient is "
                    (text::estimate([report.qini_lower, report.qini, report.qini_upper], text::number))
                    ". It says how well the model ranks users by their effect, where 0 is chance."
                }
            }
            (ui::csv_download("uplift", &featureops_text::internal::sheet::of_uplift(report)))
        }))
        @if report.heterogeneity {
            (card("Whom to target", html! {
                (groups("Segment", &report.segments, format))
                @if !report.rules.is_empty() {
                    h3 { "Suggested rules" }
                    (rules(&report.rules))
                    div.actions { (target_button(cx, experiment, &report.rules)) }
                }
                (table(&["Trait", "#Average in the most responsive fifth", "#Average among the others"], traits, ""))
            }))
        }
        @for fairness in &report.fairness {
            (card(&format!("Fairness by {}", fairness.attribute), html! {
                @for warning in &fairness.warnings {
                    p.banner.warning { (warning) }
                }
                (groups("Group", &fairness.groups, format))
            }))
        }
    }
}

fn groups(heading: &str, groups: &[v1::UpliftSegment], format: Format<'_>) -> Html {
    let effects = groups.iter().flat_map(|group| bounds(group.effect));
    let axis = chart::Axis::of_differences(effects, format);
    let rows = groups.iter().map(|group| {
        let effect = bounds(group.effect);
        row![
            group.name,
            text::count(group.users.into()),
            text::estimate(effect, format),
            axis.bar(effect, Tone::Info),
            text::measured_share(group.targeted)
        ]
    });
    axis.table(
        &[heading, "#Users", "#Effect", "95% interval", "#Targeted"],
        "95% interval",
        rows,
        "",
    )
}

fn bounds(effect: Option<v1::UpliftEstimate>) -> [f64; 3] {
    effect.map_or([f64::NAN; 3], |effect| {
        [effect.lower, effect.estimate, effect.upper]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_comes_from_the_figures() {
        for (shares, advice) in [
            (
                [0.0, 0.0],
                "Keep “off”: no group is shown to gain enough from “on”.",
            ),
            (
                [1.0, 0.5],
                "Serve “on” to the 75% who are shown to gain from it.",
            ),
            ([1.0, 1.0], "Serve “on” to everyone."),
        ] {
            let fifth = |targeted| v1::UpliftSegment {
                users: 10,
                targeted,
                ..Default::default()
            };
            let report = v1::UpliftReport {
                outcome: "orders".to_owned(),
                treatment: "on".to_owned(),
                control: "off".to_owned(),
                average_effect: Some(v1::UpliftEstimate {
                    estimate: 2.0,
                    lower: 1.0,
                    upper: 3.0,
                }),
                quintiles: shares.map(fifth).into(),
                ..Default::default()
            };

            let under =
                |objection| summary(&names::Names::default(), &report, objection, &text::number);

            for objection in [
                Objection::Outdated,
                Objection::Blocked,
                Objection::Harm,
                Objection::OtherVerdict,
            ] {
                assert!(!under(objection).contains(advice), "{objection:?}");
            }
            assert!(under(Objection::Early).contains("tentative"));
            assert_eq!(
                under(Objection::Unspecified),
                format!("On average, “on” changes orders by 2 (95% interval 1 to 3). {advice}")
            );
        }
    }
}
