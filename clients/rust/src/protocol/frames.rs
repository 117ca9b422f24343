//! Opcodes and request encoders.
//!
//! A frame is an opcode, a fixed-size big-endian header, and text up to a newline. The header may contain newline
//! bytes. Callers must validate keys with `fields::key_problem`.

use super::fields::OWNER_TOP_BIT;

/// Client to server: acquire. The reply is `GRANTED`, or `NOT_LEADING` from a follower.
pub(crate) const Q: u8 = b'Q';
/// Acquire a key, key set, permit or shared lock, with a queue position.
pub(crate) const W: u8 = b'W';
pub(crate) const RELEASE: u8 = b'R';
pub(crate) const CANCEL: u8 = b'C';
pub(crate) const EXTEND: u8 = b'X';
/// Inspect or watch a key.
pub(crate) const INSPECT: u8 = b'I';
/// The version that makes `INSPECT` answer without waiting for a change.
pub(crate) const AT_ONCE: u64 = u64::MAX;
/// Describes the client to operators.
pub(crate) const HELLO: u8 = b'H';
/// Asks for `QUEUE_FULL` where it applies, instead of `TIMEOUT`.
pub(crate) const READS_QUEUE_FULL: &[u8] = b"F\n";
/// Asks for `MEMBERS`, now and after each change.
pub(crate) const READS_MEMBERS: &[u8] = b"O\n";
/// Asks for `EXPLANATION`.
pub(crate) const READS_EXPLANATIONS: &[u8] = b"Z\n";

/// Server to client.
pub(crate) const GRANTED: u8 = b'G';
pub(crate) const PERMIT: u8 = b'P';
/// Replaces `PERMIT` for a weight above 1.
pub(crate) const PERMITS: u8 = b'Y';
pub(crate) const CONFLICT: u8 = b'K';
/// Replaces `CONFLICT` for a `W` with options, and names the limit in use.
pub(crate) const CONFLICT_LIMIT: u8 = b'J';
pub(crate) const UNSUPPORTED: u8 = b'U';
pub(crate) const DENIED: u8 = b'D';
pub(crate) const TIMEOUT: u8 = b'T';
pub(crate) const BUSY: u8 = b'B';
/// The key's queue cannot reach the request within its wait.
pub(crate) const QUEUE_FULL: u8 = b'F';
pub(crate) const NOT_LEADING: u8 = b'V';
pub(crate) const RELEASED: u8 = b'R';
pub(crate) const NOT_HELD: u8 = b'N';
pub(crate) const EXTENDED: u8 = b'X';
pub(crate) const STATE: u8 = b'S';
/// Describes the next reply with the same id.
pub(crate) const EXPLANATION: u8 = b'Z';
pub(crate) const LEADER: u8 = b'L';
pub(crate) const MOVED: u8 = b'M';
pub(crate) const MEMBERS: u8 = b'O';
pub(crate) const ERROR: u8 = b'E';

/// Terminates text. On its own it is a keep-alive, in either direction.
pub(crate) const NEWLINE: u8 = b'\n';

pub(crate) const AUTH_FAILED: &str = "auth_failed";
pub(crate) const NO_LEADER: &str = "no_leader";
pub(crate) const SHUTTING_DOWN: &str = "shutting_down";
/// Every reason that a server gives in `E`.
pub(crate) const ERROR_REASONS: [&str; 9] = [
    AUTH_FAILED,
    "auth_timeout",
    "bad_frame",
    "bad_key",
    NO_LEADER,
    "not_active",
    SHUTTING_DOWN,
    "slow_consumer",
    "too_many_sessions",
];

fn text(out: &mut Vec<u8>, text: &[u8]) {
    debug_assert!(!text.contains(&NEWLINE), "a newline would smuggle in a second frame");
    out.extend_from_slice(text);
    out.push(NEWLINE);
}

/// `Q`. Wait and lease in whole seconds.
pub(crate) fn encode_q(out: &mut Vec<u8>, wait: u16, lease: u16, owner: u64, key: &[u8]) {
    out.push(Q);
    out.extend_from_slice(&wait.to_be_bytes());
    out.extend_from_slice(&lease.to_be_bytes());
    out.extend_from_slice(&owner.to_be_bytes());
    text(out, key);
}

/// `W`. `times_us` holds the client's clock at the start of the call and now. Spaces separate the `keys`,
/// which may come from [`with_options`].
pub(crate) fn encode_w(
    out: &mut Vec<u8>,
    wait: u16,
    lease: u16,
    owner: u64,
    limit: u16,
    times_us: [u64; 2],
    keys: &[u8],
) {
    out.push(W);
    out.extend_from_slice(&wait.to_be_bytes());
    out.extend_from_slice(&lease.to_be_bytes());
    out.extend_from_slice(&owner.to_be_bytes());
    out.extend_from_slice(&limit.to_be_bytes());
    out.extend_from_slice(times_us.map(u64::to_be_bytes).as_flattened());
    text(out, keys);
}

/// The text of a `W` with options. `holds` are the fencing tokens that the caller keeps.
pub(crate) fn with_options(
    keys: &str,
    wait_ms: Option<u64>,
    other_limits: bool,
    holds: &[u64],
    weight: u16,
    pool: bool,
    note: &str,
) -> String {
    let note = (!note.is_empty()).then(|| format!("n{note}"));
    let weight = (weight > 1).then(|| format!("c{weight}"));
    let pool = pool.then(|| "p".to_owned());
    let flags = [wait_ms.map(|wait| format!("w{wait}")), other_limits.then(|| "o".to_owned())];
    let words = flags.into_iter().flatten().chain(holds.iter().map(|token| format!("h{token}")));
    format!("{keys}\r{}", words.chain(weight).chain(pool).chain(note).collect::<Vec<_>>().join(" "))
}

/// `I`: the reply comes when the holders differ from `version`. A `token` other than 0 lists only that holder.
pub(crate) fn encode_inspect(out: &mut Vec<u8>, id: u64, version: u64, token: u64, key: &[u8]) {
    out.push(INSPECT);
    out.extend_from_slice([id, version, token].map(u64::to_be_bytes).as_flattened());
    text(out, key);
}

/// `R`: release, only while `token` still holds the key.
pub(crate) fn encode_release(out: &mut Vec<u8>, token: u64, key: &[u8]) {
    out.push(RELEASE);
    out.extend_from_slice(&token.to_be_bytes());
    text(out, key);
}

/// `C`: dequeue the request of this owner, or release its grant.
pub(crate) fn encode_cancel(out: &mut Vec<u8>, owner: u64, key: &[u8]) {
    debug_assert!(owner & OWNER_TOP_BIT != 0, "an owner that cannot be cancelled");
    out.push(CANCEL);
    out.extend_from_slice(&owner.to_be_bytes());
    text(out, key);
}

/// `X`. The lease is 1 to 250 seconds, or the session ends.
pub(crate) fn encode_extend(out: &mut Vec<u8>, token: u64, lease: u16, key: &[u8]) {
    out.push(EXTEND);
    out.extend_from_slice(&token.to_be_bytes());
    out.extend_from_slice(&lease.to_be_bytes());
    text(out, key);
}

/// `H`. `payload` comes from `fields::hello_text`.
pub(crate) fn encode_hello(out: &mut Vec<u8>, payload: &[u8]) {
    out.push(HELLO);
    text(out, payload);
}
