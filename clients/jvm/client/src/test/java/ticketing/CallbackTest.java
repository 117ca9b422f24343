package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import ticketing.TicketException.Kind;

/** Application code cannot stop the library, and sees the time and context of each call. */
class CallbackTest extends OnANode {
  private static final int MANY = 2 * Runtime.getRuntime().availableProcessors() + 8;

  @Test
  void blockedCallbacksAndLossHandlersDelayNoOther() throws Exception {
    Semaphore entered = new Semaphore(0);
    Semaphore never = new Semaphore(0);
    Runnable block =
        () -> {
          entered.release();
          never.acquireUninterruptibly();
        };
    try {
      for (int each = 0; each < MANY; each++) {
        Ticket ticket = broker.lock("blocked/" + each);
        ticket.whenLost().thenRun(block);
        broker
            .lockAsync(LockRequest.of("blocked/" + each))
            .thenAccept(Ticket::close)
            .thenRun(block);
        lose(ticket);
      }
      entered.acquire(2 * MANY);
      assertTrue(broker.lockAsync(LockRequest.of("after")).thenCompose(Ticket::releaseAsync).get());
      Ticket ticket = broker.lock(LockRequest.of("after").withInterruptOnLoss(true));
      revoke(ticket);
      ticket.extendAsync();
      assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
    } finally {
      never.release(2 * MANY);
    }
  }

  @Test
  void aScopeKeepsItsLockUntilTheWorkEndsEvenIfItsCallerLeaves() throws Exception {
    CompletableFuture<Ticket> started = new CompletableFuture<>();
    CompletableFuture<String> work = new CompletableFuture<>();
    CompletableFuture<String> running =
        broker.withLockAsync(
            LockRequest.of("scope"),
            ticket -> {
              started.complete(ticket);
              return work;
            });
    Ticket ticket = started.get();
    CompletableFuture<String> waiting =
        broker.withLockAsync(LockRequest.of("scope"), held -> fail("it ran"));
    untilWaiting("scope", 1);
    running.cancel(true);
    waiting.cancel(true);
    untilWaiting("scope", 0);
    assertTrue(ticket.extend());
    work.complete("done");
    until(() -> isFree("scope"));
  }

  @Test
  void aScopeReleasesAndThenReportsTheResultTheFailureOrTheLoss() throws Exception {
    LockRequest request = LockRequest.of("result");
    assertEquals(
        "result",
        broker
            .withLockAsync(request, ticket -> CompletableFuture.completedFuture(ticket.key()))
            .get());
    assertInstanceOf(
        ArithmeticException.class,
        failure(
            broker.withLockAsync(
                request,
                ticket -> {
                  throw new ArithmeticException();
                })));
    assertInstanceOf(
        NullPointerException.class, failure(broker.withLockAsync(request, ticket -> null)));
    assertTrue(isFree("result"));
    Throwable lost =
        failure(
            broker.withLockAsync(
                request,
                ticket ->
                    broker.adoptAsync("result", ticket.token()).thenCompose(Ticket::releaseAsync)));
    assertEquals(Kind.LEASE_LOST, assertInstanceOf(TicketException.class, lost).kind());
  }

  @Test
  void aLateObserverSeesTheTimeOutcomeAndContextOfEachCall() throws Exception {
    CompletableFuture<Void> unblocked = new CompletableFuture<>();
    BlockingQueue<Observation> seen = new LinkedBlockingQueue<>();
    broker.addObserver(
        new Observer() {
          @Override
          public Object captureContext() {
            return Thread.currentThread();
          }

          @Override
          public void observe(Observation observation) {
            unblocked.join();
            if (observation.keys().contains("observed")) {
              seen.add(observation);
            }
          }
        });
    Ticket ticket = broker.lock(LockRequest.of("observed").withLease(Duration.ofSeconds(250)));
    assertTrue(broker.tryLock("observed").isEmpty());
    broker.lockAsync(LockRequest.of("observed")).cancel(true);
    ticket.close();
    Instant ended = Instant.now();
    unblocked.complete(null);
    List<String> outcomes = new ArrayList<>();
    for (Observation each : List.of(seen.take(), seen.take(), seen.take(), seen.take())) {
      outcomes.add(each.event().type() + " " + each.outcome());
      assertFalse(each.time().isAfter(ended));
      assertEquals(Thread.currentThread(), each.context());
    }
    assertEquals(
        List.of("ACQUIRED granted", "FAILED timeout", "FAILED cancelled", "RELEASED "), outcomes);
  }

  @Test
  void aLogRecordBehindABlockedHandlerKeepsItsTime() throws Exception {
    CompletableFuture<Void> unblocked = new CompletableFuture<>();
    BlockingQueue<LogRecord> records = new LinkedBlockingQueue<>();
    Logger logger = Logger.getLogger("ticketing");
    logger.setFilter(record -> {
      unblocked.join();
      return record.getMessage().contains("logged/2") && records.add(record);
    });
    try {
      lose(broker.lock("logged/1"));
      lose(broker.lock("logged/2"));
      assertTrue(isFree("logged/2"));
      Instant ended = Instant.now();
      unblocked.complete(null);
      assertFalse(records.take().getInstant().isAfter(ended));
    } finally {
      unblocked.complete(null);
      logger.setFilter(null);
    }
  }

  @Test
  void aFullHeapOnTheIoThreadFailsTheOpenCallsAndKeepsTheTickets() throws Exception {
    Ticket ticket = broker.lock(LockRequest.of("heap").withLease(Duration.ofSeconds(250)));
    CompletableFuture<Ticket> waiter = broker.lockAsync(LockRequest.of("heap"));
    untilWaiting("heap", 1);
    Engine engine = ticket.lease.engine;
    ((EventLoop) engine.shell)
        .post(() -> {
          engine.timers.clear(ticket.lease);
          throw new OutOfMemoryError("between clearing a timer and setting it");
        });
    assertTrue(assertInstanceOf(TicketException.class, failure(waiter)).isUnavailable());
    untilWaiting("heap", 0);
    assertTrue(ticket.extend());
    ticket.close();
    broker.lock("heap").close();
  }

  private static Throwable failure(CompletableFuture<?> future) {
    return assertThrows(CompletionException.class, future::join).getCause();
  }
}
