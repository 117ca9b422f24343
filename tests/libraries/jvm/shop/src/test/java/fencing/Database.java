package fencing;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import ticketing.Fencing;
import ticketing.LockRequest;
import ticketing.TicketBroker;
import ticketing.spring.FencedTransactions;

/** One of the seller's drivers: connection, pool, spring or jpa. */
final class Database implements AutoCloseable {
  private final HikariDataSource pool = new HikariDataSource();
  private final EntityManagerFactory factory;
  private final PlatformTransactionManager manager;
  private Connection own;
  private TransactionStatus outer;

  Database(String driver, String url) throws SQLException {
    pool.setJdbcUrl(url);
    pool.setMaximumPoolSize(1);
    own = "connection".equals(driver) ? DriverManager.getConnection(url) : null;
    factory = "jpa".equals(driver) ? Model.open(pool, "none") : null;
    manager =
        switch (driver) {
          case "spring" -> new JdbcTransactionManager(pool);
          case "jpa" -> new JpaTransactionManager(factory);
          default -> null;
        };
  }

  static String execute(Connection db, String sql) throws SQLException {
    try (Statement statement = db.createStatement();
        ResultSet rows = statement.execute(sql) ? statement.getResultSet() : null) {
      return rows != null && rows.next() ? rows.getString(1) : "";
    }
  }

  boolean bindsToThreads() {
    return manager != null;
  }

  String state() throws SQLException {
    return own == null
        ? "borrowed " + pool.getHikariPoolMXBean().getActiveConnections()
        : "autocommit " + own.getAutoCommit();
  }

  String query(String sql) throws SQLException {
    try (Connection borrowed = own == null ? pool.getConnection() : null) {
      Connection db = own == null ? borrowed : own;
      boolean autoCommit = db.getAutoCommit();
      db.setAutoCommit(false);
      String value = execute(db, sql);
      db.commit();
      db.setAutoCommit(autoCommit);
      return value;
    }
  }

  void write(String sql) throws SQLException {
    try (Connection borrowed = own == null ? pool.getConnection() : null) {
      execute(own == null ? borrowed : own, sql);
    }
  }

  /** The driver reconnects within a statement, unless the block has closed the connection. */
  void reconnect() throws SQLException {
    try {
      execute(own, "SELECT 1");
    } catch (SQLException e) {
      own = DriverManager.getConnection(pool.getJdbcUrl());
    }
  }

  void beginOuter(String sql) throws SQLException {
    if (manager == null) {
      own.setAutoCommit(false);
      execute(own, sql);
    } else {
      outer = manager.getTransaction(null);
      execute(DataSourceUtils.getConnection(pool), sql);
    }
  }

  void commitOuter() throws SQLException {
    if (manager == null) {
      own.setAutoCommit(true);
    } else {
      manager.commit(outer);
    }
  }

  void sell(
      TicketBroker broker,
      Fencing fencing,
      Boolean reread,
      LockRequest request,
      Fencing.VoidWork<RuntimeException> work)
      throws InterruptedException, SQLException {
    if (own != null) {
      fencing.runInTransaction(broker, request, own, work);
    } else if (manager == null) {
      fencing.runInTransaction(broker, request, pool, work);
    } else {
      FencedTransactions fenced = new FencedTransactions(broker, manager, pool, fencing);
      if (reread != null) {
        fenced = reread ? fenced.withReread() : fenced.withoutReread();
      }
      fenced.run(
          request,
          ticket -> {
            try {
              work.run(DataSourceUtils.getConnection(pool), ticket);
            } catch (InterruptedException | SQLException e) {
              throw new IllegalStateException(e);
            }
          });
    }
  }

  @Override
  public void close() throws SQLException {
    if (own != null) {
      own.close();
    }
    if (factory != null) {
      factory.close();
    }
    pool.close();
  }
}
