//! Opens one connection: the name look-up, TCP and TLS.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use rustls::AlertDescription;
use tokio::net::TcpStream;

use crate::clock::timeout;
use crate::core::session::HANDSHAKE_TIMEOUT;
use crate::core::types::{CloseKind, CloseReason, ConnectionId};
use crate::shared::Shared;
use crate::stream::Stream;
use crate::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_nanos(HANDSHAKE_TIMEOUT);
/// How long one of a name's addresses may take before the next is tried beside it.
const NEXT_ADDRESS: Duration = Duration::from_millis(250);

pub(crate) async fn dial(
    shared: &Arc<Shared>,
    id: ConnectionId,
    host: &str,
    port: u16,
) -> Result<Stream, CloseReason> {
    let failed = |detail: String| CloseReason::new(CloseKind::Io, detail);
    shared.with(|core| core.resolving(id, true, shared.clock.now()));
    let found = shared.resolver.addresses(host, port).await;
    shared.with(|core| core.resolving(id, false, shared.clock.now()));
    let tcp = timeout(CONNECT_TIMEOUT, connect_any(found.map_err(failed)?))
        .await
        .ok_or_else(|| failed(format!("no connection within {} s", CONNECT_TIMEOUT.as_secs())))?
        .map_err(|error| failed(format!("cannot connect: {error}")))?;
    let Some(tls) = shared.access.tls() else { return Ok(Stream::Plain(tcp)) };
    let name = tls::server_name(host).map_err(|detail| CloseReason::new(CloseKind::Tls, detail))?;
    match timeout(CONNECT_TIMEOUT, tls.connect(name, tcp)).await {
        None => Err(failed(format!("the TLS handshake did not finish within {} s", CONNECT_TIMEOUT.as_secs()))),
        Some(Ok(stream)) => Ok(Stream::Tls(Box::new(stream))),
        Some(Err(error)) => Err(tls_failure(&error)),
    }
}

type Attempt = Pin<Box<dyn Future<Output = io::Result<TcpStream>> + Send>>;

/// Returns the first connection that succeeds, or the last error.
async fn connect_any(targets: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut targets = targets.into_iter();
    let mut attempts: Vec<Attempt> = Vec::new();
    let mut failure = io::Error::from(io::ErrorKind::NotFound);
    loop {
        attempts.extend(targets.next().map(|target| Box::pin(connect(target)) as Attempt));
        if attempts.is_empty() {
            return Err(failure);
        }
        let finished = poll_fn(|context| {
            for (at, attempt) in attempts.iter_mut().enumerate() {
                if let Poll::Ready(result) = attempt.as_mut().poll(context) {
                    return Poll::Ready((at, result));
                }
            }
            Poll::Pending
        });
        match timeout(NEXT_ADDRESS, finished).await {
            Some((_, Ok(stream))) => return Ok(stream),
            Some((at, Err(error))) => {
                failure = error;
                drop(attempts.remove(at));
            }
            None => {}
        }
    }
}

async fn connect(target: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(target).await?;
    if stream.local_addr()? == stream.peer_addr()? {
        // TCP self-connection: the kernel chose the dialled port as the source port, so nothing listens there.
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "connected to itself"));
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn tls_failure(error: &io::Error) -> CloseReason {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    if matches!(cause, Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)) {
        let reason = CloseReason::new(CloseKind::Tls, format!("cannot verify the server's certificate: {error}"));
        return CloseReason { expired: cause.is_some_and(has_expired), ..reason };
    }
    CloseReason::new(CloseKind::Io, format!("the TLS handshake failed: {error}"))
}

/// Judges by the TLS alert, because the error's variant differs between the versions of rustls 0.23 that a program
/// may have pinned. That alert also covers a certificate that is not valid yet.
fn has_expired(error: &rustls::Error) -> bool {
    let rustls::Error::InvalidCertificate(fault) = error else { return false };
    AlertDescription::from(fault.clone()) == AlertDescription::CertificateExpired
}
