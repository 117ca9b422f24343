//! `Ticket`: the caller's handle to one grant.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::arguments;
use crate::clock::{NEVER, Nanos, SECOND};
use crate::core::lease::{Inner, LeaseState};
use crate::core::requests::{Claim, Retry};
use crate::core::types::{Key, Response};
use crate::core::{RETRY_TIMEOUT, expires_by};
use crate::error::{TicketError, outage, runtime_ended};
use crate::events::Call;
use crate::holdings::{HoldingId, Site};
use crate::protocol::fields::escaped;
use crate::protocol::slots::Slots;
use crate::shared::{Handle, ensure_open};
use crate::upkeep::{self, CLOCK_POLL, begin_extension};

/// A held lock, returned by [`TicketBroker::acquire`](crate::TicketBroker::acquire).
///
/// Dropping a ticket queues a best-effort release, which the broker retries for five seconds. Use
/// [`release`](Self::release) if the result matters, and await [`TicketBroker::close`](crate::TicketBroker::close)
/// before `main` returns.
///
/// Bind the ticket to a name. The compiler reports an unused one:
///
/// ```compile_fail
/// # #![deny(unused_must_use)]
/// # async fn example(broker: ticketing::TicketBroker) -> Result<(), ticketing::TicketError> {
/// broker.lock("report").await?; // released at once
/// # Ok(()) }
/// ```
///
/// It reports `let _ =` only with the lint `let_underscore_drop`:
///
/// ```compile_fail
/// #![deny(let_underscore_drop)]
/// # async fn example(broker: ticketing::TicketBroker) -> Result<(), ticketing::TicketError> {
/// let _ = broker.lock("report").await?; // released at once
/// # Ok(()) }
/// ```
#[must_use = "dropping a ticket releases its lock at once; keep it with `let ticket = ...`, not `let _ = ...`"]
pub struct Ticket {
    state: Arc<LeaseState>,
    handle: Arc<Handle>,
    /// All keys, separated by spaces.
    keys: Key,
    slots: Slots,
    shared: bool,
    pub(crate) confirm_release: bool,
    holding: Option<HoldingId>,
    /// No server knows this ticket; see `crate::testing`.
    fake: bool,
}

impl Ticket {
    pub(crate) fn new(handle: Arc<Handle>, state: LeaseState, keys: Key, slots: Slots, shared: bool) -> Self {
        Self {
            state: Arc::new(state),
            handle,
            keys,
            slots,
            shared,
            confirm_release: true,
            holding: None,
            fake: false,
        }
    }

    pub(crate) fn from_token(handle: Arc<Handle>, key: Key, token: u64) -> Self {
        Self::new(handle, LeaseState::from_token(key.clone(), token), key, Slots::None, false)
    }

    /// Makes the ticket known to the broker, for a drain and a change of domain. A broker that is shutting down refuses.
    pub(crate) fn register(self) -> Result<Self, TicketError> {
        if self.handle.with(|core| core.add_lease(&self.state)) {
            return Ok(self);
        }
        let key = escaped(self.keys.as_bytes());
        Err(TicketError::Closed { detail: format!("cannot take '{key}', because the broker was closed") })
    }

    #[cfg(feature = "testing")]
    pub(crate) fn into_fake(mut self) -> (Self, Arc<LeaseState>) {
        (self.fake, self.confirm_release, self.state.inner().release_started) = (true, false, true);
        let state = self.state.clone();
        (self, state)
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Every key that this ticket holds.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.split(' ')
    }

    /// A semaphore permit's slot, in `0..limit`, or `None` for a lock.
    ///
    /// With a [weight](crate::Lock::weight), this is only the lowest one, so fence with [`slots`](Self::slots).
    #[must_use]
    pub fn slot(&self) -> Option<u32> {
        self.slots().first().copied()
    }

    /// The slots of all of the ticket's permits, in rising order, or none for a lock. They need not be adjacent.
    ///
    /// Fence each slot separately, under the mark `<key> <slot>`. Lock the marks in the order of that text, as every
    /// library does, and roll back if any of them is stale.
    #[must_use]
    pub fn slots(&self) -> &[u32] {
        self.slots.as_slice()
    }

    /// Whether this is a reader's ticket. A reader checks the key's high-water mark and must never advance it.
    #[must_use]
    pub fn shared(&self) -> bool {
        self.shared
    }

    /// The key, a set's first key, or a semaphore's name.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.state.key
    }

    /// The fencing token. It is larger than every earlier token from this cluster, and below 2^62.
    ///
    /// Store the token before you read, and write only while it is still the highest. In SQL, begin each transaction by
    /// locking, checking and advancing the key's high-water mark. Release the lock after the commit or rollback.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.state.token
    }

    /// The grant's domain as `<first token>.<16 hex digits>`. Only a fake ticket has none.
    #[must_use]
    pub fn domain(&self) -> Option<&str> {
        self.state.domain.as_deref()
    }

    /// Whether the lock is held: its release has not begun, and it is not [lost](Self::lost).
    ///
    /// This does not replace fencing: the process may pause right after the call.
    #[must_use]
    pub fn held(&self) -> bool {
        !self.conservative_remaining().is_zero()
    }

    /// A lower bound on the remaining lease. It is zero unless the ticket is [held](Self::held).
    ///
    /// This does not replace fencing: the process may pause right after the call.
    #[must_use]
    pub fn conservative_remaining(&self) -> Duration {
        let now = self.handle.now();
        let mut inner = self.state.inner();
        // A reply that is being read on another thread must not revive a lease that the caller has seen expire.
        inner.lost |= inner.is_lost(now);
        Duration::from_nanos(if inner.is_held(now) { inner.expiry - now } else { 0 })
    }

    /// The current time plus [`conservative_remaining`](Self::conservative_remaining).
    ///
    /// Use it to stop work early; it does not replace fencing. `Instant` stops during suspend, so call this again
    /// instead of storing the result.
    #[must_use]
    pub fn conservative_valid_before(&self) -> Instant {
        Instant::now() + self.conservative_remaining()
    }

    /// Whether the lease may have ended: the server reported it as not held, a new domain started, or the
    /// conservative expiry passed. This needs no network, and once true it stays true.
    #[must_use]
    pub fn lost(&self) -> bool {
        let now = self.handle.now();
        let mut inner = self.state.inner();
        inner.lost |= inner.is_lost(now);
        inner.lost
    }

    /// Waits until the ticket is lost (true) or released (false).
    ///
    /// Do not race a database transaction against this, because a dropped commit can still succeed. Copy
    /// [the sale](crate#sell-a-seat) instead.
    ///
    /// ```no_run
    /// # async fn example(ticket: ticketing::Ticket, work: impl Future<Output = ()>) {
    /// tokio::select! {
    ///     true = ticket.wait_lost() => eprintln!("the lease was lost"),
    ///     () = work => {}
    /// }
    /// # }
    /// ```
    pub async fn wait_lost(&self) -> bool {
        self.wait_lost_or(|inner| inner.result.is_some()).await
    }

    /// Waits until the ticket is lost (true) or has `ended` (false).
    pub(crate) async fn wait_lost_or(&self, ended: fn(&Inner) -> bool) -> bool {
        loop {
            let mut changed = pin!(self.state.changed.notified());
            changed.as_mut().enable();
            if self.lost() {
                return true;
            }
            let (released, expiry) = {
                let inner = self.state.inner();
                (ended(&inner), inner.expiry)
            };
            if released {
                return false;
            }
            let left = expiry.saturating_sub(self.handle.now()).clamp(1, CLOCK_POLL);
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep(Duration::from_nanos(left)) => {}
            }
        }
    }

    /// Releases the lock. Returns false if it was no longer held.
    ///
    /// The broker retries for five seconds, even if the future is dropped. Concurrent calls share one request, and
    /// later calls return the same result. You may call it again after an error.
    ///
    /// With [`confirm_release(false)`](crate::Lock::confirm_release), this returns without waiting for the server.
    ///
    /// # Errors
    ///
    /// `Io` if no reply arrives in five seconds or too many requests are pending; the key may stay locked until
    /// its lease expires. `Closed` if the broker is closed.
    /// `Denied` if the client token may not use the key, and `Auth` if the token was removed.
    pub async fn release(&self) -> Result<bool, TicketError> {
        if !self.confirm_release {
            return self.release_unconfirmed();
        }
        self.give_up();
        let began = self.handle.now();
        self.handle.bind()?;
        let mut changed = pin!(self.state.changed.notified());
        changed.as_mut().enable();
        let failures = match self.begin_release()? {
            ReleaseProgress::Answered(result) => return Ok(result),
            ReleaseProgress::Pending(failures) => failures,
        };
        let mut guard = ReleaseGuard { ticket: self, returned: false };
        loop {
            changed.as_mut().await;
            changed.set(self.state.changed.notified());
            changed.as_mut().enable();
            let inner = self.state.inner();
            guard.returned = inner.result.is_some() || inner.failures > failures;
            if let Some(result) = inner.result {
                return Ok(result);
            }
            if guard.returned {
                let response = inner.failure;
                // The core's lock must be taken before the lease's.
                drop(inner);
                return Err(self.failure("release", began, response, "it may be held until its lease expires"));
            }
        }
    }

    /// Ends the ticket and releases its lock in the background. Returns false if it was already lost.
    pub(crate) fn release_unconfirmed(&self) -> Result<bool, TicketError> {
        self.give_up();
        let (held, now, state) = (!self.lost(), self.handle.now(), &self.state);
        if self.fake {
            let result = *state.inner().result.get_or_insert(held);
            state.notify();
            return Ok(result);
        }
        self.handle.bind()?;
        let released = self.handle.with(|core| {
            let mut inner = state.inner();
            if let Some(result) = inner.result {
                return Ok(result);
            }
            ensure_open(core)?;
            (inner.result, inner.release_started) = (Some(held), true);
            drop(inner);
            core.release_in_background(state, self.keys.clone(), now);
            Ok(held)
        });
        state.notify();
        released
    }

    /// The error for a release or extension that the server did not confirm.
    fn failure(&self, operation: &str, began: Nanos, response: Response, result: &str) -> TicketError {
        let key = escaped(self.state.key.as_bytes());
        if response == Response::Denied {
            return TicketError::denied(operation, &key);
        }
        self.handle.reported(self.handle.with(|core| {
            if let Some(reason) = core.pool.refused_token() {
                return TicketError::Auth {
                    detail: format!("cannot {operation} '{key}': {}; {result}", reason.detail),
                };
            }
            if core.runtime_ended_since(began) {
                let detail = format!("cannot {operation} '{key}': no reply was read; try again, or {result}");
                return TicketError::Io { detail: runtime_ended(&detail) };
            }
            let cause = format!("no reply within {} s{}", RETRY_TIMEOUT / SECOND, core.pool.last_problems());
            TicketError::Io {
                detail: outage(&format!("cannot {operation} '{key}': {cause}; try again, or {result}")),
            }
        }))
    }

    fn begin_release(&self) -> Result<ReleaseProgress, TicketError> {
        let now = self.handle.now();
        let state = &self.state;
        self.handle.with(|core| {
            let mut inner = state.inner();
            if let Some(result) = inner.result {
                return Ok(ReleaseProgress::Answered(result));
            }
            if inner.releasing.is_some() {
                return Ok(ReleaseProgress::Pending(inner.failures));
            }
            ensure_open(core)?;
            inner.release_started = true;
            let failures = inner.failures;
            // The core completes a request for a superseded domain immediately, which locks `inner`.
            drop(inner);
            let mut retry =
                Retry::release(state.token, state.key.clone(), state.domain.clone(), now + RETRY_TIMEOUT);
            retry.ticket = Some(state.clone());
            let Some(id) = core.submit(retry, now) else {
                return Err(TicketError::too_many(&state.key));
            };
            let mut inner = state.inner();
            if inner.result.is_none() && inner.failures == failures {
                inner.releasing = Some(id);
            }
            Ok(inner.result.map_or(ReleaseProgress::Pending(failures), ReleaseProgress::Answered))
        })
    }

    /// Restarts the lease with `lease` (1 to 250 s, rounded up), or with its previous length for `None`. Returns
    /// false if the ticket is lost. An extension never shortens a lease or revives a lost ticket.
    ///
    /// The request continues in the background if the future is dropped.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if the lease is out of range or the ticket's release has begun. `Io` if no reply arrives in
    /// five seconds; the conservative expiry is then unchanged. `Closed` if the broker is closed.
    /// `Denied` if the client token may not use the key, and `Auth` if the token was removed.
    pub async fn extend(&self, lease: impl Into<Option<Duration>>) -> Result<bool, TicketError> {
        let lease = match lease.into() {
            Some(lease) => Some(arguments::lease(lease)?),
            None => None,
        };
        if self.fake {
            let released = self.state.inner().result.is_some();
            return if released { Err(TicketError::released(self.key())) } else { Ok(!self.lost()) };
        }
        let began = self.handle.now();
        self.handle.bind()?;
        let Some(response) = begin_extension(&self.handle, &self.state, lease, false)? else { return Ok(false) };
        match response.await.unwrap_or(Response::Missing) {
            Response::Extended => Ok(!self.lost()),
            Response::NotHeld => Ok(false),
            response => Err(self.failure("extend", began, response, "the old lease still applies")),
        }
    }

    /// Stops extending the lease without releasing the lock, and returns the fencing token.
    ///
    /// Another process can then [`adopt`](crate::TicketBroker::adopt) the lock, until its lease expires.
    #[must_use = "only the fencing token can adopt or release the lock"]
    pub fn detach(self) -> u64 {
        self.give_up();
        self.state.inner().release_started = true;
        self.state.report_end("detached");
        self.token()
    }

    /// Proves an adopted lease with an extension, and keeps extending it. Returns `None` if the grant has ended.
    pub(crate) async fn take_over(self, weight: u16) -> Result<Option<Self>, TicketError> {
        // A failed or dropped adoption must not release the lock.
        self.state.inner().release_started = true;
        let ticket = self.register()?;
        if !ticket.extend(None).await? {
            return Ok(None);
        }
        ticket.state.inner().release_started = false;
        if let Some(call) = ticket.handle.call(&ticket.keys, weight) {
            ticket.report_to(call);
        }
        Ok(Some(ticket.with_upkeep(NEVER)))
    }

    pub(crate) fn state(&self) -> &LeaseState {
        &self.state
    }

    pub(crate) fn report_to(&self, call: Call) {
        *self.state.call() = Some(call);
    }

    /// Watches the lease until the ticket is released, dropped or lost, and extends it for at most `extend_for`.
    pub(crate) fn with_upkeep(self, extend_for: Nanos) -> Self {
        upkeep::start(&self.handle, &self.state, extend_for);
        self
    }

    /// Records that the current task holds this ticket.
    pub(crate) fn add_to_holdings(&mut self, claim: Claim, site: Site) {
        self.holding = Some(self.handle.holdings().add(claim, self.state.clone(), site));
    }

    /// Leaves the broker, and releases the lock in the background unless a release has begun. A closing broker still
    /// accepts this.
    pub(crate) fn abandon(&self) {
        self.give_up();
        let now = self.handle.now();
        self.handle.with(|core| {
            core.remove_lease(&self.state);
            let started = std::mem::replace(&mut self.state.inner().release_started, true);
            if !started {
                core.release_in_background(&self.state, self.keys.clone(), now);
            }
        });
    }

    /// Ends the upkeep and leaves the task's holdings.
    fn give_up(&self) {
        if std::mem::replace(&mut self.state.inner().given_up, true) {
            return;
        }
        if let Some(id) = self.holding {
            self.handle.holdings().remove(id);
        }
        // A blocked runtime never let the upkeep notice the loss.
        self.state.report_loss(self.handle.now());
        self.state.notify();
    }
}

enum ReleaseProgress {
    Answered(bool),
    /// Holds the failure count from before this release.
    Pending(u64),
}

/// Marks a release as unobserved if its future is dropped before it returns.
struct ReleaseGuard<'a> {
    ticket: &'a Ticket,
    returned: bool,
}

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        if self.returned {
            return;
        }
        let now = self.ticket.handle.now();
        self.ticket.handle.with(|core| {
            let inner = self.ticket.state.inner();
            if inner.result.is_none() {
                core.dispatcher.retries.mark_unobserved(inner.releasing, expires_by(now, inner.longest));
            }
        });
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remaining = self.conservative_remaining();
        formatter
            .debug_struct("Ticket")
            .field("key", &self.key())
            .field("token", &self.token())
            .field("remaining", &remaining)
            .finish_non_exhaustive()
    }
}
