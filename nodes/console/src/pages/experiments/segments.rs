//! Segments in which an experiment's effect differs.

use crate::pages::prelude::*;

pub fn show(cx: &Context, analysis: &v1::ExperimentAnalysis) -> Markup {
    let search = analysis.segments.clone().unwrap_or_default();
    let rows = search.findings.iter().map(|finding| {
        let segment = html! { @for condition in &finding.conditions {
            (ui::chip(&format!("{} = {}", condition.attribute, if condition.value.is_empty() { "(not set)" } else { &condition.value }))) " "
        } };
        let p_value = if finding.adjusted_p_value < 0.001 { "<0.001".to_owned() } else { format!("{:.3}", finding.adjusted_p_value) };
        row![segment, finding.variant, text::percent(finding.share), text::number(finding.effect), text::number(finding.others_effect), p_value]
    });
    let empty = if search.unavailable.is_empty() {
        ui::empty(
            "No segment stands out",
            html! { a href=(cx.url(&format!("experiments/{}/explore", cx.key()))) { "Break the result down" } " by any attribute, or " a href=(cx.url(&format!("experiments/{}/uplift", cx.key()))) { "train an uplift model" } " to look at all attributes together." },
        )
    } else {
        ui::empty("Segments cannot be searched", text::sentence(&search.unavailable))
    };
    card(
        "Where the effect differs",
        html! {
            @if search.units > 0 { p.muted {
                (text::plural(search.candidates, "segment")) " tested on " (text::plural(search.units, "sampled user")) ". Effects are absolute changes in "
                (search.metric) ". Confirm a finding with a new experiment before acting on it."
            } }
            (table(&["Segment", "Variant", "#Users", "#Effect", "#Effect on others", "#Adjusted p"], rows, empty))
        },
    )
}
