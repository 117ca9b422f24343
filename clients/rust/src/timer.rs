//! The timer task. It expires unsent acquires and retryable requests, and finishes closing the broker.

use std::time::Duration;

use crate::shared::TaskGuard;

/// The pause between a deadline and its check. After a freeze, the runtime fires timers before it polls the sockets,
/// where the replies are waiting.
pub(crate) const READ_FIRST: Duration = Duration::from_millis(1);

pub(crate) async fn run(guard: TaskGuard) {
    let shared = &guard.shared;
    let timer = shared.with(|core| core.effects.timer.clone());
    loop {
        let now = shared.clock.now();
        let next = shared.with(|core| {
            core.check_deadlines(now);
            core.wake_at()
        });
        let Some(next) = next else { return };
        tokio::select! {
            () = timer.notified() => {}
            () = tokio::time::sleep(Duration::from_nanos(next.saturating_sub(now))) => tokio::time::sleep(READ_FIRST).await,
        }
    }
}
