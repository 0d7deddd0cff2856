//! Holds a restored cluster's automation until a person has reviewed what the backup brought back.
//!
//! The hold is an ordinary freeze in each environment, so every release obeys it, and `freeze remove` ends it.

use std::sync::Arc;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::names;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::{OversightRecord, Refusal};
use featureops_proto::v1::{FreezeWindow, Oversight, Principal, principal};
use featureops_proto::{timestamp, unix_ms};

use crate::State;
use crate::access::oversight::MAX_FREEZES;
use crate::apply::{Context, limit_reached};
use crate::state::MAX_OVERSIGHTS;

/// Tells a hold from other freezes. It is stored, so it must not change.
const REASON: &str = "held after a restore";
/// A freeze needs an end.
const HOLD_MS: i64 = 365 * DAY_MS;

fn covers(window: &FreezeWindow, time_ms: i64) -> bool {
    let start_ms = window.start.as_ref().map_or(i64::MAX, unix_ms);
    let end_ms = window.end.as_ref().map_or(0, unix_ms);
    (start_ms..end_ms).contains(&time_ms)
}

impl State {
    /// The number by which `freeze remove` knows an environment's hold.
    #[must_use]
    pub fn restore_hold_number(&self, environment: &str) -> Option<usize> {
        let oversight = self.oversight.get(environment)?.definition.as_ref()?;
        let is_hold =
            |window: &FreezeWindow| window.reason == REASON && covers(window, self.log_time_ms());
        Some(oversight.freezes.iter().position(is_hold)? + 1)
    }

    /// Freezes every environment that has a flag, from the backup's time on. Call it after [`State::restore`].
    ///
    /// # Errors
    /// An environment has no room for a freeze. The state must then be discarded.
    pub fn hold_automation(&mut self, now_ms: i64) -> Result<(), Refusal> {
        let ctx = Context {
            position: self.position,
            now_ms: self.log_time_ms(),
            principal: Principal {
                kind: principal::Kind::System.into(),
                id: "restore".to_owned(),
                verified: true,
            },
            owner: None,
            is_scheduled: false,
        };
        let hold = FreezeWindow {
            start: Some(timestamp(ctx.now_ms)),
            end: Some(timestamp(now_ms.max(ctx.now_ms).saturating_add(HOLD_MS))),
            reason: REASON.to_owned(),
        };

        for environment in self.environments_after("", usize::MAX) {
            let has_flags = self
                .environment_flags(&environment)
                .any(|flag| !flag.archived);
            if has_flags {
                self.add_hold(&ctx, environment, hold.clone())?;
            }
        }

        // The first tick would stop the ramps too, but at the share of the day of the restore.
        if self.is_below_current_level() {
            self.freeze_ramps(&ctx, &mut Vec::new());
        } else {
            self.run_clocks(&mut Vec::new());
        }
        self.before.clear();
        Ok(())
    }

    fn add_hold(
        &mut self,
        ctx: &Context,
        environment: String,
        hold: FreezeWindow,
    ) -> Result<(), Refusal> {
        let mut oversight = Oversight {
            etag: String::new(),
            ..self.oversight(&environment)
        };
        oversight.freezes.retain(|window| window.reason != REASON);
        if oversight.freezes.len() >= MAX_FREEZES {
            let is_over =
                |window: &FreezeWindow| window.end.as_ref().map_or(0, unix_ms) <= ctx.now_ms;
            oversight.freezes.retain(|window| !is_over(window));
        }

        let version = self
            .oversight
            .get(&environment)
            .map(|record| record.version);
        let is_one_too_many = version.is_none() && self.oversight.len() >= MAX_OVERSIGHTS;
        if oversight.freezes.len() >= MAX_FREEZES || is_one_too_many {
            let message = format!("environment {environment} has no room for another freeze");
            return limit_reached("oversight.freezes", &environment, message);
        }

        // First, so that the same command releases every environment.
        oversight.freezes.insert(0, hold);
        let name = names::oversight(&environment);
        let record = OversightRecord {
            environment: environment.clone(),
            definition: Some(oversight),
            version: version.unwrap_or(0) + 1,
        };

        self.oversight.insert(environment, Arc::new(record));
        self.record(
            ctx,
            AuditAction::OversightSet,
            name,
            format!("added a freeze: {REASON}"),
            String::new(),
            &mut Vec::new(),
        );
        Ok(())
    }
}
