//! Redis as a feature store: one hash per user, read through a cache and within a deadline.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use featureops_values::json;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::Result;
use crate::redis_connection::Connection;
use crate::settings::{Secret, choice, list};

const PLACEHOLDER: &str = "{targetingKey}";
const MAX_IN_FLIGHT: usize = 1_024;
/// Small, so that an evaluation's lookup never queues behind many others.
const PREFETCH_IN_FLIGHT: usize = 64;
const MAX_VALUE_BYTES: usize = 1_024;
/// A reply that misses the evaluation's deadline but arrives within this time still fills the cache.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    String,
    Number,
    Boolean,
    Json,
}

/// A hash field that becomes a context attribute of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attribute {
    name: String,
    kind: Type,
}

impl Attribute {
    /// Parses a list such as `plan,spend:number`.
    pub fn parse_list(text: &str) -> Result<Vec<Self>> {
        let types = [
            ("string", Type::String),
            ("number", Type::Number),
            ("boolean", Type::Boolean),
            ("json", Type::Json),
        ];

        let parse = |entry: &String| {
            let (name, kind) = entry.rsplit_once(':').unwrap_or((entry, "string"));
            if name.is_empty() || name.contains('.') {
                return Err(format!(
                    "'{entry}' needs a name without dots; use the type json for nested values"
                ));
            }

            Ok(Self {
                name: name.to_owned(),
                kind: choice(kind, &types)?,
            })
        };

        list(text)?.iter().map(parse).collect()
    }

    fn decode(&self, bytes: &[u8]) -> Option<Value> {
        let text = String::from_utf8_lossy(bytes);
        if text.len() > MAX_VALUE_BYTES {
            return None;
        }

        // As in a caller's context, a long id becomes text so that it keeps its digits.
        let as_json = || json::read(bytes, |stored| serde_json::from_slice::<Value>(stored)).ok();
        match self.kind {
            Type::String => Some(text.into_owned().into()),
            Type::Number => {
                let number = serde_json::Number::from_f64(text.trim().parse().ok()?)?;
                let long_id = as_json().filter(Value::is_string);
                Some(long_id.unwrap_or(Value::Number(number)))
            }
            Type::Boolean => choice(
                &text,
                &[("true", true), ("1", true), ("false", false), ("0", false)],
            )
            .ok()
            .map(Value::Bool),
            Type::Json => as_json(),
        }
    }
}

/// The `redis.*` settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub url: Secret,
    pub key: String,
    pub attributes: Vec<Attribute>,
    pub timeout_ms: u64,
    pub cache_ttl: Duration,
    pub cache_users: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            url: Secret::default(),
            key: format!("user:{PLACEHOLDER}"),
            attributes: Vec::new(),
            timeout_ms: 5,
            cache_ttl: Duration::from_secs(30),
            cache_users: 100_000,
        }
    }
}

/// A user's attributes by name.
pub type Features = Arc<[(String, Value)]>;

/// The result of a lookup.
pub enum Lookup {
    /// Empty for a user whom Redis does not know.
    Fresh(Features),
    /// Redis did not answer in time, and an expired cache entry stands in.
    Stale(Features),
    Unavailable,
}

/// Evicts in insertion order.
#[derive(Default)]
struct Cache {
    entries: HashMap<Arc<str>, (Instant, Features)>,
    order: VecDeque<Arc<str>>,
}

impl Cache {
    fn insert(&mut self, user: Arc<str>, features: Features, capacity: usize) {
        if self
            .entries
            .insert(Arc::clone(&user), (Instant::now(), features))
            .is_none()
        {
            self.order.push_back(user);
        }
        if self.order.len() > capacity
            && let Some(oldest) = self.order.pop_front()
        {
            self.entries.remove(&oldest);
        }
    }
}

/// What the store reports about itself.
pub struct Status {
    pub address: String,
    pub connected: bool,
    pub lookups: u64,
    pub failed: u64,
    /// The message and its age.
    pub last_error: Option<(String, Duration)>,
}

pub struct FeatureStore {
    settings: Settings,
    client: redis::Client,
    /// `None` while Redis is down, so that evaluations do not wait for it.
    connection: Mutex<Option<Connection>>,
    /// False also while only some shards of a cluster answer.
    is_healthy: AtomicBool,
    cache: Mutex<Cache>,
    in_flight: Arc<Semaphore>,
    lookups: AtomicU64,
    failed: AtomicU64,
    unenrolled: AtomicU64,
    last_error: Mutex<Option<(String, Instant)>>,
}

impl FeatureStore {
    /// `None` if Redis is not configured. Does not connect.
    pub fn new(settings: &Settings) -> Result<Option<Arc<Self>>> {
        match (settings.url.0.is_empty(), settings.attributes.is_empty()) {
            (true, true) => return Ok(None),
            (false, false) => {}
            _ => return Err("set redis.url and redis.attributes together".to_owned()),
        }

        if !settings.key.contains(PLACEHOLDER) {
            return Err(format!("redis.key must contain {PLACEHOLDER}"));
        }
        crate::install_tls_provider();
        let client = redis::Client::open(settings.url.0.as_str()).map_err(
            |_| "redis.url must have the form redis[s]://[user:password@]host[:port][/database]",
        )?;
        Ok(Some(Arc::new(Self {
            settings: settings.clone(),
            client,
            connection: Mutex::default(),
            is_healthy: AtomicBool::new(false),
            cache: Mutex::default(),
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
            lookups: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            unenrolled: AtomicU64::new(0),
            last_error: Mutex::default(),
        })))
    }

    pub fn provides(&self, attribute: &str) -> bool {
        self.settings
            .attributes
            .iter()
            .any(|declared| declared.name == attribute)
    }

    /// The names of the attributes that it provides.
    pub fn attribute_names(&self) -> impl Iterator<Item = &str> {
        let declared = self.settings.attributes.iter();
        declared.map(|attribute| attribute.name.as_str())
    }

    /// Counts the evaluations that left a user out of an experiment, because a rule's attributes were unavailable.
    pub const fn unenrolled(&self) -> &AtomicU64 {
        &self.unenrolled
    }

    /// Tries a read, connecting first if necessary. Call it regularly.
    pub fn check_connection(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let current = self.connection.lock().clone();
            let read = |user: &str| self.command(user);
            let opened = match current {
                Some(connection) => Ok(connection),
                None => Connection::open(&self.client, REPLY_TIMEOUT, &read).await,
            };

            let (connection, error) = match opened {
                Ok(connection) => {
                    let (error, is_usable) = connection.probe(&read).await;
                    (
                        is_usable.then_some(connection),
                        error.map(|error| format!("cannot read from Redis: {error}")),
                    )
                }
                Err(error) => (None, Some(error)),
            };

            self.is_healthy.store(error.is_none(), Ordering::Relaxed);
            *self.connection.lock() = connection;
            error.into_iter().for_each(|error| self.report(error));
        })
    }

    fn command(&self, user: &str) -> redis::Cmd {
        let mut command = redis::cmd("HMGET");
        command.arg(self.settings.key.replace(PLACEHOLDER, user));
        for attribute in &self.settings.attributes {
            command.arg(&attribute.name);
        }
        command
    }

    /// Never waits longer than the configured deadline.
    pub fn lookup<'a>(self: &'a Arc<Self>, user: &'a str) -> BoxFuture<'a, Lookup> {
        Box::pin(async move {
            self.lookups.fetch_add(1, Ordering::Relaxed);
            let cached = self.cache.lock().entries.get(user).cloned();
            if let Some((read_at, features)) = &cached
                && read_at.elapsed() < self.settings.cache_ttl
            {
                return Lookup::Fresh(Arc::clone(features));
            }
            if let Some(features) = self.fetch_in_time(user).await {
                return Lookup::Fresh(features);
            }
            self.failed.fetch_add(1, Ordering::Relaxed);
            cached.map_or(Lookup::Unavailable, |(_, features)| Lookup::Stale(features))
        })
    }

    /// Refreshes the cache for background work. Gives up after a second.
    pub fn prefetch<'a>(&'a self, users: &'a [&'a str]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(connection) = self.connection.lock().clone() else {
                return;
            };
            let deadline = Instant::now() + REPLY_TIMEOUT;
            for chunk in users.chunks(PREFETCH_IN_FLIGHT) {
                let mut fetches = Vec::new();
                for &user in chunk {
                    let age = self
                        .cache
                        .lock()
                        .entries
                        .get(user)
                        .map(|(read_at, _)| read_at.elapsed());

                    if age.is_none_or(|age| age >= self.settings.cache_ttl) {
                        fetches.push(self.fetch(connection.clone(), Arc::from(user)));
                    }
                }

                if tokio::time::timeout_at(deadline, join_all(fetches))
                    .await
                    .is_err()
                {
                    break;
                }
            }
        })
    }

    /// The user's cached attributes, however old.
    pub fn cached(&self, user: &str) -> Option<Features> {
        self.cache
            .lock()
            .entries
            .get(user)
            .map(|(_, features)| Arc::clone(features))
    }

    async fn fetch_in_time(self: &Arc<Self>, user: &str) -> Option<Features> {
        let connection = self.connection.lock().clone()?;
        let permit = Arc::clone(&self.in_flight).try_acquire_owned().ok()?;
        let store = Arc::clone(self);
        let user = Arc::from(user);
        let fetch = tokio::spawn(async move {
            let _permit = permit;
            store
                .fetch(connection, user)
                .await
                .map_err(|error| store.report(format!("lookup failed: {error}")))
                .ok()
        });
        let timeout_ms = self.settings.timeout_ms;
        let result = tokio::time::timeout(Duration::from_millis(timeout_ms), fetch).await;
        result
            .map_err(|_| self.report(format!("a lookup took more than {timeout_ms} ms")))
            .ok()?
            .ok()?
    }

    async fn fetch(
        &self,
        mut connection: Connection,
        user: Arc<str>,
    ) -> redis::RedisResult<Features> {
        let values: Vec<Option<Vec<u8>>> = connection.query(&self.command(&user)).await?;
        let mut features = Vec::new();
        for (attribute, bytes) in self.settings.attributes.iter().zip(values) {
            let (name, Some(bytes)) = (&attribute.name, bytes) else {
                continue;
            };
            match attribute.decode(&bytes) {
                Some(value) => features.push((name.clone(), value)),
                None => self.report(format!(
                    "ignored a value of {name} with the wrong type or over {MAX_VALUE_BYTES} bytes"
                )),
            }
        }

        let features = Features::from(features);
        self.cache
            .lock()
            .insert(user, Arc::clone(&features), self.settings.cache_users);
        Ok(features)
    }

    fn report(&self, error: String) {
        *self.last_error.lock() = Some((error, Instant::now()));
    }

    pub fn status(&self) -> Status {
        let connected = self.is_healthy.load(Ordering::Relaxed);
        Status {
            address: self.client.get_connection_info().addr().to_string(),
            connected,
            lookups: self.lookups.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
            last_error: self
                .last_error
                .lock()
                .clone()
                .map(|(error, time)| (error, time.elapsed())),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_take_their_declared_type() {
        for (declaration, stored, expected) in [
            ("zip", "007", Some(json!("007"))),
            ("zip", &"7".repeat(MAX_VALUE_BYTES + 1), None),
            ("spend:number", "12.5", Some(json!(12.5))),
            ("spend:number", "NaN", None),
            (
                "id:number",
                "9007199254740993",
                Some(json!("9007199254740993")),
            ),
            (
                "ids:json",
                "[9007199254740993]",
                Some(json!(["9007199254740993"])),
            ),
            ("vip:boolean", "True", Some(json!(true))),
            ("tags:json", "[1]", Some(json!([1]))),
            ("tags:json", "[1,NaN]", Some(json!([1, null]))),
        ] {
            assert_eq!(
                Attribute::parse_list(declaration).unwrap()[0].decode(stored.as_bytes()),
                expected
            );
        }
        assert!(
            Attribute::parse_list("spend:float")
                .unwrap_err()
                .contains("number")
        );
    }

    #[test]
    fn the_cache_is_bounded() {
        let mut cache = Cache::default();
        for user in ["a", "b", "b", "c"] {
            cache.insert(user.into(), Features::default(), 2);
        }
        assert_eq!((cache.entries.len(), cache.order.len()), (2, 2));
        assert!(!cache.entries.contains_key("a"));
    }
}
