//! The elapsed clock, which ignores clock steps and slewing and keeps counting during suspend.
//!
//! On Linux it is `CLOCK_MONOTONIC_RAW` plus the time spent suspended (`CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`).
//! Elsewhere it is `std::time::Instant`, which may be slewed and may stop during sleep. A [`SleepDetector`] then
//! notices the sleep. See `design/specification.md#clocks`.

use std::pin::pin;
#[cfg(test)]
use std::sync::Arc;
#[cfg(test)]
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// A clock reading or a duration, in nanoseconds.
pub(crate) type Nanos = u64;

pub(crate) const SECOND: Nanos = 1_000_000_000;
pub(crate) const MILLISECOND: Nanos = 1_000_000;
/// Later than any reading.
pub(crate) const NEVER: Nanos = 1 << 62;

/// Whether the elapsed clock is known to run while the machine sleeps.
pub(crate) const COUNTS_SLEEP: bool = cfg!(target_os = "linux");

/// The least time that passes here while another machine counts `duration`, if each clock drifts by up to 0.1 %.
pub(crate) fn less_drift(duration: Nanos) -> Nanos {
    duration / 1000 * 998
}

/// Converts a duration, up to `NEVER`.
pub(crate) fn nanos(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).unwrap_or(NEVER).min(NEVER)
}

/// Runs `work` for at most `limit` of real time.
///
/// A test may pause Tokio's clock, which then jumps to the next timer whenever the runtime waits for the network.
pub(crate) async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let (began, mut work) = (Instant::now(), pin!(work));
    loop {
        let result = tokio::time::timeout(limit.saturating_sub(began.elapsed()), work.as_mut()).await.ok();
        if result.is_some() || began.elapsed() >= limit {
            return result;
        }
    }
}

/// Notices that the wall clock has run ahead of the elapsed clock. The machine has then slept, or its clock was set.
pub(crate) struct SleepDetector {
    wall: SystemTime,
    elapsed: Nanos,
}

impl SleepDetector {
    pub(crate) fn new(now: Nanos) -> Self {
        Self { wall: SystemTime::now(), elapsed: now }
    }

    /// Whether that has happened since the previous call.
    pub(crate) fn has_jumped(&mut self, now: Nanos) -> bool {
        let before = std::mem::replace(self, Self::new(now));
        self.wall.duration_since(before.wall).is_ok_and(|passed| nanos(passed) > now - before.elapsed + SECOND)
    }
}

/// A source of elapsed time that tests can advance.
#[derive(Clone)]
pub(crate) struct Clock(Source);

#[derive(Clone)]
enum Source {
    Machine,
    /// The machine's clock plus an offset.
    #[cfg(test)]
    Moved(Arc<AtomicU64>),
    /// Only an offset.
    #[cfg(test)]
    Stopped(Arc<AtomicU64>),
}

impl Clock {
    pub(crate) fn machine() -> Self {
        Self(Source::Machine)
    }

    /// The machine's clock plus the offset in `ahead`.
    #[cfg(test)]
    pub(crate) fn moved(ahead: Arc<AtomicU64>) -> Self {
        Self(Source::Moved(ahead))
    }

    /// A clock that only `ahead` moves, so that no deadline passes on a slow machine.
    #[cfg(test)]
    pub(crate) fn stopped(ahead: Arc<AtomicU64>) -> Self {
        Self(Source::Stopped(ahead))
    }

    /// Reads the clock. Readings never decrease, even across threads.
    pub(crate) fn now(&self) -> Nanos {
        match &self.0 {
            Source::Machine => machine::elapsed(),
            #[cfg(test)]
            Source::Moved(ahead) => machine::elapsed() + ahead.load(Ordering::SeqCst),
            // A reading of 0 means "unset".
            #[cfg(test)]
            Source::Stopped(ahead) => 1_000 * SECOND + ahead.load(Ordering::SeqCst),
        }
    }
}

#[cfg(target_os = "linux")]
mod machine {
    use std::sync::atomic::{AtomicU64, Ordering};

    use rustix::time::{ClockId, Timespec, clock_gettime};

    use super::Nanos;

    const SPAN_MAX: Nanos = 100_000;
    const READINGS_MAX: u32 = 1_000;

    fn nanos(time: Timespec) -> Nanos {
        // None of the three clocks is ever negative.
        time.tv_sec.unsigned_abs() * super::SECOND + time.tv_nsec.unsigned_abs()
    }

    fn read(clock: ClockId) -> Nanos {
        nanos(clock_gettime(clock))
    }

    static SUM: Sum = Sum { suspended: AtomicU64::new(0), last: AtomicU64::new(0) };

    pub(super) fn elapsed() -> Nanos {
        SUM.elapsed(|| read(ClockId::Monotonic), || read(ClockId::MonotonicRaw), || read(ClockId::Boottime))
    }

    /// The greatest values seen so far.
    pub(super) struct Sum {
        pub(super) suspended: AtomicU64,
        pub(super) last: AtomicU64,
    }

    impl Sum {
        /// Preemption between the readings would skew the sum, so repeat them until they fall within 100 µs. If
        /// the machine is too busy for that, use the largest suspend time seen. BOOTTIME minus a later MONOTONIC
        /// never exceeds the true suspend time, so the result is never in the future.
        pub(super) fn elapsed(
            &self,
            monotonic: impl Fn() -> Nanos,
            raw: impl Fn() -> Nanos,
            boottime: impl Fn() -> Nanos,
        ) -> Nanos {
            let mut readings = 0;
            let value = loop {
                let before = monotonic();
                let value = raw();
                let boot = boottime();
                let after = monotonic();
                self.suspended.fetch_max(boot.saturating_sub(after), Ordering::Relaxed);
                if after - before < SPAN_MAX || readings == READINGS_MAX {
                    break value;
                }
                readings += 1;
            };
            let value = value + self.suspended.load(Ordering::Relaxed);
            self.last.fetch_max(value, Ordering::Relaxed).max(value)
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod machine {
    use std::sync::OnceLock;
    use std::time::Instant;

    use super::Nanos;

    pub(super) fn elapsed() -> Nanos {
        static BEGIN: OnceLock<Instant> = OnceLock::new();
        // Start at one second, because 0 means "unset".
        let since = BEGIN.get_or_init(Instant::now).elapsed();
        super::SECOND + u64::try_from(since.as_nanos()).unwrap_or(super::NEVER - super::SECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_grow_at_the_rate_of_time() {
        let clock = Clock::machine();
        // One interval lies inside the two readings and one around them, so the bounds hold wherever the thread pauses.
        let (outer, first, inner) = (Instant::now(), clock.now(), Instant::now());
        std::thread::sleep(Duration::from_millis(50));
        let (least, elapsed, most) = (nanos(inner.elapsed()), clock.now() - first, nanos(outer.elapsed()));
        assert!((least - least / 50..=most + most / 100).contains(&elapsed), "{least} {elapsed} {most}");
    }

    #[cfg(target_os = "linux")]
    mod sum {
        use std::cell::Cell;
        use std::sync::atomic::AtomicU64;

        use super::super::machine::Sum;

        #[test]
        fn it_counts_suspends_and_never_goes_back() {
            let sum = Sum { suspended: AtomicU64::new(0), last: AtomicU64::new(0) };
            assert_eq!(sum.elapsed(|| 1_000, || 500, || 1_000), 500);
            // Suspended for 7 µs.
            assert_eq!(sum.elapsed(|| 1_100, || 600, || 8_100), 7_600);
            assert_eq!(sum.elapsed(|| 1_100, || 590, || 8_100), 7_600);
        }

        #[test]
        fn preemption_between_readings_does_not_skew_the_result() {
            let sum = Sum { suspended: AtomicU64::new(0), last: AtomicU64::new(0) };
            let time = Cell::new(10_000_000);
            let stopped = Cell::new(false);
            let monotonic = || time.get();
            let raw = || time.get() - 3_000_000;
            let boottime = || {
                if !stopped.replace(true) {
                    time.set(time.get() + 5_000_000);
                }
                time.get()
            };
            assert_eq!(sum.elapsed(monotonic, raw, boottime), 12_000_000);
        }
    }
}
