//! The Rust worker of the benchmarks. benchmarks/README.md describes its protocol.

use std::collections::BTreeMap;
use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use serde_json::{Value, from_value, json};
use ticketing::{Lock, Ticket, TicketBroker, TicketError};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut settings: Value = std::env::args().nth(1).ok_or("pass the settings as JSON")?.parse()?;
    let broker = TicketBroker::builder()
        .addrs(from_value::<Vec<String>>(settings["addrs"].take())?)
        .token(from_value::<String>(settings["token"].take())?)
        .ca_pem(std::fs::read(from_value::<String>(settings["ca_file"].take())?)?)
        .connect()?;
    buy(broker.lock("first"), Duration::ZERO).await?;
    println!("ready");
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let lease = Duration::from_millis(from_value(settings["lease_ms"].take())?);
    let mut callers: Vec<Caller> = Vec::new();
    while let Some(line) = lines.next_line().await? {
        let mut command: Value = line.parse()?;
        if command.get("rate").is_some() {
            let counts = rush(&broker, &command).await.ok_or("the rush command lacks a field")?;
            println!("{}", serde_json::to_string(&counts)?);
        } else if let Some(seconds) = command["seconds"].as_f64() {
            let end = Instant::now() + Duration::from_secs_f64(seconds);
            let loops: JoinSet<_> = callers.drain(..).map(|caller| caller.repeat(broker.clone(), end)).collect();
            let mut pairs = 0;
            for result in loops.join_all().await {
                let (caller, count) = result?;
                callers.push(caller);
                pairs += count;
            }
            println!("{}", json!({"pairs": pairs, "seconds": seconds}));
        } else {
            for caller in callers.drain(..) {
                if let Caller::Extends(ticket) | Caller::Inspects(ticket) = caller {
                    ticket.release().await?;
                }
            }
            for keys in from_value::<Vec<Vec<String>>>(command["callers"].take())? {
                let request = Request {
                    keys,
                    lease,
                    shared: command["shared"] == true,
                    pool: command["pool"] == true,
                    limit: from_value(command["limit"].clone())?,
                    weight: from_value(command["weight"].clone())?,
                };
                callers.push(match command["call"].as_str() {
                    Some("extend") => Caller::Extends(request.lock(&broker).await?),
                    Some("inspect") => Caller::Inspects(request.lock(&broker).await?),
                    _ => Caller::Locks(request),
                });
            }
            println!("ready");
        }
    }
    Ok(())
}

struct Request {
    keys: Vec<String>,
    lease: Duration,
    shared: bool,
    pool: bool,
    limit: u32,
    weight: u32,
}

impl Request {
    fn lock(&self, broker: &TicketBroker) -> Lock {
        let lock = match self.keys.as_slice() {
            [name] if self.pool => broker.pool(name),
            [name] if self.limit > 0 => broker.semaphore(name, self.limit).weight(self.weight),
            [key] => broker.lock(key).shared(self.shared),
            keys => broker.lock_all(keys),
        };
        lock.lease(self.lease)
    }
}

enum Caller {
    Locks(Request),
    Extends(Ticket),
    Inspects(Ticket),
}

impl Caller {
    /// Returns the caller, and how many of its operations finished before `end`.
    async fn repeat(self, broker: TicketBroker, end: Instant) -> Result<(Self, u64), TicketError> {
        let mut count = 0;
        loop {
            match &self {
                Self::Locks(request) => assert!(request.lock(&broker).await?.release().await?, "a lock was lost"),
                Self::Extends(ticket) => assert!(ticket.extend(None).await?, "a lock was lost"),
                Self::Inspects(ticket) => drop(broker.inspect(ticket.key()).await?),
            }
            if Instant::now() >= end {
                return Ok((self, count));
            }
            count += 1;
        }
    }
}

/// Starts buyers on schedule, and counts their outcomes.
async fn rush(broker: &TicketBroker, command: &Value) -> Option<BTreeMap<&'static str, u64>> {
    let (rate, seconds) = (command["rate"].as_f64()?, command["seconds"].as_f64()?);
    let (prefix, seats) = (command["prefix"].as_str()?, command["seats"].as_u64()?);
    let wait = Duration::from_millis(command["wait_ms"].as_u64()?);
    let hold = Duration::from_millis(command["hold_ms"].as_u64()?);
    let limit = command["max_waiting"].as_u64()?.try_into().ok()?;
    let (began, random, mut buyers) = (Instant::now(), RandomState::new(), JoinSet::new());
    let elapsed = move || began.elapsed().as_secs_f64();
    while elapsed() < seconds {
        for number in buyers.len()..(elapsed() * rate) as usize {
            let lock = broker.lock(format!("{prefix}{}", random.hash_one(number) % seats)).wait(wait);
            let lock = if limit == 0 { lock } else { lock.max_waiting(limit) };
            buyers.spawn(async move { buy(lock, hold).await.map(|held| held.then(elapsed)) });
        }
        sleep(Duration::from_micros(1)).await; // Until the timer's next millisecond.
    }
    let mut counts = BTreeMap::new();
    for result in buyers.join_all().await {
        let outcome = match result {
            Ok(Some(at)) => {
                *counts.entry("sales").or_default() += u64::from(at < seconds);
                "served"
            }
            Ok(None) => "lease_lost",
            Err(error) if error.is_unavailable() => "unavailable",
            Err(error) => error.kind().as_str(),
        };
        *counts.entry(outcome).or_default() += 1;
    }
    Some(counts)
}

async fn buy(lock: Lock, hold: Duration) -> Result<bool, TicketError> {
    let ticket = lock.await?;
    sleep(hold).await;
    ticket.release().await
}
