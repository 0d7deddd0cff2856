//! `export`, `plan` and `apply`: an environment's definitions as one file.

mod file;
mod plan;
mod schema;

use std::path::PathBuf;

use clap::Args;
use featureops_api::internal::unary;
use featureops_proto::v1::change_request::State;
use featureops_proto::v1::{self, ChangeRequest};
use featureops_text::format::plural;
use serde_json::{Value as Json, json};

use crate::failure::{Exit, Failure};
use crate::listing::{MAX_LISTED, listed};
use crate::page::Tone;
use crate::session::{RequestArgs, Session, WriteArgs, print, progress};
use crate::settings::Output;
use crate::{change, render};
use file::{Definitions, by_key};
use plan::Plan;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops export > flags.yaml

A trip, an experiment and a segment's list are not definitions, and are not in the file.")]
pub struct ExportArgs {
    /// Print the file's JSON Schema instead.
    #[arg(long)]
    schema: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "The exit code is 4 if applying the file would change anything.")]
pub struct PlanArgs {
    /// A file as `export` writes it; `-` reads standard input.
    file: PathBuf,
    /// Also archive the flags and delete the segments that the file lacks.
    #[arg(long)]
    prune: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "All differences become one change request. A flag that is tripped, rolling out or in an experiment stays as it is."
)]
pub struct ApplyArgs {
    #[command(flatten)]
    plan: PlanArgs,
    /// Why, for the audit log and for whoever approves it.
    #[arg(long, default_value = "Apply the flags file")]
    reason: String,
    #[command(flatten)]
    write: WriteArgs,
}

/// With archived flags.
async fn fetch(session: &Session) -> Result<Definitions, Failure> {
    let flags = by_key(crate::flag::fetch_all(session, true).await?.flags, |own| &own.name);
    let guards: v1::ListGuardsResponse = listed(MAX_LISTED, 500, async |page_size, page_token| {
        session
            .client
            .read(v1::ListGuardsRequest { parent: session.parent(), page_size, page_token }, unary)
            .await
    })
    .await?;
    let mut guardrails = by_key(guards.guards, |own| &own.name);
    guardrails.retain(|key, own| !own.rules.is_empty() && flags.get(key).is_some_and(|flag| !flag.archived));
    Ok(Definitions {
        environment: Some(crate::environment::fetch(session, &session.parent()).await?),
        segments: by_key(crate::segment::fetch_all(session).await?.segments, |own| &own.name),
        metrics: by_key(crate::metric::all(session).await?.metrics, |own| &own.name),
        flags,
        guardrails,
    })
}

pub async fn export(session: &Session, args: ExportArgs) -> Result<(), Failure> {
    if args.schema {
        return print(&format!("{:#}\n", schema::schema()));
    }
    let mut live = fetch(session).await?;
    live.flags.retain(|_, flag| !flag.archived);
    for (key, reason) in live.flags.iter().filter_map(|(key, flag)| Some((key, plan::hold(flag)?))) {
        progress(&format!("warning: flag {key} {reason}; export again once that has ended"));
    }
    for (key, _) in live.segments.iter().filter(|(_, segment)| segment.unit_count > 0) {
        progress(&format!(
            "warning: the list of segment {key} is kept as hashes, so it is not in the file; keep its source"
        ));
    }
    let sections = live.write()?;
    if matches!(session.settings.output, Output::Json) {
        return print(&format!("{:#}\n", sections.into_iter().collect::<Json>()));
    }
    let texts = sections.into_iter().map(|(name, section)| render::yaml_text(&json!({ name: section })));
    print(&texts.collect::<Result<Vec<_>, _>>()?.join("\n"))
}

/// Submits the plan, or only previews it, and shows it. Returns whether it has any operation.
async fn submit(
    session: &Session,
    args: &PlanArgs,
    reason: String,
    write: &WriteArgs,
) -> Result<bool, Failure> {
    let file = Definitions::read(&render::read_text(&args.file)?, &session.settings.environment);
    let file = file.map_err(|error| Failure::usage(format!("{}: {error}", args.file.display())))?;
    let Plan { operations, notes } = Plan::new(session, &file, &fetch(session).await?, args.prune).await;
    let count = operations.len();
    let operations = operations
        .into_iter()
        .map(|own| v1::AskStep { description: String::new(), request: Some(own) })
        .collect();
    let change = match count {
        0 => None,
        _ => Some(
            change::send(session, ChangeRequest { reason, operations, ..Default::default() }, write).await?,
        ),
    };
    let written = change
        .as_ref()
        .map(render::json_line)
        .transpose()?
        .and_then(|text| serde_json::from_str::<Json>(&text).ok());
    session.show_value(&json!({ "operations": count, "change": written, "notes": notes }), |page| {
        if let Some((change, review)) = change.as_ref().and_then(|own| Some((own, own.review.as_ref()?))) {
            review.diff.lines().for_each(|line| page.line(Tone::Plain, line));
            change::describe_effect(page, review);
            let (count, id) = (plural(count as u64, "operation"), render::key_of(&change.name));
            match change.state() {
                _ if write.dry_run => {
                    page.line(Tone::Warn, format!("{count} to apply: {:.500}", review.summary))
                }
                State::Pending => {
                    page.line(Tone::Warn, format!("{count} in change {id}, which waits for approval"))
                }
                _ => page.line(Tone::Good, format!("applied {count} as change {id}")),
            }
        } else {
            page.line(Tone::Good, format!("nothing to apply to {}", session.settings.environment));
        }
        notes.iter().for_each(|note| page.line(Tone::Warn, note));
    })?;
    Ok(count > 0)
}

pub async fn plan(session: &Session, args: PlanArgs) -> Result<(), Failure> {
    let preview = WriteArgs { dry_run: true, request: RequestArgs { request_id: None } };
    match submit(session, &args, "Plan".to_owned(), &preview).await? {
        true => Err(Failure::new(
            Exit::Refused,
            format!("{} differs from the file", session.settings.environment),
        )),
        false => Ok(()),
    }
}

pub async fn apply(session: &Session, args: ApplyArgs) -> Result<(), Failure> {
    submit(session, &args.plan, args.reason, &args.write).await.map(drop)
}
