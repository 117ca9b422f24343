package ticketing;

import java.time.Duration;
import java.util.AbstractList;
import java.util.List;
import java.util.OptionalInt;
import org.jspecify.annotations.Nullable;

/**
 * What the leader knows about a key.
 *
 * @param key the key
 * @param version a number that changes with the set of holders
 * @param holderCount the number of holders
 * @param waiting the number of waiters
 * @param blockedBy for a free key, the held key that its waiters wait for
 * @param holders the oldest 64 holders
 */
public record KeyState(
    String key,
    long version,
    int holderCount,
    int waiting,
    @Nullable String blockedBy,
    List<Holder> holders) {
  /** Returns the permits in use, which is the sum of the weights of all holders. */
  public int inUse() {
    return holders instanceof Weighted<Holder> weighted ? weighted.permits : holderCount;
  }

  /** Returns a copy with this many permits in use, for example in a test. */
  public KeyState withInUse(int permits) {
    return permits == inUse()
        ? this
        : new KeyState(
            key, version, holderCount, waiting, blockedBy, new Weighted<>(holders, permits));
  }

  /**
   * One grant of a key.
   *
   * @param token the fencing token
   * @param held the time since the grant
   * @param remaining the time until the lease expires
   * @param lease the lease that the holder asked for
   * @param shared whether the holder is a reader
   * @param slot a permit's slot, or the lowest slot of a weighted grant
   * @param name the holder's client name
   * @param note the holder's note, or an empty string
   * @param keys the keys of a key set, or an empty list
   */
  public record Holder(
      long token,
      Duration held,
      Duration remaining,
      Duration lease,
      boolean shared,
      OptionalInt slot,
      String name,
      String note,
      List<String> keys) {
    /** Returns how many permits the grant has, which is 1 unless it is weighted. */
    public int weight() {
      return keys instanceof Weighted<String> weighted ? weighted.permits : 1;
    }

    /** Returns a copy with this weight, for example in a test. */
    public Holder withWeight(int permits) {
      return permits == weight()
          ? this
          : new Holder(
              token,
              held,
              remaining,
              lease,
              shared,
              slot,
              name,
              note,
              new Weighted<>(keys, permits));
    }
  }

  /**
   * A list that also carries a number of permits. A record has no fields but its components, and a
   * further component would break every record pattern that applications have written.
   */
  private static final class Weighted<T> extends AbstractList<T> {
    private final List<T> elements;
    private final int permits;

    Weighted(List<T> elements, int permits) {
      this.elements = elements;
      this.permits = permits;
    }

    @Override
    public T get(int index) {
      return elements.get(index);
    }

    @Override
    public int size() {
      return elements.size();
    }
  }
}
