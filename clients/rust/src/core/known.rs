//! The addresses that are known to belong to the broker's cluster.
//!
//! The wire names no cluster, so only a shared address shows that a changed `client.toml` describes the same one.

use std::collections::VecDeque;

const KNOWN_MAX: usize = 64;

/// Addresses that were configured, or that a node announced for itself or for its leader. The newest is last.
#[derive(Clone, Default)]
pub(crate) struct KnownAddresses(VecDeque<String>);

impl KnownAddresses {
    pub(crate) fn add(&mut self, address: &str) {
        self.0.retain(|known| known != address);
        if self.0.len() == KNOWN_MAX {
            self.0.pop_front();
        }
        self.0.push_back(address.to_owned());
    }

    pub(crate) fn contains(&self, address: &str) -> bool {
        self.0.iter().any(|known| known == address)
    }
}
