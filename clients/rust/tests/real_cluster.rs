//! Tests against real nodes: the introductory example, leader failure, client tokens and TLS.

mod support;

use std::pin::pin;
use std::process::Command;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use support::{Cluster, Proxy, TIMEOUT};
use ticketing::{Lock, Ticket, TicketBroker, TicketError, TicketErrorKind, TlsMode};

const SECOND: Duration = Duration::from_secs(1);

fn broker(cluster: &Cluster) -> TicketBroker {
    TicketBroker::builder().addrs(cluster.addresses()).token(&*cluster.token).connect().expect("a broker")
}

#[test]
fn the_introductory_example_runs_against_any_node() {
    // The example has no client token, which nodes allow only on loopback.
    let without_token = |config: String| {
        let lines = config
            .lines()
            .map(|line| if line.starts_with("client_tokens = ") { "client_tokens = []" } else { line });
        lines.collect::<Vec<_>>().join("\n")
    };
    let Some(mut cluster) = Cluster::start_with(3, &[], without_token) else { return };
    let own = std::env::current_exe().expect("the path of this test");
    // Cargo does not promise how deep a test lies in the folder of the build.
    let mut candidates = own.ancestors().map(|folder| folder.join("examples/document"));
    let example = candidates.find(|path| path.is_file()).expect("the example, which `cargo test` builds");
    cluster.leader();
    for address in cluster.addresses() {
        let done = Command::new(&example).arg(address).output().expect("the example");
        let output = String::from_utf8_lossy(&done.stdout);
        assert!(done.status.success(), "{}\n{}", String::from_utf8_lossy(&done.stderr), cluster.logs());
        assert!(output.trim().parse::<u64>().is_ok_and(|token| token > 0), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_a_leader_crash() {
    let Some(mut cluster) = Cluster::start(3, &[]) else { return };
    let broker = broker(&cluster);
    assert!(broker.wait_ready(TIMEOUT).await, "{}", cluster.logs());
    let kept = broker.acquire("kept", TIMEOUT, 200 * SECOND, SECOND).await.expect("it is free");
    assert!(kept.domain().is_some_and(|name| Some(name.to_owned()) == broker.domain()));

    cluster.leader().kill();
    // The lock stays held, and the new leader issues larger tokens.
    let other = acquired(&broker, "other").await;
    assert!(other.token() > kept.token());
    let held = broker.acquire("kept", Duration::ZERO, SECOND, Duration::ZERO).await.expect_err("it is held");
    assert_eq!(held.kind(), TicketErrorKind::Timeout, "{held}");
    assert_eq!(other.release().await, Ok(true));
    let tokenless = TicketBroker::connect(cluster.addresses());
    let refused = tokenless.lock("k").wait(TIMEOUT).await.expect_err("it has no token");
    assert!(matches!(&refused, TicketError::Auth { detail } if detail.contains("needs a client")), "{refused}");
    assert_eq!(kept.extend(None).await, Ok(true));
    assert!(!kept.lost() && kept.conservative_remaining() > 190 * SECOND);
    assert_eq!(kept.release().await, Ok(true));
    assert_eq!(kept.release().await, Ok(true));
    assert!(!kept.wait_lost().await);
    broker.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_move_to_the_new_leader_after_a_graceful_stop() {
    let Some(mut cluster) = Cluster::start(3, &[]) else { return };
    let broker = broker(&cluster);
    assert!(broker.wait_ready(TIMEOUT).await, "{}", cluster.logs());
    let holder = broker.acquire("queue", TIMEOUT, 100 * SECOND, SECOND).await.expect("it is free");
    let waiting: Vec<_> = (0..20)
        .map(|_| {
            let broker = broker.clone();
            tokio::spawn(async move {
                let ticket = broker.acquire("queue", 60 * SECOND, 30 * SECOND, SECOND).await?;
                ticket.release().await
            })
        })
        .collect();
    let leader = cluster.leader();
    leader.signal("TERM");
    let stopping = leader.address.clone();
    while cluster.leader().address == stopping {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // No waiter has a log entry while the key is held, so each gets `V` and retries at the new leader.
    assert_eq!(holder.release().await, Ok(true));
    for waiter in waiting {
        assert_eq!(waiter.await.expect("no panic"), Ok(true));
    }
    broker.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine: the election must finish within the lease"]
async fn two_second_leases_survive_a_stopped_leader() {
    let Some(mut cluster) = Cluster::start(3, &[]) else { return };
    let broker = broker(&cluster);
    assert!(broker.wait_ready(TIMEOUT).await, "{}", cluster.logs());
    // Spread the grants over one extension period, so that the stop hits every phase.
    let mut tickets = Vec::new();
    for number in 0..40 {
        tickets.push(broker.lock(number.to_string()).lease(2 * SECOND).await.expect("it is free"));
        tokio::time::sleep(Duration::from_millis(17)).await;
    }
    cluster.leader().signal("STOP");
    tokio::time::sleep(3 * SECOND).await;
    assert_eq!(tickets.iter().filter(|ticket| ticket.lost()).count(), 0, "{}", cluster.logs());
    for ticket in tickets {
        assert_eq!(ticket.release().await, Ok(true));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_broker_follows_its_ca_file() {
    let Some(cluster) = Cluster::start(1, &["--tls"]) else { return };
    let Some(other) = Cluster::start(1, &["--tls"]) else { return };
    let file = cluster.ca().with_file_name("application.pem");
    let (right, wrong) = (std::fs::read(cluster.ca()).unwrap(), std::fs::read(other.ca()).unwrap());
    std::fs::write(&file, &wrong).unwrap();
    let proxy = Proxy::start(cluster.nodes[0].address.clone());
    let builder = TicketBroker::builder().addrs([&proxy.address]).token(&*cluster.token);
    let broker = builder.tls(TlsMode::Ca(file.clone())).connect().expect("a broker");
    // An empty file keeps the previous roots, and a removed CA is not trusted through TLS session resumption.
    for (content, trusted) in [(&*wrong, false), (&*right, true), (&[][..], true), (&*wrong, false)] {
        std::fs::write(&file, content).unwrap();
        proxy.cut_all();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match broker.lock("k").wait(SECOND).lease(SECOND).await {
                Ok(ticket) if trusted && ticket.release().await.is_ok() => break,
                Err(TicketError::Io { detail }) if !trusted && detail.contains("certificate") => break,
                other => assert!(Instant::now() < deadline, "{other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_broker_keeps_its_ca_when_another_cluster_overwrites_its_files() {
    let Some(cluster) = Cluster::start(1, &["--tls"]) else { return };
    let Some(other) = Cluster::start(1, &["--tls"]) else { return };
    let config = cluster.ca().with_file_name("application.toml");
    let install = |cluster: &Cluster, address: &str| {
        let settings = format!("addrs = '{address}'\ntoken = '{}'\ntls = 'application.pem'", cluster.token);
        std::fs::write(&config, settings).unwrap();
        std::fs::copy(cluster.ca(), config.with_extension("pem")).unwrap();
    };
    let proxy = Proxy::start(cluster.nodes[0].address.clone());
    install(&cluster, &proxy.address);
    let broker = TicketBroker::builder().config(&config).connect().expect("a broker");
    let before = broker.lock("before").wait(TIMEOUT).await.unwrap();
    install(&other, &other.nodes[0].address);
    proxy.cut_all();
    let after = broker.lock("after").wait(TIMEOUT).await.unwrap();
    assert_eq!(after.domain(), before.domain());
}

/// Returns the error of one attempt, or `None` after releasing its ticket.
async fn attempt(lock: Lock) -> Option<TicketError> {
    match lock.wait(Duration::ZERO).await {
        Ok(ticket) => ticket.release().await.err(),
        Err(error) => Some(error),
    }
}

/// Waits until a request from another task is refused, which shows that a waiter has queued.
async fn until_refused(lock: Lock) {
    let refused = async { while tokio::spawn(attempt(lock.clone())).await.expect("no panic").is_none() {} };
    tokio::time::timeout(TIMEOUT, refused).await.expect("a waiter");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_mixed_limits_and_nested_locks_follow_the_grant_rule() {
    let Some(mut cluster) = Cluster::start(3, &[]) else { return };
    let broker = broker(&cluster);
    let reader = || broker.lock("doc").shared(true);
    // A new leader serves readers once it has heard from every member.
    let deadline = Instant::now() + TIMEOUT;
    while let Some(error) = attempt(reader()).await {
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // The holder of `order` passes the set that waits for it.
    let order = broker.lock("order").await.expect("it is free");
    let set = tokio::spawn(broker.lock_all(["order", "stock"]).into_future());
    until_refused(broker.lock("stock")).await;
    assert_eq!(attempt(broker.lock("stock")).await, None);
    drop(order);
    drop(set.await.expect("no panic").expect("the set is next"));

    // A larger limit applies once the holders with the smaller one have left.
    let small = broker.semaphore("jobs", 1).await.expect("it is free");
    let conflict = attempt(broker.semaphore("jobs", 2)).await.expect("another limit");
    assert!(matches!(&conflict, TicketError::Conflict { detail } if detail.contains("limit 1")), "{conflict}");
    let larger = broker.semaphore("jobs", 2).allow_other_limits(true);
    assert_eq!(attempt(larger.clone()).await.map(|error| error.kind()), Some(TicketErrorKind::Timeout));
    drop(small);
    let permits = [larger.clone().await.expect("a permit"), larger.clone().await.expect("a permit")];
    assert_eq!(permits.each_ref().map(Ticket::slot), [Some(0), Some(1)]);
    assert!(attempt(larger).await.expect("both are taken").to_string().contains("already holds 'jobs'"));

    // A weight counts as that many permits, and an adopted ticket has them all.
    let pool = |weight| broker.semaphore("gpu", 8).weight(weight);
    let (one, two) = (pool(1).await.expect("a permit"), pool(2).await.expect("two more"));
    assert_eq!(one.release().await, Ok(true));
    let token = pool(3).await.expect("there is room").detach();
    let three = broker.adopt("gpu", token).await.expect("it is held");
    assert_eq!((two.slots(), three.slots(), three.slot()), (&[1, 2][..], &[0, 3, 4][..], Some(0)));
    let state = broker.inspect("gpu").await.expect("a state");
    assert_eq!((state.in_use, Vec::from_iter(state.holders.iter().map(|one| one.weight))), (5, vec![2, 3]));
    assert!(attempt(pool(4)).await.expect("three are free").to_string().contains("already holds 'gpu'"));
    let refusal = tokio::spawn(attempt(pool(4))).await.expect("no panic").expect("three are free").to_string();
    assert!(refusal.contains("5 of 8 permits are in use, and this call needs 4"), "{refusal}");

    // A waiting writer stops the readers of other tasks, and readers keep their leases through a crash.
    let first = reader().await.expect("it is free");
    let writer = tokio::spawn(broker.lock("doc").wait(TIMEOUT).into_future());
    until_refused(reader()).await;
    let second = reader().await.expect("a nested read passes the writer");
    assert!(second.shared() && second.slot().is_none() && second.token() > first.token());
    assert!(attempt(broker.lock("doc")).await.expect("no upgrade").to_string().contains("already holds 'doc'"));
    cluster.leader().kill();
    cluster.leader();
    for ticket in [&first, &second] {
        assert_eq!(ticket.extend(None).await, Ok(true));
        assert!(!writer.is_finished());
        assert_eq!(ticket.release().await, Ok(true));
    }
    let writer = writer.await.expect("no panic").expect("the readers have left");
    assert!(!writer.shared() && writer.token() > second.token());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_detached_lock_is_watched_and_adopted_through_a_leader_crash() {
    let Some(mut cluster) = Cluster::start(3, &[]) else { return };
    let (web, worker) = (broker(&cluster), broker(&cluster));
    let mut watch = worker.watch("job");
    assert_eq!(watch.next().await.expect("a state").holders, []);
    // A `select!` loop drops `next` again and again. That must not use up the limits on open inspections.
    for _ in 0..11_000 {
        assert!(pin!(watch.next()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    assert_eq!(worker.inspect("job").await.expect("a state").holders, []);
    let token = web.lock("job").note("10.0.3.7:8080").lease(100 * SECOND).await.expect("it is free").detach();
    web.close().await;
    let held = watch.next().await.expect("a change").holders.remove(0);
    assert_eq!((held.token, held.note.as_str()), (token, "10.0.3.7:8080"));

    let next = tokio::spawn(async move { watch.next().await });
    cluster.leader().kill();
    cluster.leader();
    assert_eq!(worker.inspect("job").await.expect("a state").holders[0].note, held.note);
    let ticket = worker.adopt("job", token).await.expect("it is still held");
    assert!((SECOND..100 * SECOND).contains(&ticket.conservative_remaining()) && !next.is_finished());
    let nested = worker.lock("job").wait(Duration::ZERO).await.expect_err("it is held").to_string();
    assert!(nested.contains(&format!("already holds 'job', which it locked at {}", file!())), "{nested}");
    drop(ticket);
    assert_eq!(next.await.expect("no panic").expect("a change").holders, []);
    assert_eq!(worker.adopt("job", token).await.expect_err("it was released").kind(), TicketErrorKind::LeaseLost);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_with_a_ca_and_tokens() {
    let Some(cluster) = Cluster::start(1, &["--tls"]) else { return };
    let connect =
        |token: &str, tls| TicketBroker::builder().addrs(cluster.addresses()).token(token).tls(tls).connect();
    let ours = connect(&cluster.token, TlsMode::Ca(cluster.ca())).expect("a broker");
    assert!(ours.wait_ready(TIMEOUT).await, "{}", cluster.logs());
    let ticket = ours.acquire("좌석", TIMEOUT, 30 * SECOND, SECOND).await.expect("it is free");
    assert_eq!(ticket.key(), "좌석");
    assert_eq!(ticket.release().await, Ok(true));

    let unverified = connect(&cluster.token, TlsMode::InsecureSkipVerify).expect("a broker");
    assert!(unverified.wait_ready(TIMEOUT).await);

    let unauthorized = connect("wrong", TlsMode::Ca(cluster.ca())).expect("a broker");
    assert!(!unauthorized.wait_ready(TIMEOUT).await);
    let refused = unauthorized.acquire("k", SECOND, SECOND, Duration::ZERO).await.expect_err("the token is wrong");
    assert_eq!(refused.kind(), TicketErrorKind::Auth, "{refused}");

    // The system roots do not include this CA, and the client must not fall back.
    if let Ok(distrusting) = connect(&cluster.token, TlsMode::SystemRoots) {
        let refused = distrusting.acquire("k", 5 * SECOND, SECOND, Duration::ZERO).await.expect_err("distrust");
        assert!(matches!(&refused, TicketError::Io { detail } if detail.contains("certificate")), "{refused}");
    }
    let plain = connect(&cluster.token, TlsMode::Off).expect("a broker");
    assert!(!plain.wait_ready(SECOND).await);
}

#[test]
fn a_program_that_returns_from_main_leaves_no_key_held() {
    const KEYS: usize = 200;
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    // Use one node, because an election during shutdown would lose the releases.
    for options in [[].as_slice(), &["--tls"]] {
        let Some(cluster) = Cluster::start(1, options) else { return };
        let tls = if options.is_empty() { TlsMode::Off } else { TlsMode::Ca(cluster.ca()) };
        let connect = || {
            let connect = TicketBroker::builder().addrs(cluster.addresses()).token(&*cluster.token);
            connect.tls(tls.clone()).connect().expect("a broker")
        };
        let main = async {
            let broker = connect();
            assert!(broker.wait_ready(TIMEOUT).await, "{}", cluster.logs());
            let mut held = Vec::new();
            for number in 0..KEYS {
                let key = number.to_string();
                let ticket = broker.acquire(key, TIMEOUT, 200 * SECOND, SECOND).await.expect("it is free");
                // `main` holds half of the tickets, and running tasks hold the rest.
                if number % 2 == 0 {
                    held.push(ticket);
                } else {
                    tokio::spawn(async move { ticket.wait_lost().await });
                }
            }
        };
        runtime().block_on(main);
        runtime().block_on(async {
            let broker = connect();
            for number in 0..KEYS {
                let key = number.to_string();
                drop(broker.acquire(key, TIMEOUT, 30 * SECOND, SECOND).await.expect("before its lease ends"));
            }
            broker.close().await;
        });
    }
}

/// Acquires during a failover, when a request sent to the dead leader is `Indeterminate`.
async fn acquired(broker: &TicketBroker, key: &str) -> Ticket {
    loop {
        match broker.acquire(key, 20 * SECOND, 60 * SECOND, SECOND).await {
            Ok(ticket) => return ticket,
            Err(TicketError::Indeterminate { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}
