package ticketing.driver;

import java.io.InterruptedIOException;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;

/** One call of {@code lead}, whose work a scenario observes and ends. */
final class Candidate {
  /** One run of the work. It ends when {@code fails} completes. */
  record Term(long token, CompletableFuture<Void> stopped, CompletableFuture<Boolean> fails) {}

  static final class WorkFailure extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Its cause has a type that a shutdown causes too. */
    WorkFailure() {
      super(new InterruptedIOException("timeout"));
    }
  }

  private final BlockingQueue<Term> unreported = new LinkedBlockingQueue<>();
  private final CompletableFuture<Thread> thread = new CompletableFuture<>();
  private volatile boolean ended;

  void lead(TicketBroker broker, LockRequest request, String drains) throws InterruptedException {
    thread.complete(Thread.currentThread());
    try {
      broker.lead(
          request,
          ticket -> {
            while ("when_stopped".equals(drains) && !Thread.interrupted()) {
              LockSupport.park();
            }
            if (drains != null) {
              broker.drain(Duration.ofSeconds(200));
            }
            work(ticket);
          });
    } finally {
      ended = true;
    }
  }

  Term nextTerm() throws InterruptedException {
    return unreported.take();
  }

  void stop() {
    if (!ended) {
      thread.join().interrupt();
    }
  }

  private void work(Ticket ticket) {
    Term term = new Term(ticket.token(), new CompletableFuture<>(), new CompletableFuture<>());
    unreported.add(term);
    try {
      term.fails.get();
    } catch (InterruptedException | ExecutionException e) {
      term.stopped.complete(null);
      Thread.currentThread().interrupt();
    }
    if (term.fails.join()) {
      throw new WorkFailure();
    }
  }
}
