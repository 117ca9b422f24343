//! A deterministic simulation of dropped futures, broken connections and leader changes. At the end, the client
//! must have no request state and the servers must hold no lock.
//!
//! `TICKETING_SEEDS=first..last` selects other seeds.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use super::super::requests::{Claim, Grant, Outcome, Retry, State};
use super::super::types::{RequestId, SessionId};
use super::super::{Core, Deferred, Next, RETRY_TIMEOUT, Settings, Target, expires_by};
use super::harness::{FIRST_TOKEN, Request, banner, domain, parse};
use crate::clock::{MILLISECOND, Nanos, SECOND};
use crate::random::Random;

const NODES: usize = 3;
const CALLERS: usize = 24;
const KEYS: u64 = 5;
const ROUNDS: u32 = 1_500;
const STEP: Nanos = MILLISECOND;

fn address(node: usize) -> String {
    format!("node-{}:5225", node + 1)
}

/// The replicated lock table and the leader's wait queues.
#[derive(Default)]
struct Locks {
    /// By key: owner and token.
    held: BTreeMap<String, (u64, u64)>,
    /// By key: the end of the lease.
    leases: BTreeMap<String, Nanos>,
    queues: BTreeMap<String, VecDeque<Waiter>>,
    cancelled: HashSet<u64>,
    tokens: u64,
}

struct Waiter {
    frame: Request,
    link: usize,
    until: Nanos,
    since: Nanos,
}

/// A simulated connection that delays bytes and keeps their order.
struct Link {
    node: usize,
    connection: usize,
    session: SessionId,
    open: bool,
    authenticated: bool,
    to_server: VecDeque<(Nanos, Vec<u8>)>,
    to_client: VecDeque<(Nanos, Vec<u8>)>,
    buffer: Vec<u8>,
    last_sent: Nanos,
}

enum Caller {
    Idle,
    PendingAcquire { request: RequestId, key: String, drop_at: Option<Nanos> },
    Holding { key: String, grant: Grant, until: Nanos },
}

struct World {
    core: Core,
    now: Nanos,
    random: Random,
    leader: Option<usize>,
    elect_at: Nanos,
    /// The longest time without a leader, in milliseconds.
    outage: u64,
    /// Seconds.
    lease: u16,
    locks: Locks,
    links: Vec<Link>,
    /// By connection: when it is dialled again.
    dial_at: Vec<Option<Nanos>>,
    callers: Vec<Caller>,
    rounds: u32,
    faults_stopped: bool,
    outcomes: BTreeSet<&'static str>,
    _runtime: tokio::runtime::Runtime,
}

impl World {
    fn new(seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let settings = Settings {
            target: Target { addresses: (0..NODES).map(address).collect(), ..Target::default() },
            hello: Vec::new(),
            allow_future_domain: false,
            backoff: (5 * MILLISECOND, 20 * MILLISECOND),
        };
        let mut core = Core::new(settings, Random::from_seed(seed));
        core.bind(runtime.handle().clone(), 1_000 * SECOND);
        core.take_deferred();
        Self {
            core,
            now: 1_000 * SECOND,
            random: Random::from_seed(seed ^ 0x5eed),
            leader: Some(0),
            elect_at: 0,
            outage: 600,
            lease: 200,
            locks: Locks { tokens: FIRST_TOKEN, ..Locks::default() },
            links: Vec::new(),
            dial_at: vec![Some(0); NODES],
            callers: (0..CALLERS).map(|_| Caller::Idle).collect(),
            rounds: ROUNDS,
            faults_stopped: false,
            outcomes: BTreeSet::new(),
            _runtime: runtime,
        }
    }

    fn count(&mut self, what: &'static str) {
        self.outcomes.insert(what);
    }

    // --- the network

    fn latency(&mut self) -> Nanos {
        let longest = if self.random.below(20) == 0 { 30 } else { 3 };
        self.now + self.random.below(longest) * MILLISECOND
    }

    fn dial(&mut self, connection: usize) {
        let Some(session) =
            self.core.pool.connected(self.core.pool.connections[connection].id, self.now, self.now)
        else {
            return;
        };
        let node = connection;
        self.links.push(Link {
            node,
            connection,
            session,
            open: true,
            authenticated: false,
            to_server: VecDeque::new(),
            to_client: VecDeque::new(),
            buffer: Vec::new(),
            last_sent: self.now,
        });
        let greeting = banner(&domain(FIRST_TOKEN, 1), &address(node));
        self.send(self.links.len() - 1, greeting.into_bytes());
    }

    /// Queues bytes for the client, after any earlier bytes.
    fn send(&mut self, link: usize, data: Vec<u8>) {
        let at = self.latency();
        let link = &mut self.links[link];
        let at = link.to_client.back().map_or(at, |last| last.0.max(at));
        link.to_client.push_back((at, data));
        link.last_sent = self.now;
    }

    /// Breaks a connection and discards the bytes in flight.
    fn cut(&mut self, link: usize) {
        if std::mem::replace(&mut self.links[link].open, false) {
            for queue in self.locks.queues.values_mut() {
                queue.retain(|waiter| waiter.link != link);
            }
            let session = self.links[link].session;
            self.core.transport_lost(session, "cut", self.now);
            self.ended(link);
        }
    }

    fn ended(&mut self, link: usize) {
        let connection = self.links[link].connection;
        let id = self.core.pool.connections[connection].id;
        let pause = self.core.disconnected(id, None, self.now).expect("a configured address");
        self.dial_at[connection] = Some(self.now + pause);
    }

    fn deliver(&mut self) {
        for link in 0..self.links.len() {
            if !self.links[link].open {
                continue;
            }
            let mut out = Vec::new();
            match self.core.poll_session(self.links[link].session, true, &mut out, self.now) {
                Next::Continue(moment) if moment <= self.now => {
                    self.core.on_timer(self.links[link].session, self.now)
                }
                Next::Continue(_) => {}
                Next::Detach => unreachable!("no runtime ends here"),
                Next::Close { .. } => {
                    // The client closed the connection. Its bytes still arrive, but replies do not.
                    self.links[link].open = false;
                    while let Some((_, data)) = self.links[link].to_server.pop_front() {
                        self.serve(link, &data);
                    }
                    for queue in self.locks.queues.values_mut() {
                        queue.retain(|waiter| waiter.link != link);
                    }
                    self.ended(link);
                    continue;
                }
            }
            if !out.is_empty() {
                let at = self.latency();
                let queue = &mut self.links[link].to_server;
                let at = queue.back().map_or(at, |last| last.0.max(at));
                queue.push_back((at, out));
            }
            while self.links[link].open && self.links[link].to_server.front().is_some_and(|one| one.0 <= self.now)
            {
                let (_, data) = self.links[link].to_server.pop_front().unwrap_or_default();
                self.serve(link, &data);
            }
            while self.links[link].open && self.links[link].to_client.front().is_some_and(|one| one.0 <= self.now)
            {
                let (_, data) = self.links[link].to_client.pop_front().unwrap_or_default();
                self.core.received(self.links[link].session, &data, self.now);
            }
            if self.links[link].open && self.now - self.links[link].last_sent >= 3 * SECOND {
                self.send(link, b"\n".to_vec());
            }
        }
        self.core.check_deadlines(self.now);
        for deferred in self.core.take_deferred() {
            if let Deferred::Reply(reply, answer) = deferred {
                // The receiver may have been dropped.
                reply.send(answer).ok();
            }
        }
        for connection in 0..NODES {
            if self.dial_at[connection].is_some_and(|at| at <= self.now) {
                self.dial_at[connection] = None;
                self.dial(connection);
            }
        }
    }

    // --- the servers

    fn leader_hint(&self) -> Vec<u8> {
        self.leader.map_or(b"\n".to_vec(), |leader| format!("L{}\n", address(leader)).into_bytes())
    }

    fn serve(&mut self, link: usize, data: &[u8]) {
        self.links[link].buffer.extend_from_slice(data);
        if !self.links[link].authenticated {
            let Some(end) = self.links[link].buffer.iter().position(|byte| *byte == b'\n') else { return };
            self.links[link].buffer.drain(..=end);
            self.links[link].authenticated = true;
            let leader_hint = self.leader_hint();
            self.send(link, leader_hint);
        }
        // The core writes whole frames.
        let frames = std::mem::take(&mut self.links[link].buffer);
        for frame in parse(&frames) {
            if self.leader == Some(self.links[link].node) {
                self.serve_as_leader(link, frame);
            } else if matches!(frame.opcode, b'Q' | b'W') {
                self.send(link, frame.answered(b'V'));
                let leader_hint = self.leader_hint();
                self.send(link, leader_hint);
            } else {
                let last = self.leader.map_or("Eno_leader\n".into(), |leader| format!("M{}\n", address(leader)));
                self.send(link, last.into_bytes());
            }
        }
    }

    fn serve_as_leader(&mut self, link: usize, frame: Request) {
        let key = frame.key.clone();
        let held = self.locks.held.get(&key).copied();
        match frame.opcode {
            b'Q' | b'W' if self.locks.cancelled.contains(&frame.number) => self.send(link, frame.answered(b'T')),
            b'Q' | b'W' if held.is_none() => self.grant(link, &frame, 0),
            b'Q' | b'W' if frame.wait == 0 => self.send(link, frame.answered(b'T')),
            b'Q' | b'W' => {
                let until = self.now + u64::from(frame.wait) * SECOND;
                let waiter = Waiter { frame, link, until, since: self.now };
                self.locks.queues.entry(key).or_default().push_back(waiter);
            }
            b'R' if held.is_some_and(|(_, token)| token == frame.number) => {
                self.send(link, frame.answered(b'R'));
                self.free(&key);
            }
            b'X' if held.is_some_and(|(_, token)| token == frame.number) => self.send(link, frame.answered(b'X')),
            b'I' => self.send(link, frame.answered(b'B')),
            b'C' => self.cancel(link, &frame, held),
            _ => self.send(link, frame.answered(b'N')),
        }
    }

    fn cancel(&mut self, link: usize, frame: &Request, held: Option<(u64, u64)>) {
        self.locks.cancelled.insert(frame.number);
        let queue = self.locks.queues.entry(frame.key.clone()).or_default();
        let (gone, rest): (VecDeque<Waiter>, VecDeque<Waiter>) =
            std::mem::take(queue).into_iter().partition(|one| one.frame.number == frame.number);
        *queue = rest;
        for waiter in &gone {
            // A server always answers a waiter on another session, and may answer one on this session.
            if waiter.link != link || self.random.below(2) == 0 {
                self.send(waiter.link, waiter.frame.answered(b'T'));
            }
        }
        if held.is_some_and(|(owner, _)| owner == frame.number) {
            self.send(link, frame.answered(b'R'));
            self.free(&frame.key);
        } else {
            self.send(link, frame.answered(if gone.is_empty() { b'N' } else { b'R' }));
        }
    }

    fn grant(&mut self, link: usize, frame: &Request, waited: Nanos) {
        self.locks.tokens += 1;
        let token = self.locks.tokens;
        self.locks.held.insert(frame.key.clone(), (frame.number, token));
        self.locks.leases.insert(frame.key.clone(), self.now + u64::from(frame.lease) * SECOND);
        self.send(link, frame.granted_after(token, (waited / MILLISECOND) as u32));
    }

    fn free(&mut self, key: &str) {
        self.locks.held.remove(key);
        self.locks.leases.remove(key);
        if let Some(next) = self.locks.queues.get_mut(key).and_then(VecDeque::pop_front) {
            self.grant(next.link, &next.frame, self.now - next.since);
        }
    }

    fn time_out(&mut self) {
        let ended: Vec<String> =
            self.locks.leases.iter().filter(|one| *one.1 <= self.now).map(|one| one.0.clone()).collect();
        for key in ended {
            self.free(&key);
        }
        let mut over = Vec::new();
        for queue in self.locks.queues.values_mut() {
            let (late, rest): (VecDeque<Waiter>, VecDeque<Waiter>) =
                std::mem::take(queue).into_iter().partition(|one| one.until <= self.now);
            *queue = rest;
            over.extend(late);
        }
        for waiter in over {
            self.send(waiter.link, waiter.frame.answered(b'T'));
        }
    }

    /// Removes the leader. It either answers its waiters with `V` or crashes.
    fn depose(&mut self) {
        let Some(leader) = self.leader.take() else { return };
        self.elect_at = self.now + (50 + self.random.below(self.outage)) * MILLISECOND;
        if self.random.below(2) == 0 {
            for link in 0..self.links.len() {
                if self.links[link].open && self.links[link].node == leader {
                    self.cut(link);
                }
            }
        }
        for waiter in std::mem::take(&mut self.locks.queues).into_values().flatten() {
            self.send(waiter.link, waiter.frame.answered(b'V'));
        }
    }

    fn elect(&mut self) {
        if self.leader.is_none() && self.now >= self.elect_at {
            self.leader = Some(self.random.below(NODES as u64) as usize);
            let leader_hint = self.leader_hint();
            for link in 0..self.links.len() {
                if self.links[link].open && self.links[link].authenticated {
                    self.send(link, leader_hint.clone());
                }
            }
        }
    }

    // --- callers

    fn call(&mut self, number: usize) {
        let caller = std::mem::replace(&mut self.callers[number], Caller::Idle);
        self.callers[number] = match caller {
            Caller::Idle if self.rounds == 0 || self.random.below(4) > 0 => Caller::Idle,
            Caller::Idle => {
                self.rounds -= 1;
                let key = format!("key-{}", self.random.below(KEYS));
                let wait = if self.random.below(8) == 0 { 0 } else { 3 };
                let wait_end = if wait == 0 { 0 } else { self.now + wait * SECOND };
                let claim = Claim { resumable: number.is_multiple_of(2), ..key.as_str().into() };
                let request = self.core.acquire(claim, wait_end, self.lease, false, self.now).expect("room");
                let drop_at = match self.random.below(3) {
                    0 => Some(self.now + self.random.below(4) * MILLISECOND),
                    1 => Some(self.now + self.random.below(200) * MILLISECOND),
                    _ => None,
                };
                Caller::PendingAcquire { request, key, drop_at }
            }
            Caller::PendingAcquire { request, key, drop_at } => self.wait(request, key, drop_at),
            Caller::Holding { key, grant, until } if self.now >= until => {
                self.release(&key, &grant);
                Caller::Idle
            }
            holding => holding,
        };
    }

    fn wait(&mut self, request: RequestId, key: String, drop_at: Option<Nanos>) -> Caller {
        if drop_at.is_some_and(|at| at <= self.now) {
            self.core.cancel(request, self.now);
            self.count("dropped");
            return Caller::Idle;
        }
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let std::task::Poll::Ready(outcome) = self.core.poll_acquire(request, &mut context) else {
            return Caller::PendingAcquire { request, key, drop_at };
        };
        match outcome {
            Outcome::Granted(grant) => {
                for other in &self.callers {
                    if let Caller::Holding { key: held, grant: other, .. } = other {
                        assert_ne!(*held, key, "held under {} and {}", other.token, grant.token);
                    }
                }
                self.count("held");
                let until = self.now + self.random.below(8) * MILLISECOND;
                Caller::Holding { key, grant, until }
            }
            Outcome::NotLeading => {
                self.count("not leading");
                let wait_end = self.now + 3 * SECOND;
                let request =
                    self.core.acquire(key.as_str().into(), wait_end, self.lease, true, self.now).expect("room");
                Caller::PendingAcquire { request, key, drop_at }
            }
            other => {
                self.count(match other {
                    Outcome::Timeout => "timeout",
                    Outcome::Interrupted { .. } => "interrupted",
                    Outcome::Lost => "indeterminate",
                    Outcome::WaitExpired => "wait over",
                    Outcome::NoSession => "not connected",
                    _ => panic!("{other:?}"),
                });
                Caller::Idle
            }
        }
    }

    fn release(&mut self, key: &str, grant: &Grant) {
        if self.random.below(2) == 0 {
            self.core.compensate(grant.token, key.into(), grant.domain.clone(), self.lease, self.now);
        } else {
            // Model a `release` future that is dropped immediately.
            let expires_by = expires_by(self.now, self.lease);
            let release = Retry::release(grant.token, key.into(), grant.domain.clone(), self.now + RETRY_TIMEOUT);
            self.core.submit(Retry { expires_by, ..release }, self.now).expect("room for a release");
        }
    }

    /// Invariant: if `settled` is true, every lock and waiter belongs to a live caller.
    fn check_settled(&mut self) {
        let watch = self.core.dispatcher.retries.watch(self.now);
        let settled = self.core.dispatcher.retries.settled(watch);
        self.core.dispatcher.retries.unwatch(watch);
        match settled {
            Some(true) => {}
            Some(false) => return self.count("unsettled"),
            None => return,
        }
        let mut theirs = HashSet::new();
        for request in self.core.dispatcher.acquires.requests.values() {
            match &request.state {
                State::Sent(_, owner) => theirs.insert(*owner),
                State::Answered(Outcome::Granted(grant)) => theirs.insert(grant.token),
                _ => false,
            };
        }
        for caller in &self.callers {
            if let Caller::Holding { grant, .. } = caller {
                theirs.insert(grant.token);
            }
        }
        for (key, (owner, token)) in &self.locks.held {
            assert!(theirs.contains(owner) || theirs.contains(token), "{key} is held");
        }
        for waiter in self.locks.queues.values().flatten() {
            assert!(theirs.contains(&waiter.frame.number), "{} may be granted", waiter.frame.key);
        }
        self.count("settled");
    }

    // --- the run

    fn step(&mut self) {
        self.now += STEP;
        self.elect();
        self.time_out();
        if !self.faults_stopped {
            if self.random.below(40) == 0 && !self.links.is_empty() {
                let link = self.random.below(self.links.len() as u64) as usize;
                self.cut(link);
            }
            if self.random.below(400) == 0 {
                self.depose();
            }
        }
        self.deliver();
        for caller in 0..CALLERS {
            self.call(caller);
        }
        self.check_settled();
        if self.links.iter().all(|link| !link.open) {
            // No waiter refers to these links.
            self.links.clear();
        }
    }

    /// Runs to completion and returns the kinds of outcome seen.
    fn run(mut self, seed: u64) -> impl Iterator<Item = &'static str> {
        let limit = self.now + 600 * SECOND;
        while self.rounds > 0 || self.callers.iter().any(|caller| !matches!(caller, Caller::Idle)) {
            self.step();
            assert!(self.now < limit, "seed {seed}: callers wait for ever");
        }
        self.faults_stopped = true;
        // Allow for an election and the full retry timeout.
        for _ in 0..(7 * SECOND / STEP) {
            self.step();
        }
        assert_eq!(
            self.core.request_counts(),
            (0, 0, 0),
            "seed {seed}: retries, requests, requests without a session"
        );
        assert_eq!(self.locks.held, BTreeMap::new(), "seed {seed}: held");
        assert_eq!(self.locks.queues.values().map(VecDeque::len).sum::<usize>(), 0, "seed {seed}: waiting");
        self.outcomes.into_iter()
    }
}

/// Returns the range from `TICKETING_SEEDS`, or 1 to `last`.
fn seeds(last: u64) -> (u64, u64) {
    let seeds = std::env::var("TICKETING_SEEDS").ok();
    match seeds.as_deref().and_then(|seeds| seeds.split_once("..")) {
        Some((first, last)) => (first.parse().expect("a seed"), last.parse().expect("a seed")),
        None => (1, last),
    }
}

#[test]
fn settled_implies_no_orphaned_lock_or_waiter() {
    let (first, last) = seeds(4);
    let mut outcomes = BTreeSet::new();
    for seed in first..=last {
        let mut world = World::new(seed);
        // Outages and leases both outlast the retry timeout.
        (world.rounds, world.outage, world.lease) = (900, 9_000, 9);
        while world.rounds > 0 || world.callers.iter().any(|caller| !matches!(caller, Caller::Idle)) {
            world.step();
        }
        outcomes.append(&mut world.outcomes);
        world.faults_stopped = true;
        let limit = world.now + 60 * SECOND;
        while !world.outcomes.contains("settled") {
            world.step();
            assert!(world.now < limit, "seed {seed}: never settled");
        }
    }
    assert!(outcomes.contains("unsettled"), "seeds {first} to {last}: {outcomes:?}");
}

#[test]
fn drops_and_disconnects_leave_no_lock_held() {
    let (first, last) = seeds(12);
    let outcomes: BTreeSet<&str> = (first..=last).flat_map(|seed| World::new(seed).run(seed)).collect();
    for what in ["held", "dropped", "indeterminate", "interrupted", "not leading"] {
        assert!(outcomes.contains(what), "seeds {first} to {last}: {outcomes:?}");
    }
}
