//! Rewords what the readers of files, rules and queries say. The command line shares them, and their messages are
//! plain strings, with no place for a hint.

/// A phrase that names a command or an option, and what to do in the console instead.
const PHRASES: [(&str, &str); 17] = [
    // Imports of flags.
    ("; --convert gives it the vendor's", ""),
    ("; --convert makes it use the segment", ""),
    (
        ", where 'segment remove' does not reach them; --convert moves them to its list",
        ", so removing them from its list has no effect",
    ),
    ("; --segment-prefix keeps both", ""),
    (
        "; --overwrite takes the file's",
        "; to replace it, choose to take the file's",
    ),
    (
        "'flag revert' takes that back, and --keep prevents it",
        "the flag's history can take that back, and choosing to keep it as it is here prevents it",
    ),
    (" with `flag import --select SET --environment SET`", ""),
    (
        " To change it for all flags, use `environment set --evaluator`",
        "",
    ),
    // Numbers in a sheet.
    (
        "use --decimal-point if numbers are written like 1,234.5 or --decimal-comma if like 1.234,5",
        "choose what numbers look like",
    ),
    (
        "choose with --decimal-point or --decimal-comma",
        "choose what numbers look like",
    ),
    (
        "use --decimal-point",
        "choose that numbers look like 1,234.5",
    ),
    (
        "use --decimal-comma",
        "choose that numbers look like 1.234,5",
    ),
    // Conditions.
    ("; use --file for longer ones", ""),
    (
        "leave a segment out with --exclude-segment",
        "an experiment can leave a segment out",
    ),
    (
        "and use --exclude-segment",
        "and leave that out of the experiment",
    ),
    // Queries of the history.
    (
        "Join it from a table of your users with --users. If evaluations send it, keep it from now on with \
         'featureops history set --keep'. To filter by an event's property, use --event-where",
        "If evaluations send it, an admin can make the history keep it from now on",
    ),
    (", with 'featureops segment add'", ""),
];

pub fn without_options(sentence: &str) -> String {
    if !sentence.contains("--") && !sentence.contains("featureops") {
        return sentence.to_owned();
    }
    PHRASES
        .iter()
        .fold(sentence.to_owned(), |text, (phrase, instead)| {
            text.replace(phrase, instead)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_phrase_hides_a_later_one() {
        for (phrase, instead) in PHRASES {
            assert_eq!(without_options(phrase), instead);
        }
    }

    #[test]
    fn a_condition_that_is_too_long_names_no_option() {
        let error = featureops_text::rule::parse_clause(&"a".repeat(1 << 20)).unwrap_err();

        assert!(
            without_options(&error.message).ends_with("bytes"),
            "{}",
            error.message
        );
    }
}
