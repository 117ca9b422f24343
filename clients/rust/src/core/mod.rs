//! The broker's state machine, without I/O or a clock.
//!
//! [`Pool`] manages connections and tracks the leader. [`Dispatcher`] manages requests. [`Core`] passes events from
//! the pool to the dispatcher and owns the broker's lifecycle. `crate::shared` keeps it behind one mutex.

mod acquires;
pub(crate) mod call_limit;
mod checks;
mod dispatcher;
mod domain;
mod effects;
mod endpoint;
mod env;
mod explanations;
mod handover;
mod identity;
pub(crate) mod inspections;
mod leader;
pub(crate) mod lease;
mod markers;
mod pending;
mod pool;
mod redial;
pub(crate) mod requests;
mod retries;
pub(crate) mod session;
pub(crate) mod types;
mod window;

#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll};

use tokio::runtime::Handle;

pub(crate) use self::acquires::UNSENT_MAX;
use self::call_limit::CallLimit;
use self::dispatcher::Dispatcher;
use self::effects::Effects;
pub(crate) use self::effects::{Deferred, Task};
use self::env::Env;
pub(crate) use self::handover::HANDOVER;
pub(crate) use self::identity::{Identity, Target};
use self::inspections::Inspection;
use self::lease::{Inner, LeaseState};
pub(crate) use self::pool::Settings;
use self::pool::{Pool, PoolEvent};
use self::requests::{Acquire, Claim, Grant, Outcome, Retry, State};
pub(crate) use self::requests::{RETRY_TIMEOUT, expires_by};
use self::session::{Event, Item, Session};
use self::types::{CloseReason, ConnectionId, DomainName, Key, RequestId, RetryId, SessionId};
use crate::clock::{NEVER, Nanos, SECOND};
use crate::protocol::fields::{LEASE_MAX, OWNER_TOP_BIT, READS_WEIGHTS};
use crate::protocol::frames;
use crate::random::Random;

/// How long closing waits for pending releases and cancels.
const CLOSE_TIMEOUT: Nanos = 5 * SECOND;
/// How long closing waits for an election's work to stop, so that the successor need not wait for the lease.
const LEADER_TIMEOUT: Nanos = SECOND / 2;
/// How long a drain waits for work that holds no lease. Its successor may already be working.
const GRACE: Nanos = 2 * SECOND;

/// What a connection task must do next with its session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Keep running, and call `on_timer` at this time.
    Continue(Nanos),
    /// Close the socket. With `flush`, finish the current write first.
    /// With `expects_reply`, let the server close first.
    Close { flush: bool, expects_reply: bool },
    /// Detach the socket, because the runtime is shutting down.
    Detach,
}

pub(crate) struct Core {
    pub(crate) pool: Pool,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) effects: Effects,
    runtime: Option<Handle>,
    /// When a runtime last shut down under the broker.
    runtime_ended_at: Option<Nanos>,
    /// The ids of the live connection tasks and the timer task.
    tasks: HashSet<u64>,
    timer_task: u64,
    /// The lease of each `Ticket` that exists, by its address.
    leases: HashMap<usize, Arc<LeaseState>>,
    /// Whether no ticket was open when closing began.
    pub(crate) drained: bool,
    grace_ends: Option<Nanos>,
    closing_since: Nanos,
    /// Whether a reply was outstanding when closing finished.
    expects_reply: bool,
}

impl Core {
    pub(crate) fn new(settings: Settings, random: Random) -> Self {
        Self {
            pool: Pool::new(settings, random),
            dispatcher: Dispatcher::default(),
            effects: Effects::default(),
            runtime: None,
            runtime_ended_at: None,
            tasks: HashSet::new(),
            timer_task: 0,
            leases: HashMap::new(),
            drained: false,
            grace_ends: None,
            closing_since: NEVER,
            expects_reply: false,
        }
    }

    pub(crate) fn take_deferred(&mut self) -> Vec<Deferred> {
        std::mem::take(&mut self.effects.queue)
    }

    /// Runs `work`, then handles every pool event that results from it.
    fn step<R>(&mut self, now: Nanos, work: impl FnOnce(&mut Dispatcher, &mut Env) -> R) -> R {
        let env = &mut Env { pool: &mut self.pool, effects: &mut self.effects, now };
        let result = work(&mut self.dispatcher, env);
        while let Some(event) = env.pool.next_event() {
            match event {
                PoolEvent::Dial(id, address, wake) => {
                    if let Some(runtime) = self.runtime.clone() {
                        self.tasks.insert(id);
                        env.effects.push(Deferred::Spawn(runtime, id, Task::Connection(address, wake)));
                    }
                }
                PoolEvent::Wake(task) => env.effects.push(Deferred::Notify(task)),
                PoolEvent::RoutesChanged => {
                    self.dispatcher.on_routes_changed(env);
                    env.effects.wake_by(env.pool.seek_leader(now));
                    env.effects.notify_all(env.effects.readiness.clone());
                }
                PoolEvent::Unavailable => {
                    self.dispatcher.retries.route_waiting(env);
                    self.dispatcher.acquires.route_waiting(env);
                    env.effects.notify_all(env.effects.readiness.clone());
                }
                PoolEvent::DomainSuperseded => {
                    for lease in self.leases.values() {
                        if env.pool.domains.is_superseded(lease.domain.as_ref()) {
                            let mut inner = lease.inner();
                            inner.lost |= inner.result.is_none();
                            env.effects.push(Deferred::Ticket(lease.clone()));
                        }
                    }
                    self.dispatcher.on_domain_superseded(env);
                    env.effects.wake_timer();
                }
                PoolEvent::SessionOpened(address) => env.effects.push(Deferred::SessionOpened(address)),
                PoolEvent::SessionClosed(id, session) => self.dispatcher.on_session_closed(env, id, *session),
            }
        }
        result
    }

    /// After a freeze, a caller or a socket may come before any timer, so each of them calls this.
    fn check_health(&mut self, now: Nanos) {
        self.step(now, |_, env| env.pool.check_health(now));
    }

    // --- calls from the public API

    /// Starts an acquire. Returns `None` if too many are unsent.
    pub(crate) fn acquire(
        &mut self,
        claim: Claim,
        wait_end: Nanos,
        lease: u16,
        leader_only: bool,
        now: Nanos,
    ) -> Option<RequestId> {
        let request = Acquire {
            claim,
            delayed: false,
            held_back: false,
            grace_from: now,
            prolonged: false,
            wait_end,
            lease,
            leader_only,
            state: State::Queued(None),
            waker: None,
        };
        self.check_health(now);
        self.step(now, |dispatcher, env| dispatcher.acquires.submit(env, request))
    }

    pub(crate) fn poll_acquire(&mut self, id: RequestId, context: &mut Context<'_>) -> Poll<Outcome> {
        self.dispatcher.acquires.poll(&mut self.effects, id, context)
    }

    /// The limit of a request's call, which a repeat inherits.
    pub(crate) fn call_limit(&self, id: RequestId) -> CallLimit {
        self.dispatcher.acquires.requests.get(&id).map(|request| request.claim.ends_by).unwrap_or_default()
    }

    /// Cleans up after a dropped acquire future.
    pub(crate) fn cancel(&mut self, id: RequestId, now: Nanos) {
        self.step(now, |dispatcher, env| dispatcher.cancel(env, id));
    }

    /// Starts a release or extension. Returns `None` if too many are pending.
    pub(crate) fn submit(&mut self, retry: Retry, now: Nanos) -> Option<RetryId> {
        self.check_health(now);
        self.step(now, |dispatcher, env| dispatcher.retries.submit(env, retry))
    }

    /// Sends `I` to the leader. Returns `None` without a leader.
    pub(crate) fn inspect(&mut self, key: &Key, version: u64, token: u64, now: Nanos) -> Option<Arc<Inspection>> {
        let (leader, id) = (self.pool.leader_session()?, self.pool.new_id() | OWNER_TOP_BIT);
        let session = self.pool.sessions.get_mut(&leader)?;
        let inspection = Arc::default();
        if session.inspections.add(id, key.clone(), &inspection) {
            let mut frame = Vec::new();
            frames::encode_inspect(&mut frame, id, version, token | READS_WEIGHTS, key.as_bytes());
            self.step(now, |_, env| env.pool.enqueue(leader, Item::Inspect(frame)));
        }
        Some(inspection)
    }

    /// Returns a new or a shared inspection of `key`, for the timeout of a call that `began` then.
    pub(crate) fn explain(&mut self, key: &str, began: Nanos, now: Nanos) -> Option<Arc<Inspection>> {
        let leader = self.pool.leader_session()?;
        let explanations = &mut self.pool.sessions.get_mut(&leader)?.explanations;
        let shared = explanations.reusable(key, began, now);
        if shared.is_some() || !explanations.has_room() {
            return shared;
        }
        let inspection = self.inspect(&key.into(), frames::AT_ONCE, 0, now)?;
        self.pool.sessions.get_mut(&leader)?.explanations.asked(key.into(), &inspection, now);
        Some(inspection)
    }

    /// Releases a grant that no caller holds. `keys` are separated by spaces.
    pub(crate) fn compensate(
        &mut self,
        token: u64,
        keys: Key,
        domain: Option<DomainName>,
        lease: u16,
        now: Nanos,
    ) {
        self.step(now, |dispatcher, env| dispatcher.compensate(env, token, keys, domain, lease, None));
    }

    /// Releases a ticket's grant without a waiting caller.
    pub(crate) fn release_in_background(&mut self, lease: &Arc<LeaseState>, keys: Key, now: Nanos) {
        let (token, domain, longest) = (lease.token, lease.domain.clone(), lease.inner().longest);
        self.check_health(now);
        self.step(now, |dispatcher, env| {
            dispatcher.compensate(env, token, keys, domain, longest, Some(lease.clone()))
        });
    }

    /// Releases a marker at `end`, unless the broker closes first.
    pub(crate) fn keep_marker(&mut self, key: Key, grant: Grant, end: Nanos, now: Nanos) {
        self.step(now, |dispatcher, env| dispatcher.markers.keep(env, key, grant, end));
    }

    /// Releases a marker before `end`, because its call will not run the job. Closing waits for this release.
    pub(crate) fn free_marker(&mut self, key: Key, grant: Grant, end: Nanos, now: Nanos) {
        self.dispatcher.markers.forget(grant.token, end);
        self.compensate(grant.token, key, grant.domain, LEASE_MAX as u16, now);
    }

    /// Returns true, once for each key, if this broker holds the marker for an earlier run than the one at `start`.
    pub(crate) fn first_marker_warning(&mut self, key: &str, start: Nanos) -> bool {
        self.dispatcher.markers.first_warning(key, start)
    }

    /// Records a new ticket. Returns false if the broker is shutting down, so that the caller must not get it.
    pub(crate) fn add_lease(&mut self, lease: &Arc<LeaseState>) -> bool {
        lease.inner().lost |= self.pool.domains.is_superseded(lease.domain.as_ref());
        self.leases.insert(Arc::as_ptr(lease).addr(), lease.clone());
        !self.pool.is_shutting_down()
    }

    pub(crate) fn remove_lease(&mut self, lease: &Arc<LeaseState>) {
        self.leases.remove(&Arc::as_ptr(lease).addr());
        if self.pool.is_shutting_down() {
            self.effects.wake_timer();
        }
    }

    pub(crate) fn leases(&self) -> Vec<Arc<LeaseState>> {
        self.leases.values().cloned().collect()
    }

    /// The state of each ticket, locked one at a time.
    pub(crate) fn tickets(&self) -> impl Iterator<Item = MutexGuard<'_, Inner>> {
        self.leases.values().map(|lease| lease.inner())
    }

    // --- calls from connection tasks

    /// Appends queued frames to `out` if the socket is `writable`, and returns the task's next step.
    pub(crate) fn poll_session(&mut self, id: SessionId, writable: bool, out: &mut Vec<u8>, now: Nanos) -> Next {
        self.check_health(now);
        if writable {
            self.step(now, |dispatcher, env| dispatcher.write(env, id, out));
        }
        match self.pool.sessions.get(&id) {
            Some(session) => Next::Continue(session.wake_at()),
            None if self.dispatcher.exit_session.is_some() => Next::Detach,
            // Only a closing broker lets a session finish its write.
            None => Next::Close { flush: self.pool.closing, expects_reply: self.expects_reply },
        }
    }

    pub(crate) fn received(&mut self, id: SessionId, data: &[u8], now: Nanos) {
        let Some(session) = self.pool.sessions.get_mut(&id) else { return };
        session.received(data, now);
        self.check_health(now);
        self.handle_events(id, now);
        self.check_health(now);
        self.pool.heard_from(id);
    }

    fn handle_events(&mut self, id: SessionId, now: Nanos) {
        while let Some(event) = self.pool.sessions.get_mut(&id).and_then(|session| session.next_event(now)) {
            self.step(now, |dispatcher, env| match event {
                Event::Status(event) => env.pool.on_status(id, event, now),
                Event::Reply(event) => dispatcher.on_reply(env, id, event),
            });
        }
        self.step(now, |_, env| env.pool.remove_if_closed(id));
    }

    /// Checks one session's deadlines.
    pub(crate) fn on_timer(&mut self, id: SessionId, now: Nanos) {
        let Some(overdue) = self.pool.sessions.get_mut(&id).map(|session| session.on_timer(now)) else { return };
        self.step(now, |dispatcher, env| {
            if !overdue.is_empty() {
                env.pool.doubt_node_of(id, now);
            }
            env.pool.check_health(now);
            overdue.into_iter().for_each(|retry| dispatcher.retries.attempt_failed(env, retry, id));
        });
        self.handle_events(id, now);
    }

    pub(crate) fn transport_lost(&mut self, id: SessionId, detail: &str, now: Nanos) {
        self.check_health(now);
        self.step(now, |_, env| env.pool.transport_lost(id, detail));
    }

    /// See [`Pool::resolving`].
    pub(crate) fn resolving(&mut self, id: ConnectionId, resolving: bool, now: Nanos) {
        self.check_health(now);
        self.step(now, |_, env| env.pool.resolving(id, resolving, now));
    }

    /// See [`Pool::reconfigure`].
    pub(crate) fn reconfigure(&mut self, target: Target, now: Nanos) {
        self.step(now, |_, env| env.pool.reconfigure(target));
    }

    /// See [`Pool::disconnected`].
    pub(crate) fn disconnected(
        &mut self,
        id: ConnectionId,
        error: Option<CloseReason>,
        now: Nanos,
    ) -> Option<Nanos> {
        self.step(now, |_, env| env.pool.disconnected(id, error, now))
    }

    // --- calls from the timer task

    /// When to call `check_deadlines`, or `None` if the timer task should exit.
    pub(crate) fn wake_at(&self) -> Option<Nanos> {
        self.bound().then_some(self.effects.wake_at)
    }

    /// Checks the deadlines that belong to no session.
    pub(crate) fn check_deadlines(&mut self, now: Nanos) {
        if now >= self.effects.wake_at {
            self.effects.wake_at = NEVER;
            self.step(now, |dispatcher, env| {
                env.effects.wake_by(env.pool.seek_leader(now));
                dispatcher.acquires.expire(env);
                dispatcher.end_calls_at_limit(env);
                dispatcher.retries.expire(env);
            });
        }
        self.step(now, |dispatcher, env| dispatcher.markers.release_due(env, &mut dispatcher.retries));
        if let Some(deadline) = self.pool.draining {
            // A drain waits for the open tickets, and then briefly for leaders that hold no lease.
            let mut busy_until = self.tickets().find_map(|one| one.is_open(now).then_some(one.expiry));
            if busy_until.is_none() && self.tickets().any(|one| one.leads) {
                busy_until = Some(*self.grace_ends.get_or_insert(now + GRACE));
            }
            match busy_until.filter(|&until| now < until.min(deadline)) {
                Some(until) => self.effects.wake_by(until.min(deadline)),
                None => self.close(now),
            }
        }
        if self.pool.closing && self.bound() {
            if now < self.closing_since + LEADER_TIMEOUT && self.tickets().any(|one| one.leads && one.is_open(now))
            {
                return self.effects.wake_by(self.closing_since + LEADER_TIMEOUT);
            }
            let pending = self.dispatcher.retries.len();
            if pending > 0 {
                if now < self.closing_since + CLOSE_TIMEOUT {
                    return self.effects.wake_by(self.closing_since + CLOSE_TIMEOUT);
                }
                log!(
                    Warn,
                    "closing with {pending} unanswered requests; their locks may stay held until they expire"
                );
            }
            self.expects_reply = self.pool.sessions.values().any(Session::expects_reply);
            self.runtime = None;
            self.step(now, Dispatcher::stop);
        }
    }

    // --- lifecycle

    pub(crate) fn bound(&self) -> bool {
        self.runtime.is_some()
    }

    pub(crate) fn runtime(&self) -> Option<&Handle> {
        self.runtime.as_ref()
    }

    /// Whether the broker has lost its runtime since a call began. Another call may have bound it again.
    pub(crate) fn runtime_ended_since(&self, began: Nanos) -> bool {
        self.runtime_ended_at >= Some(began)
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Why the broker accepts no requests, if it does not.
    pub(crate) fn closed_reason(&self) -> Option<&'static str> {
        if self.pool.closing {
            Some("the broker was closed")
        } else if !self.bound() {
            Some("the broker's runtime has shut down")
        } else {
            None
        }
    }

    /// Starts the broker's tasks on `runtime`, unless it is already bound or closed.
    pub(crate) fn bind(&mut self, runtime: Handle, now: Nanos) {
        if self.bound() || self.pool.closing {
            return;
        }
        self.runtime = Some(runtime.clone());
        self.effects.wake_at = NEVER;
        if self.dispatcher.exit_session.take().is_some() {
            self.effects.push(Deferred::Rebound);
        }
        self.step(now, |_, env| env.pool.start(now));
        self.timer_task = self.pool.new_id();
        self.tasks.insert(self.timer_task);
        self.effects.push(Deferred::Spawn(runtime, self.timer_task, Task::Timer));
    }

    /// Starts closing. The timer task finishes it once pending requests are answered, or after `CLOSE_TIMEOUT`.
    pub(crate) fn close(&mut self, now: Nanos) {
        if !std::mem::replace(&mut self.pool.closing, true) {
            (self.closing_since, self.pool.draining) = (now, None);
            self.drained = !self.leases.values().any(|lease| lease.inner().is_open(now));
            self.step(now, |dispatcher, env| dispatcher.markers.abandon(env, &mut dispatcher.retries));
            self.stop_acquiring(now);
            self.effects.notify_all(self.effects.readiness.clone());
        }
    }

    /// Ends all acquires. The timer task closes the broker once no ticket is open, or at `deadline`.
    /// A running drain keeps its own deadline.
    pub(crate) fn drain(&mut self, deadline: Nanos, now: Nanos) {
        if !self.pool.is_shutting_down() {
            self.pool.draining = Some(deadline);
            self.stop_acquiring(now);
        }
    }

    fn stop_acquiring(&mut self, now: Nanos) {
        self.step(now, Dispatcher::close);
        self.effects.notify_all(self.effects.lifecycle.clone());
        self.effects.wake_timer();
    }

    /// Records a task's exit. If the task was still needed, its runtime is shutting down.
    pub(crate) fn task_finished(&mut self, id: u64, now: Nanos) {
        if self.tasks.remove(&id) && (self.pool.is_wanted(id) || (self.bound() && self.timer_task == id)) {
            self.unbind(now);
        }
        self.effects.notify_all(self.effects.lifecycle.clone());
    }

    /// Records that the runtime dropped a session's task. Returns whether its socket must stay open.
    pub(crate) fn session_detached(&mut self, id: SessionId, now: Nanos) -> bool {
        if self.pool.sessions.contains_key(&id) {
            self.unbind(now);
        }
        self.dispatcher.exit_session == Some(id)
    }

    /// Handles runtime shutdown. The next call binds the broker again.
    fn unbind(&mut self, now: Nanos) {
        self.runtime = None;
        self.runtime_ended_at = Some(now);
        self.tasks.clear();
        self.step(now, Dispatcher::flush_on_exit);
        self.step(now, Dispatcher::stop);
        self.effects.notify_all(self.effects.readiness.clone());
        self.effects.notify_all(self.effects.lifecycle.clone());
    }
}

#[cfg(test)]
impl Core {
    /// The length of each session's write queue.
    pub(crate) fn queued(&self) -> Vec<usize> {
        self.pool.sessions.values().map(|session| session.queue.len()).collect()
    }

    /// Counts retryable requests, acquires, and acquires without a session.
    fn request_counts(&self) -> (usize, usize, usize) {
        let Dispatcher { acquires, retries, .. } = &self.dispatcher;
        let sent: usize = self.pool.sessions.values().map(Session::unanswered).sum();
        (retries.len(), acquires.requests.len() + sent, acquires.waiting.len())
    }
}
