package ticketing;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import org.jspecify.annotations.Nullable;

/** Keeps the work from ending its transaction, which would unlock the marks. */
final class CommitGuard implements InvocationHandler {
  private static final String INVALID_TERMINATION = "2D000";

  private final Connection connection;
  private @Nullable SQLException refusal;

  private CommitGuard(Connection connection) {
    this.connection = connection;
  }

  static <T extends @Nullable Object, E extends Exception> Fencing.Work<T, E> around(
      Fencing.Work<T, E> work) {
    return (connection, ticket) -> {
      CommitGuard guard = new CommitGuard(connection);
      Object proxy =
          Proxy.newProxyInstance(
              CommitGuard.class.getClassLoader(), new Class<?>[] {Connection.class}, guard);
      T result = work.call((Connection) proxy, ticket);
      if (guard.refusal != null) { // The work has caught it, and may have wanted a rollback.
        throw guard.refusal;
      }
      return result;
    };
  }

  @Override
  public @Nullable Object invoke(Object proxy, Method method, Object @Nullable [] arguments)
      throws Throwable {
    boolean ends =
        switch (method.getName()) {
          case "commit", "rollback" -> arguments == null;
          case "setAutoCommit" -> Boolean.TRUE.equals(arguments[0]);
          default -> false;
        };
    if (ends) {
      refusal =
          new SQLException(
              "cannot call "
                  + method.getName()
                  + " inside a fenced transaction, because later writes would not be fenced;"
                  + " return from the work to commit, or throw to roll back",
              INVALID_TERMINATION);
      throw refusal;
    }
    try {
      return "equals".equals(method.getName())
          ? (Object) (proxy == arguments[0])
          : method.invoke(connection, arguments);
    } catch (InvocationTargetException e) {
      throw e.getCause();
    }
  }
}
