//! `Lock`: a request for a key, a key set or a semaphore permit that keeps its queue position through failovers.
//!
//! Invariant: one call has at most one request that can still be granted. It sends another only after the server has
//! refused the previous one or confirmed its cancel.

use std::fmt;
use std::panic::Location;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::acquire::{AcquireArgs, Overtime, finish, request};
use crate::arguments;
use crate::clock::{Nanos, SECOND, nanos};
use crate::core::RETRY_TIMEOUT;
use crate::core::requests::{Claim, Outcome, Retry};
use crate::core::types::{DomainName, Response};
use crate::error::TicketError;
use crate::events::Call;
use crate::explain::explain;
use crate::holdings::Site;
use crate::protocol::fields::{WAIT_MAX, escaped};
use crate::shared::{Handle, ensure_granting, refused};
use crate::ticket::Ticket;
use crate::waiting::Waiting;

pub(crate) const DEFAULT_TIME: Duration = Duration::from_secs(30);
const NESTED_HINT: &str = "release that ticket first, or pass a reference to it";

/// A request built by [`lock`](crate::TicketBroker::lock), [`lock_all`](crate::TicketBroker::lock_all),
/// [`semaphore`](crate::TicketBroker::semaphore) or [`pool`](crate::TicketBroker::pool). Await it to get a [`Ticket`].
///
/// It keeps its queue position when the leader changes. Dropping the future cancels the request. The errors are
/// those of [`acquire`](crate::TicketBroker::acquire), plus `Conflict`. `Indeterminate` occurs
/// only if a lost request could not be cancelled within the wait.
///
/// Locks are not reentrant. A task that waits for a key that it holds queues behind itself: the crate logs a warning,
/// and the timeout says where the task took the key. Pass `&Ticket` to the inner function instead.
///
/// A request passes the waiters that wait for a ticket of its own task, so locks taken in a fixed order cannot
/// deadlock with a key set. A ticket counts for the task that awaited its `Lock`, even after it has moved.
#[derive(Clone)]
#[must_use = "a lock request does nothing until it is awaited"]
pub struct Lock {
    pub(crate) handle: Arc<Handle>,
    claim: Result<Claim, TicketError>,
    wait: Duration,
    pub(crate) max_waiting: Option<usize>,
    lease: Duration,
    min_work_budget: Duration,
    pub(crate) extend_for: Duration,
    confirm_release: bool,
    shared: bool,
    allow_other_limits: bool,
    weight: Option<u32>,
    note: String,
    site: Site,
}

impl Lock {
    #[track_caller]
    pub(crate) fn new(handle: Arc<Handle>, claim: Result<Claim, TicketError>) -> Self {
        Self {
            handle,
            claim,
            wait: DEFAULT_TIME,
            max_waiting: None,
            lease: DEFAULT_TIME,
            min_work_budget: Duration::ZERO,
            extend_for: Duration::MAX,
            confirm_release: true,
            shared: false,
            note: String::new(),
            allow_other_limits: false,
            weight: None,
            site: Location::caller(),
        }
    }

    /// Sets how long to wait. The default is 30 s. Zero makes one attempt, and `Duration::MAX` has no limit.
    ///
    /// When the wait is over, the call takes one more round trip to tell a held key from an outage, and 0.5 s if the
    /// leader is silent. A call also gets up to 0.5 s more while the broker is connecting or the leader changes.
    /// A single attempt waits and repeats through a planned change of leader, for about a second.
    /// In a burst of thousands of calls it waits until it can be sent, so even the shortest wait gets a free key.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Refuses the call at once, without a request, if this many calls with such a limit already wait for one of its
    /// keys in this broker. The default is no limit. Use it for buyers in a rush, who would slow the holders down.
    ///
    /// A call counts from its first poll until it resolves or is dropped. The refusal is a `Timeout`, which
    /// [is unavailable](TicketError::is_unavailable) during an outage. It says nothing about the key, which may be
    /// free. The request fails with `InvalidInput` for 0.
    pub fn max_waiting(self, calls: usize) -> Self {
        Self { max_waiting: Some(calls), ..self }
    }

    /// Sets the lease, from 1 to 250 s. The default is 30 s.
    ///
    /// The lease is how long a crashed holder blocks the key. [`auto_extend_for`](Self::auto_extend_for) limits a live one.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Rejects a grant that arrives with less than this much lease left. The default is zero.
    pub fn min_work_budget(self, min_work_budget: Duration) -> Self {
        Self { min_work_budget, ..self }
    }

    /// Sets whether the lease is extended until the ticket is released, dropped or lost. The default is true.
    ///
    /// A task on the broker's runtime does this. Extensions can fail, so watch [`Ticket::wait_lost`].
    pub fn auto_extend(self, auto_extend: bool) -> Self {
        self.auto_extend_for(if auto_extend { Duration::MAX } else { Duration::ZERO })
    }

    /// Extends the lease only for this long after the grant, so that hung work cannot keep the key for ever.
    ///
    /// The ticket is then lost within one more lease, unless you extend or release it. This and
    /// [`auto_extend`](Self::auto_extend) replace each other.
    pub fn auto_extend_for(self, limit: Duration) -> Self {
        Self { extend_for: limit, ..self }
    }

    /// Sets whether [`Ticket::release`] waits for the server's reply. The default is true.
    ///
    /// With false, a caller waits for one consensus round per lock instead of two. The release keeps its retries, and
    /// this broker's next request for the key is not refused because of it. In return, a revocation that the ticket has
    /// not yet heard of goes unreported, and other clients can see the key held for one more round.
    pub fn confirm_release(self, confirm_release: bool) -> Self {
        Self { confirm_release, ..self }
    }

    /// Makes a [`lock`](crate::TicketBroker::lock) a reader's. The default is false.
    ///
    /// Up to 65,535 readers hold a key together, each with its own lease and fencing token. A plain lock or a key set
    /// is the writer. All wait in one queue, so a waiting writer stops later readers. A reader never upgrades.
    ///
    /// The request fails with `InvalidInput` for a key set or semaphore.
    pub fn shared(self, shared: bool) -> Self {
        Self { shared, ..self }
    }

    /// Asks for this many permits of a [`semaphore`](crate::TicketBroker::semaphore) or a
    /// [`pool`](crate::TicketBroker::pool), up to its limit. The default is 1.
    ///
    /// The request gets all of them or none, under one lease and one fencing token, and later requests wait behind it.
    /// [`Ticket::slots`] says which permits it got.
    ///
    /// The request fails with `InvalidInput` for 0, above the limit, or for a lock. Above 1, it fails with `Unsupported`
    /// until the cluster's upgrade to 2.0 is finished. It fails with `Denied` above the client token's quota.
    pub fn weight(self, weight: u32) -> Self {
        Self { weight: Some(weight), ..self }
    }

    /// Lets a [`semaphore`](crate::TicketBroker::semaphore) request queue while the name is in use with another limit,
    /// instead of failing with `Conflict`. The default is false.
    ///
    /// The request is granted when its own limit and every holder's allow it. It fails with `InvalidInput` for a
    /// lock.
    pub fn allow_other_limits(self, allow_other_limits: bool) -> Self {
        Self { allow_other_limits, ..self }
    }

    /// Attaches text to the grant, which [`inspect`](crate::TicketBroker::inspect) and operators see.
    ///
    /// The request fails with `InvalidInput` for more than 256 bytes or a control character.
    pub fn note(self, note: impl Into<String>) -> Self {
        Self { note: note.into(), ..self }
    }

    async fn acquire(self) -> Result<Ticket, TicketError> {
        let handle = &self.handle;
        let lease = arguments::lease(self.lease)?;
        let claim = arguments::with_options(self.claim?, self.shared, self.allow_other_limits)?;
        let claim = arguments::with_weight(claim, self.weight)?;
        let (since, wait) = (handle.now(), nanos(self.wait));
        let holds = handle.holdings().tokens(since);
        let note = arguments::note(self.note)?;
        let max_waiting = self.max_waiting.map(arguments::max_waiting).transpose()?;
        let args = AcquireArgs {
            claim: Claim { since, deadline: since + wait, resumable: true, holds, note, ..claim },
            wait,
            lease,
            budget: arguments::budget(self.min_work_budget, lease)?,
        };
        tokio::runtime::Handle::try_current().map_err(|_| arguments::no_runtime())?;
        let nested = handle.holdings().nested(&args.claim, args.claim.since);
        if let Some(nested) =
            nested.as_ref().filter(|_| args.wait > 0 && handle.holdings().first_warning(self.site))
        {
            log!(Warn, "the lock at {} waits for its own task: {nested}; {NESTED_HINT}", self.site);
        }
        let call = handle.call(&args.claim.keys, args.claim.weight).map(Call::asked);
        let waiting = match max_waiting.map(|limit| admit(handle, &args.claim, limit)).transpose() {
            Ok(waiting) => waiting,
            Err(refusal) => {
                // A caller that retries at once would otherwise keep the holder from running.
                tokio::task::yield_now().await;
                return finish(handle, &args, Err(refusal), call);
            }
        };
        let outcome = request_until_deadline(handle, &args).await;
        let paused = outcome.as_ref().is_ok_and(Outcome::is_paused);
        let result = finish(handle, &args, outcome, call);
        drop(waiting);
        let mut ticket = match result {
            Ok(ticket) => ticket,
            Err(error) if paused => return Err(error),
            Err(mut error) => {
                // The earlier ticket may have ended during the wait.
                let nested = nested.and_then(|_| handle.holdings().nested(&args.claim, handle.now()));
                if let (TicketError::Timeout { detail }, Some(nested)) = (&mut error, nested) {
                    *detail += &format!("; {nested}; {NESTED_HINT}");
                    return Err(error);
                }
                return Err(explain(handle, &args.claim, error).await);
            }
        };
        ticket.confirm_release = self.confirm_release;
        ticket.add_to_holdings(args.claim, self.site);
        Ok(ticket.with_upkeep(nanos(self.extend_for)))
    }
}

/// Counts a call towards `max_waiting`. Fails if `limit` calls wait for one of its keys, or the broker takes no calls.
fn admit<'a>(handle: &'a Handle, claim: &'a Claim, limit: usize) -> Result<Waiting<'a>, TicketError> {
    handle.bind()?;
    let in_outage = handle.with(|core| {
        ensure_granting(core)?;
        core.pool.refusal().map_or(Ok(core.pool.is_in_outage()), |reason| Err(refused(reason)))
    })?;
    handle.waiting_calls.admit(&claim.keys, limit).map_err(|full| {
        let cause = format!(
            "the limit max_waiting({limit}) is reached, because that many calls of this broker already wait for '{}'",
            escaped(full.as_bytes())
        );
        if !in_outage {
            return TicketError::not_queued(&format!("{cause}; retry later, or raise the limit"));
        }
        let problems = handle.with(|core| core.pool.last_problems());
        TicketError::unavailable(format!("{cause}, and no leader answers{problems}; check `ticketing status`"))
    })
}

/// Repeats the request when the server's longest wait is over, and when the request is lost.
async fn request_until_deadline(handle: &Handle, args: &AcquireArgs) -> Result<Outcome, TicketError> {
    let deadline = args.claim.deadline;
    let (mut repeat, mut overtime) = (false, Overtime::default());
    loop {
        let wait_end = deadline.min(handle.now() + WAIT_MAX * SECOND);
        match request(handle, args, repeat, &mut overtime).await? {
            outcome if outcome.is_timeout() && wait_end < deadline && handle.now() < deadline => {}
            Outcome::Interrupted { owner, domain } => {
                let limit = overtime.limit(handle, args);
                if let Err(outcome) = confirm_cancel(handle, args, owner, domain, limit).await {
                    return Ok(outcome);
                }
            }
            outcome => return Ok(outcome),
        }
        repeat = true;
    }
}

/// Repeats a lost request's cancel until the leader answers it. An error is the call's final outcome.
async fn confirm_cancel(
    handle: &Handle,
    AcquireArgs { claim, wait, .. }: &AcquireArgs,
    owner: u64,
    domain: Option<DomainName>,
    deadline: Nanos,
) -> Result<(), Outcome> {
    loop {
        let now = handle.now();
        let (reply, response) = oneshot::channel();
        // The core's own cancel for this owner shares the frame, and covers `settled`.
        let cancel = Retry::cancel(owner, claim.key.clone(), domain.clone(), deadline.min(now + RETRY_TIMEOUT), 0);
        let submitted = now < deadline
            && handle.with(|core| {
                ensure_granting(core).is_ok()
                    && core.pool.refusal().is_none()
                    && core.submit(Retry { reply: Some(reply), ..cancel }, now).is_some()
            });
        if !submitted {
            return Err(Outcome::Lost);
        }
        let leaderless =
            handle.until(|core| &core.effects.readiness, |core| (!core.pool.expects_leader()).then_some(()));
        let response = tokio::select! {
            response = response => response,
            () = leaderless, if *wait == 0 => return Err(Outcome::Lost),
            () = handle.shutting_down() => return Err(Outcome::Lost),
        };
        match response {
            Ok(Response::Denied) => return Err(Outcome::Denied),
            Ok(Response::Missing) | Err(_) => {}
            Ok(_) => return Ok(()),
        }
    }
}

impl IntoFuture for Lock {
    type Output = Result<Ticket, TicketError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Lock")
            .field("keys", &self.claim.as_ref().map(|claim| &claim.keys))
            .finish_non_exhaustive()
    }
}
