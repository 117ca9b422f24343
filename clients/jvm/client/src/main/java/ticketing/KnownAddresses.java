package ticketing;

import java.util.LinkedHashSet;
import java.util.Set;

/**
 * The addresses that were configured, or that a node announced for itself or for its leader. The
 * wire names no cluster, so only one of these shows that a changed file describes the same cluster.
 */
final class KnownAddresses {
  private static final int MAX = 64;

  private final Set<String> oldestFirst = new LinkedHashSet<>();

  synchronized void add(String address) {
    oldestFirst.remove(address);
    oldestFirst.add(address);
    if (oldestFirst.size() > MAX) {
      oldestFirst.remove(oldestFirst.iterator().next());
    }
  }

  synchronized boolean contains(String address) {
    return oldestFirst.contains(address);
  }
}
