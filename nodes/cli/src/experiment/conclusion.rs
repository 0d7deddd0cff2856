//! `experiment conclude`: what the team decided and learned. `experiment stop` takes the same options.

use clap::Args;
use featureops_proto::Collection::Experiments;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};

use super::{ChangeArgs, end};

#[derive(Debug, Args)]
pub struct Texts {
    /// What the team decided, and why.
    #[arg(long, value_name = "TEXT")]
    conclusion: Option<String>,
    /// What the team learned. `memory search` finds it.
    #[arg(long, value_name = "TEXT")]
    learned: Option<String>,
}

impl Texts {
    /// `None` if neither text is given.
    pub fn request(
        self,
        session: &Session,
        key: &str,
    ) -> Result<Option<v1::ConcludeExperimentRequest>, Failure> {
        if self.conclusion.is_none() && self.learned.is_none() {
            return Ok(None);
        }

        Ok(Some(v1::ConcludeExperimentRequest {
            name: session.name(Experiments, key)?,
            conclusion: self.conclusion,
            learned: self.learned,
            ..Default::default()
        }))
    }
}

pub async fn run(
    session: &Session,
    key: &str,
    texts: Texts,
    write: &WriteArgs,
) -> Result<(), Failure> {
    let request = texts
        .request(session, key)?
        .ok_or_else(|| Failure::usage("add --conclusion TEXT, --learned TEXT, or both"))?;
    let written = session.writer(write)?.change(request).await?;

    session.show(&written, |page| {
        let verb = verb(write.dry_run, "saved", "would save");
        page.line(
            Tone::Good,
            format!("{verb} the conclusion of experiment {key}"),
        );
        describe(page, Some(&written));
    })
}

/// Stops an experiment and saves its conclusion. If either is refused, neither happens.
pub async fn stop(
    session: &Session,
    key: &str,
    ship: Option<String>,
    texts: Texts,
    change: ChangeArgs,
) -> Result<(), Failure> {
    let conclusion = texts.request(session, key)?;
    let (Some(conclusion), false) = (conclusion, change.write.dry_run) else {
        return end::run(session, key, ship, change).await;
    };

    let rehearsal = v1::StopExperimentRequest {
        name: conclusion.name.clone(),
        serve: ship.clone(),
        etag: change.etag.clone().unwrap_or_default(),
        validate_only: true,
        ..Default::default()
    };
    let will_stop = session.client.recording().is_some() || session.read(rehearsal).await.is_ok();

    // The conclusion comes first, because the stop's audit record takes its reason from it.
    let writer = session.writer(&WriteArgs::default())?;
    if will_stop {
        writer.change(conclusion).await?;
        return end::run(session, key, ship, change).await;
    }

    // This reports the refusal, unless it repeats a request that has succeeded.
    end::run(session, key, ship, change).await?;
    writer.change(conclusion).await.map(drop)
}

pub fn describe(page: &mut Page, written: Option<&v1::ExperimentConclusion>) {
    if let Some(written) = written {
        page.facts([
            ("conclusion", written.conclusion.clone()),
            ("learned", written.learned.clone()),
        ]);
    }
}
