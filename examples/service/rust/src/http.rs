//! Just enough HTTP for the example. In your service, use a framework and its graceful shutdown instead.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A status and a body.
pub(super) type Response = (u16, String);

/// Passes each request's method and path to `handle`. After `stop`, it finishes the requests that have begun.
pub(super) async fn serve<F: Future<Output = Response> + Send + 'static>(
    listener: TcpListener,
    handle: impl Fn(String) -> F + Clone + Send + 'static,
    stop: impl Future,
) {
    let stopping = watch::Sender::new(());
    let accept = async {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(answer(stream, handle.clone(), stopping.subscribe()))),
                Err(error) => {
                    log::warn!("cannot accept a connection: {error}; trying again");
                    sleep(Duration::from_secs(1)).await;
                }
            }
        }
    };
    tokio::select! {
        _ = accept => {}
        _ = stop => {}
    }
    drop(listener);
    stopping.send_replace(());
    stopping.closed().await; // Each connection holds a receiver.
}

async fn answer<F: Future<Output = Response>>(
    mut stream: TcpStream,
    handle: impl FnOnce(String) -> F,
    mut stopping: watch::Receiver<()>,
) -> io::Result<()> {
    let request = tokio::select! {
        request = timeout(Duration::from_secs(60), read_request(&mut stream)) => request??,
        _ = stopping.changed() => return Ok(()),
    };
    let (status, body) = handle(request).await;
    let head = format!("HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await
}

async fn read_request(stream: &mut TcpStream) -> io::Result<String> {
    let mut lines = BufReader::new(stream.take(16 * 1024)).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    while !lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?.is_empty() {}
    Ok(first.rsplit_once(' ').ok_or(io::ErrorKind::InvalidData)?.0.to_owned())
}
