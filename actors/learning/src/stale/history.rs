//! What is known about a flag: usage, metadata and code references.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FlagType {
    #[default]
    Release,
    Experiment,
    /// Kill switches and the like: never safe to remove while still in the code.
    Operational,
    /// Exempt from assessment.
    Permanent,
}

impl FlagType {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Experiment => "experiment",
            Self::Operational => "operational",
            Self::Permanent => "permanent",
        }
    }
}

/// Single-flag evaluations by variant. Bulk evaluations do not show which flags a client reads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DailyUsage {
    pub day: i64,
    pub variants: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CodeReferences {
    pub scan_day: i64,
    /// References outside tests.
    pub references: u32,
    /// Call sites in the whole scan whose key could not be resolved.
    pub dynamic_keys: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FlagHistory {
    pub key: String,
    pub flag_type: FlagType,
    pub created_day: i64,
    pub changed_day: i64,
    /// The first day that `usage` covers.
    pub tracked_since_day: i64,
    /// In any order. A missing day had no evaluations.
    pub usage: Vec<DailyUsage>,
    /// The variant that the configuration serves to everybody, if any.
    pub fixed_variant: Option<String>,
    /// Whether that variant's value is `false`.
    pub serves_false: bool,
    pub disabled: bool,
    /// Versions of the flag, including the first.
    pub changes: u32,
    pub running_experiment: bool,
    /// Flags that have this one as a prerequisite.
    pub dependents: u32,
    /// Whether bulk or in-process clients were seen recently.
    pub hidden_clients: bool,
    pub owner_active_day: Option<i64>,
    pub code: Option<CodeReferences>,
    /// The last keep or restore decision.
    pub kept_day: Option<i64>,
}
