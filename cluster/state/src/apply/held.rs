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
//! They also keep an agent from raising the exposure of a flag while a hold stops agents there.

use std::cell::LazyCell;

use featureops_proto::internal::flag::serving as shown;
use featureops_proto::log::Refusal;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{Environment, Flag};

use super::Context;
use crate::State;
use crate::flags::above;
use crate::replay::levels;
use crate::state::Key;
use crate::traffic::{Mover, SegmentEdit};

impl State {
    pub(crate) fn is_bound_agent(&self, ctx: &Context) -> bool {
        ctx.principal.kind() == Kind::Agent && self.feature_level() >= levels::APPROVAL_BY_EFFECT
    }

    /// Refuses an agent's write if it raises the exposure of a flag that is held against agents: one of the `changed` flags, or a
    /// dependent. It asks `is_raised` only about held flags, because comparing definitions is slow.
    /// A freeze does not refuse it here, because the write can be approved: see [`Self::waits_in_freeze`].
    fn check_agent_raises(
        &self,
        ctx: &Context,
        environment: &str,
        changed: impl IntoIterator<Item = String>,
        is_raised: impl Fn(&String) -> bool,
        what: &str,
    ) -> Result<(), Refusal> {
        if ctx.principal.kind() != Kind::Agent {
            return Ok(());
        }
        let of_environment = self.environment_holds(environment);
        let with_dependents = |flag: String| {
            let dependents = self.resting_on(environment, &flag);
            std::iter::once(flag).chain(dependents)
        };

        for flag in changed.into_iter().flat_map(with_dependents) {
            let mut holds = self.holds_against(environment, &flag, Mover::Agent);
            holds.retain(|active| !of_environment.contains(active));
            let named = holds
                .iter()
                .min_by_key(|active| !active.hold.is_by_guardrail());
            let active = match named {
                Some(active) if is_raised(&flag) => active,
                _ => continue,
            };

            let reason = if active.hold.is_by_guardrail() {
                format!("a guardrail has paused traffic increases of flag {flag}")
            } else {
                format!(
                    "traffic increases of flag {flag} wait, because {}",
                    active.cause(&flag)
                )
            };
            return ctx.require_human(&format!("{reason}, so {what}"));
        }
        Ok(())
    }

    /// Refuses an agent's command that can raise the exposure of these flags, if one of them or of their dependents is held.
    pub(super) fn check_agent_may_raise(
        &self,
        ctx: &Context,
        environment: &str,
        flags: impl IntoIterator<Item = String>,
        what: &str,
    ) -> Result<(), Refusal> {
        if self.is_below_current_level() {
            return self.check_none_paused(ctx, environment, flags, what);
        }
        self.check_agent_raises(ctx, environment, flags, |_| true, what)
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
        if self.is_below_current_level() {
            self.check_widens_no_paused(ctx, key, definition)?;
        } else {
            let raised = LazyCell::new(|| self.flags_raised_by_settled(key, definition));
            self.check_agent_raises(
                ctx,
                &key.0,
                [key.1.clone()],
                |flag| raised.contains(flag),
                "a change that may give it to more users",
            )?;
        }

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

    /// Allows only a person to give a flag to more users if it has a hold, or a dependent has a hold or an experiment.
    pub(super) fn check_rested_on(
        &self,
        ctx: &Context,
        key: &Key,
        what: &str,
    ) -> Result<(), Refusal> {
        self.check_agent_may_raise(ctx, &key.0, [key.1.clone()], what)?;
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
    pub(super) fn check_asked_by_held(
        &self,
        ctx: &Context,
        segment: &Key,
        edit: SegmentEdit<'_>,
    ) -> Result<(), Refusal> {
        if ctx.is_human() {
            return Ok(());
        }
        if let Some(experiment) = self.experiment_excluding(segment) {
            return ctx.require_human(&format!(
                "changing a segment that experiment {experiment} leaves out of its result"
            ));
        }
        let asking = self.flags_asking(&segment.0, &segment.1);
        if self.is_below_current_level() {
            self.check_segment_not_paused(ctx, segment)?;
        } else {
            let raised = LazyCell::new(|| self.flags_raised_by_segment(segment, edit));
            self.check_agent_raises(
                ctx,
                &segment.0,
                asking.iter().cloned(),
                |flag| raised.contains(flag),
                "changing a segment that it depends on",
            )?;
        }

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
        self.check_agent_may_raise(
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
