//! A rollout compares business metrics per user, so it sees lost buyers.

use featureops_evaluation::{Context, evaluate_flag};
use featureops_proto::v1::{self, rollout::State};
use featureops_server::config::NodeConfig;
use featureops_simulation::rng::SeededRng;
use featureops_simulation::story::{MINUTE, SECOND, Story};
use prost_types::Struct;

use crate::stories::{assert_says, unwrapped};

#[derive(Default, Clone, Copy)]
struct Tally {
    users: f64,
    buyers: f64,
    revenue: f64,
}

/// A shop with an in-process provider. A fifth of its visitors buy, unless the variant loses them.
struct Market<'a> {
    story: &'a Story,
    rng: SeededRng,
    lost_percent: u64,
    /// One visitor in this many buys.
    visitors_per_buyer: u64,
    /// The value of an order, given a uniform draw from 20 to 80.
    price: fn(u64) -> f64,
    reports_users: bool,
    control: Tally,
    variant: Tally,
}

impl<'a> Market<'a> {
    fn open(story: &'a Story, options: &str) -> Self {
        let operator = story.operator();
        operator.run("flag create f");
        operator.run("metric set revenue --kind mean --event purchase --direction higher");
        operator.run("metric set bought --kind proportion --event purchase --direction higher");
        operator.run("metric set orders --kind count --event purchase");
        operator.run("metric set basket --kind ratio --numerator revenue --denominator orders --direction higher");
        operator.run(&format!("rollout start f {options}"));

        Self {
            story,
            rng: SeededRng::new(1, "visitors"),
            lost_percent: 0,
            visitors_per_buyer: 5,
            price: |draw| draw as f64,
            reports_users: true,
            control: Tally::default(),
            variant: Tally::default(),
        }
    }

    fn serve_minute(&mut self, visitors: usize) {
        let snapshot = self.story.host().publisher.load().snapshot.clone();
        let flag = snapshot.get("production", "f").unwrap();
        let mut report = v1::ReportActivityRequest {
            batch_id: format!("{:020}", self.rng.bits()),
            ..Default::default()
        };

        for _ in 0..visitors {
            let key = format!("visitor-{}", self.rng.bits());
            let context = Struct {
                fields: [("targetingKey".to_owned(), key.as_str().into())].into(),
            };
            let variant = evaluate_flag(&snapshot, flag, &Context::new(&context), 0)
                .variant
                .unwrap();
            let is_lost = variant == "on" && self.rng.between(0, 99) < self.lost_percent;
            let tally = if variant == "on" {
                &mut self.variant
            } else {
                &mut self.control
            };

            tally.users += 1.0;
            report.evaluations.push(v1::LocalEvaluation {
                flag: "f".into(),
                variant: variant.into(),
                context: self.reports_users.then_some(context),
                ..Default::default()
            });

            if self.rng.between(0, self.visitors_per_buyer - 1) == 0 && !is_lost {
                let value = (self.price)(self.rng.between(20, 80));
                tally.buyers += 1.0;
                tally.revenue += value;
                report.outcomes.push(v1::Outcome {
                    metric: "purchase".into(),
                    unit: key,
                    value: Some(value),
                    ..Default::default()
                });
            }
        }

        self.story.operator().call(report).unwrap();
        self.story.wait(SECOND);
        self.story.skip(MINUTE);
    }

    /// Returns the highest share that it reached.
    fn serve_until_it_ends(&mut self) -> u32 {
        let mut highest = self.rollout().basis_points;
        for _ in 0..40 {
            self.serve_minute(300);
            let rollout = self.rollout();
            highest = highest.max(rollout.basis_points);
            if rollout.state() != State::Running {
                return highest;
            }
        }
        panic!("it is still running: {}", self.status());
    }

    fn rollout(&self) -> v1::Rollout {
        let request = v1::GetRolloutRequest {
            name: "environments/production/rollouts/f".into(),
            ..Default::default()
        };
        self.story.operator().call(request).unwrap()
    }

    fn checks(&self) -> Vec<v1::GateCheck> {
        let gate = self.rollout().status.unwrap().guard.unwrap().gate;
        gate.into_iter()
            .filter(|check| check.user_evidence.is_some())
            .collect()
    }

    fn status(&self) -> String {
        unwrapped(&self.story.operator().run("rollout status f"))
    }
}

#[test]
fn lost_buyers_roll_back_and_the_fix_starts_with_new_users() {
    for metric in ["revenue", "bought"] {
        Story::play(1, |story| {
            let operator = story.operator();
            let mut market = Market::open(
                story,
                &format!("--guardrail {metric} --stages 50:2m,100:2m"),
            );
            market.lost_percent = 40;

            assert_eq!(market.serve_until_it_ends(), 5_000);
            assert_says(
                &market.status(),
                &format!("Undo the rollout: {metric} per user was"),
            );
            assert_eq!(operator.json("decision replay 1")["same"], true);
            story.wait(5 * SECOND);
            assert_eq!(operator.json("incident show 1")["suspects"][0]["flag"], "f");

            market.lost_percent = 0;
            operator.run("resume f --reason fixed");
            assert_eq!(market.serve_until_it_ends(), 10_000);
            assert_says(&market.rollout().note, "rules out a large loss");
        });
    }
}

#[test]
fn the_figures_equal_a_plain_tally_also_after_a_restart_from_a_snapshot() {
    let config = NodeConfig {
        snapshot_every_entries: 20,
        ..NodeConfig::default()
    };
    Story::play_on(config, 1, |story| {
        let mut market = Market::open(
            story,
            "--guardrail revenue --guardrail bought --guardrail basket --stages 50:1d,100",
        );
        market.serve_minute(400);
        story.wait(30 * SECOND);
        story.restart_after(SECOND);
        market.serve_minute(400);

        let figures = |tally: Tally| {
            [
                tally.revenue / tally.users,
                tally.buyers / tally.users,
                tally.revenue / tally.buyers,
            ]
        };
        let checks = market.checks();
        assert_eq!(checks.len(), 3);

        for (index, check) in checks.iter().enumerate() {
            assert_eq!(check.events, market.variant.users);
            assert!(
                (check.value - figures(market.variant)[index]).abs() < 1e-6,
                "{check:?}"
            );
            assert!(
                (check.expected - figures(market.control)[index]).abs() < 1e-6,
                "{check:?}"
            );
        }
        assert_says(&story.operator().run("experiment list"), "no experiments");
    });
}

#[test]
fn thin_traffic_waits_at_half_says_how_long_and_then_asks() {
    Story::play(1, |story| {
        let mut market = Market::open(
            story,
            "--guardrail revenue --stages 25:2m,50:2m,100 --deadline 15m",
        );
        market.lost_percent = 25;
        (0..12).for_each(|_| market.serve_minute(20));
        assert_eq!(market.rollout().basis_points, 5_000);
        assert_says(
            &market.status(),
            "too few users to judge revenue per user. A loss of up to",
        );
        assert_says(&market.status(), ". About ");

        (0..10).for_each(|_| market.serve_minute(5));
        assert_says(&market.status(), "is overdue");
        assert_says(&market.status(), "featureops rollout advance f");
    });
}

#[test]
fn a_redefined_metric_is_counted_anew_and_the_rollout_completes() {
    Story::play(1, |story| {
        let redefine = |options: &str| {
            story.operator().run(&format!(
                "metric set spend --kind mean --event purchase --direction higher {options}"
            ));
            story.wait(SECOND);
        };
        redefine("");
        let mut market = Market::open(story, "--guardrail spend --stages 50:4m,100:4m");
        market.serve_minute(200);

        redefine("--description 'Money from orders'");
        assert_eq!(market.checks()[0].events, market.variant.users);

        redefine("--update --cap 10 --yes");
        market.variant = Tally::default();
        market.serve_minute(200);
        let check = &market.checks()[0];
        assert_eq!(check.events, market.variant.users);
        assert!((check.value - 10.0 * market.variant.buyers / market.variant.users).abs() < 1e-6);

        story.operator().run("rollout advance f");
        redefine("--update --cap 15 --yes");
        assert_eq!(market.serve_until_it_ends(), 10_000);
        assert_eq!(market.rollout().state(), State::Completed);
    });
}

#[test]
fn a_value_per_user_waits_for_exposures() {
    Story::play(1, |story| {
        let mut market = Market::open(story, "--guardrail revenue --stages 25:2m,100");
        market.reports_users = false;
        (0..7).for_each(|_| market.serve_minute(100));

        assert_eq!(market.rollout().basis_points, 2_500);
        assert_says(&market.status(), "no exposures have arrived");
    });
}

#[test]
fn a_nodes_own_evaluations_count_each_account_of_the_audience_once() {
    Story::play(1, |story| {
        let market = Market::open(
            story,
            r#"--guardrail revenue --by team --for 'plan = "pro"' --stages 50:1d,100"#,
        );

        for user in 0..120 {
            let team = user % 30;
            let attributes = [
                ("targetingKey", format!("user-{user}")),
                ("team", format!("team-{team}")),
                ("plan", if team < 20 { "pro" } else { "free" }.to_owned()),
            ];
            let request = v1::EvaluateRequest {
                environment: "production".into(),
                flag: "f".into(),
                context: Some(Struct {
                    fields: attributes
                        .map(|(name, value)| (name.to_owned(), value.into()))
                        .into(),
                }),
                ..Default::default()
            };
            story.operator().call(request).unwrap();
        }
        story.wait(SECOND);

        let check = &market.checks()[0];
        assert_eq!(
            check.events as u64 + check.user_evidence.unwrap().control_users,
            20
        );
    });
}

#[test]
fn a_collapse_of_orders_rolls_back_as_soon_under_revenue_as_under_conversion() {
    let minutes = ["bought", "revenue"].map(|metric| {
        let mut minutes = 0;
        Story::play(1, |story| {
            let mut market =
                Market::open(story, &format!("--guardrail {metric} --stages 25:1d,100"));
            market.lost_percent = 100;
            market.visitors_per_buyer = 30;
            market.price = |draw| (draw as f64 / 10.0).exp().round();

            while market.rollout().state() == State::Running {
                assert!(minutes < 30, "{}", market.status());
                market.serve_minute(100);
                minutes += 1;
            }
            assert_says(
                &market.status(),
                &format!("Undo the rollout: {metric} per user was"),
            );
        });
        minutes
    });

    let [conversion, revenue] = minutes;
    assert!(revenue <= conversion + 2, "{minutes:?}");
}
