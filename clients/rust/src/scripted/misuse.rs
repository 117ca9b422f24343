//! Mistakes that the crate must report: a task that waits for itself, and work that outlives its lease.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::server::LockServer;
use super::{NANOS, SECOND, broker, runtime, until};
use crate::clock::Clock;
use crate::{Lock, Ticket, TicketBroker};

struct Warnings(Mutex<Vec<String>>);

static WARNINGS: Warnings = Warnings(Mutex::new(Vec::new()));

impl log::Log for Warnings {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        self.0.lock().unwrap().push(format!("{}: {}", record.file().unwrap_or_default(), record.args()));
    }

    fn flush(&self) {}
}

/// Starts recording, and returns a function that lists the warnings about `key`. All tests share one logger,
/// so no other test may use that key.
fn warnings_about(key: &str) -> impl Fn() -> Vec<String> {
    log::set_logger(&WARNINGS).ok();
    log::set_max_level(log::LevelFilter::Warn);
    let quoted = format!("'{key}'");
    move || {
        crate::logging::flush(20 * SECOND);
        WARNINGS.0.lock().unwrap().iter().filter(|line| line.contains(&quoted)).cloned().collect()
    }
}

async fn refusal(lock: Lock) -> String {
    lock.wait(Duration::ZERO).await.expect_err("the key is held").to_string()
}

#[test]
fn a_nested_lock_queues_warns_once_and_names_the_first_lock() {
    let (server, warnings) = (LockServer::start(), warnings_about("nested"));
    runtime().block_on(async {
        let broker = broker(&[&server]);
        for _ in 0..2 {
            let (outer, line) = (broker.lock("nested").await.unwrap(), line!());
            let site = format!("already holds 'nested', which it locked at {}:{line}:", file!());
            assert!(refusal(broker.lock("nested")).await.contains(&site));
            assert!(!tokio::spawn(refusal(broker.lock("nested"))).await.unwrap().contains("already holds"));
            let (inner, ()) = tokio::join!(broker.lock("nested").into_future(), async {
                until("the inner lock queues", || server.waiting("nested") == 1).await;
                assert!(matches!(&warnings()[..], [one] if one.contains(&site)), "{:?}", warnings());
                outer.release().await.unwrap();
            });
            drop(inner.unwrap());
            // A released ticket that is still in scope does not count.
            assert!(!broker.has_holdings());
        }
    });
}

#[test]
fn a_lease_that_ends_during_the_work_is_logged_once() {
    let (server, ahead) = (LockServer::start(), Arc::new(AtomicU64::new(0)));
    let (revoked, blocked, kept) = (warnings_about("taken"), warnings_about("blocked"), warnings_about("kept"));
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let builder = TicketBroker::builder().addrs([&server.address]).clock(Clock::moved(ahead.clone()));
        let broker = builder.connect().unwrap();
        let ticket = broker.lock("taken").lease(2 * SECOND).await.unwrap();
        server.revoke("taken");
        until("the loss is logged", || !revoked().is_empty()).await;
        drop(ticket);

        let (in_time, late) = (broker.lock("kept").await.unwrap(), broker.lock("blocked").await.unwrap());
        in_time.release().await.unwrap();
        // The work blocks the runtime for longer than the lease.
        ahead.store(31 * NANOS, Ordering::Relaxed);
        drop((in_time, late));
    });
    assert_eq!([revoked().len(), blocked().len(), kept().len()], [1, 1, 0]);
    assert!(revoked()[0].starts_with("src/core/lease.rs: "), "a record names its own source: {:?}", revoked());
}

#[test]
fn automatic_extension_stops_at_its_limit_and_the_warning_names_the_option() {
    let (server, ahead, warnings) = (LockServer::start(), Arc::new(AtomicU64::new(0)), warnings_about("hung"));
    runtime().block_on(async {
        let builder = TicketBroker::builder().addrs([&server.address]).clock(Clock::moved(ahead.clone()));
        let broker = builder.connect().unwrap();
        let limited = |key| broker.lock(key).lease(240 * SECOND).auto_extend_for(150 * SECOND);
        let (hung, healthy) =
            (limited("hung").await.unwrap(), limited("healthy").auto_extend(true).await.unwrap());
        let extended = |ticket: &Ticket| ticket.conservative_remaining() > 160 * SECOND;
        ahead.store(100 * NANOS, Ordering::Relaxed);
        until("both are extended", || extended(&hung) && extended(&healthy)).await;
        ahead.store(240 * NANOS, Ordering::Relaxed);
        until("the unlimited one is extended", || extended(&healthy)).await;
        ahead.store(360 * NANOS, Ordering::Relaxed);
        assert!(hung.lost() && healthy.held());
    });
    assert!(matches!(&warnings()[..], [one] if one.contains("raise `auto_extend_for`")), "{:?}", warnings());
}

#[test]
fn a_call_on_a_runtime_that_has_ended_no_longer_counts_as_waiting() {
    let server = LockServer::start();
    runtime().block_on(async {
        let (broker, other) = (broker(&[&server]), runtime());
        let held = broker.lock("seat").await.unwrap();
        let seat = broker.lock("seat").max_waiting(1);
        other.spawn(seat.clone().into_future());
        until("the call queues", || server.waiting("seat") == 1).await;
        assert!(seat.clone().await.unwrap_err().is_not_queued());
        tokio::task::spawn_blocking(|| drop(other)).await.unwrap();
        drop(held);
        drop(seat.await.unwrap());
    });
}
