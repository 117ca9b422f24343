//! Exposes the library to the conformance scenarios, using the JSON line protocol in
//! `tests/conformance/README.md`. The driver adds no retries or timeouts.

use std::collections::HashMap;
use std::io::{BufRead as _, Write as _};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::{Value, json};
use ticketing::{KeyState, KeyWatch, Pause, Term, Ticket, TicketBroker, TicketError, TlsMode};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};

type Work = Pin<Box<dyn Future<Output = Result<Value, Failure>> + Send>>;

enum Failure {
    Library(TicketError),
    /// The call is invalid.
    Driver(String),
    /// An election's or a job's work was told to fail.
    Work,
}

impl From<TicketError> for Failure {
    fn from(error: TicketError) -> Self {
        Self::Library(error)
    }
}

/// A pending call. Its work is `None` once it has finished or was dropped.
struct Call {
    id: Value,
    work: Mutex<Option<Work>>,
    polled: Notify,
    dropped: Notify,
}

impl Call {
    async fn run(&self) {
        let work = std::future::poll_fn(|context| {
            let mut work = locked(&self.work);
            let Some(pending) = work.as_mut() else { return Poll::Ready(()) };
            let progress = pending.as_mut().poll(context);
            self.polled.notify_one();
            let result = std::task::ready!(progress);
            *work = None;
            answer(&self.id, result);
            Poll::Ready(())
        });
        tokio::select! {
            () = work => {}
            () = self.dropped.notified() => {}
        }
    }
}

/// A task that runs calls one after another, until its last sender is dropped.
type Caller = mpsc::UnboundedSender<Arc<Call>>;

/// One run of an election's work. Like a task that the work has spawned, it keeps its term until `finish`.
struct Run {
    term: Term,
    fail: oneshot::Sender<bool>,
}

/// A call of `once` whose work has started.
struct Job {
    call: Work,
    fail: oneshot::Sender<bool>,
}

#[derive(Default)]
struct Driver {
    brokers: Mutex<HashMap<u64, TicketBroker>>,
    tickets: Mutex<HashMap<u64, Arc<Ticket>>>,
    watches: Mutex<HashMap<u64, Arc<tokio::sync::Mutex<KeyWatch>>>>,
    /// The runs of each election that no `term` has reported.
    elections: Mutex<HashMap<u64, Arc<tokio::sync::Mutex<mpsc::UnboundedReceiver<Run>>>>>,
    runs: Mutex<HashMap<u64, Run>>,
    jobs: Mutex<HashMap<u64, Job>>,
    calls: Mutex<HashMap<u64, Arc<Call>>>,
    /// The task of each `lock` call, for later calls `inside` its ticket.
    callers: Mutex<HashMap<u64, Caller>>,
    running_callers: AtomicUsize,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn send(line: &Value) {
    let mut output = std::io::stdout().lock();
    // If the reader has gone, stdin closes next.
    drop(writeln!(output, "{line}").and_then(|()| output.flush()));
}

fn answer(id: &Value, result: Result<Value, Failure>) {
    send(&match result {
        Ok(ok) => json!({"id": id, "ok": ok}),
        Err(Failure::Driver(message)) => json!({"id": id, "error": "driver", "message": message}),
        Err(Failure::Work) => json!({"id": id, "error": "work", "message": "the work failed"}),
        Err(Failure::Library(error)) => {
            let mut line = json!({"id": id, "error": error.kind().as_str(), "message": error.to_string()});
            line["unavailable"] = error.is_unavailable().into();
            if let TicketError::InvalidInput { field, value, range } = error {
                line["field"] = field.into();
                line["value"] = value.into();
                line["range"] = range.into();
            }
            line
        }
    });
}

fn number(call: &Value, name: &str) -> Result<u64, Failure> {
    call[name].as_u64().ok_or_else(|| Failure::Driver(format!("{name} must be a non-negative integer")))
}

fn text<'a>(call: &'a Value, name: &str) -> Result<&'a str, Failure> {
    call[name].as_str().ok_or_else(|| Failure::Driver(format!("{name} must be a string")))
}

fn time(call: &Value, name: &str) -> Result<Duration, Failure> {
    number(call, name).map(Duration::from_millis)
}

fn shown(state: KeyState) -> Value {
    let holders = state.holders.iter().map(|one| {
        json!({"token": one.token.to_string(), "name": one.name, "note": one.note, "shared": one.shared, "slot": one.slot,
               "weight": one.weight})
    });
    json!({"holders": holders.collect::<Value>(), "in_use": state.in_use, "waiting": state.waiting,
           "blocked_by": state.blocked_by, "pause": state.pause.map(shown_pause), "pool_limit": state.pool_limit})
}

fn shown_pause(pause: Pause) -> Value {
    let until = pause.until.and_then(|until| until.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    json!({"key": pause.key, "who": pause.who, "reason": pause.reason, "until_ms": until.as_millis() as u64})
}

impl Driver {
    fn broker(&self, call: &Value) -> Result<TicketBroker, Failure> {
        let id = number(call, "broker")?;
        locked(&self.brokers).get(&id).cloned().ok_or_else(|| Failure::Driver(format!("there is no broker {id}")))
    }

    fn ticket(&self, call: &Value) -> Result<Arc<Ticket>, Failure> {
        let id = number(call, "ticket")?;
        locked(&self.tickets).get(&id).cloned().ok_or_else(|| Failure::Driver(format!("there is no ticket {id}")))
    }

    fn connect(&self, call: &Value) -> Result<Value, Failure> {
        let tls = match call["tls"].as_str().unwrap_or("off") {
            "off" => TlsMode::Off,
            "system-roots" => TlsMode::SystemRoots,
            "insecure-skip-verify" => TlsMode::InsecureSkipVerify,
            path => TlsMode::Ca(path.into()),
        };
        let addrs = call["addrs"].as_array().map(Vec::as_slice).unwrap_or_default();
        let builder = match call["config"].as_str() {
            Some(path) => TicketBroker::builder().config(path),
            None => TicketBroker::builder()
                .addrs(addrs.iter().map(|address| address.as_str().unwrap_or_default()))
                .token(call["token"].as_str().unwrap_or_default())
                .tls(tls),
        };
        let builder = match call["ca_pem"].as_str() {
            Some(pem) => builder.ca_pem(pem),
            None => builder,
        };
        let blocked = AtomicBool::new(false);
        let builder = match call["hook"].as_str() {
            Some("throw") => builder.on_event(|_| std::panic::resume_unwind(Box::new("the hook failed"))),
            Some(_) => builder.on_event(move |_| {
                if !blocked.swap(true, Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_secs(5));
                }
            }),
            None => builder,
        };
        let broker = builder.name(call["name"].as_str().unwrap_or_default()).connect()?;
        locked(&self.brokers).insert(number(call, "id")?, broker);
        Ok(json!({}))
    }

    async fn acquire(&self, call: &Value) -> Result<Value, Failure> {
        let broker = self.broker(call)?;
        let (wait, lease) = (time(call, "wait_ms")?, time(call, "lease_ms")?);
        let budget = time(call, "budget_ms")?;
        let ticket = if let Some(keys) = call["keys"].as_array() {
            let keys: Vec<&str> = keys.iter().filter_map(Value::as_str).collect();
            let lock = match (keys.as_slice(), call["limit"].as_u64()) {
                ([name], Some(limit)) => broker.semaphore(name, limit.try_into().unwrap_or(u32::MAX)),
                ([name], None) if call["pool"] == true => broker.pool(name),
                ([key], None) => broker.lock(key),
                _ => broker.lock_all(keys),
            };
            let lock = lock.shared(call["shared"] == true).allow_other_limits(call["allow_other_limits"] == true);
            let lock = lock.note(call["note"].as_str().unwrap_or_default());
            let lock =
                lock.auto_extend(call["auto_extend"] == true).confirm_release(call["confirm_release"] != false);
            let lock = match call["max_waiting"].as_u64() {
                Some(calls) => lock.max_waiting(calls.try_into().unwrap_or(usize::MAX)),
                None => lock,
            };
            let lock = match call["weight"].as_u64() {
                Some(weight) => lock.weight(weight.try_into().unwrap_or(u32::MAX)),
                None => lock,
            };
            lock.wait(wait).lease(lease).min_work_budget(budget).await?
        } else {
            broker.acquire(text(call, "key")?, wait, lease, budget).await?
        };
        self.keep(call, ticket)
    }

    fn keep(&self, call: &Value, ticket: Ticket) -> Result<Value, Failure> {
        let ok = json!({
            "token": ticket.token().to_string(), "key": ticket.key(), "domain": ticket.domain(),
            "keys": Vec::from_iter(ticket.keys()), "shared": ticket.shared(),
            "slot": ticket.slot(), "slots": ticket.slots(),
        });
        locked(&self.tickets).insert(number(call, "id")?, Arc::new(ticket));
        Ok(ok)
    }

    async fn lead(&self, call: &Value) -> Result<Value, Failure> {
        let (started, runs) = mpsc::unbounded_channel();
        locked(&self.elections).insert(number(call, "id")?, Arc::new(runs.into()));
        let lock = self.broker(call)?.lock(text(call, "key")?).lease(time(call, "lease_ms")?);
        let (broker, started) = (&self.broker(call)?, &started);
        let result = lock.try_lead(|term| async move {
            if call["drains"] == "when_stopped" {
                term.stopped().await;
            }
            if call["drains"].is_string() {
                broker.drain(Duration::from_secs(200)).await;
            }
            let (fail, finished) = oneshot::channel();
            started.send(Run { term, fail }).ok();
            if finished.await == Ok(true) { Err("the work failed") } else { Ok(()) }
        });
        result.await?.map(|()| json!({})).map_err(|_| Failure::Work)
    }

    async fn term(&self, call: &Value) -> Result<Value, Failure> {
        let ended = || Failure::Driver("there is no such election, or it has ended".to_owned());
        let runs = locked(&self.elections).get(&number(call, "lead")?).cloned().ok_or_else(ended)?;
        let run = runs.lock().await.recv().await.ok_or_else(ended)?;
        let ok = json!({"token": run.term.token().to_string()});
        locked(&self.runs).insert(number(call, "id")?, run);
        Ok(ok)
    }

    /// Returns when the work has started, or when the call has ended without it.
    async fn once(&self, call: &Value) -> Result<Value, Failure> {
        let once = self.broker(call)?.once(text(call, "key")?, time(call, "hold_ms")?);
        let once = if call["lease_ms"].is_null() { once } else { once.lease(time(call, "lease_ms")?) };
        let ((start, started), (fail, finished)) = (oneshot::channel(), oneshot::channel());
        let mut running: Work = Box::pin(async move {
            let failed = once.run(async |ticket| {
                start.send(ticket.token()).ok();
                finished.await == Ok(true)
            });
            match failed.await? {
                None => Ok(json!({"ran": false})),
                Some(false) => Ok(json!({})),
                Some(true) => Err(Failure::Work),
            }
        });
        let token = tokio::select! {
            result = &mut running => return result,
            Ok(token) = started => token,
        };
        locked(&self.jobs).insert(number(call, "id")?, Job { call: running, fail });
        Ok(json!({"ran": true, "token": token.to_string()}))
    }

    /// Drops a pending call's future and reports that call as `dropped`.
    fn drop_call(&self, call: &Value) -> Result<Value, Failure> {
        let id = number(call, "call")?;
        if let Some(dropped) = locked(&self.calls).remove(&id) {
            let mut work = locked(&dropped.work);
            if work.take().is_some() {
                send(&json!({"id": id, "error": "dropped", "message": "its future was dropped"}));
            }
            dropped.dropped.notify_one();
        }
        Ok(json!({}))
    }

    /// Counts tasks and threads, except those that run calls, once none of them is starting or ending.
    fn tasks(&self) -> Value {
        let (metrics, began) = (Handle::current().metrics(), Instant::now());
        let parks =
            || Vec::from_iter((0..metrics.num_workers()).map(|worker| metrics.worker_park_unpark_count(worker)));
        loop {
            let parks_before = parks();
            let tasks = metrics.num_alive_tasks().saturating_sub(self.running_callers.load(Ordering::SeqCst));
            let threads = thread_names();
            // A task that has reported its end counts until its worker has dropped it. An odd count means a parked worker.
            let idle = parks_before.iter().all(|count| count % 2 == 1) && parks() == parks_before;
            // A new thread has its parent's name until it first runs. The driver has its workers, `main` and a reader.
            let unnamed = threads.iter().filter(|name| !name.starts_with("ticketing-")).count();
            if (idle && unnamed <= metrics.num_workers() + 2) || began.elapsed() > Duration::from_secs(5) {
                // The log's thread belongs to no broker, and exits when it has nothing to write.
                return json!({"tasks": tasks + threads.iter().filter(|name| *name != "ticketing-log").count()});
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    async fn do_call(self: Arc<Self>, call: Value) -> Result<Value, Failure> {
        match text(&call, "do")? {
            "connect" => self.connect(&call),
            "wait_ready" => {
                let ready = self.broker(&call)?.try_wait_ready(time(&call, "timeout_ms")?).await?;
                Ok(json!({"ready": ready}))
            }
            "acquire" | "lock" => self.acquire(&call).await,
            "inspect" => Ok(shown(self.broker(&call)?.inspect(text(&call, "key")?).await?)),
            "watch" => {
                let watch = self.broker(&call)?.watch(text(&call, "key")?);
                locked(&self.watches).insert(number(&call, "id")?, Arc::new(watch.into()));
                Ok(json!({}))
            }
            "next" => {
                let watch = locked(&self.watches).get(&number(&call, "watch")?).cloned();
                let watch = watch.ok_or_else(|| Failure::Driver("there is no such watch".to_owned()))?;
                Ok(shown(watch.lock().await.next().await?))
            }
            "adopt" => {
                let token = text(&call, "token")?.parse().map_err(|_| Failure::Driver("bad token".to_owned()))?;
                let ticket = self.broker(&call)?.adopt(text(&call, "key")?, token).await?;
                self.keep(&call, ticket)
            }
            "once" => self.once(&call).await,
            "end_once" => {
                let job = locked(&self.jobs).remove(&number(&call, "once")?);
                let job = job.ok_or_else(|| Failure::Driver("there is no such job".to_owned()))?;
                job.fail.send(call["fail"] == true).ok();
                job.call.await
            }
            "lead" => self.lead(&call).await,
            "term" => self.term(&call).await,
            "wait_stop" => {
                let term = locked(&self.runs).get(&number(&call, "term")?).map(|run| run.term.clone());
                term.ok_or_else(|| Failure::Driver("there is no such term".to_owned()))?.stopped().await;
                Ok(json!({}))
            }
            "finish" => {
                let run = locked(&self.runs).remove(&number(&call, "term")?);
                let run = run.ok_or_else(|| Failure::Driver("there is no such term".to_owned()))?;
                // The election may have been dropped.
                run.fail.send(call["fail"] == true).ok();
                Ok(json!({}))
            }
            "drain" => Ok(json!({"drained": self.broker(&call)?.drain(time(&call, "timeout_ms")?).await})),
            "drop" => self.drop_call(&call),
            "release" => Ok(json!({"released": self.ticket(&call)?.release().await?})),
            "extend" => {
                let lease = if call["lease_ms"].is_null() { None } else { Some(time(&call, "lease_ms")?) };
                Ok(json!({"extended": self.ticket(&call)?.extend(lease).await?}))
            }
            "abandon" => {
                let ticket = self.ticket(&call)?;
                locked(&self.tickets).remove(&number(&call, "ticket")?);
                locked(&self.callers).remove(&number(&call, "ticket")?);
                drop(ticket);
                Ok(json!({}))
            }
            "remaining" => {
                let remaining = self.ticket(&call)?.conservative_remaining();
                Ok(json!({"seconds": remaining.as_secs_f64()}))
            }
            "lost" => Ok(json!({"lost": self.ticket(&call)?.lost()})),
            "wait_lost" => Ok(json!({"lost": self.ticket(&call)?.wait_lost().await})),
            "close" => {
                self.broker(&call)?.close().await;
                Ok(json!({}))
            }
            "leave" => {
                let broker = self.broker(&call)?;
                locked(&self.brokers).remove(&number(&call, "broker")?);
                drop(broker);
                Ok(json!({}))
            }
            "tasks" => Ok(self.tasks()),
            other => Err(Failure::Driver(format!("unknown call '{other}'"))),
        }
    }

    /// Polls a call once before the next one is read, so that calls start in order. A call `inside` a ticket starts
    /// in the task that holds the ticket. A `lock` starts in its own task, because its first poll may get the ticket.
    async fn begin(self: &Arc<Self>, call: Value) {
        let (id, is_lock) = (call["id"].clone(), call["do"] == "lock");
        let inside = call["inside"].as_u64().and_then(|ticket| locked(&self.callers).get(&ticket).cloned());
        let mut work: Work = Box::pin(self.clone().do_call(call));
        let starts_own_task = is_lock && inside.is_none();
        if inside.is_none()
            && !is_lock
            && let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            return answer(&id, result);
        }
        let caller = inside.unwrap_or_else(|| self.new_caller());
        let number = id.as_u64().unwrap_or(0);
        let call =
            Arc::new(Call { id, work: Mutex::new(Some(work)), polled: Notify::new(), dropped: Notify::new() });
        locked(&self.calls).insert(number, call.clone());
        caller.send(call.clone()).ok();
        if is_lock {
            locked(&self.callers).insert(number, caller);
        }
        if starts_own_task {
            call.polled.notified().await;
        }
    }

    fn new_caller(self: &Arc<Self>) -> Caller {
        let (caller, mut calls) = mpsc::unbounded_channel::<Arc<Call>>();
        let driver = self.clone();
        self.running_callers.fetch_add(1, Ordering::SeqCst);
        tokio::spawn(async move {
            while let Some(call) = calls.recv().await {
                call.run().await;
                locked(&driver.calls).remove(&call.id.as_u64().unwrap_or(0));
            }
            driver.running_callers.fetch_sub(1, Ordering::SeqCst);
        });
        caller
    }
}

/// Returns the names of this process's threads, or none on a system without `/proc`.
fn thread_names() -> Vec<String> {
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.map(|name| name.trim().to_owned()).collect()
}

/// Writes to standard error and blocks when it is full, as common loggers do.
struct Stderr;

impl log::Log for Stderr {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        eprintln!("{}", record.args());
    }

    fn flush(&self) {}
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    log::set_logger(&Stderr).expect("no other logger");
    log::set_max_level(log::LevelFilter::Info);
    let (lines, mut calls) = mpsc::channel::<String>(1024);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if lines.blocking_send(line).is_err() {
                return;
            }
        }
    });
    send(&json!({"ready": true, "library": "rust", "protocol": 2}));
    let driver = Arc::new(Driver::default());
    while let Some(line) = calls.recv().await {
        match serde_json::from_str::<Value>(&line) {
            Ok(call) if call["do"] == "return" => return answer(&call["id"], Ok(json!({}))),
            Ok(call) => driver.begin(call).await,
            Err(error) => answer(&Value::Null, Err(Failure::Driver(format!("invalid JSON: {error}")))),
        }
    }
    let brokers: Vec<TicketBroker> = locked(&driver.brokers).values().cloned().collect();
    for broker in brokers {
        broker.close().await;
    }
}
