//! The introductory example. The optional first argument replaces the address.

use std::time::Duration;
use ticketing::TicketBroker;

#[tokio::main]
#[rustfmt::skip]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:5225".to_owned());
let broker = TicketBroker::connect([address]);
broker.wait_ready(Duration::from_secs(5)).await;

let ticket = broker.acquire(
    "key",
    Duration::from_secs(5),
    Duration::from_secs(30),
    Duration::from_secs(2), // minimum time for the work, pauses and the database commit
).await?;
let token = ticket.token();
// In one transaction, check and advance the high-water mark first, and then read and write.
println!("{token}");
ticket.release().await?;
Ok(())
}
