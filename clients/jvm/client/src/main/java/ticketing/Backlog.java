package ticketing;

import java.util.LinkedHashMap;
import java.util.Map;

/** New acquires that wait, in order, for room in the leader's {@link Window}. */
final class Backlog {
  private static final int SIZE_MAX = 1 << 18;

  /** Calls that arrive this soon after the backlog began count as one burst. */
  private static final long BURST = 2 * Time.SECOND;

  /** A later call that waits this long shows saturation. */
  private static final long DELAY_MAX = Time.SECOND;

  private final Timers timers;
  private final Map<Acquire, Long> enteredAt = new LinkedHashMap<>();
  private long emptyAt;

  /** How long the first call had waited at the last refill, or 0 during a burst. */
  private long delay;

  Backlog(Timers timers) {
    this.timers = timers;
  }

  /**
   * Returns whether to refuse a new call, because calls have long arrived faster than they leave. A
   * short backlog may hold only the few calls that arrived beside a long burst.
   */
  boolean isSaturatedFor(long wait) {
    return delay > Math.max(DELAY_MAX, wait / 2) && enteredAt.size() > Window.SIZE;
  }

  boolean contains(Acquire call) {
    return enteredAt.containsKey(call);
  }

  boolean isFull() {
    return enteredAt.size() >= SIZE_MAX;
  }

  /** Returns whether the call may be sent now. Otherwise it keeps or takes its position here. */
  boolean admit(Acquire call, Session target) {
    if (target.window.isFull() || !enteredAt.isEmpty() && head() != call) {
      if (enteredAt.isEmpty()) {
        emptyAt = timers.now;
        delay = 0;
      }
      enteredAt.putIfAbsent(call, timers.now);
      return false;
    }
    remove(call);
    // Only a refill decides, so a stall alone refuses nobody.
    if (!enteredAt.isEmpty()) {
      long since = enteredAt.get(head());
      delay = since - emptyAt > BURST ? timers.now - since : 0;
    }
    return true;
  }

  void remove(Request call) {
    enteredAt.remove(call);
  }

  /** Dispatches calls until one has to stay. */
  void advance() {
    Acquire last = null;
    while (!enteredAt.isEmpty() && head() != last) {
      last = head();
      last.dispatch();
    }
  }

  private Acquire head() {
    return enteredAt.keySet().iterator().next();
  }
}
