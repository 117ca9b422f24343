//! The OpenTelemetry adapter. It uses only the public event hook, so you can copy it for another OpenTelemetry version.

use opentelemetry::metrics::MeterProvider;
use opentelemetry::trace::{Span as _, Status, Tracer as _, TracerProvider};
use opentelemetry::{Context, KeyValue};

use crate::broker::TicketBrokerBuilder;
use crate::events::{Event, EventKind};

const SCOPE: &str = "ticketing";
/// Seconds.
const BUCKETS: [f64; 12] = [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 30.0, 60.0, 300.0];

/// The caller's span, apart from any context that the application captures itself.
struct Parent(Context);

impl TicketBrokerBuilder {
    /// Reports to OpenTelemetry. The Cargo feature `opentelemetry` enables this.
    ///
    /// Each wait becomes a span `ticketing.acquire` under the caller's current context. The metrics are the histograms
    /// `ticketing.wait.duration` and `ticketing.hold.duration`, and the counter `ticketing.leases.lost`. Close the broker
    /// before you shut the providers down.
    #[must_use]
    pub fn opentelemetry<T>(self, traces: &T, metrics: &(impl MeterProvider + ?Sized)) -> Self
    where
        T: TracerProvider<Tracer: Send + Sync + 'static>,
    {
        let (tracer, meter) = (traces.tracer(SCOPE), metrics.meter(SCOPE));
        let histogram = |name, description| {
            meter
                .f64_histogram(name)
                .with_description(description)
                .with_unit("s")
                .with_boundaries(BUCKETS.into())
                .build()
        };
        let waits = histogram("ticketing.wait.duration", "Time spent waiting for a lock");
        let holds = histogram("ticketing.hold.duration", "Time for which a lock was held");
        let losses = meter
            .u64_counter("ticketing.leases.lost")
            .with_description("Leases that ended before their release")
            .with_unit("{lease}")
            .build();
        self.event_context(|| Parent(Context::current())).on_event(move |event| match event.kind {
            EventKind::Acquired | EventKind::Failed => {
                let outcome = outcome(event);
                let label = KeyValue::new("ticketing.outcome", outcome.to_owned());
                waits.record(event.duration.as_secs_f64(), std::slice::from_ref(&label));
                let parent = event.context::<Parent>().map(|parent| parent.0.clone()).unwrap_or_default();
                let weight =
                    (event.weight > 1).then(|| KeyValue::new("ticketing.weight", i64::from(event.weight)));
                let mut span = tracer
                    .span_builder("ticketing.acquire")
                    .with_start_time(event.time - event.duration)
                    .with_attributes(
                        [KeyValue::new("ticketing.key", event.keys.join(",")), label].into_iter().chain(weight),
                    )
                    .start_with_context(&tracer, &parent);
                if !matches!(outcome, "granted" | "timeout" | "cancelled") {
                    span.set_status(Status::error(outcome.to_owned()));
                }
                span.end_with_timestamp(event.time);
            }
            EventKind::Ended => {
                holds.record(event.duration.as_secs_f64(), &[]);
                // Adding 0 creates the series, so that an alert sees the first loss as an increase.
                losses.add((event.detail == "not_held").into(), &[]);
            }
            _ => {}
        })
    }
}

fn outcome(event: &Event) -> &str {
    match event.kind {
        EventKind::Acquired => "granted",
        _ if event.unavailable => "unavailable",
        _ => &event.detail,
    }
}
