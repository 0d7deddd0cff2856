//! Duplicating a flag, and renaming a variant that its rules use.

use featureops_proto::internal::flag::{clear_maps, definition, off_variant};
use featureops_text::internal::everywhere::remove_audience_rule;
use v1::rule::Serve;

use crate::pages::changes::submit::Change;
use crate::pages::changes::{self};
use crate::pages::prelude::*;

pub fn show(cx: &Context, flag: &v1::Flag) -> Html {
    html! {
        @if !flag.archived && cx.may_request(&cx.environment) {
            (card("Copy and rename", html! {
                div.actions {
                    (cx.confirm("duplicate", "Duplicate flag", "", html! {
                        p {
                            "The copy has the same variants and rules, and is off. Its percentages choose other users."
                        }
                        (cx.field("new_key", "Key of the copy").required())
                        (changes::submit::reason(cx))
                    }))
                    (cx.confirm("rename", "Rename a variant", "", html! {
                        (cx.read_field("rename", &flag.etag))
                        p {
                            "Users keep their values. Code that reads the variant's name gets the new one, and past usage stays under the old one."
                        }
                        (cx.field("old_name", "Variant to rename").select(flag.variants.keys().map(|name| (name, names::of_variant(flag, name)))))
                        (cx.field("new_name", "New name").required())
                        (changes::submit::reason(cx))
                    }))
                }
            }))
        }
    }
}

/// The definition of a duplicate: it is off, and its percentages choose other users.
fn copy_of(original: &v1::Flag, key: &str) -> v1::Flag {
    let safe = original.safe_variant.as_ref();
    let is_safe_on = safe.is_some() && off_variant(original).is_some_and(|off| Some(off) != safe);
    let mut flag = v1::Flag {
        disabled: true,
        disabled_serves_safe: safe.is_some(),
        disabled_serves_off: is_safe_on,
        ..definition(original)
    };

    clear_maps(&mut flag.rules);

    // Another product's hash does not read the flag's key.
    for rule in &mut flag.rules {
        let of_split = match &mut rule.serve {
            Some(Serve::Split(split)) => split.hashing.as_deref_mut(),
            _ => None,
        };
        let of_conditions = rule
            .conditions
            .iter_mut()
            .filter_map(|condition| condition.options.as_mut()?.hashing.as_mut());
        for hashing in of_conditions.chain(of_split) {
            hashing.seed = format!("{key}.{}", hashing.seed);
        }
    }
    flag
}

pub async fn duplicate(cx: &Context) -> Result<Outcome> {
    let mut original = cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await?;

    remove_audience_rule(&mut original);
    let key = cx.form.key("new_key")?;
    let flag = v1::Flag {
        name: cx.name("flags", &key),
        ..copy_of(&original, &key)
    };

    super::create::check_free(cx, &flag.name).await?;
    let set = Operation::SetFlag(v1::SetFlagRequest {
        flag: Some(flag),
        ..Default::default()
    });

    Change::new(cx, [set])?
        .submit(cx, &format!("flags/{key}"), "Flag duplicated")
        .await
}

/// Every place in a definition that names a variant, besides the list of variants.
fn uses(flag: &mut v1::Flag) -> Vec<&mut String> {
    let mut names: Vec<&mut String> = flag
        .default_variant
        .iter_mut()
        .chain(&mut flag.safe_variant)
        .chain(&mut flag.off_variant)
        .chain(flag.forced.values_mut())
        .collect();

    for serve in flag.rules.iter_mut().filter_map(|rule| rule.serve.as_mut()) {
        match serve {
            Serve::Variant(name) => names.push(name),
            Serve::Split(split) => names.extend(
                split
                    .variants
                    .iter_mut()
                    .map(|weighted_variant| &mut weighted_variant.variant),
            ),
            Serve::Ramp(ramp) => names.extend([&mut ramp.variant, &mut ramp.otherwise]),
        }
    }

    names
}

pub async fn rename(cx: &Context) -> Result<Outcome> {
    let notice = "Variant renamed";
    if let Some(done) = changes::submit::after_first_click(cx, &cx.path, notice).await? {
        return Ok(done);
    }

    let current = cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await?;

    let old = cx.form.raw("old_name");
    let new = cx.form.text("new_name");
    let guard = cx
        .optional(v1::GetGuardRequest {
            name: cx.name("guards", cx.key()),
        })
        .await?;

    let obstacles = [
        // Under another name, it would no longer be the variant that means off.
        (
            current.disabled
                && current.disabled_serves_off
                && current.r#type() != v1::ValueType::Boolean
                && old == "off",
            "the off switch",
        ),
        (
            current.allocation.is_some() || !current.held_variants.is_empty(),
            "an experiment",
        ),
        (current.rollout_basis_points.is_some(), "a rollout"),
        (!current.targeting.is_empty(), "its JsonLogic targeting"),
        (
            !changes::schedules(cx, cx.key()).await?.is_empty(),
            "a scheduled change",
        ),
        (
            guard.is_some_and(|guard| guard.control == old),
            "its guardrails' control",
        ),
    ];

    if let Some((_, user)) = obstacles.iter().find(|(applies, _)| *applies) {
        return Err(invalid(
            "new_name",
            format!("The name cannot change while {user} may use it."),
        ));
    }

    let mut flag = definition(&current);
    let value = flag
        .variants
        .remove(old)
        .ok_or_else(|| invalid("old_name", "The flag has no such variant any more."))?;

    if flag.variants.insert(new.clone(), value).is_some() {
        return Err(invalid(
            "new_name",
            format!("Another variant is named {new}. Choose another name."),
        ));
    }

    uses(&mut flag)
        .into_iter()
        .filter(|name| *name == old)
        .for_each(|name| name.clone_from(&new));

    let set = v1::SetFlagRequest {
        flag: Some(flag),
        etag: cx.form.text("etag"),
        ..Default::default()
    };

    Change::new(cx, [Operation::SetFlag(set)])?
        .named_after_form(cx)
        .submit(cx, &cx.path, notice)
        .await
}

#[cfg(test)]
mod tests {
    use featureops_proto::internal::flag::fixed_variant;
    use featureops_text::rule::parse_rule;

    use super::*;

    #[test]
    fn a_duplicate_is_off_and_chooses_other_users() {
        let split = |seed: &str| {
            let text = format!(r#"always -> split on=25%,off=75% hashed unleash "{seed}""#);
            vec![parse_rule(&text, "rule-1").unwrap()]
        };

        for safe in ["on", "off"] {
            let original = v1::Flag {
                r#type: v1::ValueType::Boolean.into(),
                variants: [("on".into(), true.into()), ("off".into(), false.into())].into(),
                safe_variant: Some(safe.into()),
                rules: split("cart"),
                ..Default::default()
            };

            let copy = copy_of(&original, "basket");
            assert_eq!(fixed_variant(&copy).unwrap(), "off");
            assert_eq!(copy.rules, split("basket.cart"));
        }
    }
}
