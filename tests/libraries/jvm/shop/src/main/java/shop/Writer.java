package shop;

import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import javax.sql.DataSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.http.ProblemDetail;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.web.method.annotation.ExceptionHandlerMethodResolver;
import ticketing.LockRequest;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.spring.TicketingAutoConfiguration;

/**
 * Runs one of the guides' examples that write. Its arguments are the class, a buyer and a JDBC URL.
 */
public final class Writer {
  public static void main(String[] arguments) throws Exception {
    var pool = new DriverManagerDataSource(arguments[2]);
    try (TicketBroker broker = TicketBroker.fromConfig()) {
      broker.awaitReady(Duration.ofMinutes(1));
      System.out.println(
          switch (arguments[0]) {
            case "Seats" -> book(broker, pool, arguments[1]);
            case "BoxOffice" -> sell(broker, pool, arguments[1]);
            default -> countOneVisitor(broker, pool);
          });
    }
  }

  private static String book(TicketBroker broker, DataSource pool, String buyer)
      throws InterruptedException {
    try {
      return Seats.book(broker, pool, buyer) ? "wrote" : "declined";
    } catch (SQLException e) {
      return "failed";
    }
  }

  private static String sell(TicketBroker broker, DataSource pool, String buyer) throws Exception {
    try (var context = new AnnotationConfigApplicationContext()) {
      context.registerBean(TicketBroker.class, () -> broker);
      context.registerBean(DataSource.class, () -> pool);
      context.registerBean(JdbcTemplate.class, pool);
      context.registerBean(JdbcTransactionManager.class, pool);
      context.register(BoxOffice.class, TicketingAutoConfiguration.class);
      context.refresh();
      return context.getBean(BoxOffice.class).sell(17, buyer) ? "wrote" : "declined";
    } catch (RuntimeException e) {
      var handler = new ExceptionHandlerMethodResolver(LockErrors.class).resolveMethod(e);
      if (handler == null
          || ((ProblemDetail) handler.invoke(new LockErrors(), e)).getStatus() != 503) {
        throw e;
      }
      return "failed";
    }
  }

  private static String countOneVisitor(TicketBroker broker, DriverManagerDataSource pool)
      throws InterruptedException {
    var arrivals =
        new LinkedBlockingQueue<>(List.of(1)) {
          @Override
          public Integer take() throws InterruptedException {
            if (isEmpty()) {
              pool.setUrl(pool.getUrl() + "&ApplicationName=saving"); // The test can stop it there.
              new Thread(new FutureTask<>(() -> broker.drain(Duration.ofMinutes(5)))).start();
            }
            return super.take();
          }
        };
    try {
      // The lease is also the idle limit, for which a test waits.
      LockRequest request = LockRequest.of("visitors").withLease(Duration.ofSeconds(60));
      broker.lead(request, ticket -> Visitors.count(ticket, pool, arrivals));
      return "returned";
    } catch (TicketException e) {
      return e.kind() == TicketException.Kind.CLOSED && e.getCause() == null ? "wrote" : "failed";
    }
  }
}
