//! Errors returned by the library.

use crate::protocol::fields::escaped;

/// Starts the detail of an error that [is unavailable](TicketError::is_unavailable). The mark lives in the text, because
/// a new field would stop released programs from compiling, and a new variant would escape their `Timeout` arms. No
/// key can forge it, because keys contain no spaces and no detail starts with a note.
const UNAVAILABLE: &str = "the cluster is unavailable: ";
/// Takes the place of `UNAVAILABLE` if the broker's runtime ended during the call. A retry helps here too.
const RUNTIME_ENDED: &str = "the broker's Tokio runtime has shut down: ";
/// Likewise starts the detail of a `Timeout` that `max_waiting` or the leader gave at once.
const NOT_QUEUED: &str = "the call was not queued: ";
/// Part of the error of a lock call that was waiting when the broker began to drain or close. It survives in the text
/// of an application's own error.
pub(crate) const CUT_SHORT: &str = "the broker's shutdown ended the wait";

/// The category of a [`TicketError`]. Its text form is the same in every Ticketing library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TicketErrorKind {
    /// Not acquired: the wait ran out, or it was 0 and the key was not free.
    Timeout,
    /// Not acquired: a quota or limit was reached, the key is paused, the broker is overloaded, or the cluster's clocks
    /// disagree.
    Busy,
    /// The request got no reply. A grant may exist until it is cancelled or its lease expires.
    Indeterminate,
    /// The grant had less time left than the work budget and is being released.
    InsufficientLease,
    /// An argument is invalid. Nothing was sent.
    InvalidInput,
    /// The cluster rejected the client token, or needs one and the broker has none.
    Auth,
    /// The server speaks another protocol or announces an invalid domain.
    Protocol,
    /// A release or extension got no reply, or TLS setup failed.
    Io,
    /// Not sent: no session to a serving leader.
    NotConnected,
    /// Not sent: the broker was closed.
    Closed,
    /// Not acquired: the name is in use with another semaphore limit, or as a lock instead of a semaphore, or there is
    /// no such pool.
    Conflict,
    /// The nodes are too old for this library, or a weight or a pool needs a finished upgrade.
    Unsupported,
    /// A key is outside the client token's prefixes, or a weight is above its quota. The request had no effect.
    Denied,
    /// Not adopted: the grant has ended.
    LeaseLost,
}

impl TicketErrorKind {
    /// `timeout`, `busy`, `indeterminate`, `insufficient_lease`, `invalid_input`, `auth`, `protocol`, `io`,
    /// `not_connected`, `closed`, `conflict`, `unsupported`, `denied` or `lease_lost`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Busy => "busy",
            Self::Indeterminate => "indeterminate",
            Self::InsufficientLease => "insufficient_lease",
            Self::InvalidInput => "invalid_input",
            Self::Auth => "auth",
            Self::Protocol => "protocol",
            Self::Io => "io",
            Self::NotConnected => "not_connected",
            Self::Closed => "closed",
            Self::Conflict => "conflict",
            Self::Unsupported => "unsupported",
            Self::Denied => "denied",
            Self::LeaseLost => "lease_lost",
        }
    }
}

impl std::fmt::Display for TicketErrorKind {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.as_str())
    }
}

/// The error type of every call. Match on the variant; the message is for people and may change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// Not acquired: the wait ran out, or it was 0 and the key was not free. Someone else holds the key, unless the
    /// error [is unavailable](Self::is_unavailable) or an operator has [paused](crate::Pause) the key.
    ///
    /// A call that [`max_waiting`](crate::Lock::max_waiting) or the leader refuses to queue gets this variant at once.
    /// Its key may be free.
    #[error("{detail}")]
    Timeout {
        /// A one-line description.
        detail: String,
    },
    /// Not acquired: the client token is at its quota, the server is at a limit, its clocks disagree, or this
    /// broker has been overloaded for seconds or has 100,000 unsent acquires. The broker does not retry.
    ///
    /// A single attempt on a [paused](crate::Pause) key gets this variant too, and so does a request whose pool has too
    /// few permits in service.
    #[error("{detail}")]
    Busy {
        /// A one-line description.
        detail: String,
    },
    /// The request may have been sent and got no reply. The broker cancels it and never resends it. Do not enter
    /// the critical section.
    #[error("{detail}")]
    Indeterminate {
        /// A one-line description.
        detail: String,
    },
    /// The grant had less time left than the work budget and is being released.
    #[error("{detail}")]
    InsufficientLease {
        /// A one-line description.
        detail: String,
    },
    /// An argument is invalid, or there is no Tokio runtime. Nothing was sent.
    #[error("invalid {field} {value}: expected {range}")]
    InvalidInput {
        /// The argument's name.
        field: &'static str,
        /// The rejected value, escaped.
        value: String,
        /// The allowed values.
        range: String,
    },
    /// The cluster rejected the client token, or needs one and the broker has none.
    #[error("{detail}")]
    Auth {
        /// A one-line description.
        detail: String,
    },
    /// The addresses speak another protocol, belong to another cluster or announce an invalid domain.
    #[error("{detail}")]
    Protocol {
        /// A one-line description.
        detail: String,
    },
    /// A release or extension got no reply, or TLS setup or verification failed.
    #[error("{detail}")]
    Io {
        /// A one-line description.
        detail: String,
    },
    /// Not acquired: the wait was 0 and the leader could not be reached. Or no leader answered an inspection.
    #[error("{detail}")]
    NotConnected {
        /// A one-line description.
        detail: String,
    },
    /// Not sent: the broker was closed, or its runtime has shut down.
    #[error("{detail}")]
    Closed {
        /// A one-line description.
        detail: String,
    },
    /// Not acquired: the name is in use with another semaphore limit, or as a lock instead of a semaphore, or there is
    /// no such [pool](crate::TicketBroker::pool).
    #[error("{detail}")]
    Conflict {
        /// A one-line description.
        detail: String,
    },
    /// The nodes are too old for this library, or a [weight](crate::Lock::weight) or a
    /// [pool](crate::TicketBroker::pool) needs a finished upgrade.
    #[error("{detail}")]
    Unsupported {
        /// A one-line description.
        detail: String,
    },
    /// A key is outside the client token's prefixes, or a weight is above its quota. The request had no effect, and
    /// retrying does not help.
    #[error("{detail}")]
    Denied {
        /// A one-line description.
        detail: String,
    },
    /// Not adopted: the lease expired, or the lock was released or revoked.
    #[error("{detail}")]
    LeaseLost {
        /// A one-line description.
        detail: String,
    },
}

impl TicketError {
    /// Creates the error of a wait that ended during an outage: a `Timeout` that [is unavailable](Self::is_unavailable).
    ///
    /// Use it in tests. Construct any other error from its variant.
    #[must_use]
    pub fn unavailable(detail: impl AsRef<str>) -> Self {
        Self::Timeout { detail: outage(detail.as_ref()) }
    }

    /// Whether the call failed because no serving leader answered. Such an error says nothing about who holds the key.
    ///
    /// This is true for `NotConnected`, and can be true for `Timeout`, `Busy`, `Indeterminate` and `Io`. The last
    /// two include a reply that was missed because the broker's runtime shut down.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::NotConnected { .. } => true,
            Self::Timeout { detail }
            | Self::Busy { detail }
            | Self::Indeterminate { detail }
            | Self::Io { detail } => detail.starts_with(UNAVAILABLE) || detail.starts_with(RUNTIME_ENDED),
            _ => false,
        }
    }

    /// The status with which a web service should answer a request that failed with this error.
    ///
    /// It is 503 for an error that [is unavailable](Self::is_unavailable). Otherwise it is 423 for `Timeout`, 429 for
    /// `Busy`, 500 for the service's own mistakes (`InvalidInput`, `Auth`, `Denied`, `Conflict` and `Unsupported`), and
    /// 503 for the rest, which a later request may not meet.
    #[must_use]
    pub fn http_status(&self) -> u16 {
        match self {
            _ if self.is_unavailable() => 503,
            Self::Timeout { .. } => 423,
            Self::Busy { .. } => 429,
            Self::InvalidInput { .. }
            | Self::Auth { .. }
            | Self::Denied { .. }
            | Self::Conflict { .. }
            | Self::Unsupported { .. } => 500,
            _ => 503,
        }
    }

    pub(crate) fn not_queued(detail: &str) -> Self {
        Self::Timeout { detail: format!("{NOT_QUEUED}{detail}") }
    }

    pub(crate) fn is_not_queued(&self) -> bool {
        matches!(self, Self::Timeout { detail } if detail.starts_with(NOT_QUEUED))
    }

    /// The error for an extension of a released ticket.
    pub(crate) fn released(key: &str) -> Self {
        Self::InvalidInput {
            field: "ticket",
            value: format!("for '{}', which is released", escaped(key.as_bytes())),
            range: "a ticket that is held".to_owned(),
        }
    }

    pub(crate) fn too_many(key: &str) -> Self {
        Self::Io {
            detail: format!(
                "too many releases and extensions are pending; retry, or '{}' stays held until its lease expires",
                escaped(key.as_bytes())
            ),
        }
    }

    /// `keys` must be escaped.
    pub(crate) fn denied(operation: &str, keys: &str) -> Self {
        let cause =
            "the client token's prefixes do not cover it; ask the cluster's operator which keys it may use";
        Self::Denied { detail: format!("cannot {operation} '{keys}': {cause}") }
    }

    /// Returns the error's category.
    #[must_use]
    pub fn kind(&self) -> TicketErrorKind {
        match self {
            Self::Timeout { .. } => TicketErrorKind::Timeout,
            Self::Busy { .. } => TicketErrorKind::Busy,
            Self::Indeterminate { .. } => TicketErrorKind::Indeterminate,
            Self::InsufficientLease { .. } => TicketErrorKind::InsufficientLease,
            Self::InvalidInput { .. } => TicketErrorKind::InvalidInput,
            Self::Auth { .. } => TicketErrorKind::Auth,
            Self::Protocol { .. } => TicketErrorKind::Protocol,
            Self::Io { .. } => TicketErrorKind::Io,
            Self::NotConnected { .. } => TicketErrorKind::NotConnected,
            Self::Closed { .. } => TicketErrorKind::Closed,
            Self::Conflict { .. } => TicketErrorKind::Conflict,
            Self::Unsupported { .. } => TicketErrorKind::Unsupported,
            Self::Denied { .. } => TicketErrorKind::Denied,
            Self::LeaseLost { .. } => TicketErrorKind::LeaseLost,
        }
    }
}

/// Marks an error's detail as that of an outage.
pub(crate) fn outage(detail: &str) -> String {
    format!("{UNAVAILABLE}{detail}")
}

/// The detail of an error that the end of the broker's runtime has caused.
pub(crate) fn runtime_ended(detail: &str) -> String {
    format!(
        "{RUNTIME_ENDED}{detail}; create a shared broker on a runtime that outlives its callers, which that of a \
         `#[tokio::test]` does not"
    )
}

#[cfg(test)]
mod tests {
    use super::TicketError::*;
    use super::outage;

    #[test]
    fn every_shared_vector_gives_the_common_http_status() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/conformance/vectors/http_status.json");
        let vectors: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        for case in vectors["cases"].as_array().unwrap() {
            let detail = || if case["unavailable"] == true { outage("why") } else { "why".to_owned() };
            let errors = [
                Timeout { detail: detail() },
                Busy { detail: detail() },
                Indeterminate { detail: detail() },
                InsufficientLease { detail: detail() },
                InvalidInput { field: "key", value: detail(), range: detail() },
                Auth { detail: detail() },
                Protocol { detail: detail() },
                Io { detail: detail() },
                NotConnected { detail: detail() },
                Closed { detail: detail() },
                Conflict { detail: detail() },
                Unsupported { detail: detail() },
                Denied { detail: detail() },
                LeaseLost { detail: detail() },
            ];
            let error = errors.iter().find(|error| case["kind"] == error.kind().as_str()).unwrap();
            assert_eq!(case["unavailable"], error.is_unavailable(), "{case}");
            assert_eq!(case["status"], error.http_status(), "{case}");
        }
    }
}
