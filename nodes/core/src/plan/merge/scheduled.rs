//! Merges what a schedule has stored with the flag as it is when the schedule runs.

use featureops_proto::v1::{Flag, Rule, ScheduledChange};
use featureops_text::conflict::{Conflict, Sides, refusal};
use tonic::Status;

use super::Merged;
use super::rules::Roles;
use crate::definition;
use crate::plan::named_paths;

/// Accepts the edit's side of conflicts, unless that would also replace other items.
pub fn let_edit_win(mut conflicts: Vec<Conflict>) -> Result<(), String> {
    conflicts.retain(|conflict| !conflict.is_about_one_item());
    refusal(&conflicts)
}

/// The rules of `held` with the difference between `base` and `edited`. Where both changed one part of a rule, `edited` wins.
///
/// # Errors
/// Says why the two cannot be combined.
pub fn edited_rules(base: &[Rule], edited: &[Rule], held: &Flag) -> Result<Vec<Rule>, String> {
    let sides = Sides {
        base,
        edited,
        current: held.rules.as_slice(),
    };
    // A rule that returns goes back to its place, even if it is an exclusion.
    let roles = Roles {
        off: None,
        ..Roles::of(held)
    };
    let merged = super::rules::rules(sides, roles);
    let_edit_win(merged.conflicts)?;
    Ok(merged.value)
}

/// `held` with a change, and the conflicts between the two.
///
/// # Errors
/// A path of the mask is no field that can be written, or the rules cannot be merged.
pub fn merged(held: &Flag, change: &ScheduledChange) -> Result<Merged<Flag>, Status> {
    let mut written = Flag {
        name: held.name.clone(),
        ..change.flag.clone().unwrap_or_default()
    };
    let paths = named_paths(change.update_mask.as_ref());

    if let Some(base) = &change.base {
        // A base without a name holds only the rules.
        if let Some(paths) = paths
            && !base.name.is_empty()
        {
            let sides = Sides {
                base,
                edited: &written,
                current: held,
            };
            return Ok(super::flag(sides, paths));
        }
        written.rules =
            edited_rules(&base.rules, &written.rules, held).map_err(Status::failed_precondition)?;
    }

    let value = match paths {
        Some(paths) => definition::merge(held.clone(), written, paths)?,
        None => written,
    };
    Ok(Merged {
        value,
        conflicts: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_rule;

    use super::*;

    fn list(text: &str) -> Vec<Rule> {
        text.split("; ")
            .filter(|rule| !rule.is_empty())
            .map(|rule| parse_rule(rule, "r").unwrap())
            .collect()
    }

    fn rules(base: &[Rule], edited: &[Rule], current: &[Rule]) -> Result<Vec<Rule>, String> {
        let held = Flag {
            rules: current.to_vec(),
            ..Flag::default()
        };
        edited_rules(base, edited, &held)
    }

    #[test]
    fn both_edits_survive() {
        let tenth = "all: always -> split on=10%,off=90%";
        let half = "all: always -> split on=50%,off=50%";
        let de = r#"a: country = "DE" -> off"#;
        let fr = r#"a: country = "FR" -> on"#;
        for (base, edited, current, merged) in [
            (
                tenth,
                half,
                format!("{de}; {tenth}"),
                format!("{de}; {half}"),
            ),
            (
                "",
                fr,
                de.to_owned(),
                format!(r#"{de}; a-2: country = "FR" -> on"#),
            ),
            ("", half, tenth.to_owned(), half.to_owned()),
            ("", fr, tenth.to_owned(), format!("{fr}; {tenth}")),
            (de, "", format!("{de}; {tenth}"), tenth.to_owned()),
        ] {
            assert_eq!(
                rules(&list(base), &list(edited), &list(&current)),
                Ok(list(&merged)),
                "{merged}"
            );
        }

        assert!(
            rules(&list(tenth), &list(half), &list(de))
                .unwrap_err()
                .contains("removed")
        );
    }

    #[test]
    fn an_edit_follows_its_audience_and_not_its_id() {
        let sale = list("one: zone = 1 -> on");
        let renumbered = list("one: tier = 2 -> on; two: zone = 1 -> on");
        assert_eq!(
            rules(&sale, &[], &renumbered),
            Ok(list("one: tier = 2 -> on"))
        );
        assert!(
            rules(&sale, &[], &list("one: tier = 2 -> on"))
                .unwrap_err()
                .contains("for other users now")
        );
    }
}
