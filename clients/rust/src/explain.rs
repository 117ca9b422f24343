//! Names the holder of a key in the message of a timeout.

use std::time::Duration;

use crate::clock::timeout;
use crate::controls;
use crate::core::inspections::Answer;
use crate::core::requests::Claim;
use crate::error::TicketError;
use crate::protocol::fields::escaped;
use crate::protocol::key_state::KeyState;
use crate::shared::Handle;

/// The longest that a timeout waits for the name of the holder, beyond a round trip.
const EXPLAIN: Duration = Duration::from_millis(100);

/// Adds the holder or the blocking key to a timeout, if the leader names it at once.
pub(crate) async fn explain(handle: &Handle, claim: &Claim, mut error: TicketError) -> TicketError {
    if error.is_unavailable() || error.is_not_queued() {
        return error;
    }
    let TicketError::Timeout { detail } = &mut error else { return error };
    let keys = &*claim.keys;
    let send = |key: &str| handle.with(|core| core.explain(key, claim.since, handle.now()));
    let inspections: Vec<_> = keys.split(' ').filter_map(send).collect();
    let all_answered = async {
        for inspection in &inspections {
            inspection.wait().await;
        }
    };
    timeout(EXPLAIN + Duration::from_nanos(handle.with(|core| core.pool.round_trip())), all_answered).await;
    let states = inspections.iter().filter_map(|one| match one.answer.get() {
        Some(Answer::State(state)) => Some(state),
        _ => None,
    });
    // The wait may have ended before the leader's reply, which would have named the pause.
    let waited = claim.deadline > claim.since;
    if let Some(pause) = states.clone().find_map(|state| state.pause.as_ref()).filter(|_| waited) {
        return controls::paused_wait(pause);
    }
    let states = states.filter(|state| !state.holders.is_empty() || state.blocked_by.is_some());
    if let Some(state) = states.min_by_key(|state| state.holders.is_empty()) {
        let subject = if state.key == keys { "it".to_owned() } else { quoted(&state.key) };
        *detail += &format!("; {subject} is {}", describe(state, claim.weight));
    }
    error
}

fn describe(state: &KeyState, weight: u16) -> String {
    let Some(holder) = state.holders.first() else {
        return format!(
            "reserved by a request that waits for {}",
            quoted(state.blocked_by.as_deref().unwrap_or(""))
        );
    };
    let name = if holder.name.is_empty() { "another client".to_owned() } else { escaped(holder.name.as_bytes()) };
    let note = if holder.note.is_empty() { String::new() } else { format!(", note {}", quoted(&holder.note)) };
    let others =
        if state.holder_count > 1 { format!(" and {} more", state.holder_count - 1) } else { String::new() };
    let permits = match state.pool_limit.or(holder.limit) {
        Some(limit) if weight > 1 || state.in_use != state.holder_count => {
            format!("; {} of {limit} permits are in use, and this call needs {weight}", state.in_use)
        }
        _ => String::new(),
    };
    format!("held by {name} (token {}{note}){others}{permits}", holder.token)
}

fn quoted(text: &str) -> String {
    format!("'{}'", escaped(text.as_bytes()))
}
