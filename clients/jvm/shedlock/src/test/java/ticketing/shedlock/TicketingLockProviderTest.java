package ticketing.shedlock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Clock;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;

@Timeout(120)
@EnabledIfEnvironmentVariable(named = "TICKETING_TEST_CONFIG", matches = ".+")
class TicketingLockProviderTest {
  private final TicketBroker broker =
      TicketBroker.fromConfig(Path.of(System.getenv("TICKETING_TEST_CONFIG")));
  private final TicketingLockProvider provider = new TicketingLockProvider(broker);

  @BeforeEach
  void connect() throws InterruptedException {
    assertTrue(broker.awaitReady(Duration.ofSeconds(60)));
  }

  @AfterEach
  void close() {
    ClockProvider.setClock(Clock.systemUTC());
    broker.close();
  }

  private static LockConfiguration job(String name, long atMostS, long atLeastS) {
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
  void aLockCannotBeExtendedAfterLockAtMostForEvenIfTheTimerIsLate() {
    SimpleLock lock = provider.lock(job("late", 3600, 0)).orElseThrow();
    ClockProvider.setClock(Clock.offset(Clock.systemUTC(), Duration.ofHours(2)));
    assertTrue(lock.extend(Duration.ofHours(1), Duration.ZERO).isEmpty());
    ClockProvider.setClock(Clock.systemUTC());
    provider.lock(job("late", 3600, 0)).orElseThrow().unlock();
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
  void theLeaseCoversLockAtLeastForUpToTheServersLimit() {
    assertEquals(
        List.of(1L, 30L, 100L, 250L),
        Stream.of(job("a", 0, 0), job("a", 3600, 0), job("a", 3600, 100), job("a", 3600, 600))
            .map(job -> TicketingLockProvider.lease(job).toSeconds())
            .toList());
  }
}
