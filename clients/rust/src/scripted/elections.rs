//! Elections, drains, closes, hooks and lost leases in combination.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use tokio::runtime::Builder;

use super::server::LockServer;
use super::{LEASE, NANOS, SECOND, acquire, broker, runtime, until};
use crate::clock::Clock;
use crate::{EventKind, Term, TicketBroker, TicketErrorKind};

#[test]
fn neither_a_close_nor_a_second_drain_cuts_a_drain_short() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let ticket = acquire(&broker, "k").await.unwrap();
        let (first, second, mut close) = (broker.drain(LEASE), broker.drain(Duration::ZERO), broker.close());
        assert_eq!(ticket.extend(None).await, Ok(true));
        assert!(pin!(&mut close).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(ticket.release().await, Ok(true));
        assert_eq!(tokio::join!(first, second, close), (true, true, ()));
    });
}

#[test]
fn a_shutdown_ends_the_election_frees_its_key_and_keeps_the_works_error() {
    for case in 0..32 {
        let [drains, fails, revoked, noticed, keeps_a_clone] = [1, 2, 4, 8, 16].map(|bit| case & bit != 0);
        let server = &LockServer::start();
        // On one thread, the work ends before the timer can finish a close.
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (broker, mut clone) = (&broker(&[server]), None);
            let election = broker.lock("k").try_lead(|term| {
                clone = keeps_a_clone.then(|| term.clone());
                async move {
                    if revoked {
                        server.revoke("k");
                    }
                    if noticed {
                        assert_eq!(term.extend(None).await, Ok(!revoked));
                    }
                    if drains {
                        drop(broker.drain(LEASE))
                    } else {
                        drop(broker.close())
                    }
                    term.stopped().await;
                    if fails { Err("not saved") } else { Ok(()) }
                }
            });
            let expected = if fails { Ok(Err("not saved")) } else { Err(TicketErrorKind::Closed) };
            assert_eq!(election.await.map_err(|error| error.kind()), expected, "case {case}");
            broker.close().await;
            assert_eq!((server.held(), server.acquires()), (0, 1), "case {case}");
        });
    }
}

#[test]
fn lead_still_ends_as_closed_whatever_its_work_returns() {
    let server = LockServer::start();
    runtime().block_on(async {
        let broker = broker(&[&server]);
        let election = broker.lock("k").lead(|_| async {
            drop(broker.drain(LEASE));
            "half done"
        });
        assert_eq!(election.await.unwrap_err().kind(), TicketErrorKind::Closed);
    });
}

#[test]
fn a_term_is_extended_until_its_limit_and_in_spite_of_auto_extend_false() {
    let (server, ahead) = (LockServer::start(), &Arc::new(AtomicU64::new(0)));
    runtime().block_on(async {
        let builder = TicketBroker::builder().addrs([&server.address]).clock(Clock::moved(ahead.clone()));
        let broker = builder.connect().unwrap();
        let lock = |key| broker.lock(key).lease(240 * SECOND);
        let terms = Mutex::new(Vec::<Term>::new());
        let hang = |term| {
            terms.lock().unwrap().push(term);
            std::future::pending::<()>()
        };
        let term = async |number: usize| {
            until("the term begins", || terms.lock().unwrap().len() > number).await;
            terms.lock().unwrap()[number].clone()
        };
        let unlimited = async {
            term(0).await;
            lock("unlimited").auto_extend(false).lead(hang).await
        };
        let check = async {
            let (limited, unlimited) = (term(0).await, term(1).await);
            let extended = |term: &Term| term.conservative_remaining() > 160 * SECOND;
            ahead.store(100 * NANOS, Ordering::Relaxed);
            until("both are extended", || extended(&limited) && extended(&unlimited)).await;
            // In two rounds, a wrong extension of the other term would have its answer too.
            for seconds in [240, 330] {
                ahead.store(seconds * NANOS, Ordering::Relaxed);
                until("the unlimited one is extended", || extended(&unlimited)).await;
            }
            ahead.store(360 * NANOS, Ordering::Relaxed);
            assert!(limited.is_stopped() && !unlimited.is_stopped());
        };
        tokio::select! {
            ended = lock("limited").auto_extend_for(150 * SECOND).lead(hang) => panic!("{ended:?}"),
            ended = unlimited => panic!("{ended:?}"),
            () = check => {}
        }
    });
}

#[test]
fn a_term_stops_as_soon_as_its_release_may_take_effect() {
    let server = &LockServer::start();
    runtime().block_on(async {
        let election = broker(&[server]).lock("k").lead(|term| async move {
            server.read(false);
            let stopped = tokio::select! {
                () = term.stopped() => true,
                _ = term.release() => false,
            };
            server.read(true);
            stopped
        });
        assert_eq!(election.await, Ok(true));
    });
}

#[test]
fn a_hook_may_close_during_a_drain_and_hears_the_last_tickets_end() {
    let (server, (sender, ends)) = (LockServer::start(), mpsc::channel());
    let shared = Arc::new(OnceLock::<TicketBroker>::new());
    let of_hook = Arc::downgrade(&shared);
    let builder = TicketBroker::builder().addrs([&server.address]).on_event(move |event| {
        if event.kind == EventKind::Ended {
            drop(of_hook.upgrade().unwrap().get().unwrap().close());
            sender.send(event.detail.clone()).unwrap();
        }
    });
    runtime().block_on(async {
        let broker = shared.get_or_init(|| builder.connect().unwrap());
        let (first, second) = (acquire(broker, "a").await.unwrap(), acquire(broker, "b").await.unwrap());
        let drain = broker.drain(LEASE);
        drop(first);
        assert_eq!(ends.recv_timeout(LEASE).unwrap(), "released");
        server.revoke("b");
        assert_eq!(second.extend(None).await, Ok(false));
        assert!(drain.await);
        assert_eq!(Vec::from_iter(ends.try_iter()), ["not_held"]);
    });
}

#[test]
fn a_drain_waits_for_the_work_of_a_deposed_leader() {
    let server = &LockServer::start();
    runtime().block_on(async {
        let broker = &broker(&[server]);
        let election = broker.lock("k").lead(|term| async move {
            server.revoke("k");
            assert_eq!(term.extend(None).await, Ok(false));
            let began = Instant::now();
            assert!(broker.drain(Duration::from_millis(200)).await);
            assert!(began.elapsed() > Duration::from_millis(190), "this work is still running");
        });
        assert_eq!(election.await.unwrap_err().kind(), TicketErrorKind::Closed);
    });
}

#[test]
fn a_leaders_drain_waits_for_other_tickets_and_keeps_its_lease() {
    let server = &LockServer::start();
    runtime().block_on(async {
        let broker = &broker(&[server]);
        let election = broker.lock("k").lead(|term| async move {
            let other = acquire(broker, "other").await.unwrap();
            let mut drain = pin!(broker.drain(LEASE));
            assert!(drain.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert_eq!(other.release().await, Ok(true));
            assert!(drain.await);
            assert_eq!(term.extend(None).await, Ok(true));
        });
        assert_eq!(election.await.unwrap_err().kind(), TicketErrorKind::Closed);
    });
}

#[test]
fn a_wait_that_the_drain_ends_is_a_clean_stop_but_a_later_lock_may_be_a_last_save() {
    let server = &LockServer::start();
    runtime().block_on(async {
        let _busy = acquire(&broker(&[server]), "busy").await.unwrap();
        for (waiting, prefix) in [(true, "order: "), (true, ""), (false, ""), (false, "not saved: ")] {
            let broker = &broker(&[server]);
            let election = broker.lock("k").try_lead(|_| async move {
                let mut order = broker.lock("busy").into_future();
                if waiting {
                    assert!(order.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
                }
                drop(broker.drain(LEASE));
                order.await.map(drop).map_err(|error| format!("{prefix}{error}"))
            });
            match election.await {
                Err(closed) => {
                    assert!(waiting && closed.to_string().contains(&format!("short: {prefix}")), "{closed}")
                }
                Ok(result) => assert!(!waiting && result.is_err_and(|error| error.starts_with(prefix))),
            }
        }
    });
}
