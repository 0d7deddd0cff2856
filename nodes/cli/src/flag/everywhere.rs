//! `--all-environments`: archives, restores or labels a flag in every environment.

use clap::Args;
use featureops_api::rpc::change_service_client::ChangeServiceClient;
use featureops_api::unary;
use featureops_proto::internal::{Rpc, WriteRpc};
use featureops_proto::{Collection, v1};
use featureops_terminal::consequences::{agrees, has_person};
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, progress, rehearsed};
use featureops_text::format::key_of;
use featureops_text::internal::everywhere::{
    self, Edit, LIMITED_ACCESS, Node, Outcome, Problem, Ready, Submission,
};
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Debug, Args)]
pub struct EverywhereArgs {
    /// Do it in every environment that has the flag, and ask for approval where that is needed. If one refuses, the others
    /// still change, and the exit code is 4.
    #[arg(long, conflicts_with = "etag")]
    pub all_environments: bool,
    /// Why, for each environment's history and approvers.
    #[arg(long, requires = "all_environments")]
    reason: Option<String>,
}

/// The session, with the request id from which each write's own is derived.
pub struct Calls {
    session: Session,
    request_id: String,
}

impl Calls {
    pub fn new(session: &Session, write: &WriteArgs) -> Result<Self, Failure> {
        if session.client.recording().is_some() {
            let message = "a change request belongs to one environment, so it cannot hold a command for several";
            return Err(Failure::usage(message).note("run this command by itself"));
        }
        Ok(Self {
            session: session.clone(),
            request_id: write.id()?,
        })
    }
}

fn problem(failure: Failure) -> Problem {
    match failure.exit {
        Exit::NotFound => Problem::NotFound(failure.message),
        Exit::Unknown => Problem::Unanswered(failure.message),
        _ => Problem::Refused(failure.message),
    }
}

impl Node for Calls {
    async fn read<R: Rpc + Default>(&self, request: R) -> Result<R::Response, Problem> {
        Box::pin(self.session.read(request)).await.map_err(problem)
    }

    async fn preview(
        &self,
        request: v1::SubmitChangeRequest,
    ) -> Result<v1::ChangeRequest, Problem> {
        let call = |channel, request| async move {
            ChangeServiceClient::new(channel)
                .preview_change(request)
                .await
        };
        let previewed = Box::pin(self.session.client.read(request, call)).await;
        previewed.map_err(problem)
    }

    async fn write<R: WriteRpc + Default>(&self, mut request: R) -> Result<R::Response, Problem> {
        let content = xxh3_64(&request.encode_to_vec());
        request.set_request_id(format!("{:.100}.{content:016x}", self.request_id));
        let written = Box::pin(self.session.client.write(&self.request_id, request, unary)).await;
        written.map_err(problem)
    }
}

/// One run of a command with `--all-environments`.
pub struct Run<'a> {
    pub key: &'a str,
    pub edit: Edit,
    pub args: &'a EverywhereArgs,
    pub write: &'a WriteArgs,
}

impl Run<'_> {
    pub async fn run(self, session: &Session) -> Result<(), Failure> {
        // An archive goes on only where `consented` has let it.
        let calls = match self.edit {
            Edit::Archive => Calls::new(&session.confirmed(), self.write)?,
            _ => Calls::new(session, self.write)?,
        };
        let keys = [key_of(&session.name(Collection::Flags, self.key)?).to_owned()];
        let caller = session.read(v1::GetCallerRequest {}).await?;
        let submission = Submission {
            id: format!("{:010x}", xxh3_64(calls.request_id.as_bytes()) >> 24),
            reason: self.args.reason.clone().unwrap_or_default(),
            ..Submission::default()
        };

        // All questions come before the first write.
        let mut plans = Vec::new();
        for environment in everywhere::environments(&caller, &session.settings.environment) {
            let plan = Box::pin(everywhere::plan(&calls, &environment, &keys, &self.edit)).await;
            let plan = plan.and_then(|ready| self.consented(session, &environment, ready));
            plans.push((environment, plan));
        }

        let mut outcomes = Vec::new();
        for (environment, plan) in plans {
            let outcome = match plan {
                Err(outcome) => outcome,
                Ok(ready) if !self.write.dry_run => {
                    let applied =
                        everywhere::apply(&calls, &environment, &ready, &self.edit, &submission);
                    Box::pin(applied).await
                }
                Ok(ready) if ready.needs_approval => Outcome::Requested(String::new()),
                Ok(_) => Outcome::Done,
            };
            outcomes.push((environment, outcome));
        }

        self.report(session, &outcomes, caller.limited_to_environments)
    }

    /// Warns, and refuses an archive that would affect users unless the caller has agreed to it.
    fn consented(
        &self,
        session: &Session,
        environment: &str,
        ready: Ready,
    ) -> Result<Ready, Outcome> {
        for warning in &ready.review.warnings {
            progress(&format!("warning: in {environment}: {warning}"));
        }
        if session.is_confirmed() || !matches!(self.edit, Edit::Archive) || !ready.needs_consent() {
            return Ok(ready);
        }

        if self.write.dry_run || !has_person() {
            let reason = "It is in use there. Add --yes to archive it all the same.";
            return Err(Outcome::Refused(reason.to_owned()));
        }
        if agrees(&format!("Archive it in {environment}?")) {
            Ok(ready)
        } else {
            Err(Outcome::Skipped)
        }
    }

    fn report(
        &self,
        session: &Session,
        outcomes: &[(String, Outcome)],
        is_limited: bool,
    ) -> Result<(), Failure> {
        let key = key_of(self.key);
        if outcomes
            .iter()
            .all(|(_, outcome)| *outcome == Outcome::Absent)
        {
            let message = format!("no environment that you may see has the flag {key}");
            return Err(Failure::new(Exit::NotFound, message)
                .note("'featureops flag list' shows the flags"));
        }

        let entry = |(environment, outcome): &(String, Outcome)| {
            let change = match outcome {
                Outcome::Requested(id) => id.as_str(),
                _ => "",
            };
            json!({
                "environment": environment,
                "result": outcome.code(),
                "reason": outcome.reason(&self.edit),
                "change": change,
            })
        };
        let json = json!({
            "flag": key,
            "environments": outcomes.iter().map(entry).collect::<Vec<_>>(),
            "limitedToEnvironments": is_limited,
            "dryRun": self.write.dry_run,
        });
        session.show_value(&json, |page| self.describe(page, outcomes, is_limited))?;

        let places = |code: &str| {
            let found = outcomes
                .iter()
                .filter(|(_, outcome)| outcome.code() == code);
            let ids: Vec<&str> = found.map(|(id, _)| id.as_str()).collect();
            (!ids.is_empty()).then(|| ids.join(", "))
        };
        if let Some(places) = places("unknown") {
            let message = format!("it is not known whether {key} changed in {places}");
            return Err(Failure::new(Exit::Unknown, message).note("repeating the command is safe"));
        }
        match places("refused") {
            Some(places) => Err(Failure::refused(format!(
                "the change of {key} is refused in {places}"
            ))),
            None => Ok(()),
        }
    }

    fn describe(&self, page: &mut Page, outcomes: &[(String, Outcome)], is_limited: bool) {
        for (environment, outcome) in outcomes {
            let (tone, result) = self.result(outcome);
            let detail = match outcome {
                Outcome::Requested(id) if !id.is_empty() => format!(
                    "Another person approves it with: featureops change approve {id} --environment {environment}"
                ),
                _ => outcome.reason(&self.edit).to_owned(),
            };
            let separator = if detail.is_empty() { "" } else { ". " };
            page.line(tone, format!("{environment}: {result}{separator}{detail}"));
        }

        if is_limited {
            page.line(Tone::Plain, LIMITED_ACCESS);
        }
        rehearsed(page, self.write);
    }

    fn result(&self, outcome: &Outcome) -> (Tone, String) {
        let done = match self.edit {
            Edit::Archive => "archived",
            Edit::Restore => "restored",
            Edit::Labels(_) => "changed",
        };
        let (tone, word) = match outcome {
            Outcome::Done | Outcome::Scheduled => (Tone::Good, done),
            Outcome::Requested(_) => (Tone::Warn, outcome.code()),
            Outcome::Refused(_) | Outcome::Unknown(_) => (Tone::Bad, outcome.code()),
            _ => return (Tone::Plain, "unchanged".to_owned()),
        };
        let would = if self.write.dry_run { "would be " } else { "" };
        (tone, format!("{would}{word}"))
    }
}
