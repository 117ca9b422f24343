//! Records for acquires and for retryable requests (release, extend, cancel).

use std::sync::Arc;
use std::task::Waker;

use tokio::sync::oneshot;

use super::call_limit::CallLimit;
use super::lease::LeaseState;
use super::types::{CloseReason, DomainName, Key, Response, SessionId};
use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND};
use crate::protocol::explanation::{Cause, Explanation};
use crate::protocol::fields::SHARED;
use crate::protocol::frames::TIMEOUT;
use crate::protocol::slots::Slots;

/// How long an election can keep a key locked after its lease expires.
const ELECTION: Nanos = 5 * SECOND;

/// The total time for all attempts of a retryable request.
pub(crate) const RETRY_TIMEOUT: Nanos = 5 * SECOND;
/// The longest wait for the reply to one attempt of a retryable request.
pub(crate) const ATTEMPT_TIMEOUT: Nanos = 1_500 * MILLISECOND;
const ATTEMPT_TIMEOUT_MIN: Nanos = 250 * MILLISECOND;
/// An unanswered cancel closes its session after this.
pub(crate) const CANCEL_TIMEOUT: Nanos = 3 * SECOND;

/// When a lease granted by `granted_by` has expired on any leader, allowing for 0.2 % clock drift.
pub(crate) fn expires_by(granted_by: Nanos, lease: u16) -> Nanos {
    granted_by + u64::from(lease) * SECOND / 1000 * 1002 + ELECTION
}

/// What one call asks for. All of the call's requests share it.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    /// The first key, which replies echo.
    pub(crate) key: Key,
    /// All keys, separated by spaces.
    pub(crate) keys: Key,
    /// The semaphore's limit, `SHARED` for a reader, or 0 for a lock.
    pub(crate) limit: u16,
    /// Use the limit of the pool with this name. `limit` is then `PERMITS_MAX`, which no message may show.
    pub(crate) pool: bool,
    /// The number of permits, and 1 for any kind of lock.
    pub(crate) weight: u16,
    /// Queue although the semaphore is in use with another limit.
    pub(crate) other_limits: bool,
    /// The fencing tokens that the calling task holds. The request may pass the waiters that wait for them.
    pub(crate) holds: Vec<u64>,
    /// Text for the grant, or empty.
    pub(crate) note: String,
    /// When the call began, which determines its queue position.
    pub(crate) since: Nanos,
    /// When the call's wait ends. A leader check then ends a request that is still open.
    pub(crate) deadline: Nanos,
    pub(crate) ends_by: CallLimit,
    /// The caller repeats a lost request after confirming its cancel.
    pub(crate) resumable: bool,
    /// The caller does so for a try-acquire too, which otherwise repeats only in a handover.
    pub(crate) insists: bool,
}

impl Claim {
    /// The sum of weights that this request accepts on each of its keys, including its own.
    pub(crate) fn holders_max(&self) -> u16 {
        self.limit.max(1)
    }

    /// The semaphore's limit, or 0 for any kind of lock.
    pub(crate) fn permits(&self) -> u16 {
        if self.limit == SHARED { 0 } else { self.limit }
    }

    /// Whether this is a key set, a permit, a shared lock or has a note, which only `W` can request.
    pub(crate) fn needs_scheduling(&self) -> bool {
        self.limit > 0 || self.keys.len() > self.key.len() || !self.note.is_empty()
    }
}

impl From<&str> for Claim {
    fn from(key: &str) -> Self {
        let key = Key::from(key);
        Self {
            keys: key.clone(),
            key,
            limit: 0,
            pool: false,
            weight: 1,
            other_limits: false,
            holds: Vec::new(),
            note: String::new(),
            since: 0,
            deadline: NEVER,
            ends_by: CallLimit::default(),
            resumable: false,
            insists: false,
        }
    }
}

/// A grant received from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) token: u64,
    pub(crate) slots: Slots,
    pub(crate) domain: Option<DomainName>,
    /// A clock reading from before the request's first byte was written.
    pub(crate) sent: Nanos,
    /// When the reply was read.
    pub(crate) read: Nanos,
    /// How long the request was queued, as reported by the leader.
    pub(crate) waited_ms: u32,
}

/// The result of an acquire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Granted(Grant),
    /// `T`, or the wait ended at a node that then passed a leader check.
    Timeout,
    /// `B`
    Busy,
    /// `B` from a node that then failed a leader check.
    BusyInOutage,
    /// `T`, `B` or `D`, after a `Z` whose cause fits this opcode.
    Explained(u8, Box<Explanation>),
    /// `F`
    QueueFull,
    /// Not sent: calls have arrived faster than the leader reads them for seconds.
    Saturated,
    /// `V`: the node proposed nothing, so the caller may retry under a new owner.
    NotLeading,
    /// The request may have been sent, and got no reply.
    Lost,
    /// Like `Lost`, for a resumable request. The caller may repeat it once this owner's cancel is confirmed.
    Interrupted {
        owner: u64,
        domain: Option<DomainName>,
    },
    /// `D`
    Denied,
    /// `K`, or `J` with the limit in use (0 for a lock).
    Conflict(Option<u16>),
    /// `U`
    Unsupported,
    /// The wait ended before anything was sent, or at a node that then failed a leader check.
    WaitExpired,
    /// A try-acquire found no session to the leader.
    NoSession,
    /// The cluster rejects this client, or the session that carried the request did.
    Refused(CloseReason),
    /// The broker was closed before anything was sent.
    Closed,
}

impl Outcome {
    /// Whether an operator's pause has refused the request, or has outlasted its wait.
    pub(crate) fn is_paused(&self) -> bool {
        matches!(self, Self::Explained(_, explanation) if explanation.cause == Cause::Paused)
    }

    /// Whether the wait of this request has run out.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout | Self::Explained(TIMEOUT, _))
    }
}

/// The progress of an acquire. A `Queued` request is provably unsent.
#[derive(Debug)]
pub(crate) enum State {
    /// Waiting in a session's write queue or backlog, or (`None`) for a session.
    Queued(Option<SessionId>),
    /// On this session, under this owner.
    Sent(SessionId, u64),
    Answered(Outcome),
}

/// One request for a key. It gets a unique owner when it is sent.
///
/// The record exists until the caller takes the outcome or drops its future.
#[derive(Debug)]
pub(crate) struct Acquire {
    pub(crate) claim: Claim,
    /// The request had to wait for a session.
    pub(crate) delayed: bool,
    /// The request had to wait for a session's window.
    pub(crate) held_back: bool,
    /// The time allowed for reaching a leader counts from here, if that is after the wait.
    pub(crate) grace_from: Nanos,
    /// `grace_from` was moved after a freeze.
    pub(crate) prolonged: bool,
    /// 0 for a try-acquire. One request waits for at most `WAIT_MAX` of it.
    pub(crate) wait_end: Nanos,
    /// Seconds.
    pub(crate) lease: u16,
    /// This is a repeat. Send it only to a node that a leader hint (`L`) names.
    pub(crate) leader_only: bool,
    pub(crate) state: State,
    pub(crate) waker: Option<Waker>,
}

impl Acquire {
    /// When to give up a request that is still unsent, unless it is in the backlog of a healthy session.
    /// A leader is expected soon if the wait ends before `leader_due`.
    pub(crate) fn deadline(&self, leader_due: Nanos, grace: Nanos) -> Nanos {
        match self.state {
            State::Queued(_) if self.wait_end == 0 && self.held_back => {
                (self.claim.since + RETRY_TIMEOUT).max(self.grace_from + grace)
            }
            // The end of the pool's search limits any other try-acquire.
            State::Queued(_) if self.wait_end == 0 => NEVER,
            State::Queued(None) if self.wait_end >= leader_due && !self.leader_only => self.wait_end,
            // A wait must not report an outage only because it ended during a handshake, a write or a leader change.
            State::Queued(_) => self.wait_end.max(self.grace_from) + grace,
            _ => NEVER,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Release,
    Cancel,
    /// The new lease, in seconds.
    Extend(u16),
}

/// A release, cancel or extension. It is idempotent, so the broker retries it until its deadline.
#[derive(Debug)]
pub(crate) struct Retry {
    pub(crate) operation: Operation,
    /// The fencing token, or the owner for a cancel.
    pub(crate) number: u64,
    pub(crate) key: Key,
    /// All keys of a release that no caller waits for, separated by spaces.
    pub(crate) frees: Option<Key>,
    /// The request is valid only in this domain.
    pub(crate) domain: Option<DomainName>,
    pub(crate) deadline: Nanos,
    /// The deadline was moved after a freeze.
    pub(crate) prolonged: bool,
    /// When the lock must have expired even if no reply arrives. 0 if a caller receives the outcome.
    pub(crate) expires_by: Nanos,
    /// Close the session if the reply is late.
    pub(crate) fatal: bool,
    /// Neither closing nor `settled` waits for this request.
    pub(crate) optional: bool,
    /// The session that carries the current attempt.
    pub(crate) session: Option<SessionId>,
    /// Updated with the response before any caller wakes.
    pub(crate) ticket: Option<Arc<LeaseState>>,
    pub(crate) reply: Option<oneshot::Sender<Response>>,
}

impl Retry {
    pub(crate) fn release(number: u64, key: Key, domain: Option<DomainName>, deadline: Nanos) -> Self {
        let operation = Operation::Release;
        Self {
            operation,
            number,
            key,
            frees: None,
            domain,
            deadline,
            prolonged: false,
            expires_by: 0,
            fatal: false,
            optional: false,
            session: None,
            ticket: None,
            reply: None,
        }
    }

    /// How long to wait for a reply. An extension must leave time to reconnect before its lease expires.
    pub(crate) fn attempt_timeout(&self, now: Nanos) -> Nanos {
        match (self.operation, &self.ticket) {
            _ if self.fatal => CANCEL_TIMEOUT,
            (Operation::Extend(_), Some(ticket)) => {
                (ticket.inner().expiry.saturating_sub(now) / 3).clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT)
            }
            _ => ATTEMPT_TIMEOUT,
        }
    }

    pub(crate) fn cancel(
        owner: u64,
        key: Key,
        domain: Option<DomainName>,
        deadline: Nanos,
        expires_by: Nanos,
    ) -> Self {
        Self { operation: Operation::Cancel, expires_by, ..Self::release(owner, key, domain, deadline) }
    }
}
