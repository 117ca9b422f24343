//! Events for the application's hook, and the records from which calls and leases report them.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::backlog::{Backlog, Receiver};
use crate::clock::{Clock, Nanos};
use crate::error::TicketError;

/// What an [`Event`] reports. Each variant describes the event's `detail` and `duration`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EventKind {
    /// A call for a lock began.
    Asked,
    /// The call got its ticket, after waiting for `duration`.
    Acquired,
    /// The call failed after `duration`. The detail is the error's kind, or `cancelled` if its future was dropped.
    Failed,
    /// An extension finished. The detail is `extended`, `not_held`, `unanswered` or `denied`.
    Extended,
    /// A ticket ended after `duration`. The detail is `released`, `not_held` (the lease was lost), `unanswered`,
    /// `denied` or `detached`. Each ticket reports this once.
    Ended,
    /// A session opened. The detail is the address.
    SessionOpened,
    /// A session ended after `duration`. The detail is the address.
    SessionEnded,
}

impl EventKind {
    /// The name that every Ticketing library uses, such as `acquired` or `session_opened`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Asked => "asked",
            Self::Acquired => "acquired",
            Self::Failed => "failed",
            Self::Extended => "extended",
            Self::Ended => "ended",
            Self::SessionOpened => "session_opened",
            Self::SessionEnded => "session_ended",
        }
    }
}

/// One measurement for the hook that [`on_event`](crate::TicketBrokerBuilder::on_event) installs.
#[derive(Clone)]
#[non_exhaustive]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// The call's keys, or none for a session.
    pub keys: Vec<String>,
    /// See [`EventKind`].
    pub detail: String,
    /// See [`EventKind`]. It is zero for the other kinds.
    pub duration: Duration,
    /// Whether the call failed with an error that [is unavailable](TicketError::is_unavailable).
    pub unavailable: bool,
    /// The call's [weight](crate::Lock::weight). It is 1 for a call without one, and for a session.
    pub weight: u32,
    /// When it happened. The hook runs later.
    pub time: SystemTime,
    context: Option<Context>,
}

impl Event {
    /// Creates an event without keys or detail, for example to test a hook.
    #[must_use]
    pub fn new(kind: EventKind) -> Self {
        let (keys, detail, time) = (Vec::new(), String::new(), SystemTime::now());
        Self { kind, keys, detail, duration: Duration::ZERO, unavailable: false, weight: 1, time, context: None }
    }

    /// The value that [`event_context`](crate::TicketBrokerBuilder::event_context) captured for this event's call.
    ///
    /// Returns `None` for a session's event, and if no function captures a `C`.
    #[must_use]
    pub fn context<C: Any>(&self) -> Option<&C> {
        self.context.as_ref()?.iter().find_map(|value| value.downcast_ref())
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Event")
            .field("kind", &self.kind)
            .field("keys", &self.keys)
            .field("detail", &self.detail)
            .field("duration", &self.duration)
            .field("unavailable", &self.unavailable)
            .field("weight", &self.weight)
            .field("time", &self.time)
            .finish_non_exhaustive()
    }
}

type Captured = Box<dyn Any + Send + Sync>;
type Context = Arc<[Captured]>;
type Hook = Arc<dyn Fn(&Event) + Send + Sync>;

/// The application's functions.
#[derive(Clone, Default)]
pub(crate) struct Hooks {
    pub(crate) hooks: Vec<Hook>,
    pub(crate) captures: Vec<Arc<dyn Fn() -> Captured + Send + Sync>>,
}

// The builder, the broker and its tickets stay unwind safe: they never look at a hook's state.
impl UnwindSafe for Hooks {}
impl RefUnwindSafe for Hooks {}

impl Receiver for Hooks {
    type Value = Event;
    const THREAD: &str = "ticketing-event";
    const LINGER: Duration = Duration::from_millis(100);

    fn receive(&self, event: Event) {
        for hook in &self.hooks {
            // One hook's panic must not hide the event from the next.
            drop(catch_unwind(AssertUnwindSafe(|| hook(&event))));
        }
    }

    fn missed(&self, count: u64) {
        log!(Warn, "dropped {count} events, because the event hook is too slow; move its slow work elsewhere");
    }
}

/// One broker's events.
pub(crate) type Events = Arc<Backlog<Hooks>>;

/// Reports the events of one call, and then of its ticket. Dropping it reports the end, if nothing else has.
pub(crate) struct Call {
    events: Events,
    clock: Clock,
    keys: Vec<String>,
    weight: u32,
    context: Option<Context>,
    since: Nanos,
    /// The last event and its detail.
    end: (EventKind, &'static str),
    unavailable: bool,
}

impl Call {
    /// Captures the caller's context. `keys` are separated by spaces. The call starts as the holder of a ticket.
    pub(crate) fn new(events: &Events, clock: &Clock, keys: &str, weight: u16) -> Self {
        let captures = &events.receiver.captures;
        let context = (!captures.is_empty()).then(|| captures.iter().map(|capture| capture()).collect());
        Self {
            events: events.clone(),
            clock: clock.clone(),
            keys: keys.split(' ').map(str::to_owned).collect(),
            weight: weight.into(),
            context,
            since: clock.now(),
            end: (EventKind::Ended, "unanswered"),
            unavailable: false,
        }
    }

    pub(crate) fn asked(mut self) -> Self {
        self.end = (EventKind::Failed, "cancelled");
        self.report(EventKind::Asked, "", Duration::ZERO);
        self
    }

    pub(crate) fn acquired(mut self) -> Self {
        self.report(EventKind::Acquired, "", self.elapsed());
        (self.since, self.end) = (self.clock.now(), (EventKind::Ended, "unanswered"));
        self
    }

    pub(crate) fn failed(mut self, error: &TicketError) {
        (self.end.1, self.unavailable) = (error.kind().as_str(), error.is_unavailable());
    }

    pub(crate) fn extended(&self, detail: &str) {
        self.report(EventKind::Extended, detail, Duration::ZERO);
    }

    pub(crate) fn ended(mut self, detail: &'static str) {
        self.end.1 = detail;
    }

    fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.clock.now().saturating_sub(self.since))
    }

    fn report(&self, kind: EventKind, detail: &str, duration: Duration) {
        let (keys, weight, context) = (self.keys.clone(), self.weight, self.context.clone());
        self.events.push(Event { keys, weight, detail: detail.to_owned(), duration, context, ..Event::new(kind) });
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // The context moves into the last event, so that the hook's thread runs its destructor.
        self.events.push(Event {
            keys: std::mem::take(&mut self.keys),
            weight: self.weight,
            detail: self.end.1.to_owned(),
            duration: self.elapsed(),
            unavailable: self.unavailable,
            context: self.context.take(),
            ..Event::new(self.end.0)
        });
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Call")
    }
}
