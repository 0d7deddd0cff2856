//! The rule syntax: a rule that parses is printed as text that parses to the same rule.

#![no_main]

use featureops_text::rule::{describe_rule, parse_clause, parse_rule};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    drop(parse_clause(text));
    if let Ok(rule) = parse_rule(text, "rule") {
        let printed = describe_rule(&rule);
        assert_eq!(parse_rule(&printed, &rule.id).ok(), Some(rule), "{printed}");
    }
});
