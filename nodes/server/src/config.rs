//! A node's configuration: the file, then environment variables, then flags, each overriding the previous.
//!
//! Every setting is one row of [`KEYS`], with its name in the file (`listen`), the derived variable
//! (`FEATUREOPS_LISTEN`), and one parser for all three sources. An unknown name is an error that suggests the
//! closest known one, so a misspelled setting never silently keeps its default.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use featureops_cluster::options::{ROUND_TRIP_MS, ROUND_TRIP_MS_MAX};
use featureops_connectors::settings::{Secret, list, pairs};
use featureops_connectors::{features, kafka, warehouse};
use featureops_core::access::Anonymous;
use featureops_core::access::console::PasswordSettings;
use featureops_core::access::secret::PREFIX;
use featureops_core::limits::Limits;
use featureops_serving::fronts::settings;
use featureops_serving::fronts::settings::Settings;
use featureops_serving::transport::tls::peers;
use featureops_serving::transport::{console, tls};
use featureops_state::{MAX_ADDRESS_BYTES, MAX_MEMBERS};
use featureops_text::nearest::nearest;
use featureops_text::variables::{ENVIRONMENT_PREFIX, is_service_link, variable_of};
use ipnet::IpNet;

/// Default port of everything a node serves.
pub const PORT: u16 = 7400;
/// Longest configuration file, in bytes.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// For a person at a terminal.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// A token that lets this node into a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum JoinToken {
    /// No token.
    #[default]
    None,
    /// In this file, which is reread for each attempt.
    File(PathBuf),
    /// Given directly.
    Text(Hidden),
}

/// A string that `Debug` does not print.
#[derive(Clone, PartialEq, Eq)]
pub struct Hidden(String);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden(..)")
    }
}

impl JoinToken {
    /// The token; empty if there is none.
    ///
    /// # Errors
    /// The named file cannot be read, or holds no token.
    pub fn read(&self) -> Result<String, String> {
        let text = match self {
            Self::None => return Ok(String::new()),
            Self::Text(Hidden(text)) => return Ok(text.clone()),
            Self::File(path) => tls::text("join_token", path)?,
        };
        let text = String::from_utf8_lossy(&text);
        let text = text.trim();
        if text.starts_with(PREFIX) {
            return Ok(text.to_owned());
        }
        Err("join_token: the file does not contain a token; create one with 'featureops token create NAME \
         --role join'"
            .to_owned())
    }
}

/// Everything [`crate::node::Node::start`] needs besides its environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// Folder of the log, the snapshots, the mark file and the unit key.
    pub data: PathBuf,
    /// Where to listen. Beyond loopback only with TLS and tokens.
    pub listen: SocketAddr,
    /// This node's number in its cluster.
    pub node: u64,
    /// Where to listen for the other nodes; without it a new node runs alone, and a member of a cluster does not start. Beyond loopback only with `peer_tls`.
    pub peer_listen: Option<SocketAddr>,
    /// Where the other nodes reach it; empty: where it listens for them.
    pub advertise: String,
    /// Peer addresses to join through if the node is not in a cluster. Without any, it bootstraps its own.
    pub join: Vec<String>,
    /// The token for joining a cluster that requires one.
    pub join_token: JoinToken,
    /// Where a new cluster keeps its event history: a url, `off`, or empty for the data folder.
    pub initial_history: String,
    /// The longest typical round-trip time to a peer, in milliseconds; the same on all nodes.
    pub peer_round_trip_ms: u64,
    /// Certificates between nodes: all three, or plain text on loopback.
    pub peer_tls: peers::Files,
    /// Entries after which a snapshot of the state is taken.
    pub snapshot_every_entries: u64,
    /// Log bytes after which a snapshot is also taken, or the last snapshot's size if that is larger.
    pub snapshot_every_bytes: u64,
    /// Entries that stay in the log behind a snapshot, for nodes that lag a little.
    pub log_keep_entries: u64,
    /// How long a drain waits for requests in flight.
    pub drain_timeout: Duration,
    /// Where traces and metrics are sent by OTLP over gRPC; off when absent.
    pub otlp_endpoint: Option<String>,
    /// How log lines are written.
    pub log_format: LogFormat,
    /// Which log lines are written, as `info,featureops=debug`.
    pub log_filter: String,
    /// Language models; none by default.
    pub llm: featureops_llm::Settings,
    /// The bounds.
    pub limits: Limits,
    /// The flagd and OFREP endpoints.
    pub fronts: Settings,
    /// The web console and its sign-in.
    pub console: console::Settings,
    /// Where callers without a token may evaluate.
    pub anonymous: Anonymous,
    /// Kafka, Redis and the warehouse; none by default.
    pub connectors: featureops_connectors::Settings,
    /// Certificates of the listeners; absent: plain text.
    pub tls: tls::Files,
    /// Allows listening beyond loopback without TLS, because a proxy terminates it.
    pub plain_text: bool,
    /// Creates a recovery admin token at startup. Not a setting, because a persistent file or variable would
    /// create another token at every start after the first was moved away.
    pub recover_admin: bool,
    /// The highest feature level that it supports; by default the build's.
    pub feature_level_max: Option<u32>,
    /// Requires TLS and tokens beyond loopback. Not a setting: only the simulator, whose hosts share no
    /// loopback, turns it off.
    pub loopback_only: bool,
    /// Reads process statistics from the operating system. Not a setting: the simulator turns it off for
    /// determinism.
    pub observe_process: bool,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            data: PathBuf::from("featureops-data"),
            listen: SocketAddr::from(([127, 0, 0, 1], PORT)),
            node: 1,
            peer_listen: None,
            advertise: String::new(),
            join: Vec::new(),
            join_token: JoinToken::default(),
            initial_history: String::new(),
            peer_round_trip_ms: ROUND_TRIP_MS,
            peer_tls: peers::Files::default(),
            snapshot_every_entries: 50_000,
            snapshot_every_bytes: 8 << 20,
            log_keep_entries: 1_000,
            drain_timeout: Duration::from_secs(10),
            otlp_endpoint: None,
            log_format: LogFormat::Text,
            // openraft's lines are long, repeat at every heartbeat to a down node, and are useful only to
            // developers.
            log_filter: "info,openraft=error,ractor=warn".to_owned(),
            llm: featureops_llm::Settings::default(),
            limits: Limits::default(),
            fronts: Settings::default(),
            console: Default::default(),
            anonymous: Anonymous::default(),
            connectors: featureops_connectors::Settings::default(),
            tls: tls::Files::default(),
            plain_text: false,
            recover_admin: false,
            feature_level_max: None,
            loopback_only: true,
            observe_process: true,
        }
    }
}

/// An invalid setting: its source, its name and what is accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// `file`, `environment` or `flag`.
    pub source: &'static str,
    /// The setting's name as it was written.
    pub key: String,
    /// The problem and the fix.
    pub message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} setting '{}': {}",
            self.source, self.key, self.message
        )
    }
}

impl std::error::Error for ConfigError {}

type Parse = fn(&mut NodeConfig, &str) -> Result<(), String>;

/// One setting.
pub struct Key {
    /// Its name in the file; a dot separates a table from its member.
    pub name: &'static str,
    /// What it means, one line.
    pub meaning: &'static str,
    parse: Parse,
    show: fn(&NodeConfig) -> String,
}

impl Key {
    /// The default, if it is a number, a duration, a boolean or a text that is not empty.
    #[must_use]
    pub fn default_text(&self) -> Option<String> {
        let text = (self.show)(&NodeConfig::default());
        let is_plain = text.starts_with(|character: char| {
            character == '"' || character.is_ascii_digit() || character.is_ascii_lowercase()
        });
        (is_plain && text != "\"\"").then(|| text.trim_matches('"').to_owned())
    }
}

/// Defines the rows: name, description, field in [`NodeConfig`], and parser.
macro_rules! keys {
    ($($name:literal, $meaning:literal => $($place:ident).+ = $read:expr;)* @options $($option:literal, $purpose:literal = $check:expr;)*) => {
        &[$(Key {
            name: $name,
            meaning: $meaning,
            parse: |config, text| {
                config.$($place).+ = $read(text)?;
                Ok(())
            },
            show: |config| {
                let value = &config.$($place).+;
                format!("{value:?}")
            },
        },)* $(Key {
            name: $option,
            meaning: $purpose,
            parse: |config, text| $check(text).map(|_| config.console.set_oidc_option($option, text)),
            show: |config| format!("{:?}", config.console.oidc_option($option)),
        }),*]
    };
}

/// Every setting there is.
pub const KEYS: &[Key] = keys! {
    "data", "data folder for the log, snapshots and the unit key" => data = folder;
    "listen", "client listen address, e.g. 127.0.0.1:7400; non-loopback requires TLS and a token" => listen = address;
    "node", "this node's permanent id in the cluster" => node = whole(1..=65_535);
    "peer_listen", "peer listen address, e.g. 127.0.0.1:7401; non-loopback requires peer_tls; empty: standalone"
        => peer_listen = peer_address;
    "advertise", "address advertised to other nodes; empty: peer_listen" => advertise = reachable;
    "join", "peers to join, e.g. 127.0.0.1:7401,127.0.0.1:7402; empty: start a new cluster"
        => join = reachables;
    "join_token", "a join token or a file containing one; required if the cluster uses authentication"
        => join_token = join_token;
    "initial_history", "where a new cluster keeps its event history: a shared folder, s3://bucket/prefix or off; empty: the \
     data folder, which only a single node can use"
        => initial_history = any;
    "peer_round_trip_ms", "highest normal round-trip time between nodes; sets heartbeat and election timeouts; must match on \
     all nodes"
        => peer_round_trip_ms = whole(1..=ROUND_TRIP_MS_MAX);
    "peer_tls.cert", "certificate chain (PEM) for peer connections; reloaded on change"
        => peer_tls.cert = file;
    "peer_tls.key", "private key (PEM) for the certificate" => peer_tls.key = file;
    "peer_tls.ca", "CA certificate (PEM) for mutual TLS between nodes"
        => peer_tls.ca = file;
    "snapshot_every_entries", "log entries between snapshots"
        => snapshot_every_entries = whole(100..=100_000_000);
    "snapshot_every_bytes", "log bytes between snapshots; at least the size of the last snapshot"
        => snapshot_every_bytes = whole(65_536..=1_099_511_627_776);
    "log_keep_entries", "log entries kept after a snapshot so that slow followers can catch up"
        => log_keep_entries = whole(10..=100_000_000);
    "drain_timeout_seconds", "how long a stopping node waits for requests in flight" => drain_timeout = seconds(0..=600);
    "otlp_endpoint", "OTLP/gRPC endpoint for traces and metrics, e.g. http://127.0.0.1:4317; empty: \
     OTEL_EXPORTER_OTLP_ENDPOINT"
        => otlp_endpoint = collector;
    "log_format", "the format of log lines: text or json" => log_format = log_format;
    "log_filter", "log filter, e.g. info,featureops=debug,openraft=warn" => log_filter = any;
    "llm.provider", "openai (also for compatible servers), anthropic or ollama" => llm.provider = featureops_llm::settings::provider;
    "llm.endpoint", "base URL of the model API; empty: the provider's own" => llm.endpoint = featureops_llm::settings::endpoint;
    "llm.api_key", "key for the model API" => llm.api_key = featureops_llm::settings::api_key;
    "llm.model", "chat model for ask, designs and variations, optionally as NAME?effort=low&max_tokens=N; empty: none" => llm.model = any;
    "llm.embedding_model", "embedding model for search by meaning, or folder:PATH for the built-in one; empty: none" => llm.embedding_model = any;
    "llm.image_model", "image model for variations; empty: none" => llm.image_model = any;
    "llm.timeout_seconds", "deadline of a model call, including retries" => llm.timeout = seconds(1..=600);
    "flagd_ports", "true opens 8013 (evaluation), 8014 (management), 8015 (sync), 8016 (OFREP); or four addresses"
        => fronts.ports = settings::ports;
    "flagd_environments", "environments served to flagd and OFREP clients, e.g. base,production; later ones take precedence"
        => fronts.environments = settings::environments;
    "flagd_authorities", "environments by host name, e.g. eu.flags.example=production+eu"
        => fronts.authorities = settings::authorities;
    "flagd_certificates", "environments by client certificate name (tls.client_ca), e.g. shop=production+eu; unlisted \
     clients get no flags"
        => fronts.certificates = settings::certificates;
    "flagd_stream_deadline", "maximum duration of an event or sync stream, e.g. 10m; 0: unlimited"
        => fronts.stream_deadline = settings::duration;
    "flagd_strict_errors", "true returns UNKNOWN for GENERAL errors like flagd, which makes its clients retry"
        => fronts.strict_errors = settings::truth;
    "flagd_disable_sync_metadata", "true returns UNIMPLEMENTED for the deprecated GetMetadata"
        => fronts.disable_sync_metadata = settings::truth;
    "anonymous_evaluation", "environments that allow evaluation without a token: a list, * or none; default: none, once \
     a token exists" => anonymous = settings::anonymous;
    "tls.cert", "certificate chain (PEM) for client ports; reloaded on change; requires tls.key"
        => tls.cert = file;
    "tls.key", "private key (PEM) for the certificate" => tls.key = file;
    "tls.client_ca", "require client certificates signed by a CA in this PEM file"
        => tls.client_ca = file;
    "plain_text", "true allows non-loopback addresses without TLS, for use behind a TLS proxy" => plain_text = settings::truth;
    "console.disabled", "true turns the web console off" => console.disabled = settings::truth;
    "feature_level_max", "highest feature level this node supports; lower it to hold back an upgrade's raise"
        => feature_level_max = level;
    "cors_origins", "browser origins allowed to evaluate flags and send events, e.g. https://shop.example; * allows \
     evaluation from any"
        => fronts.cors_origins = settings::origins;
    "context_values", "attributes added to every context, overriding flagd and OFREP callers, e.g. region=eu,tier=2"
        => fronts.context_values = settings::context_values;
    "context_from_headers", "headers copied into the context, with top precedence, e.g. X-Region=region"
        => fronts.context_headers = settings::context_headers;
    "kafka.brokers", "bootstrap brokers, e.g. kafka-1:9092,kafka-2:9092" => connectors.kafka.brokers = reachables;
    "kafka.topics", "topics to read exposures and metric events from" => connectors.kafka.topics = list;
    "kafka.environment", "the environment that events from Kafka belong to" => connectors.kafka.environment = any;
    "kafka.start", "where to begin in a new topic: earliest or latest" => connectors.kafka.start = kafka::Start::parse;
    "kafka.mapping", "JSON paths of event fields, e.g. user=customer.id,event=name" => connectors.kafka.mapping = kafka::Mapping::parse;
    "kafka.exposure_events", "names of the events that are exposures" => connectors.kafka.exposure_events = list;
    "kafka.metrics", "event names and their metrics, e.g. Order Completed=revenue" => connectors.kafka.metrics = pairs;
    "kafka.dead_letter_topic", "topic for copies of invalid records" => connectors.kafka.dead_letter_topic = any;
    "kafka.publish_topic", "topic for decisions, incidents and audit records" => connectors.kafka.publish_topic = any;
    "kafka.tls", "true connects with TLS" => connectors.kafka.tls = settings::truth;
    "kafka.tls_ca", "PEM file of the brokers' CA, instead of the system's" => connectors.kafka.tls_ca = file;
    "kafka.tls_cert", "PEM file of a client certificate" => connectors.kafka.tls_cert = file;
    "kafka.tls_key", "private key (PEM) for the certificate" => connectors.kafka.tls_key = file;
    "kafka.sasl", "none, plain, scram-sha-256 or scram-sha-512" => connectors.kafka.sasl = kafka::Sasl::parse;
    "kafka.username", "SASL user name" => connectors.kafka.username = any;
    "kafka.password", "SASL password" => connectors.kafka.password = Secret::parse;
    "redis.url", "the feature store, e.g. redis://host:6379; rediss:// for TLS" => connectors.redis.url = Secret::parse;
    "redis.key", "key of a user's hash, e.g. user:{targetingKey}" => connectors.redis.key = any;
    "redis.attributes", "hash fields added to contexts, e.g. plan,spend:number" => connectors.redis.attributes = features::Attribute::parse_list;
    "redis.timeout_ms", "how long an evaluation waits for Redis" => connectors.redis.timeout_ms = whole(1..=1_000);
    "redis.cache_seconds", "how long attributes are cached" => connectors.redis.cache_ttl = seconds(0..=86_400);
    "redis.cache_users", "users in the cache" => connectors.redis.cache_users = whole(0..=10_000_000);
    "warehouse.url", "folder or s3://bucket/prefix for the Parquet export" => connectors.warehouse.url = any;
    "warehouse.endpoint", "URL of an S3-compatible server" => connectors.warehouse.endpoint = any;
    "warehouse.credentials", "keys (AWS_* variables), or role to ask the cloud's metadata service" => connectors.warehouse.credentials = warehouse::Credentials::parse;
    "warehouse.interval_seconds", "longest wait before records are written" => connectors.warehouse.interval = seconds(1..=600);
    "warehouse.buffer_bytes", "unsent records kept during an outage" => connectors.warehouse.buffer_bytes = whole(65_536..=1_073_741_824);
    "limits.connections", "maximum concurrent connections" => limits.connections = whole(1..=1_000_000);
    "limits.connection_idle_seconds", "how long an idle HTTP/1.1 connection stays open; set it above the load balancer's"
        => limits.connection_idle = seconds(10..=86_400);
    "limits.streams_per_connection", "maximum concurrent requests per HTTP/2 connection"
        => limits.streams_per_connection = whole(1..=65_536);
    "limits.header_bytes", "maximum size of a request's headers" => limits.header_bytes = whole(8_192..=1_048_576);
    "limits.request_bytes", "maximum size of a request message" => limits.request_bytes = whole(65_536..=6_291_456);
    "limits.request_bytes_in_flight", "maximum total size of in-flight requests"
        => limits.request_bytes_in_flight = whole(16_777_216..=1_099_511_627_776);
    "limits.request_timeout_seconds", "timeout for unary requests" => limits.request_timeout = seconds(1..=600);
    "limits.exposure_cache", "users per variant cached to deduplicate exposures" => limits.exposure_cache = whole(1..=134_217_728);
    "limits.exposure_queue", "maximum queued automatic exposures" => limits.exposure_queue = whole(512..=16_777_216);
    "limits.writes_per_second", "writes per second per token; bursts can be twice this"
        => limits.writes_per_second = whole(1..=1_000_000);
    "limits.fact_requests_per_second", "event requests per second per token; bursts can be twice this"
        => limits.fact_requests_per_second = whole(1..=1_000_000);
    "console.url", "the address that browsers use, e.g. https://flags.example; needed for OIDC; invitation links start with it" => console.url = any;
    "oidc.issuer", "URL of the OpenID Connect provider for console sign-in" => console.oidc_issuer = any;
    "oidc.client_id", "the console's client id at the OpenID Connect provider" => console.oidc_client_id = any;
    "oidc.client_secret_file", "file with the console's client secret" => console.oidc_client_secret_file = file;
    "oidc.token_file", "file with the admin token that issues users' tokens" => console.oidc_token_file = file;
    // `NodeConfig` is released and can gain no field, so these are stored by name.
    @options
    "metrics_need_token", "false lets programs on the machine read /metrics without a token, if the node listens on loopback" = settings::truth;
    "console.passwords", "whether people sign in with a password; by default, true unless oidc.issuer is set" = settings::truth;
    "console.trusted_proxies", "proxies on other machines whose X-Forwarded-For is believed for the limits on failed sign-ins, \
     e.g. 10.0.0.0/8" = networks;
    "oidc.roles", "who may sign in, e.g. group:sre=edit+operate,*@example.com=view" = any;
    "oidc.email_claims", "claims that may hold the user's address, in order; empty: email" = list;
    "oidc.trust_email", "true accepts an address without email_verified; only if users cannot choose theirs" = settings::truth;
    "oidc.group_claims", "claims whose values group: matches, e.g. roles,cognito:groups; empty: groups" = list;
    "oidc.audiences", "audiences that an ID token may have beside the client id" = list;
    "oidc.scopes", "scopes to request beside openid and email, e.g. profile" = list;
};

fn level(text: &str) -> Result<Option<u32>, String> {
    whole(featureops_state::ROLLING_LEVEL..=featureops_state::FEATURE_LEVEL)(text).map(Some)
}

fn whole<T: FromStr + PartialOrd + fmt::Display>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> {
    move |text| match text.trim().parse() {
        Ok(value) if range.contains(&value) => Ok(value),
        _ => Err(format!(
            "'{}' is not a whole number from {} to {}",
            text.chars().take(40).collect::<String>(),
            range.start(),
            range.end()
        )),
    }
}

fn seconds(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<Duration, String> {
    let read = whole(range);
    move |text| read(text).map(Duration::from_secs)
}

fn folder(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        return Err("is empty; name a folder".to_owned());
    }
    Ok(PathBuf::from(text))
}

fn file(text: &str) -> Result<Option<PathBuf>, String> {
    if text.is_empty() {
        return Err("is empty; name a file".to_owned());
    }
    Ok(Some(PathBuf::from(text)))
}

fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse()
        .map_err(|_| format!("'{text}' is not an address and port, e.g. 127.0.0.1:{PORT}"))
}

fn peer_address(text: &str) -> Result<Option<SocketAddr>, String> {
    if text.is_empty() {
        Ok(None)
    } else {
        address(text).map(Some)
    }
}

/// Whether it is a host and a port.
#[must_use]
pub fn is_reachable(text: &str) -> bool {
    let port = text
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let plain = text.len() <= MAX_ADDRESS_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic());
    plain && port.is_some_and(|(host, port)| !host.is_empty() && !host.contains('/') && port > 0)
}

/// A host and a port, or nothing.
fn reachable(text: &str) -> Result<String, String> {
    if text.is_empty() || is_reachable(text) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "'{}' is not a host and a port, e.g. node-2:7401",
        text.chars().take(80).collect::<String>()
    ))
}

fn reachables(text: &str) -> Result<Vec<String>, String> {
    let entries: Vec<&str> = text
        .split([',', '\n'])
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
        .collect();
    if entries.len() > MAX_MEMBERS {
        return Err(format!(
            "lists {} addresses; the limit is {MAX_MEMBERS}",
            entries.len()
        ));
    }
    entries.into_iter().map(reachable).collect()
}

fn join_token(text: &str) -> Result<JoinToken, String> {
    Ok(match text.trim() {
        "" => JoinToken::None,
        secret if secret.starts_with(PREFIX) => JoinToken::Text(Hidden(secret.to_owned())),
        path => JoinToken::File(PathBuf::from(path)),
    })
}

fn collector(text: &str) -> Result<Option<String>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    if !text.starts_with("http://") && !text.starts_with("https://") {
        return Err(format!("'{text}' does not begin with http:// or https://"));
    }
    Ok(Some(text.to_owned()))
}

fn log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(format!("'{text}' is neither text nor json")),
    }
}

/// Accepts any text, which is validated where it is used.
fn any(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

fn networks(text: &str) -> Result<Vec<IpNet>, String> {
    let network = |entry: &String| {
        let single = || entry.parse::<IpAddr>().map(IpNet::from);
        entry.parse::<IpNet>().or_else(|_| single()).map_err(|_| {
            let shown: String = entry.chars().take(40).collect();
            format!("'{shown}' is neither an IP address nor a network such as 10.0.0.0/8")
        })
    };
    list(text)?.iter().map(network).collect()
}

impl NodeConfig {
    /// The settings for signing in with a password. Their values were checked when they were read.
    pub(crate) fn passwords(&self) -> PasswordSettings {
        let console = &self.console;
        let chosen = settings::truth(console.oidc_option("console.passwords"));
        let url = url::Url::parse(&console.url);
        PasswordSettings {
            are_on: chosen.unwrap_or(console.oidc_issuer.is_empty()),
            trusted_proxies: networks(console.oidc_option("console.trusted_proxies"))
                .unwrap_or_default(),
            origin: url.map_or_else(|_| String::new(), |url| url.origin().ascii_serialization()),
        }
    }

    /// The setting `metrics_need_token`.
    pub(crate) fn metrics_need_token(&self) -> bool {
        settings::truth(self.console.oidc_option("metrics_need_token")) != Ok(false)
    }

    /// Loads the defaults, then a TOML file's text, then `FEATUREOPS_*` variables, then flags as (name in the
    /// file, value).
    ///
    /// `foreign` lists the `FEATUREOPS_*` variables that belong to the command line and not the node.
    ///
    /// # Errors
    /// The first unknown or invalid setting.
    pub fn load(
        file: Option<&str>,
        environment: impl IntoIterator<Item = (String, String)>,
        foreign: &[&str],
        flags: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        if let Some(text) = file {
            config.take_file(text)?;
        }

        // Sorted, so that the same error is always reported first.
        let mut variables: Vec<_> = environment.into_iter().collect();
        variables.sort();
        for (name, value) in variables {
            let Some(rest) = name.strip_prefix(ENVIRONMENT_PREFIX) else {
                continue;
            };
            if foreign.contains(&name.as_str()) {
                continue;
            }
            match KEYS.iter().find(|key| variable_of(key.name) == name) {
                Some(key) => take(&mut config, key, "environment", &name, &value)?,
                None if is_service_link(&name, &value) => {}
                None => {
                    return Err(unknown(
                        "environment",
                        &name,
                        &rest.to_lowercase(),
                        variable_of,
                    ));
                }
            }
        }

        for (name, value) in flags {
            config.set("flag", &name, &value)?;
        }
        Ok(config)
    }

    /// Sets one setting by its name in the file.
    ///
    /// # Errors
    /// The name is unknown or the value is invalid.
    pub fn set(
        &mut self,
        source: &'static str,
        name: &str,
        value: &str,
    ) -> Result<(), ConfigError> {
        match KEYS.iter().find(|key| key.name == name) {
            Some(key) => take(self, key, source, name, value),
            None => Err(unknown(source, name, name, str::to_owned)),
        }
    }

    fn take_file(&mut self, text: &str) -> Result<(), ConfigError> {
        let fault = |message: String| ConfigError {
            source: "file",
            key: String::new(),
            message,
        };

        if text.len() > FILE_BYTES_MAX {
            return Err(fault(format!(
                "has {} bytes, over the limit of {FILE_BYTES_MAX}",
                text.len()
            )));
        }

        let table: toml::Table = text
            .parse()
            .map_err(|error: toml::de::Error| fault(error.message().to_owned()))?;
        for (name, value) in table {
            match value {
                toml::Value::Table(members) => {
                    for (member, value) in members {
                        self.take_value(&format!("{name}.{member}"), &value)?;
                    }
                }
                value => self.take_value(&name, &value)?,
            }
        }

        Ok(())
    }

    fn take_value(&mut self, name: &str, value: &toml::Value) -> Result<(), ConfigError> {
        let text = match value {
            toml::Value::String(text) => text.clone(),
            toml::Value::Integer(number) => number.to_string(),
            toml::Value::Float(number) => number.to_string(),
            toml::Value::Boolean(truth) => truth.to_string(),
            // Of texts: a list, whose entries may hold commas.
            toml::Value::Array(entries) if entries.iter().all(toml::Value::is_str) => entries
                .iter()
                .filter_map(|entry| entry.as_str())
                .map(|entry| format!("{entry}\n"))
                .collect(),
            other => {
                return Err(ConfigError {
                    source: "file",
                    key: name.to_owned(),
                    message: format!(
                        "is a {}; expected a string, a number or a list of strings",
                        other.type_str()
                    ),
                });
            }
        };

        self.set("file", name, &text)
    }
}

fn take(
    config: &mut NodeConfig,
    key: &Key,
    source: &'static str,
    written: &str,
    value: &str,
) -> Result<(), ConfigError> {
    (key.parse)(config, value).map_err(|message| ConfigError {
        source,
        key: written.to_owned(),
        message,
    })
}

fn unknown(
    source: &'static str,
    written: &str,
    compared: &str,
    render: impl Fn(&str) -> String,
) -> ConfigError {
    let names: Vec<(&str, String)> = KEYS
        .iter()
        .map(|key| (key.name, key.name.replace('.', "_")))
        .collect();

    let near = nearest(compared, names.iter().map(|(_, flat)| flat.as_str()));
    let near = near.and_then(|near| names.iter().find(|(_, flat)| flat == near));
    let message = match near {
        Some((name, _)) => format!("is not known; did you mean '{}'?", render(name)),
        None => {
            let known: Vec<String> = names.iter().map(|(name, _)| render(name)).collect();
            format!("is not known; available: {}", known.join(", "))
        }
    };

    ConfigError {
        source,
        key: written.chars().take(80).collect(),
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn none() -> Vec<(String, String)> {
        Vec::new()
    }

    #[test]
    fn a_flag_wins_over_the_environment_and_that_over_the_file() {
        let file = "listen = '127.0.0.1:1'\ndrain_timeout_seconds = 3\n[limits]\nconnections = 7";
        let environment = vec![
            ("FEATUREOPS_LISTEN".to_owned(), "127.0.0.1:2".to_owned()),
            ("FEATUREOPS_LIMITS_CONNECTIONS".to_owned(), "8".to_owned()),
            ("PATH".to_owned(), "/bin".to_owned()),
        ];
        let flags = vec![("listen".to_owned(), "127.0.0.1:3".to_owned())];
        let config = NodeConfig::load(Some(file), environment, &[], flags).unwrap();
        assert_eq!(config.listen.port(), 3);
        assert_eq!(config.limits.connections, 8);
        assert_eq!(config.drain_timeout, Duration::from_secs(3));
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_nearest_known_one() {
        let error = NodeConfig::load(Some("lisen = 'x'"), none(), &[], none()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "file setting 'lisen': is not known; did you mean 'listen'?"
        );
        let far = NodeConfig::load(Some("zzz = 'x'"), none(), &[], none()).unwrap_err();
        assert!(
            far.message.starts_with("is not known; available: data, "),
            "{far}"
        );
        let variable = vec![("FEATUREOPS_OTLP_ENDPONT".to_owned(), "x".to_owned())];
        let error = NodeConfig::load(None, variable.clone(), &[], none()).unwrap_err();
        assert!(
            error.message.contains("FEATUREOPS_OTLP_ENDPOINT"),
            "{error}"
        );
        assert!(NodeConfig::load(None, variable, &["FEATUREOPS_OTLP_ENDPONT"], none()).is_ok());
    }

    #[test]
    fn a_value_out_of_bounds_names_the_bounds() {
        let error =
            NodeConfig::load(Some("limits.connections = 0"), none(), &[], none()).unwrap_err();
        assert!(error.message.contains("from 1 to 1000000"), "{error}");
    }

    #[test]
    fn a_collector_is_named_by_http() {
        let load = |text: &str| {
            NodeConfig::load(
                Some(&format!("otlp_endpoint = '{text}'")),
                none(),
                &[],
                none(),
            )
            .map(|config| config.otlp_endpoint)
            .map_err(|error| error.message)
        };
        assert_eq!(
            load("http://127.0.0.1:4317"),
            Ok(Some("http://127.0.0.1:4317".to_owned()))
        );
        assert_eq!(load(""), Ok(None));
        assert!(load("https://collector:4317").is_ok());
        assert!(load("collector:4317").unwrap_err().contains("http://"));
    }
}
