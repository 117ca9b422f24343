package ticketing;

import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** What each thread has locked through the {@link TicketLock} views of one broker. */
final class ThreadLocks {
  private static final int RETIRED_MAX = 256;

  record Name(Set<String> keys, int limit, int weight) {
    boolean isPermit() {
      return limit != 0 && limit != Wire.SHARED;
    }

    /** Returns whether a grant of this name also gives what the other asks for. */
    boolean covers(Name other) {
      return limit == other.limit && keys.equals(other.keys) && weight >= other.weight
          || limit == 0 && !other.isPermit() && keys.containsAll(other.keys);
    }

    boolean excludes(Name other) {
      return !isPermit() && !other.isPermit() && !Collections.disjoint(keys, other.keys);
    }
  }

  /** One grant. The views that it covers share it, so it lasts until all are unlocked. */
  static final class Hold {
    final Ticket ticket;
    final Name granted;
    final Map<Name, Integer> counts = new HashMap<>(2);

    Hold(Ticket ticket, Name granted) {
      this.ticket = ticket;
      this.granted = granted;
    }

    /** A writer that has kept only its read lock is a reader, and cannot upgrade. */
    boolean covers(Name name) {
      return granted.covers(name)
          && (name.limit != 0 || counts.keySet().stream().anyMatch(each -> each.limit == 0));
    }
  }

  /** Set only while the thread has a hold, so that a pooled thread keeps no class loader. */
  private final ThreadLocal<Map<Name, Hold>> holds = new ThreadLocal<>();

  /**
   * Holds whose thread knows that they have ended. It may unlock them or not, so they stand in the
   * way of no new lock, and only the latest are kept.
   */
  private final Map<List<?>, Hold> retired = new LinkedHashMap<>();

  private static List<?> owner(Name name) {
    return List.of(Thread.currentThread().threadId(), name);
  }

  private Map<Name, Hold> current() {
    Map<Name, Hold> found = holds.get();
    if (found == null) {
      holds.remove(); // Reading has created an entry.
      return Map.of();
    }
    return found;
  }

  /** Returns the hold that the name's next unlock belongs to. */
  @Nullable Hold find(Name name) {
    Hold hold = current().get(name);
    if (hold != null) {
      return hold;
    }
    synchronized (retired) {
      return retired.get(owner(name));
    }
  }

  /** Returns the hold that the thread can re-enter under this name. Its lease may be lost. */
  @Nullable Hold covering(Name name) {
    Hold found = null;
    for (Hold hold : List.copyOf(current().values())) {
      if (!hold.ticket.isHeld() && !hold.ticket.isLost()) {
        retire(hold); // Its holder has closed the ticket instead of unlocking.
      } else if (hold.covers(name) && (found == null || hold.counts.containsKey(name))) {
        found = hold;
      }
    }
    return found;
  }

  /** Returns a hold that makes the thread wait for itself if it asks for this name. */
  @Nullable Hold obstacle(Name name) {
    int permits = name.weight;
    for (Hold hold : Set.copyOf(current().values())) {
      Name granted = hold.granted;
      if (!hold.ticket.isHeld()) {
        continue;
      }
      if (name.isPermit() && granted.limit == name.limit && granted.keys.equals(name.keys)) {
        permits += granted.weight;
      }
      if (granted.excludes(name) || name.isPermit() && permits > name.limit) {
        return hold;
      }
    }
    return null;
  }

  boolean isHeld(Name name) {
    Hold hold = current().get(name);
    if (hold == null) {
      return false;
    }
    if (hold.ticket.isHeld()) {
      return true;
    }
    retire(hold);
    return false;
  }

  void enter(Name name, Hold hold) {
    Map<Name, Hold> all = holds.get();
    if (all == null) {
      all = new HashMap<>(2);
      holds.set(all);
    }
    all.put(name, hold);
    hold.counts.merge(name, 1, Integer::sum);
  }

  /** Undoes one {@link #enter}, and returns whether that was the hold's last. */
  boolean leave(Name name, Hold hold) {
    if (hold.counts.compute(name, (ignored, count) -> count == 1 ? null : count - 1) == null
        && !forget(name, hold)) {
      synchronized (retired) {
        retired.remove(owner(name));
      }
    }
    return hold.counts.isEmpty();
  }

  private void retire(Hold hold) {
    hold.ticket.stopInterrupting();
    for (Name name : hold.counts.keySet()) {
      forget(name, hold);
      synchronized (retired) {
        retired.remove(owner(name));
        retired.put(owner(name), hold);
        if (retired.size() > RETIRED_MAX) {
          retired.remove(retired.keySet().iterator().next());
        }
      }
    }
  }

  private boolean forget(Name name, Hold hold) {
    Map<Name, Hold> all = holds.get();
    boolean removed = all != null && all.remove(name, hold);
    if (all == null || all.isEmpty()) {
      holds.remove();
    }
    return removed;
  }
}
