//! The text of an `S` reply, which describes one key.

use std::time::Duration;

use super::explanation::Pause;
use super::fields::{PERMITS_MAX, SHARED};
use super::slots::Slots;

const HOLDER_FIELDS: usize = 9;

/// Who holds and awaits a key, at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct KeyState {
    /// The inspected key.
    pub key: String,
    /// The oldest 64 holders.
    pub holders: Vec<Holder>,
    /// The number of all holders.
    pub holder_count: u64,
    /// The sum of all holders' weights. For a semaphore, that is the number of permits in use.
    pub in_use: u64,
    /// The number of waiting requests.
    pub waiting: u64,
    /// For a free key that waiters have reserved, the held key that they wait for, unless it is out of scope.
    pub blocked_by: Option<String>,
    /// Changes when the holders do, and is equal at every leader.
    pub version: u64,
    /// The operator's pause, while the key is paused.
    pub pause: Option<Pause>,
    /// The limit that an operator has set, if the key is the name of a pool.
    pub pool_limit: Option<u32>,
}

/// One holder of a key. Another client chose its name and note, so treat them as untrusted text.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Holder {
    /// The fencing token.
    pub token: u64,
    /// The client's name, host and process id.
    pub name: String,
    /// The text from [`Lock::note`](crate::Lock::note), or empty.
    pub note: String,
    /// The time since the grant, for display only.
    pub held: Duration,
    /// The rest of the lease as the leader saw it, for display only.
    pub lease_left: Duration,
    /// The length of the lease.
    pub lease: Duration,
    /// All keys of a key set that is wholly in scope, or else the inspected key.
    pub keys: Vec<String>,
    /// Whether the holder is a reader.
    pub shared: bool,
    /// A semaphore permit's limit.
    pub limit: Option<u32>,
    /// A semaphore permit's slot, or the lowest of several.
    pub slot: Option<u32>,
    /// The number of its permits, from [`Lock::weight`](crate::Lock::weight). It is 1 for a lock or a reader.
    pub weight: u32,
    /// The node lists a weighted grant's slots only if the request named its token.
    pub(crate) slots: Slots,
}

/// Returns `None` if the text is malformed.
pub(crate) fn parse(text: &[u8]) -> Option<KeyState> {
    let fields: Vec<&str> = std::str::from_utf8(text).ok()?.split('\r').collect();
    let (&[key, version, holder_count, waiting, blocked_by], holders) = fields.split_first_chunk()?;
    let (holder_count, in_use) = holder_count.split_once(' ').unwrap_or((holder_count, holder_count));
    Some(KeyState {
        key: key.to_owned(),
        holders: holders.chunks(HOLDER_FIELDS).map(|fields| holder(key, fields)).collect::<Option<_>>()?,
        holder_count: holder_count.parse().ok()?,
        in_use: in_use.parse().ok()?,
        waiting: waiting.parse().ok()?,
        blocked_by: (!blocked_by.is_empty()).then(|| blocked_by.to_owned()),
        version: version.parse().ok()?,
        pause: None,
        pool_limit: None,
    })
}

fn holder(key: &str, fields: &[&str]) -> Option<Holder> {
    let &[token, held_ms, left_ms, lease_s, limit, slot, name, note, keys] = fields else { return None };
    let (slot, weighted) = slot.split_once(' ').map_or((slot, None), |(slot, rest)| (slot, Some(rest)));
    let (limit, slot): (u16, u32) = (limit.parse().ok()?, slot.parse().ok()?);
    let permit = limit != 0 && limit != SHARED;
    let (weight, slots) = match weighted {
        Some(text) => weight_and_slots(text, slot, limit)?,
        None => (1, if permit { Slots::One(slot) } else { Slots::None }),
    };
    Some(Holder {
        token: token.parse().ok()?,
        name: name.to_owned(),
        note: note.to_owned(),
        held: Duration::from_millis(held_ms.parse().ok()?),
        lease_left: Duration::from_millis(left_ms.parse().ok()?),
        lease: Duration::from_secs(lease_s.parse().ok()?),
        keys: if keys.is_empty() { key } else { keys }.split(' ').map(str::to_owned).collect(),
        shared: limit == SHARED,
        limit: permit.then_some(limit.into()),
        slot: permit.then_some(slot),
        weight: weight.into(),
        slots,
    })
}

/// Reads `<weight> <mask>`, where the mask may be 0.
fn weight_and_slots(text: &str, lowest: u32, limit: u16) -> Option<(u16, Slots)> {
    let (weight, mask) = text.split_once(' ')?;
    let (weight, slots) = (weight.parse().ok()?, Slots::from_mask(mask.as_bytes())?);
    let fit = slots.as_slice().first().is_none_or(|&first| first == lowest && slots.fit(weight, limit));
    (fit && limit <= PERMITS_MAX && (1..=limit).contains(&weight)).then_some((weight, slots))
}
