//! Keeps web pages from taking the connections that services need.
//!
//! Pages share half of `limits.connections`. Beyond it a page is still answered, and its connection is then
//! closed. OFREP's event stream ends at once and names a time to come back, so that the page polls.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{Request, header};
use featureops_core::paths::{OFREP_EVENTS, STREAM_BACKUP, is_console, streams};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::transport::budget::Connection;

/// How often clients found no room, and when last.
#[derive(Default)]
pub struct Shortage {
    count: AtomicU64,
    last: Mutex<Option<Instant>>,
}

impl Shortage {
    pub(crate) fn note(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        *self.last.lock() = Some(Instant::now());
    }

    /// Since the node's start.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether it happened within this time.
    pub fn is_within(&self, span: Duration) -> bool {
        self.last.lock().is_some_and(|last| last.elapsed() < span)
    }
}

/// Who holds a node's connections, and who found none.
#[derive(Default)]
#[non_exhaustive]
pub struct Crowd {
    pages: AtomicUsize,
    /// Connections that got only a spare slot.
    pub full: Shortage,
    /// Streams of pages that were not kept open.
    pub page_streams: Shortage,
}

impl Crowd {
    /// Connections that pages hold now.
    pub fn pages(&self) -> usize {
        self.pages.load(Ordering::Relaxed)
    }

    pub(super) fn enter(&self, most: usize) -> bool {
        let one_more = |pages: usize| (pages < most).then_some(pages + 1);
        self.pages
            .try_update(Ordering::Relaxed, Ordering::Relaxed, one_more)
            .is_ok()
    }

    pub(super) fn leave(&self) {
        self.pages.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Marks a page's request whose connection closes after the answer.
#[derive(Clone, Copy)]
pub(crate) struct Unseated;

/// Counts a page's connection against the pages' share of `connections`, or asks it to leave.
pub(super) fn seat<B>(connection: &Connection, connections: usize, request: &mut Request<B>) {
    let path = request.uri().path();
    // An event source sends no origin to its own site.
    let is_page = path == OFREP_EVENTS
        || (request.headers().contains_key(header::ORIGIN) && !is_console(path));
    if !is_page {
        return;
    }
    // Idle connections leave room for streams.
    let is_stream = streams(path);
    if connection.seat_page(connections.div_ceil(if is_stream { 2 } else { 4 })) {
        return;
    }
    if is_stream {
        connection.crowd().page_streams.note();
    }
    connection.ask_to_leave();
    request.extensions_mut().insert(Unseated);
}

/// Whether the request is a stream that its connection may not hold.
pub(super) fn has_no_place<B>(connection: &Connection, request: &Request<B>) -> bool {
    let path = request.uri().path();
    let is_unseated = || path != OFREP_EVENTS && request.extensions().get::<Unseated>().is_some();
    streams(path) && path != STREAM_BACKUP && (connection.is_spare() || is_unseated())
}
