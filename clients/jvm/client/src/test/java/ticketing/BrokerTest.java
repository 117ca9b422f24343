package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReadWriteLock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import ticketing.TicketException.Kind;

/** What is specific to Java, on a real node. */
@Timeout(120)
@EnabledIfEnvironmentVariable(named = "TICKETING_TEST_CONFIG", matches = ".+")
class BrokerTest {
  private static final Path CONFIG = Path.of(System.getenv("TICKETING_TEST_CONFIG"));

  private final TicketBroker broker = TicketBroker.fromConfig(CONFIG);
  private final ExecutorService other = Executors.newSingleThreadExecutor();

  @BeforeEach
  void connect() throws InterruptedException {
    assertTrue(broker.awaitReady(Duration.ofSeconds(60)));
  }

  @AfterEach
  void close() {
    other.shutdownNow();
    broker.close();
  }

  private void untilWaiting(String key, int count) throws InterruptedException {
    while (broker.inspect(key).waiting() != count) {
      Thread.sleep(10);
    }
  }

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
            .onEvent(
                event -> {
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

  @Test
  void aDeposedLeaderQueuesAgain() throws Exception {
    List<Long> terms = new ArrayList<>();
    broker.lead(
        LockRequest.of("leader"),
        ticket -> {
          terms.add(ticket.token());
          if (terms.size() == 1) {
            broker.adopt("leader", ticket.token()).close();
            ticket.extend();
            Thread.sleep(60_000);
          }
        });
    assertEquals(2, terms.size());
    assertFalse(Thread.interrupted());
  }
}
