//! The result's interval and verdict when users differ by the time they enroll, and when cohorts are thin. The real state
//! machine and bandit run with default settings. Seeds and figures work as in `error_rates.rs`.

use featureops_decision::chance::Chance;
use featureops_decision::estimator::Accumulator;
use featureops_decision::result::judge;
use featureops_decision::traffic::Audience;
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::experiment_result::Source;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{self, AutonomyLevel};
use featureops_state::store::put_record;
use featureops_testkit::count;

use super::error_rates::median;
use super::trial::{Setup, Trial, exposure};
use crate::driver::{done, system};

const DAYS: u32 = 21;

/// Regulars buy more often and spend four times as much. Most users of the first days are regulars.
#[derive(Clone, Copy)]
struct Shop {
    users_per_day: f64,
    /// By variant: the factor on what regulars spend, and on what newcomers do.
    effects: &'static [(f64, f64)],
    /// The new variants share a fifth of the traffic.
    is_capped: bool,
}

const LOSS: Shop = Shop {
    users_per_day: 2_000.0,
    effects: &[(1.0, 1.0), (0.84, 1.4)],
    is_capped: false,
};
const WIN: Shop = Shop {
    effects: &[(1.0, 1.0), (1.15, 1.15)],
    ..LOSS
};
const THIN: Shop = Shop {
    users_per_day: 240.0,
    effects: &[(1.0, 1.0), (0.84, 1.4), (0.6, 0.6), (1.3, 1.3)],
    is_capped: true,
};

/// The users of one look, as the history would sum them.
struct Batch {
    time_ms: i64,
    cells: Vec<(Accumulator, u64)>,
}

#[derive(Default)]
struct Run {
    missed: bool,
    ships_loser: bool,
    /// The hour of the first verdict to ship or kill.
    verdict_hour: Option<u32>,
}

fn store_sums(trial: &mut Trial, batches: &[Batch]) {
    let state = &trial.driver.state;
    let inputs = state.result_inputs(1, 1).unwrap();
    let now_ms = state.log_time_ms();
    let group = |batch: &Batch| {
        let cohort = inputs
            .runs
            .partition_point(|run| run.start_ms <= batch.time_ms)
            - 1;

        let zeros = inputs.runs[cohort]
            .weights_basis_points
            .iter()
            .enumerate()
            .filter(|(_, weight)| **weight == 0);

        let cell = |(cell, events): &(Accumulator, u64)| v1::SumsCell {
            events: *events,
            by_age: vec![*events as f64],
            ..cell.cell()
        };

        v1::SumsGroup {
            cohort: cohort as u32,
            followed_minutes: ((now_ms - batch.time_ms) / 60_000) as u32,
            closed_variants: zeros.map(|(arm, _)| 1 << arm).sum(),
            confirming: false,
            cells: batch.cells.iter().map(cell).collect(),
        }
    };

    let groups: Vec<_> = batches.iter().map(group).collect();
    let sums = |(at, metric): (usize, &v1::ResultMetric)| v1::MetricSums {
        metric: Some(metric.clone()),
        groups: if at == 0 { groups.clone() } else { Vec::new() },
        ..Default::default()
    };

    let metrics = inputs.metrics.iter().enumerate().map(sums).collect();
    let sums = v1::HistorySums {
        position: state.position(),
        time_ms: now_ms,
        metrics,
        ..Default::default()
    };

    done(
        trial
            .driver
            .command_as(system(), put_record("production", "1-1", &sums, "")),
    );
}

fn run(seed: u64, shop: Shop, policy: Policy, source: Source) -> Run {
    let arms = shop.effects.len();
    let setup = Setup {
        policy,
        arms,
        kind: Kind::Mean,
        autonomy: AutonomyLevel::A4Bounded,
        established: !shop.is_capped,
        audience: Audience::of(1.0),
        hours_per_look: 6,
        history: source == Source::History,
        ..Setup::default()
    };

    let mut trial = Trial::new(seed, setup);
    let mut rng = Chance::from_seed(seed);
    let mut found = Run::default();

    // What all enrolled users would have spent under each variant, on average.
    let mut expected = vec![0.0; arms];
    let mut batches = Vec::new();
    while trial.hour < DAYS * 24 {
        let mut batch = Batch {
            time_ms: trial.driver.state.log_time_ms(),
            cells: vec![Default::default(); arms],
        };

        trial.step_with(|trial, allocation, exposures, _| {
            let regulars = libm::exp(-f64::from(trial.hour) / 120.0);
            for _ in 0..(shop.users_per_day / 24.0) as usize {
                let user = rng.bits();
                let is_regular = rng.unit() < regulars;
                let arm = trial.arm(allocation, user);
                exposures.push(exposure(1, arm, user));
                let (rate, order) = if is_regular { (0.6, 80.0) } else { (0.2, 20.0) };
                let factor = |arm: usize| {
                    if is_regular {
                        shop.effects[arm].0
                    } else {
                        shop.effects[arm].1
                    }
                };

                (0..arms).for_each(|arm| expected[arm] += rate * order * factor(arm));

                // Exponential order values, with a mean of 1.
                let spent = f64::from(rng.unit() < rate)
                    * -libm::log(1.0 - rng.unit())
                    * order
                    * factor(arm as usize);

                let (cell, events) = &mut batch.cells[arm as usize];
                cell.add(&[spent]);
                if spent > 0.0 {
                    *events += 1;
                    trial.buy(user, spent, 0);
                }
            }
        });

        batches.push(batch);
        if source == Source::History {
            store_sums(&mut trial, &batches);
        }
        let inputs = trial.view().inputs;
        let judged = judge(&inputs).unwrap();
        assert_eq!(judged.result.source(), source);
        let truth = |arm: usize| expected[arm] / expected[0] - 1.0;
        for (arm, cell) in judged.result.metrics[0].cells.iter().enumerate().skip(1) {
            found.missed |= cell.lift_lower.is_some_and(|end| end > truth(arm))
                || cell.lift_upper.is_some_and(|end| end < truth(arm));
        }

        found.ships_loser |= judged
            .assessment
            .winner()
            .is_some_and(|winner| truth(winner.arm) < 0.0);

        let assessment = &judged.assessment;
        let is_decided = assessment.winner().is_some()
            || assessment
                .arms
                .iter()
                .all(|arm| arm.verdict == Verdict::Kill);
        found.verdict_hour = found.verdict_hour.or(is_decided.then_some(trial.hour));
    }

    found
}

fn check(name: &str, shop: Shop) {
    let seeds = count(2, 200);
    for (policy, source) in [Policy::Fixed, Policy::Thompson]
        .into_iter()
        .flat_map(|policy| [(policy, Source::Ledger), (policy, Source::History)])
    {
        // At a fixed split both sources have the same sums.
        if (policy, source) == (Policy::Fixed, Source::Ledger) && seeds < 200 {
            continue;
        }
        let runs: Vec<Run> = (0..seeds as u64)
            .map(|seed| run(seed, shop, policy, source))
            .collect();
        let share = |holds: fn(&Run) -> bool| runs.iter().filter(|run| holds(run)).count();
        let missed = share(|run| run.missed);
        let losers = share(|run| run.ships_loser);
        let decided = share(|run| run.verdict_hour.is_some());
        let hours = runs
            .iter()
            .map(|run| run.verdict_hour.map_or(usize::MAX, |hour| hour as usize));
        let middle = Some(median(hours.collect())).filter(|hour| *hour != usize::MAX);
        println!(
            "{name}, {policy:?}, {source:?}, {seeds} seeds: interval ever wrong {missed}, ships a loser {losers}; {decided} decided, median day {:?}",
            middle.map(|hour| hour as f64 / 24.0)
        );

        assert!(
            missed * 100 <= 7 * seeds && losers * 100 <= 5 * seeds,
            "{name}, {policy:?}, {source:?}"
        );
    }
}

#[test]
fn a_loss_among_regulars_who_enroll_first() {
    check("regulars lose", LOSS);
}

#[test]
fn a_gain_among_regulars_and_newcomers() {
    check("everyone gains", WIN);
}

#[test]
fn thin_cohorts_of_four_variants() {
    check("thin cohorts", THIN);
}

#[test]
fn the_tuning_is_set_once_for_twice_the_users_at_the_first_complete_window() {
    let setup = Setup {
        policy: Policy::Fixed,
        audience: Audience::of(1.0),
        hours_per_look: 24,
        ..Setup::default()
    };

    let mut trial = Trial::new(1, setup);
    let mut rng = Chance::from_seed(1);
    let tunings: Vec<u64> = (0..10)
        .map(|_| {
            trial.step_with(|trial, allocation, exposures, _| {
                exposures.extend(
                    (0..25)
                        .map(|_| rng.bits())
                        .map(|user| exposure(1, trial.arm(allocation, user), user)),
                );
            });

            judge(&trial.view().inputs).unwrap().result.tuned_users
        })
        .collect();

    assert_eq!(
        tunings,
        [[20_000; 7].as_slice(), &[2 * 8 * 600; 3]].concat()
    );

    trial.fail_over();
    assert_eq!(
        judge(&trial.view().inputs).unwrap().result.tuned_users,
        9_600
    );
}

#[test]
fn sums_never_go_back_and_a_gap_is_for_good() {
    let mut trial = Trial::new(
        1,
        Setup {
            history: true,
            ..Setup::default()
        },
    );

    let mut put = |position: u64, gap: &str| {
        let sums = v1::HistorySums {
            position,
            gap: gap.to_owned(),
            ..Default::default()
        };

        let reply = trial
            .driver
            .command_as(system(), put_record("production", "1-1", &sums, ""));
        matches!(
            reply.result,
            Some(featureops_proto::log::reply::Result::Done(_))
        )
    };

    assert_eq!(
        [
            put(5, ""),
            put(4, ""),
            put(6, "the history was off"),
            put(7, "")
        ],
        [true, false, true, false]
    );

    assert_eq!(
        trial.driver.refused(put_record(
            "production",
            "1-1",
            &v1::HistorySums::default(),
            ""
        )),
        "NOT_PERMITTED"
    );

    assert_eq!(
        judge(&trial.view().inputs).unwrap().result.source(),
        Source::Ledger
    );

    // The next phase starts with the history again.
    trial.trip_and_resume();
    assert_eq!(
        judge(&trial.view().inputs).unwrap().result.source(),
        Source::History
    );
}
