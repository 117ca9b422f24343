package ticketing;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/**
 * Runs {@link Fencing#callInTransaction}.
 *
 * <p>Invariants: the call returns if and only if the commit did, the release starts only after the
 * commit or rollback has ended, and a lease that is known to be lost never commits.
 */
final class FencedTransaction {
  private static final String ENDED_EARLY =
      "the work has ended its fenced transaction itself, so its writes may be committed even if the call fails;"
          + " remove its commit or rollback, which Fencing.withCommitGuard() helps to find";
  private static final AtomicBoolean WARNED = new AtomicBoolean();

  private FencedTransaction() {}

  static <T extends @Nullable Object, E extends Exception> T run(
      Fencing fencing, Ticket ticket, Fencing.Transaction transaction, Fencing.Work<T, E> work)
      throws InterruptedException, SQLException, E {
    boolean open = false;
    boolean endedEarly = false;
    try {
      Connection connection = transaction.begin();
      open = true;
      fencing.prepare(connection, ticket, transaction);
      T result;
      try {
        result = work.call(connection, ticket);
      } finally {
        endedEarly = TransactionState.of(connection) == TransactionState.IDLE;
      }
      if (endedEarly && !WARNED.getAndSet(true)) {
        Reports.LOG.log(Level.WARNING, ENDED_EARLY);
      }
      Fencing.requireIntact(connection, transaction instanceof JdbcTransaction);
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
      if (endedEarly) {
        e.addSuppressed(new IllegalStateException(ENDED_EARLY));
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
