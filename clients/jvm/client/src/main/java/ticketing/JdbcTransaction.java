package ticketing;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** One transaction on the caller's connection, or on one that is borrowed for it. */
final class JdbcTransaction implements Fencing.Transaction {
  private static final String ACTIVE_TRANSACTION = "25001";

  private final @Nullable DataSource pool;
  private @Nullable Connection connection;
  private boolean restoreAutoCommit;

  JdbcTransaction(DataSource pool) {
    this.pool = pool;
  }

  JdbcTransaction(Connection connection) throws SQLException {
    check(connection);
    this.pool = null;
    this.connection = connection;
  }

  private static void check(Connection connection) throws SQLException {
    Fencing.requirePostgres(connection);
    try {
      // JDBC cannot be asked for an open transaction, but it forbids this call during one.
      connection.setReadOnly(connection.isReadOnly());
    } catch (SQLException e) {
      if (!ACTIVE_TRANSACTION.equals(e.getSQLState())) {
        throw e;
      }
      InvalidInputException refusal =
          new InvalidInputException(
              "connection",
              "in a transaction",
              "outside one, because that transaction would commit after the release; commit or roll back first");
      refusal.addSuppressed(e);
      throw refusal;
    }
  }

  @Override
  public Connection begin() throws SQLException {
    boolean begun = false;
    try {
      if (pool != null) {
        connection = pool.getConnection();
      }
      check(connection); // The caller's own may have begun a transaction during the wait.
      boolean autoCommit = connection.getAutoCommit();
      connection.setAutoCommit(false);
      restoreAutoCommit = autoCommit;
      begun = true;
      return connection;
    } finally {
      if (!begun) {
        giveBack();
      }
    }
  }

  @Override
  public void commit() throws SQLException {
    connection.commit();
    giveBack();
  }

  @Override
  public void rollback() throws SQLException {
    // Switching autocommit on would commit a transaction whose rollback has failed.
    boolean restore = restoreAutoCommit;
    restoreAutoCommit = false;
    try {
      connection.rollback();
      restoreAutoCommit = restore;
    } finally {
      giveBack();
    }
  }

  /** The outcome is decided by now, and no failure here may change it. */
  private void giveBack() {
    try (Connection borrowed = pool == null ? null : connection) {
      if (restoreAutoCommit) {
        (borrowed == null ? connection : borrowed).setAutoCommit(true);
      }
    } catch (SQLException | RuntimeException e) {
      Reports.LOG.log(Level.WARNING, "cannot reset the connection after a fenced transaction", e);
    }
  }
}
