//! What `experiment run` needs of its flag: users, a control and a safe variant.

use featureops_evaluation::flagd::always_decides;
use featureops_proto::v1::{Environment, Flag, SetFlagRequest};
use prost_types::FieldMask;

use crate::failure::{Exit, Failure};
use crate::render::key_of;

fn refused(flag: &Flag, problem: &str, fix: String) -> Failure {
    Failure::new(Exit::Refused, format!("flag {} {problem}", key_of(&flag.name))).note(fix)
}

/// The variants, control first. Fails if by its definition the flag lets no user into an experiment.
pub fn variants(flag: &Flag) -> Result<Vec<&str>, Failure> {
    let key = key_of(&flag.name);
    let no_users = |cause: &str, fix| {
        Err(refused(flag, &format!("{cause}, so no user would enter the experiment"), fix))
    };
    if flag.archived {
        return no_users(
            "is archived",
            format!("restore it with: featureops flag revert {key} --to VERSION"),
        );
    }
    if flag.trip.is_some() {
        return no_users("is tripped", format!("resume it with: featureops resume {key} --reason TEXT"));
    }
    if flag.disabled {
        return no_users(
            "is off",
            format!("turn it on with: featureops flag set {key} --update --off=false"),
        );
    }
    if let Some(rule) = flag.rules.iter().find(|rule| rule.conditions.is_empty()) {
        let fix = format!(
            "an experiment gets the users whom no rule matches; remove or narrow the rule, see: featureops flag get {key}"
        );
        return no_users(&format!("serves everyone by its rule {}", rule.id), fix);
    }
    if !flag.targeting.is_empty() && always_decides(&flag.targeting, &Environment::default()) {
        let fix = "make the targeting return null for the users who should take part".to_owned();
        return no_users("serves everyone by its JsonLogic targeting", fix);
    }
    let Some(control) = flag.default_variant.as_deref() else {
        let fix = format!("choose one with: featureops flag set {key} --update --default VARIANT");
        return Err(refused(flag, "has no default variant to use as control", fix));
    };
    let treatments = flag.variants.keys().map(String::as_str).filter(|variant| *variant != control);
    match std::iter::once(control).chain(treatments).collect::<Vec<_>>() {
        variants if variants.len() > 1 => Ok(variants),
        _ => Err(refused(flag, "has only one variant", "add another with: featureops flag set".to_owned())),
    }
}

/// The write that makes control the safe variant, if the flag has none.
pub fn safe_variant(flag: &Flag) -> Result<Option<SetFlagRequest>, Failure> {
    if flag.safe_variant.is_some() {
        return Ok(None);
    }
    // A rollback could mean today's behavior, or turning the feature off.
    if flag.variants.get(flag.default_variant()) == Some(&true.into()) {
        let fix =
            format!("choose one with: featureops flag set {} --update --safe VARIANT", key_of(&flag.name));
        return Err(refused(flag, "is on by default, and has no safe variant for a rollback", fix));
    }
    Ok(Some(SetFlagRequest {
        flag: Some(Flag {
            name: flag.name.clone(),
            safe_variant: flag.default_variant.clone(),
            ..Flag::default()
        }),
        update_mask: Some(FieldMask { paths: vec!["safe_variant".to_owned()] }),
        etag: flag.etag.clone(),
        ..SetFlagRequest::default()
    }))
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::Rule;

    use super::*;

    fn flag(default: &str) -> Flag {
        let variants = [("on".to_owned(), true.into()), ("off".to_owned(), false.into())].into();
        Flag { variants, default_variant: Some(default.into()), ..Flag::default() }
    }

    #[test]
    fn the_default_is_control_and_safe_unless_it_is_on() {
        assert_eq!(variants(&flag("on")).unwrap(), ["on", "off"]);
        assert_eq!(safe_variant(&flag("off")).unwrap().unwrap().flag.unwrap().safe_variant(), "off");
        assert!(safe_variant(&flag("on")).is_err());
        assert_eq!(safe_variant(&Flag { safe_variant: Some("off".into()), ..flag("on") }), Ok(None));
    }

    #[test]
    fn a_flag_that_leaves_no_users_is_refused_with_its_cause() {
        for (flag, cause) in [
            (Flag { disabled: true, ..flag("off") }, "is off"),
            (
                Flag { rules: vec![Rule { id: "all".into(), ..Rule::default() }], ..flag("off") },
                "its rule all",
            ),
            (
                Flag { targeting: r#"{"if": [{"var": "beta"}, "on", "off"]}"#.into(), ..flag("off") },
                "JsonLogic",
            ),
            (Flag { default_variant: None, ..flag("off") }, "no default variant"),
        ] {
            assert!(variants(&flag).unwrap_err().message.contains(cause), "{cause}");
        }
    }
}
