//! Carries an edit over to a flag that others have changed since, without undoing what they did.

use featureops_proto::v1::{Flag, Rule};
use featureops_text::three_way::{self, Conflict, Sides};
use prost_types::FieldMask;

/// The fields in which two definitions differ, as the paths of an update mask.
pub fn changed_fields(before: &Flag, after: &Flag) -> Vec<String> {
    featureops_proto::internal::flag::differing(before, after)
}

/// The paths of a mask. `None` if it stands for the whole definition.
#[must_use]
pub fn named_paths(mask: Option<&FieldMask>) -> Option<&[String]> {
    let paths = mask?.paths.as_slice();
    (!paths.is_empty() && paths.iter().all(|path| path != "*")).then_some(paths)
}

/// Accepts the edit's side of conflicts, unless that would also replace other items.
pub(crate) fn let_edit_win(mut conflicts: Vec<Conflict>) -> Result<(), String> {
    conflicts.retain(|conflict| !conflict.is_about_one_item());
    three_way::refusal(&conflicts)
}

/// `current` with the difference between `base` and `edited`. Where both changed one part of a rule, `edited` wins.
///
/// # Errors
/// Says why the two cannot be combined.
pub fn rules(base: &[Rule], edited: &[Rule], current: &[Rule]) -> Result<Vec<Rule>, String> {
    let sides = Sides {
        base,
        edited,
        current,
    };
    let merged = three_way::rules(sides, None);
    let_edit_win(merged.conflicts)?;
    Ok(merged.value)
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
