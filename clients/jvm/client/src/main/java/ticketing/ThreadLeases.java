package ticketing;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The leases that each thread has taken with blocking calls. A thread-local would not do, because
 * any thread can end a lease, and its entry must go at that moment.
 */
final class ThreadLeases {
  private final Map<Thread, Set<Lease>> leases = new ConcurrentHashMap<>();

  List<Lease> of(Thread thread) {
    Set<Lease> held = leases.get(thread);
    if (held == null) {
      return List.of();
    }
    synchronized (held) {
      return List.copyOf(held);
    }
  }

  void add(Lease lease) {
    Thread thread = Thread.currentThread();
    leases.compute(
        thread,
        (ignored, known) -> {
          Set<Lease> held = known == null ? new LinkedHashSet<>(2) : known;
          synchronized (held) {
            held.add(lease);
          }
          return held;
        });
    lease.lost.thenRun(() -> remove(thread, lease));
  }

  private void remove(Thread thread, Lease lease) {
    leases.computeIfPresent(
        thread,
        (ignored, held) -> {
          synchronized (held) {
            held.remove(lease);
            return held.isEmpty() ? null : held;
          }
        });
  }
}
