package ticketing;

import java.util.HashMap;
import java.util.Map;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** Counts the open calls that have a {@linkplain LockRequest#withMaxWaiting limit on waiting}. */
final class WaitingCalls {
  /** An idle key has no entry. */
  private final Map<String, Integer> byKey = new HashMap<>();

  private final Engine engine;

  WaitingCalls(Engine engine) {
    this.engine = engine;
  }

  /** Counts a new call on each of its keys, or returns its refusal. */
  @Nullable TicketException add(LockRequest request) {
    for (String key : request.keys) {
      if (byKey.getOrDefault(key, 0) >= request.maxWaiting) {
        return refusal(request, key);
      }
    }
    request.keys.forEach(key -> byKey.merge(key, 1, Integer::sum));
    return null;
  }

  void remove(LockRequest request) {
    request.keys.forEach(
        key -> byKey.computeIfPresent(key, (same, count) -> count > 1 ? count - 1 : null));
  }

  /** This is an outage if any call has just reported one, or if a try-lock would. */
  private TicketException refusal(LockRequest request, String key) {
    String cause =
        "cannot lock '"
            + String.join(" ", request.keys)
            + "': the limit withMaxWaiting("
            + request.maxWaiting
            + ") is reached, because that many calls of this broker already wait for '"
            + key
            + "'; ";
    if (!engine.outageReported && engine.pool.searching()) {
      return new TicketException(Kind.TIMEOUT, cause + "try again later, or raise the limit");
    }
    String trouble = engine.pool.leaderSession() == null ? engine.pool.trouble() : Acquire.SILENCE;
    return TicketException.unavailable(Kind.TIMEOUT, cause + trouble);
  }
}
