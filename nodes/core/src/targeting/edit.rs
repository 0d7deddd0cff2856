//! Works out what a small edit makes of a flag.

use crate::refusal::Hinted as _;
use featureops_evaluation::{as_float, lint};
use featureops_proto::internal::flag::{fixed_variant, off_variant, on_variant};
use featureops_proto::internal::targeting::{
    new_rule_id, outsiders_variant, with_winners_as_rules,
};
use featureops_proto::log::Draws;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::edit_flag_request::{Audience, Edit, Exception, Share};
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule};
use featureops_state::draws::with_present;
use featureops_text::format::key_of;
use tonic::Status;

use super::drawing;
use super::share::{ALL, Target, is_partial, names_users, parts, same_conditions, serves};
use crate::refusal;

pub fn refuse<T>(message: String) -> Result<T, Status> {
    Err(refusal::coded(
        featureops_proto::ErrorCode::WrongState,
        message,
    ))
}

/// `held` is the flag of this name, with its output fields.
pub fn apply(name: &str, held: Option<&Flag>, edit: &Edit) -> Result<Flag, Status> {
    edited(name, held, edit, false)
}

/// As [`apply`], for a flag with these stored draws. A share goes on from its audience's draw.
///
/// `past` has the flag's definitions from the newest on. Only a lifted exclusion reads them, to bring its audience's rule back.
pub fn apply_drawn(
    held: &Flag,
    edit: &Edit,
    draws: &Draws,
    past: impl Iterator<Item = Flag>,
) -> Result<Flag, Status> {
    match edit {
        Edit::LiftExclusion(audience) => {
            let mut flag = apply(&held.name, Some(held), edit)?;
            let past: Vec<Flag> = past.collect();
            super::exclusion::restore_rule(&mut flag, &past, &audience.conditions);
            Ok(flag)
        }
        Edit::TurnOn(share) if !held.archived && divides(share) => {
            divide(held, share, &all_draws(draws, held))
        }
        _ => apply(&held.name, Some(held), edit),
    }
}

/// An edit takes only a present ramp's variants and their order from its draw, so any time will do.
fn all_draws(stored: &Draws, held: &Flag) -> Draws {
    with_present(stored, held, 0)
}

fn divides(share: &Share) -> bool {
    !share.split.is_empty() || share.basis_points.is_some_and(|part| part < ALL)
}

/// Gives an audience a share or a split, with the users that it had. `all` has the flag's draws with its present splits.
fn divide(held: &Flag, share: &Share, all: &Draws) -> Result<Flag, Status> {
    let audience = &share.conditions;
    let no_draws = Draws::default();
    let recalled = if drawing::starts_split(held, audience) {
        all
    } else {
        &no_draws
    };
    let mut flag = turn_on(held.clone(), share, recalled, false)?;

    // Different rules can serve the values that an audience lists, and each has its own last split.
    for part in parts(&flag.rules, audience) {
        drawing::restore(&mut flag, held, all, &part, &share.attribute);
    }

    let variant = on_variant(held)
        .filter(|_| share.variant.is_empty())
        .unwrap_or(&share.variant);

    // A flag that was turned off at 100% has kept no split to go on from.
    let recalls_others = !held.disabled || drawing::all_get(held, audience, variant);
    if let Some(basis_points) = share.basis_points
        && recalls_others
        && !share.only
    {
        drawing::restore_others(&mut flag, held, all, audience, variant, basis_points);
    }
    drawing::restore_place(&mut flag, held, recalled, audience);
    Ok(flag)
}

/// Turns a flag off by removing its rules and overrides, as a stored switch-off without `disabled_serves_off` did.
pub(super) fn off_by_rules(mut flag: Flag) -> Flag {
    switch_on(&mut flag);
    flag.default_variant = off_variant(&flag).cloned();
    flag.forced.clear();
    flag.rules.clear();
    flag.targeting.clear();
    flag
}

const fn switch_on(flag: &mut Flag) {
    flag.disabled = false;
    flag.disabled_serves_safe = false;
    flag.disabled_serves_off = false;
}

/// Gives the rules that an edit has added numbers that the flag has never used.
pub fn number_new_rules(before: &Flag, after: &mut Flag, highest_used: u32) {
    let mut taken = before.rules.clone();
    let is_new = |rule: &&mut Rule| {
        rule.id.starts_with("rule-") && before.rules.iter().all(|old| old.id != rule.id)
    };
    for rule in after.rules.iter_mut().filter(is_new) {
        rule.id = new_rule_id(&taken, highest_used);
        taken.push(rule.clone());
    }
}

/// The flag with one rule for the audience, whatever rules come before it. Its split is drawn as the audience's last one was.
/// `draws` are the flag's stored draws.
pub fn first_stage(
    name: &str,
    held: Option<&Flag>,
    share: Share,
    draws: &Draws,
) -> Result<Flag, Status> {
    let audience = share.conditions.clone();
    let given = share.attribute.clone();
    let mut flag = edited(name, held, &Edit::TurnOn(share), true)?;
    if let Some(held) = held {
        drawing::restore(&mut flag, held, &all_draws(draws, held), &audience, &given);
    }
    Ok(flag)
}

fn edited(name: &str, held: Option<&Flag>, edit: &Edit, is_one_rule: bool) -> Result<Flag, Status> {
    let key = key_of(name);
    let mut flag = match (edit, held) {
        (Edit::Create(flag), None) => {
            return Ok(Flag {
                name: name.to_owned(),
                ..flag.clone()
            });
        }
        (Edit::Create(_), Some(_)) => {
            return Err(refusal::coded(
                featureops_proto::ErrorCode::AlreadyExists,
                format!("the flag {key} exists already"),
            ));
        }
        (_, None) => return Err(refusal::not_found("name", name)),
        (_, Some(flag)) if flag.archived => {
            return refuse(format!("{key} is archived; restore it first"))
                .hint("restore it with 'featureops flag revert'");
        }
        (_, Some(flag)) => flag.clone(),
    };

    match edit {
        Edit::TurnOn(share) => return turn_on(flag, share, &Draws::default(), is_one_rule),
        Edit::TurnOff(Audience { conditions }) => return turn_off(flag, conditions),
        Edit::Exception(Exception { unit, variant }) if variant.is_empty() => {
            drop(flag.forced.remove(unit))
        }
        Edit::Exception(Exception { unit, variant }) => {
            drop(flag.forced.insert(unit.clone(), variant.clone()))
        }
        Edit::LiftExclusion(Audience { conditions }) => {
            check_has_rules(&flag)?;
            return super::exclusion::lift(&flag, conditions).map_or_else(
                || refuse(format!("no rule of {key} excludes exactly these users; to give them the flag, turn it on for them")),
                Ok,
            );
        }
        Edit::PutVariant(variant) => {
            let value = variant
                .value
                .clone()
                .ok_or_else(|| refusal::invalid("put_variant.value", "", "is required"))?;

            flag.variants.insert(variant.name.clone(), value);
        }
        Edit::Restore(true) => switch_on(&mut flag),
        Edit::Restore(false) | Edit::Create(_) => {}
    }

    Ok(flag)
}

fn target(flag: &Flag, variant: &str, conditions: &[Condition]) -> Target {
    let audience_rule = flag
        .rules
        .iter()
        .find(|rule| same_conditions(&rule.conditions, conditions));
    Target {
        variant: variant.to_owned(),
        other: variant.to_owned(),
        conditions: audience_rule
            .map_or(conditions, |rule| &rule.conditions)
            .to_vec(),
        basis_points: ALL,
        highest_rule_number: featureops_proto::internal::targeting::highest_rule_number(
            &flag.rules,
        ),
        ..Target::default()
    }
}

/// Applies the target, and holds the result against the review that it will get: the audience has what was asked, and no other moves.
fn checked(target: &Target, flag: Flag) -> Result<Flag, Status> {
    let before = Flag {
        trip: None,
        ..flag.clone()
    };

    let after = target.apply(flag);
    let previewed = Flag {
        trip: None,
        ..after.clone()
    };

    let mut wanted: Vec<_> = target
        .split
        .iter()
        .map(|weighted_variant| {
            (
                &weighted_variant.variant,
                weighted_variant.weight_basis_points,
            )
        })
        .collect();

    wanted.extend(
        wanted
            .is_empty()
            .then_some((&target.variant, target.basis_points)),
    );

    let has_it = |part: &Vec<Condition>| {
        let shares = lint::shares(&previewed, part);
        wanted.iter().all(|(variant, basis_points)| {
            (shares.get(*variant).unwrap_or(&0.0) * f64::from(ALL)).round()
                == f64::from(*basis_points)
        })
    };

    let moves_others = lint::audiences(&before, &previewed).iter().any(|audience| {
        audience.before != audience.after && !lint::covers(&target.conditions, &audience.conditions)
    });
    if moves_others
        || is_overtaken(target, &before, &after)
        || !(target.is_one_rule || parts(&after.rules, &target.conditions).iter().all(has_it))
    {
        return refuse(format!(
            "the rules of {} cannot give exactly these users that share; edit the rules themselves",
            key_of(&after.name)
        ))
        .hint("edit them with 'featureops flag set'");
    }

    Ok(after)
}

/// Whether a share that replaces an exclusion has ended up behind a rule that gives some of those users more than the share.
/// That happens where it must also stay behind a later exclusion.
fn is_overtaken(target: &Target, before: &Flag, after: &Flag) -> bool {
    let is_own = |rule: &Rule| same_conditions(&rule.conditions, &target.conditions);
    let mut from_own_rule = before.rules.iter().skip_while(|rule| !is_own(rule));
    let was_excluded = from_own_rule
        .next()
        .is_some_and(|rule| !rule.conditions.is_empty() && serves(rule, &target.other));
    let own_place = after.rules.iter().position(is_own);
    let Some(ahead) = own_place.and_then(|place| after.rules.get(..place)) else {
        return false;
    };

    was_excluded
        && target.basis_points < ALL
        && from_own_rule.any(|rule| {
            ahead.contains(rule) && target.reaches_audience(rule) && !names_users(&rule.conditions)
        })
}

fn check_editable(flag: &Flag, is_for_everyone: bool) -> Result<(), Status> {
    let key = key_of(&flag.name);
    if flag.allocation.is_some() {
        return refuse(format!(
            "an experiment decides who gets {key}; stop it first, or use the kill switch in an emergency")).hint("the kill switch is 'featureops trip'");
    }
    if is_for_everyone {
        return Ok(());
    }
    check_has_rules(flag)
}

/// An exclusion needs no more than this. It comes before an experiment, whose phase it ends.
fn check_has_rules(flag: &Flag) -> Result<(), Status> {
    if flag.targeting.is_empty() {
        return Ok(());
    }
    refuse(format!(
        "{} has JsonLogic targeting; edit that, or turn it on or off for everyone",
        key_of(&flag.name)
    ))
    .hint("change it with 'featureops flag set'")
}

fn turn_off(mut flag: Flag, conditions: &[Condition]) -> Result<Flag, Status> {
    let Some(off) = off_variant(&flag).cloned() else {
        return refuse(format!(
            "{} has no variant that means off; give it a safe variant",
            key_of(&flag.name)
        ));
    };

    // A file can disable a flag so that it serves a safe variant that means on.
    let serves_off = fixed_variant(&Flag {
        trip: None,
        ..flag.clone()
    })
    .is_none_or(|variant| *variant == off);
    if flag.disabled && serves_off && conditions.is_empty() {
        return Ok(flag);
    }
    if conditions.is_empty() {
        let safe = flag.safe_variant.get_or_insert_with(|| off.clone());
        flag.disabled_serves_off = *safe != off;
        flag.disabled_serves_safe = true;
        flag.disabled = true;
        return Ok(flag);
    }

    check_has_rules(&flag)?;
    let target = Target {
        turns_off: true,
        overrides_exclusions: true,
        ..target(&flag, &off, conditions)
    };

    // A flag that is off keeps its rules for later, so it gets this one too.
    let disabled = std::mem::take(&mut flag.disabled);
    let disabled_serves_safe = flag.disabled_serves_safe;
    Ok(Flag {
        disabled,
        disabled_serves_safe,
        ..checked(&target, flag)?
    })
}

/// What the users get who are not in the share: the default, or the one before it, or else the variant that means off.
fn other_variant(
    flag: &Flag,
    draws: &Draws,
    variant: &str,
    share: &Share,
    was_off: bool,
) -> Option<String> {
    let mut candidates = Vec::new();
    if !was_off && !share.only && !share.conditions.is_empty() {
        candidates.extend(drawing::earlier_partner(
            flag,
            draws,
            &share.conditions,
            variant,
        ));
    }
    if !was_off {
        // A share must not hand an experiment's winner to the rest of its audience.
        let meets_audience = |rule: &&Rule| {
            let both = [rule.conditions.as_slice(), share.conditions.as_slice()].concat();
            lint::contradiction(&both).is_none()
        };
        let rules = flag.rules.iter().filter(meets_audience);
        candidates.extend(rules.filter_map(|rule| outsiders_variant(flag, rule)));
        candidates.extend(flag.default_variant.as_deref());
        let is_released =
            flag.default_variant() == variant && off_variant(flag).is_none_or(|off| off != variant);
        if is_released && share.conditions.is_empty() {
            candidates.extend(drawing::earlier_default(flag, draws));
        }
    }
    candidates.extend(off_variant(flag).map(String::as_str));
    let other = candidates.into_iter().find(|name| *name != variant);
    other.map(str::to_owned)
}

fn is_buckets(condition: &Condition) -> bool {
    condition.operator() == Operator::InBuckets
}

/// The ends of the range that a condition selects, if it selects one range of buckets.
fn bucket_range(condition: &Condition) -> Option<(f64, f64)> {
    let options = condition.options.as_ref()?;
    match condition.values.as_slice() {
        [from, to] if is_buckets(condition) && !options.negate => as_float(from).zip(as_float(to)),
        _ => None,
    }
}

/// Whether the condition's buckets are empty, or lie outside those to which the audience is limited.
fn misses_audience(condition: &Condition, audience: &[Condition]) -> bool {
    let Some((from, to)) = bucket_range(condition) else {
        return false;
    };
    let mut own_ranges = audience
        .iter()
        .filter(|present| present.options == condition.options)
        .filter_map(bucket_range);

    from >= to || own_ranges.any(|(own_from, own_to)| to <= own_from || own_to <= from)
}

/// Refuses a share behind a rule that gives some buckets of the same users the variant, as an imported rollout does.
/// Each value that the audience lists is checked by itself.
fn check_no_bucket_rule(flag: &Flag, variant: &str, audience: &[Condition]) -> Result<(), Status> {
    let mut widened = flag.rules.clone();
    for rule in widened.iter_mut().filter(|rule| serves(rule, variant)) {
        rule.conditions
            .retain(|condition| !is_buckets(condition) || misses_audience(condition, audience));
    }

    // The first rule for these users, if only its buckets keep it from serving them all.
    let bucket_rule = |part: &Vec<Condition>| {
        let first = widened
            .iter()
            .position(|rule| lint::covers(&rule.conditions, part))?;
        let rule = flag.rules.get(first)?;
        (!lint::covers(&rule.conditions, part)).then_some(rule)
    };
    let Some(rule) = parts(&widened, audience).iter().find_map(bucket_rule) else {
        return Ok(());
    };

    let users = if audience.is_empty() {
        "everyone"
    } else {
        "these users"
    };
    refuse(format!(
        "the rule {} of {} already serves {variant} to a share of {users}, and a second share would add to it; \
         change that rule instead",
        rule.id,
        key_of(&flag.name)
    ))
    .hint("change that rule's buckets with 'featureops flag set'")
}

fn turn_on(
    mut flag: Flag,
    share: &Share,
    draws: &Draws,
    is_one_rule: bool,
) -> Result<Flag, Status> {
    let key = key_of(&flag.name).to_owned();
    let basis_points = share.basis_points.unwrap_or(ALL);
    if basis_points > ALL {
        return Err(refusal::invalid(
            "turn_on.basis_points",
            basis_points,
            "must be 0 to 10000",
        ));
    }

    if !share.split.is_empty() && (share.basis_points.is_some() || !share.variant.is_empty()) {
        return Err(refusal::invalid(
            "turn_on.split",
            "",
            "takes the place of variant and basis_points; leave those out",
        ));
    }

    let named = share
        .split
        .first()
        .map_or(&share.variant, |first| &first.variant);

    let named = flag.variants.get_key_value(named).map(|(name, _)| name);
    let Some(variant) = named
        .or(on_variant(&flag).filter(|_| share.variant.is_empty() && share.split.is_empty()))
        .cloned()
    else {
        let all: Vec<&str> = flag.variants.keys().map(String::as_str).collect();
        return refuse(format!("choose the variant of {key}: {}", all.join(", ")))
            .hint("name it with --variant");
    };

    let was_off = flag.disabled;
    switch_on(&mut flag);
    let before = featureops_evaluation::lint::status(
        &Flag {
            trip: None,
            rollout_undone: false,
            rollout_basis_points: flag.rollout_basis_points.filter(|_| !flag.rollout_undone),
            held_variants: Vec::new(),
            ..flag.clone()
        },
        0,
    )
    .kind();

    if was_off
        && share.conditions.is_empty()
        && share.basis_points.is_none()
        && share.split.is_empty()
        && !matches!(before, Kind::Off | Kind::On)
    {
        return refuse(format!(
            "only some users had {key} before it was turned off; choose whether to serve them again, or everyone")).hint("add --restore to serve them again, or --share 100% for everyone");
    }

    check_editable(
        &flag,
        share.conditions.is_empty() && basis_points == ALL && share.split.is_empty(),
    )?;

    if share.conditions.is_empty() || is_one_rule {
        flag = with_winners_as_rules(flag);
    }

    if basis_points < ALL && !(was_off || share.only || names_users(&share.conditions)) {
        check_no_bucket_rule(&flag, &variant, &share.conditions)?;
    }

    let other = other_variant(&flag, draws, &variant, share, was_off);
    let Some(other) = other.or((basis_points == ALL && !share.only).then(|| variant.clone()))
    else {
        return refuse(format!(
            "{variant} is what the other users of {key} get; give the share of another variant"
        ));
    };

    let target = Target {
        other: other.clone(),
        basis_points,
        split: share.split.clone(),
        overrides_exclusions: share.including_excluded,
        is_one_rule,
        was_off,
        attribute: share.attribute.clone(),
        ..target(&flag, &variant, &share.conditions)
    };

    if was_off || share.only {
        // Other audiences must not have it, or come back with this one. Exclusions and overrides stay.
        let stays = |rule: &Rule| match was_off {
            true => serves(rule, &other),
            false => !is_partial(rule) && !serves(rule, &variant),
        };

        flag.rules.retain(|rule| {
            same_conditions(&rule.conditions, &share.conditions)
                || stays(rule) && !rule.conditions.is_empty()
        });
    }

    // Behind a split of everyone, the default only serves users whom the split cannot place.
    let splits_everyone =
        |rule: &Rule| rule.conditions.is_empty() && matches!(rule.serve, Some(Serve::Split(_)));
    let keeps_default = !is_one_rule && flag.rules.iter().any(splits_everyone);
    if was_off || share.only || share.conditions.is_empty() && basis_points < ALL && !keeps_default
    {
        flag.default_variant = Some(other);
    }
    checked(&target, flag)
}
