//! Pending releases reach the server when a broker is closed or dropped, or its runtime shuts down.

use std::future::Future;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use tokio::runtime::{Builder, Handle, Runtime};

use super::server::LockServer;
use super::{SECOND, acquire, broker, no_more_tasks_than, runtime, until};
use crate::clock::{Clock, SECOND as NANOS};
use crate::{TicketBroker, TicketErrorKind, TlsMode};

fn runtimes() -> [Runtime; 2] {
    [Builder::new_current_thread().enable_all().build().expect("a runtime"), runtime()]
}

#[test]
fn tickets_dropped_just_before_runtime_shutdown_are_released() {
    let server = LockServer::start();
    for runtime in runtimes() {
        // Model a program that returns from `main`.
        runtime.block_on(async {
            let broker = broker(&[&server]);
            let mut tickets = Vec::new();
            for key in 0..6 {
                tickets.push(acquire(&broker, &key.to_string()).await.unwrap());
            }
            assert_eq!(server.held(), 6);
        });
        drop(runtime);
        super::runtime().block_on(until("all are released", || server.held() == 0));
    }
}

#[test]
fn tickets_held_by_tasks_are_released_at_runtime_shutdown() {
    let server = LockServer::start();
    for runtime in runtimes() {
        // The broker outlives the tasks, as a static would.
        let broker = runtime.block_on(async { broker(&[&server]) });
        runtime.block_on(async {
            for key in 0..6 {
                let broker = broker.clone();
                tokio::spawn(async move {
                    let _held = acquire(&broker, &key.to_string()).await;
                    std::future::pending::<()>().await;
                });
            }
            until("they hold", || server.held() == 6).await;
            // Add a waiter for a held key.
            let waiter = broker.clone();
            tokio::spawn(async move { acquire(&waiter, "0").await.map(drop) });
            until("it is queued", || server.waiting("0") == 1).await;
        });
        drop(runtime);
        let next = super::runtime();
        next.block_on(until("all are released", || server.held() == 0 && server.waiting("0") == 0));
        next.block_on(broker.close());
    }
}

#[test]
fn a_ticket_that_outlives_the_runtime_of_its_broker_is_released_when_it_is_dropped() {
    let server = LockServer::start();
    for runtime in runtimes() {
        let ticket = runtime.block_on(async { acquire(&broker(&[&server]), "k").await.unwrap() });
        drop(runtime);
        assert_eq!(server.holder("k"), Some(ticket.token()));
        drop(ticket);
        super::runtime().block_on(until("it is released", || server.holder("k").is_none()));
    }
}

#[test]
fn calls_on_a_stopped_runtime_fail_immediately() {
    let server = LockServer::start();
    let first = runtime();
    let broker = first.block_on(async { broker(&[&server]) });
    let held = first.block_on(acquire(&broker, "k")).unwrap();
    let ended = first.handle().clone();
    drop(first);
    // Tokio allows entering a runtime that can no longer spawn tasks.
    let _inside = ended.enter();
    let mut context = Context::from_waker(Waker::noop());
    let Poll::Ready(Err(error)) = pin!(held.release()).poll(&mut context) else { panic!("it waits") };
    assert_eq!(error.kind(), TicketErrorKind::Closed, "{error}");
    let Poll::Ready(Err(error)) = pin!(held.extend(None)).poll(&mut context) else { panic!("it waits") };
    assert_eq!(error.kind(), TicketErrorKind::Closed, "{error}");
    let Poll::Ready(Err(error)) = pin!(acquire(&broker, "other")).poll(&mut context) else { panic!("it waits") };
    assert!(error.kind() == TicketErrorKind::Closed && error.to_string().contains("runtime"), "{error}");
    let Poll::Ready(()) = pin!(broker.close()).poll(&mut context) else { panic!("it waits") };
}

#[test]
fn wait_ready_rebinds_when_the_brokers_runtime_stops() {
    let server = LockServer::start();
    server.stop_listening();
    let first = runtime();
    let broker = first.block_on(async { broker(&[&server]) });
    let second = runtime();
    second.block_on(async {
        let mut ready = pin!(broker.wait_ready(60 * SECOND));
        assert!(ready.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        tokio::task::spawn_blocking(move || drop(first)).await.expect("no panic");
        server.listen_again().await;
        assert!(ready.await);
        broker.close().await;
    });
}

#[test]
fn close_can_be_repeated_and_dropped() {
    let server = LockServer::start();
    // On one thread, background tasks run only while the test awaits.
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let before = Handle::current().metrics().num_alive_tasks();
        let broker = broker(&[&server]);
        let ticket = acquire(&broker, "k").await.unwrap();
        drop(ticket);
        drop(broker.close());
        let mut closing = [broker.close(), broker.close()];
        {
            let mut left = pin!(broker.close());
            assert!(left.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        for one in &mut closing {
            one.await;
        }
        assert_eq!(server.holder("k"), None);
        no_more_tasks_than(before).await;
    });
}

#[test]
fn a_slow_server_still_receives_the_releases_written_before_closing() {
    const TICKETS: usize = 1_000;
    let server = LockServer::start();
    let ahead = Arc::new(AtomicU64::new(0));
    // On one thread, all releases are queued before the first is written.
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let builder = TicketBroker::builder().addrs([server.address.clone()]).clock(Clock::stopped(ahead.clone()));
        let broker = builder.connect().unwrap();
        let mut tickets = Vec::new();
        for number in 0..TICKETS {
            tickets.push(acquire(&broker, &format!("{number:0>128}")).await.unwrap());
        }
        server.read(false);
        // One write now exceeds the server's receive buffer.
        drop(tickets);
        let closing = broker.close();
        until("all are taken by the session", || broker.unwritten() == 0).await;
        // Nothing is answered within five seconds.
        ahead.fetch_add(5 * NANOS, Ordering::SeqCst);
        broker.check_deadlines();
        until("the sessions are over", || broker.sessions() == 0).await;
        server.read(true);
        closing.await;
    });
    runtime().block_on(until("all are released", || server.held() == 0));
    assert_eq!(server.releases(), TICKETS);
}

#[test]
fn closing_and_runtime_shutdown_do_not_wait_for_a_handshake() {
    for mode in [TlsMode::Off, TlsMode::InsecureSkipVerify] {
        // Accepts connections and never writes.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let connect = || TicketBroker::builder().addrs([&address]).tls(mode.clone()).connect().unwrap();
        let runtime = runtime();
        let began = Instant::now();
        runtime.block_on(async {
            let broker = connect();
            let _accepted = silent.accept().unwrap();
            broker.close().await;
            no_more_tasks_than(0).await;
        });
        let _open = runtime.block_on(async { connect() });
        let _accepted = silent.accept().unwrap();
        drop(runtime);
        assert!(began.elapsed() < 3 * SECOND, "shutdown waited for the handshake timeout");
    }
}
