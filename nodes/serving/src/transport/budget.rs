//! The memory budget for requests.
//!
//! ```text
//!   Budget ── all requests ──────────────── max
//!     ├─ events and imports together ────── three quarters, leaving room for evaluation and administration
//!     └─ Connection ── all its requests ─── one half, so that no client takes it all
//!          └─ Account ── one request: its received bytes (see `meter`) and unsent response bytes (`outgoing`)
//! ```
//!
//! A per-message limit is not enough, because connections times streams times 4 MiB exceeds any machine's
//! memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};

use featureops_core::refusal::Failure;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::transport::pages::Crowd;

/// The limit and current usage, in bytes.
pub struct Budget {
    max: usize,
    held: AtomicUsize,
    /// The usage of events and imports.
    bulk: AtomicUsize,
    crowd: Crowd,
}

/// The bound that a request ran into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    /// That of all requests, in bytes.
    All(usize),
    /// That of events and imports.
    Bulk(usize),
    /// That of one connection.
    Connection(usize),
}

impl From<Full> for tonic::Status {
    fn from(full: Full) -> Self {
        let (whose, max) = match full {
            Full::All(max) => ("requests", max),
            Full::Bulk(max) => ("events and imports", max),
            Full::Connection(max) => ("one connection's requests", max),
        };
        Failure::Overloaded(format!(
            "bytes of {whose} in flight are at their limit of {max}"
        ))
        .into()
    }
}

impl Budget {
    /// A budget of `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            held: AtomicUsize::new(0),
            bulk: AtomicUsize::new(0),
            crowd: Crowd::default(),
        })
    }

    #[must_use]
    pub const fn crowd(&self) -> &Crowd {
        &self.crowd
    }

    /// Bytes that are held now.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }
}

/// One connection's part in the budget.
pub struct Connection {
    budget: Arc<Budget>,
    held: AtomicUsize,
    /// The most recent request, until its stream's task starts.
    called: Mutex<Option<Arc<Account>>>,
    /// Response pieces held by the HTTP layer, by the epoch of their last progress.
    pieces: [AtomicUsize; EPOCHS],
    epoch: AtomicUsize,
    /// Requests whose response is not fully sent.
    open: AtomicUsize,
    /// Those whose response is useless unless complete.
    kept: AtomicUsize,
    idle_since: Mutex<Instant>,
    /// It has a temporary spare slot.
    spare: AtomicBool,
    /// It was asked to make room.
    asked: AtomicBool,
    leave: Notify,
    /// It counts against the share of web pages.
    page: AtomicBool,
    /// 0, or one more than the checks that an incomplete HTTP/1.1 request head has seen.
    heading: AtomicU8,
}

impl Drop for Connection {
    fn drop(&mut self) {
        if *self.page.get_mut() {
            self.budget.crowd.leave();
        }
    }
}

/// Tracked epochs: the current one, two in which progress is still allowed, and one that is too old.
const EPOCHS: usize = 4;

impl Connection {
    /// A connection that holds nothing yet.
    #[must_use]
    pub fn new(budget: &Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            budget: Arc::clone(budget),
            held: AtomicUsize::new(0),
            called: Mutex::new(None),
            pieces: std::array::from_fn(|_| AtomicUsize::new(0)),
            epoch: AtomicUsize::new(0),
            open: AtomicUsize::new(0),
            kept: AtomicUsize::new(0),
            idle_since: Mutex::new(Instant::now()),
            spare: AtomicBool::new(false),
            asked: AtomicBool::new(false),
            leave: Notify::new(),
            page: AtomicBool::new(false),
            heading: AtomicU8::new(0),
        })
    }

    pub(crate) fn crowd(&self) -> &Crowd {
        &self.budget.crowd
    }

    /// Counts it as a web page's, unless pages hold `most` other connections.
    pub(crate) fn seat_page(&self, most: usize) -> bool {
        if self.page.load(Ordering::Relaxed) {
            return true;
        }
        let has_room = self.crowd().enter(most);
        // Two streams of one connection may get here at once.
        if has_room && self.page.swap(true, Ordering::Relaxed) {
            self.crowd().leave();
        }
        has_room
    }

    /// HTTP/1.1 bytes arrived. Between requests they belong to the next one's head.
    pub(crate) fn heard(&self) {
        if !self.is_busy() {
            self.heading.fetch_max(1, Ordering::Relaxed);
        }
    }

    /// Counts one check, and returns how many the incomplete request head has seen; 0 without one.
    pub(crate) fn check_head(&self) -> u8 {
        let older = |checks: u8| (checks > 0).then_some(checks.saturating_add(1));
        self.heading
            .try_update(Ordering::Relaxed, Ordering::Relaxed, older)
            .unwrap_or(0)
    }

    /// When it became idle; `None` while it is busy or after it was asked to leave.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let is_idle = self.open.load(Ordering::Relaxed) == 0 && !self.asked.load(Ordering::Relaxed);
        is_idle.then(|| *self.idle_since.lock())
    }

    /// Marks it as having a spare slot.
    pub(crate) fn set_spare(&self) {
        self.spare.store(true, Ordering::Relaxed);
    }

    /// Whether it has a spare slot, where streams are not allowed.
    pub(crate) fn is_spare(&self) -> bool {
        self.spare.load(Ordering::Relaxed)
    }

    /// Whether it has a request that is not answered.
    pub(crate) fn is_busy(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    /// Whether it is sending a response that is useless unless complete.
    pub(crate) fn keeps(&self) -> bool {
        self.kept.load(Ordering::Relaxed) > 0
    }

    /// Asks it to make room for another.
    pub(crate) fn ask_to_leave(&self) {
        self.asked.store(true, Ordering::Relaxed);
        self.leave.notify_one();
    }

    /// Waits until it is asked.
    pub(crate) async fn asked_to_leave(&self) {
        self.leave.notified().await;
    }

    /// Registers a request whose stream task starts next. Only HTTP/2 has such tasks; an untaken request
    /// would be held forever.
    pub(crate) fn call(&self, account: Arc<Account>) {
        *self.called.lock() = Some(account);
    }

    /// The request that was called last.
    pub(crate) fn called(&self) -> Option<Arc<Account>> {
        self.called.lock().take()
    }

    /// Starts the next epoch. Returns true if a response piece has made no progress for more than two full
    /// epochs.
    pub(crate) fn tick(&self) -> bool {
        let epoch = self.epoch.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        self.pieces_of(epoch.wrapping_add(1))
            .is_some_and(|oldest| oldest.load(Ordering::Relaxed) > 0)
    }

    fn pieces_of(&self, epoch: usize) -> Option<&AtomicUsize> {
        self.pieces.get(epoch % EPOCHS)
    }

    /// A piece was handed over; its epoch.
    pub(crate) fn piece_taken(&self) -> usize {
        let epoch = self.epoch.load(Ordering::Relaxed);
        if let Some(pieces) = self.pieces_of(epoch) {
            pieces.fetch_add(1, Ordering::Relaxed);
        }
        epoch
    }

    /// A part of it was sent; its new epoch.
    pub(crate) fn piece_moved(&self, epoch: usize) -> usize {
        self.piece_gone(epoch);
        self.piece_taken()
    }

    /// All of it was sent.
    pub(crate) fn piece_gone(&self, epoch: usize) {
        if let Some(pieces) = self.pieces_of(epoch) {
            pieces.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Takes all of these bytes or none.
    fn take(&self, bytes: usize, bulk: bool) -> Result<(), Full> {
        let Budget {
            max,
            held,
            bulk: all_bulk,
            ..
        } = self.budget.as_ref();

        let half = *max / 2;
        let most = *max / 4 * 3;
        if !add(held, bytes, *max) {
            return Err(Full::All(*max));
        }
        if !add(&self.held, bytes, half) {
            held.fetch_sub(bytes, Ordering::Relaxed);
            return Err(Full::Connection(half));
        }

        if bulk && !add(all_bulk, bytes, most) {
            self.give(bytes, false);
            return Err(Full::Bulk(most));
        }

        Ok(())
    }

    fn give(&self, bytes: usize, bulk: bool) {
        self.budget.held.fetch_sub(bytes, Ordering::Relaxed);
        self.held.fetch_sub(bytes, Ordering::Relaxed);
        if bulk {
            self.budget.bulk.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// Adds only what stays within the bound.
fn add(counter: &AtomicUsize, bytes: usize, max: usize) -> bool {
    let fits = counter
        .fetch_add(bytes, Ordering::Relaxed)
        .saturating_add(bytes)
        <= max;
    if !fits {
        counter.fetch_sub(bytes, Ordering::Relaxed);
    }
    fits
}

/// The holders of a request's bytes: its body and its handler.
const HANDS: u8 = 2;

/// One request's account. All of it is given back at the latest when it is dropped.
pub struct Account {
    connection: Arc<Connection>,
    bulk: bool,
    /// Bytes of the request. Written by one reader of one body.
    came: AtomicUsize,
    hands: AtomicU8,
    /// Bytes of the answer that were produced and not yet sent.
    owed: AtomicUsize,
    /// How often bytes of it were sent.
    moves: AtomicUsize,
    /// Its response is useless unless complete.
    kept: AtomicBool,
    /// The request usually completes without waiting.
    brief: AtomicBool,
}

impl Account {
    /// An empty account. `bulk` is for events and imports.
    #[must_use]
    pub fn open(connection: &Arc<Connection>, bulk: bool) -> Arc<Self> {
        connection.open.fetch_add(1, Ordering::Relaxed);
        connection.heading.store(0, Ordering::Relaxed);
        Arc::new(Self {
            connection: Arc::clone(connection),
            bulk,
            came: AtomicUsize::new(0),
            hands: AtomicU8::new(HANDS),
            owed: AtomicUsize::new(0),
            moves: AtomicUsize::new(0),
            kept: AtomicBool::new(false),
            brief: AtomicBool::new(false),
        })
    }

    /// Marks its response as useless unless complete, so that an operator's drain does not close its
    /// connection.
    pub fn keep(&self) {
        if !self.kept.swap(true, Ordering::Relaxed) {
            self.connection.kept.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn mark_brief(&self) {
        self.brief.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_brief(&self) -> bool {
        self.brief.load(Ordering::Relaxed)
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Holds bytes of the answer until they are sent.
    pub(crate) fn owe(&self, bytes: usize) -> Result<(), Full> {
        self.connection.take(bytes, self.bulk)?;
        self.owed.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Gives back what was sent, or never will be.
    pub(crate) fn paid(&self, bytes: usize) {
        self.owed.fetch_sub(bytes, Ordering::Relaxed);
        self.connection.give(bytes, self.bulk);
    }

    pub(crate) fn owes(&self) -> bool {
        self.owed.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn moved(&self) {
        self.moves.fetch_add(1, Ordering::Relaxed);
    }

    pub fn moves(&self) -> usize {
        self.moves.load(Ordering::Relaxed)
    }

    /// Holds more bytes of the request.
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), Full> {
        self.connection.take(bytes, self.bulk)?;
        self.came.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Holds this many bytes of the request, more or fewer than before.
    pub(crate) fn set_to(&self, bytes: usize) -> Result<(), Full> {
        let before = self.came.load(Ordering::Relaxed);
        if bytes >= before {
            return self.grow(bytes - before);
        }
        self.came.store(bytes, Ordering::Relaxed);
        self.connection.give(before - bytes, self.bulk);
        Ok(())
    }

    /// Releases one of the two holders. After both, the request's bytes are freed.
    pub(crate) fn let_go(&self) {
        if self.hands.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.connection
                .give(self.came.swap(0, Ordering::Relaxed), self.bulk);
        }
    }

    /// Holds bytes beside the request's own, until the answer is dropped.
    ///
    /// # Errors
    /// There is no room for them.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Result<Held, Full> {
        self.connection.take(bytes, self.bulk)?;
        Ok(Held {
            account: Arc::clone(self),
            bytes,
        })
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.connection.give(*self.came.get_mut(), self.bulk);
        if *self.kept.get_mut() {
            self.connection.kept.fetch_sub(1, Ordering::Relaxed);
        }
        if self.connection.open.fetch_sub(1, Ordering::Relaxed) == 1 {
            *self.connection.idle_since.lock() = Instant::now();
        }
    }
}

/// Bytes that are given back when this is dropped.
pub struct Held {
    account: Arc<Account>,
    bytes: usize,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.account.connection.give(self.bytes, self.account.bulk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_bytes_count_until_both_holders_release_them() {
        let budget = Budget::new(100);
        let account = Account::open(&Connection::new(&budget), false);
        account.grow(30).unwrap();
        assert_eq!(account.grow(21), Err(Full::Connection(50)));
        assert_eq!(budget.held(), 30, "what was refused is not held");
        let held = account.hold(20).unwrap();
        account.let_go();
        assert_eq!(budget.held(), 50);
        account.let_go();
        assert_eq!(budget.held(), 20);
        drop(held);
        account.grow(40).unwrap();
        drop(account);
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn a_connection_keeps_what_must_be_whole_until_it_is_answered() {
        let connection = Connection::new(&Budget::new(100));
        let other = Account::open(&connection, false);
        let backup = Account::open(&connection, false);
        assert!(!connection.keeps());
        backup.keep();
        backup.keep();
        drop(other);
        assert!(connection.keeps());
        drop(backup);
        assert!(!connection.keeps());
    }

    #[test]
    fn a_piece_that_does_not_move_is_seen_after_two_epochs_and_one_that_does_is_not() {
        let connection = Connection::new(&Budget::new(100));
        let mut moving = connection.piece_taken();
        for _ in 0..9 {
            assert!(!connection.tick());
            moving = connection.piece_moved(moving);
        }
        assert!(!connection.tick() && !connection.tick() && connection.tick());
        connection.piece_gone(moving);
        assert!(!connection.tick());
    }

    #[test]
    fn events_leave_a_quarter_and_a_connection_leaves_half() {
        let budget = Budget::new(100);
        let accounts = |bulk| [(); 3].map(|()| Account::open(&Connection::new(&budget), bulk));
        let [first, second, third] = accounts(true);
        assert_eq!(first.grow(51), Err(Full::Connection(50)));
        first.grow(50).unwrap();
        second.grow(25).unwrap();
        assert_eq!(third.grow(1), Err(Full::Bulk(75)));
        let [evaluation, control, _] = accounts(false);
        evaluation.grow(20).unwrap();
        assert_eq!(control.grow(6), Err(Full::All(100)));
        control.grow(5).unwrap();
        drop((first, second));
        third.grow(50).unwrap();
        assert_eq!(budget.held(), 75);
        let status = tonic::Status::from(Full::Bulk(75));
        assert!(
            status
                .message()
                .contains("events and imports in flight are at their limit of 75")
        );
    }
}
