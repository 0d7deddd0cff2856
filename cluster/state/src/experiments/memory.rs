//! Imported experiment results, conclusions and uplift reports. The limits are part of the state machine.

use featureops_proto::v1;

use crate::replay::levels;
use crate::store::{Resource, WhenFull};

impl Resource for v1::MemoryImport {
    const COLLECTION: &'static str = "memory-imports";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 64;
    const MAX_BYTES: usize = 3 << 20;
}

impl Resource for v1::ExperimentConclusion {
    const COLLECTION: &'static str = "conclusions";
    const LEVEL: u32 = levels::CONCLUSIONS;
    const MAX_RECORDS: usize = <v1::ExperimentSummary as Resource>::MAX_RECORDS;
    const MAX_BYTES: usize = 4 << 10;
    const AUDIT_NAME: &'static str = "conclusion";
}

impl Resource for v1::Uplift {
    const COLLECTION: &'static str = "uplifts";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 1_000;
    const MAX_BYTES: usize = 256 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}
