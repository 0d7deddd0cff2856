//! Answers how the flags of two environments differ.

use std::collections::BTreeMap;

use featureops_language::FlagState;
use featureops_language::request::Step;
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::internal::flag::{differing, serving};
use featureops_proto::v1::{AskResponse, Flag};
use featureops_text::format::{key_of, plural};
use tonic::Status;

use super::{Caller, answer, clarification, describe, scope};

const MAX_LISTED: usize = 200;

/// What differs in the serving of a flag that both have. The segments that it asks for count too.
fn differences(callers: [&Caller; 2], flags: [&Flag; 2]) -> Vec<String> {
    let [one, other] = flags.map(|flag| {
        let mut part = serving(flag);
        part.rules.iter_mut().for_each(|rule| rule.id.clear());
        part
    });

    let mut found: Vec<String> = differing(&one, &other)
        .iter()
        .map(|field| field.replace('_', " "))
        .collect();

    found.retain(|field| field != "disabled serves safe" || one.disabled == other.disabled);
    let [first, second] = flags;
    found.extend((first.trip.is_some() != second.trip.is_some()).then(|| "kill switch".to_owned()));
    found.extend(
        (first.allocation.is_some() || second.allocation.is_some())
            .then(|| "experiment".to_owned()),
    );

    let ids = callers.map(|caller| caller.environment.as_str());
    let [caller, _] = callers;
    found.extend(caller.host.replica.read(|state| {
        let asked = state.segments_asked(&caller.environment, Some(first));
        Vec::from_iter(
            asked
                .into_iter()
                .filter(|key| !state.is_same_segment(key, ids))
                .map(|key| format!("the segment {key}")),
        )
    }));

    found
}

/// One named environment is compared with the caller's. `keys` are the flags to compare, or empty for all.
/// A flag meets an owner or a tag if it has it in either environment.
pub fn give(
    caller: &Caller,
    mut named: Vec<String>,
    keys: &[String],
    step: &Step,
    existing: &[String],
) -> Result<AskResponse, Status> {
    named.extend((named.len() == 1).then(|| caller.environment.clone()));
    let [first, second] = named.as_slice() else {
        return Ok(clarification(
            "I compare two environments at a time. Which two?".to_owned(),
        ));
    };

    let callers = [
        caller.moved_to(first, "FlagService/ListFlags")?,
        caller.moved_to(second, "FlagService/ListFlags")?,
    ];

    if let Some(missing) = named.iter().find(|id| !existing.contains(id)) {
        return Ok(AskResponse {
            hints: vec!["`featureops environment list` names the environments.".to_owned()],
            ..clarification(format!("There is no environment {missing}."))
        });
    }

    let mut all = BTreeMap::<String, [Option<Flag>; 2]>::new();
    for (at, environment_caller) in callers.iter().enumerate() {
        for flag in environment_caller
            .flags(false)
            .into_iter()
            .filter(|flag| keys.is_empty() || keys.iter().any(|key| key == key_of(&flag.name)))
        {
            let pair = all.entry(key_of(&flag.name).to_owned()).or_default();
            pair.get_mut(at)
                .into_iter()
                .for_each(|place| *place = Some(flag.clone()));
        }
    }

    let conditions = &step.intent;
    let is_only = step.value == "only";
    all.retain(|_, pair| !is_only || matches!(pair, [Some(_), None]));
    all.retain(|_, pair| {
        let is_on = |flag: &Option<Flag>| {
            flag.as_ref()
                .is_some_and(|flag| scope::is_on(flag, caller.now()))
        };
        let [one, other] = &*pair;
        let is_apart = conditions.state.is_none_or(|state| {
            let wanted = state == FlagState::On;
            is_on(one) == wanted && is_on(other) != wanted
        });
        is_apart
            && pair
                .iter()
                .flatten()
                .any(|flag| scope::includes(caller, conditions, flag))
    });

    let state = match conditions.state {
        Some(FlagState::On) => format!(" on only in {first}"),
        Some(_) => format!(" on only in {second}"),
        None if is_only => format!(" that only {first} has"),
        None => String::new(),
    };
    let labels = scope::labels(conditions);
    let line = |(key, pair): (&String, &[Option<Flag>; 2])| {
        let text = match pair {
            [Some(one), Some(other)] => {
                let what = Some(differences(callers.each_ref(), [one, other]))
                    .filter(|all| !all.is_empty())?
                    .join(", ");
                let [one, other] =
                    [one, other].map(|flag| describe::serving(flag, callers[0].now()));
                format!("  {key} differs in: {what}\n    {first}: {one}\n    {second}: {other}")
            }
            [Some(_), None] => format!("  {key} is only in {first}"),
            _ => format!("  {key} is only in {second}"),
        };

        Some((key.clone(), text))
    };

    let (flags, lines): (Vec<String>, Vec<String>) = all.iter().filter_map(line).unzip();
    let heading = format!(
        "{first} and {second} differ in {} of {}{state}{labels}. Labels, guardrails and scheduled changes were not compared.",
        flags.len(),
        plural(all.len() as u64, "flag")
    );

    let (shown, left_out) = Cut::new(lines, MAX_LISTED).into_parts();
    let more = more_text(left_out).map(|more| format!("  {more}"));
    Ok(AskResponse {
        flags,
        ..answer(&Vec::from_iter(
            [heading].into_iter().chain(shown).chain(more),
        ))
    })
}
