//! Selects the domain to follow: the serving domain with the highest first token.
//!
//! A domain is one cluster lifetime, from bootstrap to quorum loss. Tickets from a superseded domain are lost and
//! cannot be released. The selection survives a change of runtime. See `design/specification.md#cluster`.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::types::DomainName;
use crate::protocol::handshake::Banner;

/// How far in the future a first token's timestamp may be. Following such a domain would shut out all later ones.
const AHEAD_MAX_S: u64 = 60 * 86_400;

/// How a serving node's domain compares with the current one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The session belongs to the current domain.
    Followed,
    /// The session's domain supersedes the previous one.
    Newer,
    /// The session must not be used.
    Older,
    /// The banner names no domain.
    Unstated,
    /// The session must close: its domain reuses the current first token or has an implausible date.
    Refused(String),
}

/// The current domain, once one is known.
#[derive(Debug, Default)]
pub(crate) struct Domains {
    current: Option<DomainName>,
    first_token: u64,
    standalone: bool,
}

impl Domains {
    pub(crate) fn current(&self) -> Option<&DomainName> {
        self.current.as_ref()
    }

    /// Whether another domain has superseded this one.
    pub(crate) fn is_superseded(&self, domain: Option<&DomainName>) -> bool {
        match (domain, &self.current) {
            (Some(domain), Some(current)) => domain != current,
            _ => false,
        }
    }

    /// Compares a banner's domain with the current one and adopts it if it is newer.
    pub(crate) fn observe(&mut self, banner: &Banner, allow_ahead: bool) -> Verdict {
        let Some(domain) = &banner.domain else {
            return Verdict::Unstated;
        };
        if self.current.as_deref() == Some(domain) {
            return Verdict::Followed;
        }
        // The upper bits of a first token are Unix seconds.
        if !allow_ahead && (banner.first_token >> 20) > unix_seconds().saturating_add(AHEAD_MAX_S) {
            return Verdict::Refused(format!(
                "the domain {domain} is dated more than 60 days ahead of this machine's clock; check this clock and run \
                 `ticketing doctor`, and if the clock is right, set `allow_future_domain(true)`"
            ));
        }
        let verdict = match &self.current {
            None => Verdict::Followed,
            Some(current) if banner.first_token == self.first_token => {
                return Verdict::Refused(format!(
                    "the domain {domain} has the same first token as {current}; list the nodes of one cluster only"
                ));
            }
            Some(_) if (!banner.standalone, banner.first_token) < (!self.standalone, self.first_token) => {
                return Verdict::Older;
            }
            Some(_) => Verdict::Newer,
        };
        self.current = Some(Arc::from(domain.as_str()));
        self.first_token = banner.first_token;
        self.standalone = banner.standalone;
        verdict
    }
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
