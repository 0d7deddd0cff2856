//! Rules, flagd's selectors, times and spans. A rule or a selector that parses is printed as text that parses to the same.

#![no_main]

use std::hint::black_box;

use featureops_serving::fronts::selector::Selector;
use featureops_text::rule::{describe_rule, parse_clause, parse_rule};
use featureops_text::span::{moment_text, parse_moment_from, parse_span};
use libfuzzer_sys::fuzz_target;

const NOW_MS: i64 = 1_800_000_000_000;
/// Writing names the key of a bare source.
const LONGER_BY: usize = "source=".len();

fuzz_target!(|text: &str| {
    drop(parse_clause(text));
    if let Ok(rule) = parse_rule(text, "rule") {
        let printed = describe_rule(&rule);
        assert_eq!(parse_rule(&printed, &rule.id).ok(), Some(rule), "{printed}");
    }

    if let Ok(selector) = Selector::parse(text)
        && text.len() + LONGER_BY <= 1_024
    {
        assert_eq!(Selector::parse(&selector.text()), Ok(selector));
    }

    drop(parse_span(text));
    if let Ok(moment) = parse_moment_from(text, NOW_MS) {
        black_box(moment_text(Some(&moment)));
    }
});
