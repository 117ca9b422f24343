//! `Once`: runs a scheduled job on one of several hosts.
//!
//! Invariants: a call runs its work only if it got the marker in the first half of its hold, and nothing releases that
//! marker before the hold ends, unless a pause has kept the call from running its work. A call sends a try only when its
//! earlier tries are known to hold nothing.

use std::fmt;
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::acquire::{AcquireArgs, Overtime, finish, into_grant, request};
use crate::arguments;
use crate::clock::{MILLISECOND, Nanos, SECOND, nanos, timeout};
use crate::core::RETRY_TIMEOUT;
use crate::core::requests::{Claim, Grant, Outcome, Retry};
use crate::core::types::Key;
use crate::error::{TicketError, TicketErrorKind};
use crate::events::Call;
use crate::holdings::Site;
use crate::keys::marker_of;
use crate::lock::DEFAULT_TIME;
use crate::logging::warn_of_hidden_error;
use crate::protocol::fields::{LEASE_MAX, escaped};
use crate::shared::{Handle, ensure_granting};
use crate::ticket::Ticket;

const PAUSE: Nanos = 100 * MILLISECOND;

/// A scheduled job, built by [`once`](crate::TicketBroker::once). Call [`run`](Self::run) at each scheduled time.
#[derive(Clone)]
#[must_use = "a job does nothing until `run` is awaited"]
pub struct Once {
    handle: Arc<Handle>,
    key: String,
    hold: Duration,
    lease: Duration,
    extend_for: Duration,
    site: Site,
}

impl Once {
    #[track_caller]
    pub(crate) fn new(handle: Arc<Handle>, key: String, hold: Duration) -> Self {
        Self { handle, key, hold, lease: DEFAULT_TIME, extend_for: Duration::MAX, site: Location::caller() }
    }

    /// Sets the lease of the job's key, as [`Lock::lease`](crate::Lock::lease) does. The default is 30 s.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Limits the extension of that lease, as [`Lock::auto_extend_for`](crate::Lock::auto_extend_for) does.
    pub fn auto_extend_for(self, limit: Duration) -> Self {
        Self { extend_for: limit, ..self }
    }

    /// Runs `work` under the job's key and returns its result. Returns `None` if another call has taken this run, or
    /// if the previous run still holds the key. The latter logs a warning.
    ///
    /// The call waits up to five seconds for the leader to confirm the key's release, so the process may be frozen as
    /// soon as it returns. Without that confirmation it logs a warning, and finished work still returns its result.
    /// The call keeps the result during that wait, so in a spawned task the result must be `Send`.
    ///
    /// As under any lock, the work must watch [`Ticket::wait_lost`]. Dropping the future drops the work, and the
    /// run stays taken.
    ///
    /// # Errors
    ///
    /// After an error, the work has not run. An outage can look like a skip only if the leader's clock runs at the
    /// wrong rate. Otherwise the call asks again for half of the hold, and then fails with an error that
    /// [is unavailable](TicketError::is_unavailable). It repeats `Busy` likewise. `InvalidInput` for the key, hold or
    /// lease, and `Auth`, `Denied`, `Conflict` and `Closed`, come at once. So does `Busy` for a key that an operator
    /// has [paused](crate::Pause).
    pub async fn run<T>(self, work: impl AsyncFnOnce(&Ticket) -> T) -> Result<Option<T>, TicketError> {
        let Some(ticket) = self.take().await? else { return Ok(None) };
        let result = work(&ticket).await;
        // After a loss there is nothing to wait for, and a closing broker sends the release of a dropped ticket.
        if !ticket.lost()
            && !self.handle.with(|core| core.pool.closing)
            && let Err(error) = ticket.release().await
        {
            log!(Warn, "{error}");
        }
        Ok(Some(result))
    }

    async fn take(&self) -> Result<Option<Ticket>, TicketError> {
        let (handle, key) = (&self.handle, arguments::key(&self.key)?);
        let (hold, lease) = (arguments::hold(self.hold)?, arguments::lease(self.lease)?);
        tokio::runtime::Handle::try_current().map_err(|_| arguments::no_runtime())?;
        let (marker, start) = (marker_of(key)?, handle.now());
        let tries = Tries { handle, deadline: start + hold / 2 };
        let taken = match tries.insist(|| tries.marker(&marker, key, start + hold)).await? {
            Decision::Granted(grant) => grant,
            Decision::Paused(error) => return Err(error),
            Decision::Held => {
                if handle.with(|core| core.first_marker_warning(&marker, start)) {
                    let message = format!(
                        "skipped '{}', because this broker still holds the marker of its earlier call; make the hold \
                         shorter than the schedule's interval",
                        escaped(key.as_bytes())
                    );
                    warn_of_hidden_error(module_path!(), message);
                }
                return Ok(None);
            }
        };
        let mut ticket = match tries.insist(|| tries.job(key, lease)).await? {
            Decision::Granted(ticket) => ticket,
            Decision::Paused(error) => {
                tries.give_back(&marker, taken, start + hold).await;
                return Err(error);
            }
            Decision::Held => {
                let message = format!(
                    "no host runs '{}' this time, because the previous run still holds its key; if that run hangs, \
                     find it with `ticketing locks show` and stop it",
                    escaped(key.as_bytes())
                );
                warn_of_hidden_error(module_path!(), message);
                return Ok(None);
            }
        };
        ticket.add_to_holdings(key.into(), self.site);
        Ok(Some(ticket.with_upkeep(nanos(self.extend_for))))
    }
}

/// The result of one try.
struct Tried<T> {
    result: Result<T, TicketError>,
    /// The request that frees a grant which the try may have left behind.
    cleanup: Option<Retry>,
    paused: bool,
}

/// What a leader has decided about a key.
enum Decision<T> {
    Granted(T),
    Held,
    Paused(TicketError),
}

/// The tries of one call.
struct Tries<'a> {
    handle: &'a Arc<Handle>,
    deadline: Nanos,
}

impl Tries<'_> {
    /// Repeats a try until a leader decides.
    async fn insist<T, F: Future<Output = Tried<T>>>(
        &self,
        one: impl Fn() -> F,
    ) -> Result<Decision<T>, TicketError> {
        loop {
            let (error, cleanup) = match one().await {
                Tried { result: Ok(granted), .. } => return Ok(Decision::Granted(granted)),
                Tried { result: Err(error), paused: true, .. } => return Ok(Decision::Paused(error)),
                Tried { result: Err(error), cleanup, .. } => (error, cleanup),
            };
            let may_repeat = match (error.kind(), cleanup) {
                (_, Some(cleanup)) => self.confirm(cleanup).await,
                // The broker is closing, so nothing can confirm that this try holds nothing.
                (TicketErrorKind::Indeterminate, None) => false,
                (kind, None)
                    if kind == TicketErrorKind::Busy || error.is_unavailable() || error.is_not_queued() =>
                {
                    true
                }
                (TicketErrorKind::Timeout, None) => return Ok(Decision::Held),
                _ => return Err(error),
            };
            let pause = PAUSE.min(self.deadline.saturating_sub(self.handle.now()));
            timeout(Duration::from_nanos(pause), self.handle.shutting_down()).await;
            self.handle.with(|core| ensure_granting(core))?;
            if !may_repeat || self.handle.now() >= self.deadline {
                return Err(error);
            }
        }
    }

    /// Returns whether a leader confirms a cleanup before the deadline. The core's own gives up after five seconds.
    async fn confirm(&self, cleanup: Retry) -> bool {
        let ((reply, response), now) = (oneshot::channel(), self.handle.now());
        let cleanup = Retry { reply: Some(reply), optional: true, ..cleanup };
        if now >= self.deadline || self.handle.is_shutting_down() {
            return false;
        }
        self.handle.with(|core| core.submit(cleanup, now));
        tokio::select! {
            response = response => response.is_ok_and(|response| !response.is_unconfirmed()),
            () = self.handle.shutting_down() => false,
        }
    }

    async fn ask(&self, key: &str, lease: u16) -> (AcquireArgs, Tried<Outcome>) {
        let since = self.handle.now();
        let claim = Claim { since, deadline: since, resumable: true, insists: true, ..key.into() };
        let args = AcquireArgs { claim, wait: 0, lease, budget: 0 };
        let outcome = request(self.handle, &args, false, &mut Overtime::default()).await;
        let cleanup = match outcome.clone() {
            Ok(Outcome::Interrupted { owner, domain }) => {
                Some(Retry::cancel(owner, key.into(), domain, self.deadline, 0))
            }
            Ok(Outcome::Granted(grant)) => {
                Some(Retry::release(grant.token, key.into(), grant.domain, self.deadline))
            }
            _ => None,
        };
        let paused = outcome.as_ref().is_ok_and(Outcome::is_paused);
        (args, Tried { result: outcome, cleanup, paused })
    }

    async fn marker(&self, key: &str, job: &str, end: Nanos) -> Tried<Grant> {
        let handle = self.handle;
        // The extra second lets the release arrive before the expiry.
        let lease = (end.saturating_sub(handle.now()).div_ceil(SECOND) + 1).min(LEASE_MAX) as u16;
        let (args, Tried { result: mut outcome, cleanup, paused }) = self.ask(key, lease).await;
        if let Ok(Outcome::Explained(_, explanation)) = &mut outcome {
            job.clone_into(&mut explanation.key);
        }
        let result = into_grant(handle, &args, outcome).and_then(|grant| {
            let now = handle.now();
            if grant.read <= self.deadline {
                handle.with(|core| core.keep_marker(key.into(), grant.clone(), end, now));
                return Ok(grant);
            }
            handle.with(|core| core.compensate(grant.token, key.into(), grant.domain, lease, now));
            Err(TicketError::unavailable(format!(
                "the job did not run: '{}' was granted after half of the hold, when another host may have finished \
                 this run; check `ticketing status`, or use a longer hold",
                escaped(key.as_bytes())
            )))
        });
        Tried { result, cleanup, paused }
    }

    /// Frees the marker, so that no other host skips a run that nobody has made. It waits for the leader's reply,
    /// because the program may exit next.
    async fn give_back(&self, marker: &str, grant: Grant, end: Nanos) {
        let (marker, now) = (Key::from(marker), self.handle.now());
        let release = self.handle.with(|core| {
            core.free_marker(marker.clone(), grant, end, now);
            core.dispatcher.retries.watch_releases(&marker)
        });
        if let Some(release) = release {
            self.handle.confirmed(release, Duration::from_nanos(RETRY_TIMEOUT)).await;
        }
    }

    async fn job(&self, key: &str, lease: u16) -> Tried<Ticket> {
        let call = self.handle.call(key, 1).map(Call::asked);
        let (args, Tried { result: outcome, cleanup, paused }) = self.ask(key, lease).await;
        Tried { result: finish(self.handle, &args, outcome, call), cleanup, paused }
    }
}

impl fmt::Debug for Once {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Once").field("key", &self.key).field("hold", &self.hold).finish_non_exhaustive()
    }
}
