package ticketing;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import org.jspecify.annotations.Nullable;

/**
 * Runs {@link Fencing#callInTransaction}.
 *
 * <p>Invariants: the call returns if and only if the commit did, the release starts only after the
 * commit or rollback has ended, and a lease that is known to be lost never commits.
 */
final class FencedTransaction {
  private FencedTransaction() {}

  static <T extends @Nullable Object, E extends Exception> T run(
      Fencing fencing, Ticket ticket, Fencing.Transaction transaction, Fencing.Work<T, E> work)
      throws InterruptedException, SQLException, E {
    boolean open = false;
    try {
      Connection connection = transaction.begin();
      open = true;
      fencing.advance(connection, ticket);
      T result = work.call(connection, ticket);
      requireIntact(connection);
      ticket.stopInterrupting();
      if (!ticket.isHeld()) {
        throw TicketException.rolledBack(ticket.key(), null);
      }
      if (Thread.interrupted()) {
        throw new InterruptedException("interrupted before the commit, so nothing was written");
      }
      transaction.commit();
      return result;
    } catch (Exception | Error e) {
      boolean stoppedForLoss = ticket.request.interruptOnLoss && ticket.interrupter().disarm();
      // An interrupted virtual thread cannot use its socket, so the flag waits for the rollback.
      boolean interrupted = Thread.interrupted();
      if (open) {
        rollBack(transaction, e);
      }
      if (interrupted && !stoppedForLoss) {
        Thread.currentThread().interrupt();
      }
      if (stoppedForLoss && !(e instanceof TicketException || e instanceof Error)) {
        throw TicketException.rolledBack(ticket.key(), e);
      }
      throw e;
    } finally {
      ticket.releaseUnconfirmed();
    }
  }

  /**
   * After an SQL error that the work has caught, PostgreSQL takes COMMIT for ROLLBACK, silently.
   */
  private static void requireIntact(Connection connection) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute("SELECT 1");
    }
  }

  private static void rollBack(Fencing.Transaction transaction, Throwable first) {
    try {
      transaction.rollback();
    } catch (SQLException | RuntimeException e) {
      if (!e.equals(first)) {
        first.addSuppressed(e);
      }
    }
  }
}
