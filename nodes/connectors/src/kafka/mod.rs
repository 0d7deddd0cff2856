//! Kafka: settings, a consumer and a producer.

#[cfg(not(feature = "kafka"))]
mod absent;
#[cfg(feature = "kafka")]
mod client;
#[cfg(feature = "kafka")]
mod consumer;
mod mapping;
#[cfg(feature = "kafka")]
mod partition;
#[cfg(feature = "kafka")]
mod producer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

#[cfg(not(feature = "kafka"))]
pub use absent::{Consumer, Producer};
pub use mapping::Mapping;
#[cfg(feature = "kafka")]
pub use {consumer::Consumer, producer::Producer};

use crate::Result;
use crate::settings::{Secret, choice};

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
    /// Records that the broker deleted before they were read, or that cannot be decoded.
    pub lost: u64,
}

/// A record to send.
pub struct Outgoing {
    pub key: String,
    pub value: Vec<u8>,
    pub header: (&'static str, String),
    pub time_ms: i64,
}

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sasl {
    Plain,
    ScramSha256,
    ScramSha512,
}

impl Sasl {
    pub fn parse(text: &str) -> Result<Option<Self>> {
        let choices = [
            ("none", None),
            ("plain", Some(Self::Plain)),
            ("scram-sha-256", Some(Self::ScramSha256)),
            ("scram-sha-512", Some(Self::ScramSha512)),
        ];
        choice(text, &choices)
    }
}

/// Where to begin in a topic that has no stored offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    Earliest,
    Latest,
}

impl Start {
    pub fn parse(text: &str) -> Result<Self> {
        choice(
            text,
            &[("earliest", Self::Earliest), ("latest", Self::Latest)],
        )
    }
}

/// The `kafka.*` settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub brokers: Vec<String>,
    pub topics: Vec<String>,
    pub environment: String,
    pub start: Start,
    pub mapping: Mapping,
    pub exposure_events: Vec<String>,
    /// Event name and metric key. An event may feed several metrics.
    pub metrics: Vec<(String, String)>,
    pub dead_letter_topic: String,
    pub publish_topic: String,
    pub tls: bool,
    pub tls_ca: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub sasl: Option<Sasl>,
    pub username: String,
    pub password: Secret,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            brokers: Vec::new(),
            topics: Vec::new(),
            environment: "production".to_owned(),
            start: Start::Earliest,
            mapping: Mapping::default(),
            exposure_events: vec!["Experiment Viewed".to_owned()],
            metrics: Vec::new(),
            dead_letter_topic: String::new(),
            publish_topic: String::new(),
            tls: false,
            tls_ca: None,
            tls_cert: None,
            tls_key: None,
            sasl: None,
            username: String::new(),
            password: Secret::default(),
        }
    }
}

impl Settings {
    /// Checks that the settings fit together and that the certificates can be read.
    pub fn check(&self) -> Result<()> {
        let has_topic = !self.topics.is_empty() || !self.publish_topic.is_empty();
        let login = [&self.username, &self.password.0];
        let problem = if self.brokers.is_empty() == has_topic {
            "set kafka.brokers together with kafka.topics or kafka.publish_topic"
        } else if self.topics.contains(&self.dead_letter_topic)
            || self.topics.contains(&self.publish_topic)
        {
            "kafka.topics must not include kafka.dead_letter_topic or kafka.publish_topic"
        } else if login
            .iter()
            .any(|part| part.is_empty() == self.sasl.is_some())
        {
            "set kafka.sasl, kafka.username and kafka.password together"
        } else if self.tls_cert.is_some() != self.tls_key.is_some() {
            "set kafka.tls_cert and kafka.tls_key together"
        } else {
            #[cfg(feature = "kafka")]
            return client::config(self).map(drop);
            #[cfg(not(feature = "kafka"))]
            return if has_topic { absent::refuse() } else { Ok(()) };
        };

        Err(problem.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(not(feature = "kafka"))]
    fn a_build_without_kafka_refuses_its_settings_by_name() {
        let settings = Settings {
            brokers: vec!["broker:9092".into()],
            topics: vec!["in".into()],
            ..Settings::default()
        };
        assert!(settings.check().unwrap_err().contains("kafka.brokers"));
        assert_eq!(Settings::default().check(), Ok(()));
    }

    #[test]
    #[cfg(feature = "kafka")]
    fn incomplete_settings_name_what_is_missing() {
        let valid = || Settings {
            brokers: vec!["broker:9092".into()],
            topics: vec!["in".into()],
            ..Settings::default()
        };

        assert_eq!(
            (valid().check(), Settings::default().check()),
            (Ok(()), Ok(()))
        );

        for (settings, expected) in [
            (
                Settings {
                    brokers: Vec::new(),
                    ..valid()
                },
                "kafka.brokers",
            ),
            (
                Settings {
                    dead_letter_topic: "in".into(),
                    ..valid()
                },
                "must not include",
            ),
            (
                Settings {
                    password: Secret("hunter2".into()),
                    ..valid()
                },
                "kafka.sasl",
            ),
            (
                Settings {
                    tls_key: Some("key.pem".into()),
                    ..valid()
                },
                "kafka.tls_cert",
            ),
            (
                Settings {
                    tls_ca: Some("missing.pem".into()),
                    ..valid()
                },
                "missing.pem",
            ),
        ] {
            assert!(
                settings.check().unwrap_err().contains(expected),
                "{expected}"
            );

            assert!(!format!("{settings:?}").contains("hunter2"));
        }
    }
}
