//! Plans a request's steps together, shows who gets what, and rejects a plan that goes against its own verb.

use std::collections::BTreeSet;

use featureops_core::access::grant;
use featureops_evaluation::lint;
use featureops_language::request::{Direction, Step, Verb};
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::{AskPlan, AskResponse, Flag};
use featureops_text::format::{key_of, plural};
use featureops_text::internal::{review, timed};
use featureops_text::words;
use tonic::{Code, Status};

use super::declined::Declined;
use super::{Turn, advice, apply, clarification, operations, plan, submit};
use crate::services::clock;

/// One line for each audience, if any of them gets something else. `variant` is what the request gives or takes.
pub fn audiences(
    before: &Flag,
    after: &Flag,
    direction: Option<Direction>,
    variant: &str,
    now: i64,
) -> Result<Vec<String>, String> {
    let key = key_of(&after.name);
    let [old, new] = lint::Serving::around(before, after, now * 1_000);
    let all = lint::partition(old.fixed(), new.fixed());
    let rest = if all.len() > 1 {
        "everyone else"
    } else {
        "everyone"
    };

    let name = |part: &lint::Part| {
        words::audience(part).map_or_else(|| rest.to_owned(), |text| format!("users where {text}"))
    };
    let lines: Vec<String> = all
        .iter()
        .map(|part| {
            format!(
                "{key}, {}: {} -> {}",
                name(part),
                words::shares(&part.before),
                words::shares(&part.after)
            )
        })
        .collect();

    let goes_against = |part: &&lint::Part| {
        let [before, after] = [&part.before, &part.after]
            .map(|shares| shares.get(variant).copied().unwrap_or_default());
        !part.before.is_empty()
            && !part.after.is_empty()
            && direction.is_some_and(|direction| {
                if direction == Direction::Up {
                    after < before - 1e-9
                } else {
                    after > before + 1e-9
                }
            })
    };

    if let Some(contrary_part) = all.iter().find(goes_against) {
        let (asked, result) = if direction == Some(Direction::Up) {
            ("more", "fewer")
        } else {
            ("fewer", "more")
        };

        return Err(format!(
            "You asked for {asked} users, but {result} of {} would get \"{variant}\":\n  {}\nName the audience, or say \"set {key} to ...\" if you mean this.",
            name(contrary_part),
            lines.join("\n  ")
        ));
    }

    Ok(if all.iter().any(|part| part.before != part.after) {
        lines
    } else {
        Vec::new()
    })
}

pub async fn propose(turn: &Turn<'_>, steps: &[Step]) -> Result<AskResponse, Status> {
    let caller = turn.caller;
    let mut responses = Vec::new();
    let mut earlier = None;
    for step in steps {
        if !step.intent.flag.is_empty() {
            grant::check(caller.grant(), &caller.environment, &step.intent.flag)?;
        }
        let response = match step.verb {
            Verb::DraftForGoal => {
                Box::pin(advice::draft(caller, &step.intent, turn.no_model)).await?
            }
            Verb::Flag
            | Verb::SetValue
            | Verb::AddShare
            | Verb::ScaleShare
            | Verb::AddValue
            | Verb::ScaleValue
            | Verb::Split
            | Verb::SetOwner
            | Verb::AddTag
            | Verb::RemoveTag
            | Verb::SetDescription
            | Verb::CancelSchedules => {
                plan::build(caller, step, turn.values, turn.text, &mut earlier)
                    .unwrap_or_else(Declined::response)
            }
            _ => Box::pin(operations::build(caller, step, turn.values))
                .await?
                .unwrap_or_else(clarification),
        };

        if response.kind() == Kind::Clarification {
            return Ok(response);
        }
        responses.push(response);
    }

    let mut response = Box::pin(previewed(turn, combine(responses))).await?;
    super::everywhere::plan(turn, &mut response);
    Ok(response)
}

/// Answers whom a change would reach, without offering to make it.
pub async fn suppose(turn: &Turn<'_>, steps: &[Step]) -> Result<AskResponse, Status> {
    let mut response = Box::pin(propose(turn, steps)).await?;
    if let Some(plan) = response.plan.take() {
        let mut lines = Vec::new();
        for (flag, impact) in Box::pin(submit::impacts(turn.caller, &plan)).await {
            lines.extend(review::impact(&flag, &impact));
            let users = impact
                .stages
                .last()
                .and_then(|stage| stage.affected_users)
                .filter(|_| impact.sampled_users > 0);

            lines.extend(users.map(|users| {
                format!(
                    "That is about {} a day.",
                    plural(users.estimate.round() as u64, "user")
                )
            }));
        }

        lines.extend(
            lines
                .is_empty()
                .then(|| "The sampled users do not show how many it would reach.".to_owned()),
        );

        response = super::answer(&[lines, plan.audiences].concat());
    }

    let intent = serde_json::json!({"action": "reach"}).to_string();
    Ok(AskResponse {
        source: "parser".to_owned(),
        intent,
        ..response
    })
}

/// Tries the response's plan, if it has one. A plan that cannot be applied becomes a question back.
pub async fn previewed(turn: &Turn<'_>, mut response: AskResponse) -> Result<AskResponse, Status> {
    let caller = turn.caller;
    let Some(plan) = &mut response.plan else {
        return Ok(response);
    };
    turn.text.clone_into(&mut plan.reason);
    let checked = if plan.flag.is_empty() || submit::needs_review(caller, plan) {
        Box::pin(submit::preview(caller, plan)).await.map(|review| {
            response.notes.extend(review.warnings);
            response
                .hints
                .extend(review.consequences.iter().flat_map(hints_of));
            response.hints.extend(review.hints);
        })
    } else {
        let impacts = Box::pin(submit::impacts(caller, plan)).await;
        response.notes.extend(
            impacts
                .iter()
                .filter_map(|(flag, impact)| review::impact(flag, impact)),
        );

        apply::dry_run(caller, plan, "")
            .await
            .and_then(|rehearsal| {
                let found = caller
                    .host
                    .replica
                    .read(|state| crate::consequences::message(state, &rehearsal.findings));
                let found = caller.sight().consequences(found);
                response.hints.extend(hints_of(&found));
                let warnings = featureops_text::internal::consequences::warnings(&found);
                response.notes.splice(..0, warnings);
                apply::authorize(caller, plan)
            })
    };

    match checked {
        Ok(()) => {}
        Err(status) if status.code() == Code::PermissionDenied => {
            let note = format!("Someone else must apply this plan: {}", status.message());
            response.notes.push(note);
            response.hints.extend(hint_of(&status));
        }
        Err(status) if matches!(status.code(), Code::Internal | Code::Unavailable) => {
            return Err(status);
        }
        Err(status) => return Ok(Declined::impossible(&status).response()),
    }

    // The planner, the dry run and the review can each name the same consequence.
    let mut said = BTreeSet::new();
    response.notes.retain(|note| said.insert(note.clone()));

    // This is no part of the review, which is stored and would outlive the confirmation.
    if plan.steps.iter().any(timed::is_timed)
        && let Some(warning) = timed::clock_warning(&clock::current(&caller.host))
    {
        response.notes.insert(0, warning);
        response.hints.push(timed::CLOCK_HINT.to_owned());
    }

    Ok(response)
}

/// How to follow a refusal on the command line.
pub fn hint_of(status: &Status) -> Option<String> {
    let mut info = tonic_types::StatusExt::get_details_error_info(status)?;
    info.metadata.remove(featureops_core::refusal::HINT)
}

fn hints_of(consequences: &featureops_proto::v1::Consequences) -> Vec<String> {
    let hints = consequences
        .findings
        .iter()
        .map(|finding| finding.hint.clone());
    hints.filter(|hint| !hint.is_empty()).collect()
}

fn combine(mut responses: Vec<AskResponse>) -> AskResponse {
    if responses.len() == 1 {
        return responses.remove(0);
    }
    let mut all = AskPlan::default();
    let mut notes = Vec::new();
    for response in &responses {
        notes.extend(
            response
                .notes
                .iter()
                .cloned()
                .chain(response.plan.is_none().then(|| response.text.clone())),
        );

        if let Some(plan) = response.plan.clone() {
            let label = if plan.flag.is_empty() {
                String::new()
            } else {
                format!("{}: ", plan.flag)
            };

            all.steps.extend(
                plan.steps
                    .into_iter()
                    .map(|step| featureops_proto::v1::AskStep {
                        description: format!("{label}{}", step.description),
                        ..step
                    }),
            );

            all.audiences.extend(plan.audiences);
            all.removed_rules.extend(plan.removed_rules);
            all.diff += &plan.diff;
            all.runbook += &plan.runbook;
        }
    }

    if all.steps.is_empty() {
        return super::answer(&notes);
    }
    AskResponse {
        kind: Kind::Plan.into(),
        text: format!("Plan for {} changes", responses.len()),
        plan: Some(all),
        notes,
        hints: responses
            .into_iter()
            .flat_map(|response| response.hints)
            .collect(),
        ..AskResponse::default()
    }
}
