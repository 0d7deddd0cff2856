//! Measures a policy's regret on arms with known conversion rates, using the owner's decision code.

use featureops_decision::chance::Chance;
use featureops_decision::policies::evidence::Evidence;
use featureops_decision::result::assess;
use featureops_decision::weights::bounds_of;
use featureops_evaluation::BUCKETS;
use featureops_proto::v1;

/// As in the ledger, more cohorts than this are merged.
const MAX_COHORTS: usize = 64;
/// A cohort also ends with its hour, of which a run has this many.
const HOURS: u64 = 100;
/// How far the first and last of equal arms swing under [`Drift::Sine`].
const EQUAL_SWING: f64 = 0.3;

/// How the rates change during a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Drift {
    #[default]
    None,
    /// The best and the worst arm trade rates after this many users.
    Swap(u64),
    /// Each arm's distance from the mean rate follows one period of a sine.
    Sine,
}

/// What to simulate. The first arm is control.
#[derive(Debug, Clone, PartialEq)]
pub struct Scenario {
    pub rates: Vec<f64>,
    pub horizon: u64,
    /// Users between two decisions.
    pub batch: u64,
    pub drift: Drift,
    /// `None` keeps the first split.
    pub settings: Option<v1::BanditSettings>,
    pub control_floor: u32,
    pub new_arm_cap: u32,
    /// Ends a run once an arm has this probability of being best.
    pub stop_at: Option<f64>,
}

/// The result of one seed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Run {
    /// Expected conversions lost against always serving the best arm.
    pub regret: f64,
    /// Users and regret so far, at about a hundred points.
    pub curve: Vec<(u64, f64)>,
    /// By arm.
    pub users: Vec<u64>,
    /// The arm most likely to be best at the end is in fact best.
    pub correct: bool,
}

impl Scenario {
    /// Thompson sampling in batches of 100, without a floor or a cap.
    #[must_use]
    pub fn new(rates: &[f64], horizon: u64) -> Self {
        Self {
            rates: rates.to_vec(),
            horizon,
            batch: 100,
            drift: Drift::None,
            settings: Some(v1::BanditSettings::default()),
            control_floor: 0,
            new_arm_cap: BUCKETS,
            stop_at: None,
        }
    }

    /// Runs one seed.
    ///
    /// # Errors
    /// When the number of arms, the floor or the cap is out of range.
    pub fn run(&self, seed: u64) -> Result<Run, String> {
        let mut rng = Chance::from_seed(Chance::from_seed(seed).bits());
        let mut inputs = self.inputs()?;
        let mut rates = self.rates.clone();
        let mut run = Run {
            users: vec![0; rates.len()],
            ..Run::default()
        };

        let ms_per_user = HOURS as f64 * 3_600_000.0 / self.horizon as f64;
        for user in 1..=self.horizon {
            inputs.log_time_ms = (user as f64 * ms_per_user) as i64;
            self.move_rates(&mut rates, user);
            let bucket = (rng.bits() % u64::from(BUCKETS)) as u32;
            let mut end = 0;
            let arm = inputs.weights.iter().position(|weight| {
                end += weight;
                bucket < end
            });

            let arm = arm.unwrap_or(0);
            let best = rates.iter().copied().fold(0.0, f64::max);
            let cell = inputs
                .strata
                .last_mut()
                .and_then(|cohort| cohort.arms.get_mut(arm));

            if let (Some(cell), Some(rate), Some(users)) =
                (cell, rates.get(arm), run.users.get_mut(arm))
            {
                add(cell, 1, u64::from(rng.unit() < *rate));
                run.regret += best - rate;
                *users += 1;
            }

            if user.is_multiple_of(self.batch) || user == self.horizon {
                inputs.exposed_units = user;
                let assessment = assess(&inputs).map_err(|error| error.to_string())?;
                let leader = assessment
                    .beliefs
                    .as_ref()
                    .map_or(0, |beliefs| beliefs.leader);

                run.correct = rates.get(leader) == Some(&best);
                if self
                    .stop_at
                    .is_some_and(|enough| assessment.p_best(leader) >= enough)
                {
                    break;
                }

                let evidence = Evidence::of(&inputs, &assessment);
                if let Some(decision) =
                    evidence.and_then(|evidence| evidence.decide(Default::default).ok()?)
                {
                    inputs.weights = decision.weights_after;
                    start_cohort(&mut inputs);
                }
            }

            if user.is_multiple_of(self.horizon.div_ceil(HOURS)) || user == self.horizon {
                run.curve.push((user, run.regret));
                start_cohort(&mut inputs);
            }
        }

        Ok(run)
    }

    fn move_rates(&self, rates: &mut [f64], user: u64) {
        let ranked = || self.rates.iter().enumerate();
        match self.drift {
            Drift::Swap(after) if user - 1 == after => {
                let worst = ranked().min_by(|a, b| a.1.total_cmp(b.1));
                let best = ranked().max_by(|a, b| a.1.total_cmp(b.1));
                if let (Some((worst, _)), Some((best, _))) = (worst, best) {
                    rates.swap(worst, best);
                }
            }
            Drift::Sine => {
                let count = rates.len() as f64;
                let equal = self
                    .rates
                    .iter()
                    .all(|rate| Some(rate) == self.rates.first());

                let mean = self.rates.iter().sum::<f64>() / count;
                let phase = (std::f64::consts::TAU * user as f64 / self.horizon as f64).sin();
                for (rate, (arm, given)) in rates.iter_mut().zip(ranked()) {
                    let swing = if equal {
                        EQUAL_SWING * mean * (1.0 - 2.0 * arm as f64 / (count - 1.0))
                    } else {
                        given - mean
                    };

                    *rate = (mean + swing * phase).clamp(0.0, 1.0);
                }
            }
            Drift::None | Drift::Swap(_) => {}
        }
    }

    fn inputs(&self) -> Result<v1::DecisionInputs, String> {
        let metric = v1::MetricInput {
            kind: v1::metric::Kind::Proportion.into(),
            role: v1::Role::Primary.into(),
            ..Default::default()
        };

        let mut inputs = v1::DecisionInputs {
            arms: (0..self.rates.len())
                .map(|arm| v1::ArmInput {
                    variant: arm.to_string(),
                    established: false,
                })
                .collect(),
            metrics: vec![metric],
            policy: v1::experiment::Policy::Thompson.into(),
            control_floor_basis_points: self.control_floor,
            new_arm_cap_basis_points: self.new_arm_cap,
            planned_units: self.horizon,
            // Users follow the weights by construction, so the sample ratio test gets no counts.
            sample_ratio: Some(v1::SampleRatio::default()),
            optimizer: Some(v1::OptimizerInputs {
                bandit: self.settings.clone(),
                policy_state: Some(v1::PolicyState::default()),
                // These users convert at once, so they need no follow-up.
                follow_up: Some(v1::FollowUpInputs {
                    window_minutes: 1,
                    limit_seconds: Some(0),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };

        let equal = vec![1.0; self.rates.len()];
        inputs.weights = bounds_of(&inputs)
            .and_then(|bounds| bounds.weights(&equal))
            .map_err(|error| error.to_string())?;
        start_cohort(&mut inputs);
        Ok(inputs)
    }
}

fn add(cell: &mut v1::ArmMoments, users: u64, conversions: u64) {
    cell.units += users;
    for slot in &mut cell.slots {
        slot.sum.get_or_insert_default().low += conversions;
        slot.squares = slot.sum;
    }
}

fn start_cohort(inputs: &mut v1::DecisionInputs) {
    let size = |cohort: &v1::Stratum| cohort.arms.iter().map(|cell| cell.units).sum::<u64>();
    let cohorts = &mut inputs.strata;
    if cohorts.last().is_some_and(|last| size(last) == 0) {
        return;
    }
    let smallest = cohorts
        .windows(2)
        .map(|pair| pair.iter().map(size).sum::<u64>())
        .zip(0_usize..)
        .min();

    if let Some((_, at)) = smallest.filter(|_| cohorts.len() >= MAX_COHORTS) {
        let merged = cohorts.remove(at);
        for (cell, other) in cohorts
            .get_mut(at)
            .into_iter()
            .flat_map(|cohort| &mut cohort.arms)
            .zip(merged.arms)
        {
            add(
                cell,
                other.units,
                other
                    .slots
                    .iter()
                    .filter_map(|slot| slot.sum)
                    .map(|sum| sum.low)
                    .sum(),
            );
        }
    }

    let mut empty = v1::ArmMoments {
        slots: vec![v1::SlotMoments::default()],
        ..Default::default()
    };

    add(&mut empty, 0, 0);
    let start_minute = (inputs.log_time_ms / 60_000) as u32;
    cohorts.push(v1::Stratum {
        start_minute,
        arms: vec![empty; inputs.arms.len()],
        ..Default::default()
    });
}
