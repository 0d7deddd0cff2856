//! The [`Policy`] trait, and what a policy may look at.

use std::fmt::Debug;

use featureops_proto::v1;

use super::bandit::without_excluded;
use crate::assessment::Assessment;
use crate::beliefs::Beliefs;
use crate::error::InputError;
use crate::inputs::{configuration, is_excluded};
use crate::number::number;
use crate::records::{Allocation, reallocation, sentence, state_drift};
use crate::weights::{Bounds, WHOLE, moved};

const REFIT_MIN_MS: i64 = 3_000;
/// Without new users, a model is refitted this often to take in late outcomes.
const REFIT_IDLE_MS: i64 = 60_000;
/// Large samples change slowly, so each user adds this much to that wait, up to an hour.
const REFIT_MS_PER_USER: u64 = 10;

/// A rule for sharing new users among arms. Implementations are pure functions of the [`Evidence`].
pub trait Policy {
    /// Name and version, as recorded in decisions. Changing the arithmetic needs a new version.
    fn name(&self) -> &'static str;

    /// Whether a [`Trainer`] should produce a new state before [`Policy::propose`] is called.
    fn needs_fit(&self, _evidence: &Evidence<'_>) -> bool {
        false
    }

    /// The wanted shares. The control floor, the cap and guardrail holds are applied afterwards.
    ///
    /// # Errors
    /// Why the current allocation stays.
    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold>;
}

/// Fits models. The result is stored in the decision, so a replay needs no trainer.
pub trait Trainer: Debug + Send + Sync {
    /// The policy's next state.
    ///
    /// # Errors
    /// Why no model could be fitted.
    fn fit(&self, inputs: &v1::DecisionInputs) -> Result<v1::PolicyState, String>;

    /// The state to commit, as [`fitted_state`] makes it. A trainer that works in the background returns `None` until it has one.
    fn poll(&self, inputs: &v1::DecisionInputs) -> Option<v1::PolicyState> {
        Some(fitted_state(inputs, self.fit(inputs)))
    }
}

/// The state after a fit on `inputs`. A failure is part of the state, so that every node can report it.
#[must_use]
pub fn fitted_state(
    inputs: &v1::DecisionInputs,
    result: Result<v1::PolicyState, String>,
) -> v1::PolicyState {
    let state = match result {
        Ok(state) => v1::PolicyState {
            fit_error: String::new(),
            ..state
        },
        Err(fit_error) => v1::PolicyState {
            fit_error,
            ..configuration(inputs)
                .map(|(_, state)| state.clone())
                .unwrap_or_default()
        },
    };

    v1::PolicyState {
        fit_ms: inputs.log_time_ms,
        fit_users: inputs.exposed_units,
        fit_digest: inputs.digest,
        ..state
    }
}

/// What a policy may look at.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    pub inputs: &'a v1::DecisionInputs,
    pub assessment: &'a Assessment,
    pub settings: &'a v1::BanditSettings,
    pub state: &'a v1::PolicyState,
    /// `state` has just come from the trainer.
    pub fitted: bool,
}

/// What a policy wants.
#[derive(Debug, Clone, PartialEq)]
pub struct Proposal {
    /// One per arm, on any scale.
    pub shares: Vec<f64>,
    /// The decision's reason.
    pub reason: String,
}

/// Why the current allocation stays.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold(pub String);

impl From<InputError> for Hold {
    fn from(error: InputError) -> Self {
        Self(format!("inputs refused: {error}"))
    }
}

impl<'a> Evidence<'a> {
    /// `None` unless the experiment uses a [`Policy`].
    #[must_use]
    pub fn of(inputs: &'a v1::DecisionInputs, assessment: &'a Assessment) -> Option<Self> {
        let (settings, state) = configuration(inputs)?;
        Some(Self {
            inputs,
            assessment,
            settings,
            state,
            fitted: false,
        })
    }

    pub(super) fn beliefs(&self) -> Result<&'a Beliefs, Hold> {
        let beliefs = self.assessment.beliefs.as_ref();
        beliefs.ok_or_else(|| Hold("waiting for more events of the primary metric".to_owned()))
    }

    /// The share of new users who are assigned at random.
    pub(super) fn exploration(&self, default: f64) -> f64 {
        match self.settings.exploration_basis_points {
            0 => default,
            stated => f64::from(stated) / f64::from(WHOLE),
        }
    }

    /// Mixes shares with an equal split, which gets more weight while the estimates are cautious.
    pub(super) fn explore(&self, shares: &[f64], default: f64, reason: &str) -> Proposal {
        let needed = self
            .assessment
            .beliefs
            .as_ref()
            .filter(|beliefs| beliefs.cautious);
        let spread = self.exploration(needed.map_or(default, |beliefs| beliefs.exploration));

        let shares = without_excluded(self.inputs, shares);
        let allowed = (0..shares.len()).filter(|arm| !is_excluded(self.inputs, *arm));
        let sum = shares.iter().sum::<f64>();
        let even = spread / allowed.count() as f64;
        let mixed: Vec<f64> = shares
            .iter()
            .map(|share| (1.0 - spread) * share / sum + even)
            .collect();
        Proposal {
            shares: without_excluded(self.inputs, &mixed),
            reason: reason.to_owned(),
        }
    }

    /// Whether enough has changed since the last attempt to fit.
    pub(super) fn refit_is_due(&self) -> bool {
        let inputs = self.inputs;
        let state = self.state;
        let grown = inputs.exposed_units > state.fit_users.saturating_add(state.fit_users / 10);
        let idle_ms = REFIT_IDLE_MS
            + state
                .fit_users
                .saturating_mul(REFIT_MS_PER_USER)
                .min(3_600_000) as i64;
        inputs.digest != state.fit_digest
            && inputs.log_time_ms.saturating_sub(state.fit_ms)
                >= if grown { REFIT_MIN_MS } else { idle_ms }
    }

    /// Runs the trainer.
    #[must_use]
    pub fn fit(&self, trainer: Option<&dyn Trainer>) -> v1::PolicyState {
        let trainer = trainer.ok_or_else(|| "no trainer is configured".to_owned());
        fitted_state(
            self.inputs,
            trainer.and_then(|trainer| trainer.fit(self.inputs)),
        )
    }

    pub(super) fn unchanged(&self, reason: String) -> Proposal {
        Proposal {
            shares: self.inputs.weights.iter().copied().map(f64::from).collect(),
            reason,
        }
    }

    pub(super) fn record(
        &self,
        name: &str,
        proposal: Proposal,
        weights: Vec<u32>,
        state: v1::PolicyState,
    ) -> Result<v1::Decision, InputError> {
        // Posteriors say nothing about untried values or a new model.
        let beliefs = if self.settings.is_search() || self.settings.is_contextual() {
            None
        } else {
            self.beliefs().ok()
        };

        let allocation = Allocation {
            p_best: beliefs
                .map(|beliefs| beliefs.p_best.clone())
                .unwrap_or_default(),
            posteriors: beliefs
                .map(|beliefs| beliefs.posteriors.clone())
                .unwrap_or_default(),
            unbounded: Bounds::new(0, WHOLE, vec![true; weights.len()])?
                .weights(&proposal.shares)?,
            moved: moved(&self.inputs.weights, &weights),
            weights,
        };

        let mut decision = reallocation(self.inputs, &allocation)?;
        if let Some(beliefs) = beliefs {
            state_drift(beliefs, &mut decision);
        }
        let version = self.state.version.saturating_add(1);
        decision
            .statistics
            .push(number("state_version", f64::from(version)));
        decision
            .thresholds
            .retain(|threshold| threshold.name == "interval_alpha");
        if state.model.is_some() {
            let text = format!(
                "Model version {version} now picks the variant for new personalized users."
            );
            decision
                .narrative
                .insert(0, sentence(text, &["state_version"]));
        }

        let reason = "the policy's shares before the floor, the cap and guardrail holds".to_owned();
        Ok(v1::Decision {
            policy: name.to_owned(),
            policy_state: Some(v1::PolicyState { version, ..state }),
            alternatives: vec![v1::Alternative {
                weights: allocation.unbounded,
                reason,
            }],
            reason: proposal.reason,
            ..decision
        })
    }
}
