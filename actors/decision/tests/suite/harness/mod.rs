//! Inputs as the ledger would freeze them.

use featureops_decision::assessment::Assessment;
use featureops_decision::estimator::ledger::means;
use featureops_decision::means::Adjusted;
use featureops_decision::policies::bandit;
use featureops_proto::internal::rules_versions;
use featureops_proto::v1;

/// Whether the long test tier is enabled (`FEATUREOPS_LONG`).
pub fn is_long() -> bool {
    featureops_testkit::long()
}

/// `usual` runs, or five times as many in the long tier.
pub fn runs(usual: u64) -> u64 {
    if is_long() { usual * 5 } else { usual }
}

pub fn close(ours: f64, theirs: f64, relative: f64, absolute: f64) -> bool {
    (ours - theirs).abs() <= absolute + relative * theirs.abs()
}

pub fn metric(kind: v1::metric::Kind, role: v1::Role, slot: u32) -> v1::MetricInput {
    v1::MetricInput {
        metric: format!("metric-{slot}"),
        kind: kind as i32,
        role: role as i32,
        slot,
        ..v1::MetricInput::default()
    }
}

/// Slot moments from integers.
pub fn slot(sum: i128, squares: i128) -> v1::SlotMoments {
    v1::SlotMoments {
        sum: Some(v1::Int128::new(sum)),
        squares: Some(v1::Int128::new(squares)),
        ..v1::SlotMoments::default()
    }
}

/// (units, converted) as moments of one proportion.
pub fn converted(units: u64, converted: u64) -> v1::ArmMoments {
    v1::ArmMoments {
        units,
        slots: vec![slot(i128::from(converted), i128::from(converted))],
        ..v1::ArmMoments::default()
    }
}

/// An experiment with one primary proportion, all arms established, equal weights, one stratum an hour.
pub fn proportions(strata: &[Vec<(u64, u64)>]) -> v1::DecisionInputs {
    let arms = strata.first().map_or(2, Vec::len);
    let mut weights = vec![10_000 / arms as u32; arms];
    weights[0] += 10_000 - weights.iter().sum::<u32>();
    v1::DecisionInputs {
        frozen_position: 7,
        log_time_ms: 1_700_000_000_000,
        metrics: vec![metric(v1::metric::Kind::Proportion, v1::Role::Primary, 0)],
        strata: strata
            .iter()
            .enumerate()
            .map(|(hour, cells)| v1::Stratum {
                generation: 1,
                start_minute: 28_000_000 + 60 * hour as u32,
                minutes: 60,
                arms: cells
                    .iter()
                    .map(|(units, sum)| converted(*units, *sum))
                    .collect(),
                ..Default::default()
            })
            .collect(),
        arms: (0..arms)
            .map(|arm| v1::ArmInput {
                variant: format!("v{arm}"),
                established: true,
            })
            .collect(),
        new_arm_cap_basis_points: 2_000,
        planned_units: 20_000,
        generation: 1,
        policy: v1::experiment::Policy::Thompson as i32,
        weights,
        allocation_version: 2,
        flag_version: 3,
        ..v1::DecisionInputs::default()
    }
}

/// The inputs of an experiment with phases, whose users all count at once.
pub fn with_phases(inputs: v1::DecisionInputs) -> v1::DecisionInputs {
    let follow_up = v1::FollowUpInputs {
        window_minutes: 1,
        limit_seconds: Some(0),
        ..Default::default()
    };

    v1::DecisionInputs {
        optimizer: Some(v1::OptimizerInputs {
            rules_version: rules_versions::CURRENT,
            follow_up: Some(follow_up),
            ..Default::default()
        }),
        ..inputs
    }
}

/// The arms' means on one of the metrics.
pub fn adjusted(inputs: &v1::DecisionInputs, metric: usize) -> Adjusted {
    means(inputs, &inputs.metrics[metric]).unwrap().unwrap()
}

/// The weights that a bandit wants, or the present ones without data.
pub fn wanted_weights(inputs: &v1::DecisionInputs, assessment: &Assessment) -> Vec<u32> {
    let wanted = bandit::allocation(inputs, assessment).unwrap();
    wanted.map_or_else(|| inputs.weights.clone(), |allocation| allocation.weights)
}

/// Runs `work` for every seed on two threads; results in the order of the seeds.
pub fn on_two_threads<T: Send>(seeds: u64, work: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let work = &work;
    std::thread::scope(|scope| {
        let halves: Vec<_> = (0..2_u64)
            .map(|half| {
                scope.spawn(move || {
                    (0..seeds)
                        .filter(|seed| seed % 2 == half)
                        .map(|seed| (seed, work(seed)))
                        .collect::<Vec<_>>()
                })
            })
            .collect();

        let mut all: Vec<(u64, T)> = halves
            .into_iter()
            .flat_map(|half| half.join().unwrap())
            .collect();

        all.sort_by_key(|(seed, _)| *seed);
        all.into_iter().map(|(_, value)| value).collect()
    })
}
