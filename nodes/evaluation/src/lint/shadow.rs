//! Detects shadowed and self-contradictory rules. `featureops_rules::conditions` does the reasoning, and this module gives it
//! the evaluator's order of versions, dates and long ids.

use featureops_proto::internal::value::{number_of, string_of};
use featureops_proto::v1::Condition;
use featureops_rules::conditions::{self, passes_bound};
use featureops_values::number::long_id;
use prost_types::Value;

use crate::bound::Bound;
use crate::context::Seen;

/// Whether every context that matches `later` matches `earlier`.
#[must_use]
pub fn covers(earlier: &[Condition], later: &[Condition]) -> bool {
    conditions::covers_with(earlier, later, order_text)
}

/// The indices of contradictory conditions in one rule: a pair, or a set that excludes every possible value
/// of an attribute.
pub fn contradiction(all: &[Condition]) -> Option<Vec<usize>> {
    conditions::contradiction(all, order_text)
}

fn order_text(condition: &Condition, seen: &Value) -> Option<bool> {
    let operator = condition.operator();
    if let Some(bound) = Bound::of(condition) {
        return Some(bound.holds(operator, &Seen::of(Some(seen))));
    }

    let size = string_of(seen).and_then(long_id);
    let both = size.zip(number_of(condition.values.first()?));
    Some(both.is_some_and(|(size, bound)| passes_bound(size, operator, bound)))
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_rule;

    use super::*;

    fn conditions(text: &str) -> Vec<Condition> {
        parse_rule(&format!("{text} -> on"), "r")
            .unwrap()
            .conditions
    }

    #[test]
    fn implications() {
        for (earlier, later) in [
            ("always", "a = 1"),
            ("a = 1", "b = 2 and a = 1"),
            ("a in [1, 2]", "a = 1"),
            ("a in [1, 2, 3]", "a in [3, 1]"),
            ("a exists", "a = 1"),
            ("a exists", "a > 1"),
            ("a != 2", "a = 1"),
            ("a != 2", "a not in [1, 2]"),
            ("a not in [1, 2]", "a not exists"),
            ("a >= 1", "a = 3"),
            ("a >= 1", "a > 1"),
            ("a > 1", "a > 2"),
            ("a <= 5", "a < 5"),
            ("a starts_with \"x\"", "a starts_with \"xy\""),
            ("a contains \"x\"", "a = \"axb\""),
            ("in-segment(beta, staff)", "in-segment(staff)"),
            ("not in-segment(beta)", "not in-segment(staff, beta)"),
        ] {
            assert!(
                covers(&conditions(earlier), &conditions(later)),
                "{earlier} covers {later}"
            );
        }

        for (earlier, later) in [
            ("a = 1", "always"),
            ("a = 1", "a in [1, 2]"),
            ("a = 1", "a = \"1\""),
            ("a exists", "a != 1"),
            ("a > 1", "a >= 1"),
            ("a = 1", "b = 1"),
            ("a != 1", "a != 2"),
            ("a = 1 and b = 1", "a = 1"),
            ("in-segment(staff)", "in-segment(beta, staff)"),
            ("not in-segment(staff, beta)", "not in-segment(beta)"),
            ("in-segment(staff)", "not in-segment(staff)"),
        ] {
            assert!(
                !covers(&conditions(earlier), &conditions(later)),
                "{earlier} does not cover {later}"
            );
        }
    }

    #[test]
    fn exclusions() {
        for text in [
            "a = 1 and a = 2",
            "a exists and a not exists",
            "a > 5 and a < 5",
            "a >= 5 and a < 5",
            "a in [1, 2] and a not in [1, 2]",
            "a = 1 and b = 1 and a > 3",
            "a = true and a not exists",
            "in-segment(beta) and not in-segment(staff, beta)",
            "a in [1, 2, 3] and a != 2 and a not in [1, 3]",
            "a starts_with \"x\" and a starts_with \"y\"",
            "a ends_with \"xy\" and a ends_with \"xz\"",
            "a starts_with \"x1\" and a > 1",
        ] {
            assert!(contradiction(&conditions(text)).is_some(), "{text}");
        }

        for text in [
            "a >= 5 and a <= 5",
            "a starts_with \"1\" and a > 1",
            "a = \"9007199254740993\" and a > 1",
            "a != 1 and a not exists",
            "a > 1 and a < 5",
            "a in [1, 2] and a > 1",
            "in-segment(a, b) and not in-segment(a)",
            "a in [1, 2, 3] and a != 2 and a not in [1, 4]",
            "a starts_with \"x\" and a starts_with \"xy\"",
            "a starts_with \"x\" and a ends_with \"y\"",
            "a contains \"x\" and a contains \"y\"",
            "a > 5 and a < 6",
        ] {
            assert_eq!(contradiction(&conditions(text)), None, "{text}");
        }
    }
}
