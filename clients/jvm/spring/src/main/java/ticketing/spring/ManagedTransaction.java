package ticketing.spring;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import ticketing.Fencing;
import ticketing.InvalidInputException;

/** One transaction of a Spring transaction manager. Its result is the database's. */
final class ManagedTransaction implements Fencing.Transaction {
  private static final System.Logger LOG = System.getLogger("ticketing");
  private static final String FAILED_ON_POSTGRES = "25P02";

  private final PlatformTransactionManager manager;
  private final DataSource database;
  private final LoadedEntities entities;
  private Runnable reset = () -> {};
  private @Nullable TransactionStatus status;
  private @Nullable Connection connection;
  private @Nullable SQLException aborted;
  private boolean committed;

  ManagedTransaction(
      PlatformTransactionManager manager, DataSource database, LoadedEntities entities) {
    this.manager = manager;
    this.database = database;
    this.entities = entities;
  }

  @Override
  public Connection begin() {
    status = manager.getTransaction(TransactionDefinition.withDefaults());
    try {
      register(new FirstCallback());
      connection = managedConnection(database);
      return connection;
    } finally {
      if (connection == null) {
        rollback();
      }
    }
  }

  /** The commit of another data source's manager would not cover the marks. */
  static Connection managedConnection(DataSource database) {
    if (!TransactionSynchronizationManager.hasResource(database)) {
      throw new InvalidInputException(
          "database",
          database.getClass().getName(),
          "the data source of the transaction manager; declare a FencedTransactions bean with a matching pair");
    }
    return DataSourceUtils.getConnection(database);
  }

  @Override
  public boolean resetConnectionWith(Runnable action) {
    boolean possible =
        TransactionSynchronizationManager.isSynchronizationActive()
            && (manager instanceof DataSourceTransactionManager
                || FencedTransactions.HIBERNATE && OpenSessions.holdConnections());
    if (possible) {
      reset = action;
    }
    return possible;
  }

  private void resetConnection() {
    reset.run();
    reset = () -> {};
  }

  @Override
  public boolean rereadLoadedObjects() throws SQLException {
    return entities.settle();
  }

  @Override
  public void commit() throws SQLException {
    register(new LastCallback());
    try {
      manager.commit(status);
    } catch (Exception e) { // A Kotlin callback can throw a checked exception.
      if (aborted != null) {
        throw aborted;
      }
      if (!committed) {
        throw e;
      }
      LOG.log(
          Level.ERROR,
          "the fenced transaction is committed, but an afterCommit callback failed",
          e);
    }
  }

  @Override
  public void rollback() {
    if (!status.isCompleted()) { // A failed commit has rolled back.
      manager.rollback(status);
    }
  }

  static void register(TransactionSynchronization callback) {
    if (TransactionSynchronizationManager.isSynchronizationActive()) {
      TransactionSynchronizationManager.registerSynchronization(callback);
    }
  }

  /** Spring switches autocommit back on, which would commit whatever is still open. */
  private void rollBackOrClose() {
    try {
      if (connection != null && !connection.isClosed() && !connection.getAutoCommit()) {
        connection.rollback();
      }
    } catch (SQLException e) {
      close(e);
    }
  }

  private void close(SQLException cause) {
    LOG.log(Level.WARNING, "closing the connection to roll back a fenced transaction", cause);
    try {
      connection.abort(Runnable::run);
    } catch (SQLException e) {
      LOG.log(Level.WARNING, "cannot close the connection of a fenced transaction", e);
    }
  }

  /** A check costs round trips on MySQL, and only a callback can have run since the last one. */
  private static boolean hasOtherCallbacks() {
    return TransactionSynchronizationManager.getSynchronizations().stream()
        .anyMatch(each -> !(each instanceof FirstCallback || each instanceof LastCallback));
  }

  private void noteAbort() {
    try {
      Fencing.requireIntact(connection);
    } catch (SQLException e) {
      aborted = e;
    }
  }

  private void failIfAborted() {
    if (aborted != null) {
      throw new IllegalStateException("a callback has aborted the transaction", aborted);
    }
  }

  private void requireIntact() {
    noteAbort();
    failIfAborted();
  }

  /** Runs before the application's callbacks, because Spring skips the rest when one throws. */
  private final class FirstCallback implements TransactionSynchronization {
    private boolean completing;

    @Override
    public int getOrder() {
      return HIGHEST_PRECEDENCE;
    }

    @Override
    public void afterCommit() {
      failIfAborted();
      committed = true;
      resetConnection(); // A slow callback would run into the idle timeout.
    }

    @Override
    public void beforeCompletion() {
      completing = true;
    }

    /**
     * Spring skips the rollback if a callback throws a TransactionException, such as a timeout. It
     * would then commit the failed sale by switching autocommit back on.
     */
    @Override
    public void afterCompletion(int outcome) {
      if (!completing || outcome == STATUS_UNKNOWN) {
        rollBackOrClose();
      }
      resetConnection();
      if (!completing && FencedTransactions.HIBERNATE) {
        OpenSessions.rollBack();
      }
    }
  }

  /** Runs after the application's callbacks, which may have caught an error. */
  private final class LastCallback implements TransactionSynchronization {
    private boolean committing;

    @Override
    public void beforeCommit(boolean readOnly) {
      if (hasOtherCallbacks()) {
        requireIntact();
      }
      if (status.isRollbackOnly()) { // Spring would commit, and then report a rollback.
        throw new UnexpectedRollbackException(
            "the fenced transaction was rolled back, because a callback marked it as rollback-only; run work that may fail after the commit");
      }
      if (FencedTransactions.HIBERNATE) {
        OpenSessions.afterLastFlush(ManagedTransaction.this::requireIntact);
      }
      committing = true;
    }

    @Override
    public void beforeCompletion() {
      if (committing && hasOtherCallbacks()) {
        noteAbort(); // Spring only logs an exception from here.
        if (aborted != null && !FAILED_ON_POSTGRES.equals(aborted.getSQLState())) {
          close(aborted); // MySQL would commit the statements that followed a deadlock.
        }
      }
    }
  }
}
