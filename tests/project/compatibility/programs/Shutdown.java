// A service drains. Its sale and its leader's last save finish under their locks.
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;

public class Shutdown {
  static boolean saved;

  public static void main(String[] arguments) throws Exception {
    TicketBroker broker = TicketBroker.fromConfig();
    FutureTask<Boolean> drain = new FutureTask<>(() -> broker.drain(Duration.ofSeconds(60)));
    Ticket sale = broker.lock("seat");
    try {
      broker.lead(
          LockRequest.of("scheduler"),
          ticket -> {
            new Thread(drain).start();
            try {
              Thread.sleep(60_000);
            } finally {
              Thread.sleep(700);
              saved = ticket.isHeld();
            }
          });
      throw new AssertionError("the drain did not stop the leader");
    } catch (TicketException e) {
      assert e.kind() == TicketException.Kind.CLOSED : e;
    }
    assert saved && sale.isHeld();
    sale.close();
    assert drain.get();

    LockRequest both = LockRequest.allOf(List.of("seat", "scheduler"));
    try (TicketBroker successor = TicketBroker.fromConfig()) {
      successor.lock(both.withWait(Duration.ofSeconds(10))).close();
    }
  }
}
