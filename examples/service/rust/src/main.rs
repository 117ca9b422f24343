//! A box office. Every replica sells seats, and the elected one keeps the sales report. See ../../README.md.

use std::error::Error;
use std::fs::OpenOptions;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use ticketing::{Term, Ticket, TicketBroker, TicketError};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

#[derive(Clone)]
struct BoxOffice {
    broker: TicketBroker,
    lease: Duration,
    payment: Duration,
    report_file: String,
}

fn status_of(error: TicketError) -> StatusCode {
    StatusCode::from_u16(error.http_status()).expect("a valid status")
}

/// The seat is a number, because "017" and "17" must lock the same key.
async fn sell(State(office): State<BoxOffice>, Path(seat): Path<u32>) -> Result<String, StatusCode> {
    // In a rush, buyers beyond the limit get a timeout at once, and do not slow the others down.
    let lock = office.broker.lock(format!("seat/{seat}")).max_waiting(10);
    let ticket = lock.wait(Duration::from_secs(10)).lease(office.lease).await.map_err(status_of)?;
    // axum drops this future if the buyer disconnects. That should end a wait, but not a payment.
    tokio::spawn(office.pay(seat, ticket)).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?
}

impl BoxOffice {
    /// Dropping the ticket releases it in the background, so a failed release cannot fail a completed sale.
    async fn pay(self, seat: u32, ticket: Ticket) -> Result<String, StatusCode> {
        println!("selling seat {seat} with token {}", ticket.token());
        tokio::select! {
            // This stands for work that can stop anywhere. A transaction cannot, because a dropped commit may still
            // succeed, so copy "Sell a seat" from the crate's README for one. A payment needs an idempotency key.
            () = sleep(self.payment) => {}
            _ = ticket.wait_lost() => return Err(StatusCode::SERVICE_UNAVAILABLE),
        }
        println!("sold seat {seat}");
        Ok(ticket.token().to_string())
    }

    async fn stand_for_election(&self) -> Result<(), Box<dyn Error>> {
        let lock = self.broker.lock("report").lease(self.lease);
        match lock.try_lead(|term| self.keep_report(term)).await {
            Ok(result_of_the_work) => result_of_the_work,
            Err(TicketError::Closed { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn keep_report(&self, term: Term) -> Result<(), Box<dyn Error>> {
        println!("leading with token {}", term.token());
        term.stopped().await;
        // A drain keeps the key until this function returns, so the next leader finds the report.
        // After a lost lease, that leader may already have a newer one.
        if !term.lost() {
            save_report(&self.report_file, term.token()).await?;
        }
        println!("stopped leading");
        Ok(())
    }
}

/// Stands for an upload. A real store records the election's fencing token before the leader reads, and accepts a write
/// only while that token is still the highest.
async fn save_report(path: &str, token: u64) -> Result<(), String> {
    sleep(Duration::from_secs(1)).await;
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(format!("report by token {token}\n").as_bytes()))
        .map_err(|error| format!("cannot save the report to {path}: {error}; check REPORT_FILE"))
}

async fn run() -> Result<(), Box<dyn Error>> {
    let office = BoxOffice {
        broker: TicketBroker::from_config()?,
        lease: Duration::from_secs(number("LEASE_SECONDS", 5)?),
        payment: Duration::from_millis(number("PAYMENT_MS", 200)?),
        report_file: std::env::var("REPORT_FILE").unwrap_or_else(|_| "report.txt".to_owned()),
    };
    let drain_time = Duration::from_secs(number("DRAIN_SECONDS", 20)?);
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = TcpListener::bind(format!("127.0.0.1:{}", number("PORT", 8080)?)).await?;
    println!("listening on {}", listener.local_addr()?);

    let stop = watch::Sender::new(false);
    let stopping = || {
        let mut stop = stop.subscribe();
        async move { drop(stop.wait_for(|stop| *stop).await) }
    };
    let routes = Router::new().route("/seats/{seat}", post(sell)).with_state(office.clone());
    let server = tokio::spawn(axum::serve(listener, routes).with_graceful_shutdown(stopping()).into_future());
    let election = async {
        let result = office.stand_for_election().await;
        stop.send_replace(true); // A failed election stops the service too.
        Ok(result)
    };
    let shutdown = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = stopping() => {}
        }
        // Drain while the server stops, so that requests which wait for a lock end now.
        stop.send_replace(true);
        let drained = office.broker.drain(drain_time).await;
        drained.then_some(()).ok_or("work outlasted the drain and was stopped; raise DRAIN_SECONDS")
    };
    // After a failed drain the leases are no longer extended. Leaving `main` drops the remaining work.
    let (result, ()) = tokio::try_join!(election, shutdown)?;
    timeout(Duration::from_secs(2), server).await.ok(); // The last responses may still be unsent.
    println!("stopped");
    result
}

fn number(name: &str, default: u64) -> Result<u64, String> {
    let Ok(text) = std::env::var(name) else { return Ok(default) };
    text.parse().map_err(|_| format!("{name} must be a whole number, not {text:?}"))
}

/// Shows the library's warnings, such as a lost lease. Any logger for the `log` crate will do.
struct Warnings;

impl log::Log for Warnings {
    fn enabled(&self, _: &log::Metadata) -> bool {
        true
    }

    fn log(&self, record: &log::Record) {
        eprintln!("warning: {}", record.args());
    }

    fn flush(&self) {}
}

#[tokio::main]
async fn main() -> ExitCode {
    log::set_logger(&Warnings).expect("the first logger");
    log::set_max_level(log::LevelFilter::Warn);
    if let Err(error) = run().await {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
