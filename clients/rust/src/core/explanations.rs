//! Shares the inspections that name the holder in a timeout, so that a rush of timeouts costs the leader little.

use std::collections::HashMap;
use std::sync::Arc;

use super::inspections::Inspection;
use super::types::Key;
use crate::clock::{MILLISECOND, Nanos};

const PERIOD: Nanos = 500 * MILLISECOND;
/// Inspections of one key in a period.
const PER_KEY: usize = 4;
/// After this many in a period, inspections go one at a time.
const BURST: usize = 64;

#[derive(Default)]
pub(super) struct Explanations {
    period_end: Nanos,
    sent: usize,
    newest: Option<Arc<Inspection>>,
    /// Each key's latest inspection, and its number in this period.
    keys: HashMap<Key, (Arc<Inspection>, usize)>,
}

impl Explanations {
    /// Whether a timeout on `key` may send an inspection of its own.
    pub(super) fn may_ask(&mut self, key: &str, now: Nanos) -> bool {
        let answered = |inspection: &Arc<Inspection>| inspection.answer.get().is_some();
        if now >= self.period_end {
            (self.period_end, self.sent) = (now + PERIOD, 0);
            self.keys.retain(|_, (inspection, count)| {
                *count = 0;
                !answered(inspection)
            });
        }
        self.keys.get(key).is_none_or(|(inspection, count)| answered(inspection) && *count < PER_KEY)
            && (self.sent < BURST || self.newest.as_ref().is_none_or(answered))
    }

    pub(super) fn asked(&mut self, key: Key, inspection: Arc<Inspection>) {
        let count = self.keys.get(&key).map_or(0, |(_, count)| *count);
        self.keys.insert(key, (inspection.clone(), count + 1));
        (self.sent, self.newest) = (self.sent + 1, Some(inspection));
    }

    pub(super) fn latest(&self, key: &str) -> Option<Arc<Inspection>> {
        self.keys.get(key).map(|(inspection, _)| inspection.clone())
    }
}
