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
  static final long PATIENCE = 100 * Time.MS;
  private static final long PERIOD = 500 * Time.MS;
  private static final int PER_KEY = 4;
  private static final int PER_PERIOD = 64;

  private static final class Asked {
    CompletableFuture<@Nullable KeyState> latest = CompletableFuture.completedFuture(null);
    int times;
  }

  private final Engine engine;
  private final Map<String, Asked> keys = new HashMap<>();
  private long periodEnd;
  private int sent;
  private int inFlight;

  Explanations(Engine engine) {
    this.engine = engine;
  }

  /** Returns a recent state of the key, or null if there is none. */
  CompletableFuture<@Nullable KeyState> stateOf(String key) {
    long now = engine.timers.now;
    if (now >= periodEnd) {
      periodEnd = now + PERIOD;
      sent = 0;
      keys.values().removeIf(each -> each.latest.isDone());
      keys.values().forEach(each -> each.times = 0);
    }
    Asked asked = keys.getOrDefault(key, new Asked());
    if (asked.latest.isDone() && asked.times < PER_KEY && (sent < PER_PERIOD || inFlight == 0)) {
      Inspection inspection = new Inspection(engine, key, Wire.AT_ONCE, 0, now + PATIENCE);
      asked.times++;
      sent++;
      inFlight++;
      asked.latest =
          inspection.result.handle(
              (state, error) -> {
                inFlight--;
                return state;
              });
      keys.put(key, asked);
      engine.submit(inspection);
    }
    return asked.latest;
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
    return request.limit == Wire.SHARED && holder.shared()
        ? held + ", and new readers queue behind a waiting writer"
        : held;
  }
}
