//! Root-cause ranking, flag attribution, localization and log templates.

use featureops_detection::Moments;
use featureops_detection::attribution::{Candidate, attribute};
use featureops_detection::canary::MetricRule;
use featureops_detection::localize::{Leaf, localize};
use featureops_detection::logs::{TemplateCount, grown, template};
use featureops_detection::rca::{Series, rank, rank_against_distant_baseline};
use featureops_testkit::count;
use rand::RngExt;

use crate::{Random, rate};

fn shifted(service: &str, kind: &str, shift: f64, from: usize) -> Series {
    let value = |index: usize| 100.0 + (index % 3) as f64;
    Series {
        name: format!("{service}_{kind}"),
        service: service.to_owned(),
        normal: (0..60).map(value).collect(),
        anomalous: (0..30)
            .map(|index| value(index) + shift * f64::from(index >= from))
            .collect(),
    }
}

#[test]
fn an_early_harmful_shift_ranks_first() {
    let series = [
        shifted("a", "cpu", 30.0, 20),
        shifted("b", "cpu", 28.0, 5),
        shifted("c", "availability", 90.0, 0),
    ];
    let ranking = rank(&series, &[]);
    assert_eq!(
        (ranking[0].metric.as_str(), ranking[0].onset),
        ("b_cpu", Some(5))
    );
}

#[test]
fn a_standing_difference_from_a_distant_baseline_counts_less() {
    let series = [
        shifted("resized", "memory", 80.0, 0),
        shifted("broken", "latency", 30.0, 10),
    ];
    assert_eq!(rank(&series, &[])[0].service, "resized");
    assert_eq!(
        rank_against_distant_baseline(&series, &[])[0].service,
        "broken"
    );
}

#[test]
fn a_graph_moves_blame_to_the_dependency() {
    let series = [("web", 60.0), ("api", 50.0), ("db", 25.0), ("disk", 0.0)]
        .map(|(service, shift)| shifted(service, "latency", shift, 10));
    let calls = [
        ("web", "api"),
        ("api", "web"),
        ("api", "proxy"),
        ("proxy", "db"),
        ("db", "disk"),
    ];
    assert_eq!(rank(&series, &[])[0].service, "web");
    assert_eq!(
        rank(
            &series,
            &calls.map(|(from, to)| (from.to_owned(), to.to_owned()))
        )[0]
        .service,
        "db"
    );
}

/// Twenty flags that changed in the last hour, over the same 3,000 users. Flag 0 sets its users' error rate.
fn culprit(random: &mut Random, exposed_rate: f64, other_rate: f64) -> Option<String> {
    let mut candidates: Vec<Candidate> = (0..20)
        .map(|flag| candidate(flag, random.0.random_range(0.0..60.0)))
        .collect();
    for _ in 0..3_000 {
        let exposures = random.0.random::<u32>() & random.0.random::<u32>();
        let error = Moments::of(
            random
                .0
                .random_bool(if exposures & 1 == 1 {
                    exposed_rate
                } else {
                    other_rate
                })
                .into(),
        );

        for (flag, candidate) in candidates.iter_mut().enumerate() {
            *(if (exposures >> flag) & 1 == 1 {
                &mut candidate.exposed
            } else {
                &mut candidate.unexposed
            }) += error;
        }
    }

    attribute(&candidates, MetricRule::default()).culprit
}

fn candidate(flag: u32, minutes: f64) -> Candidate {
    let empty = Moments::default();
    Candidate {
        flag: flag.to_string(),
        minutes_since_change: Some(minutes),
        exposed: empty,
        unexposed: empty,
        before: None,
        segment_overlap: 1.0,
    }
}

#[test]
fn the_responsible_flag_is_named_and_a_shared_shock_blames_none() {
    let mut random = Random::new(5);
    let runs = count(40, 400);
    let named = (0..runs)
        .map(|_| culprit(&mut random, 0.08, 0.02))
        .filter(|flag| flag.as_deref() == Some("0"))
        .count();
    let abstained = (0..runs)
        .map(|_| culprit(&mut random, 0.08, 0.08))
        .filter(Option::is_none)
        .count();
    println!("of {runs}: {named} named, {abstained} abstained");
    assert!(named * 100 >= runs * 90 && abstained * 100 >= runs * 95);
}

#[test]
fn an_old_gap_or_timing_alone_blames_no_flag() {
    let mut flag = Candidate {
        exposed: rate(1e4, 900.0),
        unexposed: rate(1e4, 300.0),
        ..candidate(0, 1.0)
    };
    assert!(
        attribute(std::slice::from_ref(&flag), MetricRule::default())
            .culprit
            .is_some()
    );
    flag.before = Some((rate(1e4, 300.0), rate(1e4, 100.0)));
    assert_eq!(
        attribute(&[flag, candidate(1, 0.0)], MetricRule::default()).culprit,
        None
    );
    assert_eq!(attribute(&[], MetricRule::default()).culprit, None);
}

fn segments(leaves: &[Leaf]) -> Vec<String> {
    let found = localize(leaves).into_iter().map(|segment| {
        segment
            .conditions
            .into_iter()
            .map(|(_, value)| value)
            .collect()
    });
    let mut found: Vec<String> = found.collect();
    found.sort();
    found
}

fn cube(counts: bool, factor: fn(u32, u32, u32) -> f64) -> Vec<String> {
    let mut random = Random::new(6);
    let leaf = |index: u32| {
        let a = index % 4;
        let b = index / 4 % 6;
        let c = index / 24;
        let expected = 60.0 * random.normal().exp();
        let mean = expected * factor(a, b, c);
        let actual = if counts {
            random.rate(1_000_000, mean / 1e6).sum
        } else {
            mean * (1.0 + 0.05 * random.normal())
        };

        Leaf {
            values: vec![format!("a{a}"), format!("b{b}"), format!("c{c}")],
            actual,
            expected,
        }
    };

    segments(&(0..240).map(leaf).collect::<Vec<_>>())
}

#[test]
fn segments_are_found_at_their_own_depth() {
    for counts in [false, true] {
        assert_eq!(
            cube(counts, |a, b, c| if c == 1 || (a, b) == (2, 3) {
                0.4
            } else {
                1.0
            }),
            ["a2b3", "c1"]
        );
        assert_eq!(
            cube(counts, |a, _, _| if a > 0 { 2.0 } else { 1.0 }),
            ["a1", "a2", "a3"]
        );
        assert!(cube(counts, |_, _, _| 1.0).is_empty());
        assert!(cube(counts, |_, _, _| 2.0).is_empty());
    }
}

#[test]
fn a_few_error_counts_are_enough() {
    let platforms = |counts: [(f64, f64); 3]| {
        let leaf = |(name, (actual, expected)): (&str, _)| Leaf {
            values: vec![name.to_owned()],
            actual,
            expected,
        };

        segments(
            &["ios", "android", "web"]
                .into_iter()
                .zip(counts)
                .map(leaf)
                .collect::<Vec<_>>(),
        )
    };

    assert_eq!(platforms([(60.0, 2.1), (4.0, 2.4), (1.0, 1.7)]), ["ios"]);
    assert_eq!(platforms([(60.0, 0.3), (1.0, 0.3), (0.0, 0.0)]), ["ios"]);
    assert_eq!(platforms([(60.0, 0.0), (0.0, 0.0), (0.0, 0.0)]), ["ios"]);
    assert!(platforms([(60.0, 2.1), (55.0, 2.4), (49.0, 1.7)]).is_empty());
    assert!(localize(&[]).is_empty());
}

#[test]
fn templates_mask_what_varies() {
    let line =
        "GET /cart/41  timed out after 2.5s for ana@example.com id=6ba7b810-9dad\n  at main.rs";
    let masked = "GET /cart/<*> timed out after <*> for <*> id=<*>";
    assert_eq!([template(line), template(masked)], [masked, masked]);
    assert_eq!(template("超时30秒"), "超时<*>秒");
    assert_eq!(template(&"€".repeat(500)).len(), 198);
}

#[test]
fn only_templates_that_outgrow_traffic_are_reported() {
    let lines = |template: &str, baseline, current| TemplateCount {
        template: template.to_owned(),
        baseline,
        current,
    };

    let mut counts = vec![
        lines("the payment request has succeeded", 9_000.0, 3_050.0),
        lines("the payment request has failed", 3.0, 80.0),
        lines("cache miss", 2.0, 3.0),
    ];

    counts.extend(
        ('a'..='t').map(|name| lines(&format!("no such table in schema {name}"), 0.0, 1.0)),
    );
    let found = grown(&counts, 3.0, 1.0);
    let templates: Vec<&str> = found
        .iter()
        .map(|growth| growth.template.as_str())
        .collect();

    assert_eq!(
        templates,
        [
            "the payment request has failed",
            "no such table in schema <*>"
        ]
    );

    assert_eq!(found[0].ratio, 80.0);
    assert!(grown(&counts, 0.0, 1.0).is_empty());
}
