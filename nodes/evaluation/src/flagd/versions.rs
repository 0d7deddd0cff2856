//! The order of versions as JsonLogic, also of those with a fourth number, which flagd's `sem_ver` does not read.
//!
//! JsonLogic cannot search a text, so the rule tries each place from the end for the last dot.

use serde_json::{Value as Json, json};

/// The digits of a fourth number. .NET's largest is 65534.
const MAX_REVISION_DIGITS: i8 = 5;
/// No version is below it.
const LOWEST: &str = "0.0.0-0";

/// Compares the text `x` with a bound of three parts.
pub(super) fn ordered(x: &Json, sign: &str, bound: &str) -> Json {
    let compare = |subject: &Json, sign: &str| json!({ "sem_ver": [subject, sign, bound] });
    let without_revision = |digits: i8| json!({ "substr": [x, 0, -digits - 1] });

    let mut branches = vec![json!({ "sem_ver": [x, ">=", LOWEST] }), compare(x, sign)];
    for suffix_mark in ["-", "+"] {
        branches.extend([json!({ "in": [suffix_mark, x] }), Json::Bool(false)]);
    }

    // A fourth number other than 0 puts a version just above its first three.
    let sign_if_revised = match sign {
        ">" => ">=",
        "<=" => "<",
        other => other,
    };
    if sign_if_revised != sign {
        let is_unrevised = json!({ "ends_with": [x, ".0"] });
        branches.extend([is_unrevised, compare(&without_revision(1), sign)]);
    }

    for digits in 1..=MAX_REVISION_DIGITS {
        let has_dot = json!({ "===": [{ "substr": [x, -digits - 1, 1] }, "."] });
        let as_patch = json!({ "cat": ["0.0.", { "substr": [x, -digits] }] });
        let is_number = json!({ "sem_ver": [as_patch, ">=", "0.0.0"] });
        let holds = compare(&without_revision(digits), sign_if_revised);
        branches.extend([has_dot, json!({ "and": [is_number, holds] })]);
    }

    branches.push(Json::Bool(false));
    json!({ "if": branches })
}
