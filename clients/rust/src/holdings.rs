//! The tickets that each task has received from a [`Lock`](crate::Lock) or adopted, and still holds.
//!
//! A ticket can move to another task unnoticed, so this knowledge must never decide whether a lock is held.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::panic::Location;
use std::sync::Arc;

use crate::clock::Nanos;
use crate::core::lease::LeaseState;
use crate::core::requests::Claim;
use crate::core::types::Key;
use crate::protocol::fields::{HOLDS_MAX, escaped};

/// Where the program asked for a lock.
pub(crate) type Site = &'static Location<'static>;

/// A Tokio task, or the thread for code that runs directly in `block_on`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Holder {
    Task(tokio::task::Id),
    Thread(std::thread::ThreadId),
}

impl Holder {
    fn current() -> Self {
        tokio::task::try_id().map_or_else(|| Self::Thread(std::thread::current().id()), Self::Task)
    }
}

/// Identifies one ticket's record.
#[derive(Clone, Copy)]
pub(crate) struct HoldingId(Holder, u64);

struct Holding {
    claim: Claim,
    lease: Arc<LeaseState>,
    site: Site,
}

#[derive(Default)]
struct Held {
    by_age: BTreeMap<u64, Holding>,
    by_key: BTreeSet<(Key, u64)>,
}

#[derive(Default)]
pub(crate) struct Holdings {
    holders: HashMap<Holder, Held>,
    warned: HashSet<Site>,
    next_id: u64,
}

impl Holdings {
    /// Records a ticket for the current task.
    pub(crate) fn add(&mut self, claim: Claim, lease: Arc<LeaseState>, site: Site) -> HoldingId {
        self.next_id += 1;
        let id = HoldingId(Holder::current(), self.next_id);
        let held = self.holders.entry(id.0).or_default();
        held.by_key.extend(claim.keys.split(' ').map(|key| (key.into(), id.1)));
        held.by_age.insert(id.1, Holding { claim, lease, site });
        id
    }

    /// Repeated calls are harmless.
    pub(crate) fn remove(&mut self, HoldingId(holder, id): HoldingId) {
        let Some(held) = self.holders.get_mut(&holder) else { return };
        let Some(holding) = held.by_age.remove(&id) else { return };
        for key in holding.claim.keys.split(' ') {
            held.by_key.remove(&(key.into(), id));
        }
        if held.by_age.is_empty() {
            self.holders.remove(&holder);
        }
    }

    /// The fencing tokens of the current task's oldest tickets.
    pub(crate) fn tokens(&self, now: Nanos) -> Vec<u64> {
        let held = self.holders.get(&Holder::current()).into_iter().flat_map(|held| held.by_age.values());
        held.filter(|one| one.lease.inner().is_held(now)).take(HOLDS_MAX).map(|one| one.lease.token).collect()
    }

    /// Describes a ticket of the current task that must end before `claim` can be granted.
    pub(crate) fn nested(&self, claim: &Claim, now: Nanos) -> Option<String> {
        let held = self.holders.get(&Holder::current())?;
        claim.keys.split(' ').map(Key::from).find_map(|key| {
            let own = held.by_key.range((key.clone(), 0)..=(key.clone(), u64::MAX));
            let mut own = own.map(|(_, id)| &held.by_age[id]).filter(|one| one.lease.inner().is_held(now));
            let (mut limit, mut needed) = (claim.holders_max(), u32::from(claim.weight));
            let last = own.find(|one| {
                limit = limit.min(one.claim.holders_max());
                needed += u32::from(one.claim.weight);
                needed > u32::from(limit)
            })?;
            Some(format!(
                "this task already holds '{}', which it locked at {}",
                escaped(key.as_bytes()),
                last.site
            ))
        })
    }

    /// True once for each site, so that a loop does not flood the log.
    pub(crate) fn first_warning(&mut self, site: Site) -> bool {
        self.warned.insert(site)
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }
}
