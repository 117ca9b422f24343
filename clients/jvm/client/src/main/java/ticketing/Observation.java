package ticketing;

import java.time.Instant;
import java.util.List;
import org.jspecify.annotations.Nullable;

/** An {@link Event}, with the time, outcome and context of its call. */
public final class Observation {
  static final String CANCELLED = "cancelled";

  private final Event event;
  private final Instant time;
  private final List<String> keys;
  private final int weight;
  private final String outcome;
  private final @Nullable Object context;

  Observation(
      Event event,
      Instant time,
      List<String> keys,
      int weight,
      String outcome,
      @Nullable Object context) {
    this.event = event;
    this.time = time;
    this.keys = keys;
    this.weight = weight;
    this.outcome = outcome;
    this.context = context;
  }

  /** Returns what happened, and how long the wait or the hold took. */
  public Event event() {
    return event;
  }

  /** Returns when it happened, which may be long before the observer runs. */
  public Instant time() {
    return time;
  }

  /** Returns the lock's keys, or an empty list for the event of a connection. */
  public List<String> keys() {
    return keys;
  }

  /** Returns how many permits the call asks for, which is 1 unless it is weighted. */
  public int weight() {
    return weight;
  }

  /**
   * Returns how a wait ended: {@code granted}, {@code cancelled}, {@code unavailable}, or else the
   * error's kind in lower case. It is empty unless the type is {@code ACQUIRED} or {@code FAILED}.
   */
  public String outcome() {
    return outcome;
  }

  /** Returns what {@link Observer#captureContext} gave when the lock was asked for, or null. */
  public @Nullable Object context() {
    return context;
  }

  @Override
  public String toString() {
    return (event + " at " + time + " " + outcome).strip();
  }
}
