package ticketing;

/**
 * A later holder has already written under this key. Roll back the transaction, and do not repeat
 * it with this ticket.
 */
public final class StaleTokenException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final String key;
  private final long mark;

  /** Creates an error, for example in a test. The mark is the highest token that has written. */
  public StaleTokenException(String key, long token, long mark) {
    super(
        "token "
            + token
            + " for '"
            + key
            + "' is stale: token "
            + mark
            + " has already written; roll back. If new holders are refused too, the mark may come"
            + " from another cluster, as in a copied database; give each cluster its own marks table");
    this.key = key;
    this.mark = mark;
  }

  /** Returns 503, the {@linkplain TicketException#httpStatus status} of a lost lease. */
  public int httpStatus() {
    return 503;
  }

  /** Returns the mark's key. */
  public String key() {
    return key;
  }

  /** Returns the highest token that has written. */
  public long mark() {
    return mark;
  }
}
