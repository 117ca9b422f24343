//! Side effects that the core records under its lock and `crate::shared` runs after releasing it.

use std::sync::Arc;
use std::task::Waker;

use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

use super::lease::LeaseState;
use super::requests::Operation;
use super::types::{Response, SessionId};
use crate::clock::{NEVER, Nanos};

/// Minimum timer interval per scanned request, so that deadline scans use a small share of the CPU.
pub(super) const SCAN: Nanos = 2_000;

/// A background task of the broker.
pub(crate) enum Task {
    /// Dials this address, and wakes at this signal. The task's id is its connection's.
    Connection(String, Arc<Notify>),
    Timer,
}

pub(crate) enum Deferred {
    Wake(Waker),
    /// Drop an obsolete waker, which may own arbitrary values.
    Drop(Waker),
    Notify(Arc<Notify>),
    NotifyAll(Arc<Notify>),
    /// Wake the callers that wait on a ticket.
    Ticket(Arc<LeaseState>),
    /// Report a ticket's finished release or extension, and wake its callers.
    Answered(Arc<LeaseState>, Operation, Response),
    SessionOpened(String),
    /// The address, and how long the session was open.
    SessionEnded(String, Nanos),
    Reply(oneshot::Sender<Response>, Response),
    /// Start the task with this id.
    Spawn(Handle, u64, Task),
    /// Write frames to the socket that outlives the runtime.
    ExitFrames(SessionId, Vec<u8>),
    /// Close that socket, because the broker has a new runtime.
    Rebound,
}

/// The effect queue, and the signals that callers and tasks wait on.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) readiness: Arc<Notify>,
    pub(crate) retry_finished: Arc<Notify>,
    /// The broker has begun to close or drain, or has lost a task or its runtime.
    pub(crate) lifecycle: Arc<Notify>,
    pub(crate) timer: Arc<Notify>,
    pub(super) wake_at: Nanos,
    pub(super) queue: Vec<Deferred>,
}

impl Effects {
    pub(super) fn push(&mut self, effect: Deferred) {
        self.queue.push(effect);
    }

    pub(super) fn notify_all(&mut self, signal: Arc<Notify>) {
        self.push(Deferred::NotifyAll(signal));
    }

    pub(super) fn wake_timer(&mut self) {
        self.push(Deferred::Notify(self.timer.clone()));
    }

    /// Makes the timer fire no later than `moment`.
    pub(super) fn wake_by(&mut self, moment: Nanos) {
        if moment < self.wake_at {
            self.wake_at = moment;
            self.wake_timer();
        }
    }

    /// Schedules the next scan of a table whose requests have these deadlines.
    pub(super) fn schedule_scan(&mut self, deadlines: impl ExactSizeIterator<Item = Nanos>, now: Nanos) {
        let earliest = now + SCAN * deadlines.len() as Nanos;
        self.wake_by(deadlines.min().unwrap_or(NEVER).max(earliest));
    }
}
