//! Finds flags by words, state, audience, owner and change history.

pub mod dependencies;

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_api::rpc::stale_flag_service_server::StaleFlagService as _;
use featureops_automation::memory::embeddings;
use featureops_core::offload;
use featureops_core::usage::read;
use featureops_evaluation::lint::Serving;
use featureops_language::{FlagState, Intent, is_typo, words};
use featureops_proto::internal::flag::off_variant;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::stale_assessment::Category;
use featureops_proto::v1::{self, AskResponse, Flag, FlagVersionRecord};
use featureops_text::format::key_of;
use featureops_text::span::moment_text;
use prost_types::Timestamp;
use tonic::Status;

use super::audiences::{self, Group};
use super::catalog::{Values, plain_text};
use super::describe::time_text;
use super::{Caller, answer};
use crate::services::stale::StaleFlags;

pub const MAX_RESULTS: usize = 100;

/// Who gets the flag, in the terms of a question. A rollout or a ramp counts by whom it has reached.
pub fn state(serving: &Serving<'_>) -> FlagState {
    let flag = serving.flag();
    match serving.status().kind() {
        Kind::Archived => FlagState::Archived,
        Kind::RolledBack if flag.trip.is_some() => FlagState::Killed,
        Kind::InExperiment => FlagState::Experiment,
        _ => match serving.reach().kind() {
            Kind::Off if flag.disabled || !is_setting(flag) => FlagState::Off,
            Kind::Off | Kind::On => FlagState::Full,
            _ => FlagState::Partial,
        },
    }
}

/// A number or a text whose safe variant is a value like any other, so that serving it is not "off".
pub fn is_setting(flag: &Flag) -> bool {
    flag.r#type() != featureops_proto::v1::ValueType::Boolean && !flag.variants.contains_key("off")
}

pub fn state_text(flag: &Flag, now: i64) -> &'static str {
    let serving = Serving::of(flag, now * 1_000);
    match state(&serving) {
        FlagState::Archived => "archived",
        FlagState::Killed => "killed",
        _ if serving.status().kind() == Kind::RolledBack => "rolled back",
        FlagState::Off => "off",
        FlagState::Experiment => "in an experiment",
        FlagState::Full | FlagState::Partial if is_setting(flag) => "serving values",
        FlagState::Full => "on for everyone",
        _ => "on for some users",
    }
}

pub fn versions(caller: &Caller, key: &str) -> Vec<FlagVersionRecord> {
    let history = caller
        .host
        .replica
        .read(|state| state.flag_history(&caller.environment, key));
    history
        .iter()
        .flat_map(|history| history.newest_first())
        .collect()
}

pub fn author(version: &FlagVersionRecord) -> &str {
    version
        .principal
        .as_ref()
        .map_or("", |principal| &principal.id)
}

pub fn in_period(intent: &Intent, time: Option<Timestamp>) -> bool {
    (intent.since.unwrap_or(i64::MIN)..intent.until.unwrap_or(i64::MAX))
        .contains(&time.unwrap_or_default().seconds)
}

pub fn period_text(intent: &Intent) -> String {
    let bounds = [("since", intent.since), ("before", intent.until)];
    bounds
        .iter()
        .filter_map(|(word, time)| Some(format!(" {word} {}", time_text((*time)?))))
        .collect()
}

fn mentions(text: &str, query: &str) -> bool {
    let known = words(text);
    words(query).iter().all(|term| {
        known
            .iter()
            .any(|word| word.starts_with(term.as_str()) || (term.len() > 5 && is_typo(term, word)))
    })
}

async fn stale_flags(caller: &Caller) -> Result<BTreeSet<String>, Status> {
    let mut keys = BTreeSet::new();
    let mut page_token = String::new();
    loop {
        let request = v1::GetStaleReportRequest {
            parent: caller.parent(),
            page_size: 1_000,
            page_token,
            ..Default::default()
        };

        let report = StaleFlags(Arc::clone(&caller.host))
            .get_stale_report(caller.request(request))
            .await?
            .into_inner();

        let stale = report
            .flags
            .into_iter()
            .filter(|flag| matches!(flag.category(), Category::SafeToRemove | Category::Review));

        keys.extend(stale.map(|flag| flag.flag));
        if report.next_page_token.is_empty() {
            return Ok(keys);
        }
        page_token = report.next_page_token;
    }
}

pub async fn find(
    caller: &Caller,
    intent: &Intent,
    values: &Values,
) -> Result<AskResponse, Status> {
    let listed = match intent.state {
        Some(FlagState::Stale) => stale_flags(caller).await?,
        Some(FlagState::Scheduled) => caller
            .schedules("")
            .into_iter()
            .map(|schedule| schedule.flag)
            .collect(),
        _ => BTreeSet::new(),
    };

    let groups = audiences::groups(caller, intent, values);
    let owned = caller.clone();
    let mut intent = intent.clone();
    let (mut response, query, candidates) = offload(&caller.host, move |_| {
        let mut flags = owned.flags(intent.state == Some(FlagState::Archived));
        let query = std::mem::take(&mut intent.query);
        let is_filtered = Intent {
            action: intent.action,
            notes: intent.notes.clone(),
            ..Intent::default()
        } != intent;

        // Beside another filter, a word that no flag has is more likely not understood than a topic.
        let (known, unknown): (Vec<&str>, Vec<&str>) = query.split_whitespace().partition(|word| {
            !is_filtered || flags.iter().any(|flag| mentions(&searched(flag), word))
        });
        let is_selected = |flag: &Flag| {
            let now = owned.now();
            is_served_as_asked(flag, &flags, &intent, &groups, now)
                .unwrap_or_else(|| is_in_state(flag, &intent, &listed, now))
                && matches(&owned, flag, &intent)
        };
        let mut selected = Vec::from_iter(flags.iter().map(is_selected)).into_iter();
        flags.retain(|_| selected.next() == Some(true));
        flags.sort_by_key(|flag| std::cmp::Reverse(flag.update_time.unwrap_or_default().seconds));
        intent.query = known.join(" ");
        let (found, others): (Vec<_>, Vec<_>) = flags
            .into_iter()
            .partition(|flag| mentions(&searched(flag), &intent.query));
        let mut response = report(&owned, &intent, &found);
        response.notes.extend((!unknown.is_empty()).then(|| {
            format!(
                "No flag mentions \"{}\", so that was left out of the search.",
                unknown.join(" ")
            )
        }));

        if found.is_empty() && is_filtered && !others.is_empty() {
            response.text += &format!(
                "
Without those words: {}",
                report(
                    &owned,
                    &Intent {
                        query: String::new(),
                        ..intent
                    },
                    &others
                )
                .text
            );
        }

        let candidates: Vec<_> = others
            .iter()
            .filter(|_| found.is_empty() && !is_filtered)
            .map(|flag| {
                (
                    key_of(&flag.name).to_owned(),
                    searched(flag).replace(['-', '_'], " "),
                )
            })
            .collect();

        Ok((response, query, candidates))
    })
    .await?;

    if !candidates.is_empty() {
        let (keys, texts): (Vec<String>, _) = candidates.into_iter().unzip();
        let (closest, note) = Box::pin(embeddings::closest_with_note(
            &caller.host,
            &query,
            texts,
            0.3,
        ))
        .await;

        response.flags = closest
            .into_iter()
            .filter_map(|at| keys.get(at).cloned())
            .collect();

        if !response.flags.is_empty() {
            response.text += &format!(
                "
Closest in meaning: {}",
                response.flags.join(", ")
            );
        }

        response.notes.extend(note);
    }

    Ok(response)
}

/// The flag's team and the person who owns it, where it has them.
pub fn owners(flag: &Flag) -> Vec<String> {
    let team = (!flag.team.is_empty()).then(|| format!("team {}", flag.team));
    team.into_iter()
        .chain((!flag.owner.is_empty()).then(|| flag.owner.clone()))
        .collect()
}

fn searched(flag: &Flag) -> String {
    format!(
        "{} {} {} {}",
        key_of(&flag.name),
        flag.description,
        flag.tags.join(" "),
        owners(flag).join(" ")
    )
}

/// Whether the question's audience gets the flag as the question says. `None` if it asks something else.
fn is_served_as_asked(
    flag: &Flag,
    flags: &[Flag],
    intent: &Intent,
    groups: &[Group],
    now: i64,
) -> Option<bool> {
    // A value that is the same for all users is neither on nor off.
    let is_plain_value =
        || is_setting(flag) && state(&Serving::of(flag, now * 1_000)) == FlagState::Full;
    if intent.audience.is_empty() || is_plain_value() {
        return None;
    }
    // Whether any of the users get the flag, and whether all do.
    let wanted: &[[bool; 2]] = match intent.state? {
        FlagState::On => &[[true, false], [true, true]],
        FlagState::Off => &[[false, false], [false, true]],
        FlagState::Full => &[[true, true]],
        FlagState::Partial => &[[true, false]],
        _ => return None,
    };

    let reach = |group: &Group| audiences::served_among(flag, flags, group, now).1;
    Some(groups.iter().all(|group| wanted.contains(&reach(group))))
}

fn is_in_state(flag: &Flag, intent: &Intent, listed: &BTreeSet<String>, now: i64) -> bool {
    let names_audience = |rule: &&v1::Rule| {
        let is_negated = |condition: &v1::Condition| {
            matches!(
                condition.operator(),
                Operator::NotEquals | Operator::NotIn | Operator::NotInSegment
            )
        };

        let conditions = rule
            .conditions
            .iter()
            .filter(|condition| intent.state.is_none() || !is_negated(condition));

        let values: Vec<String> = conditions
            .flat_map(|condition| &condition.values)
            .map(plain_text)
            .collect();

        intent
            .audience
            .iter()
            .all(|wanted| wanted.values.iter().any(|value| values.contains(value)))
    };

    let serving = Serving::of(flag, now * 1_000);
    let gets_off = |rule: &v1::Rule| {
        let variants = serving.shares(&rule.conditions);
        variants.keys().eq(off_variant(flag))
    };
    let mut actual = state(&serving);
    if !intent.audience.is_empty() {
        match flag.rules.iter().find(names_audience) {
            Some(rule) if gets_off(rule) => actual = FlagState::Off,
            None if intent.state.is_none() || actual == FlagState::Partial => return false,
            _ => {}
        }
    }

    match intent.state {
        None => true,
        Some(FlagState::Stale | FlagState::Scheduled) => listed.contains(key_of(&flag.name)),
        Some(FlagState::On | FlagState::Full) if is_setting(flag) && actual == FlagState::Full => {
            false
        }
        Some(FlagState::On) => matches!(
            actual,
            FlagState::Full | FlagState::Partial | FlagState::Experiment
        ),
        Some(FlagState::Off) => matches!(actual, FlagState::Off | FlagState::Killed),
        Some(FlagState::Killed) => serving.status().kind() == Kind::RolledBack,
        Some(wanted) => wanted == actual,
    }
}

pub fn matches(caller: &Caller, flag: &Flag, intent: &Intent) -> bool {
    let key = key_of(&flag.name);
    let tags = flag.tags.join(" ");
    let is_named = |text: &str, name: &Option<String>| {
        name.as_ref().is_none_or(|name| {
            if name == "me" {
                text == caller.principal.id
            } else {
                mentions(text, name)
            }
        })
    };

    let is_owned = intent.owner.is_none()
        || owners(flag)
            .iter()
            .any(|owner| is_named(owner, &intent.owner));

    if !(is_owned && is_named(&tags, &intent.tag)) {
        return false;
    }
    let happened = match (&intent.author, intent.since, intent.until) {
        (None, None, None) => return !intent.unchanged || flag.flag_version == 1,
        (None, ..) if intent.created => in_period(intent, flag.create_time),
        (None, _, None) => in_period(intent, flag.update_time),
        _ => versions(caller, key).iter().any(|version| {
            (!intent.created || version.flag_version == 1)
                && in_period(intent, version.time)
                && is_named(author(version), &intent.author)
        }),
    };

    happened != intent.unchanged
}

fn report(caller: &Caller, intent: &Intent, flags: &[Flag]) -> AskResponse {
    let mut filters: Vec<String> = Vec::new();
    filters.extend((!intent.query.is_empty()).then(|| format!("matching \"{}\"", intent.query)));
    filters.extend(
        intent
            .state
            .map(|state| format!("in the {state:?} state").to_lowercase()),
    );

    filters.extend(
        intent
            .audience
            .iter()
            .map(|condition| format!("for {}", condition.values.join(" or "))),
    );

    for (label, name) in [
        ("owned by", &intent.owner),
        ("changed by", &intent.author),
        ("tagged", &intent.tag),
    ] {
        filters.extend(name.iter().map(|name| format!("{label} {name}")));
    }

    if intent.since.or(intent.until).is_some() {
        filters.push(format!(
            "{}{}{}",
            if intent.unchanged { "not " } else { "" },
            if intent.created { "created" } else { "changed" },
            period_text(intent)
        ));
    }

    let heading = format!(
        "{} flag{} {}",
        flags.len(),
        if flags.len() == 1 { "" } else { "s" },
        filters.join(", ")
    );

    let mut lines = vec![heading.trim_end().to_owned()];
    let mut keys = Vec::new();
    for flag in flags.iter().take(MAX_RESULTS) {
        let key = key_of(&flag.name);
        let history = caller
            .host
            .replica
            .read(|state| state.flag_history(&caller.environment, key));

        let last = history
            .iter()
            .flat_map(|history| history.newest_first())
            .next()
            .unwrap_or_default();

        let is_plain = matches!(
            state(&Serving::of(flag, caller.now() * 1_000)),
            FlagState::Full | FlagState::Off | FlagState::Killed | FlagState::Archived
        ) && !is_setting(flag);

        let shares = if is_plain {
            String::new()
        } else {
            format!(" ({})", super::describe::serving(flag, caller.now()))
        };

        let owner = match owners(flag).join(", ") {
            names if names.is_empty() => names,
            names => format!("; owner {names}"),
        };

        lines.push(format!(
            "  {key}: {}{shares}{owner}; last changed {} by {}",
            state_text(flag, caller.now()),
            moment_text(flag.update_time.as_ref()),
            author(&last)
        ));

        keys.push(key.to_owned());
    }

    let notes = (flags.len() > MAX_RESULTS)
        .then(|| format!("Only the {MAX_RESULTS} most recently changed are shown."));
    AskResponse {
        flags: keys,
        notes: notes.into_iter().collect(),
        ..answer(&lines)
    }
}

/// The flags without an evaluation since this time.
pub fn unused(caller: &Caller, since: i64) -> AskResponse {
    let last_use = |flag: &Flag| {
        let read = |state: &_| read::flag_usage(state, &caller.environment, key_of(&flag.name), 1);
        caller.host.replica.read(read).last_use_time
    };

    let all = caller.flags(false);
    let found: Vec<_> = all
        .iter()
        .map(|flag| (flag, last_use(flag)))
        .filter(|(_, last)| last.is_none_or(|last| last.seconds < since))
        .collect();

    let count = featureops_text::format::plural(found.len() as u64, "flag");
    let mut lines = vec![format!(
        "{count} without an evaluation since {}",
        time_text(since)
    )];

    lines.extend(
        found
            .iter()
            .take(MAX_RESULTS)
            .map(|(flag, last)| match last {
                Some(last) => format!(
                    "  {}: last evaluated {}",
                    key_of(&flag.name),
                    moment_text(Some(last))
                ),
                None => format!(
                    "  {}: none on record; created {}",
                    key_of(&flag.name),
                    moment_text(flag.create_time.as_ref())
                ),
            }),
    );

    let more = featureops_proto::internal::cut::more_text(found.len().saturating_sub(MAX_RESULTS));
    lines.extend(more.map(|more| format!("  {more}")));

    AskResponse {
        flags: found.iter().take(MAX_RESULTS).map(|(flag, _)| key_of(&flag.name).to_owned()).collect(),
        notes: vec!["Clients that evaluate in bulk or in process may not be counted. \"Which flags are stale?\" also weighs the code.".to_owned()],
        ..answer(&lines)
    }
}
