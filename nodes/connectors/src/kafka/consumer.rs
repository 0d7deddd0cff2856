//! Reads all partitions of some topics, merged by timestamp.
//!
//! An outcome waits only briefly for its exposure. If one partition ran ahead of another through a backlog, outcomes would be lost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use rskafka::client::Client;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{OffsetAt, PartitionClient, UnknownTopicHandling};
use tokio::time::Instant;

use super::{Settings, Start, request};
use crate::Result;

const MAX_PARTITIONS: usize = 512;
const FETCH_BYTES: usize = 1 << 20;
const TOTAL_FETCH_BYTES: usize = 32 << 20;
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);

/// The next offset to read, by `{topic}/{partition}`.
pub type Offsets = BTreeMap<String, i64>;

/// A Kafka record.
#[derive(Default)]
pub struct Message {
    pub topic: Arc<str>,
    pub partition: i32,
    pub offset: i64,
    pub time_ms: i64,
    /// `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

/// Records, and the consumer's position after them.
pub struct Polled {
    pub messages: Vec<Message>,
    pub offsets: Offsets,
    /// Records still to read.
    pub lag: u64,
    /// Records that the broker deleted before they were read.
    pub lost: u64,
}

/// Fetched records of one partition.
#[derive(Default)]
struct Buffer {
    messages: VecDeque<Message>,
    next_offset: i64,
    end_offset: i64,
}

struct Partition {
    name: String,
    client: PartitionClient,
    buffer: Buffer,
}

/// A consumer without a group. The caller stores the offsets, and reconnects from them after any error.
pub struct Consumer {
    client: Client,
    settings: Settings,
    stored: Offsets,
    partitions: Vec<Partition>,
    next_discovery: Instant,
}

impl Consumer {
    pub fn connect(settings: &Settings, stored: Offsets) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let client = settings.connect().await?;
            Ok(Self {
                client,
                settings: settings.clone(),
                stored,
                partitions: Vec::new(),
                next_discovery: Instant::now(),
            })
        })
    }

    /// Up to `limit` records. Does not wait for new ones.
    pub fn poll(&mut self, limit: usize) -> BoxFuture<'_, Result<Polled>> {
        Box::pin(async move {
            if Instant::now() >= self.next_discovery {
                self.discover().await?;
            }
            let bytes = FETCH_BYTES.min(TOTAL_FETCH_BYTES / self.partitions.len().max(1));
            let fetches: Vec<_> =
                self.partitions.iter_mut().map(|partition| partition.refill(bytes)).collect();
            let lost = try_join_all(fetches).await?.into_iter().sum();
            let messages =
                merge(self.partitions.iter_mut().map(|partition| &mut partition.buffer).collect(), limit);
            let mut polled = Polled { messages, offsets: self.stored.clone(), lag: 0, lost };
            for Partition { name, buffer, .. } in &self.partitions {
                polled.offsets.insert(name.clone(), buffer.next_offset);
                polled.lag +=
                    u64::try_from(buffer.end_offset.saturating_sub(buffer.next_offset)).unwrap_or(0);
            }
            Ok(polled)
        })
    }

    async fn discover(&mut self) -> Result<()> {
        let existing = request("list", "topics", self.client.list_topics()).await?;
        let is_first = self.partitions.is_empty();
        for topic in &self.settings.topics {
            let found = existing.iter().find(|found| found.name == *topic && !found.partitions.is_empty());
            let found =
                found.ok_or_else(|| format!("topic {topic} does not exist, or this user may not read it"))?;
            // A partition that was added later is read from its beginning.
            let is_new_topic = is_first && !self.stored.contains_key(&format!("{topic}/0"));
            let start = match self.settings.start {
                Start::Latest if is_new_topic => OffsetAt::Latest,
                _ => OffsetAt::Earliest,
            };
            for &number in &found.partitions {
                let name = format!("{topic}/{number}");
                if self.partitions.iter().any(|partition| partition.name == name) {
                    continue;
                }
                if self.partitions.len() == MAX_PARTITIONS {
                    return Err(format!("kafka.topics have more than {MAX_PARTITIONS} partitions"));
                }
                let opening =
                    self.client.partition_client(topic.clone(), number, UnknownTopicHandling::Error);
                let client = request("open", &name, opening).await?;
                let next_offset = match self.stored.get(&name) {
                    Some(offset) => *offset,
                    None => request("read", &name, client.get_offset(start)).await?,
                };
                self.partitions.push(Partition {
                    name,
                    client,
                    buffer: Buffer { next_offset, ..Buffer::default() },
                });
            }
        }
        self.next_discovery = Instant::now() + DISCOVERY_INTERVAL;
        Ok(())
    }
}

impl Partition {
    /// Fetches if the buffer is empty. Returns the number of records lost to retention.
    async fn refill(&mut self, mut bytes: usize) -> Result<u64> {
        let mut lost = 0;
        while self.buffer.messages.is_empty() {
            let offset = self.buffer.next_offset;
            let fetch = async {
                match self.client.fetch_records(offset, 1..bytes as i32, 0).await {
                    Err(Error::ServerError { protocol_error: ProtocolError::OffsetOutOfRange, .. }) => {
                        Ok(None)
                    }
                    other => other.map(Some),
                }
            };
            let Some((records, end_offset)) = request("read", &self.name, fetch).await? else {
                lost += self.skip_deleted().await?;
                continue;
            };
            if records.is_empty() {
                // Transaction markers are hidden, and the batch after one may not have fitted.
                if end_offset > offset && bytes < TOTAL_FETCH_BYTES {
                    bytes = TOTAL_FETCH_BYTES;
                    continue;
                }
                break;
            }
            let (topic, partition) = (Arc::<str>::from(self.client.topic()), self.client.partition());
            self.buffer.end_offset = end_offset;
            self.buffer.messages.extend(records.into_iter().map(|fetched| Message {
                topic: Arc::clone(&topic),
                partition,
                offset: fetched.offset,
                time_ms: fetched.record.timestamp.timestamp_millis(),
                value: fetched.record.value,
            }));
        }
        if self.buffer.messages.is_empty() {
            self.buffer.end_offset = self.buffer.next_offset;
        }
        Ok(lost)
    }

    async fn skip_deleted(&mut self) -> Result<u64> {
        let (name, offset) = (&self.name, self.buffer.next_offset);
        let earliest = request("read", name, self.client.get_offset(OffsetAt::Earliest)).await?;
        if earliest <= offset {
            return Err(format!(
                "{name} ends before the stored offset {offset}; if the topic was recreated, run 'featureops connector reset kafka-in'"
            ));
        }
        self.buffer.next_offset = earliest;
        Ok(earliest.abs_diff(offset))
    }
}

/// Takes the oldest records. Stops when a partition runs out whose unfetched records might be older than the rest.
fn merge(mut buffers: Vec<&mut Buffer>, limit: usize) -> Vec<Message> {
    let head = |index: usize, buffer: &Buffer| Some(Reverse((buffer.messages.front()?.time_ms, index)));
    let mut heads: BinaryHeap<_> =
        buffers.iter().enumerate().filter_map(|(index, buffer)| head(index, buffer)).collect();
    let mut merged = Vec::new();
    while merged.len() < limit
        && let Some(Reverse((_, index))) = heads.pop()
        && let Some(buffer) = buffers.get_mut(index)
        && let Some(message) = buffer.messages.pop_front()
    {
        buffer.next_offset = message.offset.saturating_add(1);
        merged.push(message);
        match head(index, buffer) {
            Some(next) => heads.push(next),
            None if buffer.next_offset < buffer.end_offset => break,
            None => {}
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(times: &[i64], end_offset: i64) -> Buffer {
        let messages =
            (0..).zip(times).map(|(offset, &time_ms)| Message { offset, time_ms, ..Message::default() });
        Buffer { messages: messages.collect(), next_offset: 0, end_offset }
    }

    #[test]
    fn merging_waits_only_for_a_partition_with_a_backlog() {
        for (end_offset, limit, times, offsets) in
            [(2, 9, vec![1, 2, 3, 9], (2, 2)), (50, 9, vec![1, 2, 3], (2, 1)), (2, 1, vec![1], (1, 0))]
        {
            let (mut first, mut second) = (buffer(&[1, 3], end_offset), buffer(&[2, 9], 2));
            let merged = merge(vec![&mut first, &mut second, &mut buffer(&[], 0)], limit);
            assert_eq!(merged.iter().map(|message| message.time_ms).collect::<Vec<_>>(), times);
            assert_eq!((first.next_offset, second.next_offset), offsets);
        }
    }
}
