//! Results of constructed sums, and the estimator against a plain computation and by simulation.

use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{MetricCell, SumsGroup};
use featureops_testkit::count;

use super::users::TUNED_USERS_MIN;
use super::*;
use crate::chance::Chance;
use crate::estimator::Accumulator;
use crate::inputs::FRESH_MS;

const DAY: u32 = 1_440;

fn normal(rng: &mut Chance) -> f64 {
    libm::sqrt(-2.0 * libm::log(1.0 - rng.unit())) * libm::cos(std::f64::consts::TAU * rng.unit())
}

fn names() -> Vec<String> {
    vec!["a".to_owned(), "b".to_owned()]
}

fn metric(name: &str, role: Role, form: Form) -> ResultMetric {
    let limit = if role == Role::Guardrail { 0.05 } else { 0.0 };
    ResultMetric {
        metric: name.to_owned(),
        role: role.into(),
        form: form.into(),
        limit,
        window_minutes: 60,
        ..Default::default()
    }
}

fn group(cohort: u32, followed_minutes: u32, rows: [&[Vec<f64>]; 2]) -> SumsGroup {
    let cell = |rows: &[Vec<f64>]| {
        let mut cell = Accumulator::default();
        rows.iter().for_each(|row| cell.add(row));
        v1::SumsCell {
            events: rows.iter().filter(|row| row[0] != 0.0).count() as u64,
            ..cell.cell()
        }
    };
    SumsGroup {
        cohort,
        followed_minutes,
        cells: rows.map(cell).into(),
        ..Default::default()
    }
}

/// So many users, of whom the first `converted` have the value 1.
fn converting(users: usize, converted: usize) -> Vec<Vec<f64>> {
    (0..users)
        .map(|user| vec![f64::from(user < converted)])
        .collect()
}

fn rates(metric: ResultMetric, followed: u32, users: usize, [a, b]: [usize; 2]) -> MetricSums {
    let groups = vec![group(
        0,
        followed,
        [&converting(users, a), &converting(users, b)],
    )];
    MetricSums {
        metric: Some(metric),
        groups,
        ..Default::default()
    }
}

fn treatment(form: Form, groups: Vec<SumsGroup>, tuned: f64) -> MetricCell {
    let sums = MetricSums {
        metric: Some(metric("m", Role::Primary, form)),
        groups,
        ..Default::default()
    };
    table(&names(), &sums, tuned).cells.remove(1)
}

/// A running experiment that the history judges with these sums.
fn inputs(sums: Vec<MetricSums>) -> v1::DecisionInputs {
    let now_ms = 100 * 86_400_000;
    let result = v1::ResultInputs {
        from_history: true,
        tuned_users: 10_000,
        metrics: sums
            .iter()
            .filter_map(|metric_sums| metric_sums.metric.clone())
            .collect(),
        history: Some(v1::HistorySums {
            time_ms: now_ms,
            metrics: sums,
            ..Default::default()
        }),
        stored_ms: now_ms,
        ..Default::default()
    };

    let kind = v1::metric::Kind::Proportion.into();
    let role = v1::Role::Primary.into();
    v1::DecisionInputs {
        log_time_ms: now_ms,
        metrics: vec![v1::MetricInput {
            metric: "buy".to_owned(),
            kind,
            role,
            ..Default::default()
        }],
        arms: names()
            .into_iter()
            .map(|variant| v1::ArmInput {
                variant,
                established: true,
            })
            .collect(),
        weights: vec![5_000, 5_000],
        policy: v1::experiment::Policy::Fixed.into(),
        optimizer: Some(v1::OptimizerInputs {
            auto_promote: true,
            confirmation_ms: 5_000,
            confirmation: Some(v1::Confirmation {
                variant: "b".to_owned(),
                start_ms: 0,
            }),
            follow_up: Some(v1::FollowUpInputs {
                window_minutes: 60,
                ..Default::default()
            }),
            result: Some(result),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn stored(inputs: &mut v1::DecisionInputs) -> &mut v1::ResultInputs {
    inputs.optimizer.as_mut().unwrap().result.as_mut().unwrap()
}

fn winner() -> MetricSums {
    rates(
        metric("buy", Role::Primary, Form::Proportion),
        2 * DAY,
        5_000,
        [500, 750],
    )
}

fn promotes(inputs: &v1::DecisionInputs) -> bool {
    let step = crate::policies::promotion::next_for(inputs, &judge(inputs).unwrap()).unwrap();
    matches!(step, crate::policies::promotion::Step::Decide(decision) if decision.action() == v1::decision::Action::Promote)
}

#[test]
fn a_fixed_split_has_the_lift_of_the_plain_means_however_its_users_are_grouped() {
    let mut rng = Chance::from_seed(1);
    for form in [Form::Mean, Form::Ratio] {
        let mut draw = |users, level: f64| -> Vec<Vec<f64>> {
            let columns = 1 + usize::from(form == Form::Ratio);
            (0..users)
                .map(|_| {
                    (0..columns)
                        .map(|at| if at == 0 { level } else { 3.0 } * libm::exp(normal(&mut rng)))
                        .collect()
                })
                .collect()
        };

        let parts = [
            [draw(300, 80.0), draw(340, 60.0)],
            [draw(2_000, 4.0), draw(1_900, 6.0)],
        ];

        let mean = |arm: usize| {
            let rows = || parts.iter().flat_map(|part| &part[arm]);
            rows().map(|row| row[0]).sum::<f64>()
                / rows().map(|row| row.get(1).unwrap_or(&1.0)).sum::<f64>()
        };

        let groups = (0..)
            .zip(&parts)
            .map(|(at, [a, b])| group(0, at, [a, b]))
            .collect();

        let cell = treatment(form, groups, 5_000.0);
        assert!(
            (cell.lift() - (mean(1) / mean(0) - 1.0)).abs() < 1e-12
                && (cell.mean() - mean(1)).abs() < 1e-9
        );
    }
}

#[test]
fn cohorts_count_by_their_users_and_those_without_weight_are_left_out() {
    let mut groups = vec![
        group(0, 0, [&converting(500, 300), &converting(500, 250)]),
        group(1, 0, [&converting(300, 30), &converting(2_700, 324)]),
    ];
    let expected = (0.25 * 0.5 + 0.75 * 0.12) / (0.25 * 0.6 + 0.75 * 0.1) - 1.0;
    assert!((treatment(Form::Proportion, groups.clone(), 5_000.0).lift() - expected).abs() < 1e-12);
    groups.push(SumsGroup {
        closed_variants: 2,
        ..group(2, 0, [&converting(4_000, 40), &[]])
    });
    assert!((treatment(Form::Proportion, groups, 5_000.0).lift() - expected).abs() < 1e-12);
}

#[test]
fn the_p_value_and_both_intervals_agree() {
    let mut rng = Chance::from_seed(2);
    let mut significant = 0;
    for _ in 0..count(400, 20_000) {
        let mut draw = || {
            let users = 10 + (600.0 * rng.unit()) as usize;
            converting(
                users,
                (users as f64 * 0.3 * rng.unit() * rng.unit()) as usize,
            )
        };

        let cell = treatment(
            Form::Proportion,
            vec![group(0, 0, [&draw(), &draw()])],
            1_000.0,
        );

        let Some(p_value) = cell.p_value else {
            continue;
        };
        assert_eq!(
            p_value < 0.05,
            cell.difference_lower() > 0.0 || cell.difference_upper() < 0.0,
            "{cell:?}"
        );

        if cell.lift.is_some() {
            let excludes = cell.lift_lower() > 0.0 || cell.lift_upper() < 0.0;
            assert!(
                excludes == (p_value < 0.05) && cell.lift_lower() >= -1.0,
                "{cell:?}"
            );
        }

        significant += usize::from(p_value < 0.05);
    }

    assert!(significant > 50);
}

#[test]
fn the_past_narrows_the_interval_and_keeps_the_plain_lift() {
    let mut rng = Chance::from_seed(3);
    let mut draw = |effect: f64| -> Vec<Vec<f64>> {
        let user = |_| {
            let habit = libm::exp(3.0 + 0.8 * normal(&mut rng));
            vec![habit * (0.5 + rng.unit()) * effect, habit]
        };
        (0..3_000).map(user).collect()
    };
    let a = draw(1.0);
    let b = draw(1.08);
    let cell = treatment(Form::Mean, vec![group(0, 0, [&a, &b])], 6_000.0);
    let total = |rows: &[Vec<f64>]| rows.iter().map(|row| row[0]).sum::<f64>();
    assert!((cell.unadjusted_lift() - (total(&b) / total(&a) - 1.0)).abs() < 1e-12);
    assert!(
        cell.variance_reduction() > 0.7 && cell.lift_lower() > 0.0 && cell.lift_upper() > 0.08,
        "{cell:?}"
    );
}

/// Every account is a look, as the smallest tuning allows.
#[test]
fn equal_variants_on_few_accounts_rarely_differ_at_any_look() {
    type Draw = fn(&mut Chance) -> f64;
    let kinds: [(&str, Form, Draw); 4] = [
        ("half convert", Form::Proportion, |rng| {
            f64::from(rng.unit() < 0.5)
        }),
        ("few convert", Form::Proportion, |rng| {
            f64::from(rng.unit() < 0.08)
        }),
        ("even revenue", Form::Mean, |rng| 100.0 + 10.0 * normal(rng)),
        ("skewed revenue", Form::Mean, |rng| {
            f64::from(rng.unit() < 0.6) * libm::exp(2.0 * normal(rng))
        }),
    ];

    let seeds = count(60, 1_000);
    for (accounts, (what, form, draw)) in [30_u64, 100, 300]
        .into_iter()
        .flat_map(|accounts| kinds.map(|kind| (accounts, kind)))
    {
        for share in [0.5, 0.2] {
            let errs = |seed: &usize| {
                let mut rng = Chance::from_seed(*seed as u64);
                let mut cells = [Accumulator::default(), Accumulator::default()];
                (0..accounts).any(|_| {
                    cells[usize::from(rng.unit() < share)].add(&[draw(&mut rng)]);
                    let groups = vec![SumsGroup {
                        cells: cells.iter().map(Accumulator::cell).collect(),
                        ..Default::default()
                    }];

                    treatment(form, groups, (2 * accounts).max(TUNED_USERS_MIN) as f64)
                        .p_value
                        .is_some_and(|p_value| p_value < 0.05)
                })
            };

            let wrong = (0..seeds).filter(errs).count();
            println!("A/A, {accounts} accounts, {what}, share {share}: {wrong} of {seeds}");
            assert!(
                wrong * 100 <= seeds * 7,
                "{accounts} accounts, {what}, share {share}: {wrong} of {seeds}"
            );
        }
    }
}

#[test]
fn a_large_effect_on_few_accounts_gets_a_verdict() {
    let mut inputs = inputs(vec![rates(
        metric("buy", Role::Primary, Form::Proportion),
        DAY,
        45,
        [28, 7],
    )]);
    stored(&mut inputs).tuned_users = TUNED_USERS_MIN;
    let result = judge(&inputs).unwrap().result;
    assert_eq!(
        (result.reading(), result.variants[0].verdict.as_str()),
        (Reading::Worse, "kill")
    );
}

#[test]
fn a_winner_that_harms_another_metric_is_mixed_and_does_not_ship() {
    let other = |converted| {
        rates(
            metric("renew", Role::Secondary, Form::Proportion),
            2 * DAY,
            5_000,
            [1_000, converted],
        )
    };

    let healthy = inputs(vec![winner(), other(990)]);
    assert!(promotes(&healthy) && judge(&healthy).unwrap().result.warnings.is_empty());
    let mixed = inputs(vec![winner(), other(500)]);
    let result = judge(&mixed).unwrap().result;
    assert_eq!(
        (result.reading(), result.variants[0].verdict.as_str()),
        (Reading::Mixed, "keep_running")
    );

    assert_eq!(result.variants[0].harmed_metrics, ["renew"]);
    assert!(
        result.headline.contains("renew changes by -50.0%") && !promotes(&mixed),
        "{}",
        result.headline
    );
}

#[test]
fn a_bandit_takes_a_harmful_leader_back_to_an_even_share() {
    let weights = |renewals, followed| {
        let buy = rates(
            metric("buy", Role::Primary, Form::Proportion),
            followed,
            5_000,
            [500, 750],
        );

        let renew = rates(
            metric("renew", Role::Secondary, Form::Proportion),
            followed,
            5_000,
            [1_000, renewals],
        );

        let policy = v1::experiment::Policy::Thompson.into();
        let inputs = v1::DecisionInputs {
            policy,
            weights: vec![500, 9_500],
            ..inputs(vec![buy, renew])
        };

        crate::policies::bandit::bounded(&inputs, &judge(&inputs).unwrap().assessment, &[0.1, 0.9])
            .unwrap()
    };

    assert_eq!(
        [weights(1_000, DAY), weights(500, DAY), weights(500, 5)],
        [[1_000, 9_000], [5_000; 2], [5_000; 2]]
    );
}

#[test]
fn a_bandit_splits_evenly_when_the_ledger_favors_control_over_the_historys_winner() {
    let outcome = |buyers: [u64; 2]| {
        let arm = |buyers: u64| {
            let sum = Some(v1::Int128::new(buyers.into()));
            let slots = vec![v1::SlotMoments {
                sum,
                squares: sum,
                ..Default::default()
            }];

            v1::ArmMoments {
                units: 5_000,
                primary_events: buyers,
                slots,
                ..Default::default()
            }
        };

        let inputs = v1::DecisionInputs {
            policy: v1::experiment::Policy::Thompson.into(),
            strata: vec![v1::Stratum {
                minutes: 60,
                arms: buyers.map(arm).into(),
                ..Default::default()
            }],
            ..inputs(vec![winner()])
        };

        let found = judge(&inputs).unwrap();
        let weights = crate::policies::bandit::allocation(&inputs, &found.assessment)
            .unwrap()
            .unwrap()
            .weights;

        (
            weights[1],
            found
                .result
                .warnings
                .iter()
                .any(|warning| warning.id == "ledger_differs"),
        )
    };

    assert_eq!(outcome([500, 20]), (5_000, true));
    assert!(matches!(outcome([500, 750]), (8_000.., false)));
}

#[test]
fn a_breach_that_only_the_history_shows_proposes_a_rollback() {
    let trip = |errors| {
        let metric = ResultMetric {
            lower_is_better: true,
            ..metric("error", Role::Guardrail, Form::Proportion)
        };
        let inputs = inputs(vec![winner(), rates(metric, 2 * DAY, 5_000, [250, errors])]);
        let trip = crate::policies::trip::decide(&inputs, &breaches::harms(&inputs).unwrap());
        (
            judge(&inputs).unwrap().result.reading(),
            trip.map(|trip| (trip.variant, trip.needs_approval)),
        )
    };
    assert_eq!(trip(260), (Reading::Better, None));
    assert_eq!(trip(900), (Reading::Worse, Some(("b".to_owned(), true))));
}

#[test]
fn harm_that_only_younger_users_show_delays_an_automatic_promotion() {
    let with_young = |converted| {
        let mut renew = rates(
            metric("renew", Role::Secondary, Form::Proportion),
            2 * DAY,
            5_000,
            [1_000, 990],
        );

        let mut buy = winner();
        renew.groups.push(group(
            0,
            5,
            [&converting(2_000, 400), &converting(2_000, converted)],
        ));

        buy.groups.push(group(
            0,
            5,
            [&converting(2_000, 200), &converting(2_000, 300)],
        ));

        // Conversions take the whole window, so the younger users do not count yet.
        inputs(vec![buy, renew])
    };

    assert!(promotes(&with_young(400)));
    let result = judge(&with_young(200)).unwrap().result;
    assert_eq!((result.reading(), result.users), (Reading::Better, 10_000));
    assert!(
        result.notes.iter().any(|note| note.id == "possible_harm") && !promotes(&with_young(200))
    );
}

#[test]
fn one_of_many_metrics_needs_more_evidence() {
    let other = |at: usize| {
        let converted = if at == 0 { 870 } else { 1_000 };
        rates(
            metric(&format!("m{at}"), Role::Secondary, Form::Proportion),
            2 * DAY,
            5_000,
            [1_000, converted],
        )
    };

    let reading = |metrics: usize| {
        let result = judge(&inputs(
            std::iter::once(winner())
                .chain((0..metrics).map(other))
                .collect(),
        ))
        .unwrap()
        .result;

        assert!(result.metrics[1].cells[1].p_value() < 0.05);
        (result.reading(), result.metrics[1].cells[1].reading())
    };

    assert_eq!(reading(1), (Reading::Mixed, Reading::Worse));
    assert_eq!(reading(9), (Reading::Better, Reading::Inconclusive));
}

#[test]
fn an_automatic_promotion_waits_for_each_guardrails_window() {
    let returned = ResultMetric {
        window_minutes: 30 * DAY,
        lower_is_better: true,
        ..metric("returned", Role::Guardrail, Form::Proportion)
    };
    let after = |days: u32, returns| {
        inputs(vec![
            winner(),
            rates(returned.clone(), days * DAY, 5_000, [50, returns]),
        ])
    };
    let early = judge(&after(8, 50)).unwrap().result;
    assert_eq!(
        (early.reading(), early.open_guardrails),
        (Reading::Better, vec!["returned".to_owned()])
    );
    assert!(!promotes(&after(8, 50)) && promotes(&after(30, 50)) && !promotes(&after(30, 250)));
}

#[test]
fn an_automatic_promotion_needs_fresh_and_readable_sums() {
    let mut stale = inputs(vec![winner()]);
    stored(&mut stale).stored_ms -= FRESH_MS + 1;
    assert!(!promotes(&stale) && crate::policies::promotion::awaits_fresh_sums(&stale));
    let mut unreadable = inputs(vec![winner()]);
    stored(&mut unreadable).history.as_mut().unwrap().unreadable = "a file is missing".to_owned();
    assert_eq!(
        judge(&unreadable).unwrap().result.reading(),
        Reading::Blocked
    );
    assert!(!promotes(&unreadable));
}

#[test]
fn a_lasting_gap_switches_to_the_ledger_with_a_warning() {
    let mut switched = inputs(vec![winner()]);
    stored(&mut switched).history.as_mut().unwrap().gap = "the history was off".to_owned();
    let result = judge(&switched).unwrap().result;
    assert_eq!(
        (
            result.source(),
            result.users,
            result.warnings[0].id.as_str()
        ),
        (Source::Ledger, 0, "history_gap")
    );
}

#[test]
fn a_metric_that_a_gap_takes_away_is_reported_as_lost() {
    let added = rates(
        metric("renew", Role::Secondary, Form::Proportion),
        DAY,
        5_000,
        [1_000, 500],
    );
    let mut switched = inputs(vec![winner(), added]);
    assert!(judge(&switched).unwrap().lost_metrics().is_empty());
    stored(&mut switched).history.as_mut().unwrap().gap = "the history was off".to_owned();
    assert_eq!(judge(&switched).unwrap().lost_metrics(), ["renew"]);
}

#[test]
fn retention_counts_only_users_who_have_reached_its_period() {
    let second_day = ResultMetric {
        start_minutes: DAY,
        window_minutes: 2 * DAY,
        ..metric("back", Role::Secondary, Form::Proportion)
    };
    let mut back = rates(second_day, 2 * DAY, 500, [200, 200]);
    back.groups.push(group(
        0,
        180,
        [&converting(4_500, 0), &converting(4_500, 0)],
    ));
    let result = judge(&inputs(vec![winner(), back])).unwrap().result;
    assert_eq!(result.metrics[1].cells[0].mean, Some(0.4));
}

#[test]
fn an_extreme_user_is_found_in_either_direction() {
    let finds = |extra: &[f64]| {
        let orders: Vec<Vec<f64>> = (0..2_000)
            .map(|user| vec![f64::from(user % 5 == 0) * f64::from(20 + user % 60)])
            .collect();
        let with: Vec<Vec<f64>> = orders
            .iter()
            .cloned()
            .chain(extra.iter().map(|amount| vec![*amount]))
            .collect();

        let sums = MetricSums {
            metric: Some(metric("revenue", Role::Primary, Form::Mean)),
            groups: vec![group(0, 0, [&orders, &with])],
            has_negative: extra.iter().any(|amount| *amount < 0.0),
            ..Default::default()
        };

        dominated(&names(), &Default::default(), &sums).is_some()
    };

    assert!(finds(&[50_000.0]) && finds(&[50_000.0, -5.0]) && finds(&[-20_000.0]));
    assert!(!finds(&[]) && !finds(&[-70.0]));
}
