//! Leader election: [`Lock::lead`] and the [`Term`] that its work receives.
//!
//! Invariant: a candidate runs at most one term at a time, and gives up a term's lock only after its work has ended.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::clock::{SECOND, timeout};
use crate::error::{CUT_SHORT, TicketError, TicketErrorKind};
use crate::lock::Lock;
use crate::logging::warn_of_hidden_error;
use crate::shared::Handle;
use crate::ticket::Ticket;

tokio::task_local! {
    /// The term whose work is being polled.
    static TERM: Term;
}

/// One period of leadership. It dereferences to the leader's [`Ticket`], and clones share it.
#[derive(Debug, Clone)]
pub struct Term {
    ticket: Arc<Ticket>,
    /// The election drops the sender when it is dropped itself. A fake term has no election.
    election: Option<watch::Receiver<()>>,
}

impl Term {
    pub(crate) fn new(ticket: Ticket, election: Option<watch::Receiver<()>>) -> Self {
        ticket.state().inner().leads = true;
        Self { ticket: Arc::new(ticket), election }
    }

    /// Waits until the work must stop: the ticket is lost, its release begins, the broker closes or drains, or
    /// the election's future was dropped.
    pub async fn stopped(&self) {
        let dropped = async { self.election.clone()?.changed().await.err() };
        tokio::select! {
            _ = self.ticket.wait_lost_or(|inner| inner.given_up) => {}
            () = self.ticket.handle().shutting_down() => {}
            Some(_) = dropped => {}
        }
    }

    /// Whether the work must stop. This is [`stopped`](Self::stopped) for blocking code.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let dropped = self.election.as_ref().is_some_and(|election| election.has_changed().is_err());
        dropped || !self.ticket.held() || self.ticket.handle().is_shutting_down()
    }
}

impl Deref for Term {
    type Target = Ticket;

    fn deref(&self) -> &Ticket {
        &self.ticket
    }
}

impl Lock {
    /// Stands for election: waits for the lock, through any outage, and runs `work` while this program holds it.
    ///
    /// The work must end when [`Term::stopped`] resolves. The election then releases the lock. If the lease was lost,
    /// it discards the work's result and stands again, because a failure may have been the first sign of the loss.
    /// Otherwise it returns that result. The request's wait, `max_waiting` and `auto_extend(false)` do not apply.
    /// [`auto_extend_for`](Self::auto_extend_for) limits each term, unless the limit is zero.
    ///
    /// A shutdown discards the result too, so use [`try_lead`](Self::try_lead) for work that can fail.
    ///
    /// Drop the future to leave the election. That drops the work, and the last clone of its `Term` releases the lock.
    ///
    /// # Errors
    ///
    /// `Closed` once the broker closes or drains and the work has ended, and errors that waiting cannot cure, such as
    /// `InvalidInput`, `Auth` and `Denied`.
    pub async fn lead<T, F: Future<Output = T>>(self, work: impl FnMut(Term) -> F) -> Result<T, TicketError> {
        // Nothing tells whether a `T` is an error, but one without content cannot be.
        let discard = |_| {
            if size_of::<T>() > 0 {
                let message =
                    "`lead` discarded the result of work that was stopped; use `try_lead` to see its errors";
                warn_of_hidden_error(module_path!(), message.to_owned());
            }
        };
        self.stand(work, |_| None, discard).await
    }

    /// Like [`lead`](Self::lead), for work that can fail. No error of the work goes unseen.
    ///
    /// If the work fails while the broker closes or drains, the result is `Ok(Err(error))` instead of `Closed`. If it
    /// fails after a lost lease, the election logs the error and stands again.
    ///
    /// The error of a lock call that was already waiting when the shutdown began is a clean stop, and so is an error
    /// whose text includes it. The election logs it, and quotes it in `Closed`. The refusal of a later call is returned,
    /// because the work may have needed that lock to save its state.
    ///
    /// If the program has no logger, these errors go to standard error.
    ///
    /// # Errors
    ///
    /// Those of [`lead`](Self::lead).
    pub async fn try_lead<T, E: Display, F: Future<Output = Result<T, E>>>(
        self,
        work: impl FnMut(Term) -> F,
    ) -> Result<Result<T, E>, TicketError> {
        let discard = |result| {
            if let Err(error) = result {
                let message =
                    format!("a leader's work failed, and its lease was lost or its election dropped: {error}");
                warn_of_hidden_error(module_path!(), message);
            }
        };
        self.stand(work, |result| result.as_ref().err().map(|error| format!("{error:#}")), discard).await
    }

    /// A shutdown returns a result that has an `error_text`. `discard` gets every result that is not returned.
    async fn stand<T, F: Future<Output = T>>(
        self,
        mut work: impl FnMut(Term) -> F,
        error_text: fn(&T) -> Option<String>,
        discard: fn(T),
    ) -> Result<T, TicketError> {
        let mut lock = self.wait(Duration::MAX).confirm_release(true);
        lock.max_waiting = None;
        if lock.extend_for.is_zero() {
            lock = lock.auto_extend(true);
        }
        let mut detail = "the election ended, because the broker was closed".to_owned();
        let handle = lock.handle.clone();
        let (_running, election) = watch::channel(());
        while !handle.is_shutting_down() {
            match lock.clone().await {
                Ok(ticket) => {
                    let term = Term::new(ticket, Some(election.clone()));
                    if term.is_stopped() {
                        continue;
                    }
                    let running = TERM.scope(term.clone(), work(term.clone()));
                    let mut ended = Unreturned { result: Some(running.await), discard };
                    let finished = end(term).await;
                    let stopped = ended.result.as_ref().filter(|_| !finished && handle.is_shutting_down());
                    let error = stopped.and_then(error_text);
                    // The error has a type of the application's, so only its text shows where it came from.
                    if let Some(error) = error.as_ref().filter(|error| error.contains(CUT_SHORT)) {
                        warn_of_hidden_error(
                            module_path!(),
                            format!("the work stopped while the broker was closing: {error}"),
                        );
                        detail += &format!(", which cut the leader's work short: {error}");
                        ended.result = None;
                    }
                    if let Some(result) = ended.result.take_if(|_| finished || error.is_some()) {
                        return Ok(result);
                    }
                }
                Err(error) if is_temporary(&error) && handle.is_shutting_down() => break,
                Err(error) if is_temporary(&error) => {
                    log!(Warn, "standing for election again: {error}");
                    let pause = Duration::from_nanos(handle.with(|core| core.pool.jittered(SECOND / 2)));
                    timeout(pause, handle.shutting_down()).await;
                }
                Err(error) => return Err(error),
            }
        }
        Err(TicketError::Closed { detail })
    }
}

/// A term's result. It reaches `discard` even if the election is dropped while it waits for the release.
struct Unreturned<T> {
    result: Option<T>,
    discard: fn(T),
}

impl<T> Drop for Unreturned<T> {
    fn drop(&mut self) {
        self.result.take().map(self.discard);
    }
}

/// A leader that awaits a drain cannot release its lock, so it waits only for the other tickets. Returns false for any
/// other caller, and if the drain or the lease ends first.
pub(crate) async fn drained_but_for_caller(handle: &Handle) -> bool {
    let Ok(term) = TERM.try_with(Term::clone) else { return false };
    while std::ptr::eq(term.handle(), handle) && term.held() && handle.with(|core| core.pool.draining.is_some()) {
        term.state().inner().awaits_drain = true;
        if handle.with(|core| core.tickets().all(|one| one.awaits_drain || !one.is_open(handle.now()))) {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    false
}

fn is_temporary(error: &TicketError) -> bool {
    use TicketErrorKind::{Busy, Closed, Indeterminate, InsufficientLease};
    // Without a shutdown, `Closed` means that the broker's runtime has ended. The next call binds it to this one.
    error.is_unavailable() || matches!(error.kind(), Busy | Closed | Indeterminate | InsufficientLease)
}

/// Releases the lock of a term whose work has returned. Returns false if a loss or a shutdown had stopped the work.
async fn end(term: Term) -> bool {
    let shutdown = term.handle().is_shutting_down();
    // A revocation shows only in the reply. Without a reply, the successor waits for the lease to expire.
    let lost = term.lost() || term.release().await == Ok(false);
    // A closing broker refuses `release`, and the program may have kept a clone of the term.
    term.abandon();
    !shutdown && !lost
}
