//! Blobs: immutable bytes addressed by SHA-256, uploaded in chunks and deleted once no record refers to them.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_proto::ErrorCode;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{PutBlobChunk, Refusal};
use sha2::{Digest as _, Sha256};

use super::Store;
use crate::State;
use crate::apply::{Context, Outcome, done, invalid, limit_reached, refuse};

/// Maximum size of one blob.
pub const MAX_BLOB_BYTES: u64 = 32 << 20;
/// Maximum size of all blobs. An incomplete upload counts in full.
const MAX_TOTAL_BYTES: u64 = 256 << 20;
const MAX_BLOBS: usize = 4_096;
const CHUNK_BYTES: usize = 512 << 10;
const DIGEST_DIGITS: usize = 64;
/// How long after its last chunk a blob is safe from collection, and how often collection runs.
pub(super) const GRACE_MS: i64 = 600_000;

/// The address of these bytes: SHA-256 in lowercase hexadecimal.
#[must_use]
pub fn blob_digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// The commands that upload a blob, in order.
pub fn put_blob(bytes: &[u8]) -> impl Iterator<Item = Command> {
    let digest = blob_digest(bytes);
    (0..bytes.len().max(1))
        .step_by(CHUNK_BYTES)
        .map(move |offset| {
            let data = bytes
                .get(offset..bytes.len().min(offset + CHUNK_BYTES))
                .unwrap_or_default()
                .to_vec();
            let size = bytes.len() as u64;
            let offset = offset as u64;
            Command::PutBlobChunk(PutBlobChunk {
                digest: digest.clone(),
                size,
                offset,
                data,
            })
        })
}

impl State {
    /// The bytes of a completely uploaded blob.
    #[must_use]
    pub fn blob(&self, digest: &str) -> Option<&[u8]> {
        let blob = self.store.blobs.get(digest)?;
        (blob.data.len() as u64 == blob.size).then_some(blob.data.as_slice())
    }

    pub(crate) fn put_blob_chunk(
        &mut self,
        ctx: &Context,
        chunk: &PutBlobChunk,
    ) -> Result<Outcome, Refusal> {
        self.store.check_chunk(chunk)?;
        let blob = Arc::make_mut(self.store.blobs.entry(chunk.digest.clone()).or_default());
        blob.size = chunk.size;
        blob.update_ms = ctx.now_ms;
        if chunk.offset == blob.data.len() as u64 {
            blob.data.extend_from_slice(&chunk.data);
            if blob.data.len() as u64 == blob.size && blob_digest(&blob.data) != chunk.digest {
                self.store.blobs.remove(&chunk.digest);
                let message = "does not match the uploaded bytes; upload the blob again";
                return refuse(ErrorCode::ContentMismatch, "digest", &chunk.digest, message);
            }
        }
        Ok(done(&chunk.digest, 0, String::new()).into())
    }
}

impl Store {
    fn check_chunk(&self, chunk: &PutBlobChunk) -> Result<(), Refusal> {
        if chunk.digest.len() != DIGEST_DIGITS
            || !chunk.digest.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            return invalid("digest", &chunk.digest, "must be a hexadecimal SHA-256");
        }

        if chunk.size > MAX_BLOB_BYTES {
            let message = format!("a blob has at most {MAX_BLOB_BYTES} bytes");
            return invalid("size", chunk.size, message);
        }

        let known = self.blobs.get(&chunk.digest);
        let (received, size) =
            known.map_or((0, chunk.size), |blob| (blob.data.len() as u64, blob.size));
        if chunk.size != size
            || chunk.offset > received
            || chunk.offset + chunk.data.len() as u64 > size
        {
            let message = format!(
                "the chunk does not continue the upload, which has {received} of {size} bytes"
            );
            return invalid("offset", chunk.offset, message);
        }

        let total = || self.blobs.values().map(|blob| blob.size).sum::<u64>();
        if known.is_none() && (self.blobs.len() >= MAX_BLOBS || total() + size > MAX_TOTAL_BYTES) {
            let message =
                format!("blob storage is limited to {MAX_BLOBS} blobs and {MAX_TOTAL_BYTES} bytes");
            return limit_reached("size", size, message);
        }

        Ok(())
    }

    pub(super) fn collect_blobs(&mut self, now_ms: i64) {
        if self.blobs.is_empty() {
            return;
        }
        let records = self.tables.values().flat_map(|table| table.oldest_first());
        let referenced: BTreeSet<&String> = records.flat_map(|record| &record.blobs).collect();
        self.blobs.retain(|digest, blob| {
            referenced.contains(digest) || blob.update_ms.saturating_add(GRACE_MS) > now_ms
        });
    }
}
