//! The time between a node's word that it no longer leads and a session to the next leader.
//!
//! Try-acquires wait during a handover. A crash begins none, so they still fail at once in an outage.

use std::collections::BTreeSet;

use super::endpoint::Endpoint;
use super::leader::Sessions;
use super::types::CloseKind;
use crate::clock::{Nanos, SECOND};

/// The longest handover. A try-acquire also repeats for this long after its first setback.
pub(crate) const HANDOVER: Nanos = SECOND;

pub(super) struct Handover {
    pub(super) began: Nanos,
    /// The node that gave up its leadership. It may refuse new sessions, but it still votes.
    pub(super) from: String,
}

impl Handover {
    /// The handover that a search which `began` then has run into, without the old leader's word.
    ///
    /// There is one if a node has only just lost its leader, and the dials show no crash.
    pub(super) fn implied(began: Nanos, connections: &[Endpoint], sessions: &Sessions) -> Option<Self> {
        let mut banners = sessions.values().filter(|one| one.opened >= Some(began)).flat_map(|one| &one.banner);
        let just_lost = banners.any(|banner| banner.domain.is_some() && !banner.in_outage);
        let down = || connections.iter().filter(|one| one.failed_at >= Some(began) && one.session.is_none());
        let stopping =
            down().find(|one| one.last_error.as_ref().is_some_and(|error| error.kind == CloseKind::Handover));
        let from = stopping.map_or("", Endpoint::node).to_owned();
        (just_lost && (stopping.is_some() || down().next().is_none())).then_some(Self { began, from })
    }

    pub(super) fn ends(&self) -> Nanos {
        self.began + HANDOVER
    }

    /// Whether so many configured addresses are down that no majority can elect a leader.
    pub(super) fn is_hopeless(&self, connections: &[Endpoint], sessions: &Sessions) -> bool {
        let configured = connections.iter().filter(|one| one.configured);
        let addresses: BTreeSet<&str> = configured.map(|one| one.address.as_str()).collect();
        let is_down = |address: &&&str| {
            let dials = || connections.iter().filter(|one| one.address == **address);
            dials().all(|one| one.node() != self.from)
                && dials().any(|one| one.failed_at >= Some(self.began))
                && !sessions.values().any(|one| one.open && one.address == **address)
        };
        2 * addresses.iter().filter(is_down).count() > addresses.len()
    }
}
