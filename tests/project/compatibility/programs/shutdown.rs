// A service drains. Its sale and its leader's last save finish under their locks.
use std::time::Duration;

use ticketing::{Term, TicketBroker, TicketError, TicketErrorKind};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

async fn schedule(term: Term, steps: UnboundedSender<&str>) -> std::io::Result<()> {
    steps.send("leading").unwrap();
    term.stopped().await;
    tokio::time::sleep(Duration::from_millis(700)).await;
    steps.send(if term.held() { "saved" } else { "lost" }).unwrap();
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), TicketError> {
    let broker = TicketBroker::from_config()?;
    let sale = broker.lock("seat").await?;
    let (sender, mut steps) = unbounded_channel();
    let election = tokio::spawn(broker.lock("scheduler").lead(move |term| schedule(term, sender.clone())));
    assert_eq!(steps.recv().await, Some("leading"));

    let drained = broker.drain(Duration::from_secs(60));
    assert_eq!(election.await.unwrap().unwrap_err().kind(), TicketErrorKind::Closed);
    assert_eq!(steps.recv().await, Some("saved"));
    assert!(sale.release().await?);
    assert!(drained.await);

    let successor = TicketBroker::from_config()?;
    successor.lock_all(["seat", "scheduler"]).wait(Duration::from_secs(10)).await?.release().await?;
    Ok(())
}
