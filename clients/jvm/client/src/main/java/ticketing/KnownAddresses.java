package ticketing;

import java.util.LinkedHashSet;
import java.util.SequencedSet;

/**
 * The addresses that were configured, or that a node announced for itself or for its leader. The
 * wire names no cluster, so only one of these shows that a changed file describes the same cluster.
 */
final class KnownAddresses {
  private static final int MAX = 64;

  private final SequencedSet<String> oldestFirst = new LinkedHashSet<>();

  synchronized void add(String address) {
    oldestFirst.addLast(address);
    if (oldestFirst.size() > MAX) {
      oldestFirst.removeFirst();
    }
  }

  synchronized boolean contains(String address) {
    return oldestFirst.contains(address);
  }
}
