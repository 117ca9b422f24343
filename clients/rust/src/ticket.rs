//! `Ticket`: the caller's handle to one grant.

use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::arguments;
use crate::clock::{Nanos, SECOND};
use crate::core::lease::LeaseState;
use crate::core::requests::{Claim, Operation, Retry};
use crate::core::types::{Key, Response};
use crate::core::{Core, RETRY_TIMEOUT, expires_by};
use crate::error::TicketError;
use crate::holdings::{HoldingId, Site};
use crate::protocol::fields::escaped;
use crate::shared::Handle;

/// Timers stop during suspend, so `wait_lost` rereads the elapsed clock this often.
const CLOCK_POLL: Nanos = SECOND;
/// The shortest pause between automatic extensions.
const EXTEND_PAUSE: Nanos = SECOND / 20;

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
    slot: Option<u32>,
    shared: bool,
    pub(crate) confirm_release: bool,
    extender: Option<AbortHandle>,
    holding: Option<HoldingId>,
}

impl Ticket {
    pub(crate) fn new(handle: Arc<Handle>, state: LeaseState, keys: Key, slot: Option<u32>, shared: bool) -> Self {
        Self {
            state: Arc::new(state),
            handle,
            keys,
            slot,
            shared,
            confirm_release: true,
            extender: None,
            holding: None,
        }
    }

    pub(crate) fn from_token(handle: Arc<Handle>, key: Key, token: u64) -> Self {
        Self::new(handle, LeaseState::from_token(key.clone(), token), key, None, false)
    }

    /// Every key that this ticket holds.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.split(' ')
    }

    /// A semaphore permit's slot, in `0..limit`, or `None` for a lock. Fence each slot separately.
    #[must_use]
    pub fn slot(&self) -> Option<u32> {
        self.slot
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
    /// In the transaction that writes your data, check that the token is at least the key's high-water mark and
    /// advance the mark. Release the lock after the commit or rollback.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.state.token
    }

    /// The grant's domain as `<first token>.<16 hex digits>`, or `None` for a legacy (0.3.0) server.
    #[must_use]
    pub fn domain(&self) -> Option<&str> {
        self.state.domain.as_deref()
    }

    /// A lower bound on the remaining lease. It is zero once the ticket is released or lost.
    ///
    /// This does not replace fencing: the process may pause right after the call.
    #[must_use]
    pub fn conservative_remaining(&self) -> Duration {
        let over = self.domain_superseded();
        let now = self.handle.now();
        let inner = self.state.inner();
        if over || inner.lost || inner.result.is_some() {
            return Duration::ZERO;
        }
        Duration::from_nanos(inner.expiry.saturating_sub(now))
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
        let over = self.domain_superseded();
        let now = self.handle.now();
        let mut inner = self.state.inner();
        inner.lost |= inner.is_lost(now);
        over || inner.lost
    }

    /// Waits until the ticket is lost (true) or released (false).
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
        let over = self.handle.with(|core| core.effects.domain_changed.clone());
        loop {
            let mut changed = pin!(self.state.changed.notified());
            let mut domain_over = pin!(over.notified());
            changed.as_mut().enable();
            domain_over.as_mut().enable();
            if self.lost() {
                return true;
            }
            let (released, expiry) = {
                let inner = self.state.inner();
                (inner.result.is_some(), inner.expiry)
            };
            if released {
                return false;
            }
            let left = expiry.saturating_sub(self.handle.now()).clamp(1, CLOCK_POLL);
            tokio::select! {
                () = changed => {}
                () = domain_over => {}
                () = tokio::time::sleep(Duration::from_nanos(left)) => {}
            }
        }
    }

    fn domain_superseded(&self) -> bool {
        self.handle.with(|core| core.pool.domains.is_superseded(self.state.domain.as_ref()))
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
        self.stop_holding();
        self.handle.bind()?;
        if !self.confirm_release {
            return self.release_unconfirmed();
        }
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
                return Err(self.failure("release", response, "it may be held until its lease expires"));
            }
        }
    }

    /// Ends the ticket and releases its lock in the background. Returns false if it was already lost.
    fn release_unconfirmed(&self) -> Result<bool, TicketError> {
        let (held, now, state) = (!self.lost(), self.handle.now(), &self.state);
        let released = self.handle.with(|core| {
            let mut inner = state.inner();
            if let Some(result) = inner.result {
                return Ok(result);
            }
            ensure_open(core)?;
            (inner.result, inner.release_started) = (Some(held), true);
            let longest = inner.longest;
            drop(inner);
            core.compensate(state.token, self.keys.clone(), state.domain.clone(), longest, now);
            Ok(held)
        });
        state.notify();
        released
    }

    /// The error for a release or extension that the server did not confirm.
    fn failure(&self, operation: &str, response: Response, result: &str) -> TicketError {
        let key = escaped(self.state.key.as_bytes());
        if response == Response::Denied {
            return TicketError::denied(operation, &key);
        }
        self.handle.with(|core| {
            if let Some(reason) = core.pool.refused_token() {
                return TicketError::Auth {
                    detail: format!("cannot {operation} '{key}': {}; {result}", reason.detail),
                };
            }
            let cause = format!("no reply within {} s{}", RETRY_TIMEOUT / SECOND, core.pool.last_problems());
            TicketError::Io { detail: format!("cannot {operation} '{key}': {cause}; try again, or {result}") }
        })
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
                return Err(too_many(&state.key));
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
        self.handle.bind()?;
        let Some(response) = begin_extension(&self.handle, &self.state, lease)? else { return Ok(false) };
        match response.await.unwrap_or(Response::Missing) {
            Response::Extended => Ok(!self.lost()),
            Response::NotHeld => Ok(false),
            response => Err(self.failure("extend", response, "the old lease still applies")),
        }
    }

    /// Stops extending the lease without releasing the lock, and returns the fencing token.
    ///
    /// Another process can then [`adopt`](crate::TicketBroker::adopt) the lock, until its lease expires.
    #[must_use = "only the fencing token can adopt or release the lock"]
    pub fn detach(self) -> u64 {
        self.stop_holding();
        self.state.inner().release_started = true;
        self.token()
    }

    /// Proves an adopted lease with an extension, and keeps extending it. Returns `None` if the grant has ended.
    pub(crate) async fn take_over(self) -> Result<Option<Self>, TicketError> {
        // A failed or dropped adoption must not release the lock.
        self.state.inner().release_started = true;
        let runtime = tokio::runtime::Handle::try_current().map_err(|_| arguments::no_runtime())?;
        if !self.extend(None).await? {
            return Ok(None);
        }
        self.state.inner().release_started = false;
        Ok(Some(self.extend_automatically(&runtime)))
    }

    /// Starts a task that extends the lease until the ticket is released, dropped or lost.
    pub(crate) fn extend_automatically(mut self, runtime: &tokio::runtime::Handle) -> Self {
        self.extender =
            Some(runtime.spawn(keep_extending(Arc::downgrade(&self.handle), self.state.clone())).abort_handle());
        self
    }

    /// Records that the current task holds this ticket.
    pub(crate) fn add_to_holdings(&mut self, claim: Claim, site: Site) {
        self.holding = Some(self.handle.holdings().add(claim, self.state.clone(), site));
    }

    /// Stops the automatic extension and leaves the task's holdings.
    fn stop_holding(&self) {
        if let Some(id) = self.holding {
            self.handle.holdings().remove(id);
        }
        if let Some(extender) = &self.extender {
            extender.abort();
            // A blocked runtime never let the task notice the loss.
            warn_if_lost(&self.handle, &self.state);
        }
    }
}

/// Warns once if a lease that was extended automatically has ended before its release began.
fn warn_if_lost(handle: &Handle, state: &LeaseState) {
    let superseded = handle.with(|core| core.pool.domains.is_superseded(state.domain.as_ref()));
    let mut inner = state.inner();
    let lost = !inner.release_started && (superseded || inner.is_lost(handle.now()));
    if lost && !std::mem::replace(&mut inner.loss_logged, true) {
        drop(inner);
        log!(
            Warn,
            "the lease of '{}' was lost while its ticket was in use, so another client may hold the key; stop the \
             work at `Ticket::wait_lost`, and do not block the runtime that extends the lease",
            escaped(state.key.as_bytes())
        );
    }
}

/// Extends whenever a third of the lease has passed. The weak handle lets the last ticket's drop close the broker.
async fn keep_extending(broker: Weak<Handle>, state: Arc<LeaseState>) {
    while let Some(handle) = broker.upgrade() {
        let due = {
            let inner = state.inner();
            if inner.release_started {
                return;
            }
            inner.expiry.saturating_sub(u64::from(inner.lease) * SECOND / 3 * 2)
        };
        let remaining = due.saturating_sub(handle.now());
        let started =
            (remaining == 0).then(|| handle.bind().and_then(|()| begin_extension(&handle, &state, None)));
        if matches!(started, Some(Ok(None))) {
            warn_if_lost(&handle, &state);
        }
        drop(handle);
        match started {
            // The core applies the response to the lease state.
            Some(Ok(Some(response))) => {
                if response.await == Ok(Response::Denied) {
                    return log!(Warn, "{}", TicketError::denied("extend", &escaped(state.key.as_bytes())));
                }
            }
            None | Some(Err(TicketError::Io { .. })) => {}
            Some(_) => return,
        }
        tokio::time::sleep(Duration::from_nanos(remaining.clamp(EXTEND_PAUSE, CLOCK_POLL))).await;
    }
}

/// Starts an extension. Returns `None` if the ticket is lost.
fn begin_extension(
    handle: &Handle,
    state: &Arc<LeaseState>,
    lease: Option<u16>,
) -> Result<Option<oneshot::Receiver<Response>>, TicketError> {
    let now = handle.now();

    handle.with(|core| {
        let mut inner = state.inner();
        if inner.result.is_some() || inner.releasing.is_some() {
            return Err(TicketError::InvalidInput {
                field: "ticket",
                value: format!("for '{}', which is released", escaped(state.key.as_bytes())),
                range: "a ticket that is held".to_owned(),
            });
        }
        if inner.is_lost(now) || core.pool.domains.is_superseded(state.domain.as_ref()) {
            return Ok(None);
        }
        let lease = lease.unwrap_or(inner.lease);
        ensure_open(core)?;
        inner.longest = inner.longest.max(lease);
        drop(inner);
        let (reply, response) = oneshot::channel();
        let mut retry = Retry::release(state.token, state.key.clone(), state.domain.clone(), now + RETRY_TIMEOUT);
        retry.operation = Operation::Extend(lease);
        retry.ticket = Some(state.clone());
        retry.reply = Some(reply);
        core.submit(retry, now).map(|_| Some(response)).ok_or_else(|| too_many(&state.key))
    })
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

/// Fails with `Closed` if the broker accepts no requests.
pub(crate) fn ensure_open(core: &Core) -> Result<(), TicketError> {
    core.closed_reason()
        .map_or(Ok(()), |over| Err(TicketError::Closed { detail: format!("{over}; nothing was sent") }))
}

fn too_many(key: &Key) -> TicketError {
    TicketError::Io {
        detail: format!(
            "too many releases and extensions are pending; retry, or '{}' stays held until its lease expires",
            escaped(key.as_bytes())
        ),
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.stop_holding();
        let now = self.handle.now();
        let state = &self.state;
        self.handle.with(|core| {
            let mut inner = state.inner();
            if !inner.release_started && inner.result.is_none() {
                // The extension task may be running on another thread. It must not send after this release.
                inner.lost = true;
                let longest = inner.longest;
                drop(inner);
                core.compensate(state.token, self.keys.clone(), state.domain.clone(), longest, now);
            }
        });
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
