//! The task that extends one lease and reports its loss.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::oneshot;

use crate::clock::{COUNTS_SLEEP, NEVER, Nanos, SECOND, SleepDetector, less_drift, nanos};
use crate::core::RETRY_TIMEOUT;
use crate::core::lease::LeaseState;
use crate::core::requests::{Operation, Retry};
use crate::core::types::Response;
use crate::error::TicketError;
use crate::inspect::inspect;
use crate::protocol::fields::escaped;
use crate::shared::{Handle, ensure_open};

/// Timers stop during suspend, so a wait for a lease's end rereads the elapsed clock this often.
pub(crate) const CLOCK_POLL: Nanos = SECOND;
/// The shortest pause between automatic extensions.
const EXTEND_PAUSE: Nanos = SECOND / 20;

/// Starts the task, if the lease is extended automatically, has a hook to report to, or may miss a sleep.
///
/// The task runs on the broker's runtime, so the caller's runtime may be idle, blocked or gone.
pub(crate) fn start(handle: &Arc<Handle>, state: &Arc<LeaseState>, extend_for: Nanos) {
    if extend_for == 0 && handle.events().is_none() && COUNTS_SLEEP {
        return;
    }
    let extend_until = if extend_for == 0 || extend_for >= NEVER { extend_for } else { handle.now() + extend_for };
    state.inner().extend_until = extend_until;
    let mut spare = runtime::Handle::try_current().ok();
    if let Some(runtime) = handle.with(|core| core.runtime().cloned()).or_else(|| spare.take()) {
        runtime.spawn(Upkeep { broker: Arc::downgrade(handle), state: state.clone(), extend_until, spare }.run());
    }
}

struct Upkeep {
    /// Weak, so that the last ticket's drop closes the broker.
    broker: Weak<Handle>,
    state: Arc<LeaseState>,
    /// No extension starts from this time on.
    extend_until: Nanos,
    /// The caller's runtime, which takes over if the broker's shuts down.
    spare: Option<runtime::Handle>,
}

impl Upkeep {
    async fn run(mut self) {
        self.tend().await;
        self.spare = None;
    }

    /// Extends whenever a third of the lease has passed, until the ticket is given up or lost.
    ///
    /// The lease may have ended while the machine slept, which only the leader can tell. A jump of the wall clock
    /// therefore starts extensions at once, until one that began after the jump is confirmed. A lease that must not be
    /// extended is inspected instead.
    async fn tend(&mut self) {
        let (mut open, mut not_before) = (None, 0);
        let (mut sleep, mut unproven) = (None, false);
        loop {
            let mut changed = pin!(self.state.changed.notified());
            changed.as_mut().enable();
            let Some(handle) = self.broker.upgrade() else { return };
            let now = handle.now();
            if self.state.inner().given_up || self.state.report_loss(now) {
                return;
            }
            let (expiry, lease) = {
                let inner = self.state.inner();
                (inner.expiry, u64::from(inner.lease) * SECOND)
            };
            if sleep.get_or_insert_with(|| SleepDetector::new(now)).has_jumped(now) {
                (open, unproven) = (None, true);
            }
            if unproven && now >= self.extend_until.max(not_before) {
                not_before = now + CLOCK_POLL;
                tokio::select! {
                    answered = ask_for_expiry(&handle, &self.state, expiry) => unproven = !answered,
                    () = changed => {}
                }
                continue;
            }
            let planned = if unproven { 0 } else { expiry.saturating_sub(lease / 3 * 2) };
            let idle = now < self.extend_until && open.is_none();
            let due = if idle { planned.max(not_before) } else { NEVER };
            if now >= due {
                not_before = now + EXTEND_PAUSE;
                match handle.bind().and_then(|()| begin_extension(&handle, &self.state, None, true)) {
                    Ok(response) => open = response,
                    Err(_) if handle.with(|core| core.pool.closing) => self.extend_until = 0,
                    // The table is full, or the runtime is shutting down.
                    Err(_) => {}
                }
                continue;
            }
            drop(handle);
            // The core applies the response to the lease state.
            let response = async { Some(open.as_mut()?.await) };
            tokio::select! {
                Some(response) = response => {
                    open = None;
                    unproven &= response != Ok(Response::Extended);
                    if response == Ok(Response::Denied) {
                        self.extend_until = 0;
                        log!(Warn, "{}", TicketError::denied("extend", &escaped(self.state.key.as_bytes())));
                    }
                }
                () = changed => {}
                () = tokio::time::sleep(Duration::from_nanos(due.min(expiry).saturating_sub(now).min(CLOCK_POLL))) => {}
            }
        }
    }
}

impl Drop for Upkeep {
    fn drop(&mut self) {
        if let Some(runtime) = self.spare.take() {
            let (broker, state) = (self.broker.clone(), self.state.clone());
            runtime.spawn(Self { broker, state, extend_until: self.extend_until, spare: None }.run());
        }
    }
}

/// Shortens a lease that seemed to last until `expiry` to what the leader reports. Returns false if it must be repeated.
async fn ask_for_expiry(handle: &Handle, state: &LeaseState, expiry: Nanos) -> bool {
    let began = handle.now();
    let Ok(found) = inspect(handle, &state.key, state.token).await else { return false };
    let holder = found.holders.iter().find(|holder| holder.token == state.token);
    let mut inner = state.inner();
    // The answer may be older than an extension that was confirmed meanwhile.
    let current = inner.expiry == expiry;
    if current && !inner.given_up {
        inner.expiry = expiry.min(began + holder.map_or(0, |holder| less_drift(nanos(holder.lease_left))));
    }
    drop(inner);
    state.notify();
    current
}

/// Starts an extension. Returns `None` if the ticket is lost, or if the extension is `automatic` and no longer wanted.
pub(crate) fn begin_extension(
    handle: &Handle,
    state: &Arc<LeaseState>,
    lease: Option<u16>,
    automatic: bool,
) -> Result<Option<oneshot::Receiver<Response>>, TicketError> {
    let now = handle.now();
    handle.with(|core| {
        let mut inner = state.inner();
        // The ticket may have been dropped on another thread. No extension may follow its release.
        if automatic && inner.given_up {
            return Ok(None);
        }
        if inner.result.is_some() || inner.releasing.is_some() {
            return Err(TicketError::released(&state.key));
        }
        if inner.is_lost(now) {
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
        core.submit(retry, now).map(|_| Some(response)).ok_or_else(|| TicketError::too_many(&state.key))
    })
}
