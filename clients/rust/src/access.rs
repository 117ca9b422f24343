//! How a broker reaches its cluster: the addresses, client token and TLS mode, which can follow `client.toml`.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio_rustls::TlsConnector;

use crate::arguments;
use crate::config::{Connection, Source};
use crate::core::{Identity, Target};
use crate::error::TicketError;
use crate::tls::{Connector, Tls};

const KEEPING: &str = "keeping the previous connection settings";

#[derive(Default)]
pub(crate) struct Access(Mutex<State>);

#[derive(Default)]
struct State {
    /// What the program set itself, which overrides the configuration.
    given: Connection,
    source: Option<Source>,
    target: Target,
    mode: Tls,
    tls: Option<Connector>,
    /// The latest reason for ignoring the configuration, so that it is logged once.
    problem: String,
    /// The latest readable configuration may describe another cluster, and so may the CA file beside it.
    foreign: bool,
}

impl Access {
    pub(crate) fn new(given: Connection, source: Option<Source>) -> Result<Self, TicketError> {
        let mut state = State { given, source, ..State::default() };
        let (addresses, found) = state.read()?;
        state.apply(addresses, found, true)?;
        Ok(Self(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn target(&self) -> Target {
        self.state().target.clone()
    }

    /// The connector for one connection attempt, or `None` without TLS.
    pub(crate) fn tls(&self) -> Option<TlsConnector> {
        let state = self.state();
        state.tls.as_ref().map(|tls| tls.current(!state.foreign))
    }

    /// Reads the configuration again, and returns the target if it has changed. A file changes nothing if it is
    /// invalid, or if it may belong to another cluster.
    pub(crate) fn reload(&self, identity: &Identity) -> Option<Target> {
        let mut state = self.state();
        state.source.as_ref().filter(|source| source.can_be_read_again())?;
        let before = state.target.clone();
        let problem = match state.read() {
            Ok((addresses, found)) => {
                let foreign = identity.target_problem(&before, &addresses, found.cluster_id.as_deref());
                state.foreign = foreign.is_some();
                foreign.or_else(|| state.apply(addresses, found, false).err().map(|error| error.to_string()))
            }
            Err(error) => Some(error.to_string()),
        }
        .unwrap_or_default();
        if !problem.is_empty() && problem != state.problem {
            if state.foreign {
                log!(Error, "{KEEPING}: {problem}");
            } else {
                log!(Warn, "{KEEPING}: {problem}");
            }
        }
        state.problem = problem;
        (state.target != before).then(|| {
            log!(Info, "using the changed addresses, cluster ID or client token from the configuration");
            state.target.clone()
        })
    }
}

impl State {
    /// Returns the checked addresses, and the other settings.
    fn read(&mut self) -> Result<(Vec<String>, Connection), TicketError> {
        let mut found = match &mut self.source {
            Some(source) => source.read(self.given.clone())?,
            None => self.given.clone(),
        };
        let addresses = arguments::addresses(found.addrs.take().unwrap_or_default());
        Ok((addresses.map_err(|error| self.blame(error))?, found))
    }

    fn blame(&self, error: TicketError) -> TicketError {
        match &self.source {
            Some(source) => source.blame(&self.given, error),
            None => error,
        }
    }

    /// Changes nothing if it fails.
    fn apply(&mut self, addresses: Vec<String>, found: Connection, first: bool) -> Result<(), TicketError> {
        let mode = found.tls.unwrap_or_default();
        if first || (mode != self.mode && mode.verifies()) {
            self.tls = Connector::new(&mode).map_err(|error| self.blame(error))?;
            self.mode = mode;
        }
        let token = arguments::client_token(&found.token.unwrap_or_default());
        let verified = self.tls.as_ref().is_some_and(|tls| tls.verified);
        self.target = Target { addresses, cluster_id: found.cluster_id, token, verified };
        Ok(())
    }
}
