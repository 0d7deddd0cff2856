//! The results in a status: arms, means, lifts and verdicts.

use featureops_proto::v1;
use featureops_text::results::{ADJUSTED_MEANS, verdict_text};

use super::policy::arms_in_use;
use crate::page::{Cell, Page, Tone};
use crate::render::{count_text, digits, number_text, percent_text, share_text};

fn rounded(number: f64) -> String {
    if number.is_finite() { digits(number, 4) } else { "-".to_owned() }
}

pub fn arms(page: &mut Page, status: &v1::ExperimentStatus) {
    page.heading("Arms");
    // After a stop the flag's own rules decide what is served.
    let stopped = status.experiment.as_ref().is_some_and(|own| own.state() == v1::experiment::State::Stopped);
    let rows = status.arms.iter().take(arms_in_use(status)).map(|arm| {
        vec![
            Cell::new(&arm.variant),
            Cell::number(if stopped { "-".to_owned() } else { share_text(arm.weight_basis_points) }),
            Cell::number(count_text(arm.units)),
            Cell::number(arm.probability_best.map_or_else(|| "-".to_owned(), |p| format!("{p:.3}"))),
        ]
    });
    page.table(&["ARM", "TRAFFIC", "UNITS", "P(BEST)"], rows.collect(), "no arms");
    means(page, status);
}

fn means(page: &mut Page, status: &v1::ExperimentStatus) {
    let Some(control) = status.arms.first().filter(|_| status.arms.iter().any(|arm| arm.units > 0)) else {
        return;
    };
    let row = |arm: &v1::ArmStatus, totals: &v1::MetricTotals| {
        let is_count = totals.total.fract() == 0.0 && (0.0..1e15).contains(&totals.total);
        vec![
            Cell::new(&totals.metric),
            Cell::new(&arm.variant),
            Cell::number(count_text(arm.units)),
            Cell::number(if is_count { count_text(totals.total as u64) } else { number_text(totals.total) }),
            Cell::number(rounded(if arm.units == 0 { f64::NAN } else { totals.mean })),
            Cell::number(rounded(totals.adjusted_mean.unwrap_or(f64::NAN))),
        ]
    };
    let rows = (0..control.metrics.len()).flat_map(|at| {
        status
            .arms
            .iter()
            .take(arms_in_use(status))
            .filter_map(move |arm| Some(row(arm, arm.metrics.get(at)?)))
    });
    page.heading("Metrics");
    let headings = ["METRIC", "ARM", "UNITS", "CONVERSIONS OR SUM", "OBSERVED MEAN", "ADJUSTED MEAN"];
    page.table(&headings, rows.collect(), "no metrics");
    page.line(Tone::Faint, ADJUSTED_MEANS);
}

/// The lift and its interval as `experiment analyze` prints them; the difference's interval if the lift has none.
pub fn lift_cells(contrast: &v1::ContrastStatus) -> [Cell; 2] {
    let lift = |lift: f64| if lift.is_finite() { percent_text(lift) } else { "unbounded".to_owned() };
    let interval = match contrast.relative_lower.zip(contrast.relative_upper) {
        Some((lower, upper)) => format!("{} to {}", lift(lower), lift(upper)),
        None => format!("{} to {} absolute", digits(contrast.lower, 4), digits(contrast.upper, 4)),
    };
    [Cell::number(contrast.relative.map_or_else(|| "-".to_owned(), lift)), Cell::number(interval)]
}

/// What an interval says. It never claims more than the arm's verdict.
fn reading(contrast: &v1::ContrastStatus, status: &v1::ExperimentStatus) -> Cell {
    let decision = status.decisions.iter().find(|arm| arm.variant == contrast.variant);
    let verdict = decision.map(|arm| arm.verdict.as_str());
    let early =
        decision.is_some_and(|arm| arm.early) || status.follow_up.as_ref().is_some_and(|own| own.early);
    let (lower, upper) =
        contrast.relative_lower.zip(contrast.relative_upper).unwrap_or((contrast.lower, contrast.upper));
    let (text, tone) = match (contrast.role.as_str(), lower > 0.0 || upper < 0.0, verdict) {
        // The guardrail's exact test finds gross harm long before this interval does.
        ("guardrail", false, Some("kill")) => ("see the verdict", Tone::Faint),
        ("guardrail", true, _) if early => ("significant so far; guardrails do not wait", Tone::Strong),
        _ if early => ("early reading", Tone::Warn),
        ("primary", true, Some("keep_running" | "iterate" | "blocked"))
        | ("primary", false, Some("ship")) => ("see the verdict", Tone::Faint),
        (_, true, _) => ("significant", Tone::Strong),
        (_, false, _) => ("not significant", Tone::Faint),
    };
    Cell::new(text).tone(tone)
}

pub fn comparisons(page: &mut Page, status: &v1::ExperimentStatus) {
    if status.contrasts.is_empty() {
        return;
    }
    page.heading("Compared with control (anytime-valid confidence intervals)");
    let rows = status.contrasts.iter().map(|contrast| {
        let [lift, interval] = lift_cells(contrast);
        vec![
            Cell::new(&contrast.metric),
            Cell::new(&contrast.role),
            Cell::new(&contrast.variant),
            Cell::number(rounded(contrast.difference)),
            lift,
            interval,
            reading(contrast, status),
        ]
    });
    let headings = ["METRIC", "ROLE", "ARM", "DIFFERENCE", "LIFT", "CONFIDENCE INTERVAL", ""];
    page.table(&headings, rows.collect(), "");
    adjustments(page, status);
}

/// What covariates did to each contrast, which is shown above as it decides.
fn adjustments(page: &mut Page, status: &v1::ExperimentStatus) {
    let adjusted = status.contrasts.iter().filter_map(|c| Some((c, c.adjustment.as_ref()?)));
    let row = |(contrast, plain): (&v1::ContrastStatus, &v1::AdjustmentStatus)| {
        let theta = |effect: &v1::CovariateEffect| format!("{} {}", effect.attribute, rounded(effect.theta));
        let taken: Vec<String> = plain.covariates.iter().map(theta).collect();
        vec![
            Cell::new(&contrast.metric),
            Cell::new(&contrast.variant),
            Cell::number(rounded(plain.difference)),
            Cell::number(format!("[{}, {}]", rounded(plain.lower), rounded(plain.upper))),
            Cell::new(if taken.is_empty() { "too little data".to_owned() } else { taken.join(", ") }),
            Cell::number(percent_text(-plain.variance_reduction)),
            Cell::new(&plain.decides),
        ]
    };
    let rows: Vec<Vec<Cell>> = adjusted.map(row).collect();
    if !rows.is_empty() {
        page.heading("Unadjusted results, and variance removed by covariates");
        let headings = ["METRIC", "ARM", "DIFFERENCE", "INTERVAL", "THETA", "VARIANCE", "DECIDES"];
        page.table(&headings, rows, "");
    }
}

/// The follow-up text has a line of its own, so other texts leave it out.
pub fn without_follow_up(text: &str, status: &v1::ExperimentStatus) -> String {
    status
        .follow_up
        .as_ref()
        .map_or_else(|| text.to_owned(), |own| text.replace(&own.text, "").trim().to_owned())
}

pub fn verdicts(page: &mut Page, status: &v1::ExperimentStatus) {
    if status.decisions.is_empty() {
        return;
    }
    page.heading("Verdict");
    for arm in status.decisions.iter().take(arms_in_use(status) - 1) {
        let tone = match arm.verdict.as_str() {
            "ship" => Tone::Good,
            "kill" | "blocked" => Tone::Bad,
            _ => Tone::Plain,
        };
        let reason = without_follow_up(&arm.reason, status);
        let line =
            match (verdict_text(&arm.verdict, arm.early).as_str(), reason.strip_prefix("Early reading: ")) {
                ("early reading", Some(cause)) => format!("early reading, no verdict: {cause}"),
                ("early reading", None) => format!("early reading, no verdict. {reason}"),
                (verdict, _) => format!("{verdict}. {reason}"),
            };
        page.line(tone, format!("{}: {}", arm.variant, line.trim_end()));
    }
    follow_up(page, status.follow_up.as_ref());
}

/// Which users the results rest on.
pub fn follow_up(page: &mut Page, follow_up: Option<&v1::FollowUpStatus>) {
    if let Some(follow_up) = follow_up {
        page.line(if follow_up.early { Tone::Warn } else { Tone::Plain }, &follow_up.text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: &str = "Early reading: wait for the window.";

    /// Two treatments whose intervals exclude zero.
    fn status(verdict: &str, early: bool) -> v1::ExperimentStatus {
        let contrast = |variant: &str| v1::ContrastStatus {
            variant: variant.into(),
            role: "primary".into(),
            relative: Some(0.3),
            relative_lower: Some(0.1),
            relative_upper: Some(f64::INFINITY),
            ..Default::default()
        };
        let decision = |variant: &str| v1::ArmVerdict {
            variant: variant.into(),
            verdict: verdict.into(),
            reason: WAIT.into(),
            early,
        };
        v1::ExperimentStatus {
            contrasts: ["b", "c"].map(contrast).into(),
            decisions: ["b", "c"].map(decision).into(),
            follow_up: Some(v1::FollowUpStatus { early, text: WAIT.into(), ..Default::default() }),
            ..Default::default()
        }
    }

    fn text(status: &v1::ExperimentStatus) -> String {
        let mut page = Page::new(false);
        comparisons(&mut page, status);
        verdicts(&mut page, status);
        page.into_text()
    }

    #[test]
    fn an_early_reading_is_never_called_significant() {
        let text = text(&status("keep_running", true));
        assert!(
            !text.contains("significant") && text.contains("+10.00% to unbounded  early reading"),
            "{text}"
        );
        assert!(text.contains("c: early reading, no verdict.\n"), "{text}");
        assert_eq!(text.matches(WAIT).count(), 1, "{text}");
    }

    #[test]
    fn an_interval_claims_no_more_than_the_verdict() {
        assert!(!text(&status("keep_running", false)).contains("significant"));
        assert!(text(&status("ship", false)).contains("unbounded  significant"));
    }

    #[test]
    fn an_earlier_phase_has_a_row_per_treatment() {
        let v1::ExperimentStatus { contrasts, decisions, .. } = status("iterate", true);
        let arm = |variant: &str| v1::ArmStatus { variant: variant.into(), units: 500, ..Default::default() };
        let arms = ["a", "b", "c"].map(arm).into();
        let phase = v1::PhaseResult {
            number: 1,
            ended_by: "weights".into(),
            arms,
            contrasts,
            decisions,
            ..Default::default()
        };
        let mut page = Page::new(false);
        crate::experiment::phases::table(&mut page, &[phase]);
        let text = page.into_text();
        assert_eq!(text.matches("+10.00% to unbounded  early reading").count(), 2, "{text}");
        assert_eq!(text.matches("new weights  1,500").count(), 1, "{text}");
    }

    #[test]
    fn covariates_show_what_they_took_and_which_contrast_decides() {
        let effect = |attribute: &str, theta| v1::CovariateEffect { attribute: attribute.into(), theta };
        let adjustment = v1::AdjustmentStatus {
            difference: 0.5,
            lower: -0.25,
            upper: 1.25,
            decides: "adjusted".into(),
            covariates: vec![effect("spent", 0.75), effect("visits", 0.0)],
            variance_reduction: 0.49,
            ..v1::AdjustmentStatus::default()
        };
        let contrast = v1::ContrastStatus {
            variant: "on".into(),
            metric: "revenue".into(),
            lower: 0.125,
            upper: 1.0,
            adjustment: Some(adjustment),
            ..v1::ContrastStatus::default()
        };
        let status = v1::ExperimentStatus { contrasts: vec![contrast], ..v1::ExperimentStatus::default() };
        let mut page = Page::new(false);
        comparisons(&mut page, &status);
        let text = page.into_text();
        let plain = text.split("Unadjusted results, and variance removed by covariates").nth(1).unwrap();
        for shown in ["[-0.25, 1.25]", "spent 0.75, visits 0", "-49.00%", "adjusted"] {
            assert!(plain.contains(shown), "{shown}: {text}");
        }
    }
}
