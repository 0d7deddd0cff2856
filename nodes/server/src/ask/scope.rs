//! The conditions that narrow an answer to some flags and some people.
//!
//! The parser passes one only to the kinds of question that `Step::reads` lists for it, and reports it as unused otherwise.

use featureops_language::request::{Event, Step};
use featureops_language::{FlagState, Intent};
use featureops_proto::internal::person::stored_id;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::v1::{Flag, FlagVersionRecord, Principal};
use featureops_text::format::key_of;

use super::{Caller, search};

pub fn has_labels(intent: &Intent) -> bool {
    intent.owner.is_some() || intent.tag.is_some()
}

/// Whether a flag has the owner and the tag that the question names.
pub fn includes(caller: &Caller, intent: &Intent, flag: &Flag) -> bool {
    let labels = Intent {
        owner: intent.owner.clone(),
        tag: intent.tag.clone(),
        ..Intent::default()
    };
    search::matches(caller, flag, &labels)
}

pub fn includes_key(caller: &Caller, intent: &Intent, key: &str) -> bool {
    let flag = || caller.flag(key_of(key));
    !has_labels(intent) || flag().is_some_and(|flag| includes(caller, intent, &flag))
}

/// Whether the question names no author, or this one.
pub fn is_by(caller: &Caller, step: &Step, principal: Option<&Principal>) -> bool {
    let Some(name) = step.intent.author.as_ref().map(|name| name.to_lowercase()) else {
        return true;
    };
    principal.is_some_and(|principal| match name.as_str() {
        "me" => principal.id == caller.principal.id,
        _ if step.by_team => {
            let teams = caller.host.replica.read(|state| state.teams_of(principal));
            teams.iter().any(|team| team.to_lowercase() == name)
        }
        _ => principal.id.to_lowercase().contains(&stored_id(&name)),
    })
}

pub fn is_on(flag: &Flag, now: i64) -> bool {
    let state = search::state(&featureops_evaluation::lint::Serving::of(flag, now * 1_000));
    !matches!(
        state,
        FlagState::Off | FlagState::Killed | FlagState::Archived
    )
}

/// Whether the first of these versions, which run from the newest to the oldest, is such an event.
pub fn is_event(event: Event, versions: &[FlagVersionRecord]) -> bool {
    let Some((version, earlier)) = versions.split_first() else {
        return false;
    };
    let time = version.time.unwrap_or_default().seconds;
    let before = earlier
        .iter()
        .find_map(|earlier| earlier.definition.as_ref());
    let was_on = before.map(|flag| is_on(flag, time));
    let after = version.definition.as_ref().filter(|flag| !flag.archived);
    let is_on = after.map(|flag| is_on(flag, time));

    match event {
        Event::Created => version.flag_version == 1,
        Event::TurnedOn => is_on == Some(true) && was_on != Some(true),
        Event::TurnedOff => is_on == Some(false) && was_on == Some(true),
        Event::Killed => version.change == ChangeKind::Trip,
        Event::Resumed => version.change == ChangeKind::Resume,
        _ => version.change == ChangeKind::Archive,
    }
}

/// As in " on flags owned by growth and tagged web".
pub fn labels_text(intent: &Intent) -> String {
    match labels(intent) {
        text if text.is_empty() => text,
        text => format!(" on flags{text}"),
    }
}

/// As in " owned by growth and tagged web".
pub fn labels(intent: &Intent) -> String {
    let labels = [("owned by", &intent.owner), ("tagged", &intent.tag)];
    let texts = labels
        .iter()
        .filter_map(|(label, name)| Some(format!(" {label} {}", name.as_ref()?)));
    Vec::from_iter(texts).join(" and")
}

/// All conditions of a question about changes.
pub fn text(step: &Step) -> String {
    let event = step.event.map_or("", |event| match event {
        Event::Created => " that created a flag",
        Event::TurnedOn => " that turned a flag on",
        Event::TurnedOff => " that turned a flag off",
        Event::Killed => " that killed a flag",
        Event::Resumed => " that resumed a flag",
        _ => " that archived a flag",
    });
    let author = match &step.intent.author {
        Some(team) if step.by_team => format!(" by members of the team {team}"),
        Some(name) => format!(" by {name}"),
        None => String::new(),
    };

    let labels = labels_text(&step.intent);
    format!(
        "{author}{event}{labels}{}",
        search::period_text(&step.intent)
    )
}
