//! Releases the markers of `once` when their holds end, so that the cluster counts no expiry.
//!
//! A marker is no ticket. Nothing waits for it, and a broker that closes lets it expire.

use std::collections::BTreeMap;

use super::env::Env;
use super::requests::{Grant, RETRY_TIMEOUT, Retry};
use super::retries::Retries;
use super::types::{DomainName, Key, Response};
use crate::clock::Nanos;

/// Limit on the markers that await their release. Further ones expire, and leave the retry table to tickets.
const MARKERS_MAX: usize = 32_768;

/// By the end of the hold and the fencing token.
#[derive(Default)]
pub(super) struct Markers(BTreeMap<(Nanos, u64), (Key, Option<DomainName>)>);

impl Markers {
    pub(super) fn keep(&mut self, env: &mut Env, key: Key, grant: Grant, end: Nanos) {
        if self.0.len() < MARKERS_MAX {
            self.0.insert((end, grant.token), (key, grant.domain));
            env.effects.wake_by(end);
        }
    }

    pub(super) fn release_due(&mut self, env: &mut Env, retries: &mut Retries) {
        while let Some(first) = self.0.first_entry() {
            let &(end, token) = first.key();
            if env.now < end {
                return env.effects.wake_by(end);
            }
            let (key, domain) = first.remove();
            let release = Retry::release(token, key.clone(), domain, env.now + RETRY_TIMEOUT);
            retries.submit(env, Retry { frees: Some(key), optional: true, ..release });
        }
    }

    pub(super) fn abandon(&mut self, env: &mut Env, retries: &mut Retries) {
        self.0.clear();
        retries.complete_if(env, Response::Missing, |_, retry| retry.optional);
    }
}
