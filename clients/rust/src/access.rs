//! How a broker reaches its cluster: the addresses, client token and TLS mode, which can follow `client.toml`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::arguments;
use crate::config::{Connection, Source};
use crate::core::Target;
use crate::error::TicketError;
use crate::tls::{Connector, Tls};

#[derive(Default)]
pub(crate) struct Access(Mutex<State>);

#[derive(Default)]
struct State {
    /// What the program set itself, which overrides the configuration.
    given: Connection,
    source: Option<Source>,
    target: Target,
    mode: Tls,
    tls: Option<Arc<Connector>>,
    /// The latest reason for ignoring the configuration, so that it is logged once.
    problem: String,
}

impl Access {
    pub(crate) fn new(given: Connection, source: Option<Source>) -> Result<Self, TicketError> {
        let mut state = State { given, source, ..State::default() };
        state.load(true)?;
        Ok(Self(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn target(&self) -> Target {
        self.state().target.clone()
    }

    /// `None` without TLS.
    pub(crate) fn tls(&self) -> Option<Arc<Connector>> {
        self.state().tls.clone()
    }

    /// Reads the configuration again, and returns the target if it has changed. An invalid file changes nothing.
    pub(crate) fn reload(&self) -> Option<Target> {
        let mut state = self.state();
        state.source.as_ref().filter(|source| source.can_be_read_again())?;
        let before = state.target.clone();
        let problem = state.load(false).err().map(|error| error.to_string()).unwrap_or_default();
        if !problem.is_empty() && problem != state.problem {
            log!(Warn, "keeping the previous connection settings: {problem}");
        }
        state.problem = problem;
        (state.target != before).then(|| {
            log!(Info, "using the changed addresses or client token from the configuration");
            state.target.clone()
        })
    }
}

impl State {
    /// Changes nothing if it fails.
    fn load(&mut self, first: bool) -> Result<(), TicketError> {
        let found = match &mut self.source {
            Some(source) => source.read(self.given.clone())?,
            None => self.given.clone(),
        };
        let blame = |error| match &self.source {
            Some(source) => source.blame(&self.given, error),
            None => error,
        };
        let addresses = arguments::addresses(found.addrs.unwrap_or_default()).map_err(blame)?;
        let mode = found.tls.unwrap_or_default();
        if first || (mode != self.mode && mode.verifies()) {
            self.tls = Connector::new(&mode).map_err(blame)?.map(Arc::new);
            self.mode = mode;
        }
        let tokens = arguments::token_spellings(found.token.unwrap_or_default());
        self.target = Target { addresses, tokens, verified: self.tls.as_ref().is_some_and(|tls| tls.verified) };
        Ok(())
    }
}
