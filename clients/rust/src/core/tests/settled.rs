//! `settled` stays false while an unobserved request may hold or still get a lock.

use super::super::requests::{Outcome, RETRY_TIMEOUT};
use super::super::retries::RETRIES_MAX;
use super::harness::{FIRST_TOKEN, Harness, banner, domain};
use crate::clock::{MILLISECOND, Nanos, SECOND};

const TOKEN: u64 = FIRST_TOKEN + 1;
/// The harness's lease, plus 0.2 % clock drift and an election.
const LEASE: Nanos = 30_060 * MILLISECOND + 5 * SECOND;
/// How late the server may read an acquire.
const LATE: Nanos = 5 * SECOND;

/// Asserts that nothing is pending and that `settled` becomes true exactly at `moment`.
fn assert_settled_from(harness: &mut Harness, moment: Nanos) {
    assert_eq!(harness.core.dispatcher.retries.len(), 0);
    assert!(harness.now < moment);
    for (now, settled) in [(harness.now, false), (moment - 1, false), (moment, true)] {
        harness.now = now;
        assert_eq!(harness.settled(), settled, "{} s before", (moment - now) as f64 / SECOND as f64);
    }
}

#[test]
fn an_acquire_with_an_unanswered_cancel_is_unsettled_until_its_wait_and_lease_expire() {
    for dropped in [false, true] {
        let (mut harness, session) = Harness::leading();
        let began = harness.now;
        let request = harness.acquire("k", 10);
        assert_eq!(harness.written(session).len(), 1);
        if dropped {
            harness.cancel(request);
        }
        harness.core.transport_lost(session, "gone", harness.now);
        harness.advance(RETRY_TIMEOUT);
        assert_settled_from(&mut harness, began + 10 * SECOND + LATE + LEASE);
    }
}

#[test]
fn an_orphaned_grant_is_unsettled_until_released_or_expired() {
    let (mut harness, session) = Harness::leading();
    let current = harness.core.pool.domains.current().cloned();
    harness.core.compensate(TOKEN, "k".into(), current.clone(), 30, harness.now);
    assert!(!harness.settled());
    let release = harness.written(session).remove(0);
    harness.send(session, &release.answered(b'R'));
    assert!(harness.settled());
    let dropped = harness.now;
    harness.core.compensate(TOKEN, "k".into(), current, 30, harness.now);
    harness.advance_alive(RETRY_TIMEOUT, &[session]);
    assert_settled_from(&mut harness, dropped + LEASE);
}

#[test]
fn cleanup_that_overflows_the_retry_table_is_unsettled() {
    for sent in [false, true] {
        let (mut harness, session) = Harness::leading();
        let began = harness.now;
        let request = harness.acquire("k", 10);
        let frame = harness.written(session).remove(0);
        if !sent {
            harness.send(session, &frame.granted(TOKEN));
        }
        for token in 0..RETRIES_MAX as u64 {
            let retry = harness.retry("other", token);
            assert!(harness.core.submit(retry, harness.now).is_some());
        }
        harness.cancel(request);
        // The other releases report their failure to a caller.
        harness.now += RETRY_TIMEOUT;
        harness.check_deadlines();
        assert_settled_from(&mut harness, began + if sent { 10 * SECOND + LATE + LEASE } else { LEASE });
    }
}

#[test]
fn unconfirmed_cleanup_stays_unsettled_on_the_next_runtime() {
    for what in ["sent", "released", "released later"] {
        let (mut harness, session) = Harness::leading();
        let began = harness.now;
        let current = harness.core.pool.domains.current().cloned();
        let mut gone = began + LEASE;
        if what == "sent" {
            harness.acquire("k", 10);
            assert_eq!(harness.written(session).len(), 1);
            gone += 10 * SECOND + LATE;
        } else if what == "released" {
            harness.core.compensate(TOKEN, "k".into(), current.clone(), 30, harness.now);
        }
        let task = harness.core.pool.connections[0].id;
        harness.core.task_finished(task, harness.now);
        if what == "released later" {
            assert!(harness.settled());
            harness.core.compensate(TOKEN, "k".into(), current, 30, harness.now);
        }
        harness.run_effects();
        assert_eq!((harness.exit_frames.len(), harness.settled()), (1, false), "{what}");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        harness.core.bind(runtime.handle().clone(), harness.now);
        harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
        assert_settled_from(&mut harness, gone);
    }
}

#[test]
fn a_failed_release_is_unsettled_only_if_no_caller_saw_the_error() {
    for dropped in ["never", "while it was open", "before it was told"] {
        let mut harness = Harness::new(&["a:1"]);
        let began = harness.now;
        let retry = harness.retry("k", TOKEN);
        let id = harness.core.submit(retry, harness.now);
        if dropped == "while it was open" {
            harness.core.dispatcher.retries.mark_unobserved(id, began + LEASE);
        }
        harness.advance(RETRY_TIMEOUT);
        if dropped == "never" {
            assert!(harness.settled());
            continue;
        }
        if dropped == "before it was told" {
            harness.core.dispatcher.retries.mark_unobserved(None, began + LEASE);
        }
        assert_settled_from(&mut harness, began + LEASE);
    }
}

#[test]
fn a_superseded_domain_is_settled() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let old = domain(FIRST_TOKEN, 1);
    let session = harness.open(0, &banner(&old, "a:1"), "La:1\n");
    let request = harness.acquire("k", 10);
    assert_eq!(harness.written(session).len(), 1);
    harness.core.compensate(TOKEN, "k".into(), Some(old.as_str().into()), 30, harness.now);
    harness.open(1, &banner(&domain(FIRST_TOKEN + 1, 2), "a:2"), "La:2\n");
    assert_eq!(harness.outcome(request), Some(Outcome::Lost));
    assert!(harness.settled());
    let task = harness.core.pool.connections[0].id;
    harness.core.task_finished(task, harness.now);
    harness.core.compensate(TOKEN, "k".into(), Some(old.as_str().into()), 30, harness.now);
    assert!(harness.settled());
}
