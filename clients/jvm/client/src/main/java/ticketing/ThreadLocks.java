package ticketing;

import java.util.HashMap;
import java.util.Map;
import java.util.Set;

/** What each thread holds through the {@link TicketLock} views of one broker. */
final class ThreadLocks {
  record Name(Set<String> keys, int limit) {}

  /** One grant. A writer's read lock shares it, so it lasts until both are unlocked. */
  static final class Hold {
    final Ticket ticket;
    final Map<Name, Integer> counts = new HashMap<>();

    Hold(Ticket ticket) {
      this.ticket = ticket;
    }
  }

  final TicketBroker broker;
  final ThreadLocal<Map<Name, Hold>> holds = ThreadLocal.withInitial(HashMap::new);

  ThreadLocks(TicketBroker broker) {
    this.broker = broker;
  }
}
