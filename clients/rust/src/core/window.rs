//! Limits the new acquires that one session has written and the leader has not yet read.
//!
//! A node reads a session in order, so without a limit a release would wait behind every acquire of a rush.
//!
//! Invariant: new acquires are written in call order, and only while fewer than `size` are not known to be read.

use std::collections::VecDeque;

use super::types::{Key, RequestId};
use crate::clock::{MILLISECOND, Nanos, SECOND};

/// The window holds this many acquires for each `PER_ROUND_TRIP`, so that distance does not limit throughput.
pub(super) const WINDOW: u64 = 1024;
const PER_ROUND_TRIP: Nanos = 10 * MILLISECOND;
/// Calls that arrive this soon after the backlog began count as one burst.
const BURST: Nanos = 2 * SECOND;
/// A later call that waits this long shows saturation.
const DELAY_MAX: Nanos = SECOND;

#[derive(Default)]
pub(super) struct Window {
    /// Unsent acquires, and when each began to wait here. Some may have ended since.
    pub(super) backlog: VecDeque<(RequestId, Nanos)>,
    /// The number of new acquires so far.
    pub(super) written: u64,
    pub(super) last_write: Nanos,
    /// How many of them the leader has provably read.
    pub(super) read: u64,
    /// The shortest one measured.
    pub(super) round_trip: Nanos,
    /// How long the first call had waited at the last refill, or 0 during a burst. A stall alone refuses nobody.
    delay: Nanos,
    last_key: Key,
    last_empty: Nanos,
}

impl Window {
    fn size(&self) -> u64 {
        WINDOW * (self.round_trip / PER_ROUND_TRIP).max(1)
    }

    fn has_room(&self) -> bool {
        self.written - self.read < self.size()
    }

    /// Whether a new acquire must join the backlog.
    pub(super) fn is_blocked(&self) -> bool {
        !self.has_room() || !self.backlog.is_empty()
    }

    pub(super) fn wrote(&mut self, key: &Key, now: Nanos) {
        self.last_write = now;
        self.written += 1;
        self.last_key = key.clone();
    }

    /// Records a reply to a request that followed `written` new acquires.
    pub(super) fn answered(&mut self, written: u64, round_trip: Nanos) {
        self.round_trip = self.round_trip.min(round_trip);
        self.read = self.read.max(written);
    }

    /// Queued acquires get no reply, so a half-full window needs an inspection of this key to learn what was read.
    pub(super) fn key_to_probe(&self) -> Option<Key> {
        (self.written - self.read >= self.size() / 2).then(|| self.last_key.clone())
    }

    pub(super) fn hold_back(&mut self, id: RequestId, now: Nanos) {
        if self.backlog.is_empty() {
            self.last_empty = now;
        }
        self.backlog.push_back((id, now));
    }

    /// Takes the head of the backlog, if there is room for it.
    pub(super) fn admit(&mut self, now: Nanos) -> Option<RequestId> {
        let (id, _) = self.has_room().then(|| self.backlog.pop_front())??;
        // A short backlog may hold only the few calls that arrived beside a long burst.
        let first = self.backlog.front().filter(|_| self.backlog.len() as u64 > WINDOW);
        self.delay = match first {
            Some(&(_, since)) if since > self.last_empty + BURST => now.saturating_sub(since),
            _ => 0,
        };
        Some(id)
    }

    /// Whether a new call with this wait must be refused, because calls have long arrived faster than they leave.
    pub(super) fn is_saturated_for(&self, wait: Nanos) -> bool {
        self.delay > DELAY_MAX.max(wait / 2)
    }

    pub(super) fn take_backlog(&mut self) -> Vec<RequestId> {
        self.delay = 0;
        self.backlog.drain(..).map(|(id, _)| id).collect()
    }
}
