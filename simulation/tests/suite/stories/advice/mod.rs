//! What the learners and the assistant advise, against plain counts.

mod cleanup;
mod conditions;
mod designs;
mod memory;
mod plans;
mod proposals;
mod sentences;
mod traffic;
