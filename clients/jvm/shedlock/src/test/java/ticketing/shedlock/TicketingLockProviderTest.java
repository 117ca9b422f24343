package ticketing.shedlock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import ticketing.InvalidInputException;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.junit.TemporaryNode;
import ticketing.junit.TicketingTest;

@Timeout(120)
@TicketingTest
class TicketingLockProviderTest {
  private static TemporaryNode node;
  private TicketBroker broker;
  private TicketingLockProvider provider;

  @BeforeAll
  static void share(TemporaryNode shared) {
    node = shared;
  }

  @BeforeEach
  void connect(TicketBroker own) {
    broker = own;
    provider = new TicketingLockProvider(broker);
  }

  private long leaseLeftS(String name) throws InterruptedException {
    return broker.inspect("shedlock/" + name).holders().get(0).remaining().toSeconds();
  }

  private void awaitFree(String name) throws InterruptedException {
    broker.lock("shedlock/" + name).close();
  }

  static LockConfiguration job(String name, long atMostS, long atLeastS) {
    return new LockConfiguration(
        Instant.now(), name, Duration.ofSeconds(atMostS), Duration.ofSeconds(atLeastS));
  }

  private void assertHeldUntil(LockConfiguration job, Instant time) throws InterruptedException {
    broker.lockAsync(LockRequest.of("shedlock/" + job.getName())).join().close();
    assertFalse(Instant.now().isBefore(time));
  }

  @Test
  void aLockIsNotReentrantAndIsFreeRightAfterUnlock() {
    SimpleLock lock = provider.lock(job("nightly report", 3600, 0)).orElseThrow();
    assertTrue(provider.lock(job("nightly report", 3600, 0)).isEmpty());
    lock.unlock();
    provider.lock(job("nightly report", 3600, 0)).orElseThrow().unlock();
  }

  @Test
  void lockAtLeastForOutlastsUnlock() throws InterruptedException {
    LockConfiguration job = job("least", 3600, 1);
    provider.lock(job).orElseThrow().unlock();
    assertHeldUntil(job, job.getLockAtLeastUntil());
  }

  @Test
  void lockAtMostForEndsAJobThatHangs() throws InterruptedException {
    LockConfiguration job = job("most", 2, 0);
    SimpleLock lock = provider.lock(job).orElseThrow();
    CompletableFuture<Ticket> next = broker.lockAsync(LockRequest.of("shedlock/most"));
    next.join().close();
    assertFalse(Instant.now().isBefore(job.getLockAtMostUntil()));
    assertTrue(lock.extend(Duration.ofHours(1), Duration.ZERO).isEmpty());
  }

  @Test
  void anExtensionReplacesBothLimits() throws InterruptedException {
    SimpleLock lock = provider.lock(job("extended", 3600, 3600)).orElseThrow();
    lock.extend(Duration.ofHours(2), Duration.ZERO).orElseThrow().unlock();
    assertEquals(0, broker.inspect("shedlock/extended").holderCount());
  }

  @Test
  void anExtensionCanAddLockAtLeastFor() {
    SimpleLock lock = provider.lock(job("kept", 3600, 0)).orElseThrow();
    lock.extend(Duration.ofHours(1), Duration.ofMinutes(30)).orElseThrow().unlock();
    assertTrue(provider.lock(job("kept", 3600, 0)).isEmpty());
  }

  @Test
  void aLockThatWasExtendedOrUnlockedCannotBeUsedAgain() {
    SimpleLock first = provider.lock(job("used", 3600, 0)).orElseThrow();
    SimpleLock second = first.extend(Duration.ofHours(1), Duration.ZERO).orElseThrow();
    assertThrows(IllegalStateException.class, first::unlock);
    second.unlock();
    for (SimpleLock lock : List.of(first, second)) {
      assertThrows(
          IllegalStateException.class, () -> lock.extend(Duration.ofHours(1), Duration.ZERO));
    }
  }

  @Test
  void anyNameIsALock() {
    for (String name : List.of("two\nlines", "long".repeat(50))) {
      SimpleLock lock = provider.lock(job(name, 3600, 0)).orElseThrow();
      assertTrue(provider.lock(job(name, 3600, 0)).isEmpty());
      lock.unlock();
    }
  }

  @Test
  void theLeaseIsTheLongestThatLockAtMostForAllows() throws InterruptedException {
    provider.lock(job("hour", 3600, 0)).orElseThrow();
    assertTrue(leaseLeftS("hour") > 200);
    SimpleLock lock = provider.lock(job("minutes", 120, 0)).orElseThrow();
    assertTrue(leaseLeftS("minutes") > 70 && leaseLeftS("minutes") <= 120);
    lock.extend(Duration.ofHours(1), Duration.ZERO).orElseThrow();
    assertTrue(leaseLeftS("minutes") > 200);
  }

  @Test
  void noExtensionReachesPastLockAtMostFor(TicketBroker leaving) throws InterruptedException {
    LockConfiguration job = job("bounded", 16, 16);
    new TicketingLockProvider(leaving).lock(job).orElseThrow().unlock();
    Instant granted = Instant.now();
    // By now an extension of the original length would end the lease over 5 s too late.
    Thread.sleep(6000);
    leaving.close();
    Instant asked = Instant.now();
    Duration left = broker.inspect("shedlock/bounded").holders().get(0).remaining();
    assertFalse(Instant.now().plus(left).isBefore(job.getLockAtLeastUntil()));
    assertTrue(asked.plus(left).isBefore(granted.plusSeconds(20)));
  }

  /** The slow grant postpones the deadline past the lease, and the job has started 500 ms late. */
  @Test
  void aLastExtensionThatIsOverdueGoesOutAtOnce() throws Exception {
    try (Relay path = new Relay(node)) {
      path.onGrant.set(() -> {
        Thread.sleep(1000);
        return true;
      });
      TicketingLockProvider slow = new TicketingLockProvider(path.broker);
      LockConfiguration job =
          new LockConfiguration(
              Instant.now().minusMillis(500), "overdue", Duration.ofSeconds(16), Duration.ZERO);
      SimpleLock lock = slow.lock(job).orElseThrow();
      Instant granted = Instant.now();
      Ticket ticket = slow.ticket("overdue");
      Instant postponed = job.getLockAtMostUntil().plusSeconds(1);
      while (Instant.now().plus(ticket.remaining()).isBefore(postponed)) {
        Thread.sleep(10);
      }
      // An extension in the next period would end the lease almost 21 s after the grant.
      assertTrue(Instant.now().plus(ticket.remaining()).isBefore(granted.plusSeconds(19)));
      lock.unlock();
    }
  }

  /** The first lease is renewed, and the second is long enough from the start. */
  @ParameterizedTest
  @ValueSource(ints = {3600, 200})
  void aLostLeaseInterruptsTheJob(int atMostS) throws InterruptedException {
    String name = "lost-" + atMostS;
    SimpleLock lock = provider.lock(job(name, atMostS, 0)).orElseThrow();
    long token = provider.ticket(name).token();
    Thread.sleep(1500);
    assertThrows(
        InterruptedException.class,
        () -> {
          assertEquals(token, Relay.inBackground(() -> node.expire("shedlock/" + name)).get());
          Thread.sleep(60_000);
        });
    assertThrows(LockException.class, () -> provider.ticket(name));
    Thread.currentThread().interrupt();
    lock.unlock();
    assertFalse(Thread.interrupted(), "the pool's next task must not be interrupted");
  }

  @Test
  void aLossInterruptsNoThreadAfterUnlockOrIfThatIsTurnedOff() throws InterruptedException {
    SimpleLock finished = provider.lock(job("finished", 3600, 3600)).orElseThrow();
    TicketingLockProvider quiet = provider.withInterruptOnLoss(false);
    quiet.lock(job("quiet", 3600, 0)).orElseThrow();
    List<Ticket> tickets = List.of(provider.ticket("finished"), quiet.ticket("quiet"));
    finished.unlock();
    for (Ticket ticket : tickets) {
      node.expire(ticket.key());
      assertFalse(ticket.extend());
      assertTrue(ticket.whenLost().join());
    }
    Thread.sleep(200);
  }

  @Test
  void onlyTheRunningJobGetsItsTicket() {
    SimpleLock lock = provider.lock(job("mine", 3600, 3600)).orElseThrow();
    assertEquals("shedlock/mine", provider.ticket("mine").key());
    assertThrows(LockException.class, () -> provider.ticket("another"));
    assertThrows(ExecutionException.class, Relay.inBackground(() -> provider.ticket("mine"))::get);
    lock.unlock();
    assertThrows(LockException.class, () -> provider.ticket("mine"));
  }

  @Test
  void anOutageIsAnErrorAndNotASkippedTick() throws Exception {
    try (Relay path = new Relay(node)) {
      path.cut = true;
      TicketingLockProvider cutOff = new TicketingLockProvider(path.broker);
      LockException error = assertThrows(LockException.class, () -> cutOff.lock(job("out", 60, 1)));
      assertTrue(((TicketException) error.getCause()).isUnavailable());
    }
  }

  @Test
  void aTickSurvivesTheLossOfItsGrantsReply() throws Exception {
    try (Relay path = new Relay(node)) {
      path.onGrant.set(() -> false);
      new TicketingLockProvider(path.broker).lock(job("retried", 3600, 0)).orElseThrow().unlock();
      assertNull(path.onGrant.get());
    }
  }

  @Test
  void aGrantThatArrivesAfterLockAtLeastForStartsNoJob() throws Exception {
    try (Relay path = new Relay(node)) {
      path.onGrant.set(() -> {
        Thread.sleep(3100);
        return true;
      });
      TicketingLockProvider slow = new TicketingLockProvider(path.broker);
      assertThrows(LockException.class, () -> slow.lock(job("tardy", 3600, 1)));
      awaitFree("tardy");
    }
  }

  @Test
  void anUnlockDuringAnOutageTakesEffectAfterIt() throws Exception {
    try (Relay path = new Relay(node)) {
      SimpleLock lock =
          new TicketingLockProvider(path.broker).lock(job("stuck", 3600, 0)).orElseThrow();
      path.cut = true;
      lock.unlock();
      assertEquals(1, broker.inspect("shedlock/stuck").holderCount());
      path.cut = false;
      awaitFree("stuck");
    }
  }

  @Test
  void closeLeavesFinishedJobsLockedUntilLockAtLeastFor(TicketBroker leaving) throws Exception {
    TicketingLockProvider closing = new TicketingLockProvider(leaving);
    closing.lock(job("minute", 3600, 60)).orElseThrow().unlock();
    closing.lock(job("half-hour", 3600, 1800)).orElseThrow().unlock();
    SimpleLock running = closing.lock(job("running", 3600, 60)).orElseThrow();
    closing.close();
    assertTrue(closing.ticket("running").isHeld());
    running.unlock();
    assertTrue(leaving.drain(Duration.ofSeconds(30)));
    assertTrue(leaseLeftS("minute") > 20 && leaseLeftS("minute") <= 60);
    assertTrue(leaseLeftS("running") > 20 && leaseLeftS("running") <= 60);
    assertTrue(leaseLeftS("half-hour") > 200);
  }

  @Test
  void aDrainDoesTheSameForAProviderThatNobodyCloses(TicketBroker leaving) throws Exception {
    TicketingLockProvider wrapped = new TicketingLockProvider(leaving);
    wrapped.lock(job("before", 3600, 60)).orElseThrow().unlock();
    SimpleLock running = wrapped.lock(job("during", 3600, 60)).orElseThrow();
    var drain = Relay.inBackground(() -> leaving.drain(Duration.ofSeconds(30)));
    while (!leaving.isClosed()) {
      Thread.sleep(10);
    }
    running.unlock();
    assertTrue(drain.get());
    assertTrue(leaseLeftS("before") > 20 && leaseLeftS("before") <= 60);
    assertTrue(leaseLeftS("during") > 20 && leaseLeftS("during") <= 60);
  }

  /** The first extension needs a longer lease, and the second does not. */
  @ParameterizedTest
  @ValueSource(ints = {3600, 60})
  void anExtensionNeedsTheClustersConsent(int seconds) throws Exception {
    Duration atMost = Duration.ofSeconds(seconds);
    SimpleLock revoked =
        provider.withInterruptOnLoss(false).lock(job("revoked" + seconds, 200, 0)).orElseThrow();
    node.expire("shedlock/revoked" + seconds);
    assertTrue(revoked.extend(atMost, Duration.ZERO).isEmpty());
    revoked.unlock();
    try (Relay path = new Relay(node)) {
      TicketingLockProvider cutOff = new TicketingLockProvider(path.broker);
      SimpleLock lock = cutOff.lock(job("cut" + seconds, 200, 0)).orElseThrow();
      path.cut = true;
      assertThrows(LockException.class, () -> lock.extend(atMost, Duration.ZERO));
      assertTrue(cutOff.ticket("cut" + seconds).isHeld());
      path.cut = false;
      lock.unlock();
      awaitFree("cut" + seconds);
    }
  }

  @Test
  void theKeepAliveProviderOutlastsAnOutage() throws Exception {
    CompletableFuture<Runnable> extension = new CompletableFuture<>();
    var byHand =
        new ScheduledThreadPoolExecutor(1) {
          @Override
          public ScheduledFuture<?> schedule(Runnable task, long delay, TimeUnit unit) {
            extension.complete(task);
            return super.schedule(() -> {}, 0, unit);
          }
        };
    try (Relay path = new Relay(node)) {
      TicketingLockProvider cutOff = new TicketingLockProvider(path.broker);
      SimpleLock lock =
          new KeepAliveLockProvider(cutOff, byHand).lock(job("alive", 60, 0)).orElseThrow();
      Ticket ticket = cutOff.ticket("alive");
      Instant firstEnd = Instant.now().plus(ticket.remaining());
      path.cut = true;
      Thread.sleep(1500);
      CompletableFuture.runAsync(extension.get()).get();
      Thread.sleep(5500); // The broker gives up an extension after 5 s.
      path.cut = false;
      while (Instant.now().plus(ticket.remaining()).isBefore(firstEnd.plusSeconds(1))) {
        Thread.sleep(50);
      }
      assertTrue(ticket.isHeld());
      lock.unlock();
    } finally {
      byHand.shutdown();
    }
  }

  @Test
  void aJobIsInterruptedWhenAnotherThreadStopsExtendingItsLock() {
    SimpleLock lock = provider.lock(job("forsaken", 200, 0)).orElseThrow();
    Relay.inBackground(() -> lock.extend(Duration.ofSeconds(1), Duration.ZERO));
    assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
  }

  @Test
  void aCappedLeaseIsRenewedAndNeverGrows() throws InterruptedException {
    Duration cap = Duration.ofSeconds(4);
    TicketingLockProvider capped = provider.withMaxLease(cap).withInterruptOnLoss(false);
    SimpleLock first = capped.lock(job("capped", 600, 0)).orElseThrow();
    SimpleLock lock = first.extend(Duration.ofHours(1), Duration.ZERO).orElseThrow();
    Thread.sleep(6000);
    assertEquals(cap, broker.inspect("shedlock/capped").holders().get(0).lease());
    lock.unlock();
    for (int seconds : new int[] {0, 251}) {
      assertThrows(
          InvalidInputException.class, () -> provider.withMaxLease(Duration.ofSeconds(seconds)));
    }
  }
}
