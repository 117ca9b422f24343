package ticketing;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Set;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import org.jspecify.annotations.Nullable;

/**
 * The work's view of its connection.
 *
 * <p>Invariants: the work cannot end the transaction through it, which would unlock the marks. On a
 * borrowed connection, no call reaches the driver after the work has ended, from whichever thread.
 */
final class CommitGuard {
  static final String INVALID_TERMINATION = "2D000";
  private static final Set<String> HARMLESS =
      Set.of("close", "isClosed", "cancel", "hashCode", "toString");

  private final boolean borrowed;
  private final Connection view;
  private final ReadWriteLock calls = new ReentrantReadWriteLock();
  private boolean ended;
  private volatile @Nullable SQLException refusal;

  private CommitGuard(Connection connection, boolean borrowed) {
    this.borrowed = borrowed;
    view = (Connection) viewOf(Connection.class, connection);
  }

  static <T extends @Nullable Object, E extends Exception> Fencing.Work<T, E> around(
      Fencing.Work<T, E> work, boolean borrowed) {
    return (connection, ticket) -> {
      CommitGuard guard = new CommitGuard(connection, borrowed);
      try {
        T result = work.call(guard.view, ticket);
        if (guard.refusal != null) { // The work has caught it, and may have wanted a rollback.
          throw guard.refusal;
        }
        return result;
      } finally {
        guard.end();
      }
    };
  }

  /** Waits for running calls, which thus belong to the transaction. */
  private void end() {
    calls.writeLock().lock();
    ended = true;
    calls.writeLock().unlock();
  }

  private Object viewOf(Class<?> type, Object target) {
    return Proxy.newProxyInstance(
        CommitGuard.class.getClassLoader(),
        new Class<?>[] {type},
        (proxy, method, arguments) -> {
          if ("equals".equals(method.getName())) {
            return proxy == arguments[0];
          }
          try {
            return HARMLESS.contains(method.getName())
                ? method.invoke(target, arguments)
                : call(target, method, arguments);
          } catch (InvocationTargetException e) {
            throw e.getCause();
          }
        });
  }

  private @Nullable Object call(Object target, Method method, Object @Nullable [] arguments)
      throws SQLException, ReflectiveOperationException {
    calls.readLock().lock();
    try {
      check(method.getName(), arguments);
      Object result = method.invoke(target, arguments);
      Class<?> type = method.getReturnType();
      if (type == Connection.class) {
        return view;
      }
      return borrowed && Statement.class.isAssignableFrom(type) ? viewOf(type, result) : result;
    } finally {
      calls.readLock().unlock();
    }
  }

  private void check(String method, Object @Nullable [] arguments) throws SQLException {
    if (ended && borrowed) {
      throw new SQLException(
          "cannot call "
              + method
              + ", because the work of this fenced transaction has ended;"
              + " wait for every task that uses the connection before the work returns",
          "08003");
    }
    boolean ends =
        switch (method) {
          case "commit", "rollback" -> arguments == null;
          case "setAutoCommit" -> Boolean.TRUE.equals(arguments[0]);
          default -> false;
        };
    if (ends && !ended) {
      refusal =
          new SQLException(
              "cannot call "
                  + method
                  + " inside a fenced transaction, because later writes would not be fenced;"
                  + " return from the work to commit, or throw to roll back",
              INVALID_TERMINATION);
      throw refusal;
    }
  }
}
