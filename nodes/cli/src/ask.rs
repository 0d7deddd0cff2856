//! `ask`: answer a question, or plan a change and apply it after confirmation.

use clap::Args;
use featureops_api::unary;
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::{self};
use featureops_terminal::consequences::agrees;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_terminal::settings::Output;
use featureops_terminal::surroundings::is_terminal;
use featureops_terminal::{client, render};
use featureops_text::format;

/// Longer than the node's default model timeout, so that its fallback answer arrives.
pub const DEFAULT_TIMEOUT: &str = "30s";
const REMEMBERED_TURNS: usize = 6;

#[derive(Debug, Args)]
pub struct AskArgs {
    /// The request, in English. Say "help" for examples.
    #[arg(required_unless_present = "chat", value_name = "TEXT")]
    words: Vec<String>,
    /// Read one request per line until the input ends. A language model then understands follow-up questions.
    #[arg(long, conflicts_with = "words")]
    chat: bool,
    /// Show the plan without applying it.
    #[arg(long)]
    plan_only: bool,
    /// Let --yes also apply a plan that came from a language model. If you have just read its plan for the same text, that plan is applied.
    #[arg(long)]
    trust_model: bool,
    /// With --trust-model, refuse a model's plan unless it is the one that you read.
    #[arg(long, requires = "trust_model", conflicts_with = "chat")]
    as_read: bool,
    /// Use only the built-in parser.
    #[arg(long)]
    no_model: bool,
}

pub async fn run(session: &Session, args: AskArgs) -> Result<(), Failure> {
    // The parser of a subcommand does not see a global option that stands before it.
    if args.plan_only && session.is_confirmed() {
        return Err(Failure::usage("--plan-only cannot be used with --yes"));
    }
    if args.trust_model && !session.is_confirmed() {
        return Err(Failure::usage("--trust-model needs --yes"));
    }

    let mut history = Vec::new();
    if !args.chat {
        return turn(session, &args, args.words.join(" "), &mut history).await;
    }
    let mut line = String::new();
    while std::io::stdin()
        .read_line(&mut line)
        .is_ok_and(|bytes| bytes > 0)
    {
        match turn(
            session,
            &args,
            std::mem::take(&mut line).trim().to_owned(),
            &mut history,
        )
        .await
        {
            Err(failure) if matches!(failure.exit, Exit::Usage | Exit::Refused) => {
                progress(&failure.message);
                failure.notes.iter().for_each(|note| progress(note));
            }
            result => result?,
        }
    }

    Ok(())
}

async fn turn(
    session: &Session,
    args: &AskArgs,
    text: String,
    history: &mut Vec<v1::AskTurn>,
) -> Result<(), Failure> {
    if text.len() > featureops_language::MAX_TEXT_BYTES {
        return Err(Failure::usage(format!(
            "the request is longer than {} bytes; ask for one thing at a time",
            featureops_language::MAX_TEXT_BYTES
        )));
    }

    let request = v1::AskRequest {
        parent: session.parent(),
        text: text.clone(),
        no_model: args.no_model,
        history: history.clone(),
        reuse: args.trust_model,
    };

    let response = session
        .read(request)
        .await
        .map_err(|failure| match failure.exit {
            Exit::Unavailable if failure.notes.is_empty() && !args.no_model => {
                failure.note("a slow language model may need more time; try --request-timeout 5m")
            }
            _ => failure,
        })?;
    history.push(v1::AskTurn {
        request: text,
        response: response.text.clone(),
    });

    history.drain(..history.len().saturating_sub(REMEMBERED_TURNS));
    session.say(|page| describe(page, &response))?;
    let mut pending = String::new();
    let outcome = match &response.plan {
        Some(plan) if !args.plan_only => {
            let is_by_model = response.source == "model";
            if is_by_model && args.trust_model && !args.chat && !response.reused {
                warn_of_new_plan(args)?;
            }

            let is_confirmed = session.is_confirmed() && (args.trust_model || !is_by_model);
            apply(session, plan, is_confirmed).await.map(|done| {
                pending = done.pending_change;
                pending.is_empty()
            })
        }
        _ if response.kind() == Kind::Clarification => Err(Failure::usage(
            "the request needs clarification; nothing was changed",
        )),
        _ => Ok(false),
    };

    let applied = matches!(outcome, Ok(true));
    let mut json: serde_json::Map<String, serde_json::Value> =
        serde_json::from_str(&render::json(&response)?)
            .map_err(|error| Failure::internal(error.to_string()))?;
    json.insert("applied".to_owned(), applied.into());
    json.extend(
        (!pending.is_empty()).then(|| ("pendingChange".to_owned(), pending.as_str().into())),
    );
    session.show_value(&json.into(), |page| {
        if !pending.is_empty() {
            page.line(
                Tone::Warn,
                format!(
                    "It waits for another person: featureops change approve {}{}",
                    format::key_of(&pending),
                    response
                        .plan
                        .iter()
                        .filter(|plan| !plan.environment.is_empty())
                        .map(|plan| format!(" --environment {}", plan.environment))
                        .collect::<String>()
                ),
            );
        } else if applied {
            page.line(Tone::Good, "Applied.");
        } else if args.plan_only && response.plan.is_some() {
            page.line(Tone::Plain, "Nothing was applied.");
        }
    })?;

    outcome.map(drop)
}

/// Whoever has read a plan expects that one, and cannot know that its node has restarted since.
fn warn_of_new_plan(args: &AskArgs) -> Result<(), Failure> {
    if args.as_read {
        let message =
            "no running node has a plan that you read for this request; nothing was changed";
        return Err(Failure::refused(message).note("read the plan again with --plan-only"));
    }

    progress(
        "warning: the language model has just written this plan, because no running node has one that you read for this request",
    );
    Ok(())
}

async fn apply(
    session: &Session,
    plan: &v1::AskPlan,
    is_confirmed: bool,
) -> Result<v1::ApplyPlanResponse, Failure> {
    if !is_confirmed {
        let refused = Failure::refused("the plan was not confirmed; nothing was changed");
        if !is_terminal(&std::io::stdin()) || session.settings.output != Output::Table {
            return Err(refused.note(if session.is_confirmed() {
                "this plan came from a language model: confirm it in a terminal, or add --trust-model"
            } else {
                "add --yes to apply it, or --plan-only to only see it"
            }));
        }

        if !agrees("Apply this plan?") {
            return Err(refused);
        }
    }

    let request = v1::ApplyPlanRequest {
        parent: session.parent(),
        plan: Some(plan.clone()),
        request_id: client::new_request_id()?,
        ..Default::default()
    };

    let repeat_with = &if plan.flag.is_empty() {
        "check with: featureops change list".to_owned()
    } else {
        format!("check with: featureops ask \"status of {}\"", plan.flag)
    };

    // The plan has shown its consequences among its notes.
    session
        .confirmed()
        .client
        .call(client::Intent::Write { repeat_with }, request, unary)
        .await
}

fn describe(page: &mut Page, response: &v1::AskResponse) {
    response
        .text
        .lines()
        .for_each(|line| page.line(Tone::Plain, line));

    if let Some(plan) = &response.plan {
        for (number, step) in (1..).zip(&plan.steps) {
            page.line(Tone::Plain, format!("  {number}. {}", step.description));
        }
        page.blank();
        for line in plan.diff.lines() {
            let tone = match line.chars().next() {
                Some('+') => Tone::Good,
                Some('-') => Tone::Bad,
                _ => Tone::Plain,
            };

            page.line(tone, line);
        }

        page.blank();
        if !plan.audiences.is_empty() {
            page.lines(Tone::Plain, &plan.audiences);
            page.blank();
        }
    }

    response
        .notes
        .iter()
        .for_each(|note| page.line(Tone::Warn, format!("note: {note}")));
    page.lines(Tone::Plain, &response.hints);

    if let Some(plan) = response
        .plan
        .as_ref()
        .filter(|plan| !plan.runbook.is_empty())
    {
        page.blank();
        page.lines(Tone::Plain, plan.runbook.lines());
        page.blank();
    }
}
