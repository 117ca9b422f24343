//! Try-acquires wait while the leadership changes hands, and only then.

use super::super::requests::Outcome;
use super::harness::{FIRST_TOKEN, Harness, banner, domain};
use crate::clock::MILLISECOND;
use crate::core::types::{CloseKind, CloseReason, SessionId};

const NODES: [&str; 3] = ["a:1", "a:2", "a:3"];

/// The first node leads.
fn cluster() -> (Harness, [SessionId; 3]) {
    let mut harness = Harness::new(&NODES);
    let sessions = [0, 1, 2].map(|at| harness.open(at, &banner(&domain(FIRST_TOKEN, 1), NODES[at]), "La:1\n"));
    (harness, sessions)
}

fn step_down(harness: &mut Harness, session: SessionId) {
    let request = harness.acquire("k", 0);
    let reply = harness.written(session)[0].answered(b'V');
    harness.send(session, &reply);
    assert_eq!(harness.outcome(request), Some(Outcome::NotLeading));
}

fn fail_dial(harness: &mut Harness, at: usize) {
    let id = harness.core.pool.connections[at].id;
    harness.core.disconnected(id, Some(CloseReason::new(CloseKind::Io, "refused")), harness.now);
}

#[test]
fn a_try_waits_for_the_next_leader_for_one_second() {
    for elected in [true, false] {
        let (mut harness, [old, new, _]) = cluster();
        step_down(&mut harness, old);
        let request = harness.acquire("k", 0);
        harness.advance(950 * MILLISECOND);
        assert_eq!(harness.outcome(request), None);
        if elected {
            harness.send(new, b"La:2\n");
            assert_eq!(harness.written(new).len(), 1);
        }
        harness.advance(50 * MILLISECOND);
        assert_eq!(harness.outcome(request), (!elected).then_some(Outcome::NoSession));
    }
}

#[test]
fn a_try_waits_for_a_session_to_the_successor_that_the_leader_names() {
    let (mut harness, [old, new, _]) = cluster();
    harness.core.transport_lost(new, "restarting", harness.now);
    fail_dial(&mut harness, 1);
    harness.send(old, b"La:2\n");
    let request = harness.acquire("k", 0);
    assert_eq!(harness.outcome(request), None);
    let new = harness.open(1, &banner(&domain(FIRST_TOKEN, 1), "a:2"), "La:2\n");
    assert_eq!(harness.written(new).len(), 1);
}

#[test]
fn a_handover_ends_as_soon_as_no_majority_can_exist() {
    let (mut harness, [old, second, third]) = cluster();
    for (at, session) in [(1, second), (2, third)] {
        harness.core.transport_lost(session, "killed", harness.now);
        fail_dial(&mut harness, at);
    }
    harness.advance(50 * MILLISECOND);
    step_down(&mut harness, old);
    let request = harness.acquire("k", 0);
    fail_dial(&mut harness, 1);
    assert_eq!(harness.outcome(request), None, "only a dial during the handover counts");
    fail_dial(&mut harness, 2);
    assert_eq!(harness.outcome(request), Some(Outcome::NoSession));
}
