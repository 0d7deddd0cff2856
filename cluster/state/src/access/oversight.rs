//! Autonomy levels and freeze windows. The effective level is the minimum over environment, action class and
//! flag.

use featureops_proto::internal::names;
use featureops_proto::unix_ms;
use featureops_proto::v1::{AutonomyLevel, AutonomyLevels, Oversight};

use crate::State;
use crate::replay::levels;
use crate::state::Key;

/// Freeze windows of an environment.
pub const MAX_FREEZES: usize = 64;

/// What a decision does, as far as autonomy is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionClass {
    /// Moves traffic.
    Reallocate,
    /// Serves the safe variant.
    Trip,
    /// Makes a variant the default.
    Promote,
}

impl ActionClass {
    /// Key of the class in an environment's limits.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Reallocate => "reallocate",
            Self::Trip => "trip",
            Self::Promote => "promote",
        }
    }

    const fn protects(self) -> bool {
        matches!(self, Self::Trip)
    }
}

/// A flag's default levels: growth needs approval, and protection is automatic.
pub fn default_levels() -> AutonomyLevels {
    AutonomyLevels {
        growth: AutonomyLevel::A2Recommend as i32,
        protection: AutonomyLevel::A3Guarded as i32,
    }
}

impl State {
    /// The level in force for an action on a flag.
    pub(crate) fn effective_level(&self, flag: &Key, class: ActionClass) -> AutonomyLevel {
        let side = |levels: &AutonomyLevels| {
            if class.protects() {
                levels.protection
            } else {
                levels.growth
            }
        };

        let flag_levels = self
            .flags
            .get(flag)
            .and_then(|record| record.autonomy)
            .unwrap_or_else(default_levels);

        let mut level = limit(side(&flag_levels));
        if let Some(environment) = self
            .oversight
            .get(&flag.0)
            .and_then(|oversight| oversight.definition.as_ref())
        {
            if let Some(limits) = &environment.limits {
                level = level.min(limit(side(limits)));
            }
            if let Some(action) = environment.action_limits.get(class.name()) {
                level = level.min(limit(*action));
            }
        }

        AutonomyLevel::try_from(level).unwrap_or(AutonomyLevel::A0Off)
    }

    /// The highest growth level that a flag can be set to without raising its autonomy. A level that came with an
    /// experiment's start does not count, because setting it would make it outlast the experiment.
    pub(crate) fn granted_growth(&self, flag: &Key) -> i32 {
        let record = self.flags.get(flag);
        let present = record
            .and_then(|record| record.autonomy)
            .unwrap_or_else(default_levels)
            .growth;
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return present;
        }

        record
            .and_then(|record| self.experiments.get(&record.experiment))
            .map(|experiment| experiment.growth_before)
            .filter(|earlier| *earlier != 0)
            .map_or(present, |earlier| earlier.min(present))
    }

    /// End of the freeze window that log time lies in.
    pub(crate) fn frozen_until(&self, environment: &str) -> Option<i64> {
        let now = self.clock.now_ms();
        let windows = &self
            .oversight
            .get(environment)?
            .definition
            .as_ref()?
            .freezes;
        windows
            .iter()
            .filter_map(|window| {
                Some((
                    unix_ms(window.start.as_ref()?),
                    unix_ms(window.end.as_ref()?),
                ))
            })
            .filter(|(start, end)| *start <= now && now < *end)
            .map(|(_, end)| end)
            .max()
    }

    /// An environment's limits; empty if none were set.
    #[must_use]
    pub fn oversight(&self, environment: &str) -> Oversight {
        let record = self.oversight.get(environment);
        let mut oversight = record
            .and_then(|record| record.definition.clone())
            .unwrap_or_default();
        oversight.name = names::oversight(environment);
        oversight.etag = format!("o{}", record.map_or(0, |record| record.version));
        oversight
    }
}

/// Unspecified sets no limit.
fn limit(level: i32) -> i32 {
    if level == AutonomyLevel::Unspecified as i32 {
        AutonomyLevel::A5Autopilot as i32
    } else {
        level
    }
}
