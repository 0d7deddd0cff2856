//! Finds where an answer is broader than its question, or only close to it, although it knows every word.

use std::ops::Range;

use crate::grammar::Match;
use crate::questions::STATES;
use crate::request::{Step, Verb};
use crate::token::Token;
use crate::{Action, FlagState};

/// Every match of a rule, without overlaps.
fn matches(tokens: &[Token], rule: &str) -> Vec<Range<usize>> {
    let next = |last: &Range<usize>| tokens.locate(rule, last.end);
    std::iter::successors(tokens.locate(rule, 0), next).collect()
}

fn overlaps(range: &Range<usize>, others: &[Range<usize>]) -> bool {
    let mut others = others.iter();
    others.any(|other| range.start < other.end && other.start < range.end)
}

/// A search has one state. These are the other states that its question names, as in "off or killed".
fn other_states(tokens: &[Token], chosen: FlagState) -> Vec<Range<usize>> {
    let implies_on = matches!(
        chosen,
        FlagState::Full | FlagState::Partial | FlagState::Experiment
    );

    let mut seen = Vec::new();
    let mut others = Vec::new();
    for (rule, state) in STATES {
        for range in matches(tokens, rule) {
            let is_met = state == chosen || (state == FlagState::On && implies_on);
            if !is_met && !overlaps(&range, &seen) {
                others.push(range.clone());
            }
            seen.push(range);
        }
    }
    others
}

/// The kinds of change that a question names, and that do not narrow its list of changes.
fn other_changes(tokens: &[Token], step: &Step) -> Vec<Range<usize>> {
    let mut found = matches(tokens, "ask_other_change");

    // Whoever looks for the cause of a problem wants every change.
    if tokens.has("ask_trouble") || tokens.has("ask_blame") {
        return found;
    }

    let events = super::EVENTS.into_iter();
    let read: Vec<Range<usize>> = events
        .filter(|(_, event)| step.event == Some(*event))
        .flat_map(|(rule, _)| matches(tokens, rule))
        .collect();
    let is_author = |token: &Token| step.intent.author.as_ref() == Some(&token.raw);

    for (at, token) in tokens.iter().enumerate() {
        // In "turned on today", the period has taken the "on".
        if step.event.is_some() && token.is("ask_switching") {
            continue;
        }
        let is_kind = token.is_in_class("PAST") && !token.is("ask_any_change") && !is_author(token);
        let range = at..at + 1;
        if is_kind && !overlaps(&range, &read) {
            found.push(range);
        }
    }
    found
}

/// The phrases that would narrow the answer if it could read them.
pub fn beyond(tokens: &[Token], step: &Step) -> Vec<Range<usize>> {
    let rule = match (step.verb, step.intent.action) {
        (Verb::Changes, _) => return other_changes(tokens, step),
        (Verb::Flag, Action::Search) => "ask_beyond_search",
        (Verb::Flag, Action::Recall) => "ask_beyond_recall",
        (Verb::Owners, _) => "ask_beyond_owners",
        (Verb::Segments, _) => "ask_beyond_segments",
        (Verb::Campaigns, _) => "ask_beyond_campaigns",
        (Verb::Approvals, _) => "ask_beyond_approvals",
        (Verb::Incidents, _) if step.intent.flag.is_empty() => "ask_beyond_incidents",
        (Verb::Decisions, _) if step.intent.flag.is_empty() => "ask_beyond_decisions",
        _ => return Vec::new(),
    };

    let mut found = matches(tokens, rule);
    if let Some(state) = step.intent.state {
        found.extend(other_states(tokens, state));
    } else if step.is(Action::Search) && step.intent.audience.is_empty() {
        found.extend(matches(tokens, "ask_beyond_any_rule"));
    }
    found
}

/// How a search by state differs from its question.
pub fn state_note(tokens: &[Token], state: Option<FlagState>) -> Option<&'static str> {
    match state {
        Some(FlagState::Stale) if tokens.has("ask_not_in_use") => Some(
            "These are the stale flags, which may still be evaluated. For those that are not, ask \"which flags were not evaluated in the last 30 days?\"",
        ),
        Some(FlagState::Partial) if tokens.has("ask_not_complete") => {
            Some("Flags that are off or in an experiment are not listed.")
        }
        Some(FlagState::Partial) if tokens.has("state_targeted") => {
            Some("These flags are on for some users, whether by a rule or by a share.")
        }
        Some(FlagState::Archived) => None,
        None if tokens.has("ask_was_in_state") => {
            Some("Flags are selected by when they changed, and not by their state at that time.")
        }
        _ if tokens.has("ask_was_in_state") => {
            Some("Flags are selected by their state now, and not by an earlier one.")
        }
        _ => None,
    }
}
