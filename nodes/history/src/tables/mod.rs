//! What loads record about their tables, and what follows from that for a metric.

pub mod changes;
pub mod coverage;
pub mod layouts;
pub mod settling;
pub mod splits;

use featureops_proto::internal::units::MINUTE_MS;

/// A seam this short between two periods, as after an end at 23:59:59, makes no metric unavailable.
const SEAM_MS: i64 = MINUTE_MS;
