//! The mutex around the core, and the code that runs the core's deferred effects.
//!
//! The mutex is never held across an `await`. Wakers are woken and dropped after it is released, because they can
//! run arbitrary code, including a ticket's `drop`.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime;

use crate::access::Access;
use crate::arguments;
use crate::clock::{Clock, Nanos};
use crate::core::types::SessionId;
use crate::core::{Core, Deferred, Settings, Task};
use crate::error::TicketError;
use crate::exit_flush::{ExitFlush, Socket};
use crate::holdings::Holdings;
use crate::random::Random;
use crate::resolve::Resolver;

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
    spawn: Spawn,
}

impl Shared {
    pub(crate) fn new(settings: Settings, access: Access, clock: Clock, spawn: Spawn) -> Arc<Self> {
        let core = Mutex::new(Core::new(settings, Random::new()));
        Arc::new(Self { core, exit_flush: Mutex::default(), clock, access, resolver: Resolver::default(), spawn })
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

    fn run_effect(self: &Arc<Self>, deferred: Deferred) {
        match deferred {
            Deferred::Wake(waker) => waker.wake(),
            Deferred::Drop(waker) => drop(waker),
            Deferred::Notify(one) => one.notify_one(),
            Deferred::NotifyAll(all) => all.notify_waiters(),
            Deferred::Ticket(ticket) => ticket.notify(),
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
        crate::logging::flush(Duration::from_millis(100));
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
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>, unusable: Option<TicketError>) -> Arc<Self> {
        Arc::new(Self { shared, unusable, holdings: Mutex::default() })
    }

    pub(crate) fn holdings(&self) -> MutexGuard<'_, Holdings> {
        self.holdings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now(&self) -> Nanos {
        self.shared.clock.now()
    }

    pub(crate) fn with<R>(&self, work: impl FnOnce(&mut Core) -> R) -> R {
        self.shared.with(work)
    }

    /// Returns true if all requests of a watch on the retry table are confirmed within the timeout. Ends the watch.
    pub(crate) async fn confirmed(&self, watch: u64, timeout: Duration) -> bool {
        let watch = Watch { id: watch, handle: self };
        let settling = self.with(|core| core.effects.retry_finished.clone());
        let by = tokio::time::Instant::now() + timeout.min(Duration::from_secs(86_400));
        loop {
            let mut changed = pin!(settling.notified());
            changed.as_mut().enable();
            if let Some(settled) = self.with(|core| core.dispatcher.retries.settled(watch.id)) {
                return settled;
            }
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep_until(by) => return false,
            }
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

struct Watch<'a> {
    id: u64,
    handle: &'a Handle,
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.handle.with(|core| core.dispatcher.retries.unwatch(self.id));
    }
}
