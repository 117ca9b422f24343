//! Paces the search for the leader behind a load balancer.
//!
//! A balancer may connect the client to followers only, and the leader's own address may be unreachable. The pool
//! then closes one idle session per tick and dials the balancer again. A search that lasts meets an outage, so it slows
//! down to the longest delay of the back-off.

use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND};
use crate::random::Random;

const FAST_INTERVAL: Nanos = 50 * MILLISECOND;
const FAST_TICKS: u32 = 20;
const SLOW_INTERVAL: Nanos = SECOND;
const SLOW_TICKS: u32 = 5;
const OUTAGE_INTERVAL: Nanos = 3_200 * MILLISECOND;

#[derive(Default)]
pub(super) struct RedialTimer {
    due: Option<Nanos>,
    fast_ticks: u32,
    slow_ticks: u32,
    leader: Option<String>,
}

impl RedialTimer {
    pub(super) fn due(&self) -> Nanos {
        self.due.unwrap_or(NEVER)
    }

    /// Stops the timer but keeps the tick counts, so that reconnecting does not restore the fast rate.
    pub(super) fn pause(&mut self) {
        self.due = None;
    }

    /// Returns whether a tick is due, and schedules the next one.
    pub(super) fn tick(&mut self, leader: Option<&str>, random: &mut Random, now: Nanos) -> bool {
        if leader.is_some() && leader != self.leader.as_deref() {
            *self = Self { leader: leader.map(str::to_owned), ..Self::default() };
        }
        let fired = self.due.take_if(|due| now >= *due).is_some();
        let is_fast = |timer: &Self| leader.is_some() && timer.fast_ticks < FAST_TICKS;
        let ticks = if is_fast(self) { &mut self.fast_ticks } else { &mut self.slow_ticks };
        *ticks = ticks.saturating_add(fired.into());
        let slow = if self.slow_ticks < SLOW_TICKS { SLOW_INTERVAL } else { OUTAGE_INTERVAL };
        let interval = if is_fast(self) { FAST_INTERVAL } else { slow };
        self.due.get_or_insert_with(|| now + random.jitter(interval));
        fired
    }
}
