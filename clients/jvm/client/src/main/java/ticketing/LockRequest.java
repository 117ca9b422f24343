package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Arrays;
import java.util.Collection;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * What to lock, and how. A request is immutable, so threads can share and reuse it. Every method
 * throws {@link InvalidInputException} for a value that is out of range.
 */
public final class LockRequest {
  final List<String> keys;
  final int limit;

  /** Whether the cluster knows the limit. The field above is then only a value for the wire. */
  boolean usesPool;

  int weight = 1;
  @Nullable Duration maxWait;

  /** 0 means no limit. */
  int maxWaiting;

  int leaseSeconds = 30;
  long budget;
  String note = "";
  boolean otherLimits;

  /** For how long after the grant the lease is extended. */
  long extendFor = Time.NEVER;

  boolean confirmRelease = true;
  boolean interruptOnLoss;
  List<Lease> outer = List.of();

  private LockRequest(List<String> keys, int limit) {
    this.keys = keys;
    this.limit = limit;
  }

  private static LockRequest checked(List<String> keys, int limit) {
    keys.forEach(LockRequest::checkKey);
    return new LockRequest(keys, limit);
  }

  /** Asks for an exclusive lock. A key has 1 to 128 bytes of UTF-8 without space, CR or LF. */
  public static LockRequest of(String key) {
    return checked(List.of(key), 0);
  }

  /** Asks for 1 to 16 keys, which are granted and released together. */
  public static LockRequest allOf(Collection<String> keys) {
    List<String> distinct = List.copyOf(new LinkedHashSet<>(keys));
    if (distinct.isEmpty() || distinct.size() > 16) {
      throw new InvalidInputException("keys", distinct.size() + " keys", "1 to 16 distinct keys");
    }
    return checked(distinct, 0);
  }

  /** Asks for a lock that is shared with other readers. */
  public static LockRequest reader(String key) {
    return checked(List.of(key), Wire.SHARED);
  }

  /** Asks for one of the 1 to 10,000 permits of a semaphore. {@link #withWeight} asks for more. */
  public static LockRequest permit(String name, int limit) {
    if (limit < 1 || limit > Wire.LIMIT_MAX) {
      throw new InvalidInputException("limit", limit, "from 1 to 10000");
    }
    return checked(List.of(name), limit);
  }

  /**
   * Asks for a permit of a pool, which is a semaphore whose limit an operator has stored with
   * {@code ticketing pool set}. {@link #withWeight} asks for more. The call fails with the kind
   * {@code CONFLICT} if there is no such pool, and {@code BUSY} if the pool is too small for the
   * weight.
   */
  public static LockRequest pool(String name) {
    return permit(name, Wire.LIMIT_MAX).with(copy -> copy.usesPool = true);
  }

  /**
   * Asks for several permits of a semaphore. The call gets all of them or none, in arrival order,
   * under one lease and one fencing token, and {@link Ticket#slots} says which ones. Above 1, it
   * fails with the kind {@code UNSUPPORTED} until the cluster's upgrade to 2.0 is finished.
   *
   * @param permits 1, which is the default, to the semaphore's limit
   */
  public LockRequest withWeight(int permits) {
    if (!isPermit()) {
      throw new InvalidInputException("weight", permits, "absent, except for a semaphore's permit");
    }
    if (permits < 1 || permits > limit) {
      String highest = usesPool ? "the pool's limit" : "the limit of " + limit;
      throw new InvalidInputException("weight", permits, "from 1 to " + highest);
    }
    return with(copy -> copy.weight = permits);
  }

  /**
   * Limits the wait. Zero tries once. By default {@code lock} has no limit, and {@code tryLock}
   * tries once.
   */
  public LockRequest withWait(Duration wait) {
    if (wait.isNegative()) {
      throw new InvalidInputException("wait", wait, "0 or more");
    }
    return with(copy -> copy.maxWait = wait);
  }

  /**
   * Refuses the call at once, without a request, if this many calls with such a limit already wait
   * for one of its keys in this broker. Use it for buyers in a rush, who would otherwise slow the
   * holders down. By default there is no limit, and {@link TicketBroker#lead} ignores it.
   *
   * <p>A call counts until it is granted, fails or is cancelled. The refusal has the kind {@code
   * TIMEOUT}, so {@code tryLock} returns no ticket, although the key may be free. During an outage
   * it {@linkplain TicketException#isUnavailable is unavailable}.
   *
   * @param calls 1 or more
   */
  public LockRequest withMaxWaiting(int calls) {
    if (calls < 1) {
      throw new InvalidInputException("max_waiting", calls, "1 or more");
    }
    return with(copy -> copy.maxWaiting = calls);
  }

  /**
   * Sets the lease, which is rounded up to 1 to 250 whole seconds. The default is 30 s. It is how
   * long a crashed holder blocks the key; {@link #withAutoExtendFor} limits a live one.
   */
  public LockRequest withLease(Duration lease) {
    return with(copy -> copy.leaseSeconds = leaseSeconds(lease));
  }

  /** Refuses a grant that arrives with less of its lease left than this. */
  public LockRequest withMinWorkBudget(Duration minimum) {
    return with(copy -> copy.budget = Time.nanos(minimum));
  }

  /** Attaches up to 256 bytes of text to the grant, for those who inspect the key. */
  public LockRequest withNote(String text) {
    if (text.getBytes(UTF_8).length > 256
        || text.codePoints().anyMatch(c -> Character.isISOControl(c) || Wire.isSurrogate(c))) {
      throw new InvalidInputException(
          "note", text, "at most 256 bytes of UTF-8 without control characters");
    }
    return with(copy -> copy.note = text);
  }

  /** Sets whether a permit queues, instead of failing, while its semaphore has another limit. */
  public LockRequest withOtherLimits(boolean allow) {
    if (allow && (!isPermit() || usesPool)) {
      throw new InvalidInputException(
          "allow_other_limits", true, "false, except for a permit with a limit");
    }
    return with(copy -> copy.otherLimits = allow);
  }

  /** Sets whether the broker extends the lease until the release. The default is true. */
  public LockRequest withAutoExtend(boolean extend) {
    return with(copy -> copy.extendFor = extend ? Time.NEVER : 0);
  }

  /**
   * Extends the lease only for this long after the grant, so that hung work cannot keep the key for
   * ever. The ticket is then lost within one more lease, unless you extend or release it. This and
   * {@link #withAutoExtend} replace each other.
   */
  public LockRequest withAutoExtendFor(Duration limit) {
    if (limit.isNegative()) {
      throw new InvalidInputException("auto_extend", limit, "0 or more");
    }
    return with(copy -> copy.extendFor = Time.nanos(limit));
  }

  /** Sets whether {@link Ticket#close} waits for the cluster's reply. The default is true. */
  public LockRequest withConfirmedRelease(boolean confirm) {
    return with(copy -> copy.confirmRelease = confirm);
  }

  /** Sets whether a lost lease interrupts the thread that took the lock with a blocking call. */
  public LockRequest withInterruptOnLoss(boolean interrupt) {
    return with(copy -> copy.interruptOnLoss = interrupt);
  }

  /**
   * Names tickets that the caller holds while it waits, so that it can pass waiters that wait for
   * them. Blocking calls name their thread's tickets without this.
   */
  public LockRequest inside(Ticket... tickets) {
    return insideLeases(
        Arrays.stream(tickets).map(ticket -> ticket.lease).filter(Objects::nonNull).toList());
  }

  LockRequest insideLeases(List<Lease> leases) {
    return leases.isEmpty()
        ? this
        : with(copy ->
            copy.outer = Stream.concat(outer.stream(), leases.stream()).distinct().toList());
  }

  /** A lease must not keep the ones around it, or hand-over-hand locking would keep them all. */
  LockRequest withoutOuter() {
    return outer.isEmpty() ? this : with(copy -> copy.outer = List.of());
  }

  LockRequest withoutMaxWaiting() {
    return with(copy -> copy.maxWaiting = 0);
  }

  boolean isPermit() {
    return limit != 0 && limit != Wire.SHARED;
  }

  /** Returns whether a grant of this request can have these slots, which are in rising order. */
  boolean fits(List<Integer> slots) {
    return isPermit()
        ? slots.size() == weight && slots.getFirst() >= 0 && slots.getLast() < limit
        : slots.isEmpty();
  }

  String key() {
    return keys.get(0);
  }

  /** Checks what depends on two settings, which may be given in either order. */
  void checkBudget() {
    if (budget < 0 || budget > leaseSeconds * Time.SECOND) {
      throw new InvalidInputException(
          "min_work_budget",
          Duration.ofNanos(budget),
          "from 0 to the lease of " + leaseSeconds + " s");
    }
  }

  static void checkKey(String key) {
    if (!Wire.isKey(key)) {
      throw new InvalidInputException(
          "key", key, "1 to 128 bytes of UTF-8 without space, CR or LF");
    }
  }

  static void checkToken(long token) {
    if (!Wire.isToken(token)) {
      throw new InvalidInputException("token", token, "a fencing token, from 1 to 2^62 - 1");
    }
  }

  static int leaseSeconds(Duration lease) {
    long nanos = Time.nanos(lease);
    if (nanos <= 0 || nanos > 250 * Time.SECOND) {
      String remedy =
          "; for longer work, keep a short lease, which the broker extends, and limit the total time with LockRequest.withAutoExtendFor";
      throw new InvalidInputException(
          "lease", lease, "from 1 to 250 s, after rounding up" + (nanos > 0 ? remedy : ""));
    }
    return (int) Time.secondsRoundedUp(nanos);
  }

  private LockRequest with(Consumer<LockRequest> change) {
    LockRequest copy = new LockRequest(keys, limit);
    copy.usesPool = usesPool;
    copy.weight = weight;
    copy.maxWait = maxWait;
    copy.maxWaiting = maxWaiting;
    copy.leaseSeconds = leaseSeconds;
    copy.budget = budget;
    copy.note = note;
    copy.otherLimits = otherLimits;
    copy.extendFor = extendFor;
    copy.confirmRelease = confirmRelease;
    copy.interruptOnLoss = interruptOnLoss;
    copy.outer = outer;
    change.accept(copy);
    return copy;
  }
}
