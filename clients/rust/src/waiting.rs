//! Counts the open calls that have a [`max_waiting`](crate::Lock::max_waiting).

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::core::types::Key;

/// The number of calls by key. An idle key has no entry.
#[derive(Default)]
pub(crate) struct WaitingCalls(Mutex<HashMap<Key, usize>>);

impl WaitingCalls {
    /// Counts a call on each of `keys`, which are separated by spaces. The error is a key that has `limit` calls.
    pub(crate) fn admit<'a>(&'a self, keys: &'a str, limit: usize) -> Result<Waiting<'a>, &'a str> {
        let mut counts = self.counts();
        if let Some(full) = keys.split(' ').find(|key| counts.get(*key).is_some_and(|count| *count >= limit)) {
            return Err(full);
        }
        keys.split(' ').for_each(|key| *counts.entry(key.into()).or_default() += 1);
        Ok(Waiting { calls: self, keys })
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<Key, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts one call on each of its keys until it is dropped.
pub(crate) struct Waiting<'a> {
    calls: &'a WaitingCalls,
    keys: &'a str,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut counts = self.calls.counts();
        for key in self.keys.split(' ') {
            match counts.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(counts.remove(key)),
            }
        }
    }
}
