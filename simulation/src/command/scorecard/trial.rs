//! One experiment as `experiment run` starts it, through the real state machine, result and policies.

use std::collections::BTreeMap;

use featureops_analysis::run;
use featureops_automation::tasks::owners::frozen_view;
use featureops_decision::chance::Chance;
use featureops_decision::confidence::{ratio, two_sided_radius};
use featureops_decision::owner::{Action, Config, Event, Owner};
use featureops_decision::replay::replay;
use featureops_decision::result::judge;
use featureops_proto::internal::names;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::v1::experiment::State;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{self, AutonomyLevel};
use featureops_simulation::programme::state_machine::{Fault, StateMachine};
use featureops_state::history::HISTORY;
use featureops_state::store::{CLUSTER, put_record};

use super::scenario::{Scenario, Strategy, Variant};
use super::sums::{self, Counts, Hour};

pub const DAYS: u32 = 90;
const HOURS_PER_LOOK: u32 = 12;
const ENVIRONMENT: &str = "production";
/// The key of the flag, the metric and the experiment, and the number of the last two.
const ID: &str = "test";
const NUMBER: u32 = 1;
/// gbstats' default tuning of its sequential test, in users.
const GBSTATS_TUNING: f64 = 5_000.0;

/// What one run came to. Times are in days.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// When a winner was named, every treatment was out, or the last look was taken.
    pub verdict: Option<f64>,
    pub ship: Option<f64>,
    /// Expected conversions lost against serving the best variant throughout.
    pub lost: f64,
    /// It shipped a variant that is no better than control.
    pub is_wrong: bool,
    /// The best variant is a treatment, and the autopilot dropped it.
    pub drops_winner: bool,
    /// At some look, an interval excluded the true lift.
    pub misses: bool,
    /// For an even split of two variants: when gbstats' sequential test excluded 0, and each look's users and conversions.
    pub gbstats: Option<f64>,
    pub looks: Vec<[u32; 4]>,
}

/// Whether gbstats' two-sided sequential test of the relative lift excludes 0.
fn is_significant_in_gbstats(
    [users, conversions, other_users, other_conversions]: [u32; 4],
) -> bool {
    let n = f64::from(users);
    let m = f64::from(other_users);
    let a = f64::from(conversions) / n;
    let b = f64::from(other_conversions) / m;
    let variance = b * (1.0 - b) / m / (a * a) + a * (1.0 - a) / n * (b * b) / (a * a * a * a);
    b > 0.0
        && (b / a - 1.0).abs()
            > variance.sqrt() * two_sided_radius(ratio(n + m, GBSTATS_TUNING, 0.05), 0.05)
}

fn name(collection: &str) -> String {
    names::resource(ENVIRONMENT, collection, ID)
}

fn start(
    scenario: &Scenario,
    variants: usize,
    strategy: Strategy,
    has_history: bool,
) -> Result<StateMachine, Fault> {
    let mut machine = StateMachine::new(ENVIRONMENT)?;
    let is_autopilot = strategy == Strategy::Autopilot;
    let history = v1::HistorySettings {
        enabled: has_history,
        ..Default::default()
    };

    machine.person(put_record(CLUSTER, HISTORY, &history, ""))?;
    let metric = v1::Metric {
        name: name("metrics"),
        kind: v1::metric::Kind::Proportion.into(),
        direction: v1::metric::Direction::HigherIsBetter.into(),
        ..Default::default()
    };

    machine.person(Command::SetMetric(log::SetMetric {
        metric: Some(metric),
        ..Default::default()
    }))?;

    let flag = v1::Flag {
        name: name("flags"),
        r#type: v1::ValueType::Number.into(),
        variants: (0..variants as u32)
            .map(|arm| (format!("{arm:02}"), arm.into()))
            .collect(),
        default_variant: Some("00".to_owned()),
        safe_variant: Some("00".to_owned()),
        ..Default::default()
    };

    let experiment = v1::Experiment {
        primary_metric: ID.to_owned(),
        duration_seconds: i64::from(scenario.duration_days) * 86_400,
        ..run::definition(name("experiments"), &flag, is_autopilot)
    };

    machine.person(Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        ..Default::default()
    }))?;

    machine.person(Command::CreateExperiment(log::CreateExperiment {
        experiment: Some(experiment),
    }))?;
    let autonomy = if is_autopilot {
        AutonomyLevel::A5Autopilot
    } else {
        AutonomyLevel::Unspecified
    }
    .into();

    machine.person(Command::StartExperiment(log::StartExperiment {
        name: name("experiments"),
        autonomy,
        ..Default::default()
    }))?;

    // The phase keeps the history as its source. `sums` stands in for its files, so the buffer for them need not fill.
    machine.person(put_record(
        CLUSTER,
        HISTORY,
        &v1::HistorySettings::default(),
        "",
    ))?;

    let assignments = vec![log::assign_owners::Assignment {
        experiment: NUMBER,
        node: 1,
        from_epoch: None,
    }];

    machine.system(Command::AssignOwners(log::AssignOwners { assignments }))?;
    Ok(machine)
}

/// The event, and the user's hour of enrollment, variant and delay in minutes.
type Conversion = (log::OutcomeFact, (u32, usize, u32));

struct Trial<'a> {
    scenario: &'a Scenario,
    variants: &'a [Variant],
    machine: StateMachine,
    start_ms: i64,
    rng: Chance,
    hours: Vec<Hour>,
    /// By the hour in which they happen.
    conversions: BTreeMap<u32, Vec<Conversion>>,
    outcome: Outcome,
}

impl Trial<'_> {
    fn experiment(&self) -> v1::Experiment {
        self.machine
            .state
            .experiment_by_number(NUMBER)
            .unwrap_or_default()
    }

    fn rate(&self, arm: usize) -> f64 {
        self.variants.get(arm).map_or(0.0, |variant| variant.rate)
    }

    fn best_rate(&self) -> f64 {
        self.variants
            .iter()
            .map(|variant| variant.rate)
            .fold(0.0, f64::max)
    }

    /// Counts the loss of these hours' users, if all of them get one variant.
    fn serve_all(&mut self, arm: usize, hours: std::ops::Range<u32>) {
        let eagerness: f64 = hours
            .map(|hour| self.scenario.eagerness(60 * hour + 30))
            .sum();
        self.outcome.lost += eagerness * f64::from(self.scenario.users_per_day) / 24.0
            * (self.best_rate() - self.rate(arm));
    }

    /// One hour's new users. Each comes once.
    fn enroll(&mut self, hour: u32, weights: &[u32], exposures: &mut Vec<log::ExposureFact>) {
        let until = |hour: u32| hour * self.scenario.users_per_day / 24;
        let users = until(hour + 1) - until(hour);
        let start_minute = (self.start_ms / 60_000) as u32;
        let mut variants = vec![Counts::default(); weights.len()];
        let best = self.best_rate();
        let eagerness = self.scenario.eagerness(60 * hour + 30);
        for user in 0..users {
            // The first minute could belong to the earlier weights.
            let minute = 60 * hour + 1 + user * 59 / users;
            let unit_hash = self.rng.bits();
            let bucket = (self.rng.bits() % 10_000) as u32;
            let mut end = 0;
            let is_hit = |weight: &u32| {
                end += weight;
                bucket < end
            };

            let arm = weights.iter().position(is_hit).unwrap_or(0);
            let (Some(counts), Some(variant)) = (variants.get_mut(arm), self.variants.get(arm))
            else {
                continue;
            };

            counts.users += 1;
            self.outcome.lost += eagerness * (best - variant.rate);
            let exposure = log::ExposureFact {
                experiment: NUMBER,
                arm: arm as u32,
                unit_hash,
                ..Default::default()
            };

            exposures.push(log::ExposureFact {
                minute: start_minute + minute,
                ..exposure
            });

            let variant = self.scenario.faded(*variant, self.rate(0), minute);
            if let Some(delay) = self.scenario.conversion(variant, minute, &mut self.rng) {
                let event = log::OutcomeFact {
                    metric: NUMBER,
                    unit_hash,
                    value: 1,
                    minute: start_minute + minute + delay,
                    ..Default::default()
                };

                self.conversions
                    .entry((minute + delay) / 60)
                    .or_default()
                    .push((event, (hour, arm, delay)));
            }
        }

        self.hours.push(Hour {
            end_ms: self.start_ms + i64::from(hour + 1) * 3_600_000,
            variants,
        });
    }

    /// The traffic up to the next look. Users who come after enrollment has closed get control.
    fn play(&mut self, hours: std::ops::Range<u32>) -> Result<(), Fault> {
        let experiment = self.experiment();
        let weights = experiment
            .allocation
            .map(|allocation| allocation.weights_basis_points)
            .unwrap_or_default();

        let mut exposures = Vec::new();
        let mut outcomes = Vec::new();
        for hour in hours.clone() {
            match experiment.enrollment_close_time {
                None => self.enroll(hour, &weights, &mut exposures),
                Some(_) => self.serve_all(0, hour..hour + 1),
            }

            for (event, (enrolled, arm, delay)) in
                self.conversions.remove(&hour).unwrap_or_default()
            {
                let counts = self
                    .hours
                    .get_mut(enrolled as usize)
                    .and_then(|enrollment_hour| enrollment_hour.variants.get_mut(arm));

                counts.into_iter().for_each(|counts| counts.convert(delay));
                outcomes.push(event);
            }
        }

        self.machine
            .tick(self.start_ms + i64::from(hours.end) * 3_600_000 - self.machine.now_ms())?;
        for batch in exposures.chunks(4_096) {
            self.machine.facts(log::Batch {
                exposures: batch.to_vec(),
                ..Default::default()
            })?;
        }

        self.machine
            .facts(log::Batch {
                outcomes,
                ..Default::default()
            })
            .map(drop)
    }

    fn store_sums(&mut self) -> Result<(), Fault> {
        let state = &self.machine.state;
        let time_ms = self.machine.now_ms();
        let optimizer = state
            .owner_view(NUMBER)
            .and_then(|view| view.inputs.optimizer)
            .unwrap_or_default();

        let metric = optimizer
            .result
            .as_ref()
            .and_then(|result| result.metrics.first().cloned());

        let groups = sums::groups(&self.hours, &optimizer, time_ms);
        let metrics = vec![v1::MetricSums {
            metric,
            groups,
            ..Default::default()
        }];

        let sums = v1::HistorySums {
            position: state.position(),
            time_ms,
            metrics,
            ..Default::default()
        };

        self.machine
            .system(put_record(ENVIRONMENT, &format!("{NUMBER}-1"), &sums, ""))
    }

    /// Reads the result, and lets the owner decide. Returns the winner, if the result has one.
    fn look(&mut self, day: f64, has_owner: bool) -> Result<Option<usize>, Fault> {
        self.machine.tick(1_000)?;
        let state = &self.machine.state;
        let view = state
            .owner_view(NUMBER)
            .ok_or_else(|| Fault("the experiment has no view".to_owned()))?;
        let found = judge(&view.inputs).map_err(|error| Fault(error.to_string()))?;
        let result = &found.result;
        let winner = found.assessment.winner().map(|arm_verdict| arm_verdict.arm);

        // An early reading of variants that convert at different speeds is known to be biased, and says so.
        let speeds_differ = self.variants.iter().any(|variant| {
            Some(variant.late)
                != self
                    .variants
                    .first()
                    .map(|first_variant| first_variant.late)
        });

        for (arm, cell) in result
            .metrics
            .iter()
            .take(1)
            .flat_map(|row| row.cells.iter().enumerate())
        {
            let truth = self.rate(arm) / self.rate(0) - 1.0;
            let misses = cell.lift_lower.is_some_and(|end| end > truth)
                || cell.lift_upper.is_some_and(|end| end < truth);
            self.outcome.misses |= misses && !(speeds_differ && cell.reading() == Reading::Early);
        }

        let is_best =
            |arm: usize| self.rate(arm) == self.best_rate() && self.rate(arm) > self.rate(0);
        self.outcome.drops_winner |= (1..)
            .zip(&result.variants)
            .any(|(arm, variant_result)| variant_result.dropped && is_best(arm));
        let has_lost = result
            .variants
            .iter()
            .all(|variant_result| variant_result.verdict == "kill");

        let mut is_decided = winner.is_some() || has_lost || result.last_look_time.is_some();
        if has_owner {
            let flag = state.flag(ENVIRONMENT, ID).unwrap_or_default();
            let mut rng = Chance::from_seed(view.seed);
            let frozen = frozen_view(
                view,
                &self.experiment(),
                &flag,
                state.flag_decisions(ENVIRONMENT, ID),
            );

            for action in
                Owner::new(Config::default()).step(Event::Frozen(Box::new(frozen)), 0, &mut rng)
            {
                let Action::Submit { stamp, decision } = action else {
                    continue;
                };
                if replay(&decision).as_ref() != Ok(&*decision) {
                    return Err(Fault(format!(
                        "the decision to {} does not replay",
                        decision.reason
                    )));
                }

                is_decided |= decision
                    .policy_state
                    .iter()
                    .any(|policy_state| policy_state.dropped_arms.len() + 1 == self.variants.len());

                if let Some(refusal) = self.machine.owner(stamp, *decision)? {
                    return Err(Fault(format!(
                        "a decision was refused: {}",
                        refusal.message
                    )));
                }
            }
        }

        self.outcome.verdict = self.outcome.verdict.or(is_decided.then_some(day));
        Ok(winner)
    }

    fn note_for_gbstats(&mut self, day: f64) {
        let [control, treatment] = [0, 1].map(|arm| sums::totals(&self.hours, arm));
        let counts = [
            control.users,
            control.conversions,
            treatment.users,
            treatment.conversions,
        ];
        self.outcome.looks.push(counts);
        self.outcome.gbstats = is_significant_in_gbstats(counts).then_some(day);
    }
}

/// At an even split, a person follows the verdict at once. gbstats goes on with the same users until it has its own.
pub fn run(
    scenario: &Scenario,
    strategy: Strategy,
    seed: u64,
    has_history: bool,
) -> Result<Outcome, Fault> {
    let mut rng = Chance::from_seed(Chance::from_seed(seed).bits());
    let variants = scenario
        .tests
        .get(rng.bits() as usize % scenario.tests.len().max(1))
        .map_or(&[][..], Vec::as_slice);

    let machine = start(scenario, variants.len(), strategy, has_history)?;
    let start_ms = machine.now_ms();
    let outcome = Outcome::default();
    let mut trial = Trial {
        scenario,
        variants,
        machine,
        start_ms,
        rng,
        hours: Vec::new(),
        conversions: BTreeMap::new(),
        outcome,
    };

    let is_autopilot = strategy == Strategy::Autopilot;
    let is_compared = !is_autopilot
        && scenario.tests.iter().all(|variants| variants.len() == 2)
        && scenario.duration_days == 0;
    let mut ended: Option<Outcome> = None;
    for end in (HOURS_PER_LOOK..=24 * DAYS).step_by(HOURS_PER_LOOK as usize) {
        let day = f64::from(end) / 24.0;
        trial.play(end - HOURS_PER_LOOK..end)?;
        if is_compared && trial.outcome.gbstats.is_none() {
            trial.note_for_gbstats(day);
        }
        if ended.is_none() {
            has_history.then(|| trial.store_sums()).transpose()?;
            let winner = trial.look(day, is_autopilot)?;
            let experiment = trial.experiment();
            if if is_autopilot {
                experiment.state() == State::Stopped
            } else {
                trial.outcome.verdict.is_some()
            } {
                let shipped = if is_autopilot {
                    experiment.shipped_variant.parse().ok()
                } else {
                    winner
                };

                trial.serve_all(shipped.unwrap_or(0), end..24 * DAYS);
                let is_wrong = shipped.is_some_and(|arm| trial.rate(arm) <= trial.rate(0));
                ended = Some(Outcome {
                    ship: shipped.map(|_| day),
                    is_wrong,
                    ..trial.outcome.clone()
                });
            }
        }

        if ended.is_some() && (!is_compared || trial.outcome.gbstats.is_some()) {
            break;
        }
    }

    let Some(ended) = ended else {
        return Ok(trial.outcome);
    };
    Ok(Outcome {
        gbstats: trial.outcome.gbstats,
        looks: trial.outcome.looks,
        ..ended
    })
}
