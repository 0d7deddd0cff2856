//! Checks an intent against the catalog, whether it came from the parser or from a model.

use crate::intent::MAX_STAGES;
use crate::{Action, Catalog, Intent, SEGMENT, USER};

const MAX_KEY_BYTES: usize = 128;
const MAX_ROLLOUT_HOURS: f64 = 366.0 * 24.0;

pub fn validate(mut intent: Intent, catalog: &Catalog) -> Result<Intent, String> {
    for condition in &mut intent.audience {
        condition.values.sort();
        condition.values.dedup();
    }

    intent.audience.sort();
    let action = intent.action;
    let flag = &intent.flag;
    let known = catalog.flags.get(flag);
    let may_be_new = matches!(action, Action::Create | Action::Rollout);
    let needs_flag =
        action.is_change() || matches!(action, Action::Status | Action::History | Action::Runbook);
    let is_key = (1..=MAX_KEY_BYTES).contains(&flag.len())
        && flag
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "-_.:".contains(character));

    match known {
        Some(_) if action == Action::Create => {
            return Err(format!(
                "{flag} exists already. Say \"enable {flag} for ...\", or \"create a flag called NAME\"."
            ));
        }
        None if may_be_new && !is_key => {
            return Err(format!(
                "A flag's key has 1 to {MAX_KEY_BYTES} ASCII letters, digits or . _ - : characters. What should it be called?"
            ));
        }
        None if !may_be_new && (needs_flag || !flag.is_empty()) => {
            return Err("There is no such flag. Say \"list flags\" to see them.".to_owned());
        }
        _ => {}
    }

    if action == Action::Variations && intent.query.is_empty() {
        return Err("Variations of what?".to_owned());
    }
    if !action.is_change() {
        return Ok(intent);
    }
    if matches!(action, Action::Enable | Action::Disable)
        && intent.percent == Some(0.0)
        && intent.variant.is_none()
    {
        return validate(
            Intent {
                action: Action::Disable,
                percent: None,
                only: false,
                ..intent
            },
            catalog,
        );
    }

    let variants = known.map_or(&intent.variants, |flag| &flag.variants);
    let serves = matches!(action, Action::Enable | Action::Rollout)
        || intent.percent.is_some_and(|percent| percent > 0.0);
    if intent
        .variant
        .as_ref()
        .map_or(serves && variants.len() > 2, |variant| {
            !variants.contains(variant)
        })
    {
        return Err(format!("Which variant of {flag}: {}?", variants.join(", ")));
    }

    check_numbers(&intent, catalog)?;
    check_clauses(&intent)?;
    for condition in intent
        .audience
        .iter()
        .filter(|condition| ![SEGMENT, USER].contains(&condition.attribute.as_str()))
    {
        let attribute = &condition.attribute;
        let is_open_ended =
            attribute == catalog.country_attribute() || condition.operator > crate::Operator::NotIn;
        let is_known = |value: &String| {
            catalog.has_value(attribute, value)
                || (is_open_ended && catalog.attributes.contains_key(attribute))
        };

        if let Some(value) = condition.values.iter().find(|value| !is_known(value)) {
            intent.notes.push(format!(
                "Assumed that your application sends the attribute {attribute} with values like \"{value}\"."
            ));
        }
    }

    Ok(intent)
}

fn check_numbers(intent: &Intent, catalog: &Catalog) -> Result<(), String> {
    for percent in intent
        .percent
        .iter()
        .chain(&intent.first_percent)
        .chain(&intent.stages)
    {
        if *percent != 0.0 && !(0.01..=100.0).contains(percent) {
            return Err(format!(
                "{percent}% is not a possible share. Give one from 0% to 100%, in steps of 0.01%."
            ));
        }
    }

    for guardrail in &intent.guardrails {
        if guardrail.threshold.is_some() {
            return Err(format!(
                "Guardrails compare users who have the flag with those who do not, so a limit is relative. Say, for example, \"roll back if {} worsens by 10%\".",
                guardrail.metric
            ));
        }

        if guardrail.margin_percent.is_some_and(|margin| margin < 0.01) {
            return Err("A guardrail's margin must be at least 0.01%.".to_owned());
        }
    }

    if intent.start.is_some_and(|start| start <= catalog.now) {
        return Err("That time has passed. Give a later one, or leave it out. A time without a zone is in UTC.".to_owned());
    }
    if intent.action == Action::Rollout {
        let stages = intent.rollout_stages(0.0);
        if !(2..=MAX_STAGES).contains(&stages.len()) || !stages.is_sorted_by(|a, b| a < b) {
            return Err(format!(
                "A rollout needs 2 to {MAX_STAGES} stages, each larger than the one before."
            ));
        }

        if !(1.0 / 60.0..=MAX_ROLLOUT_HOURS).contains(&intent.rollout_hours()) {
            return Err(
                "A rollout takes between a minute and a year. How long should it take?".to_owned(),
            );
        }
    }

    Ok(())
}

/// Rejects a clause that the action would ignore.
fn check_clauses(intent: &Intent) -> Result<(), String> {
    use Action::*;
    let action = intent.action;
    let serves = matches!(action, Create | Enable | Rollout);
    let clauses = [
        (
            "an audience",
            !intent.audience.is_empty(),
            serves || action == Disable,
        ),
        (
            "a percentage",
            intent.percent.is_some_and(|percent| percent != 0.0),
            serves,
        ),
        ("a variant", intent.variant.is_some(), serves),
        ("a duration", intent.hours.is_some(), action == Rollout),
        (
            "a start time",
            intent.start.is_some(),
            matches!(action, Enable | Rollout | Disable | Archive) || intent.percent.is_some(),
        ),
        (
            "a guardrail",
            intent.default_guardrails || !intent.guardrails.is_empty(),
            serves || action == Guard,
        ),
        (
            "a notification",
            intent.notify.is_some(),
            matches!(action, Rollout | Guard),
        ),
    ];

    match clauses
        .into_iter()
        .find(|(_, is_present, is_allowed)| *is_present && !is_allowed)
    {
        Some((clause, ..)) => Err(format!(
            "\"{action:?}\" cannot be combined with {clause}. Leave that out, or say \"help\" for examples."
        )),
        None => Ok(()),
    }
}
