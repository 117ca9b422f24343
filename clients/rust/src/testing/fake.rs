//! Tickets that belong to no cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::broker::TicketBrokerBuilder;
use crate::clock::NEVER;
use crate::core::lease::LeaseState;
use crate::election::Term;
use crate::protocol::slots::Slots;
use crate::ticket::Ticket;

/// Builds a [`Ticket`] without a node, for unit tests. It locks nothing, and is held until the test ends it.
///
/// ```
/// let (ticket, lease) = ticketing::testing::FakeTicket::new("report", 7).build();
/// assert!(ticket.held());
/// lease.expire();
/// assert!(ticket.lost());
/// ```
#[derive(Debug, Clone)]
#[must_use = "call `build` to get the ticket"]
pub struct FakeTicket {
    key: String,
    keys: String,
    token: u64,
    slots: Slots,
    shared: bool,
}

impl FakeTicket {
    /// Describes a lock on `key` with this fencing token.
    pub fn new(key: impl Into<String>, token: u64) -> Self {
        let key = key.into();
        Self { keys: key.clone(), key, token, slots: Slots::None, shared: false }
    }

    /// Adds another key, as in a key set.
    pub fn and_key(self, key: impl AsRef<str>) -> Self {
        Self { keys: format!("{} {}", self.keys, key.as_ref()), ..self }
    }

    /// Makes it a semaphore permit with this slot.
    pub fn slot(self, slot: u32) -> Self {
        self.slots([slot])
    }

    /// Makes it a semaphore's ticket with these slots, as from a [weight](crate::Lock::weight). It sorts them.
    pub fn slots(self, slots: impl IntoIterator<Item = u32>) -> Self {
        Self { slots: Slots::Several(BTreeSet::from_iter(slots).into_iter().collect()), ..self }
    }

    /// Makes it a reader's ticket.
    pub fn shared(self, shared: bool) -> Self {
        Self { shared, ..self }
    }

    /// Returns the ticket, and the test's control over its lease.
    pub fn build(self) -> (Ticket, FakeLease) {
        let state = LeaseState::new(self.key.into(), self.token, None, 0, NEVER);
        let handle = TicketBrokerBuilder::unconnected();
        let (ticket, state) = Ticket::new(handle, state, self.keys.into(), self.slots, self.shared).into_fake();
        (ticket, FakeLease(state))
    }

    /// Like [`build`](Self::build), for the work of an [election](crate::Lock::lead).
    pub fn build_term(self) -> (Term, FakeLease) {
        let (ticket, lease) = self.build();
        (Term::new(ticket, None), lease)
    }
}

/// Controls and observes the lease of a [`FakeTicket`].
#[derive(Debug, Clone)]
pub struct FakeLease(Arc<LeaseState>);

impl FakeLease {
    /// Loses the lease, unless the ticket was released before.
    pub fn expire(&self) {
        let mut inner = self.0.inner();
        inner.lost |= inner.result.is_none();
        drop(inner);
        self.0.notify();
    }

    /// Whether the code under test has released, dropped or detached the ticket.
    #[must_use]
    pub fn given_up(&self) -> bool {
        self.0.inner().given_up
    }
}
