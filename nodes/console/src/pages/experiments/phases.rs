//! The frozen results of an experiment's earlier phases.

use featureops_text::results::{PHASES_OVERLAP, phase_end_text, primary_contrast};

use crate::pages::prelude::*;

/// Empty if the experiment is in its first phase.
pub fn show(cx: &Context, phases: &[v1::PhaseResult]) -> Markup {
    let rows = phases.iter().map(|phase| {
        let has_users = |variant: &str| phase.arms.iter().any(|arm| arm.variant == variant && arm.units > 0);
        row![
            phase.number,
            ui::titled(cx.time(phase.end_time), format!("By {}", phase_end_text(phase))),
            text::count(phase.arms.iter().map(|arm| arm.units).sum()),
            html! { @for arm in phase.decisions.iter().filter(|arm| has_users(&arm.variant)) { (result(phase, arm)) } }
        ]
    });
    html! { @if !phases.is_empty() { (card("Earlier phases", html! {
        (table(&["Phase", "Ended", "#Users", "Change in the primary metric"], rows, ""))
        small { "Everything else on this page is about the current phase. " (PHASES_OVERLAP) }
    })) } }
}

fn result(phase: &v1::PhaseResult, arm: &v1::ArmVerdict) -> Markup {
    let (tone, label) = ui::verdict(&arm.verdict, arm.early, false);
    let contrast = primary_contrast(phase, &arm.variant);
    let lift = |lift: Option<f64>| text::lift(lift.unwrap_or(f64::NAN));
    html! { p {
        (ui::chip(&arm.variant)) " "
        @if let Some(contrast) = contrast.filter(|own| own.relative_lower.is_some()) {
            strong { (lift(contrast.relative)) } " (" (lift(contrast.relative_lower)) " to " (lift(contrast.relative_upper)) ") "
        }
        (ui::badge(tone, label))
    } }
}
