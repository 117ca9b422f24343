//! `TicketBroker` and its builder.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::panic::Location;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::access::Access;
use crate::acquire::{AcquireArgs, acquire};
use crate::clock::{Clock, MILLISECOND, NEVER, Nanos, nanos, timeout};
use crate::config::{Connection, Source};
use crate::core::requests::Claim;
use crate::core::types::{CloseKind, CloseReason, Key};
use crate::core::{Core, Settings, Task};
use crate::election::drained_but_for_caller;
use crate::error::TicketError;
use crate::events::{Event, Hooks};
use crate::inspect::{self, KeyWatch};
use crate::lock::Lock;
use crate::once::Once;
use crate::protocol::fields::hello_text;
use crate::protocol::key_state::KeyState;
use crate::shared::{Handle, Shared, TaskGuard, refused};
use crate::ticket::Ticket;
use crate::tls::{Tls, TlsMode};
use crate::{arguments, connection, timer};

/// The first and the longest reconnect delay.
const BACKOFF: (Nanos, Nanos) = (100 * MILLISECOND, 3_200 * MILLISECOND);
/// How long closing waits for the event hook.
const HOOK_FLUSH: Duration = Duration::from_secs(1);

/// A program's connections to one cluster. Create one at startup and share it; clones share the same state.
///
/// The broker binds to the Tokio runtime on which it is created or first used. That runtime needs time and I/O
/// enabled. The broker runs one task per connection and one timer task. Calls may come from other runtimes, but
/// they make progress only while the bound runtime runs. If that runtime shuts down, pending calls fail and the
/// next call binds the broker to its own runtime.
///
/// # Shutdown
///
/// Release or drop all tickets, then await [`close`](Self::close) before `main` returns. While work may still hold
/// tickets, await [`drain`](Self::drain) instead. Dropping the last clone and the last ticket closes the broker in the
/// background.
///
/// If the runtime shuts down first, the broker writes pending releases and cancels to the leader once, without
/// retrying. It does the same for tickets dropped later, until the next call. The last drop then blocks for up to
/// one second while the server reads them. Without a leader connection, or if the socket is full, the locks stay
/// held until their leases expire. That also happens after `std::process::exit`, a fatal signal or an abort.
#[derive(Clone)]
pub struct TicketBroker {
    handle: Arc<Handle>,
}

impl TicketBroker {
    /// Creates a broker without a client token or TLS. See [`TicketBrokerBuilder::addrs`] for the address forms.
    ///
    /// If an address is invalid, every later call returns `InvalidInput` for the field `addrs`.
    #[must_use]
    pub fn connect<I>(addrs: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        let builder = Self::builder().addrs(addrs);
        match builder.clone().connect() {
            Ok(broker) => broker,
            Err(error) => builder.build(Access::default(), Some(error)),
        }
    }

    /// Creates a broker from `client.toml` and the environment. See [`TicketBrokerBuilder::find_config`].
    ///
    /// # Errors
    ///
    /// Those of [`TicketBrokerBuilder::connect`].
    pub fn from_config() -> Result<Self, TicketError> {
        Self::builder().find_config().connect()
    }

    /// Returns a builder for a broker with a client token, TLS or other options.
    #[must_use]
    pub fn builder() -> TicketBrokerBuilder {
        TicketBrokerBuilder::default()
    }

    /// Waits up to `wait` for `key` and holds it for `lease`.
    ///
    /// `key` is 1 to 128 bytes of UTF-8 without spaces or line breaks. `wait` is 0 (one attempt, never queued) to
    /// 255 s, and `lease` is 1 to 250 s, rounded up to whole seconds. `min_work_budget` is the time that the
    /// work needs, including pauses and the database commit, from 0 up to the lease. The call returns no ticket
    /// with less time left.
    ///
    /// While the broker connects or reconnects to the leader, a wait of 0 waits up to three seconds for that.
    ///
    /// Locks are not reentrant: a second acquire of the same key queues behind the first.
    ///
    /// # Cancellation
    ///
    /// You may drop the future at any time. The broker removes an unsent request and cancels a sent one in the
    /// background. It closes the session only if the cancel gets no reply within three seconds. It releases a
    /// grant that arrives meanwhile.
    ///
    /// # Errors
    ///
    /// Any [`TicketError`]. After `Indeterminate` the server may have granted the lock, but the caller must not
    /// use it.
    pub async fn acquire(
        &self,
        key: impl AsRef<str>,
        wait: Duration,
        lease: Duration,
        min_work_budget: Duration,
    ) -> Result<Ticket, TicketError> {
        let wait = arguments::wait(wait)?;
        let lease = arguments::lease(lease)?;
        let budget = arguments::budget(min_work_budget, lease)?;
        let since = self.handle.now();
        let holds = self.handle.holdings().tokens(since);
        let claim = Claim { since, deadline: since + wait, holds, ..arguments::key(key.as_ref())?.into() };
        acquire(&self.handle, AcquireArgs { claim, wait, lease, budget }).await
    }

    /// Requests `key`. Unlike [`acquire`](Self::acquire), this waits through leader crashes without losing its queue
    /// position, accepts any wait, and extends the lease automatically. See [`Lock`] for options and errors.
    #[track_caller]
    pub fn lock(&self, key: impl AsRef<str>) -> Lock {
        Lock::new(self.handle.clone(), arguments::key(key.as_ref()).map(Claim::from))
    }

    /// Like [`lock`](Self::lock), for 1 to 16 keys that are granted together under one fencing token and lease.
    ///
    /// The request holds nothing while it waits, so overlapping sets cannot deadlock. Duplicate keys are merged.
    #[track_caller]
    pub fn lock_all(&self, keys: impl IntoIterator<Item = impl AsRef<str>>) -> Lock {
        Lock::new(self.handle.clone(), arguments::key_set(keys))
    }

    /// Like [`lock`](Self::lock), for one of `limit` permits (1 to 10,000), or for several with [`Lock::weight`].
    /// [`Ticket::slots`] identifies them.
    ///
    /// If an operator has made the name a [pool](Self::pool), the request gets only slots below its own `limit`.
    #[track_caller]
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Lock {
        Lock::new(self.handle.clone(), arguments::semaphore(name.as_ref(), limit))
    }

    /// Like [`semaphore`](Self::semaphore), with the limit that an operator has set with `ticketing pool set`.
    ///
    /// The request fails with `Conflict` if there is no such pool, with `Busy` if the pool has fewer permits in service
    /// than the request's [weight](Lock::weight), and with `Unsupported` until the cluster's upgrade to 3.0 is finished.
    #[track_caller]
    pub fn pool(&self, name: impl AsRef<str>) -> Lock {
        Lock::new(self.handle.clone(), arguments::pool(name.as_ref()))
    }

    /// Describes a scheduled job that runs on only one of several hosts. See [`Once::run`] for results and errors.
    ///
    /// Of the calls that start within `hold` of the first, at most one runs, even if its work fails or its process
    /// exits. After an outage, that covers only half of the hold. Choose a hold from 1 to 250 s that is longer than the
    /// hosts' clocks differ, and shorter than the schedule's interval. Neither the call nor a drain waits for it.
    #[track_caller]
    pub fn once(&self, key: impl AsRef<str>, hold: Duration) -> Once {
        Once::new(self.handle.clone(), key.as_ref().to_owned(), hold)
    }

    /// Returns who holds and awaits `key`. It takes no lock, and a deposed leader does not answer it.
    ///
    /// # Errors
    ///
    /// `NotConnected` if no leader answers in five seconds, `Denied` for a key outside the client token's scope,
    /// and `Busy`, `Auth`, `Closed` or `InvalidInput`.
    pub async fn inspect(&self, key: impl AsRef<str>) -> Result<KeyState, TicketError> {
        let key = Key::from(arguments::key(key.as_ref())?);
        inspect::inspect(&self.handle, &key, 0).await
    }

    /// Follows the holders of `key` through leader changes. See [`KeyWatch::next`].
    pub fn watch(&self, key: impl AsRef<str>) -> KeyWatch {
        KeyWatch::new(self.handle.clone(), arguments::key(key.as_ref()).map(Key::from))
    }

    /// Takes over a lock that another process has [detached](Ticket::detach), and extends it automatically.
    ///
    /// The ticket has all of the grant's keys or slots.
    /// Nothing stops two processes from adopting one grant, so give its fencing token to only one.
    ///
    /// # Errors
    ///
    /// `LeaseLost` if `token` no longer holds `key`, and those of [`inspect`](Self::inspect) and [`Ticket::extend`].
    #[track_caller]
    pub fn adopt(&self, key: impl AsRef<str>, token: u64) -> impl Future<Output = Result<Ticket, TicketError>> {
        let (key, site) = (arguments::key(key.as_ref()).map(Key::from), Location::caller());
        async move { inspect::adopt(&self.handle, key?, arguments::fencing_token(token)?, site).await }
    }

    /// Releases a lock by key and fencing token, like [`Ticket::release`].
    ///
    /// # Errors
    ///
    /// Those of [`Ticket::release`], and `InvalidInput` for an invalid key or token.
    pub async fn release(&self, key: impl AsRef<str>, token: u64) -> Result<bool, TicketError> {
        let token = arguments::fencing_token(token)?;
        let key = Key::from(arguments::key(key.as_ref())?);
        Ticket::from_token(self.handle.clone(), key, token).release().await
    }

    /// Returns true once the broker is connected to a serving leader, or false at the timeout.
    ///
    /// Returns false early if waiting cannot help; [`try_wait_ready`](Self::try_wait_ready) gives the reason.
    pub async fn wait_ready(&self, timeout: Duration) -> bool {
        self.try_wait_ready(timeout).await.unwrap_or(false)
    }

    /// Like [`wait_ready`](Self::wait_ready), but returns an error if waiting cannot help.
    ///
    /// # Errors
    ///
    /// `Auth` if the cluster rejects the client token, `Unsupported` if its nodes are too old for this library,
    /// `Closed` if the broker is closed, and `InvalidInput` if an address is invalid.
    pub async fn try_wait_ready(&self, timeout: Duration) -> Result<bool, TicketError> {
        let by = (self.handle.now() + nanos(timeout)).min(NEVER);
        let ready = self.handle.with(|core| core.effects.readiness.clone());
        loop {
            let mut changed = pin!(ready.notified());
            changed.as_mut().enable();
            // Rebind if the runtime has shut down meanwhile.
            self.handle.bind()?;
            let known = self.handle.with(|core| {
                if core.pool.closing {
                    return Some(Err(TicketError::Closed { detail: "the broker was closed".to_owned() }));
                }
                if core.pool.is_ready() {
                    return Some(Ok(true));
                }
                let hopeless = |end: &&CloseReason| matches!(end.kind, CloseKind::Auth | CloseKind::TooOld);
                core.pool.refusal().filter(hopeless).map(|end| Err(refused(end)))
            });
            if let Some(known) = known {
                return known;
            }
            let left = by.saturating_sub(self.handle.now());
            if left == 0 {
                return Ok(false);
            }
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep(Duration::from_nanos(left)) => {}
            }
        }
    }

    /// Returns true if the server confirms all currently pending releases and cancels within the timeout.
    ///
    /// True means that no dropped ticket, dropped acquire or `Indeterminate` acquire holds a lock or can still get
    /// one. If such a cleanup went unconfirmed (it timed out, or the runtime shut down), the result is false until its
    /// wait and lease must have expired. A failed release that returned an error to its caller does not count.
    pub async fn settled(&self, timeout: Duration) -> bool {
        let now = self.handle.now();
        let watch = self.handle.with(|core| core.dispatcher.retries.watch(now));
        self.handle.confirmed(watch, timeout).await
    }

    /// The current domain (cluster lifetime) as `<first token>.<16 hex digits>`, once one is known.
    #[must_use]
    pub fn domain(&self) -> Option<String> {
        self.handle.with(|core| core.pool.domains.current().map(|domain| domain.as_ref().to_owned()))
    }

    /// Closes the broker. Unsent acquires fail with `Closed`; sent ones are cancelled and fail with
    /// `Indeterminate`. Pending releases get five seconds, then all connections and tasks stop.
    ///
    /// Closing starts immediately and continues while the runtime runs, even if you do not await the future.
    /// Repeated and concurrent calls are safe. A ticket that is still held afterwards stays locked until its lease
    /// expires. An election's work is told to stop, and has half a second to end so that its lock is released.
    ///
    /// During a [`drain`](Self::drain), this only waits, as a second drain does.
    pub fn close(&self) -> Closing {
        let now = self.handle.now();
        self.handle.with(|core| {
            if core.pool.draining.is_none() {
                core.close(now);
            }
        });
        let handle = self.handle.clone();
        Closing(Box::pin(async move { _ = closed(&handle).await }))
    }

    /// Refuses new locks, lets the open tickets finish for up to `timeout`, and then closes the broker.
    ///
    /// Waiting acquires end as in [`close`](Self::close), and each election tells its work to stop. Open tickets are
    /// still extended and can be released. The future returns true if every ticket was released, dropped, detached or
    /// lost in time. Otherwise the remaining locks stay held until their leases expire, because their work may still run.
    /// An election's work that holds no lease gets 2 s more. If a leader's own work awaits the drain, it waits only for
    /// the other tickets, and the broker closes when that work ends.
    ///
    /// Draining starts immediately and continues while the runtime runs, even if you do not await the future.
    /// A second call waits for the first drain, whose timeout stays. A ticket whose release has failed counts as ended.
    pub fn drain(&self, timeout: Duration) -> impl Future<Output = bool> + Send + use<> {
        let handle = self.handle.clone();
        let now = handle.now();
        handle.with(|core| core.drain(now + nanos(timeout), now));
        bind_or_close(&handle);
        async move { closed(&handle).await }
    }
}

/// A drain needs the timer task, which only a bound broker has.
fn bind_or_close(handle: &Handle) {
    if handle.bind().is_err() || !handle.with(|core| core.bound()) {
        handle.with(|core| core.close(handle.now()));
    }
}

/// Waits until a draining or closing broker's tasks have stopped, and then briefly for its event hook.
/// Returns the result of the drain.
async fn closed(handle: &Handle) -> bool {
    if drained_but_for_caller(handle).await {
        return true;
    }
    let ended = |core: &Core| (core.pool.closing || !core.bound()).then_some(core.pool.closing);
    while !handle.until(|core| &core.effects.lifecycle, ended).await {
        bind_or_close(handle);
    }
    handle.until(|core| &core.effects.lifecycle, |core| (!core.has_tasks()).then_some(())).await;
    // A loss can end a drain before the lease's own task has reported it.
    for lease in handle.with(|core| core.leases()) {
        lease.report_loss(handle.now());
    }
    if let Some(events) = handle.events().filter(|_| tokio::runtime::Handle::try_current().is_ok()) {
        let delivered = async {
            while !events.flush(Duration::ZERO) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(HOOK_FLUSH, delivered).await;
    }
    handle.with(|core| core.drained)
}

#[cfg(feature = "testing")]
impl TicketBroker {
    pub(crate) fn last_problems(&self) -> String {
        self.handle.with(|core| core.pool.last_problems())
    }
}

#[cfg(test)]
impl TicketBroker {
    /// Wakes the timer task.
    pub(crate) fn check_deadlines(&self) {
        self.handle.with(|core| core.effects.timer.notify_one());
    }

    pub(crate) fn check_deadlines_now(&self) {
        self.handle.with(|core| core.check_deadlines(self.handle.now()));
    }

    pub(crate) fn has_holdings(&self) -> bool {
        !self.handle.holdings().is_empty()
    }

    pub(crate) fn has_leases(&self) -> bool {
        self.handle.with(|core| !core.leases().is_empty())
    }

    pub(crate) fn sessions(&self) -> usize {
        self.handle.with(|core| core.queued().len())
    }

    pub(crate) fn unwritten(&self) -> usize {
        self.handle.with(|core| core.queued().iter().sum())
    }
}

impl fmt::Debug for TicketBroker {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self.handle.with(|core| core.pool.settings.target.addresses.clone());
        formatter.debug_struct("TicketBroker").field("addrs", &addresses).finish_non_exhaustive()
    }
}

/// Resolves when [`TicketBroker::close`] has finished. Awaiting it is optional.
pub struct Closing(Pin<Box<dyn Future<Output = ()> + Send>>);

impl Future for Closing {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}

impl fmt::Debug for Closing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Closing")
    }
}

/// Configures a [`TicketBroker`]. It needs either the addresses or a configuration file.
#[derive(Clone, Default)]
pub struct TicketBrokerBuilder {
    given: Connection,
    config: Option<Source>,
    name: String,
    allow_future_domain: bool,
    backoff: Option<(Nanos, Nanos)>,
    clock: Option<Clock>,
    hooks: Hooks,
}

impl TicketBrokerBuilder {
    /// Takes the addresses, client token and TLS mode from where the `ticketing` command finds them.
    ///
    /// `TICKETING_CONFIG` names `client.toml` or its directory. Otherwise the search order is `./client.toml`,
    /// `./ticketing-cluster/client.toml` and `~/.config/ticketing/client.toml`. `TICKETING_ADDRS`, `TICKETING_TOKEN`
    /// and `TICKETING_TLS` override the file, and this builder's other methods override both.
    ///
    /// The broker reads the file again before each connection attempt, so a rotated client token, a new CA or new
    /// addresses need no restart. It ignores an invalid file, and a change to a TLS mode that verifies nothing. It
    /// also ignores a file that belongs to another cluster, and logs an error.
    ///
    /// The broker uses only nodes of the cluster that the file's `cluster_id` names. If the file has none, or if the
    /// addresses come from elsewhere, the broker stays with the cluster that it reaches first.
    #[must_use]
    pub fn find_config(self) -> Self {
        self.source(Source::here(None))
    }

    /// Like [`find_config`](Self::find_config), for this `client.toml` or its directory.
    #[must_use]
    pub fn config(self, path: impl AsRef<Path>) -> Self {
        self.source(Source::here(Some(path.as_ref())))
    }

    pub(crate) fn source(self, source: Source) -> Self {
        Self { config: Some(source), ..self }
    }

    /// Sets the node addresses: `host:port`, `[ipv6]:port` or `tcp://host:port`. The port defaults to 5225, and one
    /// string may hold a comma-separated list.
    ///
    /// The broker keeps one connection per address, or two if there is only one address. It resolves names for
    /// every connection attempt and tries all their IP addresses.
    #[must_use]
    pub fn addrs<I>(mut self, addrs: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.given.addrs = Some(addrs.into_iter().map(Into::into).collect());
        self
    }

    /// Sets one of the servers' `client_tokens`. The broker never sends or logs the token itself.
    ///
    /// It ignores whitespace around the token, as the nodes do.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.given.token = Some(token.into());
        self
    }

    /// Sets the TLS mode. The default is no TLS.
    #[must_use]
    pub fn tls(mut self, mode: TlsMode) -> Self {
        self.given.tls = Some(Tls::Mode(mode));
        self
    }

    /// Uses TLS, and trusts only the CA certificates in this PEM text. It replaces [`tls`](Self::tls).
    ///
    /// Use it if the CA comes from a secret store. Unlike a [CA file](TlsMode::Ca), the text cannot follow a rotation,
    /// so give both the old and the new CA before one, or build a new broker.
    #[must_use]
    pub fn ca_pem(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.given.tls = Some(Tls::CaPem(pem.as_ref().to_vec()));
        self
    }

    /// Adds a hook that receives every [`Event`], in order, on a thread of the broker.
    ///
    /// A hook that blocks or panics delays no call and no extension. If it falls 4,096 events behind, the broker drops
    /// later ones and logs their number. Closing waits up to one second for the hook.
    #[must_use]
    pub fn on_event(mut self, hook: impl Fn(&Event) + Send + Sync + 'static) -> Self {
        self.hooks.hooks.push(Arc::new(hook));
        self
    }

    /// Captures a value in the caller's task when a call for a lock begins, such as `tracing::Span::current()`.
    ///
    /// [`Event::context`] returns it for the events of that call and its ticket. The broker drops it after the last one.
    #[must_use]
    pub fn event_context<C: Any + Send + Sync>(mut self, capture: impl Fn() -> C + Send + Sync + 'static) -> Self {
        self.hooks.captures.push(Arc::new(move || Box::new(capture())));
        self
    }

    /// Sets the name that operators see; the default is the executable's name. The broker appends the host and
    /// process id and sends the first 64 bytes.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Accepts a domain dated more than 60 days ahead of this machine's clock. The default is to reject it.
    #[must_use]
    pub fn allow_future_domain(mut self, allow: bool) -> Self {
        self.allow_future_domain = allow;
        self
    }

    /// Sets the first and the longest reconnect delay.
    #[cfg(test)]
    pub(crate) fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.backoff = Some((nanos(first), nanos(longest)));
        self
    }

    #[cfg(test)]
    pub(crate) fn clock(mut self, clock: Clock) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Creates the broker. Inside a Tokio runtime it starts connecting; unreachable nodes are not an error here.
    ///
    /// # Errors
    ///
    /// `InvalidInput` for an invalid address or configuration, and `Io` if the CA or the system roots cannot be loaded.
    pub fn connect(self) -> Result<TicketBroker, TicketError> {
        let access = Access::new(self.given.clone(), self.config.clone())?;
        let broker = self.build(access, None);
        if tokio::runtime::Handle::try_current().is_ok() {
            broker.handle.bind()?;
        }
        Ok(broker)
    }

    /// A broker without addresses, for a fake ticket.
    #[cfg(feature = "testing")]
    pub(crate) fn unconnected() -> Arc<Handle> {
        Self::default().build(Access::default(), None).handle
    }

    fn build(self, access: Access, unusable: Option<TicketError>) -> TicketBroker {
        let settings = Settings {
            target: access.target(),
            hello: hello(&self.name),
            allow_future_domain: self.allow_future_domain,
            backoff: self.backoff.unwrap_or(BACKOFF),
        };
        let shared = Shared::new(settings, access, self.clock.unwrap_or_else(Clock::machine), self.hooks, spawn);
        TicketBroker { handle: Handle::new(shared, unusable) }
    }
}

impl fmt::Debug for TicketBrokerBuilder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The token is a secret.
        formatter
            .debug_struct("TicketBrokerBuilder")
            .field("addrs", &self.given.addrs)
            .field("tls", &self.given.tls)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

fn spawn(runtime: &tokio::runtime::Handle, guard: TaskGuard, task: Task) {
    match task {
        Task::Connection(address, wake) => runtime.spawn(connection::run(guard, address, wake)),
        Task::Timer => runtime.spawn(timer::run(guard)),
    };
}

/// Program, host and process id.
fn hello(name: &str) -> Vec<u8> {
    let program = std::env::args_os().next();
    let program = program.as_deref().and_then(|program| Path::new(program).file_name());
    let program = program.map_or_else(|| "rust".into(), |program| program.to_string_lossy().into_owned());
    let name = if name.is_empty() { program.as_str() } else { name };
    hello_text(&format!("{name} {} {}", host(), std::process::id()))
}

#[cfg(unix)]
fn host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
