//! Search, similarity and imports.

use featureops_memory::entry::check_import;
use featureops_memory::query::{Candidate, select};
use featureops_memory::{Memory, Query, nearest, outcome};
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::find_experiments_request::Order;
use featureops_proto::v1::metric_condition::Direction;
use featureops_proto::v1::{ExperimentFilter, MemoryMatch, MetricCondition};

use crate::{entry, history};

fn ids(matches: Vec<MemoryMatch>) -> Vec<String> {
    matches
        .into_iter()
        .map(|found| found.entry.unwrap().id)
        .collect()
}

fn query(text: &str) -> Query<'_> {
    Query {
        text,
        limit: 10,
        ..Query::default()
    }
}

#[test]
fn search_stems_words_splits_keys_and_filters() {
    let memory = history();
    assert_eq!(
        ids(memory.search(&query("checkout rating"))),
        ["stars", "seal"]
    );

    assert_eq!(ids(memory.search(&query("buttons"))), ["green_button"]);
    assert_eq!(
        ids(memory.search(&Query {
            pattern: "Social proof",
            ..query("")
        })),
        ["quotes", "stars"]
    );

    assert!(
        memory
            .search(&Query {
                metric: "other",
                ..query("checkout")
            })
            .is_empty()
    );

    assert!(
        memory.search(&query("?")).is_empty()
            && Memory::default().search(&query("checkout")).is_empty()
    );
}

#[test]
fn patterns_and_embeddings_match_without_shared_words() {
    let memory = history();
    let pattern = memory.pattern_of("customer reviews");
    assert_eq!(
        ids(memory.similar(&Query {
            pattern,
            except: "stars",
            ..query("customer reviews")
        })),
        ["quotes"]
    );

    let vectors = [
        vec![0.0, 1.0],
        vec![f32::NAN, 1.0],
        vec![2.0, 0.1],
        vec![1.0],
    ];

    let semantic = nearest(
        &[1.0, 0.0],
        &vectors
            .into_iter()
            .map(Into::into)
            .enumerate()
            .collect::<Vec<_>>(),
    );

    assert_eq!(
        ids(memory.search(&Query {
            semantic: &semantic,
            ..query("padlock")
        })),
        ["seal"]
    );
}

#[test]
fn invalid_imports_name_the_experiment() {
    let valid = entry("a", "", 0.1, 0.1);
    assert!(check_import(std::slice::from_ref(&valid)).is_ok() && check_import(&[]).is_err());
    assert!(
        check_import(&[valid.clone(), valid])
            .unwrap_err()
            .0
            .contains("twice")
    );
    for (lift, error) in [(f64::NAN, 0.1), (-5.0, 0.1), (0.1, 0.0)] {
        assert!(
            check_import(&[entry("b", "", lift, error)])
                .unwrap_err()
                .0
                .starts_with("experiment 'b'")
        );
    }
}

#[test]
fn an_exact_match_comes_before_one_by_meaning() {
    let memory = history();
    let position = |id| {
        let mut entries = memory.entries().iter();
        entries.position(|entry| entry.id == id).unwrap()
    };
    let semantic = [(position("quotes"), 0.9), (position("stars"), 0.8)];

    for (text, first) in [("green_button", "green_button"), ("security", "seal")] {
        let found = ids(memory.search(&Query {
            semantic: &semantic,
            ..query(text)
        }));
        assert_eq!(found, [first, "quotes", "stars"], "{text}");
    }
}

#[test]
fn no_effect_needs_a_verdict() {
    let readings = [
        ("flat", Reading::Inconclusive),
        ("early", Reading::Early),
        ("blocked", Reading::Blocked),
        ("won", Reading::Better),
    ];
    let entries = readings.map(|(id, reading)| {
        let mut test = entry(id, "A change", 0.01, 0.02);
        test.effects[0].reading = reading.into();
        test
    });
    let candidates = entries.iter().map(|entry| Candidate {
        entry,
        outcome: outcome::of_import(entry),
    });
    let filter = ExperimentFilter {
        metrics: vec![MetricCondition {
            metric: "purchase".into(),
            direction: Direction::Changed.into(),
            negated: true,
        }],
        ..ExperimentFilter::default()
    };

    let selected = select(candidates.collect(), &filter, Order::Unspecified, 0, "");
    let found = Vec::from_iter(selected.matches.iter().map(|found| found.entry.id.as_str()));
    assert_eq!(found, ["flat"]);
    assert_eq!(selected.unjudged.verdict, 2);
}
