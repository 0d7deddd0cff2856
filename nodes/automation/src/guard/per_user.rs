//! Judges a rollout's metrics per user with the experiments' own estimator and tests.

mod buyers;

use featureops_core::Core;
use featureops_decision::policies::trip;
use featureops_decision::result::breaches;
use featureops_decision::{guardrails, harms};
use featureops_guard::data::observed::Observed;
use featureops_guard::gate::users::{self, Estimate};
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{
    DecisionInputs, GateCheck, GuardCoverage, GuardInputs, GuardRule, UserEvidence,
};
use featureops_state::apply::measurement::{MeasuredGuardrail, MeasuredUsers};
use featureops_state::guards::GuardPlan;

/// What the experiments' code finds in a measurement's sums.
#[derive(Default)]
struct Findings {
    estimates: Vec<guardrails::Judgement>,
    harms: Vec<harms::Harm>,
    /// The harm shows only with events from browsers.
    untrusted: bool,
    control_users: u64,
    variant_users: u64,
}

impl Findings {
    /// Sums that cannot be read give no estimate, so the rollout waits.
    fn of(sums: &DecisionInputs) -> Self {
        let users_of = |arm: usize| -> u64 {
            let cells = sums.strata.iter().filter_map(|cohort| cohort.arms.get(arm));
            cells.map(|cell| cell.units).sum()
        };
        let mut findings = Self {
            control_users: users_of(0),
            variant_users: users_of(1),
            ..Self::default()
        };

        match (guardrails::judge(sums), breaches::harms(sums)) {
            (Ok(estimates), Ok(harms)) => {
                findings.untrusted =
                    trip::decide(sums, &harms).is_some_and(|trip| trip.needs_approval);
                findings.estimates = estimates;
                findings.harms = harms;
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::error!(%error, "a rollout's metrics per user cannot be judged");
            }
        }

        findings
    }
}

/// The guardrail as its check and its findings name it.
fn rule_of(guardrail: &MeasuredGuardrail) -> GuardRule {
    let statistic = match guardrail.kind {
        Kind::Proportion => "rate",
        Kind::Ratio => "ratio",
        Kind::Mean | Kind::Count | Kind::Unspecified => "mean",
    };

    GuardRule {
        metric: guardrail.metric.clone(),
        per: String::new(),
        statistic: statistic.to_owned(),
        per_user: true,
        ..guardrail.on_events.clone()
    }
}

/// `None` for a rate that is left to the comparison of events, because its users are not known or none of them has failed.
fn check(
    measured: &MeasuredUsers,
    guardrail: &MeasuredGuardrail,
    findings: &Findings,
    periods: f64,
) -> Option<GateCheck> {
    let rule = rule_of(guardrail);
    let is_rate = guardrail.kind != Kind::Mean;
    let judged = findings
        .estimates
        .iter()
        .find(|judged| judged.metric == rule.metric);
    let contrast = judged
        .map(|judged| judged.contrast)
        .filter(|contrast| contrast.mean != 0.0 || contrast.control != 0.0);

    let has_users = findings.control_users + findings.variant_users > 0;
    if is_rate && (!has_users || (contrast.is_none() && !rule.higher_is_better())) {
        return None;
    }

    let estimate = contrast.map(|contrast| Estimate {
        variant: contrast.mean,
        control: contrast.control,
        variance: contrast.variance.max(contrast.null_variance),
        variant_users: findings.variant_users as f64,
        control_users: findings.control_users as f64,
        counts_events: is_rate,
    });
    let gate = estimate
        .map(|estimate| users::check(&rule, &estimate, periods))
        .unwrap_or_default();

    let is_large_enough = (gate.value - gate.expected).abs() > rule.minimum_change;
    let harm = findings
        .harms
        .iter()
        .find(|harm| harm.metric == rule.metric && is_large_enough);

    Some(GateCheck {
        rule: Some(rule),
        variant: measured.variant.clone(),
        events: findings.variant_users as f64,
        passed: gate.passed && harm.is_none(),
        doubtful: harm.is_some(),
        harmful: harm.is_some_and(harms::Harm::trips),
        user_evidence: Some(UserEvidence {
            since_ms: measured.since_ms,
            control_users: findings.control_users,
            log_evidence: harm.map_or(0.0, |harm| harm.ln_evidence.clamp(0.0, 1e3)),
            untrusted: findings.untrusted,
            is_final: measured.is_final,
        }),
        ..gate
    })
}

/// Whether a value per user has fallen so far that fewer buyers cannot have made up for it with larger orders.
fn has_halved(guardrail: &MeasuredGuardrail, check: &GateCheck) -> bool {
    let rule = &guardrail.on_events;
    let loss = check.expected - check.value;
    let least_share = (f64::from(rule.limit_basis_points) / 1e4).max(0.5);
    let control_users = check
        .user_evidence
        .map_or(0, |evidence| evidence.control_users);

    matches!(guardrail.kind, Kind::Mean | Kind::Count)
        && rule.higher_is_better()
        && check.expected > 0.0
        && loss > (least_share * check.expected).max(rule.minimum_change)
        && control_users.min(check.events as u64) >= rule.minimum_events
}

/// A rollout's checks per user, each with its guardrail.
#[derive(Default)]
pub struct PerUser(Vec<(MeasuredGuardrail, GateCheck)>);

impl PerUser {
    pub fn read(core: &Core, plan: &GuardPlan, inputs: &GuardInputs) -> Self {
        let Some(measured) = core
            .replica
            .read(|state| state.measured_users(&plan.environment, &plan.flag))
        else {
            return Self::default();
        };

        let findings = measured.sums.as_ref().map(Findings::of).unwrap_or_default();
        let periods = (inputs.log_time_ms - measured.since_ms) as f64 / inputs.period_ms as f64;
        let checks = measured.guardrails.iter().filter_map(|guardrail| {
            let mut check = check(&measured, guardrail, &findings, periods)?;
            if !check.harmful
                && has_halved(guardrail, &check)
                && let Some(collapse) = buyers::collapse(
                    core,
                    plan,
                    &measured,
                    &guardrail.metric,
                    &guardrail.on_events,
                )
                && let Some(evidence) = &mut check.user_evidence
            {
                evidence.log_evidence = collapse.ln_evidence.min(1e3);
                evidence.untrusted = collapse.untrusted;
                check.harmful = true;
                check.doubtful = true;
                check.passed = false;
            }

            Some((guardrail.clone(), check))
        });

        Self(checks.collect())
    }

    fn guardrail(&self, on_events: &GuardRule) -> Option<&MeasuredGuardrail> {
        let mut guardrails = self.0.iter().map(|(guardrail, _)| guardrail);
        guardrails.find(|guardrail| guardrail.on_events == *on_events)
    }

    /// Whether comparing the guardrail's events as well would add nothing, or would mislead.
    ///
    /// Smaller orders are no harm if there are more of them. Failures and rates of attempts are still compared per event,
    /// because that finds a sudden fault sooner.
    pub fn replaces(&self, rule: &GuardRule, events: impl FnOnce() -> Observed) -> bool {
        self.guardrail(rule).is_some_and(|guardrail| {
            guardrail.kind == Kind::Mean
                || (rule.higher_is_better()
                    && events().merged(|variant| variant).measured.is_count())
        })
    }

    /// A rare event, such as a refund, is not missing as long as its users are counted.
    pub fn excuse_rare_events(&self, all: &mut [GuardCoverage]) {
        for rule in all.iter_mut().flat_map(|coverage| &mut coverage.rule) {
            if self.guardrail(rule).is_some() {
                rule.set_on_missing(OnMissing::Ignore);
            }
        }
    }

    pub fn add_to(self, inputs: &mut GuardInputs) {
        users::apply(inputs, self.0.into_iter().map(|(_, check)| check).collect());
    }
}
