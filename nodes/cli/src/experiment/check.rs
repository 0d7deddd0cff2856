//! `experiment check`: what somebody should look at before an experiment starts.

use clap::Args;
use featureops_automation::insights::message::days_text;
use featureops_proto::Collection::Experiments;
use featureops_proto::internal::words::ChecklistPoint;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_text::check::{is_ship_point, ship_point};
use featureops_text::format::{count_text, key_of, parse_lift};
use featureops_text::internal::hints;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops experiment check checkout-test --mde .05
  featureops experiment start checkout-test

The findings are advisory and do not prevent a start.")]
pub struct CheckArgs {
    key: String,
    /// Minimum detectable effect, as a relative lift: 0.05 or 5%.
    #[arg(long, value_name = "LIFT", default_value_t = 0.02, value_parser = parse_lift)]
    mde: f64,
}

pub async fn run(session: &Session, args: CheckArgs) -> Result<(), Failure> {
    if args.mde.is_nan() || args.mde <= 0.0 {
        return Err(Failure::usage(format!(
            "--mde is {}; it must be above 0",
            args.mde
        )));
    }
    let check = fetch(session, &args.key, args.mde).await?;
    session.show(&check, |page| describe(page, &check))
}

async fn fetch(
    session: &Session,
    key: &str,
    minimum_effect: f64,
) -> Result<v1::ExperimentCheck, Failure> {
    let request = v1::CheckExperimentRequest {
        name: session.name(Experiments, key)?,
        minimum_effect,
    };
    session.read(request).await
}

/// Warns of what keeps users from an experiment. The start has succeeded even if this read fails.
pub async fn warn_of_obstacles(session: &Session, key: &str) {
    match fetch(session, key, 0.0).await {
        Ok(check) => {
            for point in check
                .points
                .iter()
                .filter(|point| point.id == ChecklistPoint::Flag && point.open)
            {
                progress(&format!(
                    "warning: {}",
                    hints::join(&point.text, &point.hint)
                ));
            }
        }
        Err(failure) => progress(&format!(
            "warning: cannot tell whether users can enter: {}",
            failure.message
        )),
    }
}

/// Says who does not get a shipped variant, if anyone. Shipping has succeeded even if this read fails.
pub async fn warn_of_partial_shipping(session: &Session, key: &str, variant: &str) {
    match fetch(session, key, 0.0).await {
        Ok(check) => {
            if let Some(point) = ship_point(&check, variant) {
                progress(&format!(
                    "{}: {}",
                    if point.open { "warning" } else { "note" },
                    hints::join(&point.text, &point.hint)
                ));
            }
        }
        Err(failure) => progress(&format!(
            "warning: cannot tell who gets {variant}: {}",
            failure.message
        )),
    }
}

fn describe(page: &mut Page, check: &v1::ExperimentCheck) {
    let rows = check
        .points
        .iter()
        .filter(|point| !is_ship_point(point))
        .map(|point| {
            let (word, tone) = if point.open {
                ("warn", Tone::Warn)
            } else {
                ("ok", Tone::Good)
            };

            vec![
                Cell::new(word).tone(tone),
                Cell::new(&point.id),
                Cell::new(hints::join(&point.text, &point.hint)),
            ]
        });

    page.table(
        &["", "CHECK", "FINDING"],
        rows.collect(),
        "nothing to check",
    );

    if !check.guardrails.is_empty() {
        let metrics = check.guardrails.join(", ");
        page.line(
            Tone::Plain,
            format!("guardrails used by other experiments: {metrics}"),
        );
    }

    if check.units > 0 {
        let days = check
            .duration
            .as_ref()
            .map(|days| format!(", {}", days_text(days)))
            .unwrap_or_default();

        let by = key_of(&check.measured_by);
        page.line(
            Tone::Plain,
            format!(
                "sample size: {} users{days}, based on {by}",
                count_text(check.units)
            ),
        );
    }
}
