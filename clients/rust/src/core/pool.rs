//! The connection pool: which addresses are dialled, which sessions are open, and which one reaches the leader.
//!
//! The pool knows nothing about callers. It reports changes as [`PoolEvent`]s.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::Notify;

use super::domain::{Domains, Verdict};
use super::endpoint::Endpoint;
use super::leader::{LeaderTracker, Sessions};
use super::redial::RedialTimer;
use super::session::{Item, Role, Session, StatusEvent};
use super::types::{CloseKind, CloseReason, ConnectionId, SessionId};
use crate::address::is_loopback;
use crate::clock::{NEVER, Nanos, SECOND};
use crate::random::Random;

/// Limit on connections to addresses learned from leader hints.
const HINTED_MAX: usize = 8;
/// A hinted address is dropped after this many consecutive failures, unless it is the current leader.
const HINTED_FAILURES_MAX: u32 = 5;
/// The longest time for which a try-acquire waits for the broker's first leader connection.
const STARTUP: Nanos = 3 * SECOND;

/// A broker's options. This has no `Debug`, because the client token is a secret.
pub(crate) struct Settings {
    pub(crate) addresses: Vec<String>,
    /// The spellings of the client token, in the order to try them.
    pub(crate) tokens: Vec<String>,
    /// The client description sent in `H`.
    pub(crate) hello: Vec<u8>,
    /// Whether TLS verifies server names.
    pub(crate) verified: bool,
    pub(crate) allow_future_domain: bool,
    /// The first and the longest reconnect delay.
    pub(crate) backoff: (Nanos, Nanos),
}

pub(super) enum PoolEvent {
    /// A new connection needs a task.
    Dial(ConnectionId, String, Arc<Notify>),
    /// A connection's task has work to do.
    Wake(Arc<Notify>),
    /// Requests that wait for a session may now get one.
    RoutesChanged,
    /// Acquires that wait for a session may now have to fail.
    Unavailable,
    DomainSuperseded,
    /// The session still holds its queued and unanswered requests.
    SessionClosed(SessionId, Box<Session>),
}

pub(crate) struct Pool {
    pub(crate) settings: Settings,
    pub(crate) domains: Domains,
    /// The broker accepts no new requests and dials no new addresses.
    pub(crate) closing: bool,
    pub(super) connections: Vec<Endpoint>,
    pub(super) sessions: Sessions,
    pub(super) leader: LeaderTracker,
    /// Set while the cluster rejects this client; see `update_refusal`.
    refusal: Option<CloseReason>,
    /// Set until the first search for the leader succeeds or fails.
    startup_deadline: Option<Nanos>,
    redial: RedialTimer,
    events: VecDeque<PoolEvent>,
    random: Random,
    next_id: u64,
}

impl Pool {
    pub(super) fn new(settings: Settings, random: Random) -> Self {
        Self {
            settings,
            domains: Domains::default(),
            closing: false,
            connections: Vec::new(),
            sessions: Sessions::new(),
            leader: LeaderTracker::default(),
            refusal: None,
            startup_deadline: None,
            redial: RedialTimer::default(),
            events: VecDeque::new(),
            random,
            next_id: 0,
        }
    }

    pub(super) fn next_event(&mut self) -> Option<PoolEvent> {
        self.events.pop_front()
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub(crate) fn jittered(&mut self, delay: Nanos) -> Nanos {
        self.random.jitter(delay)
    }

    // --- status

    pub(super) fn is_running(&self) -> bool {
        !self.connections.is_empty()
    }

    pub(super) fn is_starting(&self) -> bool {
        self.startup_deadline.is_some()
    }

    /// Whether a session reaches a serving leader.
    pub(crate) fn is_ready(&self) -> bool {
        self.leader.is_ready()
    }

    /// The session to the node that a hint names as the leader.
    pub(crate) fn leader_session(&self) -> Option<SessionId> {
        self.leader.session()
    }

    /// Whether this connection's task should keep running.
    pub(crate) fn is_wanted(&self, id: ConnectionId) -> bool {
        self.connections.iter().any(|connection| connection.id == id)
    }

    pub(crate) fn refusal(&self) -> Option<&CloseReason> {
        self.refusal.as_ref()
    }

    /// The refusal, if its cause is the client token.
    pub(crate) fn refused_token(&self) -> Option<&CloseReason> {
        self.refusal().filter(|reason| reason.kind == CloseKind::Auth)
    }

    /// Each address's latest error, as a suffix for error messages.
    pub(crate) fn last_problems(&self) -> String {
        let describe = |one: &Endpoint| Some(format!("{}: {}", one.address, one.last_error.as_ref()?.detail));
        let mut problems: Vec<String> = self.connections.iter().filter_map(describe).collect();
        problems.dedup();
        if problems.is_empty() { String::new() } else { format!(" ({})", problems.join("; ")) }
    }

    // --- connections

    /// Dials every configured address.
    pub(super) fn start(&mut self, now: Nanos) {
        self.startup_deadline = Some(now + STARTUP);
        self.update_routes();
        let mut addresses = self.settings.addresses.clone();
        if addresses.len() == 1 {
            // A spare connection takes over if the first one fails silently.
            addresses.extend_from_within(..);
        }
        for address in addresses {
            self.dial(address, true);
        }
    }

    /// Removes all connections and returns their sessions.
    pub(super) fn stop(&mut self) -> Sessions {
        self.events.extend(self.connections.drain(..).map(|connection| PoolEvent::Wake(connection.wake)));
        self.leader = LeaderTracker::default();
        self.refusal = None;
        std::mem::take(&mut self.sessions)
    }

    fn dial(&mut self, address: String, configured: bool) {
        let (id, backoff) = (self.new_id(), self.settings.backoff.0);
        let connection = Endpoint { id, address, configured, backoff, ..Endpoint::default() };
        self.events.push_back(PoolEvent::Dial(id, connection.address.clone(), connection.wake.clone()));
        self.connections.push(connection);
    }

    /// Dials a hinted address if TLS will verify it, or if the hint leads from one loopback address to another.
    fn dial_hinted(&mut self, source: SessionId, address: &str) {
        let local =
            is_loopback(address) && self.sessions.get(&source).is_some_and(|one| is_loopback(&one.address));
        if !(self.settings.verified || local)
            || self.closing
            || self.connections.iter().any(|one| one.address == address)
        {
            return;
        }
        // Hinted connections follow the configured ones, oldest first.
        let oldest = self.connections.partition_point(|connection| connection.configured);
        if self.connections.len() - oldest >= HINTED_MAX {
            let evicted = self.connections.remove(oldest);
            self.events.push_back(PoolEvent::Wake(evicted.wake));
            if let Some(session) = evicted.session {
                self.close_session(session, CloseKind::Closed, "evicted for a newer leader hint");
            }
        }
        log::info!("connecting to the leader at {address}, which is not a configured address");
        self.dial(address.to_owned(), false);
    }

    /// Whether a connection should keep waiting out its back-off.
    pub(crate) fn keep_backing_off(&mut self, id: ConnectionId) -> bool {
        find(&mut self.connections, id).is_some_and(|connection| !std::mem::take(&mut connection.urgent))
    }

    /// Starts a session after TCP and TLS are established. Returns `None` if the connection was removed.
    pub(crate) fn connected(&mut self, id: ConnectionId, now: Nanos) -> Option<SessionId> {
        let session_id = self.new_id();
        let connection = find(&mut self.connections, id)?;
        connection.session = Some(session_id);
        connection.urgent = false;
        let token = self.settings.tokens[connection.rejections % self.settings.tokens.len()].clone();
        let hello = self.settings.hello.clone();
        self.sessions.insert(session_id, Session::new(id, connection.address.clone(), token, hello, now));
        Some(session_id)
    }

    /// Records a failed dial, or a closed session if `error` is `None`. Returns the reconnect delay, or `None` to stop.
    pub(super) fn disconnected(
        &mut self,
        id: ConnectionId,
        error: Option<CloseReason>,
        now: Nanos,
    ) -> Option<Nanos> {
        let connection = find(&mut self.connections, id)?;
        connection.last_error = error.or(connection.last_error.take());
        let delay = connection.back_off(self.settings.backoff, &mut self.random, now);
        if connection.refusal.as_ref().is_some_and(|reason| reason.kind == CloseKind::Auth) {
            connection.rejections += 1;
            if connection.rejections < self.settings.tokens.len() {
                connection.refusal = None;
                return Some(0);
            }
        }
        connection.attempted = true;
        self.events.push_back(PoolEvent::RoutesChanged);
        if !connection.configured
            && connection.failures >= HINTED_FAILURES_MAX
            && self.leader.address() != Some(&connection.address)
        {
            self.connections.retain(|connection| connection.id != id);
            return None;
        }
        self.update_refusal();
        Some(delay)
    }

    /// The cluster refuses this client if no session is open and most configured addresses reject it, or half of them
    /// reject its token and the others are down.
    ///
    /// A node that is down therefore does not hide a wrong token, and one outdated node does not fail waiting calls.
    fn update_refusal(&mut self) {
        let configured = || self.connections.iter().filter(|one| one.configured);
        let reasons = || configured().filter_map(|one| one.refusal.as_ref());
        let (total, rejections) = (configured().count(), reasons().filter(|one| one.kind == CloseKind::Auth));
        let all_failed = configured().all(|one| one.refusal.is_some() || (one.attempted && one.failures > 0));
        let refused = (2 * reasons().count() > total || (2 * rejections.count() == total && all_failed))
            && !self.sessions.values().any(|session| session.open);
        self.refusal = reasons().min_by_key(|reason| reason.kind != CloseKind::Auth).filter(|_| refused).cloned();
        if self.refusal.is_some() {
            self.events.push_back(PoolEvent::Unavailable);
        }
    }

    // --- sessions

    /// Adds an item to a session's write queue.
    pub(super) fn enqueue(&mut self, id: SessionId, item: Item) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if session.queue.is_empty() {
            let connection = find(&mut self.connections, session.connection);
            self.events.extend(connection.map(|connection| PoolEvent::Wake(connection.wake.clone())));
        }
        session.queue.push_back(item);
    }

    pub(super) fn close_session(&mut self, id: SessionId, kind: CloseKind, detail: &str) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.fail(kind, detail);
            self.remove_if_closed(id);
        }
    }

    pub(super) fn remove_if_closed(&mut self, id: SessionId) {
        if self.sessions.get(&id).is_none_or(|session| session.close_reason.is_none()) {
            return;
        }
        let Some(session) = self.sessions.remove(&id) else { return };
        if let Some(connection) = find(&mut self.connections, session.connection) {
            connection.last_error.clone_from(&session.close_reason);
            connection.opened = session.opened;
            self.events.push_back(PoolEvent::Wake(connection.wake.clone()));
        }
        self.update_routes();
        self.events.push_back(PoolEvent::SessionClosed(id, Box::new(session)));
    }

    // --- leader and domain

    pub(super) fn on_status(&mut self, id: SessionId, event: StatusEvent, now: Nanos) {
        match event {
            StatusEvent::Ready => self.on_ready(id, now),
            StatusEvent::LeaderHint(address) => self.on_hint(id, &address, now),
            StatusEvent::Moved(address) => {
                self.on_hint(id, &address, now);
                self.close_session(id, CloseKind::Io, &format!("the server redirected to {address}"));
            }
            // A deposed leader sends one `V` per waiter. Only the first changes the routes.
            StatusEvent::NotLeader if self.sessions.get(&id).is_some_and(|one| one.role == Role::Follower) => {
                return;
            }
            StatusEvent::NotLeader => self.leader.not_leader(&mut self.sessions, id),
            StatusEvent::Serves => {
                self.follow_domain(id);
            }
        }
        self.update_routes();
    }

    /// Ends start-up and redials load balancers when due. Returns when to call it again.
    pub(super) fn seek_leader(&mut self, now: Nanos) -> Nanos {
        let ready = self.is_ready();
        let exhausted = self.leader.address().is_none() && self.connections.iter().all(|one| one.attempted);
        if self.startup_deadline.take_if(|deadline| ready || exhausted || now >= *deadline).is_some() {
            self.events.push_back(PoolEvent::Unavailable);
        }
        if ready {
            self.redial = RedialTimer::default();
        } else if self.indirect_sessions().next().is_none() {
            self.redial.pause();
        } else if self.redial.tick(self.leader.address(), &mut self.random, now) {
            self.redial_one();
        }
        self.redial.due().min(self.startup_deadline.unwrap_or(NEVER))
    }

    /// Open sessions, oldest first, whose node has another address than the configured one that was dialled.
    fn indirect_sessions(&self) -> impl Iterator<Item = (&SessionId, &Session)> {
        let configured = |id| self.connections.iter().any(|one| one.id == id && one.configured);
        self.sessions
            .iter()
            .filter(move |(_, one)| one.open && one.node() != one.address && configured(one.connection))
    }

    fn redial_one(&mut self) {
        let reached_leader = |one: &Endpoint| self.leader.address() == Some(one.node());
        if self.connections.iter().any(|one| one.configured && reached_leader(one)) {
            // That connection reconnects by itself.
            return;
        }
        let idle = self.indirect_sessions().find(|(_, session)| session.is_idle()).map(|(id, _)| *id);
        if let Some(id) = idle {
            self.close_session(id, CloseKind::Redial, "reached a node that is not the leader");
        }
    }

    fn update_routes(&mut self) {
        self.leader.update(&self.sessions, &self.domains);
        self.events.push_back(PoolEvent::RoutesChanged);
    }

    fn on_ready(&mut self, id: SessionId, now: Nanos) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let Some(connection) = find(&mut self.connections, session.connection) else { return };
        if !connection.configured && !self.settings.verified && session.domain.as_ref() != self.domains.current() {
            // Behind an SSH tunnel, the hinted local port may belong to another cluster. Count this as a failed dial.
            session.opened = None;
            return self.close_session(id, CloseKind::Io, "the hinted address belongs to another cluster");
        }
        log::debug!(
            "{}: session open, leader {}",
            session.address,
            session.leader.as_deref().unwrap_or("unknown")
        );
        connection.attempted = true;
        connection.node = Some(session.node().to_owned());
        connection.refusal = None;
        self.refusal = None;
        // A banner's domain counts only once its node names a serving leader.
        if let Some(leader) = session.leader.clone() {
            self.on_hint(id, &leader, now);
        }
    }

    fn on_hint(&mut self, id: SessionId, address: &str, now: Nanos) {
        if !self.follow_domain(id) {
            return;
        }
        if self.leader.address() != Some(address) {
            self.connections
                .iter_mut()
                .for_each(|one| one.urgent = one.session.is_none() && one.node() == address);
        }
        if !self.leader.hint(&mut self.sessions, &self.domains, id, address, now) {
            self.dial_hinted(id, address);
        }
        // The hint may have shortened the deadlines of other sessions.
        self.events.extend(self.connections.iter().map(|connection| PoolEvent::Wake(connection.wake.clone())));
    }

    /// Adopts a serving session's domain if it is newer. Returns whether the session is in the current domain.
    fn follow_domain(&mut self, id: SessionId) -> bool {
        let Some(banner) = self.sessions.get(&id).and_then(|session| session.banner.as_ref()) else {
            return false;
        };
        if banner.extended && banner.domain.is_none() && !banner.standalone {
            // The node joined a domain after it sent its banner. Reconnect to learn which one.
            self.close_session(id, CloseKind::Io, "the node has joined a domain");
            return false;
        }
        match self.domains.observe(banner, self.settings.allow_future_domain) {
            Verdict::Followed => true,
            Verdict::Older => false,
            Verdict::Refused(reason) => {
                self.close_session(id, CloseKind::Domain, &reason);
                false
            }
            Verdict::Newer => {
                let detail =
                    format!("the cluster started the new domain {}", banner.domain.as_deref().unwrap_or_default());
                log::warn!("{detail}; all earlier tickets are lost");
                self.leader = LeaderTracker::default();
                let superseded =
                    self.sessions.iter().filter(|(_, one)| self.domains.is_superseded(one.domain.as_ref()));
                for id in superseded.map(|(id, _)| *id).collect::<Vec<_>>() {
                    self.close_session(id, CloseKind::Io, &detail);
                }
                self.events.push_back(PoolEvent::DomainSuperseded);
                true
            }
        }
    }
}

fn find(connections: &mut [Endpoint], id: ConnectionId) -> Option<&mut Endpoint> {
    connections.iter_mut().find(|connection| connection.id == id)
}
