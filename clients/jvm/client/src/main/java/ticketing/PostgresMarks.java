package ticketing;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.stream.Stream;

/**
 * The statements on one table of marks. The driver sends the first one together with BEGIN.
 *
 * <p>PostgreSQL cannot share the lock on a row that is missing or uncommitted. Until a key has been
 * written, its readers and writers therefore also take an advisory lock.
 *
 * @param idleMs the transaction's idle timeout, or 0 to keep the connection's
 * @param chosen whether the caller chose that timeout. Otherwise a stricter one stays.
 * @param oneTicket whether the transaction has no other tickets. One with thousands would fill the
 *     server's lock table if every key took an advisory lock.
 */
record PostgresMarks(String table, long idleMs, boolean chosen, boolean oneTicket) {
  private static final String WRITER =
      """
      INSERT INTO {table} AS mark (key, token)
      SELECT wanted.key, CAST(? AS bigint) FROM (VALUES {keys}) AS wanted (key) WHERE {filter}
      ON CONFLICT (key) DO UPDATE SET token = GREATEST(mark.token, excluded.token)
      RETURNING token\
      """;

  // Each key takes its advisory lock and its row before the next key does, as in every library.
  // At SERIALIZABLE, reading the table would make the sales of different keys conflict.
  // The look-up locks the row, so that nobody prunes it before the update.
  private static final String AWAIT_READERS =
      """
      CASE WHEN {oneTicket} AND current_setting('transaction_isolation') = 'serializable'
          THEN pg_advisory_xact_lock(hashtextextended(wanted.key, 1)) IS NOT NULL
        WHEN (SELECT true FROM {table} AS known
          WHERE known.key = wanted.key AND known.token > 0 FOR NO KEY UPDATE) THEN true
        ELSE pg_advisory_xact_lock(hashtextextended(wanted.key, 1)) IS NOT NULL END\
      """;

  // Only one reader inserts, because the others would wait for it. At stricter isolation levels
  // every reader inserts, which is how it detects an old snapshot.
  private static final String READER =
      """
      WITH ticketing_added AS (
        INSERT INTO {table} (key, token) SELECT {key}, 0 WHERE CASE
          WHEN current_setting('transaction_isolation') <> 'read committed' THEN true
          WHEN EXISTS (SELECT FROM {table} WHERE key = {key} FOR SHARE) THEN false
          WHEN pg_advisory_xact_lock_shared(hashtextextended({key}, 1)) IS NOT NULL
            THEN pg_try_advisory_xact_lock(hashtextextended({key}, 2)) END
        ON CONFLICT (key) DO NOTHING RETURNING token)
      SELECT COALESCE(
        (SELECT token FROM ticketing_added),
        (SELECT token FROM {table} WHERE key = {key} FOR SHARE))\
      """;

  private static final String READER_AGAIN =
      "SELECT COALESCE((SELECT token FROM {table} WHERE key = {key} FOR SHARE), 0)";

  /** Raises a writer's marks, or keeps writers from a reader's. Returns the transaction's id. */
  long advance(Connection connection, Ticket ticket) throws SQLException {
    // A slot has no readers, and thousands of advisory locks would fill the lock table.
    String writer = WRITER.replace("{filter}", ticket.slots().isEmpty() ? AWAIT_READERS : "true");
    return run(connection, ticket.isShared() ? READER : writer, ticket);
  }

  private long run(Connection connection, String template, Ticket ticket) throws SQLException {
    List<String> keys = Fencing.markKeys(ticket);
    String values = String.join(", ", Collections.nCopies(keys.size(), "({key})"));
    String sql = sql(template.replace("{keys}", values));
    // A reader repeats its only key. A writer has its token, and then each key.
    List<?> parameters =
        ticket.isShared()
            ? sql.chars().filter(each -> each == '?').mapToObj(_ -> ticket.key()).toList()
            : Stream.concat(Stream.of(ticket.token()), keys.stream()).toList();
    try (PreparedStatement statement = connection.prepareStatement(sql)) {
      for (int index = 0; index < parameters.size(); index++) {
        statement.setObject(index + 1, parameters.get(index));
      }
      try (ResultSet rows = statement.executeQuery()) {
        for (String key : keys) {
          if (!rows.next()) { // A trigger or a rule has dropped the write.
            throw new StaleTokenException(key, ticket.token(), 0);
          }
          long mark = rows.getLong(1);
          if (ticket.isShared() && rows.wasNull()) {
            // Only a new snapshot shows a row that was inserted meanwhile.
            return run(connection, READER_AGAIN, ticket);
          }
          if (ticket.isShared() ? mark > ticket.token() : mark != ticket.token()) {
            throw new StaleTokenException(key, ticket.token(), mark);
          }
        }
        return rows.getLong(2);
      }
    }
  }

  /** These travel with the marks, because every round trip delays the next holder. */
  private String furtherColumns() {
    String name = "'idle_in_transaction_session_timeout'";
    String own =
        "NULLIF(1000 * extract(epoch FROM CAST(current_setting(" + name + ") AS interval)), 0)";
    String limit = chosen ? String.valueOf(idleMs) : "LEAST(" + idleMs + ", " + own + ")";
    return ", txid_current(), set_config('"
        + PostgresSession.WITNESS
        + "', 'on', true)"
        + (idleMs == 0
            ? ""
            : ", set_config(" + name + ", CAST(CAST(" + limit + " AS bigint) AS text), true)");
  }

  private String sql(String template) {
    return template
            .replace("{oneTicket}", String.valueOf(oneTicket))
            .replace("{table}", table)
            .replace("{key}", "CAST(? AS text)")
        + furtherColumns();
  }
}
