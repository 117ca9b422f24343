//! Retries and deadlines of releases, extensions and cancels.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::super::requests::{Operation, RETRY_TIMEOUT, Retry};
use super::super::retries::RETRIES_MAX;
use super::super::types::Response;
use super::harness::{FIRST_TOKEN, Harness, banner, domain};
use crate::clock::{MILLISECOND, SECOND};

const TOKEN: u64 = FIRST_TOKEN + 1;

fn run(harness: &mut Harness, mut retry: Retry) -> oneshot::Receiver<Response> {
    let (reply, answer) = oneshot::channel();
    retry.reply = Some(reply);
    assert!(harness.core.submit(retry, harness.now).is_some());
    answer
}

fn extension(harness: &Harness, lease: u16) -> Retry {
    let mut retry = harness.retry("k", TOKEN);
    retry.operation = Operation::Extend(lease);
    retry
}

#[test]
fn a_release_is_resent_every_1500_ms_for_five_seconds() {
    let (mut harness, session) = Harness::leading();
    let retry = harness.retry("k", TOKEN);
    let mut answer = run(&mut harness, retry);
    for _ in 0..3 {
        assert_eq!(harness.written(session).len(), 1);
        harness.advance_alive(1_450 * MILLISECOND, &[session]);
        assert_eq!(harness.written(session).len(), 0);
        harness.advance_alive(100 * MILLISECOND, &[session]);
    }
    assert_eq!(harness.written(session).len(), 1);
    harness.advance_alive(SECOND, &[session]);
    assert_eq!(answer.try_recv(), Ok(Response::Missing));
    // Each of the four attempts may still get one reply.
    let late = super::harness::Request { opcode: b'R', wait: 0, lease: 0, number: TOKEN, key: "k".into() };
    for opcode in *b"RNNN" {
        harness.send(session, &late.answered(opcode));
        assert!(!harness.is_closed(session));
    }
    harness.assert_clean();
    harness.send(session, &late.answered(b'N'));
    assert!(harness.is_closed(session));
}

#[test]
fn a_release_moves_to_another_session_when_its_session_closes() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let name = domain(FIRST_TOKEN, 1);
    let first = harness.open(0, &banner(&name, "a:1"), "La:1\n");
    let retry = harness.retry("k", TOKEN);
    let mut answer = run(&mut harness, retry);
    assert_eq!(harness.written(first).len(), 1);
    harness.send(first, b"Ma:2\n");
    let second = harness.open(1, &banner(&name, "a:2"), "La:2\n");
    let release = harness.written(second).remove(0);
    assert_eq!((release.opcode, release.number), (b'R', TOKEN));
    harness.send(second, &release.answered(b'N'));
    assert_eq!(answer.try_recv(), Ok(Response::NotHeld));
}

#[test]
fn requests_at_a_silent_leader_are_repeated_as_soon_as_another_is_known() {
    for old_leader_answers_first in [false, true] {
        let mut harness = Harness::new(&["a:1", "a:2"]);
        let name = domain(FIRST_TOKEN, 1);
        let old = harness.open(0, &banner(&name, "a:1"), "La:1\n");
        let new = harness.open(1, &banner(&name, "a:2"), "La:1\n");
        let dropped = harness.acquire("waiting", 60);
        harness.written(old);
        let (extend, release) = (extension(&harness, 2), harness.retry("other", TOKEN + 1));
        let (mut extended, mut released) = (run(&mut harness, extend), run(&mut harness, release));
        harness.cancel(dropped);
        let sent = harness.written(old);
        assert_eq!(sent.iter().map(|one| one.opcode).collect::<Vec<_>>(), *b"XRC");

        harness.advance(SECOND);
        harness.send(new, b"La:2\n");
        assert_eq!(harness.written(new), sent);
        // Neither a repeated hint nor the timeout of the first attempts sends them again.
        harness.send(new, b"La:2\n");
        harness.advance(if old_leader_answers_first { 0 } else { 600 * MILLISECOND });
        assert_eq!(harness.written(new), []);

        let order = if old_leader_answers_first { [old, new] } else { [new, old] };
        for (session, replies) in order.into_iter().zip([b"XRR", b"XNN"]) {
            sent.iter().zip(replies).for_each(|(one, reply)| harness.send(session, &one.answered(*reply)));
            assert!(!harness.is_closed(session));
        }
        assert_eq!((extended.try_recv(), released.try_recv()), (Ok(Response::Extended), Ok(Response::Released)));
        harness.assert_clean();
    }
}

#[test]
fn upkeep_reaches_a_new_leader_although_every_session_stays_in_doubt() {
    let name = domain(FIRST_TOKEN, 1);
    for first_line in ["\n", "La:1\n"] {
        let mut harness = Harness::new(&["a:1", "a:2"]);
        let old = harness.open(0, &banner(&name, "a:1"), first_line);
        let new = harness.open(1, &banner(&name, "a:2"), first_line);
        // The process runs only every 4.5 s, so all that it reads may be old.
        harness.now += 4_500 * MILLISECOND;
        let retry = extension(&harness, 30);
        run(&mut harness, retry);
        assert_eq!(harness.written(old).len(), usize::from(first_line != "\n"));
        harness.send(new, b"La:2\n");
        assert!(!harness.core.pool.is_ready());
        assert_eq!(harness.written(new).iter().map(|frame| frame.opcode).collect::<Vec<_>>(), [b'X']);
    }
}

#[test]
fn a_reply_that_waited_in_the_socket_during_one_freeze_still_counts() {
    for (freezes, expected) in [(1, Response::Extended), (2, Response::Missing)] {
        let (mut harness, session) = Harness::leading();
        let ticket = Some(harness.ticket("k", TOKEN, &domain(FIRST_TOKEN, 1)));
        let retry = Retry { ticket, ..extension(&harness, 30) };
        let mut answer = run(&mut harness, retry);
        let sent = harness.written(session).remove(0);
        for _ in 0..freezes {
            harness.now += 7 * SECOND;
            harness.core.check_deadlines(harness.now);
        }
        harness.send(session, &sent.answered(b'X'));
        assert_eq!(answer.try_recv(), Ok(expected));
    }
}

#[test]
fn a_freeze_also_excuses_the_release_that_falls_due_at_its_end() {
    let (mut harness, session) = Harness::leading();
    let answers = [(TOKEN, 1), (TOKEN + 1, 5)].map(|(token, work)| {
        let ticket = Some(harness.ticket("k", token, &domain(FIRST_TOKEN, 1)));
        let retry = Retry { ticket, ..harness.retry("k", token) };
        let answer = run(&mut harness, retry);
        harness.now += work * SECOND;
        answer
    });
    harness.core.check_deadlines(harness.now);
    harness.written(session).iter().for_each(|sent| harness.send(session, &sent.answered(b'R')));
    assert!(answers.into_iter().all(|mut answer| answer.try_recv() == Ok(Response::Released)));
}

#[test]
fn closing_gives_a_leader_half_a_second_to_release() {
    for releases in [true, false] {
        let (mut harness, session) = Harness::leading();
        let lease = harness.ticket("k", TOKEN, &domain(FIRST_TOKEN, 1));
        lease.inner().leads = true;
        assert!(harness.core.add_lease(&lease));
        harness.core.close(harness.now);
        harness.advance(450 * MILLISECOND);
        assert!(!harness.is_closed(session));
        if releases {
            harness.core.release_in_background(&lease, "k".into(), harness.now);
        }
        harness.advance(50 * MILLISECOND);
        assert_eq!(harness.written(session).len(), usize::from(releases));
        assert_eq!(harness.is_closed(session), !releases);
    }
}

#[test]
fn identical_releases_share_one_frame_and_one_reply() {
    let (mut harness, session) = Harness::leading();
    let mut answers: Vec<_> = (0..3)
        .map(|_| {
            let retry = harness.retry("k", TOKEN);
            run(&mut harness, retry)
        })
        .collect();
    let sent = harness.written(session);
    assert_eq!(sent.len(), 1);
    harness.send(session, &sent[0].answered(b'R'));
    for answer in &mut answers {
        assert_eq!(answer.try_recv(), Ok(Response::Released));
    }
    harness.assert_clean();
}

#[test]
fn a_cancel_is_sent_even_when_the_retry_table_is_full() {
    let (mut harness, session) = Harness::leading();
    let request = harness.acquire("k", 60);
    let frame = harness.written(session).remove(0);
    for token in 0..RETRIES_MAX as u64 {
        let retry = harness.retry("other", token + 1);
        assert!(harness.core.submit(retry, harness.now).is_some());
    }
    let retry = harness.retry("other", 0);
    assert!(harness.core.submit(retry, harness.now).is_none());
    harness.cancel(request);
    let sent = harness.written(session);
    let cancel = sent.iter().find(|one| one.opcode == b'C').expect("a cancel");
    assert_eq!((cancel.number, sent.len()), (frame.number, RETRIES_MAX + 1));
    harness.send(session, &cancel.answered(b'R'));
    assert!(!harness.is_closed(session));
}

#[test]
fn an_extension_counts_from_the_earliest_unanswered_attempt() {
    let (mut harness, session) = Harness::leading();
    let ticket = harness.ticket("k", TOKEN, &domain(FIRST_TOKEN, 1));
    let began = harness.now;
    let mut retry = extension(&harness, 40);
    retry.ticket = Some(ticket.clone());
    let mut answer = run(&mut harness, retry);
    assert_eq!(harness.written(session).len(), 1);
    harness.advance_alive(1_600 * MILLISECOND, &[session]);
    // The first attempt timed out, but the next reply may still belong to it.
    let second = harness.written(session).remove(0);
    assert_eq!(second.lease, 40);
    harness.send(session, &second.answered(b'X'));
    assert_eq!(answer.try_recv(), Ok(Response::Extended));
    assert_eq!(ticket.inner().expiry, began + 40 * SECOND / 1000 * 998);
    // The second reply adds no time.
    harness.send(session, &second.answered(b'X'));
    assert!(!harness.is_closed(session));
    assert_eq!(ticket.inner().expiry, began + 40 * SECOND / 1000 * 998);
    harness.send(session, &second.answered(b'X'));
    assert!(harness.is_closed(session));
}

#[test]
fn an_extension_never_shortens_and_never_revives() {
    let (mut harness, session) = Harness::leading();
    let ticket = harness.ticket("k", TOKEN, &domain(FIRST_TOKEN, 1));
    let end = ticket.inner().expiry;
    let mut retry = extension(&harness, 1);
    retry.ticket = Some(ticket.clone());
    run(&mut harness, retry);
    let sent = harness.written(session).remove(0);
    harness.send(session, &sent.answered(b'X'));
    assert!(ticket.inner().expiry >= end);

    let mut retry = extension(&harness, 250);
    retry.ticket = Some(ticket.clone());
    let mut answer = run(&mut harness, retry);
    let sent = harness.written(session).remove(0);
    let end = ticket.inner().expiry;
    harness.now = end;
    harness.send(session, &sent.answered(b'X'));
    assert_eq!(answer.try_recv(), Ok(Response::Extended));
    assert!(ticket.inner().is_lost(harness.now));
    assert_eq!(ticket.inner().expiry, end);
}

#[test]
fn not_held_marks_a_ticket_lost_without_a_waiting_caller() {
    let (mut harness, session) = Harness::leading();
    for task in [Operation::Extend(30), Operation::Release] {
        let ticket = harness.ticket("k", TOKEN, &domain(FIRST_TOKEN, 1));
        let mut retry = harness.retry("k", TOKEN);
        retry.operation = task;
        retry.ticket = Some(ticket.clone());
        assert!(harness.core.submit(retry, harness.now).is_some());
        let sent = harness.written(session).remove(0);
        harness.send(session, &sent.answered(b'N'));
        assert!(ticket.inner().is_lost(harness.now));
        assert_eq!(Arc::strong_count(&ticket), 1);
    }
    harness.assert_clean();
}

#[test]
fn not_held_matches_the_extension_before_the_release() {
    let (mut harness, session) = Harness::leading();
    let (retry, release) = (extension(&harness, 30), harness.retry("k", TOKEN));
    let mut extended = run(&mut harness, retry);
    let mut released = run(&mut harness, release);
    let sent = harness.written(session);
    assert_eq!(sent.iter().map(|one| one.opcode).collect::<Vec<_>>(), *b"XR");
    harness.send(session, &sent[0].answered(b'N'));
    assert_eq!(extended.try_recv(), Ok(Response::NotHeld));
    assert!(released.try_recv().is_err());
    harness.send(session, &sent[1].answered(b'N'));
    assert_eq!(released.try_recv(), Ok(Response::NotHeld));
}

#[test]
fn settled_waits_for_the_requests_that_were_pending_at_the_call() {
    let (mut harness, session) = Harness::leading();
    let release = harness.retry("k", TOKEN);
    run(&mut harness, release);
    let (good, bad) =
        (harness.core.dispatcher.retries.watch(harness.now), harness.core.dispatcher.retries.watch(harness.now));
    // Later requests are not watched.
    let later = harness.retry("later", TOKEN + 1);
    run(&mut harness, later);
    assert_eq!(harness.core.dispatcher.retries.settled(good), None);
    let sent = harness.written(session).remove(0);
    harness.send(session, &sent.answered(b'R'));
    assert_eq!(harness.core.dispatcher.retries.settled(good), Some(true));
    harness.core.dispatcher.retries.unwatch(bad);
    let unanswered = harness.core.dispatcher.retries.watch(harness.now);
    harness.advance_alive(RETRY_TIMEOUT + 100 * MILLISECOND, &[session]);
    assert_eq!(harness.core.dispatcher.retries.settled(unanswered), Some(false));
}
