//! The task for one connection: it dials, runs a session, and redials when the session closes.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::clock::timeout;
use crate::core::Next;
use crate::core::types::{ConnectionId, SessionId};
use crate::dial::dial;
use crate::exit_flush::Socket;
use crate::protocol::fields::split_address;
use crate::shared::{Shared, TaskGuard};
use crate::stream::Stream;
use crate::timer::READ_FIRST;

/// How long a closing broker lets the server read its last frames. Tests allow more, because they load the
/// machine.
const FLUSH: Duration = Duration::from_secs(if cfg!(test) { 20 } else { 1 });
const READ_BUFFER: usize = 32 * 1024;

/// Runs until the pool removes the connection.
pub(crate) async fn run(guard: TaskGuard, address: String, wake: Arc<Notify>) {
    let (shared, id) = (&guard.shared, guard.id);
    let Ok((host, port)) = split_address(&address) else { return };
    while shared.with(|core| core.pool.is_wanted(id)) {
        if let Some(changed) = shared.access.reload(&shared.with(|core| core.pool.identity.clone())) {
            shared.with(|core| core.reconfigure(changed, shared.clock.now()));
        }
        let dial_began = shared.clock.now();
        let reason = tokio::select! {
            dialled = dial(shared, id, host, port) => match dialled {
                Ok(stream) => {
                    let session = shared.with(|core| core.pool.connected(id, dial_began, shared.clock.now()));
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
        timeout(Duration::from_nanos(pause), interrupted).await;
    }
}

async fn removed(shared: &Arc<Shared>, id: ConnectionId, wake: &Notify) {
    while shared.with(|core| core.pool.is_wanted(id)) {
        wake.notified().await;
    }
}

/// Moves bytes between the socket and the core until the session closes.
async fn serve(shared: &Arc<Shared>, session: SessionId, stream: Stream, wake: &Notify) {
    let (reader, writer) = tokio::io::split(stream);
    let transport = Transport { reader, writer, output: Output::default() };
    let mut guard = SocketGuard { shared, session, transport: Some(transport) };
    let Some(Transport { reader, writer, output }) = &mut guard.transport else { return };
    let mut buffer = vec![0; READ_BUFFER];
    let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
    let (mut timer_at, mut overdue) = (u64::MAX, false);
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
                (timer_at, overdue) = (moment, false);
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
                    timeout(FLUSH, final_write).await;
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
            () = &mut timer => if std::mem::replace(&mut overdue, true) {
                timer_at = u64::MAX;
                let now = shared.clock.now();
                shared.with(|core| core.on_timer(session, now));
            } else {
                timer.as_mut().reset(Instant::now() + READ_FIRST);
            },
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
            Err(error) => log!(Debug, "cannot detach a socket from its runtime: {error}"),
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
