package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.OptionalInt;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Makes PostgreSQL reject the transactions of a stale holder. Every ticketing library uses the same
 * table and locks.
 */
public final class Fencing {
  /** Uses the table {@code ticketing_marks}, without an idle timeout. */
  public static final Fencing DEFAULT = new Fencing("ticketing_marks", 0);

  // PostgreSQL cannot share the lock on a row that is missing or uncommitted. Until a key has been
  // written, its readers and writers therefore also take an advisory lock.
  private static final String UNWRITTEN =
      "WHERE NOT EXISTS (SELECT FROM {0} WHERE key = :key AND token > 0)";

  static final List<String> WRITER =
      List.of(
          "INSERT INTO {0} AS mark (key, token) SELECT :key, CAST(:token AS bigint)"
              + " FROM (SELECT count(pg_advisory_xact_lock(hashtextextended(:key, 1))) "
              + UNWRITTEN
              + ") AS readers ON CONFLICT (key)"
              + " DO UPDATE SET token = GREATEST(mark.token, excluded.token) RETURNING token");

  static final List<String> READER =
      List.of(
          "SELECT count(pg_advisory_xact_lock_shared(hashtextextended(:key, 1))) " + UNWRITTEN,
          // Only one reader inserts, because the others would wait for it. At stricter isolation
          // levels every reader inserts, which is how it detects an old snapshot.
          "INSERT INTO {0} (key, token) SELECT :key, 0 WHERE CASE"
              + " WHEN EXISTS (SELECT FROM {0} WHERE key = :key) THEN false"
              + " WHEN current_setting('transaction_isolation') <> 'read committed' THEN true"
              + " ELSE pg_try_advisory_xact_lock(hashtextextended(:key, 2)) END"
              + " ON CONFLICT (key) DO NOTHING",
          "SELECT COALESCE((SELECT token FROM {0} WHERE key = :key FOR SHARE), 0)");

  private static final Pattern PARAMETER = Pattern.compile(":key|:token");

  private final String table;
  private final long idleMs;

  private Fencing(String table, long idleMs) {
    this.table = table;
    this.idleMs = idleMs;
  }

  /** Uses another table, given as an unquoted name or schema.name. */
  public Fencing withTable(String name) {
    if (!name.matches("[A-Za-z_]\\w{0,62}(\\.[A-Za-z_]\\w{0,62})?")) {
      throw new InvalidInputException("table", name, "an unquoted name or schema.name");
    }
    return new Fencing(name, idleMs);
  }

  /**
   * Makes the database end a transaction that stays idle for this long, so that a frozen holder
   * cannot block its successors.
   */
  public Fencing withIdleTimeout(Duration timeout) {
    long nanos = Time.nanos(timeout);
    if (nanos <= 0 || nanos > 86_400 * Time.SECOND) {
      throw new InvalidInputException("idle_timeout", timeout, "above 0 and at most one day");
    }
    return new Fencing(table, (nanos + Time.MS - 1) / Time.MS);
  }

  /** Returns the statement that creates the table, for a migration. */
  public String schema() {
    return "CREATE TABLE IF NOT EXISTS "
        + table
        + " (key text COLLATE \"C\" PRIMARY KEY, token bigint NOT NULL)";
  }

  /**
   * Checks and raises the ticket's marks. A reader's ticket only checks them. Call it first in the
   * transaction, and release the ticket only after the commit or rollback.
   *
   * @throws StaleTokenException if a later holder has written
   * @throws InvalidInputException if the connection is in autocommit mode or is not to PostgreSQL
   */
  public void advance(Connection connection, Ticket ticket) throws SQLException {
    if (connection.getAutoCommit()) {
      throw new InvalidInputException(
          "connection",
          "in autocommit mode",
          "in a transaction, or the mark would not protect your write");
    }
    if (!"PostgreSQL".equals(connection.getMetaData().getDatabaseProductName())) {
      throw new InvalidInputException(
          "connection", connection.getMetaData().getDatabaseProductName(), "to PostgreSQL");
    }
    if (idleMs > 0) {
      execute(connection, "SET LOCAL idle_in_transaction_session_timeout = " + idleMs, "", 0);
    }
    for (String key : markKeys(ticket.keys(), ticket.slot())) {
      long mark = 0;
      for (String sql : ticket.isShared() ? READER : WRITER) {
        mark = execute(connection, sql.replace("{0}", table), key, ticket.token());
      }
      if (mark > ticket.token() || !ticket.isShared() && mark != ticket.token()) {
        throw new StaleTokenException(key, ticket.token(), mark);
      }
    }
  }

  /**
   * All libraries lock rows in UTF-8 order, so that they cannot deadlock. Java's own order differs.
   */
  static List<String> markKeys(List<String> keys, OptionalInt slot) {
    return keys.stream()
        .map(key -> slot.isPresent() ? key + " " + slot.getAsInt() : key)
        .sorted(Comparator.comparing(key -> key.getBytes(UTF_8), Arrays::compareUnsigned))
        .toList();
  }

  private static long execute(Connection connection, String sql, String key, long token)
      throws SQLException {
    try (PreparedStatement statement =
        connection.prepareStatement(PARAMETER.matcher(sql).replaceAll("?"))) {
      Matcher parameters = PARAMETER.matcher(sql);
      for (int index = 1; parameters.find(); index++) {
        statement.setObject(index, ":key".equals(parameters.group()) ? key : (Object) token);
      }
      if (!statement.execute()) {
        return 0;
      }
      try (ResultSet rows = statement.getResultSet()) {
        return rows.next() ? rows.getLong(1) : 0;
      }
    }
  }
}
