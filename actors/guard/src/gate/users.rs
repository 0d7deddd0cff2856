//! The gate for a rollout's metrics per user, such as revenue: beyond 50%, the data must exclude a large loss.
//!
//! The experiments' code estimates the metric and tests it for harm. This module only turns those figures into a check.

use featureops_proto::timestamp;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{
    GateCheck, GuardAction, GuardCoverage, GuardEvidence, GuardInputs, GuardReading, GuardRule,
};

use super::check::{GROSS_RATE_INCREASE, Z};
use super::{GATHERING_BASIS_POINTS, matters};
use crate::checks::harm::Harm;
use crate::data::compare::{sign, tolerance};
use crate::data::measure::limit;
use crate::data::periods::GRACE_PERIODS;
use crate::report::plain_readings;

/// The loss that must be excluded, unless the guardrail tolerates more.
const LARGE_LOSS: f64 = 1.0 / 3.0;
/// Nothing passes while the difference's standard error exceeds this part of the large loss.
/// The gate looks every period, and the first few buyers would otherwise pass by luck.
const MAX_ERROR: f64 = 0.45;
/// The measured loss may be this part of the large loss, or what the guardrail tolerates.
/// Without this bound, a variant that loses a quarter would pass once its interval is narrow enough.
const MAX_MEASURED_LOSS: f64 = 1.0 / 3.0;
const MIN_USERS: f64 = 50.0;

/// A metric's mean per user under the variant and under control.
#[derive(Debug, Clone, Copy)]
pub struct Estimate {
    pub variant: f64,
    pub control: f64,
    /// The sampling variance of their difference.
    pub variance: f64,
    pub variant_users: f64,
    pub control_users: f64,
    /// It is a conversion rate, a count or a ratio, and no amount.
    pub counts_events: bool,
}

impl Estimate {
    /// The standard error of the variant's mean minus `factor` times control's.
    fn error(&self, factor: f64) -> f64 {
        let control_part = self.variant_users / (self.variant_users + self.control_users);
        (self.variance * (1.0 - control_part + factor * factor * control_part)).sqrt()
    }

    /// The worst mean that the data allow at 99%, if control's mean is taken as given (Fieller's interval for the ratio).
    fn worst_by_ratio(&self, sign: f64) -> Option<f64> {
        let variant_variance = self.error(0.0).powi(2);
        let control_variance = self.variance - variant_variance;
        let leading = self.control.powi(2) - Z * Z * control_variance;
        let spread =
            Z * (self.variant.powi(2) * control_variance + leading * variant_variance).sqrt();

        (leading > 0.0).then(|| {
            (self.variant * self.control.powi(2) + sign * spread * self.control.abs()) / leading
        })
    }
}

/// Whether the estimate excludes a large loss. `periods` is how long its users took to arrive.
#[must_use]
pub fn check(rule: &GuardRule, estimate: &Estimate, periods: f64) -> GateCheck {
    let sign = sign(rule);
    let relative_loss = tolerance(rule, LARGE_LOSS.max(limit(rule)), estimate.control);
    // A rise by a third in a rare failure would take millions of users to exclude, so five points are enough.
    let is_rare_failure =
        estimate.counts_events && !rule.higher_is_better() && relative_loss < GROSS_RATE_INCREASE;
    let loss = if is_rare_failure {
        GROSS_RATE_INCREASE
    } else {
        relative_loss
    };
    let accepted_harm =
        tolerance(rule, limit(rule), estimate.control).max(MAX_MEASURED_LOSS * loss);
    let limit = estimate.control + sign * loss;

    let (worst, error) = if is_rare_failure {
        (
            Some(estimate.variant + Z * estimate.error(1.0)),
            estimate.error(1.0),
        )
    } else {
        (
            estimate.worst_by_ratio(sign),
            estimate.error(limit / estimate.control),
        )
    };

    let fewest_users = estimate.variant_users.min(estimate.control_users);
    let needed_users = MIN_USERS.max(rule.minimum_events as f64);
    let imprecision = estimate.error(1.0) / (MAX_ERROR * loss);

    // Whether `growth` times the users would pass, if the new ones show no difference.
    let harm = sign * (estimate.variant - estimate.control);
    let passes_with = |growth: &f64| {
        harm / growth + Z * error / growth.sqrt() < loss
            && harm / growth < accepted_harm
            && imprecision <= growth.sqrt()
            && growth * fewest_users >= needed_users
    };
    let mut growths = std::iter::successors(Some(1.0), |growth| Some(growth * 1.05))
        .take_while(|growth| *growth < 1e4);

    GateCheck {
        rule: Some(rule.clone()),
        value: estimate.variant,
        expected: estimate.control,
        events: estimate.variant_users,
        worst,
        limit,
        passed: passes_with(&1.0),
        periods_needed: growths
            .find(passes_with)
            .map(|growth| (growth - 1.0) * periods),
        ..GateCheck::default()
    }
}

/// A check that shows harm calls for a rollback, and one that suspects harm for a pause.
pub(crate) fn harm(check: &GateCheck) -> Option<Harm> {
    let evidence = check
        .user_evidence
        .filter(|evidence| (check.harmful || check.doubtful) && !evidence.is_final)?;
    let reading = GuardReading {
        rule: check.rule.clone(),
        variant: check.variant.clone(),
        value: check.value,
        expected: check.expected,
        events: check.events,
        evidence: GuardEvidence::Split.into(),
        onset_time: Some(timestamp(evidence.since_ms)),
        log_evidence: evidence.log_evidence,
        ..GuardReading::default()
    };
    let caveat = if evidence.untrusted {
        "anybody could have sent some of these events"
    } else {
        ""
    };

    let mut harm = Harm::rollback(reading, caveat, evidence.untrusted);
    if !check.harmful {
        harm.action = GuardAction::Hold;
    }
    Some(harm)
}

/// Why a check keeps the rollout from the share `next`, if it does.
fn obstacle(inputs: &GuardInputs, check: &GateCheck, next: u32) -> Option<GuardCoverage> {
    let evidence = check.user_evidence.filter(|evidence| !evidence.is_final)?;
    let has_users = check.events > 0.0 || evidence.control_users > 0;
    let has_events = check.value != 0.0 || check.expected != 0.0;
    let is_early = inputs.log_time_ms - evidence.since_ms < GRACE_PERIODS * inputs.period_ms;

    let (problem, detail) = if !has_events && !matters(check.rule.as_ref()) {
        return None;
    } else if !has_users && is_early {
        (
            Problem::Waiting,
            "the first users of this stage are still to come".to_owned(),
        )
    } else if !has_users {
        let detail = "no exposures have arrived, so the users of each variant are not known; read the flag from a node, \
                      from a relay, or with a featureops provider";
        (Problem::NoData, detail.to_owned())
    } else if check.doubtful || (next > GATHERING_BASIS_POINTS && !check.passed) {
        (Problem::Unproven, plain_readings::unproven(check))
    } else {
        return None;
    };

    Some(GuardCoverage {
        rule: check.rule.clone(),
        problem: problem.into(),
        detail,
        has_fix: problem == Problem::NoData,
        ..GuardCoverage::default()
    })
}

/// Adds a rollout's checks per user to the inputs, with the problems that keep it at its stage.
pub fn apply(inputs: &mut GuardInputs, checks: Vec<GateCheck>) {
    let next = inputs
        .stage
        .as_ref()
        .map_or(0, |stage| stage.next_basis_points);
    let obstacles: Vec<GuardCoverage> = checks
        .iter()
        .filter_map(|check| obstacle(inputs, check, next))
        .collect();

    inputs.coverage.splice(..0, obstacles);
    inputs.user_checks = checks;
}
