package ticketing.spring;

import org.jspecify.annotations.NullMarked;
import org.springframework.integration.support.locks.LockRegistry;
import ticketing.TicketBroker;
import ticketing.TicketLock;

/**
 * Gives out re-entrant locks that their thread owns. It keeps nothing for a key that is not held.
 */
@NullMarked
public final class TicketingLockRegistry implements LockRegistry {
  private final TicketBroker broker;
  private final String prefix;

  /** Uses the prefix and each lock key's {@code toString()} as the ticketing key. */
  public TicketingLockRegistry(TicketBroker broker, String prefix) {
    this.broker = broker;
    this.prefix = prefix;
  }

  @Override
  public TicketLock obtain(Object lockKey) {
    return broker.asLock(prefix + lockKey);
  }
}
