//! A box office. Every replica sells seats, and the elected one keeps the sales report. See ../../README.md.

mod http;

use std::error::Error;
use std::fs::OpenOptions;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use ticketing::{Term, TicketBroker, TicketError};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;

#[derive(Clone)]
struct BoxOffice {
    broker: TicketBroker,
    lease: Duration,
    payment: Duration,
    report_file: String,
}

impl BoxOffice {
    async fn handle(self, request: String) -> http::Response {
        let Some(seat) = request.strip_prefix("POST /seats/") else {
            return (404, "use POST /seats/SEAT".to_owned());
        };
        match self.sell(seat).await {
            Ok(Some(token)) => (200, token.to_string()),
            Ok(None) => (503, "the seat's lock was lost; try again".to_owned()),
            Err(error @ TicketError::Timeout { .. }) if !error.is_unavailable() => (423, error.to_string()),
            Err(error @ TicketError::InvalidInput { .. }) => (400, error.to_string()),
            Err(error) => (503, error.to_string()),
        }
    }

    /// Returns the fencing token of the sale, or `None` if the lease was lost.
    async fn sell(&self, seat: &str) -> Result<Option<u64>, TicketError> {
        let lock = self.broker.lock(format!("seat/{seat}"));
        let ticket = lock.wait(Duration::from_secs(10)).lease(self.lease).await?;
        println!("selling seat {seat} with token {}", ticket.token());
        sleep(self.payment).await; // Stands for the payment, and for a write that checks the token.
        println!("sold seat {seat}");
        Ok(ticket.release().await?.then_some(ticket.token()))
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
        save_report(&self.report_file, term.token()).await?;
        println!("stopped leading");
        Ok(())
    }
}

/// Stands for an upload. A real store would check the token, because the lease may have been lost.
async fn save_report(path: &str, token: u64) -> Result<(), String> {
    sleep(Duration::from_secs(1)).await;
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(format!("report by token {token}\n").as_bytes()))
        .map_err(|error| format!("cannot save the report to {path}: {error}; check REPORT_FILE"))
}

async fn run() -> Result<(), Box<dyn Error>> {
    let office = BoxOffice {
        broker: TicketBroker::from_config()?,
        lease: Duration::from_secs(number("LEASE_SECONDS", 30)?),
        payment: Duration::from_millis(number("PAYMENT_MS", 200)?),
        report_file: std::env::var("REPORT_FILE").unwrap_or_else(|_| "report.txt".to_owned()),
    };
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = TcpListener::bind(format!("127.0.0.1:{}", number("PORT", 8080)?)).await?;
    println!("listening on {}", listener.local_addr()?);

    let stop = watch::Sender::new(false);
    let stopping = || async { drop(stop.subscribe().wait_for(|stop| *stop).await) };
    let handler = office.clone();
    let server = http::serve(listener, move |request| handler.clone().handle(request), stopping());
    let election = async {
        let result = office.stand_for_election().await;
        stop.send_replace(true); // A failed election stops the service too.
        result
    };
    let shutdown = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = stopping() => {}
        }
        // Drain while the server stops, so that requests which wait for a lock end now.
        stop.send_replace(true);
        office.broker.drain(Duration::from_secs(20)).await
    };
    // `select!` would drop the other two futures, and cut a payment or the report short.
    let ((), result, drained) = tokio::join!(server, election, shutdown);
    if !drained {
        log::warn!("some work outlasted the drain; its locks stay held until their leases expire");
    }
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
