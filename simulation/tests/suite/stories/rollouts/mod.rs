//! Guarded rollouts of the flag `f`, with an application that sends traces. Telemetry has periods of one second.

mod application;
mod completion;
mod endpoints;
mod incidents;
mod shop;
mod stages;
