//! `experiment uplift`: trains on an experiment's sampled users, and applies the targeting rules.

use std::time::Duration;

use clap::Args;
use featureops_proto::internal::names;
use featureops_proto::v1::training_run::State;
use featureops_proto::{Collection, v1};
use featureops_terminal::calls::save_flag;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, progress};
use featureops_text::format::key_of;
use tokio::time::Instant;

use super::{ModelArgs, show};

/// Longer than all attempts of a run together.
const MAX_WAIT: Duration = Duration::from_secs(240);
const TRAINING_OPTIONS: [&str; 5] = ["metric", "variant", "features", "groups", "cost"];

#[derive(Debug, Args)]
pub struct LiveArgs {
    /// An experiment that declares dimensions, or that the event history covers.
    experiment: String,
    /// The outcome [default: the primary metric].
    #[arg(long)]
    metric: Option<String>,
    #[command(flatten)]
    model: ModelArgs,
    /// Show the stored report instead of training.
    #[arg(long, conflicts_with_all = TRAINING_OPTIONS)]
    last: bool,
    /// Append the stored report's rules to the flag's own. Stop the experiment first.
    #[arg(long, conflicts_with_all = TRAINING_OPTIONS)]
    apply: bool,
}

async fn fetch(session: &Session, name: &str) -> Result<v1::Uplift, Failure> {
    session
        .read(v1::GetUpliftRequest {
            name: name.to_owned(),
        })
        .await
}

async fn train(
    session: &Session,
    name: &str,
    options: v1::UpliftOptions,
) -> Result<v1::Uplift, Failure> {
    let deadline = Instant::now() + MAX_WAIT;
    let request = v1::TrainUpliftRequest {
        name: name.to_owned(),
        options: Some(options),
        ..Default::default()
    };

    let mut uplift = session.write(request).await?;
    progress("training …");
    while Instant::now() < deadline {
        let run = uplift.run.clone().unwrap_or_default();
        match run.state() {
            State::Promoted => return Ok(uplift),
            State::Queued | State::Running => tokio::time::sleep(Duration::from_millis(200)).await,
            _ => return Err(Failure::found(run.message)),
        }

        uplift = fetch(session, name).await?;
    }

    Err(Failure::found("training has not finished")
        .note("check again with --last, and run 'featureops doctor'"))
}

async fn apply(
    session: &Session,
    uplift: &v1::Uplift,
    report: &v1::UpliftReport,
) -> Result<(), Failure> {
    if report.rules.is_empty() {
        return Err(Failure::found("there is no rule to apply").note(report.summary.clone()));
    }
    if uplift.flag.is_empty() {
        return Err(Failure::refused(
            "another system assigned these users, so there is no flag; copy the rules into that system",
        ));
    }

    let parent = uplift
        .name
        .rsplit_once("/experiments/")
        .unwrap_or_default()
        .0;

    let mut flag = session
        .read(v1::GetFlagRequest {
            name: names::child(parent, "flags", &uplift.flag),
        })
        .await?;

    if flag.allocation.is_some() {
        let failure = Failure::usage(
            "the rules would take all traffic from the experiment that runs on this flag",
        );
        return Err(failure.note(format!(
            "stop it first: featureops experiment stop {}",
            key_of(&uplift.name)
        )));
    }

    let experiment = session
        .read(v1::GetExperimentRequest {
            name: uplift.name.clone(),
        })
        .await?;
    featureops_text::internal::uplift::add_rules(&mut flag, &experiment.audience, &report.rules);
    save_flag(session, flag).await
}

pub async fn run(session: &Session, args: LiveArgs) -> Result<(), Failure> {
    let name = session.name(Collection::Experiments, &args.experiment)?;
    let ModelArgs {
        variant,
        features,
        groups,
        cost,
        plot,
        details,
        csv,
    } = args.model;

    let uplift = if args.last || args.apply {
        fetch(session, &name).await?
    } else {
        let variant = variant.unwrap_or_default();
        let metric = args.metric.unwrap_or_default();
        Box::pin(train(
            session,
            &name,
            v1::UpliftOptions {
                variant,
                metric,
                groups,
                features,
                cost,
            },
        ))
        .await?
    };

    let report = uplift
        .report
        .as_ref()
        .ok_or_else(|| Failure::found("no training run has produced a report yet"))?;

    show::plot(report, plot.as_deref())?;
    if args.apply {
        Box::pin(apply(session, &uplift, report)).await?;
    }
    if csv {
        if uplift.objection() != v1::uplift::Objection::Unspecified {
            progress(&format!("warning: {}", report.summary));
        }
        return show::print_csv(report);
    }

    session.show(&uplift, |page| {
        show::describe(page, report, details);
        if !args.apply && !uplift.flag.is_empty() && !report.rules.is_empty() {
            page.line(
                Tone::Faint,
                format!(
                    "After stopping the experiment: featureops experiment uplift {} --apply",
                    args.experiment
                ),
            );
        }
    })
}
