package ticketing;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * Finds out who is in the way of a call that has timed out. Timeouts share these inspections, so
 * that a lone one names its holder and thousands cost the leader little.
 */
final class Explanations {
  /** How long a timeout waits for its explanation, beyond a round trip. */
  static final long PATIENCE = 100 * Time.MS;

  private static final long AGE_MAX = 500 * Time.MS;

  /**
   * Limit on open inspections, and on remembered keys. A leader keeps this many of a session's free
   * of watches.
   */
  private static final int INSPECTIONS_MAX = 1000;

  private record Asked(CompletableFuture<KeyState> state, long at) {}

  private final Engine engine;
  private final Map<String, Asked> keys = new HashMap<>();
  private int inFlight;

  Explanations(Engine engine) {
    this.engine = engine;
  }

  /**
   * Returns a recent state of the key that is newer than a call that began then. It is null if too
   * many inspections are open.
   */
  CompletableFuture<@Nullable KeyState> stateOf(String key, long began) {
    long now = engine.timers.now;
    Asked latest = keys.get(key);
    if (latest != null && latest.at > began && now - latest.at <= AGE_MAX) {
      return latest.state;
    }
    if (inFlight >= INSPECTIONS_MAX) {
      return CompletableFuture.completedFuture(null);
    }
    if (keys.size() >= INSPECTIONS_MAX) {
      keys.clear();
    }
    Inspection inspection =
        new Inspection(engine, key, Wire.AT_ONCE, 0, now + AGE_MAX + engine.pool.roundTrip());
    inFlight++;
    inspection.result.whenComplete((state, error) -> inFlight--);
    keys.put(key, new Asked(inspection.result, now));
    engine.submit(inspection);
    return inspection.result;
  }

  /** Says what keeps a request from this key, or returns null if nothing does. */
  static @Nullable String obstacle(LockRequest request, KeyState state) {
    if (state.holders().isEmpty()) {
      return state.blockedBy() == null
          ? null
          : "'"
              + state.key()
              + "' is reserved for an earlier waiter, which waits for '"
              + state.blockedBy()
              + "'";
    }
    KeyState.Holder holder = state.holders().get(0);
    String held =
        "'"
            + state.key()
            + "' has been held by '"
            + holder.name()
            + "' for "
            + holder.held().toMillis()
            + " ms";
    if (request.isPermit() && (request.weight > 1 || state.inUse() != state.holderCount())) {
      int limit = request.usesPool ? state.poolLimit().orElse(0) : request.limit;
      return held
          + ", with "
          + state.inUse()
          + (limit == 0 ? "" : " of " + limit)
          + " permits in use, and the call needs "
          + request.weight;
    }
    return request.limit == Wire.SHARED && holder.shared()
        ? held + ", and new readers queue behind a waiting writer"
        : held;
  }
}
