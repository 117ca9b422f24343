package fencing;

import com.zaxxer.hikari.HikariDataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.springframework.jdbc.core.JdbcTemplate;
import ticketing.LockRequest;
import ticketing.TicketBroker;

/** The base of the tests that need a node, and a database with a table of marks at JDBC_URL. */
@Timeout(120)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
abstract class OnADatabase {
  static final LockRequest SEAT = LockRequest.of("seat");

  final TicketBroker broker = TicketBroker.fromConfig();
  final HikariDataSource pool = newPool();
  private final HikariDataSource otherPool = newPool();

  /** Another worker's connection. */
  final JdbcTemplate other = new JdbcTemplate(otherPool);

  static HikariDataSource newPool() {
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl(System.getenv("JDBC_URL"));
    pool.setMaximumPoolSize(1);
    return pool;
  }

  int count(String rows) {
    return other.queryForObject("/*NO LOAD BALANCE*/ SELECT count(*) FROM " + rows, Integer.class);
  }

  @AfterAll
  void close() {
    pool.close();
    otherPool.close();
    broker.close();
  }
}
