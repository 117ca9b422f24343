//! The event hook, and the OpenTelemetry adapter on top of it.

use std::sync::{Arc, Mutex, mpsc};
use std::task::Waker;
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{FutureExt as _, Status, TraceContextExt as _, Tracer as _, TracerProvider as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::metrics::data::{AggregatedMetrics, MetricData};
use opentelemetry_sdk::metrics::{InMemoryMetricExporter, SdkMeterProvider};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider};
use tokio::runtime::Builder;

use super::server::LockServer;
use super::{SECOND, runtime, until};
use crate::{Event, EventKind, TicketBroker};

const PAUSE: Duration = Duration::from_millis(50);

tokio::task_local! {
    static REQUEST: Arc<u32>;
}

#[test]
fn each_call_and_ticket_reports_its_events_once_and_in_order() {
    let (server, seen) = (LockServer::start(), Arc::new(Mutex::new(Vec::<Event>::new())));
    let of = |key: &str| -> Vec<String> {
        let seen = seen.lock().unwrap();
        let own = seen.iter().filter(|event| event.keys.join(",") == key);
        own.map(|event| format!("{} {}", event.kind.as_str(), event.detail).trim().to_owned()).collect()
    };
    runtime().block_on(async {
        let record = seen.clone();
        let builder =
            TicketBroker::builder().addrs([&server.address]).on_event(|_| std::panic::resume_unwind(Box::new(())));
        let broker = builder.on_event(move |event| record.lock().unwrap().push(event.clone())).connect().unwrap();
        let ticket = broker.lock("k").await.unwrap();
        broker.lock("k").wait(Duration::ZERO).await.unwrap_err();
        tokio::time::timeout(PAUSE, broker.lock("k")).await.unwrap_err();
        ticket.extend(None).await.unwrap();
        ticket.release().await.unwrap();
        drop(broker.lock("dropped").await.unwrap());
        let _ = broker.lock("detached").await.unwrap().detach();
        let revoked = broker.lock("revoked").confirm_release(false).await.unwrap();
        server.revoke("revoked");
        assert_eq!(revoked.release().await, Ok(true));
        let expired = broker.lock("expired").lease(2 * SECOND).auto_extend(false).await.unwrap();
        until("the loss is reported without a call", || of("expired").len() == 3).await;
        drop(expired);
        broker.close().await;
        until("the sessions' ends are reported", || of("").len() == 4).await;
    });
    let waits = ["asked", "acquired", "asked", "failed timeout", "asked", "failed cancelled"];
    assert_eq!(of("k"), [&waits[..], &["extended extended", "ended released"]].concat());
    for (key, end) in
        [("dropped", "released"), ("detached", "detached"), ("revoked", "not_held"), ("expired", "not_held")]
    {
        assert_eq!(of(key), ["asked", "acquired", &format!("ended {end}")], "{key}");
    }
    let sessions = ["opened", "opened", "ended", "ended"].map(|what| format!("session_{what} {}", server.address));
    assert_eq!(of(""), sessions);
}

#[test]
fn a_delayed_event_has_the_time_and_context_of_its_call_and_then_lets_the_context_go() {
    let (server, gate, request) = (LockServer::start(), Arc::new(Mutex::new(())), Arc::new(17));
    let ((sender, seen), hook_gate) = (mpsc::channel(), gate.clone());
    let closed = gate.lock().unwrap();
    let builder = TicketBroker::builder().addrs([&server.address]).event_context(|| REQUEST.get());
    let builder = builder.on_event(move |event| {
        drop(hook_gate.lock());
        if event.kind == EventKind::Ended {
            sender.send((event.time, event.duration, event.context::<Arc<u32>>().map(|id| **id))).unwrap();
        }
    });
    // On one thread, the connection task has queued the last event before `release` returns.
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let ticket = runtime.block_on(async {
        let broker = builder.connect().unwrap();
        let ticket = REQUEST.scope(request.clone(), broker.lock("k").into_future()).await.unwrap();
        tokio::time::sleep(PAUSE).await;
        ticket.release().await.unwrap();
        ticket
    });
    std::thread::sleep(PAUSE);
    let opened = SystemTime::now();
    drop(closed);
    let (time, held, id) = seen.recv_timeout(60 * SECOND).unwrap();
    assert!(time < opened && held >= PAUSE && id == Some(17), "{time:?} {held:?} {id:?}");
    runtime.block_on(until("the context is dropped", || Arc::strong_count(&request) == 1));
    drop(ticket);
}

#[test]
fn opentelemetry_gets_a_child_span_for_each_wait_and_metrics_without_keys() {
    let (spans, metrics) = (InMemorySpanExporter::default(), InMemoryMetricExporter::default());
    let traces = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build();
    let meters = SdkMeterProvider::builder().with_periodic_exporter(metrics.clone()).build();
    let parent = Context::current_with_span(traces.tracer("shop").start("checkout"));
    let server = LockServer::start();
    let work = async {
        let builder = TicketBroker::builder().addrs([&server.address]).opentelemetry(&traces, &meters);
        let broker = builder.connect().unwrap();
        let ticket = broker.lock("k").await.unwrap();
        broker.lock("k").wait(Duration::ZERO).await.unwrap_err();
        let mut waiter = broker.lock("k").into_future();
        tokio::time::timeout(Duration::ZERO, &mut waiter).await.unwrap_err();
        tokio::time::sleep(PAUSE).await;
        drop(waiter);
        server.revoke("k");
        assert_eq!(ticket.release().await, Ok(false));
        broker.lock_all(["a", "b"]).await.unwrap_err();
        server.stop_listening();
        server.cut();
        until("the sessions have ended", || broker.sessions() == 0).await;
        // The wait starts a moment before its span, so only a pause after the first poll is sure to be in the span.
        let mut waiter = broker.lock("k").wait(PAUSE).into_future();
        assert!(waiter.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())).is_pending());
        tokio::time::sleep(PAUSE).await;
        waiter.await.unwrap_err();
        until("all spans are exported", || spans.get_finished_spans().unwrap().len() == 5).await;
    };
    runtime().block_on(work.with_context(parent.clone()));

    let expected =
        [("k", "granted"), ("k", "timeout"), ("k", "cancelled"), ("a,b", "unsupported"), ("k", "unavailable")];
    for (span, (key, outcome)) in spans.get_finished_spans().unwrap().iter().zip(expected) {
        assert_eq!((&*span.name, span.instrumentation_scope.name()), ("ticketing.acquire", "ticketing"));
        assert_eq!(span.parent_span_id, parent.span().span_context().span_id());
        assert_eq!(
            span.attributes,
            [KeyValue::new("ticketing.key", key), KeyValue::new("ticketing.outcome", outcome)]
        );
        assert_eq!(matches!(span.status, Status::Error { .. }), outcome.starts_with("un"), "{outcome}");
        let waited = matches!(outcome, "cancelled" | "unavailable");
        assert!(!waited || span.end_time >= span.start_time + PAUSE * 99 / 100, "{span:?}");
    }
    meters.force_flush().unwrap();
    let exported = metrics.get_finished_metrics().unwrap();
    let mut found = Vec::new();
    for metric in exported.last().unwrap().scope_metrics().flat_map(|scope| scope.metrics()) {
        let name = format!("{} {}", metric.name(), metric.unit());
        match metric.data() {
            AggregatedMetrics::F64(MetricData::Histogram(histogram)) => {
                for point in histogram.data_points() {
                    let labels: String =
                        point.attributes().map(|one| format!(" {}={}", one.key, one.value)).collect();
                    assert_eq!((point.bounds().next(), point.bounds().last()), (Some(0.001), Some(300.0)));
                    found.push(format!("{name}{labels} {}", point.count()));
                }
            }
            AggregatedMetrics::U64(MetricData::Sum(sum)) => {
                found.extend(sum.data_points().map(|point| format!("{name} {}", point.value())));
            }
            other => panic!("{other:?}"),
        }
    }
    let waits = expected.map(|(_, outcome)| format!("ticketing.wait.duration s ticketing.outcome={outcome} 1"));
    let mut wanted = Vec::from(waits);
    wanted.extend(["ticketing.hold.duration s 1", "ticketing.leases.lost {lease} 1"].map(str::to_owned));
    found.sort();
    wanted.sort();
    assert_eq!(found, wanted);
}

#[test]
fn opentelemetry_gets_the_weight_of_a_weighted_call() {
    let spans = InMemorySpanExporter::default();
    let traces = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build();
    let server = LockServer::start();
    runtime().block_on(async {
        let builder = TicketBroker::builder().addrs([&server.address]);
        let broker = builder.opentelemetry(&traces, &SdkMeterProvider::default()).connect().unwrap();
        let error = broker.semaphore("gpu", 8).weight(3).await.unwrap_err();
        assert!(error.to_string().contains("'ticketing finish-upgrade'"), "{error}");
        until("the span is exported", || spans.get_finished_spans().unwrap().len() == 1).await;
    });
    assert!(spans.get_finished_spans().unwrap()[0].attributes.contains(&KeyValue::new("ticketing.weight", 3)));
}
