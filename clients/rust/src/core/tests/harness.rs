//! A test harness that plays the servers and tasks around a core.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio::runtime;

use super::super::requests::{Outcome, Retry};
use super::super::types::{Key, RequestId, SessionId};
use super::super::{Core, Deferred, Next, RETRY_TIMEOUT, Settings, Target, Task};
use crate::clock::{MILLISECOND, Nanos, SECOND};
use crate::core::lease::LeaseState;
use crate::protocol::frames;
use crate::random::Random;

pub(super) const FIRST_TOKEN: u64 = 1_700_000_000 << 20;
const NONCE: &str = "0123456789abcdef0123456789abcdef";

/// A decoded request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) opcode: u8,
    pub(super) wait: u16,
    pub(super) lease: u16,
    /// Owner or token.
    pub(super) number: u64,
    pub(super) key: String,
}

impl Request {
    /// Encodes a reply with these header fields.
    fn reply(&self, opcode: u8, numbers: &[u64]) -> Vec<u8> {
        let mut bytes = vec![opcode];
        numbers.iter().for_each(|number| bytes.extend_from_slice(&number.to_be_bytes()));
        bytes.extend_from_slice(self.key.as_bytes());
        bytes.push(b'\n');
        bytes
    }

    pub(super) fn granted(&self, token: u64) -> Vec<u8> {
        self.granted_after(token, 0)
    }

    pub(super) fn granted_after(&self, token: u64, waited_ms: u32) -> Vec<u8> {
        let mut bytes = self.reply(frames::GRANTED, &[token, self.number]);
        bytes.splice(17..17, waited_ms.to_be_bytes());
        bytes
    }

    pub(super) fn answered(&self, opcode: u8) -> Vec<u8> {
        self.reply(opcode, &[self.number])
    }
}

/// Decodes a sequence of complete request frames.
pub(super) fn parse(mut data: &[u8]) -> Vec<Request> {
    let mut requests = Vec::new();
    while let Some(&opcode) = data.first() {
        let header = match opcode {
            frames::Q => 13,
            frames::RELEASE | frames::CANCEL => 9,
            frames::EXTEND => 11,
            frames::INSPECT => 25,
            frames::W => 31,
            _ => 1,
        };
        let text = data[header..].iter().position(|byte| *byte == b'\n').expect("a whole frame");
        let (frame, rest) = data.split_at(header + text + 1);
        data = rest;
        let at = |from: usize, size: usize| frame[from..from + size].iter().fold(0, |n, b| n << 8 | u64::from(*b));
        let text = std::str::from_utf8(&frame[header..header + text]).expect("a key");
        // The options of a `W` follow a carriage return.
        let key = text.split_once('\r').map_or(text, |(key, _)| key).to_owned();
        let (wait, lease, number) = match opcode {
            // A `W` without an owner is a clock sample.
            frames::Q | frames::W if at(5, 8) != 0 => (at(1, 2), at(3, 2), at(5, 8)),
            frames::RELEASE | frames::CANCEL | frames::INSPECT => (0, 0, at(1, 8)),
            frames::EXTEND => (0, at(9, 2), at(1, 8)),
            _ => continue,
        };
        requests.push(Request { opcode, wait: wait as u16, lease: lease as u16, number, key });
    }
    requests
}

pub(super) fn domain(first_token: u64, id: u64) -> String {
    format!("{first_token}.{id:016x}")
}

/// A banner in which the node calls itself `node`.
pub(super) fn banner(domain: &str, node: &str) -> String {
    format!("TICKETING/1+x+w+r+i+m+f+c+d={domain}+n={node} {NONCE}\n")
}

pub(super) struct Harness {
    pub(super) core: Core,
    pub(super) now: Nanos,
    /// The addresses that the core asked to dial.
    pub(super) dialled: Vec<String>,
    /// Frames written during and after runtime shutdown.
    pub(super) exit_frames: Vec<Request>,
    _runtime: runtime::Runtime,
}

impl Harness {
    pub(super) fn new(addresses: &[&str]) -> Self {
        Self::with(addresses, |_| {})
    }

    pub(super) fn with(addresses: &[&str], adjust: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings {
            target: Target {
                addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
                token: "s3cret".to_owned(),
                ..Target::default()
            },
            hello: b"test".to_vec(),
            allow_future_domain: false,
            backoff: (100 * MILLISECOND, 3_200 * MILLISECOND),
        };
        adjust(&mut settings);
        // The runtime never runs; the core only needs its handle.
        let runtime = runtime::Builder::new_current_thread().build().expect("a runtime");
        let mut core = Core::new(settings, Random::from_seed(7));
        core.bind(runtime.handle().clone(), 1_000 * SECOND);
        let mut harness =
            Self { core, now: 1_000 * SECOND, dialled: Vec::new(), exit_frames: Vec::new(), _runtime: runtime };
        harness.run_effects();
        harness
    }

    /// Runs the deferred effects that tests observe.
    pub(super) fn run_effects(&mut self) {
        for deferred in self.core.take_deferred() {
            match deferred {
                Deferred::Spawn(_, _, Task::Connection(address, _)) => self.dialled.push(address),
                Deferred::ExitFrames(_, payload) => self.exit_frames.extend(parse(&payload)),
                Deferred::Reply(reply, answer) => {
                    // The receiver may have been dropped.
                    reply.send(answer).ok();
                }
                _ => {}
            }
        }
    }

    // --- sessions

    /// Starts a session on connection `number`, without the handshake.
    pub(super) fn connect(&mut self, number: usize) -> SessionId {
        let id = self.core.pool.connections[number].id;
        self.core.pool.connected(id, self.now, self.now).expect("a connection that is wanted")
    }

    /// Opens a session on connection `number`. The server's first line is `first`.
    pub(super) fn open(&mut self, number: usize, banner: &str, first: &str) -> SessionId {
        let session = self.connect(number);
        self.send(session, banner.as_bytes());
        let mut response = Vec::new();
        self.core.poll_session(session, true, &mut response, self.now);
        assert_eq!(response.len(), 44, "the response to the banner");
        self.send(session, first.as_bytes());
        session
    }

    /// Returns a harness with one address and a session to the leader.
    pub(super) fn leading() -> (Self, SessionId) {
        let mut harness = Self::new(&["a:1"]);
        let session = harness.open(0, &banner(&domain(FIRST_TOKEN, 1), "a:1"), "La:1\n");
        (harness, session)
    }

    pub(super) fn send(&mut self, session: SessionId, data: &[u8]) {
        self.core.received(session, data, self.now);
        self.run_effects();
    }

    /// Drains the session's write queue.
    pub(super) fn written(&mut self, session: SessionId) -> Vec<Request> {
        let mut out = Vec::new();
        while matches!(self.core.poll_session(session, true, &mut out, self.now), Next::Continue(_)) {
            let before = out.len();
            self.core.poll_session(session, true, &mut out, self.now);
            if out.len() == before {
                break;
            }
        }
        self.run_effects();
        parse(&out)
    }

    pub(super) fn is_closed(&mut self, session: SessionId) -> bool {
        !self.core.pool.sessions.contains_key(&session)
    }

    /// Advances the clock and fires timers.
    pub(super) fn advance(&mut self, time: Nanos) {
        let end = self.now + time;
        while self.now < end {
            self.now = end.min(self.now + 50 * MILLISECOND);
            self.check_deadlines();
        }
    }

    /// Advances the clock while these sessions receive keep-alives.
    pub(super) fn advance_alive(&mut self, time: Nanos, sessions: &[SessionId]) {
        let end = self.now + time;
        while self.now < end {
            let step = (end - self.now).min(2 * SECOND);
            sessions.iter().for_each(|session| self.send(*session, b"\n"));
            self.advance(step);
        }
    }

    pub(super) fn check_deadlines(&mut self) {
        for id in self.core.pool.sessions.keys().copied().collect::<Vec<_>>() {
            self.core.on_timer(id, self.now);
        }
        self.core.check_deadlines(self.now);
        self.run_effects();
    }

    // --- requests

    pub(super) fn acquire(&mut self, key: &str, wait_s: u64) -> RequestId {
        self.acquire_with(key, wait_s, false)
    }

    pub(super) fn acquire_with(&mut self, key: &str, wait_s: u64, leader_only: bool) -> RequestId {
        let wait_end = if wait_s == 0 { 0 } else { self.now + wait_s * SECOND };
        let id = self.core.acquire(key.into(), wait_end, 30, leader_only, self.now).expect("room for an acquire");
        self.run_effects();
        id
    }

    pub(super) fn outcome(&mut self, id: RequestId) -> Option<Outcome> {
        match self.core.poll_acquire(id, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => Some(outcome),
            Poll::Pending => None,
        }
    }

    pub(super) fn cancel(&mut self, id: RequestId) {
        self.core.cancel(id, self.now);
        self.run_effects();
    }

    /// Returns the state of a 30 s lease that starts now.
    pub(super) fn ticket(&self, key: &str, token: u64, domain: &str) -> Arc<LeaseState> {
        let end = self.now + 30 * SECOND * 998 / 1000;
        Arc::new(LeaseState::new(Key::from(key), token, Some(domain.into()), 30, end))
    }

    pub(super) fn retry(&self, key: &str, token: u64) -> Retry {
        let current = self.core.pool.domains.current().cloned();
        Retry::release(token, Key::from(key), current, self.now + RETRY_TIMEOUT)
    }

    /// Returns the result of `settled` with a zero timeout.
    pub(super) fn settled(&mut self) -> bool {
        let watch = self.core.dispatcher.retries.watch(self.now);
        let settled = self.core.dispatcher.retries.settled(watch);
        self.core.dispatcher.retries.unwatch(watch);
        settled == Some(true)
    }

    /// Asserts that no request state remains.
    pub(super) fn assert_clean(&self) {
        assert_eq!(self.core.request_counts(), (0, 0, 0), "retries, requests, requests without a session");
    }
}
