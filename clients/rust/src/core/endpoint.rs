//! The reconnect state of one connection. Its task is `crate::connection`.

use std::sync::Arc;

use tokio::sync::Notify;

use super::types::{CloseKind, CloseReason, ConnectionId, SessionId};
use crate::clock::{Nanos, SECOND};
use crate::random::Random;

#[derive(Default)]
pub(super) struct Endpoint {
    pub(super) id: ConnectionId,
    pub(super) address: String,
    /// False for an address learned from a leader hint or a list of members.
    pub(super) configured: bool,
    /// The node that the latest session reached. Behind a load balancer it differs from `address`.
    pub(super) node: Option<String>,
    /// Whether an attempt has succeeded or failed since the search for the leader began.
    pub(super) attempted: bool,
    /// The task waits for a name look-up.
    pub(super) resolving: bool,
    /// The connection was replaced, or its address is no longer configured. It ends with its session.
    pub(super) retired: bool,
    pub(super) session: Option<SessionId>,
    /// Set if the last attempt failed for a reason that retrying cannot fix.
    pub(super) refusal: Option<CloseReason>,
    /// Consecutive attempts that opened no session.
    pub(super) failures: u32,
    /// When the latest of those ended.
    pub(super) failed_at: Option<Nanos>,
    /// Skip the current back-off, because this node has just become the leader.
    pub(super) urgent: bool,
    /// No session has opened since a redial, which often meets a node that is down.
    pub(super) redialled: bool,
    pub(super) backoff: Nanos,
    pub(super) last_error: Option<CloseReason>,
    /// When the session that just closed had opened.
    pub(super) opened: Option<Nanos>,
    pub(super) wake: Arc<Notify>,
}

impl Endpoint {
    /// The node that this connection is expected to reach.
    pub(super) fn node(&self) -> &str {
        self.node.as_ref().unwrap_or(&self.address)
    }

    /// Records a failed attempt or a closed session, and returns the delay before the next attempt.
    pub(super) fn back_off(&mut self, (first, longest): (Nanos, Nanos), random: &mut Random, now: Nanos) -> Nanos {
        self.session = None;
        let lasted = self.opened.take().map(|opened| now.saturating_sub(opened));
        if self.last_error.as_ref().is_some_and(|error| error.kind == CloseKind::Redial) {
            // The redial timer has already paced this attempt, and cut short a session that might have lasted.
            (self.backoff, self.redialled) = (first, true);
            return 0;
        }
        // A shorter session does not reset the back-off, so a flapping server is not flooded.
        if lasted.is_some_and(|lasted| lasted >= SECOND) {
            self.backoff = first;
        }
        self.redialled &= lasted.is_none();
        self.failures = if lasted.is_some() { 0 } else { self.failures + 1 };
        self.failed_at = (self.failures > 0).then_some(now);
        self.refusal = self.last_error.clone().filter(|error| error.kind.is_permanent());
        // Apply jitter after the cap, so that clients stay spread out during a long outage.
        let delay = random.jitter(self.backoff);
        self.backoff = (self.backoff * 2).min(longest);
        let detail = self.last_error.as_ref().map_or("", |error| &error.detail);
        let message = format!("{}: {detail}; reconnecting in {:.1} s", self.address, delay as f64 / SECOND as f64);
        if self.failures <= 1 && !self.redialled {
            log!(Warn, "{message}");
        } else {
            log!(Info, "{message}");
        }
        delay
    }
}
