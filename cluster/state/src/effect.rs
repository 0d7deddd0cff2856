//! Notifications of what an applied entry changed, for this node's publisher, owners and watchers. Effects
//! are only hints to reread the state, so losing one in a restart is harmless.

/// One thing that changed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The cluster has its identity.
    Initialized,
    /// Log time moved.
    Ticked {
        /// Unix milliseconds.
        log_time_ms: i64,
    },
    /// A flag's definition, trip, allocation or autonomy changed.
    FlagChanged {
        /// Environment.
        environment: String,
        /// Flag.
        flag: String,
    },
    /// An environment's shared settings changed, which may affect any of its flags.
    EnvironmentChanged {
        /// Environment.
        environment: String,
    },
    /// A segment was changed or deleted, which may affect the flags that reference it.
    SegmentChanged {
        /// Environment.
        environment: String,
        /// Segment.
        segment: String,
    },
    /// A metric was defined or changed.
    MetricChanged {
        /// Environment.
        environment: String,
        /// Metric.
        metric: String,
    },
    /// An experiment's state or allocation changed.
    ExperimentChanged {
        /// Number.
        number: u32,
    },
    /// An experiment's moments were frozen, so its owner should run.
    Frozen {
        /// Number.
        number: u32,
    },
    /// A node owns the experiment's decisions from this epoch on.
    OwnerAssigned {
        /// Number of the experiment.
        number: u32,
        /// The node.
        node: u64,
        /// The new epoch.
        epoch: u64,
    },
    /// A member's liveness, weight or draining status changed.
    LivenessChanged,
    /// A decision was made or resolved.
    DecisionChanged {
        /// Number.
        number: u64,
    },
    /// The audit chain grew.
    AuditAppended {
        /// Number.
        number: u64,
    },
    /// A unit was erased, so this node must drop anything cached under its hash.
    UnitErased {
        /// Its keyed hash.
        unit: u64,
    },
    /// A token was made or revoked.
    TokensChanged,
    /// Limits or freezes of an environment changed.
    OversightChanged {
        /// Environment.
        environment: String,
    },
}
