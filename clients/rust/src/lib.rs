#![doc = include_str!("../README.md")]

#[macro_use]
mod logging;

mod access;
mod acquire;
mod address;
mod arguments;
mod backlog;
mod broker;
mod clock;
mod config;
mod connection;
mod controls;
mod core;
mod crypto;
mod dial;
mod election;
mod error;
mod events;
mod exit_flush;
mod explain;
mod holdings;
mod inspect;
mod keys;
mod lock;
mod once;
mod protocol;
mod random;
mod resolve;
#[cfg(test)]
mod scripted;
mod shared;
mod stream;
#[cfg(feature = "opentelemetry")]
mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
mod ticket;
mod timer;
mod tls;
mod upkeep;
mod waiting;

pub use broker::{Closing, TicketBroker, TicketBrokerBuilder};
pub use election::Term;
pub use error::{TicketError, TicketErrorKind};
pub use events::{Event, EventKind};
pub use inspect::KeyWatch;
pub use keys::key_of;
pub use lock::Lock;
pub use once::Once;
pub use protocol::explanation::Pause;
pub use protocol::key_state::{Holder, KeyState};
pub use ticket::Ticket;
pub use tls::TlsMode;
