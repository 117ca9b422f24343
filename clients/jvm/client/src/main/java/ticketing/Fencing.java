package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/**
 * Makes PostgreSQL, MySQL or MariaDB reject the transactions of a stale holder. Every ticketing
 * library uses the same table and locks.
 */
public final class Fencing {
  private static final long LEASE = -1;

  /** Uses the table {@code ticketing_marks}, the lease as the idle limit, and the commit guard. */
  public static final Fencing DEFAULT = new Fencing("ticketing_marks", LEASE, true);

  private final String table;
  private final long idleMs;
  private final boolean guarded;

  private Fencing(String table, long idleMs, boolean guarded) {
    this.table = table;
    this.idleMs = idleMs;
    this.guarded = guarded;
  }

  /** Uses another table, given as an unquoted name or schema.name. */
  public Fencing withTable(String name) {
    if (!name.matches("[A-Za-z_]\\w{0,62}(\\.[A-Za-z_]\\w{0,62})?")) {
      throw new InvalidInputException("table", name, "an unquoted name or schema.name");
    }
    return new Fencing(name, idleMs, guarded);
  }

  /**
   * Makes the database end a transaction that stays idle for this long, so that a frozen holder
   * cannot block its successors. The default is the lease, or the server's own limit if that is
   * shorter. MySQL and MariaDB round it up to whole seconds.
   */
  public Fencing withIdleTimeout(Duration timeout) {
    long nanos = Time.nanos(timeout);
    if (nanos <= 0 || nanos > 86_400 * Time.SECOND) {
      throw new InvalidInputException("idle_timeout", timeout, "above 0 and at most one day");
    }
    return new Fencing(table, (nanos + Time.MS - 1) / Time.MS, guarded);
  }

  /**
   * Leaves the server's own idle limit as it is. Without one, a frozen holder blocks its successors
   * for as long as its connection lives.
   */
  public Fencing withoutIdleTimeout() {
    return new Fencing(table, 0, guarded);
  }

  /**
   * Gives the {@link Work} a proxy of its connection, which is the default. The proxy refuses
   * {@code commit()}, {@code rollback()} and {@code setAutoCommit(true)} with an {@link
   * SQLException}, and the transaction then rolls back. Savepoints still work. A pool's connection
   * and its statements also refuse every call after the work. Use {@code unwrap} to reach the
   * driver's objects.
   */
  public Fencing withCommitGuard() {
    return new Fencing(table, idleMs, true);
  }

  /**
   * Gives the {@link Work} the connection itself, for code that casts it. The call still fails if
   * the work ends the transaction, but the writes before such a commit are stored.
   */
  public Fencing withoutCommitGuard() {
    return new Fencing(table, idleMs, false);
  }

  /** Returns the statement that creates the table in PostgreSQL, for a migration. */
  public String schema() {
    return "CREATE TABLE IF NOT EXISTS "
        + table
        + " (key text COLLATE \"C\" PRIMARY KEY, token bigint NOT NULL)";
  }

  /** Like {@link #schema}, for MySQL and MariaDB. */
  public String mysqlSchema() {
    return "CREATE TABLE IF NOT EXISTS "
        + table
        + " (`key` VARBINARY(255) PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB";
  }

  /** The work of a fenced transaction. It must neither commit nor roll back. */
  @FunctionalInterface
  public interface Work<T extends @Nullable Object, E extends Exception> {
    /** Runs at most once. Only what it writes through this connection is fenced. */
    T call(Connection connection, Ticket ticket) throws InterruptedException, SQLException, E;
  }

  /** Like {@link Work}, without a result. */
  @FunctionalInterface
  public interface VoidWork<E extends Exception> {
    /** Runs at most once. Only what it writes through this connection is fenced. */
    void run(Connection connection, Ticket ticket) throws InterruptedException, SQLException, E;
  }

  /** One transaction of a framework that begins and ends transactions itself. */
  public interface Transaction {
    /** Begins a new transaction and returns its connection. A failure must leave nothing open. */
    Connection begin() throws SQLException;

    /** Commits, and throws only if that fails. */
    void commit() throws SQLException;

    /** Rolls back. This also follows a commit that has failed. */
    void rollback() throws SQLException;

    /**
     * Arranges to run an action after the commit or rollback, before anyone else gets the
     * connection. An idle timeout on MySQL and MariaDB needs this, because it is a session setting.
     *
     * @return false, which is the default, if the framework cannot do that
     */
    default boolean resetConnectionWith(Runnable reset) {
      return false;
    }

    /**
     * Updates the objects that the framework loaded before the lock. It runs between the marks and
     * the work, and must not write.
     *
     * @return whether it has read from the database. The default does nothing.
     */
    default boolean rereadLoadedObjects() throws SQLException {
      return false;
    }
  }

  /**
   * Locks, begins a transaction, advances the marks, runs the work, commits and releases. The call
   * returns if the commit succeeded, and throws if it did not. Only a connection that breaks during
   * the commit leaves the outcome unknown, and an interrupt breaks that of a virtual thread.
   *
   * <p>The call borrows a connection only after the grant, so waiters do not drain the pool. It
   * does not wait for the reply to the release, and only logs a later loss or a failed release.
   *
   * @return the work's result
   * @throws TicketException as {@link TicketBroker#lock(LockRequest)} does, or of kind {@code
   *     LEASE_LOST} if the lease ended before the commit
   * @throws StaleTokenException if a later holder has written. The work has not run.
   * @throws InvalidInputException if the connection is in a transaction or to an unsupported
   *     database
   * @throws InterruptedException if the thread is interrupted before the commit
   * @throws SQLException also if the work has ended the transaction, or caught an SQL error that
   *     aborted it. The message says so if some writes are stored.
   */
  public <T extends @Nullable Object, E extends Exception> T callInTransaction(
      TicketBroker broker, LockRequest request, DataSource pool, Work<T, E> work)
      throws InterruptedException, SQLException, E {
    return callInTransaction(
        broker, request, new JdbcTransaction(Objects.requireNonNull(pool, "pool")), work);
  }

  /**
   * Like {@link #callInTransaction(TicketBroker, LockRequest, DataSource, Work)}, on this
   * connection. It stays open, and keeps its autocommit mode.
   */
  public <T extends @Nullable Object, E extends Exception> T callInTransaction(
      TicketBroker broker, LockRequest request, Connection connection, Work<T, E> work)
      throws InterruptedException, SQLException, E {
    return callInTransaction(broker, request, new JdbcTransaction(connection), work);
  }

  /**
   * Like {@link #callInTransaction(TicketBroker, LockRequest, DataSource, Work)}, in a framework's
   * transaction.
   */
  public <T extends @Nullable Object, E extends Exception> T callInTransaction(
      TicketBroker broker, LockRequest request, Transaction transaction, Work<T, E> work)
      throws InterruptedException, SQLException, E {
    boolean borrowed = !(transaction instanceof JdbcTransaction jdbc) || jdbc.borrows();
    return FencedTransaction.run(
        this,
        broker.lock(request),
        transaction,
        guarded ? CommitGuard.around(work, borrowed) : work);
  }

  /**
   * Like {@link #callInTransaction(TicketBroker, LockRequest, DataSource, Work)}, without a result.
   */
  public <E extends Exception> void runInTransaction(
      TicketBroker broker, LockRequest request, DataSource pool, VoidWork<E> work)
      throws InterruptedException, SQLException, E {
    callInTransaction(broker, request, pool, withoutResult(work));
  }

  /**
   * Like {@link #callInTransaction(TicketBroker, LockRequest, Connection, Work)}, without a result.
   */
  public <E extends Exception> void runInTransaction(
      TicketBroker broker, LockRequest request, Connection connection, VoidWork<E> work)
      throws InterruptedException, SQLException, E {
    callInTransaction(broker, request, connection, withoutResult(work));
  }

  private static <E extends Exception> Work<@Nullable Void, E> withoutResult(VoidWork<E> work) {
    return (connection, ticket) -> {
      work.run(connection, ticket);
      return null;
    };
  }

  /**
   * Checks and raises the ticket's marks, one for each key or slot. A reader's ticket only checks
   * them. Call it first in the transaction, and release the ticket only after the commit or
   * rollback. On MySQL and MariaDB, it sets no idle limit.
   *
   * <p>It cannot see a JPA session, whose entities keep their values from before the lock. With
   * Spring and Hibernate, call {@code FencedTransactions.advance} instead.
   *
   * @throws StaleTokenException if a later holder has written
   * @throws InvalidInputException if the connection is in autocommit mode or to an unsupported
   *     database, or for an idle timeout on MySQL or MariaDB, which this call could not undo
   * @throws SQLException with the state 40001 if the transaction's snapshot misses a holder's
   *     commit
   */
  public void advance(Connection connection, Ticket ticket) throws SQLException {
    if (!(sessionInTransaction(connection) instanceof MySqlSession session)) {
      new PostgresMarks(table, idleMs(ticket), idleMs != LEASE, false).advance(connection, ticket);
    } else if (idleMs <= 0) {
      MySqlMarks marks = mySqlMarks(session, ticket);
      marks.advance(session.inTransaction());
      marks.countTransaction();
    } else {
      throw cannotLimitIdleTime(
          ticket, "advance cannot restore the connection's wait_timeout; use runInTransaction");
    }
  }

  /** Does all that lies between the begin and the work. */
  FencedTransaction.EarlyCommit prepare(
      Connection connection, Ticket ticket, Transaction transaction) throws SQLException {
    if (!(sessionInTransaction(connection) instanceof MySqlSession session)) {
      long id =
          new PostgresMarks(table, idleMs(ticket), idleMs != LEASE, true)
              .advance(connection, ticket);
      transaction.rereadLoadedObjects();
      return failure ->
          new PostgresSession(connection).hasCommitted(id)
              ? FencedTransaction.committedEarly(failure)
              : null;
    }
    if (idleMs != 0) {
      if (!transaction.resetConnectionWith(session::restoreIdleTime)) {
        throw cannotLimitIdleTime(
            ticket,
            "this transaction may give its connection away before wait_timeout is restored; use Spring's default for JDBC or Hibernate, implement resetConnectionWith");
      }
      session.limitIdleTime(idleMs(ticket), idleMs != LEASE);
    }
    // In a pool without autocommit, a framework's new transaction can continue earlier reads.
    boolean begun = !(transaction instanceof JdbcTransaction) && session.inTransaction();
    MySqlMarks marks = mySqlMarks(session, ticket);
    marks.advance(begun);
    if (transaction.rereadLoadedObjects()) {
      marks.dropSnapshot(begun);
    }
    return session::endBehind;
  }

  /** Returns the idle limit of a ticket's transaction, or 0. */
  long idleMs(Ticket ticket) {
    return idleMs == LEASE ? ticket.request.leaseSeconds * 1000L : idleMs;
  }

  private InvalidInputException cannotLimitIdleTime(Ticket ticket, String reason) {
    return new InvalidInputException(
        "idle_timeout",
        Duration.ofMillis(idleMs(ticket)),
        "absent here on MySQL and MariaDB, because "
            + reason
            + ", or use withoutIdleTimeout() and set wait_timeout on the connection yourself");
  }

  private static SqlSession sessionInTransaction(Connection connection) throws SQLException {
    if (connection.getAutoCommit()) {
      throw new InvalidInputException(
          "connection",
          "in autocommit mode",
          "in a transaction, or the mark would not protect your write");
    }
    return SqlSession.of(connection);
  }

  private MySqlMarks mySqlMarks(MySqlSession session, Ticket ticket) {
    return new MySqlMarks(session, table, markKeys(ticket), ticket.token(), ticket.isShared());
  }

  /**
   * Checks that a fenced transaction can still commit. After an SQL error, PostgreSQL silently
   * rolls back at the commit. After a deadlock, MySQL silently begins another transaction. A {@link
   * Transaction} whose commit runs callbacks calls this after the last one. With the PostgreSQL
   * JDBC driver and PostgreSQL 14 or later, a check that passes takes no round trip. On MySQL and
   * MariaDB it takes two, and releases the savepoints that were set after the marks.
   *
   * @throws SQLException if the transaction has ended, or an earlier error has aborted it
   */
  public static void requireIntact(Connection connection) throws SQLException {
    requireIntact(connection, false);
  }

  static void requireIntact(Connection connection, boolean lastCheck) throws SQLException {
    SqlSession session = SqlSession.of(connection);
    if (session.hasEnded()) {
      throw FencedTransaction.endedEarly(null);
    }
    if (!lastCheck && session instanceof MySqlSession mysql) {
      mysql.setSavepoint();
    }
  }

  /**
   * All libraries lock rows in UTF-8 order, so that they cannot deadlock. Java's own order differs.
   */
  static List<String> markKeys(Ticket ticket) {
    Stream<String> ofSlots = ticket.slots().stream().map(slot -> ticket.key() + " " + slot);
    return (ticket.slots().isEmpty() ? ticket.keys().stream() : ofSlots)
        .sorted(Comparator.comparing(key -> key.getBytes(UTF_8), Arrays::compareUnsigned))
        .toList();
  }
}
