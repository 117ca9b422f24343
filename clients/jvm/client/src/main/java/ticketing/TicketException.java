package ticketing;

import org.jspecify.annotations.Nullable;

/** A call failed. The {@link #kind() kind} is the same in every ticketing library. */
public class TicketException extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** The classes of failure. */
  public enum Kind {
    /** The key stayed held, or no leader was reached, until the wait ended. */
    TIMEOUT,
    /** A quota, a capacity limit or a clock check refused the call. */
    BUSY,
    /** A call that does not queue found no leader. */
    NOT_CONNECTED,
    /** A request got no reply. The caller holds nothing, and the broker cancels the request. */
    INDETERMINATE,
    /** Too little of the lease was left when the grant arrived. The broker releases it. */
    INSUFFICIENT_LEASE,
    /** The lock ended before its release, so another caller may have held it. */
    LEASE_LOST,
    /** The name is in use with another limit, or as another kind of lock. */
    CONFLICT,
    /** A node is older than this library or this call needs. */
    UNSUPPORTED,
    /** The cluster rejects the client token. */
    AUTH,
    /** A key is outside the client token's prefixes. */
    DENIED,
    /** An argument or a setting is wrong. Nothing was sent. */
    INVALID_INPUT,
    /** The broker is closed. */
    CLOSED,
    /** Most addresses speak another protocol or belong to an invalid domain. */
    PROTOCOL,
    /** A release or extension got no reply, or a CA file or certificate is unusable. */
    IO
  }

  private final Kind kind;

  TicketException(Kind kind, String message) {
    this(kind, message, null);
  }

  TicketException(Kind kind, String message, @Nullable Throwable cause) {
    super(message, cause);
    this.kind = kind;
  }

  /** Returns the class of this failure. */
  public Kind kind() {
    return kind;
  }

  static TicketException closed() {
    return new TicketException(Kind.CLOSED, "the broker is closed; create a new one");
  }

  static TicketException denied(String key) {
    return new TicketException(
        Kind.DENIED,
        "access to '"
            + key
            + "' is denied, because a key is outside the client token's prefixes; use another key or token");
  }

  static TicketException busy(String key) {
    return new TicketException(
        Kind.BUSY,
        "the leader refused '"
            + key
            + "' because of a quota, a capacity limit or unsafe clocks; try again later, or run `ticketing doctor`");
  }

  static TicketException lost(String key) {
    return new TicketException(
        Kind.LEASE_LOST,
        "the lease on '"
            + key
            + "' has ended, so another caller may have held the key; check or repeat the work");
  }
}
