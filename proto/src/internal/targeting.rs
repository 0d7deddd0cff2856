//! The edits of a flag's targeting that the state machine shares with the nodes that prepare changes.

use super::flag::{is_audience_rule, off_variant};
use crate::v1::condition::Operator;
use crate::v1::edit_flag_request::Edit;
use crate::v1::rule::Serve;
use crate::v1::{Condition, Flag, Rule, ScheduleIntent};

/// Starts the id of a rule that an end left behind, so that it raised nobody's share.
pub const KEPT_RULE_PREFIX: &str = "kept-";

/// Whether a flag's prerequisites keep nobody out, because users who fail one get its default, which means on.
#[must_use]
pub fn has_idle_prerequisites(flag: &Flag) -> bool {
    !flag.prerequisites.is_empty()
        && flag.default_variant.is_some()
        && flag.default_variant.as_ref() == super::flag::on_variant(flag)
}

/// The highest N among the ids `rule-N`, or 0.
#[must_use]
pub fn highest_rule_number(rules: &[Rule]) -> u32 {
    rules
        .iter()
        .filter_map(|rule| rule.id.strip_prefix("rule-")?.parse().ok())
        .max()
        .unwrap_or(0)
}

/// An id that none of the rules has, with a number above `highest_used`.
#[must_use]
pub fn new_rule_id(rules: &[Rule], highest_used: u32) -> String {
    let mut ids = (u64::from(highest_used) + 1..=u64::MAX).map(|number| format!("rule-{number}"));
    ids.find(|id| rules.iter().all(|rule| rule.id != *id))
        .unwrap_or_default()
}

/// The one variant of the users whom no rule names. `None` if they are split, or get the default in their code.
#[must_use]
pub fn variant_of_rest(flag: &Flag) -> Option<&String> {
    match flag
        .rules
        .iter()
        .find(|rule| rule.conditions.is_empty())
        .map(|rule| &rule.serve)
    {
        None => flag.default_variant.as_ref(),
        Some(Some(Serve::Variant(variant))) => Some(variant),
        Some(_) => None,
    }
}

/// Gives a variant to the users whom no rule serves. Those who fail a prerequisite get the default, so a flag with
/// prerequisites keeps its default, and gets a last rule instead.
pub fn serve_rest(flag: &mut Flag, variant: &str, highest_used: u32) {
    let is_off = off_variant(flag).is_some_and(|off| off == variant);
    if flag.prerequisites.is_empty() || is_off || flag.default_variant() == variant {
        flag.default_variant = Some(variant.to_owned());
    } else if !flag.targeting.is_empty() {
        flag.targeting = format!(r#"{{"or":[{},{variant:?}]}}"#, flag.targeting);
    } else {
        add_last_rule(flag, variant, highest_used);
    }
}

/// Adds a rule that gives everyone else a variant, unless the flag has a rule for everyone.
pub fn add_last_rule(flag: &mut Flag, variant: &str, highest_used: u32) {
    if flag.rules.iter().all(|rule| !rule.conditions.is_empty()) {
        let id = new_rule_id(&flag.rules, highest_used);
        flag.rules.push(Rule {
            id,
            serve: Some(Serve::Variant(variant.to_owned())),
            ..Rule::default()
        });
    }
}

/// Names the default in each ramp that takes its users from the default, so that a new default leaves the ramp as it is.
/// Returns false if there is such a ramp, but no default to name.
pub fn pin_ramps(flag: &mut Flag) -> bool {
    for rule in &mut flag.rules {
        if let Some(Serve::Ramp(ramp)) = &mut rule.serve
            && ramp.otherwise.is_empty()
        {
            let Some(default) = &flag.default_variant else {
                return false;
            };
            ramp.otherwise.clone_from(default);
        }
    }
    true
}

/// The variant that a rule keeps for the users outside an experiment's audience. `None` for any other rule.
///
/// A ship to an audience makes the winner the default, and leaves that rule. Nobody wrote it, so it is no exclusion.
#[must_use]
pub fn outsiders_variant<'a>(flag: &Flag, rule: &'a Rule) -> Option<&'a str> {
    let (Some(Serve::Variant(variant)), [only]) = (&rule.serve, rule.conditions.as_slice()) else {
        return None;
    };
    let is_left = is_audience_rule(flag, &rule.id) && only.operator() == Operator::NotInSegment;
    is_left.then_some(variant.as_str())
}

/// The flag with an ordinary rule for each shipped audience, and the earlier variant as its default. A release to everyone else
/// starts from that. `flag` has its output fields, and no running experiment.
#[must_use]
pub fn with_winners_as_rules(mut flag: Flag) -> Flag {
    let serves_off = off_variant(&flag).cloned().map(Serve::Variant);
    let is_exclusion = |rule: &Rule| {
        !rule.conditions.is_empty() && serves_off.is_some() && rule.serve == serves_off
    };

    for at in (0..flag.rules.len()).rev() {
        let rule = flag.rules.get(at);
        let Some(earlier) = rule.and_then(|rule| outsiders_variant(&flag, rule)) else {
            continue;
        };
        let earlier = earlier.to_owned();
        let outside = flag.rules.remove(at).conditions;
        let inside = Vec::from_iter(outside.into_iter().map(|condition| Condition {
            operator: Operator::InSegment.into(),
            ..condition
        }));

        // If the default is the earlier variant again, a rule with it would exclude the audience.
        if flag.default_variant() != earlier {
            pin_ramps(&mut flag);
            if let Some(winner) = flag.default_variant.replace(earlier) {
                add_last_rule(&mut flag, &winner, 0);
            }
        }

        // Only the audience has reached the later rules. An exclusion must also hold for the users who reach it from now on.
        let later = flag.rules.iter_mut().skip(at);
        for rule in later.filter(|rule| !is_exclusion(rule)) {
            rule.conditions.extend_from_slice(&inside);
        }
    }
    flag
}

pub fn edits(intent: &ScheduleIntent) -> impl Iterator<Item = &Edit> {
    intent.edits.iter().flat_map(|request| &request.edit)
}

/// Whether it is a start that gives users a variant.
#[must_use]
pub fn is_launch(intent: &ScheduleIntent) -> bool {
    !intent.is_end && edits(intent).any(|edit| !matches!(edit, Edit::TurnOff(_)))
}

/// Whether it is an end whose start has been applied.
#[must_use]
pub const fn is_active(intent: &ScheduleIntent) -> bool {
    intent.is_end && intent.flag_version != 0
}

/// A release to everyone replaces the rules of single audiences. The end of a change for everyone keeps them, to bring them back.
pub fn note_absorbed_rules(end: &mut ScheduleIntent, old: &Flag, new: &Flag) {
    let is_for_everyone =
        edits(end).any(|edit| matches!(edit, Edit::TurnOn(share) if share.conditions.is_empty()));
    if !(is_active(end) && is_for_everyone) {
        return;
    }
    let served = |flag: &Flag, wanted: &Rule| {
        flag.rules
            .iter()
            .find(|rule| rule.conditions == wanted.conditions)
            .map(|rule| rule.serve.clone())
    };

    end.absorbed_rules
        .retain(|rule| served(old, rule) == served(new, rule));
    let rest = variant_of_rest(new);
    if old.disabled || rest.is_none() || rest == variant_of_rest(old) || rest == off_variant(new) {
        return;
    }
    let is_absorbed = |rule: &&Rule| {
        let gives_variant =
            !matches!(&rule.serve, Some(Serve::Variant(variant)) if Some(variant) != rest);
        let is_named = !rule.conditions.is_empty() && !rule.id.starts_with(KEPT_RULE_PREFIX);
        gives_variant && is_named && served(old, rule) != served(new, rule)
    };

    end.absorbed_rules
        .extend(old.rules.iter().filter(is_absorbed).cloned());
}
