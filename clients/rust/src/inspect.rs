//! Asks the leader who holds a key, for `inspect`, `watch` and `adopt`.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::arguments;
use crate::clock::{MILLISECOND, NEVER, Nanos, SECOND, timeout};
use crate::controls;
use crate::core::RETRY_TIMEOUT;
use crate::core::inspections::{Answer, Inspection};
use crate::core::lease::LeaseState;
use crate::core::requests::Claim;
use crate::core::types::{Key, SessionId};
use crate::error::TicketError;
use crate::holdings::Site;
use crate::protocol::fields::{SHARED, WATCH_MAX, escaped};
use crate::protocol::frames::AT_ONCE;
use crate::protocol::key_state::KeyState;
use crate::protocol::slots::Slots;
use crate::shared::{Handle, ensure_granting, ensure_open, refused};
use crate::ticket::Ticket;

const RETRY_PAUSE: Nanos = 20 * MILLISECOND;
const BUSY_PAUSE: Nanos = SECOND;

/// Follows the holders of one key. [`TicketBroker::watch`](crate::TicketBroker::watch) creates it.
#[must_use = "a watch does nothing until `next` is awaited"]
pub struct KeyWatch {
    handle: Arc<Handle>,
    key: Result<Key, TicketError>,
    version: u64,
    /// The server cannot cancel a watch, so a dropped `next` leaves its request to the next call.
    open: Asked,
}

/// The latest request of a call, and its session.
#[derive(Default)]
struct Asked {
    session: Option<SessionId>,
    inspection: Option<Arc<Inspection>>,
}

impl KeyWatch {
    pub(crate) fn new(handle: Arc<Handle>, key: Result<Key, TicketError>) -> Self {
        Self { handle, key, version: AT_ONCE, open: Asked::default() }
    }

    /// Returns the current state at the first call. Later calls wait, through any outage, until the holders change.
    ///
    /// A slow caller skips to the newest state. Dropping the future loses no change. A pause or a new limit of a pool is
    /// no change of the holders, so it shows only with the next one.
    ///
    /// # Errors
    ///
    /// Those of [`inspect`](crate::TicketBroker::inspect), except `NotConnected` and `Busy`.
    pub async fn next(&mut self) -> Result<KeyState, TicketError> {
        let key = self.key.clone()?;
        loop {
            // An answer that arrived between two calls may be outdated.
            self.open.inspection.take_if(|open| open.answer.get().is_some());
            let within = WATCH_MAX * SECOND + RETRY_TIMEOUT;
            let answer = ask(&self.handle, &key, self.version, 0, within, &mut self.open).await;
            self.open = Asked::default();
            match answer {
                Ok(state) if state.version != self.version => {
                    self.version = state.version;
                    return Ok(state);
                }
                Ok(_) | Err(TicketError::NotConnected { .. }) => {}
                Err(TicketError::Busy { .. }) => pause(&self.handle, BUSY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }
}

impl fmt::Debug for KeyWatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("KeyWatch").field("key", &self.key).finish_non_exhaustive()
    }
}

async fn pause(handle: &Handle, time: Nanos) {
    sleep(Duration::from_nanos(handle.with(|core| core.pool.jittered(time)))).await;
}

/// A `token` other than 0 lists only that holder.
pub(crate) async fn inspect(handle: &Handle, key: &Key, token: u64) -> Result<KeyState, TicketError> {
    ask(handle, key, AT_ONCE, token, RETRY_TIMEOUT, &mut Asked::default())
        .await
        .map_err(|error| handle.reported(error))
}

async fn ask(
    handle: &Handle,
    key: &Key,
    version: u64,
    token: u64,
    within: Nanos,
    asked: &mut Asked,
) -> Result<KeyState, TicketError> {
    handle.bind()?;
    timeout(Duration::from_nanos(within), ask_leader(handle, key, version, token, asked)).await.unwrap_or_else(
        || {
            let (key, problems) = (escaped(key.as_bytes()), handle.with(|core| core.pool.last_problems()));
            let seconds = within / SECOND;
            let detail =
                format!("cannot inspect '{key}': no leader answered within {seconds} s{problems}; retry later");
            Err(TicketError::NotConnected { detail })
        },
    )
}

/// Asks each new leader until one answers.
async fn ask_leader(
    handle: &Handle,
    key: &Key,
    version: u64,
    token: u64,
    asked: &mut Asked,
) -> Result<KeyState, TicketError> {
    let failed = |cause| format!("cannot inspect '{}': {cause}", escaped(key.as_bytes()));
    let routes = handle.with(|core| core.effects.readiness.clone());
    let Asked { session, inspection } = asked;
    loop {
        let mut changed = pin!(routes.notified());
        changed.as_mut().enable();
        handle.bind()?;
        handle.with(|core| {
            ensure_open(core)?;
            if let Some(reason) = core.pool.refusal() {
                return Err(refused(reason));
            }
            if inspection.is_none() || *session != core.pool.leader_session() {
                (*session, *inspection) =
                    (core.pool.leader_session(), core.inspect(key, version, token, handle.now()));
            }
            Ok(())
        })?;
        let Some(open) = inspection.clone() else {
            changed.await;
            continue;
        };
        tokio::select! {
            () = open.wait() => {}
            () = changed => {}
        }
        match open.answer.get() {
            None => {}
            Some(Answer::State(state)) => return Ok(state.clone()),
            Some(Answer::Denied(None)) => return Err(TicketError::denied("inspect", &escaped(key.as_bytes()))),
            Some(Answer::Denied(Some(scope))) => return Err(controls::out_of_scope("inspect", key, scope)),
            Some(Answer::Busy) => {
                let detail = failed("too many inspections and watches are in progress; retry later");
                return Err(TicketError::Busy { detail });
            }
            Some(Answer::NotLeading) => {
                *inspection = None;
                pause(handle, RETRY_PAUSE).await;
            }
        }
    }
}

pub(crate) async fn adopt(handle: &Arc<Handle>, key: Key, token: u64, site: Site) -> Result<Ticket, TicketError> {
    let lost = || TicketError::LeaseLost {
        detail: format!(
            "cannot adopt '{}': token {token} does not hold it, because its lease expired or it was released or \
             revoked; acquire the key again, and hand it over with a longer lease",
            escaped(key.as_bytes())
        ),
    };
    handle.bind()?;
    handle.with(|core| ensure_granting(core))?;
    let holders = inspect(handle, &key, token).await?.holders;
    let holder = holders.into_iter().find(|holder| holder.token == token).ok_or_else(lost)?;
    let domain = handle.with(|core| core.pool.domains.current().cloned());
    let state = LeaseState::new(key.clone(), token, domain, arguments::lease(holder.lease)?, NEVER);
    let others = holder.keys.iter().map(String::as_str).filter(|other| **other != *key);
    let keys = std::iter::once(&*key).chain(others).collect::<Vec<_>>().join(" ");
    // The state's parser has checked the range of both numbers.
    let limit = if holder.shared { SHARED } else { holder.limit.unwrap_or(0) as u16 };
    let claim = Claim { keys: keys.into(), limit, weight: holder.weight as u16, ..Claim::from(&*key) };
    if claim.weight > 1 && holder.slots == Slots::None {
        let key = escaped(key.as_bytes());
        let detail = format!("cannot adopt '{key}': the leader did not list the grant's slots; acquire it again");
        return Err(TicketError::Protocol { detail });
    }
    let ticket = Ticket::new(handle.clone(), state, claim.keys.clone(), holder.slots, holder.shared);
    let mut ticket = ticket.take_over(claim.weight).await?.ok_or_else(lost)?;
    ticket.add_to_holdings(claim, site);
    Ok(ticket)
}
