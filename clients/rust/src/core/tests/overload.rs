//! What a rush costs, and who goes first.

use super::super::checks::CHECK_TIMEOUT;
use super::super::requests::{Outcome, Retry};
use super::super::retries::RETRIES_MAX;
use super::super::types::{RequestId, SessionId};
use super::super::window::WINDOW;
use super::checks::{lock, only, state};
use super::harness::{FIRST_TOKEN, Harness, Request, banner, domain, parse};
use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND};

const WAIT: Nanos = 100 * MILLISECOND;

fn open(harness: &mut Harness, number: usize, node: &str) -> SessionId {
    let banner = banner(&domain(FIRST_TOKEN, 1), node).replace("+x", "+x+w+r+i+m");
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
fn a_late_reply_is_an_outage_only_if_the_leader_serves_nobody() {
    for (reply, expected) in [(b'T', Outcome::Overloaded), (b'B', Outcome::WaitExpired)] {
        let (mut harness, session) = leading();
        let [_, late] = [(); 2].map(|()| lock(&mut harness, WAIT, true));
        let sent = harness.written(session);
        harness.advance(2 * WAIT);
        harness.send(session, &sent[0].answered(reply));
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

#[test]
fn a_slow_backlog_refuses_only_impatient_calls_and_only_while_it_lasts() {
    let (mut harness, session) = leading();
    let (_, probe) = fill(&mut harness, session, WINDOW);
    harness.advance(3 * WAIT);
    harness.send(session, &state(&probe));
    let sent = harness.written(session);
    let calls = [SECOND, 2 * SECOND, 0].map(|wait| lock(&mut harness, wait, true));
    assert_eq!(calls.map(|id| harness.outcome(id)), [Some(Outcome::Overloaded), None, None]);
    harness.send(session, &sent.last().unwrap().granted(FIRST_TOKEN + 1));
    harness.written(session);
    lock(&mut harness, WAIT, true);
    only(&mut harness, session, b'W');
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
fn timeouts_share_their_explanations() {
    let (mut harness, session) = leading();
    for _ in 0..4 {
        let joined = [(); 2].map(|()| harness.core.explain("k", harness.now).unwrap());
        let sent = only(&mut harness, session, b'I');
        harness.send(session, &state(&sent));
        assert!(joined.iter().all(|one| one.answer.get().is_some()));
    }
    assert!(harness.core.explain("k", harness.now).unwrap().answer.get().is_some());
    let explained = (0..100).filter_map(|key| harness.core.explain(&key.to_string(), harness.now)).count();
    assert_eq!((explained, harness.written(session).len()), (60, 60));
    harness.advance(SECOND);
    harness.core.explain("k", harness.now);
    only(&mut harness, session, b'I');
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
