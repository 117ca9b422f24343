//! Paces the search for the leader behind a load balancer.
//!
//! A balancer may connect the client to followers only, and the leader's own address may be unreachable. The pool
//! then closes one idle session per tick and dials the balancer again.

use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND};
use crate::random::Random;

const FAST_INTERVAL: Nanos = 50 * MILLISECOND;
const FAST_TICKS: u32 = 20;
const SLOW_INTERVAL: Nanos = SECOND;

#[derive(Default)]
pub(super) struct RedialTimer {
    due: Option<Nanos>,
    ticks: u32,
    leader: Option<String>,
}

impl RedialTimer {
    pub(super) fn due(&self) -> Nanos {
        self.due.unwrap_or(NEVER)
    }

    /// Stops the timer but keeps the tick count, so that reconnecting does not restore the fast rate.
    pub(super) fn pause(&mut self) {
        self.due = None;
    }

    /// Returns whether a tick is due, and schedules the next one.
    pub(super) fn tick(&mut self, leader: Option<&str>, random: &mut Random, now: Nanos) -> bool {
        if leader.is_some() && leader != self.leader.as_deref() {
            *self = Self { leader: leader.map(str::to_owned), ..Self::default() };
        }
        let fired = self.due.take_if(|due| now >= *due).is_some();
        self.ticks = self.ticks.saturating_add(fired.into());
        let interval = if leader.is_some() && self.ticks < FAST_TICKS { FAST_INTERVAL } else { SLOW_INTERVAL };
        self.due.get_or_insert_with(|| now + random.jitter(interval));
        fired
    }
}
