package ticketing;

import java.util.Locale;
import java.util.Optional;
import org.jspecify.annotations.Nullable;

/** A call failed. The {@link #kind() kind} is the same in every ticketing library. */
public class TicketException extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** The classes of failure. */
  public enum Kind {
    /**
     * The wait ended. The key stayed held, unless the error {@link #isUnavailable}. A call that
     * {@link LockRequest#withMaxWaiting} or the leader refuses to queue gets this kind at once.
     */
    TIMEOUT,
    /**
     * An overloaded broker, a quota, a capacity limit, a clock check, a pause or too small a pool
     * refused the call.
     */
    BUSY,
    /** A call that does not queue found no leader. */
    NOT_CONNECTED,
    /** A request got no reply. The caller holds nothing, and the broker cancels the request. */
    INDETERMINATE,
    /** Too little of the lease was left when the grant arrived. The broker releases it. */
    INSUFFICIENT_LEASE,
    /** The lock ended before its release, so another caller may have held it. */
    LEASE_LOST,
    /** The name is in use with another limit, or as another kind of lock, or is no pool. */
    CONFLICT,
    /** A node is older than this library or this call needs. */
    UNSUPPORTED,
    /** The cluster rejects the client token. */
    AUTH,
    /** A key is outside the client token's prefixes, or a weight is above its quota. */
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

  /** If the broker's shutdown has ended a lock call with this error: when that call began. */
  long cutShortSince = Time.NEVER;

  private final Kind kind;
  private final boolean unavailable;
  private final @Nullable Pause pause;

  /** Creates an error, for example in a test. */
  public TicketException(Kind kind, String message) {
    this(kind, message, null);
  }

  /** Creates an error with a cause. */
  public TicketException(Kind kind, String message, @Nullable Throwable cause) {
    this(kind, message, cause, kind == Kind.NOT_CONNECTED);
  }

  TicketException(Kind kind, String message, @Nullable Throwable cause, boolean unavailable) {
    this(kind, message, cause, unavailable, null);
  }

  TicketException(
      Kind kind,
      String message,
      @Nullable Throwable cause,
      boolean unavailable,
      @Nullable Pause pause) {
    super(message, cause);
    this.pause = pause;
    this.kind = kind;
    this.unavailable = unavailable;
  }

  /** Creates an error that {@link #isUnavailable}. */
  public static TicketException unavailable(Kind kind, String message) {
    return new TicketException(kind, message, null, true);
  }

  /** Returns the class of this failure. */
  public Kind kind() {
    return kind;
  }

  /** Returns {@link #kind()}, under the name that JSON mappers such as Jackson look for. */
  public Kind getKind() {
    return kind();
  }

  /**
   * Returns whether the call failed because the cluster did not answer. The error then says nothing
   * about who holds the key.
   */
  public boolean isUnavailable() {
    return unavailable;
  }

  /** Returns the operator's pause, if that is the reason for a {@code TIMEOUT} or {@code BUSY}. */
  public Optional<Pause> pause() {
    return Optional.ofNullable(pause);
  }

  /**
   * Returns the status with which a web service should answer a request that failed with this
   * error. It is 503 if the error {@link #isUnavailable}. Otherwise it is 423 for {@code TIMEOUT},
   * 429 for {@code BUSY}, 500 for the service's own mistakes, and 503 for the other kinds, which a
   * later request may not meet.
   */
  public int httpStatus() {
    if (unavailable) {
      return 503;
    }
    return switch (kind) {
      case TIMEOUT -> 423;
      case BUSY -> 429;
      case INVALID_INPUT, AUTH, DENIED, CONFLICT, UNSUPPORTED -> 500;
      case LEASE_LOST, INSUFFICIENT_LEASE, INDETERMINATE, IO, PROTOCOL, NOT_CONNECTED, CLOSED ->
          503;
    };
  }

  /** Only a leader's verdict, or the caller's own limit, may become false or an empty result. */
  boolean isTaken() {
    return kind == Kind.TIMEOUT && !unavailable;
  }

  void rethrowUnlessTaken() {
    if (!isTaken()) {
      throw this;
    }
  }

  TicketException copy() {
    TicketException copy = new TicketException(kind, getMessage(), getCause(), unavailable, pause);
    copy.cutShortSince = cutShortSince;
    return copy;
  }

  /** Returns the name of this failure in metrics and traces. */
  String outcome() {
    return unavailable ? "unavailable" : kind.name().toLowerCase(Locale.ROOT);
  }

  static TicketException closed() {
    return new TicketException(Kind.CLOSED, "the broker is closed; create a new one");
  }

  static TicketException busy(String key) {
    return new TicketException(
        Kind.BUSY,
        "the leader refused '"
            + key
            + "' because of overload, a quota, a capacity limit or unsafe clocks; try again later, or run `ticketing doctor`");
  }

  static TicketException queueFull(String key) {
    return new TicketException(
        Kind.TIMEOUT,
        "cannot lock '"
            + key
            + "': the leader refused to queue this call, because many recent waiters for the key gave up (limits.refuse_in_rush); try again later");
  }

  static TicketException overloaded(String key) {
    return new TicketException(
        Kind.BUSY,
        "cannot lock '"
            + key
            + "': this broker is overloaded, because its calls keep arriving faster than the leader reads them; try again later, or make fewer calls at once");
  }

  static TicketException rolledBack(String key, @Nullable Throwable cause) {
    return new TicketException(
        Kind.LEASE_LOST,
        "the lease on '"
            + key
            + "' ended before the commit, so the transaction was rolled back; try again",
        cause);
  }

  static TicketException lost(String key) {
    return lost(key, "");
  }

  static TicketException lost(String key, String cause) {
    return new TicketException(
        Kind.LEASE_LOST,
        "the lease on '"
            + key
            + "' has ended"
            + cause
            + "; another caller may have held the key, so check or repeat the work");
  }
}
