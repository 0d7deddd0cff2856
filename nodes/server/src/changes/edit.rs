//! Works out what a small edit makes of a flag.

use featureops_proto::internal::flag::{off_variant, on_variant};
use featureops_proto::v1::edit_flag_request::{Audience, Edit, Exception, Share};
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::{Condition, Flag};
use featureops_text::format::key_of;
use tonic::Status;

use super::share::{ALL, Target, serves};
use crate::refusal;

fn refuse<T>(message: String) -> Result<T, Status> {
    Err(refusal::coded(featureops_proto::ErrorCode::WrongState, message))
}

/// `held` is the flag of this name, with its output fields.
pub fn apply(name: &str, held: Option<&Flag>, edit: &Edit) -> Result<Flag, Status> {
    let key = key_of(name);
    let mut flag = match (edit, held) {
        (Edit::Create(flag), None) => return Ok(Flag { name: name.to_owned(), ..flag.clone() }),
        (Edit::Create(_), Some(_)) => {
            return Err(refusal::coded(
                featureops_proto::ErrorCode::AlreadyExists,
                format!("the flag {key} exists already"),
            ));
        }
        (_, None) => return Err(refusal::not_found("name", name)),
        (_, Some(flag)) if flag.archived => {
            return refuse(format!("{key} is archived; restore it with 'featureops flag revert'"));
        }
        (_, Some(flag)) => flag.clone(),
    };
    match edit {
        Edit::TurnOn(share) => return turn_on(flag, share),
        Edit::TurnOff(Audience { conditions }) => return turn_off(flag, conditions),
        Edit::Exception(Exception { unit, variant }) if variant.is_empty() => drop(flag.forced.remove(unit)),
        Edit::Exception(Exception { unit, variant }) => {
            drop(flag.forced.insert(unit.clone(), variant.clone()))
        }
        Edit::Restore(true) => (flag.disabled, flag.disabled_serves_safe) = (false, false),
        Edit::Restore(false) | Edit::Create(_) => {}
    }
    Ok(flag)
}

fn target(variant: &str, other: &str, conditions: &[Condition]) -> Target {
    Target {
        variant: variant.to_owned(),
        other: other.to_owned(),
        audiences: vec![conditions.to_vec()],
        is_exclusive: false,
        turns_off: false,
        overrides_exclusions: false,
        keeps_users: true,
        attribute: String::new(),
    }
}

fn check_editable(flag: &Flag, is_for_everyone: bool) -> Result<(), Status> {
    let key = key_of(&flag.name);
    if flag.allocation.is_some() {
        return refuse(format!(
            "an experiment decides who gets {key}; stop it first, or use 'featureops trip' in an emergency"
        ));
    }
    if !flag.targeting.is_empty() && !is_for_everyone {
        return refuse(format!(
            "{key} has JsonLogic targeting; change it with 'featureops flag set', or turn it on or off for everyone"
        ));
    }
    Ok(())
}

fn turn_off(mut flag: Flag, conditions: &[Condition]) -> Result<Flag, Status> {
    let Some(off) = off_variant(&flag).cloned() else {
        return refuse(format!(
            "{} has no variant that means off; give it a safe variant",
            key_of(&flag.name)
        ));
    };
    if flag.disabled && conditions.is_empty() {
        return Ok(flag);
    }
    if conditions.is_empty() && flag.safe_variant.as_ref().is_none_or(|safe| *safe == off) {
        (flag.disabled, flag.disabled_serves_safe, flag.safe_variant) = (true, true, Some(off));
        return Ok(flag);
    }
    check_editable(&flag, conditions.is_empty())?;
    if conditions.is_empty() {
        flag.forced.clear();
    }
    let target = Target { turns_off: true, overrides_exclusions: true, ..target(&off, &off, conditions) };
    // A flag that is off keeps its rules for later, so it gets this one too.
    let (disabled, disabled_serves_safe) = (std::mem::take(&mut flag.disabled), flag.disabled_serves_safe);
    Ok(Flag { disabled, disabled_serves_safe, ..target.apply(&flag, ALL) })
}

fn turn_on(mut flag: Flag, share: &Share) -> Result<Flag, Status> {
    let (key, basis_points) = (key_of(&flag.name).to_owned(), share.basis_points.unwrap_or(ALL));
    if basis_points > ALL {
        return Err(refusal::invalid("turn_on.basis_points", basis_points, "must be 0 to 10000"));
    }
    let named = flag.variants.get_key_value(&share.variant).map(|(name, _)| name);
    let Some(variant) = named.or(on_variant(&flag).filter(|_| share.variant.is_empty())).cloned() else {
        let all: Vec<&str> = flag.variants.keys().map(String::as_str).collect();
        return refuse(format!("choose the variant of {key} with --variant: {}", all.join(", ")));
    };
    let was_off = std::mem::take(&mut flag.disabled);
    flag.disabled_serves_safe = false;
    let before = featureops_evaluation::lint::status(&Flag { trip: None, ..flag.clone() }, 0).kind();
    if was_off
        && share.conditions.is_empty()
        && share.basis_points.is_none()
        && !matches!(before, Kind::Off | Kind::On)
    {
        return refuse(format!(
            "only some users had {key} before it was turned off; add --restore to serve them again, or --share 100% for everyone"
        ));
    }
    check_editable(&flag, share.conditions.is_empty() && basis_points == ALL)?;
    let default = flag.default_variant.as_ref().filter(|_| !was_off);
    let other = [default, off_variant(&flag)].into_iter().flatten().find(|name| **name != variant);
    let Some(other) = other.or((basis_points == ALL).then_some(&variant)).cloned() else {
        return refuse(format!(
            "{variant} is what the other users of {key} get; give the share of another variant"
        ));
    };
    let target = Target { attribute: share.attribute.clone(), ..target(&variant, &other, &share.conditions) };
    if was_off {
        // Nobody had the flag, so its earlier audiences must not come back with this one. Exclusions and overrides stay.
        let excludes = |rule: &_| serves(rule, &other);
        flag.rules.retain(|rule| target.owns(rule) || excludes(rule) && !rule.conditions.is_empty());
    }
    if was_off || share.conditions.is_empty() && basis_points < ALL {
        flag.default_variant = Some(other);
    }
    Ok(target.apply(&flag, basis_points))
}
