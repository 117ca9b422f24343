package ticketing.driver;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;

/** One call of {@code once}, whose work a scenario observes and ends. */
final class ScheduledRun {
  final CompletableFuture<Object> started = new CompletableFuture<>();

  private final CompletableFuture<Object> ended = new CompletableFuture<>();
  private final CompletableFuture<Boolean> fails = new CompletableFuture<>();
  private final CompletableFuture<Thread> thread = new CompletableFuture<>();

  void call(TicketBroker broker, LockRequest request, Duration hold) {
    thread.complete(Thread.currentThread());
    try {
      boolean ran = broker.once(request, hold, this::work);
      ended.complete(ran ? Map.of() : Map.of("ran", false));
      started.complete(Map.of("ran", ran));
    } catch (InterruptedException | ExecutionException | RuntimeException e) {
      ended.completeExceptionally(e);
      started.completeExceptionally(e);
    }
  }

  CompletableFuture<Object> end(boolean fail) {
    fails.complete(fail);
    return ended;
  }

  void interrupt() {
    if (!ended.isDone()) {
      thread.join().interrupt();
    }
  }

  private void work(Ticket ticket) throws InterruptedException, ExecutionException {
    started.complete(Map.of("ran", true, "token", Long.toString(ticket.token())));
    if (fails.get()) {
      throw new Candidate.WorkFailure();
    }
  }
}
