//! Events read from Kafka. They count only if their offsets are stored, which a stale or repeated commit cannot do.

use featureops_proto::ErrorCode;
use featureops_proto::log::{IngestStream, Ingested, Refusal};
use featureops_proto::v1::Principal;

use super::replies::completed;
use super::{Context, invalid, refuse};
use crate::State;

impl State {
    pub(super) fn ingest_stream(
        &mut self,
        principal: Principal,
        stream: &mut IngestStream,
    ) -> Result<Ingested, Refusal> {
        let Some(checkpoint) = stream
            .checkpoint
            .as_ref()
            .filter(|put| !put.etag.is_empty())
        else {
            return invalid("checkpoint", "", "is required, with an etag");
        };

        for batch in &stream.batches {
            if let Some(events) = self.too_many_events(batch) {
                return invalid("events", events, "at most 4,096 per batch");
            }
            if batch.unit_key_id != self.unit_key_id {
                return refuse(
                    ErrorCode::WrongUnitKey,
                    "unit_key_id",
                    "",
                    "restore this node's unit key",
                );
            }
        }

        // This also checks the feature level.
        let ctx = Context {
            position: self.position,
            now_ms: self.log_time_ms(),
            principal,
            owner: None,
            is_scheduled: false,
        };

        self.put_record(&ctx, checkpoint)?;

        let mut verdicts: Vec<_> = stream
            .batches
            .iter_mut()
            .map(|batch| Some(self.exposures(batch)))
            .collect();

        self.outcomes(&stream.batches, &mut verdicts);
        let judged = stream.batches.iter().zip(verdicts.into_iter().flatten());
        Ok(Ingested {
            batches: judged
                .map(|(batch, list)| completed(self.position, batch, list))
                .collect(),
        })
    }
}
