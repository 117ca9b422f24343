//! Tracks the leader from hints and picks the session for each request.
//!
//! A node is the leader if a hint (`L`) names it. The latest hint wins, and a `V` reply withdraws one.

use std::collections::BTreeMap;

use super::domain::Domains;
use super::session::{Role, Session};
use super::types::SessionId;
use crate::clock::Nanos;

pub(super) type Sessions = BTreeMap<SessionId, Session>;

#[derive(Default)]
pub(super) struct LeaderTracker {
    address: Option<String>,
    /// The session to the leader.
    session: Option<SessionId>,
    /// Like `session`, but possibly in doubt.
    last_resort: Option<SessionId>,
    /// Usable sessions whose role is unknown.
    unknown: Vec<SessionId>,
    rotation: usize,
}

impl LeaderTracker {
    /// The address in the latest hint.
    pub(super) fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    /// The best session to the node that a hint names, even if it is in doubt. It suits requests that are safe to repeat.
    pub(super) fn last_resort(&self) -> Option<SessionId> {
        self.last_resort
    }

    pub(super) fn is_ready(&self) -> bool {
        self.session.is_some()
    }

    /// Applies a hint from session `source`. Returns whether a usable session reaches the named node.
    pub(super) fn hint(
        &mut self,
        sessions: &mut Sessions,
        domains: &Domains,
        source: SessionId,
        address: &str,
        now: Nanos,
    ) -> bool {
        if self.address() != Some(address) {
            log!(Info, "the leader is {address}");
            self.address = Some(address.to_owned());
        }
        let names_itself = sessions.get(&source).is_some_and(|session| session.node() == address);
        let mut reached = false;
        for (id, session) in sessions.iter_mut().filter(|(_, session)| usable(session, domains)) {
            if session.node() == address {
                session.role = Role::Leader;
                session.clear_deposed();
                reached = true;
            } else if *id == source {
                session.role = Role::Follower;
                session.mark_deposed(now);
            } else if names_itself {
                // The rival claim may be stale, so shorten this node's deadlines but keep its role.
                session.mark_deposed(now);
            }
        }
        reached
    }

    /// Applies a `V` reply from session `source`.
    pub(super) fn not_leader(&mut self, sessions: &mut Sessions, source: SessionId) {
        let Some(session) = sessions.get_mut(&source) else { return };
        session.role = Role::Follower;
        if self.address() == Some(session.node()) {
            self.address = None;
            sessions.values_mut().filter(|other| other.role == Role::Leader).for_each(Session::clear_deposed);
        }
    }

    /// Recomputes the routes after a change of sessions, roles or domain.
    pub(super) fn update(&mut self, sessions: &Sessions, domains: &Domains) {
        let with_role =
            |role| sessions.iter().filter(move |(_, session)| session.role == role && usable(session, domains));
        // Keep the current session among equals: switching between two sessions to one leader reorders requests.
        let best = with_role(Role::Leader).min_by_key(|(id, one)| {
            let superseded = self.address() != Some(one.node());
            (superseded, one.in_doubt, one.close_by.is_some(), Some(**id) != self.session, one.opened)
        });
        self.last_resort = best.map(|(id, _)| *id);
        self.session = best.filter(|(_, one)| !one.in_doubt).map(|(id, _)| *id);
        self.unknown = with_role(Role::Unknown).filter(|(_, one)| !one.in_doubt).map(|(id, _)| *id).collect();
    }

    /// Picks the leader's session. Without one, and unless `leader_only`, rotates over nodes of unknown role.
    pub(super) fn choose(&mut self, leader_only: bool) -> Option<SessionId> {
        if self.session.is_some() || leader_only || self.unknown.is_empty() {
            return self.session;
        }
        self.rotation = self.rotation.wrapping_add(1);
        Some(self.unknown[self.rotation % self.unknown.len()])
    }

    pub(super) fn has_route(&self) -> bool {
        self.session.is_some() || !self.unknown.is_empty()
    }
}

/// Whether a session is open and belongs to the current domain.
fn usable(session: &Session, domains: &Domains) -> bool {
    session.open && session.domain.is_some() && !domains.is_superseded(session.domain.as_ref())
}
