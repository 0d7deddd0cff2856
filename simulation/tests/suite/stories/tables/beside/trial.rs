//! A shop tests a shorter trial. A fifth of its users pay, on the day before their window ends.

use std::collections::BTreeMap;

use featureops_proto::{timestamp, v1};
use featureops_simulation::story::{HOUR, SECOND, Story};
use prost_types::Struct;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::{DAY_MS, csv};
use super::{Beside, User, compare, items, number};
use crate::stories::generated::seeds;

const USERS_PER_DAY: usize = 400;

/// Where the exposures and the payments come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Loaded,
    Application,
    ApplicationWithDimension,
    /// The ledger has a sample of the users, but none of their payments.
    LoadedPaymentsWithDimension,
    WithoutHistory,
}

/// What the variant does to monthly users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    PaySooner,
    PayMoreOften,
}

#[derive(Debug, Clone, Copy)]
struct Setting {
    source: Source,
    effect: Effect,
    window_days: i64,
    days: i64,
    misses_last_load: bool,
}

impl Setting {
    /// Any ten seeds in a row have every source with every effect.
    fn draw(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let window_days = rng.random_range(3..=5);
        let sources = [
            Source::Loaded,
            Source::Application,
            Source::ApplicationWithDimension,
            Source::LoadedPaymentsWithDimension,
            Source::WithoutHistory,
        ];

        Self {
            source: sources[seed as usize % 5],
            effect: [Effect::PaySooner, Effect::PayMoreOften][seed as usize % 2],
            window_days,
            days: window_days + rng.random_range(5..=6),
            misses_last_load: rng.random_bool(0.5),
        }
    }

    fn loads_payments(self) -> bool {
        matches!(
            self.source,
            Source::Loaded | Source::LoadedPaymentsWithDimension
        )
    }
}

struct Customer {
    user: User,
    exposed_ms: i64,
    /// The day of the story on which they pay.
    due_day: Option<i64>,
    paid_ms: Option<i64>,
}

struct Trial<'a> {
    story: &'a Story,
    setting: Setting,
    start_ms: i64,
    customers: Vec<Customer>,
    /// By variant and plan.
    arrivals: BTreeMap<(bool, &'static str), u32>,
}

impl<'a> Trial<'a> {
    fn start(story: &'a Story, setting: Setting) -> Self {
        let trial = Self {
            story,
            setting,
            start_ms: story.now_ms() / 1_000 * 1_000,
            customers: Vec::new(),
            arrivals: BTreeMap::new(),
        };
        let operator = story.operator();
        if setting.source == Source::WithoutHistory {
            operator.run("history set --off");
        }
        operator.run(&format!(
            "metric set paid --event paid --window {}d --direction higher",
            setting.window_days
        ));

        let dimension = match setting.source {
            Source::Loaded => return trial,
            Source::Application => "",
            _ => "--dimension plan",
        };
        operator.run("flag create checkout");
        operator.run(&format!(
            "experiment create test --flag checkout --arm off --arm on --established on --policy fixed \
             --primary-metric paid {dimension}"
        ));
        operator.run("experiment start test");
        story.wait(2 * SECOND);

        trial
    }

    fn assign(&self, plan: &str) -> bool {
        let id = self.customers.len();
        if self.setting.source == Source::Loaded {
            return id % 2 == 1;
        }

        let fields = [
            ("targetingKey".to_owned(), id.to_string().into()),
            ("plan".to_owned(), plan.into()),
        ];
        let request = v1::EvaluateRequest {
            environment: "production".into(),
            flag: "checkout".into(),
            context: Some(Struct {
                fields: fields.into(),
            }),
            ..Default::default()
        };
        self.story.operator().call(request).unwrap().variant() == "on"
    }

    fn welcome(&mut self, day: i64) {
        let plan = ["monthly", "annual"][self.customers.len() / 2 % 2];
        let is_treated = self.assign(plan);
        let effect = (is_treated && plan == "monthly").then_some(self.setting.effect);
        let arrivals = self.arrivals.entry((is_treated, plan)).or_default();
        *arrivals += 1;

        let of_five = match effect {
            Some(Effect::PayMoreOften) => 3,
            _ => 1,
        };
        let delay_days = match effect {
            Some(Effect::PaySooner) => 0,
            _ => self.setting.window_days - 1,
        };
        let due_day = (*arrivals % 5 < of_five).then_some(day + delay_days);

        self.customers.push(Customer {
            user: User {
                is_treated,
                plan,
                value: 0.0,
            },
            exposed_ms: self.story.now_ms(),
            due_day,
            paid_ms: None,
        });
    }

    fn take_payments(&mut self, day: i64) {
        let mut outcomes = Vec::new();
        for (id, customer) in self.customers.iter_mut().enumerate() {
            if customer.due_day == Some(day) {
                customer.paid_ms = Some(self.story.now_ms());
                customer.user.value = 1.0;
                outcomes.push(v1::Outcome {
                    metric: "paid".into(),
                    unit: id.to_string(),
                    ..Default::default()
                });
            }
        }

        if !self.setting.loads_payments() && !outcomes.is_empty() {
            let request = v1::ReportOutcomesRequest {
                environment: "production".into(),
                outcomes,
                ..Default::default()
            };
            self.story.operator().call(request).unwrap();
        }
    }

    fn pass_day(&mut self, day: i64) {
        (0..USERS_PER_DAY).for_each(|_| self.welcome(day));
        self.story.wait(10 * SECOND);
        self.take_payments(day);
        self.story.wait(SECOND);
        self.story.jump(24 * HOUR);
        self.story.wait(SECOND);
    }

    /// Loads the tables, as they were `days_ago`.
    fn load(&self, days_ago: i64) {
        let operator = self.story.operator();
        let until_ms = self.story.now_ms() / 1_000 * 1_000 - days_ago * DAY_MS - 60_000;
        let from = timestamp(self.start_ms);
        let customers = || self.customers.iter().enumerate();

        if self.setting.loads_payments() {
            let payments = customers().filter_map(|(id, customer)| {
                let paid_ms = customer.paid_ms.filter(|ms| *ms < until_ms)?;
                Some(format!("{id},{id},{}", timestamp(paid_ms)))
            });
            operator.run(&format!(
                "event load {} --event paid --replace --from {from} --until {} --settles 1m",
                csv(self.story, "id,user_id,time", payments),
                timestamp(until_ms)
            ));
        }

        if self.setting.source == Source::Loaded {
            let exposures = customers().map(|(id, customer)| {
                let variant = ["off", "on"][usize::from(customer.user.is_treated)];
                let time = timestamp(customer.exposed_ms);
                format!("{id},{time},{variant},{}", customer.user.plan)
            });
            operator.run(&format!(
                "exposure load {} --experiment test --metric paid --replace --from {from} --until now",
                csv(self.story, "user_id,time,variant,plan", exposures)
            ));
        }
    }

    fn look(&self, days_ago: i64) -> Result<Beside, String> {
        self.load(days_ago);
        let users: Vec<User> = self
            .customers
            .iter()
            .map(|customer| customer.user)
            .collect();

        compare(self.story, &users, true)
    }
}

fn play(seed: u64, setting: Setting) -> Result<(), String> {
    Story::play(seed, |story| {
        let mut trial = Trial::start(story, setting);
        for day in 0..setting.days {
            trial.pass_day(day);

            // No window is complete yet, and the first users have paid.
            let is_early_look = day == 1 && setting.effect == Effect::PaySooner;
            if is_early_look && !trial.look(0)?.is_early {
                return Err("the result is not early on its second day".to_owned());
            }
        }

        let beside = trial.look(i64::from(setting.misses_last_load))?;
        let rules = items(&beside.uplift["rules"]);
        let average = number(&beside.uplift["averageEffect"]["estimate"]);
        let is_right = match setting.effect {
            Effect::PaySooner => {
                beside.notable.is_empty() && rules.is_empty() && average.abs() < 0.01
            }
            Effect::PayMoreOften => beside.notable.len() == 1 && !rules.is_empty(),
        };

        if is_right && !beside.is_early {
            Ok(())
        } else {
            Err(format!("{:?} and {}", beside.notable, beside.uplift))
        }
    })
}

#[test]
fn paying_sooner_makes_no_segment_and_no_rule_but_paying_more_often_does() {
    for seed in seeds(featureops_testkit::count(5, 40)) {
        let setting = Setting::draw(seed);
        if let Err(cause) = play(seed, setting) {
            panic!("seed {seed}, {setting:?}: {cause}");
        }
    }
}

#[test]
fn users_whom_the_result_excludes_are_in_no_segment_and_no_model() {
    Story::play(1, |story| {
        let operator = story.operator();
        let setting = Setting {
            source: Source::ApplicationWithDimension,
            effect: Effect::PayMoreOften,
            window_days: 2,
            days: 7,
            misses_last_load: false,
        };
        let mut trial = Trial::start(story, setting);
        (0..setting.days).for_each(|day| trial.pass_day(day));
        trial.look(0).unwrap();

        let is_staff = |id: &usize| id.is_multiple_of(13);
        let staff = (0..trial.customers.len()).filter(is_staff);
        let units: String = staff.map(|id| format!(" --unit {id}")).collect();
        operator.run("segment set staff --description Staff");
        operator.run(&format!("segment add staff{units}"));
        operator.run("experiment edit test --exclude-segment staff");

        let others = (0..trial.customers.len()).filter(|id| !is_staff(id));
        let users: Vec<User> = others.map(|id| trial.customers[id].user).collect();
        assert_eq!(compare(story, &users, true).unwrap().notable.len(), 1);
    });
}
