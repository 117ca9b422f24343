//! Each step of a call has a timeout of its own. The call's limit bounds their sum.
//!
//! Invariant: once a call has sent a request or waits for its broker's release, it ends by its limit. Only a delay in
//! this process moves the limit: a freeze, or a wait in the backlog.

use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND};

const AFTER_WAIT: Nanos = 5_500 * MILLISECOND;
const AFTER_REQUEST: Nanos = 2 * SECOND;
/// A limit that is noticed later than this has passed during a freeze.
const MISSED: Nanos = 100 * MILLISECOND;
/// A freeze may also end right at the limit, with the reply waiting in the socket.
const DRAIN: Nanos = 50 * MILLISECOND;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CallLimit {
    due: Option<Nanos>,
    draining: bool,
}

impl CallLimit {
    /// Sets the limit of a call whose wait ends at `deadline`, unless it has one.
    pub(crate) fn start(&mut self, deadline: Nanos, now: Nanos) {
        self.due.get_or_insert((deadline + AFTER_WAIT).max(now + AFTER_REQUEST));
    }

    /// When the call must end, or `NEVER`.
    pub(crate) fn due(&mut self, now: Nanos) -> Nanos {
        let Some(due) = &mut self.due else { return NEVER };
        if now > *due + MISSED {
            (*due, self.draining) = (now + AFTER_WAIT, false);
        }
        NEVER.min(*due)
    }

    /// Like `due`, but a limit that has just passed first leaves time to read the sockets.
    pub(crate) fn due_after_drain(&mut self, now: Nanos) -> Nanos {
        if self.due(now) <= now && !std::mem::replace(&mut self.draining, true) {
            self.due = Some(now + DRAIN);
        }
        self.due(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_first_request_or_a_freeze_moves_the_limit() {
        for (first_request, due) in [(0, 6_500), (4_000, 6_500), (9_000, 11_000)] {
            let (mut limit, due) = (CallLimit::default(), due * MILLISECOND);
            assert_eq!(limit.due(0), NEVER);
            limit.start(SECOND, first_request * MILLISECOND);
            limit.start(SECOND, due - 1);
            assert_eq!(limit.due(due + MISSED), due);
            assert_eq!(limit.due(due + SECOND), due + SECOND + AFTER_WAIT);
        }
    }
}
