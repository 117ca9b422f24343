package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Semaphore;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import ticketing.Fencing;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.spring.FencedTransactions;

/**
 * Runs fenced transactions as the lines of its input say. Its argument is a JDBC URL.
 *
 * <p>{@code sell WAY KEY OPTION...} starts one through a connection, a pool or Spring, and prints
 * its outcome when it ends. {@code go} ends its pause, and {@code interrupt} interrupts it. {@code
 * sql STATEMENT} uses the connection meanwhile.
 */
public final class Seller {
  private final TicketBroker broker = TicketBroker.fromConfig();
  private final HikariDataSource pool = new HikariDataSource();
  private final JdbcTransactionManager manager = new JdbcTransactionManager(pool);
  private final Semaphore go = new Semaphore(0);
  private Connection own;
  private Thread sale;

  private interface Sql {
    void run(String statement) throws SQLException;
  }

  /** It has the highest precedence, so only the order of registration puts another before it. */
  private record Callback(List<String> options) implements TransactionSynchronization {
    @Override
    public int getOrder() {
      return HIGHEST_PRECEDENCE;
    }

    @Override
    public void beforeCommit(boolean readOnly) {
      failIf("fail-before-commit");
    }

    @Override
    public void afterCommit() {
      failIf("fail-after-commit");
    }

    private void failIf(String option) {
      if (options.contains(option)) {
        throw new ArithmeticException();
      }
    }
  }

  public static void main(String[] arguments) throws Exception {
    Seller seller = new Seller();
    seller.pool.setJdbcUrl(arguments[0]);
    seller.pool.setMaximumPoolSize(1);
    seller.pool.getConnection().close();
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      seller.obey(List.of(line.split(" ")));
    }
  }

  private void obey(List<String> words) throws SQLException {
    switch (words.get(0)) {
      case "go" -> go.release();
      case "interrupt" -> {
        sale.interrupt();
        say("interrupted");
      }
      case "sql" -> {
        on(own).run(String.join(" ", words.subList(1, words.size())));
        say("done");
      }
      case "state" ->
          say(
              (own.isValid(0) ? "autocommit=" + own.getAutoCommit() : "broken")
                  + " borrowed="
                  + pool.getHikariPoolMXBean().getActiveConnections());
      default -> {
        if (own == null || !own.isValid(0)) {
          own = DriverManager.getConnection(pool.getJdbcUrl());
        }
        go.drainPermits();
        sale = new Thread(() -> say(outcome(words) + (Thread.interrupted() ? " +interrupt" : "")));
        sale.start();
      }
    }
  }

  /** The prefix tells answers from the pool's log. */
  private static void say(String answer) {
    System.out.println("> " + answer);
  }

  private String outcome(List<String> words) {
    try {
      own.setAutoCommit(!words.contains("manual"));
      return words.contains("nested") ? sellNested(words) : sell(words);
    } catch (TicketException e) {
      return e.kind().name();
    } catch (SQLException | DataAccessException e) {
      return "SQL "
          + (e instanceof SQLException sql ? sql : (SQLException) e.getCause()).getSQLState();
    } catch (InterruptedException | RuntimeException e) {
      return e.getClass().getSimpleName();
    }
  }

  /** The outer transaction commits its own row after the refusal. */
  private String sellNested(List<String> words) throws SQLException {
    String outer = "INSERT INTO sales VALUES ('outer', 0)";
    List<String> inner = words.stream().filter(each -> !"nested".equals(each)).toList();
    if ("spring".equals(words.get(1))) {
      return new TransactionTemplate(manager)
          .execute(
              status -> {
                new JdbcTemplate(pool).execute(outer);
                return outcome(inner);
              });
    }
    on(own).run(outer);
    String result = outcome(inner);
    own.commit();
    return result;
  }

  private String sell(List<String> words) throws InterruptedException, SQLException {
    LockRequest request =
        LockRequest.of(words.get(2))
            .withLease(Duration.ofSeconds(words.contains("brief") ? 3 : 200))
            .withInterruptOnLoss(words.contains("stoppable"));
    Fencing fencing =
        Fencing.DEFAULT.withIdleTimeout(Duration.ofSeconds(words.contains("idle") ? 2 : 600));
    Fencing.Work<String, RuntimeException> work = (db, ticket) -> work(on(db), ticket, words);
    return switch (words.get(1)) {
      case "connection" -> fencing.callInTransaction(broker, request, own, work);
      case "pool" -> fencing.callInTransaction(broker, request, pool, work);
      default ->
          new FencedTransactions(broker, manager, pool, fencing)
              .call(request, ticket -> workInSpring(ticket, words));
    };
  }

  private String workInSpring(Ticket ticket, List<String> words) {
    TransactionSynchronizationManager.registerSynchronization(new Callback(words));
    try {
      return work(new JdbcTemplate(pool)::execute, ticket, words);
    } catch (SQLException e) {
      throw new IllegalStateException(e);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      return "stopped";
    }
  }

  private String work(Sql sql, Ticket ticket, List<String> options)
      throws InterruptedException, SQLException {
    sql.run("INSERT INTO sales VALUES ('" + ticket.key() + "', " + ticket.token() + ")");
    if (options.contains("pause")) {
      say("paused");
      if (options.contains("deaf")) {
        go.acquireUninterruptibly();
      } else {
        go.acquire();
      }
    }
    if (options.contains("await-loss")) {
      ticket.whenLost().join();
    }
    if (options.contains("swallow")) {
      try {
        sql.run("SELECT 1 / 0");
      } catch (SQLException | DataAccessException e) {
        return "swallowed";
      }
    }
    if (options.contains("throw")) {
      throw new ArithmeticException();
    }
    return "sold";
  }

  private static Sql on(Connection connection) {
    return text -> {
      try (Statement statement = connection.createStatement()) {
        statement.execute(text);
      }
    };
  }
}
