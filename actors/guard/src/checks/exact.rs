//! An exact sequential test for two failure rates, which needs no minimum of traffic.
//!
//! Given a block's failures in both arms, the variant's part of them follows Fisher's noncentral hypergeometric
//! distribution. The likelihood ratio of two odds ratios is then an e-value whatever the common rate is, and so is its
//! product over blocks. Shared outages and changing shares therefore cause no false alarms.

/// Events and failures of control, then of the variant.
pub type Counts = [f64; 4];

/// The alternatives, as multiples of the tolerated odds ratio.
const EFFECTS: [f64; 4] = [2.0, 6.0, 20.0, 300.0];
/// Alternatives that also find a rate of 3% against a limit of 2%.
const SMALLER_EFFECTS: [f64; 4] = [1.5, 3.0, 12.0, 200.0];
/// Periods are joined until control has this many events, because a tiny table holds little evidence.
const BLOCK_EVENTS: f64 = 20.0;
/// Larger tables are scaled down. The test for means takes over there.
const MAX_FAILURES: f64 = 60.0;
/// The prior weight of harm from the first period on. The rest is spread over an hour of later starts.
const FIRST_START: f64 = 0.5;
const LATER_START: f64 = 0.5 / 60.0;
/// Without user ids, failures are first assumed to come in groups of this size.
const PRIOR_FAILURES_TOGETHER: f64 = 1.5;
/// The weight of that assumption.
const PRIOR_OBSERVATIONS: f64 = 3.0;
const MAX_DISPERSION_TERM: f64 = 12.0;
const CLEAR_DISPERSION: f64 = 1.8;

/// The log probability of the variant's failures, given the margins and an odds ratio.
pub fn log_probability(
    [control, control_failures, treated, failures]: Counts,
    odds_ratio: f64,
) -> f64 {
    let all = control_failures + failures;
    let mut count = (all - control).max(0.0);
    let last = all.min(treated);
    let mut weight = 1.0;
    let mut total = 1.0;
    let mut shift = 0.0;
    let mut observed = 0.0;
    while count < last {
        weight *= odds_ratio * (treated - count) * (all - count)
            / ((count + 1.0) * (control - all + count + 1.0));
        count += 1.0;
        total += weight;
        if count == failures {
            observed = libm::log(weight.max(f64::MIN_POSITIVE)) + shift;
        }
        if total > 1e150 {
            shift += libm::log(total);
            weight /= total;
            total = 1.0;
        }
    }

    observed - libm::log(total) - shift
}

/// One table's log likelihood ratio for each alternative.
fn log_ratios(counts: Counts, tolerated: f64) -> [f64; 4] {
    let [_, control_failures, _, failures] = counts;
    let scale = (MAX_FAILURES / (control_failures + failures)).min(1.0);
    let table = counts.map(|count| (count * scale).round());
    if control_failures + failures < 0.5 {
        return [0.0; 4];
    }
    let null = log_probability(table, tolerated);
    EFFECTS.map(|effect| log_probability(table, tolerated * effect) - null)
}

pub fn log_mean_exp(values: &[f64]) -> f64 {
    let largest = values.iter().copied().fold(f64::MIN, f64::max);
    largest
        + libm::log(
            values
                .iter()
                .map(|value| libm::exp(value - largest))
                .sum::<f64>()
                / values.len() as f64,
        )
}

pub fn add(left: Counts, right: Counts) -> Counts {
    let [a, b, c, d] = left;
    let [e, f, g, h] = right;
    [a + e, b + f, c + g, d + h]
}

/// The odds ratio between control's failure rate and the worst that `tolerated` allows beside it.
fn tolerated_odds([control, failures, ..]: Counts, tolerated: impl Fn(f64) -> f64) -> f64 {
    let odds = |rate: f64| rate / (1.0 - rate).max(1e-9);
    let rate = (failures + 0.5) / (control + 1.0);
    (odds(tolerated(rate).min(1.0)) / odds(rate)).max(1.0)
}

/// The log e-value of one table.
pub fn log_evidence(counts: Counts, tolerated: impl Fn(f64) -> f64, dispersion: f64) -> f64 {
    log_mean_exp(
        &log_ratios(counts, tolerated_odds(counts, tolerated)).map(|ratio| ratio / dispersion),
    )
}

/// Averages the log evidence since each period over the start of the harm. Also returns the likeliest start.
pub fn over_starts(since: impl Iterator<Item = (usize, f64)>) -> Option<(f64, usize)> {
    let weigh = |(at, log_e): (usize, f64)| {
        (
            at,
            log_e + libm::log(if at == 0 { FIRST_START } else { LATER_START }),
        )
    };
    let (starts, weighted): (Vec<usize>, Vec<f64>) = since.map(weigh).unzip();
    let (start, _) = starts
        .into_iter()
        .zip(&weighted)
        .max_by(|a, b| a.1.total_cmp(b.1))?;
    Some((
        log_mean_exp(&weighted) + libm::log(weighted.len() as f64),
        start,
    ))
}

/// The log e-value of consecutive periods, and the index of the onset.
pub fn sequential(
    periods: &[Counts],
    tolerated: impl Fn(f64) -> f64,
    dispersion: f64,
) -> Option<(f64, usize)> {
    let odds = tolerated_odds(periods.iter().copied().fold([0.0; 4], add), tolerated);
    let mut closed = [0.0; 4];
    let mut block = [0.0; 4];
    over_starts(periods.iter().enumerate().rev().map(|(at, counts)| {
        block = add(block, *counts);
        let since = add(closed, log_ratios(block, odds));
        if matches!(block, [control, ..] if control >= BLOCK_EVENTS) {
            closed = since;
            block = [0.0; 4];
        }
        (at, log_mean_exp(&since.map(|ratio| ratio / dispersion)))
    }))
}

/// Like [`sequential`], against an absolute limit on the failure rate, by the binomial likelihood ratio. Control's counts are not read.
pub fn against_limit(periods: &[Counts], limit: f64, dispersion: f64) -> Option<(f64, usize)> {
    let odds = limit / (1.0 - limit).max(1e-9);
    let mut since = [0.0; 4];
    over_starts(periods.iter().enumerate().rev().map(|(at, counts)| {
        since = add(since, *counts);
        let [_, _, events, failures] = since;
        let ratio = |effect: f64| {
            failures * libm::log(effect) - events * libm::log((1.0 + effect * odds) / (1.0 + odds))
        };
        (
            at,
            log_mean_exp(&SMALLER_EFFECTS.map(|effect| ratio(effect) / dispersion)),
        )
    }))
}

/// The rate beyond which `failures` of `events` are `z` standard errors unlikely: above it for a positive `z`.
///
/// It is the Poisson bound in Wilson and Hilferty's approximation, narrowed for large rates.
pub fn rate_bound(events: f64, failures: f64, z: f64) -> f64 {
    let rate = failures / events;
    let count = if z > 0.0 { failures + 1.0 } else { failures };
    if count <= 0.0 {
        return 0.0;
    }
    let bound = count
        * (1.0 - 1.0 / (9.0 * count) + z / (3.0 * count.sqrt()))
            .max(0.0)
            .powi(3)
        / events;
    (rate + (bound - rate) * (1.0 - rate.min(0.5)).sqrt()).clamp(0.0, 1.0)
}

/// By how many standard errors one share of events exceeds another, each with its number of events. It is the root of the
/// likelihood ratio, with half an event taken off for continuity.
pub fn excess_of_share((events, share): (f64, f64), (before, usual): (f64, f64)) -> f64 {
    let share = share - 0.5 / events;
    let pooled = (events * share + before * usual) / (events + before);
    let term = |observed_share: f64, pooled: f64| {
        if observed_share > 0.0 {
            observed_share * libm::log(observed_share / pooled)
        } else {
            0.0
        }
    };

    let divergence = |observed_share: f64| {
        term(observed_share, pooled) + term(1.0 - observed_share, 1.0 - pooled)
    };
    if share > usual {
        (2.0 * (events * divergence(share) + before * divergence(usual)))
            .max(0.0)
            .sqrt()
    } else {
        0.0
    }
}

/// How many failures come together, from each arm's events and failures by period.
///
/// Pearson's statistic for two consecutive periods estimates that. Only falling rates are used, so that the onset of
/// real harm does not pass for noise.
pub fn dispersion<'a>(arms: impl IntoIterator<Item = &'a [[f64; 2]]>) -> f64 {
    let mut weight = PRIOR_OBSERVATIONS;
    let mut total = PRIOR_FAILURES_TOGETHER * weight;
    for pair in arms.into_iter().flat_map(|periods| periods.windows(2)) {
        let &[[earlier, earlier_failures], [later, later_failures]] = pair else {
            continue;
        };
        let fall = earlier_failures / earlier - later_failures / later;
        let rate = (earlier_failures + later_failures) / (earlier + later);
        if fall >= 0.0 && rate > 0.0 && rate < 1.0 {
            let statistic = fall * fall / (rate * (1.0 - rate) * (1.0 / earlier + 1.0 / later));
            total += statistic.min(MAX_DISPERSION_TERM);
            weight += 1.0;
        }
    }
    (total / weight).max(1.0)
}

/// The [`dispersion`] of one series if it clearly shows retries, and otherwise 1.
pub fn failures_together(periods: impl Iterator<Item = [f64; 2]>) -> f64 {
    let estimate = dispersion([Vec::from_iter(periods).as_slice()]);
    if estimate >= CLEAR_DISPERSION {
        estimate
    } else {
        1.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probabilities_match_the_noncentral_hypergeometric_distribution() {
        // scipy.stats.nchypergeom_fisher(60, 6, 5, odds).pmf(4)
        for (odds, expected) in [(1.0, 1.4831058e-04), (20.0, 2.2829094e-01)] {
            let probability = libm::exp(log_probability([54.0, 1.0, 6.0, 4.0], odds));
            assert!((probability / expected - 1.0).abs() < 1e-6, "{probability}");
        }
    }

    #[test]
    fn evidence_has_a_mean_of_one_without_harm() {
        let table = |failures: u8| [40.0, f64::from(7 - failures), 10.0, f64::from(failures)];
        let term = |failures| {
            libm::exp(
                log_probability(table(failures), 1.0)
                    + log_evidence(table(failures), |rate| rate, 1.0),
            )
        };
        assert!(((0..=7).map(term).sum::<f64>() - 1.0).abs() < 1e-9);
    }

    #[test]
    fn bounds_are_close_to_the_exact_binomial_ones() {
        // scipy.stats.beta.ppf(0.99, k + 1, n - k) and beta.ppf(0.01, k, n - k + 1)
        for (events, failures, z, exact) in [
            (460.0, 0.0, 2.326, 0.009961),
            (300.0, 8.0, 2.326, 0.05711),
            (300.0, 8.0, -2.326, 0.009754),
        ] {
            let bound = rate_bound(events, failures, z);
            assert!((bound / exact - 1.0).abs() < 0.03, "{bound} for {exact}");
        }
    }

    #[test]
    fn evidence_against_a_limit_has_a_mean_of_at_most_one_at_the_limit() {
        let choices = [1.0, 4.0, 6.0, 4.0, 1.0];
        let term = |(failures, ways): (usize, &f64)| {
            let probability =
                ways * 0.1_f64.powi(failures as i32) * 0.9_f64.powi(4 - failures as i32);
            probability
                * libm::exp(
                    against_limit(&[[0.0, 0.0, 4.0, failures as f64]], 0.1, 1.0)
                        .unwrap()
                        .0,
                )
        };
        assert!((choices.iter().enumerate().map(term).sum::<f64>() - FIRST_START).abs() < 1e-9);
    }

    #[test]
    fn retries_raise_the_dispersion_but_the_onset_of_harm_does_not() {
        let of = |failures: &dyn Fn(u32) -> f64| {
            dispersion([(0..60)
                .map(|period| [100.0, failures(period)])
                .collect::<Vec<_>>()
                .as_slice()])
        };
        assert!(of(&|period| if period % 3 == 0 { 4.0 } else { 0.0 }) > 3.5);
        assert!(of(&|period| if period >= 50 { 60.0 } else { 0.0 }) <= 1.5);
    }
}
