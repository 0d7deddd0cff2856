//! Whole rollouts with the default stages and guardrails, minute by minute. `FEATUREOPS_LONG=1` runs 400 of each kind.
//!
//! 5,000 accounts and 30 routes have Zipf's distribution, so the largest account sends 11% of the requests. Accounts differ in
//! latency and in their failure rate, which is 1% on average.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{
    GateSums, GuardAction, GuardArm, GuardInputs, GuardProgress, GuardRule, GuardStage,
};

use super::scenario::Dice;
use crate::gather::Gathering;
use crate::sources::{Observed, PAST_PERIODS, Situation, assemble};
use crate::{ALL_TRAFFIC, Bin, Cell, protect, suggest};

const MINUTE_MS: i64 = 60_000;
const STAGES: [(u32, i64); 5] = [(100, 15), (500, 15), (2_500, 15), (5_000, 15), (10_000, 60)];
const DEADLINE_MINUTES: i64 = 48 * 60;
const RATES: [f64; 3] = [6.0, 100.0, 2_000.0];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    TenPoints,
    TripleLatency,
    TripleTail,
    /// One of the routes that have a request a minute always fails.
    OneRoute,
    /// No harm, but one account sends 70% of the requests.
    DominantAccount,
}

#[derive(Debug, Clone, PartialEq)]
enum End {
    Completed(i64),
    LostTraffic(i64),
    /// At this share, with this problem.
    Waits(u32, Option<(Problem, u32)>),
}

/// Cumulative weights.
fn zipf(count: usize) -> Vec<f64> {
    let sum: f64 = (1..=count).map(|rank| 1.0 / rank as f64).sum();
    let add = |total: &mut f64, rank: usize| {
        *total += 1.0 / rank as f64 / sum;
        Some(*total)
    };
    (1..=count).scan(0.0, add).collect()
}

fn draw(dice: &mut Dice, weights: &[f64]) -> usize {
    let place = dice.uniform();
    weights.partition_point(|total| *total < place).min(weights.len() - 1)
}

struct Account {
    bucket: u32,
    group: usize,
    slowness: f64,
    failing: f64,
}

struct Service {
    dice: Dice,
    accounts: Vec<Account>,
    by_account: Vec<f64>,
    by_route: Vec<f64>,
    route_ms: Vec<f64>,
    p99: f64,
    /// Errors, mean latency and p99, then each route's errors and latency.
    observed: Vec<Observed>,
}

impl Service {
    fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let mut account = |_| Account {
            bucket: (1e4 * dice.uniform()) as u32,
            group: dice.user() as usize % 32,
            slowness: (0.3 * dice.normal()).exp(),
            failing: 0.01 * (0.6 * dice.normal() - 0.18).exp(),
        };
        let accounts = (0..5_000).map(&mut account).collect();
        let rules =
            suggest::requests().into_iter().map(|rule| GuardRule { higher_is_better: Some(false), ..rule });
        let mut rules: Vec<GuardRule> = rules.collect();
        for route in 0..30 {
            rules.extend([0, 1].map(|at| GuardRule { route: format!("GET /{route}"), ..rules[at].clone() }));
        }
        let route_ms = (0..30).map(|_| 80.0 * (0.7 * dice.normal()).exp()).collect();
        let observed = rules.iter().map(Observed::new).collect();
        let mut service = Self {
            dice,
            accounts,
            by_account: zipf(5_000),
            by_route: zipf(30),
            route_ms,
            p99: 0.0,
            observed,
        };
        let mut sample: Vec<f64> = (0..20_000).map(|_| service.request(false).2).collect();
        sample.sort_by(f64::total_cmp);
        Self { p99: sample[19_800], ..service }
    }

    /// Its account, route and duration.
    fn request(&mut self, has_dominant: bool) -> (usize, usize, f64) {
        let account = if has_dominant && self.dice.uniform() < 0.7 {
            0
        } else {
            draw(&mut self.dice, &self.by_account)
        };
        let route = draw(&mut self.dice, &self.by_route);
        (
            account,
            route,
            self.route_ms[route] * self.accounts[account].slowness * (0.5 * self.dice.normal()).exp(),
        )
    }

    fn serve(&mut self, minute: i64, rate: f64, share: u32, (fault, broken): (Fault, usize)) {
        for _ in 0..self.dice.poisson(rate) {
            let (account, route, mut ms) = self.request(fault == Fault::DominantAccount);
            let Account { bucket, group, mut failing, .. } = self.accounts[account];
            match fault {
                _ if bucket >= share => {}
                Fault::TenPoints => failing += 0.1,
                Fault::TripleLatency => ms *= 3.0,
                Fault::TripleTail if self.dice.uniform() < 0.02 => {
                    ms = self.p99 * self.dice.between(2.5, 3.5)
                }
                Fault::OneRoute if route == broken => failing = 1.0,
                _ => {}
            }
            let (variant, failed) =
                (if bucket < share { "on" } else { "off" }, f64::from(self.dice.uniform() < failing));
            for (at, value) in [(0, failed), (1, ms), (2, ms), (3 + 2 * route, failed), (4 + 2 * route, ms)] {
                let observed = &mut self.observed[at];
                let traffic =
                    if (1..10_000).contains(&share) { &mut observed.split } else { &mut observed.other };
                let count = |cell: &mut Cell, value: f64| {
                    cell.clusters.resize(32, [0.0; 2]);
                    cell.clusters[group] = [cell.clusters[group][0] + 1.0, cell.clusters[group][1] + value];
                    (cell.events, cell.squares) = (cell.events + 1.0, cell.squares + value * value);
                };
                count(slot(&mut traffic.measured.values, variant).entry(minute).or_default(), value);
                if at == 2 {
                    count(
                        slot(&mut traffic.tails, variant).entry(minute).or_default(),
                        f64::from(ms > self.p99),
                    );
                    let [lower, upper] =
                        [0, 1].map(|next| f64::from_bits(((ms.to_bits() >> 49) + next) << 49));
                    let bins = slot(&mut traffic.bins, variant).entry(minute).or_default();
                    match bins.binary_search_by(|bin| bin.lower.total_cmp(&lower)) {
                        Ok(at) => bins[at].count += 1.0,
                        Err(at) => bins.insert(at, Bin::new(lower, upper, 1.0)),
                    }
                }
            }
        }
        let gone = minute - 60 - PAST_PERIODS;
        for traffic in self.observed.iter_mut().flat_map(|own| [&mut own.split, &mut own.other]) {
            traffic
                .measured
                .values
                .values_mut()
                .chain(traffic.tails.values_mut())
                .for_each(|own| drop(own.remove(&gone)));
            traffic.bins.values_mut().for_each(|own| drop(own.remove(&gone)));
        }
    }
}

fn slot<'a, T: Default>(all: &'a mut std::collections::BTreeMap<String, T>, variant: &str) -> &'a mut T {
    if !all.contains_key(variant) {
        all.insert(variant.to_owned(), T::default());
    }
    all.get_mut(variant).unwrap()
}

fn set_share(situation: &mut Situation, share: u32) {
    let arm = |(variant, basis_points): (&str, u32)| GuardArm {
        variant: variant.into(),
        basis_points,
        users: 0,
        adjustable: share < 10_000,
    };
    situation.arms = [("off", 10_000 - share), ("on", share)].map(arm).into();
    situation.randomized = if share < 10_000 { vec!["off".into(), "on".into()] } else { Vec::new() };
    situation.served = if share < 10_000 { situation.randomized.clone() } else { vec!["on".into()] };
}

/// The rollout starts at the end of minute 0.
fn roll_out(seed: u64, rate: f64, fault: Fault, minutes: i64) -> End {
    let mut service = Service::new(seed);
    let busy = (0..30).filter(|at| rate * service.by_route[0] / f64::from(at + 1) >= 1.0).count();
    let broken = (service.dice.uniform() * busy as f64) as usize;
    let rules: Vec<GuardRule> = service.observed[..3].iter().map(|own| own.rule.clone()).collect();
    let mut situation = Situation {
        period_ms: MINUTE_MS,
        steady_from: 1,
        checks_ratio: true,
        is_rollout: true,
        ..Situation::default()
    };
    let (mut stage, mut progress, mut stored, mut is_proposed, mut problem) =
        (0, GuardProgress::default(), None::<GateSums>, false, None);
    (-PAST_PERIODS..=0).for_each(|minute| service.serve(minute, rate, 0, (fault, broken)));
    for minute in 1..=minutes {
        let ((share, length), next) = (STAGES[stage], STAGES.get(stage + 1).map_or(0, |next| next.0));
        service.serve(minute, rate, share, (fault, broken));
        set_share(&mut situation, share);
        situation.shares.insert(minute, vec![10_000 - share, share]);
        // This saves time. While a rollout waits for a person, its sums since the start hardly move.
        if matches!(problem, Some((Problem::Undecided, _))) && minute % 20 != 0 {
            continue;
        }
        (situation.first, situation.last) = ((minute - 59).max(1), minute);
        let grown_ms = (situation.grown + 1) * MINUTE_MS;
        let mut inputs = GuardInputs {
            version: protect::LATEST_VERSION,
            log_time_ms: (minute + 1) * MINUTE_MS,
            period_ms: MINUTE_MS,
            arms: situation.arms.clone(),
            comparisons: 3,
            progress: Some(progress.clone()),
            grows: true,
            automatic: true,
            proposal_pending: is_proposed,
            reach_basis_points: share,
            grown_ms,
            stage: Some(GuardStage {
                variant: "on".into(),
                basis_points: share,
                next_basis_points: next,
                due_ms: grown_ms + length * MINUTE_MS,
                waits: false,
            }),
            ..GuardInputs::default()
        };
        let mut gathering = Gathering::new(&situation, Some(next), 0, || stored.clone());
        for observed in &service.observed[..3] {
            let evidence = assemble(observed, &|| observed.merged(|_| ALL_TRAFFIC), &situation);
            inputs.series.extend(evidence.series);
            inputs.totals.extend(evidence.totals);
            inputs.coverage.push(evidence.coverage);
        }
        service.observed.iter().for_each(|observed| gathering.add(&mut inputs, observed));
        stored = gathering.finish(&mut inputs, &rules).or(stored);
        situation.was_blind = inputs.coverage.iter().any(protect::is_blind);
        problem = protect::obstacle(&inputs).map(|own| (own.problem(), own.user_group));
        let decisions = protect::decide(&inputs, &protect::assess(&inputs));
        for guard in decisions.into_iter().filter_map(|decision| decision.guard) {
            match guard.action() {
                _ if guard.needs_approval => is_proposed = true,
                _ if guard.advance && next == 0 => return End::Completed(minute),
                _ if guard.advance => (stage, situation.grown) = (stage + 1, minute),
                _ if guard.release => progress = GuardProgress::default(),
                GuardAction::Hold => (progress.action, progress.held_ms) = (guard.action, inputs.log_time_ms),
                _ => return End::LostTraffic(minute),
            }
        }
        if is_proposed {
            break;
        }
    }
    let group = service.accounts[0].group as u32;
    End::Waits(STAGES[stage].0, problem.map(|(problem, own)| (problem, u32::from(own == group))))
}

/// The gate's constants were chosen on seeds below 2,000.
fn ends(rate: f64, fault: Fault, short: u64) -> Vec<End> {
    let seeds = 2_000..2_000 + if featureops_testkit::long() { 400 } else { short };
    seeds.map(|seed| roll_out(seed, rate, fault, DEADLINE_MINUTES)).collect()
}

fn sorted(ends: &[End], minutes: impl Fn(&End) -> Option<i64>) -> Vec<i64> {
    let mut all: Vec<i64> = ends.iter().filter_map(minutes).collect();
    all.sort_unstable();
    all
}

fn completed(end: &End) -> Option<i64> {
    if let End::Completed(minutes) = end { Some(*minutes) } else { None }
}

fn lost(end: &End) -> Option<i64> {
    if let End::LostTraffic(minutes) = end { Some(*minutes) } else { None }
}

#[test]
fn harmless_rollouts_keep_their_traffic_and_finish_within_two_days() {
    let meets_targets = |rate: f64| {
        let all = ends(rate, Fault::None, 3);
        let (done, lost) = (sorted(&all, completed), sorted(&all, lost).len());
        let [median, slowest] =
            [done.len() / 2, done.len() * 99 / 100].map(|at| done.get(at).copied().unwrap_or(0));
        println!(
            "{rate} a minute: of {}, {lost} lost traffic and {} finished; median {median} minutes, p99 {slowest}",
            all.len(),
            done.len()
        );
        lost * 50 <= all.len() && done.len() * 100 >= all.len() * 99
    };
    assert_eq!(RATES.map(meets_targets), [true; 3]);
}

#[test]
fn at_most_one_percent_of_harmful_rollouts_finish() {
    let meets_target = |fault: Fault, rate: f64| {
        let all = ends(rate, fault, 2);
        let (done, lost) = (sorted(&all, completed).len(), sorted(&all, lost));
        let median = lost.get(lost.len() / 2).copied().unwrap_or(0);
        println!(
            "{fault:?} at {rate} a minute: of {}, {done} finished and {} lost traffic, after a median of {median} minutes",
            all.len(),
            lost.len()
        );
        done * 100 <= all.len()
    };
    let faults = [Fault::TenPoints, Fault::TripleLatency, Fault::TripleTail, Fault::OneRoute];
    assert_eq!(faults.map(|fault| RATES.map(|rate| meets_target(fault, rate))), [[true; 3]; 4]);
}

#[test]
fn a_dominant_account_holds_the_rollout_and_is_named() {
    for (seed, rate) in (2_000..2_006).zip(RATES.into_iter().cycle()) {
        let end = roll_out(seed, rate, Fault::DominantAccount, 240);
        assert!(matches!(end, End::Waits(..=5_000, Some((Problem::DominantUser, 1)))), "{seed}: {end:?}");
    }
}
