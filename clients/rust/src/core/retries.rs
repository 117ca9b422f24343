//! The table of retryable requests: releases, extensions and cancels.
//!
//! All three are idempotent, because they name an exact fencing token or a single-use owner. Each is retried until it
//! is answered or five seconds have passed since the call.
//!
//! Invariant: every cleanup whose outcome no caller sees is open in this table, was answered, or expires by
//! `uncertain_until`. If nothing is open and that time has passed, no abandoned lock is held or can still be granted.
//! `TicketBroker::settled` reports exactly this.

use std::collections::{BTreeSet, HashMap};

use super::effects::Deferred;
use super::env::Env;
use super::requests::{Operation, Retry};
use super::session::{Item, Session};
use super::types::{Response, RetryId, SessionId};
use crate::clock::{MILLISECOND, Nanos, SECOND};

/// Limit on a broker's open retryable requests. Cancels do not count against a release or an extension, because a
/// leader's crash in a rush causes one for each waiter.
pub(super) const RETRIES_MAX: usize = 65_536;
/// A deadline that is noticed this late shows that the process was frozen.
const FROZEN: Nanos = 500 * MILLISECOND;
const AFTER_FREEZE: Nanos = 2 * SECOND;

#[derive(Default)]
pub(crate) struct Retries {
    open: HashMap<RetryId, Retry>,
    /// The open requests that have no session.
    waiting: BTreeSet<RetryId>,
    /// How many of the open requests are cancels.
    cancels: usize,
    uncertain_until: Nanos,
    watches: HashMap<u64, Watch>,
    next_id: u64,
}

/// The progress of one `settled` call.
struct Watch {
    remaining: BTreeSet<RetryId>,
    /// A watched request, or an earlier one, was denied or got no reply.
    failed: bool,
}

impl Retries {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn open(&self) -> &HashMap<RetryId, Retry> {
        &self.open
    }

    /// Adds a request and sends it on `retry.session`, or else to the leader. Returns `None` if the table is full.
    pub(super) fn submit(&mut self, env: &mut Env, retry: Retry) -> Option<RetryId> {
        let cancel = retry.operation == Operation::Cancel;
        let counted = if cancel { self.open.len() } else { self.open.len() - self.cancels };
        if !env.pool.is_running() || counted >= RETRIES_MAX {
            self.mark_uncertain(retry.expires_by);
            return None;
        }
        self.next_id += 1;
        let (id, session) = (self.next_id, retry.session);
        env.effects.wake_by(retry.deadline);
        self.open.insert(id, retry);
        self.cancels += usize::from(cancel);
        match session {
            Some(session) => env.pool.enqueue(session, Item::Retry(id)),
            None => self.route(env, id),
        }
        Some(id)
    }

    /// Starts a new attempt at the leader, or lets the request wait for one.
    pub(super) fn route(&mut self, env: &mut Env, id: RetryId) {
        let Some(retry) = self.open.get_mut(&id) else { return };
        if env.pool.domains.is_superseded(retry.domain.as_ref()) {
            // A superseded domain never returns, so it holds no locks.
            return self.complete(env, id, Response::NotHeld);
        }
        retry.session = env.pool.leader_session();
        retry.fatal = false;
        match retry.session {
            Some(session) => env.pool.enqueue(session, Item::Retry(id)),
            None if env.pool.refused_token().is_some() => self.complete(env, id, Response::Missing),
            None => {
                self.waiting.insert(id);
            }
        }
    }

    /// Starts a new attempt after the one on `session` failed, unless the request has moved on.
    pub(super) fn attempt_failed(&mut self, env: &mut Env, id: RetryId, session: SessionId) {
        if self.open.get(&id).is_some_and(|retry| retry.session == Some(session)) {
            self.route(env, id);
        }
    }

    /// Repeats, at the leader, the requests that wait at another node or on a session in doubt. A short lease cannot afford their timeout.
    ///
    /// The earlier attempt stays valid, so the first reply from either node completes the request.
    pub(super) fn follow_leader(&mut self, env: &mut Env) {
        let session = |id: Option<SessionId>| id.and_then(|id| env.pool.sessions.get(&id));
        let Some(leader) = session(env.pool.leader_session()) else { return };
        let unpromising = |one: &Session| one.node() != leader.node() || (one.in_doubt && !leader.in_doubt);
        let elsewhere = self.open.iter().filter(|(_, retry)| session(retry.session).is_some_and(unpromising));
        for id in elsewhere.map(|(id, _)| *id).collect::<BTreeSet<_>>() {
            self.route(env, id);
        }
    }

    pub(super) fn route_waiting(&mut self, env: &mut Env) {
        // Holders go first.
        let mut waiting = Vec::from_iter(std::mem::take(&mut self.waiting));
        waiting.sort_by_cached_key(|id| self.open[id].operation == Operation::Cancel);
        for id in waiting {
            self.route(env, id);
        }
    }

    /// Applies a reply to the first of these extensions that is still open.
    pub(super) fn extended(
        &mut self,
        env: &mut Env,
        ids: &[RetryId],
        response: Response,
        sent: Nanos,
        lease: u16,
    ) {
        let Some((&id, retry)) = ids.iter().find_map(|id| self.open.get_key_value(id)) else { return };
        if let Some(ticket) = retry.ticket.as_ref().filter(|_| response == Response::Extended) {
            ticket.apply_extension(response, sent, lease, env.now);
        }
        self.complete(env, id, response);
    }

    /// Removes a request and reports its response to the ticket, the caller and any watch.
    pub(super) fn complete(&mut self, env: &mut Env, id: RetryId, response: Response) {
        let Some(retry) = self.open.remove(&id) else { return };
        self.waiting.remove(&id);
        self.cancels -= usize::from(retry.operation == Operation::Cancel);
        if response.is_unconfirmed() {
            self.mark_uncertain(retry.expires_by);
        }
        if response == Response::Missing
            && let Some(session) = retry.session.and_then(|id| env.pool.sessions.get_mut(&id))
        {
            session.forget(id, &retry);
        }
        if let Some(ticket) = retry.ticket {
            match retry.operation {
                Operation::Release => ticket.release_answered(id, response),
                // `extended` has already applied a successful extension.
                Operation::Extend(_) if response != Response::Extended => {
                    ticket.apply_extension(response, 0, 0, env.now)
                }
                _ => {}
            }
            env.effects.push(Deferred::Answered(ticket, retry.operation, response));
        }
        if let Some(reply) = retry.reply {
            env.effects.push(Deferred::Reply(reply, response));
        }
        for watch in self.watches.values_mut() {
            watch.failed |= watch.remaining.remove(&id) && response.is_unconfirmed();
        }
        if !self.watches.is_empty() {
            env.effects.notify_all(env.effects.retry_finished.clone());
        }
        if env.pool.draining.is_some() || (env.pool.closing && self.open.is_empty()) {
            env.effects.wake_timer();
        }
    }

    /// Completes every matching request, oldest first.
    pub(super) fn complete_if(
        &mut self,
        env: &mut Env,
        response: Response,
        matches: impl Fn(&Env, &Retry) -> bool,
    ) {
        let ids = self.open.iter().filter(|(_, retry)| matches(env, retry)).map(|(id, _)| *id);
        for id in ids.collect::<BTreeSet<_>>() {
            self.complete(env, id, response);
        }
    }

    /// Fails the overdue requests. If this process was frozen, a ticket's request gets more time, once, because its
    /// reply may be waiting in the socket.
    pub(super) fn expire(&mut self, env: &mut Env) {
        // One late deadline shows the freeze, which also hit the requests that fall due near its end.
        let frozen = self.open.values().any(|one| env.now >= one.deadline + FROZEN);
        for retry in
            self.open.values_mut().filter(|one| frozen && one.ticket.is_some() && one.deadline < env.now + FROZEN)
        {
            if !std::mem::replace(&mut retry.prolonged, true) {
                retry.deadline = env.now + AFTER_FREEZE;
            }
        }
        self.complete_if(env, Response::Missing, |env, retry| env.now >= retry.deadline);
        env.effects.schedule_scan(self.open.values().map(|retry| retry.deadline), env.now);
    }

    // --- `TicketBroker::settled`

    /// Records that an abandoned lock may be held until `until`.
    pub(super) fn mark_uncertain(&mut self, until: Nanos) {
        self.uncertain_until = self.uncertain_until.max(until);
    }

    /// Records that no caller will see the outcome of this release, or (`None`) of one that has already failed.
    pub(crate) fn mark_unobserved(&mut self, id: Option<RetryId>, expires_by: Nanos) {
        match id.and_then(|id| self.open.get_mut(&id)) {
            Some(retry) => retry.expires_by = expires_by,
            None => self.mark_uncertain(expires_by),
        }
    }

    /// Starts watching the requests that are open now.
    pub(crate) fn watch(&mut self, now: Nanos) -> u64 {
        self.next_id += 1;
        let remaining = self.open.iter().filter(|(_, retry)| !retry.optional).map(|(id, _)| *id).collect();
        self.watches.insert(self.next_id, Watch { remaining, failed: now < self.uncertain_until });
        self.next_id
    }

    /// Starts watching the releases of these keys that no caller waits for. Returns `None` if there are none.
    pub(crate) fn watch_releases(&mut self, keys: &str) -> Option<u64> {
        let overlaps = |freed: &str| freed.split(' ').any(|key| keys.split(' ').any(|wanted| wanted == key));
        let releases = self.open.iter().filter(|(_, retry)| retry.frees.as_deref().is_some_and(overlaps));
        let remaining: BTreeSet<RetryId> = releases.map(|(id, _)| *id).collect();
        (!remaining.is_empty()).then(|| {
            self.next_id += 1;
            self.watches.insert(self.next_id, Watch { remaining, failed: false });
            self.next_id
        })
    }

    /// Whether every watched request was answered, or `None` while that is undecided.
    pub(crate) fn settled(&self, watch: u64) -> Option<bool> {
        let watch = self.watches.get(&watch)?;
        if watch.failed { Some(false) } else { watch.remaining.is_empty().then_some(true) }
    }

    pub(crate) fn unwatch(&mut self, watch: u64) {
        self.watches.remove(&watch);
    }
}
