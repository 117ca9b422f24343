package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.InterruptedIOException;
import java.net.SocketTimeoutException;
import java.nio.channels.ClosedByInterruptException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Combinations of {@code drain}, {@code close}, {@code lead}, hooks and lost leases. */
class ShutdownTest extends OnANode {
  private static final Duration LONG = Duration.ofSeconds(200);

  private final TicketBroker leaving = TicketBroker.fromConfig(CONFIG);

  @AfterEach
  void closeLeaving() {
    leaving.close();
  }

  private static <T> Future<T> inBackground(Callable<T> work) {
    FutureTask<T> task = new FutureTask<>(work);
    new Thread(task).start();
    return task;
  }

  /** Returns once the drain waits. The broker counts as closed before its elections are told. */
  private Future<Boolean> startDrain() throws Exception {
    FutureTask<Boolean> drain = new FutureTask<>(() -> leaving.drain(LONG));
    Thread thread = new Thread(drain);
    thread.start();
    until(() -> drain.isDone() || leaving.isClosed() && thread.getState() == Thread.State.WAITING);
    return drain;
  }

  /** Returns the error with which the election ends, which must be {@code CLOSED}. */
  private Future<TicketException> lead(LockRequest request, TicketBroker.LeaderTask task) {
    return inBackground(() -> {
      TicketException error =
          assertThrows(TicketException.class, () -> leaving.lead(request, task));
      assertEquals(TicketException.Kind.CLOSED, error.kind());
      return error;
    });
  }

  private static void assertWaits(Future<?> call) {
    assertThrows(TimeoutException.class, () -> call.get(200, TimeUnit.MILLISECONDS));
  }

  @Test
  void neitherACloseNorASecondDrainCutsADrainShort() throws Exception {
    Ticket ticket = leaving.lock("shutdown/work");
    Future<Boolean> drain = startDrain();
    Future<?> close = other.submit(leaving::close);
    Future<Boolean> shorter = inBackground(() -> leaving.drain(Duration.ZERO));
    Thread.currentThread().interrupt();
    assertThrows(InterruptedException.class, () -> leaving.drain(LONG));
    assertWaits(close);
    assertTrue(ticket.extend() && ticket.release());
    assertTrue(drain.get() && shorter.get());
    close.get();
  }

  @Test
  void anInterruptedDrainClosesAtOnce() throws Exception {
    Ticket ticket = leaving.lock("shutdown/interrupted");
    Thread.currentThread().interrupt();
    assertThrows(InterruptedException.class, () -> leaving.drain(LONG));
    assertEquals(TicketException.Kind.CLOSED, kindOf(ticket::close));
    assertFalse(ticket.isHeld());
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aDrainWaitsForTheLeadersCleanUpAndReportsItsFailure(boolean lost) throws Exception {
    CompletableFuture<Ticket> term = new CompletableFuture<>();
    CountDownLatch saved = new CountDownLatch(1);
    RuntimeException failure = new IllegalStateException("the disk is full");
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/clean-up"),
            ticket -> {
              term.complete(ticket);
              assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
              saved.await();
              throw failure;
            });
    Ticket ticket = term.get();
    if (lost) {
      lose(ticket);
    }
    Future<Boolean> drain = startDrain();
    assertWaits(drain);
    saved.countDown();
    assertEquals(failure, election.get().getCause());
    assertTrue(drain.get() && isFree(ticket.key()));
  }

  static List<Arguments> endings() {
    TicketException refused = new TicketException(TicketException.Kind.CLOSED, "refused");
    return List.of(
        Arguments.of(new RuntimeException("interrupted", new InterruptedException()), true),
        Arguments.of(new RuntimeException(new ClosedByInterruptException()), true),
        Arguments.of(new RuntimeException(new InterruptedIOException()), true),
        Arguments.of(refused, true),
        Arguments.of(new RuntimeException("not saved", refused), false),
        Arguments.of(new RuntimeException(new InterruptedIOException("timeout")), false),
        Arguments.of(new RuntimeException(new SocketTimeoutException()), false));
  }

  @ParameterizedTest
  @MethodSource("endings")
  void onlyAReactionToTheStopIsClean(RuntimeException thrown, boolean clean) throws Exception {
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/ending"),
            ticket -> {
              inBackground(() -> leaving.drain(LONG));
              assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
              Thread.currentThread().interrupt();
              throw thrown;
            });
    assertEquals(clean ? null : thrown, election.get().getCause());
    assertTrue(election.get().getMessage().endsWith(thrown.toString()));
  }

  @Test
  void aLeaderThatDrainsWaitsForOthersButNotForItself() throws Exception {
    Ticket work = leaving.lock("shutdown/other");
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/self"),
            ticket -> {
              assertTrue(leaving.drain(LONG));
              leaving.close();
              assertTrue(ticket.extend());
            });
    until(leaving::isClosed);
    assertWaits(election);
    work.close();
    assertNull(election.get().getCause());
    assertTrue(isFree("shutdown/self"));
  }

  @Test
  void stoppedElectionsEndWithoutACauseAndOtherLocksGoOn() throws Exception {
    LockRequest request = LockRequest.of("shutdown/standby");
    Future<TicketException> leader = lead(request, ticket -> Thread.sleep(60_000));
    until(() -> !isFree(request.key()));
    Future<TicketException> standby = lead(request.withWait(LONG), ticket -> fail("it led"));
    untilWaiting(request.key(), 1);
    assertTrue(leaving.stopElections(LONG));
    for (var election : List.of(leader, standby, lead(request, ticket -> fail("it led")))) {
      assertNull(election.get().getCause());
    }
    leaving.lock(request).close();
  }

  @Test
  void aHookCanCloseDuringADrainAndStillSeesTheLastRelease() throws Exception {
    CountDownLatch releases = new CountDownLatch(2);
    leaving.addObserver(observation -> {
      if (observation.event().type() == Event.Type.RELEASED) {
        releases.countDown();
        leaving.close();
      }
    });
    Ticket first = leaving.lock("shutdown/first");
    Ticket last = leaving.lock("shutdown/last");
    Future<Boolean> drain = startDrain();
    first.close();
    assertWaits(drain);
    last.close();
    assertTrue(drain.get());
    assertEquals(0, releases.getCount());
  }

  @Test
  void aLeaseIsNotExchangedWhileAnotherCallerWaits() throws Exception {
    Ticket ticket = leaving.lock("shutdown/wanted");
    CompletableFuture<Ticket> next = broker.lockAsync(LockRequest.of(ticket.key()));
    untilWaiting(ticket.key(), 1);
    assertFalse(ticket.abandon(Duration.ofSeconds(1)));
    assertTrue(ticket.isHeld() && ticket.release() && next.get().release());
  }

  @Test
  void aDrainStopsALeaderThatHasReleasedItsOwnTicket() throws Exception {
    CountDownLatch released = new CountDownLatch(1);
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/early"),
            ticket -> {
              ticket.close();
              released.countDown();
              Thread.sleep(LONG.toMillis());
            });
    released.await();
    assertTrue(leaving.drain(LONG));
    assertNull(election.get().getCause());
  }

  @Test
  void aDrainInterruptsALeaderThatHasHandledAnEarlierInterrupt() throws Exception {
    CountDownLatch handled = new CountDownLatch(1);
    CompletableFuture<Long> heldUntil = new CompletableFuture<>();
    CompletableFuture<Thread> leader = new CompletableFuture<>();
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/handled"),
            ticket -> {
              leader.complete(Thread.currentThread());
              assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
              handled.countDown();
              try {
                Thread.sleep(LONG.toMillis());
              } finally {
                heldUntil.complete(ticket.isHeld() ? Time.now() : 0);
              }
            });
    leader.get().interrupt();
    handled.await();
    assertFalse(leaving.stopElections(Duration.ofMillis(1)));
    long deadline = Time.now() + 2 * Time.SECOND;
    assertFalse(leaving.drain(Duration.ofSeconds(2)), "the save was cut short");
    // Until the deadline, the task may be in a last save. The end of its lease would be too late.
    assertTrue(heldUntil.get() >= deadline);
    assertNull(election.get().getCause());
  }

  @Test
  void aCloseDoesNotInterruptACancelledLeaderAgain() throws Exception {
    CompletableFuture<Thread> leader = new CompletableFuture<>();
    CountDownLatch saved = new CountDownLatch(1);
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/close-after-cancel"),
            ticket -> {
              leader.complete(Thread.currentThread());
              assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
              saved.await();
            });
    leader.get().interrupt();
    leaving.close();
    assertWaits(election);
    saved.countDown();
    assertNull(election.get().getCause());
  }

  @Test
  void aRefusedLastSaveIsAFailureAlsoIfItIsNotWrapped() throws Exception {
    CountDownLatch leading = new CountDownLatch(1);
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/books"),
            ticket -> {
              try {
                leading.countDown();
                Thread.sleep(60_000);
              } finally {
                leaving.lock("shutdown/ledger").close();
              }
            });
    leading.await();
    // The interrupt can precede the drain, and the save must not get its lock in that moment.
    try (Ticket _ = broker.lock("shutdown/ledger")) {
      assertTrue(leaving.drain(LONG));
    }
    assertTrue(election.get().getCause() instanceof TicketException);
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aWrappedLockErrorIsAFailureOnlyIfTheCallFollowedTheStop(boolean lastSave) throws Exception {
    CountDownLatch leading = new CountDownLatch(1);
    try (Ticket busy = broker.lock("shutdown/order")) {
      Future<TicketException> election =
          lead(
              LockRequest.of("shutdown/orders"),
              ticket -> {
                leading.countDown();
                if (lastSave) {
                  assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
                }
                try {
                  leaving.asLock(busy.key()).lock();
                } catch (TicketException e) {
                  throw new IllegalStateException("no order", e);
                }
              });
      leading.await();
      until(() -> lastSave || broker.inspect(busy.key()).waiting() == 1);
      assertTrue(leaving.drain(LONG));
      assertEquals(lastSave, election.get().getCause() != null);
      assertTrue(election.get().getMessage().endsWith("no order"));
    }
  }

  @ParameterizedTest
  @CsvSource({"retry, true", "retry, false", "save another key, true", "handle the stop, true"})
  void aRetryOfTheEndedWaitIsNoLastSave(String reaction, boolean drain) throws Exception {
    try (Ticket busy = broker.lock("shutdown/retried")) {
      Future<TicketException> election =
          lead(
              LockRequest.of("shutdown/retries"),
              ticket -> {
                assertThrows(TicketException.class, leaving.asLock(busy.key())::lock);
                if ("handle the stop".equals(reaction)) {
                  assertTrue(Thread.interrupted());
                }
                TicketLock next =
                    leaving.asLock("save another key".equals(reaction) ? "ledger" : busy.key());
                assertThrows(TicketException.class, next::lock);
                throw new IllegalStateException(
                    "gave up", assertThrows(TicketException.class, next::lock));
              });
      untilWaiting(busy.key(), 1);
      if (drain) {
        assertTrue(leaving.drain(LONG));
      } else {
        leaving.close();
      }
      assertEquals("retry".equals(reaction), election.get().getCause() == null);
    }
  }

  /** Its hook does what Spring's does. */
  static final class ExitingLeader {
    private ExitingLeader() {}

    public static void main(String[] arguments) throws InterruptedException {
      TicketBroker own = TicketBroker.fromConfig(Path.of(arguments[0]));
      Duration hour = Duration.ofHours(1);
      Runtime.getRuntime()
          .addShutdownHook(
              new Thread(new FutureTask<>(() -> own.stopElections(hour) && own.drain(hour))));
      own.lead(LockRequest.of("shutdown/exit"), ticket -> System.exit(7));
    }
  }

  @Test
  void aShutdownHookDoesNotWaitForTheLeaderThatExits() throws Exception {
    String java = ProcessHandle.current().info().command().orElseThrow();
    String path = System.getProperty("java.class.path");
    Process child =
        new ProcessBuilder(java, "-cp", path, ExitingLeader.class.getName(), CONFIG.toString())
            .start();
    try {
      assertTrue(child.waitFor(60, TimeUnit.SECONDS));
      assertEquals(7, child.exitValue());
    } finally {
      child.destroyForcibly();
    }
  }

  @Test
  void aDrainDoesNotInterruptACancelledLeaderAgain() throws Exception {
    CompletableFuture<Thread> leader = new CompletableFuture<>();
    CountDownLatch saving = new CountDownLatch(1);
    CountDownLatch saved = new CountDownLatch(1);
    Future<TicketException> election =
        lead(
            LockRequest.of("shutdown/twice"),
            ticket -> {
              leader.complete(Thread.currentThread());
              assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
              saving.countDown();
              saved.await();
            });
    leader.get().interrupt();
    saving.await();
    Future<Boolean> drain = startDrain();
    assertWaits(election);
    saved.countDown();
    assertTrue(drain.get());
    assertNull(election.get().getCause());
  }
}
