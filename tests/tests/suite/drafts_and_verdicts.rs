//! Drafts, windows, phases and verdicts as the command line shows them.

use std::time::Duration;

use featureops_tests::line::Line;
use featureops_tests::site::Site;
use featureops_tests::{http, runtime};
use serde_json::{Value, json};

const CREATE: &str = "experiment create test --flag cart --arm off --arm on --established on --primary-metric purchase";

struct Shop<'a>(Line<'a>);

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

impl Shop<'_> {
    fn run(&self, command: &str) -> String {
        self.0.ends(0, &words(command))
    }

    fn says(&self, code: i32, text: &str, command: &str) {
        self.0.says(code, text, &words(command));
    }

    fn json(&self, command: &str) -> Value {
        self.0.json(0, &words(command))
    }

    async fn post(&self, method: &str, body: Value) -> (u16, String) {
        let path = format!("/featureops.v1.{method}");
        let headers = "content-type: application/json\r\n";
        let answer = http::request(
            self.0.0.port,
            "POST",
            &path,
            headers,
            body.to_string().as_bytes(),
        )
        .await
        .unwrap();
        (answer.status, answer.body)
    }

    /// Exposes 1,000 users to each arm, of whom `buyers` convert.
    async fn traffic(&self, buyers: [usize; 2]) {
        let mut exposures = Vec::new();
        let mut outcomes = Vec::new();
        for (variant, buyers) in ["off", "on"].into_iter().zip(buyers) {
            let unit = |user: usize| format!("{variant}-{user}");
            exposures.extend(
                (0..1_000).map(
                    |user| json!({"experiment": "test", "unit": unit(user), "variant": variant}),
                ),
            );

            outcomes.extend(
                (0..buyers)
                    .map(|user| json!({"metric": "purchase", "unit": unit(user), "value": 1})),
            );
        }

        for (method, body) in [
            (
                "FactService/ReportExposures",
                json!({"environment": "production", "exposures": exposures}),
            ),
            (
                "FactService/ReportOutcomes",
                json!({"environment": "production", "outcomes": outcomes}),
            ),
        ] {
            let (status, body) = self.post(method, body).await;
            assert_eq!(status, 200, "{body}");
        }
    }

    /// The ended experiment's effect in memory, once its summary is stored.
    async fn remembered(&self) -> Value {
        for _ in 0..300 {
            let effect = self.json("memory search")["matches"][0]["entry"]["effects"][0].clone();
            let summaries = self.json("experiment summary list");
            if !effect.is_null() && !summaries["summaries"][0].is_null() {
                return effect;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        panic!("no summary after a minute");
    }

    /// Wins and losses over all of memory.
    fn record(&self) -> [u64; 2] {
        let stats = self.json("memory stats");
        ["wins", "losses"].map(|field| stats["overall"][field].as_u64().unwrap_or(0))
    }
}

fn with_shop(test: impl AsyncFnOnce(&Shop<'_>)) {
    runtime().block_on(async {
        let site = Site::new();
        let _node = site.start().await.unwrap_or_else(|ended| panic!("start: {ended}"));
        let shop = Shop(Line(&site));
        shop.run(
            "flag set cart --type boolean --variant on=true --variant off=false --default off --safe off",
        );
        shop.run("metric set purchase --kind proportion");
        test(&shop).await;
    });
}

#[test]
fn an_edit_changes_only_what_is_given() {
    with_shop(async |shop| {
        shop.run("metric set errors --kind proportion --direction lower");
        let mut expected = shop.json(&format!(
            "{CREATE} --policy tree --attribute plan --guardrail errors:limit=9% --min-duration 3d"
        ));
        let edited = shop.json("experiment edit test --hypothesis faster");
        expected["hypothesis"] = json!("faster");
        expected["etag"] = edited["etag"].clone();
        assert_eq!(edited, expected);

        let fixed = shop.json("experiment edit test --policy fixed --clear guardrail");
        assert_eq!(
            fixed["arms"].as_array().unwrap()[..],
            expected["arms"].as_array().unwrap()[..2]
        );

        assert!(
            fixed["guardrails"][0].is_null() && fixed["bandit"].is_null(),
            "{fixed}"
        );

        assert_eq!(fixed["minDurationSeconds"], expected["minDurationSeconds"]);

        let file = shop.0.file("draft.json", &edited.to_string());
        assert_eq!(
            shop.0
                .json(0, &["experiment", "edit", "test", "--file", &file])["arms"],
            edited["arms"]
        );

        shop.says(
            5,
            "etag",
            "experiment edit test --hypothesis late --etag e1",
        );
    });
}

#[test]
fn only_a_draft_is_edited_or_discarded() {
    with_shop(async |shop| {
        shop.run(CREATE);
        shop.says(0, "would discard", "experiment discard test --dry-run");
        shop.says(0, "discarded draft test", "experiment discard test");
        shop.says(3, "test", "experiment get test");
        shop.run(CREATE);
        shop.run("experiment start test");
        shop.says(
            4,
            "test is running; only a draft can be edited",
            "experiment edit test --hypothesis late",
        );
        shop.says(
            4,
            "only a draft can be discarded",
            "experiment discard test",
        );
    });
}

#[test]
fn a_window_can_be_as_long_as_the_experiment() {
    with_shop(async |shop| {
        let metric = shop.json("metric set purchase --kind proportion --window experiment");
        assert_eq!(metric["wholeExperimentWindow"], true);
        shop.0.ends(
            0,
            &[
                "metric",
                "set",
                "purchase",
                "--file",
                &shop.0.file("metric.json", &metric.to_string()),
            ],
        );

        shop.says(
            0,
            "experiment: from the first exposure",
            "metric get purchase",
        );

        shop.says(0, " experiment", "metric list");
        shop.run(&format!("{CREATE} --min-duration 14d"));
        shop.says(
            0,
            "waits for the minimum duration of 14d",
            "experiment check test",
        );
    });
}

#[test]
fn new_weights_start_a_phase_unless_they_are_for_new_users() {
    with_shop(async |shop| {
        shop.run(&format!("{CREATE} --policy fixed"));
        shop.run("experiment start test");
        shop.traffic([100, 200]).await;
        shop.says(
            0,
            "The phase continues",
            "experiment set-allocation test off=40% on=60% --new-users-only",
        );

        assert!(
            shop.run("experiment status test")
                .contains("2,000 exposed users")
        );

        let moved = shop.run("experiment set-allocation test off=30% on=70%");
        assert!(
            moved.contains("starts a new phase") && moved.contains("--new-users-only"),
            "{moved}"
        );

        for command in ["experiment status test", "experiment analyze test"] {
            let page = shop.run(command);
            assert!(
                page.contains("new weights  2,000  on") && page.contains("early result"),
                "{page}"
            );
        }

        shop.run("trip cart --reason drill");
        shop.says(0, "starts a new phase", "resume cart --reason over");
    });
}

#[test]
fn an_early_reading_is_labelled_and_is_no_win_in_memory() {
    with_shop(async |shop| {
        shop.run(&format!("{CREATE} --policy fixed"));
        shop.run("experiment start test");
        shop.traffic([100, 200]).await;
        let status = shop.json("experiment status test");
        for command in ["experiment status test", "experiment analyze test"] {
            let page = shop.run(command);
            assert_eq!(
                page.matches(status["followUp"]["text"].as_str().unwrap())
                    .count(),
                1,
                "{page}"
            );

            let [lower, upper] = ["relativeLower", "relativeUpper"]
                .map(|end| status["contrasts"][0][end].as_f64().unwrap());
            let interval = format!("{:+.1}% to {:+.0}%", 100.0 * lower, 100.0 * upper);
            let row = page
                .lines()
                .find(|line| line.starts_with("purchase  on"))
                .expect(&page);

            assert!(
                lower > 0.0 && row.contains(&interval) && row.ends_with("early result"),
                "{page}"
            );

            assert!(
                page.contains("Result: early result") && !page.contains("significant"),
                "{page}"
            );
        }

        shop.says(
            0,
            "warning: shipping on: early result",
            "experiment stop test --ship on",
        );

        assert_eq!(shop.remembered().await["early"], true);
        shop.says(0, "on: early result", "experiment summary list");
        assert_eq!(shop.record(), [0, 0]);
    });
}

#[test]
fn a_mixed_result_reads_the_same_everywhere_and_is_no_win_in_memory() {
    with_shop(async |shop| {
        shop.run(
            "experiment run cart --name test --metric purchase --secondary refund:lower --min-duration 0s",
        );
        shop.traffic([100, 200]).await;
        let refunds = |variant: &'static str, users| {
            (0..users)
                .map(move |user| json!({"metric": "refund", "unit": format!("{variant}-{user}")}))
        };

        shop.report(refunds("off", 20).chain(refunds("on", 100)).collect())
            .await;
        let result = shop.json("experiment status test")["result"].clone();
        let headline = result["headline"].as_str().unwrap();
        assert!(
            result["reading"] == "MIXED" && headline.contains("refund changes by +400%"),
            "{result}"
        );

        for command in ["experiment status test", "experiment analyze test"] {
            let page = shop.run(command);
            assert_eq!(page.matches(headline).count(), 1, "{page}");
            assert!(
                page.contains("Result: mixed result")
                    && page.contains("10.00%  100 of 1,000 users"),
                "{page}"
            );
        }

        shop.0
            .says(0, headline, &["ask", "is test significant yet?"]);
        shop.says(
            0,
            "CONFIDENCE INTERVAL",
            "experiment analyze test --method fixed",
        );

        shop.says(
            0,
            &format!("shipping on: mixed result\n  {headline}"),
            "experiment stop test --ship on",
        );

        assert_eq!(shop.remembered().await["verdict"], "mixed");
        assert_eq!(shop.record(), [0, 0]);
        shop.says(0, headline, "experiment summary get test");
        shop.says(0, "on: mixed result", "experiment summary list");
    });
}

#[test]
fn memory_keeps_the_stored_verdict_and_interval() {
    with_shop(async |shop| {
        shop.run(&format!("{CREATE} --policy fixed --min-duration 0s"));
        shop.run("experiment start test");

        // A loss by a fixed-horizon test (z = -2.3), but not by the sequential one.
        shop.traffic([200, 160]).await;
        shop.run("experiment stop test");
        let effect = shop.remembered().await;
        let summary = shop.json("experiment summary get test");
        let stored = &summary["analysis"]["results"][0]["relative"];
        assert_eq!(effect["verdict"], "iterate");
        let pooled = &shop.json("memory stats")["overall"]["improvement"];
        for field in ["estimate", "lower", "upper"] {
            assert_eq!(
                [&effect["measured"][field], &pooled[field]],
                [&stored[field]; 2],
                "{field}"
            );
        }

        assert_eq!(shop.record(), [0, 0]);

        let forged = json!({"id": "old", "effects": [{"lift": 0.1, "standardError": 0.5, "verdict": "ship"}]});
        let import =
            json!({"name": "environments/production/memory-imports/old", "entries": [forged]});
        let (status, body) = shop.post("MemoryService/ImportMemory", import).await;
        assert!(
            status == 400 && body.contains("only for experiments that ran here"),
            "{status} {body}"
        );
    });
}

impl Shop<'_> {
    /// Each user's OFREP answer.
    async fn evaluate(&self, users: usize) -> Vec<Value> {
        let mut answers = Vec::new();
        for user in 0..users {
            let body = json!({"context": {"targetingKey": format!("visitor-{user}")}}).to_string();
            let path = "/ofrep/v1/evaluate/flags/cart";
            let headers = "content-type: application/json\r\n";
            let answer = http::request(self.0.0.port, "POST", path, headers, body.as_bytes())
                .await
                .unwrap();
            answers.push(serde_json::from_str(&answer.body).unwrap());
        }
        answers
    }

    async fn report(&self, outcomes: Vec<Value>) {
        let body = json!({"environment": "production", "outcomes": outcomes});
        let (status, body) = self.post("FactService/ReportOutcomes", body).await;
        assert_eq!(status, 200, "{body}");
    }
}

#[test]
fn a_second_experiment_is_independent_of_the_first_and_of_a_split() {
    with_shop(async |shop| {
        shop.0.ends(
            0,
            &[
                "flag",
                "set",
                "cart",
                "--update",
                "--rule",
                "always -> split off=50%,on=50%",
            ],
        );

        let mut rounds = vec![shop.evaluate(400).await];
        shop.run(
            "flag set cart --type boolean --variant on=true --variant off=false --default off --safe off --yes",
        );
        for key in ["test", "again"] {
            shop.run(&format!("{} --policy fixed", CREATE.replace("test", key)));
            shop.run(&format!("experiment start {key}"));
            rounds.push(shop.evaluate(400).await);
            shop.run(&format!("experiment stop {key}"));
        }

        for (first, second) in [(0, 1), (0, 2), (1, 2)] {
            let pairs = rounds[first].iter().zip(&rounds[second]);
            let same = pairs
                .filter(|(first, second)| first["variant"] == second["variant"])
                .count();
            assert!(
                (160..240).contains(&same),
                "{same} of 400 in rounds {first} and {second}"
            );
        }
    });
}

#[test]
fn buyers_of_one_variant_who_sign_in_block_the_verdict() {
    with_shop(async |shop| {
        shop.run(&format!("{CREATE} --policy fixed --min-duration 0s"));
        shop.run("experiment start test");
        let answers = shop.evaluate(600).await;
        let purchase = |(user, answer): (usize, &Value)| {
            let kind = if answer["variant"] == "on" && user % 4 == 0 {
                "account"
            } else {
                "visitor"
            };

            json!({"metric": "purchase", "unit": format!("{kind}-{user}"), "receipt": answer["metadata"]["featureopsReceipt"]})
        };

        shop.report(
            answers
                .iter()
                .enumerate()
                .step_by(2)
                .map(purchase)
                .collect(),
        )
        .await;

        shop.says(0, "another user key", "experiment status test");
        assert_eq!(
            shop.json("experiment status test")["decisions"][0]["verdict"],
            "blocked"
        );
    });
}

#[test]
fn late_events_that_reverse_a_shipped_result_open_one_incident() {
    with_shop(async |shop| {
        shop.run("telemetry configure --period 1s");
        shop.run(&format!("{CREATE} --policy fixed --min-duration 0s"));
        shop.run("experiment start test");
        shop.traffic([100, 200]).await;
        let before_the_end = shop.json("experiment status test")["logTime"].clone();
        shop.run("experiment stop test --ship on");
        let purchase = |user: usize| json!({"metric": "purchase", "unit": format!("off-{user}")});
        shop.report((400..800).map(purchase).collect()).await;
        assert_eq!(
            shop.json("experiment status test")["decisions"][0]["verdict"],
            "ship"
        );

        let late = (100..400).map(purchase).map(|mut event| {
            event["eventTime"] = before_the_end.clone();
            event
        });

        shop.report(late.collect()).await;
        for _ in 0..300 {
            if !shop.json("incident list")["incidents"][0].is_null() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }

        // The leader looks again every second.
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(
            shop.json("incident list")["incidents"]
                .as_array()
                .map(Vec::len),
            Some(1)
        );

        shop.says(0, "flag set cart --update --default off", "incident show 1");
    });
}

#[test]
fn a_proposal_that_the_data_have_turned_against_cannot_be_approved() {
    with_shop(async |shop| {
        shop.run(&format!("{CREATE} --policy fixed --min-duration 0s"));
        shop.run("experiment start test");
        shop.traffic([100, 200]).await;
        let mut proposal = Value::Null;
        for _ in 0..300 {
            proposal = shop.json("decision list")["decisions"][0].clone();
            if !proposal.is_null() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }

        let number = proposal["name"]
            .as_str()
            .expect("a proposal")
            .rsplit('/')
            .next()
            .unwrap();

        shop.run(&format!("decision approve {number} --dry-run"));
        shop.report(
            (100..400)
                .map(|user| json!({"metric": "purchase", "unit": format!("off-{user}")}))
                .collect(),
        )
        .await;

        shop.says(4, "'on' is worse", &format!("decision approve {number}"));
        assert_eq!(shop.json("flag get cart")["defaultVariant"], "off");
    });
}

#[test]
fn a_latency_that_users_fail_to_report_does_not_win() {
    for reporting in [0, 400] {
        with_shop(async |shop| {
            shop.run("metric set load --kind mean --direction lower");
            shop.run(&format!(
                "{} --policy fixed --min-duration 0s",
                CREATE.replace("purchase", "load")
            ));

            shop.run("experiment start test");
            shop.traffic([1, 1]).await;
            let load = |variant: &str, user: usize, ms: usize| json!({"metric": "load", "unit": format!("{variant}-{user}"), "value": ms + user % 50});
            let control = (0..1_000).map(|user| load("off", user, 300));
            shop.report(
                control
                    .chain((0..reporting).map(|user| load("on", user, 420)))
                    .collect(),
            )
            .await;

            shop.says(
                0,
                "Result: blocked\nThe data cannot be trusted. load adds up each user's values",
                "experiment analyze test",
            );
        });
    }
}

#[test]
fn a_silent_guardrail_is_named() {
    with_shop(async |shop| {
        shop.run("metric set refund --kind proportion --direction lower");
        shop.run(&format!(
            "{CREATE} --policy fixed --min-duration 0s --guardrail refund"
        ));
        shop.run("experiment start test");
        shop.traffic([100, 200]).await;
        let page = shop
            .run("experiment analyze test")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        assert!(
            page.contains("guardrail refund has had no events"),
            "{page}"
        );
        assert!(!page.contains("all guardrails pass"), "{page}");
    });
}

#[test]
fn a_guardrail_with_a_longer_window_is_named() {
    with_shop(async |shop| {
        shop.run("metric set refund --kind proportion --direction lower --window 20d");
        shop.run(&format!(
            "{CREATE} --policy fixed --min-duration 0s --guardrail refund"
        ));
        shop.run("experiment start test");
        shop.traffic([100, 200]).await;
        let page = shop
            .run("experiment analyze test")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        assert!(
            page.contains("have not completed the longer window of refund"),
            "{page}"
        );
        assert!(!page.contains("all guardrails pass"), "{page}");
    });
}

#[test]
fn memory_keeps_the_result_of_a_variant_that_was_turned_off() {
    with_shop(async |shop| {
        shop.run(&format!("{CREATE} --policy fixed --min-duration 0s"));
        shop.run("experiment start test");
        shop.traffic([200, 100]).await;
        shop.run("experiment set-allocation test off=100% on=0%");
        shop.run("experiment stop test");
        let effect = shop.remembered().await;
        assert_eq!(effect["verdict"], "kill");
        assert!(
            (effect["lift"].as_f64().unwrap() + 0.5).abs() < 1e-6,
            "{effect}"
        );
    });
}
