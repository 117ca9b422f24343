package fencing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.mockito.AdditionalAnswers;
import org.mockito.Mockito;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import ticketing.Fencing;
import ticketing.InvalidInputException;
import ticketing.LockRequest;
import ticketing.StubTicket;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.spring.FencedTransactions;

/** What JDBC, HikariCP and Spring add to the contract of all libraries. */
class JdbcTest extends OnADatabase {
  private static final String SELL = "INSERT INTO sales DEFAULT VALUES";

  private final JdbcTransactionManager manager = new JdbcTransactionManager(pool);

  @BeforeEach
  void createTables() {
    other.execute(
        """
        DROP TABLE IF EXISTS sales, shop.sales; DELETE FROM ticketing_marks;
        CREATE SCHEMA IF NOT EXISTS shop; CREATE TABLE sales (); CREATE TABLE shop.sales ()\
        """);
  }

  private static void execute(Connection db, String sql) throws SQLException {
    try (Statement statement = db.createStatement()) {
      statement.execute(sql);
    }
  }

  void sellAnd(Fencing.VoidWork<Exception> rest) throws Exception {
    Fencing.DEFAULT.runInTransaction(
        broker,
        SEAT.withInterruptOnLoss(true),
        pool,
        (db, ticket) -> {
          execute(db, SELL);
          rest.run(db, ticket);
        });
  }

  @Test
  void aBlockScansNoMarksInATableWithTheDatabasesCollation() throws Exception {
    other.execute(
        """
        CREATE TABLE from_an_orm (key text PRIMARY KEY, token bigint NOT NULL);
        INSERT INTO from_an_orm SELECT 'order/' || n, 1 FROM generate_series(1, 20000) n;
        ANALYZE from_an_orm\
        """);
    String scanned =
        "SELECT seq_tup_read FROM pg_stat_xact_user_tables WHERE relname = 'from_an_orm'";
    for (LockRequest request : List.of(LockRequest.reader("seat"), SEAT)) {
      Fencing.DEFAULT
          .withTable("from_an_orm")
          .runInTransaction(
              broker, request, pool, (db, _) -> assertEquals("0", Database.execute(db, scanned)));
    }
  }

  private void sellWith(TransactionSynchronization callback) throws InterruptedException {
    new FencedTransactions(broker, manager, pool, Fencing.DEFAULT)
        .run(
            SEAT,
            ticket -> {
              new JdbcTemplate(pool).execute(SELL);
              TransactionSynchronizationManager.registerSynchronization(callback);
            });
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  @Tag("pgpool")
  void aPoolWithoutAutocommitKeepsItsSetUpAfterAFailedSale(boolean schema) throws Exception {
    Fencing fencing = Fencing.DEFAULT.withTable("public.ticketing_marks");
    try (HikariDataSource manual = newPool()) {
      manual.setAutoCommit(false);
      manual.setSchema(schema ? "shop" : null);
      manual.setConnectionInitSql(schema ? null : "SET search_path = shop");
      assertThrows(
          SQLException.class,
          () ->
              fencing.runInTransaction(
                  broker, SEAT, manual, (db, ticket) -> execute(db, "TABLE missing")));
      fencing.runInTransaction(broker, SEAT, manual, (db, ticket) -> execute(db, SELL));
    }
    assertEquals(1, count("shop.sales"));
  }

  @ParameterizedTest
  @ValueSource(strings = {SELL, "TABLE sales", "SELECT pg_advisory_xact_lock(7)", "SELECT 1 / 0"})
  void aDataSourceThatHandsOutUnfinishedWorkIsRefused(String work) throws Exception {
    try (Connection mine = pool.getConnection()) {
      mine.setAutoCommit(false);
      try {
        execute(mine, work);
      } catch (SQLException e) {
        assertEquals("22012", e.getSQLState());
      }
      var source = new SingleConnectionDataSource(mine, false);
      assertThrows(
          InvalidInputException.class,
          () -> Fencing.DEFAULT.runInTransaction(broker, SEAT, source, (db, ticket) -> {}));
    }
    assertEquals(0, count("sales"));
  }

  @Test
  void theSharedVectorsGiveTheSameMarks() throws Exception {
    MarkVectors.check(pool, "postgresql");
  }

  @Test
  void aConnectionKeepsItsModeAndItsIdentity() throws Exception {
    try (Connection mine = DriverManager.getConnection(pool.getJdbcUrl())) {
      mine.setAutoCommit(false);
      Fencing.DEFAULT
          .withoutCommitGuard()
          .runInTransaction(broker, SEAT, mine, (db, ticket) -> assertEquals(mine, db));
      assertFalse(mine.getAutoCommit());
      mine.setReadOnly(true);
      SQLException error =
          assertThrows(
              SQLException.class,
              () -> Fencing.DEFAULT.runInTransaction(broker, SEAT, mine, (db, ticket) -> {}));
      assertEquals("25006", error.getSQLState());
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "SELECT 1", "TABLE missing", "throw"})
  @Tag("pgpool")
  void aCommitInSqlFailsTheSaleWithWhatIsStored(String next) {
    Fencing.VoidWork<Exception> rest =
        (db, ticket) -> {
          execute(db, "COMMIT");
          if ("throw".equals(next)) {
            throw new ArithmeticException();
          } else if (!next.isEmpty()) {
            execute(db, SELL);
            execute(db, next);
          }
        };
    Exception error = assertThrows(SQLException.class, () -> sellAnd(rest));
    assertTrue(error.getMessage().startsWith("the work has committed"), error.getMessage());
    assertEquals(1, count("sales"));
  }

  @Test
  void aRollbackOnSpringsConnectionFailsTheSale() {
    JdbcTemplate db = new JdbcTemplate(pool);
    var fenced = new FencedTransactions(broker, manager, pool, Fencing.DEFAULT);
    Exception error =
        assertThrows(
            DataAccessException.class,
            () -> fenced.run(SEAT, ticket -> List.of(SELL, "ROLLBACK", SELL).forEach(db::execute)));
    assertTrue(error.getMessage().contains("has already ended"), error.getMessage());
    assertEquals(0, count("sales"));
  }

  @Test
  void aBorrowedConnectionAndItsStatementsEndWithTheWork() throws Exception {
    try (Connection real = DriverManager.getConnection(pool.getJdbcUrl())) {
      var keepsStatements = new SingleConnectionDataSource(real, true);
      Statement late =
          Fencing.DEFAULT.callInTransaction(
              broker,
              SEAT,
              keepsStatements,
              (db, ticket) -> {
                Statement statement = db.createStatement();
                assertEquals(db, statement.getConnection());
                return statement;
              });
      assertEquals(
          "08003", assertThrows(SQLException.class, () -> late.execute(SELL)).getSQLState());
      late.close();
      Connection kept =
          Fencing.DEFAULT.callInTransaction(broker, SEAT, keepsStatements, (db, ticket) -> db);
      assertEquals(
          "08003", assertThrows(SQLException.class, () -> execute(kept, SELL)).getSQLState());
    }
    assertEquals(0, count("sales"));
  }

  @Test
  void advanceHasTheLeaseAsItsIdleLimit() throws Exception {
    try (Connection db = pool.getConnection()) {
      db.setAutoCommit(false);
      Fencing.DEFAULT.advance(db, new StubTicket(SEAT.withLease(Duration.ofSeconds(77)), 2));
      assertEquals("77s", Database.execute(db, "SHOW idle_in_transaction_session_timeout"));
    }
  }

  @Test
  void theGuardAllowsSavepointsAndRemembersACaughtRefusal() {
    Fencing.VoidWork<RuntimeException> work =
        (db, ticket) -> {
          execute(db, SELL);
          db.rollback(db.setSavepoint());
          assertThrows(SQLException.class, () -> db.setAutoCommit(true));
        };
    Fencing guarded = Fencing.DEFAULT.withTable("public.ticketing_marks");
    Exception error =
        assertThrows(SQLException.class, () -> guarded.runInTransaction(broker, SEAT, pool, work));
    assertTrue(error.getMessage().startsWith("cannot call setAutoCommit"), error.getMessage());
    assertEquals(0, count("sales"));
  }

  @Test
  void advanceTakesNoAdvisoryLockForAWrittenKey() throws Exception {
    other.execute("INSERT INTO ticketing_marks VALUES ('seat', 1)");
    try (Connection db = pool.getConnection()) {
      db.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);
      db.setAutoCommit(false);
      Fencing.DEFAULT.advance(db, new StubTicket(SEAT, 2));
      assertEquals(0, count("pg_locks WHERE locktype = 'advisory'"));
    }
  }

  @Test
  void aLostLeaseInterruptsTheWorkOnRequest() {
    TicketException error =
        assertThrows(
            TicketException.class,
            () ->
                sellAnd((db, ticket) -> {
                  broker.adopt(ticket.key(), ticket.token()).close();
                  ticket.extendAsync();
                  Thread.sleep(200_000);
                }));
    assertEquals(TicketException.Kind.LEASE_LOST, error.kind());
    assertFalse(Thread.interrupted());
    assertEquals(0, count("sales"));
  }

  @Test
  void aStubTicketSellsUntilItIsLost() throws Exception {
    StubTicket held = new StubTicket(SEAT, 1);
    StubTicket lost = new StubTicket(SEAT, 2);
    TicketBroker mocked = Mockito.mock(TicketBroker.class);
    Mockito.when(mocked.lock(SEAT)).thenReturn(held, lost);
    Fencing.DEFAULT.runInTransaction(mocked, SEAT, pool, (db, ticket) -> execute(db, SELL));
    assertFalse(held.isHeld());
    assertThrows(
        TicketException.class,
        () ->
            Fencing.DEFAULT.runInTransaction(
                mocked,
                SEAT,
                pool,
                (db, ticket) -> {
                  execute(db, SELL);
                  lost.lose();
                }));
    assertEquals(1, count("sales"));
  }

  @Test
  void anInterruptDuringTheCommitStaysSet() throws Exception {
    sellWith(
        new TransactionSynchronization() {
          @Override
          public void beforeCompletion() {
            Thread.currentThread().interrupt();
          }
        });
    assertTrue(Thread.interrupted());
    assertEquals(1, count("sales"));
  }

  @Test
  void aCallbackThatAsksForARollbackGetsOne() {
    var callback =
        new TransactionSynchronization() {
          @Override
          public void beforeCommit(boolean readOnly) {
            new TransactionTemplate(manager)
                .executeWithoutResult(TransactionStatus::setRollbackOnly);
          }
        };
    assertThrows(UnexpectedRollbackException.class, () -> sellWith(callback));
    assertEquals(0, count("sales"));
  }

  @Test
  void anErrorThatSpringOnlyLogsFailsTheSale() {
    var callback =
        new TransactionSynchronization() {
          @Override
          public void beforeCompletion() {
            new JdbcTemplate(pool).execute("TABLE missing");
          }
        };
    assertThrows(DataAccessException.class, () -> sellWith(callback));
    assertEquals(0, count("sales"));
  }

  @Test
  void theManagersTimeoutRollsBack() {
    JdbcTransactionManager limited = new JdbcTransactionManager(pool);
    limited.setDefaultTimeout(1);
    FencedTransactions fenced = new FencedTransactions(broker, limited, pool, Fencing.DEFAULT);
    Exception error =
        assertThrows(
            RuntimeException.class,
            () ->
                fenced.run(
                    SEAT,
                    ticket -> new JdbcTemplate(pool).execute(SELL + "; SELECT pg_sleep(200)")));
    assertTrue(error.getMessage().matches("(?s).*(canceling|timed out).*"), error.getMessage());
    assertEquals(0, count("sales"));
    assertEquals(0, count("pg_stat_activity WHERE state LIKE 'idle in%'"));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aConnectionThatCannotRollBackIsClosed(boolean spring) throws Exception {
    try (Connection real = DriverManager.getConnection(pool.getJdbcUrl())) {
      Connection faulty = Mockito.mock(Connection.class, AdditionalAnswers.delegatesTo(real));
      Mockito.doThrow(new SQLException("no rollback")).when(faulty).rollback();
      var source = new SingleConnectionDataSource(faulty, true);
      Runnable work =
          () -> {
            new JdbcTemplate(source).execute(SELL);
            throw new ArithmeticException();
          };
      var fenced =
          new FencedTransactions(
              broker, new JdbcTransactionManager(source), source, Fencing.DEFAULT);
      assertThrows(
          ArithmeticException.class,
          spring
              ? () -> fenced.run(SEAT, ticket -> work.run())
              : () ->
                  Fencing.DEFAULT.runInTransaction(
                      broker, SEAT, faulty, (db, ticket) -> work.run()));
      assertTrue(real.isClosed());
    }
    assertEquals(0, count("sales"));
  }

  @Test
  void anotherDatabaseGetsTheNamesOfTheSupportedOnes() throws Exception {
    Connection db = Mockito.mock(Connection.class, Mockito.RETURNS_DEEP_STUBS);
    Mockito.when(db.getMetaData().getDatabaseProductName()).thenReturn("H2");
    Exception error =
        assertThrows(
            InvalidInputException.class,
            () -> Fencing.DEFAULT.runInTransaction(broker, SEAT, db, (same, ticket) -> {}));
    assertEquals(
        "invalid connection 'H2': it must be to PostgreSQL, MySQL or MariaDB", error.getMessage());
  }
}
