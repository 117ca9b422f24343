//! Limits the new acquires that one session has written and the leader has not yet read.
//!
//! A node reads a session in order, so without a limit a release would wait behind every acquire of a rush.
//!
//! Invariant: new acquires are written in call order, and at most `WINDOW` of them are not known to be read.

use std::collections::VecDeque;

use super::types::{Key, RequestId};
use crate::clock::{MILLISECOND, Nanos};

pub(super) const WINDOW: u64 = 512;
const DELAY_MIN: Nanos = 100 * MILLISECOND;
const DELAY_OF_A_TRY: Nanos = 500 * MILLISECOND;

#[derive(Default)]
pub(super) struct Window {
    /// Unsent acquires, and when each began to wait here. Some may have ended since.
    pub(super) backlog: VecDeque<(RequestId, Nanos)>,
    /// The number of new acquires so far.
    pub(super) written: u64,
    read: u64,
    last_key: Key,
    /// How long the acquire that last left the backlog had waited there.
    delay: Nanos,
}

impl Window {
    fn has_room(&self) -> bool {
        self.written - self.read < WINDOW
    }

    /// Whether a new acquire must join the backlog.
    pub(super) fn is_blocked(&self) -> bool {
        !self.has_room() || !self.backlog.is_empty()
    }

    pub(super) fn wrote(&mut self, key: &Key) {
        self.written += 1;
        self.last_key = key.clone();
    }

    /// Records a reply to a request that followed `written` new acquires.
    pub(super) fn answered(&mut self, written: u64) {
        self.read = self.read.max(written);
    }

    /// Queued acquires get no reply, so a half-full window needs an inspection of this key to learn what was read.
    pub(super) fn key_to_probe(&self) -> Option<Key> {
        (self.written - self.read >= WINDOW / 2).then(|| self.last_key.clone())
    }

    /// Takes the head of the backlog, if there is room for it.
    pub(super) fn admit(&mut self, now: Nanos) -> Option<RequestId> {
        let (id, since) = self.has_room().then(|| self.backlog.pop_front())??;
        self.delay = if self.backlog.is_empty() { 0 } else { now.saturating_sub(since) };
        Some(id)
    }

    pub(super) fn take_backlog(&mut self) -> Vec<RequestId> {
        self.delay = 0;
        self.backlog.drain(..).map(|(id, _)| id).collect()
    }

    /// Whether a new call would spend too much of this wait in the backlog.
    pub(super) fn is_too_slow_for(&self, wait: Nanos) -> bool {
        self.delay > if wait == 0 { DELAY_OF_A_TRY } else { (wait / 4).max(DELAY_MIN) }
    }
}
