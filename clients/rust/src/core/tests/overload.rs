//! What a rush costs, and who goes first.

use super::super::checks::CHECK_TIMEOUT;
use super::super::requests::{Outcome, Retry};
use super::super::retries::RETRIES_MAX;
use super::super::types::{RequestId, SessionId};
use super::super::window::WINDOW;
use super::checks::{lock, only, state};
use super::harness::{FIRST_TOKEN, Harness, Request, banner, domain, parse};
use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND};
use crate::{TicketError, TicketErrorKind};

const WAIT: Nanos = 100 * MILLISECOND;

fn open(harness: &mut Harness, number: usize, node: &str) -> SessionId {
    let banner = banner(&domain(FIRST_TOKEN, 1), node);
    harness.open(number, &banner, &format!("L{node}\n"))
}

fn leading() -> (Harness, SessionId) {
    let mut harness = Harness::new(&["a:1", "b:1"]);
    let session = open(&mut harness, 0, "a:1");
    (harness, session)
}

/// Fills the window and puts `extra` calls in the backlog. Returns those calls and the probe.
fn fill(harness: &mut Harness, session: SessionId, extra: u64) -> (Vec<RequestId>, Request) {
    let mut calls: Vec<_> = (0..WINDOW + extra).map(|_| lock(harness, 60 * SECOND, true)).collect();
    let (mut probes, acquires): (Vec<_>, Vec<_>) =
        harness.written(session).into_iter().partition(|one| one.opcode == b'I');
    assert_eq!((probes.len(), acquires.len()), (1, WINDOW as usize));
    (calls.split_off(WINDOW as usize), probes.remove(0))
}

#[test]
fn a_timeout_costs_one_request() {
    let (mut harness, session) = leading();
    let (request, mut out) = (lock(&mut harness, WAIT - 1, true), Vec::new());
    harness.core.poll_session(session, true, &mut out, harness.now);
    assert!(out.ends_with(b"k\rw100\n"));
    harness.advance(2 * WAIT);
    harness.send(session, &parse(&out)[0].answered(b'T'));
    assert_eq!(harness.outcome(request), Some(Outcome::Timeout));
    harness.advance(SECOND);
    assert_eq!(harness.written(session), []);
    harness.assert_clean();
}

#[test]
fn an_unanswered_request_is_never_busy() {
    let cases = [(b'T', true, Outcome::Timeout), (b'B', true, Outcome::WaitExpired), (b'T', false, Outcome::Lost)];
    for (reply, resumable, expected) in cases {
        let (mut harness, session) = leading();
        let [late, _] = [resumable, true].map(|resumable| lock(&mut harness, WAIT, resumable));
        let sent = harness.written(session);
        harness.advance(2 * WAIT);
        harness.written(session);
        harness.send(session, &sent[1].answered(reply));
        harness.advance(CHECK_TIMEOUT);
        assert_eq!(harness.outcome(late), Some(expected));
        only(&mut harness, session, b'C');
    }
}

#[test]
fn a_short_wait_outlasts_the_first_handshake_by_at_most_half_a_second() {
    let mut harness = Harness::new(&["a:1"]);
    let early = lock(&mut harness, MILLISECOND, true);
    harness.advance(CHECK_TIMEOUT);
    let request = lock(&mut harness, MILLISECOND, true);
    harness.advance(WAIT);
    assert_eq!(harness.outcome(early), Some(Outcome::WaitExpired));
    let session = open(&mut harness, 0, "a:1");
    let sent = only(&mut harness, session, b'W');
    harness.send(session, &sent.granted(FIRST_TOKEN + 1));
    assert!(matches!(harness.outcome(request), Some(Outcome::Granted(_))));
}

#[test]
fn releases_and_repeats_pass_the_backlog_but_new_calls_do_not() {
    let (mut harness, session) = leading();
    let (_, probe) = fill(&mut harness, session, 1);
    harness.core.submit(harness.retry("held", FIRST_TOKEN), harness.now);
    only(&mut harness, session, b'R');
    harness.acquire_with("repeat", 5, true);
    only(&mut harness, session, b'W');
    harness.send(session, &state(&probe));
    harness.acquire("later", 5);
    let acquires = harness.written(session).into_iter().filter(|one| one.opcode != b'I');
    assert_eq!(Vec::from_iter(acquires.map(|one| one.key)), ["k", "later"]);
}

/// Grants each acquire and answers each probe, in order.
fn serve(harness: &mut Harness, session: SessionId, requests: &[Request]) {
    for request in requests {
        harness.send(
            session,
            &if request.opcode == b'I' { state(request) } else { request.granted(FIRST_TOKEN + 1) },
        );
    }
}

#[track_caller]
fn assert_granted(harness: &mut Harness, calls: &[RequestId]) {
    for call in calls {
        let outcome = harness.outcome(*call);
        assert!(matches!(outcome, Some(Outcome::Granted(_))), "{outcome:?}");
    }
}

#[test]
fn a_batch_with_blocking_work_and_the_calls_beside_it_get_their_free_keys() {
    for (wait, resumable, blocked) in [(WAIT, true, 2), (WAIT, false, 2), (0, true, 2), (WAIT, true, 5)] {
        let (mut harness, session) = leading();
        let mut calls: Vec<_> = (0..4 * WINDOW).map(|_| lock(&mut harness, wait, resumable)).collect();
        for _ in 0..8 {
            calls.push(lock(&mut harness, wait, resumable));
            let sent = harness.written(session);
            // The timer task runs before the socket is read.
            harness.now += blocked * SECOND;
            harness.core.check_deadlines(harness.now);
            serve(&mut harness, session, &sent);
            harness.send(session, b"\n");
        }
        assert_granted(&mut harness, &calls);
    }
}

#[test]
fn a_request_waits_for_a_leader_that_is_still_serving_earlier_ones() {
    let (mut harness, session) = leading();
    let calls = [(); 5].map(|()| lock(&mut harness, WAIT, true));
    for request in harness.written(session) {
        harness.advance(4 * WAIT);
        serve(&mut harness, session, &[request]);
    }
    assert_granted(&mut harness, &calls);
}

#[test]
fn a_probe_does_not_end_an_acquire_that_was_written_after_it() {
    let (mut harness, session) = leading();
    let calls: Vec<_> = (0..WINDOW).map(|_| lock(&mut harness, SECOND, false)).collect();
    harness.now += SECOND - WAIT;
    let sent = harness.written(session);
    harness.advance(2 * WAIT);
    serve(&mut harness, session, &sent);
    assert_granted(&mut harness, &calls);
}

#[test]
fn lasting_saturation_refuses_only_short_waits_and_only_while_it_lasts() {
    let (mut harness, session) = leading();
    let mut refused = Vec::new();
    for round in 0..13 {
        let sent = harness.written(session);
        let [short, patient] = [SECOND, 30 * SECOND].map(|wait| lock(&mut harness, wait, true));
        refused.extend((harness.outcome(short) == Some(Outcome::Saturated)).then_some(round));
        assert_eq!(harness.outcome(patient), None);
        for _ in 0..if round < 5 { 2 * WINDOW } else { 0 } {
            lock(&mut harness, NEVER, true);
        }
        harness.now += SECOND;
        serve(&mut harness, session, &sent);
    }
    assert_eq!(refused, [7, 8, 9]);
}

#[test]
fn a_call_without_a_limit_sends_the_longest_wait_however_late() {
    let (mut harness, session) = leading();
    let (_, mut out) = (lock(&mut harness, NEVER, true), Vec::new());
    harness.core.poll_session(session, true, &mut out, harness.now + 2 * SECOND);
    assert!(out.ends_with(b"k\rw255000\n"));
}

#[test]
fn the_window_and_the_grace_grow_with_the_round_trip() {
    let mut harness = Harness::new(&["a:1"]);
    let session = harness.connect(0);
    harness.advance(7 * WAIT);
    harness.send(session, banner(&domain(FIRST_TOKEN, 1), "a:1").as_bytes());
    harness.core.poll_session(session, true, &mut Vec::new(), harness.now);
    harness.advance(7 * WAIT);
    harness.send(session, b"La:1\n");
    let calls: Vec<_> = (0..3 * WINDOW).map(|_| lock(&mut harness, WAIT, true)).collect();
    let sent = harness.written(session);
    harness.advance(8 * WAIT);
    serve(&mut harness, session, &sent);
    assert_granted(&mut harness, &calls);
}

#[test]
fn a_wait_that_ends_during_a_leader_change_goes_to_the_new_leader() {
    let (mut harness, old) = leading();
    lock(&mut harness, WAIT, true);
    let sent = only(&mut harness, old, b'W');
    harness.send(old, &sent.answered(b'V'));
    let new_call = lock(&mut harness, WAIT, true);
    let repeat = harness.core.acquire("k".into(), harness.now, 30, true, harness.now).unwrap();
    harness.advance(3 * WAIT);
    let new = open(&mut harness, 1, "b:1");
    harness.written(new).iter().for_each(|one| harness.send(new, &one.answered(b'T')));
    assert_eq!([new_call, repeat].map(|id| harness.outcome(id)), [const { Some(Outcome::Timeout) }; 2]);
}

#[test]
fn a_hopeless_queue_matches_handlers_for_timeouts() {
    let (mut harness, session) = leading();
    let request = lock(&mut harness, WAIT, true);
    let sent = only(&mut harness, session, b'W');
    harness.send(session, &sent.answered(b'F'));
    assert_eq!(harness.outcome(request), Some(Outcome::QueueFull));
    let error = TicketError::not_queued("a rush");
    assert!(matches!(error, TicketError::Timeout { .. }));
    assert_eq!((error.kind(), error.is_unavailable()), (TicketErrorKind::Timeout, false));
}

#[test]
fn the_backlog_of_a_silent_leader_ends_as_an_outage() {
    let (mut harness, session) = leading();
    fill(&mut harness, session, 0);
    let calls = [WAIT, 0].map(|wait| lock(&mut harness, wait, true));
    assert_eq!(harness.written(session), []);
    harness.advance_alive(5 * SECOND, &[session]);
    assert_eq!(calls.map(|id| harness.outcome(id)), [Some(Outcome::WaitExpired), Some(Outcome::NoSession)]);
}

#[test]
fn the_backlog_follows_a_new_leader() {
    for crash in [false, true] {
        let (mut harness, old) = leading();
        let (backlog, _) = fill(&mut harness, old, 3);
        harness.cancel(backlog[1]);
        if crash {
            harness.core.transport_lost(old, "reset", harness.now);
        }
        let new = open(&mut harness, 1, "b:1");
        assert_eq!(harness.written(new).iter().filter(|one| one.opcode == b'W').count(), 2);
    }
}

#[test]
fn cancels_neither_refuse_nor_precede_a_release() {
    let mut harness = Harness::new(&["a:1"]);
    for number in 0..RETRIES_MAX as u64 {
        harness.core.submit(Retry::cancel(!number, "k".into(), None, NEVER, 0), harness.now).unwrap();
    }
    harness.core.submit(harness.retry("held", FIRST_TOKEN), harness.now).unwrap();
    let (session, mut out) = (open(&mut harness, 0, "a:1"), Vec::new());
    harness.core.poll_session(session, true, &mut out, harness.now);
    assert_eq!(parse(&out)[0].opcode, b'R');
}

#[test]
fn timeouts_share_an_explanation_that_is_recent_and_newer_than_their_calls() {
    let (mut harness, session) = leading();
    let start = harness.now;
    for (began, ended, inspections) in [(0, 2, 1), (1, 3, 0), (3, 4, 1), (0, 9, 0), (0, 10, 1)] {
        harness.core.explain("k", start + began * WAIT, start + ended * WAIT).unwrap();
        let sent = harness.written(session);
        assert_eq!(sent.len(), inspections);
        serve(&mut harness, session, &sent);
    }
    assert_eq!((0..2000).filter_map(|key| harness.core.explain(&key.to_string(), 0, start)).count(), 1000);
}

#[test]
fn a_late_cancel_closes_the_session_only_once_the_leader_serves_nobody() {
    let (mut harness, session) = leading();
    let [_, dropped] = [(); 2].map(|()| lock(&mut harness, 60 * SECOND, true));
    let sent = harness.written(session);
    harness.cancel(dropped);
    only(&mut harness, session, b'C');
    harness.advance(3 * SECOND - WAIT);
    harness.send(session, &sent[0].granted(FIRST_TOKEN + 1));
    harness.advance(2 * WAIT);
    assert!(!harness.is_closed(session));
    harness.advance(SECOND);
    assert!(harness.is_closed(session));
}

#[test]
fn a_delayed_call_claims_no_position_before_those_that_were_written_at_once() {
    for earlier_have_times in [true, false] {
        let (mut harness, session) = leading();
        for _ in 0..WINDOW {
            lock(&mut harness, 60 * SECOND, earlier_have_times);
        }
        let began = harness.now;
        // A backlog is delayed like this while its session is in doubt.
        let last = lock(&mut harness, 60 * SECOND, true);
        harness.core.dispatcher.acquires.requests.get_mut(&last).unwrap().delayed = true;
        harness.advance(MILLISECOND);
        let probe = harness.written(session).into_iter().find(|one| one.opcode == b'I').unwrap();
        harness.advance(MILLISECOND);
        harness.send(session, &state(&probe));
        let mut out = Vec::new();
        harness.core.poll_session(session, true, &mut out, harness.now);
        let skipped = if out[0] == b'I' { 27 } else { 0 };
        assert_eq!(out[skipped], b'W');
        let time_at = |at: usize| 1000 * u64::from_be_bytes(out[skipped + at..][..8].try_into().unwrap());
        // The leader orders a session's calls by their starts. Behind a request without one, a call must look new.
        let stated_now = if earlier_have_times { harness.now } else { began };
        assert_eq!([time_at(15), time_at(23)], [began, stated_now]);
    }
}
