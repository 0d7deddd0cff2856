//! Writes to the first partition of a topic, which keeps records in order.

use futures_util::future::BoxFuture;
use rskafka::chrono::DateTime;
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record;

use super::{Settings, request};
use crate::Result;

/// Well below a broker's default limit of 1 MB.
const REQUEST_BYTES: usize = 512 << 10;

/// A record to send.
pub struct Outgoing {
    pub key: String,
    pub value: Vec<u8>,
    pub header: (&'static str, String),
    pub time_ms: i64,
}

pub struct Producer(PartitionClient);

impl Producer {
    pub fn connect<'a>(settings: &'a Settings, topic: &'a str) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let client = settings.connect().await?;
            let opening = client.partition_client(topic.to_owned(), 0, UnknownTopicHandling::Retry);
            request("open", topic, opening).await.map(Self)
        })
    }

    /// Returns when all in-sync replicas have the records. After an error, some may have been written.
    pub fn send(&self, records: Vec<Outgoing>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for Outgoing { key, value, header, time_ms } in records {
                let record = Record {
                    key: Some(key.into_bytes()),
                    value: Some(value),
                    headers: [(header.0.to_owned(), header.1.into_bytes())].into(),
                    timestamp: DateTime::from_timestamp_millis(time_ms).unwrap_or_default(),
                };
                if bytes + record.approximate_size() > REQUEST_BYTES {
                    self.produce(std::mem::take(&mut batch)).await?;
                    bytes = 0;
                }
                bytes += record.approximate_size();
                batch.push(record);
            }
            self.produce(batch).await
        })
    }

    async fn produce(&self, batch: Vec<Record>) -> Result<()> {
        request("write to", self.0.topic(), self.0.produce(batch, Compression::Gzip)).await.map(drop)
    }

    /// The key of the newest record, if there is one and this user may read it.
    pub fn last_key(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            let end = request("read", self.0.topic(), self.0.get_offset(OffsetAt::Latest)).await.ok();
            let fetch = self.0.fetch_records(end.filter(|end| *end > 0)? - 1, 1..REQUEST_BYTES as i32, 0);
            let (mut records, _) = request("read", self.0.topic(), fetch).await.ok()?;
            String::from_utf8(records.pop()?.record.key?).ok()
        })
    }
}
