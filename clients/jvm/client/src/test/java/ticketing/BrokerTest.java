package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReadWriteLock;
import org.junit.jupiter.api.Test;
import ticketing.TicketException.Kind;

/** What is specific to Java, on a real node. */
class BrokerTest extends OnANode {
  @Test
  void interruptionAndFutureTimeoutsLeaveTheQueue() throws Exception {
    Ticket ticket = broker.lock("queue");
    Future<Ticket> blocked = other.submit(() -> broker.lock("queue"));
    CompletableFuture<Ticket> future = broker.lockAsync(LockRequest.of("queue"));
    untilWaiting("queue", 2);
    blocked.cancel(true);
    future.orTimeout(1, TimeUnit.MILLISECONDS);
    untilWaiting("queue", 0);
    Thread.currentThread().interrupt();
    ticket.close();
    assertTrue(Thread.interrupted());
    assertEquals(0, broker.inspect("queue").holderCount());
  }

  @Test
  void aWatchThatIsCancelledInALoopKeepsOneRequestOpen() throws Exception {
    Ticket ticket = broker.lock("polled");
    Watch watch = broker.watch("polled");
    assertEquals(1, watch.next().holderCount());
    for (int round = 0; round < 100; round++) {
      watch.nextAsync().cancel(true);
    }
    CompletableFuture<KeyState> next = watch.nextAsync();
    Engine engine = ticket.lease.engine;
    CompletableFuture<Integer> abandoned = new CompletableFuture<>();
    ((EventLoop) engine.shell)
        .post(() ->
            abandoned.complete(
                engine.pool.sessions.stream().mapToInt(each -> each.abandoned.size()).sum()));
    assertEquals(0, abandoned.get());
    ticket.close();
    assertEquals(0, next.get().holderCount());
  }

  /** With an older time, the command would miss a freeze or the end of a lease. */
  @Test
  void aCommandThatArrivesDuringAReadSeesNoEarlierTime() throws Exception {
    Ticket ticket = broker.lock("clock");
    Engine engine = ticket.lease.engine;
    CompletableFuture<Long> elapsed = new CompletableFuture<>();
    // The I/O thread runs this while it reads the reply to the release.
    ticket.lease.lost.thenRun(() -> {
      long postedAt = Time.now();
      ((EventLoop) engine.shell).post(() -> elapsed.complete(engine.timers.now - postedAt));
    });
    ticket.close();
    assertTrue(elapsed.get() >= 0);
  }

  @Test
  void aViewIsReentrantAndOwnedByItsThread() throws Exception {
    TicketLock lock = broker.asLock("view");
    lock.lock();
    assertTrue(broker.asLock("view").tryLock());
    lock.unlock();
    assertFalse(other.submit(() -> lock.tryLock(50, TimeUnit.MILLISECONDS)).get());
    assertInstanceOf(
        IllegalMonitorStateException.class,
        assertThrows(ExecutionException.class, () -> other.submit(lock::unlock).get()).getCause());
    lock.unlock();
    assertFalse(lock.isHeldByCurrentThread());
    assertEquals(0, broker.inspect("view").holderCount());
  }

  @Test
  void aWriterMayReadButAReaderMayNotWrite() throws Exception {
    ReadWriteLock lock = broker.asReadWriteLock("page");
    lock.writeLock().lock();
    lock.readLock().lock();
    lock.writeLock().unlock();
    assertEquals(1, broker.inspect("page").holderCount());
    assertThrows(IllegalMonitorStateException.class, lock.writeLock()::lock);
    lock.readLock().unlock();
    assertEquals(0, broker.inspect("page").holderCount());
  }

  @Test
  void aNestedReaderPassesTheWriterThatWaitsForIt() throws Exception {
    Ticket outer = broker.lock(LockRequest.reader("nested"));
    CompletableFuture<Ticket> writer = broker.lockAsync(LockRequest.of("nested"));
    untilWaiting("nested", 1);
    assertTrue(other.submit(() -> broker.tryLock(LockRequest.reader("nested"))).get().isEmpty());
    broker.tryLock(LockRequest.reader("nested")).orElseThrow().close();
    outer.close();
    writer.get().close();
  }

  @Test
  void aReadersTimeoutNamesTheWriterThatWaitsAhead() throws Exception {
    Ticket reader = broker.lock(LockRequest.reader("behind"));
    CompletableFuture<Ticket> writer = broker.lockAsync(LockRequest.of("behind"));
    untilWaiting("behind", 1);
    LockRequest late = LockRequest.reader("behind").withWait(Duration.ZERO);
    // The explanation is left out if the leader needs over 100 ms for it, as on a busy machine.
    String message = "it was taken";
    while (message.contains("it was taken")) {
      message =
          assertThrows(ExecutionException.class, broker.lockAsync(late)::get)
              .getCause()
              .getMessage();
    }
    assertTrue(message.contains("new readers queue behind a waiting writer"), message);
    reader.close();
    writer.get().close();
  }

  @Test
  void aBlockedEventListenerDelaysNoCallAndThenSeesEachStep() throws Exception {
    CompletableFuture<Void> unblocked = new CompletableFuture<>();
    BlockingQueue<Event.Type> types = new LinkedBlockingQueue<>();
    TicketBroker.Builder builder =
        TicketBroker.builder()
            .config(CONFIG)
            .onEvent(event -> {
              unblocked.join();
              if ("events".equals(event.subject())) {
                types.add(event.type());
              }
            });
    try (TicketBroker observed = builder.build()) {
      Ticket ticket = observed.lock(LockRequest.of("events").withLease(Duration.ofSeconds(250)));
      assertTrue(ticket.extend());
      assertTrue(observed.tryLock("events").isEmpty());
      ticket.close();
      unblocked.complete(null);
      assertEquals(
          List.of(Event.Type.ACQUIRED, Event.Type.EXTENDED, Event.Type.FAILED, Event.Type.RELEASED),
          List.of(types.take(), types.take(), types.take(), types.take()));
    }
  }

  @Test
  void aLostLeaseInterruptsItsHolderAndFailsTheBlock() throws Exception {
    Ticket ticket =
        broker.lock(
            LockRequest.of("lost")
                .withLease(Duration.ofSeconds(3))
                .withAutoExtend(false)
                .withInterruptOnLoss(true));
    assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
    assertTrue(ticket.whenLost().get());
    assertEquals(Kind.LEASE_LOST, assertThrows(TicketException.class, ticket::close).kind());
  }
}
