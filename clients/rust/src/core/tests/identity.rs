//! Which nodes and files belong to the broker's cluster, and when the broker dials the members.

use super::super::types::{CloseKind, SessionId};
use super::super::{Identity, Target};
use super::harness::{FIRST_TOKEN, Harness, banner, domain};
use crate::clock::SECOND;

const OURS: &str = "aaaaaaaaaaaa";
const THEIRS: &str = "bbbbbbbbbbbb";

/// The banner of a node of cluster `id`. The other cluster is younger.
fn banner_of(id: &str, node: &str) -> String {
    banner(&domain(FIRST_TOKEN + u64::from(id == THEIRS), 1), node).replace(' ', &format!("+u={id} "))
}

fn target(addresses: &str, id: Option<&str>, token: &str) -> Target {
    let addresses = addresses.split(' ').map(str::to_owned).collect();
    Target { addresses, cluster_id: id.map(str::to_owned), token: token.to_owned(), verified: true }
}

fn start(addresses: &str, id: Option<&str>) -> Harness {
    Harness::with(&[], |settings| settings.target = target(addresses, id, "old"))
}

fn output(harness: &mut Harness, session: SessionId) -> Vec<u8> {
    let mut out = Vec::new();
    harness.core.poll_session(session, true, &mut out, harness.now);
    out
}

/// Ends the attempt of connection `number`, as its task does. Returns whether the task goes on.
fn disconnect(harness: &mut Harness, number: usize) -> bool {
    let id = harness.core.pool.connections[number].id;
    let pause = harness.core.disconnected(id, None, harness.now);
    harness.run_effects();
    pause.is_some()
}

/// Whether the broker closes connection `number` without a response to a banner of cluster `id`.
fn refuses(harness: &mut Harness, number: usize, id: &str) -> bool {
    let session = harness.connect(number);
    harness.send(session, banner_of(id, "stranger:1").as_bytes());
    let refused = output(harness, session).is_empty() && harness.is_closed(session);
    harness.core.transport_lost(session, "the test is done", harness.now);
    disconnect(harness, number);
    refused
}

#[test]
fn a_node_of_another_cluster_gets_no_response_and_most_of_them_are_a_refusal() {
    let mut harness = start("a:1 b:1 c:1", Some(OURS));
    assert!(refuses(&mut harness, 0, THEIRS) && harness.core.pool.refusal().is_none());
    assert!(refuses(&mut harness, 1, THEIRS));
    let refusal = harness.core.pool.refusal().unwrap();
    assert_eq!(refusal.kind, CloseKind::OtherCluster);
    assert!([OURS, THEIRS, "client.toml"].iter().all(|part| refusal.detail.contains(part)), "{refusal:?}");
    harness.open(2, &banner(&domain(FIRST_TOKEN, 1), "c:1"), "Lc:1\n");
    assert!(harness.core.pool.is_ready(), "a node without an ID is not foreign");
}

#[test]
fn the_first_successful_handshake_settles_the_id() {
    let mut harness = start("a:1 b:1 c:1", None);
    harness.open(2, &banner_of(THEIRS, "c:1"), "Eauth_failed\n");
    let slow = harness.connect(1);
    harness.send(slow, banner_of(THEIRS, "b:1").as_bytes());
    let ours = harness.open(0, &banner_of(OURS, "a:1"), "La:1\n");
    harness.send(slow, b"Lb:1\n");
    assert!(harness.is_closed(slow) && !harness.is_closed(ours));
    assert!(harness.core.pool.last_problems().contains("restart the program"));
}

#[test]
fn a_changed_file_is_judged_by_its_id_and_else_by_its_addresses() {
    for (expected, addresses, id, accepted) in [
        (Some(OURS), "x:1", Some(OURS), true),
        (Some(OURS), "B:1 a:1", Some(THEIRS), true),
        (Some(OURS), "a:1", Some(THEIRS), false),
        (Some(OURS), "a:1 b:1 x:1", Some(THEIRS), false),
        (Some(OURS), "a:1 x:1", None, true),
        (Some(OURS), "x:1", None, false),
        (None, "b:1", Some(THEIRS), true),
        (None, "x:1", Some(THEIRS), false),
    ] {
        let before = target("a:1 b:1", expected, "");
        let problem = Identity::new(&before).target_problem(&before, &target(addresses, id, "").addresses, id);
        assert_eq!(problem.is_none(), accepted, "{expected:?} {addresses} {id:?}");
    }
}

#[test]
fn a_rebuild_in_place_closes_the_old_sessions_and_forgets_the_members() {
    let mut harness = start("a:1 b:1", Some(OURS));
    let old = harness.open(0, &banner_of(OURS, "a:1"), "La:1\nOa:1 x:1\n");
    harness.core.reconfigure(target("a:1 b:1", Some(THEIRS), "old"), harness.now);
    harness.advance(4 * SECOND);
    assert!(harness.is_closed(old) && refuses(&mut harness, 1, OURS) && !refuses(&mut harness, 1, THEIRS));
    assert_eq!(harness.dialled, ["a:1", "b:1"]);
}

#[test]
fn a_new_token_without_an_id_admits_one_other_cluster_once_no_session_is_open() {
    let mut harness = start("a:1 b:1", None);
    let old = harness.open(0, &banner_of(OURS, "a:1"), "La:1\n");
    let early = harness.connect(1);
    harness.core.reconfigure(target("a:1 b:1", None, "new"), harness.now);
    harness.send(early, (banner_of(OURS, "b:1") + "\n").as_bytes());
    harness.core.transport_lost(early, "the node stopped", harness.now);
    assert!(refuses(&mut harness, 1, THEIRS), "a session is open");
    harness.core.transport_lost(old, "the node stopped", harness.now);
    let new = harness.open(1, &banner_of(THEIRS, "b:1"), "Lb:1\n");
    assert!(harness.core.pool.is_ready());
    harness.core.transport_lost(new, "the node stopped", harness.now);
    assert!(refuses(&mut harness, 0, OURS));
}

#[test]
fn only_a_node_with_an_id_is_asked_for_the_members() {
    let mut harness = start("a:1 b:1", None);
    let new = harness.open(0, &banner_of(OURS, "a:1"), "La:1\n");
    let old = harness.open(1, &banner(&domain(FIRST_TOKEN, 1), "b:1"), "La:1\n");
    assert!(output(&mut harness, new).starts_with(b"Htest\nF\nO\n"));
    assert!(!output(&mut harness, old).starts_with(b"Htest\nF\nO\n"));
}

#[test]
fn an_invalid_id_or_list_of_members_is_a_protocol_error() {
    let members = |count| format!("\nO{}\n", vec!["a:1"; count].join(" "));
    let good = banner_of(OURS, "a:1");
    for (input, valid) in [
        (good.clone() + &members(15), true),
        (good.clone() + &members(16), false),
        (good.clone() + &members(0), false),
        (good.clone() + "\nOa:1  b:1\n", false),
        (good.clone() + "\nOa\n", false),
        (banner_of("AAAAAAAAAAAA", "a:1"), false),
        (banner_of(&format!("{OURS}+u={OURS}"), "a:1"), false),
    ] {
        let mut harness = start("a:1 b:1", None);
        let session = harness.connect(0);
        harness.send(session, input.as_bytes());
        let error = harness.core.pool.connections[0].last_error.as_ref().map(|error| error.kind);
        assert_eq!(error, (!valid).then_some(CloseKind::Protocol), "{input:?}");
    }
}

#[test]
fn the_leaders_members_are_dialled_only_after_a_failed_search_and_until_there_is_a_leader() {
    let members: Vec<String> = (0..13).map(|number| format!("m{number}:1")).collect();
    let mut harness = start("a:1 b:1", Some(OURS));
    let list = format!("La:1\nOa:1 b:1 {}\n", members.join(" "));
    let leader = harness.open(0, &banner_of(OURS, "a:1"), &list);
    let follower = harness.open(1, &banner_of(OURS, "b:1"), "La:1\nOoutdated:1\n");
    harness.advance_alive(5 * SECOND, &[leader, follower]);
    harness.core.transport_lost(leader, "the node crashed", harness.now);
    disconnect(&mut harness, 0);
    harness.advance_alive(2 * SECOND, &[follower]);
    assert_eq!(harness.dialled.len(), 2, "the search has not ended");
    harness.advance_alive(2 * SECOND, &[follower]);
    assert_eq!(harness.dialled[2..], members);
    assert!((0..10).all(|_| disconnect(&mut harness, 2)));
    // The cluster has recovered, so only the ID shows that this member belongs to it.
    harness.core.pool.settings.target.verified = false;
    let recovered = banner(&domain(FIRST_TOKEN + 9, 2), "m1:1").replace(' ', &format!("+u={OURS} "));
    harness.open(3, &recovered, "Lm1:1\n");
    assert!(harness.core.pool.is_ready() && !disconnect(&mut harness, 2));
}

#[test]
fn reused_addresses_are_no_refusal_while_the_broker_knows_members() {
    let mut harness = start("a:1 b:1 c:1", Some(OURS));
    let leader = harness.open(0, &banner_of(OURS, "a:1"), "La:1\nOx:1\n");
    harness.core.transport_lost(leader, "the node crashed", harness.now);
    disconnect(&mut harness, 0);
    assert!((0..3).all(|number| refuses(&mut harness, number, THEIRS)));
    harness.advance(4 * SECOND);
    assert_eq!(harness.core.pool.refusal(), None);
    assert_eq!(harness.dialled[3..], ["x:1"]);
}

#[test]
fn members_that_tls_does_not_verify_are_known_but_not_dialled() {
    let mut harness = Harness::new(&["a:1", "b:1"]);
    let leader = harness.open(0, &banner_of(OURS, "a:1"), "La:1\nOa:1 x:1 127.0.0.1:1\n");
    harness.core.transport_lost(leader, "the node crashed", harness.now);
    harness.advance(4 * SECOND);
    assert_eq!(harness.dialled, ["a:1", "b:1"]);
    let pool = &harness.core.pool;
    assert_eq!(pool.identity.target_problem(&pool.settings.target, &["x:1".to_owned()], None), None);
}
