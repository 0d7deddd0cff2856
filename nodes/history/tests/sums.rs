//! The sums equal a plain computation per user, however the records arrive and however little memory there is.
#![cfg(test)]

mod records;

use std::collections::BTreeMap;

use featureops_history::internal::{self, Scorecard, Summed};
use featureops_history::plan::{MetricPlan, Plan};
use featureops_history::query;
use featureops_history::source::Source;
use featureops_proto::log::{HistoryIdentity, HistoryPart};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::metric::{Aggregation, Kind};
use featureops_proto::v1::{Condition, Metric, MetricSums, QueryResult, WeightRun};
use prost::Message as _;
use records::{
    DAY, Event, MINUTE, NOW, Record, START, event, exposure, link, metric, mix, plan, scorecard,
    source,
};

const USERS: u64 = 1_200;
const TINY_BUDGET: usize = 200_000;

fn definition(key: &str) -> Option<Metric> {
    let order = metric("order", Kind::Mean);
    let aggregated = |aggregation: Aggregation| aggregation.into();
    let steps = |steps: &[&str]| Metric {
        aggregation: aggregated(Aggregation::Funnel),
        steps: steps.iter().map(|&step| step.to_owned()).collect(),
        ..metric("", Kind::Proportion)
    };

    let pricing = Condition {
        attribute: "category".into(),
        operator: Operator::Equals.into(),
        values: vec!["pricing".into()],
        options: None,
    };

    let found = match key {
        "revenue" => order,
        "bought" => metric("order", Kind::Proportion),
        "capped" => Metric {
            cap: Some(60.0),
            ..order
        },
        "trimmed" => Metric {
            cap_quantile: 0.9,
            ..order
        },
        "basket" => Metric {
            aggregation: aggregated(Aggregation::EventMean),
            ..order
        },
        "median" => Metric {
            aggregation: aggregated(Aggregation::Quantile),
            quantile: 0.5,
            ..order
        },
        "per-buyer" => Metric {
            numerator: "revenue".into(),
            denominator: "bought".into(),
            ..metric("", Kind::Ratio)
        },
        "trimmed-ratio" => Metric {
            cap_quantile: 0.9,
            ..definition("per-buyer")?
        },
        "second-day" => Metric {
            aggregation: aggregated(Aggregation::Retention),
            window_start_seconds: 86_400,
            attribution_window_seconds: 2 * 86_400,
            ..metric("order", Kind::Proportion)
        },
        "pricing" => Metric {
            filter: vec![pricing],
            ..metric("page", Kind::Proportion)
        },
        "twice" => steps(&["order", "order"]),
        "went-on" => steps(&["page", "pricing"]),
        "came-back" => steps(&["page", "order", "page"]),
        _ => return None,
    };

    Some(Metric {
        name: format!("environments/p/metrics/{key}"),
        ..found
    })
}

fn plan_of(experiment: u32, keys: &[&str]) -> Plan {
    let plan_of =
        |key: &&str| MetricPlan::new(&definition(key).unwrap(), (&[], None), &definition).unwrap();
    plan(experiment, keys.iter().map(plan_of).collect())
}

const ALL: [&str; 10] = [
    "revenue",
    "bought",
    "capped",
    "trimmed",
    "basket",
    "median",
    "per-buyer",
    "trimmed-ratio",
    "second-day",
    "twice",
];

struct User {
    arm: usize,
    time_ms: i64,
    /// Minutes since the exposure, and amounts.
    orders: Vec<(i64, f64)>,
}

impl User {
    fn amounts(&self) -> impl Iterator<Item = f64> {
        self.orders
            .iter()
            .filter(|(age, _)| (0..=7 * 1_440).contains(age))
            .map(|(_, amount)| *amount)
    }

    fn revenue(&self) -> f64 {
        self.amounts().sum()
    }
}

/// A third of the users sign in, and some of those have a second device or use somebody else's.
fn traffic(seed: u64) -> (Vec<User>, Vec<Record>) {
    let mut users = Vec::new();
    let mut records = Vec::new();
    for n in 0..USERS {
        let draw = |what: u64, below: u64| mix(mix(n, seed), what) % below;
        let device = mix(n, 0);
        let account = mix(n, 1);
        let signs_in = n % 3 == 0;
        let arm = draw(0, 2);
        let time_ms = START + draw(1, 10 * 1_440) as i64 * MINUTE;
        let attributes = format!(
            "{{\"country\":\"c{}\",\"spent\":{}}}",
            draw(2, 4),
            draw(3, 500)
        );

        for experiment in [1, 2] {
            let identity = exposure(
                experiment,
                device,
                (arm as u32 + experiment - 1) % 2,
                time_ms,
            );

            records.push(Record::Identity(HistoryIdentity {
                attributes: attributes.clone(),
                ..identity
            }));

            records.extend(signs_in.then(|| link(experiment, account, device)));
        }

        records.extend(signs_in.then(|| link(0, account, device)));
        let mut orders = Vec::new();
        for order in 0..draw(4, 6) {
            let age = draw(10 + order, 12 * 1_440) as i64 - 3 * 1_440;
            let amount =
                draw(20 + order, 100) as f64 * if draw(30 + order, 20) == 0 { -3.0 } else { 1.0 };
            let (user, anonymous) = match draw(40 + order, 3) {
                0 if signs_in && age >= 0 => (account, 0),
                1 => (mix(n / 2 * 3 % USERS, 1), device),
                _ => (device, 0),
            };

            if time_ms + age * MINUTE <= NOW {
                orders.push((age, amount));
                records.push(Record::Event(Event {
                    anonymous,
                    ..event("order", user, time_ms + age * MINUTE, amount)
                }));
            }
        }

        users.push(User {
            arm: arm as usize,
            time_ms,
            orders,
        });
    }

    (users, records)
}

fn shuffled(records: &[Record], seed: u64) -> Vec<Record> {
    let order: BTreeMap<u64, &Record> = records
        .iter()
        .zip(0..)
        .map(|(record, at)| (mix(at, seed), record))
        .collect();
    order.into_values().cloned().collect()
}

fn sums(source: &Source, scorecards: &[Scorecard]) -> Vec<Summed> {
    internal::sums(source, scorecards)
        .unwrap()
        .into_iter()
        .map(Result::unwrap)
        .collect()
}

fn total(sums: &MetricSums, arm: usize, column: usize) -> f64 {
    sums.groups
        .iter()
        .filter_map(|group| group.cells[arm].sums.get(column))
        .sum()
}

fn quantile(mut values: Vec<f64>, level: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let place = level * (values.len() - 1) as f64;
    values[place as usize]
        + place.fract() * (values[place.ceil() as usize] - values[place as usize])
}

fn assert_near(found: f64, expected: f64, what: &str) {
    assert!(
        (found - expected).abs() <= 1e-9 * expected.abs(),
        "{what}: {found} is not {expected}"
    );
}

fn run(records: &[Record], plan: &Plan) -> QueryResult {
    query::run(&source(records, 1_000), plan).unwrap().result
}

#[test]
fn sums_equal_a_plain_computation() {
    let (users, records) = traffic(1);
    let summed = sums(&source(&records, 2_000), &[scorecard(plan_of(1, &ALL))]).remove(0);
    let of: BTreeMap<_, _> = ALL.into_iter().zip(&summed.metrics).collect();
    let cap = quantile(
        users
            .iter()
            .map(|user| user.revenue().abs())
            .filter(|revenue| *revenue != 0.0)
            .collect(),
        0.9,
    );

    assert_near(of["trimmed"].cap.unwrap(), cap, "the cap");
    assert!(of["revenue"].has_negative && !of["bought"].has_negative && summed.enrolled == USERS);
    let flag = |holds: bool| f64::from(u8::from(holds));
    let past = |user: &User| {
        user.orders
            .iter()
            .filter(|(age, _)| *age < 0)
            .map(|(_, amount)| amount)
            .sum()
    };

    type Value<'a> = &'a dyn Fn(&User) -> f64;
    let expected: [(&str, usize, Value<'_>); 11] = [
        ("revenue", 0, &User::revenue),
        ("revenue", 1, &past),
        ("bought", 0, &|user| flag(user.amounts().count() > 0)),
        ("capped", 0, &|user| user.revenue().clamp(-60.0, 60.0)),
        ("trimmed", 0, &|user| user.revenue().clamp(-cap, cap)),
        ("basket", 1, &|user| user.amounts().count() as f64),
        ("per-buyer", 1, &|user| flag(user.amounts().count() > 0)),
        ("per-buyer", 2, &past),
        ("trimmed-ratio", 0, &|user| user.revenue().clamp(-cap, cap)),
        ("second-day", 0, &|user| {
            flag(
                user.orders
                    .iter()
                    .any(|(age, _)| (1_440..=2_880).contains(age)),
            )
        }),
        ("twice", 0, &|user| flag(user.amounts().count() > 1)),
    ];

    for arm in 0..2 {
        let arm_users = || users.iter().filter(|user| user.arm == arm);
        for (key, column, value) in expected {
            assert_near(
                total(of[key], arm, column),
                arm_users().map(value).sum(),
                key,
            );
        }

        let complete = || arm_users().filter(|user| NOW - user.time_ms >= 7 * DAY);
        let cells = |least: u32| {
            let groups = of["revenue"]
                .groups
                .iter()
                .filter(move |group| group.followed_minutes >= least);

            groups.map(move |group| &group.cells[arm])
        };

        assert_eq!(
            cells(7 * 1_440).map(|cell| cell.users).sum::<u64>(),
            complete().count() as u64
        );

        let amounts = || {
            arm_users()
                .flat_map(User::amounts)
                .filter(|amount| *amount != 0.0)
        };

        assert_eq!(
            cells(0).map(|cell| cell.events).sum::<u64>(),
            amounts().count() as u64
        );

        assert_near(
            cells(0).flat_map(|cell| &cell.by_age).sum(),
            amounts().map(f64::abs).sum(),
            "ages",
        );

        let [group] = of["median"].groups.as_slice() else {
            panic!("a quantile has one group")
        };
        assert_eq!(
            (group.followed_minutes, group.cells[arm].users),
            (7 * 1_440, complete().count() as u64)
        );

        let median = quantile(complete().flat_map(User::amounts).collect(), 0.5);
        assert_near(
            group.cells[arm].sums[0] / complete().count() as f64,
            median,
            "the median",
        );
    }
}

#[test]
fn sums_do_not_depend_on_arrival_order_sharing_or_memory() {
    let scorecards = || {
        let mut second = plan_of(2, &["bought", "median", "twice"]);
        second.subject.covariates = vec!["spent".to_owned()];
        [scorecard(plan_of(1, &ALL)), scorecard(second)]
    };
    for seed in 0..3 {
        let (_, records) = traffic(seed);
        let alone = scorecards()
            .map(|scorecard| sums(&source(&records, usize::MAX), &[scorecard]).remove(0));
        let mut source = source(&shuffled(&records, seed), 700);
        assert!(sums(&source, &scorecards()) == alone, "seed {seed}");
        internal::set_budget(&mut source, TINY_BUDGET);
        assert!(
            sums(&source, &scorecards()) == alone,
            "seed {seed}, in parts"
        );
    }
}

#[test]
fn experiments_and_metrics_share_one_scan() {
    let source = source(&traffic(0).1, 2_000);
    let bytes = |scorecards: &[Scorecard]| {
        sums(&source, scorecards);
        source
            .progress
            .bytes_read
            .swap(0, std::sync::atomic::Ordering::Relaxed)
    };
    let many = [1, 2].map(|number| {
        scorecard(plan_of(
            number,
            &["revenue", "bought", "basket", "per-buyer"],
        ))
    });
    assert_eq!(bytes(&many), bytes(&[scorecard(plan_of(1, &["revenue"]))]));
}

#[test]
fn a_query_in_parts_equals_one_in_a_single_pass() {
    let (_, mut records) = traffic(5);
    for n in (0..USERS).step_by(6) {
        // The user moves to another device, an enrolled id joins another unit, and a device gets a second user.
        records.extend([
            link(1, mix(n, 1), mix(n + 1, 0)),
            link(1, mix(n + 2, 0), mix(n + 4, 0)),
        ]);

        records.push(link(0, mix(n + 3, 1), mix(n, 0)));
        let held = HistoryIdentity {
            holdout: "q".into(),
            phase: 0,
            ..exposure(1, mix(n, 1), 0, START + 5 * DAY)
        };

        records.push(Record::Identity(held));
        let properties = format!("{{\"#team\":\"{}\"}}", mix(n + 1, 0).cast_signed());
        records.push(Record::Event(Event {
            properties,
            ..event("order", mix(n, 1), NOW, 7.0)
        }));
    }

    let changes: [&dyn Fn(&mut Plan); 5] = [
        &|_| (),
        &|plan| plan.by = "country".into(),
        &|plan| plan.subject.holdout = "q".into(),
        &|plan| plan.subject.unit_attribute = "team".into(),
        &|plan| {
            plan.subject.unit_attribute = "team".into();
            plan.per_user = true;
        },
    ];

    for (at, change) in changes.into_iter().enumerate() {
        let mut plan = plan_of(1, &ALL);
        let mut source = source(&records, 1_500);
        change(&mut plan);
        let read = |source: &Source| {
            source
                .progress
                .bytes_read
                .swap(0, std::sync::atomic::Ordering::Relaxed)
        };

        let whole = query::run(&source, &plan).unwrap().result;
        let once = read(&source);
        assert!(
            whole.rows.iter().any(|row| row.lift_lower.is_some()),
            "case {at}"
        );

        assert_eq!(whole.result.is_some(), !plan.subject.holdout.is_empty());
        internal::set_budget(&mut source, 2 * TINY_BUDGET);
        assert!(
            query::run(&source, &plan).unwrap().result == whole,
            "case {at}"
        );

        assert!(read(&source) > 2 * once, "case {at} needs several parts");
    }
}

#[test]
fn cohorts_follow_the_weights_at_the_exposure() {
    let (users, records) = traffic(2);
    let run = |day: i64, weights: [u32; 2]| WeightRun {
        start_ms: START + day * DAY,
        weights_basis_points: weights.into(),
        ..WeightRun::default()
    };

    let mut card = Scorecard {
        confirmation_ms: Some(START + 8 * DAY),
        ..scorecard(plan_of(1, &["bought"]))
    };

    card.plan.subject.runs = vec![
        run(1, [5_000, 5_000]),
        run(3, [10_000, 0]),
        run(6, [1_000, 9_000]),
    ];

    let mut found = BTreeMap::new();
    let mut expected = BTreeMap::new();
    for group in &sums(&source(&records, 2_000), &[card])[0].metrics[0].groups {
        let users: u64 = group.cells.iter().map(|cell| cell.users).sum();
        *found
            .entry((group.cohort, group.closed_variants, group.confirming))
            .or_insert(0) += users;
    }

    for day in users.iter().map(|user| (user.time_ms - START) / DAY) {
        let cohort = u32::from(day >= 3) + u32::from(day >= 6);
        *expected
            .entry((cohort, if cohort == 1 { 2 } else { 0 }, day >= 8))
            .or_insert(0) += 1;
    }

    assert_eq!(found, expected);
}

#[test]
fn the_version_tells_cohorts_apart_within_one_tick() {
    // The weights change at the time of all arrivals. The last exposure is late.
    let exposures = [(1, 2_500), (2, 2_500), (2, 2_500), (2, MINUTE)]
        .into_iter()
        .zip(1..);
    let records = Vec::from_iter(exposures.map(|((allocation_version, age_ms), unit)| {
        Record::Identity(HistoryIdentity {
            allocation_version,
            ..exposure(1, unit, 0, NOW - age_ms)
        })
    }));

    let run = |start_ms, allocation_version| WeightRun {
        start_ms,
        allocation_version,
        ..WeightRun::default()
    };

    let mut card = Scorecard {
        confirmation_ms: Some(NOW),
        ..scorecard(plan_of(1, &["bought"]))
    };

    card.plan.subject.runs = vec![run(START, 1), run(NOW, 2)];
    let groups = sums(&source(&records, 10), &[card])
        .remove(0)
        .metrics
        .remove(0)
        .groups;

    let found = groups
        .iter()
        .map(|group| (group.cohort, group.confirming, group.cells[0].users));
    assert_eq!(
        Vec::from_iter(found),
        [(0, false, 1), (0, false, 1), (1, true, 2)]
    );
}

#[test]
fn a_wide_scorecard_stays_small() {
    let mut plan = plan_of(1, &["per-buyer"; 32]);
    let run = |at: u32| WeightRun {
        start_ms: START + i64::from(at) * 300 * MINUTE,
        weights_basis_points: vec![100 + at, 9_900 - at],
        ..WeightRun::default()
    };

    plan.subject.runs = (0..48).map(run).collect();
    let summed = sums(&source(&traffic(3).1, 2_000), &[scorecard(plan)]).remove(0);
    assert!(
        summed
            .metrics
            .iter()
            .map(|metric_sums| metric_sums.encoded_len())
            .sum::<usize>()
            < 300_000
    );

    assert!(
        summed.metrics[0]
            .groups
            .iter()
            .any(|group| group.cohort > 24)
    );
}

#[test]
fn one_event_takes_one_step() {
    let steps = |key: &str, pages: &[(&str, i64)]| {
        let mut records = vec![Record::Identity(exposure(1, 9, 0, START))];
        records.extend(pages.iter().map(|&(category, second)| {
            let name = if category == "order" { "order" } else { "page" };
            let properties = format!("{{\"category\":\"{category}\"}}");
            Record::Event(Event {
                properties,
                ..event(name, 9, START + 1_000 * second, 1.0)
            })
        }));

        run(&records, &plan_of(1, &[key]))
            .steps
            .iter()
            .map(|row| row.total)
            .sum::<f64>()
    };

    assert_eq!(steps("went-on", &[("pricing", 1)]), 1.0);
    assert_eq!(steps("went-on", &[("pricing", 1), ("home", 2)]), 1.0);
    assert_eq!(steps("went-on", &[("home", 1), ("home", 1)]), 1.0);
    assert_eq!(steps("went-on", &[("pricing", 1), ("pricing", 2)]), 2.0);
    assert_eq!(steps("went-on", &[("pricing", 1), ("home", 1)]), 2.0);
    assert_eq!(steps("came-back", &[("home", 1), ("order", 1)]), 2.0);
    assert_eq!(
        steps("came-back", &[("home", 1), ("order", 1), ("home", 1)]),
        3.0
    );

    assert_eq!(
        steps("came-back", &[("home", 1), ("order", 2), ("home", 2)]),
        3.0
    );
}

#[test]
fn retention_counts_only_users_who_reached_its_period() {
    let (users, records) = traffic(4);
    let rows = run(&records, &plan_of(1, &["second-day"])).rows;
    let reached = users
        .iter()
        .filter(|user| NOW - user.time_ms >= DAY)
        .count();
    assert_eq!(
        rows.iter().map(|row| row.users as usize).sum::<usize>(),
        reached
    );
    assert!(reached < users.len());
}

#[test]
fn a_query_can_follow_users_beyond_the_stop() {
    let orders =
        [1, 3, 9].map(|day| Record::Event(event("order", 9, START + day * DAY, day as f64)));
    let records = [
        &[Record::Identity(exposure(1, 9, 0, START))],
        orders.as_slice(),
    ]
    .concat();
    let mut plan = plan_of(1, &["revenue"]);
    plan.subject.span.closed_ms = START + 2 * DAY;
    assert_eq!(run(&records, &plan).rows[0].total, 1.0);
    plan.subject.after_stop = true;
    assert_eq!(run(&records, &plan).rows[0].total, 4.0);
}

#[test]
fn totals_beyond_64_bits_are_right() {
    let mut records = vec![Record::Event(event("order", 9, START, 9e9)); 3_000];
    records.push(Record::Identity(exposure(1, 9, 0, START)));
    assert_eq!(
        run(&records, &plan_of(1, &["revenue"])).rows[0].total,
        2.7e13
    );
}

#[test]
fn a_lost_property_or_file_is_named() {
    let page = Event {
        properties: "{\"category\":null}".into(),
        ..event("page", 9, START, 1.0)
    };

    let mut source = source(
        &[
            Record::Identity(exposure(1, 9, 0, START)),
            Record::Event(page),
        ],
        10,
    );

    let mut add_missing = |time_ms: i64| {
        let files = [("events".to_owned(), 1)].into();
        let part = HistoryPart {
            files,
            min_event_ms: time_ms,
            max_event_ms: time_ms,
            ..HistoryPart::default()
        };

        source.add_stored(&part, featureops_history::format::Table::Events);
        sums(&source, &[scorecard(plan_of(1, &["pricing", "bought"]))]).remove(0)
    };

    let summed = add_missing(START - 60 * DAY);
    assert!(
        summed.metrics[0].unavailable.contains("'category'")
            && summed.metrics[1].unavailable.is_empty()
    );

    assert_eq!(summed.unreadable, []);
    assert!(add_missing(START).unreadable[0].text.contains("is missing"));
}
