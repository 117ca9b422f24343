//! Sends requests over the pool's sessions, delivers replies, and cleans up after dropped futures and closed sessions.

use std::sync::Arc;

use super::acquires::Acquires;
use super::checks::{Finding, Reason};
use super::effects::Deferred;
use super::env::Env;
use super::lease::LeaseState;
use super::markers::Markers;
use super::requests::{Operation, Outcome, RETRY_TIMEOUT, Retry, State, expires_by};
use super::retries::Retries;
use super::session::{Item, Lost, ReplyEvent, Session};
use super::types::{CloseKind, DomainName, Key, RequestId, Response, SessionId};
use crate::protocol::frames;

/// Limit on frames per write, so that a connection task also gets to read and check deadlines.
const BATCH: usize = 1024;

#[derive(Default)]
pub(crate) struct Dispatcher {
    pub(super) acquires: Acquires,
    pub(crate) retries: Retries,
    pub(super) markers: Markers,
    /// The session whose socket outlives the runtime; see `crate::exit_flush`.
    pub(super) exit_session: Option<SessionId>,
}

impl Dispatcher {
    /// Encodes a batch of a session's queue into `out`.
    pub(super) fn write(&mut self, env: &mut Env, id: SessionId, out: &mut Vec<u8>) {
        let Some(session) = env.pool.sessions.get_mut(&id) else { return };
        session.write_control(out, env.now);
        let mut frames = 0;
        while frames < BATCH {
            let Some(session) = env.pool.sessions.get_mut(&id).filter(|session| session.open) else { return };
            session.write_probe(out, env.now);
            let before = out.len();
            match session.queue.pop_front() {
                None => match session.window.admit(env.now) {
                    Some(request) => self.acquires.write(env, id, request, out),
                    None => return,
                },
                Some(Item::Inspect(frame)) => out.extend(frame),
                Some(Item::Cancel(owner, key)) => session.write_cancel(out, owner, key, env.now),
                Some(Item::Retry(retry_id)) => {
                    if let Some(retry) = self.retries.open().get(&retry_id).filter(|one| one.session == Some(id)) {
                        session.write_retry(out, retry_id, retry, env.now);
                    }
                }
                Some(Item::Acquire(request)) => self.acquires.write_or_hold_back(env, id, request, out),
            }
            // Dropped requests do not count: after an empty batch the task would not poll again.
            frames += usize::from(out.len() > before);
        }
    }

    pub(super) fn on_reply(&mut self, env: &mut Env, id: SessionId, event: ReplyEvent) {
        match event {
            ReplyEvent::Acquire(request, outcome) => self.acquires.complete(env.effects, request, outcome),
            ReplyEvent::Checked(request, reason, finding) => self.on_checked(env, request, reason, finding),
            ReplyEvent::Inspected(signal) => env.effects.notify_all(signal),
            ReplyEvent::Orphaned(token, key, lease) => {
                let domain = env.pool.sessions.get(&id).and_then(|session| session.domain.clone());
                self.compensate(env, token, key, domain, lease, None);
            }
            ReplyEvent::Answered(retries, response) => {
                for retry in retries {
                    self.retries.complete(env, retry, response);
                }
            }
            ReplyEvent::Extended { candidates, response, moment, lease } => {
                self.retries.extended(env, &candidates, response, moment, lease);
            }
        }
    }

    /// Ends a call with the finding of its leader check, unless the call has ended meanwhile.
    fn on_checked(&mut self, env: &mut Env, id: RequestId, reason: Reason, finding: Finding) {
        let Some(request) = self.acquires.requests.get(&id) else { return };
        let State::Sent(session, owner) = request.state else { return };
        let outcome = match (reason, finding) {
            (Reason::Busy, Finding::Leads | Finding::Behind) => Outcome::Busy,
            (Reason::Busy, _) => Outcome::BusyInOutage,
            (Reason::WaitOver, Finding::Silent | Finding::Behind) if !request.claim.resumable => Outcome::Lost,
            (Reason::WaitOver, Finding::Leads | Finding::Behind) => Outcome::Timeout,
            (Reason::WaitOver, _) => Outcome::WaitExpired,
        };
        if reason == Reason::WaitOver {
            self.cancel_sent(env, session, owner, request.claim.key.clone());
        }
        self.acquires.complete(env.effects, id, outcome);
    }

    pub(super) fn on_routes_changed(&mut self, env: &mut Env) {
        self.acquires.note_leader(env);
        // Releases go first, so that an acquire does not find its key held by an earlier ticket. They do not wait for
        // a session that is free of doubt, because a process that keeps freezing never has one.
        if env.pool.leader_session().is_some() {
            self.retries.follow_leader(env);
            self.retries.route_waiting(env);
        }
        if env.pool.is_ready() {
            self.leave_deposed_leaders(env);
        }
        let leader = env.pool.leader_session();
        let others = env.pool.sessions.iter_mut().filter(|(id, one)| Some(**id) != leader || one.in_doubt);
        for request in others.flat_map(|(_, one)| one.window.take_backlog()).collect::<Vec<_>>() {
            self.acquires.route(env, request);
        }
        if env.pool.leader.has_route() {
            self.acquires.route_waiting(env);
        }
    }

    /// A partitioned leader sends no `V`, and the new leader reserves queue positions only briefly.
    fn leave_deposed_leaders(&mut self, env: &mut Env) {
        let leader = env.pool.leader.choose(true);
        let others = env.pool.sessions.iter_mut().filter(|(id, _)| Some(**id) != leader);
        let detached: Vec<_> =
            others.map(|(_, one)| (one.detach_resumable(env.now), one.domain.clone())).collect();
        for (requests, domain) in detached {
            requests.into_iter().for_each(|lost| self.cancel_lost(env, lost, domain.clone()));
        }
    }

    /// Cancels an unanswered acquire at the current leader and tells its caller.
    fn cancel_lost(&mut self, env: &mut Env, lost: Lost, domain: Option<DomainName>) {
        let Lost { request, owner, key, resumable, expires_by } = lost;
        self.retries.submit(env, Retry::cancel(owner, key, domain.clone(), env.now + RETRY_TIMEOUT, expires_by));
        let outcome = if resumable { Outcome::Interrupted { owner, domain } } else { Outcome::Lost };
        self.acquires.complete(env.effects, request, outcome);
    }

    pub(super) fn on_domain_superseded(&mut self, env: &mut Env) {
        self.retries.complete_if(env, Response::NotHeld, |env, retry| {
            env.pool.domains.is_superseded(retry.domain.as_ref())
        });
    }

    /// Cancels and fails a closed session's sent acquires, and reroutes everything else.
    pub(super) fn on_session_closed(&mut self, env: &mut Env, id: SessionId, mut session: Session) {
        report_end(env, &session);
        for request in session.drain_checks() {
            self.acquires.complete(env.effects, request, Outcome::BusyInOutage);
        }
        let (lost, unanswered) = session.drain(env.now);
        let deadline = env.now + RETRY_TIMEOUT;
        let handover = session.close_reason.as_ref().is_some_and(|reason| reason.kind == CloseKind::Handover);
        for mut lost in lost {
            lost.resumable |=
                handover && self.acquires.requests.get(&lost.request).is_some_and(|one| one.claim.resumable);
            if let Some(reason) = session.close_reason.as_ref().filter(|reason| reason.kind == CloseKind::Auth) {
                // The client token was removed, so a grant may exist that this client cannot cancel.
                self.retries.mark_uncertain(lost.expires_by);
                self.acquires.complete(env.effects, lost.request, Outcome::Refused(reason.clone()));
            } else {
                self.cancel_lost(env, lost, session.domain.clone());
            }
        }
        let backlog = session.window.take_backlog().into_iter().map(Item::Acquire);
        for item in backlog.chain(session.queue).chain(unanswered.into_iter().map(Item::Retry)) {
            match item {
                Item::Acquire(request) => self.acquires.route(env, request),
                Item::Retry(retry) => self.retries.attempt_failed(env, retry, id),
                // Its caller sees the route change and asks again.
                Item::Inspect(_) => {}
                Item::Cancel(owner, key) => {
                    // This cancel was marked uncertain when it overflowed the table.
                    self.retries.submit(env, Retry::cancel(owner, key, session.domain.clone(), deadline, 0));
                }
            }
        }
    }

    /// Handles a dropped acquire future: removes an unsent request, cancels a sent one, and releases a grant.
    pub(super) fn cancel(&mut self, env: &mut Env, id: RequestId) {
        let Some(request) = self.acquires.remove(env.effects, id) else { return };
        match request.state {
            State::Queued(Some(session)) => self.compact_queue(env, session),
            State::Sent(session, owner) => self.cancel_sent(env, session, owner, request.claim.key),
            State::Answered(Outcome::Granted(grant)) => {
                self.compensate(env, grant.token, request.claim.keys, grant.domain, request.lease, None);
            }
            State::Queued(None) | State::Answered(_) => {}
        }
    }

    /// Fails the calls that have reached their limits, and cancels their sent requests.
    pub(super) fn end_calls_at_limit(&mut self, env: &mut Env) {
        for id in self.acquires.at_limit(env) {
            let request = &self.acquires.requests[&id];
            let State::Sent(session, owner) = request.state else {
                self.acquires.give_up(env, id);
                continue;
            };
            let outcome = if request.wait_end == 0 { Outcome::Lost } else { Outcome::WaitExpired };
            self.cancel_sent(env, session, owner, request.claim.key.clone());
            self.acquires.complete(env.effects, id, outcome);
        }
    }

    /// Keeps dropped requests from accumulating in a blocked write queue.
    fn compact_queue(&self, env: &mut Env, id: SessionId) {
        let Some(session) = env.pool.sessions.get_mut(&id) else { return };
        if session.queue.len() > 2 * (self.acquires.unsent() + self.retries.len()) + BATCH {
            session.queue.retain(|item| match item {
                Item::Acquire(id) => self.acquires.requests.contains_key(id),
                Item::Retry(id) => self.retries.open().contains_key(id),
                Item::Cancel(..) | Item::Inspect(_) => true,
            });
        }
    }

    /// Cancels a sent acquire on its own session.
    fn cancel_sent(&mut self, env: &mut Env, id: SessionId, owner: u64, key: Key) {
        let Some(session) = env.pool.sessions.get_mut(&id) else { return };
        let expires_by = session.abandon(owner, env.now);
        let cancel =
            Retry::cancel(owner, key.clone(), session.domain.clone(), env.now + RETRY_TIMEOUT, expires_by);
        if self.retries.submit(env, Retry { fatal: true, session: Some(id), ..cancel }).is_none() {
            log!(Warn, "too many pending requests: sending a cancel without retries");
            env.pool.enqueue(id, Item::Cancel(owner, key));
        }
    }

    /// Releases, in the background, a grant that no caller holds. `keys` are separated by spaces. `ticket` gets the reply.
    pub(super) fn compensate(
        &mut self,
        env: &mut Env,
        token: u64,
        keys: Key,
        domain: Option<DomainName>,
        lease: u16,
        ticket: Option<Arc<LeaseState>>,
    ) {
        let key = keys.split_once(' ').map_or_else(|| keys.clone(), |(first, _)| first.into());
        let expires_by = expires_by(env.now, lease);
        if env.pool.is_running() {
            let release = Retry {
                expires_by,
                frees: Some(keys),
                ticket,
                ..Retry::release(token, key, domain, env.now + RETRY_TIMEOUT)
            };
            if self.retries.submit(env, release).is_none() {
                log!(Warn, "too many pending requests: a lock stays held until its lease expires");
            }
        } else if !env.pool.domains.is_superseded(domain.as_ref()) {
            // No task remains to read the reply.
            self.retries.mark_uncertain(expires_by);
            if let Some(session) = self.exit_session {
                let mut frame = Vec::new();
                frames::encode_release(&mut frame, token, key.as_bytes());
                env.effects.push(Deferred::ExitFrames(session, frame));
            }
        }
    }

    /// Fails all acquires when the broker closes or drains. Cancels the sent ones and releases grants that no caller has taken.
    pub(super) fn close(&mut self, env: &mut Env) {
        let mut ids: Vec<RequestId> = self.acquires.requests.keys().copied().collect();
        ids.sort_unstable();
        for id in ids {
            let Some(request) = self.acquires.requests.get_mut(&id) else { continue };
            let (key, lease) = (request.claim.key.clone(), request.lease);
            match request.state {
                State::Sent(session, owner) => self.cancel_sent(env, session, owner, key),
                State::Answered(Outcome::Granted(ref grant)) => {
                    let (token, domain) = (grant.token, grant.domain.clone());
                    request.state = State::Answered(Outcome::Lost);
                    self.compensate(env, token, key, domain, lease, None);
                }
                State::Queued(_) | State::Answered(_) => {}
            }
        }
        self.acquires.fail_all(env.effects);
    }

    /// Writes all pending cleanup to the leader as the runtime shuts down. Repeating a frame is harmless.
    pub(super) fn flush_on_exit(&mut self, env: &mut Env) {
        let Some(session) = env.pool.leader_session() else { return };
        let mut out = Vec::new();
        for request in self.acquires.requests.values() {
            if let State::Sent(_, owner) = request.state {
                frames::encode_cancel(&mut out, owner, request.claim.key.as_bytes());
            }
        }
        for retry in self.retries.open().values() {
            match retry.operation {
                Operation::Release => frames::encode_release(&mut out, retry.number, retry.key.as_bytes()),
                Operation::Cancel => frames::encode_cancel(&mut out, retry.number, retry.key.as_bytes()),
                Operation::Extend(_) => {}
            }
        }
        self.exit_session = Some(session);
        env.effects.push(Deferred::ExitFrames(session, out));
    }

    /// Stops the pool and fails every remaining request.
    pub(super) fn stop(&mut self, env: &mut Env) {
        for mut session in env.pool.stop().into_values() {
            report_end(env, &session);
            // Their cancels are unconfirmed at best. Acquires without a caller are covered by the retry table.
            for lost in session.drain(env.now).0 {
                self.retries.mark_uncertain(lost.expires_by);
            }
        }
        self.acquires.fail_all(env.effects);
        self.retries.complete_if(env, Response::Missing, |_, _| true);
    }
}

fn report_end(env: &mut Env, session: &Session) {
    if let Some(opened) = session.opened {
        env.effects.push(Deferred::SessionEnded(session.address.clone(), env.now.saturating_sub(opened)));
    }
}
