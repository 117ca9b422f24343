package ticketing;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.function.UnaryOperator;
import org.jspecify.annotations.Nullable;

/** Asks MySQL or MariaDB about a connection's transaction, and limits its idle time. */
record MySqlSession(Connection connection) implements SqlSession {
  private static final int NO_SUCH_SAVEPOINT = 1305;
  private static final int IN_TRANSACTION = 1568;

  void execute(String sql) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }

  /** During a transaction, the server refuses to set the next one's access mode. */
  boolean inTransaction() throws SQLException {
    return fails(
        "SET TRANSACTION READ " + (connection.isReadOnly() ? "ONLY" : "WRITE"), IN_TRANSACTION);
  }

  /**
   * After a deadlock, the next statement silently begins a transaction that lacks this savepoint.
   */
  void setSavepoint() throws SQLException {
    execute("SAVEPOINT ticketing_fenced");
  }

  /** A failure that reports a rollback or a lost connection explains a missing savepoint. */
  @Nullable SQLException endBehind(Throwable failure) throws SQLException {
    boolean explained =
        FencedTransaction.hasState(failure, "40") || FencedTransaction.hasState(failure, "08");
    return !explained && hasEnded() ? FencedTransaction.endedEarly(failure) : null;
  }

  /** Also releases the savepoint. */
  @Override
  public boolean hasEnded() throws SQLException {
    return fails("RELEASE SAVEPOINT ticketing_fenced", NO_SUCH_SAVEPOINT);
  }

  private boolean fails(String sql, int code) throws SQLException {
    try {
      execute(sql);
      return false;
    } catch (SQLException e) {
      if (e.getErrorCode() != code) {
        throw e;
      }
      return true;
    }
  }

  /** A limit that the caller has not chosen yields to a stricter one. */
  void limitIdleTime(long idleMs, boolean chosen) throws SQLException {
    long seconds = Time.secondsRoundedUp(idleMs * Time.MS);
    String value = chosen ? "%2$s" : "CAST(LEAST(@@SESSION.%1$s, %2$s) AS UNSIGNED)";
    setLimits(name ->
        ("@ticketing_%1$s = @@SESSION.%1$s, SESSION %1$s = " + value).formatted(name, seconds));
  }

  /** Only MariaDB runs the comment. Its own limits replace wait_timeout, unless they are 0. */
  private void setLimits(UnaryOperator<String> assignment) throws SQLException {
    execute(
        "SET %s /*M! , %s, %s, %s */"
            .formatted(
                assignment.apply("wait_timeout"),
                assignment.apply("idle_transaction_timeout"),
                assignment.apply("idle_write_transaction_timeout"),
                assignment.apply("idle_readonly_transaction_timeout")));
  }

  /** The outcome is decided by now, so a failure only costs the connection. */
  void restoreIdleTime() {
    try {
      // If the driver has reconnected, the new session has no saved limits and keeps its own.
      setLimits(
          "SESSION %1$s = CAST(COALESCE(@ticketing_%1$s, @@SESSION.%1$s) AS UNSIGNED)"::formatted);
    } catch (SQLException | RuntimeException e) {
      JdbcTransaction.discard(connection, e);
    }
  }
}
