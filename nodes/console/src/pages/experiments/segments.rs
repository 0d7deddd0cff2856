//! Segments in which an experiment's effect differs.

use featureops_text::internal::effects::segments_warning;
use featureops_text::internal::sheet;

use crate::pages::prelude::*;

pub fn show(
    cx: &Context,
    experiment: &v1::Experiment,
    analysis: &v1::ExperimentAnalysis,
    difference: &impl Fn(f64) -> String,
) -> Html {
    let search = analysis.segments.clone().unwrap_or_default();
    let rows = search.findings.iter().map(|finding| {
        let segment = html! {
            @for condition in &finding.conditions {
                (ui::chip(&format!("{} = {}", condition.attribute, if condition.value.is_empty() { "(not set)" } else { &condition.value }))) " "
            }
        };
        let p_value = featureops_text::internal::result::p_text(finding.adjusted_p_value);
        row![segment, cx.variant_name(&finding.variant), text::measured_share(finding.share), difference(finding.effect), difference(finding.others_effect), p_value]
    });

    let result = analysis
        .result
        .as_ref()
        .filter(|result| !result.segments.is_empty());
    let first = search
        .findings
        .first()
        .map(|first| cx.names.segment_text(&search, first));
    let empty = if !search.unavailable.is_empty() {
        text::capitalized(&search.unavailable)
    } else if search.units == 0 {
        "This result was not searched for segments. You can still break it down above.".to_owned()
    } else {
        "No segment stands out.".to_owned()
    };

    card(
        "Where the effect differs",
        html! {
            @if let Some(result) = result {
                @for segment in &result.segments {
                    (super::confirm::finding(cx, experiment, result, segment))
                }
            } @else if let Some(first) = first {
                p { (first) }
            }
            @if let Some(warning) = segments_warning(analysis) {
                p { (warning) }
            }
            @if search.units > 0 {
                p.muted {
                    (text::plural(search.candidates, "segment")) " tested on "
                    (text::plural(search.units, "sampled user")) "."
                    @if !search.findings.is_empty() {
                        " Effects are absolute changes in " (cx.metric_name(&search.metric)) "."
                    }
                }
            }
            (table(&["Segment", "Variant", "#Users", "#Effect", "#Effect on others", "#p-value"], rows, empty))
            @if !search.findings.is_empty() {
                (ui::csv_download("segments", &sheet::of_segments(&search)))
            }
        },
    )
}
