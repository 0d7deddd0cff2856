//! Every experiment that `design goal` proposes for a generated shop can be saved and started.

use featureops_proto::v1::Outcome;
use featureops_simulation::story::{DAY, Story};
use featureops_testkit::count;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::sentences::assert_says;
use super::traffic::{evaluation, event, report};

/// Each is defined in about half of the shops.
const METRICS: [&str; 9] = [
    "view --kind proportion",
    "cart --kind proportion",
    "revenue --kind mean --event order",
    "orders --kind count --event order",
    "refund --kind proportion --direction lower",
    "error --kind count --direction lower",
    "latency --kind mean --direction lower",
    "retention --kind proportion --event view --window 60d",
    "checkout --kind proportion --event order --window 1d",
];
const GOALS: [&str; 6] = [
    "more orders",
    "improve checkout conversion",
    "increase revenue",
    "reduce refunds",
    "more orders on android",
    "more newsletter signups",
];
const PAST: &str = "experiment,description,metric,effect,se\n\
    stars,Show reviews on the product page,order,0.11,0.02\n\
    wallet,Offer a wallet,order,0.07,0.02\n\
    mascot,A fox beside the cart,order,0.09,0.02\n\
    bundles,Recommend bundles,revenue,0.08,0.02\n";

/// Users view, add to the cart and order. Android users order less in half of the shops.
fn open_shop(story: &Story, rng: &mut StdRng) {
    let operator = story.operator();
    operator.run("flag create menu");
    operator.run("metric set order --kind proportion");
    for metric in METRICS.iter().filter(|_| rng.random_bool(0.5)) {
        operator.run(&format!("metric set {metric}"));
    }
    if rng.random_bool(0.5) {
        operator.run(&format!("memory import {}", story.file("past.csv", PAST)));
    }

    let android_factor = *[0.2, 1.0].choose(rng).unwrap();
    let mut reads = Vec::new();
    let mut steps = [Vec::new(), Vec::new(), Vec::new()];
    for user in 0..rng.random_range(400..900) {
        let platform = *["ios", "android", "web"].choose(rng).unwrap();
        reads.push(evaluation("menu", user, &[("platform", platform)]));

        let ordering = 0.6
            * if platform == "android" {
                android_factor
            } else {
                1.0
            };
        let funnel = [("view", 0.9), ("cart", 0.5), ("order", ordering)];
        for (events, (name, chance)) in steps.iter_mut().zip(funnel) {
            if !rng.random_bool(chance) {
                break;
            }
            events.push(Outcome {
                value: Some(rng.random_range(10.0..90.0)),
                ..event(name, user)
            });
        }
    }

    report(story, reads, Vec::new());
    for events in steps {
        report(story, Vec::new(), events);
    }
}

/// Returns the sources of the proposals.
fn start_every_proposal(seed: u64) -> Vec<String> {
    Story::play(seed, |story| {
        let mut rng = StdRng::seed_from_u64(seed);
        let operator = story.operator();
        open_shop(story, &mut rng);

        let design = format!("design goal '{}'", GOALS.choose(&mut rng).unwrap());
        let proposals = operator.json(&design)["hypotheses"]
            .as_array()
            .unwrap()
            .clone();
        for number in 1..=proposals.len() {
            let started = operator.json(&format!("{design} --start {number}"));
            assert_eq!(started["state"], "RUNNING", "seed {seed}: {started}");
        }

        proposals
            .iter()
            .map(|proposal| proposal["source"].as_str().unwrap().to_owned())
            .collect()
    })
}

#[test]
fn every_proposal_can_be_saved_and_started() {
    let seeds = crate::stories::generated::seeds(count(4, 200));
    let shops = seeds.end - seeds.start;
    let sources: Vec<String> = seeds.flat_map(start_every_proposal).collect();

    let of_funnels = sources.iter().filter(|source| *source == "funnel").count();
    println!(
        "{} proposals of {shops} shops were started, {of_funnels} of them about a funnel",
        sources.len()
    );
    assert!(of_funnels > 0);
}

#[test]
fn a_proposal_that_needs_approval_saves_nothing_until_then() {
    Story::play(1, |story| {
        let author = story.operator().invite("author", "--role admin");
        let reviewer = author.invite("reviewer", "--role admin");
        author.run("change policy --require-approval");

        let is_saved = || {
            ["flag list", "metric list", "experiment list"]
                .map(|list| author.run(list).contains("newsletter"))
        };
        let change = author.json("design goal 'more newsletter signups' --start 1");
        assert_eq!(is_saved(), [false; 3]);

        let id = change["name"].as_str().unwrap().rsplit('/').next().unwrap();
        reviewer.run(&format!("change approve {id}"));
        assert_eq!(is_saved(), [true; 3]);
    });
}

#[test]
fn a_design_says_that_it_could_not_look_for_segments() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set order --kind proportion");
        report(
            story,
            Vec::new(),
            (0..300).map(|user| event("order", user)).collect(),
        );

        assert_says(
            &operator,
            "design goal 'more orders'",
            "Weak segments were not looked for",
        );
        assert!(
            !operator
                .run("design goal 'more orders'")
                .contains("no weak segment")
        );
    });
}

#[test]
fn a_shipped_change_is_not_proposed_again() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set order --kind proportion --window 1d");
        operator.run("flag create stars");
        operator.run("experiment run stars --metric order --hypothesis 'Show ratings and reviews'");

        let mut orders = Vec::new();
        for user in 0..1_000 {
            let request = featureops_proto::v1::EvaluateRequest {
                environment: "production".into(),
                flag: "stars".into(),
                context: evaluation("stars", user, &[]).context,
                ..Default::default()
            };
            let buys_every = if operator.call(request).unwrap().variant() == "on" {
                2
            } else {
                4
            };
            orders.extend((user % buys_every == 0).then(|| event("order", user)));
        }
        report(story, Vec::new(), orders);
        story.skip(8 * DAY);

        operator.run("experiment stop stars-test --ship on");
        story.wait_until(DAY, || {
            operator
                .run("memory search stars")
                .contains("verdict: ship")
        });
        assert!(
            !operator
                .run("design goal 'more orders'")
                .contains("ratings and reviews")
        );
    });
}
