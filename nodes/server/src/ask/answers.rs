//! Answers questions about one flag or one user.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_api::rpc::evaluation_service_server::EvaluationService as _;
use featureops_automation::guard::rollout;
use featureops_automation::memory::embeddings;
use featureops_core::refusal;
use featureops_core::usage::sample::{attribute, insert};
use featureops_language::{Action, Condition, Intent, Operator, SEGMENT, USER};
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::{self, AskResponse};
use featureops_serving::host;
use featureops_serving::services::evaluation::Evaluations;
use featureops_text::format::key_of;
use prost_types::Struct;
use tonic::Status;

use super::catalog::Values;
use super::describe::{self, Setup};
use super::{Caller, activity, advice, answer, audiences, reports, search};

const MAX_USERS: usize = 10;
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
  break down the onboarding experiment by country
  how many users do we need to detect a 5% lift?
  catch me up
  show the last 5 changes
  what do beta testers get?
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
    let setup = || {
        Setup::read(caller, &intent.flag).ok_or_else(|| refusal::not_found("flag", &intent.flag))
    };

    // A context cannot stand for a segment or for several values; the rules answer such a question.
    let is_one_user = intent.audience.iter().all(|condition| {
        condition.attribute != SEGMENT
            && condition.operator == Operator::In
            && condition.values.len() == 1
    });

    let users: Vec<String> = intent
        .audience
        .iter()
        .filter(|condition| condition.attribute == USER)
        .flat_map(|condition| condition.values.clone())
        .collect();

    match intent.action {
        Action::Search => search::find(caller, intent, values).await,
        Action::Explain if users.len() > 1 && !intent.flag.is_empty() => {
            let mut response = answer(&[]);
            let (users, left_out) = Cut::new(users, MAX_USERS).into_parts();
            for user in users {
                let mut one = intent.clone();
                one.audience.retain(|condition| condition.attribute != USER);
                one.audience.push(Condition {
                    attribute: USER.to_owned(),
                    operator: Operator::In,
                    values: vec![user],
                });

                let explanation = explain(caller, &setup()?, &context(&one, values)).await?;
                response.text = format!("{}\n{}", response.text, explanation.text)
                    .trim_start()
                    .to_owned();
                response.notes = explanation.notes;
            }

            response.notes.extend((left_out > 0).then(|| {
                format!("Only the first {MAX_USERS} users are explained. Ask again for the other {left_out}.")
            }));
            Ok(response)
        }
        Action::Explain if intent.flag.is_empty() => {
            all_flags(caller, &context(intent, values)).await
        }
        Action::Explain if is_one_user && !users.is_empty() => {
            explain(caller, &setup()?, &context(intent, values)).await
        }
        Action::Explain | Action::Status => {
            let setup = setup()?;
            let owned = caller.clone();
            let key = intent.flag.clone();
            let mut response = status(caller, &setup, intent, values);
            let measure = move |host: &host::Host| {
                Ok(setup
                    .rollout
                    .and_then(|rollout| rollout::measure(host, &owned.environment, &key, &rollout)))
            };

            if let Some(waiting) = featureops_core::offload(&caller.host, measure).await? {
                response.text += &format!("\n  its rollout: {}", waiting.next_step);
            }
            Ok(response)
        }
        Action::History => Ok(answer(&Box::pin(activity::history(caller, intent)).await?)),
        Action::Runbook => Ok(answer(&[describe::runbook(caller, &setup()?)])),
        Action::Improve => advice::design(caller, intent, no_model).await,
        Action::Variations => advice::variations(caller, intent, no_model).await,
        Action::Recall => advice::recall(caller, intent).await,
        _ => Ok(answer(&[HELP.to_owned()])),
    }
}

/// The example that is closest in meaning to a request that was not understood.
pub async fn suggestion(caller: &Caller, text: &str) -> Option<String> {
    let examples: Vec<String> = HELP
        .lines()
        .skip(1)
        .map(|line| line.trim().to_owned())
        .collect();
    let closest = embeddings::closest(&caller.host, text, examples.clone(), 0.3).await;
    Some(format!(
        "A request like this one would work: {}",
        examples.get(*closest.first()?)?
    ))
}

/// Everything about one flag, and first what the question's audience gets.
fn status(caller: &Caller, setup: &Setup, intent: &Intent, values: &Values) -> AskResponse {
    let flag = &setup.flag;
    let now = caller.now();
    let key = key_of(&flag.name);
    let mut lines = audiences::of_flag(caller, flag, intent, values);
    lines.push(format!("{key} is {}.", search::state_text(flag, now)));
    let mut facts = vec![format!("users get: {}", describe::serving(flag, now))];
    facts.extend(setup.lines().into_iter().skip(1));
    facts.extend((!flag.team.is_empty()).then(|| format!("team: {}", flag.team)));
    facts.extend(
        search::owners(flag)
            .is_empty()
            .then(|| "owner: none".to_owned()),
    );

    facts.extend(flag.trip.iter().map(|trip| {
        let by = match trip
            .principal
            .as_ref()
            .map_or("", |principal| &principal.id)
        {
            "owner" | "system:owner" => "its automation",
            person => person,
        };

        format!(
            "killed by {by} at {}",
            describe::ago(trip.time.unwrap_or_default(), now)
        )
    }));

    let experiments = caller
        .host
        .replica
        .read(|state| state.experiments(&caller.environment, "", usize::MAX));

    let experiments = experiments
        .iter()
        .filter(|experiment| experiment.flag == key && experiment.end_time.is_none());
    let before = facts.len();
    facts.extend(experiments.map(|experiment| {
        format!(
            "experiment: {} ({})",
            key_of(&experiment.name),
            reports::word(experiment.state().as_str_name())
        )
    }));

    let has_experiment = facts.len() > before;
    let flags = caller.flags(false);
    let dependents = flags
        .iter()
        .filter(|flag| flag.prerequisites.iter().any(|needed| needed.flag == key));
    let dependents: Vec<_> = dependents.map(|flag| key_of(&flag.name)).collect();
    facts.push(format!(
        "required by: {}",
        if dependents.is_empty() {
            "no other flag".to_owned()
        } else {
            dependents.join(", ")
        }
    ));

    let absent = [
        (!has_experiment, "experiment"),
        (setup.guard.rules.is_empty(), "guardrail of its own"),
        (setup.schedules.is_empty(), "scheduled change"),
    ];

    let absent: Vec<_> = absent
        .into_iter()
        .filter(|(is_absent, _)| *is_absent)
        .map(|(_, what)| what)
        .collect();

    facts.extend((!absent.is_empty()).then(|| format!("no {}", absent.join(", no "))));
    facts.extend(
        flag.create_time
            .map(|time| format!("created: {}", describe::ago(time, now))),
    );

    facts.extend(search::versions(caller, key).first().map(|last| {
        format!(
            "last changed: {} by {}",
            describe::ago(last.time.unwrap_or_default(), now),
            search::author(last)
        )
    }));

    lines.extend(facts.iter().map(|fact| format!("  {fact}")));
    answer(&lines)
}

pub fn context(intent: &Intent, values: &Values) -> Struct {
    let mut context = Struct::default();
    for condition in intent
        .audience
        .iter()
        .filter(|condition| condition.attribute.matches('.').count() < 8)
    {
        if let Some(text) = condition.values.first() {
            insert(
                &mut context,
                &condition.attribute,
                &values.typed(&condition.attribute, text),
            );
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

    let response = Evaluations(Arc::clone(&caller.host))
        .explain(caller.request(request))
        .await?
        .into_inner();

    let evaluation = response.evaluation.unwrap_or_default();
    let served = evaluation
        .variant
        .as_ref()
        .map_or("the default in your code".to_owned(), |variant| {
            format!("\"{variant}\"")
        });

    let reason = evaluation
        .reason()
        .as_str_name()
        .to_lowercase()
        .replace('_', " ");

    Ok((format!("{key} serves {served} ({reason})"), response.steps))
}

async fn explain(caller: &Caller, setup: &Setup, context: &Struct) -> Result<AskResponse, Status> {
    let flag = &setup.flag;
    let (result, steps) = evaluate(caller, key_of(&flag.name), context).await?;
    let user =
        attribute(context, USER).map_or_else(|| "this user".to_owned(), super::catalog::plain_text);
    let mut lines = vec![format!("For {user}, {result}:")];
    lines.extend(
        steps
            .iter()
            .map(|step| format!("  {}: {}", step.subject, step.finding)),
    );

    lines.push(format!(
        "In general: {}",
        describe::serving(flag, caller.now())
    ));
    let used = flag
        .rules
        .iter()
        .flat_map(|rule| &rule.conditions)
        .map(|condition| condition.attribute.as_str());

    let missing: BTreeSet<&str> = used
        .filter(|name| !name.is_empty() && attribute(context, name).is_none())
        .collect();
    let mut note = "Only the attributes in the question were used.".to_owned();
    if !missing.is_empty() {
        note += &format!(
            " The rules also read {}; add them as NAME=VALUE.",
            Vec::from_iter(missing).join(", ")
        );
    }

    if attribute(context, USER).is_none() {
        note += " Percentage rules need a user, such as \"user 42\".";
    }
    Ok(AskResponse {
        notes: vec![note],
        ..answer(&lines)
    })
}

async fn all_flags(caller: &Caller, context: &Struct) -> Result<AskResponse, Status> {
    let flags = caller.flags(false);
    let user = attribute(context, USER).map(super::catalog::plain_text);
    let start = user.map_or_else(
        || "With".to_owned(),
        |id| format!("For the user \"{id}\", with"),
    );
    let mut lines = vec![format!(
        "{start} only the attributes in the question ({} of {} flags):",
        flags.len().min(search::MAX_RESULTS),
        flags.len()
    )];
    for flag in flags.iter().take(search::MAX_RESULTS) {
        lines.push(format!(
            "  {}",
            evaluate(caller, key_of(&flag.name), context).await?.0
        ));
    }
    Ok(answer(&lines))
}
