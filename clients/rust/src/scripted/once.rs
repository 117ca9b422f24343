//! `once` on a clock that the test moves. `tests/conformance/scenarios/once.py` runs it on real nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;

use super::server::LockServer;
use super::{LEASE, NANOS, SECOND, runtime, until};
use crate::clock::Clock;
use crate::{TicketBroker, TicketError};

/// Returns a connected broker, and a function that moves its clock by some seconds.
async fn stopped_broker(server: &LockServer) -> (TicketBroker, impl Fn(u64) + use<>) {
    let ahead = Arc::new(AtomicU64::new(0));
    let builder = TicketBroker::builder().addrs([&server.address]).clock(Clock::stopped(ahead.clone()));
    let broker = builder.backoff(SECOND / 500, SECOND / 100).connect().unwrap();
    assert!(broker.wait_ready(LEASE).await);
    (broker.clone(), move |seconds| {
        ahead.fetch_add(seconds * NANOS, Ordering::SeqCst);
        broker.check_deadlines_now();
    })
}

/// This also shows that the call's future is `Send` when its work borrows.
fn start(broker: &TicketBroker, hold: Duration) -> JoinHandle<Result<Option<bool>, TicketError>> {
    let (broker, key) = (broker.clone(), "job".to_owned());
    tokio::spawn(async move { broker.once(&key, hold).run(async |ticket| ticket.key() == key).await })
}

#[test]
fn a_marker_outlasts_the_call_and_a_drain_but_not_its_hold() {
    let server = LockServer::start();
    runtime().block_on(async {
        let (broker, advance) = stopped_broker(&server).await;
        assert_eq!(start(&broker, 2 * SECOND).await.unwrap(), Ok(Some(true)));
        advance(1);
        assert_eq!(start(&broker, 2 * SECOND).await.unwrap(), Ok(None));
        advance(1);
        assert_eq!(start(&broker, 2 * SECOND).await.unwrap(), Ok(Some(true)));
        assert!(broker.drain(LEASE).await);
        assert_eq!((server.holder("job"), server.held()), (None, 1));
    });
}

#[test]
fn a_call_is_not_refused_by_its_own_grant_after_a_long_outage() {
    for key in ["job~once", "job"] {
        let server = LockServer::start();
        runtime().block_on(async {
            let (broker, advance) = stopped_broker(&server).await;
            server.lose_grant_of(key);
            let call = start(&broker, LEASE);
            until("the key is granted", || server.holder(key).is_some()).await;
            server.stop_listening();
            server.read(false);
            server.cut();
            until("the sessions end", || broker.sessions() == 0).await;
            advance(10);
            server.read(true);
            server.listen_again().await;
            assert_eq!(call.await.unwrap(), Ok(Some(true)), "{key}");
        });
    }
}

#[test]
fn the_key_is_free_when_a_call_returns() {
    let server = LockServer::start();
    // No other thread can send the release for this runtime.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let (broker, _) = stopped_broker(&server).await;
        assert_eq!(broker.once("job", LEASE).run(async |_| ()).await, Ok(Some(())));
        assert_eq!(server.holder("job"), None);
    });
}

#[test]
fn a_late_marker_is_given_back() {
    let server = LockServer::start();
    runtime().block_on(async {
        let (broker, advance) = stopped_broker(&server).await;
        server.read(false);
        let late = async {
            advance(1);
            server.read(true);
        };
        // `join!` polls the call first.
        let (result, ()) = tokio::join!(broker.once("job", SECOND).run(async |_| ()), late);
        let error = result.unwrap_err();
        assert!(error.is_unavailable() && error.to_string().contains("half of the hold"), "{error}");
        until("the marker is released", || server.held() == 0).await;
    });
}
