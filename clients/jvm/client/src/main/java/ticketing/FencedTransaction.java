package ticketing;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.util.Objects;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * Runs {@link Fencing#callInTransaction}.
 *
 * <p>Invariants: the call returns if and only if the commit did, the release starts only after the
 * commit or rollback has ended, and a lease that is known to be lost never commits.
 */
final class FencedTransaction {
  private static final int CAUSES_MAX = 20;
  private static final String IDLE_NOTE =
      "the database ends a fenced transaction that sends nothing for its idle limit, which is the lease by default;"
          + " if the work needs longer pauses, use Fencing.withIdleTimeout";

  private FencedTransaction() {}

  /** Finds out whether failed work has committed before it failed. */
  @FunctionalInterface
  interface EarlyCommit {
    /** Returns the error that says so, or null. */
    @Nullable SQLException behind(Throwable failure) throws SQLException;
  }

  static <T extends @Nullable Object, E extends Exception> T run(
      Fencing fencing, Ticket ticket, Fencing.Transaction transaction, Fencing.Work<T, E> work)
      throws InterruptedException, SQLException, E {
    boolean open = false;
    EarlyCommit earlyCommit = null;
    long began = Time.now();
    try {
      Connection connection = transaction.begin();
      open = true;
      earlyCommit = fencing.prepare(connection, ticket, transaction);
      T result = work.call(connection, ticket);
      Fencing.requireIntact(connection, transaction instanceof JdbcTransaction);
      earlyCommit = null;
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
      SQLException stored = earlyCommit == null ? null : ask(earlyCommit, e);
      boolean broken = open && !rollBack(transaction, e) || hasState(e, "08");
      // A driver often sees only a broken connection, because it writes before it reads the reason.
      long idleMs = fencing.idleMs(ticket);
      if (hasState(e, "25P03") || broken && idleMs > 0 && Time.now() - began >= idleMs * Time.MS) {
        e.addSuppressed(new SQLException(IDLE_NOTE));
      }
      if (!stoppedForLoss && (interrupted || stored != null && e instanceof InterruptedException)) {
        Thread.currentThread().interrupt();
      }
      if (stored != null) {
        throw stored;
      }
      if (stoppedForLoss && !(e instanceof TicketException || e instanceof Error)) {
        throw TicketException.rolledBack(ticket.key(), e);
      }
      throw e;
    } finally {
      ticket.releaseUnconfirmed();
    }
  }

  static SQLException endedEarly(@Nullable Throwable cause) {
    return new SQLTransactionRollbackException(
        "cannot commit, because the fenced transaction has already ended: after a rollback or a caught deadlock, nothing of it remains;"
            + " after a commit, or DDL on MySQL, its earlier writes are stored; return from the work to commit, or throw to roll back",
        "40000",
        cause);
  }

  static SQLException committedEarly(Throwable cause) {
    return new SQLException(
        "the work has committed its fenced transaction itself, so its earlier writes are stored although the call fails; remove that commit",
        CommitGuard.INVALID_TERMINATION,
        cause);
  }

  /** Whether the error or one of its causes has an SQLSTATE that begins like this. */
  static boolean hasState(Throwable error, String prefix) {
    return Stream.iterate(error, Objects::nonNull, Throwable::getCause)
        .limit(CAUSES_MAX)
        .anyMatch(each ->
            each instanceof SQLException sql
                && String.valueOf(sql.getSQLState()).startsWith(prefix));
  }

  private static @Nullable SQLException ask(EarlyCommit earlyCommit, Throwable failure) {
    try {
      return earlyCommit.behind(failure);
    } catch (SQLException | RuntimeException e) {
      return null; // The connection is broken, which the rollback reports.
    }
  }

  private static boolean rollBack(Fencing.Transaction transaction, Throwable first) {
    try {
      transaction.rollback();
      return true;
    } catch (SQLException | RuntimeException e) {
      if (!e.equals(first)) {
        first.addSuppressed(e);
      }
      return false;
    }
  }
}
