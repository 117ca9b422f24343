//! Resolves host names for each connection attempt.
//!
//! Lookups run on a detached thread. Dropping a runtime joins its blocking pool, so a dead name server would
//! otherwise delay shutdown.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use tokio::sync::oneshot;

/// Resolves one name, with at most one lookup in progress.
pub(crate) struct Resolver {
    host: String,
    port: u16,
    pending: Option<oneshot::Receiver<io::Result<Vec<SocketAddr>>>>,
}

impl Resolver {
    pub(crate) fn new(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port, pending: None }
    }

    /// Returns all addresses in the system's order. If the future is dropped, the next call reuses its lookup.
    pub(crate) async fn addresses(&mut self) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = self.host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, self.port)]);
        }
        let pending = match self.pending.take() {
            Some(pending) => pending,
            None => self.start()?,
        };
        let found = self.pending.insert(pending).await;
        self.pending = None;
        let found = found.map_err(|_| io::Error::other("the name lookup thread failed"))??;
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
        }
        Ok(found)
    }

    fn start(&self) -> io::Result<oneshot::Receiver<io::Result<Vec<SocketAddr>>>> {
        let (found, pending) = oneshot::channel();
        let target = (self.host.clone(), self.port);
        std::thread::Builder::new().name("ticketing-resolve".to_owned()).spawn(move || {
            // The receiver may have been dropped.
            drop(found.send(target.to_socket_addrs().map(Iterator::collect)));
        })?;
        Ok(pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn resolves_ip_literals_and_names() {
        let found = Resolver::new("fd00::2", 5225).addresses().await.unwrap();
        assert_eq!(found, ["[fd00::2]:5225".parse().unwrap()]);
        let found = Resolver::new("localhost", 5225).addresses().await.unwrap();
        assert!(found.iter().all(|address| address.ip().is_loopback() && address.port() == 5225), "{found:?}");
        assert!(Resolver::new("name.invalid", 1).addresses().await.is_err());
    }
}
