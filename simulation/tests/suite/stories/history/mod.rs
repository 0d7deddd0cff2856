//! Questions about a company's experiments get the naive count, in `ask`, MCP, the console and the command line.

mod company;
mod questions;
mod sheets;

use featureops_simulation::story::{DAY, Person, SECOND, Story};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use self::company::Past;
use self::questions::Question;
use super::matrix::doors::browser::Browser;
use super::matrix::doors::mcp::post;
use super::rollouts::endpoints::Receiver;
use super::{assert_says, generated, unwrapped};

const QUESTIONS: usize = 40;

fn start_mcp(story: &Story, person: &Person<'_>) -> String {
    let stderr = person.start("mcp --http 127.0.0.1:0");
    story.jump(SECOND / 10);
    story.wait_until(10 * SECOND, || stderr.text().contains("/mcp"));

    let text = stderr.text();
    let (_, url) = text.split_once("http://").unwrap();
    url.split_once("/mcp").unwrap().0.to_owned()
}

fn find_by_mcp(story: &Story, address: &str, person: &Person<'_>, arguments: &Value) -> Value {
    let params = json!({"name": "find_experiments", "arguments": arguments});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let response = story.block_on(post(address, person.secret().unwrap(), &call.to_string()));

    let reply: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_ne!(reply["result"]["isError"], true, "{arguments}: {reply}");
    reply["result"]["structuredContent"].clone()
}

/// What one place answered.
struct Answer {
    total: usize,
    text: String,
    /// The most experiments that it lists.
    room: usize,
}

impl Answer {
    fn of_json(found: &Value) -> Self {
        let total = found["total"].as_u64().unwrap_or(0) as usize;
        let omitted = found["omitted"].as_u64().unwrap_or(0) as usize;
        assert_eq!(omitted, total.saturating_sub(20), "{found}");

        Self {
            total,
            text: found["experiments"].to_string(),
            room: 20,
        }
    }

    /// The total is the number before the word "experiment".
    fn of_text(text: &str, room: usize) -> Self {
        let text = unwrapped(text);
        let words: Vec<&str> = text.split(' ').collect();
        let total = words.windows(2).find_map(|pair| {
            pair[0]
                .parse()
                .ok()
                .filter(|_| pair[1].starts_with("experiment") || pair[1] == "stopped")
        });

        Self {
            total: total.unwrap_or(0),
            text,
            room,
        }
    }

    /// What is wrong with it, if anything.
    fn fault(&self, all: &[Past], expected: &[&Past], is_ranked: bool) -> Option<String> {
        let mut listed: Vec<&Past> = all
            .iter()
            .filter(|past| self.text.contains(&past.id))
            .collect();
        listed.sort_by_key(|past| self.text.find(&past.id));

        let is_expected = |past: &&Past| expected.iter().any(|wanted| wanted.id == past.id);
        let lifts: Vec<f64> = listed.iter().filter_map(|past| past.improvement).collect();
        let mut best: Vec<f64> = expected
            .iter()
            .filter_map(|past| past.improvement)
            .collect();
        best.sort_by(|a, b| b.total_cmp(a));

        let is_right = self.total == expected.len()
            && listed.len() == expected.len().min(self.room)
            && listed.iter().all(is_expected)
            && (!is_ranked || best.starts_with(&lifts));

        let ids = Vec::from_iter(expected.iter().map(|past| &past.id));
        (!is_right).then(|| format!("expected {ids:?}, got {}: {:.900}", self.total, self.text))
    }
}

#[test]
fn generated_questions_get_the_naive_count_everywhere() {
    for seed in generated::seeds(1) {
        Story::play(seed, |story| {
            let mut rng = StdRng::seed_from_u64(seed);
            let admin = story.operator().invite("admin", "--role admin");
            let address = start_mcp(story, &admin);
            let all = company::play(story, &admin, &mut rng);
            let mut browser = Browser::sign_in(story, &admin);

            let mut faults = Vec::new();
            for _ in 0..QUESTIONS {
                let question = Question::draw(&mut rng, story.now_ms() / 1_000);
                let expected: Vec<&Past> =
                    all.iter().filter(|past| question.selects(past)).collect();
                let mut ended = expected.clone();
                ended.retain(|past| past.end.is_some());

                let sentence = question.sentence(&mut rng);
                let said = admin.run(&format!("ask '{sentence}' --plan-only"));
                faults.extend(
                    said.contains("Words not used")
                        .then(|| format!("{sentence}: {said:.200}")),
                );

                let by_mcp = find_by_mcp(story, &address, &admin, &question.arguments());
                let page = browser.read(&format!("memory?{}", question.form()));
                let answers = [
                    ("ask", Answer::of_text(&said, 20), &expected),
                    (
                        "command",
                        Answer::of_json(&admin.json(&question.command())),
                        &expected,
                    ),
                    ("MCP", Answer::of_json(&by_mcp), &expected),
                    ("console", Answer::of_text(&page, 30), &ended),
                ];

                for (place, answer, expected) in answers {
                    let fault = answer.fault(&all, expected, question.is_ranked);
                    faults.extend(fault.map(|fault| format!("{place}, {sentence}: {fault}")));
                }
            }

            assert!(
                faults.is_empty(),
                "FEATUREOPS_SEED={seed}\n{}",
                faults.join("\n\n")
            );
        });
    }
}

#[test]
fn a_runner_up_is_a_win_and_a_reverted_ship_is_no_ship() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("metric set purchase --kind proportion --direction higher");
        admin.run("flag create banner --variant plain=a --variant bold=b --variant video=c");
        admin.run("experiment run banner --metric purchase");
        company::visit(story, &admin, "banner", |metric, variant| {
            match (metric, variant) {
                ("purchase", "video") => 9,
                ("purchase", "bold") => 6,
                _ => 2,
            }
        });
        story.skip(9 * DAY);

        let promotion = || {
            let decisions = admin.json("decision list")["decisions"].clone();
            let mut all = decisions.as_array()?.iter();
            let found = all.find(|decision| {
                decision["action"] == "PROMOTE" && decision["status"] == "PROPOSED"
            })?;
            Some(found["name"].as_str()?.rsplit('/').next()?.to_owned())
        };
        story.wait_until(60 * SECOND, || promotion().is_some());
        let decision = promotion().unwrap();

        admin.run(&format!("decision approve {decision}"));
        assert_says(
            &admin.run("ask 'Which tests did we ship?'"),
            "it shipped video",
        );
        story.wait(10 * SECOND);
        assert_says(
            &admin.run("memory search banner"),
            "2 of these 2 results were significant wins",
        );

        let mut browser = Browser::sign_in(story, &admin);
        let page = browser.read("memory");
        assert!(page.matches("Better").count() == 2, "{page}");

        admin.run(&format!("decision revert {decision}"));
        assert_says(
            &admin.run("ask 'How many tests did we ship?'"),
            "0 experiments",
        );
        assert_says(&admin.run("experiment find --not-shipped"), "banner-test");
        for line in [
            "memory similar banner",
            "experiment summary get banner-test",
        ] {
            let found = admin.json(line).to_string();
            assert!(
                found.contains("banner-test") && !found.contains(r#""shippedVariant":"video""#),
                "{line}"
            );
        }
    });
}

#[test]
fn a_winner_that_got_all_traffic_before_its_ship_has_one_result() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("metric set purchase --kind proportion --direction higher");
        admin.run("flag create banner");
        admin.run("experiment run banner --metric purchase");
        company::visit(story, &admin, "banner", |metric, variant| {
            match (metric, variant) {
                ("purchase", "on") => 9,
                _ => 2,
            }
        });
        story.skip(9 * DAY);
        let users = |admin: &Person<'_>| {
            admin.json("experiment find banner")["experiments"][0]["users"].clone()
        };
        let compared = users(&admin);

        admin.run("experiment set-allocation banner-test off=0% on=100%");
        story.wait(10 * SECOND);
        assert_says(&admin.run("experiment list"), "on: early result");
        let chat = Receiver::start(story);
        admin.run(&format!(
            "webhook create chat --url {}/ --event experiment.stop",
            chat.url
        ));
        admin.run("experiment stop banner-test --ship on");
        story.wait(10 * SECOND);

        assert_eq!(users(&admin), compared);
        assert_says(&admin.run("experiment list"), "on: better");
        let mut browser = Browser::sign_in(story, &admin);
        assert_says(&browser.read("experiments?outcome=1"), "Better");
        assert!(!browser.read("").contains("did not show"));
        for said in [
            admin.run("experiment status banner-test"),
            admin.run("experiment analyze banner-test"),
            admin.run("ask 'How is banner-test doing?'"),
            browser.read("experiments/banner-test"),
        ] {
            assert_says(&said, "result is that of phase 1");
        }

        for outcome in [
            &admin.json("experiment status banner-test")["outcome"],
            &admin.json("experiment analyze banner-test")["outcome"],
            &admin.json("experiment summary get banner-test")["analysis"]["outcome"],
        ] {
            assert_eq!(outcome["users"], compared);
            assert_eq!(outcome["reading"], "BETTER");
            assert_eq!(outcome["shippedVariant"], "on");
        }
        story.wait_until(60 * SECOND, || !chat.events().is_empty());
        assert_eq!(chat.events()[0]["data"]["result"]["reading"], "BETTER");
        assert_says(&browser.read("activity/all"), "To 0%, 100%");
    });
}

#[test]
fn a_row_shows_the_loser_that_a_filter_found() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("metric set purchase --kind proportion --direction higher");
        admin.run("flag create banner --variant plain=a --variant bold=b --variant video=c");
        admin.run("experiment run banner --metric purchase");
        company::visit(story, &admin, "banner", |metric, variant| {
            match (metric, variant) {
                ("purchase", "video") => 9,
                ("purchase", "plain") => 5,
                _ => 1,
            }
        });
        story.skip(9 * DAY);

        let lost = Browser::sign_in(story, &admin).read("experiments?outcome=2");
        for expected in ["banner-test", "Better", "Worse"] {
            assert_says(&lost, expected);
        }
    });
}

#[test]
fn a_loser_that_lost_its_traffic_stays_a_loser() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("metric set purchase --kind proportion --direction higher");
        admin.run("flag create banner --variant plain=a --variant bold=b --variant video=c");
        admin.run("experiment run banner --metric purchase");
        let tenths = |_: &str, variant: &str| if variant == "bold" { 1 } else { 6 };
        company::visit(story, &admin, "banner", tenths);
        story.skip(9 * DAY);
        admin.run("experiment set-allocation banner-test plain=50% bold=0% video=50%");
        story.wait(10 * SECOND);
        company::visit(story, &admin, "banner", tenths);
        story.skip(9 * DAY);
        admin.run("experiment stop banner-test");
        story.wait(10 * SECOND);

        assert_says(&admin.run("experiment find --outcome lost"), "bold: worse");
        let lost = Browser::sign_in(story, &admin).read("experiments?outcome=2");
        assert_says(&lost, "banner-test");
        assert!(!lost.contains("Early result bold"), "{lost}");
    });
}

#[test]
fn a_winner_that_got_all_traffic_keeps_its_side_metrics() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("metric set purchase --kind proportion --direction higher");
        admin.run("metric set refund --kind proportion --direction lower");
        admin.run("flag create banner");
        admin.run("experiment run banner --metric purchase --secondary refund");
        company::visit(story, &admin, "banner", |metric, variant| {
            match (metric, variant) {
                ("purchase", "on") | ("refund", "off") => 8,
                _ => 2,
            }
        });
        story.skip(9 * DAY);
        admin.run("experiment set-allocation banner-test off=0% on=100%");
        story.wait(10 * SECOND);
        admin.run("experiment stop banner-test --ship on");
        story.wait(10 * SECOND);

        let found = admin.run("experiment find --metric refund --outcome won");
        assert_says(&found, "better on refund");
    });
}

#[test]
fn a_thinned_experiment_has_one_number_of_users() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("flag create banner");
        admin.run("experiment run banner --metric purchase");
        company::visit(story, &admin, "banner", |_, _| 3);
        story.skip(DAY);
        admin.run("budget set --experiment-units 256 --thin");
        story.wait(10 * SECOND);

        let status = admin.run("experiment status banner-test");
        assert_says(&status, "dropped at the budget limit");
        assert_says(&status, "600 exposed users");
        assert_says(&admin.run("ask 'How is banner-test doing?'"), "Users: 600");
        assert_says(
            &admin.run("ask 'Which tests had the most users?'"),
            "600 users",
        );
    });
}

#[test]
fn a_token_for_one_flag_counts_only_its_experiments() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        for flag in ["cart", "secret"] {
            admin.run(&format!("flag create {flag}"));
            admin.run(&format!("experiment run {flag} --metric {flag}-used"));
        }
        admin.run(&format!(
            "memory import {}",
            story.file("old.csv", "Test,Lift,SE\nsecret plan,9%,2%\n")
        ));
        assert_eq!(admin.json("experiment find")["total"], 3);

        let reader = admin.invite("reader", "--role view --flags cart");
        assert_eq!(reader.json("experiment find")["total"], 1);

        let misspelt = reader.run("experiment find --metric cart-usd");
        assert_says(
            &misspelt,
            "No experiment measures the metric \"cart-usd\". Did you mean cart-used?",
        );
    });
}

#[test]
fn the_holdout_of_a_campaign_is_no_losing_variant() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("metric set purchase --kind proportion --window 1m");
        admin.run("flag create offer --variant coupon=A --variant gift=B --variant wrap=C");
        admin.run(
            "campaign create offer --primary-metric purchase --no-generation --idea gift --holdout 20% --min-duration 1m",
        );
        story.wait(10 * SECOND);
        admin.run("experiment stop offer-round-1 --ship gift");
        story.wait(10 * SECOND);
        admin.run("campaign resume offer --idea wrap");
        story.wait(10 * SECOND);
        company::visit(story, &admin, "offer", |_, variant| match variant {
            "coupon" => 1,
            _ => 8,
        });
        story.wait(150 * SECOND);

        let status = admin.run("experiment status offer-round-2");
        assert_says(&status, "'coupon' is worse than 'gift'");
        let lost = admin.run("experiment find --outcome lost");
        assert!(!lost.contains("offer-round-2"), "{lost}");
        assert_says(
            &admin.run("ask 'Which tests were inconclusive?'"),
            "offer-round-2",
        );
    });
}

#[test]
fn a_ship_is_judged_by_the_last_phase_with_a_comparison() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("metric set purchase --kind proportion --direction higher");
        admin.run("flag create banner");
        admin.run("experiment run banner --metric purchase");
        company::visit(story, &admin, "banner", |metric, variant| {
            match (metric, variant) {
                ("purchase", "off") => 9,
                _ => 2,
            }
        });
        story.skip(9 * DAY);
        admin.run("experiment set-allocation banner-test off=0% on=100%");
        story.wait(10 * SECOND);

        let mut browser = Browser::sign_in(story, &admin);
        assert_says(
            &browser.read("experiments/banner-test"),
            "result is that of phase 1",
        );
        let shipped = admin.attempt("experiment stop banner-test --ship on");
        assert_says(&shipped.stderr, "shipping on: worse");
    });
}
