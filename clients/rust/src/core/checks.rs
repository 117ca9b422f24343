//! One session's leader checks, which tell a held key or a limit from an outage.
//!
//! A check is an `I` on the session that carried an acquire. A node answers it only while it can prove that it leads.
//! All checks of a session share one `I`, which is also the probe of its window.
//! See `design/specification.md#the-holders-contract`.

use super::types::{Key, RequestId};
use crate::clock::{MILLISECOND, NEVER, Nanos};

/// How long a check waits for its reply, beyond a round trip.
pub(crate) const CHECK_TIMEOUT: Nanos = 500 * MILLISECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The caller's wait is over, and its request is still open.
    WaitOver,
    /// A try-acquire got `B`, which is also the reply of a leader that has just lost its majority.
    Busy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    Leads,
    NotLeading,
    Silent,
    /// No reply came in time, but the leader has just answered other requests.
    Behind,
}

#[derive(Debug)]
pub(crate) struct Check {
    pub(super) request: RequestId,
    pub(super) reason: Reason,
    /// False if no `I` is sent, because the leader's `T` is due and says as much.
    pub(super) asked: bool,
    pub(super) reply_by: Nanos,
    /// The request's number in the window. An earlier `I` says nothing about it, because it precedes its grant.
    pub(super) written: u64,
    /// Until then the check goes on while a serving leader has yet to read the request.
    pub(super) limit: Nanos,
}

/// An unanswered `I`.
pub(super) struct Probe {
    pub(super) id: u64,
    pub(super) key: Key,
    pub(super) sent: Nanos,
    /// How many new acquires were written before it.
    pub(super) written: u64,
}

#[derive(Default)]
pub(super) struct Checks {
    open: Vec<Check>,
    pub(super) probe: Option<Probe>,
}

impl Checks {
    pub(super) fn add(&mut self, check: Check) {
        self.open.push(check);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Removes and returns the matching checks.
    pub(super) fn take(&mut self, matches: impl Fn(&Check) -> bool) -> Vec<Check> {
        let (taken, open) = std::mem::take(&mut self.open).into_iter().partition(matches);
        self.open = open;
        taken
    }

    pub(super) fn next_deadline(&self) -> Nanos {
        self.open.iter().map(|check| check.reply_by).min().unwrap_or(NEVER)
    }
}
