//! The pool: handshakes, deadlines, leader tracking, domains and refusals.

use super::super::Next;
use super::super::requests::Outcome;
use super::harness::{FIRST_TOKEN, Harness, banner, domain};
use crate::clock::{MILLISECOND, SECOND};
use crate::core::types::{CloseKind, CloseReason};

#[test]
fn banner_and_first_line_have_three_seconds_each() {
    let mut harness = Harness::new(&["a:1"]);
    let session = harness.connect(0);
    harness.advance(2_900 * MILLISECOND);
    assert!(!harness.is_closed(session));
    harness.send(session, banner(&domain(FIRST_TOKEN, 1), "a:1").as_bytes());
    harness.advance(2_900 * MILLISECOND);
    assert!(!harness.is_closed(session));
    harness.advance(200 * MILLISECOND);
    assert!(harness.is_closed(session));
    let session = harness.connect(0);
    let names_tls = |harness: &Harness| harness.core.pool.last_problems().contains("expect TLS");
    assert!(names_tls(&harness), "a wait may end before the handshake does");
    harness.advance(3_100 * MILLISECOND);
    assert!(harness.is_closed(session) && names_tls(&harness));
}

#[test]
fn a_silent_session_closes_after_ten_seconds() {
    let (mut harness, session) = Harness::leading();
    let request = harness.acquire("k", 200);
    harness.written(session);
    harness.advance(9_900 * MILLISECOND);
    assert!(!harness.is_closed(session));
    harness.advance(200 * MILLISECOND);
    assert!(harness.is_closed(session));
    assert_eq!(harness.outcome(request), Some(Outcome::Lost));
}

#[test]
fn a_deposed_leader_has_two_seconds_to_reply() {
    for claims in [b"La:2\n".as_slice(), b"La:2\nLa:1\n"] {
        let mut harness = Harness::new(&["a:1", "a:2"]);
        let name = domain(FIRST_TOKEN, 1);
        let first = harness.open(0, &banner(&name, "a:1"), "La:1\n");
        let second = harness.open(1, &banner(&name, "a:2"), "La:1\n");
        let request = harness.acquire("k", 60);
        harness.written(first);
        harness.send(first, claims);
        harness.advance_alive(1_900 * MILLISECOND, &[first, second]);
        assert_eq!(harness.outcome(request), None);
        harness.advance_alive(300 * MILLISECOND, &[first, second]);
        // A node that is named leader again keeps its requests.
        let expected = if claims.len() > 5 { None } else { Some(Outcome::Lost) };
        assert_eq!(harness.outcome(request), expected);
    }
}

#[test]
fn a_new_leaders_own_claim_overrides_the_old_leader() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let name = domain(FIRST_TOKEN, 1);
    let first = harness.open(0, &banner(&name, "a:1"), "La:1\n");
    let second = harness.open(1, &banner(&name, "a:2"), "La:1\n");
    harness.send(second, b"La:2\n");
    harness.acquire("k", 5);
    assert_eq!((harness.written(first).len(), harness.written(second).len()), (0, 1));
}

#[test]
fn nodes_are_used_round_robin_while_the_leader_is_unknown() {
    let mut harness = Harness::new(&["a:1", "a:2", "a:3"]);
    let name = domain(FIRST_TOKEN, 1);
    let sessions = [1, 2, 3].map(|number| harness.open(number - 1, &banner(&name, &format!("a:{number}")), "\n"));
    for _ in 0..6 {
        harness.acquire("k", 5);
    }
    assert!(!harness.core.pool.is_ready());
    assert_eq!(sessions.map(|session| harness.written(session).len()), [2, 2, 2]);
}

#[test]
fn a_node_without_a_domain_is_unused_and_redialled_once_it_joins() {
    let mut harness = Harness::new(&["a:1"]);
    let session = harness.open(0, "TICKETING/1+x+w+r+i+m+f+c+n=a:1 0123456789abcdef0123456789abcdef\n", "\n");
    harness.acquire("k", 5);
    assert!(harness.written(session).is_empty());
    assert!(!harness.core.pool.is_ready());
    harness.send(session, b"La:1\n");
    assert!(harness.is_closed(session));
}

#[test]
fn hinted_remote_addresses_need_verified_tls_and_are_limited_to_eight() {
    for verified in [false, true] {
        let mut harness = Harness::with(&["a:1"], |settings| settings.target.verified = verified);
        let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "\n");
        harness.dialled.clear();
        for number in 1..=20 {
            harness.send(session, format!("Lb:{number}\n").as_bytes());
            harness.send(session, format!("Lb:{number}\n").as_bytes());
        }
        assert_eq!(harness.dialled.len(), if verified { 20 } else { 0 });
        assert_eq!(
            harness.core.pool.connections.iter().filter(|one| !one.configured).count(),
            if verified { 8 } else { 0 }
        );
    }
}

#[test]
fn without_tls_a_hint_is_followed_only_from_loopback_to_loopback() {
    for (source, hint, followed) in
        [("localhost:1", "127.0.0.1:2", true), ("a:1", "127.0.0.1:2", false), ("127.0.0.1:1", "a:2", false)]
    {
        let mut harness = Harness::new(&[source]);
        harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "127.0.0.1:1"), &format!("L{hint}\n"));
        assert_eq!(harness.dialled.contains(&hint.to_owned()), followed, "{source} to {hint}");
    }
}

#[test]
fn a_hinted_address_is_dropped_after_five_failures_unless_it_is_the_leader() {
    let mut harness = Harness::with(&["a:1"], |settings| settings.target.verified = true);
    let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "Lb:1\n");
    let id = harness.core.pool.connections.last().unwrap().id;
    let end = || Some(CloseReason::new(CloseKind::Io, "refused"));
    for _ in 0..9 {
        assert!(harness.core.disconnected(id, end(), harness.now).is_some());
    }
    harness.send(session, b"La:1\n");
    assert!(harness.core.disconnected(id, end(), harness.now).is_none());
    assert!(!harness.core.pool.is_wanted(id));
}

#[test]
fn the_domain_with_the_highest_first_token_that_serves_is_followed() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let (old, new) = (domain(FIRST_TOKEN, 1), domain(FIRST_TOKEN + 1, 2));
    let first = harness.open(0, &banner(&old, "a:1"), "La:1\n");
    let ticket = harness.ticket("k", FIRST_TOKEN + 1, &old);
    assert!(!harness.core.pool.domains.is_superseded(Some(&old.as_str().into())));
    // A banner alone changes nothing.
    let second = harness.open(1, &banner(&new, "a:2"), "\n");
    assert_eq!(harness.core.pool.domains.current().map(|name| name.to_string()), Some(old.clone()));
    let mut retry = harness.retry("k", FIRST_TOKEN + 1);
    retry.ticket = Some(ticket);
    harness.core.submit(retry, harness.now);
    harness.send(second, b"La:2\n");
    assert_eq!(harness.core.pool.domains.current().map(|name| name.to_string()), Some(new));
    assert!(harness.is_closed(first));
    assert!(harness.core.pool.domains.is_superseded(Some(&old.as_str().into())));
    // Its release was answered without being sent.
    assert!(harness.written(second).is_empty());
    harness.assert_clean();
    // The older domain is never followed again.
    let first = harness.open(0, &banner(&old, "a:1"), "La:1\n");
    harness.acquire("k", 5);
    assert_eq!((harness.written(first).len(), harness.written(second).len()), (0, 1));
}

#[test]
fn an_invalid_domain_closes_its_session() {
    let unix = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    let ahead = domain((unix + 61 * 86_400) << 20, 1);
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let session = harness.open(0, &banner(&ahead, "a:1"), "La:1\n");
    assert!(harness.is_closed(session));
    let problem = harness.core.pool.last_problems();
    assert!(problem.contains("allow_future_domain") && !problem.contains("form"), "{problem}");
    let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
    assert!(!harness.is_closed(session));
    let twin = harness.open(1, &banner(&domain(FIRST_TOKEN, 2), "a:2"), "La:2\n");
    assert!(harness.is_closed(twin));
    let mut harness = Harness::with(&["a:1"], |settings| settings.allow_future_domain = true);
    let session = harness.open(0, &banner(&ahead, "a:1"), "La:1\n");
    assert!(!harness.is_closed(session));
}

#[test]
fn standalone_is_never_preferred_to_a_cluster() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let cluster = domain(FIRST_TOKEN, 1);
    harness.open(0, &banner(&cluster, "a:1"), "La:1\n");
    let alone = banner(&domain(FIRST_TOKEN + 9, 2), "a:2").replace("+x", "+x+s");
    harness.open(1, &alone, "La:2\n");
    assert_eq!(harness.core.pool.domains.current().map(|name| name.to_string()), Some(cluster));
}

#[test]
fn a_restarting_standalone_node_is_redialled_to_learn_its_new_domain() {
    let name = domain(FIRST_TOKEN, 1);
    let alone = banner(&name, "a:1").replace("+x", "+x+s");
    let mut harness = Harness::new(&["a:1"]);
    let before = harness.open(0, &alone, "La:1\n");
    harness.core.transport_lost(before, "reset", harness.now);
    let starting = harness.open(1, &alone.replace(&format!("+d={name}"), ""), "\n");
    harness.acquire("k", 5);
    assert_eq!(harness.written(starting), []);
    harness.send(starting, b"La:1\n");
    assert!(harness.is_closed(starting));
}

#[test]
fn acquires_fail_immediately_when_every_address_rejects_the_token() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let waiting = harness.acquire("k", 60);
    for number in [0, 1] {
        assert_eq!(harness.outcome(waiting), None);
        let session = harness.connect(number);
        harness.send(session, banner(&domain(FIRST_TOKEN, 1), "a:1").as_bytes());
        harness.send(session, b"Eauth_failed\n");
        let id = harness.core.pool.connections[number].id;
        harness.core.disconnected(id, None, harness.now);
    }
    assert!(matches!(harness.outcome(waiting), Some(Outcome::Refused(CloseReason { kind: CloseKind::Auth, .. }))));
    assert!(harness.core.pool.refused_token().is_some());
    let at_once = harness.acquire("k", 60);
    assert!(matches!(harness.outcome(at_once), Some(Outcome::Refused(_))));
    // One successful handshake clears the refusal.
    let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
    harness.acquire("k", 60);
    assert_eq!(harness.written(session).len(), 1);
}

/// Fails one attempt of a connection: its node rejects the token, or else it is down.
fn fail_attempt(harness: &mut Harness, number: usize, rejects: bool) {
    if rejects {
        harness.open(number, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "Eauth_failed\n");
    }
    let id = harness.core.pool.connections[number].id;
    harness.core.disconnected(id, (!rejects).then(|| CloseReason::new(CloseKind::Io, "refused")), harness.now);
}

#[test]
fn a_node_that_is_down_does_not_hide_a_rejected_token() {
    let cases: [(&[bool], bool); 4] = [
        (&[false, true, true], true),
        (&[true, false, true], true),
        (&[false, true], true),
        (&[true, false, false], false),
    ];
    for (rejections, refused) in cases {
        let mut harness = Harness::new(&["a:1", "a:2", "a:3"][..rejections.len()]);
        let waiting = harness.acquire("k", 60);
        for (number, rejects) in rejections.iter().enumerate() {
            assert_eq!(harness.outcome(waiting), None);
            fail_attempt(&mut harness, number, *rejects);
        }
        let auth = matches!(harness.outcome(waiting), Some(Outcome::Refused(why)) if why.kind == CloseKind::Auth);
        assert_eq!(auth, refused, "{rejections:?}");
    }
}

#[test]
fn a_silent_node_does_not_delay_a_rejection() {
    let mut harness = Harness::new(&["a:1", "a:2", "a:3"]);
    let attempt = harness.acquire("k", 0);
    (1..3).for_each(|number| fail_attempt(&mut harness, number, true));
    assert!(matches!(harness.outcome(attempt), Some(Outcome::Refused(why)) if why.kind == CloseKind::Auth));
}

#[test]
fn an_outdated_node_fails_no_call_while_a_good_one_reconnects() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
    fail_attempt(&mut harness, 1, true);
    harness.core.transport_lost(session, "reset", harness.now);
    harness.core.disconnected(harness.core.pool.connections[0].id, None, harness.now);
    let waiting = harness.acquire("k", 60);
    assert_eq!(harness.outcome(waiting), None);
}

#[test]
fn a_missing_token_is_not_called_wrong() {
    for (token, expected) in [("", "needs a client token"), ("s3cret", "wrong or was removed")] {
        let mut harness = Harness::with(&["a:1", "a:2"], |settings| settings.target.token = token.to_owned());
        (0..2).for_each(|number| fail_attempt(&mut harness, number, true));
        let detail = &harness.core.pool.refused_token().expect("a refusal").detail;
        assert!(detail.contains(expected) && detail.contains("wrong") != token.is_empty(), "{detail}");
    }
}

#[test]
fn backoff_doubles_to_a_cap_and_resets_after_a_stable_session() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let id = harness.core.pool.connections[0].id;
    let end = || Some(CloseReason::new(CloseKind::Io, "refused"));
    for whole in [100, 200, 400, 800, 1_600, 3_200, 3_200] {
        let pause = harness.core.disconnected(id, end(), harness.now).unwrap() / MILLISECOND;
        assert!((whole / 2..=whole).contains(&pause), "{pause} of {whole}");
    }
    let here = banner(&domain(FIRST_TOKEN, 1), "a:1");
    for (lasts, whole) in [(SECOND / 2, 3_200), (SECOND, 100)] {
        let session = harness.open(0, &here, "La:1\n");
        harness.now += lasts;
        harness.core.transport_lost(session, "gone", harness.now);
        let pause = harness.core.disconnected(id, None, harness.now).unwrap() / MILLISECOND;
        assert!((whole / 2..=whole).contains(&pause), "{pause} of {whole}");
    }
}

#[test]
fn a_node_that_lacks_any_feature_gets_no_response_and_fails_the_calls() {
    for feature in ["+x", "+w", "+r", "+i", "+m", "+f", "+c"] {
        let mut harness = Harness::new(&["a:1"]);
        let (request, mut out) = (harness.acquire("k", 60), Vec::new());
        for number in [0, 1] {
            let session = harness.connect(number);
            harness.send(session, banner(&domain(FIRST_TOKEN, 1), "a:1").replace(feature, "").as_bytes());
            harness.core.poll_session(session, true, &mut out, harness.now);
            harness.core.disconnected(harness.core.pool.connections[number].id, None, harness.now);
        }
        let Some(Outcome::Refused(reason)) = harness.outcome(request) else { panic!("{feature} is not needed") };
        assert!(out.is_empty() && reason.kind == CloseKind::TooOld && reason.detail.contains("2.0"), "{feature}");
    }
}

#[test]
fn runtime_shutdown_flushes_cleanup_and_the_next_runtime_reconnects() {
    let (mut harness, session) = Harness::leading();
    let sent = harness.acquire("sent", 5);
    let owner = harness.written(session)[0].number;
    let unsent = harness.acquire("unsent", 5);
    let retry = harness.retry("k", FIRST_TOKEN + 1);
    harness.core.submit(retry, harness.now);
    let task = harness.core.pool.connections[0].id;
    harness.core.task_finished(task, harness.now);
    harness.run_effects();
    let said: Vec<_> = harness.exit_frames.drain(..).map(|one| (one.opcode, one.number, one.key)).collect();
    assert_eq!(said, [(b'C', owner, "sent".to_owned()), (b'R', FIRST_TOKEN + 1, "k".to_owned())]);
    assert_eq!(harness.core.poll_session(session, true, &mut Vec::new(), harness.now), Next::Detach);
    let current = harness.core.pool.domains.current().cloned();
    harness.core.compensate(FIRST_TOKEN + 2, "late".into(), current, 30, harness.now);
    harness.run_effects();
    assert_eq!((harness.exit_frames[0].opcode, harness.exit_frames[0].number), (b'R', FIRST_TOKEN + 2));
    assert_eq!(harness.outcome(sent), Some(Outcome::Lost));
    assert_eq!(harness.outcome(unsent), Some(Outcome::Closed));
    harness.assert_clean();
    assert!(!harness.core.bound() && !harness.core.has_tasks());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    harness.core.bind(runtime.handle().clone(), harness.now);
    let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
    harness.acquire("k", 5);
    assert_eq!(harness.written(session).len(), 1);
}

#[test]
fn a_load_balancer_is_redialled_quickly_at_first_and_backs_off_until_the_next_election() {
    let mut harness = Harness::new(&["lb:1"]);
    let follower = banner(&domain(FIRST_TOKEN, 1), "a:1");
    let id = harness.core.pool.connections[0].id;
    for redial in 0..30 {
        let session = harness.open(0, &follower, "La:2\n");
        let half = match redial {
            ..20 => 25,
            20..25 => 500,
            _ => 1_600,
        } * MILLISECOND;
        harness.advance(half - 1);
        assert!(!harness.is_closed(session), "{redial}");
        harness.advance(half + 1);
        assert!(harness.is_closed(session), "{redial}");
        assert_eq!(harness.core.disconnected(id, None, harness.now), Some(0));
    }
    let session = harness.open(0, &follower, "La:2\n");
    harness.send(session, b"La:2\n");
    harness.advance(50 * MILLISECOND);
    assert!(harness.is_closed(session));
}

#[test]
fn aliased_followers_stay_connected_while_the_leaders_connection_recovers() {
    let mut harness = Harness::new(&["alias:1", "alias:2"]);
    let name = domain(FIRST_TOKEN, 1);
    let leader = harness.open(0, &banner(&name, "a:1"), "La:1\n");
    let follower = harness.open(1, &banner(&name, "a:2"), "La:1\n");
    harness.core.transport_lost(leader, "reset", harness.now);
    harness.advance(5 * SECOND);
    assert!(!harness.is_closed(follower));
}

#[test]
fn a_new_leader_is_dialled_without_backoff_but_only_once() {
    let mut harness = Harness::new(&["a:1", "a:2"]);
    let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
    let id = harness.core.pool.connections[1].id;
    for backs_off in [false, true] {
        harness.send(session, b"La:2\n");
        assert_eq!(harness.core.pool.keep_backing_off(id), backs_off);
    }
}
