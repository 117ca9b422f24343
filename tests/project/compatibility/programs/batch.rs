// An import locks all its rows at once, and blocks its only thread under each lock.
use std::time::Duration;

use ticketing::{TicketBroker, TicketError};
use tokio::task::JoinSet;

async fn import_row(broker: TicketBroker, row: u32) -> Result<bool, TicketError> {
    let ticket = broker.lock(format!("row/{row}")).wait(Duration::from_secs(10)).await?;
    std::thread::sleep(Duration::from_micros(200));
    ticket.release().await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), TicketError> {
    let broker = TicketBroker::from_config()?;
    let rows: JoinSet<_> = (0..2000).map(|row| import_row(broker.clone(), row)).collect();
    for held_to_the_end in rows.join_all().await {
        assert!(held_to_the_end?);
    }
    broker.close().await;
    Ok(())
}
