//! Long-lived HTTP/2 channels over the environment's transport, which reconnect with backoff.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use featureops_proto::internal::backoff::Backoff;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::Service;

use crate::environment::{BoxFuture, BoxStream, Clock, Transport};

/// The waits after failed connection attempts.
const RECONNECT: Backoff = Backoff::from_millis(25, 400);
/// The keepalive interval and timeout of an idle link, in milliseconds.
const PING_MS: u64 = 1_000;
/// Maximum cached links. Only wrong addresses can exceed the cluster's size.
const LINKS_MAX: usize = 512;
/// Bytes in flight on one stream and on one link.
const WINDOW_BYTES: (u32, u32) = (4 << 20, 16 << 20);

/// What a link is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    /// Votes, heartbeats and barriers, which must not queue behind large messages.
    Prompt,
    /// Entries, snapshots, proposals.
    Bulk,
}

/// The links of one node.
pub(super) struct Links {
    transport: Arc<dyn Transport>,
    clock: Arc<dyn Clock>,
    /// Longest time to connect.
    connect: Duration,
    channels: Mutex<BTreeMap<(String, Use), Channel>>,
}

/// When the next attempt to connect is made, at the earliest.
#[derive(Default)]
struct Retry {
    /// Absent until an attempt fails.
    backoff: Option<Backoff>,
    not_before_ms: u64,
    /// Why the last one failed.
    why: String,
}

impl Links {
    pub(super) fn new(
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
        connect: Duration,
    ) -> Self {
        Self {
            transport,
            clock,
            connect,
            channels: Mutex::default(),
        }
    }

    pub(super) fn channel(&self, address: &str, what: Use) -> Channel {
        let mut channels = self.channels.lock();
        let name = (address.to_owned(), what);
        if let Some(channel) = channels.get(&name) {
            return channel.clone();
        }
        if channels.len() >= LINKS_MAX {
            channels.clear();
        }
        let channel = self.open(address);
        channels.insert(name, channel.clone());
        channel
    }

    pub(super) fn close(&self) {
        self.channels.lock().clear();
    }

    /// A dedicated channel, which closes with its last client.
    pub(super) fn open(&self, address: &str) -> Channel {
        let connector = Connector {
            transport: Arc::clone(&self.transport),
            clock: Arc::clone(&self.clock),
            connect: self.connect,
            address: address.to_owned(),
            retry: Arc::default(),
        };
        // The URI only selects HTTP; the connector knows the address.
        Endpoint::from_static("http://peer")
            .http2_keep_alive_interval(Duration::from_millis(PING_MS))
            .keep_alive_timeout(Duration::from_millis(PING_MS))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES.0)
            .initial_connection_window_size(WINDOW_BYTES.1)
            .connect_with_connector_lazy(connector)
    }
}

/// There is no connection: nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotConnected(String);

/// Whether a call failed before anything of it was sent.
pub(crate) fn was_not_sent(status: &tonic::Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source())
        .any(|error| error.is::<NotConnected>())
}

struct Connector {
    transport: Arc<dyn Transport>,
    clock: Arc<dyn Clock>,
    connect: Duration,
    address: String,
    retry: Arc<Mutex<Retry>>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<BoxStream>;
    type Error = NotConnected;
    type Future = BoxFuture<'static, Result<Self::Response, NotConnected>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), NotConnected>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let address = self.address.clone();
        let retry = Arc::clone(&self.retry);
        let clock = Arc::clone(&self.clock);
        let transport = Arc::clone(&self.transport);
        let within = self.connect;
        Box::pin(async move {
            {
                // Repeat the same error, because alternating errors would each be logged as new.
                let retry = retry.lock();
                if clock.monotonic_ms() < retry.not_before_ms {
                    return Err(NotConnected(retry.why.clone()));
                }
            }

            let connected = loop {
                let began_ms = clock.monotonic_ms();
                let connect = transport.connect(address.clone());
                let connected = tokio::time::timeout(within, connect).await;
                let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));

                // A cancelled call leaves its attempt to the next caller, possibly much later. Such an old
                // failure is ignored.
                let took = Duration::from_millis(clock.monotonic_ms().saturating_sub(began_ms));
                if connected.is_ok() || took <= 2 * within {
                    break connected;
                }
            };

            let mut retry = retry.lock();
            match connected {
                Ok(stream) => {
                    *retry = Retry::default();
                    Ok(TokioIo::new(stream))
                }
                Err(error) => {
                    let wait = retry.backoff.get_or_insert(RECONNECT).next_wait();
                    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
                    retry.not_before_ms = clock.monotonic_ms().saturating_add(wait_ms);
                    retry.why = error.to_string();
                    Err(NotConnected(retry.why.clone()))
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::environment::Listener;

    /// A manual clock, and a transport that refuses the first connection.
    #[derive(Default)]
    struct Lab {
        now_ms: AtomicU64,
        tried: AtomicU64,
    }

    impl Clock for Lab {
        fn unix_ms(&self) -> i64 {
            0
        }

        fn monotonic_ms(&self) -> u64 {
            self.now_ms.load(Ordering::Relaxed)
        }
    }

    impl Transport for Lab {
        fn listen(&self, _: std::net::SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn connect(&self, _: String) -> BoxFuture<'_, io::Result<BoxStream>> {
            let is_first = self.tried.fetch_add(1, Ordering::Relaxed) == 0;
            Box::pin(async move {
                tokio::task::yield_now().await;
                if is_first {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                Ok(Box::new(tokio::io::duplex(64).0) as BoxStream)
            })
        }
    }

    #[tokio::test]
    async fn an_abandoned_connection_failure_is_not_reported_to_the_next_caller() {
        for (later_ms, connects) in [(10, false), (12_000, true)] {
            let lab = Arc::new(Lab::default());
            let mut connector = Connector {
                transport: Arc::clone(&lab) as Arc<dyn Transport>,
                clock: Arc::clone(&lab) as Arc<dyn Clock>,
                connect: Duration::from_secs(1),
                address: "node-2:7401".to_owned(),
                retry: Arc::default(),
            };
            let mut attempt = connector.call(Uri::from_static("http://peer"));
            let mut alone = Context::from_waker(std::task::Waker::noop());
            assert!(attempt.as_mut().poll(&mut alone).is_pending());
            lab.now_ms.store(later_ms, Ordering::Relaxed);
            assert_eq!(attempt.await.is_ok(), connects);
        }
    }
}
