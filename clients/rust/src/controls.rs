//! The errors that an operator's pauses, pools, quotas and prefixes cause.

use std::time::UNIX_EPOCH;

use crate::core::requests::Claim;
use crate::error::TicketError;
use crate::protocol::explanation::{Cause, Explanation, Pause};
use crate::protocol::fields::escaped;
use crate::protocol::frames::TIMEOUT;

/// The error of a reply to an acquire that the leader has explained.
pub(crate) fn refusal(claim: &Claim, opcode: u8, explanation: &Explanation) -> TicketError {
    let (name, weight, number) = (escaped(claim.keys.as_bytes()), claim.weight, explanation.number);
    match explanation.cause {
        Cause::Paused if opcode == TIMEOUT => paused_wait(&explanation.to_pause()),
        Cause::Paused => {
            TicketError::Busy { detail: describe(&explanation.to_pause(), "the leader refused the call") }
        }
        Cause::PoolTooSmall => {
            let decision = decision(&explanation.who, &explanation.reason);
            let disabled = if decision.is_empty() { "" } else { "; a slot was disabled" };
            TicketError::Busy {
                detail: format!(
                    "the pool '{name}' has only {number} permits in service for this call, which needs \
                     {weight}{disabled}{decision}"
                ),
            }
        }
        Cause::OverQuota => TicketError::Denied {
            detail: format!(
                "cannot acquire '{name}': the weight {weight} is above the client token's quota of {number} permits, \
                 so no retry can succeed; use a lower weight, or ask the operator to raise --max-held"
            ),
        },
        Cause::OutOfScope => out_of_scope("acquire", &claim.keys, explanation),
        Cause::Pool | Cause::Unknown => unreachable!("this cause fits no refusal"),
    }
}

/// The error of a wait that has run out during a pause.
pub(crate) fn paused_wait(pause: &Pause) -> TicketError {
    TicketError::Timeout { detail: describe(pause, "the wait ran out") }
}

/// `name` must be escaped.
pub(crate) fn no_pool(name: &str) -> TicketError {
    TicketError::Conflict {
        detail: format!(
            "there is no pool '{name}'; an operator creates it with `ticketing pool set {name} --limit N`, or state a \
             limit"
        ),
    }
}

pub(crate) fn out_of_scope(operation: &str, keys: &str, scope: &Explanation) -> TicketError {
    let prefixes = scope.reason.split(' ').filter(|prefix| !prefix.is_empty());
    let listed: Vec<_> = prefixes.map(|prefix| format!("'{}'", escaped(prefix.as_bytes()))).collect();
    let more = match scope.number.saturating_sub(listed.len() as u64) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    TicketError::Denied {
        detail: format!(
            "cannot {operation} '{}': the client token covers only keys that begin with {}{more}; use such a key, or \
             ask the cluster's operator for another token",
            escaped(keys.as_bytes()),
            listed.join(", ")
        ),
    }
}

/// Returns ` by WHO: REASON`, without the parts that are empty.
fn decision(who: &str, reason: &str) -> String {
    let parts = [(" by ", who), (": ", reason)].into_iter().filter(|(_, text)| !text.is_empty());
    parts.map(|(separator, text)| format!("{separator}{}", escaped(text.as_bytes()))).collect()
}

fn describe(pause: &Pause, failure: &str) -> String {
    let end = pause.until.and_then(|until| until.duration_since(UNIX_EPOCH).ok());
    format!(
        "{failure}, because '{}' is paused{}{}; retry when the pause has ended",
        escaped(pause.key.as_bytes()),
        decision(&pause.who, &pause.reason),
        end.map(|end| format!(" (until {})", utc(end.as_secs()))).unwrap_or_default()
    )
}

/// Formats Unix time, as in `2040-07-04 07:33:20 UTC`.
fn utc(seconds: u64) -> String {
    const DAYS_OF_400_YEARS: u64 = 146_097;
    let (days, time) = (seconds / 86_400, seconds % 86_400);
    let (mut year, mut month, mut day) = (1970 + days / DAYS_OF_400_YEARS * 400, 1, days % DAYS_OF_400_YEARS);
    loop {
        let leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        let length = match month {
            2 => 28 + u64::from(leap),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < length {
            let (hour, minute, second) = (time / 3600, time / 60 % 60, time % 60);
            return format!("{year}-{month:02}-{:02} {hour:02}:{minute:02}:{second:02} UTC", day + 1);
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_pause_escapes_its_texts_and_omits_empty_ones() {
        for (who, reason, shown) in [("", "", ""), ("an\na", "", " by an\\na"), ("", "\x1b", ": \\u{1b}")] {
            let pause = Pause { key: "k".into(), who: who.into(), reason: reason.into(), until: None };
            let expected =
                format!("the wait ran out, because 'k' is paused{shown}; retry when the pause has ended");
            assert_eq!(paused_wait(&pause), TicketError::Timeout { detail: expected });
        }
    }

    #[test]
    fn an_end_is_shown_in_utc() {
        assert_eq!(utc(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(utc(951_868_799), "2000-02-29 23:59:59 UTC");
        assert_eq!(utc(2_225_000_000), "2040-07-04 07:33:20 UTC");
        assert_eq!(utc(4_107_542_400), "2100-03-01 00:00:00 UTC");
        assert_eq!(utc(253_402_300_799), "9999-12-31 23:59:59 UTC");
    }
}
