// An import locks all its rows at once, and a small pool does the blocking work.
// It runs on another continent, where sending all requests can take longer than their wait.
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;

public class Batch {
  static final Set<String> imported = ConcurrentHashMap.newKeySet();

  public static void main(String[] arguments) throws InterruptedException {
    ExecutorService pool = Executors.newFixedThreadPool(4);
    var rows = new CompletableFuture<?>[6000];
    try (TicketBroker broker =
        TicketBroker.builder()
            .addresses(List.of(System.getenv("DISTANT_ADDRESS")))
            .token(System.getenv("CLIENT_TOKEN"))
            .build()) {
      broker.awaitReady(Duration.ofSeconds(30));
      for (int row = 0; row < rows.length; row++) {
        rows[row] =
            broker.withLockAsync(
                LockRequest.of("row/" + row).withWait(Duration.ofSeconds(2)),
                ticket -> CompletableFuture.runAsync(() -> importRow(ticket), pool));
      }
      CompletableFuture.allOf(rows).join();
    } finally {
      pool.shutdown();
    }
    assert imported.size() == rows.length;
  }

  static void importRow(Ticket ticket) {
    LockSupport.parkNanos(500_000);
    imported.add(ticket.key());
  }
}
