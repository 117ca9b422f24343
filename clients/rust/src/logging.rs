//! Passes log records to the application's logger on a separate thread.
//!
//! A logger blocks when nobody reads its pipe. The broker logs while it holds its lock and from the tasks that extend
//! leases, so a direct call would let a stalled log lose a lock.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Records beyond this are counted and dropped.
const QUEUED_MAX: usize = 1024;

struct Queue {
    records: VecDeque<(log::Level, &'static str, String)>,
    dropped: u64,
    /// The thread exists only while there are records.
    writing: bool,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { records: VecDeque::new(), dropped: 0, writing: false });
static WRITTEN: Condvar = Condvar::new();

/// Like `log::log!`, but never blocks: `log!(Warn, "...")`.
macro_rules! log {
    ($level:ident, $($format:tt)+) => {
        if ::log::Level::$level <= ::log::max_level() {
            $crate::logging::push(::log::Level::$level, module_path!(), format!($($format)+));
        }
    };
}

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn push(level: log::Level, target: &'static str, message: String) {
    let mut queue = queue();
    if queue.records.len() < QUEUED_MAX {
        queue.records.push_back((level, target, message));
    } else {
        queue.dropped += 1;
    }
    if !queue.writing {
        // If no thread can start, the next record tries again.
        queue.writing = std::thread::Builder::new().name("ticketing-log".to_owned()).spawn(write).is_ok();
    }
}

fn write() {
    loop {
        let mut queue = queue();
        let (level, target, message) = match queue.records.pop_front() {
            Some(record) => record,
            None if queue.dropped > 0 => {
                let dropped = std::mem::take(&mut queue.dropped);
                (
                    log::Level::Warn,
                    module_path!(),
                    format!("dropped {dropped} records, because the log was stalled"),
                )
            }
            None => {
                queue.writing = false;
                return WRITTEN.notify_all();
            }
        };
        drop(queue);
        // A logger that panics must not end all later logging.
        drop(std::panic::catch_unwind(|| log::log!(target: target, level, "{message}")));
    }
}

/// Waits until the queued records are written, or for `limit`.
pub(crate) fn flush(limit: Duration) {
    drop(WRITTEN.wait_timeout_while(queue(), limit, |queue| queue.writing));
}
