//! `model list|show|train|rollback|fetch`.

mod download;

use std::time::Duration;

use clap::{Args, Subcommand};
use featureops_proto::v1::training_run::State;
use featureops_proto::v1::{self};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, rehearsed};
use featureops_text::format::{Decimals::Fixed, count_text, key_of, percent, word_of};
use featureops_text::span::moment_text;
use tokio::time::Instant;

/// Longer than all attempts of a run together.
const MAX_WAIT: Duration = Duration::from_secs(240);

#[derive(Debug, Args)]
pub struct Name {
    #[arg(value_parser = ["stale", "impact"])]
    model: String,
}

impl Name {
    fn full(&self) -> String {
        format!("models/{}", self.model)
    }
}

#[derive(Debug, Subcommand)]
pub enum ModelCommand {
    /// List the models and the versions that serve.
    List,
    /// Show a model's versions, last training run and most important features.
    Show(Name),
    /// Train now. The result serves only if it beats the current model on held-out data.
    Train {
        #[command(flatten)]
        name: Name,
        /// Queue the run and return.
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Download the built-in embedding model (91 MB) into a folder, for nodes without internet access. Needs no server.
    Fetch(download::FetchArgs),
    /// Serve an earlier version, and pause scheduled training until the next `model train`.
    Rollback {
        #[command(flatten)]
        name: Name,
        /// 0 is the built-in, untrained model [default: the version that the current one replaced].
        #[arg(long, value_name = "VERSION")]
        to: Option<u32>,
        #[command(flatten)]
        write: WriteArgs,
    },
}

pub async fn run(session: &Session, command: ModelCommand) -> Result<(), Failure> {
    match command {
        ModelCommand::Fetch(args) => download::run(session, &args).await,
        ModelCommand::List => list(session).await,
        ModelCommand::Show(name) => {
            let model = fetch(session, &name).await?;
            session.show(&model, |page| describe(page, &model))
        }
        ModelCommand::Train {
            name,
            no_wait,
            write,
        } => train(session, &name, !no_wait && !write.dry_run, &write).await,
        ModelCommand::Rollback { name, to, write } => {
            let request = v1::RollbackModelRequest {
                name: name.full(),
                to_version: to,
                ..Default::default()
            };

            let model = session.writer(&write)?.write(request).await?;
            session.show_write(&model, &write, summarize)
        }
    }
}

async fn fetch(session: &Session, name: &Name) -> Result<v1::Model, Failure> {
    session
        .read(v1::GetModelRequest { name: name.full() })
        .await
}

fn state(model: &v1::Model) -> Option<State> {
    model.last_run.as_ref().map(v1::TrainingRun::state)
}

async fn train(
    session: &Session,
    name: &Name,
    wait: bool,
    write: &WriteArgs,
) -> Result<(), Failure> {
    let writer = session.writer(write)?;
    let deadline = Instant::now() + MAX_WAIT;
    let request = v1::TrainModelRequest {
        name: name.full(),
        ..Default::default()
    };

    let mut model = writer.write(request).await?;
    while wait && matches!(state(&model), Some(State::Queued | State::Running)) {
        if Instant::now() > deadline {
            return Err(Failure::found("training has not finished")
                .note("check 'featureops model list' and 'featureops doctor'"));
        }

        tokio::time::sleep(Duration::from_millis(200)).await;
        model = fetch(session, name).await?;
    }

    session.show(&model, |page| {
        summarize(page, &model);
        last_run(page, &model);
        rehearsed(page, write);
    })?;

    match state(&model) {
        Some(State::Failed | State::Cancelled) => {
            Err(Failure::found("training did not produce a model"))
        }
        _ => Ok(()),
    }
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = session.read(v1::ListModelsRequest {}).await?;
    session.show(&all, |page| {
        page.list(&all.models, "no models", |model| {
            [
                ("MODEL", Cell::new(key_of(&model.name))),
                ("VERSION", Cell::number(model.serving_version.to_string())),
                ("ALGORITHM", Cell::new(&model.algorithm)),
                (
                    "EXAMPLES",
                    Cell::number(count_text(model.available_examples)),
                ),
                (
                    "LAST RUN",
                    Cell::new(word_of(
                        state(model).map_or("-", |state| state.as_str_name()),
                        "",
                    )),
                ),
                (
                    "SCHEDULE",
                    Cell::new(if model.schedule_paused {
                        "paused"
                    } else {
                        "active"
                    }),
                ),
                ("NODE", Cell::number(model.learner_node.to_string())),
            ]
        });
    })
}

fn summarize(page: &mut Page, model: &v1::Model) {
    let key = key_of(&model.name);
    if !model.summary.is_empty() {
        page.line(Tone::Strong, &model.summary);
    }
    page.line(
        Tone::Good,
        format!(
            "{key} serves version {} ({})",
            model.serving_version, model.algorithm
        ),
    );
    if model.schedule_paused {
        page.line(
            Tone::Warn,
            format!("Scheduled training is paused until `featureops model train {key}`."),
        );
    }
    notes(page, &model.notes);
}

fn last_run(page: &mut Page, model: &v1::Model) {
    let Some(run) = &model.last_run else { return };
    page.heading("Last training run");
    page.facts([
        ("state", word_of(run.state().as_str_name(), "")),
        ("detail", run.message.clone()),
        (
            "started",
            run.start_time
                .map(|time| format!("{} on node {}", moment_text(Some(&time)), run.node))
                .unwrap_or_default(),
        ),
    ]);

    if let Some(orders) = run.review_orders {
        page.heading(&format!(
            "Against the plain rule, on your {} decisions",
            orders.decisions
        ));

        let kept = |count: u32| {
            format!(
                "you kept {count} of the {} flags that it puts first",
                orders.first
            )
        };

        page.facts([
            ("model", kept(orders.kept_by_model)),
            ("oldest first", kept(orders.kept_by_plain_rule)),
        ]);
    }

    if !run.scores.is_empty() {
        page.heading(&format!(
            "Scores on {} held-out examples",
            count_text(run.held_out_examples)
        ));

        let rows = run.scores.iter().map(|scores| {
            let numbers = [
                scores.log_loss,
                scores.brier_skill,
                scores.auc,
                scores.calibration_error,
            ];

            [Cell::new(&scores.model)]
                .into_iter()
                .chain(numbers.map(|number| Cell::number(format!("{number:.3}"))))
                .collect()
        });

        page.table(
            &[
                "MODEL",
                "LOG LOSS",
                "BRIER SKILL",
                "AUC",
                "CALIBRATION ERROR",
            ],
            rows.collect(),
            "",
        );
    }
}

fn describe(page: &mut Page, model: &v1::Model) {
    summarize(page, model);
    last_run(page, model);
    page.heading("Versions");
    page.list(model.versions.iter().rev(), "none trained yet", |version| {
        [
            ("VERSION", Cell::number(version.version.to_string())),
            ("ALGORITHM", Cell::new(&version.algorithm)),
            ("EXAMPLES", Cell::number(count_text(version.examples))),
            (
                "TRAINED",
                Cell::new(moment_text(version.create_time.as_ref())),
            ),
            ("DIGEST", Cell::new(&version.digest)),
        ]
    });

    page.heading("Most important features");
    let mut features: Vec<_> = model.importances.iter().collect();
    features.sort_by(|a, b| b.1.total_cmp(a.1));
    page.list(features.into_iter().take(8), "none", |(name, share)| {
        [
            ("FEATURE", Cell::new(name)),
            ("SHARE", Cell::number(percent(*share, Fixed(1)))),
        ]
    });
}

pub fn factors(page: &mut Page, factors: &[v1::ModelFactor]) {
    page.list(factors.iter(), "no factors", |factor| {
        [
            ("FACTOR", Cell::new(&factor.name)),
            (
                "LOG-ODDS",
                Cell::number(format!("{:+.2}", factor.contribution)),
            ),
            ("EVIDENCE", Cell::new(&factor.description)),
        ]
    });
}

pub fn notes(page: &mut Page, notes: &[String]) {
    if !notes.is_empty() {
        page.blank();
    }
    page.lines(Tone::Warn, notes);
}
