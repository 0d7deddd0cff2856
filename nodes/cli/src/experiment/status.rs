//! `experiment status`: the result, the traffic and the state of the counts, once or at every change.

use featureops_api::rpc::experiment_service_client::ExperimentServiceClient;
use featureops_proto::Collection::Experiments;
use featureops_proto::v1;
use featureops_terminal::calls::experiment_status as fetch;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::Session;
use featureops_text::format::{count_text, digits, key_of, part_text, plural, share_text};
use featureops_text::internal::outcome::deciding_text;
use featureops_text::internal::result::says;
use featureops_text::results::fallback;
use featureops_text::span::moment_text;

use super::policy::arms_in_use;
use super::{layer, phases, ramp, results, series};
use crate::experiment::state;

pub async fn run(session: &Session, key: &str, watch: bool) -> Result<(), Failure> {
    if !watch {
        let status = fetch(session, key).await?;
        return session.show(&status, |page| describe(page, &status));
    }
    let request = v1::GetExperimentStatusRequest {
        name: session.name(Experiments, key)?,
    };
    let stream = session
        .client
        .stream(request, |channel, request| async move {
            ExperimentServiceClient::new(channel)
                .watch_experiment_status(request)
                .await
        })
        .await?;
    session.follow(stream, describe).await
}

fn share_of(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}

fn describe(page: &mut Page, status: &v1::ExperimentStatus) {
    let Some(experiment) = &status.experiment else {
        page.line(
            Tone::Warn,
            "the server sent a status without its experiment",
        );

        return;
    };

    let mut result = fallback::of_status(status).into_owned();
    let outcome = status.outcome.as_ref();
    let users = outcome.map_or(status.exposed_units, |outcome| outcome.last_phase_users);
    let (word, tone) = state(experiment);
    page.line(
        tone,
        format!(
            "{} is {word}: {} exposed users as of {}",
            key_of(&experiment.name),
            count_text(users),
            moment_text(status.log_time.as_ref())
        ),
    );

    super::conclusion::describe(page, status.conclusion.as_ref());

    if let Some(earlier) = deciding_text(outcome) {
        page.line(Tone::Plain, earlier);
    }
    results::add_commands(&mut result, &status.hygiene);
    result.variants.truncate(arms_in_use(status) - 1);
    result
        .metrics
        .iter_mut()
        .for_each(|metric| metric.cells.truncate(arms_in_use(status)));

    results::describe(page, &result, status.log_time);
    if status.result.is_none() && experiment.start_time.is_some() {
        let key = key_of(&experiment.name);
        page.line(
            Tone::Plain,
            format!(
                "This server is older; for its metrics, run: featureops experiment analyze {key}"
            ),
        );
    }

    phases::table(page, &status.earlier_phases);
    traffic(page, status);
    if let Some(ramp) = &status.ramp {
        ramp::status(page, ramp);
    }
    super::policy::status(page, status);
    holds(page, status, &result);
    details(page, status, experiment, result.tuned_users);
}

fn traffic(page: &mut Page, status: &v1::ExperimentStatus) {
    page.heading("Traffic");

    // After a stop the flag's own rules decide what is served.
    let stopped = status
        .experiment
        .as_ref()
        .is_some_and(|experiment| experiment.state() == v1::experiment::State::Stopped);

    let rows = status.arms.iter().take(arms_in_use(status)).map(|arm| {
        vec![
            Cell::new(&arm.variant),
            Cell::number(if stopped {
                "-".to_owned()
            } else {
                share_text(arm.weight_basis_points)
            }),
            Cell::number(count_text(arm.units)),
            Cell::number(
                arm.probability_best
                    .map_or_else(|| "-".to_owned(), |probability| format!("{probability:.3}")),
            ),
        ]
    });

    page.table(
        &["VARIANT", "SHARE", "USERS", "P(BEST)"],
        rows.collect(),
        "no variants",
    );
    if let Some(experiment) = &status.experiment {
        super::allocation::exclusions(page, experiment);
    }
}

/// Why nothing happens by itself, apart from what the result has said.
fn holds(page: &mut Page, status: &v1::ExperimentStatus, result: &v1::ExperimentResult) {
    if !is_running(status) {
        return;
    }
    let reasons = status.blocked.iter().chain([&status.promotion]);
    let reasons = reasons.filter(|reason| !reason.is_empty() && !says(result, reason));
    let line = |reason: &String| format!("- {reason}");
    page.section("Automatic decisions", Tone::Plain, reasons.map(line));
}

pub fn is_running(status: &v1::ExperimentStatus) -> bool {
    status
        .experiment
        .as_ref()
        .is_some_and(|experiment| experiment.state() == v1::experiment::State::Running)
}

fn details(
    page: &mut Page,
    status: &v1::ExperimentStatus,
    experiment: &v1::Experiment,
    tuned_users: u64,
) {
    page.heading("Details");
    let autonomy = status
        .autonomy
        .map(|levels| crate::autonomy::levels_text(&levels))
        .unwrap_or_default();

    let some = |count: u64| {
        if count == 0 {
            String::new()
        } else {
            count_text(count)
        }
    };

    let of_exposed = |count: u64| match count {
        0 => String::new(),
        _ => format!(
            "{} ({})",
            count_text(count),
            part_text(share_of(count, status.exposed_units))
        ),
    };

    page.facts([
        ("flag", experiment.flag.clone()),
        ("primary metric", experiment.primary_metric.clone()),
        ("layer", layer::layer_text(experiment)),
        ("held out by", layer::holdouts_text(experiment)),
        ("autonomy", autonomy),
        (
            "tuned for",
            if tuned_users == 0 {
                String::new()
            } else {
                plural(tuned_users, "user")
            },
        ),
        ("shipped", experiment.shipped_variant.clone()),
        (
            "sample ratio",
            status
                .sample_ratio_p
                .map(|p_value| format!("p = {}", digits(p_value, 2)))
                .unwrap_or_default(),
        ),
        ("marked", of_exposed(status.marked_units)),
        ("crossed over", of_exposed(status.crossed_units)),
        ("lost", some(status.lost_units)),
        ("cohorts", some(status.strata)),
        (
            "kept",
            if status.thinned_units == 0 {
                String::new()
            } else {
                kept(status)
            },
        ),
        (
            "sums",
            if status.folded {
                "merged into hash clusters".to_owned()
            } else {
                String::new()
            },
        ),
        ("ledger", ledger_text(status)),
        ("capped sums", some(status.capped_entries)),
        (
            "covariates",
            status
                .covariates
                .iter()
                .map(covariate_text)
                .collect::<Vec<_>>()
                .join(", "),
        ),
        (
            "sample",
            status
                .sample
                .as_ref()
                .map(series::size_text)
                .unwrap_or_default(),
        ),
        ("last decision", key_of(&status.last_decision).to_owned()),
    ]);

    page.list_under("Events by verdict", &status.verdicts, |(verdict, count)| {
        [
            ("VERDICT", Cell::new(verdict.to_lowercase())),
            ("EVENTS", Cell::number(count_text(*count))),
        ]
    });
}

/// What of the experiment is counted, once a budget was full.
fn kept(status: &v1::ExperimentStatus) -> String {
    format!(
        "{} of all users are counted; {} were dropped at the budget limit",
        share_text((status.kept * 10_000.0).round() as u32),
        count_text(status.thinned_units)
    )
}

/// `90,189 units, 3,204 sums, 1,434 KiB`.
fn ledger_text(status: &v1::ExperimentStatus) -> String {
    if status.rows == 0 {
        return String::new();
    }
    let rows = count_text(status.rows);
    let sums = count_text(status.entries);
    format!(
        "{rows} users, {sums} sums, {} KiB",
        count_text(status.bytes.div_ceil(1_024))
    )
}

/// `spend_last_month, missing for 12 units`.
fn covariate_text(covariate: &v1::CovariateStatus) -> String {
    match covariate.missing_units {
        0 => covariate.attribute.clone(),
        missing => format!(
            "{}, missing for {} users",
            covariate.attribute,
            count_text(missing)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_reads_as_a_page() {
        let arm = |variant: &str, units: u64| v1::ArmStatus {
            variant: variant.into(),
            weight_basis_points: 5_000,
            units,
            probability_best: Some(0.5),
            ..Default::default()
        };

        let result = v1::ExperimentResult {
            reading: v1::experiment_result::Reading::Blocked.into(),
            headline: "Headline.".into(),
            warnings: vec![v1::ResultNote {
                text: "Mismatch.".into(),
                blocks: true,
                ..Default::default()
            }],
            tuned_users: 120_000,
            ..Default::default()
        };

        let status = v1::ExperimentStatus {
            experiment: Some(v1::Experiment {
                name: "environments/p/experiments/gate".into(),
                flag: "gate".into(),
                primary_metric: "kept".into(),
                state: v1::experiment::State::Running.into(),
                ..v1::Experiment::default()
            }),
            arms: vec![arm("control", 44_700), arm("gate_40", 45_489)],
            exposed_units: 90_189,
            crossed_units: 902,
            blocked: vec![
                "Headline.".into(),
                "Mismatch.".into(),
                "freeze window".into(),
            ],
            result: Some(result),
            ..v1::ExperimentStatus::default()
        };

        let mut page = Page::new(false);
        describe(&mut page, &status);
        let expected = "\
gate is running: 90,189 exposed users as of -

Result: blocked
Headline.
warning: Mismatch.

Traffic
VARIANT  SHARE   USERS  P(BEST)
control    50%  44,700    0.500
gate_40    50%  45,489    0.500

Automatic decisions
- freeze window

Details
flag            gate
primary metric  kept
tuned for       120,000 users
crossed over    902 (1.00%)
";

        assert_eq!(page.into_text(), expected);
    }

    #[test]
    fn a_covariate_says_how_many_users_lack_it() {
        let covariate = v1::CovariateStatus {
            attribute: "spent".into(),
            missing_units: 1_200,
            ..Default::default()
        };
        assert_eq!(covariate_text(&covariate), "spent, missing for 1,200 users");
    }
}
