package ticketing;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import org.jspecify.annotations.Nullable;

/** Asks PostgreSQL whether a connection's fenced transaction has lasted. */
record PostgresSession(Connection connection) implements SqlSession {
  /**
   * The marks' statement switches this on for its transaction, where it has no effect. PostgreSQL
   * 14 and later tell the driver when it reverts.
   */
  static final String WITNESS = "default_transaction_read_only";

  // The application chooses its driver, so the library must not depend on one.
  private static final @Nullable Method STATE = find("getTransactionState");
  private static final @Nullable Method SETTING = find("getParameterStatus", String.class);

  /** This takes no round trip if the driver knows that the transaction can commit. */
  @Override
  public boolean hasEnded() throws SQLException {
    boolean intact = "OPEN".equals(ask(STATE)) && "on".equals(ask(SETTING, WITNESS));
    return !intact && !"on".equals(read("current_setting('" + WITNESS + "')"));
  }

  /** Whether a transaction with this id has committed. This may roll the current one back. */
  boolean hasCommitted(long id) throws SQLException {
    if ("on".equals(ask(SETTING, WITNESS))) {
      return false;
    }
    if (!connection.getAutoCommit()) {
      connection.rollback(); // An aborted transaction answers no query.
    }
    return "committed".equals(read("txid_status(" + id + ")"));
  }

  private @Nullable String read(String value) throws SQLException {
    try (Statement statement = connection.createStatement();
        ResultSet row = statement.executeQuery("/*NO LOAD BALANCE*/ SELECT " + value)) {
      return row.next() ? row.getString(1) : null;
    }
  }

  private @Nullable String ask(@Nullable Method getter, Object... arguments) {
    try {
      return getter == null || connection.isClosed()
          ? null
          : String.valueOf(getter.invoke(connection.unwrap(getter.getDeclaringClass()), arguments));
    } catch (ReflectiveOperationException | SQLException | RuntimeException e) {
      return null;
    }
  }

  private static @Nullable Method find(String name, Class<?>... parameters) {
    try {
      return Class.forName("org.postgresql.core.BaseConnection").getMethod(name, parameters);
    } catch (ReflectiveOperationException e) {
      return null;
    }
  }
}
