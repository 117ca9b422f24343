package fencing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import com.zaxxer.hikari.HikariDataSource;
import fencing.Model.Report;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.dao.ConcurrencyFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import ticketing.Fencing;
import ticketing.InvalidInputException;
import ticketing.LockRequest;
import ticketing.StaleTokenException;
import ticketing.StubTicket;
import ticketing.spring.FencedTransactions;

/** Snapshots, session settings and silently ended transactions on MySQL and MariaDB. */
@Tag("mysql")
class MySqlTest extends OnADatabase {
  private static final Fencing LIMITED = Fencing.DEFAULT.withIdleTimeout(Duration.ofSeconds(60));
  private static final String SELL = "UPDATE Report SET sold = sold + 1";
  private static final String SOLD = "SELECT sold FROM Report";

  private final JdbcTemplate own = new JdbcTemplate(pool);
  private EntityManagerFactory factory;
  private EntityManager entities;

  @BeforeEach
  void createTables() {
    other.execute("DROP TABLE IF EXISTS ticketing_marks, Report");
    other.execute(Fencing.DEFAULT.mysqlSchema());
    other.execute("CREATE TABLE Report (id int PRIMARY KEY, sold bigint)");
    other.execute("INSERT INTO Report VALUES (1, 0)");
  }

  @Test
  void theSharedVectorsGiveTheSameMarks() throws Exception {
    MarkVectors.check(pool, "mysql");
  }

  @Test
  void aStaleSlotAmongHundredsRefusesTheWholeTicket() throws Exception {
    other.execute("INSERT INTO ticketing_marks VALUES ('gpu 99', 3)");
    LockRequest all = LockRequest.permit("gpu", 250).withWeight(250);
    try (Connection db = pool.getConnection()) {
      db.setAutoCommit(false);
      assertEquals(
          "gpu 99",
          assertThrows(
                  StaleTokenException.class,
                  () -> Fencing.DEFAULT.advance(db, new StubTicket(all, 2)))
              .key());
      db.rollback();
      Fencing.DEFAULT.advance(db, new StubTicket(all, 4));
      db.commit();
    }
    assertEquals(250, count("ticketing_marks WHERE token = 4"));
  }

  private FencedTransactions beginRequest(HikariDataSource source, Map<String, String> settings) {
    factory = Model.open(source, "none", settings);
    entities = factory.createEntityManager();
    TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(entities));
    return new FencedTransactions(broker, new JpaTransactionManager(factory), source, LIMITED)
        .withReread();
  }

  @AfterEach
  void endRequest() {
    if (factory != null) {
      TransactionSynchronizationManager.unbindResource(factory);
      entities.close();
      factory.close();
      factory = null;
    }
  }

  private void sellElsewhere() throws Exception {
    LIMITED.runInTransaction(
        broker, SEAT, other.getDataSource(), (db, ticket) -> Database.execute(db, SELL));
  }

  @Test
  void aWritersRereadLeavesNoSnapshotAndAReadersIsRefused() throws Exception {
    FencedTransactions fenced = beginRequest(pool, Map.of());
    Report report = entities.find(Report.class, 1);
    sellElsewhere();
    fenced.run(
        SEAT,
        ticket -> {
          assertEquals(1, report.sold);
          other.execute(SELL);
          assertEquals(2, own.queryForObject(SOLD, Integer.class));
          assertEquals(0, count("ticketing_marks FOR UPDATE SKIP LOCKED"));
        });
    assertEquals(1, count("ticketing_marks WHERE `key` = 'seat +' AND token = 2"));
    LockRequest reader = LockRequest.reader("seat");
    assertThrows(InvalidInputException.class, () -> fenced.run(reader, ticket -> fail()));
    endRequest();
    try (HikariDataSource committed = newPool()) {
      committed.setTransactionIsolation("TRANSACTION_READ_COMMITTED");
      FencedTransactions allowed = beginRequest(committed, Map.of());
      Report old = entities.find(Report.class, 1);
      sellElsewhere();
      allowed.run(reader, ticket -> assertEquals(3, old.sold));
      endRequest();
    }
  }

  @Test
  void aRequestsOldSnapshotIsRefusedUnlessItReleasesItsConnection() throws Exception {
    try (HikariDataSource manual = newPool()) {
      manual.setAutoCommit(false);
      FencedTransactions fenced = beginRequest(manual, Map.of());
      entities.find(Report.class, 1);
      sellElsewhere();
      Exception error =
          assertThrows(ConcurrencyFailureException.class, () -> fenced.run(SEAT, ticket -> fail()));
      assertTrue(error.getMessage().contains("withConnectionRelease"), error.getMessage());
      Report report = entities.find(Report.class, 1);
      sellElsewhere();
      fenced.withConnectionRelease().run(SEAT, ticket -> report.sold++);
      endRequest();
    }
    assertEquals(1, count("Report WHERE sold = 3"));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void advanceRefusesAnOldSnapshotAndAStaleToken(boolean shared) throws Exception {
    LockRequest request = shared ? LockRequest.reader("seat") : SEAT;
    try (Connection db = pool.getConnection()) {
      db.setAutoCommit(false);
      Database.execute(db, SOLD);
      other.execute("INSERT INTO ticketing_marks VALUES ('seat', 5)");
      StubTicket ticket = new StubTicket(request, 6);
      assertEquals(
          "40001",
          assertThrows(SQLException.class, () -> Fencing.DEFAULT.advance(db, ticket))
              .getSQLState());
      db.rollback();
      Fencing.DEFAULT.advance(db, ticket);
      Fencing.DEFAULT.advance(db, ticket);
      assertThrows(
          StaleTokenException.class, () -> Fencing.DEFAULT.advance(db, new StubTicket(request, 4)));
      Fencing.requireIntact(db);
      db.commit();
    }
    assertEquals(1, count("ticketing_marks WHERE token = " + (shared ? 5 : 6)));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void advanceRefusesASnapshotThatMissesAHoldersSecondTransaction(boolean shared) throws Exception {
    StubTicket first = new StubTicket(SEAT, 5);
    StubTicket next = new StubTicket(shared ? LockRequest.reader("seat") : SEAT, 6);
    try (Connection db = pool.getConnection();
        Connection holder = other.getDataSource().getConnection()) {
      db.setAutoCommit(false);
      holder.setAutoCommit(false);
      Fencing.DEFAULT.advance(holder, first);
      holder.commit();
      Database.execute(db, SOLD);
      Fencing.DEFAULT.advance(holder, first);
      Database.execute(holder, SELL);
      holder.commit();
      assertEquals(
          "40001",
          assertThrows(SQLException.class, () -> Fencing.DEFAULT.advance(db, next)).getSQLState());
      db.rollback();
      assertEquals("1", Database.execute(db, SOLD));
      Fencing.DEFAULT.advance(db, next);
      db.commit();
    }
    assertEquals(
        1, count("ticketing_marks WHERE `key` = 'seat +' AND token = " + (shared ? 2 : 3)));
  }

  @Test
  void advanceRereadsOnlyAtReadCommitted() {
    beginRequest(pool, Map.of());
    JpaTransactionManager manager = new JpaTransactionManager(factory);
    var fenced = new FencedTransactions(broker, manager, pool, Fencing.DEFAULT).withReread();
    TransactionTemplate template = new TransactionTemplate(manager);
    StubTicket ticket = new StubTicket(SEAT, 5);
    entities.find(Report.class, 1);
    var error =
        assertThrows(
            InvalidInputException.class,
            () -> template.executeWithoutResult(status -> fenced.advance(ticket)));
    assertTrue(error.getMessage().contains("READ COMMITTED"), error.getMessage());
    Report report = entities.find(Report.class, 1);
    other.execute(SELL);
    template.setIsolationLevel(Connection.TRANSACTION_READ_COMMITTED);
    template.executeWithoutResult(status -> {
      fenced.advance(ticket);
      report.sold++;
    });
    assertEquals(1, count("Report WHERE sold = 2"));
  }

  @ParameterizedTest
  @ValueSource(strings = {"DECIMAL(20)", "VARCHAR(32)"})
  void aStaleTokenIsRefusedInAColumnOfAnyExactType(String type) throws Exception {
    other.execute("ALTER TABLE ticketing_marks MODIFY token " + type);
    other.execute("INSERT INTO ticketing_marks VALUES ('seat', NULL)");
    try (Connection db = pool.getConnection()) {
      db.setAutoCommit(false);
      Fencing.DEFAULT.advance(db, new StubTicket(SEAT, 9));
      Fencing.DEFAULT.advance(db, new StubTicket(SEAT, 10));
      assertThrows(
          StaleTokenException.class, () -> Fencing.DEFAULT.advance(db, new StubTicket(SEAT, 5)));
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aReplayedTransactionCommitsOnlyWithTheHighestToken(boolean stale) throws Exception {
    String url = pool.getJdbcUrl().replaceFirst("mysql|mariadb", "mariadb:sequential");
    Fencing.VoidWork<SQLException> work =
        (db, ticket) -> {
          other.execute("KILL " + Database.execute(db, "SELECT CONNECTION_ID()"));
          long mark = ticket.token() + (stale ? 1 : -1);
          other.execute("REPLACE INTO ticketing_marks VALUES ('seat', " + mark + ")");
          Database.execute(db, SELL);
        };
    try (Connection db = DriverManager.getConnection(url + "&transactionReplay=true")) {
      if (stale) {
        assertThrows(SQLException.class, () -> LIMITED.runInTransaction(broker, SEAT, db, work));
      } else {
        LIMITED.runInTransaction(broker, SEAT, db, work);
      }
    }
    assertEquals(stale ? 0 : 1, own.queryForObject(SOLD, Integer.class));
  }

  @Test
  void anIdleTimeoutThatNothingWouldUndoIsRefused() throws Exception {
    try (Connection db = pool.getConnection()) {
      db.setAutoCommit(false);
      assertEquals(
          "idle_timeout",
          assertThrows(
                  InvalidInputException.class, () -> LIMITED.advance(db, new StubTicket(SEAT, 1)))
              .field());
    }
    String early = "DELAYED_ACQUISITION_AND_RELEASE_AFTER_TRANSACTION";
    FencedTransactions fenced =
        beginRequest(pool, Map.of("hibernate.connection.handling_mode", early));
    assertEquals(
        "idle_timeout",
        assertThrows(InvalidInputException.class, () -> fenced.run(SEAT, ticket -> fail()))
            .field());
    assertEquals(28_800, own.queryForObject("SELECT @@wait_timeout", Integer.class));
  }

  @ParameterizedTest
  @ValueSource(strings = {"beforeCommit", "beforeCompletion"})
  void aCallbackCannotWriteAfterTheTransactionHasEnded(String step) {
    var callback =
        new TransactionSynchronization() {
          @Override
          public void beforeCommit(boolean readOnly) {
            writeUnfenced("beforeCommit");
          }

          @Override
          public void beforeCompletion() {
            writeUnfenced("beforeCompletion");
          }

          private void writeUnfenced(String now) {
            if (step.equals(now)) {
              own.execute("ROLLBACK");
              own.execute(SELL);
            }
          }
        };
    var fenced = new FencedTransactions(broker, new JdbcTransactionManager(pool), pool, LIMITED);
    assertThrows(
        ConcurrencyFailureException.class,
        () ->
            fenced.run(
                SEAT,
                ticket -> TransactionSynchronizationManager.registerSynchronization(callback)));
    assertEquals(0, own.queryForObject(SOLD, Integer.class));
    assertEquals(28_800, own.queryForObject("SELECT @@wait_timeout", Integer.class));
  }
}
