//! What people read: the reasons for decisions, incident reports, charts and proposed guardrails.

pub mod diagnosis;
pub(crate) mod incident_summary;
#[doc(hidden)]
pub mod leads;
pub(crate) mod names;
#[doc(hidden)]
pub mod plain_readings;
pub mod reasons;
#[doc(hidden)]
pub mod rollout_notice;
pub mod suggest;
#[doc(hidden)]
pub mod suspects;
pub mod trend;
