//! Tests of the core in virtual time, without sockets.

mod acquires;
mod checks;
mod handover;
mod harness;
mod identity;
mod overload;
mod retries;
mod sessions;
mod settled;
mod simulation;
