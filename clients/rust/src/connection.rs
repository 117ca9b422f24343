//! The task for one connection: it dials, runs a session, and redials when the session closes.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::ClientConnection;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_rustls::client::TlsStream;

use crate::core::Next;
use crate::core::session::HANDSHAKE_TIMEOUT;
use crate::core::types::{CloseKind, CloseReason, ConnectionId, SessionId};
use crate::exit_flush::Socket;
use crate::protocol::fields::split_address;
use crate::resolve::Resolver;
use crate::shared::{Shared, TaskGuard};
use crate::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_nanos(HANDSHAKE_TIMEOUT);
/// How long a closing broker lets the server read its last frames. Tests allow more, because they load the
/// machine.
const FLUSH: Duration = Duration::from_secs(if cfg!(test) { 20 } else { 1 });
const READ_BUFFER: usize = 32 * 1024;

/// Runs until the pool removes the connection.
pub(crate) async fn run(guard: TaskGuard, address: String, wake: Arc<Notify>) {
    let (shared, id) = (&guard.shared, guard.id);
    let Ok((host, port)) = split_address(&address) else { return };
    let mut dialler = Dialler { resolver: Resolver::new(host, port), host, rotation: id as usize };
    while shared.with(|core| core.pool.is_wanted(id)) {
        let reason = tokio::select! {
            dialled = dialler.dial(shared) => match dialled {
                Ok(stream) => {
                    let session = shared.with(|core| core.pool.connected(id, shared.clock.now()));
                    let Some(session) = session else { return };
                    serve(shared, session, stream, &wake).await;
                    None
                }
                Err(reason) => Some(reason),
            },
            () = removed(shared, id, &wake) => return,
        };
        let Some(pause) = shared.with(|core| core.disconnected(id, reason, shared.clock.now())) else { return };
        let interrupted = async {
            while shared.with(|core| core.pool.keep_backing_off(id)) {
                wake.notified().await;
            }
        };
        timeout(Duration::from_nanos(pause), interrupted).await.ok();
    }
}

async fn removed(shared: &Arc<Shared>, id: ConnectionId, wake: &Notify) {
    while shared.with(|core| core.pool.is_wanted(id)) {
        wake.notified().await;
    }
}

struct Dialler<'a> {
    resolver: Resolver,
    host: &'a str,
    rotation: usize,
}

impl Dialler<'_> {
    async fn dial(&mut self, shared: &Shared) -> Result<Stream, CloseReason> {
        let late =
            || CloseReason::new(CloseKind::Io, format!("no connection within {} s", CONNECT_TIMEOUT.as_secs()));
        let tcp = timeout(CONNECT_TIMEOUT, self.connect())
            .await
            .map_err(|_| late())?
            .map_err(|error| CloseReason::new(CloseKind::Io, format!("cannot connect: {error}")))?;
        let Some(tls) = &shared.tls else { return Ok(Stream::Plain(tcp)) };
        let name = tls::server_name(self.host).map_err(|detail| CloseReason::new(CloseKind::Tls, detail))?;
        match timeout(CONNECT_TIMEOUT, tls.current().connect(name, tcp)).await {
            Err(_) => Err(CloseReason::new(
                CloseKind::Io,
                format!("the TLS handshake did not finish within {} s", CONNECT_TIMEOUT.as_secs()),
            )),
            Ok(Ok(stream)) => Ok(Stream::Tls(Box::new(stream))),
            Ok(Err(error)) => Err(tls_failure(&error)),
        }
    }

    /// Tries each of the host's IP addresses.
    async fn connect(&mut self) -> io::Result<TcpStream> {
        let mut found = self.resolver.addresses().await?;
        // Rotate, so that retries and parallel connections start with different addresses.
        let first = self.rotation % found.len();
        self.rotation = self.rotation.wrapping_add(1);
        found.rotate_left(first);
        let share = CONNECT_TIMEOUT / u32::try_from(found.len().min(4)).unwrap_or(4);
        let mut failure = io::Error::from(io::ErrorKind::NotFound);
        for target in found {
            match timeout(share, connect_tcp(target)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => failure = error,
                Err(_) => failure = io::Error::new(io::ErrorKind::TimedOut, "timed out"),
            }
        }
        Err(failure)
    }
}

async fn connect_tcp(target: SocketAddr) -> io::Result<TcpStream> {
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
        return CloseReason::new(CloseKind::Tls, format!("cannot verify the server's certificate: {error}"));
    }
    CloseReason::new(CloseKind::Io, format!("the TLS handshake failed: {error}"))
}

/// Moves bytes between the socket and the core until the session closes.
async fn serve(shared: &Arc<Shared>, session: SessionId, stream: Stream, wake: &Notify) {
    let (reader, writer) = tokio::io::split(stream);
    let transport = Transport { reader, writer, output: Output::default() };
    let mut guard = SocketGuard { shared, session, transport: Some(transport) };
    let Some(Transport { reader, writer, output }) = &mut guard.transport else { return };
    let mut buffer = vec![0; READ_BUFFER];
    let mut timer = pin!(tokio::time::sleep(CONNECT_TIMEOUT));
    let mut timer_at = u64::MAX;
    loop {
        let writable = output.is_written();
        if writable {
            output.reset();
        }
        // Take new frames only after the kernel has accepted the previous ones, so that queued requests stay
        // provably unsent. Read the clock inside the lock, so that it is later than the start of every wait.
        let (next, now) = shared.with(|core| {
            let now = shared.clock.now();
            (core.poll_session(session, writable, &mut output.bytes, now), now)
        });
        match next {
            Next::Continue(moment) if moment == timer_at => {}
            Next::Continue(moment) => {
                timer_at = moment;
                timer.as_mut().reset(Instant::now() + Duration::from_nanos(moment.saturating_sub(now)));
            }
            Next::Close { flush, expects_reply } => {
                if flush {
                    let final_write = async {
                        output.write(writer).await?;
                        writer.shutdown().await?;
                        // Let the server close first. Closing with replies outstanding resets the connection,
                        // which discards frames that the server has not read.
                        while expects_reply && reader.read(&mut buffer).await? > 0 {}
                        io::Result::Ok(())
                    };
                    // The session is closed either way, and a server that does not read must not block shutdown.
                    drop(timeout(FLUSH, final_write).await);
                }
                guard.transport = None;
                return;
            }
            Next::Detach => return,
        }
        tokio::select! {
            biased;
            written = output.write(writer), if !output.is_written() => {
                if let Err(error) = written {
                    lost(shared, session, &format!("the connection was lost: {error}"));
                }
            }
            read = reader.read(&mut buffer) => match read {
                Ok(0) => lost(shared, session, "the server closed the connection"),
                Ok(size) => {
                    let now = shared.clock.now();
                    shared.with(|core| core.received(session, &buffer[..size], now));
                }
                Err(error) => lost(shared, session, &format!("the connection was lost: {error}")),
            },
            () = wake.notified() => {}
            () = &mut timer => {
                timer_at = u64::MAX;
                let now = shared.clock.now();
                shared.with(|core| core.on_timer(session, now));
            }
        }
    }
}

fn lost(shared: &Arc<Shared>, session: SessionId, detail: &str) {
    let now = shared.clock.now();
    shared.with(|core| core.transport_lost(session, detail, now));
}

struct Transport {
    reader: ReadHalf<Stream>,
    writer: WriteHalf<Stream>,
    output: Output,
}

/// Hands the socket to `ExitFlush` if the runtime drops the task. `transport` is `None` after a normal close.
struct SocketGuard<'a> {
    shared: &'a Arc<Shared>,
    session: SessionId,
    transport: Option<Transport>,
}

impl Drop for SocketGuard<'_> {
    fn drop(&mut self) {
        let Some(Transport { reader, writer, mut output }) = self.transport.take() else { return };
        let unwritten = output.bytes.split_off(output.written);
        match reader.unsplit(writer).into_std() {
            Ok((tcp, tls)) => self.shared.detach(self.session, Socket::new(tcp, tls, unwritten)),
            Err(error) => log::debug!("cannot detach a socket from its runtime: {error}"),
        }
    }
}

/// A partly written buffer. Its methods are cancellation safe.
#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    written: usize,
    flushed: bool,
}

impl Output {
    fn is_written(&self) -> bool {
        self.written == self.bytes.len() && (self.flushed || self.bytes.is_empty())
    }

    fn reset(&mut self) {
        self.bytes.clear();
        self.written = 0;
        self.flushed = false;
    }

    async fn write(&mut self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        while self.written < self.bytes.len() {
            match writer.write(&self.bytes[self.written..]).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                size => self.written += size,
            }
        }
        writer.flush().await?;
        self.flushed = true;
        Ok(())
    }
}

/// A connection with or without TLS.
enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Detaches the socket from its runtime.
    fn into_std(self) -> io::Result<(std::net::TcpStream, Option<Box<ClientConnection>>)> {
        match self {
            Self::Plain(tcp) => Ok((tcp.into_std()?, None)),
            Self::Tls(stream) => {
                let (tcp, tls) = stream.into_inner();
                Ok((tcp.into_std()?, Some(Box::new(tls))))
            }
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, data),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, data),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
