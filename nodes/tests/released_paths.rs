//! Cargo builds the binary for `cargo test` only if its package has an integration test. `tests/src/binary.rs` names this one.
