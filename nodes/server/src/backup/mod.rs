//! Backups: the state at one log position, as frames that are streamed and stored in a file.
//!
//! ```text
//!   file    magic "fobackup" | frame, frame, ... | offset of the tail, 8 bytes | "fobackup" again
//!   frame   length, 4 bytes | CRC-32, 4 bytes | a BackupFrame: head, pieces, optional unit key and history, tail
//!   pieces  the state in snapshot format: layout, then sections, each a length-prefixed name and bytes
//! ```
//!
//! The head has what is known before the state is read. The tail has the size, the SHA-256 of all earlier
//! frames, and the state digest that every node has at this position. Memory stays bounded: one section at a
//! time when writing ([`cut`]), and one frame when verifying ([`file`]). Only a restore holds the whole
//! state, as the restored node will ([`restore`]).

pub mod cut;
pub mod encryption;
pub mod file;
pub(crate) mod history;
pub mod restore;
pub mod returning;

use featureops_proto::v1::BackupFrame;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

/// Format of the files.
pub const FORMAT: u32 = 1;
/// Bytes of the state in one piece.
pub const PIECE_BYTES: usize = 256 << 10;
/// Bytes of one encoded frame, at most.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// The running hash of the frames before the tail.
#[derive(Default)]
pub struct Sum(Sha256);

impl Sum {
    /// Adds an encoded frame.
    pub fn add(&mut self, encoded: &[u8]) {
        self.0.update(encoded);
    }

    /// The hash of all frames so far.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.0.finalize().to_vec()
    }
}

/// A frame's encoding, as hashed and stored.
#[must_use]
pub fn encoded(frame: &BackupFrame) -> Vec<u8> {
    frame.encode_to_vec()
}

/// Bytes as hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}
