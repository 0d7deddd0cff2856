//! The table of effects: each variant against control, with one interval and one reading.

use featureops_text::results::ADJUSTED_MEANS;
use v1::arm_decision::Verdict;

use crate::pages::prelude::*;

fn relative(result: &v1::EffectResult) -> [f64; 3] {
    let defined = result.relative.as_ref().filter(|effect| effect.undefined.is_empty());
    defined.map_or([f64::NAN; 3], |effect| [effect.lower, effect.estimate, effect.upper])
}

/// The badge and its caveat. For the primary metric it is the variant's verdict.
fn reading(
    result: &v1::EffectResult,
    analysis: &v1::ExperimentAnalysis,
    primary: bool,
) -> (Tone, &'static str, &'static str) {
    let decision = analysis.decisions.iter().find(|arm| arm.variant == result.variant);
    let early = decision.is_some_and(|arm| arm.early);
    let [lower, estimate, upper] = relative(result);
    let excludes_zero = lower > 0.0 || upper < 0.0;
    let is_better = (estimate < 0.0) == result.lower_is_better;
    let is_clear = excludes_zero && result.believed_among_all;
    if let Some(decision) = decision.filter(|_| primary) {
        let (tone, label) = ui::verdict(decision.verdict().as_str_name(), early, excludes_zero && !is_better);
        let is_undecided = !early && matches!(decision.verdict(), Verdict::KeepRunning | Verdict::Iterate);
        return (tone, label, if is_undecided && excludes_zero { "Not enough for a verdict" } else { "" });
    }
    match result.guardrail_margin {
        None if early => (Tone::Neutral, "Early reading", ""),
        _ if is_clear && is_better => (Tone::Good, "Better", if early { "So far" } else { "" }),
        _ if is_clear => (Tone::Bad, "Worse", if early { "So far" } else { "" }),
        _ if result.non_inferior() => (Tone::Info, "Within limit", ""),
        _ => (Tone::Neutral, "Inconclusive", if excludes_zero { "Corrected for many tests" } else { "" }),
    }
}

/// An adjusted mean, above what was observed among all of the arm's users.
fn mean(result: &v1::EffectResult, adjusted: f64, users: f64, arm: Option<&v1::ArmStatus>) -> Markup {
    let is_rate = result.kind == "proportion";
    let format = if is_rate { text::percent } else { text::number };
    let totals =
        arm.and_then(|arm| Some((arm.units, arm.metrics.iter().find(|own| own.metric == result.metric)?)));
    html! {
        (format(if users > 0.0 { adjusted } else { f64::NAN }))
        @if let Some((users, totals)) = totals.filter(|(users, _)| *users > 0) {
            small { (format(totals.mean)) " observed" }
            small { @if is_rate { (text::number(totals.total)) " of " } (text::plural(users, "user")) }
        }
    }
}

/// The results of the primary metric, or of all the others.
pub fn show(
    experiment: &v1::Experiment,
    arms: &[v1::ArmStatus],
    analysis: &v1::ExperimentAnalysis,
    primary: bool,
) -> Markup {
    let shown =
        analysis.results.iter().filter(|result| (result.metric == experiment.primary_metric) == primary);
    let rows = shown.map(|result| {
        let same_metric = analysis.results.iter().filter(|other| other.metric == result.metric);
        let scale = chart::scale(same_metric.flat_map(relative));
        let (tone, label, caveat) = reading(result, analysis, primary);
        let role = match result.guardrail_margin {
            _ if primary => "Primary".to_owned(),
            Some(margin) => format!("Guardrail, {} limit", text::percent(margin)),
            None => "Secondary".to_owned(),
        };
        let index = experiment.arms.iter().position(|arm| arm.variant == result.variant).unwrap_or_default();
        row![
            ui::titled(html! { strong { (result.metric) } }, role),
            chart::swatch(index, &result.variant),
            mean(result, result.control_mean, result.control_units, arms.first()),
            mean(result, result.treatment_mean, result.treatment_units, arms.get(index)),
            html! { div.figure.(tone) { (text::estimate(relative(result), text::lift)) } },
            chart::interval(relative(result), scale, tone),
            ui::titled(ui::badge(tone, label), caveat),
        ]
    });
    let interval = format!("{} interval", text::percent(1.0 - analysis.alpha));
    let headings =
        ["Metric", "Variant", "#Control, adjusted", "#Variant, adjusted", "#Change", &interval, "Result"];
    let empty = ui::empty(
        "No results yet",
        format!(
            "Evaluate {} with a user key, and send {} events for those users.",
            experiment.flag, experiment.primary_metric
        ),
    );
    card(
        if primary { "" } else { "Guardrails and secondary metrics" },
        html! {
            (table(&headings, rows, empty))
            @if primary && !analysis.results.is_empty() { small { (ADJUSTED_MEANS) } }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A treatment whose interval is above zero, and whose adjusted rate is far from the observed one.
    fn page(verdict: Verdict, early: bool) -> String {
        let experiment = v1::Experiment {
            primary_metric: "purchase".into(),
            arms: ["small", "large"]
                .map(|variant| v1::Arm { variant: variant.into(), established: false })
                .into(),
            ..Default::default()
        };
        let totals =
            v1::MetricTotals { metric: "purchase".into(), total: 80.0, mean: 0.25, adjusted_mean: None };
        let arm = v1::ArmStatus { units: 320, metrics: vec![totals], ..Default::default() };
        let result = v1::EffectResult {
            metric: "purchase".into(),
            kind: "proportion".into(),
            variant: "large".into(),
            treatment_units: 300.0,
            treatment_mean: 0.186,
            relative: Some(v1::EffectEstimate {
                estimate: 0.2,
                lower: 0.1,
                upper: 0.3,
                ..Default::default()
            }),
            believed_among_all: true,
            ..Default::default()
        };
        let decision =
            v1::ArmDecision { variant: "large".into(), verdict: verdict.into(), early, ..Default::default() };
        let analysis =
            v1::ExperimentAnalysis { results: vec![result], decisions: vec![decision], ..Default::default() };
        show(&experiment, &[arm.clone(), arm], &analysis, true).into_string()
    }

    #[test]
    fn the_primary_result_is_the_verdict() {
        assert!(page(Verdict::Ship, false).contains(">Better<"));
        assert!(page(Verdict::KeepRunning, false).contains(">Inconclusive<"));
        let early = page(Verdict::KeepRunning, true);
        assert!(early.contains(">Early reading<") && !early.contains("Better"), "{early}");
    }

    #[test]
    fn an_adjusted_rate_stands_beside_users_and_conversions() {
        let page = page(Verdict::Ship, false);
        for shown in ["Variant, adjusted", "18.6%", "25% observed", "80 of 320 users"] {
            assert!(page.contains(shown), "{shown}: {page}");
        }
    }
}
