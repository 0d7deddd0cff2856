//! Seeded traffic from returning users, through measurement and policy.

mod cases;
mod modules;
mod per_user;
mod rates;
mod scenario;
mod upgraded;

use std::collections::BTreeMap;

use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::incident::Recovery;
use featureops_proto::v1::{
    Decision, GuardAction, GuardArm, GuardBaseline, GuardInputs, GuardRule,
};

use crate::actions::replay::{Unavailable, replay};
use crate::actions::{backtest, protect};
use crate::checks::situation::Situation;
use crate::checks::sources::assemble;
use crate::data::observed::Observed;
use crate::report::diagnosis;
use crate::{ALL_TRAFFIC, Bin, Cell, Measured, quantile_of};

const MINUTE_MS: i64 = 60_000;

/// SplitMix64.
fn uniform(seed: u64) -> f64 {
    let mut x = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((x ^ (x >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
}

struct Visit {
    minute: i64,
    user: u64,
    treated: bool,
    /// Uniform, and the same on each of the user's visits.
    habit: f64,
    luck: f64,
}

impl Visit {
    fn fails(&self, rate: f64) -> Vec<f64> {
        vec![f64::from(u8::from(self.luck < rate))]
    }
}

fn rule(statistic: &str) -> GuardRule {
    GuardRule {
        metric: "m".into(),
        source: Source::Outcomes.into(),
        statistic: statistic.into(),
        limit_basis_points: 500,
        ..GuardRule::default()
    }
}

fn arms() -> Vec<GuardArm> {
    let arm = |(variant, basis_points): (&str, u32)| GuardArm {
        variant: variant.into(),
        basis_points,
        users: 250,
        adjustable: true,
    };
    [("off", 7_500), ("on", 2_500)].map(arm).into()
}

fn add(cell: &mut Cell, user: u64, weight: f64, value: f64) {
    let index = value.to_bits() >> 50;
    let bucket = cell.buckets.entry(index as usize).or_default();
    bucket.bounds = (
        f64::from_bits(index << 50),
        f64::from_bits((index + 1) << 50),
    );
    for clusters in [&mut cell.clusters, &mut bucket.clusters] {
        clusters.resize(32, [0.0; 2]);
        clusters[user as usize % 32][0] += weight;
        clusters[user as usize % 32][1] += weight * value;
    }
    cell.events += 1.0;
}

/// Lets the same 1,000 users visit every minute. User 0 is always treated.
fn measure(
    seed: u64,
    minutes: i64,
    statistic: &str,
    values: impl Fn(&Visit) -> Vec<f64>,
) -> Measured {
    let mut measured = Measured {
        rule: rule(statistic),
        ..Measured::default()
    };

    for minute in 0..minutes {
        let mut cells = <[Cell; 3]>::default();
        for user in 0..1_000 {
            let draw = |stream: u64| uniform((seed << 40) + (stream << 20) + user);
            let visit = Visit {
                minute,
                user,
                treated: user == 0 || draw(0) < 0.25,
                habit: draw(1),
                luck: draw(2 + minute as u64),
            };

            for value in values(&visit) {
                add(
                    &mut cells[usize::from(visit.treated)],
                    user,
                    if visit.treated { 4.0 } else { 4.0 / 3.0 },
                    value,
                );

                add(&mut cells[2], user, 1.0, value);
            }
        }

        for (variant, cell) in ["off", "on", ALL_TRAFFIC]
            .into_iter()
            .zip(cells)
            .filter(|(_, cell)| cell.events > 0.0)
        {
            measured
                .values
                .entry(variant.into())
                .or_default()
                .insert(minute, cell);
        }
    }

    measured
}

/// The variants' events as a node stores them, with histograms and tails apart from the sums.
fn observed(measured: &Measured) -> Observed {
    let mut observed = Observed::new(&measured.rule);
    let split = &mut observed.split;
    let tail_from = measured.statistic(&measured.pooled("off", 7_500, 0..=i64::MAX));

    for (variant, cells) in &measured.values {
        if variant == ALL_TRAFFIC {
            continue;
        }
        for (&period, cell) in cells {
            let sums = Cell {
                buckets: BTreeMap::new(),
                ..cell.clone()
            };
            let values = split.measured.values.entry(variant.clone()).or_default();
            values.insert(period, sums);
            if quantile_of(&measured.rule).is_none() {
                continue;
            }

            let bins = cell.buckets.values().map(|bucket| {
                let count = bucket.clusters.iter().map(|[count, _]| count).sum();
                Bin::new(bucket.bounds.0, bucket.bounds.1, count)
            });
            let histograms = split.bins.entry(variant.clone()).or_default();
            histograms.insert(period, bins.collect());
            let tails = split.tails.entry(variant.clone()).or_default();
            tails.insert(period, cell.beyond(tail_from, false));
        }
    }

    observed
}

fn situation(minutes: i64) -> Situation {
    let variants = ["off", "on"].map(str::to_owned);
    Situation {
        arms: arms(),
        served: variants.to_vec(),
        randomized: variants.to_vec(),
        last: minutes - 1,
        period_ms: MINUTE_MS,
        ..Situation::default()
    }
}

/// The reductions of the variant's traffic, with their minutes.
fn reductions(measured: &Measured, minutes: i64) -> Vec<(i64, GuardAction)> {
    backtest::play(situation(minutes), &[observed(measured)], minutes, 60)
        .steps
        .into_iter()
        .filter(|step| step.action > GuardAction::Hold)
        .map(|step| (step.period, step.action))
        .collect()
}

fn decide(inputs: &GuardInputs) -> Option<Decision> {
    let decision = protect::decide(inputs, &protect::assess(inputs))
        .into_iter()
        .next()?;
    assert_eq!(replay(&decision).as_ref(), Ok(&decision));
    Some(decision)
}

fn action(decision: &Decision) -> GuardAction {
    decision.guard.as_ref().unwrap().action()
}

fn rolls_back(statistic: &str, values: impl Fn(&Visit) -> Vec<f64>) -> bool {
    reductions(&measure(1, 12, statistic, values), 12)
        .iter()
        .any(|(_, action)| *action == GuardAction::Rollback)
}

#[test]
fn harmless_variants_rarely_lose_traffic_although_the_same_users_keep_failing() {
    let (runs, minutes) = if featureops_testkit::long() {
        (200, 60)
    } else {
        (5, 10)
    };

    type Values = fn(&Visit) -> Vec<f64>;
    let cases: [(&str, &str, Values); 4] = [
        ("rate", "rate", |visit| {
            visit.fails(if visit.habit < 0.04 { 0.8 } else { 0.01 })
        }),
        ("errors only", "rate", |visit| {
            vec![1.0; usize::from(visit.habit < 0.04) * 5]
        }),
        ("mean", "mean", |visit| {
            vec![50.0 / visit.habit.sqrt() * (1.0 + visit.luck)]
        }),
        ("p99", "p99", |visit| {
            vec![50.0 / visit.habit.sqrt() * (1.0 + visit.luck)]
        }),
    ];

    for (name, statistic, values) in cases {
        let acted = (0..runs)
            .filter(|seed| {
                !reductions(&measure(*seed, minutes, statistic, values), minutes).is_empty()
            })
            .count();
        println!("{name}: {acted} of {runs} harmless variants lost traffic");
        assert!(acted as u64 * 20 <= runs, "{name}");
    }
}

#[test]
fn more_requests_a_retry_loop_a_shared_shock_and_missing_data_are_no_harm() {
    let quiet = |statistic, values: &dyn Fn(&Visit) -> Vec<f64>| {
        reductions(&measure(1, 12, statistic, values), 12).is_empty()
    };
    assert!(quiet("mean", &|visit| vec![
        100.0 + 50.0 * visit.luck;
        if visit.treated {
            4
        } else {
            3
        }
    ]));

    assert!(quiet("rate", &|visit| if visit.user == 0 {
        vec![1.0; 3_000]
    } else {
        visit.fails(0.02)
    }));

    assert!(quiet("rate", &|visit| visit.fails(if visit.minute > 5 {
        0.4
    } else {
        0.02
    })));

    assert!(quiet("rate", &|visit| if visit.treated {
        visit.fails(0.5)
    } else {
        Vec::new()
    }));

    assert!(quiet("p99", &|visit| vec![if visit.treated {
        128.5
    } else {
        127.5
    }]));
}

#[test]
fn a_slow_tail_breaches_p99_but_not_the_mean() {
    let latency = |visit: &Visit| match (visit.treated, visit.luck < 0.05) {
        (true, true) => vec![500.0],
        (true, false) => vec![60.0 + 40.0 * visit.habit],
        (false, _) => vec![80.0 + 40.0 * visit.habit],
    };
    assert!(rolls_back("p99", latency) && !rolls_back("mean", latency));
}

#[test]
fn errors_without_successes_are_compared_per_share_of_traffic() {
    let errors = |treated: f64, control: f64| {
        move |visit: &Visit| {
            vec![1.0; usize::from(visit.luck < if visit.treated { treated } else { control })]
        }
    };
    assert!(rolls_back("rate", errors(0.06, 0.02)) && rolls_back("rate", errors(0.05, 0.0)));
    assert!(!rolls_back("rate", errors(0.05, 0.05)));
}

/// The variant fails 14% of its requests, against the usual 5%, from minute 5 until `end`.
fn moderate_harm(minutes: i64, end: i64) -> Measured {
    measure(2, minutes, "rate", |visit| {
        let is_harmed = visit.treated && (5..end).contains(&visit.minute);
        visit.fails(if is_harmed { 0.14 } else { 0.05 })
    })
}

fn inputs_of_moderate_harm() -> GuardInputs {
    let observed = observed(&moderate_harm(12, 12));
    GuardInputs {
        arms: arms(),
        series: assemble(&observed, &Default::default, &situation(12)).series,
        comparisons: 1,
        automatic: true,
        period_ms: MINUTE_MS,
        log_time_ms: 12 * MINUTE_MS,
        ..GuardInputs::default()
    }
}

#[test]
fn moderate_harm_steps_down_then_rolls_back_and_recovery_is_verified() {
    let measured = moderate_harm(24, 12);
    let steps = reductions(&measured, 24);
    let [(minute, GuardAction::StepDown), (_, GuardAction::Rollback)] = steps[..] else {
        panic!("{steps:?}")
    };
    assert!((5..10).contains(&minute), "{minute}");

    assert_eq!(
        diagnosis::recovery(&measured, 0.05, 5..=11, 12..=23).0,
        Recovery::Recovered
    );

    assert_eq!(
        diagnosis::recovery(&measured, 0.05, 5..=11, 30..=40).0,
        Recovery::Unverified
    );

    assert_eq!(
        diagnosis::recovery(&moderate_harm(24, 24), 0.05, 5..=11, 12..=23).0,
        Recovery::NotRecovered
    );
}

#[test]
fn the_action_on_moderate_harm_depends_on_earlier_steps_other_variants_and_the_guardrail() {
    let mut inputs = inputs_of_moderate_harm();
    let step_down = decide(&inputs).unwrap();
    assert_eq!(step_down.weights_after, [9_000, 1_000]);
    assert_eq!(step_down.guard.unwrap().users_protected, 150);

    let progress = inputs.progress.get_or_insert_default();
    progress.step_down_ms.insert("on".into(), 11 * MINUTE_MS);
    assert_eq!(action(&decide(&inputs).unwrap()), GuardAction::Rollback);

    inputs.arms.push(GuardArm {
        variant: "healthy".into(),
        ..arms().remove(1)
    });
    assert_eq!(action(&decide(&inputs).unwrap()), GuardAction::RemoveArm);

    inputs.series[0].rule.as_mut().unwrap().hold_only = true;
    assert_eq!(decide(&inputs), None);
    inputs.grows = true;
    assert_eq!(action(&decide(&inputs).unwrap()), GuardAction::Hold);
}

#[test]
fn a_decision_names_the_policy_and_one_of_another_version_is_not_recomputed() {
    let decision = decide(&inputs_of_moderate_harm()).unwrap();
    let inputs = decision.guard.as_ref().unwrap().inputs.as_ref().unwrap();
    assert_eq!(decision.policy, format!("guard/{}", inputs.version));

    for version in 1..inputs.version {
        let policy = format!("guard/{version}");
        let recorded = Decision {
            policy: policy.clone(),
            ..decision.clone()
        };
        assert_eq!(replay(&recorded), Err(Unavailable::Policy(policy)));
    }

    let mut without_inputs = decision;
    without_inputs.guard.as_mut().unwrap().inputs = None;
    assert_eq!(replay(&without_inputs), Err(Unavailable::NoEvidence));
}

#[test]
fn a_late_onset_does_not_hide_the_level_that_a_metric_returns_to() {
    let after_fault = |rate: f64| {
        let fails = |visit: &Visit| match visit.minute {
            20..25 if visit.treated => visit.fails(0.6),
            25.. => visit.fails(rate),
            _ => visit.fails(0.03),
        };
        // Control was better than usual by chance, and the onset is dated three minutes late.
        diagnosis::recovery(&measure(4, 40, "rate", fails), 0.02, 23..=24, 25..=39).0
    };
    assert_eq!(
        [0.027, 0.04].map(after_fault),
        [Recovery::Recovered, Recovery::NotRecovered]
    );
}

#[test]
fn a_flag_is_blamed_for_its_own_fault_but_not_for_a_shared_shock() {
    let blamed = |shared: bool| {
        let fails = |visit: &Visit| {
            visit.fails(if visit.minute >= 5 && (shared || visit.treated) {
                0.2
            } else {
                0.02
            })
        };

        let flag = diagnosis::FlagEvidence {
            flag: "f".into(),
            arms: arms(),
            change: 0,
            measured: measure(3, 8, "rate", fails),
        };

        diagnosis::suspects(&[flag], &(5..=7))
            .1
            .map(|suspect| suspect.variant)
    };

    assert_eq!([blamed(false), blamed(true)], [Some("on".into()), None]);
}

#[test]
fn a_flag_that_changed_just_before_a_late_onset_is_blamed_and_named() {
    use featureops_proto::v1::{GuardTurn, Incident, IncidentAction};
    let fails = |visit: &Visit| visit.fails(if visit.treated { 0.4 } else { 0.005 });
    let measured = measure(3, 8, "rate", fails);
    let flag = diagnosis::FlagEvidence {
        flag: "other".into(),
        arms: arms(),
        change: 0,
        measured,
    };

    let step = IncidentAction {
        turn: GuardTurn::StepBack.into(),
        ..IncidentAction::default()
    };

    let suspects = diagnosis::suspects(&[flag], &(3..=7)).0;
    let mut incident = Incident {
        flag: "f".into(),
        actions: vec![step],
        suspects,
        ..Incident::default()
    };

    crate::report::incident_summary::describe(&mut incident);
    assert!(
        incident
            .summary
            .starts_with("Flag other is the likely cause"),
        "{}",
        incident.summary
    );

    assert!(
        incident
            .next_actions
            .iter()
            .any(|next_action| next_action.contains("featureops trip other"))
    );
}

#[test]
fn without_a_control_only_a_shift_just_after_the_flags_change_proposes_a_rollback() {
    let needs_approval = |shift: f64, change: i64| {
        let values = (0..128)
            .map(|minute| 100.0 + 5.0 * uniform(minute) + if minute >= 120 { shift } else { 0.0 })
            .collect();
        let baselines = vec![GuardBaseline {
            rule: Some(rule("mean")),
            periods: (0..128).collect(),
            values,
            ..GuardBaseline::default()
        }];

        let inputs = GuardInputs {
            arms: arms(),
            baselines,
            change_ms: change * MINUTE_MS,
            log_time_ms: 128 * MINUTE_MS,
            period_ms: MINUTE_MS,
            ..GuardInputs::default()
        };

        decide(&inputs).map(|decision| decision.guard.unwrap().needs_approval)
    };

    assert_eq!(needs_approval(50.0, 119), Some(true));
    assert_eq!(
        [
            needs_approval(50.0, 20),
            needs_approval(50.0, 124),
            needs_approval(-50.0, 119)
        ],
        [None; 3]
    );
}
