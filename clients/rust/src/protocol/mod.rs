//! The client wire protocol, without I/O. See `design/specification.md#client-wire-protocol`.
//!
//! This module and the Python implementation share the vectors in `tests/protocol/golden.json`.

pub(crate) mod decoder;
pub(crate) mod explanation;
pub(crate) mod fields;
pub(crate) mod frames;
pub(crate) mod handshake;
pub(crate) mod key_state;
pub(crate) mod slots;

#[cfg(test)]
pub(crate) mod golden;
#[cfg(test)]
mod properties;
