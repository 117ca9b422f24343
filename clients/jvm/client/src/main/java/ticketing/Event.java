package ticketing;

import java.time.Duration;

/**
 * Something to count or to time. See {@link TicketBroker.Builder#onEvent}.
 *
 * @param type what happened
 * @param subject the first key, or a node's address
 * @param duration the wait for {@code ACQUIRED} and {@code FAILED}, the hold for {@code RELEASED}
 *     and {@code LOST}, and otherwise zero
 */
public record Event(Type type, String subject, Duration duration) {
  /** The types of event. */
  public enum Type {
    ACQUIRED,
    FAILED,
    EXTENDED,
    RELEASED,
    LOST,
    CONNECTED,
    DISCONNECTED
  }
}
