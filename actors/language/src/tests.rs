//! The parser on its corpus, on qualified and garbled sentences, and on a model's replies.

use serde_json::json;

use crate::{Action, Catalog, Condition, Intent, KnownFlag, Parser, corpus};

pub fn parser() -> Parser {
    Parser::new(corpus::catalog().unwrap()).with_zones(featureops_values::zone::meanings)
}

fn changes(parser: &Parser, text: &str) -> bool {
    parser
        .parse(text)
        .is_ok_and(|intent| intent.action.is_change())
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
fn the_independent_sets_give_no_wrong_change_and_few_misses() {
    for (lines, right) in [
        (include_str!("../corpus/independent-1.jsonl"), 300),
        (include_str!("../corpus/independent-2.jsonl"), 300),
        (include_str!("../corpus/independent-3.jsonl"), 309),
        (include_str!("../corpus/independent-4.jsonl"), 307),
        (include_str!("../corpus/independent-5.jsonl"), 302),
    ] {
        let score = corpus::score(&parser(), &corpus::read(lines).unwrap());
        assert!(
            score.right >= right && score.wrong_changes.is_empty(),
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
    assert_eq!(
        (score.right, score.missed.len(), score.wrong_changes.len()),
        (0, 1, 2)
    );
}

/// Qualifiers that no plan can express. Each is tried after a request and as a clause before it.
pub const QUALIFIERS: &str = "unless legal objects|once the fix is deployed|if it is still slow|provided QA agrees|supposing errors spike|\
    the moment it breaks|next time it crashes|whenever payments are failing|subject to approval|pending review|as soon as tests are green|\
    except admins|skipping broken accounts|other than the big tenants|save for partners|whichever regions are failing|admins aside|\
    for left-handed users|tablets especially|in the sandbox|overseas|the broken half|it is approved for canary|the weekend is fine|\
    until Friday|for two hours|today only|on weekends|at night|during the sale|through the holidays|from 9 to 5|for a week or so|briefly|\
    but not yet|not really|or not|never mind|scratch that|just kidding|on second thought no|cancel that|that is wrong|my mistake|\
    or maybe later|is that wise|should we|my manager said|in theory|and order pizza|then undo it|and go back down";
const UNKNOWN_WORDS: [&str; 8] = [
    "zorp", "admins", "overseas", "hardly", "not", "never", "unless", "maybe",
];
const PREFIXES: [&str; 7] = [
    "don't",
    "never",
    "should we",
    "no need to",
    "we might",
    "remind me to",
    "why",
];

#[test]
fn a_qualifier_or_an_unknown_word_is_never_dropped_from_a_change() {
    let parser = parser();
    let change = |text: &str| {
        let intent = parser
            .parse(text)
            .ok()
            .filter(|intent| intent.action.is_change())?;

        Some(Intent {
            notes: Vec::new(),
            ..intent
        })
    };

    let setting =
        |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let seed: u64 = setting("LANGUAGE_SEED", 1);
    let mut state = seed;
    let mut below = |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };

    let qualifiers: Vec<&str> = QUALIFIERS.split('|').collect();
    let mut failures = Vec::new();
    for case in corpus::read(corpus::DEVELOPMENT).unwrap() {
        let Some(original) = change(&case.text) else {
            continue;
        };
        let text = case.text.trim_end_matches(['.', '!']);
        for _ in 0..setting("LANGUAGE_ROUNDS", 2) {
            let qualifier = qualifiers[below(qualifiers.len())];
            let joint = [" ", ", ", ". "][below(3)];
            let mut words: Vec<&str> = text.split(' ').collect();

            // A word after a list of variants is one more variant.
            let is_insertion = below(3) == 0 || !original.variants.is_empty();
            let altered = match below(6) {
                _ if is_insertion => {
                    words.insert(
                        below(words.len() + 1),
                        UNKNOWN_WORDS[below(UNKNOWN_WORDS.len())],
                    );

                    words.join(" ")
                }
                0 => format!("{} {text}", PREFIXES[below(PREFIXES.len())]),
                1 if !qualifier.starts_with("and ") => format!("{qualifier}, {text}"),
                _ => format!("{text}{joint}{qualifier}"),
            };

            // "But not" means the same as "but".
            if is_insertion && altered.contains("but not") {
                continue;
            }

            // An inserted word may become part of a name or negate an audience, which is a different change.
            if let Some(result) =
                change(&altered).filter(|result| !is_insertion || *result == original)
            {
                failures.push(format!("{altered} => {}", result.to_json()));
            }
        }
    }

    assert!(
        failures.is_empty(),
        "replay with LANGUAGE_SEED={seed}:\n{}",
        failures.join("\n")
    );
}

#[test]
fn a_parser_with_another_catalog_equals_a_new_one() {
    let edits: [fn(&mut Catalog); 4] = [
        |catalog| catalog.now += 86_400,
        |catalog| drop(catalog.flags.remove("dark-mode")),
        |catalog| catalog.segments.clear(),
        |catalog| catalog.attributes.clear(),
    ];
    let text = "enable the dark theme for staff in Germany tomorrow";
    for edit in edits {
        let mut catalog = corpus::catalog().unwrap();
        edit(&mut catalog);
        let result = parser().with_catalog(catalog.clone()).parse(text);
        assert_eq!(result, Parser::new(catalog).parse(text));
        assert_ne!(result, parser().parse(text));
    }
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
    let intent = parser
        .parse("Create a checkout flag for 10 % of premium US users")
        .unwrap();
    assert_eq!(
        (intent.flag.as_str(), intent.percent, intent.notes.len()),
        ("checkout", Some(10.0), 2)
    );

    assert_eq!(
        intent.audience,
        [
            Condition::new("country", "US"),
            Condition::new("plan", "premium")
        ]
    );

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

    let intent = parser
        .parse("enable search for German premium users")
        .unwrap();
    assert_eq!(intent.flag, "enableSearch");
    assert_eq!(
        intent.audience,
        [
            Condition::new("geo.country", "deu"),
            Condition::new("tier", "Premium")
        ]
    );

    for text in [
        "disable uploads",
        "turn on uploads",
        "kill the old checkout",
        "kill checkout-page",
    ] {
        assert!(!changes(&parser, text), "{text}");
    }

    for text in [
        "what changed in checkout flags last week?",
        "find last week's changes to checkout flags",
    ] {
        let intent = parser.parse(text).unwrap();
        assert_eq!(
            (intent.action, intent.query.as_str()),
            (Action::Search, "checkout")
        );
    }
}

#[test]
fn a_model_cannot_depart_from_the_sentence() {
    let parser = parser();
    let text = "bestow dark mode on 10% of premium users";
    let reply = json!({"action": "enable", "flag": "dark-mode", "percent": 10, "hours": null, "query": "",
        "audience": [{"attribute": "plan", "values": ["premium"]}]});
    assert!(parser.parse(text).unwrap_err().is_wording);

    let is_taken_without_a_note = |text: &str, reply| {
        let read = parser.read_reply(text, &crate::request::Names::default(), reply);
        matches!(read, Ok(crate::conversation::Reply::Request(request)) if request.notes.is_empty())
    };
    assert!(is_taken_without_a_note(text, reply.clone()));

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
        assert!(!is_taken_without_a_note(text, altered), "{field}");
    }

    for text in [format!("{text}?"), format!("never {text}")] {
        assert!(!is_taken_without_a_note(&text, reply.clone()), "{text}");
    }

    assert!(
        !parser.model_input(text).contains("theme"),
        "descriptions stay out of prompts"
    );
}

#[test]
fn a_value_stays_with_the_attribute_that_the_sentence_names() {
    let known = [
        ("country", "IT US"),
        ("language", "it nl"),
        ("course", "sv"),
        ("tier", "gold"),
    ];

    let mut catalog = Catalog::default();
    catalog
        .flags
        .insert("badges".to_owned(), KnownFlag::default());
    for (name, values) in known {
        catalog.attributes.insert(
            name.to_owned(),
            values.split(' ').map(str::to_owned).collect(),
        );
    }

    let parser = Parser::new(catalog);
    let audience = |text: &str| {
        parser
            .parse(&format!("turn on badges {text}"))
            .map(|intent| intent.audience)
            .ok()
    };

    for (name, _) in known {
        for value in ["IT", "NL", "nl", "sv", "gold", "Dutch", "Italy", "premium"] {
            for text in [
                format!("for users whose {name} is {value}"),
                format!("for {name} {value}"),
            ] {
                let conditions = audience(&text).unwrap_or_default();
                assert!(
                    conditions
                        .iter()
                        .all(|condition| condition.attribute == name),
                    "{text}: {conditions:?}"
                );
            }
        }
    }

    assert_eq!(
        audience("in NL"),
        Some(vec![Condition::new("country", "NL")])
    );

    assert_eq!(
        audience("for users whose language is NL"),
        Some(vec![Condition::new("language", "nl")])
    );

    assert_eq!(audience("for users whose course is sv or nl"), None);
    assert_eq!(audience("for users with the Dutch language"), None);
}
