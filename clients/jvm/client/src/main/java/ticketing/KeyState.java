package ticketing;

import java.time.Duration;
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
 * @param inUse the permits in use, which is the sum of the weights of all holders
 * @param pause the key's pause, or null
 * @param poolLimit the pool's limit, if the key is the name of a pool
 */
public record KeyState(
    String key,
    long version,
    int holderCount,
    int waiting,
    @Nullable String blockedBy,
    List<Holder> holders,
    int inUse,
    @Nullable Pause pause,
    OptionalInt poolLimit) {
  /** Creates the state of a key that is neither paused nor a pool. */
  public KeyState(
      String key,
      long version,
      int holderCount,
      int waiting,
      @Nullable String blockedBy,
      List<Holder> holders,
      int inUse) {
    this(key, version, holderCount, waiting, blockedBy, holders, inUse, null, OptionalInt.empty());
  }

  KeyState with(Explained explained) {
    return new KeyState(
        key,
        version,
        holderCount,
        waiting,
        blockedBy,
        holders,
        inUse,
        explained.pause(),
        explained.poolLimit());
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
   * @param weight how many permits the grant has, which is 1 unless it is weighted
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
      List<String> keys,
      int weight) {}
}
