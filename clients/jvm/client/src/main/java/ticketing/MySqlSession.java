package ticketing;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.sql.Statement;

/** Asks MySQL or MariaDB about a connection's transaction, and limits its idle time. */
record MySqlSession(Connection connection) {
  private static final int NO_SUCH_SAVEPOINT = 1305;
  private static final int IN_TRANSACTION = 1568;

  // Only MariaDB runs these comments. Its own limit, if one is set, replaces wait_timeout.
  private static final String LIMIT =
      """
      SET @ticketing_wait = @@SESSION.wait_timeout, SESSION wait_timeout = %1$s
      /*M! , @ticketing_idle = @@SESSION.idle_transaction_timeout, SESSION idle_transaction_timeout = %1$s */""";
  // If the driver has reconnected, the new session has no saved limits and keeps its own.
  private static final String RESTORE =
      """
      SET SESSION wait_timeout = CAST(COALESCE(@ticketing_wait, @@SESSION.wait_timeout) AS UNSIGNED)
      /*M! , SESSION idle_transaction_timeout =
        CAST(COALESCE(@ticketing_idle, @@SESSION.idle_transaction_timeout) AS UNSIGNED) */""";

  void execute(String sql) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }

  /** During a transaction, the server refuses to set the next one's access mode. */
  boolean inTransaction() throws SQLException {
    try {
      execute("SET TRANSACTION READ " + (connection.isReadOnly() ? "ONLY" : "WRITE"));
      return false;
    } catch (SQLException e) {
      if (e.getErrorCode() != IN_TRANSACTION) {
        throw e;
      }
      return true;
    }
  }

  /**
   * After a deadlock, the next statement silently begins a transaction that lacks this savepoint.
   */
  void setSavepoint() throws SQLException {
    execute("SAVEPOINT ticketing_fenced");
  }

  void releaseSavepoint() throws SQLException {
    try {
      execute("RELEASE SAVEPOINT ticketing_fenced");
    } catch (SQLException e) {
      if (e.getErrorCode() != NO_SUCH_SAVEPOINT) {
        throw e;
      }
      throw new SQLTransactionRollbackException(
          "cannot commit, because the fenced transaction has already ended: if the work caught a deadlock, its writes are rolled back, so try again;"
              + " if it committed or ran DDL, its earlier writes are committed, so remove that statement",
          "40000",
          e);
    }
  }

  void limitIdleTime(long idleMs) throws SQLException {
    execute(LIMIT.formatted(Time.secondsRoundedUp(idleMs * Time.MS)));
  }

  /** The outcome is decided by now, so a failure only costs the connection. */
  void restoreIdleTime() {
    try {
      execute(RESTORE);
    } catch (SQLException | RuntimeException e) {
      JdbcTransaction.discard(connection, e);
    }
  }
}
