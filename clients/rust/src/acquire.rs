//! The `acquire` call: submits a request, retries after `V`, and turns the outcome into a ticket or an error.
//!
//! Only `V` proves that the server proposed nothing, so only `V` is retried, under a new owner. The core reroutes
//! unsent requests itself. Every other outcome ends the call.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{MILLISECOND, Nanos, SECOND, less_drift};
use crate::controls;
use crate::core::call_limit::CallLimit;
use crate::core::lease::LeaseState;
use crate::core::requests::{Claim, Grant, Outcome};
use crate::core::types::RequestId;
use crate::core::{HANDOVER, RETRY_TIMEOUT, UNSENT_MAX};
use crate::error::{CUT_SHORT, TicketError, outage, runtime_ended};
use crate::events::Call;
use crate::explain::explain;
use crate::protocol::fields::{NO_POOL, SHARED, escaped};
use crate::shared::{Handle, ensure_granting, refused};
use crate::ticket::Ticket;

const RETRY_MIN: Nanos = 10 * MILLISECOND;
const RETRY_MAX: Nanos = 200 * MILLISECOND;

/// Validated arguments.
pub(crate) struct AcquireArgs {
    pub(crate) claim: Claim,
    pub(crate) wait: Nanos,
    /// Seconds.
    pub(crate) lease: u16,
    pub(crate) budget: Nanos,
}

/// The earliest time at which the lease can expire, on this machine's elapsed clock.
///
/// The leader read the request after `sent` and started the lease at least `waited_ms` later. `read` caps the
/// effect of a wrong `waited_ms`.
pub(crate) fn conservative_expiry(grant: &Grant, lease: u16) -> Nanos {
    let lease = u64::from(lease) * SECOND;
    let by_request = grant.sent + less_drift(lease + u64::from(grant.waited_ms) * MILLISECOND);
    let by_answer = grant.read + less_drift(lease);
    by_request.min(by_answer)
}

/// The delay before retry `number`, without jitter. The first retry is immediate.
fn retry_pause(number: u32) -> Nanos {
    if number < 2 { 0 } else { (RETRY_MIN << (number - 2).min(10)).min(RETRY_MAX) }
}

/// The time that a call has left for following a change of leader. All of its requests share it.
#[derive(Default)]
pub(crate) struct Overtime {
    /// When the call first got `V` or lost a request after its wait. It may have left the backlog long after that wait.
    began: Option<Nanos>,
    ends_by: CallLimit,
}

impl Overtime {
    /// Records a setback, and returns when the call must stop repeating.
    pub(crate) fn limit(&mut self, handle: &Handle, args: &AcquireArgs) -> Nanos {
        let (now, deadline) = (handle.now(), args.claim.deadline);
        let from = if args.wait > 0 && now < deadline { deadline } else { *self.began.get_or_insert(now) };
        let allowed = if args.wait == 0 { HANDOVER } else { handle.with(|core| core.pool.grace()) };
        self.ends_by.due(now).min(from + allowed)
    }
}

/// Cancels the request if the future is dropped before it takes the outcome.
struct PendingAcquire<'a> {
    handle: &'a Handle,
    id: Option<RequestId>,
}

impl PendingAcquire<'_> {
    async fn outcome(&mut self, ends_by: &mut CallLimit) -> Outcome {
        let Some(id) = self.id else { return Outcome::Closed };
        let outcome = poll_fn(|context| {
            self.handle.with(|core| {
                *ends_by = core.call_limit(id);
                core.poll_acquire(id, context)
            })
        })
        .await;
        self.id = None;
        outcome
    }
}

impl Drop for PendingAcquire<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let now = self.handle.now();
            self.handle.with(|core| core.cancel(id, now));
        }
    }
}

pub(crate) async fn acquire(handle: &Arc<Handle>, args: AcquireArgs) -> Result<Ticket, TicketError> {
    let call = handle.call(&args.claim.keys, args.claim.weight).map(Call::asked);
    let outcome = request(handle, &args, false, &mut Overtime::default()).await;
    let paused = outcome.as_ref().is_ok_and(Outcome::is_paused);
    match finish(handle, &args, outcome, call) {
        Ok(ticket) => Ok(ticket.with_upkeep(0)),
        Err(error) if paused => Err(error),
        Err(error) => Err(explain(handle, &args.claim, error).await),
    }
}

/// Sends requests until one gets an outcome other than `V`, or the time is up. `repeat` says that the call has sent one before.
pub(crate) async fn request(
    handle: &Handle,
    args: &AcquireArgs,
    repeat: bool,
    overtime: &mut Overtime,
) -> Result<Outcome, TicketError> {
    let wait_end = if args.wait == 0 { 0 } else { args.claim.deadline };
    // A try-acquire would find its key still held by a release that no caller waited for.
    if args.wait == 0
        && let Some(watch) = handle.with(|core| core.dispatcher.retries.watch_releases(&args.claim.keys))
    {
        let now = handle.now();
        if !args.claim.insists {
            overtime.ends_by.start(args.claim.deadline, now);
        }
        let left = overtime.ends_by.due(now).saturating_sub(now);
        handle.confirmed(watch, Duration::from_nanos(left.min(RETRY_TIMEOUT))).await;
    }
    let mut retries = 0;
    loop {
        handle.bind()?;
        let now = handle.now();
        let submitted = handle.with(|core| {
            ensure_granting(core)?;
            let claim = Claim { ends_by: overtime.ends_by, ..args.claim.clone() };
            core.acquire(claim, wait_end, args.lease, repeat || retries > 0, now).ok_or_else(|| {
                TicketError::Busy {
                    detail: format!("this broker already has {UNSENT_MAX} unsent acquires; retry later"),
                }
            })
        });
        let mut pending = PendingAcquire { handle, id: Some(submitted?) };
        let outcome = pending.outcome(&mut overtime.ends_by).await;
        if outcome == Outcome::Saturated {
            // A refusal is immediate, so a caller that retries at once would never let the backlog drain.
            tokio::task::yield_now().await;
        }
        if outcome != Outcome::NotLeading {
            return Ok(outcome);
        }
        let limit = overtime.limit(handle, args);
        if handle.now() >= limit {
            return Ok(if wait_end == 0 { Outcome::NotLeading } else { Outcome::WaitExpired });
        }
        // A `V` after a long wait is a new leader change. Backing off would risk the queue position.
        retries = if wait_end != 0 && handle.now() - now > RETRY_MAX { 1 } else { retries + 1 };
        if retries > 1 {
            let pause = handle.with(|core| core.pool.jittered(retry_pause(retries)));
            let left = limit.saturating_sub(handle.now());
            tokio::time::sleep(Duration::from_nanos(pause.min(left))).await;
        }
    }
}

/// Turns a call's final outcome into its result, and reports that.
pub(crate) fn finish(
    handle: &Arc<Handle>,
    args: &AcquireArgs,
    outcome: Result<Outcome, TicketError>,
    call: Option<Call>,
) -> Result<Ticket, TicketError> {
    let result = into_grant(handle, args, outcome).and_then(|grant| into_ticket(handle, args, grant));
    match (&result, call) {
        (Ok(ticket), Some(call)) => ticket.report_to(call.acquired()),
        (Err(error), Some(call)) => call.failed(error),
        (_, None) => {}
    }
    result
}

/// Turns every outcome but a grant into its error.
pub(crate) fn into_grant(
    handle: &Handle,
    args: &AcquireArgs,
    outcome: Result<Outcome, TicketError>,
) -> Result<Grant, TicketError> {
    match outcome? {
        Outcome::Granted(grant) => Ok(grant),
        outcome => {
            let state = handle.with(|core| BrokerState {
                problems: core.pool.last_problems(),
                open: ensure_granting(core).is_ok(),
                lost_runtime: core.runtime_ended_since(args.claim.since) && !core.pool.is_shutting_down(),
            });
            Err(handle.reported(failure(args, &outcome, &state)))
        }
    }
}

/// Returns a ticket if the remaining lease covers the budget. Otherwise releases the grant.
fn into_ticket(handle: &Arc<Handle>, args: &AcquireArgs, grant: Grant) -> Result<Ticket, TicketError> {
    let end = conservative_expiry(&grant, args.lease);
    let now = handle.now();
    let left = end.saturating_sub(now);
    if left > 0 && left >= args.budget {
        let state = LeaseState::new(args.claim.key.clone(), grant.token, grant.domain, args.lease, end);
        return Ticket::new(
            handle.clone(),
            state,
            args.claim.keys.clone(),
            grant.slots,
            args.claim.limit == SHARED,
        )
        .register();
    }
    handle.with(|core| core.compensate(grant.token, args.claim.keys.clone(), grant.domain, args.lease, now));
    Err(TicketError::InsufficientLease {
        detail: format!(
            "'{}' is being released: only {:.3} s of its {} s lease remained, less than the work budget of \
             {} s; use a longer lease",
            escaped(args.claim.keys.as_bytes()),
            left as f64 / SECOND as f64,
            args.lease,
            args.budget as f64 / SECOND as f64,
        ),
    })
}

/// What the broker knows when a call fails.
struct BrokerState {
    problems: String,
    /// False if the broker itself has ended the request.
    open: bool,
    /// The broker's runtime shut down during the call, although nobody had closed the broker.
    lost_runtime: bool,
}

fn failure(args: &AcquireArgs, outcome: &Outcome, state: &BrokerState) -> TicketError {
    let problems = &state.problems;
    let key = escaped(args.claim.keys.as_bytes());
    let wait = args.wait as f64 / SECOND as f64;
    match outcome {
        Outcome::Timeout if args.wait == 0 => TicketError::Timeout { detail: format!("'{key}' is not free") },
        Outcome::Timeout => {
            TicketError::Timeout { detail: format!("'{key}' did not become free within {wait} s") }
        }
        Outcome::WaitExpired => TicketError::unavailable(format!(
            "could not reach the leader within {wait} s to acquire '{key}'{problems}; check `ticketing status`"
        )),
        Outcome::BusyInOutage => TicketError::Busy {
            detail: outage(&format!(
                "cannot acquire '{key}', because the node has lost its majority or its leadership; retry later, and \
                 check `ticketing status`"
            )),
        },
        Outcome::Busy => TicketError::Busy {
            detail: format!(
                "the server refused to queue '{key}': the client token is at its quota, the server is overloaded or \
                 at a limit, or the nodes' clocks disagree or their disks have failed; retry later"
            ),
        },
        Outcome::QueueFull => TicketError::not_queued(&format!(
            "the leader refused it, because many recent waiters for '{key}' gave up (limits.refuse_in_rush); retry later"
        )),
        Outcome::Saturated => TicketError::Busy {
            detail: format!(
                "cannot acquire '{key}': this broker is overloaded, because its calls have arrived faster than the \
                 leader reads them for seconds; retry later, or make fewer calls at once"
            ),
        },
        Outcome::NotLeading => TicketError::NotConnected {
            detail: format!(
                "cannot acquire '{key}': the nodes did not agree on a leader within {} s; retry, or use a wait above 0",
                HANDOVER / SECOND
            ),
        },
        Outcome::NoSession => TicketError::NotConnected {
            detail: format!(
                "cannot acquire '{key}': not connected to the leader{problems}; check `ticketing status`"
            ),
        },
        Outcome::Denied => TicketError::denied("acquire", &key),
        Outcome::Explained(opcode, explanation) => controls::refusal(&args.claim, *opcode, explanation),
        Outcome::Refused(end) => refused(end),
        Outcome::Closed if state.lost_runtime => {
            let detail = runtime_ended(&format!("nothing was sent for '{key}'"));
            TicketError::Closed { detail: format!("{CUT_SHORT}: {detail}") }
        }
        Outcome::Closed => TicketError::Closed { detail: format!("{CUT_SHORT}; nothing was sent for '{key}'") },
        // A first `acquire` gets `B` for a conflict, so its repeat reports the same error.
        Outcome::Conflict(_) if !args.claim.resumable => failure(args, &Outcome::Busy, state),
        Outcome::Conflict(Some(NO_POOL)) if args.claim.pool => controls::no_pool(&key),
        Outcome::Conflict(limit) => {
            let name =
                if args.claim.keys == args.claim.key { format!("'{key}'") } else { format!("one of '{key}'") };
            let problem = match limit {
                None => "with another limit or lock type; use the same one".to_owned(),
                Some(0) => "as a lock, not as a semaphore; use `lock`".to_owned(),
                Some(limit) if args.claim.permits() == 0 => {
                    format!("as a semaphore with limit {limit}; use `semaphore`")
                }
                Some(limit) => format!("with limit {limit}; use the same limit, `allow_other_limits(true)`"),
            };
            TicketError::Conflict { detail: format!("{name} is in use {problem}, or another name") }
        }
        Outcome::Unsupported if args.claim.pool => TicketError::Unsupported {
            detail: format!(
                "cannot acquire '{key}': pools need a finished upgrade; an operator runs `ticketing finish-upgrade`"
            ),
        },
        Outcome::Unsupported if args.claim.weight > 1 => TicketError::Unsupported {
            detail: format!(
                "cannot acquire '{key}': weights need a finished upgrade to 2.0: upgrade every node, then run \
                 'ticketing finish-upgrade'"
            ),
        },
        Outcome::Unsupported => TicketError::Unsupported {
            detail: format!("cannot acquire '{key}': a node is too old for this request; upgrade every node"),
        },
        Outcome::Lost | Outcome::Interrupted { .. } | Outcome::Granted(_) => {
            let detail = format!(
                "the acquire of '{key}' got no reply and may have been granted; treat the lock as not held and retry"
            );
            let detail = match (state.open, state.lost_runtime) {
                (true, false) => outage(&detail),
                (true, true) => runtime_ended(&detail),
                (false, false) => format!("{CUT_SHORT}: {detail}"),
                (false, true) => format!("{CUT_SHORT}: {}", runtime_ended(&detail)),
            };
            TicketError::Indeterminate { detail }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(sent: Nanos, read: Nanos, waited_ms: u32) -> Grant {
        Grant { token: 1, slots: Default::default(), domain: None, sent, read, waited_ms }
    }

    #[test]
    fn conservative_expiry_counts_from_the_send_time_plus_the_reported_wait() {
        let second = SECOND;
        assert_eq!(
            conservative_expiry(&grant(10 * second, 10 * second, 0), 30),
            10 * second + 29_940 * MILLISECOND
        );
        assert_eq!(
            conservative_expiry(&grant(10 * second, 20 * second, 9_000), 30),
            10 * second + 39 * 998 * MILLISECOND
        );
        // The receive time caps a wrong `waited_ms`.
        assert_eq!(
            conservative_expiry(&grant(10 * second, 11 * second, 60_000), 30),
            11 * second + 29_940 * MILLISECOND
        );
    }

    #[test]
    fn retries_back_off_after_the_first() {
        let pauses: Vec<Nanos> = (1..9).map(|number| retry_pause(number) / MILLISECOND).collect();
        assert_eq!(pauses, [0, 10, 20, 40, 80, 160, 200, 200]);
        assert_eq!(retry_pause(u32::MAX), RETRY_MAX);
    }
}
