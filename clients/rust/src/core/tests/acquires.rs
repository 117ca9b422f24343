//! Sending, completing and cancelling acquires.

use super::super::UNSENT_MAX;
use super::super::requests::Outcome;
use super::super::types::{CloseKind, CloseReason};
use super::harness::{FIRST_TOKEN, Harness, banner, domain};
use crate::clock::{MILLISECOND, SECOND};
use crate::core::requests::Claim;
use crate::protocol::fields::OWNER_TOP_BIT;
use crate::protocol::fields::SHARED;

#[test]
fn options_follow_the_keys() {
    let lock = || Claim { resumable: true, ..Claim::from("k") };
    let cases = [
        (Claim { limit: SHARED, ..lock() }, "k\rw1000\n"),
        (Claim { limit: 3, other_limits: true, ..lock() }, "k\rw1000 o\n"),
        (Claim { limit: 3, weight: 2, note: "x".into(), ..lock() }, "k\rw1000 c2 nx\n"),
        (Claim { holds: vec![7, 41], ..lock() }, "k\rw1000 h7 h41\n"),
        (Claim { holds: vec![7], ..Claim::from("k") }, "k\rw1000 h7\n"),
    ];
    for (claim, expected) in cases {
        let (mut harness, session) = Harness::leading();
        let (now, mut out) = (harness.now, Vec::new());
        harness.core.acquire(claim.clone(), now + SECOND, 30, false, now).unwrap();
        harness.core.poll_session(session, true, &mut out, now);
        assert!(out.ends_with(expected.as_bytes()), "{claim:?}");
    }
}

#[test]
fn the_wire_carries_the_remaining_wait_rounded_up() {
    let (mut harness, session) = Harness::leading();
    harness.acquire("k", 5);
    harness.now += 1_500 * MILLISECOND;
    let frame = harness.written(session);
    assert_eq!(frame.len(), 1);
    assert_eq!((frame[0].opcode, frame[0].wait, frame[0].lease), (b'Q', 4, 30));
    assert!(frame[0].number & OWNER_TOP_BIT != 0);
}

#[test]
fn every_request_has_a_unique_owner() {
    let (mut harness, session) = Harness::leading();
    for _ in 0..500 {
        harness.acquire("k", 5);
    }
    let mut owners: Vec<u64> = harness.written(session).iter().map(|frame| frame.number).collect();
    assert_eq!(owners.len(), 500);
    owners.sort_unstable();
    owners.dedup();
    assert_eq!(owners.len(), 500);
}

#[test]
fn requests_that_waited_for_a_session_are_written_in_call_order() {
    let mut harness = Harness::new(&["a:1"]);
    for number in 0..50 {
        harness.acquire(&format!("k{number}"), 5);
    }
    let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
    let keys: Vec<String> = harness.written(session).into_iter().map(|frame| frame.key).collect();
    assert_eq!(keys, (0..50).map(|number| format!("k{number}")).collect::<Vec<_>>());
}

#[test]
fn an_acquire_dropped_before_writing_is_never_sent() {
    let (mut harness, session) = Harness::leading();
    let gone = harness.acquire("gone", 5);
    let stays = harness.acquire("stays", 5);
    harness.cancel(gone);
    let frame = harness.written(session);
    assert_eq!(frame.iter().map(|frame| frame.key.as_str()).collect::<Vec<_>>(), ["stays"]);
    harness.cancel(stays);
    assert_eq!(harness.written(session).len(), 1);
}

#[test]
fn an_acquire_dropped_after_writing_is_cancelled_without_closing_the_session() {
    let (mut harness, session) = Harness::leading();
    let other = harness.acquire("other", 60);
    let gone = harness.acquire("gone", 60);
    let frame = harness.written(session);
    harness.cancel(gone);
    let cancels = harness.written(session);
    assert_eq!((cancels[0].opcode, cancels[0].number, cancels.len()), (b'C', frame[1].number, 1));
    harness.send(session, &cancels[0].answered(b'R'));
    harness.advance_alive(10 * SECOND, &[session]);
    assert!(!harness.is_closed(session));
    assert_eq!(harness.outcome(other), None);
    harness.send(session, &frame[0].granted(FIRST_TOKEN + 1));
    assert!(matches!(harness.outcome(other), Some(Outcome::Granted(_))));
    harness.assert_clean();
}

#[test]
fn closing_releases_a_grant_that_the_caller_has_not_taken() {
    let (mut harness, session) = Harness::leading();
    let request = harness.acquire("k", 60);
    let frame = harness.written(session).remove(0);
    harness.send(session, &frame.granted(FIRST_TOKEN + 5));
    harness.core.close(harness.now);
    harness.check_deadlines();
    let release = harness.written(session).remove(0);
    assert_eq!((release.opcode, release.number), (b'R', FIRST_TOKEN + 5));
    harness.send(session, &release.answered(b'R'));
    harness.check_deadlines();
    assert!(harness.is_closed(session));
    assert_eq!(harness.outcome(request), Some(Outcome::Lost));
}

#[test]
fn an_unanswered_cancel_closes_only_its_session_after_three_seconds() {
    let mut harness = Harness::new(&["a:1"]);
    let here = banner(&domain(FIRST_TOKEN, 1), "a:1");
    let (first, second) = (harness.open(0, &here, "La:1\n"), harness.open(1, &here, "La:1\n"));
    let (gone, other) = (harness.acquire("gone", 60), harness.acquire("other", 60));
    let frame = harness.written(first);
    harness.cancel(gone);
    assert_eq!(harness.written(first).len(), 1);
    harness.advance_alive(2_900 * MILLISECOND, &[first, second]);
    assert!(!harness.is_closed(first));
    harness.advance_alive(200 * MILLISECOND, &[first, second]);
    assert!(harness.is_closed(first));
    assert!(!harness.is_closed(second));
    assert_eq!(harness.outcome(other), Some(Outcome::Lost));
    // Both acquires are cancelled on the remaining session.
    let mut cancelled: Vec<u64> = harness.written(second).iter().map(|cancel| cancel.number).collect();
    let mut owners: Vec<u64> = frame.iter().map(|frame| frame.number).collect();
    cancelled.sort_unstable();
    owners.sort_unstable();
    assert_eq!(cancelled, owners);
}

#[test]
fn a_grant_that_crosses_its_cancel_is_released_by_its_token() {
    let (mut harness, session) = Harness::leading();
    let gone = harness.acquire("k", 5);
    let frame = harness.written(session).remove(0);
    harness.cancel(gone);
    harness.send(session, &frame.granted(FIRST_TOKEN + 9));
    let sent = harness.written(session);
    assert_eq!(
        sent.iter().map(|one| (one.opcode, one.number)).collect::<Vec<_>>(),
        [(b'C', frame.number), (b'R', FIRST_TOKEN + 9)]
    );
    sent.iter().for_each(|one| harness.send(session, &one.answered(b'R')));
    harness.assert_clean();
}

#[test]
fn a_grant_after_the_cancel_reply_is_released() {
    let (mut harness, session) = Harness::leading();
    let gone = harness.acquire("k", 5);
    let frame = harness.written(session).remove(0);
    harness.cancel(gone);
    let cancel = harness.written(session).remove(0);
    harness.send(session, &cancel.answered(b'R'));
    harness.send(session, &frame.granted(FIRST_TOKEN + 9));
    assert!(!harness.is_closed(session));
    let release = harness.written(session).remove(0);
    assert_eq!((release.opcode, release.number), (b'R', FIRST_TOKEN + 9));
    // An abandoned request gets at most one reply.
    harness.send(session, &release.answered(b'R'));
    harness.send(session, &frame.answered(b'T'));
    assert!(harness.is_closed(session));
}

#[test]
fn a_grant_that_was_read_and_not_taken_is_released_by_its_token() {
    let (mut harness, session) = Harness::leading();
    let gone = harness.acquire("k", 5);
    let frame = harness.written(session).remove(0);
    harness.send(session, &frame.granted(FIRST_TOKEN + 9));
    harness.cancel(gone);
    let sent = harness.written(session);
    assert_eq!((sent[0].opcode, sent[0].number, sent.len()), (b'R', FIRST_TOKEN + 9, 1));
}

#[test]
fn a_closed_session_loses_sent_acquires_and_reroutes_unsent_ones() {
    for exit_frames in ["Ma:2\n", "Eno_leader\n", "Eshutting_down\n", "?\n", "R\0\0\0\0\0\0\0\x01k\n", ""] {
        let mut harness = Harness::new(&["a:1", "a:2"]);
        let name = domain(FIRST_TOKEN, 1);
        let first = harness.open(0, &banner(&name, "a:1"), "La:1\n");
        let written = harness.acquire("written", 5);
        let frame = harness.written(first).remove(0);
        let queued = harness.acquire("queued", 5);
        if exit_frames.is_empty() {
            harness.core.transport_lost(first, "gone", harness.now);
        } else {
            harness.send(first, exit_frames.as_bytes());
        }
        assert!(harness.is_closed(first), "{exit_frames:?}");
        assert_eq!(harness.outcome(written), Some(Outcome::Lost), "{exit_frames:?}");
        let second = harness.open(1, &banner(&name, "a:2"), "La:2\n");
        let sent = harness.written(second);
        let cancel = sent.iter().find(|one| one.opcode == b'C').expect("a cancel for the lost acquire");
        let again = sent.iter().find(|one| one.opcode == b'Q').expect("the unsent acquire");
        assert_eq!((cancel.number, cancel.key.as_str()), (frame.number, "written"));
        assert_eq!((again.key.as_str(), sent.len()), ("queued", 2));
        harness.send(second, &again.granted(FIRST_TOKEN + 1));
        assert!(matches!(harness.outcome(queued), Some(Outcome::Granted(_))));
    }
}

#[test]
fn an_acquire_unanswered_five_seconds_after_its_wait_is_lost() {
    let (mut harness, session) = Harness::leading();
    let request = harness.acquire("k", 7);
    harness.written(session);
    harness.advance_alive(11_900 * MILLISECOND, &[session]);
    assert_eq!(harness.outcome(request), None);
    harness.advance_alive(200 * MILLISECOND, &[session]);
    assert_eq!(harness.outcome(request), Some(Outcome::Lost));
    assert!(harness.is_closed(session));
}

#[test]
fn a_grant_cannot_have_waited_longer_than_since_its_first_byte() {
    for (waited_ms, fine) in [(1_000, true), (1_005, true), (1_006, false)] {
        let (mut harness, session) = Harness::leading();
        let request = harness.acquire("k", 5);
        let frame = harness.written(session).remove(0);
        harness.now += SECOND;
        harness.send(session, &frame.granted_after(FIRST_TOKEN + 1, waited_ms));
        let outcome = harness.outcome(request);
        assert_eq!(matches!(outcome, Some(Outcome::Granted(_))), fine, "{waited_ms} ms: {outcome:?}");
        assert_eq!(harness.is_closed(session), !fine);
    }
}

#[test]
fn a_retry_after_not_leading_waits_for_a_leader_hint() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let name = domain(FIRST_TOKEN, 1);
    let first = harness.open(0, &banner(&name, "a:1"), "La:1\n");
    let second = harness.open(1, &banner(&name, "a:2"), "\n");
    let request = harness.acquire("k", 5);
    let frame = harness.written(first).remove(0);
    harness.send(first, &frame.answered(b'V'));
    assert_eq!(harness.outcome(request), Some(Outcome::NotLeading));
    let again = harness.acquire_with("k", 5, true);
    assert_eq!((harness.written(first), harness.written(second)), (vec![], vec![]));
    harness.send(second, b"La:2\n");
    let sent = harness.written(second);
    assert_eq!(sent.len(), 1);
    assert_ne!(sent[0].number, frame.number);
    harness.send(second, &sent[0].granted(FIRST_TOKEN + 1));
    assert!(matches!(harness.outcome(again), Some(Outcome::Granted(_))));
}

#[test]
fn a_first_try_acquire_fails_once_every_address_has_failed() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let request = harness.acquire("k", 0);
    for number in [0, 1] {
        assert_eq!(harness.outcome(request), None);
        let id = harness.core.pool.connections[number].id;
        harness.core.disconnected(id, Some(CloseReason::new(CloseKind::Io, "refused")), harness.now);
    }
    assert_eq!(harness.outcome(request), Some(Outcome::NoSession));
}

#[test]
fn a_try_acquire_waits_for_the_leader_only_during_the_first_three_seconds() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let request = harness.acquire("k", 0);
    harness.advance(2_950 * MILLISECOND);
    assert_eq!(harness.outcome(request), None);
    harness.advance(50 * MILLISECOND);
    assert_eq!(harness.outcome(request), Some(Outcome::NoSession));
    // A node with an unknown role does not qualify.
    harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "\n");
    let request = harness.acquire("k", 0);
    assert_eq!(harness.outcome(request), Some(Outcome::NoSession));
    harness.assert_clean();
}

#[test]
fn unsent_acquires_are_bounded_and_expire() {
    let mut harness = Harness::new(&["a:1"]);
    let requests: Vec<_> = (0..UNSENT_MAX).map(|_| harness.acquire("k", 5)).collect();
    assert_eq!(harness.core.acquire("k".into(), harness.now + SECOND, 30, false, harness.now), None);
    harness.cancel(requests[0]);
    let last = harness.acquire("k", 5);
    harness.now += 5 * SECOND;
    harness.check_deadlines();
    for id in requests.into_iter().skip(1).chain([last]) {
        assert_eq!(harness.outcome(id), Some(Outcome::WaitExpired));
    }
    harness.assert_clean();
}

#[test]
fn dropped_acquires_do_not_fill_a_blocked_write_queue() {
    let (mut harness, session) = Harness::leading();
    for _ in 0..20_000 {
        let request = harness.acquire("k", 5);
        harness.cancel(request);
    }
    assert!(harness.core.pool.sessions[&session].queue.len() < 3_000);
}

#[test]
fn dropped_acquires_do_not_delay_later_ones() {
    let (mut harness, session) = Harness::leading();
    let gone: Vec<_> = (0..3_000).map(|_| harness.acquire("gone", 5)).collect();
    let stays = harness.acquire("stays", 5);
    let back: Vec<_> = (0..3_000).map(|_| harness.acquire("back", 5)).collect();
    gone.into_iter().chain(back).for_each(|request| harness.cancel(request));
    let mut out = Vec::new();
    harness.core.poll_session(session, true, &mut out, harness.now);
    assert!(out.ends_with(b"stays\n"), "one poll must reach the live request");
    harness.cancel(stays);
}

#[test]
fn closing_fails_unsent_acquires_and_cancels_sent_ones() {
    let (mut harness, session) = Harness::leading();
    let sent = harness.acquire("sent", 5);
    let frame = harness.written(session).remove(0);
    let unsent = harness.acquire("unsent", 5);
    harness.core.close(harness.now);
    assert_eq!(harness.outcome(sent), Some(Outcome::Lost));
    assert_eq!(harness.outcome(unsent), Some(Outcome::Closed));
    let cancel = harness.written(session).remove(0);
    assert_eq!((cancel.opcode, cancel.number), (b'C', frame.number));
    harness.check_deadlines();
    assert!(!harness.is_closed(session));
    harness.send(session, &cancel.answered(b'R'));
    harness.check_deadlines();
    assert!(harness.is_closed(session));
    harness.assert_clean();
}

#[test]
fn closing_waits_five_seconds_for_pending_releases() {
    let mut harness = Harness::new(&["a:1"]);
    let retry = harness.retry("k", 5);
    assert!(harness.core.submit(retry, harness.now).is_some());
    harness.core.close(harness.now);
    harness.advance(4_900 * MILLISECOND);
    assert_eq!(harness.core.dispatcher.retries.len(), 1);
    assert!(harness.core.bound());
    harness.advance(200 * MILLISECOND);
    assert_eq!(harness.core.dispatcher.retries.len(), 0);
    assert!(!harness.core.bound());
}

#[test]
fn a_drain_and_its_close_keep_the_errors_that_callers_have_not_yet_taken() {
    let (mut harness, session) = Harness::leading();
    let denied = harness.acquire("k", 5);
    let sent = harness.written(session);
    harness.send(session, &sent[0].answered(b'D'));
    let unsent = harness.acquire("k", 5);
    harness.core.drain(harness.now + SECOND, harness.now);
    harness.check_deadlines();
    assert_eq!([denied, unsent].map(|id| harness.outcome(id)), [Some(Outcome::Denied), Some(Outcome::Closed)]);
}
