//! A temporary node, which `ticketing dev --control-stdin` runs.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};

use crate::access::Access;
use crate::broker::{TicketBroker, TicketBrokerBuilder};
use crate::clock::timeout;
use crate::config::{Connection, Source};
use crate::core::Target;

const VARIABLE: &str = "TICKETING_TEST_CONFIG";
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A real node for one test. Dropping it, or killing the test process, removes the node and its directory.
///
/// It needs the `ticketing` command on `PATH`. If `TICKETING_TEST_CONFIG` names the `client.toml` of a running node,
/// it uses that node instead. It ignores the other `TICKETING_*` variables, so a test never reaches a real cluster.
pub struct TestNode {
    config: PathBuf,
    target: Target,
    /// `None` for an external node.
    dev: Option<Mutex<Dev>>,
}

impl TestNode {
    /// Starts a node and waits until it serves, which takes about a second.
    ///
    /// # Errors
    ///
    /// Fails if the command is missing, the node does not start, or the external node cannot be reached.
    pub async fn start() -> io::Result<Self> {
        match std::env::var_os(VARIABLE).filter(|path| !path.is_empty()) {
            Some(path) => {
                let node = Self::new(path.into(), None)?;
                node.broker().await?.close().await;
                Ok(node)
            }
            None => {
                let mut dev = Dev::spawn()?;
                let config = dev.reply().await?["config"].as_str().map(PathBuf::from);
                Self::new(config.ok_or_else(|| missing("named no client.toml"))?, Some(Mutex::new(dev)))
            }
        }
    }

    fn new(config: PathBuf, dev: Option<Mutex<Dev>>) -> io::Result<Self> {
        let mut node = Self { config: std::path::absolute(config)?, target: Target::default(), dev };
        let access = Access::new(Connection::default(), Some(Source::only(&node.config)));
        node.target = access.map_err(|error| node.unreachable(error))?.target();
        Ok(node)
    }

    /// Returns a new broker that is connected to the node. Two brokers compete like two processes.
    ///
    /// # Errors
    ///
    /// Fails if the node does not serve within ten seconds.
    pub async fn broker(&self) -> io::Result<TicketBroker> {
        let broker = self.builder().connect().map_err(|error| self.unreachable(error))?;
        match broker.try_wait_ready(CONNECT_TIMEOUT).await {
            Ok(true) => Ok(broker),
            Ok(false) => {
                let seconds = CONNECT_TIMEOUT.as_secs();
                Err(self.unreachable(format!("no leader within {seconds} s{}", broker.last_problems())))
            }
            Err(error) => Err(self.unreachable(error)),
        }
    }

    /// Returns a builder with the node's settings, for a broker with further options.
    #[must_use]
    pub fn builder(&self) -> TicketBrokerBuilder {
        // A test may run with a past date, from which the node's domain lies in the future.
        TicketBroker::builder().source(Source::only(&self.config)).allow_future_domain(true)
    }

    /// The node's `client.toml` or its directory, for `TICKETING_CONFIG` in a child process.
    #[must_use]
    pub fn config(&self) -> &Path {
        &self.config
    }

    /// The node's address, as `host:port`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.target.addresses[0]
    }

    /// The node's client token.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.target.token
    }

    /// Whether `TICKETING_TEST_CONFIG` names the node. A test cannot stop such a node or change its pools and pauses,
    /// and shares its keys with others.
    #[must_use]
    pub fn external(&self) -> bool {
        self.dev.is_none()
    }

    /// Ends the lease of `key`'s oldest holder, and returns its fencing token.
    ///
    /// The next waiter gets the key. The holder finds out at its next extension or release.
    ///
    /// # Errors
    ///
    /// Fails if nobody holds the key, or the node is stopped.
    pub async fn expire(&self, key: impl AsRef<str>) -> io::Result<u64> {
        let (key, broker) = (key.as_ref(), self.broker().await?);
        let holders = broker.inspect(key).await.map_err(io::Error::other)?.holders;
        let nobody = || io::Error::other(format!("cannot expire '{key}': nobody holds it"));
        let token = holders.first().ok_or_else(nobody)?.token;
        broker.release(key, token).await.map_err(io::Error::other)?;
        Ok(token)
    }

    /// Stops the node, so that calls meet an outage. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// Fails for an [external](Self::external) node.
    pub async fn stop(&self) -> io::Result<()> {
        self.command("stop or start", json!({"command": "stop"})).await
    }

    /// Starts a stopped node again, with the same address and client token. Brokers reconnect by themselves.
    ///
    /// # Errors
    ///
    /// Fails for an [external](Self::external) node.
    pub async fn start_again(&self) -> io::Result<()> {
        self.command("stop or start", json!({"command": "start"})).await
    }

    /// Creates a [pool](TicketBroker::pool) with `limit` permits, or changes its limit.
    ///
    /// # Errors
    ///
    /// Fails for an invalid name or limit, and for a stopped or an [external](Self::external) node.
    pub async fn set_pool(&self, name: impl AsRef<str>, limit: u32) -> io::Result<()> {
        self.command("set a pool on", json!({"command": "set_pool", "name": name.as_ref(), "limit": limit})).await
    }

    /// [Pauses](crate::Pause) `key` until [`resume`](Self::resume), as an operator would. Callers get the `reason`.
    ///
    /// # Errors
    ///
    /// Fails for an invalid key or reason, and for a stopped or an [external](Self::external) node.
    pub async fn pause(&self, key: impl AsRef<str>, reason: impl AsRef<str>) -> io::Result<()> {
        let command = json!({"command": "pause", "key": key.as_ref(), "reason": reason.as_ref()});
        self.command("pause a key on", command).await
    }

    /// Ends the pause of `key`. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// Fails for an invalid key, and for a stopped or an [external](Self::external) node.
    pub async fn resume(&self, key: impl AsRef<str>) -> io::Result<()> {
        self.command("resume a key on", json!({"command": "resume", "key": key.as_ref()})).await
    }

    async fn command(&self, action: &str, command: Value) -> io::Result<()> {
        let Some(dev) = &self.dev else {
            return Err(io::Error::other(format!(
                "cannot {action} the node that {VARIABLE} names, because this test did not start it. Unset the \
                 variable, or skip this test."
            )));
        };
        let mut dev = dev.lock().await;
        if let Some(input) = &mut dev.process.stdin {
            // A failed write means that the command has exited, which the missing reply reports.
            drop(input.write_all(format!("{command}\n").as_bytes()));
        }
        dev.owed += 1;
        dev.reply().await.map(drop)
    }

    fn unreachable(&self, cause: impl fmt::Display) -> io::Error {
        io::Error::other(if self.external() {
            let path = self.config.display();
            format!(
                "cannot reach the node that {VARIABLE} names ({path}): {cause}. Start it, or unset the variable."
            )
        } else {
            format!("cannot reach the test node: {cause}. If the test has stopped it, call `start_again` first.")
        })
    }
}

impl fmt::Debug for TestNode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TestNode").field("config", &self.config).finish_non_exhaustive()
    }
}

/// The `ticketing dev` process. It exits when its standard input closes.
struct Dev {
    process: Child,
    lines: mpsc::Receiver<String>,
    /// Unread replies. Only the last has a caller, because the others' futures were dropped.
    owed: usize,
}

impl Dev {
    fn spawn() -> io::Result<Self> {
        let mut command = Command::new("ticketing");
        command
            .args(["dev", "--nodes", "1", "--json", "--control-stdin"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => missing("is not on PATH"),
            _ => missing(&format!("did not run ({error})")),
        })?;
        let (output, (sender, lines)) = (process.stdout.take(), mpsc::channel(1));
        let dev = Self { process, lines, owed: 1 };
        std::thread::Builder::new().name("ticketing-dev".to_owned()).spawn(move || {
            let mut lines =
                output.into_iter().flat_map(|output| BufReader::new(output).lines().map_while(Result::ok));
            lines.try_for_each(|line| sender.blocking_send(line))
        })?;
        Ok(dev)
    }

    async fn reply(&mut self) -> io::Result<Value> {
        let mut line = String::new();
        while self.owed > 0 {
            let silent = || {
                io::Error::other(format!(
                    "the test node did not answer within {} s; check the machine's load",
                    REPLY_TIMEOUT.as_secs()
                ))
            };
            let next = timeout(REPLY_TIMEOUT, self.lines.recv()).await.ok_or_else(silent)?;
            line = next.ok_or_else(|| missing("exited with the error on standard error"))?;
            self.owed -= 1;
        }
        let reply: Value =
            serde_json::from_str(&line).map_err(|_| missing("printed something other than JSON"))?;
        match reply["error"]["message"].as_str() {
            Some(message) => Err(io::Error::other(format!("the test node failed: {message}"))),
            None => Ok(reply),
        }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let began = Instant::now();
        while matches!(self.process.try_wait(), Ok(None)) {
            if began.elapsed() > EXIT_TIMEOUT {
                return drop(self.process.kill().and_then(|()| self.process.wait()));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn missing(problem: &str) -> io::Error {
    io::Error::other(format!(
        "cannot start a test node: the `ticketing` command {problem}. Install the server with `uv tool install PATH` or \
         `pipx install PATH`, where PATH is a checkout or the ticketing_server wheel (Linux or macOS), or set {VARIABLE} \
         to the client.toml of a running node. See docs/guides/testing.md."
    ))
}
