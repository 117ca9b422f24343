package ticketing.opentelemetry;

import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.common.AttributeKey;
import io.opentelemetry.api.common.Attributes;
import io.opentelemetry.api.metrics.DoubleHistogram;
import io.opentelemetry.api.metrics.LongCounter;
import io.opentelemetry.api.metrics.Meter;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.context.Context;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.NullMarked;
import ticketing.Event;
import ticketing.Observation;
import ticketing.Observer;

/**
 * Records a span for each wait, histograms of wait and hold times, and a count of lost leases. Pass
 * it to {@link ticketing.TicketBroker#addObserver}.
 */
@NullMarked
public final class OpenTelemetryObserver implements Observer {
  private static final String SCOPE = "ticketing";
  private static final AttributeKey<String> OUTCOME = AttributeKey.stringKey("ticketing.outcome");
  private static final Set<String> EXPECTED = Set.of("granted", "timeout", "cancelled");
  private static final List<Double> BUCKETS =
      List.of(0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 30.0, 60.0, 300.0);

  private final Tracer tracer;
  private final DoubleHistogram waits;
  private final DoubleHistogram holds;
  private final LongCounter losses;

  /** Reports to this instance, under the instrumentation scope {@code ticketing}. */
  public OpenTelemetryObserver(OpenTelemetry telemetry) {
    tracer = telemetry.getTracer(SCOPE);
    Meter meter = telemetry.getMeter(SCOPE);
    waits = histogram(meter, "ticketing.wait.duration", "The time that callers waited for a lock");
    holds =
        histogram(meter, "ticketing.hold.duration", "The time from a grant to its release or loss");
    losses =
        meter
            .counterBuilder("ticketing.leases.lost")
            .setUnit("{lease}")
            .setDescription("Leases that ended before their release")
            .build();
  }

  private static DoubleHistogram histogram(Meter meter, String name, String description) {
    return meter
        .histogramBuilder(name)
        .setUnit("s")
        .setDescription(description)
        .setExplicitBucketBoundariesAdvice(BUCKETS)
        .build();
  }

  @Override
  public Context captureContext() {
    return Context.current();
  }

  @Override
  public void observe(Observation observation) {
    Context caller = observation.context() instanceof Context known ? known : Context.root();
    Event.Type type = observation.event().type();
    double seconds = observation.event().duration().toNanos() / 1e9;
    if (type == Event.Type.ACQUIRED || type == Event.Type.FAILED) {
      trace(observation, caller);
      waits.record(seconds, Attributes.of(OUTCOME, observation.outcome()), caller);
    }
    if (type == Event.Type.RELEASED || type == Event.Type.LOST) {
      holds.record(seconds, Attributes.empty(), caller);
    }
    if (type == Event.Type.LOST) {
      losses.add(1, Attributes.empty(), caller);
    }
  }

  private void trace(Observation observation, Context caller) {
    Span span =
        tracer
            .spanBuilder("ticketing.acquire")
            .setParent(caller)
            .setStartTimestamp(observation.time().minus(observation.event().duration()))
            .setAttribute("ticketing.key", String.join(",", observation.keys()))
            .setAttribute(OUTCOME, observation.outcome())
            .startSpan();
    if (observation.weight() > 1) {
      span.setAttribute("ticketing.weight", observation.weight());
    }
    if (!EXPECTED.contains(observation.outcome())) {
      span.setStatus(StatusCode.ERROR);
    }
    span.end(observation.time());
  }
}
