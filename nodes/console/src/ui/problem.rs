//! Puts an error of the API beside the form field that it is about.

use tonic::{Code, Status};

use super::text;

/// The API's own message tells a program how to repeat its request.
const UNCONFIRMED: &str = "The cluster did not confirm the change in time, so it may or may not have been saved. \
                           Reload the page and check before you try again.";

/// The end of a field's path in the API, and the form field that sets it.
const FIELDS: [(&str, &str, &str); 19] = [
    ("display_name", "display_name", "Display name"),
    ("rollout_audience", "rollout_audience", "Only for"),
    ("token.name", "name", "Name"),
    ("name", "key", "Key"),
    ("primary_metric", "metric", "Primary metric"),
    ("new_arm_cap_basis_points", "cap", "Traffic to new variants"),
    (
        "layer_share_basis_points",
        "layer_share",
        "Share of the layer",
    ),
    ("weights_basis_points", "weight", "Traffic"),
    ("basis_points", "share", "Share"),
    ("safe_variant", "safe", "Safe variant"),
    ("default_variant", "default", "Default variant"),
    ("apply_time", "apply_time", "Time"),
    ("expire_time", "days", "Expiry"),
    ("flag_prefix", "prefix", "Flag key prefix"),
    ("attribution_window_seconds", "window", "Window"),
    ("unit_attribute", "unit", "Randomize by"),
    ("body_template", "template", "Body template"),
    ("direction", "direction", "Goal"),
    ("ideas", "texts", "Variants"),
];

/// A rejected form: the field at fault, and a sentence.
#[derive(Debug, PartialEq, Eq)]
pub struct Problem {
    pub field: String,
    pub sentence: String,
}

impl Problem {
    pub fn of(status: &Status) -> Self {
        if status.code() == Code::Unknown {
            return Self {
                field: String::new(),
                sentence: UNCONFIRMED.to_owned(),
            };
        }

        let message = featureops_text::secret::redact(status.message());
        let is_path = |text: &str| {
            let outside: String = text.split(['[', ']']).step_by(2).collect();
            !outside.is_empty()
                && outside.chars().all(|character| {
                    character.is_ascii_lowercase()
                        || character.is_ascii_digit()
                        || "._-".contains(character)
                })
        };

        let Some((path, rest)) = message.split_once(": ").filter(|(path, _)| is_path(path)) else {
            return Self {
                field: String::new(),
                sentence: finished(&message),
            };
        };

        let bare: String = path.split(['[', ']']).step_by(2).collect();
        let last = bare.rsplit('.').next().unwrap_or_default();
        let known = FIELDS.iter().find(|(end, ..)| *end == last || *end == bare);
        let (field, label) = known.map_or_else(
            || (last, text::label(last)),
            |(_, field, label)| (*field, (*label).to_owned()),
        );

        let rest = rest.to_owned();
        let continues = [
            "is ", "must ", "has ", "needs ", "can ", "cannot ", "takes ", "exceeds ", "lies ", "'",
        ]
        .iter()
        .any(|verb| rest.starts_with(verb));

        let sentence = match (continues, place(path)) {
            // The console's own errors are whole sentences.
            _ if rest.starts_with(char::is_uppercase) && rest.ends_with('.') => rest,
            (_, Some(place)) => format!("{place}: {rest}"),
            (true, None) => format!("{label} {rest}"),
            (false, None) if matches!(last, "name" | "principal" | "etag" | "operations") => rest,
            (false, None) => format!("{label}: {rest}"),
        };

        // The console's own fields of rules and conditions are named by their whole path.
        let field = if path.starts_with("rule.") {
            path
        } else {
            field
        };

        Self {
            field: field.to_owned(),
            sentence: finished(&sentence),
        }
    }
}

/// As `Rule 2, condition 1`.
fn place(path: &str) -> Option<String> {
    let number = |list: &str| {
        path.split_once(list)?
            .1
            .split_once(']')?
            .0
            .parse::<usize>()
            .ok()
            .map(|index| index + 1)
    };

    let lists = [
        ("rules[", "rule"),
        ("clauses[", "group"),
        ("conditions[", "condition"),
        ("prerequisites[", "prerequisite"),
    ];

    let parts: Vec<String> = lists
        .iter()
        .filter_map(|(list, noun)| Some(format!("{noun} {}", number(list)?)))
        .collect();

    (!parts.is_empty()).then(|| parts.join(", "))
}

/// With a capital letter, unless it starts with a key such as `new-checkout`.
pub fn sentence_case(phrase: &str) -> String {
    let is_word = phrase
        .split(' ')
        .next()
        .is_some_and(|first| first.chars().all(char::is_alphabetic));
    if is_word {
        text::capitalized(phrase)
    } else {
        phrase.to_owned()
    }
}

/// With a capital letter and a full stop.
pub fn finished(sentence: &str) -> String {
    if sentence.is_empty() {
        return String::new();
    }

    let sentence = sentence_case(sentence);
    if sentence.ends_with(['.', '?']) {
        sentence
    } else {
        sentence + "."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_a_timeout_in_plain_words() {
        let status = Status::unknown("repeating it with the same request_id is safe");
        let response = crate::response::page(Some(&status), crate::ui::error(&status));

        assert_eq!(response.status().as_u16(), 504);
        assert_eq!(Problem::of(&status).sentence, UNCONFIRMED);
    }

    #[test]
    fn an_error_names_its_field_instead_of_a_path() {
        for (message, field, sentence) in [
            (
                "flag.rules[1].conditions[0].values: has too many",
                "values",
                "Rule 2, condition 1: has too many.",
            ),
            (
                "experiment.primary_metric: is missing",
                "metric",
                "Primary metric is missing.",
            ),
            (
                "rule.0.values.1: Enter a value.",
                "rule.0.values.1",
                "Enter a value.",
            ),
            (
                "name: the flag is stopped by the kill switch or a rollback; resume it first",
                "key",
                "The flag is stopped by the kill switch or a rollback; resume it first.",
            ),
            ("Try again: later", "", "Try again: later."),
        ] {
            let expected = Problem {
                field: field.to_owned(),
                sentence: sentence.to_owned(),
            };

            assert_eq!(Problem::of(&Status::invalid_argument(message)), expected);
        }
    }
}
