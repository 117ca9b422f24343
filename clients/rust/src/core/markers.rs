//! Releases the markers of `once` when their holds end, so that the cluster counts no expiry.
//!
//! A marker is no ticket. Nothing waits for it, and a broker that closes lets it expire.

use std::collections::{BTreeMap, BTreeSet};

use super::env::Env;
use super::requests::{Grant, RETRY_TIMEOUT, Retry};
use super::retries::Retries;
use super::types::{DomainName, Key, Response};
use crate::clock::{Nanos, SECOND};

/// Limit on the markers that await their release. Further ones expire, and leave the retry table to tickets.
const MARKERS_MAX: usize = 32_768;
const WARNED_MAX: usize = 1000;
/// A call this soon after a marker's grant repeats the same run, and is not the schedule's next one.
const SAME_RUN: Nanos = SECOND;

#[derive(Default)]
pub(super) struct Markers {
    /// By the end of the hold and the fencing token.
    pending: BTreeMap<(Nanos, u64), (Key, Option<DomainName>)>,
    /// The fencing token and the time of the grant, for the latest pending marker of each key.
    latest: BTreeMap<Key, (u64, Nanos)>,
    warned: BTreeSet<Key>,
}

impl Markers {
    pub(super) fn keep(&mut self, env: &mut Env, key: Key, grant: Grant, end: Nanos) {
        if self.pending.len() < MARKERS_MAX {
            self.latest.insert(key.clone(), (grant.token, grant.read));
            self.pending.insert((end, grant.token), (key, grant.domain));
            env.effects.wake_by(end);
        }
    }

    /// Drops the planned release of a marker that its call releases itself.
    pub(super) fn forget(&mut self, token: u64, end: Nanos) {
        if let Some((key, _)) = self.pending.remove(&(end, token)) {
            self.forget_grant(&key, token);
        }
    }

    fn forget_grant(&mut self, key: &str, token: u64) {
        if self.latest.get(key).is_some_and(|&(latest, _)| latest == token) {
            self.latest.remove(key);
        }
    }

    pub(super) fn first_warning(&mut self, key: &str, start: Nanos) -> bool {
        self.latest.get(key).is_some_and(|&(_, granted)| start >= granted + SAME_RUN)
            && self.warned.len() < WARNED_MAX
            && self.warned.insert(key.into())
    }

    pub(super) fn release_due(&mut self, env: &mut Env, retries: &mut Retries) {
        while let Some(first) = self.pending.first_entry() {
            let &(end, token) = first.key();
            if env.now < end {
                return env.effects.wake_by(end);
            }
            let (key, domain) = first.remove();
            self.forget_grant(&key, token);
            let release = Retry::release(token, key.clone(), domain, env.now + RETRY_TIMEOUT);
            retries.submit(env, Retry { frees: Some(key), optional: true, ..release });
        }
    }

    pub(super) fn abandon(&mut self, env: &mut Env, retries: &mut Retries) {
        self.pending.clear();
        self.latest.clear();
        retries.complete_if(env, Response::Missing, |_, retry| retry.optional);
    }
}
