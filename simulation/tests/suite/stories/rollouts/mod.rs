//! Guarded rollouts of the flag `f`, with an application that sends traces. Telemetry has periods of one second.

mod application;
mod approval;
mod causes;
mod company;
mod completion;
mod doubts;
pub mod endpoints;
mod harmed_users;
mod incidents;
mod leads;
mod like_for_like;
mod losses;
mod other_routes;
mod outside_causes;
mod past;
mod per_user;
mod pipelines;
mod releases;
mod request_metrics;
mod routes;
mod shop;
mod stages;
mod standing;
mod surroundings;
mod three_nodes;
mod vanished;
mod waiting;
