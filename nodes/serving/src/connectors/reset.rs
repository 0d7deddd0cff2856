//! Decides what a reset of a connector forgets.

use featureops_core::refusal::{self, Hinted as _};
use featureops_proto::log::ConnectorCheckpoint;
use featureops_proto::log::entry::Command;
use featureops_state::connectors::KAFKA_IN;
use featureops_state::store::{delete_record, put_record};
use tonic::Status;

use crate::host::Host;

/// The topic in the key of an offset, `{topic}/{partition}`.
fn topic_of(key: &str) -> &str {
    key.rsplit_once('/').map_or(key, |(topic, _)| topic)
}

fn has_topic(checkpoint: &ConnectorCheckpoint, topic: &str) -> bool {
    checkpoint.offsets.keys().any(|key| topic_of(key) == topic)
}

/// The command that forgets the offsets of some topics, or without topics the whole connector.
///
/// # Errors
/// A topic has no offsets, or several topics are being read and none is named.
pub fn command(
    host: &Host,
    environment: &str,
    id: &str,
    topics: &[String],
) -> Result<Command, Status> {
    if id != KAFKA_IN && !topics.is_empty() {
        return Err(refusal::invalid("topics", "", "only kafka-in reads topics"));
    }

    let stored = host
        .replica
        .read(|state| state.stored::<ConnectorCheckpoint>(environment, id));
    let (mut checkpoint, etag) = stored
        .map(|stored| (stored.value, stored.etag))
        .unwrap_or_default();

    if topics.is_empty() {
        let configured = host.connectors.settings.kafka.topics.iter();
        let read: Vec<&str> = configured
            .map(String::as_str)
            .filter(|topic| has_topic(&checkpoint, topic))
            .collect();
        if read.len() > 1 {
            let why = format!(
                "a reset of all topics ({}) would count their records twice, or skip some",
                read.join(", ")
            );
            return Err(
                refusal::not_now(why).hint("name each topic that was recreated with --topic")
            );
        }
        return Ok(delete_record::<ConnectorCheckpoint>(environment, id, ""));
    }

    if let Some(unknown) = topics.iter().find(|topic| !has_topic(&checkpoint, topic)) {
        return Err(refusal::invalid("topics", unknown, "has no stored offsets"));
    }
    checkpoint
        .offsets
        .retain(|key, _| topics.iter().all(|topic| topic != topic_of(key)));

    // With the etag, so that the other topics' offsets cannot go back.
    Ok(put_record(environment, id, &checkpoint, &etag))
}
