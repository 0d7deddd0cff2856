//! Reads all partitions of some topics, merged by timestamp.
//!
//! An outcome waits only briefly for its exposure. If one partition ran ahead of another through a backlog, outcomes would be lost.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rdkafka::consumer::Consumer as _;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tokio::time::Instant;

use super::client::{self, Client, Context, TIMEOUT, Worker};
use super::partition::{Buffer, merge};
use super::{Message, Offsets, Polled, Settings, Start};
use crate::Result;

const MAX_PARTITIONS: usize = 512;
/// Fetched ahead, for all partitions together.
const BUFFER_BYTES: usize = 64 << 20;
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
const END_OFFSET_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request for metadata waits before the connection's errors are read.
const CONNECT_STEP: Duration = Duration::from_secs(2);
const FETCH_STEP: Duration = Duration::from_millis(20);

/// A consumer without a group. The caller stores the offsets, and reconnects from them after any error.
pub struct Consumer(Worker<Reader>);

impl Consumer {
    pub fn connect(settings: &Settings, stored: Offsets) -> BoxFuture<'_, Result<Self>> {
        let reader = Reader {
            settings: settings.clone(),
            offsets: stored,
            lost: 0,
            session: None,
        };
        Box::pin(async move { Worker::start(reader).map(Self) })
    }

    /// Up to `limit` records. Does not wait for new ones.
    pub fn poll(&mut self, limit: usize) -> BoxFuture<'_, Result<Polled>> {
        Box::pin(self.0.call(move |reader| reader.poll(limit)))
    }
}

struct Reader {
    settings: Settings,
    offsets: Offsets,
    /// Since the last poll.
    lost: u64,
    session: Option<Session>,
}

impl Reader {
    fn poll(&mut self, limit: usize) -> Result<Polled> {
        let mut session = self.session.take().map_or_else(|| self.open(), Ok)?;
        if !session.refresh(&self.settings)? {
            drop(session);
            session = self.open()?;
        }

        let is_usable = session.fetch(limit, &mut self.lost)?;
        let buffers = session
            .partitions
            .iter_mut()
            .map(|partition| &mut partition.buffer)
            .collect();

        let messages = if is_usable {
            merge(buffers, limit)
        } else {
            Vec::new()
        };

        session.pass_markers();
        for Partition { name, buffer, .. } in &session.partitions {
            self.offsets.insert(name.clone(), buffer.next_offset);
        }
        let lag = session
            .partitions
            .iter()
            .map(|partition| partition.buffer.lag())
            .sum();

        self.session = is_usable.then_some(session);
        Ok(Polled {
            messages,
            offsets: self.offsets.clone(),
            lag,
            lost: std::mem::take(&mut self.lost),
        })
    }

    fn open(&mut self) -> Result<Session> {
        // The buffer's size is per partition, and fixed when a client is created.
        let list = list_partitions(&client::reader(&self.settings, 1 << 20)?, &self.settings)?;
        let buffer_bytes = (BUFFER_BYTES / list.count().max(1)).clamp(128 << 10, 4 << 20);
        let client = Arc::new(client::reader(&self.settings, buffer_bytes)?);
        let starts = offsets(&client, &list, Offset::Beginning)?;
        let ends = offsets(&client, &list, Offset::End)?;
        let mut assignment = TopicPartitionList::new();
        let mut partitions = Vec::new();
        for ((element, start), end_offset) in list.elements().iter().zip(starts).zip(ends) {
            let topic = element.topic();
            let number = element.partition();
            let name = format!("{topic}/{number}");

            // A partition that was added later is read from its beginning.
            let is_new_topic = !self.offsets.contains_key(&format!("{topic}/0"));
            let wanted = match self.offsets.get(&name) {
                Some(stored) => *stored,
                None if is_new_topic && self.settings.start == Start::Latest => end_offset,
                None => start,
            };

            if wanted > end_offset {
                return Err(format!(
                    "{name} ends before the stored offset {wanted}; if the topic was recreated, run 'featureops connector reset kafka-in --topic {topic}'"
                ));
            }

            let next_offset = wanted.max(start);
            self.lost += next_offset.abs_diff(wanted);

            // Before the assignment, so that no record reaches the client's own queue.
            let queue = client
                .split_partition_queue(topic, number)
                .ok_or_else(|| format!("cannot open {name}"))?;
            assignment
                .add_partition_offset(topic, number, Offset::Offset(next_offset))
                .map_err(|error| explain(&client, &format!("open {name}"), error))?;
            let buffer = Buffer {
                next_offset,
                end_offset,
                ..Buffer::default()
            };

            partitions.push(Partition {
                name,
                topic: topic.into(),
                number,
                queue,
                buffer,
            });
        }

        client
            .assign(&assignment)
            .map_err(|error| explain(&client, "open kafka.topics", error))?;
        Ok(Session {
            partitions,
            client,
            list,
            discovered: Instant::now(),
            ends_read: Instant::now(),
        })
    }
}

/// One client, and the partitions that existed when it was created.
struct Session {
    /// In the order of `list`.
    partitions: Vec<Partition>,
    client: Arc<Client>,
    list: TopicPartitionList,
    discovered: Instant,
    ends_read: Instant,
}

impl Session {
    /// Asks the brokers for end offsets when that is due. Returns false if partitions were added.
    fn refresh(&mut self, settings: &Settings) -> Result<bool> {
        read_errors(&self.client);
        if self.discovered.elapsed() >= DISCOVERY_INTERVAL {
            if list_partitions(&self.client, settings)?.count() != self.list.count() {
                return Ok(false);
            }
            self.discovered = Instant::now();
        }

        if self.ends_read.elapsed() >= END_OFFSET_INTERVAL {
            for (partition, end) in
                self.partitions
                    .iter_mut()
                    .zip(offsets(&self.client, &self.list, Offset::End)?)
            {
                partition.buffer.reached_end &= end == partition.buffer.end_offset;
                partition.buffer.end_offset = end;
            }

            self.ends_read = Instant::now();
        }

        Ok(true)
    }

    /// Waits until no partition has a backlog without fetched records. Returns false if the session must be opened again.
    fn fetch(&mut self, limit: usize, lost: &mut u64) -> Result<bool> {
        let deadline = Instant::now() + TIMEOUT;
        let share = 1 + 2 * limit / self.partitions.len().max(1);

        // A busy partition may fill a whole poll; otherwise each one's share is enough.
        let active = self
            .partitions
            .iter()
            .filter(|partition| partition.buffer.lag() > 0)
            .count();

        let count = share.max(limit / active.max(1));
        for partition in &mut self.partitions {
            let mut wait = Duration::ZERO;
            loop {
                match partition.refill(count, wait) {
                    Ok(()) => {}
                    Err(Interruption::Deleted) => return Ok(false),
                    Err(Interruption::Undecodable) => {
                        if partition.buffer.messages.is_empty() {
                            partition.buffer.next_offset += 1;
                            *lost += 1;
                            return Ok(false);
                        }
                    }
                    Err(Interruption::Failed(error)) => {
                        return Err(explain(
                            &self.client,
                            &format!("read {}", partition.name),
                            error,
                        ));
                    }
                }

                if wait > Duration::ZERO {
                    partition.pass_markers(self.client.position().ok().as_ref());
                }
                if !partition.buffer.awaits_records() {
                    break;
                }
                if Instant::now() >= deadline {
                    let operation = format!(
                        "read {} from offset {}",
                        partition.name, partition.buffer.next_offset
                    );

                    return Err(explain(
                        &self.client,
                        &operation,
                        "the broker sent no records",
                    ));
                }

                wait = FETCH_STEP;
            }
        }

        Ok(true)
    }

    fn pass_markers(&mut self) {
        let positions = self.client.position().ok();
        self.partitions
            .iter_mut()
            .for_each(|partition| partition.pass_markers(positions.as_ref()));
    }
}

struct Partition {
    name: String,
    topic: Arc<str>,
    number: i32,
    queue: PartitionQueue<Context>,
    buffer: Buffer,
}

enum Interruption {
    /// The offset is no longer in the log.
    Deleted,
    Undecodable,
    Failed(KafkaError),
}

impl Partition {
    /// Takes what the client has fetched, until the buffer holds `count` records. Waits only for the first.
    fn refill(
        &mut self,
        count: usize,
        mut wait: Duration,
    ) -> std::result::Result<(), Interruption> {
        let mut bytes: usize = self
            .buffer
            .messages
            .iter()
            .flat_map(|message| &message.value)
            .map(Vec::len)
            .sum();

        while self.buffer.messages.len() < count
            && bytes < 1 << 20
            && let Some(fetched) = self.queue.poll(std::mem::take(&mut wait))
        {
            match fetched {
                Ok(record) => {
                    bytes += record.payload_len();
                    self.buffer.reached_end = false;
                    self.buffer.end_offset = self.buffer.end_offset.max(record.offset() + 1);
                    self.buffer.messages.push_back(Message {
                        topic: Arc::clone(&self.topic),
                        partition: self.number,
                        offset: record.offset(),
                        time_ms: record.timestamp().to_millis().unwrap_or(-1),
                        value: record.payload().map(<[u8]>::to_vec),
                    });
                }
                Err(KafkaError::PartitionEOF(_)) => self.buffer.reached_end = true,
                Err(error) => {
                    use RDKafkaErrorCode::{
                        AutoOffsetReset, BadCompression, BadMessage, NotImplemented,
                    };
                    return Err(match error.rdkafka_error_code() {
                        Some(AutoOffsetReset) => Interruption::Deleted,
                        Some(BadCompression | BadMessage | NotImplemented) => {
                            Interruption::Undecodable
                        }
                        _ => Interruption::Failed(error),
                    });
                }
            }
        }

        Ok(())
    }

    /// Moves past transaction markers and aborted records, which the client counts in its position but does not deliver.
    fn pass_markers(&mut self, positions: Option<&TopicPartitionList>) {
        if self.buffer.messages.is_empty()
            && let Some(position) =
                positions.and_then(|all| all.find_partition(&self.topic, self.number))
            && let Offset::Offset(offset) = position.offset()
        {
            self.buffer.next_offset = self.buffer.next_offset.max(offset);
        }
    }
}

/// Hands the client's own errors to its context. They concern connections, or the group that is never joined.
fn read_errors(client: &Client) -> bool {
    let mut is_rejected = false;
    // A poll also returns nothing after it has handled a log line.
    for _ in 0..32 {
        let code = client
            .poll(Duration::ZERO)
            .and_then(|polled| polled.err()?.rdkafka_error_code());
        is_rejected |= matches!(
            code,
            Some(RDKafkaErrorCode::Authentication | RDKafkaErrorCode::SSL)
        );
    }
    is_rejected
}

fn explain(client: &Client, operation: &str, error: impl std::fmt::Display) -> String {
    read_errors(client);
    client.context().explain(operation, error)
}

fn list_partitions(client: &Client, settings: &Settings) -> Result<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    let deadline = Instant::now() + TIMEOUT;
    for topic in &settings.topics {
        let metadata = loop {
            match client.fetch_metadata(Some(topic), CONNECT_STEP) {
                Ok(metadata) => break metadata,
                Err(error) if read_errors(client) || Instant::now() >= deadline => {
                    return Err(explain(
                        client,
                        &format!("connect to {}", settings.brokers.join(",")),
                        error,
                    ));
                }
                Err(_) => {}
            }
        };

        let partitions = metadata
            .topics()
            .first()
            .map(|found| found.partitions())
            .unwrap_or_default();

        if partitions.is_empty() {
            return Err(format!(
                "topic {topic} does not exist, or this user may not read it"
            ));
        }

        list.add_partition_range(topic, 0, partitions.len() as i32 - 1);
    }

    if list.count() > MAX_PARTITIONS {
        return Err(format!(
            "kafka.topics have more than {MAX_PARTITIONS} partitions"
        ));
    }

    Ok(list)
}

/// The first or last offset of each partition, in the list's order.
fn offsets(client: &Client, list: &TopicPartitionList, which: Offset) -> Result<Vec<i64>> {
    let mut asked = list.clone();
    let found = asked
        .set_all_offsets(which)
        .and_then(|()| client.offsets_for_times(asked, TIMEOUT));
    let found =
        found.map_err(|error| explain(client, "read the offsets of kafka.topics", error))?;
    let offset = |topic: &str, number: i32| {
        let element = found.find_partition(topic, number);
        match element.map(|element| (element.error(), element.offset())) {
            Some((Ok(()), Offset::Offset(offset))) => Ok(offset),
            Some((Err(error), _)) => Err(explain(client, &format!("read {topic}/{number}"), error)),
            _ => Err(explain(
                client,
                &format!("read {topic}/{number}"),
                "the partition has no leader",
            )),
        }
    };

    list.elements()
        .iter()
        .map(|element| offset(element.topic(), element.partition()))
        .collect()
}
