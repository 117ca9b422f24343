//! What a program shows if it installs no logger. The test runs itself as that program.

mod support;

use std::cell::OnceCell;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use support::{Cluster, TIMEOUT};
use tokio::io::AsyncReadExt as _;

const CHILD: &str = "WITHOUT_LOGGER_CHILD";
const WARNING: &str = "warning: the work stopped while the broker was closing: not saved";
/// How long an election waits for its warning to be written.
const LOG_WAIT: Duration = Duration::from_millis(100);

#[tokio::test]
async fn an_error_that_the_clean_stop_excuses_reaches_standard_error() {
    if let Ok(access) = std::env::var(CHILD) {
        return lead_and_exit(&access).await;
    }
    let Some(mut cluster) = Cluster::start(1, &[]) else { return };
    cluster.leader();
    let mut program = Command::new(std::env::current_exe().unwrap());
    program.env(CHILD, format!("{} {}", cluster.addresses()[0], cluster.token));
    let mut child = program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = String::new();
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    while stderr.read_line(&mut errors).unwrap() > 0 {
        if errors.contains(WARNING) {
            child.stdin = None;
        }
    }
    assert_eq!(child.wait().unwrap().code(), Some(7), "{errors}");
    assert_eq!(errors.matches(WARNING).count(), 1, "{errors}");
}

async fn lead_and_exit(access: &str) {
    let (address, token) = access.split_once(' ').unwrap();
    let broker = &ticketing::TicketBroker::builder().addrs([address]).token(token).connect().unwrap();
    let failed = OnceCell::new();
    let election = broker.lock("excused").try_lead(|_| async {
        let mut save = broker.lock("excused").into_future();
        assert!(save.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(broker.drain(Duration::from_secs(60)));
        let saved = save.await;
        failed.set(Instant::now()).unwrap();
        saved.map(drop).map_err(|error| format!("not saved: {error}"))
    });
    assert!(election.await.is_err());
    // An election that returns sooner must have written the warning. Otherwise a busy machine may have delayed the
    // log's thread, and the parent closes standard input once it has read the warning.
    if failed.get().unwrap().elapsed() >= LOG_WAIT {
        drop(tokio::time::timeout(TIMEOUT, tokio::io::stdin().read(&mut [0])).await);
    }
    std::process::exit(7);
}
