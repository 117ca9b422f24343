//! Decides which nodes and which configurations belong to the broker's cluster.
//!
//! The cluster ID decides if both sides have one. A node without an ID is never foreign. A configuration without one
//! must list a known address: nodes move one at a time, so the next file of the same cluster shares an address with
//! what came before.

use std::collections::VecDeque;

const KNOWN_MAX: usize = 64;

/// The settings that a changed `client.toml` replaces. This has no `Debug`, because the client token is a secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) addresses: Vec<String>,
    /// Set only if the addresses come from a `client.toml` that has one.
    pub(crate) cluster_id: Option<String>,
    pub(crate) token: String,
    /// Whether TLS verifies server names.
    pub(crate) verified: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Identity {
    /// The cluster ID, once a file or a node has stated one.
    expected: Option<String>,
    /// Whether a `client.toml` stated it.
    from_file: bool,
    /// The cluster may have been rebuilt in place, and no node has accepted the new client token yet.
    provisional: bool,
    /// Addresses from accepted configurations, banners, leader hints and lists of members. The newest is last.
    known: VecDeque<String>,
    /// Those addresses in the latest list of members that are safe to dial.
    pub(super) members: Vec<String>,
}

impl Identity {
    pub(crate) fn new(first: &Target) -> Self {
        Self { expected: first.cluster_id.clone(), from_file: first.cluster_id.is_some(), ..Self::default() }
    }

    /// Returns why a configuration with these addresses and this ID may belong to another cluster.
    pub(crate) fn target_problem(
        &self,
        before: &Target,
        addresses: &[String],
        id: Option<&str>,
    ) -> Option<String> {
        let is_known = |address: &String| has(before.addresses.iter().chain(&self.known), address);
        match self.conflict(id) {
            Some((theirs, ours)) if !same_addresses(&before.addresses, addresses) => Some(format!(
                "the configuration now belongs to cluster {theirs}, but this program uses cluster {ours}; restart \
                 the program to move it to the other cluster"
            )),
            _ if self.confirms(id) || addresses.iter().any(is_known) => None,
            _ => Some(format!(
                "the configuration now lists {}, and none of these is a known address of this cluster; restart the \
                 program to move it to another cluster",
                addresses.join(", ")
            )),
        }
    }

    /// Takes a configuration that has no `target_problem`.
    pub(crate) fn accept_target(&mut self, before: &Target, next: &Target) {
        if let Some(id) = &next.cluster_id {
            self.expect(id);
            (self.from_file, self.provisional) = (true, false);
        } else if next.token != before.token && same_addresses(&before.addresses, &next.addresses) {
            self.provisional = true;
        }
        before.addresses.iter().for_each(|address| self.learn(address));
    }

    /// Returns why a node belongs to another cluster. `latest_token` says whether the handshake uses the latest client
    /// token, and `connected` whether another session is open.
    pub(super) fn node_problem(&self, id: Option<&str>, latest_token: bool, connected: bool) -> Option<String> {
        let (theirs, ours) = self.conflict(id).filter(|_| !(self.provisional && latest_token && !connected))?;
        let advice = if self.from_file {
            "give the program the client.toml of the other cluster"
        } else {
            "restart the program to move it to the other cluster"
        };
        Some(format!(
            "the node belongs to cluster {theirs}, but this program uses cluster {ours}; correct the addresses, or \
             {advice}"
        ))
    }

    /// Takes a node that has no `node_problem`, and that has accepted the client token.
    pub(super) fn accept_node(&mut self, id: Option<&str>, latest_token: bool) {
        if let Some(id) = id {
            self.expect(id);
        }
        self.provisional &= !latest_token;
    }

    fn expect(&mut self, id: &str) {
        if !self.confirms(Some(id)) {
            (self.expected, self.from_file, self.members) = (Some(id.to_owned()), false, Vec::new());
        }
    }

    /// Whether this ID and the expected one exist and are equal.
    pub(super) fn confirms(&self, id: Option<&str>) -> bool {
        id.is_some() && id == self.expected.as_deref()
    }

    /// This ID and the expected one, if both exist and they differ.
    pub(super) fn conflict<'a>(&'a self, id: Option<&'a str>) -> Option<(&'a str, &'a str)> {
        id.zip(self.expected.as_deref()).filter(|(theirs, ours)| theirs != ours)
    }

    /// Records an address of this cluster.
    pub(crate) fn learn(&mut self, address: &str) {
        self.known.retain(|known| !known.eq_ignore_ascii_case(address));
        if self.known.len() == KNOWN_MAX {
            self.known.pop_front();
        }
        self.known.push_back(address.to_owned());
    }
}

fn has<'a>(addresses: impl IntoIterator<Item = &'a String>, address: &str) -> bool {
    addresses.into_iter().any(|one| one.eq_ignore_ascii_case(address))
}

/// Ignores order and case.
fn same_addresses(these: &[String], those: &[String]) -> bool {
    these.iter().all(|one| has(those, one)) && those.iter().all(|one| has(these, one))
}
