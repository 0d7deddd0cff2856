//! The types that every crate shares: public API messages, log messages, resource names, error codes. No logic, no services.

#![forbid(unsafe_code)]

mod error;
mod holdout;
pub mod internal;
mod metric;
mod name;
mod ramp;
mod time;
mod weights;
mod wire;

pub use error::ErrorCode;
pub use name::{Collection, Name, NameError, check_id, environment_of, id_of};
pub use time::{timestamp, timestamp_if_set, unix_ms};
pub use weights::initial_weights;

// Nested as the packages are: the generated code refers to its neighbours by relative path.
#[allow(clippy::all, clippy::pedantic, missing_docs)]
mod featureops {
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/featureops.v1.rs"));
    }
    pub mod log {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/featureops.log.v1.rs"));
        }
    }
    pub mod peer {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/featureops.peer.v1.rs"));
        }
    }
}

/// Messages of the replicated log, `featureops.log.v1`.
pub use featureops::log::v1 as log;
/// Messages between the nodes of a cluster, `featureops.peer.v1`.
pub use featureops::peer::v1 as peer;
/// Messages of the public API, `featureops.v1`.
pub use featureops::v1;

/// The encoded `FileDescriptorSet` of all files, for reflection and for rendering messages as JSON.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
/// The encoded `FileDescriptorSet` without comments and source locations, which take most of the time to decode.
pub const COMPACT_DESCRIPTORS: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/compact_descriptors.bin"));

/// The header of an answer that may lack what was acknowledged elsewhere.
pub const STALE_HEADER: &str = "featureops-stale";

/// Policy of the decisions that alarms of outside monitors make: the state machine writes it, replay knows it by it.
pub const ALARM_POLICY: &str = "alarm/1";

/// Starts the producer name of a load, whose events the history tells from live ones.
pub const LOAD_PRODUCER_PREFIX: &str = "event-load-";
/// The producer of a replacing load's rows starts with this, the load's id and a hyphen.
pub const REPLACING_PRODUCER_PREFIX: &str = "event-load-replace-";
/// The ids of replacing loads. The history's files hold them in the place of a phase, which is never that high.
pub const REPLACING_LOAD_IDS: std::ops::Range<u32> = 1 << 16..1 << 31;

/// The last arm of a contextual bandit. It is not a variant: a model picks one for each of its users.
pub const PERSONALIZED_ARM: &str = "personalized";

/// The last minute of each bin of `ArmMoments.primary_by_age`. One more bin holds all later events.
pub const AGE_BIN_MINUTES: [u32; 19] = {
    const HOUR: u32 = 60;
    const DAY: u32 = 24 * HOUR;
    [
        1,
        5,
        15,
        HOUR,
        3 * HOUR,
        6 * HOUR,
        12 * HOUR,
        18 * HOUR,
        DAY,
        36 * HOUR,
        2 * DAY,
        3 * DAY,
        4 * DAY,
        5 * DAY,
        7 * DAY,
        10 * DAY,
        14 * DAY,
        21 * DAY,
        30 * DAY,
    ]
};

impl v1::MetricSums {
    /// Whether these sums were computed for an experiment that excludes exactly these segments.
    #[must_use]
    pub fn follows_exclusions(&self, segments: &[String]) -> bool {
        let excluded = self.excluded_segments.iter();
        excluded.map(|excluded| &excluded.segment).eq(segments)
    }
}

impl v1::BanditSettings {
    /// Whether the experiment has a [`PERSONALIZED_ARM`].
    #[must_use]
    pub fn is_contextual(&self) -> bool {
        use v1::bandit_settings::Algorithm;
        matches!(self.algorithm(), Algorithm::Linucb | Algorithm::Tree)
    }

    /// Whether the experiment searches numeric parameters, with one arm per trial.
    #[must_use]
    pub fn is_search(&self) -> bool {
        self.algorithm() == v1::bandit_settings::Algorithm::GaussianProcess
    }
}

impl v1::Int128 {
    /// Splits a two's-complement value into its halves.
    #[must_use]
    pub fn new(value: i128) -> Self {
        Self {
            high: (value >> 64) as i64,
            low: value as u64,
        }
    }

    /// The value.
    #[must_use]
    pub fn get(&self) -> i128 {
        (i128::from(self.high) << 64) | i128::from(self.low)
    }
}

impl log::Refusal {
    /// A refusal about one field. What a caller sent is cut to 200 characters: refusals are kept and sent in headers.
    #[must_use]
    pub fn new(code: ErrorCode, field: &str, value: impl ToString, message: impl ToString) -> Self {
        Self {
            code: code.as_str().to_owned(),
            field: cut(field, 200),
            value: cut(&value.to_string(), 200),
            message: cut(&message.to_string(), 1_000),
        }
    }
}

fn cut(text: &str, characters: usize) -> String {
    text.chars().take(characters).collect()
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use crate::log::{Batch, OutcomeFact};

    #[test]
    fn an_event_takes_about_twenty_bytes_in_the_log() {
        let outcome = |index| OutcomeFact {
            index,
            metric: 2,
            unit_hash: u64::MAX,
            value: 1_250_000,
            ..OutcomeFact::default()
        };
        let batch = Batch {
            outcomes: (0..1_000).map(outcome).collect(),
            ..Batch::default()
        };
        assert!((15_000..=30_000).contains(&batch.encoded_len()));
    }
}
