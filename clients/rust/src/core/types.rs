//! Names, ids and results that all parts of the core share.

use std::sync::Arc;

/// A validated key.
pub(crate) type Key = Arc<str>;
/// A domain in its text form.
pub(crate) type DomainName = Arc<str>;
/// Ids increase and are never reused, so sorting by id gives call order.
pub(crate) type RequestId = u64;
pub(crate) type RetryId = u64;
pub(crate) type SessionId = u64;
pub(crate) type ConnectionId = u64;

/// The result of a retryable request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// `R`
    Released,
    /// `N`
    NotHeld,
    /// `X`
    Extended,
    /// `D`
    Denied,
    /// No reply arrived before the deadline, or before the cluster rejected the client token.
    Missing,
}

impl Response {
    /// Whether the response says nothing about the grant, which may still be held.
    pub(crate) fn is_unconfirmed(self) -> bool {
        matches!(self, Self::Denied | Self::Missing)
    }

    /// The detail of an event.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::NotHeld => "not_held",
            Self::Extended => "extended",
            Self::Denied => "denied",
            Self::Missing => "unanswered",
        }
    }
}

/// Why a session closed or a connection attempt failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CloseReason {
    pub(crate) kind: CloseKind,
    /// On one line.
    pub(crate) detail: String,
    /// The server's certificate or its CA has expired, or is not valid yet.
    pub(crate) expired: bool,
}

impl CloseReason {
    pub(crate) fn new(kind: CloseKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into(), expired: false }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseKind {
    /// The server rejected the client token.
    Auth,
    /// The server violated the protocol.
    Protocol,
    /// The node lacks a feature that this library needs.
    TooOld,
    /// The server has another cluster ID. The detail says what to do.
    OtherCluster,
    /// The server belongs to a domain that this client must not follow. The detail says what to do.
    Foreign,
    /// Certificate verification failed.
    Tls,
    /// The connection broke, a deadline passed, or the server closed the session.
    Io,
    /// The server said that it does not lead and closed the session, or refused a new session because it is stopping.
    Handover,
    /// The broker was closed.
    Closed,
    /// The pool closed the session to look for the leader behind a load balancer.
    Redial,
}

impl CloseKind {
    /// Whether another attempt cannot help.
    pub(crate) fn is_permanent(self) -> bool {
        matches!(self, Self::Auth | Self::Protocol | Self::TooOld | Self::OtherCluster | Self::Foreign | Self::Tls)
    }
}
