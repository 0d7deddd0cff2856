//! `experiment status`: what people who decide look at, once or again at every change.

use featureops_proto::Collection::Experiments;
use featureops_proto::v1;
pub use featureops_terminal::calls::experiment_status as fetch;

use super::layer;
use super::{phases, ramp, results, series};
use crate::experiment::state;
use crate::failure::Failure;
use crate::page::{Cell, Page, Tone};
use crate::render::{count_text, digits, key_of, part_text, share_text};
use crate::session::Session;
use featureops_api::rpc::experiment_service_client::ExperimentServiceClient;
use featureops_text::span::moment_text;

pub async fn run(session: &Session, key: &str, watch: bool) -> Result<(), Failure> {
    if !watch {
        let status = fetch(session, key).await?;
        return session.show(&status, |page| describe(page, &status));
    }
    let request = v1::GetExperimentStatusRequest { name: session.name(Experiments, key)? };
    let stream = session
        .client
        .stream(request, |channel, request| async move {
            ExperimentServiceClient::new(channel).watch_experiment_status(request).await
        })
        .await?;
    session.follow(stream, describe).await
}

/// Marked or crossed units above these shares block decisions, so they are shown as warnings.
fn share_of(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

fn describe(page: &mut Page, status: &v1::ExperimentStatus) {
    let Some(experiment) = &status.experiment else {
        page.line(Tone::Warn, "the server sent a status without its experiment");
        return;
    };
    let (word, tone) = state(experiment);
    page.line(
        tone,
        format!(
            "{} is {word}: {} exposed units as of {}",
            key_of(&experiment.name),
            count_text(status.exposed_units),
            moment_text(status.log_time.as_ref())
        ),
    );
    let autonomy = status.autonomy.map(|levels| crate::autonomy::levels_text(&levels)).unwrap_or_default();
    let some = |count: u64| if count == 0 { String::new() } else { count_text(count) };
    page.facts([
        ("flag", experiment.flag.clone()),
        ("primary metric", experiment.primary_metric.clone()),
        ("layer", layer::layer_text(experiment)),
        ("held out by", layer::holdouts_text(experiment)),
        ("autonomy", autonomy),
        ("promotion", results::without_follow_up(&status.promotion, status)),
        ("shipped", experiment.shipped_variant.clone()),
        (
            "sample ratio",
            status
                .sample_ratio_p
                .map(|p| {
                    let verdict = if p < 0.001 {
                        "MISMATCH with the traffic split"
                    } else {
                        "matches the traffic split"
                    };
                    format!("p = {}: {verdict}", digits(p, 2))
                })
                .unwrap_or_default(),
        ),
        (
            "marked",
            if status.marked_units == 0 {
                String::new()
            } else {
                format!(
                    "{} ({})",
                    count_text(status.marked_units),
                    part_text(share_of(status.marked_units, status.exposed_units))
                )
            },
        ),
        (
            "crossed arms",
            if status.crossed_units == 0 {
                String::new()
            } else {
                format!(
                    "{} ({})",
                    count_text(status.crossed_units),
                    part_text(share_of(status.crossed_units, status.exposed_units))
                )
            },
        ),
        ("lost", some(status.lost_units)),
        ("cohorts", some(status.strata)),
        ("kept", if status.thinned_units == 0 { String::new() } else { kept(status) }),
        ("sums", if status.folded { "merged into hash clusters".to_owned() } else { String::new() }),
        ("ledger", ledger_text(status)),
        ("capped sums", some(status.capped_entries)),
        ("covariates", status.covariates.iter().map(covariate_text).collect::<Vec<_>>().join(", ")),
        ("sample", status.sample.as_ref().map(series::size_text).unwrap_or_default()),
        ("last decision", key_of(&status.last_decision).to_owned()),
    ]);
    if let Some(ramp) = &status.ramp {
        ramp::status(page, ramp);
    }
    results::arms(page, status);
    results::comparisons(page, status);
    super::policy::status(page, status);
    results::verdicts(page, status);
    phases::table(page, &status.earlier_phases);
    page.heading(if status.blocked.is_empty() {
        "Nothing blocks automatic decisions"
    } else {
        "Automatic decisions are on hold"
    });
    for reason in &status.blocked {
        // The API's released text names the state in capitals.
        let reason = match reason.strip_prefix("the experiment is ") {
            Some(state) => format!("the experiment is {}", state.to_lowercase()),
            None => reason.clone(),
        };
        page.line(Tone::Warn, format!("- {reason}"));
    }
    // What blocks an owner, too, has been said above.
    let further = |finding: &&v1::HygieneFinding| !status.blocked.contains(&finding.text);
    let hygiene: Vec<&v1::HygieneFinding> = status.hygiene.iter().filter(further).collect();
    if !hygiene.is_empty() {
        page.heading("Data quality");
        for finding in hygiene {
            let tone = if finding.blocks { Tone::Bad } else { Tone::Warn };
            page.line(tone, format!("- {}", finding.text));
        }
    }
    if !status.verdicts.is_empty() {
        page.heading("Events by verdict");
        let rows = status
            .verdicts
            .iter()
            .map(|(verdict, count)| vec![Cell::new(verdict.to_lowercase()), Cell::number(count_text(*count))])
            .collect();
        page.table(&["VERDICT", "EVENTS"], rows, "");
    }
}

/// What of the experiment is counted, once a budget was full.
fn kept(status: &v1::ExperimentStatus) -> String {
    format!(
        "{} of all units are counted; {} were dropped at the budget limit",
        share_text((status.kept * 10_000.0).round() as u32),
        count_text(status.thinned_units)
    )
}

/// `90,189 units, 3,204 sums, 1,434 KiB`.
fn ledger_text(status: &v1::ExperimentStatus) -> String {
    if status.rows == 0 {
        return String::new();
    }
    let (rows, sums) = (count_text(status.rows), count_text(status.entries));
    format!("{rows} units, {sums} sums, {} KiB", count_text(status.bytes.div_ceil(1_024)))
}

/// `spend_last_month, missing for 12 units`.
fn covariate_text(covariate: &v1::CovariateStatus) -> String {
    match covariate.missing_units {
        0 => covariate.attribute.clone(),
        missing => format!("{}, missing for {} units", covariate.attribute, count_text(missing)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_reads_as_a_page() {
        let arm = |variant: &str, weight, units: u64, mean: f64| v1::ArmStatus {
            variant: variant.into(),
            weight_basis_points: weight,
            units,
            metrics: vec![v1::MetricTotals {
                metric: "kept".into(),
                total: (mean * units as f64).round(),
                mean,
                adjusted_mean: Some(mean),
            }],
            probability_best: Some(0.5),
            established: true,
        };
        let status = v1::ExperimentStatus {
            experiment: Some(v1::Experiment {
                name: "environments/p/experiments/gate".into(),
                flag: "gate".into(),
                primary_metric: "kept".into(),
                state: v1::experiment::State::Running.into(),
                ..v1::Experiment::default()
            }),
            arms: vec![arm("control", 5_000, 44_700, 0.19), arm("gate_40", 5_000, 45_489, 0.182)],
            exposed_units: 90_189,
            crossed_units: 902,
            contrasts: vec![v1::ContrastStatus {
                variant: "gate_40".into(),
                metric: "kept".into(),
                difference: -0.0082,
                standard_error: 0.0026,
                lower: -0.0161,
                upper: -0.0003,
                relative: Some(-0.0431),
                relative_lower: Some(-0.0839),
                relative_upper: Some(-0.0023),
                role: "primary".into(),
                ..v1::ContrastStatus::default()
            }],
            blocked: vec!["policy is fixed".into()],
            ..v1::ExperimentStatus::default()
        };
        let mut page = Page::new(false);
        describe(&mut page, &status);
        let expected = "\
gate is running: 90,189 exposed units as of -
flag            gate
primary metric  kept
crossed arms    902 (1.00%)

Arms
ARM      TRAFFIC   UNITS  P(BEST)
control      50%  44,700    0.500
gate_40      50%  45,489    0.500

Metrics
METRIC  ARM       UNITS  CONVERSIONS OR SUM  OBSERVED MEAN  ADJUSTED MEAN
kept    control  44,700               8,493           0.19           0.19
kept    gate_40  45,489               8,279          0.182          0.182
NOTE

Compared with control (anytime-valid confidence intervals)
METRIC  ROLE     ARM      DIFFERENCE    LIFT  CONFIDENCE INTERVAL
kept    primary  gate_40     -0.0082  -4.31%     -8.39% to -0.23%  significant

Automatic decisions are on hold
- policy is fixed
";
        assert_eq!(page.into_text(), expected.replace("NOTE", featureops_text::results::ADJUSTED_MEANS));
    }

    #[test]
    fn a_covariate_says_how_many_units_lack_it() {
        let covariate =
            v1::CovariateStatus { attribute: "spent".into(), missing_units: 1_200, ..Default::default() };
        assert_eq!(covariate_text(&covariate), "spent, missing for 1,200 units");
    }
}
