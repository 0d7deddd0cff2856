//! Answers questions about one flag or one user.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_api::rpc::evaluation_service_server::EvaluationService as _;
use featureops_language::{Action, Intent, Operator, SEGMENT, USER};
use featureops_proto::v1::{self, AskResponse};
use featureops_text::format::key_of;
use featureops_text::span::moment_text;
use prost_types::Struct;
use tonic::Status;

use super::catalog::Values;
use super::describe::{self, Setup};
use super::{Caller, advice, answer, search};
use crate::refusal;
use crate::services::evaluation::Evaluations;
use crate::usage::sample::{attribute, insert};

const MAX_VERSIONS: usize = 20;
const HELP: &str = "Changes are shown as a plan before they are applied. Examples:
  create a checkout flag for 10% of premium US users
  set checkout to 25% tomorrow at 14:00
  gradually roll out dark mode to enterprise customers over two weeks
  roll back dark-mode if errors rise by 10%
  pause dark-mode (or kill, resume, revert, archive)
  disable search-v2 and promo-banner for the next 2 hours
  make payments the owner of dark-mode
  add user 42 to beta-testers
  run an A/B test on dark-mode with purchase as the metric
  stop the onboarding experiment (or start, pause)
  is the onboarding experiment significant yet?
  any incidents open?
  what is waiting for approval?
  what did the system decide this week?
  is anyone still using dark-mode?
  which checkout flags changed last week?
  why does user 42 on the premium plan in the US get checkout?
  write a runbook for dark-mode
  how can we improve checkout conversion?
  suggest variations of the checkout button
  what did we learn from pricing experiments?";

pub async fn give(
    caller: &Caller,
    intent: &Intent,
    values: &Values,
    no_model: bool,
) -> Result<AskResponse, Status> {
    let setup = || Setup::read(caller, &intent.flag).ok_or_else(|| refusal::not_found("flag", &intent.flag));
    // A context cannot stand for a segment or for several values; the rules answer such a question.
    let is_one_user = intent.audience.iter().all(|condition| {
        condition.attribute != SEGMENT && condition.operator == Operator::In && condition.values.len() == 1
    });
    match intent.action {
        Action::Search => search::find(caller, intent).await,
        Action::Explain if intent.flag.is_empty() => all_flags(caller, &context(intent, values)).await,
        Action::Explain if is_one_user => explain(caller, &setup()?, &context(intent, values)).await,
        Action::Explain | Action::Status => Ok(status(caller, &setup()?)),
        Action::History => Ok(history(caller, intent)),
        Action::Runbook => Ok(answer(&[describe::runbook(caller, &setup()?)])),
        Action::Improve => advice::design(caller, intent, no_model).await,
        Action::Variations => advice::variations(caller, intent, no_model).await,
        Action::Recall => advice::recall(caller, intent).await,
        _ => Ok(answer(&[HELP.to_owned()])),
    }
}

/// The example that is closest in meaning to a request that was not understood.
pub async fn suggestion(caller: &Caller, text: &str) -> Option<String> {
    let examples: Vec<String> = HELP.lines().skip(1).map(|line| line.trim().to_owned()).collect();
    let closest = crate::memory::embeddings::closest(&caller.host, text, examples.clone(), 0.3).await;
    Some(format!("A request like this one would work: {}", examples.get(*closest.first()?)?))
}

fn status(caller: &Caller, setup: &Setup) -> AskResponse {
    let mut lines =
        vec![format!("{} is {}.", key_of(&setup.flag.name), search::state_text(&setup.flag, caller.now()))];
    lines.extend(setup.lines().iter().skip(1).map(|line| format!("  {line}")));
    let shares = featureops_evaluation::lint::shares_of_everyone_else(&setup.flag);
    let audience = if setup.flag.rules.iter().any(|rule| !rule.conditions.is_empty()) {
        "users who match no condition get"
    } else {
        "users get"
    };
    lines.push(format!("  {audience}: {}", featureops_text::words::shares(&shares)));
    answer(&lines)
}

fn context(intent: &Intent, values: &Values) -> Struct {
    let mut context = Struct::default();
    for condition in intent.audience.iter().filter(|condition| condition.attribute.matches('.').count() < 8) {
        if let Some(text) = condition.values.first() {
            insert(&mut context, &condition.attribute, &values.typed(&condition.attribute, text));
            if values.means_email(condition) {
                insert(&mut context, super::catalog::EMAIL, &text.as_str().into());
            }
        }
    }
    context
}

async fn evaluate(
    caller: &Caller,
    key: &str,
    context: &Struct,
) -> Result<(String, Vec<v1::ExplainStep>), Status> {
    caller.host.compiled().await;
    let request = v1::ExplainRequest {
        environment: caller.parent(),
        flag: key.to_owned(),
        context: Some(context.clone()),
    };
    let response = Evaluations(Arc::clone(&caller.host)).explain(caller.request(request)).await?.into_inner();
    let evaluation = response.evaluation.unwrap_or_default();
    let served = evaluation
        .variant
        .as_ref()
        .map_or("the default in your code".to_owned(), |variant| format!("\"{variant}\""));
    let reason = evaluation.reason().as_str_name().to_lowercase().replace('_', " ");
    Ok((format!("{key} serves {served} ({reason})"), response.steps))
}

async fn explain(caller: &Caller, setup: &Setup, context: &Struct) -> Result<AskResponse, Status> {
    let flag = &setup.flag;
    let (result, steps) = evaluate(caller, key_of(&flag.name), context).await?;
    let mut lines = vec![format!("For this user, {result}:")];
    lines.extend(steps.iter().map(|step| format!("  {}: {}", step.subject, step.finding)));
    let used =
        flag.rules.iter().flat_map(|rule| &rule.conditions).map(|condition| condition.attribute.as_str());
    let missing: BTreeSet<&str> =
        used.filter(|name| !name.is_empty() && attribute(context, name).is_none()).collect();
    let mut note = "Only the attributes in the question were used.".to_owned();
    if !missing.is_empty() {
        note +=
            &format!(" The rules also read {}; add them as NAME=VALUE.", Vec::from_iter(missing).join(", "));
    }
    if attribute(context, USER).is_none() {
        note += " Percentage rules need a user, such as \"user 42\".";
    }
    Ok(AskResponse { notes: vec![note], ..answer(&lines) })
}

async fn all_flags(caller: &Caller, context: &Struct) -> Result<AskResponse, Status> {
    let flags = caller.flags(false);
    let mut lines = vec![format!(
        "With only the attributes in the question ({} of {} flags):",
        flags.len().min(search::MAX_RESULTS),
        flags.len()
    )];
    for flag in flags.iter().take(search::MAX_RESULTS) {
        lines.push(format!("  {}", evaluate(caller, key_of(&flag.name), context).await?.0));
    }
    Ok(answer(&lines))
}

fn history(caller: &Caller, intent: &Intent) -> AskResponse {
    let versions = search::versions(caller, &intent.flag);
    let describe = |flag: &v1::Flag| Setup { flag: flag.clone(), ..Setup::default() }.lines();
    let mut lines = vec![format!("Changes to {}{}, newest first:", intent.flag, search::period_text(intent))];
    for (at, version) in versions
        .iter()
        .enumerate()
        .filter(|(_, version)| search::in_period(intent, version.time))
        .take(MAX_VERSIONS)
    {
        lines.push(format!(
            "  {}: {} by {}",
            moment_text(version.time.as_ref()),
            version.change,
            search::author(version)
        ));
        let before = versions.iter().skip(at + 1).find_map(|version| version.definition.as_ref());
        if let Some((before, after)) = before.zip(version.definition.as_ref()) {
            let diff = describe::diff(&describe(before), &describe(after));
            lines
                .extend(diff.lines().filter(|line| !line.starts_with(' ')).map(|line| format!("    {line}")));
        }
    }
    if lines.len() == 1 {
        lines.push("  none".to_owned());
    }
    answer(&lines)
}
