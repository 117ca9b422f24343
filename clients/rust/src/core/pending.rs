//! Matches replies to the releases, cancels and extensions that one session has sent.
//!
//! A reply echoes a number and a key. Owners have the top bit set and fencing tokens do not, so one table holds
//! both releases and cancels. Replies to several extensions of one token are indistinguishable.

use std::collections::{HashMap, VecDeque};

use super::requests::{Operation, Retry};
use super::types::{Key, RetryId};
use crate::clock::{NEVER, Nanos};
use crate::protocol::fields::OWNER_TOP_BIT;
use crate::protocol::frames::{EXTENDED, RELEASED};

/// Limit on remembered abandoned requests. Older ones are too old to get a reply.
const ABANDONED_MAX: usize = 65_536;
/// Limit on unanswered extensions per token and session.
const EXTENSIONS_MAX: usize = 64;

/// An owner or fencing token, with its key.
type Ident = (u64, Key);

/// The request that an `R`, `N`, `X` or `D` reply belongs to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Matched {
    /// Identical requests that shared one frame.
    Retries(Vec<RetryId>),
    /// The first candidate that is still open. Its lease runs from `moment` for at least `lease` seconds.
    Extension { candidates: Vec<RetryId>, moment: Nanos, lease: u16 },
    /// An abandoned request. The reply is valid and ignored.
    Abandoned,
    /// This session sent no such request.
    Unknown,
}

#[derive(Debug)]
struct Open {
    /// The requests that share this frame. Empty for a cancel that did not fit in the retry table.
    retries: Vec<RetryId>,
    /// `NEVER` once the attempt has timed out. Its reply still counts.
    reply_by: Nanos,
    fatal: bool,
}

#[derive(Debug)]
struct Attempt {
    retry: RetryId,
    key: Key,
    sent: Nanos,
    lease: u16,
    reply_by: Nanos,
    /// False once the attempt has timed out.
    wanted: bool,
}

/// The result of a deadline check.
#[derive(Debug, Default)]
pub(crate) struct Due {
    /// The next deadline.
    pub(crate) next: Nanos,
    /// Requests to send again.
    pub(crate) late: Vec<RetryId>,
    /// The key of an unanswered cancel, which must close the session.
    pub(crate) fatal: Option<Key>,
}

#[derive(Debug, Default)]
pub(crate) struct Pending {
    open: HashMap<Ident, Open>,
    /// By token, in the order in which they were sent.
    extensions: HashMap<u64, VecDeque<Attempt>>,
    /// The number of abandoned attempts that may still get a reply.
    abandoned: HashMap<Ident, usize>,
    abandoned_order: VecDeque<Ident>,
}

impl Pending {
    /// Whether the server still owes a reply, even to an abandoned request.
    pub(crate) fn expects_reply(&self) -> bool {
        !(self.open.is_empty() && self.extensions.is_empty() && self.abandoned.is_empty())
    }

    /// Whether no live request waits for a reply.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.values().all(|open| open.reply_by == NEVER)
            && !self.extensions.values().flatten().any(|attempt| attempt.wanted)
    }

    /// Records an attempt. Returns false if its frame must not be sent, because it is already in flight or the
    /// token has too many unanswered extensions.
    pub(crate) fn sending(&mut self, id: RetryId, retry: &Retry, now: Nanos, reply_by: Nanos) -> bool {
        if let Operation::Extend(lease) = retry.operation {
            let attempts = self.extensions.entry(retry.number).or_default();
            if attempts.len() >= EXTENSIONS_MAX {
                return false;
            }
            let key = retry.key.clone();
            attempts.push_back(Attempt { retry: id, key, sent: now, lease, reply_by, wanted: true });
            return true;
        }
        let ident = (retry.number, retry.key.clone());
        let Some(open) = self.open.get_mut(&ident) else {
            self.open.insert(ident, Open { retries: vec![id], reply_by, fatal: retry.fatal });
            return true;
        };
        if !open.retries.contains(&id) {
            open.retries.push(id);
        }
        let repeat = open.reply_by == NEVER;
        if repeat {
            open.reply_by = reply_by;
            // Both copies may be answered.
            self.abandon(ident);
        }
        repeat
    }

    /// Records a cancel that will not be retried.
    pub(crate) fn sending_cancel(&mut self, owner: u64, key: Key, reply_by: Nanos) {
        self.open.insert((owner, key), Open { retries: Vec::new(), reply_by, fatal: true });
    }

    /// Matches an `R`, `N`, `X` or `D` reply.
    ///
    /// If a token has both an extension and a release in flight, an `N` belongs to the extension. The extension
    /// was sent first, because a ticket cannot be extended once its release has begun.
    pub(crate) fn match_reply(&mut self, opcode: u8, number: u64, key: &str) -> Matched {
        if opcode != RELEASED
            && let Some(echo) = self.extended(number, key)
        {
            return echo;
        }
        let ident = (number, Key::from(key));
        if opcode != EXTENDED
            && let Some(open) = self.open.remove(&ident)
        {
            return Matched::Retries(open.retries);
        }
        if self.take_abandoned(&ident) { Matched::Abandoned } else { Matched::Unknown }
    }

    /// The reply may belong to any unanswered extension, so assume the earliest send time and the shortest lease.
    fn extended(&mut self, token: u64, key: &str) -> Option<Matched> {
        let attempts = self.extensions.get_mut(&token)?;
        let first = attempts.front().filter(|first| &*first.key == key)?;
        let moment = first.sent;
        let lease = attempts.iter().map(|one| one.lease).min()?;
        let candidates = attempts.iter().map(|one| one.retry).collect();
        attempts.pop_front();
        if attempts.is_empty() {
            self.extensions.remove(&token);
        }
        Some(Matched::Extension { candidates, moment, lease })
    }

    /// Remembers an abandoned attempt, so that a late reply is not a protocol error.
    pub(crate) fn abandon(&mut self, ident: Ident) {
        let attempts = self.abandoned.entry(ident.clone()).or_default();
        *attempts += 1;
        if *attempts == 1 {
            self.abandoned_order.push_back(ident);
        }
        // Answered entries stay in the queue until they reach the front.
        while self.abandoned_order.len() > ABANDONED_MAX {
            if let Some(oldest) = self.abandoned_order.pop_front() {
                self.abandoned.remove(&oldest);
            }
        }
    }

    /// Consumes the record of an abandoned attempt. Each attempt gets at most one reply.
    pub(crate) fn take_abandoned(&mut self, ident: &Ident) -> bool {
        let Some(attempts) = self.abandoned.get_mut(ident) else {
            return false;
        };
        *attempts -= 1;
        if *attempts == 0 {
            self.abandoned.remove(ident);
        }
        true
    }

    /// Removes an expired request. Other requests that share its frame keep waiting.
    pub(crate) fn forget(&mut self, id: RetryId, retry: &Retry) {
        if let Operation::Extend(_) = retry.operation {
            for one in self.extensions.get_mut(&retry.number).into_iter().flatten() {
                one.wanted &= one.retry != id;
            }
            return;
        }
        let ident = (retry.number, retry.key.clone());
        let Some(open) = self.open.get_mut(&ident) else {
            return;
        };
        open.retries.retain(|other| *other != id);
        if open.retries.is_empty() {
            self.open.remove(&ident);
            self.abandon(ident);
        }
    }

    /// Gives every cancel at least until `moment`.
    pub(crate) fn prolong_cancels(&mut self, moment: Nanos) {
        for (_, open) in self.open.iter_mut().filter(|((number, _), _)| number & OWNER_TOP_BIT != 0) {
            open.reply_by = open.reply_by.max(moment);
        }
    }

    /// Reports each overdue attempt once.
    pub(crate) fn due(&mut self, now: Nanos) -> Due {
        let mut due = Due { next: NEVER, ..Due::default() };
        for (ident, open) in &mut self.open {
            if now < open.reply_by {
                due.next = due.next.min(open.reply_by);
            } else if open.fatal {
                due.fatal = Some(ident.1.clone());
                return due;
            } else {
                due.late.extend(&open.retries);
                open.reply_by = NEVER;
            }
        }
        for one in self.extensions.values_mut().flatten().filter(|one| one.wanted) {
            if now < one.reply_by {
                due.next = due.next.min(one.reply_by);
            } else {
                one.wanted = false;
                due.late.push(one.retry);
            }
        }
        due
    }

    /// Removes and returns all unanswered requests when the session closes.
    pub(crate) fn drain(&mut self) -> Vec<RetryId> {
        let mut retries: Vec<RetryId> = self.open.drain().flat_map(|(_, open)| open.retries).collect();
        let attempts = self.extensions.drain().flat_map(|(_, attempts)| attempts);
        retries.extend(attempts.filter(|one| one.wanted).map(|one| one.retry));
        retries.sort_unstable();
        retries.dedup();
        retries
    }
}
