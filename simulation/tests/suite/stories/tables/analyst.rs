//! An analyst's jobs on loaded tables, each from the load to the answer.

use featureops_core::access::caller;
use featureops_core::definition;
use featureops_proto::log::CreateExperiment;
use featureops_proto::log::entry::Command;
use featureops_proto::log::reply::Result as Reply;
use featureops_proto::timestamp;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{self, ExperimentResult};
use featureops_simulation::story::{HOUR, MINUTE, SECOND, Story};

use super::{DAY_MS, HOUR_MS, csv, status, totals};
use crate::stories::{assert_says, unwrapped};

/// Users with odd ids have the variant.
struct Test<'a> {
    story: &'a Story,
    /// By user.
    exposed_ms: Vec<i64>,
}

fn midnight_ms(story: &Story, days_ago: i64) -> i64 {
    (story.now_ms() / DAY_MS - days_ago) * DAY_MS
}

fn date(story: &Story, days_ago: i64) -> String {
    timestamp(midnight_ms(story, days_ago)).to_string()[..10].to_owned()
}

/// Whether the user is among so many of every 20 in their variant.
fn is_among(user: usize, of_twenty: [usize; 2]) -> bool {
    user / 2 % 20 < of_twenty[user % 2]
}

impl<'a> Test<'a> {
    /// 200 users come on each of ten days.
    fn begun(story: &'a Story, days_ago: i64) -> Self {
        let time_ms = |user| midnight_ms(story, days_ago) + user * DAY_MS / 200;
        Self {
            story,
            exposed_ms: (0..2_000).map(time_ms).collect(),
        }
    }

    fn run(&self, line: &str) -> String {
        unwrapped(&self.story.operator().run(line))
    }

    fn result(&self) -> ExperimentResult {
        status(self.story).result.unwrap()
    }

    fn load_exposures(&self, options: &str) {
        self.load_exposures_of("test", options);
    }

    /// Creates the experiment as earlier releases did, which took a guardrail without a direction.
    fn store_with_guardrail(&self, options: &str, guardrail: &str) {
        self.load_exposures_of("template", options);
        let host = self.story.host();
        let template = host
            .replica
            .read(|state| state.experiment("production", "template"));

        let experiment = v1::Experiment {
            name: "environments/production/experiments/test".to_owned(),
            guardrails: vec![v1::Guardrail {
                metric: guardrail.to_owned(),
                ..Default::default()
            }],
            ..definition::experiment(template.unwrap())
        };
        let author = v1::Principal {
            kind: v1::principal::Kind::Human.into(),
            id: "local".to_owned(),
            verified: false,
        };

        let create = CreateExperiment {
            experiment: Some(experiment),
        };
        let entry = caller::entry(author, Command::CreateExperiment(create));
        let (_, reply) = self.story.block_on(host.replica.propose(&entry)).unwrap();
        assert!(matches!(reply.result, Some(Reply::Done(_))), "{reply:?}");
        self.story.wait(SECOND);
    }

    fn load_exposures_of(&self, experiment: &str, options: &str) {
        let row = |(user, time_ms): (usize, &i64)| {
            let variant = ["off", "on"][user % 2];
            let is_tester = if user % 200 < 40 { "Y" } else { "n" };
            let store = ["=1+1", "\"a;b, \"\"c\"\"\""][user / 40 % 2];
            format!(
                "{user},{},{variant},{is_tester},{store}",
                timestamp(*time_ms)
            )
        };
        let file = csv(
            self.story,
            "user_id,time,variant,tester,store",
            self.exposed_ms.iter().enumerate().map(row),
        );

        self.run(&format!(
            "exposure load {file} --experiment {experiment} --dimension tester --dimension store {options}"
        ));
    }

    /// `events` gives a user's events, each as the time since the exposure and an amount.
    fn table<I: IntoIterator<Item = (i64, u32)>>(&self, events: impl Fn(usize) -> I) -> String {
        let mut rows = Vec::new();
        for (user, exposed_ms) in self.exposed_ms.iter().enumerate() {
            for (delay_ms, total) in events(user) {
                rows.push(format!(
                    "{user}-{delay_ms},{user},{},{total}",
                    timestamp(exposed_ms + delay_ms)
                ));
            }
        }

        csv(self.story, "id,user_id,time,total", rows)
    }

    fn replace(&self, event: &str, file: &str) {
        let from = timestamp(self.exposed_ms[0]);
        self.run(&format!(
            "event load {file} --event {event} --replace --from {from} --until now --settles 1m"
        ));
    }

    fn load_conversions(&self, event: &str, of_twenty: [usize; 2]) {
        self.run(&format!("metric set {event} --event {event}"));
        self.replace(
            event,
            &self.table(|user| is_among(user, of_twenty).then_some((10_000, 1))),
        );
    }
}

#[test]
fn sixty_day_revenue_and_a_renewal_rate_equal_the_table_also_after_a_correction() {
    Story::play(1, |story| {
        let test = Test::begun(story, 80);
        let payments = |renewing: [usize; 2], price: u32| {
            test.table(|user| {
                let months = if is_among(user, renewing) { 3 } else { 1 };
                (0..months).map(move |month| (HOUR_MS + month * 31 * DAY_MS, price))
            })
        };
        let renewals = || {
            Vec::from_iter(
                test.result().metrics[1]
                    .cells
                    .iter()
                    .map(|cell| cell.mean()),
            )
        };

        test.run("metric set revenue --event payment --value total --window 60d");
        test.run("metric set renewal --event payment --window-start 28d --window 35d");
        test.replace("payment", &payments([8, 12], 10));
        test.load_exposures("--metric revenue --secondary renewal");

        // The third payment comes on day 62.
        assert_eq!(totals(story), [14_000.0, 16_000.0]);
        assert_eq!(renewals(), [0.4, 0.6]);

        test.replace("payment", &payments([9, 12], 11));
        assert_eq!(totals(story), [15_950.0, 17_600.0]);
        assert_eq!(renewals(), [0.45, 0.6]);
    });
}

#[test]
fn a_window_of_half_a_year_needs_a_longer_history_and_says_when_it_is_complete() {
    Story::play(1, |story| {
        let test = Test::begun(story, 20);
        let define = "metric set stays --event stays --window 180d";
        let refusal = unwrapped(&story.operator().attempt(define).stderr);
        assert_says(&refusal, "featureops history set --on --retention 270d");

        test.run("history set --on --retention 270d");
        test.run(define);
        test.replace("stays", &test.table(|_| Some((HOUR_MS, 1))));
        test.load_exposures("--metric stays");

        assert_eq!(test.result().reading(), Reading::Early);
        assert_says(
            &test.run("experiment analyze test"),
            &format!("180-day window of stays on {}", date(story, 20 - 180)),
        );
    });
}

#[test]
fn a_stored_guardrail_without_a_direction_holds_the_verdict_until_it_has_one() {
    for (direction, reading) in [("lower", Reading::Worse), ("higher", Reading::Better)] {
        Story::play(1, |story| {
            let test = Test::begun(story, 20);
            test.load_conversions("signup", [6, 10]);
            test.load_conversions("ticket", [2, 6]);
            test.store_with_guardrail("--metric signup", "ticket");
            test.load_exposures("");

            let asking = test.run("experiment analyze test");
            assert_says(&asking, "featureops metric set ticket --direction lower");
            assert_says(&asking, "significantly higher");
            assert_eq!(test.result().variants[0].verdict, "keep_running");

            test.run(&format!("metric set ticket --direction {direction}"));
            story.restart_after(MINUTE);
            assert_eq!(test.result().reading(), reading);
            assert_says(
                &test.run("experiment analyze test"),
                &format!("Guardrails: ticket ({direction} is better)"),
            );
        });
    }
}

#[test]
fn a_stored_guardrail_without_a_direction_asks_nothing_while_it_has_not_moved() {
    Story::play(1, |story| {
        let test = Test::begun(story, 20);
        test.load_conversions("signup", [6, 10]);
        test.load_conversions("ticket", [4, 4]);
        test.store_with_guardrail("--metric signup", "ticket");
        test.load_exposures("");

        let result = test.result();
        let asks = |warning: &v1::ResultNote| warning.id == "guardrail_direction";
        assert_eq!(result.metrics[1].cells.len(), 2);
        assert!(!result.warnings.iter().any(asks), "{result:?}");
    });
}

#[test]
fn a_first_load_that_starts_late_is_named_until_its_start_is_declared() {
    Story::play(1, |story| {
        let test = Test::begun(story, 20);
        test.run("metric set signup --event signup");
        test.load_exposures("--metric signup");
        let file =
            test.table(|user| (user >= 800 && is_among(user, [6, 10])).then_some((10_000, 1)));

        test.run(&format!("event load {file} --event signup"));
        let start = format!("from {}T00:00:00Z", date(story, 20));
        assert_eq!(test.result().reading(), Reading::Blocked);
        assert_says(&test.result().warnings[0].text, &start);
        assert_says(&test.run("experiment status test"), "--from sets the start");

        test.run(&format!("event load {file} --event signup --{start}"));
        assert_eq!(totals(story), [180.0, 300.0]);
    });
}

#[test]
fn younger_users_count_once_the_complete_ones_have_enough_conversions() {
    Story::play(1, |story| {
        let time_ms =
            |user: i64| midnight_ms(story, if user < 600 { 9 } else { 3 }) + user * 10_000;
        let test = Test {
            story,
            exposed_ms: (0..6_000).map(time_ms).collect(),
        };
        test.load_conversions("signup", [8, 10]);
        test.load_exposures("--metric signup");

        let result = test.result();
        assert_eq!((result.reading(), result.users), (Reading::Better, 6_000));
    });
}

#[test]
fn a_query_keeps_to_its_dates_and_can_be_handed_on() {
    Story::play(1, |story| {
        let test = Test::begun(story, 20);
        test.run("metric set spent --event order --value total");
        test.replace(
            "order",
            &test.table(|user| [(1_000, 1 + user as u32 % 3), (DAY_MS, 100)]),
        );
        test.load_exposures("--metric spent");
        let verdict = test.result().headline;
        let control = |options: &str| {
            let answer = story
                .operator()
                .json(&format!("experiment query test {options}"));
            assert_eq!(answer["exploratory"], true);
            ["users", "total"].map(|field| answer["rows"][0][field].as_f64().unwrap())
        };

        let four_days = format!("--from {} --until {}", date(story, 19), date(story, 15));
        assert_eq!(control(&four_days)[0], 400.0);
        // The users of the day before the outage lose their second order.
        assert_eq!(
            control(&format!("{four_days} --skip-day {}", date(story, 16))),
            [300.0, 20_600.0]
        );
        assert_eq!(
            control(&format!("--until {} --time-zone +06:00", date(story, 19)))[0],
            75.0
        );
        let local = |options: &str| {
            let query = format!("experiment query test --time-zone +06:00 {options}");
            story.operator().json(&query)["byDay"].clone()
        };
        assert_eq!(local("")[0]["users"], 75);
        let skipping = local(&format!("--skip-day {}", date(story, 19)));
        assert_eq!(skipping[0]["day"], date(story, 20));
        assert_eq!(skipping[2]["day"], date(story, 18));
        assert_eq!(control("--where 'tester != true'")[0], 800.0);
        assert_eq!(test.result().headline, verdict);

        let sheet = story
            .operator()
            .attempt("experiment query test --by store --csv")
            .stdout;
        let rows: Vec<_> = ::csv::Reader::from_reader(sheet.as_bytes())
            .records()
            .map(Result::unwrap)
            .collect();
        assert_eq!(
            [&rows[0][1], &rows[0][7], &rows[2][1]],
            ["'=1+1", "500", "a;b, \"c\""]
        );
    });
}

#[test]
fn a_monthly_gain_counts_a_loaded_audience_that_has_run_out_once() {
    Story::play(1, |story| {
        // 2,040 users, half as many on each day as on the day before.
        let of_day = |day: i64| {
            let users = 1_024_i64 >> day;
            let start_ms = midnight_ms(story, 20 - day);
            (0..users).map(move |user| start_ms + user * DAY_MS / users)
        };
        let test = Test {
            story,
            exposed_ms: (0..8).flat_map(of_day).collect(),
        };
        test.load_conversions("signup", [6, 9]);
        test.load_exposures("--metric signup");

        let users = test.result().expected_gain.unwrap().monthly_users();
        assert!((users - 2_048.0).abs() < 1.0, "{users}");
    });
}

#[test]
fn a_winner_has_one_estimate_a_monthly_gain_an_uplift_report_and_a_lesson() {
    Story::play(1, |story| {
        let test = Test::begun(story, 20);
        test.load_conversions("signup", [6, 8]);
        test.load_exposures("--metric signup");

        // Rates of 30% and 40% differ by 4.7 standard errors, and 6,000 users come in a month.
        let page = test.run("experiment analyze test");
        assert_says(
            &page,
            "Plan for +30.6%: about 551 more users with signup a month",
        );
        assert_says(
            &test.run("experiment analyze test --csv"),
            r#""on",1000,400,0.4,"#,
        );

        let uplift = story.operator().json("experiment uplift test");
        let effect = uplift["report"]["averageEffect"]["estimate"]
            .as_f64()
            .unwrap();
        assert!((effect - 0.1).abs() < 0.01, "{uplift}");

        test.run("experiment stop test --conclusion 'Shipped in March'");
        story.wait(30 * SECOND);
        assert_says(&test.run("memory search postcode"), "No match");

        test.run("experiment conclude test --learned 'Nobody knows their postcode'");
        let found = test.run("memory search postcode");
        assert_says(&found, "plan for +30.6%");
        assert_says(&found, "Conclusion: Shipped in March");

        story.restart_after(MINUTE);
        assert_says(&test.run("experiment summary get test"), "their postcode");
    });
}

#[test]
fn a_correction_that_makes_a_guardrail_worse_after_the_end_opens_an_incident() {
    Story::play(1, |story| {
        let test = Test::begun(story, 20);
        let incidents_with_complaints = |of_twenty: [usize; 2]| {
            let file = test.table(|user| is_among(user, of_twenty).then_some((10_000, 1)));
            test.replace("complaint", &file);
            story.skip(HOUR);
            story.wait(MINUTE);
            test.run("incident list")
        };
        test.load_conversions("signup", [6, 10]);
        test.run("metric set complaint --event complaint --direction lower");
        incidents_with_complaints([2, 2]);
        test.load_exposures("--metric signup --guardrail complaint");
        assert_says(&test.run("status"), "test runs in another system");

        test.run("experiment stop test");
        story.wait(30 * SECOND);
        assert_says(&incidents_with_complaints([6, 2]), "no incidents");

        incidents_with_complaints([6, 12]);
        assert_says(
            &test.run("incident show 1"),
            "'on' changes complaint by +100",
        );
    });
}

#[test]
fn a_loaded_experiment_that_ended_before_its_windows_says_how_to_finish_them() {
    Story::play(1, |story| {
        let test = Test::begun(story, 60);
        test.run("metric set stays --event stays --window 40d");
        test.replace("stays", &test.table(|_| Some((HOUR_MS, 1))));

        test.load_exposures(&format!("--metric stays --ended {}", date(story, 50)));
        assert_says(&test.result().action, "with a later end");

        let [start, end] = [60, 5].map(|days_ago| date(story, days_ago));
        test.load_exposures(&format!(
            "--replace --from {start} --until now --ended {end}"
        ));
        assert_eq!(test.result().users, 2_000);
        assert_ne!(test.result().reading(), Reading::Early);
    });
}

#[test]
fn a_file_with_several_rows_for_each_user_gets_no_advice_until_its_users_are_named() {
    Story::play(1, |story| {
        let decision = |variant_of: fn(usize) -> usize, options: &str| {
            let row = |order: usize| {
                let variant = variant_of(order);
                format!("{},{variant},{}", order / 4, order / 8 % 50 + 9 * variant)
            };
            let file = csv(story, "User ID,variant,total", (0..4_000).map(row));
            let report = story.operator().json(&format!(
                "analyze {file} --arm variant --control 0 --metric total:revenue {options}"
            ));

            report["decisions"][0]["decision"].clone()
        };
        let by_user = |order| order / 4 % 2;
        let by_row = |order| order % 2;

        assert_eq!(decision(by_user, ""), "blocked");
        assert_eq!(decision(by_user, "--user-column 'User ID'"), "ship");
        assert_eq!(decision(by_row, ""), "blocked");
    });
}

#[test]
fn a_load_takes_its_own_names_of_columns_and_order_of_dates() {
    Story::play(1, |story| {
        let operator = story.operator();
        let rows = ["1,u,signup,12/11/2025 08:30".to_owned()];
        let load = format!(
            "event load {} --event-column kind --dry-run",
            csv(story, "id,user_id,kind,time", rows)
        );
        operator.run("metric set signup --event signup");

        assert_says(&operator.attempt(&load).stderr, "--date-order");
        for (order, time) in [
            ("dmy", "2025-11-12T08:30:00Z"),
            ("mdy", "2025-12-11T08:30:00Z"),
        ] {
            assert_eq!(
                operator.json(&format!("{load} --date-order {order}"))["firstTime"],
                time
            );
        }
    });
}

#[test]
fn a_file_takes_the_options_of_a_live_experiment_and_asks_for_directions() {
    Story::play(1, |story| {
        let row = |user: usize| {
            let pays = is_among(user, [6, 10]);
            let total = if pays {
                (10 + user / 40).to_string()
            } else {
                String::new()
            };
            format!(
                "{},{pays},{total},{}",
                ["old", "new"][user % 2],
                is_among(user, [2, 6])
            )
        };
        let file = csv(story, "arm,paid,total,ticket", (0..2_000).map(row));
        let line = |options: &str| {
            format!("analyze {file} --arm arm --control old --share new=50% {options}")
        };
        let report = |options: &str| story.operator().json(&line(options));

        let declared = "--metric paid --metric t=ticket:proportion --guardrail t=2%";
        for undirected in [declared, "--metric paid --guardrail ticket"] {
            let refused = story.operator().attempt(&line(undirected));
            assert_eq!(refused.exit_code, 2, "{refused:?}");
            assert_says(&unwrapped(&refused.stderr), "say which way is better");
        }

        for (options, decision) in [
            ("--metric paid --guardrail ticket:lower", "kill"),
            (&format!("{declared} --higher-is-better t"), "ship"),
            (&format!("{declared} --lower-is-better t"), "kill"),
            ("--metric paid --guardrail ticket:higher,limit=10%", "ship"),
        ] {
            assert_eq!(
                report(options)["decisions"][0]["decision"],
                decision,
                "{options}"
            );
        }

        // 30% of control pay each amount from 10 to 59 equally often. Their 75th percentile is 47.
        for (options, mean) in [
            ("total:count", 0.3),
            ("total:event-mean", 34.5),
            ("total:revenue", 0.3 * 34.5),
            ("total:revenue --cap 20", 0.3 * 18.9),
            ("total:revenue --cap p75", 0.3 * 32.94),
        ] {
            let shown = report(&format!("--metric {options}"))["metrics"][0]["control"]["mean"]
                .as_f64()
                .unwrap();
            assert!((shown - mean).abs() < 1e-6, "{options}: {shown}");
        }

        assert_says(
            &story.operator().run(&line("--metric paid")),
            "300 of 1,000 users",
        );
        assert_says(
            &story.operator().run(&line("--metric paid --csv")),
            r#""new",1000,500,"#,
        );
    });
}
