//! What one node asks another about its traffic, and the answer. Releases differ within a cluster, so only add fields.

use featureops_proto::v1::SeenAttribute;
use prost::bytes::Bytes;

/// Enough to tell whether a sample is large enough to doubt a name.
pub(crate) const USERS_FOR_NAMES: usize = 100;

#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct Question {
    #[prost(string, tag = "1")]
    pub(crate) environment: String,
    /// Without a flag, every user counts as one who requested it.
    #[prost(string, optional, tag = "2")]
    pub(crate) flag: Option<String>,
    #[prost(uint64, tag = "3")]
    pub(crate) max_users: u64,
    /// So many users come with their context, and so many of those who requested the flag.
    #[prost(uint64, tag = "4")]
    pub(crate) max_contexts: u64,
    /// Asks for the contexts as the flag's callers sent them too.
    #[prost(bool, tag = "5")]
    pub(crate) is_replay: bool,
}

impl Question {
    /// The names and types of the attributes that clients send.
    #[must_use]
    pub fn names(environment: &str) -> Self {
        Self {
            environment: environment.to_owned(),
            max_users: USERS_FOR_NAMES as u64,
            ..Self::default()
        }
    }

    /// What a flag's in-process clients do, without any users.
    #[must_use]
    pub fn clients(environment: &str, flag: &str) -> Self {
        Self {
            environment: environment.to_owned(),
            flag: Some(flag.to_owned()),
            ..Self::default()
        }
    }

    /// The sampled users, with the listed attributes of up to `contexts` of them.
    #[must_use]
    pub fn users(environment: &str, flag: Option<&str>, contexts: usize) -> Self {
        Self {
            environment: environment.to_owned(),
            flag: flag.map(str::to_owned),
            max_users: u64::MAX,
            max_contexts: contexts as u64,
            is_replay: false,
        }
    }

    /// All that a replay of a flag needs.
    #[must_use]
    pub fn replay(environment: &str, flag: &str) -> Self {
        Self {
            is_replay: true,
            ..Self::users(environment, Some(flag), usize::MAX)
        }
    }
}

/// One node's answer.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Part {
    /// When the node last lost its memory, in Unix milliseconds. 0 if it never has.
    #[prost(int64, tag = "1")]
    pub since_ms: i64,
    /// Yesterday's sample and today's, as far as they exist.
    #[prost(message, repeated, tag = "2")]
    pub days: Vec<SampledDay>,
    #[prost(message, optional, tag = "3")]
    pub clients: Option<FlagClients>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SampledDay {
    /// Days since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub day: i64,
    /// `users` has every user of this node whose hash is at most this.
    #[prost(fixed64, tag = "2")]
    pub threshold: u64,
    /// How many users the node has seen.
    #[prost(double, tag = "3")]
    pub population: f64,
    #[prost(string, repeated, tag = "4")]
    pub attributes: Vec<String>,
    /// In the order in which this node began to keep them.
    #[prost(string, repeated, tag = "5")]
    pub rule_attributes: Vec<String>,
    /// Without values.
    #[prost(message, repeated, tag = "6")]
    pub names: Vec<SeenAttribute>,
    #[prost(bool, tag = "7")]
    pub lacks_names: bool,
    #[prost(message, repeated, tag = "8")]
    pub users: Vec<SampledUser>,
    /// The contexts that asked for the flag without a targeting key.
    #[prost(bytes = "bytes", repeated, tag = "9")]
    pub keyless: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SampledUser {
    /// Equal on all nodes. It decides who is sampled.
    #[prost(fixed64, tag = "1")]
    pub hash: u64,
    /// The keyed hash.
    #[prost(fixed64, tag = "2")]
    pub unit: u64,
    #[prost(bool, tag = "3")]
    pub has_requested: bool,
    /// An encoded `Struct` with the listed attributes that any service sent.
    #[prost(bytes = "bytes", tag = "4")]
    pub context: Bytes,
    /// The flag's context, or all contexts of a user who did not request it.
    #[prost(message, repeated, tag = "5")]
    pub sent: Vec<SentContext>,
    /// `has_requested` is only assumed.
    #[prost(bool, tag = "6")]
    pub has_too_many_flags: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SentContext {
    /// How many of the day's rule attributes were kept at the time.
    #[prost(uint32, tag = "1")]
    pub rule_attributes: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub context: Bytes,
}

/// What a node knows of the clients that evaluate one flag in their own process.
#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct FlagClients {
    /// A client that reports no exposures syncs the flag, and the flag has an experiment.
    #[prost(bool, tag = "1")]
    pub is_synced: bool,
    /// The previous period and the current one.
    #[prost(message, repeated, tag = "2")]
    pub periods: Vec<ReportedVariants>,
    /// The reads that the flag's experiment lost to a later rule, since the node started.
    #[prost(uint64, tag = "3")]
    pub overtaken_reads: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct ReportedVariants {
    #[prost(int64, tag = "1")]
    pub period: i64,
    #[prost(uint64, tag = "2")]
    pub reports: u64,
    /// The reports of another variant than the node would have served.
    #[prost(uint64, tag = "3")]
    pub mismatches: u64,
}
