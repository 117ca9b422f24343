package ticketing.spring;

import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.time.Duration;
import java.util.stream.LongStream;
import org.jspecify.annotations.NullMarked;
import ticketing.Event;
import ticketing.TicketBroker;

/**
 * Records a broker's waits, holds and lost leases with Micrometer. No meter has a key as a tag,
 * because keys are unlimited in number. This class needs no Spring.
 */
@NullMarked
public final class TicketingMetrics implements MeterBinder {
  private static final Duration[] BUCKETS =
      LongStream.of(1, 5, 10, 50, 100, 500, 1000, 5000, 10_000, 30_000, 60_000, 300_000)
          .mapToObj(Duration::ofMillis)
          .toArray(Duration[]::new);

  private final TicketBroker broker;

  /** Reports on this broker, from {@link #bindTo} until the broker closes. */
  public TicketingMetrics(TicketBroker broker) {
    this.broker = broker;
  }

  @Override
  public void bindTo(MeterRegistry meters) {
    var waits =
        timer("ticketing.wait.duration", "Time from asking for a lock to the outcome")
            .withRegistry(meters);
    Timer holds =
        timer("ticketing.hold.duration", "Time from a grant to its release or loss")
            .register(meters);
    Counter lost =
        Counter.builder("ticketing.leases.lost")
            .description("Leases that ended before their release")
            .register(meters);
    broker.addObserver(observation -> {
      Event event = observation.event();
      switch (event.type()) {
        case ACQUIRED, FAILED ->
            waits.withTag("ticketing.outcome", observation.outcome()).record(event.duration());
        case RELEASED -> holds.record(event.duration());
        case LOST -> {
          holds.record(event.duration());
          lost.increment();
        }
        default -> {}
      }
    });
  }

  private static Timer.Builder timer(String name, String description) {
    return Timer.builder(name).description(description).serviceLevelObjectives(BUCKETS);
  }
}
