//! The table of acquires whose callers are waiting. Acquires without a session wait here, unsent, in call order.

use std::collections::{BTreeSet, HashMap};
use std::task::{Context, Poll};

use super::call_limit::CallLimit;
use super::effects::{Deferred, Effects};
use super::env::Env;
use super::requests::{Acquire, Outcome, State};
use super::session::Item;
use super::types::{CloseKind, RequestId, SessionId};
use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND};
use crate::protocol::fields::{OWNER_TOP_BIT, WAIT_MAX};
use crate::random;

/// Limit on a broker's unsent acquires.
pub(crate) const UNSENT_MAX: usize = 100_000;
/// Owners generated per system call.
const OWNERS: usize = 64;
/// How often overdue calls in a backlog are looked at. A timer that is later than this shows a blocked runtime.
const TICK: Nanos = 100 * MILLISECOND;

#[derive(Default)]
pub(super) struct Acquires {
    pub(super) requests: HashMap<RequestId, Acquire>,
    /// The requests that have no session.
    pub(super) waiting: BTreeSet<RequestId>,
    unsent: usize,
    owners: Vec<u64>,
    next_id: RequestId,
    /// When the broker last had a leader, or `NEVER` while it has one.
    led_until: Nanos,
}

impl Acquires {
    /// The number of queued requests, with or without a session.
    pub(super) fn unsent(&self) -> usize {
        self.unsent
    }

    pub(super) fn note_leader(&mut self, env: &Env) {
        self.led_until = if env.pool.is_ready() { NEVER } else { self.led_until.min(env.now) };
    }

    /// Returns the function that gives an unsent request's deadline in the pool's present state.
    fn deadlines(&self, env: &Env) -> impl Fn(&Acquire) -> Nanos + use<> {
        let grace = env.pool.grace();
        let leader_due = if env.pool.is_searching() { NEVER } else { self.led_until + grace };
        move |request| request.deadline(leader_due, grace)
    }

    /// Adds a request, and routes or refuses it. Returns `None` if too many are unsent.
    pub(super) fn submit(&mut self, env: &mut Env, mut request: Acquire) -> Option<RequestId> {
        if self.unsent >= UNSENT_MAX {
            return None;
        }
        self.next_id += 1;
        let wait = request.wait_end.saturating_sub(request.claim.since);
        let leader = env.pool.leader_session().and_then(|id| env.pool.sessions.get(&id));
        let refuse = !request.leader_only
            && leader.is_some_and(|one| one.window.is_saturated_for(wait) && one.is_serving(env.now));
        env.effects.wake_by(request.claim.ends_by.due(env.now));
        self.requests.insert(self.next_id, request);
        self.unsent += 1;
        if refuse {
            self.complete(env.effects, self.next_id, Outcome::Saturated);
        } else {
            self.route(env, self.next_id);
        }
        Some(self.next_id)
    }

    /// Queues an unsent request on a session, lets it wait for one, or fails it.
    ///
    /// A try-acquire goes only to the leader and waits for a session only while the pool is searching for it.
    pub(super) fn route(&mut self, env: &mut Env, id: RequestId) {
        let deadline = self.deadlines(env);
        let Some(request) = self.requests.get_mut(&id).filter(|one| matches!(one.state, State::Queued(_))) else {
            return;
        };
        let session = env
            .pool
            .leader
            .choose(request.leader_only || request.wait_end == 0 || request.claim.needs_scheduling());
        if request.held_back && matches!(request.state, State::Queued(Some(_))) {
            (request.grace_from, request.prolonged) = (env.now, false);
        }
        request.state = State::Queued(session);
        request.delayed |= request.held_back;
        if let Some(session) = session {
            env.pool.enqueue(session, Item::Acquire(id));
            env.effects.wake_by(deadline(request));
        } else if env.pool.closing || !env.pool.is_running() {
            self.complete(env.effects, id, Outcome::Closed);
        } else if let Some(reason) = env.pool.refusal() {
            self.complete(env.effects, id, Outcome::Refused(reason.clone()));
        } else if request.wait_end == 0 && !env.pool.is_searching() {
            self.complete(env.effects, id, Outcome::NoSession);
        } else {
            request.delayed = true;
            self.waiting.insert(id);
            env.effects.wake_by(deadline(request));
        }
    }

    pub(super) fn route_waiting(&mut self, env: &mut Env) {
        // A repeat has a new id but keeps the position of its call.
        let mut waiting = Vec::from_iter(std::mem::take(&mut self.waiting));
        waiting.sort_by_cached_key(|id| self.requests[id].claim.since);
        for id in waiting {
            self.route(env, id);
        }
    }

    /// Records the outcome and wakes the caller. The first outcome wins.
    pub(super) fn complete(&mut self, effects: &mut Effects, id: RequestId, outcome: Outcome) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        match request.state {
            State::Answered(_) => return,
            State::Queued(_) => {
                self.unsent -= 1;
                self.waiting.remove(&id);
            }
            State::Sent(..) => {}
        }
        request.state = State::Answered(outcome);
        effects.queue.extend(request.waker.take().map(Deferred::Wake));
    }

    /// Fails every unanswered request.
    pub(super) fn fail_all(&mut self, effects: &mut Effects) {
        for id in self.requests.keys().copied().collect::<Vec<_>>() {
            let sent = matches!(self.requests[&id].state, State::Sent(..));
            self.complete(effects, id, if sent { Outcome::Lost } else { Outcome::Closed });
        }
    }

    /// Hands the outcome to the caller and removes the request.
    pub(super) fn poll(
        &mut self,
        effects: &mut Effects,
        id: RequestId,
        context: &mut Context<'_>,
    ) -> Poll<Outcome> {
        if let Some(request) = self.requests.get_mut(&id).filter(|one| !matches!(one.state, State::Answered(_))) {
            if !request.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                effects.queue.extend(request.waker.replace(context.waker().clone()).map(Deferred::Drop));
            }
            return Poll::Pending;
        }
        match self.requests.remove(&id).map(|request| request.state) {
            Some(State::Answered(outcome)) => Poll::Ready(outcome),
            _ => Poll::Ready(Outcome::Closed),
        }
    }

    /// Removes a request whose future was dropped.
    pub(super) fn remove(&mut self, effects: &mut Effects, id: RequestId) -> Option<Acquire> {
        let mut request = self.requests.remove(&id)?;
        effects.queue.extend(request.waker.take().map(Deferred::Drop));
        if matches!(request.state, State::Queued(_)) {
            self.unsent -= 1;
            self.waiting.remove(&id);
        }
        Some(request)
    }

    /// Encodes a queued request, unless it is new and must wait for the session's window.
    pub(super) fn write_or_hold_back(
        &mut self,
        env: &mut Env,
        session_id: SessionId,
        id: RequestId,
        out: &mut Vec<u8>,
    ) {
        let deadline = self.deadlines(env);
        let (Some(request), Some(session)) = (self.requests.get_mut(&id), env.pool.sessions.get_mut(&session_id))
        else {
            return;
        };
        if request.leader_only || session.in_doubt || !session.window.is_blocked() {
            return self.write(env, session_id, id, out);
        }
        (request.held_back, request.claim.ends_by) = (true, CallLimit::default());
        env.effects.wake_by(deadline(request));
        session.window.hold_back(id, env.now);
        if !session.stalled {
            session.wake_by(session.stalls_at());
        }
        let backlog = &mut session.window.backlog;
        if backlog.len() > 2 * self.unsent {
            backlog
                .retain(|(id, _)| self.requests.get(id).is_some_and(|one| matches!(one.state, State::Queued(_))));
        }
    }

    /// Encodes a queued request with its remaining wait.
    pub(super) fn write(&mut self, env: &mut Env, session_id: SessionId, id: RequestId, out: &mut Vec<u8>) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        if !matches!(request.state, State::Queued(Some(session)) if session == session_id) {
            return;
        }
        let Some(session) = env.pool.sessions.get_mut(&session_id) else { return };
        // The leader decides even a call whose wait is over, so that the shortest wait gets a free key.
        let wait = match request.wait_end {
            0 => 0,
            end if end > env.now => (end - env.now).min(WAIT_MAX * SECOND),
            _ => 1,
        };
        if session.in_doubt {
            return self.route(env, id);
        }
        match new_owner(&mut self.owners) {
            Ok(owner) => {
                session.write_acquire(out, id, request, owner, wait, env.now);
                request.state = State::Sent(session_id, owner);
                self.unsent -= 1;
                // `once` has a deadline of its own, and must learn the fate of each try.
                if !request.claim.insists {
                    request.claim.ends_by.start(request.claim.deadline, env.now);
                    env.effects.wake_by(request.claim.ends_by.due(env.now));
                }
            }
            Err(error) => {
                // Put the request back, so that closing the session reroutes it.
                session.queue.push_front(Item::Acquire(id));
                env.pool.close_session(session_id, CloseKind::Io, &error.to_string());
            }
        }
    }

    /// Fails the requests that reached no leader in time.
    pub(super) fn expire(&mut self, env: &mut Env) {
        let (deadline, now) = (self.deadlines(env), env.now);
        let mut expired = Vec::new();
        for (id, request) in self.requests.iter_mut().filter(|(_, request)| now >= deadline(request)) {
            let backlog_of = match request.state {
                State::Queued(Some(session)) if request.held_back => env.pool.sessions.get(&session),
                _ => None,
            };
            if let Some(session) = backlog_of.filter(|one| !one.window.backlog.is_empty()) {
                expired.extend(session.stalled.then_some(*id));
                continue;
            }
            if now > deadline(request) + TICK && !std::mem::replace(&mut request.prolonged, true) {
                // The connection tasks could not run either.
                request.grace_from = now;
            }
            expired.extend((now >= deadline(request)).then_some(*id));
        }
        expired.into_iter().for_each(|id| self.give_up(env, id));
        let next = self.requests.values().map(deadline).map(|due| if due > now { due } else { now + TICK });
        env.effects.schedule_scan(next, now);
    }

    /// Returns the unanswered requests whose calls have reached their limits, and plans the next look.
    pub(super) fn at_limit(&mut self, env: &mut Env) -> Vec<RequestId> {
        let mut reached = Vec::new();
        let mut next = Vec::with_capacity(self.requests.len());
        for (id, request) in self.requests.iter_mut().filter(|(_, one)| !matches!(one.state, State::Answered(_))) {
            match request.claim.ends_by.due_after_drain(env.now) {
                due if due <= env.now => reached.push(*id),
                due => next.push(due),
            }
        }
        env.effects.schedule_scan(next.into_iter(), env.now);
        reached.sort_unstable();
        reached
    }

    /// Fails an unsent request as an outage.
    pub(super) fn give_up(&mut self, env: &mut Env, id: RequestId) {
        let outcome = if self.requests[&id].wait_end == 0 { Outcome::NoSession } else { Outcome::WaitExpired };
        self.complete(env.effects, id, outcome);
    }
}

/// Returns 63 random bits with the top bit set.
fn new_owner(cache: &mut Vec<u64>) -> std::io::Result<u64> {
    loop {
        if let Some(word) = cache.pop() {
            return Ok(word | OWNER_TOP_BIT);
        }
        let mut words = [[0; 8]; OWNERS];
        random::system(words.as_flattened_mut())?;
        cache.extend(words.map(u64::from_ne_bytes));
    }
}
