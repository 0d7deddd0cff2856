//! Real processes, real sockets, real folders: one module a promise.

#![allow(
    clippy::too_many_lines,
    reason = "a test tells one story from start to end"
)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test may fail loudly, and what it starts lives in real time"
)]

mod analysis;
mod analysis_edge_cases;
mod analysis_input;
mod analysis_verdicts;
mod backup;
mod bad_machine;
mod bit_flips;
mod clock_jumps;
mod cluster;
mod code_references;
mod collector;
mod command_line;
mod compatibility;
mod consumer;
mod copied_folders;
mod csv_replay;
mod drafts_and_verdicts;
mod event_client;
mod flag_files;
mod flag_sets;
mod halted_folders;
mod hostile;
mod kill;
mod layers;
mod learning;
mod ledger_cluster;
mod monitoring;
mod network;
mod noisy_events;
mod ownership;
mod peer_security;
mod power_loss;
mod readme;
mod secrets;
mod security;
mod skewed_clocks;
mod statistics;
mod telemetry;
mod tidy;
mod upgrade;
mod wrong_members;
