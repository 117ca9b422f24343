package ticketing;

import java.util.LinkedHashMap;
import java.util.Map;

/** New acquires that wait, in order, for room in the leader's {@link Window}. */
final class Backlog {
  private static final int SIZE_MAX = 1 << 18;

  private final Timers timers;
  private final Map<Acquire, Long> enteredAt = new LinkedHashMap<>();

  /** How long the call that was sent last had waited here. */
  private long delay;

  Backlog(Timers timers) {
    this.timers = timers;
  }

  /** Judges by delay and not by length, so that one burst or a patient caller is accepted. */
  boolean isTooSlowFor(long wait) {
    long tolerated = wait == 0 ? 500 * Time.MS : Math.max(wait / 4, 100 * Time.MS);
    return delay > tolerated;
  }

  boolean isFull() {
    return enteredAt.size() >= SIZE_MAX;
  }

  /** Returns whether the call may be sent now. Otherwise it keeps or takes its position here. */
  boolean admit(Acquire call, Session target) {
    if (target.timesWaits && target.window.isFull() || !enteredAt.isEmpty() && head() != call) {
      enteredAt.putIfAbsent(call, timers.now);
      return false;
    }
    delay = timers.now - enteredAt.getOrDefault(call, timers.now);
    remove(call);
    return true;
  }

  void remove(Request call) {
    enteredAt.remove(call);
    if (enteredAt.isEmpty()) {
      delay = 0;
    }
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
