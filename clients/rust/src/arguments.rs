//! Validates arguments before anything is sent. Out-of-range values are rejected, never clamped.

use std::time::Duration;

use crate::address;
use crate::clock::{Nanos, SECOND};
use crate::core::requests::Claim;
use crate::error::TicketError;
use crate::protocol::fields::{
    LEASE_MAX, LEASE_MIN, NOTE_BYTES_MAX, PERMITS_MAX, SET_KEYS_MAX, SHARED, TOKEN_END, WAIT_MAX, escaped,
    key_problem,
};

const SHOWN_BYTES_MAX: usize = 160;
const LONG_LEASE_REMEDY: &str =
    "; for longer work, keep a short lease, which `lock` extends, and limit the total time with `auto_extend_for`";

pub(crate) fn invalid(field: &'static str, value: impl Into<String>, range: impl Into<String>) -> TicketError {
    TicketError::InvalidInput { field, value: value.into(), range: range.into() }
}

/// Quotes the caller's text on one line and truncates it if it is long.
pub(crate) fn quoted(text: &str) -> String {
    let bytes = text.as_bytes();
    if bytes.len() <= SHOWN_BYTES_MAX {
        return format!("'{}'", escaped(bytes));
    }
    let end = (0..=SHOWN_BYTES_MAX).rev().find(|&at| text.is_char_boundary(at)).unwrap_or(0);
    format!("'{}…' ({} bytes)", escaped(&bytes[..end]), bytes.len())
}

/// Shortens each word that has the form of a generated secret, which a user may type in place of a path.
pub(crate) fn without_secrets(text: &str) -> String {
    let ends_word = |one: char| !(one.is_ascii_alphanumeric() || "_-".contains(one));
    let hide = |piece: &str| {
        let word = piece.trim_end_matches(ends_word);
        // 32 bytes in Base64 leave four bits for the last character.
        let generated = word.len() == 43 && word.ends_with(|last| "AEIMQUYcgkosw048".contains(last));
        if generated && word.contains(char::is_uppercase) && word.contains(char::is_lowercase) {
            format!("{}...(hidden){}", &word[..4], &piece[word.len()..])
        } else {
            piece.to_owned()
        }
    };
    text.split_inclusive(ends_word).map(hide).collect()
}

fn seconds(value: Duration) -> String {
    format!("{} s", value.as_secs_f64())
}

/// Whole seconds, rounded up.
fn rounded_up(value: Duration) -> u64 {
    value.as_secs().saturating_add(u64::from(value.subsec_nanos() > 0))
}

/// The caller has checked that `value` is small enough not to overflow.
fn nanos(value: Duration) -> Nanos {
    value.as_secs() * SECOND + u64::from(value.subsec_nanos())
}

pub(crate) fn key(key: &str) -> Result<&str, TicketError> {
    match key_problem(key.as_bytes()) {
        None => Ok(key),
        Some(problem) => {
            let range = format!("text of 1 to 128 bytes of UTF-8 without space, CR and LF ({problem})");
            Err(invalid("key", quoted(key), range))
        }
    }
}

/// A set of 1 to 16 distinct keys. Duplicates are merged.
pub(crate) fn key_set(given: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Claim, TicketError> {
    let wrong_size = |value| invalid("keys", value, format!("1 to {SET_KEYS_MAX} distinct keys"));
    let mut keys: Vec<String> = Vec::new();
    for one in given {
        let one = key(one.as_ref())?.to_owned();
        if !keys.contains(&one) {
            keys.push(one);
        }
        if keys.len() > SET_KEYS_MAX {
            return Err(wrong_size("(too many)"));
        }
    }
    let first = keys.first().ok_or_else(|| wrong_size("[]"))?;
    Ok(Claim { keys: keys.join(" ").into(), ..first.as_str().into() })
}

/// A semaphore with 1 to 10,000 permits.
pub(crate) fn semaphore(name: &str, limit: u32) -> Result<Claim, TicketError> {
    match u16::try_from(limit) {
        Ok(limit @ 1..=PERMITS_MAX) => Ok(Claim { limit, ..key(name)?.into() }),
        _ => Err(invalid("limit", limit.to_string(), format!("1 to {PERMITS_MAX}"))),
    }
}

/// A semaphore whose limit the cluster knows.
pub(crate) fn pool(name: &str) -> Result<Claim, TicketError> {
    Ok(Claim { limit: PERMITS_MAX, pool: true, ..key(name)?.into() })
}

/// Applies the options of a [`Lock`](crate::Lock), each of which suits only one kind of request.
pub(crate) fn with_options(claim: Claim, shared: bool, other_limits: bool) -> Result<Claim, TicketError> {
    if shared && claim.needs_scheduling() {
        return Err(invalid("shared", "true", "false for a key set or a semaphore; only `lock` can be shared"));
    }
    if other_limits && claim.limit == 0 {
        return Err(invalid("allow_other_limits", "true", "false for a lock; only a semaphore has a limit"));
    }
    Ok(Claim { limit: if shared { SHARED } else { claim.limit }, other_limits, ..claim })
}

/// Applies a weight, which suits only a semaphore.
pub(crate) fn with_weight(claim: Claim, weight: Option<u32>) -> Result<Claim, TicketError> {
    let Some(given) = weight else { return Ok(claim) };
    let range = match (u16::try_from(given), claim.permits()) {
        (_, 0) => "absent for a lock, a key set or a reader; only a semaphore has permits".to_owned(),
        (Ok(weight), limit) if (1..=limit).contains(&weight) => return Ok(Claim { weight, ..claim }),
        _ if claim.pool => "1 to the pool's limit".to_owned(),
        (_, limit) => format!("1 to the limit, {limit}"),
    };
    Err(invalid("weight", given.to_string(), range))
}

pub(crate) fn note(note: String) -> Result<String, TicketError> {
    if note.len() > NOTE_BYTES_MAX || note.contains(char::is_control) {
        return Err(invalid(
            "note",
            quoted(&note),
            format!("at most {NOTE_BYTES_MAX} bytes without control characters"),
        ));
    }
    Ok(note)
}

pub(crate) fn max_waiting(calls: usize) -> Result<usize, TicketError> {
    if calls > 0 { Ok(calls) } else { Err(invalid("max_waiting", "0", "1 or more")) }
}

/// A wait: 0 to 255 s.
pub(crate) fn wait(value: Duration) -> Result<Nanos, TicketError> {
    if rounded_up(value) > WAIT_MAX {
        return Err(invalid("wait", seconds(value), format!("0 to {WAIT_MAX} s")));
    }
    Ok(nanos(value))
}

/// A lease in whole seconds, rounded up: 1 to 250.
pub(crate) fn lease(value: Duration) -> Result<u16, TicketError> {
    let rounded = rounded_up(value);
    if !(LEASE_MIN..=LEASE_MAX).contains(&rounded) {
        let remedy = if rounded > LEASE_MAX { LONG_LEASE_REMEDY } else { "" };
        return Err(invalid("lease", seconds(value), format!("{LEASE_MIN} to {LEASE_MAX} s{remedy}")));
    }
    Ok(u16::try_from(rounded).unwrap_or(u16::MAX))
}

/// The hold of a scheduled job: 1 to 250 s.
pub(crate) fn hold(value: Duration) -> Result<Nanos, TicketError> {
    if value.as_secs() < LEASE_MIN || rounded_up(value) > LEASE_MAX {
        return Err(invalid("hold", seconds(value), format!("{LEASE_MIN} to {LEASE_MAX} s")));
    }
    Ok(nanos(value))
}

/// The minimum work budget: 0 up to the rounded lease.
pub(crate) fn budget(value: Duration, lease: u16) -> Result<Nanos, TicketError> {
    if value > Duration::from_secs(u64::from(lease)) {
        return Err(invalid("min_work_budget", seconds(value), format!("0 to the lease, {lease} s")));
    }
    Ok(nanos(value))
}

pub(crate) fn fencing_token(token: u64) -> Result<u64, TicketError> {
    if token < TOKEN_END { Ok(token) } else { Err(invalid("token", token.to_string(), "0 to 2^62 - 1")) }
}

/// Parses addresses and removes duplicates, keeping the order.
pub(crate) fn addresses(given: Vec<String>) -> Result<Vec<String>, TicketError> {
    let mut addresses = Vec::new();
    for text in given.iter().flat_map(|list| address::split_list(list)) {
        // Never echo a password.
        let shown = text.rfind('@').map_or(text, |at| &text[at..]);
        let address = address::parse(text)
            .map_err(|problem| invalid("addrs", quoted(shown), format!("host:port ({problem})")))?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if addresses.is_empty() {
        return Err(invalid("addrs", "[]", "at least one host:port"));
    }
    Ok(addresses)
}

/// Returns the client token without padding, unless it consists of nothing else.
pub(crate) fn client_token(token: &str) -> String {
    let trimmed = token.trim_matches(address::is_padding);
    if trimmed.is_empty() { token } else { trimmed }.to_owned()
}

pub(crate) fn no_runtime() -> TicketError {
    invalid("runtime", "none", "a call inside a Tokio runtime with time and I/O enabled")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(value: u64) -> Duration {
        Duration::from_millis(value)
    }

    fn rejection<T: std::fmt::Debug>(result: Result<T, TicketError>) -> (&'static str, String, String) {
        match result {
            Err(TicketError::InvalidInput { field, value, range }) => (field, value, range),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn durations_are_range_checked_after_rounding_up() {
        assert_eq!(wait(millis(0)), Ok(0));
        assert_eq!(wait(millis(254_500)), Ok(254_500_000_000));
        assert_eq!(wait(millis(255_000)), Ok(255 * SECOND));
        assert_eq!(rejection(wait(millis(255_001))), ("wait", "255.001 s".into(), "0 to 255 s".into()));
        assert!(wait(Duration::MAX).is_err());
        assert_eq!(lease(Duration::from_nanos(1)), Ok(1));
        assert_eq!(lease(millis(1_001)), Ok(2));
        assert_eq!(lease(millis(250_000)), Ok(250));
        assert_eq!(rejection(lease(millis(0))), ("lease", "0 s".into(), "1 to 250 s".into()));
        assert!(rejection(lease(millis(250_001))).2.contains("auto_extend_for"));
        assert!(lease(Duration::MAX).is_err());
        assert_eq!(budget(millis(0), 1), Ok(0));
        assert_eq!(budget(millis(2_000), 2), Ok(2 * SECOND));
        assert_eq!(
            rejection(budget(millis(2_001), 2)),
            ("min_work_budget", "2.001 s".into(), "0 to the lease, 2 s".into())
        );
        assert!(budget(Duration::MAX, 250).is_err());
    }

    #[test]
    fn each_option_suits_one_kind_of_request() {
        let (set, permit) = (key_set(["a", "b"]).unwrap(), semaphore("s", 3).unwrap());
        assert_eq!(with_options("k".into(), true, false).unwrap().limit, SHARED);
        assert!(with_options(permit.clone(), false, true).unwrap().other_limits);
        assert_eq!(rejection(with_options(set, true, false)).0, "shared");
        assert_eq!(rejection(with_options(permit, true, false)).0, "shared");
        assert_eq!(rejection(with_options("k".into(), true, true)).0, "allow_other_limits");
        assert_eq!(rejection(semaphore("s", SHARED.into())).0, "limit");
    }

    #[test]
    fn a_weight_is_from_1_to_the_limit_of_a_semaphore() {
        let pool = || semaphore("s", 3).unwrap();
        assert_eq!([None, Some(1), Some(3)].map(|weight| with_weight(pool(), weight).unwrap().weight), [1, 1, 3]);
        let reader = with_options("k".into(), true, false).unwrap();
        for (claim, weight) in [(pool(), 0), (pool(), 4), (pool(), 65_537), ("k".into(), 1), (reader, 2)] {
            assert_eq!(rejection(with_weight(claim, Some(weight))).0, "weight");
        }
    }

    #[test]
    fn errors_report_the_field_value_and_range() {
        assert_eq!(key("좌석-1"), Ok("좌석-1"));
        let (field, value, range) = rejection(key("a b\n"));
        assert_eq!((field, value.as_str()), ("key", "'a b\\n'"));
        assert!(range.contains("1 to 128 bytes") && range.contains("it contains a space"), "{range}");
        assert!(rejection(key(&"좌".repeat(100))).1.len() < 200);
        assert_eq!(rejection(addresses(vec![])).0, "addrs");
        assert_eq!(rejection(addresses(vec!["me:secret@host".into()])).1, "'@host'");
        let twice = ["b:1", "a:1", "b:1"].map(str::to_owned).to_vec();
        assert_eq!(addresses(twice), Ok(vec!["b:1".to_owned(), "a:1".to_owned()]));
        assert_eq!(fencing_token((1 << 62) - 1), Ok((1 << 62) - 1));
        assert_eq!(rejection(fencing_token(1 << 62)).0, "token");
    }
}
