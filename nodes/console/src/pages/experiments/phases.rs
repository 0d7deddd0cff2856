//! The frozen results of an experiment's earlier phases.

use featureops_text::internal::result::row_of;
use featureops_text::results::{PHASES_OVERLAP, fallback, phase_end_text};

use crate::pages::prelude::*;

/// Empty if the experiment is in its first phase.
pub fn show(cx: &Context, phases: &[v1::PhaseResult]) -> Html {
    let rows = phases.iter().map(|phase| {
        let has_users = |variant: &str| {
            phase
                .arms
                .iter()
                .any(|arm| arm.variant == variant && arm.units > 0)
        };
        let result = fallback::of_phase(phase);
        row![
            phase.number,
            ui::titled(
                cx.time(phase.end_time),
                format!("By {}", phase_end_text(phase))
            ),
            text::count(phase.arms.iter().map(|arm| arm.units).sum()),
            html! {
                @for arm in result.variants.iter().filter(|arm| has_users(&arm.variant)) {
                    (line(cx, &result, arm))
                }
            }
        ]
    });
    html! {
        @if !phases.is_empty() {
            (card("Earlier phases", html! {
                (table(&["Phase", "Ended", "#Users", "Change in the primary metric"], rows, ""))
                small { "Everything else on this page is about the current phase. " (PHASES_OVERLAP) }
            }))
        }
    }
}

fn line(cx: &Context, result: &v1::ExperimentResult, arm: &v1::VariantResult) -> Html {
    html! {
        p {
            (cx.variant_name(&arm.variant)) " "
            @if let Some(row) = result.metrics.first().and_then(|metric| row_of(metric, &arm.variant)) {
                strong { (row.lift) } " (" (row.interval) ") "
            }
            (ui::reading(arm.reading()))
        }
    }
}
