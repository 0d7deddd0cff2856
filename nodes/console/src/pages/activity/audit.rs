//! The audit log, in sentences.

use featureops_proto::internal::audit::{AuditAction, environment_of_record};
use featureops_proto::internal::names as resource_names;
use featureops_proto::internal::units::DAY_SECONDS;

use crate::pages::decisions;
use crate::pages::prelude::*;

/// By action. Those of records are made from the record's kind.
const VERBS: &str = include_str!("audit.txt");
const FLAGS_MAX: usize = 8;
const LINKED: [&str; 8] = [
    "flags",
    "experiments",
    "decisions",
    "incidents",
    "campaigns",
    "segments",
    "metrics",
    "changes",
];

/// Actions or their groups, and what a reader calls them.
const KINDS: [(&str, &str); 11] = [
    ("", "Any"),
    ("flag", "Flags"),
    ("flag.trip flag.resume", "Kill switches"),
    ("rollout schedule", "Rollouts and schedules"),
    ("segment", "Segments"),
    (
        "experiment campaign layer holdout metric",
        "Experiments and metrics",
    ),
    ("change", "Requests and approvals"),
    ("decision", "Automatic decisions"),
    ("token team", "People and tokens"),
    ("environment oversight", "Environments and freezes"),
    ("cluster clock", "Cluster and backups"),
];

/// The filters and the records.
pub async fn list(cx: &Context) -> Result<Html> {
    // A date without a time stands for its whole day, in UTC.
    let bound = |field: &str, seconds: i64| match cx.form.raw(field) {
        day if day.is_empty() || day.contains('T') => cx.form.time(field),
        day => crate::form::time(field, &format!("{day}T00:00")).map(|start| {
            start.map(|start| prost_types::Timestamp {
                seconds: start.seconds + seconds,
                nanos: 0,
            })
        }),
    };

    let request = v1::ListAuditRequest {
        resource: cx.form.text("q"),
        principal: cx.form.text("person"),
        actions: Vec::from_iter(cx.form.text("kind").split_whitespace().map(str::to_owned)),
        environment: cx.form.text("in"),
        start_time: bound("from", 0)?,
        end_time: bound("until", DAY_SECONDS)?,
        ..cx.current_page(PAGE_SIZE)
    };

    let mut page = cx.read(request).await?;
    for record in &mut page.records {
        record.title = title(cx, record).await?;
    }

    let rows = page.records.iter().map(|record| {
        row![
            ui::titled(sentence(cx, record), second_line(record)),
            environment_of_record(record).unwrap_or_default(),
            cx.time(record.time),
            record.number
        ]
    });

    let empty = if page.next_page_token.is_empty() {
        "No record matches."
    } else {
        "None of the newest records matches. The next page searches older ones."
    };

    Ok(html! {
        (filters(cx))
        (card("", table(&["What happened", "Environment", "Time", "#Number"], rows, empty)))
        (cx.pager(&page.next_page_token))
    })
}

/// A decision's recorded reason has the keys of metrics, so it is shown only once the decision is no longer kept.
async fn title(cx: &Context, record: &v1::AuditRecord) -> Result<String> {
    if record.title.is_empty() {
        return Ok(String::new());
    }

    let name = match AuditAction::of(record) {
        Some(AuditAction::DecisionResolve) => record.resource.clone(),
        Some(AuditAction::DecisionSubmit) => match record.facts.as_deref() {
            // A repeated decision has changed nothing, and the first one's record has the reason.
            Some(facts) if facts.decision.is_empty() => return Ok(String::new()),
            Some(facts) => facts.decision.clone(),
            None => return Ok(record.title.clone()),
        },
        _ => return Ok(record.title.clone()),
    };

    let environment = name.split('/').nth(1).unwrap_or_default().to_owned();
    let Some(decision) = cx.optional(v1::GetDecisionRequest { name }).await? else {
        return Ok(record.title.clone());
    };

    // Each environment has its own names for metrics.
    let in_environment = Box::pin(cx.embed(&environment, &cx.path)).await?;
    Ok(decisions::reason(&in_environment, &decision))
}

fn filters(cx: &Context) -> Html {
    let environments = cx
        .caller
        .environments
        .iter()
        .map(|id| (id.as_str(), id.as_str()));
    let environments = [("", "Any")].into_iter().chain(environments);
    let has_more = ["in", "from", "until"]
        .iter()
        .any(|name| !cx.form.raw(name).is_empty());

    cx.query(html! {
        div.fields {
            (cx.field("q", "Flag or other key").kind("search"))
            (cx.field("person", "Person"))
            (cx.field("kind", "Kind of change").select(KINDS))
            div.beside-fields { button { "Filter" } }
        }
        details open[has_more] {
            summary { "Filter by environment or time" }
            div.fields {
                (cx.field("in", "Only in environment").select(environments))
                (cx.field("from", "From").kind("datetime-local"))
                (cx.field("until", "Until").kind("datetime-local"))
            }
        }
    })
}

fn verb(record: &v1::AuditRecord, collection: &str) -> String {
    let action = record.action.as_str();
    let known = |name: &str| {
        VERBS
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .map(str::to_owned)
    };

    let noun = || {
        known(collection).unwrap_or_else(|| {
            format!(
                "the {}",
                collection.trim_end_matches('s').replace(['-', '_'], " ")
            )
        })
    };

    known(action).unwrap_or_else(|| match AuditAction::of(record) {
        Some(AuditAction::RecordPut) => format!("saved {}", noun()),
        Some(AuditAction::RecordDelete) => format!("deleted {}", noun()),
        _ if action.ends_with(".set") => format!("saved {}", noun()),
        _ if action.ends_with(".delete") => format!("deleted {}", noun()),
        _ => format!("recorded \"{}\" for", action.replace(['.', '_'], " ")),
    })
}

fn is_about_its_author(record: &v1::AuditRecord) -> bool {
    matches!(
        AuditAction::of(record),
        Some(AuditAction::TokenSetPassword | AuditAction::TokenSignIn | AuditAction::TokenSignOut)
    )
}

fn sentence(cx: &Context, record: &v1::AuditRecord) -> Html {
    let (collection, object) = match record.resource.split('/').collect::<Vec<_>>().as_slice() {
        ["environments", environment, collection, key]
            if LINKED.contains(collection) && record.refused.is_empty() =>
        {
            let is_known_metric = *collection == "metrics" && *environment == cx.environment;
            let name = if is_known_metric {
                cx.metric_name(key)
            } else {
                (*key).to_owned()
            };
            (
                *collection,
                html! { a.key href={ "/console/" (collection) "/" (key) "?env=" (environment) } { (name) } },
            )
        }
        ["environments", _, "oversight"] => ("", html! {}),
        _ if is_about_its_author(record) => ("", html! {}),
        [.., collection, key] => (*collection, ui::chip(&text::person(key))),
        _ => ("", ui::chip(&record.resource)),
    };
    html! {
        @if !record.refused.is_empty() {
            (ui::badge(Tone::Bad, "Rejected")) " "
        }
        @if !record.title.is_empty() {
            strong { (record.title) }
            br;
        }
        (text::author(record.principal.as_ref())) " " (verb(record, collection)) " " (object)
    }
}

fn second_line(record: &v1::AuditRecord) -> Html {
    let parts = [detail(record), flags(record)].map(Html::into_string);
    let shown = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty()));
    Html::from_already_escaped(shown.join(" · "))
}

/// The flags that the record's resource does not name.
fn flags(record: &v1::AuditRecord) -> Html {
    let others: Vec<&String> = record
        .flags
        .iter()
        .filter(|flag| *flag != key_of(&record.resource))
        .collect();
    let label = match others.len() {
        0 => "",
        1 => "Flag:",
        _ => "Flags:",
    };
    let chips = ui::first(others, FLAGS_MAX, |flag| html! { " " (ui::chip(flag)) });
    html! { (label) (chips) }
}

fn detail(record: &v1::AuditRecord) -> Html {
    let detail = featureops_text::stored::detail(&record.detail);
    if !record.refused.is_empty() {
        return html! { (ui::problem::Problem::of(&Status::invalid_argument(detail)).sentence) };
    }

    let readable = match AuditAction::of(record) {
        // Their details have resource paths, or the keys of metrics and generated variants. The linked pages say the same in words.
        Some(
            AuditAction::FlagPromote
            | AuditAction::CampaignCreate
            | AuditAction::CampaignPropose
            | AuditAction::CampaignReview
            | AuditAction::CampaignStartRound
            | AuditAction::CampaignEndRound,
        ) => None,
        Some(
            AuditAction::ClusterAssignOwners
            | AuditAction::RecordPut
            | AuditAction::RecordDelete
            | AuditAction::BlobPut
            | AuditAction::OversightSet,
        ) => None,
        Some(AuditAction::ChangeComment) => return html! { (record.detail) },
        Some(AuditAction::DecisionSubmit) => match record.facts.as_deref() {
            Some(facts) => return submitted_decision(facts),
            None => Some(detail),
        },
        _ => Some(facts_text(record).unwrap_or(detail)),
    };

    ui::prose(&text::capitalized(&readable.unwrap_or_default()))
}

/// Empty for a repeated submission.
fn submitted_decision(facts: &v1::AuditFacts) -> Html {
    let Some(environment) = facts.decision.split('/').nth(1) else {
        return html! {};
    };

    let number = key_of(&facts.decision);
    let page = url_in(environment, &format!("decisions/{number}"), &[]);
    html! { a href=(page) { "Decision " (number) } ", " (status_word(facts)) }
}

fn status_word(facts: &v1::AuditFacts) -> String {
    facts.decision_status().as_str_name().to_lowercase()
}

/// What a record's facts say. `None` if they say less than its detail, or if it has none.
fn facts_text(record: &v1::AuditRecord) -> Option<String> {
    let facts = record.facts.as_deref()?;
    let what = match AuditAction::of(record)? {
        AuditAction::DecisionResolve if !facts.decision.is_empty() => {
            format!(
                "decision {} {}",
                key_of(&facts.decision),
                status_word(facts)
            )
        }
        AuditAction::ExperimentSetAllocation => {
            let shares = Vec::from_iter(facts.weights.iter().copied().map(text::share));
            let scope = if facts.new_users_only {
                " for new users"
            } else {
                ""
            };
            format!("to {}{scope}", shares.join(", "))
        }
        AuditAction::ExperimentSetLayerShare => format!(
            "{} to {} of layer {}",
            text::share(facts.share_before?),
            text::share(facts.share?),
            facts.layer
        ),
        AuditAction::HoldoutSet if facts.everywhere => {
            format!("{}, in all experiments", text::share(facts.share?))
        }
        AuditAction::HoldoutSet => text::share(facts.share?),
        action if action.moves_change_request() && !facts.request_state.is_empty() => {
            let state = facts.request_state.to_lowercase();
            match facts.request_reason.as_str() {
                "" => format!("{state}: {}", facts.request_summary),
                reason => format!("{state}: {} Reason: {reason}", facts.request_summary),
            }
        }
        action if facts.autonomy.is_some() => autonomy_text(action, facts)?,
        // The detail has the reason already, and lacks only a reader's name for its source.
        _ => {
            let label = resource_label(&facts.source)?;
            return Some(record.detail.replacen(&facts.source, &label, 1));
        }
    };

    if facts.reason.is_empty() || facts.reason == facts.request_reason {
        Some(what)
    } else {
        Some(format!("{what}; reason: {}", facts.reason))
    }
}

fn autonomy_text(action: AuditAction, facts: &v1::AuditFacts) -> Option<String> {
    let before = facts.autonomy_before?;
    let after = facts.autonomy?;
    let step = |from: i32, to: i32| {
        if from == to {
            text::autonomy(to).to_owned()
        } else {
            format!("{} to {}", text::autonomy(from), text::autonomy(to))
        }
    };

    let growth = step(before.growth, after.growth);
    Some(match action {
        AuditAction::FlagSetAutonomy => {
            let protection = step(before.protection, after.protection);
            format!("growth {growth}, protection {protection}")
        }
        AuditAction::FlagDemote => {
            let decision = key_of(&facts.source);
            format!("growth autonomy {growth}: decision {decision} was reverted")
        }
        AuditAction::FlagRestoreAutonomy => {
            format!("growth autonomy {growth}: the experiment that was started with it ended")
        }
        _ => format!("growth autonomy {growth}"),
    })
}

/// For example, `environments/staging/flags/cart` is "flag cart".
fn resource_label(name: &str) -> Option<String> {
    name.strip_prefix(resource_names::ENVIRONMENTS)?;
    let mut parts = name.rsplit('/');
    let key = parts.next()?;
    let collection = parts.next()?;
    Some(format!("{} {key}", collection.strip_suffix('s')?))
}

pub async fn verify(cx: &Context) -> Result<Outcome> {
    let result = cx.read(v1::VerifyAuditRequest {}).await?;
    Ok(Outcome::Show(if result.intact {
        ui::banner(
            Tone::Good,
            "The hash chain is intact",
            format!("Records {} to {} were checked.", result.first, result.last),
        )
    } else {
        ui::banner(Tone::Bad, "The hash chain is broken", result.fault)
    }))
}
