//! The text of a `Z` reply, which describes the next reply with the same id.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::frames::{BUSY, DENIED, TIMEOUT};

const NUMBER_DIGITS_MAX: usize = 18;

/// An operator's decision to grant a key to nobody for now. Holders keep their locks.
/// [`inspect`](crate::TicketBroker::inspect) returns it in [`KeyState::pause`](crate::KeyState::pause).
///
/// The operator chose `who` and `reason`, so escape them for HTML or a terminal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Pause {
    /// The inspected key, even if the operator has paused a prefix of it.
    pub key: String,
    /// The operator's name, or empty.
    pub who: String,
    /// The operator's reason, or empty.
    pub reason: String,
    /// When the pause ends by itself. It is `None` if the pause lasts until an operator ends it.
    pub until: Option<SystemTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The number is the Unix time in milliseconds at which the pause ends, or 0.
    Paused,
    /// The number is the pool's limit.
    Pool,
    /// The number counts the slots that the request could use. The texts are those of a disabled slot.
    PoolTooSmall,
    /// The number is the client token's quota of permits.
    OverQuota,
    /// The number counts the client token's prefixes, and the reason lists the first of them.
    OutOfScope,
    /// A later release has added this cause.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Explanation {
    pub(crate) cause: Cause,
    pub(crate) key: String,
    pub(crate) number: u64,
    pub(crate) who: String,
    pub(crate) reason: String,
}

impl Explanation {
    pub(crate) fn to_pause(&self) -> Pause {
        let Self { key, number, who, reason, .. } = self.clone();
        let until = UNIX_EPOCH.checked_add(Duration::from_millis(number)).filter(|_| number > 0);
        Pause { key, who, reason, until }
    }
}

/// Returns `None` if the text is malformed. It ignores any fields after the fifth.
pub(crate) fn parse(text: &[u8]) -> Option<Explanation> {
    let fields: Vec<&str> = std::str::from_utf8(text).ok()?.split('\r').collect();
    let &[cause, key, number, who, reason] = fields.first_chunk()?;
    if number.len() > NUMBER_DIGITS_MAX || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let cause = match cause {
        "paused" => Cause::Paused,
        "pool" => Cause::Pool,
        "pool_too_small" => Cause::PoolTooSmall,
        "over_quota" => Cause::OverQuota,
        "out_of_scope" => Cause::OutOfScope,
        _ => Cause::Unknown,
    };
    Some(Explanation {
        cause,
        key: key.into(),
        number: number.parse().ok()?,
        who: who.into(),
        reason: reason.into(),
    })
}

/// The explanations that have arrived for the reply to one request. It keeps the latest of each cause.
#[derive(Debug, Default)]
pub(crate) struct Explained(Vec<Explanation>);

impl Explained {
    pub(crate) fn add(&mut self, explanation: Explanation) {
        self.0.retain(|earlier| earlier.cause != explanation.cause);
        self.0.push(explanation);
    }

    pub(crate) fn take(&mut self, cause: Cause) -> Option<Explanation> {
        self.0.extract_if(.., |one| one.cause == cause).next()
    }

    /// Returns an explanation whose cause fits this reply to an acquire.
    pub(crate) fn take_for_refusal(&mut self, opcode: u8) -> Option<Explanation> {
        let causes: &[Cause] = match opcode {
            TIMEOUT => &[Cause::Paused],
            BUSY => &[Cause::Paused, Cause::PoolTooSmall, Cause::OverQuota],
            DENIED => &[Cause::OutOfScope],
            _ => &[],
        };
        causes.iter().find_map(|cause| self.take(*cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_fields_and_unknown_causes_are_not_malformed() {
        let pause = parse(b"paused\rk\r1500\ranna\rincident\rmore").unwrap().to_pause();
        assert_eq!((&*pause.key, &*pause.who, &*pause.reason), ("k", "anna", "incident"));
        assert_eq!(pause.until, Some(UNIX_EPOCH + Duration::from_millis(1500)));
        assert_eq!(parse(b"paused\rk\r0\r\r").unwrap().to_pause().until, None);
        assert_eq!(parse(b"later\rk\r0\r\r").unwrap().cause, Cause::Unknown);
    }

    #[test]
    fn a_text_needs_five_fields_and_a_short_number() {
        let long = b"pool\rk\r1234567890123456789\r\r";
        for text in [&b"pool\rk\r1\r"[..], b"pool\rk\r\r\r", b"pool\rk\r+1\r\r", b"pool\rk\r1\r\xff\r", long] {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_refusal_takes_only_a_cause_that_fits_it() {
        let mut explained = Explained::default();
        for text in ["over_quota\rk\r1\r\r", "later\rk\r0\r\r", "over_quota\rk\r2\r\r"] {
            explained.add(parse(text.as_bytes()).unwrap());
        }
        assert_eq!(explained.take_for_refusal(TIMEOUT), None);
        assert_eq!(explained.take_for_refusal(BUSY).unwrap().number, 2);
        assert_eq!(explained.take_for_refusal(BUSY), None);
    }
}
