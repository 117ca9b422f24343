//! The state of one lease, shared by its ticket and the core.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::types::{DomainName, Key, Response, RetryId};
use crate::clock::{NEVER, Nanos, SECOND, less_drift};
use crate::events::Call;
use crate::protocol::fields::{LEASE_MAX, escaped};

/// Lease state shared by a `Ticket` and its pending releases and extensions, which can outlive it.
#[derive(Debug)]
pub(crate) struct LeaseState {
    pub(crate) key: Key,
    pub(crate) token: u64,
    /// `None` for a release by key and token.
    pub(crate) domain: Option<DomainName>,
    inner: Mutex<Inner>,
    /// Notified when a release or extension finishes, and when the ticket is given up or its domain ends.
    pub(crate) changed: Notify,
    /// Present while the broker has an event hook and the ticket's end is unreported.
    call: Mutex<Option<Call>>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    /// `NEVER` while a grant is being adopted: its first extension sets the expiry.
    pub(crate) expiry: Nanos,
    /// Seconds.
    pub(crate) lease: u16,
    /// The longest lease requested. An unanswered extension may have been applied.
    pub(crate) longest: u16,
    pub(crate) lost: bool,
    /// When automatic extension stops. If this is not 0, the holder expects no loss, and is warned of one.
    pub(crate) extend_until: Nanos,
    /// The holder has released, dropped or detached the ticket, which ends its upkeep.
    pub(crate) given_up: bool,
    /// An election's work holds the ticket, and is told to stop when the broker closes.
    pub(crate) leads: bool,
    /// That work has awaited the drain.
    pub(crate) awaits_drain: bool,
    /// A release got no reply, and may have taken effect.
    unanswered_release: bool,
    /// The result of the first answered release.
    pub(crate) result: Option<bool>,
    /// The release in progress.
    pub(crate) releasing: Option<RetryId>,
    /// The number of releases that were denied or got no reply.
    pub(crate) failures: u64,
    /// The latest of those failures.
    pub(crate) failure: Response,
    /// A release was started, or is up to another process, so dropping the ticket must not start one.
    pub(crate) release_started: bool,
}

impl LeaseState {
    pub(crate) fn new(key: Key, token: u64, domain: Option<DomainName>, lease: u16, expiry: Nanos) -> Self {
        let inner = Inner {
            expiry,
            lease,
            longest: lease,
            lost: false,
            extend_until: 0,
            given_up: false,
            leads: false,
            awaits_drain: false,
            unanswered_release: false,
            result: None,
            releasing: None,
            failures: 0,
            failure: Response::Missing,
            release_started: false,
        };
        Self { key, token, domain, inner: Mutex::new(inner), changed: Notify::new(), call: Mutex::default() }
    }

    /// State for a release by key and token. It has no provable lease, and dropping its ticket does nothing.
    pub(crate) fn from_token(key: Key, token: u64) -> Self {
        let state = Self::new(key, token, None, LEASE_MAX as u16, 0);
        state.inner().release_started = true;
        state
    }

    pub(crate) fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn notify(&self) {
        self.changed.notify_waiters();
    }

    pub(crate) fn call(&self) -> MutexGuard<'_, Option<Call>> {
        self.call.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports the ticket's end, unless that has been done.
    pub(crate) fn report_end(&self, detail: &'static str) {
        let call = self.call().take();
        if let Some(call) = call {
            call.ended(detail);
        }
    }

    /// Returns whether the lease is lost, and reports a loss once.
    pub(crate) fn report_loss(&self, now: Nanos) -> bool {
        let mut inner = self.inner();
        if !inner.is_lost(now) {
            return false;
        }
        inner.lost = true;
        let extend_until = std::mem::take(&mut inner.extend_until);
        if extend_until > 0 {
            let remedy = if now >= extend_until {
                "raise `auto_extend_for`, because the work outlasted that limit on extension"
            } else {
                "do not block the broker's runtime"
            };
            log!(
                Warn,
                "the lease of '{}' was lost while its ticket was in use, so another client may hold the key; stop the \
                 work at `Ticket::wait_lost`, and {remedy}",
                escaped(self.key.as_bytes())
            );
        }
        drop(inner);
        self.report_end(Response::NotHeld.as_str());
        true
    }

    pub(crate) fn release_answered(&self, retry: RetryId, response: Response) {
        let mut inner = self.inner();
        if inner.releasing == Some(retry) {
            inner.releasing = None;
        }
        match response {
            // An unconfirmed release has given its result already.
            _ if inner.result.is_some() => {}
            Response::Released => inner.result = Some(true),
            Response::NotHeld => {
                inner.result = Some(false);
                inner.lost = true;
            }
            Response::Extended | Response::Denied | Response::Missing => {
                inner.failures += 1;
                inner.failure = response;
                inner.unanswered_release |= response == Response::Missing;
            }
        }
    }

    /// `moment` is the send time of the earliest unanswered extension.
    pub(crate) fn apply_extension(&self, response: Response, moment: Nanos, lease: u16, now: Nanos) {
        let mut inner = self.inner();
        if inner.result.is_some() {
            // The release has overtaken this extension, whose `N` is no loss.
        } else if inner.is_lost(now) {
            // The caller may have seen the lease expire, so a late reply must not revive it.
            inner.lost = true;
        } else if response == Response::Extended {
            // The server never shortens a lease: it keeps the longer one.
            inner.lease = inner.lease.max(lease);
            let proven = if inner.expiry == NEVER { 0 } else { inner.expiry };
            inner.expiry = proven.max(moment + less_drift(u64::from(inner.lease) * SECOND));
        } else if response == Response::NotHeld {
            inner.lost = true;
        }
    }
}

impl Inner {
    /// A ticket that was released in time does not become lost at its expiry.
    pub(crate) fn is_lost(&self, now: Nanos) -> bool {
        self.lost || (self.result != Some(true) && now >= self.expiry)
    }

    /// Whether a drain waits for the ticket: it is not lost, and no release has succeeded or finally failed.
    pub(crate) fn is_open(&self, now: Nanos) -> bool {
        self.result.is_none() && !self.is_lost(now) && (self.failures == 0 || self.releasing.is_some())
    }

    /// The one definition of "held". A release can take effect as soon as it is sent, unless it is denied.
    pub(crate) fn is_held(&self, now: Nanos) -> bool {
        self.result.is_none() && !self.is_lost(now) && self.releasing.is_none() && !self.unanswered_release
    }
}
