//! What a program shows if it installs no logger. The test runs itself as that program.

mod support;

use std::process::Command;
use std::task::{Context, Waker};
use std::time::Duration;

use support::Cluster;

const CHILD: &str = "WITHOUT_LOGGER_CHILD";

#[tokio::test]
async fn an_error_that_the_clean_stop_excuses_reaches_standard_error() {
    if let Ok(access) = std::env::var(CHILD) {
        return lead_and_exit(&access).await;
    }
    let Some(mut cluster) = Cluster::start(1, &[]) else { return };
    cluster.leader();
    let mut program = Command::new(std::env::current_exe().unwrap());
    let done = program.env(CHILD, format!("{} {}", cluster.addresses()[0], cluster.token)).output().unwrap();
    let errors = String::from_utf8_lossy(&done.stderr);
    assert_eq!(done.status.code(), Some(7), "{errors}");
    assert_eq!(errors.matches("warning: the work stopped while the broker was closing: not saved").count(), 1);
}

async fn lead_and_exit(access: &str) {
    let (address, token) = access.split_once(' ').unwrap();
    let broker = &ticketing::TicketBroker::builder().addrs([address]).token(token).connect().unwrap();
    let election = broker.lock("excused").try_lead(|_| async {
        let mut save = broker.lock("excused").into_future();
        assert!(save.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(broker.drain(Duration::from_secs(60)));
        save.await.map(drop).map_err(|error| format!("not saved: {error}"))
    });
    assert!(election.await.is_err());
    std::process::exit(7);
}
