//! Stress test: dropped futures, broken connections and leader kills must leak no lock and no task.
//!
//! `TICKETING_ROUNDS` and `TICKETING_SEED` vary the run. The seed fixes the random choices but not the timing.

mod support;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use support::{Cluster, Proxy, Random, TIMEOUT};
use ticketing::{Ticket, TicketBroker, TicketErrorKind};
use tokio::runtime::Handle;

const CALLERS: u64 = 24;
const KEYS: u64 = 6;
const LEASE: Duration = Duration::from_secs(200);
const SECOND: Duration = Duration::from_secs(1);

/// The callers' shared observations.
#[derive(Default)]
struct Seen {
    holders: Mutex<HashMap<String, u64>>,
    tokens: Mutex<HashMap<String, u64>>,
    outcomes: Mutex<BTreeMap<&'static str, u64>>,
    done: AtomicU64,
}

impl Seen {
    fn count(&self, what: &'static str) {
        *self.outcomes.lock().unwrap().entry(what).or_default() += 1;
    }

    /// Nobody else may hold the key, and tokens only grow.
    fn begin(&self, ticket: &Ticket) {
        let key = ticket.key().to_owned();
        let other = self.holders.lock().unwrap().insert(key.clone(), ticket.token());
        assert_eq!(other, None, "{key} is held by {other:?} and {}", ticket.token());
        let before = self.tokens.lock().unwrap().insert(key, ticket.token()).unwrap_or(0);
        assert!(ticket.token() > before, "{} after {before}", ticket.token());
    }

    /// Call this just before releasing.
    fn end(&self, ticket: &Ticket) {
        assert_eq!(self.holders.lock().unwrap().remove(ticket.key()), Some(ticket.token()));
    }
}

/// Drops a future that has not finished after `micros` microseconds.
async fn dropped_after<T>(micros: u64, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_micros(micros), work).await.ok()
}

async fn caller(broker: TicketBroker, seen: Arc<Seen>, rounds: u64, mut random: Random) {
    for _ in 0..rounds {
        let key = format!("seat/{}", random.below(KEYS));
        let wait = if random.below(8) == 0 { Duration::ZERO } else { 3 * SECOND };
        let acquire = broker.acquire(&key, wait, LEASE, Duration::ZERO);
        let result = match random.below(3) {
            0 => Some(acquire.await),
            1 => dropped_after(random.below(400), acquire).await,
            _ => dropped_after(random.below(20_000), acquire).await,
        };
        match result {
            None => seen.count("dropped"),
            Some(Err(error)) => {
                let fine = matches!(
                    error.kind(),
                    TicketErrorKind::Timeout
                        | TicketErrorKind::Indeterminate
                        | TicketErrorKind::NotConnected
                        | TicketErrorKind::Busy
                );
                assert!(fine, "{error}");
                seen.count(error.kind().as_str());
            }
            Some(Ok(ticket)) => {
                seen.begin(&ticket);
                for _ in 0..random.below(4) {
                    tokio::task::yield_now().await;
                }
                if random.below(6) == 0 {
                    // The extension continues even if its future is dropped.
                    drop(dropped_after(random.below(1_000), ticket.extend(None)).await);
                }
                seen.end(&ticket);
                release(ticket, &mut random, &seen).await;
            }
        }
        seen.done.fetch_add(1, Ordering::Relaxed);
    }
}

async fn release(ticket: Ticket, random: &mut Random, seen: &Seen) {
    match random.below(4) {
        0 => drop(ticket),
        1 => {
            // Drop one release future, then release again.
            drop(dropped_after(random.below(500), ticket.release()).await);
            seen.count(if ticket.release().await.is_ok() { "held" } else { "unanswered" });
        }
        _ => seen.count(if ticket.release().await.is_ok() { "held" } else { "unanswered" }),
    }
}

/// Breaks connections continually and kills the leader at the given round counts.
struct FaultInjector {
    faults_stopped: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<(Cluster, Vec<Proxy>)>>,
}

impl FaultInjector {
    fn begin(
        mut cluster: Cluster,
        proxies: Vec<Proxy>,
        seen: Arc<Seen>,
        mut kills: Vec<u64>,
        mut random: Random,
    ) -> Self {
        let faults_stopped = Arc::new(AtomicBool::new(false));
        let over = faults_stopped.clone();
        let thread = std::thread::spawn(move || {
            while !over.load(Ordering::Relaxed) || !kills.is_empty() {
                std::thread::sleep(Duration::from_millis(random.below(200)));
                let proxy = random.below(proxies.len() as u64) as usize;
                proxies[proxy].cut(random.below(1_000));
                if kills.last().is_some_and(|at| seen.done.load(Ordering::Relaxed) >= *at) {
                    kills.pop();
                    cluster.leader().kill();
                }
            }
            (cluster, proxies)
        });
        Self { faults_stopped, thread: Some(thread) }
    }

    fn end(mut self) -> (Cluster, Vec<Proxy>) {
        self.faults_stopped.store(true, Ordering::Relaxed);
        self.thread.take().expect("it was begun").join().expect("the fault injector panicked")
    }
}

impl Drop for FaultInjector {
    fn drop(&mut self) {
        self.faults_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Stop the nodes even if the test fails.
            thread.join().ok();
        }
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

#[test]
fn thousands_of_drops_cuts_and_leader_kills_leave_no_key_stuck_and_no_task_behind() {
    let Some(cluster) = Cluster::start(5, &[]) else { return };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    runtime.block_on(stress(cluster, env_number("TICKETING_ROUNDS", 4_000), env_number("TICKETING_SEED", 1)));
}

async fn stress(cluster: Cluster, rounds: u64, seed: u64) {
    let random = Random(seed);
    // Use several proxies per node, so that another session is open when one breaks.
    let targets = cluster.addresses().into_iter().cycle().take(3 * cluster.nodes.len());
    let proxies: Vec<Proxy> = targets.map(Proxy::start).collect();
    let before = Handle::current().metrics().num_alive_tasks();
    let addresses = proxies.iter().map(|proxy| proxy.address.clone());
    let broker = TicketBroker::builder().addrs(addresses).token(&*cluster.token).connect().expect("a broker");
    assert!(broker.wait_ready(TIMEOUT).await, "{}", cluster.logs());

    let seen = Arc::new(Seen::default());
    let each = rounds / CALLERS;
    let callers: Vec<_> = (0..CALLERS)
        .map(|number| {
            let draws = Random(seed.wrapping_mul(1_000).wrapping_add(number));
            tokio::spawn(caller(broker.clone(), seen.clone(), each, draws))
        })
        .collect();
    let kills = vec![2 * each * CALLERS / 3, each * CALLERS / 3];
    let faults = FaultInjector::begin(cluster, proxies, seen.clone(), kills, random);
    for caller in callers {
        caller.await.expect("a caller panicked");
    }
    let (cluster, _proxies) = faults.end();

    // This is false if a request found no leader for five seconds. The check below decides whether a lock leaked.
    let settled = broker.settled(7 * SECOND).await;
    broker.close().await;
    // A task exits shortly after it notifies the core.
    let deadline = Instant::now() + TIMEOUT;
    while Handle::current().metrics().num_alive_tasks() > before && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(Handle::current().metrics().num_alive_tasks(), before, "tasks are left");

    // A second client must get every key long before any lease could expire.
    let addresses = cluster.addresses();
    let checker = TicketBroker::builder().addrs(addresses).token(&*cluster.token).connect().expect("a broker");
    assert!(checker.wait_ready(TIMEOUT).await, "{}", cluster.logs());
    for key in 0..KEYS {
        let key = format!("seat/{key}");
        let ticket =
            checker.acquire(&key, 10 * SECOND, LEASE, Duration::ZERO).await.expect("a key that is not stuck");
        assert_eq!(ticket.release().await, Ok(true));
    }
    checker.close().await;
    let outcomes = seen.outcomes.lock().unwrap();
    println!("{rounds} rounds, seed {seed}, settled: {settled}: {outcomes:?}");
    for what in ["dropped", "held", "indeterminate"] {
        assert!(outcomes.contains_key(what), "{outcomes:?}");
    }
}
