//! Three sequential tests for harm in the ledger, which share one error budget.
//!
//! | test | metrics | minimum sample |
//! |---|---|---|
//! | normal mixture on the difference of means | all | 1,000 users an arm; 50 with a hundred times the evidence |
//! | likelihood ratio on users with an event | proportions | none |
//! | the same on recent events of all enrolled users | lower-is-better proportions and counts | none |
//!
//! If an arm is harmless, an affected user is in it with probability p, the arm's share of that user's cohort. If it multiplies
//! the risk by t, the probability is t p / (1 + (t - 1) p). The likelihood ratio, averaged over a grid of t, has an expectation
//! of at most 1 at any sample size. Pooling users with different p at their mean only lowers it (Jensen's inequality).

use std::collections::BTreeMap;

use featureops_proto::v1;

use crate::error::InputError;
use crate::guardrails::{Judgement, judge};
use crate::inputs::{LIMIT_BASIS_POINTS, fewest_users, holdout_arm, is_retired, variant};
use crate::moments::both;
use crate::number::amount;
use crate::weights::WHOLE;

/// Name and version in the records.
pub(crate) const POLICY: &str = "guardrail/3";
/// The error of each of the three tests, over all looks, arms and guardrails.
pub(crate) const ALPHA: f64 = 0.01;
const RISK_RATIOS: [f64; 6] = [1.25, 1.6, 2.5, 5.0, 15.0, 100.0];
/// Default minimum units per arm.
const UNITS_MIN: u64 = 1_000;
const EARLY_UNITS: u64 = 50;
const EARLY_FACTOR: f64 = 100.0;
/// An arm is under suspicion from this likelihood ratio on, or from this many standard errors.
const SUSPICIOUS_RATIO: f64 = 5.0;
const SUSPICIOUS_Z: f64 = 2.0;

/// Evidence that an arm harms a guardrail by more than its limit. It is at least enough for suspicion.
#[derive(Debug, Clone, PartialEq)]
pub struct Harm {
    /// Index of the arm.
    pub arm: usize,
    /// The guardrail's metric.
    pub metric: String,
    /// Estimated harm relative to control.
    pub harm: f64,
    /// The guardrail's limit.
    pub limit: f64,
    /// Log of the e-value against "no harm".
    pub ln_evidence: f64,
    /// What a trip needs; infinite below the minimum sample.
    pub ln_threshold: f64,
    /// What was observed, as a sentence.
    pub text: String,
}

impl Harm {
    /// Whether it comes from the result, in which some metric is significantly worse, and not from a guardrail's test.
    pub(crate) fn is_from_result(&self) -> bool {
        self.ln_evidence == f64::NEG_INFINITY
    }

    /// Whether the arm must be stopped.
    #[must_use]
    pub fn trips(&self) -> bool {
        self.ln_evidence >= self.ln_threshold
    }
}

/// Affected users, of whom `hits` are on the side tested. Without harm each is there with probability `share`.
#[derive(Debug, Clone, Copy)]
struct Group {
    users: f64,
    hits: f64,
    share: f64,
}

fn ln_likelihood_ratio(groups: &[Group]) -> f64 {
    let logs = RISK_RATIOS.map(|ratio| {
        let ln_ratio = libm::log(ratio);
        groups
            .iter()
            .map(|group| {
                group.hits * ln_ratio - group.users * libm::log1p((ratio - 1.0) * group.share)
            })
            .sum::<f64>()
    });
    let largest = logs.into_iter().fold(f64::NEG_INFINITY, f64::max);
    largest
        + libm::log(
            logs.iter().map(|log| libm::exp(log - largest)).sum::<f64>() / logs.len() as f64,
        )
}

/// The log evidence that a variant has lost at least half of its buyers, if it is enough to stop the variant.
///
/// This is the test on users with an event, for a metric that sums values. `control_share` is control's share of the users.
#[must_use]
pub fn lost_buyers(
    in_control: f64,
    in_variant: f64,
    control_share: f64,
    comparisons: usize,
) -> Option<f64> {
    let groups = [Group {
        users: in_control + in_variant,
        hits: in_control,
        share: control_share,
    }];
    let ln_evidence = ln_likelihood_ratio(&groups);
    let ln_threshold = libm::log(comparisons.max(1) as f64 / ALPHA);

    (risk_ratio(&groups) >= 2.0 && ln_evidence >= ln_threshold).then_some(ln_evidence)
}

/// The Mantel-Haenszel risk ratio of the side tested.
fn risk_ratio(groups: &[Group]) -> f64 {
    let weighted_hits: f64 = groups
        .iter()
        .map(|group| group.hits * (1.0 - group.share))
        .sum();
    weighted_hits
        / groups
            .iter()
            .map(|group| (group.users - group.hits) * group.share)
            .sum::<f64>()
}

/// One guardrail under test.
struct Guardrail<'a> {
    inputs: &'a v1::DecisionInputs,
    metric: &'a v1::MetricInput,
    ln_threshold: f64,
}

impl Guardrail<'_> {
    /// `ln_penalty` raises the evidence that a trip needs.
    fn finding(
        &self,
        arm: usize,
        harm: f64,
        ln_evidence: f64,
        ln_penalty: f64,
        text: String,
    ) -> Option<Harm> {
        let limit = match self.metric.limit_basis_points {
            0 => LIMIT_BASIS_POINTS,
            stated => stated,
        };

        let limit = f64::from(limit) / f64::from(WHOLE);
        let enough = fewest_users(self.inputs, arm) >= self.metric.minimum_units;
        let ln_threshold = if enough {
            self.ln_threshold + ln_penalty
        } else {
            f64::INFINITY
        };

        (harm > limit).then(|| Harm {
            arm,
            metric: self.metric.metric.clone(),
            harm,
            limit,
            ln_evidence,
            ln_threshold,
            text,
        })
    }

    fn of_means(&self, judged: &Judgement) -> Option<Harm> {
        let contrast = &judged.contrast;
        let users = fewest_users(self.inputs, judged.arm);
        let error = libm::sqrt(contrast.variance.max(contrast.null_variance));
        let usual = match self.metric.minimum_units {
            0 => UNITS_MIN,
            stated => stated,
        };

        if users < EARLY_UNITS.min(usual) || contrast.difference.abs() < SUSPICIOUS_Z * error {
            return None;
        }
        let ln_penalty = if users < usual {
            libm::log(EARLY_FACTOR)
        } else {
            0.0
        };

        let text = self.named_means(judged).unwrap_or_else(|| {
            // Decisions record this sentence, so it cannot change.
            format!(
                "{} is {:.4} on {} and {:.4} on control.",
                judged.metric, contrast.mean, judged.variant, contrast.control
            )
        });

        self.finding(
            judged.arm,
            judged.harm,
            judged.ln_evidence,
            ln_penalty,
            text,
        )
    }

    /// The two means as a result states them, with names and units. `None` for a decision, whose inputs have no names.
    fn named_means(&self, judged: &Judgement) -> Option<String> {
        let name = self.inputs.metric_names.get(&self.metric.metric)?;
        let unit = self.inputs.metric_units.get(&self.metric.metric);
        let in_unit = |mean: f64| match unit.filter(|unit| !unit.is_empty()) {
            _ if self.metric.kind() == v1::metric::Kind::Proportion => {
                format!("{}%", amount(100.0 * mean))
            }
            Some(unit) => format!("{} {unit}", amount(mean)),
            None => amount(mean),
        };

        Some(format!(
            "{name} is {} for '{}', and {} for control.",
            in_unit(judged.contrast.mean),
            crate::inputs::variant_name(self.inputs, judged.arm),
            in_unit(judged.contrast.control)
        ))
    }

    /// `groups` count the users of `side`: the arm when events are bad, control when they are good.
    fn of_counts(
        &self,
        arm: usize,
        groups: &[Group],
        ln_penalty: f64,
        when: &str,
        side: &str,
    ) -> Option<Harm> {
        let ln_evidence = ln_likelihood_ratio(groups);
        if ln_evidence < libm::log(SUSPICIOUS_RATIO) {
            return None;
        }
        let ratio = risk_ratio(groups);
        let harm = if self.metric.lower_is_better {
            ratio - 1.0
        } else {
            1.0 - 1.0 / ratio
        };

        let sum = |of: fn(&Group) -> f64| groups.iter().map(of).sum::<f64>();
        let text = format!(
            "{:.0} of {:.0} users with {when}{} events saw {side}; {:.1} would be expected without harm.",
            sum(|group| group.hits),
            sum(|group| group.users),
            crate::inputs::metric_name(self.inputs, &self.metric.metric),
            sum(|group| group.users * group.share)
        );

        self.finding(arm, harm, ln_evidence, ln_penalty, text)
    }

    fn of_proportions(&self) -> Result<Vec<Harm>, InputError> {
        let table = both(self.inputs, self.metric)?.plain;
        let test = |arm: usize| {
            let (side, other) = if self.metric.lower_is_better {
                (arm, 0)
            } else {
                (0, arm)
            };

            let groups = table.strata.iter().filter_map(|cells| {
                let side = cells.get(side)?;
                let other = cells.get(other)?;
                let hits = side.units * side.mean;
                (side.units > 0.0 && other.units > 0.0).then(|| Group {
                    users: hits + other.units * other.mean,
                    hits,
                    share: side.units / (side.units + other.units),
                })
            });

            self.of_counts(
                arm,
                &groups.collect::<Vec<_>>(),
                0.0,
                "",
                variant(self.inputs, side),
            )
        };

        Ok((1..table.arms).filter_map(test).collect())
    }

    fn of_recent_events(&self) -> Vec<Harm> {
        let mut tests: BTreeMap<(u32, usize), Vec<Group>> = BTreeMap::new();
        let counts = self
            .inputs
            .optimizer
            .iter()
            .flat_map(|optimizer| &optimizer.recent_harm);

        for count in counts.filter(|count| count.slot == self.metric.slot && count.users > 0) {
            let users = f64::from(count.users);
            let group = Group {
                users,
                hits: f64::from(count.in_arm),
                share: count.expected_millionths as f64 / 1e6 / users,
            };

            tests
                .entry((count.period, count.arm as usize))
                .or_default()
                .push(group);
        }

        let test = |(&(period, arm), groups): (&(u32, usize), &Vec<Group>)| {
            // Period k spends 1 / (k (k + 1)) of the error, half by first arm and half by variant served.
            let k = f64::from(period) + 1.0;
            let ln_penalty = libm::log(2.0 * k * (k + 1.0));
            if arm != 0 {
                return self.of_counts(
                    arm,
                    groups,
                    ln_penalty,
                    "recent ",
                    variant(self.inputs, arm),
                );
            }

            // A trip stops all treatments. The record names the one that looks worst among its own users.
            let evidence = |arm: &usize| {
                tests
                    .get(&(period, *arm))
                    .map_or(0.0, |arm_groups| ln_likelihood_ratio(arm_groups))
            };

            let worst =
                (1..self.inputs.arms.len()).max_by(|a, b| evidence(a).total_cmp(&evidence(b)))?;
            self.of_counts(worst, groups, ln_penalty, "recent ", "a treatment")
        };

        tests.iter().filter_map(test).collect()
    }
}

/// Everything in the ledger that puts an arm under suspicion, closest to a trip first.
pub(crate) fn in_ledger(inputs: &v1::DecisionInputs) -> Result<Vec<Harm>, InputError> {
    let metrics = || {
        inputs
            .metrics
            .iter()
            .filter(|metric| metric.role() == v1::Role::Guardrail)
    };

    let comparisons = (metrics().count() * inputs.arms.len().saturating_sub(1)).max(1);
    let judgements = judge(inputs)?;
    let mut found = Vec::new();
    for metric in metrics().filter(|metric| !crate::loads::lacks_rows(inputs, &metric.metric)) {
        let inputs = &*crate::loads::source_of(inputs, metric);
        let guardrail = Guardrail {
            inputs,
            metric,
            ln_threshold: libm::log(comparisons as f64 / ALPHA),
        };

        let metric_judgements = judgements
            .iter()
            .filter(|judged| judged.metric == metric.metric);
        found.extend(
            metric_judgements
                .clone()
                .filter_map(|judged| guardrail.of_means(judged)),
        );

        if metric.kind() == v1::metric::Kind::Proportion {
            // This test weights cohorts by their events, so its findings also need the estimate to agree.
            let is_refuted = |harm: &Harm| {
                metric_judgements
                    .clone()
                    .any(|judgement| judgement.arm == harm.arm && judgement.harm <= judgement.limit)
            };

            found.extend(
                guardrail
                    .of_proportions()?
                    .into_iter()
                    .filter(|harm| !is_refuted(harm)),
            );
        }

        if metric.kind() != v1::metric::Kind::Ratio {
            found.extend(guardrail.of_recent_events());
        }
    }

    found.retain(|harm| !is_retired(inputs, harm.arm));
    found.sort_by(|a, b| {
        (a.ln_threshold - a.ln_evidence).total_cmp(&(b.ln_threshold - b.ln_evidence))
    });
    found.retain(|harm| Some(harm.arm) != holdout_arm(inputs));
    Ok(found)
}

/// The trips that the live counts of all users call for, if the experiment excludes segments.
///
/// The history's sums are up to minutes old, and have no recent events. An exclusion must never delay a trip.
pub(crate) fn among_everyone(inputs: &v1::DecisionInputs) -> Result<Vec<Harm>, InputError> {
    let Some(everyone) = crate::loads::with_excluded(inputs) else {
        return Ok(Vec::new());
    };

    let mut found = in_ledger(&everyone)?;
    found.retain(|harm| harm.trips() && !crate::loads::reads_history(&everyone, &harm.metric));
    for harm in &mut found {
        harm.text.push_str(" This counts the excluded users too.");
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sums the probability of every path of up to 300 affected users, with a look after each.
    #[test]
    fn a_harmless_arm_crosses_the_threshold_less_often_than_alpha() {
        for share in [0.01, 0.2, 0.5, 0.95] {
            let mut open = vec![1.0];
            let mut crossed = 0.0;
            for users in 1..=300 {
                let mut next = vec![0.0; users + 1];
                for (hits, mass) in open.iter().enumerate() {
                    next[hits] += mass * (1.0 - share);
                    next[hits + 1] += mass * share;
                }

                for (hits, mass) in next.iter_mut().enumerate() {
                    if ln_likelihood_ratio(&[Group {
                        users: users as f64,
                        hits: hits as f64,
                        share,
                    }]) >= -libm::log(ALPHA)
                    {
                        crossed += std::mem::take(mass);
                    }
                }

                open = next;
            }

            assert!(
                (ALPHA / 10.0..=ALPHA).contains(&crossed),
                "share {share}: {crossed}"
            );
        }
    }
}
