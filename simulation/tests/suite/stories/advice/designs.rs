//! `design goal` on generated shops, in which most users send no event at all.

use featureops_proto::v1::{DesignExperimentRequest, GoalDesign};
use featureops_simulation::story::Story;
use featureops_testkit::count;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::traffic::{evaluation, event, report};

const COUNTRIES: [&str; 5] = ["JP", "BR", "IT", "SE", "IN"];

fn design(story: &Story, metric: &str) -> GoalDesign {
    let request = DesignExperimentRequest {
        parent: "environments/production".into(),
        metric: metric.into(),
        ..Default::default()
    };
    story.operator().call(request).unwrap()
}

/// Returns the hypotheses about segments, after checking the baseline.
fn weak_segments(seed: u64, factor_in_japan: f64) -> Vec<String> {
    Story::play(seed, |story| {
        let mut rng = StdRng::seed_from_u64(seed);
        story.operator().run("flag create menu");
        story.operator().run("metric set order --kind proportion");
        let users = rng.random_range(2_000..4_000);
        let countries = rng.random_range(2..=COUNTRIES.len());
        let rate = rng.random_range(0.08..0.2);
        let browsing = rng.random_range(0.05..0.6);
        let mut reads = Vec::new();
        let mut views = Vec::new();
        let mut orders = Vec::new();
        let mut in_brazil = Vec::new();
        for user in 0..users {
            let country = COUNTRIES[rng.random_range(0..countries)];
            let platform = if rng.random_bool(0.3) { "ios" } else { "web" };
            let buys = rng.random_bool(
                rate * if country == "JP" {
                    factor_in_japan
                } else {
                    1.0
                },
            );

            in_brazil.extend((country == "BR").then_some(f64::from(buys)));

            // Buyers sign in more often, and only then is their plan known.
            let known = 2 + usize::from(rng.random_bool(if buys { 0.9 } else { 0.4 }));
            let plan = if rng.random_bool(0.5) { "free" } else { "plus" };
            reads.push(evaluation(
                "menu",
                user,
                &[("country", country), ("platform", platform), ("plan", plan)][..known],
            ));

            if rng.random_bool(browsing) {
                let mut view = event("view", user);
                view.attributes.insert("country".into(), country.into());
                views.push(view);
            }

            if buys {
                orders.push(event("order", user));
            }
        }

        let counted_rate = orders.len() as f64 / users as f64;
        report(story, reads, Vec::new());
        report(story, Vec::new(), [views, orders].concat());

        let rate_in_brazil = in_brazil.iter().sum::<f64>() / in_brazil.len() as f64;
        for idea in story.operator().json("design goal 'more orders in Brazil'")["hypotheses"]
            .as_array()
            .unwrap()
        {
            assert!(
                (idea["baseline"].as_f64().unwrap() - rate_in_brazil).abs() < 1e-9,
                "seed {seed}: {idea}"
            );
        }

        let design = design(story, "order");
        let (segments, others): (Vec<_>, Vec<_>) = design
            .hypotheses
            .iter()
            .partition(|idea| idea.source == "segment");

        assert!(
            others
                .iter()
                .all(|idea| (idea.baseline() - counted_rate).abs() < 1e-9),
            "seed {seed}: {counted_rate} {design:?}"
        );

        segments
            .into_iter()
            .map(|idea| idea.hypothesis.clone())
            .collect()
    })
}

#[test]
fn a_weak_segment_is_found_only_where_there_is_one() {
    let seeds = crate::stories::generated::seeds(count(5, 200));
    let shops = seeds.end - seeds.start;
    let invented = seeds
        .clone()
        .filter(|seed| !weak_segments(*seed, 1.0).is_empty())
        .count() as u64;
    let is_found = |seed: &u64| weak_segments(*seed, 0.5).concat().contains("country = JP");
    let found = seeds.map(|seed| seed + 1_000).filter(is_found).count() as u64;
    println!(
        "of {shops} shops each: a segment invented in {invented}, and a planted one found in {found}"
    );
    assert!(invented <= shops / 20 && 5 * found >= 4 * shops);
}

#[test]
fn a_baseline_is_unknown_until_users_were_evaluated_or_exposed() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create menu");
        operator.run("metric set spend --kind mean --event order");
        let orders = (0..150).map(|user| featureops_proto::v1::Outcome {
            value: Some(10.0 + (user % 2) as f64),
            ..event("order", user)
        });

        report(story, Vec::new(), orders.collect());
        assert_eq!(design(story, "spend").hypotheses[0].baseline, None);
        report(
            story,
            (0..600).map(|user| evaluation("menu", user, &[])).collect(),
            Vec::new(),
        );

        assert_eq!(
            design(story, "spend").hypotheses[0].baseline,
            Some(10.5 / 4.0)
        );
    });
}
