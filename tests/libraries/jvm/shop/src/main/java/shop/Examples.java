package shop;

import java.time.Duration;
import java.util.concurrent.FutureTask;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import ticketing.LockRequest;
import ticketing.TicketBroker;
import ticketing.TicketException;

/** Runs the guide's examples that need no Spring. Its argument is a JDBC URL. */
public final class Examples {
  public static void main(String[] arguments) throws Exception {
    try (TicketBroker broker = TicketBroker.fromConfig()) {
      Tour.locks(broker);
      Seats.book(broker, new DriverManagerDataSource(arguments[0]));
      saveDuringADrain(broker);
    }
  }

  private static void saveDuringADrain(TicketBroker saves) throws InterruptedException {
    try (TicketBroker leaving = TicketBroker.fromConfig()) {
      leaving.lead(
          LockRequest.of("books"),
          ticket -> {
            new Thread(new FutureTask<>(() -> leaving.drain(Duration.ofMinutes(1)))).start();
            Books.keep(saves);
          });
    } catch (TicketException e) {
      if (e.kind() != TicketException.Kind.CLOSED || e.getCause() != null) {
        throw e;
      }
    }
  }
}
