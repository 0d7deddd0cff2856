//! Variations of every kind, and their constraints.

use featureops_memory::Memory;
use featureops_memory::variations::{generate, image_file};
use featureops_proto::v1::{Variation, VariationBrief};
use prost_types::value::Kind;
use prost_types::{ListValue, Value};

use crate::{entry, history};

fn brief(element: &str, current: impl Into<Value>) -> VariationBrief {
    VariationBrief {
        element: element.into(),
        current: Some(current.into()),
        ..Default::default()
    }
}

fn run(brief: &VariationBrief, from_model: &[Value]) -> Vec<Variation> {
    generate(brief, &Memory::default(), from_model)
        .unwrap()
        .variations
}

fn text(variation: &Variation) -> String {
    match variation.value.clone().unwrap().kind.unwrap() {
        Kind::StringValue(text) => text,
        Kind::NumberValue(number) => number.to_string(),
        other => format!("{other:?}"),
    }
}

#[test]
fn copy_respects_length_and_banned_words() {
    let limited = VariationBrief {
        max_length: 18,
        banned_words: vec!["NOW".into()],
        ..brief("checkout button", "Buy")
    };

    let found = run(&limited, &[]);
    assert!(found.len() == 5 && found == run(&limited, &[]));
    assert!(found.iter().all(|each| text(each).chars().count() <= 18
        && !text(each).contains("now")
        && each.prior.is_none()));
    assert!(
        run(
            &VariationBrief {
                max_length: 2,
                ..limited
            },
            &[]
        )
        .is_empty()
    );

    assert_eq!(
        run(
            &VariationBrief {
                current: None,
                ..brief("checkout button", "")
            },
            &[]
        )
        .len(),
        5
    );

    assert!(
        run(&brief("headline", "The 5 best notes apps"), &[]).is_empty(),
        "no template fits a headline"
    );
}

#[test]
fn a_model_cannot_add_a_claim_or_drop_its_condition() {
    let brief = VariationBrief {
        claims: vec!["Free shipping over $50".into()],
        ..brief("signup button", "Start free trial")
    };

    let accepts = |value: Value| run(&brief, &[value])[0].source == "model";
    for text in [
        "Begin your free trial",
        "Join: free shipping over $50",
        "Let's go",
    ] {
        assert!(accepts(text.into()), "{text}");
    }

    for text in [
        "Free shipping",
        "Free shipping over €50",
        "30-day free trial",
        "Money-back promise",
        "Fr\u{200b}ee",
        "<b>Go</b>",
        "",
    ] {
        assert!(!accepts(text.into()), "{text}");
    }

    assert!(!accepts(1.0.into()));
}

#[test]
fn past_winners_return_without_their_claims_or_a_forecast_that_all_share() {
    let mut entries = history().entries().to_vec();
    for (element, value) in [
        ("checkout button", "Make it yours"),
        ("checkout button", "Get free shipping"),
        ("signup button", "Join us"),
    ] {
        let mut won = entry(value, element, 0.1, 0.02);
        won.effects[0].value = Some(value.into());
        entries.push(won);
    }

    let found = generate(&brief("checkout button", "Buy"), &Memory::new(entries), &[])
        .unwrap()
        .variations;
    assert!(
        found
            .iter()
            .any(|each| each.source == "winner" && text(each) == "Make it yours")
    );

    assert!(found.iter().all(|each| each.prior.is_none()
        && !text(each).contains("free")
        && !text(each).contains("Join")));
}

#[test]
fn successive_rounds_find_new_values() {
    for mut brief in [brief("checkout button", "Buy now"), brief("price", 199.99)] {
        for _ in 0..4 {
            let values: Vec<Value> = run(&brief, &[])
                .into_iter()
                .filter_map(|each| each.value)
                .collect();
            assert!(values.len() == 5 && values.iter().all(|value| !brief.exclude.contains(value)));
            brief.current = values.first().cloned();
            brief.exclude.extend(values);
        }
    }
}

#[test]
fn prices_keep_their_ending_however_narrow_the_bounds_and_whoever_proposes_them() {
    let prices = |current: f64, low: f64, high: f64, from_model: &[Value]| {
        let brief = VariationBrief {
            min_price: Some(low),
            max_price: Some(high),
            count: 20,
            ..brief("plan", current)
        };
        let mut prices: Vec<String> = run(&brief, from_model).iter().map(text).collect();
        prices.sort();
        prices
    };

    assert_eq!(prices(14.95, 13.0, 17.0, &[]), ["13.95", "15.95", "16.95"]);
    assert_eq!(
        prices(64.99, 63.99, 65.99, &[65.81.into()]),
        ["63.99", "65.99"]
    );
    assert_eq!(
        prices(3_499.0, 3_250.0, 3_600.0, &[]),
        ["3299", "3399", "3599"]
    );
    assert_eq!(prices(12.0, 10.5, 13.5, &[]), ["11", "13"]);
    assert_eq!(prices(2.99, 2.75, 3.1, &[]), ["2.79", "2.89", "3.09"]);
}

#[test]
fn prices_stay_within_their_bounds() {
    let bounded = |low, high| VariationBrief {
        min_price: Some(low),
        max_price: Some(high),
        ..brief("plan", 19.99)
    };
    let found = run(
        &bounded(15.0, 25.0),
        &[0.01.into(), f64::NAN.into(), "20".into()],
    );
    assert_eq!(
        found.iter().map(text).collect::<Vec<_>>(),
        ["16.99", "21.99", "15.99", "24.99", "18.99"]
    );
    assert!(generate(&bounded(25.0, 15.0), &Memory::default(), &[]).is_err());
}

#[test]
fn layouts_cover_the_allowed_combinations_single_changes_first() {
    let factors = [
        ("columns", vec![2.0.into(), 3.0.into(), 4.0.into()]),
        ("sticky", vec![false.into(), true.into()]),
    ];

    let factors = factors
        .map(|(name, values)| (name.to_owned(), ListValue { values }))
        .into();
    let not_allowed = std::collections::BTreeMap::from([("columns".to_owned(), Value::from(9.0))]);
    let found = run(
        &VariationBrief {
            factors,
            count: 20,
            current: None,
            ..brief("grid", "")
        },
        &[not_allowed.into()],
    );

    assert_eq!(
        found
            .iter()
            .map(|each| each.rationale.contains(','))
            .collect::<Vec<_>>(),
        [false, false, false, true, true]
    );
}

#[test]
fn images_escape_their_caption() {
    let found = run(
        &brief("hero image", "Tea & <cake>"),
        &["data:image/svg+xml;base64,AAAA".into()],
    );
    assert_eq!(found.len(), 5);
    for variation in found {
        let (extension, bytes) = image_file(&variation.value.unwrap()).unwrap();
        let svg = String::from_utf8(bytes).unwrap();
        assert!(
            extension == "svg" && svg.contains(">Tea &#38; &#60;cake&#62;<") && !svg.contains("{{")
        );
    }
}

#[test]
fn added_words_follow_the_capitals_of_the_text() {
    let brief = VariationBrief {
        count: 20,
        ..brief("button", "Download Report")
    };
    let found: Vec<_> = run(&brief, &[]).iter().map(text).collect();
    assert!(
        found
            .iter()
            .any(|wording| wording == "Download Report Now" || wording == "Download Report Today"),
        "{found:?}"
    );
    assert!(
        found
            .iter()
            .all(|wording| !wording.ends_with("Report now") && !wording.starts_with("Ready to")),
        "{found:?}"
    );
}

#[test]
fn forecasts_that_differ_are_kept() {
    let past = (0..12).map(|number| {
        let (pattern, lift) = [("urgency", 0.2), ("copy", 0.0), ("layout", -0.1)][number % 3];
        let mut past_entry = entry(&format!("past-{number}"), "", lift, 0.02);
        past_entry.effects[0].pattern = pattern.into();
        past_entry
    });
    let found = generate(
        &brief("checkout button", "Buy"),
        &Memory::new(past.collect()),
        &[],
    )
    .unwrap()
    .variations;

    // Only a kind of change that the team has tested gets a forecast.
    for variation in &found {
        let was_tested = ["urgency", "copy"].contains(&variation.pattern.as_str());
        assert_eq!(variation.prior.is_some(), was_tested, "{variation:?}");
    }
    assert!(found.len() > 1 && found[0].prior.is_some(), "{found:?}");
}

#[test]
fn the_built_in_model_of_headlines_needs_embeddings_and_tells_texts_apart() {
    let memory = Memory::default();
    let embed = |text: &str| {
        let mut vector = vec![0.0_f32; 384];
        vector[text.len()] = 1.0;
        Some(vector.into())
    };
    let chance = |text: &str| {
        let forecast = memory.forecast_headline(text, Some(&embed));
        forecast.unwrap().probability_better
    };

    assert_ne!(
        chance("Our tea -> Why tea?"),
        chance("Our tea -> Tea is back")
    );
    assert_eq!(memory.forecast_headline("Our tea -> Why tea?", None), None);
}
