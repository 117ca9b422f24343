package ticketing.spring;

import java.time.Duration;
import java.util.concurrent.locks.Lock;
import org.jspecify.annotations.NullMarked;
import org.springframework.integration.support.locks.LockRegistry;
import ticketing.Keys;
import ticketing.LockRequest;
import ticketing.TicketBroker;
import ticketing.TicketLock;

/**
 * Gives out re-entrant locks that their thread owns. It keeps nothing for a key that is not held.
 */
@NullMarked
public final class TicketingLockRegistry implements LockRegistry<Lock> {
  private final TicketBroker broker;
  private final String prefix;
  private final Duration lease;

  /** Uses leases of 30 s. */
  public TicketingLockRegistry(TicketBroker broker, String prefix) {
    this(broker, prefix, Duration.ofSeconds(30));
  }

  /**
   * Uses the prefix and each lock key's {@code toString()} as the ticketing key, or {@link Keys#of}
   * if that is not valid. {@link #obtain} refuses a JPA entity, a set, a map, an array or an object
   * without a {@code toString()} of its own, also within a list or record, because its text can
   * differ between processes.
   *
   * @param lease from 1 to 250 s; the broker extends it while the lock is held
   * @throws ticketing.InvalidInputException if the prefix or the lease is invalid
   */
  public TicketingLockRegistry(TicketBroker broker, String prefix, Duration lease) {
    this.broker = broker;
    this.prefix = prefix;
    this.lease = lease;
    // A wrong setting must fail at start-up, and not at the first lock.
    obtain("");
  }

  @Override
  public TicketLock obtain(Object lockKey) {
    return broker.asLock(
        LockRequest.of(Keys.of(prefix, LockKeys.textOf(lockKey))).withLease(lease));
  }
}
