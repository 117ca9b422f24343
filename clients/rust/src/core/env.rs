//! The collaborators that the dispatcher and its tables borrow for one call.

use super::effects::Effects;
use super::pool::Pool;
use crate::clock::Nanos;

pub(super) struct Env<'a> {
    pub(super) pool: &'a mut Pool,
    pub(super) effects: &'a mut Effects,
    pub(super) now: Nanos,
}
