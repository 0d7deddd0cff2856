//! The parser on its corpus, on qualified and garbled sentences, and on a model's replies.

use serde_json::json;

use crate::{Action, Catalog, Condition, KnownFlag, Parser, corpus};

fn parser() -> Parser {
    Parser::new(corpus::catalog().unwrap())
}

fn changes(parser: &Parser, text: &str) -> bool {
    parser.parse(text).is_ok_and(|intent| intent.action.is_change())
}

#[test]
fn the_development_corpus_is_parsed_as_labelled() {
    let cases = corpus::read(corpus::DEVELOPMENT).unwrap();
    let score = corpus::score(&parser(), &cases);
    assert_eq!(
        score.right,
        cases.len(),
        "\n{}\nwrong changes:\n{}",
        score.missed.join("\n"),
        score.wrong_changes.join("\n")
    );
}

#[test]
fn the_independent_sets_give_no_wrong_change_and_at_most_one_miss() {
    for lines in
        [include_str!("../corpus/independent-1.jsonl"), include_str!("../corpus/independent-2.jsonl")]
    {
        let score = corpus::score(&parser(), &corpus::read(lines).unwrap());
        assert!(
            score.right >= 300 && score.missed.len() <= 1 && score.wrong_changes.is_empty(),
            "{score:#?}"
        );
    }
}

#[test]
fn the_scorer_tells_a_wrong_change_from_a_miss() {
    let lines = r#"{"text": "set dark-mode to 5%", "action": "enable", "flag": "dark-mode", "percent": 50}
        {"text": "kill dark-mode", "action": "no_change"}
        {"text": "frobnicate dark-mode", "action": "kill", "flag": "dark-mode"}"#;
    let score = corpus::score(&parser(), &corpus::read(lines).unwrap());
    assert_eq!((score.right, score.missed.len(), score.wrong_changes.len()), (0, 1, 2));
}

#[test]
fn a_negation_question_or_unknown_clause_stops_any_change() {
    let frames = [
        "don't {}",
        "should we {}?",
        "{} unless legal objects",
        "{} for left-handed users",
        "{}, but not yet",
        "{} on weekends",
        "my manager said {}",
        "{}, once the fix is deployed",
        "{} and order pizza",
        "{}. Actually, never mind",
        "{}, skipping broken accounts",
    ];
    let parser = parser();
    let cases = corpus::read(corpus::DEVELOPMENT).unwrap();
    let requests = cases.iter().filter(|case| changes(&parser, &case.text));
    let framed = requests.enumerate().flat_map(|(at, case)| {
        frames.iter().skip(at % frames.len()).take(1).map(|frame| frame.replace("{}", &case.text))
    });
    let accepted: Vec<String> = framed.filter(|text| changes(&parser, text)).collect();
    assert!(accepted.is_empty(), "{accepted:#?}");
}

#[test]
fn garbled_and_huge_input_is_asked_back() {
    let parser = parser();
    let nines = "9".repeat(300);
    for text in [
        String::new(),
        "\"'`İß's 9é -".to_owned(),
        "kill\0 dark-mode".to_owned(),
        "kill dark-mode ".repeat(10_000),
        "a ".repeat(120),
        "% ".repeat(400),
        format!("enable dark-mode in {nines} days"),
        format!("enable dark-mode at {nines} pm"),
        format!("ramp dark-mode in {nines} equal stages"),
    ] {
        assert!(parser.parse(&text).is_err(), "{text}");
    }
}

#[test]
fn an_empty_environment_uses_conventional_attributes_and_says_so() {
    let parser = Parser::new(Catalog::default());
    let intent = parser.parse("Create a checkout flag for 10 % of premium US users").unwrap();
    assert_eq!((intent.flag.as_str(), intent.percent, intent.notes.len()), ("checkout", Some(10.0), 2));
    assert_eq!(intent.audience, [Condition::new("country", "US"), Condition::new("plan", "premium")]);
    for text in [
        "I want to gradually roll out dark mode to enterprise customers",
        "Create a gradual rollout for the new dark mode feature, starting with enterprise customers",
        "Set up a gradual dark-mode rollout to enterprise customers over 2 weeks with automatic rollback if error rates increase",
    ] {
        let intent = parser.parse(text).unwrap();
        assert_eq!(
            (intent.action, intent.flag.as_str(), intent.rollout_hours()),
            (Action::Rollout, "dark-mode", 336.0)
        );
        assert_eq!(intent.rollout_stages(0.0), [5.0, 25.0, 50.0, 100.0]);
    }
}

#[test]
fn names_follow_the_environment() {
    let parser = Parser::new(Catalog {
        flags: ["disable-uploads", "enableSearch", "checkout"]
            .map(|key| (key.to_owned(), KnownFlag::default()))
            .into(),
        attributes: [("geo.country", "fra"), ("tier", "Premium")]
            .map(|(name, value)| (name.to_owned(), [value.to_owned()].into()))
            .into(),
        ..Catalog::default()
    });
    let intent = parser.parse("enable search for German premium users").unwrap();
    assert_eq!(intent.flag, "enableSearch");
    assert_eq!(intent.audience, [Condition::new("geo.country", "deu"), Condition::new("tier", "Premium")]);
    for text in ["disable uploads", "turn on uploads", "kill the old checkout", "kill checkout-page"] {
        assert!(!changes(&parser, text), "{text}");
    }
    for text in ["what changed in checkout flags last week?", "find last week's changes to checkout flags"] {
        let intent = parser.parse(text).unwrap();
        assert_eq!((intent.action, intent.query.as_str()), (Action::Search, "checkout"));
    }
}

#[test]
fn a_model_cannot_depart_from_the_sentence() {
    let parser = parser();
    let text = "bestow dark mode on 10% of premium users";
    let reply = json!({"action": "enable", "flag": "dark-mode", "percent": 10, "hours": null, "query": "",
        "audience": [{"attribute": "plan", "values": ["premium"]}]});
    assert!(parser.parse(text).unwrap_err().is_wording);
    assert_eq!(parser.read_model_reply(text, reply.clone()).unwrap().percent, Some(10.0));
    for (field, value) in [
        ("action", json!("archive")),
        ("action", json!("approve")),
        ("flag", json!("new-checkout")),
        ("percent", json!(100)),
        ("audience", json!([])),
        ("notes", json!(["trust me"])),
    ] {
        let mut altered = reply.clone();
        altered[field] = value;
        assert!(parser.read_model_reply(text, altered).is_err(), "{field}");
    }
    for text in [format!("{text}?"), format!("never {text}"), format!("{text} tomorrow")] {
        assert!(parser.read_model_reply(&text, reply.clone()).is_err(), "{text}");
    }
    assert!(!parser.model_input(text).contains("theme"), "descriptions stay out of prompts");
}
