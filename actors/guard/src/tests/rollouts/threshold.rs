//! A benchmark against plain thresholds on the difference from control, at a share of 25% for 90 minutes.
//!
//! Each threshold is the lowest that rolls back no more harmless runs than the guard does. Its window and its least number
//! of requests are then chosen for each kind of fault on the same runs, which favors it.

use super::case::{Case, Harm, How, Meanwhile, RATES, Seen, When, Who};
use super::owner::{End, Outcome, Plan, follow};
use super::world::{JOB, World};
use super::{each, seeds};

const SHARE: u32 = 2_500;
const PLAN: Plan = Plan { stages: &[(SHARE, 1_000), (10_000, 60)], pauses: (1, 1) };
const MINUTES: i64 = 90;
const ONSET: i64 = 25;
/// Both drifts cross their limit this much later: 20% of the latency, or one point of errors.
const CROSSING: i64 = ONSET + 20;
const WINDOWS: [usize; 7] = [1, 2, 3, 5, 10, 15, 30];
const LEAST_REQUESTS: [f64; 5] = [3.0, 10.0, 30.0, 100.0, 300.0];

/// For each minute from the first: the requests, failures and milliseconds of control and of the variant.
type Minutes = Vec<[[f64; 3]; 2]>;

fn observe(case: Case) -> (Outcome, Minutes) {
    let mut world = World::new(case);
    let sums = |minute: i64| {
        let mut sides = [[0.0; 3]; 2];
        for own in
            world.serve(minute, if minute > 0 { SHARE } else { 0 }).iter().filter(|own| own.route != JOB)
        {
            let [n, failures, ms] = &mut sides[usize::from(own.is_on)];
            (*n, *failures, *ms) = (*n + 1.0, *failures + f64::from(own.failed), *ms + own.ms);
        }
        sides
    };
    (follow(PLAN, case, MINUTES), (-59..=MINUTES).map(sums).collect::<Vec<_>>().split_off(60))
}

/// For each minute: the difference of the failure rates, or the ratio of the mean latencies.
fn readings(minutes: &Minutes, how: How, (window, least): (usize, f64)) -> impl Iterator<Item = f64> {
    (1..=minutes.len()).map(move |end| {
        let sum = |side: usize, at: usize| {
            minutes[end.saturating_sub(window)..end].iter().map(|own| own[side][at]).sum::<f64>()
        };
        let mean = |side: usize| sum(side, if how == How::Errors { 1 } else { 2 }) / sum(side, 0);
        match how {
            _ if sum(0, 0).min(sum(1, 0)) < least => f64::MIN,
            How::Errors => mean(1) - mean(0),
            _ => mean(1) / mean(0),
        }
    })
}

/// The variant's requests from the minute in which its harm is beyond the limit, until it is stopped.
fn harmed(minutes: &Minutes, from: i64, stopped: i64) -> f64 {
    (1..).zip(minutes).filter(|(minute, _)| (from..=stopped).contains(minute)).map(|(_, own)| own[1][0]).sum()
}

#[test]
#[ignore = "a benchmark: takes about ten minutes of processor time"]
fn harmed_requests_against_the_best_plain_threshold() {
    for rate in RATES {
        let calm = |seed: u64| {
            let case = Case { rate, seen: Seen::Spans, ..Case::harmless(seed) };
            Case {
                meanwhile: if case.meanwhile == Meanwhile::Restart {
                    Meanwhile::Nothing
                } else {
                    case.meanwhile
                },
                ..case
            }
        };
        let harmless = each(seeds(20, 100).map(calm), &observe);
        let false_rollbacks = harmless.iter().filter(|(_, (own, _))| own.end == End::LostTraffic).count();
        println!("{rate} a minute: {false_rollbacks} of {} harmless runs lost traffic", harmless.len());
        assert!(50 * false_rollbacks <= harmless.len());
        let kinds = [(When::Sudden(ONSET), ONSET), (When::Creeping(ONSET), CROSSING)];
        for (how, (when, from)) in
            [How::Errors, How::Latency].into_iter().flat_map(|how| kinds.map(|own| (how, own)))
        {
            let harm = Some(Harm { who: Who::Variant, how, when });
            let runs = each(seeds(20, 100).take(50).map(|seed| Case::plain(seed, rate, harm)), &observe);
            let mean = |stop: &dyn Fn(&Outcome, &Minutes) -> i64| {
                runs.iter().map(|(_, (own, minutes))| harmed(minutes, from, stop(own, minutes))).sum::<f64>()
                    / runs.len() as f64
            };
            let of_threshold = |setting: (usize, f64)| {
                let peak = |minutes| readings(minutes, how, setting).fold(f64::MIN, f64::max);
                let mut peaks = Vec::from_iter(harmless.iter().map(|(_, (_, minutes))| peak(minutes)));
                peaks.sort_by(|a, b| b.total_cmp(a));
                let threshold = peaks[false_rollbacks].max(if how == How::Errors { 0.01 } else { 1.2 });
                mean(&|_, minutes| {
                    readings(minutes, how, setting)
                        .position(|own| own > threshold)
                        .map_or(MINUTES, |at| at as i64 + 1)
                })
            };
            let settings = WINDOWS.into_iter().flat_map(|window| LEAST_REQUESTS.map(|least| (window, least)));
            let (best, ours) =
                (settings.map(of_threshold).fold(f64::MAX, f64::min), mean(&|own, _| own.minutes));
            let early = runs
                .iter()
                .filter(|(_, (own, _))| own.announced.is_some_and(|at| (ONSET..from).contains(&at)))
                .count();
            println!(
                "  {how:?} {when:?}: {ours:.0} harmed requests against {best:.0} ({:.2} times); {early} of {} announced before the limit",
                ours / best,
                runs.len()
            );
        }
    }
}
