//! Completed means healthy: whole rollouts with the default stages and guardrails, for generated harm.
//!
//! `FEATUREOPS_LONG=1` runs enough of them to check the rates. `ROLLOUT_SEEDS=A..B` chooses others; the constants were
//! chosen on seeds below 110,000. `ROLLOUT_VALUE=Tail` keeps only the cases with that value.

mod case;
mod owner;
mod store;
mod threshold;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;

use featureops_proto::v1::guard_coverage::Problem;

use self::case::{Case, Harm, How, Meanwhile, RATES, When, Who};
use self::owner::{End, Outcome, roll_out};

const TWO_DAYS: i64 = 48 * 60;

fn seeds(quick: u64, full: u64) -> Range<u64> {
    let chosen = std::env::var("ROLLOUT_SEEDS").ok().map(|text| {
        let (first, end) = text.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });
    let first = featureops_testkit::count(10_008, 200_016);
    chosen.unwrap_or(first..first + featureops_testkit::count(quick, full))
}

fn is_chosen(case: &Case) -> bool {
    std::env::var("ROLLOUT_VALUE").ok().is_none_or(|own| case.values().contains(&own))
}

/// At the highest rate, harmless rollouts take three hours, so harmful ones are followed for eight.
fn horizon(case: &Case) -> i64 {
    if case.harm.is_some() && case.rate == RATES[2] { 8 * 60 } else { TWO_DAYS }
}

fn run(cases: impl Iterator<Item = Case>) -> Vec<(Case, Outcome)> {
    each(cases, &|case| roll_out(case, horizon(&case)))
}

/// Runs the cases on all cores.
fn each<T: Send>(cases: impl Iterator<Item = Case>, run: &(impl Fn(Case) -> T + Sync)) -> Vec<(Case, T)> {
    let (cases, threads) =
        (Vec::from_iter(cases), std::thread::available_parallelism().map_or(1, usize::from));
    let (cases, next) = (&cases, &std::sync::atomic::AtomicUsize::new(0));
    let work = move || {
        let own = std::iter::from_fn(|| cases.get(next.fetch_add(1, std::sync::atomic::Ordering::Relaxed)));
        own.map(|case| (*case, run(*case))).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        Vec::from_iter((0..threads).map(|_| scope.spawn(work)))
            .into_iter()
            .flat_map(|own| own.join().unwrap())
            .collect()
    })
}

/// The outcomes by the value of each choice, and all of them under "all".
fn by_value(all: &[(Case, Outcome)]) -> BTreeMap<String, Vec<&Outcome>> {
    let mut groups = BTreeMap::<String, Vec<&Outcome>>::new();
    for (case, outcome) in all {
        case.values()
            .into_iter()
            .chain(["all".to_owned()])
            .for_each(|value| groups.entry(value).or_default().push(outcome));
    }
    groups
}

fn count(all: &[&Outcome], is_counted: impl Fn(&Outcome) -> bool) -> usize {
    all.iter().filter(|own| is_counted(own)).count()
}

fn median_minutes(all: &[&Outcome], end: End) -> i64 {
    let mut minutes: Vec<i64> = all.iter().filter(|own| own.end == end).map(|own| own.minutes).collect();
    minutes.sort_unstable();
    minutes.get(minutes.len() / 2).copied().unwrap_or(0)
}

/// The pooled cases and, in a long run, further ones until each value of each choice has 400.
fn harmful_cases() -> Vec<Case> {
    let (pooled, needed) = (seeds(18, 1_200), featureops_testkit::count(0, 400));
    let mut counts = BTreeMap::<String, usize>::new();
    let is_needed = |case: &Case| {
        let is_needed = pooled.contains(&case.seed)
            || case.values().iter().any(|own| counts.get(own).unwrap_or(&0) < &needed);
        case.values().into_iter().filter(|_| is_needed).for_each(|own| *counts.entry(own).or_default() += 1);
        is_needed
    };
    (pooled.start..pooled.end + 20 * needed as u64)
        .map(Case::harmful)
        .filter(is_chosen)
        .filter(is_needed)
        .collect()
}

#[test]
fn rollouts_with_gross_harm_do_not_complete() {
    let (all, is_missed) =
        (run(harmful_cases().into_iter()), |own: &Outcome| own.end == End::Completed && own.harm_counts);
    all.iter()
        .filter(|(_, own)| is_missed(own))
        .for_each(|(case, own)| println!("missed: {case:?} {:?}", own.reasons));
    let meets_target = |(value, own): (String, Vec<&Outcome>)| {
        let [missed, completed, lost, suspects] = [
            count(&own, is_missed),
            count(&own, |own| own.end == End::Completed),
            count(&own, |own| own.end == End::LostTraffic),
            count(&own, |own| own.end == End::Suspect),
        ];
        println!(
            "{value}: of {}, {missed} completed with harm that counts and {} with less; {lost} lost traffic, {suspects} are suspects",
            own.len(),
            completed - missed
        );
        (100 * missed > own.len() * if value == "all" { 1 } else { 3 }).then_some(value)
    };
    assert_eq!(Vec::from_iter(by_value(&all).into_iter().filter_map(meets_target)), [""; 0]);
}

#[test]
fn harmless_rollouts_keep_their_traffic_and_finish_within_two_days() {
    let all = run(seeds(9, 1_200).map(Case::harmless).filter(is_chosen));
    let is_notable = |case: &Case, own: &Outcome| {
        own.end != End::Completed || (own.has_stepped_back && case.meanwhile != Meanwhile::Outage)
    };
    all.iter()
        .filter(|(case, own)| is_notable(case, own))
        .for_each(|(case, own)| println!("{:?}: {case:?} {:?}", own.end, own.reasons));
    let calm: Vec<_> = all.iter().filter(|(case, _)| case.meanwhile != Meanwhile::Outage).cloned().collect();
    let (groups, calm, mut missed) = (by_value(&all), by_value(&calm), Vec::new());
    for (value, own) in &groups {
        let (lost, calm) =
            (count(own, |own| own.end == End::LostTraffic), calm.get(value).map_or(&[][..], Vec::as_slice));
        let [stepped, done] =
            [count(calm, |own| own.has_stepped_back), count(calm, |own| own.end == End::Completed)];
        println!(
            "{value}: of {}, {lost} lost traffic and {} finished, after a median of {} minutes; of {} without an outage, {stepped} stepped back and {done} finished",
            own.len(),
            count(own, |own| own.end == End::Completed),
            median_minutes(own, End::Completed),
            calm.len()
        );
        let is_gated =
            ["all", "DailyPeak", "Outage"].contains(&value.as_str()) || value.ends_with("a minute");
        missed.extend(
            (is_gated
                && (50 * lost > own.len() || 20 * stepped > calm.len() || 100 * done < 98 * calm.len()))
            .then_some(value),
        );
    }
    assert_eq!(missed, [""; 0]);
}

fn harmed(who: Who, how: How, when: When) -> Outcome {
    roll_out(Case::plain(2_000, 100.0, Some(Harm { who, how, when })), TWO_DAYS)
}

#[test]
fn shared_harm_steps_back_and_is_never_blamed_on_the_variant() {
    let outcome = harmed(Who::Everyone, How::Errors, When::AboveShare);
    let turns: Vec<&str> =
        outcome.reasons.iter().map(|(_, reason)| &reason[..4]).filter(|word| *word != "Adva").collect();
    assert_eq!((outcome.end, &turns[..]), (End::Suspect, &["Step", "Try ", "Step"][..]), "{outcome:?}");
}

#[test]
fn late_harm_steps_back_until_a_control_convicts_the_variant() {
    let outcome = harmed(Who::Variant, How::Errors, When::Late);
    assert_eq!((outcome.end, outcome.has_stepped_back), (End::LostTraffic, true), "{outcome:?}");
}

#[test]
fn a_share_that_changes_during_an_outage_does_not_convict_the_variant() {
    for seed in [20_264, 20_897, 21_200, 30_299, 30_983] {
        let outcome = roll_out(Case::harmless(seed), 300);
        assert_ne!(outcome.end, End::LostTraffic, "{seed}: {outcome:?}");
    }
}

/// Two variants that were given a slow account, a route whose baseline was low by chance, and a mean of events that lack squares.
#[test]
fn chance_in_the_users_or_the_baseline_does_not_stop_a_harmless_rollout() {
    for seed in [40_472, 40_895, 40_178, 40_766] {
        let outcome = roll_out(Case::harmless(seed), 600);
        assert_eq!(outcome.end, End::Completed, "{seed}: {outcome:?}");
    }
}

/// Over the whole watch, these have too few slow requests to move the p99.
#[test]
fn a_slow_tail_in_bursts_does_not_complete() {
    for seed in [70_078, 72_469] {
        let outcome = roll_out(Case::harmful(seed), 400);
        assert_eq!((outcome.share, outcome.end == End::Completed), (10_000, false), "{seed}: {outcome:?}");
    }
}

/// A job and thin traffic, where single hours look normal by chance.
#[test]
fn bursts_that_no_single_hour_shows_do_not_complete() {
    for seed in [101_451, 101_685, 100_065, 100_609] {
        let outcome = roll_out(Case::harmful(seed), 720);
        assert_ne!(outcome.end, End::Completed, "{seed}: {outcome:?}");
    }
}

#[test]
fn the_notice_names_what_was_not_judged() {
    let (_, notice) = roll_out(Case::plain(2_000, 6.0, None), TWO_DAYS).reasons.pop().unwrap();
    let parts = [
        "refusals of requests stayed within",
        "for lack of events: p99 latency of requests, GET /",
        "A slow drift",
    ];
    assert!(parts.iter().all(|part| notice.contains(part)), "{notice}");
}

#[test]
fn a_dominant_account_holds_the_rollout_and_is_named() {
    for (seed, rate) in (2_000..2_006).zip(RATES.into_iter().cycle()) {
        let outcome = roll_out(Case { has_dominant_account: true, ..Case::plain(seed, rate, None) }, 240);
        assert!(
            outcome.share <= 5_000 && outcome.end == End::Waits(Some((Problem::DominantUser, true))),
            "{seed}: {outcome:?}"
        );
    }
}

#[test]
fn a_variant_whose_requests_vanish_on_one_route_does_not_complete() {
    let harm = Some(Harm { who: Who::Route, how: How::MissingData, when: When::AtOnce });
    let cases = seeds(4, 100).map(|seed| Case::plain(seed, RATES[2], harm));
    for (case, outcome) in each(cases, &|case| roll_out(case, 5 * 60)) {
        assert!(outcome.end != End::Completed, "{case:?} {:?}", outcome.reasons);
    }
}
