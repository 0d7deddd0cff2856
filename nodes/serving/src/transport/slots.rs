//! Places for connections.
//!
//! ```text
//!   a newcomer ── a free place? ── one that has been idle for long enough makes room ── a spare place, for a moment ── waits
//! ```
//!
//! The spare places are for probes and for people at a command line: clients that hold all others with their streams must not make a
//! healthy node look dead. So no stream may stay there but a backup's.

use std::sync::{Arc, Weak};
use std::time::Duration;

use featureops_core::limits::SPARE_PLACES;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::transport::budget::Connection;

/// So long a connection has one of them before it is asked to leave.
pub const SPARE_TIME: Duration = Duration::from_secs(2);
/// Time for an idle connection to make room, before a newcomer gets a spare place.
const MAKE_ROOM: Duration = Duration::from_millis(250);
/// While there is no place at all, this often one is looked for.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// How often it is said that all places are taken.
const SAY_AGAIN: Duration = Duration::from_secs(60);

/// A connection's place, until it is dropped.
pub struct Place {
    /// It is one of those that are had for a moment only.
    pub is_spare: bool,
    _held: OwnedSemaphorePermit,
}

/// All places.
pub struct Places {
    bound: usize,
    free: Arc<Semaphore>,
    spare: Arc<Semaphore>,
    /// From when on a connection without a request may have to leave.
    idle: Duration,
    said: Option<Instant>,
}

impl Places {
    /// So many, and the spare ones.
    pub fn new(bound: usize, idle: Duration) -> Self {
        let (free, spare) = (Arc::new(Semaphore::new(bound)), Arc::new(Semaphore::new(SPARE_PLACES)));
        Self { bound, free, spare, idle, said: None }
    }

    /// A place for one more connection beside those that are `seated`. `None`: there are none any more.
    pub async fn take(&mut self, seated: &[Weak<Connection>]) -> Option<Place> {
        loop {
            if let Ok(held) = Arc::clone(&self.free).try_acquire_owned() {
                return Some(Place { is_spare: false, _held: held });
            }
            if self.makes_room(seated)
                && let Ok(held) = timeout(MAKE_ROOM, Arc::clone(&self.free).acquire_owned()).await
            {
                return Some(Place { is_spare: false, _held: held.ok()? });
            }
            self.say();
            tokio::select! {
                biased;
                held = Arc::clone(&self.free).acquire_owned() => {
                    return Some(Place { is_spare: false, _held: held.ok()? });
                }
                held = Arc::clone(&self.spare).acquire_owned() => {
                    return Some(Place { is_spare: true, _held: held.ok()? });
                }
                () = sleep(LOOK_AGAIN) => {}
            }
        }
    }

    /// Asks the connection that has been idle longest to leave, if it has been for long enough.
    fn makes_room(&self, seated: &[Weak<Connection>]) -> bool {
        let idlest = seated
            .iter()
            .filter_map(Weak::upgrade)
            .filter_map(|connection| Some((connection.idle_since()?, connection)))
            .min_by_key(|(since, _)| *since)
            .filter(|(since, _)| since.elapsed() >= self.idle);
        idlest.is_some_and(|(_, connection)| {
            connection.ask_to_leave();
            true
        })
    }

    fn say(&mut self) {
        if self.said.is_none_or(|said| said.elapsed() >= SAY_AGAIN) {
            self.said = Some(Instant::now());
            tracing::warn!(
                connections = self.bound,
                "connection limit reached: new clients wait or get short-lived connections without \
                 streams; raise limits.connections, or add a node"
            );
        }
    }
}
