//! Shares the inspections that name the holder in a timeout, so that a rush of timeouts costs the leader little.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use super::inspections::Inspection;
use super::types::Key;
use crate::clock::{MILLISECOND, Nanos};

const AGE_MAX: Nanos = 500 * MILLISECOND;
/// Limit on open inspections, and on remembered keys. A leader keeps this many of a session's free of watches.
const INSPECTIONS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct Explanations {
    /// Oldest first.
    open: VecDeque<Arc<Inspection>>,
    /// Each key's latest inspection, and when it was sent.
    latest: HashMap<Key, (Arc<Inspection>, Nanos)>,
}

impl Explanations {
    /// Returns an inspection of `key` that is recent, and newer than a call that `began` then.
    pub(super) fn reusable(&self, key: &str, began: Nanos, now: Nanos) -> Option<Arc<Inspection>> {
        let (inspection, sent) = self.latest.get(key)?;
        (*sent > began && now <= sent + AGE_MAX).then(|| inspection.clone())
    }

    pub(super) fn has_room(&mut self) -> bool {
        while self.open.front().is_some_and(|oldest| oldest.answer.get().is_some()) {
            self.open.pop_front();
        }
        self.open.len() < INSPECTIONS_MAX
    }

    pub(super) fn asked(&mut self, key: Key, inspection: &Arc<Inspection>, now: Nanos) {
        if self.latest.len() >= INSPECTIONS_MAX {
            self.latest.clear();
        }
        self.latest.insert(key, (inspection.clone(), now));
        self.open.push_back(inspection.clone());
    }
}
