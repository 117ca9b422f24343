//! The connection pool: which addresses are dialled, which sessions are open, and which one reaches the leader.
//!
//! The pool knows nothing about callers. It reports changes as [`PoolEvent`]s.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::Notify;

use super::checks::CHECK_TIMEOUT;
use super::domain::{Domains, Verdict};
use super::endpoint::Endpoint;
use super::handover::Handover;
use super::identity::{Identity, Target};
use super::leader::{LeaderTracker, Sessions};
use super::redial::RedialTimer;
use super::requests::RETRY_TIMEOUT;
use super::session::{IDLE_TIMEOUT, Item, NO_BANNER, Role, Session, StatusEvent};
use super::types::{CloseKind, CloseReason, ConnectionId, SessionId};
use crate::address::is_loopback;
use crate::clock::{NEVER, Nanos, SECOND};
use crate::random::Random;

/// Limit on connections to addresses learned from leader hints. Members do not count, because their list has a limit.
const HINTED_MAX: usize = 8;
/// A hinted address is dropped after this many consecutive failures, unless it is the current leader's, or a
/// member's while the leader is missing.
const HINTED_FAILURES_MAX: u32 = 5;
/// The longest time for which a try-acquire waits for a connection to the leader.
const SEARCH: Nanos = 3 * SECOND;
/// Limit on replaced sessions that stay open for their waiters.
const REPLACED_MAX: usize = 16;

/// A broker's options.
pub(crate) struct Settings {
    pub(crate) target: Target,
    /// The client description sent in `H`.
    pub(crate) hello: Vec<u8>,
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
    SessionOpened(String),
    /// The session still holds its queued and unanswered requests.
    SessionClosed(SessionId, Box<Session>),
}

pub(crate) struct Pool {
    pub(crate) settings: Settings,
    pub(crate) domains: Domains,
    pub(crate) identity: Identity,
    /// The broker accepts no new requests and dials no new addresses.
    pub(crate) closing: bool,
    /// The broker grants no new tickets, and closes at this time or when the last one ends.
    pub(crate) draining: Option<Nanos>,
    pub(super) connections: Vec<Endpoint>,
    pub(super) sessions: Sessions,
    pub(super) leader: LeaderTracker,
    /// Set while the cluster rejects this client; see `update_refusal`.
    refusal: Option<CloseReason>,
    /// Set until a search for the leader succeeds or fails.
    search_deadline: Option<Nanos>,
    search_began: Nanos,
    handover: Option<Handover>,
    /// The latest handover has found too few nodes for an election, and no leader has appeared since.
    lacks_majority: bool,
    /// A caller got an error that is unavailable, and the leader has sent nothing since.
    pub(crate) outage_reported: bool,
    /// Sessions and dials call `check_health` every few seconds, so a longer gap means that the process was frozen.
    checked: Nanos,
    redial: RedialTimer,
    events: VecDeque<PoolEvent>,
    random: Random,
    next_id: u64,
}

impl Pool {
    pub(super) fn new(settings: Settings, random: Random) -> Self {
        Self {
            identity: Identity::new(&settings.target),
            settings,
            domains: Domains::default(),
            closing: false,
            draining: None,
            connections: Vec::new(),
            sessions: Sessions::new(),
            leader: LeaderTracker::default(),
            refusal: None,
            search_deadline: None,
            search_began: 0,
            handover: None,
            lacks_majority: false,
            outage_reported: false,
            checked: 0,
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

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.closing || self.draining.is_some()
    }

    pub(super) fn is_searching(&self) -> bool {
        self.search_deadline.is_some() || self.handover.is_some()
    }

    /// Whether a session reaches a serving leader.
    pub(crate) fn is_ready(&self) -> bool {
        self.leader.is_ready()
    }

    /// Whether a try-acquire would fail at once for want of a leader.
    fn is_disconnected(&self) -> bool {
        !self.is_ready() && !self.is_searching()
    }

    /// Whether a lost try-acquire may still find a leader to confirm its cancel.
    pub(crate) fn expects_leader(&self) -> bool {
        self.is_ready() || (self.is_searching() && !self.lacks_majority)
    }

    /// Whether a call has just reported an outage, or a try-acquire would.
    pub(crate) fn is_in_outage(&self) -> bool {
        self.outage_reported || self.is_disconnected()
    }

    /// Any byte from the leader ends a reported outage.
    pub(super) fn heard_from(&mut self, id: SessionId) {
        if self.outage_reported {
            let leads = |one: &Session| one.open && one.role == Role::Leader;
            self.outage_reported = !self.sessions.get(&id).is_some_and(leads);
        }
    }

    /// The best session to the node that a hint names as the leader. It may be in doubt, so use it only for requests
    /// that are safe to repeat.
    pub(crate) fn leader_session(&self) -> Option<SessionId> {
        self.leader.last_resort()
    }

    /// The round trip to the leader, or without one, to the nearest node.
    pub(crate) fn round_trip(&self) -> Nanos {
        let leader = self.leader_session();
        let sessions =
            self.sessions.iter().filter(|(id, one)| one.open && leader.is_none_or(|leader| leader == **id));
        sessions.map(|(_, one)| one.window.round_trip).min().unwrap_or(0)
    }

    /// How long a call may outlast its wait to reach a leader.
    pub(crate) fn grace(&self) -> Nanos {
        CHECK_TIMEOUT + self.round_trip()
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
        let describe = |one: &Endpoint| {
            let silent = one.session.and_then(|id| self.sessions.get(&id)).is_some_and(Session::awaits_banner);
            let problem = if silent { NO_BANNER } else { &one.last_error.as_ref()?.detail };
            Some(format!("{}: {problem}", one.address))
        };
        let mut problems: Vec<String> = self.connections.iter().filter_map(describe).collect();
        problems.dedup();
        if problems.is_empty() { String::new() } else { format!(" ({})", problems.join("; ")) }
    }

    // --- connections

    /// Dials every configured address.
    pub(super) fn start(&mut self, now: Nanos) {
        self.checked = now;
        self.search(now);
        self.update_routes();
        self.dial_configured();
    }

    fn dial_configured(&mut self) {
        let addresses = self.settings.target.addresses.clone();
        // With one address, a spare connection takes over if the first one fails.
        let wanted = if addresses.len() == 1 { 2 } else { 1 };
        for address in addresses {
            for _ in self.configured().filter(|one| one.address == address).count()..wanted {
                self.dial(address.clone(), true);
            }
        }
    }

    fn configured(&self) -> impl Iterator<Item = &Endpoint> {
        self.connections.iter().filter(|one| one.configured && !one.retired)
    }

    /// Uses new settings for later dials. Open sessions stay open, unless the cluster ID has changed.
    pub(super) fn reconfigure(&mut self, target: Target) {
        let before = &self.settings.target;
        let ends_refusals = target.token != before.token || target.cluster_id != before.cluster_id;
        self.identity.accept_target(before, &target);
        self.settings.target = target;
        if !self.is_running() {
            return;
        }
        let foreign = self.sessions.iter().filter(|(_, one)| self.identity.conflict(one.cluster_id()).is_some());
        for id in foreign.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close_session(id, CloseKind::Io, "the configuration now names another cluster");
        }
        for one in &mut self.connections {
            one.retired |= one.configured && !self.settings.target.addresses.contains(&one.address);
            if ends_refusals {
                (one.refusal, one.urgent) = (None, true);
            }
            self.events.push_back(PoolEvent::Wake(one.wake.clone()));
        }
        self.connections.retain(|one| !one.retired || one.session.is_some());
        self.dial_configured();
        self.update_refusal();
    }

    /// Removes all connections and returns their sessions.
    pub(super) fn stop(&mut self) -> Sessions {
        self.events.extend(self.connections.drain(..).map(|connection| PoolEvent::Wake(connection.wake)));
        self.leader = LeaderTracker::default();
        (self.refusal, self.handover) = (None, None);
        std::mem::take(&mut self.sessions)
    }

    fn dial(&mut self, address: String, configured: bool) {
        let (id, backoff) = (self.new_id(), self.settings.backoff.0);
        let connection = Endpoint { id, address, configured, backoff, ..Endpoint::default() };
        self.events.push_back(PoolEvent::Dial(id, connection.address.clone(), connection.wake.clone()));
        // Hinted connections follow the configured ones, oldest first.
        let at = self.connections.partition_point(|one| one.configured || !configured);
        self.connections.insert(at, connection);
    }

    /// Whether an address that a session has named is safe to dial: TLS will verify it, or it leads from one loopback
    /// address to another.
    fn may_dial(&self, source: &Session, address: &str) -> bool {
        self.settings.target.verified || (is_loopback(address) && is_loopback(&source.address))
    }

    /// Dials an address that a node has named, unless it has a connection. Returns whether it did.
    fn dial_hinted(&mut self, address: &str) -> bool {
        if self.closing || self.connections.iter().any(|one| one.address == address) {
            return false;
        }
        let counts = |one: &Endpoint| !one.configured && !self.identity.members.contains(&one.address);
        if self.connections.iter().filter(|one| counts(one)).count() >= HINTED_MAX
            && let Some(oldest) = self.connections.iter().position(counts)
        {
            let evicted = self.connections.remove(oldest);
            self.events.push_back(PoolEvent::Wake(evicted.wake));
            if let Some(session) = evicted.session {
                self.close_session(session, CloseKind::Closed, "evicted for a newer leader hint");
            }
        }
        self.dial(address.to_owned(), false);
        true
    }

    /// Replaces the list of members by this session's, if it has one.
    fn keep_members(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get(&id).filter(|one| !one.members.is_empty()) else { return };
        session.members.iter().for_each(|address| self.identity.learn(address));
        self.identity.members =
            session.members.iter().filter(|one| self.may_dial(session, one)).cloned().collect();
    }

    /// Dials the members after a search for the leader has failed, so a load balancer that works stays in use.
    fn dial_members(&mut self) {
        for address in self.identity.members.clone() {
            if !self.sessions.values().any(|one| one.open && one.node() == address) && self.dial_hinted(&address) {
                log!(Info, "looking for the leader at {address}, which is a member but not a configured address");
            }
        }
    }

    /// Whether a connection should keep waiting out its back-off.
    pub(crate) fn keep_backing_off(&mut self, id: ConnectionId) -> bool {
        find(&mut self.connections, id).is_some_and(|connection| !std::mem::take(&mut connection.urgent))
    }

    /// Starts a session after TCP and TLS are established. Returns `None` if the connection was removed.
    pub(crate) fn connected(&mut self, id: ConnectionId, dial_began: Nanos, now: Nanos) -> Option<SessionId> {
        let session_id = self.new_id();
        let connection = find(&mut self.connections, id)?;
        connection.session = Some(session_id);
        connection.urgent = false;
        let token = self.settings.target.token.clone();
        let hello = self.settings.hello.clone();
        self.sessions
            .insert(session_id, Session::new(id, connection.address.clone(), token, hello, dial_began, now));
        Some(session_id)
    }

    /// Records a failed dial, or a closed session if `error` is `None`. Returns the reconnect delay, or `None` to stop.
    pub(super) fn disconnected(
        &mut self,
        id: ConnectionId,
        error: Option<CloseReason>,
        now: Nanos,
    ) -> Option<Nanos> {
        self.connections.retain(|one| one.id != id || !one.retired);
        let needs_members = self.is_disconnected();
        let connection = find(&mut self.connections, id)?;
        connection.last_error = error.or(connection.last_error.take());
        let delay = connection.back_off(self.settings.backoff, &mut self.random, now);
        connection.attempted = connection.failures > 0;
        self.events.push_back(PoolEvent::RoutesChanged);
        if !connection.configured
            && connection.failures >= HINTED_FAILURES_MAX
            && self.leader.address() != Some(&connection.address)
            && !(needs_members && self.identity.members.contains(&connection.address))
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
        let configured = || self.configured();
        // A retired address may have been reused, and the members are dialled next.
        let reused =
            |reason: &CloseReason| reason.kind == CloseKind::OtherCluster && !self.identity.members.is_empty();
        let reasons = || configured().filter_map(|one| one.refusal.as_ref()).filter(|reason| !reused(reason));
        let none_reused = !configured().any(|one| one.refusal.as_ref().is_some_and(reused));
        let (total, rejections) =
            (configured().count(), reasons().filter(|one| one.kind == CloseKind::Auth).count());
        let all_failed = configured().all(|one| one.refusal.is_some() || (one.attempted && one.failures > 0));
        // Nodes with expired certificates still vote, so an address that has not failed yet may lead.
        let permanent = reasons().filter(|one| all_failed || !one.expired).count();
        let refused = (2 * permanent > total || (2 * rejections == total && all_failed && none_reused))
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

    pub(super) fn transport_lost(&mut self, id: SessionId, detail: &str) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.transport_lost(detail);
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
        let was_ready = self.is_ready();
        self.update_routes();
        if was_ready && !self.is_ready() {
            self.search(self.checked);
        }
        self.events.push_back(PoolEvent::SessionClosed(id, Box::new(session)));
    }

    // --- dead connections

    /// Records an unanswered attempt. The node's other sessions are behind the same firewall.
    pub(super) fn doubt_node_of(&mut self, id: SessionId, now: Nanos) {
        // A replaced session says nothing about the newer ones.
        let Some(session) = self.sessions.get(&id) else { return };
        let (node, replaced) = (session.node().to_owned(), session.close_by.is_some());
        for (other, session) in self.sessions.iter_mut().filter(|(_, one)| one.open && one.node() == node) {
            if *other == id || !replaced {
                session.unanswered_attempt = Some(now);
            }
        }
    }

    /// Replaces the sessions that may be dead, and closes replaced ones that are no longer needed.
    pub(super) fn check_health(&mut self, now: Nanos) {
        let frozen_in_handshake = self.sessions.values().any(|one| one.was_frozen_in_handshake(self.checked, now));
        if frozen_in_handshake || now > self.checked + IDLE_TIMEOUT {
            self.search(now);
        }
        self.checked = self.checked.max(now);
        while let Some((&id, session)) =
            self.sessions.iter_mut().find(|(_, one)| one.is_doubtful(now) != one.in_doubt)
        {
            session.in_doubt = !session.in_doubt;
            if session.close_by.is_none() {
                session.close_by = Some(now + RETRY_TIMEOUT);
                self.replace(id);
            }
            let was_ready = self.is_ready();
            self.update_routes();
            if was_ready && !self.is_ready() {
                self.search(now);
            }
        }
        while let Some(id) = self.superfluous(now) {
            self.close_session(id, CloseKind::Closed, "replaced by a new connection");
        }
    }

    fn replace(&mut self, id: SessionId) {
        let Some(old) = self.connections.iter_mut().find(|one| one.session == Some(id)) else { return };
        if !std::mem::replace(&mut old.retired, true) {
            let (address, configured) = (old.address.clone(), old.configured);
            log!(Info, "{address}: the connection may be dead; opening another");
            self.dial(address, configured);
        }
    }

    /// A replaced session whose successor is open, and that neither has waiters nor may still bring a reply.
    fn superfluous(&self, now: Nanos) -> Option<SessionId> {
        let mut replaced = self.sessions.iter().filter(|(_, one)| one.close_by.is_some());
        let succeeded = |old: &Session| {
            self.sessions.values().any(|new| new.open && new.close_by.is_none() && new.address == old.address)
        };
        let done = |one: &Session| one.is_idle() && (!one.expects_reply() || one.close_by <= Some(now));
        let too_many = replaced.clone().count() > REPLACED_MAX;
        replaced.find(|(_, one)| too_many || (done(one) && succeeded(one))).map(|(id, _)| *id)
    }

    // --- leader and domain

    /// Lets try-acquires wait while the pool looks for the leader.
    fn search(&mut self, now: Nanos) {
        (self.search_began, self.search_deadline) = (now, Some(now + SEARCH));
        for one in &mut self.connections {
            one.attempted &= one.session.is_some_and(|id| self.sessions.contains_key(&id));
        }
        self.events.push_back(PoolEvent::RoutesChanged);
    }

    /// Records the start or end of a name look-up, whose time does not count towards a search.
    pub(super) fn resolving(&mut self, id: ConnectionId, resolving: bool, now: Nanos) {
        let Some(connection) = find(&mut self.connections, id) else { return };
        connection.resolving = resolving;
        if !connection.attempted && self.search_deadline.is_some() {
            self.search_deadline = Some(now + SEARCH);
            self.events.push_back(PoolEvent::RoutesChanged);
        }
    }

    pub(super) fn on_status(&mut self, id: SessionId, event: StatusEvent, now: Nanos) {
        match event {
            StatusEvent::Banner => {
                self.refuse_if_foreign(id);
                return;
            }
            StatusEvent::Ready => self.on_ready(id, now),
            // `update_routes` takes the leader's list. A follower's may be outdated.
            StatusEvent::Members => {
                let domain = self.sessions.get(&id).and_then(|one| one.domain.as_ref());
                if self.leader_session().is_none() && domain.is_some() && !self.domains.is_superseded(domain) {
                    self.keep_members(id);
                }
            }
            StatusEvent::LeaderHint(address) => {
                // A node sends a hint only after an election, so even the former leader is worth a fast search.
                self.redial = RedialTimer::default();
                if self.sessions.get(&id).is_some_and(|one| one.node() != address) {
                    self.begin_handover(id, now);
                }
                self.on_hint(id, &address, now);
            }
            StatusEvent::Moved(address) => {
                self.begin_handover(id, now);
                self.on_hint(id, &address, now);
                self.close_session(id, CloseKind::Handover, &format!("the server redirected to {address}"));
            }
            StatusEvent::NoLeader => {
                self.begin_handover(id, now);
                self.close_session(id, CloseKind::Handover, "the server closed the session: no_leader");
            }
            StatusEvent::ShuttingDown => {
                let node = self.sessions.get(&id).map(Session::node);
                let replaced =
                    self.leader.address().map_or(self.handover.is_some(), |leader| Some(leader) != node);
                let kind = if replaced { CloseKind::Handover } else { CloseKind::Io };
                self.close_session(id, kind, "the server closed the session: shutting_down");
            }
            // A deposed leader sends one `V` per waiter. Only the first changes the routes.
            StatusEvent::NotLeader if self.sessions.get(&id).is_some_and(|one| one.role == Role::Follower) => {
                return;
            }
            StatusEvent::NotLeader => {
                self.begin_handover(id, now);
                self.leader.not_leader(&mut self.sessions, id);
            }
            StatusEvent::Serves => {
                self.follow_domain(id);
            }
        }
        self.update_routes();
    }

    /// Begins a handover if this session was the leader's. Its node has just said that it does not lead.
    fn begin_handover(&mut self, id: SessionId, now: Nanos) {
        let Some(session) = self.sessions.get(&id).filter(|one| one.role == Role::Leader) else {
            return;
        };
        self.handover = Some(Handover { began: now, from: session.node().to_owned() });
        // In a rolling restart, the next leader may be the node that was restarted before this one.
        for one in self.connections.iter_mut().filter(|one| one.session.is_none()) {
            one.urgent = true;
            self.events.push_back(PoolEvent::Wake(one.wake.clone()));
        }
    }

    /// Ends a search or a handover, and redials load balancers when due. Returns when to call it again.
    pub(super) fn seek_leader(&mut self, now: Nanos) -> Nanos {
        let ready = self.is_ready();
        let named = self.leader.address().is_some() && self.sessions.values().any(|one| one.open);
        let exhausted = !named && self.connections.iter().all(|one| one.attempted);
        let waited = self.handover.is_some();
        if exhausted && !waited && self.search_deadline.is_some() {
            self.handover = Handover::implied(self.search_began, &self.connections, &self.sessions);
        }
        let hopeless =
            self.handover.as_ref().is_some_and(|one| one.is_hopeless(&self.connections, &self.sessions));
        self.lacks_majority = !ready && (self.lacks_majority || hopeless);
        self.handover.take_if(|one| ready || hopeless || now >= one.ends());
        if waited && self.handover.is_none() && !ready {
            self.events.push_back(PoolEvent::Unavailable);
        }
        let exhausted = exhausted && self.handover.is_none();
        let resolving = self.connections.iter().any(|one| one.resolving && !one.attempted);
        if self
            .search_deadline
            .take_if(|deadline| ready || exhausted || (now >= *deadline && !resolving))
            .is_some()
        {
            self.events.push_back(PoolEvent::Unavailable);
        }
        if self.is_disconnected() && self.is_running() {
            self.dial_members();
        }
        if ready {
            self.redial = RedialTimer::default();
        } else if self.indirect_sessions().next().is_none() {
            self.redial.pause();
        } else {
            let restarted = self.leader_has_restarted();
            if self.redial.tick(self.leader.address().filter(|_| !restarted), &mut self.random, now) {
                self.redial_one(restarted);
            }
        }
        let search_ends = self.search_deadline.filter(|_| !resolving).unwrap_or(NEVER);
        self.redial.due().min(search_ends).min(self.handover.as_ref().map_or(NEVER, Handover::ends))
    }

    /// Open sessions, oldest first, whose node has another address than the configured one that was dialled.
    fn indirect_sessions(&self) -> impl Iterator<Item = (&SessionId, &Session)> {
        let configured = |id| self.configured().any(|one| one.id == id);
        self.sessions
            .iter()
            .filter(move |(_, one)| one.open && one.node() != one.address && configured(one.connection))
    }

    /// Whether the hinted leader has no domain. If it cannot rejoin, it will never name its successor.
    fn leader_has_restarted(&self) -> bool {
        let mut without_domain = self.sessions.values().filter(|one| one.open && one.domain.is_none());
        without_domain.any(|one| self.leader.address() == Some(one.node()))
    }

    fn redial_one(&mut self, leader_restarted: bool) {
        let reached_leader = |one: &Endpoint| self.leader.address() == Some(one.node());
        if self.configured().any(reached_leader) && !leader_restarted {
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
        if let Some(leader) = self.leader_session() {
            self.keep_members(leader);
        }
        self.events.push_back(PoolEvent::RoutesChanged);
    }

    /// Closes a session whose banner names another cluster. Returns whether it did.
    fn refuse_if_foreign(&mut self, id: SessionId) -> bool {
        let Some(session) = self.sessions.get(&id) else { return false };
        let connected = self.sessions.iter().any(|(other, one)| *other != id && one.open);
        let latest_token = session.uses_token(&self.settings.target.token);
        let Some(problem) = self.identity.node_problem(session.cluster_id(), latest_token, connected) else {
            return false;
        };
        self.fail_dial(id, CloseKind::OtherCluster, &problem);
        true
    }

    /// Closes a session as if it had never opened.
    fn fail_dial(&mut self, id: SessionId, kind: CloseKind, detail: &str) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.opened = None;
        }
        self.close_session(id, kind, detail);
    }

    fn on_ready(&mut self, id: SessionId, now: Nanos) {
        // Another handshake may have settled the cluster ID since this banner arrived.
        if self.refuse_if_foreign(id) {
            return;
        }
        let Some(session) = self.sessions.get(&id) else { return };
        let Some(connection) = find(&mut self.connections, session.connection) else { return };
        if !connection.configured
            && !self.settings.target.verified
            && session.domain.as_ref() != self.domains.current()
            && !self.identity.confirms(session.cluster_id())
        {
            // Behind an SSH tunnel, the hinted local port may belong to another cluster.
            return self.fail_dial(id, CloseKind::Io, "the hinted address belongs to another cluster");
        }
        self.identity.accept_node(session.cluster_id(), session.uses_token(&self.settings.target.token));
        log!(
            Debug,
            "{}: session open, leader {}",
            session.address,
            session.leader.as_deref().unwrap_or("unknown")
        );
        self.events.push_back(PoolEvent::SessionOpened(session.address.clone()));
        connection.attempted = true;
        connection.node = Some(session.node().to_owned());
        self.identity.learn(session.node());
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
            self.identity.learn(address);
            self.connections
                .iter_mut()
                .for_each(|one| one.urgent |= one.session.is_none() && one.node() == address);
        }
        if !self.leader.hint(&mut self.sessions, &self.domains, id, address, now)
            && self.sessions.get(&id).is_some_and(|source| self.may_dial(source, address))
            && self.dial_hinted(address)
        {
            log!(Info, "connecting to the leader at {address}, which is not a configured address");
        }
        // The hint may have shortened the deadlines of other sessions.
        self.events.extend(self.connections.iter().map(|connection| PoolEvent::Wake(connection.wake.clone())));
    }

    /// Adopts a serving session's domain if it is newer. Returns whether the session is in the current domain.
    fn follow_domain(&mut self, id: SessionId) -> bool {
        let Some(banner) = self.sessions.get(&id).and_then(|session| session.banner.as_ref()) else {
            return false;
        };
        match self.domains.observe(banner, self.settings.allow_future_domain) {
            Verdict::Followed => true,
            Verdict::Older => false,
            Verdict::Unstated => {
                // The node joined a domain after it sent its banner. Reconnect to learn which one.
                self.close_session(id, CloseKind::Io, "the node has joined a domain");
                false
            }
            Verdict::Refused(reason) => {
                self.close_session(id, CloseKind::Foreign, &reason);
                false
            }
            Verdict::Newer => {
                let detail =
                    format!("the cluster started the new domain {}", banner.domain.as_deref().unwrap_or_default());
                log!(Warn, "{detail}; all earlier tickets are lost");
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
