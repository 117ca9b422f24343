//! Tests of the public API over real sockets, against an in-process lock server that can misbehave.

mod contract;
mod elections;
mod events;
mod misuse;
mod once;
mod server;
mod shutdown;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

use self::server::LockServer;
use crate::clock::{Clock, SECOND as NANOS};
use crate::{Ticket, TicketBroker, TicketError, TicketErrorKind, TlsMode};

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(200);

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// Returns a broker with short reconnect delays, to keep tests fast.
fn broker(servers: &[&LockServer]) -> TicketBroker {
    let addresses = servers.iter().map(|server| server.address.clone());
    let millis = Duration::from_millis;
    TicketBroker::builder().addrs(addresses).backoff(millis(2), millis(10)).connect().expect("a broker")
}

/// Returns a broker that never times out or repeats a request, for tests whose work takes seconds on a busy machine.
fn patient_broker(server: &LockServer) -> TicketBroker {
    TicketBroker::builder()
        .addrs([&server.address])
        .clock(Clock::stopped(Arc::default()))
        .connect()
        .expect("a broker")
}

async fn acquire(broker: &TicketBroker, key: &str) -> Result<Ticket, TicketError> {
    broker.acquire(key, 5 * SECOND, LEASE, Duration::ZERO).await
}

/// Polls a condition for up to ten seconds.
async fn until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..10_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("not within ten seconds: {what}");
}

async fn no_more_tasks_than(before: usize) {
    until("tasks are gone", || Handle::current().metrics().num_alive_tasks() <= before).await;
}

#[test]
fn a_ticket_is_released_by_its_token_and_the_tasks_end_with_the_broker() {
    let server = LockServer::start();
    runtime().block_on(async {
        let before = Handle::current().metrics().num_alive_tasks();
        let broker = broker(&[&server]);
        assert!(broker.wait_ready(5 * SECOND).await);
        // Two connection tasks and the timer task.
        assert_eq!(Handle::current().metrics().num_alive_tasks(), before + 3);
        let ticket = acquire(&broker, "k").await.unwrap();
        assert_eq!(server.holder("k"), Some(ticket.token()));
        assert_eq!(ticket.release().await, Ok(true));
        assert_eq!(server.holder("k"), None);
        assert!(server.hello().starts_with("ticketing"), "{}", server.hello());
        broker.close().await;
        no_more_tasks_than(before).await;
        assert_eq!(acquire(&broker, "k").await.unwrap_err().kind(), TicketErrorKind::Closed);
        assert_eq!(ticket.release().await, Ok(true));
        broker.close().await;
    });
}

#[test]
fn a_dropped_ticket_is_released_even_after_its_broker_is_dropped() {
    let server = LockServer::start();
    runtime().block_on(async {
        let before = Handle::current().metrics().num_alive_tasks();
        let broker = broker(&[&server]);
        drop(acquire(&broker, "first").await.unwrap());
        until("it is released", || server.holder("first").is_none()).await;
        let last = acquire(&broker, "last").await.unwrap();
        drop(broker);
        assert_eq!(server.holder("last"), Some(last.token()));
        drop(last);
        until("it is released", || server.holder("last").is_none()).await;
        no_more_tasks_than(before).await;
    });
}

#[test]
fn an_unresolvable_host_affects_only_its_own_connection() {
    let server = LockServer::start();
    let long = "x".repeat(64);
    for host in ["a..b", ".", "-", "%", "\\x", "xn--", "[::1%nowhere]", "[:]", "1.2.3.4.5", "0x7f.1", &long, "*"] {
        runtime().block_on(async {
            for mode in [TlsMode::Off, TlsMode::InsecureSkipVerify] {
                let strange = TicketBroker::builder().addrs([format!("{host}:1")]).tls(mode).connect().unwrap();
                assert!(!strange.wait_ready(Duration::from_millis(20)).await);
                strange.close().await;
            }
            let addrs = [format!("{host}:1"), server.address.clone()];
            let broker = TicketBroker::builder().addrs(addrs).connect().unwrap();
            assert_eq!(acquire(&broker, "k").await.unwrap().release().await, Ok(true), "{host}");
            broker.close().await;
        });
    }
}

#[test]
fn dropped_after_any_number_of_polls_nothing_stays_held() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = patient_broker(&server);
        assert!(broker.wait_ready(5 * SECOND).await);
        for polls in 0..400_u32 {
            {
                let mut pending = pin!(acquire(&broker, "k"));
                let mut context = Context::from_waker(Waker::noop());
                for _ in 0..polls {
                    if pending.as_mut().poll(&mut context).is_ready() {
                        break;
                    }
                    tokio::task::yield_now().await;
                }
            }
            if polls % 40 == 0 {
                until("nothing is held", || server.holder("k").is_none()).await;
            }
        }
        assert!(broker.settled(60 * SECOND).await);
        until("nothing is held", || server.holder("k").is_none()).await;
        assert_eq!(acquire(&broker, "k").await.unwrap().release().await, Ok(true));
        assert!(server.sessions() <= 2, "dropping a future closed a session");
        broker.close().await;
    });
}

#[test]
fn acquires_dropped_behind_a_full_window_are_never_sent() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = patient_broker(&server);
        assert!(broker.wait_ready(5 * SECOND).await);
        server.read(false);
        // These exceed the window of a leader that does not read.
        let mut pending: Vec<_> = (0..30_000)
            .map(|number| {
                let broker = broker.clone();
                Box::pin(async move { acquire(&broker, &format!("{number:0>128}")).await.map(drop) })
            })
            .collect();
        for one in &mut pending {
            assert!(one.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        until("the session has taken the first of them", || broker.unwritten() < pending.len()).await;
        drop(pending);
        server.read(true);
        until("all that was sent is released", || server.acquires() > 0 && server.held() == 0).await;
        assert!(broker.settled(60 * SECOND).await);
        until("all that was sent is released", || server.held() == 0).await;
        assert!(server.acquires() < 30_000, "all of them were sent");
        broker.close().await;
    });
}

#[test]
fn concurrent_callers_never_put_a_wait_above_255_on_the_wire() {
    let server = LockServer::start();
    let runtime = Builder::new_multi_thread().worker_threads(4).enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let broker = broker(&[&server]);
        let tasks: Vec<_> = (0..16)
            .map(|task| {
                let (broker, key) = (broker.clone(), format!("k{task}"));
                tokio::spawn(async move {
                    for _ in 0..500 {
                        let ticket = broker.acquire(&key, 255 * SECOND, LEASE, Duration::ZERO).await?;
                        ticket.release().await?;
                    }
                    Ok::<(), TicketError>(())
                })
            })
            .collect();
        for task in tasks {
            assert_eq!(task.await.expect("no panic"), Ok(()));
        }
        assert_eq!(server.longest_wait(), 255);
        broker.close().await;
    });
}

#[test]
fn a_broker_may_be_made_outside_a_runtime_and_outlive_one() {
    let server = LockServer::start();
    let broker = broker(&[&server]);
    {
        let mut pending = pin!(acquire(&broker, "k"));
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(Err(error)) = pending.as_mut().poll(&mut context) else { panic!("no runtime runs") };
        assert!(matches!(error, TicketError::InvalidInput { field: "runtime", .. }), "{error}");
    }
    let mut tokens = Vec::new();
    for _ in 0..3 {
        let runtime = runtime();
        let (first, queued) = runtime.block_on(async {
            let first = acquire(&broker, "k").await.unwrap();
            tokens.push(first.token());
            // This acquire is pending when the runtime shuts down.
            let waiter = broker.clone();
            let queued = tokio::spawn(async move { acquire(&waiter, "k").await.map(drop) });
            until("it is queued", || server.waiting("k") == 1).await;
            (first, queued)
        });
        drop(queued);
        drop(runtime);
        // The next runtime opens new sessions.
        let runtime = self::runtime();
        runtime.block_on(async {
            assert_eq!(first.release().await, Ok(true));
            assert_eq!(acquire(&broker, "k").await.unwrap().release().await, Ok(true));
        });
    }
    assert!(tokens.is_sorted());
}

#[test]
fn runtime_shutdown_fails_calls_waiting_on_other_runtimes() {
    let server = LockServer::start();
    let first = runtime();
    let broker = first.block_on(async {
        let broker = broker(&[&server]);
        assert!(broker.wait_ready(5 * SECOND).await);
        broker
    });
    let second = runtime();
    let held = second.block_on(acquire(&broker, "k")).unwrap();
    let waiter = broker.clone();
    let sent = second.spawn(async move { acquire(&waiter, "k").await.map(drop) });
    second.block_on(until("it is queued", || server.waiting("k") == 1));
    drop(first);
    let lost = second.block_on(sent).unwrap().unwrap_err();
    assert_eq!(lost.kind(), TicketErrorKind::Indeterminate, "{lost}");
    assert!(lost.to_string().contains("Tokio runtime has shut down"), "{lost}");
    assert_eq!(second.block_on(held.release()), Ok(true));
    second.block_on(broker.close());
}

#[test]
fn errors_name_the_runtime_that_has_ended_even_after_the_broker_has_a_new_one() {
    use TicketErrorKind::{Indeterminate, Io};

    let server = LockServer::start();
    let (first, second) = (runtime(), runtime());
    let broker = first.block_on(async { broker(&[&server]) });
    let [released, extended] = ["a", "b"].map(|key| second.block_on(acquire(&broker, key)).unwrap());
    let mut lock = Box::pin(acquire(&broker, "a"));
    let mut release = Box::pin(released.release());
    let mut extension = Box::pin(extended.extend(None));
    second.block_on(async {
        let mut context = Context::from_waker(Waker::noop());
        assert!(lock.as_mut().poll(&mut context).is_pending());
        until("it is queued", || server.waiting("a") == 1).await;
        server.read(false);
        assert!(release.as_mut().poll(&mut context).is_pending());
        assert!(extension.as_mut().poll(&mut context).is_pending());
    });
    drop(first);
    server.read(true);
    second.block_on(async {
        assert!(broker.wait_ready(5 * SECOND).await);
        let errors = [lock.await.unwrap_err(), release.await.unwrap_err(), extension.await.unwrap_err()];
        for (error, kind) in errors.iter().zip([Indeterminate, Io, Io]) {
            assert_eq!((error.kind(), error.is_unavailable()), (kind, true), "{error}");
            assert!(error.to_string().starts_with("the broker's Tokio runtime has shut down"), "{error}");
        }
    });
}

#[test]
fn an_election_recognises_an_unsent_call_that_ended_with_the_runtime() {
    let server = LockServer::start();
    // Nothing drives this runtime, so the broker never connects.
    let first = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let entered = first.enter();
    let broker = broker(&[&server]);
    let mut lock = Box::pin(acquire(&broker, "k"));
    assert!(lock.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(entered);
    drop(first);
    let error = runtime().block_on(lock).unwrap_err();
    assert_eq!(error.kind(), TicketErrorKind::Closed, "{error}");
    assert!(error.to_string().contains("Tokio runtime has shut down"), "{error}");
    assert!(error.to_string().contains(crate::error::CUT_SHORT), "{error}");
}

#[test]
fn every_call_reports_an_invalid_address() {
    runtime().block_on(async {
        let broker = TicketBroker::connect(["localhost:0"]);
        assert!(!broker.wait_ready(SECOND).await);
        for error in [
            acquire(&broker, "k").await.unwrap_err(),
            broker.release("k", 1).await.unwrap_err(),
            broker.try_wait_ready(SECOND).await.unwrap_err(),
            TicketBroker::builder().connect().unwrap_err(),
        ] {
            assert!(matches!(error, TicketError::InvalidInput { field: "addrs", .. }), "{error}");
        }
        broker.close().await;
    });
}

#[test]
fn bad_input_is_refused_before_anything_is_sent() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let zero = Duration::ZERO;
        for (key, wait, lease, budget, expected) in [
            ("", zero, SECOND, zero, "key"),
            ("a b", zero, SECOND, zero, "key"),
            ("k", 256 * SECOND, SECOND, zero, "wait"),
            ("k", zero, zero, zero, "lease"),
            ("k", zero, 251 * SECOND, zero, "lease"),
            ("k", zero, SECOND, SECOND + Duration::from_nanos(1), "min_work_budget"),
        ] {
            let error = broker.acquire(key, wait, lease, budget).await.unwrap_err();
            let TicketError::InvalidInput { field, value, range } = &error else { panic!("{error}") };
            assert_eq!(*field, expected);
            assert!(!value.is_empty() && !range.is_empty(), "{error}");
        }
        let ticket = acquire(&broker, "k").await.unwrap();
        assert!(matches!(
            ticket.extend(Duration::ZERO).await,
            Err(TicketError::InvalidInput { field: "lease", .. })
        ));
        assert_eq!(ticket.release().await, Ok(true));
        assert!(matches!(ticket.extend(None).await, Err(TicketError::InvalidInput { field: "ticket", .. })));
        assert_eq!(server.acquires(), 1);
        broker.close().await;
    });
}

#[test]
fn a_lease_expires_while_the_machine_is_suspended() {
    let server = LockServer::start();
    let ahead = Arc::new(AtomicU64::new(0));
    runtime().block_on(async {
        let builder = TicketBroker::builder().addrs([server.address.clone()]).clock(Clock::moved(ahead.clone()));
        let broker = builder.connect().unwrap();
        let ticket = broker.acquire("k", 5 * SECOND, 60 * SECOND, 50 * SECOND).await.unwrap();
        let remaining = ticket.conservative_remaining();
        assert!(remaining <= Duration::from_millis(59_880) && remaining > 55 * SECOND, "{remaining:?}");
        let valid = ticket.conservative_valid_before();
        assert!(valid > std::time::Instant::now() + 50 * SECOND);
        assert!(!ticket.lost());
        // Model a suspend: the elapsed clock advances, but timers do not.
        ahead.fetch_add(60 * NANOS, Ordering::SeqCst);
        assert!(ticket.lost());
        assert!(ticket.wait_lost().await);
        assert_eq!(ticket.conservative_remaining(), Duration::ZERO);
        assert_eq!(ticket.extend(None).await, Ok(false));
    });
}

#[test]
fn wait_lost_returns_when_the_ticket_is_released() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let ticket = acquire(&broker, "k").await.unwrap();
        let (lost, released) = tokio::join!(ticket.wait_lost(), async {
            tokio::task::yield_now().await;
            ticket.release().await
        });
        assert_eq!((lost, released), (false, Ok(true)));
        // A revoked ticket counts as lost.
        let ticket = acquire(&broker, "k").await.unwrap();
        server.revoke("k");
        let (lost, released) = tokio::join!(ticket.wait_lost(), ticket.release());
        assert_eq!((lost, released), (true, Ok(false)));
        broker.close().await;
    });
}

#[test]
fn concurrent_releases_share_one_frame() {
    let server = LockServer::start();
    // On one thread, the connection task runs only after all three calls have started.
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let broker = broker(&[&server]);
        let ticket = acquire(&broker, "k").await.unwrap();
        let (first, second, third) =
            tokio::join!(ticket.release(), ticket.release(), broker.release("k", ticket.token()));
        assert_eq!((first, second, third), (Ok(true), Ok(true), Ok(true)));
        assert_eq!(ticket.release().await, Ok(true));
        assert_eq!(broker.release("k", ticket.token()).await, Ok(false));
        assert_eq!(server.releases(), 2);
        // A dropped release continues and can be awaited again.
        let ticket = acquire(&broker, "k").await.unwrap();
        {
            let mut release = pin!(ticket.release());
            assert!(release.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        assert_eq!(ticket.release().await, Ok(true));
        assert_eq!(server.releases(), 3);
        broker.close().await;
    });
}

#[test]
fn settled_is_false_after_an_unanswered_release_or_extension_is_dropped() {
    // Each case has its own broker, because advancing the clock also ends the sessions.
    for extended in [false, true] {
        let server = LockServer::start();
        let ahead = Arc::new(AtomicU64::new(0));
        runtime().block_on(async {
            let builder =
                TicketBroker::builder().addrs([server.address.clone()]).clock(Clock::moved(ahead.clone()));
            let broker = builder.connect().unwrap();
            let mut context = Context::from_waker(Waker::noop());
            let ticket = broker.acquire("k", 5 * SECOND, 10 * SECOND, Duration::ZERO).await.unwrap();
            server.read(false);
            if extended {
                assert!(pin!(ticket.extend(250 * SECOND)).poll(&mut context).is_pending());
            } else {
                assert!(pin!(ticket.release()).poll(&mut context).is_pending());
            }
            drop(ticket);
            ahead.fetch_add(5 * NANOS, Ordering::SeqCst);
            broker.check_deadlines();
            // The first call sees the request fail; the second sees the recorded uncertainty.
            assert!(!broker.settled(60 * SECOND).await);
            assert!(!broker.settled(60 * SECOND).await);
            ahead.fetch_add(16 * NANOS, Ordering::SeqCst);
            assert_eq!(broker.settled(Duration::ZERO).await, !extended);
            ahead.fetch_add(240 * NANOS, Ordering::SeqCst);
            assert!(broker.settled(Duration::ZERO).await);
            server.read(true);
            broker.close().await;
        });
    }
}

#[test]
fn a_release_without_an_answer_is_an_error_after_five_seconds_and_can_be_repeated() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let ticket = acquire(&broker, "k").await.unwrap();
        server.stop_listening();
        server.cut();
        let began = std::time::Instant::now();
        let error = ticket.release().await.unwrap_err();
        assert_eq!(error.kind(), TicketErrorKind::Io, "{error}");
        assert!(began.elapsed() >= Duration::from_millis(4_990) && began.elapsed() < 20 * SECOND);
        // The caller saw the error, so it does not count against `settled`.
        assert!(broker.settled(Duration::ZERO).await);
        server.listen_again().await;
        assert_eq!(ticket.release().await, Ok(true));
        broker.close().await;
    });
}

#[test]
fn a_timeout_reports_why_the_connection_failed() {
    let server = LockServer::start();
    server.stop_listening();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let error = broker.acquire("k", SECOND, SECOND, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.kind(), TicketErrorKind::Timeout);
        assert!(
            error.to_string().contains("cannot connect") && error.to_string().contains(&server.address),
            "{error}"
        );
        let error = broker.acquire("k", Duration::ZERO, SECOND, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.kind(), TicketErrorKind::NotConnected);
        let began = std::time::Instant::now();
        broker.close().await;
        assert!(began.elapsed() < 4 * SECOND);
    });
}

#[test]
fn a_lock_extends_itself_until_it_is_released_dropped_or_lost() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let lock = |key| broker.lock(key).lease(3 * SECOND).wait(Duration::MAX);
        let (released, dropped, revoked) = tokio::try_join!(lock("a"), lock("b"), lock("c")).unwrap();
        let fixed = lock("d").auto_extend(false).await.unwrap();
        assert!(fixed.wait_lost().await);
        assert!(!released.lost() && !dropped.lost() && !revoked.lost());
        assert_eq!(released.release().await, Ok(true));
        drop((dropped, fixed));
        server.revoke("c");
        assert!(revoked.wait_lost().await);
        // Only the two connection tasks and the timer task remain.
        no_more_tasks_than(3).await;
        broker.close().await;
        assert_eq!(server.held(), 0);
    });
}

#[test]
fn a_loop_that_retries_after_the_limit_on_waiting_lets_other_tasks_run() {
    let server = LockServer::start();
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let broker = broker(&[&server]);
        let holder = acquire(&broker, "k").await.unwrap();
        let lock = broker.lock("k").max_waiting(1);
        let first = lock.clone();
        let first = tokio::spawn(async move { first.await.map(drop) });
        until("it is queued", || server.waiting("k") == 1).await;
        drop(holder);
        let mut refusals = 0;
        while let Err(error) = lock.clone().await {
            assert!(error.is_not_queued(), "{error}");
            refusals += 1;
        }
        assert!(refusals > 0);
        first.await.unwrap().unwrap();
    });
}
