// A shop gets 1,500 buyers a second for one key, and knows only timeouts and outages.
use std::collections::BTreeSet;
use std::time::Duration;

use ticketing::{TicketBroker, TicketError, TicketErrorKind};
use tokio::task::JoinSet;

async fn buy(broker: TicketBroker) -> u16 {
    match broker.lock("tickets").wait(Duration::from_secs(1)).await {
        Ok(_ticket) => {
            tokio::time::sleep(Duration::from_millis(10)).await;
            200
        }
        Err(error) if error.is_unavailable() => 503,
        Err(error) if error.kind() == TicketErrorKind::Timeout => 409,
        Err(_) => 500,
    }
}

#[tokio::main]
async fn main() -> Result<(), TicketError> {
    let broker = TicketBroker::from_config()?;
    broker.lock("tickets").await?.release().await?;
    let (mut buyers, mut ticks) = (JoinSet::new(), tokio::time::interval(Duration::from_millis(10)));
    for _ in 0..350 {
        ticks.tick().await;
        for _ in 0..15 {
            buyers.spawn(buy(broker.clone()));
        }
    }
    let mut statuses = BTreeSet::from_iter(buyers.join_all().await);
    statuses.remove(&503);
    assert_eq!(statuses, [200, 409].into());
    Ok(())
}
