//! Passes log records to the application's logger through a [`Backlog`].

use std::io::Write as _;
use std::panic::Location;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use crate::backlog::{Backlog, Receiver};

/// A logger adds the time of delivery, so a record that is delayed for longer than this states its age.
const LATE: Duration = Duration::from_millis(100);

static BACKLOG: LazyLock<Arc<Backlog<Logger>>> = LazyLock::new(|| Backlog::new(Logger));

/// Like `log::log!`, but never blocks: `log!(Warn, "...")`.
macro_rules! log {
    ($level:ident, $($format:tt)+) => {
        if ::log::Level::$level <= ::log::STATIC_MAX_LEVEL && ::log::Level::$level <= ::log::max_level() {
            $crate::logging::push(::log::Level::$level, module_path!(), format!($($format)+));
        }
    };
}

struct Record {
    /// `None` for a warning that goes to standard error.
    level: Option<log::Level>,
    module: &'static str,
    site: &'static Location<'static>,
    created: Instant,
    message: String,
}

struct Logger;

impl Receiver for Logger {
    type Value = Record;
    const THREAD: &str = "ticketing-log";
    const LINGER: Duration = Duration::ZERO;

    fn receive(&self, Record { level, module, site, created, mut message }: Record) {
        if created.elapsed() > LATE {
            message += &format!(" ({:.1} s ago)", created.elapsed().as_secs_f64());
        }
        let Some(level) = level else { return drop(writeln!(std::io::stderr(), "ticketing: warning: {message}")) };
        log::logger().log(
            &log::Record::builder()
                .level(level)
                .target(module)
                .module_path_static(Some(module))
                .file_static(Some(site.file()))
                .line(Some(site.line()))
                .args(format_args!("{message}"))
                .build(),
        );
    }

    fn missed(&self, count: u64) {
        log::warn!("dropped {count} records, because the log was stalled");
    }
}

#[track_caller]
pub(crate) fn push(level: log::Level, module: &'static str, message: String) {
    BACKLOG.push(Record {
        level: Some(level),
        module,
        site: Location::caller(),
        created: Instant::now(),
        message,
    });
}

/// Warns of an error of the application that no caller receives, on standard error if no logger takes any record.
///
/// The program may be about to exit, so this waits briefly for the output.
#[track_caller]
pub(crate) fn warn_of_hidden_error(module: &'static str, message: String) {
    let level = match log::max_level() {
        log::LevelFilter::Off => None,
        log::LevelFilter::Error => return,
        _ => Some(log::Level::Warn),
    };
    BACKLOG.push(Record { level, module, site: Location::caller(), created: Instant::now(), message });
    flush(LATE);
}

/// Waits until the queued records are written, or for `limit`.
pub(crate) fn flush(limit: Duration) {
    BACKLOG.flush(limit);
}
