//! Rewrites the API's messages for someone without a terminal: no field paths, options or commands.

use tonic::Status;

use super::text;

/// What the console calls the things that messages name by their option or command. Longer phrases come first.
const PHRASES: &str = include_str!("wording.txt");
/// The end of a field's path in the API, and the form field that sets it.
const FIELDS: [(&str, &str, &str); 16] = [
    ("token.name", "name", "Name"),
    ("name", "key", "Key"),
    ("primary_metric", "metric", "Primary metric"),
    ("new_arm_cap_basis_points", "cap", "Traffic to new variants"),
    ("layer_share_basis_points", "layer_share", "Share of the layer"),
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
];

/// A rejected form: the field at fault, and a sentence.
#[derive(Debug, PartialEq, Eq)]
pub struct Problem {
    pub field: String,
    pub sentence: String,
}

impl Problem {
    pub fn of(status: &Status) -> Self {
        let message = featureops_text::secret::redact(status.message());
        let is_path = |text: &str| {
            let outside: String = text.split(['[', ']']).step_by(2).collect();
            !outside.is_empty()
                && outside.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c))
        };
        let Some((path, rest)) = message.split_once(": ").filter(|(path, _)| is_path(path)) else {
            return Self { field: String::new(), sentence: finished(&plain(&message)) };
        };
        let bare: String = path.split(['[', ']']).step_by(2).collect();
        let last = bare.rsplit('.').next().unwrap_or_default();
        let known = FIELDS.iter().find(|(end, ..)| *end == last || *end == bare);
        let (field, label) = known
            .map_or_else(|| (last, text::label(last)), |(_, field, label)| (*field, (*label).to_owned()));
        let rest = plain(rest).replace("tokens/{token}, of", "").replace("'tokens/", "'");
        let continues =
            ["is ", "must ", "has ", "needs ", "can ", "cannot ", "takes ", "exceeds ", "lies ", "'"]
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
        let field = if path.starts_with("rule.") { path } else { field };
        Self { field: field.to_owned(), sentence: finished(&sentence) }
    }
}

/// As `Rule 2, condition 1`.
fn place(path: &str) -> Option<String> {
    let number =
        |list: &str| path.split_once(list)?.1.split_once(']')?.0.parse::<usize>().ok().map(|index| index + 1);
    let lists = [
        ("rules[", "rule"),
        ("clauses[", "group"),
        ("conditions[", "condition"),
        ("prerequisites[", "prerequisite"),
    ];
    let parts: Vec<String> =
        lists.iter().filter_map(|(list, noun)| Some(format!("{noun} {}", number(list)?))).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn finished(sentence: &str) -> String {
    // A flag's key keeps its case.
    let is_word = sentence.split(' ').next().is_some_and(|first| first.chars().all(char::is_alphabetic));
    let sentence = if is_word { text::sentence(sentence) } else { sentence.to_owned() };
    if sentence.ends_with(['.', '?']) { sentence } else { sentence + "." }
}

/// The message with the console's own words, and without the clauses that only make sense in a terminal.
pub fn plain(message: &str) -> String {
    let is_for_terminal = |text: &str| {
        ["`featureops ", "'featureops "].iter().any(|start| text.contains(start))
            || text.match_indices("--").any(|(at, _)| {
                text.get(..at)
                    .is_some_and(|before| before.is_empty() || before.ends_with([' ', '`', '(', '\'']))
                    && text
                        .get(at + 2..)
                        .is_some_and(|after| after.starts_with(|c: char| c.is_ascii_lowercase()))
            })
    };
    let mut message = message.to_owned();
    for (phrase, replacement) in PHRASES.lines().filter_map(|line| line.split_once(" => ")) {
        if message.contains(phrase) {
            message = message.replace(phrase, replacement);
        }
    }
    for (level, label) in text::AUTONOMY {
        let name = featureops_proto::v1::AutonomyLevel::try_from(level).unwrap_or_default().as_str_name();
        message = message.replace(name, label);
    }
    if !is_for_terminal(&message) {
        return message;
    }
    let sentences = message.split_inclusive(". ").filter_map(|sentence| {
        let kept: Vec<&str> = sentence
            .trim_end_matches(['.', ' '])
            .split("; ")
            .filter(|clause| !is_for_terminal(clause))
            .collect();
        (!kept.is_empty()).then(|| kept.join("; "))
    });
    match sentences.collect::<Vec<_>>().join(". ") {
        // An unknown hint is better than none.
        kept if kept.is_empty() => message,
        kept if message.ends_with('.') => kept + ".",
        kept => kept,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_a_field_and_no_path_or_command() {
        for (message, field, sentence) in [
            (
                "flag.rules[1].conditions[0].values: has too many",
                "values",
                "Rule 2, condition 1: has too many.",
            ),
            (
                "experiment.primary_metric: is missing; see 'featureops metric list'",
                "metric",
                "Primary metric is missing.",
            ),
            ("rule.0.values.1: Enter a value.", "rule.0.values.1", "Enter a value."),
            ("name: the flag is tripped; resume it first", "key", "The flag is tripped; resume it first."),
            ("Try again: later", "", "Try again: later."),
        ] {
            let expected = Problem { field: field.to_owned(), sentence: sentence.to_owned() };
            assert_eq!(Problem::of(&Status::invalid_argument(message)), expected);
        }
        assert_eq!(plain("Fine -- really. Run it with --fast. Then wait."), "Fine -- really. Then wait.");
    }
}
