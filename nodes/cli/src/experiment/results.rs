//! Prints the result message, for every command that shows one.

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{ExperimentResult, ExperimentStatus, HygieneFinding};
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::progress;
use featureops_text::format;
use featureops_text::internal::hints;
use featureops_text::internal::outcome::shipping_result;
use featureops_text::internal::result as text;
use featureops_text::results::fallback;
use featureops_tools::analyze::result_table::{table, tone};
use prost_types::Timestamp;

/// Gives the warnings about an experiment's history and its flag's obstacles their commands, which its findings have.
pub fn add_commands(result: &mut ExperimentResult, findings: &[HygieneFinding]) {
    hints::add_history_steps(result, findings);
    for warning in &mut result.warnings {
        let continues = |finding: &&HygieneFinding| {
            finding.id == warning.id && finding.text.starts_with(&warning.text)
        };
        if let Some(finding) = findings.iter().find(continues) {
            warning.text.clone_from(&finding.text);
        }
    }
}

/// Starts with a blank line. `now` gives the result's age.
pub fn describe(page: &mut Page, result: &ExperimentResult, now: Option<Timestamp>) {
    if result.reading() != Reading::Unspecified {
        page.blank();
        page.line(
            tone(result.reading()),
            format!("Result: {}", text::reading_text(result.reading())),
        );
    }

    for (tone, sentence) in [
        (Tone::Strong, &result.headline),
        (Tone::Plain, &text::action(result)),
    ] {
        if !sentence.is_empty() {
            page.line(tone, sentence);
        }
    }

    let stop = format!(
        "featureops experiment stop {}",
        format::key_of(&result.name)
    );

    match result.reading() {
        _ if result.action.is_empty() || text::needs_direction(result) => {}
        Reading::Better | Reading::Mixed if !result.external => page.line(
            Tone::Plain,
            format!("To ship it: {stop} --ship {}", result.variant),
        ),
        Reading::Worse => page.line(Tone::Plain, format!("To stop it: {stop}")),
        _ => {}
    }

    page.lines(Tone::Plain, text::after_verdict(result));
    for warning in &result.warnings {
        page.line(
            if warning.blocks {
                Tone::Bad
            } else {
                Tone::Warn
            },
            format!("warning: {}", hints::warning(result, warning)),
        );
    }

    if !result.metrics.is_empty() {
        page.blank();
        table(page, &result.metrics, "95%");
    }

    if !result.after_stop.is_empty() {
        page.heading(text::AFTER_STOP);
        table(page, &result.after_stop, "95%");
    }

    page.section(
        "Other variants",
        Tone::Plain,
        text::other_variants(result).map(|variant| &variant.text),
    );

    page.section("Outlook", Tone::Plain, text::outlook(result));
    page.section(
        text::SEGMENTS,
        Tone::Plain,
        result.segments.iter().flat_map(text::segment_lines),
    );

    let source = Some(text::source_text(result, now)).filter(|source| !source.is_empty());
    page.section(
        "Notes",
        Tone::Plain,
        result
            .notes
            .iter()
            .map(|note| hints::note(&note.id, &note.text))
            .chain(source),
    );
}

/// Says on standard error what speaks against shipping the variant, if anything does.
pub fn warn_of_shipping(status: &ExperimentStatus, variant: &str) {
    let result = shipping_result(status.outcome.as_ref(), &fallback::of_status(status));
    let Some(caution) = text::caution(&result, variant) else {
        return;
    };
    let mut page = Page::new(false);
    page.line(
        Tone::Plain,
        format!(
            "warning: shipping {variant}: {}",
            text::reading_text(caution.reading)
        ),
    );
    caution
        .lines
        .iter()
        .for_each(|line| page.line(Tone::Plain, format!("  {line}")));
    progress(page.into_text().trim_end());
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::experiment_result::Source;
    use featureops_proto::v1::result_metric::{Form, Role};
    use featureops_proto::v1::{
        MetricCell, MetricResult, NotableSegment, ResultMetric, ResultNote, VariantResult,
    };

    use super::*;

    #[test]
    fn a_result_reads_as_one_page() {
        let cell = |variant: &str, total: f64| MetricCell {
            variant: variant.into(),
            users: 1_000,
            total,
            mean: Some(total / 1e3),
            ..Default::default()
        };

        let treatment = MetricCell {
            lift: Some(0.5),
            lift_lower: Some(0.1),
            p_value: Some(0.004),
            reading: Reading::Better.into(),
            ..cell("on", 150.0)
        };

        let metric = |key: &str, role: Role| {
            let form = Form::Proportion.into();
            Some(ResultMetric {
                metric: key.into(),
                role: role.into(),
                form,
                ..Default::default()
            })
        };

        let note = |text: &str| ResultNote {
            text: text.into(),
            ..Default::default()
        };

        let variant = |variant: &str, text: &str| VariantResult {
            variant: variant.into(),
            text: text.into(),
            ..Default::default()
        };

        let result = ExperimentResult {
            name: "environments/production/experiments/test".into(),
            reading: Reading::Mixed.into(),
            variant: "on".into(),
            headline: "Headline.".into(),
            action: "Action.".into(),
            variants: vec![variant("on", "Headline."), variant("other", "Other.")],
            metrics: vec![
                MetricResult {
                    metric: metric("purchase", Role::Primary),
                    cells: vec![cell("off", 100.0), treatment],
                    ..Default::default()
                },
                MetricResult {
                    metric: metric("funnel", Role::Secondary),
                    unavailable: "Unavailable.".into(),
                    ..Default::default()
                },
            ],
            warnings: vec![note("Warning.")],
            notes: vec![note("Note.")],
            segments: vec![NotableSegment {
                text: "Segment.".into(),
                ..Default::default()
            }],
            source: Source::Ledger.into(),
            ..Default::default()
        };

        let mut page = Page::new(false);
        describe(&mut page, &result, None);
        let expected = "
Result: mixed result
Headline.
Action.
To ship it: featureops experiment stop test --ship on
warning: Warning.

METRIC    VARIANT   VALUE              COUNTS    LIFT  95% INTERVAL  P-VALUE  RESULT
purchase  off      10.00%  100 of 1,000 users                                         primary, higher is better
purchase  on       15.00%  150 of 1,000 users  +50.0%  above +10.0%    0.004  better
funnel: Unavailable.

Other variants
Other.

Notable segments (exploratory)
Segment.

Notes
Note.
Source: live counts.
";

        assert_eq!(page.into_text(), expected);
    }
}
