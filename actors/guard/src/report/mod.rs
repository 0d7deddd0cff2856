//! What people read: the reasons for decisions, incident reports, charts and proposed guardrails.

pub mod diagnosis;
pub mod incident_summary;
pub mod leads;
pub mod names;
pub mod plain_readings;
pub mod reasons;
pub mod rollout_notice;
pub mod suggest;
pub mod suspects;
pub mod trend;
