//! While an experiment holds a flag, only a person may change what that flag serves or anything it depends
//! on.
//!
//! ```text
//!   checkout, held ── prerequisite ──> new-cart ── prerequisite ──> payments
//!        │                                │
//!        └── references ──> segments      └── references ──> segments        shared rules, source, metadata
//! ```
//!
//! An experiment's caps and floors bound only the split between its arms. An earlier rule, a changed variant
//! value or a changed prerequisite would bypass them, so every write path calls these checks.
//!
//! They also keep an agent from giving more users a flag that a guardrail has paused. Such a pause outlasts a rollout
//! that an agent ends, until a person changes the flag.

use featureops_proto::internal::flag::serving as shown;
use featureops_proto::log::Refusal;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{Environment, Flag};

use super::Context;
use crate::State;
use crate::flags::above;
use crate::guards::EVIDENCE_LEVEL;
use crate::replay::levels;
use crate::state::{Key, key};

impl State {
    fn is_bound_agent(&self, ctx: &Context) -> bool {
        ctx.principal.kind() == Kind::Agent && self.feature_level() >= levels::APPROVAL_BY_EFFECT
    }

    /// Refuses an agent's write that may widen one of these flags, if a guardrail has paused that flag or one that depends on it.
    pub(super) fn check_none_paused(
        &self,
        ctx: &Context,
        environment: &str,
        flags: impl IntoIterator<Item = String>,
        what: &str,
    ) -> Result<(), Refusal> {
        if !self.is_bound_agent(ctx) {
            return Ok(());
        }
        let with_dependents = |flag: String| {
            let dependents = self.resting_on(environment, &flag);
            std::iter::once(flag).chain(dependents)
        };

        let paused = flags
            .into_iter()
            .flat_map(with_dependents)
            .find(|flag| self.is_paused_by_guardrail(&key(environment, flag)));

        paused.map_or(Ok(()), |flag| {
            ctx.require_human(&format!(
                "a guardrail has paused traffic increases of flag {flag}, so {what}"
            ))
        })
    }

    fn check_widens_no_paused(
        &self,
        ctx: &Context,
        flag: &Key,
        definition: &Flag,
    ) -> Result<(), Refusal> {
        if !self.is_bound_agent(ctx) {
            return Ok(());
        }
        let widened: Vec<String> = if self.widens_flag(flag, definition) {
            vec![flag.1.clone()]
        } else if self.widens_flag_or_dependents(flag, definition) {
            self.resting_on(&flag.0, &flag.1).into_iter().collect()
        } else {
            Vec::new()
        };

        self.check_none_paused(
            ctx,
            &flag.0,
            widened,
            "a change that may give it to more users",
        )
    }

    /// Allows no agent to redefine a metric of a campaign. While a round runs, nobody can.
    pub(super) fn check_read_by_campaign(
        &self,
        ctx: &Context,
        metric: &Key,
    ) -> Result<(), Refusal> {
        if !self.is_bound_agent(ctx) {
            return Ok(());
        }
        let flags = self.flags_of_campaigns_reading(&metric.0, &metric.1);
        flags.first().map_or(Ok(()), |flag| {
            ctx.require_human(&format!(
                "redefining a metric of the campaign on flag {flag}"
            ))
        })
    }

    /// The flag, or one that transitively depends on it, if an experiment holds it.
    pub(super) fn held_over(&self, environment: &str, flag: &str) -> Option<String> {
        let held = |id: &str| {
            self.flag_record(environment, id)
                .is_some_and(|record| record.experiment != 0)
        };
        if held(flag) {
            return Some(flag.to_owned());
        }
        self.resting_on(environment, flag)
            .into_iter()
            .find(|id| held(id))
    }

    /// Allows only a person to change what a held flag serves.
    pub(super) fn check_serves_held(
        &self,
        ctx: &Context,
        key: &Key,
        definition: &Flag,
    ) -> Result<(), Refusal> {
        if ctx.is_human() {
            return Ok(());
        }
        self.check_widens_no_paused(ctx, key, definition)?;

        let record = self.flags.get(key).filter(|record| !record.archived);
        let before = record.and_then(|record| record.definition.as_ref());
        if record.is_some_and(|record| record.experiment != 0) {
            if before.is_some_and(|before| shown(before) == shown(definition)) {
                return Ok(());
            }
            return ctx.require_human("changing what a flag serves while an experiment holds it");
        }

        if before.is_some_and(|before| served(before) == served(definition)) {
            return Ok(());
        }
        self.check_no_dependent_held(ctx, key, "changing what a flag serves")
    }

    /// Allows only a person to give a flag to more users if it is paused, or a prerequisite of a paused or held flag.
    pub(super) fn check_rested_on(
        &self,
        ctx: &Context,
        key: &Key,
        what: &str,
    ) -> Result<(), Refusal> {
        self.check_none_paused(ctx, &key.0, [key.1.clone()], what)?;
        self.check_no_dependent_held(ctx, key, what)
    }

    /// Allows only a person to change the results of a held flag's prerequisite.
    fn check_no_dependent_held(&self, ctx: &Context, key: &Key, what: &str) -> Result<(), Refusal> {
        if ctx.is_human() {
            return Ok(());
        }
        match self.held_over(&key.0, &key.1) {
            None => Ok(()),
            Some(held) => ctx.require_human(&format!(
                "{what} while an experiment holds flag {held}, which rests on it,"
            )),
        }
    }

    /// Allows only a person to change a segment that a held flag references.
    pub(super) fn check_asked_by_held(&self, ctx: &Context, segment: &Key) -> Result<(), Refusal> {
        if ctx.is_human() {
            return Ok(());
        }
        if let Some(experiment) = self.experiment_excluding(segment) {
            return ctx.require_human(&format!(
                "changing a segment that experiment {experiment} leaves out of its result"
            ));
        }
        let asking = self.flags_asking(&segment.0, &segment.1);
        let is_held =
            |flag: &&String| self.guard_hold_ms(&(segment.0.clone(), (*flag).clone())) != 0;
        if ctx.principal.kind() == Kind::Agent
            && self.feature_level() >= EVIDENCE_LEVEL
            && let Some(flag) = asking.iter().find(is_held)
        {
            return ctx.require_human(&format!(
                "changing a segment of flag {flag} while a guardrail holds it"
            ));
        }

        self.check_none_paused(
            ctx,
            &segment.0,
            asking.clone(),
            "changing a segment that it depends on",
        )?;

        let found = asking
            .iter()
            .find_map(|flag| Some((flag, self.held_over(&segment.0, flag)?)));
        match found {
            None => Ok(()),
            Some((flag, held)) if *flag == held => ctx.require_human(&format!(
                "changing a segment that flag {flag} asks about while an experiment holds that flag"
            )),
            Some((flag, held)) => ctx.require_human(&format!(
                "changing a segment that flag {flag} asks about while an experiment holds flag {held}, which rests on that,"
            )),
        }
    }

    /// While an experiment runs in an environment, allows only a person to change the shared rules that a
    /// held flag uses, or which clients see the flag set.
    pub(super) fn check_shared_by_held(
        &self,
        ctx: &Context,
        id: &str,
        given: &Environment,
    ) -> Result<(), Refusal> {
        if ctx.is_human() {
            return Ok(());
        }
        let changed = self.flags_changed_by_settings(id, given);
        self.check_none_paused(
            ctx,
            id,
            changed,
            "changing the shared rules or the hashing that it depends on",
        )?;

        let none = Environment::default();
        let present = self
            .environments
            .get(id)
            .and_then(|record| record.definition.as_ref())
            .unwrap_or(&none);

        let flags = || above(&self.flags, id, "");
        if (&present.source, &present.metadata) != (&given.source, &given.metadata)
            && let Some(held) = flags().find(|record| record.experiment != 0)
        {
            return ctx.require_human(&format!(
                "changing an environment's source or metadata while an experiment holds its flag {}",
                held.flag
            ));
        }

        if present.evaluators != given.evaluators {
            let refers = |flag: &Flag| flag.targeting.contains("$ref");
            let resting = flags()
                .filter(|record| record.definition.as_ref().is_some_and(refers))
                .any(|record| self.held_over(id, &record.flag).is_some());
            if resting {
                return ctx.require_human(
                    "changing shared rules while an experiment holds a flag that refers to one",
                );
            }
        }

        Ok(())
    }
}

/// What determines evaluation: that part without the metadata by which selectors choose the flags that a client sees.
fn served(flag: &Flag) -> Flag {
    Flag {
        metadata: None,
        ..shown(flag)
    }
}
