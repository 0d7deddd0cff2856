//! Tests of the log, its storage and its peers, separately and together.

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

mod arbitrary_bytes;
mod belonging;
mod damage;
mod group_commit;
mod growth;
mod kill;
mod lifecycle;
mod member;
mod net;
mod peers;
mod proof;
mod quorum;
mod raft_suite;
mod toy;
