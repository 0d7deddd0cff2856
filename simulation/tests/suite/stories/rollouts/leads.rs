//! An incident names a segment or an exception only when it beats chance, and a question names a deploy.

use featureops_proto::v1::Incident;
use featureops_simulation::rng::SeededRng;
use featureops_simulation::story::SECOND;

use super::application::{Application, Request, calm};
use super::shop::Shop;
use crate::stories::assert_says;

const COUNTRIES: [&str; 6] = ["DE", "DE", "DE", "FR", "US", "GB"];
const USER_AGENTS: [&str; 3] = [
    "Mozilla/5.0 Chrome/126.0 Safari/537.36",
    "Mozilla/5.0 Version/17.5 Safari/605.1",
    "Mozilla/5.0 Gecko/20100101 Firefox/127.0",
];
const CHECKOUT: &str = "POST /checkout";

fn of_user(user: u64, attribute: &str, values: &[&'static str]) -> &'static str {
    values[SeededRng::new(user, attribute).bits() as usize % values.len()]
}

fn country(request: &Request) -> &'static str {
    of_user(request.user, "country", &COUNTRIES)
}

fn user_agent(request: &Request) -> &'static str {
    of_user(request.user, "agent", &USER_AGENTS)
}

type Harm = fn(&mut Application, &mut Request);

/// Germans check out more often, Americans wait longer, and a cache times out now and then for everyone.
fn ordinary(app: &mut Application, request: &mut Request) {
    request.attributes = vec![
        ("country", country(request)),
        ("user_agent.original", user_agent(request)),
    ];
    if app.happens(if country(request) == "DE" { 0.3 } else { 0.15 }) {
        request.route = CHECKOUT;
    }
    if country(request) == "US" {
        request.ms = 250.0;
    }
    if app.happens(0.04) {
        request.failed = true;
        request.exception = Some("cache timeout".to_owned());
    }
}

/// The incident about a variant that does this harm. Traffic doubles when the rollout starts.
fn diagnosis(seed: u64, has_heavy_users: bool, harm: Harm) -> Incident {
    let mut found = None;
    Shop::play(seed, |shop| {
        shop.traffic(move |app| {
            let count = if app.share() > 0.0 { 120 } else { 60 };
            let shape = |app: &mut Application, request: &mut Request| {
                ordinary(app, request);
                if request.is_on {
                    harm(app, request);
                }
            };
            app.serve(count, shape);

            // Eight users send a fifth of the requests, and some of them have a slow and broken connection.
            if has_heavy_users {
                app.serve_among(8, count / 4, |app, request| {
                    shape(app, request);
                    if SeededRng::new(seed + request.user, "broken")
                        .bits()
                        .is_multiple_of(4)
                    {
                        request.ms *= 3.0;
                        request.failed = true;
                        request.exception = Some("connection reset".to_owned());
                    }
                });
            }
        });
        shop.start_rollout("--stages 40:1h,100");
        shop.wait_until(|| !shop.incidents().is_empty());
        shop.story.wait(3 * SECOND);
        found = shop.incidents().pop();
    });
    found.unwrap()
}

const UNIFORM: [Harm; 3] = [
    |_, request| request.ms *= if request.route == CHECKOUT { 4.0 } else { 1.0 },
    |app, request| request.failed |= app.happens(0.3),
    |_, request| request.ms *= 2.0,
];

/// Each harm, and what the incident must say about it.
const REAL: [(Harm, &str); 4] = [
    (
        |app, request| request.failed |= country(request) == "FR" && app.happens(0.8),
        "concentrated in country=FR.",
    ),
    (
        |_, request| {
            if request.route == CHECKOUT && country(request) == "DE" {
                request.ms *= 4.0;
            }
        },
        "concentrated in country=DE.",
    ),
    (
        |app, request| {
            request.failed |= user_agent(request).contains("Firefox") && app.happens(0.6)
        },
        "concentrated in browser=firefox.",
    ),
    (
        |app, request| {
            if app.happens(0.25) {
                request.failed = true;
                request.exception = Some("no column".to_owned());
            }
        },
        "grew most is \"KeyError: no column\"",
    ),
];

/// The first seed can be set, to measure on seeds that nothing was tuned on.
fn seeds(quick: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let first: u64 = number("FEATUREOPS_SEED").unwrap_or(1);
    first..first + number("FEATUREOPS_DIAGNOSES").unwrap_or(featureops_testkit::count(quick, 400))
}

/// Whether a count is at most this share of the runs, within two standard errors.
fn is_within(count: usize, runs: usize, share: f64) -> bool {
    let expected = share * runs as f64;
    count as f64 <= expected + 2.0 * (expected * (1.0 - share)).sqrt()
}

#[test]
fn uniform_harm_has_no_segment_and_no_exception() {
    let seeds = seeds(4);
    let misled = seeds.clone().filter_map(|seed| {
        let incident = diagnosis(seed, seed % 4 == 0, UNIFORM[seed as usize % UNIFORM.len()]);
        let has_lead = !(incident.segments.is_empty() && incident.exceptions.is_empty());
        has_lead.then(|| format!("seed {seed}: {}", incident.summary))
    });
    let misled: Vec<String> = misled.collect();

    let runs = seeds.count();
    println!("{} of {runs} name a false lead: {misled:#?}", misled.len());
    assert!(is_within(misled.len(), runs, 0.05), "{misled:#?}");
}

#[test]
fn a_real_segment_or_exception_is_named() {
    let seeds = seeds(4);
    let missed = seeds.clone().filter_map(|seed| {
        let (harm, lead) = REAL[seed as usize % REAL.len()];
        let summary = diagnosis(seed, false, harm).summary;
        (!summary.contains(lead)).then(|| format!("seed {seed}, {lead} {summary}"))
    });
    let missed: Vec<String> = missed.collect();

    let runs = seeds.count();
    println!("{} of {runs} miss the lead: {missed:#?}", missed.len());
    assert!(is_within(missed.len(), runs, 0.1), "{missed:#?}");
}

#[test]
fn a_late_failure_of_the_only_route_has_one_figure_and_names_the_flags_change() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 30:1h,100");
        shop.story.wait(12 * SECOND);
        shop.traffic(|app| {
            app.serve(60, |app, request| {
                request.failed = request.is_on && app.happens(0.88)
            });
        });
        shop.wait_until(|| shop.is_undone());
        shop.story.wait(5 * SECOND);

        let incident = &shop.incidents()[0];
        let figure = incident.findings[0].value;
        let errors = incident.findings.iter().filter(|finding| {
            finding.rule.as_ref().unwrap().metric
                == incident.findings[0].rule.as_ref().unwrap().metric
        });
        assert!(errors.clone().count() > 1, "{incident:?}");
        assert!(
            errors.clone().all(|finding| finding.value == figure),
            "{incident:?}"
        );
        assert_says(&shop.run("incident show 1"), "flag f changed");
    });
}

#[test]
fn questions_name_a_failing_deploy_without_a_guardrail() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.warm_up();
        shop.application().version = 2;
        shop.story.wait(15 * SECOND);
        let healthy = shop.run("ask 'why did errors rise?'");
        assert!(!healthy.contains("likely cause"), "{healthy}");
        assert_says(&healthy, "web started to report version 2");

        shop.application().version = 3;
        shop.traffic(|app| {
            app.serve(60, |app, request| {
                request.failed = app.happens(0.3);
                request.exception = Some("no column".to_owned());
            });
        });
        shop.story.wait(8 * SECOND);
        assert_eq!(shop.incidents(), []);
        for question in ["why did errors rise?", "what changed in the last hour?"] {
            let answer = shop.run(&format!("ask '{question}'"));
            assert_says(&answer, "web started to report version 3");
            assert_says(&answer, "failed, against 0% for earlier versions");
            assert_says(&answer, "KeyError: no column");
            assert!(!answer.contains("version 2. "), "{answer}");
        }
    });
}

#[test]
fn a_deploy_is_not_blamed_for_an_outage_that_began_before_it() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.story.wait(30 * SECOND);
        // By chance, the outage may look a little worse after the deploy.
        shop.traffic(|app| {
            let rate = if app.version == 1 { 0.25 } else { 0.35 };
            app.serve(60, |app, request| request.failed = app.happens(rate));
        });
        shop.story.wait(6 * SECOND);
        shop.application().version = 2;
        shop.story.wait(8 * SECOND);

        let answer = shop.run("ask 'why did errors rise?'");
        assert_says(&answer, "web started to report version 2");
        assert!(!answer.contains("likely cause"), "{answer}");
    });
}
