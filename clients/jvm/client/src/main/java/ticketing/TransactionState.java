package ticketing;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import org.jspecify.annotations.Nullable;

/** The status that PostgreSQL sends with every answer. JDBC has no call for it. */
enum TransactionState {
  IDLE,
  OPEN,
  FAILED,
  UNKNOWN;

  private static final @Nullable Method GETTER = findGetter();

  /** Asks the driver, without a round trip. */
  static TransactionState of(Connection connection) {
    try {
      return GETTER == null || connection.isClosed()
          ? UNKNOWN
          : valueOf(GETTER.invoke(connection.unwrap(GETTER.getDeclaringClass())).toString());
    } catch (ReflectiveOperationException | SQLException | RuntimeException e) {
      return UNKNOWN;
    }
  }

  /** The application chooses its driver, so the library must not depend on one. */
  private static @Nullable Method findGetter() {
    try {
      return Class.forName("org.postgresql.core.BaseConnection").getMethod("getTransactionState");
    } catch (ReflectiveOperationException e) {
      return null;
    }
  }
}
