//! The mutex around the core, and the code that runs the core's deferred effects.
//!
//! The mutex is never held across an `await`. Wakers are woken and dropped after it is released, because they can
//! run arbitrary code, including a ticket's `drop`.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::Notify;

use crate::access::Access;
use crate::arguments;
use crate::backlog::Backlog;
use crate::clock::{Clock, Nanos, timeout};
use crate::core::requests::Operation;
use crate::core::session::TOKEN_MISSING;
use crate::core::types::{CloseKind, CloseReason, SessionId};
use crate::core::{Core, Deferred, Settings, Task};
use crate::error::TicketError;
use crate::events::{Call, Event, EventKind, Events, Hooks};
use crate::exit_flush::{ExitFlush, Socket};
use crate::holdings::Holdings;
use crate::random::Random;
use crate::resolve::Resolver;
use crate::waiting::WaitingCalls;

/// How long the last drop waits for the event hook, and then for the logger.
const EXIT_FLUSH: Duration = Duration::from_millis(100);

const TOKEN_WITHHELD: &str = "the cluster needs a client token (auth_failed), but `ticketing run` removed \
                              TICKETING_TOKEN from this job's environment; add --pass-token to that command";

/// Starts a task on a runtime. The broker supplies it, because the tasks themselves depend on [`Shared`].
pub(crate) type Spawn = fn(&runtime::Handle, TaskGuard, Task);

/// State shared by a broker's tasks. The tasks stop when the [`Handle`] is dropped.
pub(crate) struct Shared {
    core: Mutex<Core>,
    /// Never locked together with the core.
    exit_flush: Mutex<ExitFlush>,
    pub(crate) clock: Clock,
    pub(crate) access: Access,
    pub(crate) resolver: Resolver,
    /// `None` without a hook.
    events: Option<Events>,
    spawn: Spawn,
}

impl Shared {
    pub(crate) fn new(settings: Settings, access: Access, clock: Clock, hooks: Hooks, spawn: Spawn) -> Arc<Self> {
        let events = (!hooks.hooks.is_empty()).then(|| Backlog::new(hooks));
        let core = Mutex::new(Core::new(settings, Random::new()));
        Arc::new(Self {
            core,
            exit_flush: Mutex::default(),
            clock,
            access,
            resolver: Resolver::default(),
            events,
            spawn,
        })
    }

    /// Runs `work` under the lock, then runs its effects outside the lock.
    pub(crate) fn with<R>(self: &Arc<Self>, work: impl FnOnce(&mut Core) -> R) -> R {
        let (result, deferred) = {
            // Ignore poisoning: a bug in the core must not make every ticket's `drop` panic.
            let mut core = self.core.lock().unwrap_or_else(PoisonError::into_inner);
            let result = work(&mut core);
            (result, core.take_deferred())
        };
        for one in deferred {
            self.run_effect(one);
        }
        result
    }

    fn exit_flush(&self) -> MutexGuard<'_, ExitFlush> {
        self.exit_flush.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the socket of a task that its runtime is dropping.
    pub(crate) fn detach(self: &Arc<Self>, session: SessionId, socket: Socket) {
        let now = self.clock.now();
        let stays = self.with(|core| core.session_detached(session, now));
        self.exit_flush().take(session, socket, stays);
    }

    fn report_session(&self, kind: EventKind, address: String, open: Nanos) {
        if let Some(events) = &self.events {
            let mut event = Event::new(kind);
            (event.detail, event.duration) = (address, Duration::from_nanos(open));
            events.push(event);
        }
    }

    fn run_effect(self: &Arc<Self>, deferred: Deferred) {
        match deferred {
            Deferred::Wake(waker) => waker.wake(),
            Deferred::Drop(waker) => drop(waker),
            Deferred::Notify(one) => one.notify_one(),
            Deferred::NotifyAll(all) => all.notify_waiters(),
            Deferred::Ticket(ticket) => ticket.notify(),
            Deferred::Answered(ticket, operation, response) => {
                match operation {
                    Operation::Extend(_) => ticket.call().iter().for_each(|call| call.extended(response.as_str())),
                    Operation::Release | Operation::Cancel => ticket.report_end(response.as_str()),
                }
                ticket.notify();
            }
            Deferred::SessionOpened(address) => self.report_session(EventKind::SessionOpened, address, 0),
            Deferred::SessionEnded(address, open) => self.report_session(EventKind::SessionEnded, address, open),
            Deferred::Reply(reply, answer) => {
                // Its caller may be gone.
                reply.send(answer).ok();
            }
            Deferred::Spawn(runtime, id, task) => {
                (self.spawn)(&runtime, TaskGuard { shared: self.clone(), id }, task)
            }
            Deferred::ExitFrames(session, payload) => self.exit_flush().send(session, &payload),
            Deferred::Rebound => self.exit_flush().close(),
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.exit_flush().finish();
        // The program may be about to exit.
        if let Some(events) = &self.events {
            events.flush(EXIT_FLUSH);
        }
        crate::logging::flush(EXIT_FLUSH);
    }
}

/// Notifies the core when a task finishes or its runtime drops it.
pub(crate) struct TaskGuard {
    pub(crate) shared: Arc<Shared>,
    pub(crate) id: u64,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        let (id, now) = (self.id, self.shared.clock.now());
        self.shared.with(|core| core.task_finished(id, now));
    }
}

/// Shared by brokers, tickets and calls. Dropping it closes the broker.
pub(crate) struct Handle {
    shared: Arc<Shared>,
    /// A configuration error that every call returns.
    unusable: Option<TicketError>,
    /// Never locked together with the core.
    holdings: Mutex<Holdings>,
    /// Never locked together with the core.
    pub(crate) waiting_calls: WaitingCalls,
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, unusable: Option<TicketError>) -> Arc<Self> {
        Arc::new(Self { shared, unusable, holdings: Mutex::default(), waiting_calls: WaitingCalls::default() })
    }

    pub(crate) fn holdings(&self) -> MutexGuard<'_, Holdings> {
        self.holdings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an error that is on its way to a caller, and remembers if it reports an outage.
    pub(crate) fn reported(&self, error: TicketError) -> TicketError {
        if error.is_unavailable() {
            self.with(|core| core.pool.outage_reported = true);
        }
        error
    }

    pub(crate) fn now(&self) -> Nanos {
        self.shared.clock.now()
    }

    pub(crate) fn with<R>(&self, work: impl FnOnce(&mut Core) -> R) -> R {
        self.shared.with(work)
    }

    pub(crate) fn events(&self) -> Option<&Events> {
        self.shared.events.as_ref()
    }

    /// Starts the record of a call, if the broker has a hook. `keys` are separated by spaces.
    pub(crate) fn call(&self, keys: &str, weight: u16) -> Option<Call> {
        self.events().map(|events| Call::new(events, &self.shared.clock, keys, weight))
    }

    /// Waits until `look` finds something. It looks again at each `signal`.
    pub(crate) async fn until<T>(
        &self,
        signal: fn(&Core) -> &Arc<Notify>,
        look: impl Fn(&Core) -> Option<T>,
    ) -> T {
        let signal = self.with(|core| signal(core).clone());
        loop {
            let mut changed = pin!(signal.notified());
            changed.as_mut().enable();
            if let Some(found) = self.with(|core| look(core)) {
                return found;
            }
            changed.await;
        }
    }

    /// Whether the broker has begun to close or drain.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.with(|core| core.pool.is_shutting_down())
    }

    pub(crate) async fn shutting_down(&self) {
        self.until(|core| &core.effects.lifecycle, |core| core.pool.is_shutting_down().then_some(())).await;
    }

    /// Returns true if all requests of a watch on the retry table are confirmed within `limit`. Ends the watch.
    pub(crate) async fn confirmed(&self, watch: u64, limit: Duration) -> bool {
        let watch = Watch { id: watch, handle: self };
        let look = |core: &Core| core.dispatcher.retries.settled(watch.id);
        // A known result needs no timer, and so no runtime.
        match self.with(|core| look(core)) {
            Some(settled) => settled,
            None => timeout(limit, self.until(|core| &core.effects.retry_finished, look)).await == Some(true),
        }
    }

    /// Binds the broker to the current runtime, unless it is already bound or closed.
    pub(crate) fn bind(&self) -> Result<(), TicketError> {
        if let Some(error) = &self.unusable {
            return Err(error.clone());
        }
        if self.with(|core| core.bound() || core.pool.closing) {
            return Ok(());
        }
        let runtime = runtime::Handle::try_current().map_err(|_| arguments::no_runtime())?;
        self.with(|core| core.bind(runtime, self.now()));
        Ok(())
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let now = self.now();
        self.with(|core| core.close(now));
    }
}

/// Fails with `Closed` if the broker accepts no requests.
pub(crate) fn ensure_open(core: &Core) -> Result<(), TicketError> {
    core.closed_reason()
        .map_or(Ok(()), |over| Err(TicketError::Closed { detail: format!("{over}; nothing was sent") }))
}

/// Fails with `Closed` if the broker gives out no tickets.
pub(crate) fn ensure_granting(core: &Core) -> Result<(), TicketError> {
    if core.pool.draining.is_some() {
        return Err(TicketError::Closed { detail: "the broker is draining, and takes no new locks".to_owned() });
    }
    ensure_open(core)
}

/// The error for a client that cannot open a session at any address.
pub(crate) fn refused(end: &CloseReason) -> TicketError {
    let detail = format!("cannot open a session at any address: {}", end.detail);
    let hinted = format!("{detail}; check the addresses and TLS settings");
    let withheld = || std::env::var_os("TICKETING_WITHHELD").is_some_and(|value| !value.is_empty());
    match end.kind {
        CloseKind::Auth if end.detail == TOKEN_MISSING && withheld() => {
            TicketError::Auth { detail: TOKEN_WITHHELD.to_owned() }
        }
        CloseKind::Auth => TicketError::Auth { detail: end.detail.clone() },
        CloseKind::TooOld => TicketError::Unsupported { detail },
        CloseKind::OtherCluster | CloseKind::Foreign => TicketError::Protocol { detail },
        CloseKind::Protocol => TicketError::Protocol { detail: hinted },
        CloseKind::Tls | CloseKind::Io | CloseKind::Handover | CloseKind::Closed | CloseKind::Redial => {
            TicketError::Io { detail: hinted }
        }
    }
}

struct Watch<'a> {
    id: u64,
    handle: &'a Handle,
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.handle.with(|core| core.dispatcher.retries.unwatch(self.id));
    }
}
