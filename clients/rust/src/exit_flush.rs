//! Writes final releases and cancels after the runtime has shut down.
//!
//! A runtime drops connection tasks and ticket holders in any order. The leader's socket is therefore detached and
//! kept here. Writes to it never block, and replies are ignored.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use rustls::ClientConnection;

use crate::core::types::SessionId;

/// Limit on bytes drained from a socket before it closes.
const UNREAD_MAX: usize = 64 * READ_BUFFER;
/// How long the final drop waits for the server to read the frames and close.
const LINGER: Duration = Duration::from_secs(1);
const READ_BUFFER: usize = 4 * 1024;

/// The detached socket and the frames for it. Either may arrive first.
#[derive(Default)]
pub(crate) struct ExitFlush {
    /// The newest session seen, or 0.
    session: SessionId,
    /// Frames that arrived before the socket.
    payload: Vec<u8>,
    socket: Option<Socket>,
    /// Close the socket as soon as it has arrived and the frames are written.
    closed: bool,
}

impl ExitFlush {
    fn begin(&mut self, session: SessionId) {
        if session > self.session {
            *self = Self { session, ..Self::default() };
        }
    }

    pub(crate) fn send(&mut self, session: SessionId, payload: &[u8]) {
        self.begin(session);
        if session < self.session {
            return;
        }
        match &mut self.socket {
            Some(socket) => socket.send(payload),
            None => self.payload.extend_from_slice(payload),
        }
    }

    /// Takes a dropped task's socket. Closes it unless it belongs to the session that `stays`.
    pub(crate) fn take(&mut self, session: SessionId, mut socket: Socket, stays: bool) {
        if stays {
            self.begin(session);
        }
        if session == self.session {
            socket.send(&std::mem::take(&mut self.payload));
            self.socket = (!self.closed).then_some(socket);
        }
    }

    /// Closes the socket when the broker is dropped, and blocks for up to `LINGER` if it wrote frames.
    ///
    /// A reply to a closed socket resets the connection, and the server then discards the releases it has not read.
    pub(crate) fn finish(&mut self) {
        if let Some(mut socket) = self.socket.take().filter(|socket| socket.wrote) {
            socket.linger = LINGER;
        }
    }

    /// Closes the socket, because the broker has bound to a new runtime.
    pub(crate) fn close(&mut self) {
        self.closed = true;
        self.socket = None;
    }
}

/// A socket detached from its runtime.
pub(crate) struct Socket {
    tcp: TcpStream,
    tls: Option<Box<ClientConnection>>,
    unwritten: Vec<u8>,
    /// Whether the server may have frames left to read.
    wrote: bool,
    linger: Duration,
}

impl Socket {
    /// `tcp` must be non-blocking. `unwritten` is the rest of the task's output buffer.
    pub(crate) fn new(tcp: TcpStream, tls: Option<Box<ClientConnection>>, unwritten: Vec<u8>) -> Self {
        let mut socket = Self { tcp, tls, unwritten, wrote: false, linger: Duration::ZERO };
        socket.send(&[]);
        socket
    }

    fn send(&mut self, payload: &[u8]) {
        self.unwritten.extend_from_slice(payload);
        self.wrote |= !self.unwritten.is_empty();
        // Unwritten bytes go out with the next frames, if any. Otherwise the leases expire.
        if let Err(error) = self.write() {
            log!(Debug, "could not write the final frames: {error}");
        }
    }

    fn write(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            // The TLS connection takes all bytes, and keeps those for which the socket has no room.
            tls.set_buffer_limit(None);
            tls.writer().write_all(&std::mem::take(&mut self.unwritten))?;
            while tls.wants_write() {
                tls.write_tls(&mut self.tcp)?;
            }
        }
        while !self.unwritten.is_empty() {
            let size = self.tcp.write(&self.unwritten)?;
            self.unwritten.drain(..size);
        }
        Ok(())
    }

    fn close(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
        }
        self.write()?;
        self.tcp.shutdown(Shutdown::Write)?;
        // Closing with unread bytes resets the connection, which discards frames that the server has not read.
        let mut buffer = [0; READ_BUFFER];
        let mut unread = 0;
        let deadline = Instant::now() + self.linger;
        while unread < UNREAD_MAX {
            let remaining = deadline.saturating_duration_since(Instant::now());
            self.tcp.set_nonblocking(remaining.is_zero())?;
            self.tcp.set_read_timeout(Some(remaining).filter(|time| !time.is_zero()))?;
            match self.tcp.read(&mut buffer) {
                Ok(0) => break,
                Ok(size) => unread += size,
                // The kernel does not restart a read that has a timeout after a signal.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // `WouldBlock` is expected, and no other error can be handled here.
        self.close().ok();
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Returns a detached socket and the server's end of it.
    fn pair(unwritten: &[u8]) -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_nonblocking(true).unwrap();
        (Socket::new(client, None, unwritten.to_vec()), listener.accept().unwrap().0)
    }

    fn read_to_end(server: &mut TcpStream) -> String {
        let mut received = String::new();
        server.read_to_string(&mut received).unwrap();
        received
    }

    #[test]
    fn the_tasks_buffer_is_written_before_early_and_late_frames() {
        let mut exit_flush = ExitFlush::default();
        let (socket, mut server) = pair(b"left ");
        exit_flush.send(5, b"early ");
        exit_flush.take(5, socket, true);
        exit_flush.send(5, b"late");
        exit_flush.close();
        assert_eq!(read_to_end(&mut server), "left early late");
    }

    #[test]
    fn a_socket_that_arrives_after_rebinding_is_flushed_and_closed() {
        let mut exit_flush = ExitFlush::default();
        let (socket, mut server) = pair(b"");
        exit_flush.send(5, b"early");
        exit_flush.close();
        exit_flush.take(5, socket, false);
        assert_eq!(read_to_end(&mut server), "early");
        // Another session's socket closes immediately.
        let (socket, mut server) = pair(b"left");
        exit_flush.take(6, socket, false);
        assert_eq!(read_to_end(&mut server), "left");
    }

    #[test]
    fn a_newer_session_replaces_an_older_one() {
        let mut exit_flush = ExitFlush::default();
        let (first, mut server) = pair(b"");
        exit_flush.take(5, first, true);
        let (second, mut next) = pair(b"");
        exit_flush.take(9, second, true);
        exit_flush.send(5, b"too late");
        exit_flush.send(9, b"in time");
        assert_eq!(read_to_end(&mut server), "");
        drop(exit_flush);
        assert_eq!(read_to_end(&mut next), "in time");
    }

    #[test]
    fn a_slow_server_can_reply_without_being_reset() {
        let mut exit_flush = ExitFlush::default();
        let (socket, mut server) = pair(b"release");
        exit_flush.take(5, socket, true);
        let client = std::thread::spawn(move || exit_flush.finish());
        assert_eq!(read_to_end(&mut server), "release");
        for _ in 0..3 {
            std::thread::sleep(Duration::from_millis(10));
            server.write_all(b"reply").expect("the client must keep its socket open");
        }
        drop(server);
        client.join().unwrap();
    }

    /// Linux interrupts a read that has a timeout when the thread handles a signal, and when a stopped process resumes.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_signal_does_not_end_the_wait_for_the_server() {
        let mut signals = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::window_change()).unwrap();
        let (mut socket, mut server) = pair(b"release");
        socket.linger = Duration::from_secs(60);
        let (sender, thread) = std::sync::mpsc::channel();
        let client = std::thread::spawn(move || {
            sender.send(std::fs::read_link("/proc/thread-self").unwrap()).unwrap();
            drop(socket);
        });
        let thread = thread.recv().unwrap();
        assert_eq!(read_to_end(&mut server), "release");
        for _ in 0..3 {
            // The signal goes to the thread whose id is given.
            let kill = format!("kill -s WINCH {}", thread.file_name().unwrap().to_string_lossy());
            let sent = std::process::Command::new("sh").args(["-c", &kill]).status().unwrap();
            assert!(sent.success(), "the client must still be waiting");
            signals.recv().await;
            server.write_all(b"reply").expect("the client must keep its socket open");
        }
        assert!(!client.is_finished());
        drop(server);
        client.join().unwrap();
    }

    #[test]
    fn unread_replies_do_not_discard_the_final_frames() {
        let (mut socket, mut server) = pair(b"");
        server.write_all(b"unread").unwrap();
        let mut peeked = [0; 1];
        while socket.tcp.peek(&mut peeked).is_err() {}
        socket.send(b"words");
        drop(socket);
        assert_eq!(read_to_end(&mut server), "words");
    }
}
