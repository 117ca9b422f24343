//! Leader checks, which end a bounded wait on time and tell a held key from an outage.

use super::super::checks::CHECK_TIMEOUT;
use super::super::requests::{Claim, Outcome};
use super::super::types::{RequestId, SessionId};
use super::harness::{FIRST_TOKEN, Harness, Request};
use crate::clock::{MILLISECOND, Nanos, SECOND};

const WAIT: Nanos = 100 * MILLISECOND;

pub(super) fn lock(harness: &mut Harness, wait: Nanos, resumable: bool) -> RequestId {
    let claim = Claim { since: harness.now, deadline: harness.now + wait, resumable, .."k".into() };
    let wait_end = if wait == 0 { 0 } else { claim.deadline };
    harness.core.acquire(claim, wait_end, 30, false, harness.now).expect("room for an acquire")
}

/// Starts acquires of a whole second that are written so late that their `T` would come long after their deadline.
fn delayed_q(harness: &mut Harness, count: usize) -> Vec<RequestId> {
    let requests = (0..count).map(|_| lock(harness, SECOND, false)).collect();
    harness.now += SECOND - WAIT;
    requests
}

#[track_caller]
pub(super) fn only(harness: &mut Harness, session: SessionId, opcode: u8) -> Request {
    let mut frames = harness.written(session);
    assert!(matches!(&frames[..], [one] if one.opcode == opcode), "{frames:?}");
    frames.remove(0)
}

pub(super) fn state(check: &Request) -> Vec<u8> {
    Request { key: "k\r1\r0\r0\r".to_owned(), ..check.clone() }.answered(b'S')
}

#[test]
fn the_reply_to_the_check_decides_between_a_held_key_and_an_outage() {
    let held = Outcome::Timeout;
    for (reply, expected) in [(b'S', &held), (b'B', &held), (b'D', &held), (b'V', &Outcome::WaitExpired)] {
        let (mut harness, session) = Harness::leading();
        let request = delayed_q(&mut harness, 1)[0];
        let sent = only(&mut harness, session, b'Q');
        harness.advance(WAIT - 1);
        assert_eq!(harness.written(session), []);
        harness.advance(MILLISECOND);
        let check = only(&mut harness, session, b'I');
        assert_eq!(harness.outcome(request), None);
        harness.send(session, &if reply == b'S' { state(&check) } else { check.answered(reply) });
        assert_eq!(harness.outcome(request).as_ref(), Some(expected));
        let cancel = only(&mut harness, session, b'C');
        assert_eq!(cancel.number, sent.number);
        harness.send(session, &cancel.answered(b'R'));
        harness.assert_clean();
    }
}

#[test]
fn silence_ends_the_wait_after_half_a_second_and_a_late_reply_is_harmless() {
    let (mut harness, session) = Harness::leading();
    let request = delayed_q(&mut harness, 1)[0];
    only(&mut harness, session, b'Q');
    // The half second counts from the check, so a frozen process reports no false outage.
    harness.now += 3 * SECOND;
    harness.check_deadlines();
    let check = only(&mut harness, session, b'I');
    harness.advance(CHECK_TIMEOUT - 1);
    assert_eq!(harness.outcome(request), None);
    harness.advance(MILLISECOND);
    assert_eq!(harness.outcome(request), Some(Outcome::Lost));
    only(&mut harness, session, b'C');
    harness.send(session, &state(&check));
    assert!(!harness.is_closed(session));
}

#[test]
fn a_whole_second_wait_gives_the_leaders_timeout_half_a_second() {
    for answered in [true, false] {
        let (mut harness, session) = Harness::leading();
        let request = lock(&mut harness, SECOND, true);
        let sent = only(&mut harness, session, b'W');
        harness.advance(SECOND + CHECK_TIMEOUT - 1);
        assert_eq!((harness.written(session), harness.outcome(request)), (vec![], None));
        if answered {
            harness.send(session, &sent.answered(b'T'));
        }
        harness.advance(MILLISECOND);
        assert_eq!(harness.outcome(request), Some(if answered { Outcome::Timeout } else { Outcome::WaitExpired }));
        assert_eq!(harness.written(session).len(), usize::from(!answered));
    }
}

#[test]
fn a_wait_that_ends_before_the_write_still_reaches_the_leader_unless_the_socket_is_full() {
    let (mut harness, session) = Harness::leading();
    let tiny = lock(&mut harness, 1, true);
    harness.advance(MILLISECOND);
    let sent = only(&mut harness, session, b'W');
    harness.send(session, &sent.granted(FIRST_TOKEN + 1));
    assert!(matches!(harness.outcome(tiny), Some(Outcome::Granted(_))));

    let blocked = lock(&mut harness, WAIT, true);
    harness.advance(WAIT + CHECK_TIMEOUT);
    assert_eq!(harness.outcome(blocked), Some(Outcome::WaitExpired));
    assert_eq!(harness.written(session), []);
    harness.assert_clean();
}

#[test]
fn busy_is_an_outage_if_the_session_ends_during_its_check() {
    let (mut harness, session) = Harness::leading();
    let request = lock(&mut harness, 0, true);
    let sent = only(&mut harness, session, b'W');
    harness.send(session, &sent.answered(b'B'));
    only(&mut harness, session, b'I');
    harness.core.transport_lost(session, "reset", harness.now);
    assert_eq!(harness.outcome(request), Some(Outcome::BusyInOutage));
    harness.assert_clean();
}

#[test]
fn checks_share_one_inspection() {
    let (mut harness, session) = Harness::leading();
    let requests = delayed_q(&mut harness, 3);
    harness.written(session);
    harness.advance(WAIT);
    let check = only(&mut harness, session, b'I');
    harness.send(session, &state(&check));
    assert!(requests.iter().all(|id| harness.outcome(*id) == Some(Outcome::Timeout)));
}
