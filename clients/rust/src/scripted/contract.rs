//! The parts of the holder's contract that the shared scenarios cannot see from outside.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::runtime::Builder;

use super::server::LockServer;
use super::{NANOS, SECOND, acquire, broker, no_more_tasks_than, runtime, until};
use crate::clock::Clock;
use crate::testing::FakeTicket;
use crate::{Ticket, TicketBroker, TicketBrokerBuilder, TicketError, TicketErrorKind};

#[test]
fn an_outage_keeps_the_variant_that_released_programs_match_on() {
    let TicketError::Timeout { detail } = TicketError::unavailable("no leader") else { panic!("another variant") };
    assert!(TicketError::Timeout { detail }.is_unavailable());
    assert!(!TicketError::Timeout { detail: "'k' is not free".to_owned() }.is_unavailable());

    fn keeps_its_auto_traits<T: Send + Sync + UnwindSafe + RefUnwindSafe>(_: T) {}
    keeps_its_auto_traits(TicketBrokerBuilder::default().on_event(|_| {}));
}

#[test]
fn a_ticket_is_not_held_once_its_release_may_have_taken_effect() {
    let (server, ahead) = (LockServer::start(), Arc::new(AtomicU64::new(0)));
    runtime().block_on(async {
        let broker =
            TicketBroker::builder().addrs([&server.address]).clock(Clock::moved(ahead.clone())).connect().unwrap();
        let ticket = acquire(&broker, "k").await.unwrap();
        assert!(ticket.held());
        server.read(false);
        let mut release = pin!(ticket.release());
        assert!(release.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!((ticket.held(), ticket.conservative_remaining()), (false, Duration::ZERO));
        ahead.fetch_add(5 * NANOS, Ordering::SeqCst);
        broker.check_deadlines();
        assert!(release.await.unwrap_err().is_unavailable());
        assert_eq!((ticket.held(), ticket.lost()), (false, false));
        // Its lease still runs, but a drain has nothing to wait for.
        server.read(true);
        assert!(broker.drain(Duration::ZERO).await);
    });
}

#[test]
fn a_lease_is_extended_while_either_the_brokers_or_the_callers_runtime_runs() {
    let server = LockServer::start();
    let (first, second) = (runtime(), runtime());
    let idle = Builder::new_current_thread().enable_all().build().unwrap();
    let broker = first.block_on(async { broker(&[&server]) });
    let lock = |key| broker.lock(key).lease(6 * SECOND).into_future();
    let (of_idle, of_second) = (idle.block_on(lock("a")).unwrap(), second.block_on(lock("b")).unwrap());
    let extended = |ticket: &Ticket| {
        let end = ticket.conservative_valid_before() + SECOND;
        second.block_on(until("it is extended", || ticket.held() && ticket.conservative_valid_before() > end));
    };
    extended(&of_idle);
    drop(first);
    extended(&of_second);
}

#[test]
fn a_sleep_that_the_clock_missed_loses_only_the_ticket_whose_grant_has_ended() {
    let server = LockServer::start();
    let sleeper = Builder::new_current_thread().enable_all().build().unwrap();
    let (broker, kept, ended, limited) = sleeper.block_on(async {
        let ahead = Arc::new(AtomicU64::new(0));
        let broker = TicketBroker::builder()
            .addrs([&server.address])
            .clock(Clock::stopped(ahead.clone()))
            .connect()
            .unwrap();
        let (kept, ended) = tokio::try_join!(broker.lock("kept"), broker.lock("ended")).unwrap();
        let limited = broker.lock("limited").auto_extend_for(SECOND / 10).await.unwrap();
        ahead.fetch_add(NANOS / 10, Ordering::SeqCst);
        broker.inspect("kept").await.unwrap();
        (broker, kept, ended, limited)
    });
    // Only the wall clock moves, and no task runs.
    server.revoke("ended");
    server.revoke("limited");
    std::thread::sleep(2 * SECOND);
    sleeper.block_on(async {
        until("the loss is noticed", || ended.lost() && limited.lost()).await;
        broker.inspect("kept").await.unwrap();
        assert!(kept.held());
        assert_eq!(server.extensions("limited"), 0);
    });
}

#[test]
fn a_paused_tokio_clock_fails_no_call() {
    let server = LockServer::start();
    Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(async {
        let broker = broker(&[&server]);
        let ticket = broker.lock("k").await.unwrap();
        server.read(false);
        drop(ticket);
        let mut settled = pin!(broker.settled(60 * SECOND));
        // Jump over most of the time. Running every timer in it can take longer than the release's five real seconds.
        let waited = tokio::time::timeout(600 * SECOND, settled.as_mut());
        let (waited, ()) = tokio::join!(waited, tokio::time::advance(590 * SECOND));
        assert!(waited.is_err(), "virtual time ended the wait");
        server.read(true);
        assert!(settled.await);
        broker.close().await;
    });
}

#[test]
fn finished_calls_leave_no_task_and_no_record() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        broker.lock("released").await.unwrap().release().await.unwrap();
        drop(broker.lock("dropped").await.unwrap());
        let _ = broker.lock("detached").await.unwrap().detach();
        broker.lock("detached").wait(Duration::ZERO).await.unwrap_err();
        broker.lock("led").lead(|_| async {}).await.unwrap();
        no_more_tasks_than(3).await;
        assert!(!broker.has_holdings() && !broker.has_leases());
    });
}

#[test]
fn an_election_can_be_spawned_and_its_work_can_release_the_lock_itself() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        // The release stops the term, which must neither cancel the release nor count as a loss.
        let election = broker.lock("k").lead(|term| async move {
            tokio::select! {
                biased;
                () = term.stopped() => {}
                _ = term.release() => {}
            }
            term.is_stopped()
        });
        assert_eq!(tokio::spawn(election).await.unwrap(), Ok(true));
        assert_eq!((server.held(), server.acquires(), server.releases()), (0, 1, 1));
    });
}

#[test]
fn a_drain_needs_no_polling_and_waits_for_no_lost_ticket() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let expires = broker.lock("expires").lease(2 * SECOND).auto_extend(false).await.unwrap();
        let dropped = broker.lock("dropped").await.unwrap();
        drop(broker.drain(Duration::MAX));
        assert_eq!(broker.adopt("dropped", dropped.token()).await.unwrap_err().kind(), TicketErrorKind::Closed);
        drop(dropped);
        no_more_tasks_than(0).await;
        assert!(expires.lost() && server.holder("dropped").is_none());
        assert!(broker.drain(Duration::ZERO).await);
    });
}

#[test]
fn a_drain_without_a_runtime_closes_the_broker() {
    let broker = broker(&[&LockServer::start()]);
    let drain = pin!(broker.drain(Duration::MAX));
    assert_eq!(drain.poll(&mut Context::from_waker(Waker::noop())), true.into());
}

#[tokio::test]
async fn a_fake_ticket_behaves_like_a_granted_one() {
    let (ticket, lease) = FakeTicket::new("a", 7).and_key("b").slot(2).build();
    assert_eq!((ticket.key(), Vec::from_iter(ticket.keys())), ("a", vec!["a", "b"]));
    assert_eq!((ticket.token(), ticket.slot(), ticket.extend(None).await), (7, Some(2), Ok(true)));
    assert!(ticket.held() && !lease.given_up());
    assert_eq!(tokio::join!(ticket.wait_lost(), ticket.release()), (false, Ok(true)));
    assert!(!ticket.held() && lease.given_up() && ticket.extend(None).await.is_err());

    let (ticket, _) = FakeTicket::new("gpu", 7).slots([5, 1, 5, 2]).build();
    assert_eq!((ticket.slot(), ticket.slots()), (Some(1), &[1, 2, 5][..]));

    let (term, lease) = FakeTicket::new("a", 8).build_term();
    assert!(!term.is_stopped());
    tokio::join!(term.stopped(), async { lease.expire() });
    assert_eq!((term.lost(), term.extend(None).await, term.release().await), (true, Ok(false), Ok(false)));
}
