//! The `sem_ver` operator, which reads versions as strictly as flagd does.
//!
//! For an invalid version the operator returns null, never false.

use featureops_values::version::Version;

/// Whether `operator` is one of the eight.
pub(crate) fn is_operator(operator: &str) -> bool {
    matches!(operator, "=" | "!=" | "<" | "<=" | ">" | ">=" | "^" | "~")
}

/// Whether a text is a version.
pub(crate) fn is_version(text: &str) -> bool {
    Version::strict(text).is_some()
}

/// Whether the relation holds; `None` for an invalid version or operator.
pub(crate) fn compare(version: &str, operator: &str, target: &str) -> Option<bool> {
    let version = Version::strict(version)?;
    let target = Version::strict(target)?;
    let order = || version.order(&target);
    let same = |count: usize| {
        version
            .numbers()
            .into_iter()
            .zip(target.numbers())
            .take(count)
            .all(|(a, b)| a == b)
    };

    Some(match operator {
        "=" => order().is_eq(),
        "!=" => order().is_ne(),
        "<" => order().is_lt(),
        "<=" => order().is_le(),
        ">" => order().is_gt(),
        ">=" => order().is_ge(),
        "^" => same(1),
        "~" => same(2),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_the_specification() {
        let ascending = [
            "0.9.9",
            "1.0.0-alpha",
            "1.0.0-alpha.1",
            "1.0.0-alpha.beta",
            "1.0.0-beta",
            "1.0.0-beta.2",
            "1.0.0-beta.11",
            "1.0.0-rc.1",
            "1",
            "1.0.1",
            "1.2",
            "1.10.0",
            "2.0.0",
            "18446744073709551616.0.0",
        ];

        for (i, a) in ascending.iter().enumerate() {
            for (j, b) in ascending.iter().enumerate() {
                assert_eq!(compare(a, "<", b), Some(i < j), "{a} {b}");
                assert_eq!(compare(a, ">=", b), Some(i >= j), "{a} {b}");
                assert_eq!(compare(a, "=", b), Some(i == j), "{a} {b}");
                assert_eq!(compare(a, "!=", b), Some(i != j), "{a} {b}");
            }
        }
    }

    #[test]
    fn ranges_prefixes_and_build_metadata() {
        for (version, operator, target, holds) in [
            ("3.0.1", "~", "3.0.0", true),
            ("3.1.0", "~", "3.0.0", false),
            ("3.1.0", "^", "3.0.0", true),
            ("4.0.0", "^", "3", false),
            ("v1.0.0", "=", "V1", true),
            ("1.0.0+a", "=", "1.0.0+b.0-1", true),
            ("1.0.0+007", "=", "1.0.0", true),
        ] {
            assert_eq!(
                compare(version, operator, target),
                Some(holds),
                "{version} {operator} {target}"
            );
        }
    }

    #[test]
    fn an_invalid_version_has_no_result() {
        for text in [
            "",
            "v",
            "vv1",
            "1.",
            ".1",
            "1..0",
            "01.0.0",
            "1.0.0.0",
            "1.0.0-",
            "1.0.0+",
            "1-a",
            "1.2+b",
            "1.0.0-01",
            "1.0.0-a..b",
            " 1.0.0",
            "1.0.0-ä",
            "x",
            "-1.0.0",
        ] {
            assert_eq!(compare(text, "=", "1.0.0"), None, "{text}");
            assert_eq!(compare("1.0.0", "=", text), None, "{text}");
        }

        assert_eq!(compare("1.0.0", "==", "1.0.0"), None);
    }
}
