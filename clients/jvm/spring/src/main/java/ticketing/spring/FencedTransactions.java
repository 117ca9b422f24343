package ticketing.spring;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.function.Consumer;
import java.util.function.Function;
import javax.sql.DataSource;
import org.jspecify.annotations.NullMarked;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import ticketing.Fencing;
import ticketing.InvalidInputException;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;

/**
 * Runs {@linkplain Fencing#callInTransaction fenced transactions} through Spring's transaction
 * manager, so that {@code JdbcTemplate}, repositories and {@code @Transactional} methods in the
 * work take part in them. It needs spring-jdbc and PostgreSQL. Threads can share one.
 */
@NullMarked
public final class FencedTransactions {
  private static final System.Logger LOG = System.getLogger("ticketing");

  private final TicketBroker broker;
  private final PlatformTransactionManager manager;
  private final DataSource database;
  private final Fencing fencing;

  /**
   * Creates the bean.
   *
   * @param database the data source whose transactions the manager controls
   * @param fencing {@link Fencing#DEFAULT}, or one with another table or an idle timeout
   */
  public FencedTransactions(
      TicketBroker broker,
      PlatformTransactionManager manager,
      DataSource database,
      Fencing fencing) {
    this.broker = broker;
    this.manager = manager;
    this.database = database;
    this.fencing = fencing;
  }

  /** Like {@link #call}, for work without a result. */
  public void run(LockRequest request, Consumer<Ticket> work) throws InterruptedException {
    this.<@Nullable Void>call(
        request,
        ticket -> {
          work.accept(ticket);
          return null;
        });
  }

  /**
   * Locks, begins a transaction, advances the marks, runs the work, commits and releases. It fails
   * as {@link Fencing#callInTransaction} does, with Spring's exceptions for the database's errors.
   * It only logs the exception of an {@code afterCommit} callback, because the commit stands.
   *
   * @return the work's result, if the commit succeeded
   * @throws InvalidInputException if the thread is already in a transaction
   */
  public <T extends @Nullable Object> T call(LockRequest request, Function<Ticket, T> work)
      throws InterruptedException {
    if (TransactionSynchronizationManager.isActualTransactionActive()) {
      throw new InvalidInputException(
          "connection",
          "in a transaction",
          "outside one, because that transaction would commit after the release; remove @Transactional from the caller");
    }
    try {
      return fencing.callInTransaction(
          broker, request, new Managed(), (connection, ticket) -> work.apply(ticket));
    } catch (SQLException e) {
      String task = "a fenced transaction";
      RuntimeException translated = new SQLExceptionSubclassTranslator().translate(task, null, e);
      throw translated == null ? new UncategorizedSQLException(task, null, e) : translated;
    }
  }

  /** Runs before the application's callbacks, because Spring skips the rest when one throws. */
  private static final class CommitWitness implements TransactionSynchronization {
    boolean committed;

    @Override
    public int getOrder() {
      return HIGHEST_PRECEDENCE;
    }

    @Override
    public void afterCommit() {
      committed = true;
    }
  }

  private final class Managed implements Fencing.Transaction {
    private final CommitWitness witness = new CommitWitness();
    private @Nullable TransactionStatus status;

    @Override
    public Connection begin() {
      status = manager.getTransaction(TransactionDefinition.withDefaults());
      boolean begun = false;
      try {
        Connection connection = managedConnection();
        if (TransactionSynchronizationManager.isSynchronizationActive()) {
          TransactionSynchronizationManager.registerSynchronization(witness);
        }
        begun = true;
        return connection;
      } finally {
        if (!begun) {
          rollback();
        }
      }
    }

    /** The commit of another data source's manager would not cover the marks. */
    private Connection managedConnection() {
      if (!TransactionSynchronizationManager.hasResource(database)) {
        throw new InvalidInputException(
            "database",
            database.getClass().getName(),
            "the data source of the transaction manager; declare a FencedTransactions bean with a matching pair");
      }
      return DataSourceUtils.getConnection(database);
    }

    @Override
    public void commit() {
      try {
        manager.commit(status);
      } catch (Exception e) { // A Kotlin callback can throw a checked exception.
        if (!witness.committed) {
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
  }
}
