//! What a write to a flag does beyond the options that were typed.

use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::{Session, progress};
use featureops_text::format::{key_of, plural};

/// Warnings about replacing `before` with `after`.
pub fn warnings(before: &v1::Flag, after: &v1::Flag) -> Vec<String> {
    let key = key_of(&before.name);
    let mut warnings = Vec::new();
    let arms = before
        .allocation
        .iter()
        .flat_map(|allocation| &allocation.variants);

    for arm in arms.filter(|arm| before.variants.get(*arm) != after.variants.get(*arm)) {
        warnings.push(format!(
            "This changes the value of '{arm}' during an experiment, which blocks its recommendation. Stop it and start a new one."
        ));
    }

    for held in before
        .held_variants
        .iter()
        .filter(|held| !held.applies_to(after))
    {
        warnings.push(format!(
            "The users of holdout {} no longer keep '{}', and get the default like everyone else. To undo it: featureops \
             flag revert {key} --to {}",
            held.holdout, held.variant, before.flag_version
        ));
    }

    if !before.targeting.is_empty() && after.targeting.is_empty() {
        warnings.push(format!(
            "This removes all of the flag's JsonLogic targeting. To get it back: featureops flag revert {key} --to {}",
            before.flag_version
        ));
    }

    warnings.extend(featureops_text::internal::review::idle_prerequisites(
        before, after,
    ));
    warnings
}

/// Shows how a flag is still used. A person at a terminal must then confirm; a script goes on.
pub async fn confirm_archive(
    session: &Session,
    key: &str,
    is_confirmed: bool,
) -> Result<(), Failure> {
    let name = session.name(featureops_proto::Collection::Flags, key)?;

    // The archive itself reports a missing flag or right.
    let usage = session
        .read(v1::GetFlagUsageRequest { name, days: 7 })
        .await
        .unwrap_or_default();

    let references = crate::stale::references(session, key).await;
    let uses = [
        (usage.evaluations, "evaluation", "in the last 7 days"),
        (references, "reference", "in scanned code"),
    ];

    let uses = uses
        .iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, what, place)| format!("{} {place}", plural(*count, what)));

    let uses = uses.collect::<Vec<_>>().join(" and ");
    if uses.is_empty() {
        return Ok(());
    }
    progress(&format!(
        "warning: {key} has {uses}; once it is archived, callers get the default in their code"
    ));
    if is_confirmed || crate::ask::agrees_or_is_absent("Archive it?") {
        return Ok(());
    }
    Err(Failure::refused(
        "the archive was not confirmed; nothing was changed",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_targeting_and_an_edited_arm_are_named() {
        let before = v1::Flag {
            name: "environments/test/flags/title".to_owned(),
            flag_version: 4,
            variants: [
                ("a".to_owned(), "Buy".into()),
                ("spare".to_owned(), "Get".into()),
            ]
            .into(),
            targeting: "{}".to_owned(),
            allocation: Some(v1::Allocation {
                variants: vec!["a".to_owned()],
                ..Default::default()
            }),
            ..Default::default()
        };

        let edited = |variant: &str| {
            let mut after = before.clone();
            after.variants.insert(variant.to_owned(), "Order".into());
            warnings(&before, &after).concat()
        };

        assert!(edited("a").contains("'a' during an experiment"));
        assert_eq!(edited("spare"), "");
        let with_rules = v1::Flag {
            targeting: String::new(),
            ..before.clone()
        };

        assert!(
            warnings(&before, &with_rules)
                .concat()
                .ends_with("flag revert title --to 4")
        );
    }
}
